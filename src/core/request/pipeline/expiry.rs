//! Ends expired sessions, and deletes containers, within the [budget](crate::work) of each turn.
//!
//! When a rack is lost, a thousand sessions may expire at once. Their ends are proposed a few at a time, and further
//! ones wait for the commit of those. So other clients' writes come in between, followers apply the ends as they come,
//! and an election loses little of the work.
//!
//! A session lives until its end is proposed. If its client returns while it waits for that, it continues.

use std::collections::VecDeque;

use super::Pipeline;
use crate::request::messages::OrderingReply;
use crate::request::prepare;
use crate::request::results::{Requester, SessionChange};
use crate::tree::LookupHint;
use crate::types::{Instant, SessionId, WallMs, Zxid};
use crate::work;

/// The work of uncommitted expiries is limited to this many turns: about 8 MiB, or 30,000 ephemerals. Further
/// ends wait for a commit. The work takes 50 to 100 ms, so only a slower commit delays the ends. With more, another
/// client's write would wait for a lagging follower that much longer.
const UNCOMMITTED_END_TURNS: usize = 32;

/// Ends of sessions that are not committed, oldest first, each with a key of the caller's choice.
pub struct UncommittedEnds<Key> {
    ends: VecDeque<(Key, usize)>,
    /// The sum of their work.
    units: usize,
}

impl<Key> Default for UncommittedEnds<Key> {
    fn default() -> UncommittedEnds<Key> {
        UncommittedEnds { ends: VecDeque::new(), units: 0 }
    }
}

impl<Key> UncommittedEnds<Key> {
    /// Whether another end may be proposed, if the uncommitted ones may have the work of so many turns.
    pub fn has_room(&self, turns_max: usize) -> bool {
        self.units < turns_max * work::turn_units()
    }

    pub fn add(&mut self, key: Key, units: usize) {
        self.ends.push_back((key, units));
        self.units += units;
    }

    /// Forgets the oldest ends while they are committed.
    #[inline]
    pub fn remove_while(&mut self, is_committed: impl Fn(&Key) -> bool) {
        while let Some((_, units)) = self.ends.pop_front_if(|(key, _)| is_committed(key)) {
            self.units -= units;
        }
    }
}

/// The expired sessions whose ends are proposed, by the zxids of those.
pub(super) type Expiring = UncommittedEnds<Zxid>;

impl Pipeline {
    /// Takes the place of [`Pipeline::tick`] while the leader hears no quorum.
    pub fn suspend_expiry(&mut self) {
        self.sessions.suspend();
    }

    /// Handles timeouts: finds the expired sessions, ends the first of them, and deletes containers. Returns the number
    /// of sessions that it has ended.
    ///
    /// `room`: the log has only this many bytes left. Sessions whose end does not fit live on.
    pub fn tick(&mut self, now: Instant, wall: WallMs, room: Option<u64>) -> usize {
        self.head.rest();
        if let Some(local) = &mut self.local {
            self.replies.extend(local.expire(now).into_iter().map(OrderingReply::Ended));
        }
        self.sessions.advance_to(now);
        let ended = self.expire_batch(now, wall, room);
        if room.is_some() || self.serves_3_4 || self.is_counting() {
            return ended;
        }
        for path in self.containers.step(now, wall, &self.head, &mut self.work) {
            if let Ok(txn) = prepare::prepare_delete_container(&self.head, &path) {
                let header = self.next_header(SessionId::NONE, 0, wall);
                self.propose(header, &txn, LookupHint::Unknown, Requester::default(), SessionChange::None);
            }
        }
        ended
    }

    /// Whether [`Pipeline::expire_batch`] has work.
    #[inline]
    pub fn has_expired(&self) -> bool {
        self.sessions.has_expired() && self.expiring.has_room(UNCOMMITTED_END_TURNS) && !self.is_counting()
    }

    /// Ends further sessions that were expired at the last tick. See [`Pipeline::tick`].
    pub fn expire_batch(&mut self, now: Instant, wall: WallMs, room: Option<u64>) -> usize {
        let mut ended = 0;
        while !self.work.is_spent()
            && self.has_expired()
            && let Some((session, timeout_ms)) = self.sessions.next_expired()
        {
            let units = self.head.close_session_work(session);
            if room.is_some_and(|room| self.bytes_with_end_of(session) as u64 > room) {
                self.work.spend(units);
                self.sessions.postpone(session, now);
                continue;
            }
            tracing::info!("Expiring session {session}, timeout of {timeout_ms}ms exceeded");
            self.expiring.add(self.next_zxid(), units);
            self.close(session, 0, wall, Requester::default());
            ended += 1;
        }
        ended
    }

    /// Log space for all proposals and the end of this session.
    pub fn bytes_with_end_of(&self, session: SessionId) -> usize {
        let paths = self.head.ephemerals_of(session).map(|path| 4 + path.len()).sum::<usize>();
        self.bytes_with(1, paths)
    }
}
