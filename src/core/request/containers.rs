//! Finds the znodes that the server deletes by itself: empty containers, and znodes whose TTL has expired.
//!
//! A sweep follows the tree's [index](crate::tree::expiry) of these znodes, so it visits only those that are due.
//! Deletions are rate-limited. The next sweep begins one interval after the start of the last one, or when that has
//! ended, if it takes longer.
//!
//! Source: `ContainerManager.java`.

use crate::tree::expiry::{Expiring, Expiry};
use crate::tree::{DataTree, ExtendedTypes};
use crate::types::{Instant, WallMs};
use crate::work::{WorkBudget, cost};

/// Interval and rate of the deletions (`znode.container.*`).
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// `znode.container.checkIntervalMs`, at least 1.
    pub check_interval_ms: u64,
    /// `znode.container.maxPerMinute`, at least 1.
    pub per_minute_max: u64,
    /// `znode.container.maxNeverUsedIntervalMs`: a container that never had a child is deleted after this time; 0 means
    /// never.
    pub never_used_ms: i64,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings { check_interval_ms: 60_000, per_minute_max: 10_000, never_used_ms: 0 }
    }
}

const MINUTE_MS: u64 = 60_000;

pub struct ContainerManager {
    settings: Settings,
    /// When the last sweep began.
    began: Instant,
    sweep: Option<Sweep>,
    /// Deletions that the rate allows now, in units of 1/60,000.
    allowance: u64,
    stepped: Instant,
}

struct Sweep {
    /// Its start. Znodes that expire later wait for the next sweep, so that this one ends.
    wall: WallMs,
    /// Its place in the index.
    last: Expiring,
}

impl ContainerManager {
    /// The first sweep begins one interval after `now`.
    pub fn new(settings: Settings, now: Instant) -> ContainerManager {
        ContainerManager { settings, began: now, sweep: None, allowance: 0, stepped: now }
    }

    /// The znodes to delete now, as far as the rate and the budget allow. Must be called every few dozen ms.
    pub fn step(&mut self, now: Instant, wall: WallMs, tree: &DataTree, budget: &mut WorkBudget) -> Vec<Box<str>> {
        let earned = now.since_ms(self.stepped).saturating_mul(self.settings.per_minute_max);
        self.stepped = now;
        if self.sweep.is_some() {
            self.allowance = self.allowance.saturating_add(earned).min(MINUTE_MS.max(earned));
        } else if now.since_ms(self.began) >= self.settings.check_interval_ms {
            self.began = now;
            self.sweep = Some(Sweep { wall, last: (Expiry::Unused(WallMs(i64::MIN)), Box::default()) });
            // The first deletion needs no wait.
            self.allowance = MINUTE_MS;
        }
        let mut due = Vec::new();
        while let Some(sweep) = &mut self.sweep {
            // The wall clock may have been set back.
            match self.settings.next_due(tree, &sweep.last, sweep.wall.min(wall)) {
                None => self.sweep = None,
                Some(_) if self.allowance < MINUTE_MS || budget.is_spent() => break,
                Some(next) => {
                    self.allowance -= MINUTE_MS;
                    budget.spend(cost::DELETE);
                    sweep.last = next.clone();
                    due.push(next.1.clone());
                }
            }
        }
        due
    }
}

