//! Processes the frames that clients send, from the handshake to the replies to reads.

use std::sync::Arc;

use bytes::{Buf as _, Bytes, BytesMut};

use super::auth::Verdict;
use super::close_reason::CloseReason;
use super::four_letter::{FourLetter, MASK_BYTES, PendingCommand};
use super::large_replies;
use super::listing::{Content, ListReply, Listing};
use super::output::OUTPUT_PAUSE_BYTES;
use super::queues::SHARE_REQUESTS;
use super::rate_limits::RateDecision;
use super::read_samples::ReadSample;
use super::state::{Lease, Pending, Phase, Reconnect};
use super::writes::WriteBudget;
use super::{Cnxns, RequestThrottle, auth, namespaces};
use crate::jute::Reader as JuteReader;
use crate::planted::{self, Bug};
use crate::proto::client::{ConnectRequest, ConnectResponse, Id, ReplyHeader, RequestHeader, XID_PING};
use crate::proto::frame::{self, Next};
use crate::proto::keeper::{Dialect, FeatureQuery, PROTOCOL_VERSION_XID_64};
use crate::proto::op::{OpCode, ReadOp};
use crate::proto::{ErrorCode, client};
use crate::request::long_read::LongRead;
use crate::request::messages::OrderingRequest;
use crate::request::recent_changes::REPLAY_WORK_AT_ONCE;
use crate::request::{read, reply};
use crate::tree::Tree;
use crate::tree::watch::Slot;
use crate::types::{self, CnxnId, Instant, SessionId, Zxid};

/// Length and header of a reply, without a body.
const ERROR_REPLY_BYTES: usize = 4 + 16;
/// Most requests of one connection that wait for replies, including those that `globalOutstandingLimit` does not count.
const PENDING_MAX: usize = 10_000;
/// Lists with more children than this are built in steps.
pub(super) const LISTED_AT_ONCE_MAX: usize = 8192;
/// Shortest time between two log lines about clients that expect another ensemble.
const WRONG_ENSEMBLE_LOG_INTERVAL_MS: u64 = 1000;
/// Most frames of one connection that are handled before flushes and other connections have their turn. So many writes
/// take about 0.2 ms. With fewer, a client with many requests at once needs more flushes, and so more CPU time.
pub const FRAMES_PER_TURN_MAX: usize = 64;
/// The same limit in bytes while another connection waits too. With 1 KB each, that is half as many writes, and the
/// others wait a quarter less.
const BYTES_PER_TURN_MAX: usize = 32 << 10;

/// The result of [`Cnxns::received`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Progress {
    /// More bytes are needed: this many in total for the next frame.
    Need(usize),
    /// There may be more complete frames, but other connections come first. Call again.
    Again,
    /// The connection must wait for a reply. [`Cnxns::take_ready`] reports when it may continue.
    Paused,
    /// The client must first read output from [`Cnxns::take_output`].
    Full,
    /// The connection is being closed. Read no more.
    Closing,
}

/// The result of looking at a frame.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FrameOutcome {
    /// Its bytes are no longer needed.
    Handled,
    /// It is a write for the ordering shard.
    Write,
}

/// The operation of the next frame, if there is enough of it. `Some(None)` is an unknown one.
fn next_op(bytes: &[u8]) -> Option<Option<OpCode>> {
    bytes.get(8..).and_then(<[u8]>::first_chunk::<4>).map(|op| OpCode::from_wire(i32::from_be_bytes(*op)))
}

/// Whether the answer to the next frame depends on the state that the shard has.
fn shows_state(phase: Phase, bytes: &[u8]) -> bool {
    // The handshake compares the last zxid that the client has seen.
    phase == Phase::New || next_op(bytes).is_some_and(|op| !op.is_some_and(OpCode::is_write))
}

