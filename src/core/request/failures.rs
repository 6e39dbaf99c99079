//! The paths of failed writes, for operators who ask which path keeps failing.
//!
//! The transaction of a failed write has only the error code. So the server of the client takes the path from the
//! request, and passes it on with the [results](super::results). A write that succeeds costs nothing here.

use crate::proto::keeper::Dialect;
use crate::proto::op::{OpCode, WriteOp};
use crate::proto::txn::{Txn, TxnHeader};
use crate::types::{CnxnId, SessionId, Zxid};

/// Bytes of a path that are kept.
const PATH_BYTES_MAX: usize = 200;
/// Failed writes that a client shard samples between two ticks. Further ones are only counted.
const SAMPLES_MAX: usize = 64;

/// A write of one of this server's clients.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FailedWrite {
    pub zxid: Zxid,
    /// The client shard of its connection.
    pub shard: u16,
    pub session: SessionId,
    pub code: i32,
    /// In a multi, that of the part that has failed. It may be invalid, and the end of a long one is missing.
    pub path: Box<str>,
}

/// The failed writes of a client shard since its last tick.
#[derive(Default, Debug)]
pub struct FailureSamples {
    pub samples: Vec<FailedWrite>,
    /// With those that were not sampled.
    pub count: u64,
}

impl FailedWrite {
    /// `txn` is the result of the request with this opcode and body. `None` if it has succeeded, has no path, or came
    /// from another server.
    #[inline]
    pub fn of(cnxn: CnxnId, header: &TxnHeader, txn: &Txn<'_>, op: i32, body: &[u8]) -> Option<FailedWrite> {
        let parts = if let Txn::Multi(parts) = txn { parts } else { std::slice::from_ref(txn) };
        // In a failed multi, all parts from the failed one on are errors.
        let has_failed = matches!(parts.last(), Some(Txn::Error { .. }));
        if has_failed && !cnxn.is_learner() { FailedWrite::find(cnxn, header, parts, op, body) } else { None }
    }

    #[cold]
    fn find(cnxn: CnxnId, header: &TxnHeader, results: &[Txn<'_>], op: i32, body: &[u8]) -> Option<FailedWrite> {
        let (index, code) = results.iter().enumerate().find_map(|(index, result)| match result {
            Txn::Error { err } if *err != 0 => Some((index, *err)),
            _ => None,
        })?;
        let op = OpCode::from_wire(op).filter(|op| op.writes_znodes())?;
        // This dialect has the operations of the other one too.
        let request = WriteOp::decode_as(Dialect::Keeper, op, body);
        let path = if let WriteOp::Multi(parts) = &request { parts.get(index)?.path()? } else { request.path()? };
        let path = path[..path.floor_char_boundary(PATH_BYTES_MAX)].into();
        Some(FailedWrite { zxid: header.zxid, shard: cnxn.shard, session: header.session, code, path })
    }
}

impl FailureSamples {
    /// Adds those of these failed writes that belong to the shard.
    pub fn note(&mut self, failures: &[FailedWrite], shard: u16) {
        for failure in failures.iter().filter(|failure| failure.shard == shard) {
            self.count += 1;
            if self.samples.len() < SAMPLES_MAX {
                self.samples.push(failure.clone());
            }
        }
    }
}