impl Settings {
    /// The next znode that must be deleted at the time `wall`.
    fn next_due<'a>(&self, tree: &'a DataTree, last: &Expiring, wall: WallMs) -> Option<&'a Expiring> {
        let next = tree.expiries().after(last)?;
        match next.0 {
            Expiry::Unused(since) if self.never_used_ms != 0 && wall.0.saturating_sub(since.0) > self.never_used_ms => {
                Some(next)
            }
            // A new container needs time to get its first child. The other unused ones are newer still.
            Expiry::Unused(_) => self.next_due(tree, &(Expiry::Emptied, Box::default()), wall),
            Expiry::Emptied => Some(next),
            Expiry::Ttl(until) => (wall > until && tree.extended_types() != ExtendedTypes::Off).then_some(next),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::client::AclList;
    use crate::proto::txn::{CreateKind, Txn, TxnHeader};
    use crate::tree::ExtendedTypes;
    use crate::types::{SessionId, Zxid};

    fn tree() -> DataTree {
        let mut tree = DataTree::new();
        tree.set_extended_types(ExtendedTypes::On);
        tree
    }

    fn apply(tree: &mut DataTree, at: i64, txn: &Txn) {
        let zxid = Zxid(tree.tree().zxid().0 + 1);
        tree.apply(&TxnHeader { session: SessionId(1), cxid: 0, zxid, time: WallMs(at) }, txn);
    }

    fn create(tree: &mut DataTree, at: i64, path: &str, kind: CreateKind) {
        let txn = Txn::Create {
            path: path.into(),
            data: None,
            acl: AclList::OPEN,
            kind,
            with_stat: true,
            parent_cversion: -1,
        };
        apply(tree, at, &txn);
    }

    fn delete(tree: &mut DataTree, path: &str) {
        apply(tree, 0, &Txn::Delete { path: path.into(), by_server: false });
    }

    const SETTINGS: Settings = Settings { check_interval_ms: 1000, per_minute_max: 60_000, never_used_ms: 0 };

    /// The znodes that a whole search at `wall` deletes.
    fn removed(settings: Settings, tree: &DataTree, wall: i64) -> Vec<String> {
        let mut manager = ContainerManager::new(settings, Instant(0));
        let mut found = Vec::new();
        for now in (1000..2000).step_by(50) {
            found.extend(
                manager
                    .step(Instant(now), WallMs(wall), tree, &mut WorkBudget::default())
                    .iter()
                    .map(|path| path.to_string()),
            );
        }
        found
    }

    #[test]
    fn an_emptied_container_is_deleted() {
        let mut tree = tree();
        for path in ["/new", "/used", "/full"] {
            create(&mut tree, 10, path, CreateKind::Container);
        }
        for path in ["/used/a", "/full/a"] {
            create(&mut tree, 10, path, CreateKind::Plain { ephemeral: false });
        }
        delete(&mut tree, "/used/a");
        assert_eq!(removed(SETTINGS, &tree, 1 << 40), ["/used"]);
        let settings = Settings { never_used_ms: 100, ..SETTINGS };
        assert_eq!(removed(settings, &tree, 110), ["/used"]);
        assert_eq!(removed(settings, &tree, 111), ["/new", "/used"]);
    }

    #[test]
    fn a_time_to_live_counts_from_the_last_change_and_not_while_there_are_children() {
        let mut tree = tree();
        create(&mut tree, 10, "/parent", CreateKind::Ttl(100));
        create(&mut tree, 50, "/parent/ttl", CreateKind::Ttl(200));
        assert_eq!(removed(SETTINGS, &tree, 250), Vec::<String>::new());
        assert_eq!(removed(SETTINGS, &tree, 251), ["/parent/ttl"]);
        apply(&mut tree, 100, &Txn::SetData { path: "/parent/ttl".into(), data: None, version: 1 });
        assert_eq!(removed(SETTINGS, &tree, 300), Vec::<String>::new());
        delete(&mut tree, "/parent/ttl");
        assert_eq!(removed(SETTINGS, &tree, 300), ["/parent"], "a child does not extend the time");
        tree.set_extended_types(ExtendedTypes::Off);
        assert_eq!(removed(SETTINGS, &tree, 300), Vec::<String>::new());
    }

    #[test]
    fn deletions_keep_to_the_rate_in_bounded_steps() {
        let mut tree = tree();
        for i in 0..3000 {
            create(&mut tree, 0, &format!("/n{i:04}"), CreateKind::Ttl(1));
        }
        let mut manager = ContainerManager::new(Settings { per_minute_max: 6000, ..SETTINGS }, Instant(0));
        let mut gone = Vec::new();
        let mut now = 0;
        while gone.len() < 3000 {
            now += 50;
            let step = manager.step(Instant(now), WallMs(1000), &tree, &mut WorkBudget::default());
            assert!(step.len() <= 5, "100 a second are 5 in 50 ms");
            for path in &step {
                delete(&mut tree, path);
            }
            gone.extend(step);
            assert!(now < 60_000, "it continues");
        }
        assert!(now >= 30_000, "3000 at 100 a second take 30 s, not {now} ms");
        gone.dedup();
        assert_eq!(gone.len(), 3000);
    }

    #[test]
    fn znodes_that_change_while_waiting_stay() {
        let mut tree = tree();
        for path in ["/a", "/b", "/c", "/d"] {
            create(&mut tree, 0, path, CreateKind::Ttl(100));
        }
        let mut manager = ContainerManager::new(Settings { per_minute_max: 1200, ..SETTINGS }, Instant(0));
        let gone = |manager: &mut ContainerManager, now, tree: &DataTree| -> Vec<String> {
            manager
                .step(Instant(now), WallMs(1000), tree, &mut WorkBudget::default())
                .iter()
                .map(|path| path.to_string())
                .collect()
        };
        assert_eq!(gone(&mut manager, 1000, &tree), ["/a"]);
        apply(&mut tree, 990, &Txn::SetData { path: "/b".into(), data: None, version: 1 });
        delete(&mut tree, "/c");
        create(&mut tree, 0, "/c", CreateKind::Plain { ephemeral: false });
        let rest: Vec<String> = (1050..1500).step_by(50).flat_map(|now| gone(&mut manager, now, &tree)).collect();
        assert_eq!(rest, ["/d"]);
    }

    #[test]
    fn a_search_begins_at_each_interval() {
        let mut tree = tree();
        create(&mut tree, 0, "/a", CreateKind::Ttl(1));
        let mut manager = ContainerManager::new(SETTINGS, Instant(0));
        assert!(manager.step(Instant(999), WallMs(1000), &tree, &mut WorkBudget::default()).is_empty());
        assert_eq!(manager.step(Instant(1000), WallMs(1000), &tree, &mut WorkBudget::default()).len(), 1);
        assert!(manager.step(Instant(1999), WallMs(1000), &tree, &mut WorkBudget::default()).is_empty());
        assert_eq!(manager.step(Instant(2000), WallMs(1000), &tree, &mut WorkBudget::default()).len(), 1);
    }
}