/// Whether the next frame must wait until there is a leader. `reads`: the state is too old for reads.
fn needs_leader(phase: Phase, bytes: &[u8], reads: bool) -> bool {
    let is_ping = || next_op(bytes) == Some(Some(OpCode::Ping));
    frame::is_whole(bytes) && (phase == Phase::New || reads && shows_state(phase, bytes) && !is_ping())
}

impl Cnxns {
    /// Handles the complete frames at the start of `bytes`.
    pub fn received(&mut self, now: Instant, id: CnxnId, bytes: &mut BytesMut) -> Progress {
        self.now = now;
        self.check_lease(now, id);
        let limits_rates = self.limits_rates();
        let waits = self.get(id).is_some_and(|cnxn| !cnxn.pending.is_empty());
        let others_wait = self.waiting.cnxns() > u64::from(waits);
        let bytes_max = if others_wait { BYTES_PER_TURN_MAX } else { usize::MAX };
        let bytes_left = bytes.len().saturating_sub(bytes_max);
        let (mut frames_left, mut has_pipelined) = (FRAMES_PER_TURN_MAX, false);
        while frames_left > 0 && bytes.len() >= bytes_left {
            frames_left -= 1;
            let limit = self.settings.frame_bytes_max;
            let over = self.outstanding() > self.settings.outstanding_max;
            let requests_max = self.settings.throttle.requests_max;
            let throttled = requests_max > 0 && self.outstanding() >= requests_max;
            let (tight, large) = (self.tight, self.settings.large_request_bytes);
            let large_left = self.settings.large_requests_bytes_max.saturating_sub(self.waiting.large_bytes());
            let (newest, held, batch_is_full) = (self.tree.zxid(), self.held, self.backpressure.batch_is_full());
            let Some(cnxn) = self.slots.get_mut(id) else { return Progress::Closing };
            if cnxn.close.is_some() {
                // The last reply may be incomplete.
                return if cnxn.is_listing() { Progress::Paused } else { Progress::Closing };
            }
            if cnxn.skip_answered_ping(bytes) {
                continue;
            }
            // A write answers all reads that wait for it at once.
            let awaits_much = cnxn.awaited_bytes > OUTPUT_PAUSE_BYTES || cnxn.pending.len() >= PENDING_MAX;
            cnxn.is_held_up = awaits_much || !cnxn.pending.is_empty() && (over || self.waiting.pins_too_many(cnxn));
            let waits = matches!(cnxn.phase, Phase::Shaking { .. } | Phase::Asked) || !cnxn.listings.is_empty();
            if waits {
                // The end of the stream prevents the fence.
                let may_be_abandoned = cnxn.reconnect != Reconnect::None && bytes.is_empty();
                return if may_be_abandoned { Progress::Need(1) } else { Progress::Paused };
            }
            if cnxn.reconnect == Reconnect::Fencing {
                return self.look_ahead(now, id, bytes);
            }
            if cnxn.is_held_up {
                return self.pause(now, id, bytes);
            }
            if batch_is_full && cnxn.pending.len() >= SHARE_REQUESTS {
                self.backpressure.wait_for_batch(&mut self.slots, id.slot);
                return self.pause(now, id, bytes);
            }
            if cnxn.queued() > OUTPUT_PAUSE_BYTES || (tight && cnxn.unsent() > 0) {
                return Progress::Full;
            }
            if cnxn.phase == Phase::New
                // Like a read, a word must show what the clients of other shards have seen.
                && (cnxn.must_see <= newest || held.is_some())
                && let Some(head) = bytes.first_chunk::<4>()
                && let Some(word) = FourLetter::from_wire(*head)
            {
                let mask_needed = word.has_mask() && self.settings.four_letter_words.contains(&word);
                if mask_needed && bytes.len() < head.len() + MASK_BYTES {
                    return Progress::Need(head.len() + MASK_BYTES);
                }
                let mask = bytes[head.len()..].first_chunk::<MASK_BYTES>().filter(|_| word.has_mask());
                let mask = mask.map_or(0, |mask| i64::from_be_bytes(*mask));
                return self.four_letter(PendingCommand { cnxn: id, word, mask });
            }
            let is_refused = cnxn.phase == Phase::New && self.contact.is_cut_off();
            let is_held = !is_refused && held.is_some_and(|until| needs_leader(cnxn.phase, bytes, now >= until));
            if is_held || cnxn.must_see > newest && shows_state(cnxn.phase, bytes) {
                self.backpressure.wait_for_tree(id.slot);
                return self.pause(now, id, bytes);
            }
            if throttled && frame::is_whole(bytes) && matches!(cnxn.phase, Phase::Established { .. }) {
                cnxn.throttled.get_or_insert(now);
                self.counters.throttle_waits +=
                    u64::from(self.backpressure.wait_for_throttle(&mut self.slots, id.slot));
                return self.pause(now, id, bytes);
            }
            let (is_slowed, was_throttled) = (limits_rates || cnxn.slowed.is_some(), cnxn.throttled.is_some());
            let turn = if is_slowed { self.next_in_turn(now, id, bytes) } else { RateDecision::Now(None) };
            let RateDecision::Now(charge) = turn else { return self.look_ahead(now, id, bytes) };
            let cnxn = self.get_mut(id).expect("looked up above");
            let next = frame::peek(bytes, cnxn.dialect.frame_bytes_max(limit));
            match next {
                Next::Frame(frame) => {
                    if self.frame(now, id, frame) == FrameOutcome::Handled {
                        let was_get = next_op(bytes) == Some(Some(OpCode::GetData));
                        bytes.advance(4 + frame.len());
                        // Only once, because each attempt prefetches all further znodes.
                        if was_get && !is_slowed && !was_throttled && !bytes.is_empty() && !has_pipelined {
                            let frames = &bytes[..bytes.len().saturating_sub(bytes_left)];
                            let (count, taken) = self.answer_further_gets(now, id, frames, frames_left);
                            bytes.advance(taken);
                            (frames_left, has_pipelined) = (frames_left - count, true);
                        }
                        continue;
                    }
                    // Rate limits and the time in the throttle are checked for each request.
                    let requests = if is_slowed || was_throttled { 1 } else { self.room_for(id).min(1 + frames_left) };
                    let room = WriteBudget { requests, bytes: bytes.len() - bytes_left };
                    frames_left -= self.take_writes(now, id, bytes, room, charge) - 1;
                }
                Next::Need(bytes) if bytes - 4 > large && bytes - 4 > large_left => {
                    cnxn.close(CloseReason::LargeRequest);
                    self.counters.large_rejected += 1;
                    return Progress::Closing;
                }
                Next::Need(bytes) => {
                    cnxn.throttled = None;
                    return Progress::Need(bytes);
                }
                Next::BadLength(len) => {
                    cnxn.close(CloseReason::BadLength(len));
                    return Progress::Closing;
                }
            }
        }
        Progress::Again
    }

