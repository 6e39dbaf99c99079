//! Checks and applies the parts of a multi.

use super::Pipeline;
use crate::proto::client::Id;
use crate::proto::op::WriteOp;
use crate::proto::txn::{Txn, TxnHeader};
use crate::request::precompute::{PrecomputedPart, PrecomputedParts};
use crate::request::prepare;
use crate::tree::quota::QuotaExceeded;
use crate::tree::{Outcome, PREFETCH_BATCH, PartHint};
use crate::work::{Job, cost};

impl Pipeline {
    /// Applies all parts to the head, or none. Returns the transaction and its result.
    #[inline(never)]
    pub(super) fn apply_multi<'a>(
        &mut self,
        header: &TxnHeader,
        parts: Vec<WriteOp<'a>>,
        known: Option<&PrecomputedParts>,
        ids: &[Id],
        exceeded: &mut Vec<QuotaExceeded>,
    ) -> (Txn<'a>, Outcome<'a>) {
        // Of a precomputed multi, the first group was fetched together with other requests.
        let fetched = if known.is_some() { PREFETCH_BATCH } else { 0 };
        let known = match known {
            Some(known) => known,
            None => &PrecomputedParts::of(&parts),
        };
        let rules = &self.rules;
        let mut bytes = known.bytes_max.is_none_or(|bytes| rules.is_too_long(bytes)).then_some(0);
        let mut steps = parts.len();
        let mut at: usize = 0;
        let applied = self.head.apply_multi(header, parts, &mut self.results.changes, |head, part, txns| {
            if at >= fetched && at.is_multiple_of(PREFETCH_BATCH) {
                head.tree().fetch_hinted(known.each[at..].iter().take(PREFETCH_BATCH).map(|part| part.hint.lookup));
            }
            let PrecomputedPart { hint, checked } = known.each[at];
            at += 1;
            let found =
                prepare::prepare_part(head, part, (hint.lookup, checked, bytes.as_mut()), ids, rules, exceeded, txns);
            // A recursive delete has many changes, which take their time also if the multi fails.
            steps = steps.max(txns.len());
            found.map(|lookup| PartHint { lookup, ..hint })
        });
        self.work.spend_on(cost::MULTI_PART * steps, || Job::Multi(header.session));
        if bytes.is_some_and(|bytes| rules.is_too_long(bytes)) {
            rules.warn_of_length(header.session);
        }
        applied
    }
}
