//! Graceful shutdown of a member: it drains the requests that it has accepted, accepts no more, and a leader transfers
//! leadership to a successor. See `docs/internals/decisions/0005-leader-transfer.md`.

use super::{Effect, Following, Instant, LeaderState, Leading, Peer, Role, leader};

/// How long a leader that steps down waits for a follower with all transactions, and how long a stopping learner waits
/// for the leader's replies to its clients. After that they leave anyway.
pub(super) const DRAIN_TIMEOUT_MS: u64 = 1000;

/// How long Apache's learners have to apply committed transactions before the leader steps down. A learner that loses
/// its leader reads its log again while it still applies the last commits. It then finds wrong digests, which ends the
/// process in 3.9.4.
pub(super) const APPLY_MS: u64 = 100;

/// Progress of a server that must stop.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ShutdownPhase {
    /// It finishes accepted requests, at most until this time.
    Draining {
        until: Instant,
    },
    /// Its role has ended, and [`Effect::Leave`] is under way.
    Ending,
    Left,
}

/// The reason for the end of the role of a stopping server.
const STOPS: &str = "this server stops";

impl Peer {
    pub(super) fn on_leave(&mut self, now: Instant) {
        if self.leaving.is_some() {
            return;
        }
        self.leaving = Some(ShutdownPhase::Draining { until: now.after_ms(DRAIN_TIMEOUT_MS) });
        self.close_held_clients(STOPS);
        match &self.role {
            Role::Leading(_) | Role::Following(_) if self.mode().is_none() => self.end_role(STOPS),
            // `leave_if_drained` continues this.
            Role::Leading(_) | Role::Following(_) => {}
            _ => self.look_when_settled(),
        }
    }

    /// Ends the role of a stopping server once everything that it has accepted is committed, or when it is `late`.
    pub(super) fn leave_if_drained(&mut self, now: Instant, late: bool) {
        match &mut self.role {
            Role::Leading(_) => self.resign_if_drained(now, late, STOPS),
            Role::Following(following) => {
                let Following { learner, replica, .. } = following.as_mut();
                if replica.outstanding() == 0 || late {
                    learner.leave();
                }
                if learner.has_left() {
                    self.end_role(STOPS);
                }
            }
            // It leaves once it has settled.
            _ => {}
        }
    }

    /// Ends a leader's role once everything that it has accepted is committed. It names a successor if a follower has
    /// everything, or may still get it.
    pub(super) fn resign_if_drained(&mut self, now: Instant, late: bool, why: &str) {
        let Role::Leading(leading) = &mut self.role else { return };
        let Leading { leader, state: LeaderState::Ordering(pipeline), drained, wait, .. } = leading.as_mut() else {
            return;
        };
        let is_drained = wait.is_none() && !pipeline.has_proposals() && leader.committed() == leader.last_proposed();
        if !is_drained || leader.is_between_epochs() && !late {
            *drained = None;
            return;
        }
        if leader.serves_apache() && !late {
            let since = drained.get_or_insert(now);
            if !leader.apache_has_all() {
                *since = now;
            }
            if now.since_ms(*since) < APPLY_MS {
                return;
            }
        }
        match leader.successor() {
            Some(transfer) => {
                let mut out = leader::LeaderOutput::default();
                leader.transfer_leadership(&transfer, &mut out);
                self.output.effects.append(&mut out.effects);
                let why = format!("{why}, and server {} leads", transfer.successor);
                self.succession.transfer_sent(self.leaving.is_none().then_some(transfer));
                self.end_role(&why);
            }
            None if leader.may_transfer_leadership() && !late => {}
            None => self.end_role(why),
        }
    }

    /// Leaves, once no work on its disk is under way.
    pub(super) fn leave_settled(&mut self) {
        if let Some(ShutdownPhase::Draining { .. }) = self.leaving {
            self.leaving = Some(ShutdownPhase::Ending);
            self.end_read_only();
            self.output.effects.push(Effect::Leave);
        }
    }
}