    /// After so many more requests of a connection, one of the reasons to pause in [`Cnxns::received`] may hold.
    fn room_for(&self, id: CnxnId) -> usize {
        let pending = self.get(id).map_or(0, |cnxn| cnxn.pending.len());
        let pending_max = if self.backpressure.batch_is_full() { SHARE_REQUESTS } else { PENDING_MAX };
        let outstanding_max =
            match (self.settings.outstanding_max.saturating_add(1), self.settings.throttle.requests_max) {
                (max, 0) => max,
                (max, throttled_from) => max.min(throttled_from),
            };
        pending_max.saturating_sub(pending).min(outstanding_max.saturating_sub(self.outstanding()))
    }

    fn four_letter(&mut self, asked: PendingCommand) -> Progress {
        self.counters.received += 1;
        self.counters.received_bytes += 4;
        let refused = asked.word.refusal(&self.settings.four_letter_words);
        let cnxn = self.get_mut(asked.cnxn).expect("looked up by the caller");
        cnxn.counts.received += 1;
        cnxn.phase = Phase::Asked;
        match refused.or_else(|| self.role().is_none().then(|| asked.word.while_not_serving()).flatten()) {
            Some(text) => self.answer_text(asked.cnxn, text.as_bytes()),
            None => self.texts.push(asked),
        }
        Progress::Paused
    }

