//! Explains where the time of a slow request went. Requests carry no timestamps for this. Instead, the time between the
//! arrival and the reply is compared with the server's stalls and slow flushes.

use std::collections::VecDeque;

use ringkeeper_core::cnxn::journal::SlowRequest;
use ringkeeper_core::proto::op::OpCode;
use ringkeeper_core::types::Zxid;
use ringkeeper_storage::journal::TimeSpent;

/// Flushes, and stalls, that are remembered. Older ones are forgotten.
const SPANS_MAX: usize = 2048;

/// In ms since 1970.
#[derive(Clone, Copy, Debug)]
pub struct Span {
    pub begin: i64,
    pub end: i64,
}

#[derive(Default)]
pub struct Delays {
    /// Each with its first transaction.
    flushes: VecDeque<(Span, Zxid)>,
    stalls: VecDeque<Span>,
    pub leads_since: Option<i64>,
}

impl Span {
    pub fn ending(end: i64, ms: u64) -> Span {
        Span { begin: end - ms as i64, end }
    }

    pub fn ms(self) -> u64 {
        (self.end - self.begin).max(0) as u64
    }

    fn overlaps(self, other: Span) -> bool {
        self.begin < other.end && other.begin < self.end
    }
}

impl Delays {
    pub fn add(&mut self, flushes: Vec<(Span, Zxid)>, stalls: Vec<Span>) {
        self.flushes.extend(flushes);
        self.flushes.drain(..self.flushes.len().saturating_sub(SPANS_MAX));
        self.stalls.extend(stalls);
        self.stalls.drain(..self.stalls.len().saturating_sub(SPANS_MAX));
    }

    /// Each ms counts for the first of these that applies:
    ///
    /// 1. queue, if a shard stalled, which also delays the end of a flush;
    /// 2. disk, if this or an earlier transaction was being flushed;
    /// 3. queue, if no other server was involved, or this leader had not accepted the request yet;
    /// 4. quorum.
    pub fn explain(&self, whole: Span, request: &SlowRequest, is_standalone: bool) -> TimeSpent {
        let needs_leader = request.op.is_write() || request.op == OpCode::Sync;
        let stalls: Vec<Span> = self.stalls.iter().copied().filter(|span| span.overlaps(whole)).collect();
        let flushes = self.flushes.iter().filter(|(span, first)| *first <= request.zxid && span.overlaps(whole));
        let flushes: Vec<Span> = if needs_leader { flushes.map(|(span, _)| *span).collect() } else { Vec::new() };
        let local_until = match request.accepted {
            _ if is_standalone || !needs_leader => whole.end,
            Some(accepted) if self.leads_since.is_some_and(|since| since <= whole.begin) => accepted.0,
            _ => whole.begin,
        };
        let ends = stalls.iter().chain(&flushes).chain([&whole]).flat_map(|span| [span.begin, span.end]);
        let mut cuts: Vec<i64> = ends.chain([local_until]).map(|cut| cut.clamp(whole.begin, whole.end)).collect();
        cuts.sort_unstable();
        let mut spent = TimeSpent::default();
        for piece in cuts.windows(2).map(|pair| Span { begin: pair[0], end: pair[1] }) {
            let is_in = |spans: &[Span]| spans.iter().any(|span| span.overlaps(piece));
            match (is_in(&stalls), is_in(&flushes)) {
                (false, true) => spent.disk += piece.ms(),
                (false, false) if piece.end > local_until => spent.quorum += piece.ms(),
                _ => spent.queue += piece.ms(),
            }
        }
        spent
    }
}

#[cfg(test)]
mod tests {
    use ringkeeper_core::types::WallMs;

    use super::*;

    #[test]
    fn each_ms_counts_once() {
        let span = |begin, end| Span { begin, end };
        let mut delays = Delays::default();
        // Two flushes overlap each other and a stall. The request does not wait for the third.
        let flushes = vec![(span(100, 300), Zxid(5)), (span(200, 400), Zxid(7)), (span(400, 900), Zxid(8))];
        delays.add(flushes, vec![span(350, 450)]);
        let request =
            SlowRequest { op: OpCode::SetData, ms: 0, zxid: Zxid(7), accepted: Some(WallMs(30)), znode: None };
        let spent = |delays: &Delays, is_standalone| {
            let TimeSpent { queue, disk, quorum, .. } = delays.explain(span(0, 1000), &request, is_standalone);
            [queue, disk, quorum]
        };
        assert_eq!([spent(&delays, true), spent(&delays, false)], [[750, 250, 0], [100, 250, 650]]);
        delays.leads_since = Some(0);
        assert_eq!(spent(&delays, false), [130, 250, 620]);
    }
}
