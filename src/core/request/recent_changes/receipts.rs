//! The last transaction whose events each session is known to have received, on any server. A replay begins there.
//!
//! The server of the connection issues a receipt, and sends it to the others. If one is lost, events only come twice.

use std::collections::BTreeMap;

use super::AWAY_MAX_TIMEOUTS;
use crate::proto::heartbeat::{RECEIPTS_PER_FRAME_MAX, Receipt};
use crate::types::{Instant, SessionId, Zxid};

/// Most sessions in one generation, and most unsent receipts. Further ones are dropped.
const RECEIPTS_MAX: usize = 1 << 18;

#[derive(Default, Debug)]
pub struct Receipts {
    /// The receipts since `turned_at`, and those of the period before. Older ones are forgotten.
    generations: [BTreeMap<SessionId, Zxid>; 2],
    turned_at: Instant,
    unsent: Vec<Receipt>,
}

impl Receipts {
    /// Adds a receipt for a client of this server.
    pub fn issue(&mut self, session: SessionId, zxid: Zxid) {
        self.add((session, zxid));
        self.unsent.extend((self.unsent.len() < RECEIPTS_MAX).then_some((session, zxid)));
    }

    pub fn add(&mut self, (session, zxid): Receipt) {
        if self.generations[0].len() < RECEIPTS_MAX {
            self.generations[0].insert(session, zxid.max(self.of(session)));
        }
    }

    /// The next receipts for the other servers.
    pub fn take_unsent(&mut self) -> Vec<Receipt> {
        self.unsent.drain(..self.unsent.len().min(RECEIPTS_PER_FRAME_MAX)).collect()
    }

    pub fn of(&self, session: SessionId) -> Zxid {
        self.generations.iter().find_map(|receipts| receipts.get(&session)).copied().unwrap_or_default()
    }

    pub(super) fn expire(&mut self, now: Instant, timeout_ms_max: u64) {
        if now.since_ms(self.turned_at) > AWAY_MAX_TIMEOUTS * timeout_ms_max {
            self.generations[1] = std::mem::take(&mut self.generations[0]);
            self.turned_at = now;
        }
    }
}
