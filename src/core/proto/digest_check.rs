//! When a digest mismatch shows that a tree is wrong.
//!
//! A digest covers the whole tree, so the last comparison decides. A mismatch *passes* if a later digest matches, and
//! *lasts* until then. Apache's leader causes passing ones: for a `create` with the flag of a container, it digests a
//! container, but all servers create a persistent znode. The writes in flight inherit that wrong digest.
//!
//! A learner and the replay of a log both follow this rule.

/// The comparisons of a tree with the digests of consecutive transactions.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct DigestCheck {
    /// Mismatches before the last match.
    pub passed: u64,
    /// Mismatches since the last match.
    pub lasting: u64,
    has_matched: bool,
}

impl DigestCheck {
    /// Records the comparison with the next digest.
    #[inline]
    pub fn record(&mut self, matches: bool) {
        if matches {
            self.passed += std::mem::take(&mut self.lasting);
            self.has_matched = true;
        } else {
            self.lasting += 1;
        }
    }

    /// Records the comparisons that have followed.
    pub fn append(&mut self, later: DigestCheck) {
        if later.has_matched {
            self.record(true);
        }
        self.passed += later.passed;
        self.lasting += later.lasting;
    }

    pub fn mismatches(self) -> u64 {
        self.passed + self.lasting
    }

    pub fn is_tree_wrong(self) -> bool {
        self.lasting > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(results: &[bool]) -> DigestCheck {
        let mut check = DigestCheck::default();
        for matches in results {
            check.record(*matches);
        }
        check
    }

    #[test]
    fn the_last_comparison_decides_wherever_a_batch_ends() {
        let results = [true, false, false, true, false];
        assert_eq!((of(&results).passed, of(&results).lasting), (2, 1));
        assert!(!of(&results[..4]).is_tree_wrong());
        for at in 0..=results.len() {
            let mut check = of(&results[..at]);
            check.append(of(&results[at..]));
            assert_eq!(check, of(&results), "{at}");
        }
    }
}
