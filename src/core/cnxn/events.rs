//! Delivers watch events to connections.
//!
//! An event is appended to the output of all its watchers at once, so it precedes every later message. A send costs a
//! hundred times as much. So many watchers take turns, and each sends all its events together. Other clients are served
//! in between.

use super::close_reason::CloseReason;
use super::state::Cnxn;
use super::{Cnxns, Counters};
use crate::proto::client::{EventType, encode_event, perms};
use crate::proto::frame;
use crate::request::recent_changes::Replay;
use crate::tree::watch::SiblingFilter;
use crate::tree::{Change, acl};
use crate::work::cost;

/// If an event has more watchers than this, they take turns to send it.
pub(super) const EVENTS_AT_ONCE_MAX: usize = 256;
/// A connection sends out of turn when more events than this wait. So a high write rate cannot delay events: the sends
/// slow down the writers instead.
pub(super) const EVENTS_DEFERRED_MAX: u8 = 64;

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
    pub(super) fn fire(&mut self, change: Change<'_>) {
        let Cnxns { watches, slots, settings, counters, ready, deferred_sends, .. } = self;
        let mut found = [0u64; 5];
        watches.trigger(change, |watchers, kind, path, acl| {
            found[kind as usize] += watchers.len() as u64;
            let mut event = Vec::new();
            let start = frame::begin(&mut event);
            encode_event(&mut event, change.zxid, kind, path);
            frame::end(&mut event, start);
            for slot in watchers {
                let Some(cnxn) = slots.at_mut(*slot).filter(|cnxn| cnxn.close.is_none()) else { continue };
                if !settings.rules.skip_acl && acl::check(acl, perms::READ, &cnxn.ids).is_err() {
                    continue;
                }
                cnxn.spill_if_full();
                cnxn.out.extend_from_slice(&event);
                cnxn.counts.sent += 1;
                counters.told(event.len());
                if cnxn.queued_besides_largest() > settings.output_bytes_max {
                    cnxn.abort(CloseReason::NotReading);
                }
                if watchers.len() <= EVENTS_AT_ONCE_MAX || cnxn.abort || cnxn.deferred_events == EVENTS_DEFERRED_MAX {
                    cnxn.deferred_events = 0;
                    ready.push(*slot);
                    continue;
                }
                cnxn.deferred_events += 1;
                if !std::mem::replace(&mut cnxn.awaits_turn, true) {
                    deferred_sends.push_back(cnxn.id);
                }
            }
        });
        for (kind, summary) in [
            (EventType::NodeCreated, &mut counters.created_watches),
            (EventType::NodeDeleted, &mut counters.deleted_watches),
            (EventType::NodeDataChanged, &mut counters.changed_watches),
            (EventType::NodeChildrenChanged, &mut counters.children_watches),
        ] {
            match found[kind as usize] {
                0 => {}
                count => summary.add(count),
            }
        }
    }

    /// Sends the events for the ephemerals of a session, which may be very many.
    #[cold]
    pub(super) fn fire_deletions<'a>(&mut self, changes: impl Iterator<Item = Change<'a>>) {
        let mut filter = SiblingFilter::new(&self.watches);
        for change in changes {
            if filter.passes(&self.watches, change.path) {
                self.fire(change);
            }
        }
    }

    /// Lets the next few connections send their events.
    pub(super) fn deliver_some(&mut self) {
        while !self.work.is_spent() {
            let Some(id) = self.deferred_sends.pop_front() else { return };
            self.work.spend(cost::SEND);
            let Some(cnxn) = self.slots.get_mut(id) else { continue };
            cnxn.awaits_turn = false;
            cnxn.deferred_events = 0;
            if !cnxn.out.is_empty() {
                self.ready.push(id.slot);
            }
        }
    }
}
