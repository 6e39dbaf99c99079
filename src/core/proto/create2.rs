//! Turns each create2 inside a multi into a plain create, for Apache's learners and Apache's logs.
//!
//! Before 3.7.2 and 3.8.2, Apache skips such a part and the rest of its multi (ZOOKEEPER-4026). A learner does not tell
//! its release. The two types have the same record and the same effect on the tree. Only the reply differs: that of a
//! create has no `Stat`.

use std::borrow::Cow;

use super::op::OpCode;
use super::quorum::{HEAD_BYTES, PacketKind, whole_len};
use super::txn::TxnHeader;
use crate::jute::{DecodeError, Reader};

/// This encoded transaction without such a part.
pub fn replace_in_txn(txn: &[u8]) -> Cow<'_, [u8]> {
    replace_at(txn, positions(txn))
}

/// The same for the transactions in these complete packets.
pub fn replace_in_packets(packets: &[u8]) -> Cow<'_, [u8]> {
    let mut found = Vec::new();
    let mut start = 0;
    while let Ok(Some(len)) = whole_len(&packets[start..], usize::MAX) {
        let kind = Reader::new(&packets[start..]).int().ok().and_then(PacketKind::from_wire);
        if let Some(PacketKind::Proposal | PacketKind::Inform) = kind {
            let txn = start + HEAD_BYTES;
            found.extend(positions(&packets[txn..start + len]).into_iter().map(|at| txn + at));
        }
        start += len;
    }
    replace_at(packets, found)
}

fn replace_at(bytes: &[u8], positions: Vec<usize>) -> Cow<'_, [u8]> {
    let mut bytes = Cow::Borrowed(bytes);
    for at in positions {
        bytes.to_mut()[at..at + 4].copy_from_slice(&(OpCode::Create as i32).to_be_bytes());
    }
    bytes
}

/// Where the types of those parts are. A transaction that cannot be read has none.
fn positions(txn: &[u8]) -> Vec<usize> {
    let read = |r: &mut Reader<'_>| -> Result<Vec<usize>, DecodeError> {
        TxnHeader::decode(r)?;
        let parts = if r.int()? == OpCode::Multi as i32 { r.int()? } else { 0 };
        let mut found = Vec::new();
        for _ in 0..parts {
            let at = r.position();
            if r.int()? == OpCode::Create2 as i32 {
                found.push(at);
            }
            r.buffer()?;
        }
        Ok(found)
    };
    read(&mut Reader::new(txn)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::client::{AclList, Id};
    use crate::proto::quorum::{put, put_committed};
    use crate::proto::txn::{CreateKind, LoggedTxn, Txn};
    use crate::types::{SessionId, WallMs, Zxid};

    fn create(with_stat: bool) -> Txn<'static> {
        let data = Some(15_i32.to_be_bytes().to_vec().into());
        let kind = CreateKind::Plain { ephemeral: true };
        Txn::Create { path: "/a".into(), data, acl: AclList::OPEN, kind, with_stat, parent_cversion: 15 }
    }

    /// Packets of several kinds, in whose multis the creates return a `Stat` or not.
    fn packets(with_stat: bool) -> Vec<u8> {
        let encoded = |txn: Txn<'_>| {
            let mut bytes = Vec::new();
            let zxid = Zxid(9);
            let header = TxnHeader { session: SessionId(7), cxid: 15, zxid, time: WallMs(3) };
            LoggedTxn::encode_parts(&mut bytes, &header, &txn, Some(15));
            bytes
        };
        let check = Txn::Check { path: "/".into(), version: 15 };
        let multi = encoded(Txn::Multi(vec![create(with_stat), check, create(false), create(with_stat)]));
        let mut out = Vec::new();
        put(&mut out, PacketKind::Ping, Zxid(15), None, &[Id::new("scheme", "id")]);
        put_committed(&mut out, Zxid(9), &encoded(create(true)));
        put_committed(&mut out, Zxid(9), &multi);
        put(&mut out, PacketKind::Inform, Zxid(9), Some(&multi), &[]);
        out
    }

    #[test]
    fn only_a_create2_inside_a_multi_changes() {
        assert_ne!(packets(true), packets(false));
        assert_eq!(replace_in_packets(&packets(true)), packets(false));
    }

    #[test]
    fn other_packets_are_not_copied() {
        assert!(matches!(replace_in_packets(&packets(false)), Cow::Borrowed(_)));
    }
}
