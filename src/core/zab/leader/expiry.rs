//! Suspends the expiry of sessions while their touches cannot arrive.
//!
//! A leader that hears no quorum expires nothing, because it would commit the expiries if the quorum returned. After
//! such a blackout, TCP resumes the links one by one. Apache's learners have no leases and still have their clients,
//! so expiry stays suspended until each of them has reported its touches, or has given up this leader.

use std::collections::BTreeMap;

use super::{Leader, Learner, Stage};
use crate::types::{Instant, ServerId};

#[derive(Default, Debug)]
pub(super) struct Blackout {
    /// When this leader last heard no quorum.
    ended: Instant,
    /// Apache's learners that have not reported since, each with the time by which it has disconnected its clients.
    silent: BTreeMap<ServerId, Instant>,
}

impl Leader {
    /// Whether sessions may expire now. Must be called several times a tick.
    pub fn may_expire_sessions(&mut self, now: Instant) -> bool {
        let hears_quorum = self.hears_quorum(now);
        let Blackout { ended, silent } = &mut self.blackout;
        if !hears_quorum {
            *ended = now;
            let of_apache = self.learners.values().filter(|it| it.stage == Stage::Serving && !it.knows_handover);
            // A learner may have received one PING more than it could answer.
            silent.extend(of_apache.map(|it| (it.sid, it.deadline.after_ms(self.settings.tick_ms))));
            return false;
        }
        let has_reported = |it: &Learner| it.reported >= *ended && !it.pings.is_lagging();
        silent
            .retain(|sid, until| now < *until && !self.learners.values().any(|it| it.sid == *sid && has_reported(it)));
        silent.is_empty()
    }

    pub(super) fn hears_quorum(&self, now: Instant) -> bool {
        let is_heard = |it: &&Learner| !it.observer && it.stage == Stage::Serving && self.is_heard(now, it);
        let heard = self.learners.values().filter(is_heard).map(|learner| learner.sid);
        self.view.current().contains_quorum(&heard.chain([self.settings.id]).collect())
    }

    /// Whether a serving learner was heard within the last tick, or within a second if that is longer.
    pub(super) fn is_heard(&self, now: Instant, learner: &Learner) -> bool {
        learner.deadline.after_ms(self.settings.tick_ms.max(1000)) >= now.after_ms(self.settings.sync_ms())
    }
}