    fn frame(&mut self, now: Instant, id: CnxnId, frame: &[u8]) -> FrameOutcome {
        self.counters.received += 1;
        self.counters.received_bytes += 4 + frame.len() as u64;
        let cnxn = self.get_mut(id).expect("looked up by the caller");
        cnxn.consumed(now, 4 + frame.len());
        cnxn.counts.received += 1;
        match cnxn.phase {
            Phase::New => {
                self.shake_hands(id, frame);
                FrameOutcome::Handled
            }
            Phase::Established { session, .. } => self.request(now, id, session, frame),
            Phase::Shaking { .. } | Phase::Asked => unreachable!("frames of such a connection are not looked at"),
        }
    }

    fn shake_hands(&mut self, id: CnxnId, frame: &[u8]) {
        if !self.welcomes() {
            return self.close_unserved(id);
        }
        let is_fenced = self.needs_leases();
        // Apache's leader answers with the beginning of its epoch until it has committed a transaction.
        let (newest, read_only) = (self.tree.zxid().max(self.epoch.zxid()), self.read_only);
        let (min, max) = (self.settings.timeout_min_ms, self.settings.timeout_max_ms);
        let cnxn = self.get_mut(id).expect("looked up by the caller");
        if frame.starts_with(&PROTOCOL_VERSION_XID_64.to_be_bytes()) {
            return cnxn.close(CloseReason::Xid64);
        }
        let Ok(request) = ConnectRequest::decode(frame) else {
            return cnxn.close(CloseReason::BadHandshake);
        };
        if read_only && request.read_only != Some(true) {
            return cnxn.close(CloseReason::ReadOnlyMode);
        }
        if request.last_zxid_seen > newest {
            return cnxn.close(CloseReason::ClientAhead { seen: request.last_zxid_seen, newest });
        }
        let timeout_ms = request.timeout_ms.clamp(min, max);
        cnxn.phase = Phase::Shaking { timeout_ms, read_only: request.read_only.map(|_| read_only) };
        cnxn.lease = Lease::starting(cnxn.heard);
        if is_fenced && request.session != SessionId::NONE {
            cnxn.reconnect = Reconnect::Asked;
        }
        self.counters.connects += 1;
        self.counters.renewals += u64::from(request.session != SessionId::NONE);
        self.asks.push(match request.session {
            SessionId::NONE => OrderingRequest::OpenSession { cnxn: id, timeout_ms, session: None },
            session => OrderingRequest::Attach { cnxn: id, session, timeout_ms, password: request.password },
        });
    }

    pub(super) fn establish(
        &mut self,
        now: Instant,
        id: CnxnId,
        session: SessionId,
        password: client::Password,
        timeout_ms: i32,
        read_only: Option<bool>,
    ) {
        let Some(cnxn) = self.get_mut(id) else { return };
        cnxn.phase = Phase::Established { session, timeout_ms };
        cnxn.heard = now;
        cnxn.put_frame(|out| ConnectResponse { timeout_ms, session, password, read_only }.encode(out));
        cnxn.counts.sent += 1;
        self.counters.sent += 1;
        // An earlier connection may still be open, if the session has been at another server since.
        if let Some(before) = self.by_session.insert(session, id.slot).and_then(|slot| self.slots.at(slot)) {
            self.close(before.id, CloseReason::SessionMoved);
        }
        self.ready.push(id.slot);
    }

