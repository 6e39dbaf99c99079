//! Helpers for the tests of this crate.

use std::fs::OpenOptions;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use ringkeeper_core::log::Log;
use ringkeeper_core::log::format::SegmentLink;
use ringkeeper_core::proto::client::AclList;
use ringkeeper_core::proto::txn::{CreateKind, LoggedTxn, Txn, TxnHeader};
use ringkeeper_core::tree::DataTree;
use ringkeeper_core::tree::snapshot_format::SnapshotSource;
use ringkeeper_core::types::{SessionId, WallMs, Zxid};
use ringkeeper_testkit::TempDir;

use crate::apache::convert::NativeLogWriter;
use crate::directory::DataDirs;
use crate::log::segments;
use crate::readers::{Item, NativeReader};
use crate::{open, snapshot};

/// A transaction that creates a znode, whose name is `/n` and the zxid.
pub(crate) fn create(zxid: i64) -> (TxnHeader, Txn<'static>) {
    let txn = Txn::Create {
        path: format!("/n{zxid}").into(),
        data: Some(vec![7; 2000].into()),
        acl: AclList::OPEN,
        kind: CreateKind::Plain { ephemeral: false },
        with_stat: false,
        parent_cversion: -1,
    };
    (TxnHeader { session: SessionId(zxid), cxid: 0, zxid: Zxid(zxid), time: WallMs(1) }, txn)
}

/// The logged bytes of [`create`], without a digest.
pub(crate) fn payload(zxid: i64) -> Vec<u8> {
    let (header, txn) = create(zxid);
    let mut payload = Vec::new();
    LoggedTxn::encode_parts(&mut payload, &header, &txn, None);
    payload
}

/// A native log of [`create`] for these zxids, about thirty per segment, with snapshots after some of them.
pub(crate) fn directory_of(name: &str, zxids: impl IntoIterator<Item = i64>, snapshots: &[i64]) -> TempDir {
    let dir = TempDir::named(name);
    let mut data_tree = DataTree::new();
    let mut writer = NativeLogWriter::new(dir.path(), 1, segments::file_bytes(0), || 7);
    for zxid in zxids {
        let (header, txn) = create(zxid);
        data_tree.apply(&header, &txn);
        writer.append(Zxid(zxid), &payload(zxid)).unwrap();
        if snapshots.contains(&zxid) {
            snapshot::write(dir.path(), &SnapshotSource::of(&data_tree, true), |_| {}).unwrap();
        }
    }
    writer.finish().unwrap();
    dir
}

/// Continues the native log of a directory with these transactions, as a server does after its start.
pub(crate) fn continue_log(dir: &Path, txns: impl IntoIterator<Item = (Zxid, Vec<u8>)>) {
    let mut sequence = 0;
    let mut end = SegmentLink::default();
    if let Some((last, path)) = segments::list(dir).unwrap().pop() {
        let mut reader = NativeReader::open(&path).unwrap();
        while let Item::Txn(_) = reader.read().unwrap() {}
        sequence = last;
        end = reader.end();
    }
    let mut log = Log::new(end, 1);
    for (zxid, payload) in txns {
        if !log.fits(payload.len()) {
            sequence += 1;
            log.add_spare(segments::prepare(dir, sequence, segments::file_bytes(0), sequence, None).unwrap());
        }
        log.append(zxid, &payload);
        let batch = log.start_flush().unwrap();
        let file = OpenOptions::new().write(true).open(segments::path(dir, batch.segment)).unwrap();
        file.write_all_at(&batch.bytes, batch.position).unwrap();
        log.flushed(batch);
    }
}

/// The last transaction that a start finds.
pub(crate) fn last_of(dirs: &DataDirs) -> i64 {
    open::recover(dirs, &open::Options::default()).unwrap().data_tree.tree().zxid().0
}
