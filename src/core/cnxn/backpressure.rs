//! Backpressure: connections whose reads are paused, listed by cause.
//!
//! Each list has one method that fills it, and one that moves its connections to `ready`. A listed connection may be
//! gone by then, and another may use its slot.

use std::collections::VecDeque;

use super::slots::Slots;
use crate::tree::watch::Slot;
use crate::types::Instant;

#[derive(Default)]
pub(super) struct Backpressure {
    /// Connections that wait because of the request throttle, in order.
    throttled: VecDeque<Slot>,
    /// When a tick last checked whether they may continue.
    throttle_checked: Instant,
    /// Whether the next batch of writes is full.
    batch_is_full: bool,
    /// Connections that wait for a new batch, in order.
    next_in_batch: Vec<Slot>,
    /// Connections that wait for a newer version of the tree, or for a leader.
    behind: Vec<Slot>,
}

impl Backpressure {
    /// Returns false if the connection waits for the throttle already.
    pub(super) fn wait_for_throttle(&mut self, slots: &mut Slots, slot: Slot) -> bool {
        let is_new = slots.at_mut(slot).is_some_and(|cnxn| !std::mem::replace(&mut cnxn.in_throttle, true));
        self.throttled.extend(is_new.then_some(slot));
        is_new
    }

    /// Resumes at most `free` throttled connections. Each checks whether it may continue.
    pub(super) fn resume_throttled(&mut self, mut free: usize, slots: &mut Slots, ready: &mut Vec<Slot>) {
        while free > 0
            && let Some(slot) = self.throttled.pop_front()
        {
            if let Some(cnxn) = slots.at_mut(slot).filter(|cnxn| cnxn.in_throttle) {
                cnxn.in_throttle = false;
                ready.push(slot);
                free -= 1;
            }
        }
    }

    /// Returns true at most once in `interval_ms`.
    pub(super) fn throttle_check_is_due(&mut self, now: Instant, interval_ms: u64) -> bool {
        let is_due = now.since_ms(self.throttle_checked) >= interval_ms;
        if is_due {
            self.throttle_checked = now;
        }
        is_due
    }

    pub(super) fn batch_is_full(&self) -> bool {
        self.batch_is_full
    }

    pub(super) fn set_batch_full(&mut self, is_full: bool) {
        self.batch_is_full = is_full;
    }

    pub(super) fn wait_for_batch(&mut self, slots: &mut Slots, slot: Slot) {
        let is_new = slots.at_mut(slot).is_some_and(|cnxn| !std::mem::replace(&mut cnxn.awaits_batch, true));
        self.next_in_batch.extend(is_new.then_some(slot));
    }

    pub(super) fn awaits_batch(&self) -> bool {
        !self.next_in_batch.is_empty()
    }

    /// Resumes the connections that wait for a new batch.
    pub(super) fn begin_batch(&mut self, slots: &mut Slots, ready: &mut Vec<Slot>) {
        self.batch_is_full = false;
        for slot in self.next_in_batch.drain(..) {
            if let Some(cnxn) = slots.at_mut(slot).filter(|cnxn| cnxn.awaits_batch) {
                cnxn.awaits_batch = false;
                ready.push(slot);
            }
        }
    }

    pub(super) fn wait_for_tree(&mut self, slot: Slot) {
        self.behind.push(slot);
    }

    pub(super) fn awaits_tree(&self) -> bool {
        !self.behind.is_empty()
    }

    /// Resumes the connections that wait for a newer tree or a leader.
    pub(super) fn resume_behind(&mut self, ready: &mut Vec<Slot>) {
        ready.append(&mut self.behind);
    }
}
