//! Turns each create2 inside a multi into a plain create, for Apache's learners.
//!
//! Before 3.7.2 and 3.8.2, Apache skips such a part and the rest of its multi (ZOOKEEPER-4026). A learner does not tell
//! its release. The two types have the same record and the same effect on the tree. Only the reply differs: that of a
//! create has no `Stat`.

use bytes::Bytes;

use super::{PacketKind, whole_len};
use crate::jute::{DecodeError, Reader};
use crate::proto::op::OpCode;
use crate::proto::txn::TxnHeader;

/// Rewrites the transactions in these complete packets.
pub fn replace(packets: &mut [u8]) {
    for at in positions(packets) {
        packets[at..at + 4].copy_from_slice(&(OpCode::Create as i32).to_be_bytes());
    }
}

/// Like [`replace`], for packets that other learners share.
pub fn replaced(packets: Bytes) -> Bytes {
    if positions(&packets).is_empty() {
        return packets;
    }
    let mut own = packets.to_vec();
    replace(&mut own);
    own.into()
}

/// Where the types of those parts are.
fn positions(packets: &[u8]) -> Vec<usize> {
    let (mut found, mut start) = (Vec::new(), 0);
    while let Ok(Some(len)) = whole_len(&packets[start..], usize::MAX) {
        // The learner reports a transaction that cannot be read.
        let parts = in_packet(&packets[start..start + len]).unwrap_or_default();
        found.extend(parts.into_iter().map(|at| start + at));
        start += len;
    }
    found
}

fn in_packet(packet: &[u8]) -> Result<Vec<usize>, DecodeError> {
    let (mut r, mut found) = (Reader::new(packet), Vec::new());
    let (kind, _zxid, _data_bytes) = (r.int()?, r.long()?, r.int()?);
    if kind != PacketKind::Proposal as i32 && kind != PacketKind::Inform as i32 {
        return Ok(found);
    }
    TxnHeader::decode(&mut r)?;
    let parts = if r.int()? == OpCode::Multi as i32 { r.int()? } else { 0 };
    for _ in 0..parts {
        let at = r.position();
        found.extend((r.int()? == OpCode::Create2 as i32).then_some(at));
        r.buffer()?;
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::client::{AclList, Id};
    use crate::proto::quorum::{put, put_committed};
    use crate::proto::txn::{CreateKind, LoggedTxn, Txn};
    use crate::types::{SessionId, WallMs, Zxid};

    fn create(with_stat: bool) -> Txn<'static> {
        let (data, kind) = (Some(15_i32.to_be_bytes().to_vec().into()), CreateKind::Plain { ephemeral: true });
        Txn::Create { path: "/a".into(), data, acl: AclList::OPEN, kind, with_stat, parent_cversion: 15 }
    }

    /// Packets of several kinds, in whose multis the creates return a `Stat` or not.
    fn packets(with_stat: bool) -> Vec<u8> {
        let encoded = |txn: Txn<'_>| {
            let (mut bytes, zxid) = (Vec::new(), Zxid(9));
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
        assert_eq!(replaced(packets(true).into()), packets(false));
    }

    #[test]
    fn other_packets_are_not_copied() {
        let shared = Bytes::from(packets(false));
        assert_eq!(replaced(shared.clone()).as_ptr(), shared.as_ptr());
    }
}
