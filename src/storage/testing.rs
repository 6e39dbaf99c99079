//! Helpers for the tests of this folder.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use super::convert::NativeLogWriter;
use super::inspect::{Item, NativeReader};
use super::segments;
use super::snapshot;
use crate::log::Log;
use crate::log::format::SegmentLink;
use crate::proto::client::AclList;
use crate::proto::txn::{CreateKind, LoggedTxn, Txn, TxnHeader};
use crate::tree::DataTree;
use crate::tree::snapshot_format::SnapshotSource;
use crate::types::{SessionId, WallMs, Zxid};

/// An empty directory that is deleted on drop.
pub(crate) struct TempDir(PathBuf);

impl TempDir {
    /// `name` must be unique among the tests.
    pub(crate) fn new(name: &str) -> TempDir {
        let path = std::env::temp_dir().join(format!("ringkeeper-{}-{name}", std::process::id()));
        let _ = fs::remove_dir_all(&path);
        fs::create_dir_all(&path).expect("the system's directory for temporary files can be written to");
        TempDir(path)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }

    /// The names of the files in it, sorted.
    pub(crate) fn names(&self) -> Vec<String> {
        let entries = fs::read_dir(&self.0).expect("it is there");
        let mut names: Vec<String> =
            entries.map(|entry| entry.expect("it can be read").file_name().into_string().expect("UTF-8")).collect();
        names.sort();
        names
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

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
    let dir = TempDir::new(name);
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
    let (mut sequence, mut end) = (0, SegmentLink::default());
    if let Some((last, path)) = segments::list(dir).unwrap().pop() {
        let mut reader = NativeReader::open(&path).unwrap();
        while let Item::Txn(_) = reader.read().unwrap() {}
        (sequence, end) = (last, reader.end());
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
