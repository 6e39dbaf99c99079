//! Collects the writes that clients send, and passes them to the ordering shard.

use std::sync::Arc;

use bytes::BytesMut;

use super::Cnxns;
use super::charges::Charge;
use super::state::Pending;
use crate::proto::frame::Request;
use crate::proto::keeper::Dialect;
use crate::proto::op::OpCode;
use crate::request::keeper::KeeperReplyFormat;
use crate::request::messages::OrderingRequest;
use crate::request::writes::{Writer, Writes};
use crate::types::{CnxnId, Instant};

/// A client writes one at a time if so many of its writes in a row came when it waited for nothing else. The first of
/// many at once does not count.
pub(super) const SINGLE_WRITES_MIN: u8 = 4;

/// How many writes a connection may pass on together: with more, it might have to wait.
#[derive(Clone, Copy, Debug)]
pub(super) struct WriteBudget {
    pub(super) requests: usize,
    /// No further write begins after so many bytes.
    pub(super) bytes: usize,
}

impl Cnxns {
    /// Tells whether this server orders writes itself. Otherwise it forwards them, and nothing is precomputed.
    pub fn set_precomputes(&mut self, precomputes: bool) {
        self.precomputes = precomputes;
    }

    /// Passes on the first request in `bytes`, which is an accepted write. Further writes of znodes behind it go with
    /// it, as far as there is room. `charge` is that of the first. Returns the number of requests.
    pub(super) fn take_writes(
        &mut self,
        now: Instant,
        id: CnxnId,
        bytes: &mut BytesMut,
        room: WriteBudget,
        charge: Option<Box<Charge>>,
    ) -> usize {
        let Cnxns { slots, settings, counters, waiting, tree, .. } = self;
        let cnxn = slots.at_mut(id.slot).expect("looked up by the caller");
        let (before, dialect) = (cnxn.pending.len(), cnxn.dialect);
        let capture = waiting.begin_writes(cnxn);
        // Larger requests have their own checks.
        let usual_bytes_max = settings.frame_bytes_max.min(settings.large_request_bytes);
        let (mut count, mut taken) = (0, 0);
        for request in Request::all(bytes) {
            let Request { xid, body, .. } = request;
            let Some(op) = OpCode::from_client(request.op, dialect) else { break };
            let length = request.frame_bytes() - 4;
            if count > 0 {
                if !op.writes_znodes() || length > usual_bytes_max || count >= room.requests || taken > room.bytes {
                    break;
                }
                counters.received += 1;
                counters.received_bytes += request.frame_bytes() as u64;
                cnxn.counts.received += 1;
                cnxn.consumed(now, request.frame_bytes());
            }
            let large = if length > settings.large_request_bytes { length as u32 } else { 0 };
            waiting.add(cnxn, Pending::Write { xid, op, large, since: now, form: None, charge: None });
            if op.is_write() {
                counters.namespaces.write(op, body, |path| tree.get(path).is_some());
            }
            (count, taken) = (count + 1, taken + request.frame_bytes());
            if !op.writes_znodes() {
                break;
            }
        }
        if let Some(mut spent) = charge
            && let Some(Pending::Write { charge, .. }) = cnxn.pending.get_mut(before)
        {
            spent.spend();
            *charge = Some(spent);
        }
        let is_alone = before == 0 && count == 1;
        cnxn.single_writes = if is_alone { cnxn.single_writes.saturating_add(1) } else { 0 };
        let session = cnxn.session().expect("only connections with a session send requests");
        let writer = Writer { cnxn: id, session, ids: Arc::clone(&cnxn.ids), dialect };
        let mut writes = Writes::new(writer, bytes.split_to(taken).freeze(), count);
        (writes.capture, writes.is_single) = (capture, cnxn.single_writes >= SINGLE_WRITES_MIN);
        if self.precomputes {
            writes.precompute();
        }
        if dialect == Dialect::Keeper || self.audit.is_some() {
            for (request, pending) in writes.iter().zip(cnxn.pending.range_mut(before..)) {
                if let Pending::Write { op, form, .. } = pending {
                    *form = KeeperReplyFormat::of(*op, &request.op);
                }
                if let Some(audit) = &mut self.audit {
                    audit.asked(now, cnxn.peer.ip(), &request);
                }
            }
        }
        self.asks.push(OrderingRequest::Writes(writes));
        count
    }
}
