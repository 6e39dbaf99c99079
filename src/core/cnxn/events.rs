//! Delivers watch events to connections.
//!
//! An event with few watchers is appended to their output at once. One with many, or a large burst, goes into a queue,
//! from which each turn delivers as much as its [budget](crate::work) allows. Before a connection gets anything else,
//! it gets its own events from the queue. So each client receives the same bytes as if all were delivered at once.
//!
//! A send costs a hundred times as much as to append an event. So many watchers also take turns to send, and each sends
//! all its events together.

use std::collections::VecDeque;

use super::close_reason::CloseReason;
use super::state::Cnxn;
use super::{Cnxns, Counters, Settings};
use crate::proto::client::{AclList, EventType, encode_event, perms};
use crate::proto::frame;
use crate::request::recent_changes::Replay;
use crate::tree::watch::{Recipients, SiblingFilter, Slot};
use crate::tree::{Change, ChangesIter, acl};
use crate::types::CnxnId;
use crate::work::{self, cost};

/// If an event has more watchers than this, they take turns to send it.
pub(super) const EVENTS_AT_ONCE_MAX: usize = 256;
/// A connection sends out of turn when more events than this wait. So a high write rate cannot delay events: the sends
/// slow down the writers instead.
pub(super) const EVENTS_DEFERRED_MAX: u8 = 64;
/// Once events with few watchers have made so much output in one turn, they are queued too.
const BURST_BYTES_MAX: usize = 1 << 20;
/// With fewer watchers, an event takes no more memory in their output than it would in the queue.
const BURST_WATCHERS_MIN: usize = 4;
/// Appending an event to so many connections is one unit of work.
const DELIVERIES_PER_UNIT: usize = 2;
/// So many bytes of output are one more unit, when they are sent or their buffer grows.
const OUTPUT_BYTES_PER_UNIT: usize = 256;
/// Each such part of a long event counts as one more delivery.
const LONG_EVENT_BYTES: usize = 256;
/// To skip so many watchers that have got an event out of turn costs as much as one delivery.
const SKIPS_PER_DELIVERY: usize = 8;
/// With more queued events than this fraction of a turn's units, the server commits no further writes (backpressure).
const BACKLOG_FRACTION: usize = 4;
/// The same for their memory, which only very long paths reach.
const BACKLOG_BYTES_MAX: usize = 4 << 20;

/// The events that not all of their watchers have got yet, oldest first. Events have consecutive numbers.
#[derive(Default)]
pub(super) struct EventQueue {
    events: VecDeque<Event>,
    /// The number of the oldest.
    first: u64,
    /// The watchers below this slot have got the oldest, and they are so many.
    next_slot: Slot,
    reached: u64,
    /// The memory of `events`.
    queued_bytes: usize,
    /// Connections with events that wait for their turn to send, in order.
    deferred_sends: VecDeque<CnxnId>,
    /// The sum of their `deferred_event_bytes`.
    unsent_bytes: usize,
    /// The output that events with few watchers have made in this turn, and the number after the last of them that was
    /// queued. Further ones must queue behind that, or they would deliver it out of turn.
    burst_bytes: usize,
    burst_end: u64,
}

struct Event {
    frame: Vec<u8>,
    kind: EventType,
    /// A client gets the event only if it may read with this ACL.
    acl: AclList,
    recipients: Recipients,
}

impl EventQueue {
    #[inline(always)]
    pub(super) fn is_empty(&self) -> bool {
        self.events.is_empty()
    }

    /// Whether events wait to be delivered or sent.
    #[inline]
    pub(super) fn has_work(&self) -> bool {
        !self.events.is_empty() || !self.deferred_sends.is_empty()
    }

    /// The memory of the events that wait to be delivered or sent.
    #[inline]
    pub(super) fn memory_bytes(&self) -> usize {
        self.queued_bytes + self.unsent_bytes
    }

    pub(super) fn begin_turn(&mut self) {
        self.burst_bytes = 0;
    }

    /// The events of this connection no longer wait for its turn.
    pub(super) fn forget_unsent(&mut self, cnxn: &mut Cnxn) {
        cnxn.deferred_events = 0;
        self.unsent_bytes -= std::mem::take(&mut cnxn.deferred_event_bytes);
    }

    /// The number of the next event.
    pub(super) fn end(&self) -> u64 {
        self.first + self.events.len() as u64
    }

