//! A limit on the unanswered requests of the server, at which connections wait for room in order.
//!
//! While there is room, a connection takes what it needs. Otherwise it joins the queue of its shard, and the shard that
//! of the [budget](super::budget). Room then goes to the first connection in the queue, which is woken. It is reserved
//! until that connection's next turn, so a connection that happens to run earlier cannot take it.

use std::collections::VecDeque;

use super::budget::{ChunkSize, Share};
use super::slots::Slots;
use super::state::{Cnxn, QueuePlace};
use super::wait::Wait;
use crate::tree::watch::Slot;
use crate::types::CnxnId;

/// Unused chunks are recalled when a connection waits, so they can be a large part of the limit.
pub(super) const REQUEST_CHUNK: ChunkSize = ChunkSize { divisor: 2, max: 128 };
/// A small limit has room for at least so many turns, so that it need not drain before the next one.
const TURNS_IN_FLIGHT_MIN: usize = 8;

/// One shard's part of the limit. `used` is always the number of the shard's unanswered requests.
pub(super) struct RequestLimit {
    share: Share,
    /// [`Wait::Outstanding`] or [`Wait::Throttle`].
    wait: Wait,
    /// The room that a connection gets each time it is first in the queue.
    per_turn: u8,
    /// The connections with [`QueuePlace::Queued`], and closed ones until the next tick.
    queue: VecDeque<CnxnId>,
    /// The sum of all [`QueuePlace::Granted`].
    reserved: usize,
    /// The connection that is being read must wait when `used` reaches this.
    ceiling: usize,
}

impl RequestLimit {
    pub(super) fn new(share: Share, wait: Wait, per_turn_max: u8) -> RequestLimit {
        // Replies often return room one request at a time. A connection that got it so would waste its turn.
        let per_turn = (share.limit() / TURNS_IN_FLIGHT_MIN).clamp(1, usize::from(per_turn_max)) as u8;
        let share = share.granting_in(usize::from(per_turn));
        RequestLimit { share, wait, per_turn, queue: VecDeque::new(), reserved: 0, ceiling: 0 }
    }

    /// How many requests the connection that is being read may add.
    #[inline(always)]
    pub(super) fn room(&self, used: usize) -> usize {
        self.ceiling.saturating_sub(used)
    }

    /// Tries to have room for `more` requests, unless connections wait for it. Returns the room.
    pub(super) fn borrow(&mut self, used: usize, more: usize) -> usize {
        if self.room(used) < more && self.queue.is_empty() {
            // The present room counts as used, or it could go to another shard.
            self.share.borrow(self.ceiling.max(used) + self.reserved, more - self.room(used));
            self.ceiling = self.ceiling.max(self.unreserved());
        }
        self.room(used)
    }

    /// The connection has a request for which there is no room. Returns whether it is new in the queue.
    /// [`RequestLimit::balance`] must then follow its turn.
    pub(super) fn enqueue(&mut self, cnxn: &mut Cnxn) -> bool {
        let is_new = *self.place(cnxn) == QueuePlace::None;
        if is_new {
            *self.place(cnxn) = QueuePlace::Queued;
            self.queue.push_back(cnxn.id);
        }
        is_new
    }

    /// Lets the connection use the room that is reserved for it. [`RequestLimit::balance`] must follow its turn.
    pub(super) fn begin_turn(&mut self, used: usize, cnxn: &mut Cnxn) {
        if let QueuePlace::Granted(room) = *self.place(cnxn) {
            *self.place(cnxn) = QueuePlace::None;
            self.reserved -= usize::from(room);
            self.ceiling = self.unreserved().max(used + usize::from(room));
        }
    }

    /// Returns unused room to the budget or gets more, and wakes the connections whose turn has come.
    #[inline]
    pub(super) fn balance(&mut self, used: usize, slots: &mut Slots, ready: &mut Vec<Slot>) {
        if !self.queue.is_empty() || self.share.is_requesting() {
            self.serve_queue(used, slots, ready);
        }
        self.share.update(used + self.reserved);
        self.ceiling = self.unreserved();
    }

    /// Like [`RequestLimit::balance`], but keeps no room in advance. For ticks and for wake-ups by other shards.
    pub(super) fn report(&mut self, used: usize, slots: &mut Slots, ready: &mut Vec<Slot>) {
        self.serve_queue(used, slots, ready);
        if self.queue.is_empty() {
            self.share.report(used + self.reserved);
        }
        self.ceiling = self.unreserved();
    }

    /// Forgets closed connections. One that is being closed may have no further turn, so it loses its room.
    pub(super) fn forget_closed(&mut self, slots: &mut Slots) {
        self.queue.retain(|id| slots.get(*id).is_some());
        if self.reserved > 0 {
            for cnxn in slots.iter_mut().filter(|cnxn| cnxn.close.is_some()) {
                self.begin_turn(0, cnxn);
            }
        }
    }

    #[cold]
    fn serve_queue(&mut self, used: usize, slots: &mut Slots, ready: &mut Vec<Slot>) {
        loop {
            self.share.request(used + self.reserved, self.queue.len() * usize::from(self.per_turn));
            let mut room = self.share.held() - used - self.reserved;
            if room == 0 || self.queue.is_empty() {
                return;
            }
            while room > 0
                && let Some(id) = self.queue.pop_front()
            {
                let Some(cnxn) = slots.get_mut(id) else { continue };
                // If it waits for something else by now, it queues again after that.
                *self.place(cnxn) = QueuePlace::None;
                if cnxn.wait.take_if(|wait| *wait == self.wait).is_some() {
                    let part = room.min(usize::from(self.per_turn));
                    *self.place(cnxn) = QueuePlace::Granted(part as u8);
                    self.reserved += part;
                    room -= part;
                    ready.push(id.slot);
                }
            }
        }
    }

    /// The ceiling for a connection without reserved room.
    #[inline]
    fn unreserved(&self) -> usize {
        if self.queue.is_empty() { self.share.held().saturating_sub(self.reserved) } else { 0 }
    }

    fn place<'a>(&self, cnxn: &'a mut Cnxn) -> &'a mut QueuePlace {
        &mut cnxn.queue_places[usize::from(self.wait == Wait::Throttle)]
    }
}
