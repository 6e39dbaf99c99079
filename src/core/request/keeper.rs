//! Replies to clients of ClickHouse's Keeper: which features there are, and the results of its writes.
//!
//! Keeper's writes become changes that Apache's servers know: see [`prepare_part`](super::prepare::prepare_part). A
//! server that only applies them cannot tell what the client had requested, so the client's own server keeps the
//! [`KeeperReplyFormat`] of the reply.

use crate::jute::Write as _;
use crate::proto::ErrorCode;
use crate::proto::client::ReplyHeader;
use crate::proto::frame;
use crate::proto::keeper::FeatureQuery;
use crate::proto::op::{MultiHeader, OpCode, WriteOp};
use crate::request::reply::{self, OpResult, Reply};
use crate::tree::{ExtendedTypes, Outcome};

/// Which servers know the requests of ClickHouse's Keeper.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub enum KeeperSupport {
    /// At most this one. The leader could not order them.
    #[default]
    Nowhere,
    /// The leader, and not all others. Clients that already use the requests may go on.
    Leader,
    /// All members, and all others that are connected to the leader. Only then, clients learn of the features, because
    /// they may move to another server at any time.
    Everywhere,
}

/// The answer to a client that asks for the features. Without them, the znode does not exist.
pub fn answer(question: FeatureQuery, support: KeeperSupport, types: ExtendedTypes) -> Outcome<'static> {
    match support {
        KeeperSupport::Everywhere => Outcome::Features(question.reply_data(types != ExtendedTypes::Off)),
        _ => Outcome::Failed(ErrorCode::NoNode.code()),
    }
}

/// The form of the answer to a write that only ClickHouse's Keeper has.
#[derive(Debug)]
pub struct KeeperReplyFormat {
    /// Whether the request was the only part itself, not inside a multi.
    is_alone: bool,
    /// The opcode of each part, with the path for the answer of a `CreateIfMissing`.
    parts: Vec<(OpCode, Option<String>)>,
}

impl KeeperReplyFormat {
    /// `None` if Apache has the request too.
    pub fn of(op: OpCode, request: &WriteOp<'_>) -> Option<Box<KeeperReplyFormat>> {
        let WriteOp::Multi(parts) = request else { return None };
        if !request.is_keeper_only() {
            return None;
        }
        let part = |part: &WriteOp<'_>| match part {
            WriteOp::Create { op: OpCode::CreateIfMissing, path, .. } => {
                (OpCode::CreateIfMissing, Some(path.to_string()))
            }
            WriteOp::Create { op, .. } => (*op, None),
            WriteOp::Delete { .. } => (OpCode::Delete, None),
            WriteOp::TryDelete { .. } => (OpCode::TryDelete, None),
            WriteOp::DeleteTree { .. } => (OpCode::DeleteTree, None),
            WriteOp::SetData { .. } => (OpCode::SetData, None),
            // Checks have empty answers.
            _ => (OpCode::Check, None),
        };
        Some(Box::new(KeeperReplyFormat { is_alone: op != OpCode::Multi, parts: parts.iter().map(part).collect() }))
    }

    /// Appends the complete reply to `out`, with its frame. `apaches` is the reply to the multi that it has become.
    pub fn encode(&self, out: &mut Vec<u8>, apaches: Reply<'_>) {
        let ReplyHeader { xid, zxid, .. } = apaches.header();
        match apaches.failure_of_multi() {
            Some(err) if self.is_alone => return reply::encode_header(out, xid, zxid, err),
            // As with Apache, there is an error for each part.
            Some(_) => return out.put_raw(apaches.0),
            None => {}
        }
        let start = frame::begin(out);
        ReplyHeader { xid, zxid, err: 0 }.encode(out);
        let deletions = self.parts.iter().map(|(op, _)| is_deletion(*op));
        for ((op, path), result) in self.parts.iter().zip(results(deletions, apaches)) {
            if !self.is_alone {
                MultiHeader { op: *op as i32, done: false, err: 0 }.encode(out);
            }
            match path {
                Some(path) => out.put_string(path),
                None => out.put_raw(result.body),
            }
        }
        if !self.is_alone {
            MultiHeader::END.encode(out);
        }
        frame::end(out, start);
    }
}

fn is_deletion(op: OpCode) -> bool {
    matches!(op, OpCode::Delete | OpCode::TryDelete | OpCode::DeleteTree)
}

/// The result of each part of a successful multi. `deletions` says of each part whether it deletes: such a part may
/// have led to any number of changes, and each other one to exactly one.
pub fn results(deletions: impl Iterator<Item = bool>, reply: Reply<'_>) -> impl Iterator<Item = OpResult<'_>> {
    let bare = |op| OpResult { op: Some(op), err: 0, body: &[] };
    let mut others = reply.parts().filter(|part| part.op != Some(OpCode::Delete));
    deletions.map(move |deletes| match deletes {
        true => bare(OpCode::Delete),
        false => others.next().unwrap_or(bare(OpCode::Check)),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::client::AclList;
    use crate::types::Zxid;

    fn create(op: OpCode, path: &str) -> WriteOp<'_> {
        WriteOp::Create { op, path: path.into(), data: None, acl: Some(AclList::OPEN), flags: 0, ttl_ms: -1 }
    }

    fn hex(op: OpCode, request: &WriteOp<'_>, outcome: &Outcome<'_>) -> String {
        let mut apaches = Vec::new();
        let mut out = Vec::new();
        reply::encode(&mut apaches, 5, Zxid(9), outcome);
        KeeperReplyFormat::of(op, request).expect("only Keeper has it").encode(&mut out, Reply(&apaches));
        out[16..].iter().map(|byte| format!("{byte:02x}")).collect()
    }

    #[test]
    fn each_part_has_its_own_answer_however_many_znodes_were_deleted() {
        let tree = |path: &'static str| WriteOp::DeleteTree { path: path.into(), znodes_max: 9 };
        let request = WriteOp::Multi(vec![
            tree("/a"),
            create(OpCode::CreateIfMissing, "/b"),
            WriteOp::CheckMissing { path: "/c".into(), version: -1 },
            tree("/d"),
            create(OpCode::Create, "/e"),
        ]);
        let created = Outcome::Created { path: "/e".into(), stat: Default::default(), with_stat: false };
        // The first subtree had three znodes, the second none, and /b was there.
        let deleted = || Outcome::Deleted;
        let outcome =
            Outcome::Multi(vec![deleted(), deleted(), deleted(), Outcome::Checked, Outcome::Checked, created]);
        let parts = [
            "000001f70000000000",
            "000001f60000000000000000022f62",
            "0000000d0000000000",
            "000001f70000000000",
            "000000010000000000000000022f65",
            "ffffffff01ffffffff",
        ];
        assert_eq!(hex(OpCode::Multi, &request, &outcome), format!("00000000{}", parts.concat()));
    }

    #[test]
    fn a_request_alone_has_no_headers_of_parts() {
        let request = WriteOp::Multi(vec![create(OpCode::CreateIfMissing, "/b")]);
        let answer = |outcomes| hex(OpCode::CreateIfMissing, &request, &Outcome::Multi(outcomes));
        assert_eq!(answer(vec![Outcome::Checked]), "00000000000000022f62");
        assert_eq!(answer(vec![Outcome::Failed(-101)]), "ffffff9b");
    }
}
