//! Which schedules are searched.

use std::fmt;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DeviationKind {
    Delay,
    /// A link with a delayed packet breaks.
    Loss,
    /// Another link breaks.
    Break,
    Crash,
    Partition,
}

#[derive(Clone, Copy)]
pub struct Bound {
    /// All schedules with up to this many deviations of any kind.
    pub deviations: usize,
    /// And those with up to this many delays, and then one crash.
    pub delays_before_crash: usize,
    /// And those with up to this many delays, after which a link with a delayed packet breaks.
    pub delays_before_loss: usize,
}

impl Bound {
    pub const fn any(deviations: usize) -> Bound {
        Bound { deviations, delays_before_crash: 0, delays_before_loss: 0 }
    }

    /// Whether a schedule with `count` deviations may get another one.
    pub fn allows(self, count: usize, has_only_delays: bool, next: DeviationKind) -> bool {
        let may_follow_delays = match next {
            DeviationKind::Delay => count < self.delays_before_crash.max(self.delays_before_loss),
            DeviationKind::Loss => count <= self.delays_before_loss,
            DeviationKind::Break | DeviationKind::Partition => false,
            DeviationKind::Crash => count <= self.delays_before_crash,
        };
        count < self.deviations || count > 0 && has_only_delays && may_follow_delays
    }
}

impl fmt::Display for Bound {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "any {}", self.deviations)?;
        let deeper = [(self.delays_before_crash, "crash"), (self.delays_before_loss, "loss")];
        let mut deeper = deeper.into_iter().filter(|(delays, _)| *delays >= self.deviations.max(1));
        deeper.try_for_each(|(delays, fault)| write!(f, " | {}{fault}", "delay, ".repeat(delays)))
    }
}