    /// The header and the body of a request, and its size if it is large. `None` if it is refused.
    fn admit<'a>(&mut self, now: Instant, id: CnxnId, frame: &'a [u8]) -> Option<(RequestHeader, &'a [u8], u32)> {
        let mut r = JuteReader::new(frame);
        let Ok(header) = RequestHeader::decode(&mut r) else {
            self.close(id, CloseReason::BadRequest);
            return None;
        };
        if !matches!(OpCode::from_wire(header.op), Some(OpCode::Auth | OpCode::Sasl)) && !self.has_shown_enough(id) {
            self.put_header(id, header.xid, Zxid::ZERO, ErrorCode::SessionClosedRequireSaslAuth.code());
            self.close(id, CloseReason::AuthRequired);
            return None;
        }
        if self.is_refused_by_throttle(now, id, &header) {
            return None;
        }
        let large = if frame.len() > self.settings.large_request_bytes { frame.len() as u32 } else { 0 };
        if large as usize > self.settings.large_requests_bytes_max.saturating_sub(self.waiting.large_bytes()) {
            self.counters.large_rejected += 1;
            self.close(id, CloseReason::LargeRequest);
            return None;
        }
        Some((header, r.rest(), large))
    }

    fn request(&mut self, now: Instant, id: CnxnId, session: SessionId, frame: &[u8]) -> FrameOutcome {
        let Some((header, body, large)) = self.admit(now, id, frame) else { return FrameOutcome::Handled };
        let dialect = self.get(id).expect("looked up by the caller").dialect;
        match OpCode::from_client(header.op, dialect) {
            // Only a client with Keeper's features can send such a frame.
            Some(code) if frame.len() > self.settings.frame_bytes_max && code != OpCode::MultiRead => {
                self.wait(id, Pending::Refused { xid: header.xid, code: ErrorCode::BadArguments });
                self.answer_reads(now, id.slot, None);
            }
            Some(OpCode::Ping) => self.answer_ping(now, id, header.xid),
            Some(OpCode::Auth) => self.authenticate(id, header.xid, body),
            Some(OpCode::Sasl) => self.log_in(id, header.xid, body),
            Some(code) if self.read_only && code.needs_leader() => {
                self.wait(id, Pending::Refused { xid: header.xid, code: ErrorCode::NotReadOnly });
                self.answer_reads(now, id.slot, None);
            }
            Some(code) if code.is_write() || self.asks_for_features(id, code, body) => return FrameOutcome::Write,
            Some(OpCode::Sync) => {
                let body = Bytes::copy_from_slice(body);
                let forward = self.settings.forwards.then(|| Box::new((session, header.xid, body.clone())));
                self.wait(id, Pending::Sync { xid: header.xid, body, synced: false, large, since: now });
                self.asks.push(OrderingRequest::Sync { cnxn: id, forward });
            }
            Some(op) if op != OpCode::Check => {
                let cnxn = self.get_mut(id).expect("looked up by the caller");
                let ids = Arc::clone(&cnxn.ids);
                if cnxn.pending.is_empty() || planted::is(Bug::ReadOvertakesWrite) {
                    self.counters.queues.read_at_once();
                    self.answer_read(now, now, id.slot, header.xid, op, body, &ids, None);
                } else {
                    let body = Bytes::copy_from_slice(body);
                    let reply_bytes = read::reply_bytes(&self.tree, dialect, op, &body);
                    self.wait(id, Pending::Read { xid: header.xid, op, body, ids, large, reply_bytes, since: now });
                }
            }
            _ => {
                // The error waits for its turn: earlier requests are answered first.
                self.wait(id, Pending::Unknown { xid: header.xid, op: header.op });
                self.answer_reads(now, id.slot, None);
            }
        }
        FrameOutcome::Handled
    }

    /// Whether a client asks for the features of ClickHouse's Keeper. A znode with that path is a normal one, and so is
    /// the answer if an earlier write may create it.
    fn asks_for_features(&self, id: CnxnId, op: OpCode, body: &[u8]) -> bool {
        let is_idle = || self.get(id).is_some_and(|cnxn| cnxn.pending.is_empty());
        let is_missing = |question: FeatureQuery| self.tree.get(question.path()).is_none();
        self.settings.keeper_features
            && op == OpCode::GetData
            && FeatureQuery::from_body(body).is_some_and(is_missing)
            && is_idle()
    }

    /// Whether the connection has an identity that `enforce.auth.schemes` requires.
    fn has_shown_enough(&self, id: CnxnId) -> bool {
        let schemes = &self.settings.auth.enforced_schemes;
        let ids = || self.get(id).into_iter().flat_map(|cnxn| cnxn.ids.iter());
        schemes.is_empty() || ids().any(|id| schemes.contains(&id.scheme))
    }

    /// Refuses a request that the throttle has delayed for too long, in its turn, or closes its connection.
    fn is_refused_by_throttle(&mut self, now: Instant, id: CnxnId, header: &RequestHeader) -> bool {
        let RequestThrottle { stale_dropped, wait_ms_max, .. } = self.settings.throttle;
        let cnxn = self.get_mut(id).expect("looked up by the caller");
        let (Some(since), Phase::Established { timeout_ms, .. }) = (cnxn.throttled, cnxn.phase) else { return false };
        let waited_ms = now.since_ms(since);
        self.counters.throttle_ms.add(waited_ms);
        let is_stale = waited_ms > timeout_ms.max(0) as u64;
        self.counters.stale += u64::from(is_stale);
        if stale_dropped && is_stale {
            self.counters.stale_dropped += 1;
            self.close(id, CloseReason::Stale);
            return true;
        }
        let exempt = matches!(
            OpCode::from_wire(header.op),
            Some(OpCode::Ping | OpCode::CloseSession | OpCode::Auth | OpCode::Sasl)
        );
        if exempt || wait_ms_max.is_none_or(|max| waited_ms <= max) {
            return false;
        }
        self.counters.throttled += 1;
        self.wait(id, Pending::Refused { xid: header.xid, code: ErrorCode::ThrottledOp });
        self.answer_reads(now, id.slot, None);
        true
    }

    fn wait(&mut self, id: CnxnId, pending: Pending) {
        let cnxn = self.slots.at_mut(id.slot).expect("looked up by the caller");
        self.waiting.add(cnxn, pending);
    }

    fn authenticate(&mut self, id: CnxnId, xid: i32, body: &[u8]) {
        let Ok(packet) = auth::decode(body) else {
            return self.close(id, CloseReason::BadRequest);
        };
        if let Some(warning) = packet.warning(&self.settings.auth)
            && self.login_warnings.len() < auth::LOGIN_WARNINGS_MAX
            && !self.login_warnings.contains(&warning)
        {
            tracing::warn!("{warning}");
            self.login_warnings.push(warning);
        }
        let shown = &self.get(id).expect("looked up by the caller").ids;
        match packet.judge(&self.settings.rules, &self.settings.auth, shown) {
            Verdict::Proved(identities) => {
                let cnxn = self.get_mut(id).expect("looked up by the caller");
                let ids: &mut Vec<Id> = Arc::make_mut(&mut cnxn.ids);
                if identities.into_iter().all(|identity| auth::add_identity(ids, identity)) {
                    return self.put_header(id, xid, Zxid::ZERO, 0);
                }
                self.counters.auth_failed += 1;
                self.put_header(id, xid, Zxid::ZERO, ErrorCode::AuthFailed.code());
                self.close(id, CloseReason::TooManyIdentities);
            }
            Verdict::Refused(scheme) => {
                self.counters.auth_failed += 1;
                tracing::warn!("Authentication failed for scheme: {}", types::for_log(&scheme));
                self.put_header(id, xid, Zxid::ZERO, ErrorCode::AuthFailed.code());
                self.close(id, CloseReason::AuthFailed);
            }
            Verdict::SameEnsemble { was_named } => {
                let counter = match was_named {
                    true => &mut self.counters.ensemble_auth_success,
                    false => &mut self.counters.ensemble_auth_skip,
                };
                *counter += 1;
                self.put_header(id, xid, Zxid::ZERO, 0);
            }
            Verdict::OtherEnsemble(name) => self.turn_away(id, &name),
        }
    }

    /// Closes the connection without a reply, so that the client tries its next server.
    fn turn_away(&mut self, id: CnxnId, name: &str) {
        self.counters.ensemble_auth_fail += 1;
        let is_over = |noted: Instant| self.now.since_ms(noted) >= WRONG_ENSEMBLE_LOG_INTERVAL_MS;
        if self.wrong_ensemble_logged.is_none_or(is_over) {
            self.wrong_ensemble_logged = Some(self.now);
            let ip = self.get(id).map_or(String::new(), |cnxn| cnxn.peer.ip().to_string());
            tracing::warn!("Unexpected ensemble name: ensemble name: {} client ip: {ip}", types::for_log(name));
        }
        self.close(id, CloseReason::OtherEnsemble);
    }

    pub(super) fn answer_ping(&mut self, now: Instant, id: CnxnId, xid: i32) {
        let zxid = self.tree.zxid();
        self.put_header(id, XID_PING, zxid, 0);
        self.counters.ops.add(OpCode::Ping, 1);
        if let Some(cnxn) = self.get_mut(id) {
            cnxn.counts.answered(OpCode::Ping, xid, zxid, now, now);
        }
    }

    fn put_header(&mut self, id: CnxnId, xid: i32, zxid: Zxid, err: i32) {
        self.counters.sent += 1;
        if let Some(cnxn) = self.get_mut(id) {
            reply::encode_header(&mut cnxn.out, xid, zxid, err);
            cnxn.counts.sent += 1;
            self.ready.push(id.slot);
        }
    }

    /// Answers the reads at the start of a connection's queue, from `tree` or from the newest version. With `tree`,
    /// later requests are committed, so their syncs need no answer of the leader.
    pub(super) fn answer_reads(&mut self, now: Instant, slot: Slot, tree: Option<&Tree>) {
        while let Some(cnxn) = self.slots.at_mut(slot)
            && cnxn.close.is_none()
            && cnxn.pending.front().is_some_and(|pending| pending.is_ready(tree.is_some()))
            && let Some(pending) = self.waiting.remove(cnxn)
        {
            let (xid, op, body, ids, since) = match pending {
                Pending::Read { xid, op, body, ids, since, .. } => (xid, op, body, ids, since),
                Pending::Sync { xid, body, synced, since, .. } => {
                    cnxn.overtaken_syncs += u32::from(!synced);
                    (xid, OpCode::Sync, body, Arc::clone(&cnxn.ids), since)
                }
                Pending::Refused { xid, code, .. } => {
                    let id = cnxn.id;
                    self.put_header(id, xid, tree.map_or(self.tree.zxid(), Tree::zxid), code.code());
                    continue;
                }
                Pending::Unknown { xid, op } => {
                    let id = cnxn.id;
                    self.put_header(id, xid, Zxid(-1), ErrorCode::Unimplemented.code());
                    return self.close(id, CloseReason::UnknownOperation(op));
                }
                Pending::Write { .. } => unreachable!("it is not ready"),
            };
            self.answer_read(now, since, slot, xid, op, &body, &ids, tree);
        }
    }

    #[allow(clippy::too_many_arguments)] // The parts of a request, which both callers have separately.
    fn answer_read(
        &mut self,
        now: Instant,
        since: Instant,
        slot: Slot,
        xid: i32,
        op: OpCode,
        body: &[u8],
        ids: &[Id],
        tree: Option<&Tree>,
    ) {
        let Cnxns { tree: newest, watches, slots, settings, ready, counters, reads, recent, lists, .. } = self;
        let Some(cnxn) = slots.at_mut(slot) else { return };
        if cnxn.is_overfull() {
            // The requested data has grown since: see `awaited_bytes`.
            ready.push(slot);
            return cnxn.abort(CloseReason::NotReading);
        }
        let tree = tree.unwrap_or(newest);
        let before = cnxn.out.len();
        match ReadOp::decode_as(cnxn.dialect, op, body) {
            Ok(asked) => {
                let rules = &settings.rules;
                let request_bytes_max = (cnxn.dialect == Dialect::Keeper)
                    .then_some(Dialect::Keeper.frame_bytes_max(settings.frame_bytes_max));
                let mut reader =
                    read::Reader { tree, watches, lists, recent, slot, ids, rules, request_bytes_max, exceeded: None };
                let header = ReplyHeader { xid, zxid: tree.zxid(), err: 0 };
                let in_steps = if let ReadOp::SetWatches(restored) = &asked
                    && restored.is_persistent()
                    && settings.watch_replay
                {
                    let mut replay = reader.replay(now, xid, restored, cnxn.timeout_ms());
                    if replay.step(recent, &mut { REPLAY_WORK_AT_ONCE }, &mut cnxn.out) {
                        cnxn.report_gap(&replay, counters);
                        None
                    } else {
                        Some(Content::Replay(Box::new(replay)))
                    }
                } else if cnxn.listings.is_empty()
                    && let Some(list) = reader.long_list(&asked, LISTED_AT_ONCE_MAX)
                {
                    Some(Content::List(Some(Box::new(ListReply::new(header, list, ids, rules)))))
                } else if reader.answer(xid, &asked, &mut cnxn.out) {
                    cnxn.report_limit(reader.exceeded);
                    None
                } else {
                    Some(Content::Read(Box::new(LongRead::new(&reader, xid, cnxn.dialect, op, body))))
                };
                if let Some(content) = in_steps {
                    if cnxn.listings.is_empty() {
                        self.listings.push_back(cnxn.id);
                    }
                    let subject =
                        large_replies::subject(op, body).filter(|_| cnxn.dialect != Dialect::Keeper).map(Box::from);
                    let at = cnxn.out.len();
                    cnxn.listings.push_back(Listing { subject, ..Listing::new(at, op, header, since, content) });
                    return self.mind_watches();
                }
            }
            Err(_) => {
                reply::encode_header(&mut cnxn.out, xid, tree.zxid(), ErrorCode::MarshallingError.code());
            }
        }
        cnxn.counts.answered(op, xid, tree.zxid(), since, now);
        self.journal.answered(cnxn, op, tree.zxid(), since, now);
        cnxn.counts.sent += 1;
        let bytes = cnxn.out.len() - before;
        cnxn.out_largest = cnxn.out_largest.max(bytes);
        counters.replied(bytes);
        if bytes >= large_replies::LARGE_REPLY_BYTES
            && cnxn.dialect != Dialect::Keeper
            && let Some(path) = large_replies::subject(op, body)
        {
            self.large_replies.record(now, cnxn.peer, op, path, bytes);
        }
        // A reply without a body is an error, for example about a missing znode.
        if bytes > ERROR_REPLY_BYTES {
            counters.namespaces.read(op, body, bytes, |path| tree.get(path).is_some());
        }
        if let Some(path) = namespaces::path(op, body) {
            reads.note(ReadSample { session: cnxn.session().unwrap_or_default(), path, bytes: bytes as u32 });
        }
        counters.ops.add(op, 1);
        counters.answered(now.since_ms(since), false);
        ready.push(slot);
        self.mind_watches();
    }

    /// If there are too many watches, closes the connection with the most.
    fn mind_watches(&mut self) {
        if self.watches.count() > self.settings.watches_max {
            self.end_greatest_watcher();
        }
    }

    /// Closes the connection with the most watches, so that the others can continue.
    fn end_greatest_watcher(&mut self) {
        let Some(slot) = self.watches.greatest() else { return };
        self.watches.remove_all(slot);
        if let Some(cnxn) = self.slots.at_mut(slot) {
            cnxn.abort(CloseReason::TooManyWatches);
            self.ready.push(slot);
        }
    }
}