    /// The work of delivering a connection's events out of turn. 0 if it has none.
    pub(super) fn units_for(&self, cnxn: &Cnxn) -> usize {
        let mut unseen = self.unseen_by(cnxn);
        if unseen.any(|event| event.recipients.contains(cnxn.id.slot)) { cost::VISIT * (1 + unseen.len()) } else { 0 }
    }

    /// The events that the connection may not have got yet.
    fn unseen_by(&self, cnxn: &Cnxn) -> impl ExactSizeIterator<Item = &Event> + use<'_> {
        self.events.range(cnxn.next_event.saturating_sub(self.first) as usize..)
    }
}

impl Event {
    fn memory_bytes(&self) -> usize {
        size_of::<Event>() + self.frame.capacity()
    }

    /// Returns whether the connection gets it.
    #[inline]
    fn append_to(&self, cnxn: &mut Cnxn, settings: &Settings, counters: &mut Counters) -> bool {
        if cnxn.close.is_some() || !settings.rules.skip_acl && acl::check(&self.acl, perms::READ, &cnxn.ids).is_err() {
            return false;
        }
        cnxn.spill_if_full();
        cnxn.out.extend_from_slice(&self.frame);
        cnxn.counts.sent += 1;
        counters.sent_event(self.frame.len());
        if cnxn.queued_besides_largest() > settings.output_bytes_max {
            cnxn.abort(CloseReason::NotReading);
        }
        true
    }

    fn count(&self, watchers: u64, counters: &mut Counters) {
        match self.kind {
            EventType::NodeCreated => counters.created_watches.add(watchers),
            EventType::NodeDeleted => counters.deleted_watches.add(watchers),
            EventType::NodeDataChanged => counters.changed_watches.add(watchers),
            EventType::NodeChildrenChanged => counters.children_watches.add(watchers),
        }
    }
}

impl Cnxn {
    /// To be called once, when the replay is complete.
    pub(super) fn report_gap(&self, replay: &Replay, counters: &mut Counters) {
        let Some(seen) = replay.gap() else { return };
        counters.replay_gaps += 1;
        tracing::info!(
            "The client {} may miss events of its persistent watches after {seen}, because this server cannot replay \
             all changes since then",
            self.peer
        );
    }
}

impl Cnxns {
    /// Whether events are delivered so much slower than they arise that writers must wait.
    #[inline]
    pub fn has_event_backlog(&self) -> bool {
        self.events.events.len() > work::turn_units() / BACKLOG_FRACTION || self.events.queued_bytes > BACKLOG_BYTES_MAX
    }

    pub(super) fn fire(&mut self, change: Change<'_>) {
        // The event of the znode itself, and that of its parent.
        let mut fired = [None, None];
        self.watches.trigger(change, |recipients, kind, path, acl| {
            let mut bytes = Vec::new();
            let start = frame::begin(&mut bytes);
            encode_event(&mut bytes, change.zxid, kind, path);
            frame::end(&mut bytes, start);
            let event = Event { frame: bytes, kind, acl: acl.clone(), recipients };
            fired[usize::from(kind == EventType::NodeChildrenChanged)] = Some(event);
        });
        for event in &mut fired {
            if let Some(event) = event.take() {
                self.dispatch(event);
            }
        }
    }

    /// Sends the events for the ephemerals of a session, which may be very many.
    #[cold]
    pub(super) fn fire_deletions(&mut self, changes: ChangesIter<'_>) {
        let mut filter = SiblingFilter::new(&self.watches, changes);
        while let Some(change) = filter.next(&self.watches) {
            self.fire(change);
        }
    }

    /// Delivers a connection's queued events. Must be called before anything else is appended to its output.
    #[inline(always)]
    pub(super) fn deliver_events_to(&mut self, slot: Slot) {
        if !self.events.is_empty() {
            self.deliver_out_of_turn(slot);
        }
    }

    /// Delivers queued events while the budget lasts.
    pub(super) fn deliver_queued(&mut self) {
        let delivered = self.deliver_oldest(self.work.left().saturating_mul(DELIVERIES_PER_UNIT));
        self.work.spend(delivered.div_ceil(DELIVERIES_PER_UNIT));
    }

    /// Lets the next few connections send their events.
    pub(super) fn send_deferred(&mut self) {
        while !self.work.is_spent() {
            let Some(id) = self.events.deferred_sends.pop_front() else { return };
            self.work.spend(cost::SEND);
            let Some(cnxn) = self.slots.get_mut(id) else { continue };
            self.work.spend(cnxn.queued() / OUTPUT_BYTES_PER_UNIT);
            cnxn.awaits_turn = false;
            self.events.forget_unsent(cnxn);
            if cnxn.queued() > 0 {
                self.ready.push(id.slot);
            }
        }
    }

    fn dispatch(&mut self, event: Event) {
        let Some(watchers) = event.recipients.few() else { return self.enqueue(event) };
        if watchers.len() >= BURST_WATCHERS_MIN {
            let queue = &mut self.events;
            queue.burst_bytes += watchers.len() * event.frame.len();
            if queue.burst_bytes > BURST_BYTES_MAX || queue.first < queue.burst_end {
                queue.burst_end = queue.end() + 1;
                return self.enqueue(event);
            }
        }
        for slot in watchers {
            self.deliver_events_to(*slot);
            if let Some(cnxn) = self.slots.at_mut(*slot)
                && event.append_to(cnxn, &self.settings, &mut self.counters)
            {
                self.events.forget_unsent(cnxn);
                self.ready.push(*slot);
            }
        }
        event.count(watchers.len() as u64, &mut self.counters);
    }

    fn enqueue(&mut self, event: Event) {
        self.events.queued_bytes += event.memory_bytes();
        self.events.events.push_back(event);
        self.deliver_queued();
    }

    #[inline(never)]
    fn deliver_out_of_turn(&mut self, slot: Slot) {
        let Some(cnxn) = self.slots.at_mut(slot) else { return };
        let mut own = 0;
        let mut foreign = 0;
        for event in self.events.unseen_by(cnxn) {
            if event.recipients.contains(slot) {
                own += usize::from(event.append_to(cnxn, &self.settings, &mut self.counters));
            } else {
                foreign += 1;
            }
        }
        cnxn.next_event = self.events.end();
        if own > 0 {
            self.ready.push(slot);
        }
        self.work.spend(cost::VISIT * (own + foreign));
        // If many connections search the queue in vain, it is cheaper to deliver the events. This way, the searches
        // never cost more than that.
        self.deliver_oldest(foreign);
    }

    /// Delivers the oldest events, until that has cost as much as `max` deliveries. Returns the cost.
    fn deliver_oldest(&mut self, max: usize) -> usize {
        let Cnxns { events: queue, slots, settings, counters, ready, .. } = self;
        let mut left = max;
        while left > 0
            && let Some(event) = queue.events.front()
        {
            let watchers = event.recipients.list(queue.next_slot, left);
            // While more events follow, a send out of turn would have only a few of them.
            let is_newest = queue.events.len() == 1;
            let sends_at_once = is_newest && event.recipients.count_max() <= EVENTS_AT_ONCE_MAX;
            let mut is_complete = watchers.len() < left;
            let mut deliveries = 0;
            let mut skips = 0_usize;
            for slot in &watchers {
                if deliveries >= left {
                    is_complete = false;
                    break;
                }
                queue.reached += 1;
                queue.next_slot = slot + 1;
                let Some(cnxn) = slots.at_mut(*slot).filter(|cnxn| cnxn.next_event <= queue.first) else {
                    skips += 1;
                    continue;
                };
                cnxn.next_event = queue.first + 1;
                deliveries += 1 + event.frame.len() / LONG_EVENT_BYTES;
                // The buffers of watchers with the same events all grow at the same event.
                if cnxn.out.capacity() - cnxn.out.len() < event.frame.len() {
                    deliveries += DELIVERIES_PER_UNIT * cnxn.out.len() / OUTPUT_BYTES_PER_UNIT;
                }
                if !event.append_to(cnxn, settings, counters) {
                    continue;
                }
                if sends_at_once || cnxn.abort || is_newest && cnxn.deferred_events == EVENTS_DEFERRED_MAX {
                    cnxn.deferred_events = 0;
                    queue.unsent_bytes -= std::mem::take(&mut cnxn.deferred_event_bytes);
                    ready.push(*slot);
                    continue;
                }
                cnxn.deferred_events += u8::from(is_newest);
                cnxn.deferred_event_bytes += event.frame.len();
                queue.unsent_bytes += event.frame.len();
                if !std::mem::replace(&mut cnxn.awaits_turn, true) {
                    queue.deferred_sends.push_back(cnxn.id);
                }
            }
            left = left.saturating_sub(deliveries + skips.div_ceil(SKIPS_PER_DELIVERY));
            if !is_complete {
                continue;
            }
            event.count(std::mem::take(&mut queue.reached), counters);
            queue.queued_bytes -= event.memory_bytes();
            queue.events.pop_front();
            queue.first += 1;
            queue.next_slot = 0;
        }
        max - left
    }
}
