//! Quotas: the current counts beside the limits, and whether a change would exceed a limit.
//!
//! A client puts a quota on `/a/b` by creating `/zookeeper/quota/a/b/zookeeper_limits` and `…/zookeeper_stats`. The
//! server writes the number of znodes and bytes below `/a/b` into the second one, in place: without a transaction, a
//! new version, a time or a watch event. Soft limits (`count`, `bytes`) only cause a warning, hard ones
//! (`countHardLimit`, `byteHardLimit`) an error. `writesPerSecond` makes writes wait: see `rate_limit.rs`.
//!
//! Source: `DataTree.updateQuotaStat`, `ZooKeeperServer.checkQuota`, `StatsTrack`.

mod census;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use self::census::Census;
use super::newest::Newest;
use super::{QUOTA, Tree, Znode, path, rate_limit};
use crate::work::WorkBudget;

const LIMITS: &str = "zookeeper_limits";
const STATS: &str = "zookeeper_stats";

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Measure {
    /// Number of znodes.
    Count,
    /// Bytes of data.
    Bytes,
}

impl Measure {
    /// The fields of the soft and the hard limit. The first is also the field of the current count.
    fn keys(self) -> (&'static str, &'static str) {
        match self {
            Measure::Count => ("count", "countHardLimit"),
            Measure::Bytes => ("bytes", "byteHardLimit"),
        }
    }
}

/// A limit that a change would exceed. Its text is Apache's.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct QuotaExceeded {
    /// The path with the quota.
    pub quota_path: String,
    pub measure: Measure,
    /// Whether the change is refused.
    pub hard: bool,
    /// The value after the change.
    pub current: i64,
    /// The greatest allowed value.
    pub limit: i64,
}

impl fmt::Display for QuotaExceeded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let QuotaExceeded { quota_path, measure, hard, current, limit } = self;
        let (what, limited) = match measure {
            Measure::Count => ("count", "Count"),
            Measure::Bytes => ("bytes", "Byte"),
        };
        let kind = if *hard { "hard" } else { "soft" };
        write!(f, "Quota exceeded: {quota_path} [current {what}={current}, {kind}{limited}Limit={limit}]")
    }
}

/// The paths that have a quota.
#[derive(Clone, Default)]
pub(super) struct Quotas {
    paths: BTreeSet<Box<str>>,
    /// For the quotas that the next transaction may create, by their paths.
    censuses: BTreeMap<Box<str>, Census>,
}

impl Quotas {
    /// See [`DataTree::count_for_create`](super::DataTree::count_for_create).
    #[inline]
    pub(super) fn count_for_create(&mut self, tree: &Tree, created: &str, budget: &mut WorkBudget) -> bool {
        let Some((quota_path, STATS)) = quota_node(created) else { return true };
        if tree.get(created).is_some() {
            return true;
        }
        self.censuses.retain(|_, census| census.zxid == tree.zxid());
        self.censuses.entry(quota_path.into()).or_insert_with(|| Census::new(tree, quota_path)).step(budget)
    }

    /// Updates the set of quotas after a change of the znode at `changed`.
    #[inline]
    pub(super) fn changed(&mut self, changed: &str, tree: &Tree) {
        if changed.starts_with(QUOTA)
            && let Some((quota_path, LIMITS)) = quota_node(changed)
        {
            if tree.get(changed).is_some() {
                self.paths.insert(quota_path.into());
            } else {
                self.paths.remove(quota_path);
            }
        }
    }

    /// Adds `znodes` and `bytes`, which may be negative, to the counts of the quota for `changed`.
    #[inline]
    pub(super) fn count(&mut self, newest: &mut Newest, changed: &str, znodes: i64, bytes: i64) {
        if !self.paths.is_empty() || !self.censuses.is_empty() || changed.starts_with(QUOTA) {
            self.count_slowly(newest, changed, znodes, bytes);
        }
    }

    fn count_slowly(&mut self, newest: &mut Newest, changed: &str, znodes: i64, bytes: i64) {
        if !self.censuses.is_empty() {
            let is_current = |quota_path: &str, census: &Census| {
                let is_below = changed.strip_prefix(quota_path).is_some_and(|it| it.is_empty() || it.starts_with('/'));
                census.zxid == newest.tree.zxid() && !is_below
            };
            self.censuses.retain(|quota_path, census| is_current(quota_path, census));
        }
        match quota_node(changed) {
            Some((quota_path, STATS))
                if znodes == 1 || newest.tree.get(changed).is_some_and(|stats| !is_readable(stats.data())) =>
            {
                recount(newest, quota_path, self.censuses.remove(quota_path));
            }
            Some((quota_path, LIMITS)) => newest.limit_rate(quota_path, rate_in(newest.tree.get(changed))),
            _ => {}
        }
        if let Some(quota_path) = self.above(changed) {
            add(newest, quota_path, znodes, bytes);
        }
    }

    /// The limits that `changed` would exceed with `data_bytes` of data. `before` is its current size, or `None` for a
    /// new znode. A hard limit replaces the soft one.
    pub(super) fn exceeded(
        &self,
        tree: &Tree,
        changed: &str,
        before: Option<usize>,
        data_bytes: usize,
    ) -> impl Iterator<Item = QuotaExceeded> {
        let found = self.above(changed).and_then(|quota_path| {
            let text = |name: &str| {
                let node = tree.get(&format!("{QUOTA}{quota_path}/{name}"))?;
                Some(String::from_utf8_lossy(node.data().unwrap_or_default()).into_owned())
            };
            Some((quota_path.to_owned(), text(LIMITS)?, text(STATS)?))
        });
        let more_bytes = data_bytes as i64 - before.unwrap_or(0) as i64;
        let more = [(Measure::Count, i64::from(before.is_none())), (Measure::Bytes, more_bytes)];
        found.into_iter().flat_map(move |(quota_path, limits, stats)| {
            more.into_iter().filter_map(move |(measure, more)| {
                let (key, hard_key) = measure.keys();
                let hard = field(&limits, hard_key) > -1;
                let limit = field(&limits, if hard { hard_key } else { key });
                let current = field(&stats, key).saturating_add(more);
                (more != 0 && limit > -1 && current > limit).then(|| {
                    let quota_path = quota_path.clone();
                    QuotaExceeded { quota_path, measure, hard, current, limit }
                })
            })
        })
    }

    /// The nearest path at or above `changed` with a quota.
    fn above<'a>(&self, changed: &'a str) -> Option<&'a str> {
        if self.paths.is_empty() {
            return None;
        }
        let mut prefix = changed;
        while let Some((parent, _)) = path::split(prefix)
            && parent != prefix
        {
            if self.paths.contains(prefix) {
                return Some(prefix);
            }
            prefix = parent;
        }
        None
    }

    /// Finds the quotas of a loaded tree, and recomputes their counts. Also replaces counts without limits that
    /// Apache's servers cannot read.
    pub(super) fn rebuild(&mut self, newest: &mut Newest) {
        self.paths.clear();
        let mut unreadable = BTreeSet::new();
        let mut limited = Vec::new();
        let mut below: Vec<(String, Znode<'_>)> =
            newest.tree.get(QUOTA).map(|node| (QUOTA.to_owned(), node)).into_iter().collect();
        while let Some((path, node)) = below.pop() {
            match quota_node(&path) {
                Some((quota_path, LIMITS)) => {
                    self.paths.insert(quota_path.into());
                    limited.extend(rate_in(Some(node)).map(|per_second| (quota_path.to_owned(), per_second)));
                }
                Some((quota_path, STATS)) if !is_readable(node.data()) => drop(unreadable.insert(quota_path.into())),
                _ => {}
            }
            below.extend(
                node.unsorted_children()
                    .map(|child| (format!("{path}/{}", String::from_utf8_lossy(child.name())), child)),
            );
        }
        for quota_path in self.paths.union(&unreadable) {
            recount(newest, quota_path, None);
        }
        for (quota_path, per_second) in limited {
            newest.limit_rate(&quota_path, Some(per_second));
        }
    }
}

/// `/zookeeper/quota/a/b/zookeeper_limits` is (`/a/b`, `zookeeper_limits`). `/` cannot have a quota.
#[inline]
fn quota_node(path: &str) -> Option<(&str, &str)> {
    let (quota_path, name) = path::split(path.strip_prefix(QUOTA)?)?;
    (quota_path != "/" && quota_path.starts_with('/')).then_some((quota_path, name))
}

/// The path that a quota applies to, if `path` is that of its limits or of its counts.
#[inline]
pub fn subtree_of(path: &str) -> Option<&str> {
    match quota_node(path)? {
        (quota_path, LIMITS | STATS) => Some(quota_path),
        _ => None,
    }
}

/// Whether this data is for the counts of a quota, but is not readable for Apache's servers. Once `path` has it, they
/// end at the next write below the quota, and at each start.
#[inline]
pub fn is_unreadable_count(path: &str, data: Option<&[u8]>) -> bool {
    matches!(quota_node(path), Some((_, STATS))) && !is_readable(data)
}

/// Whether this data is for the limits of a quota, but has text instead of numbers. Apache refuses that since 3.9.7.
#[inline]
pub fn is_unreadable_limit(path: &str, data: Option<&[u8]>) -> bool {
    matches!(quota_node(path), Some((_, LIMITS))) && data.is_some() && !is_readable(data)
}

/// Whether this data is for the limits or the counts of a quota, but is not `count=INT,bytes=LONG`. Apache's servers
/// before 3.7 then exit at the next write below the quota, and at each start. They ignore text after a further `=`.
pub fn is_unreadable_before_3_7(path: &str, data: Option<&[u8]>, is_new: bool) -> bool {
    // The counts of a new quota are computed.
    if !matches!((quota_node(path), is_new), (Some((_, LIMITS)), _) | (Some((_, STATS)), false)) {
        return false;
    }
    let text = String::from_utf8_lossy(data.unwrap_or_default());
    let values: Vec<_> = text.trim_end_matches(',').split(',').map(|field| field.split('=').nth(1)).collect();
    !matches!(values[..], [Some(count), Some(bytes)] if count.parse::<i32>().is_ok() && bytes.parse::<i64>().is_ok())
}

/// Whether Apache's servers can read these counts or limits (`StatsTrack`).
fn is_readable(data: Option<&[u8]>) -> bool {
    const SEPARATORS: [char; 2] = [',', ';'];
    let Some(data) = data else { return false };
    let text = String::from_utf8_lossy(data);
    // Like Java's `split`, ignores empty parts at the end, and counts several separators as one.
    let text = text.trim_end_matches(SEPARATORS);
    let mut fields = text.split(SEPARATORS).enumerate().filter(|(at, field)| *at == 0 || !field.is_empty());
    let is_number = |value: &str| value.is_empty() || value.parse::<i64>().is_ok();
    text.is_empty() || fields.all(|(_, field)| field.trim_end_matches('=').split('=').nth(1).is_some_and(is_number))
}

/// The limit of rate in a znode with limits.
fn rate_in(limits: Option<Znode<'_>>) -> Option<u32> {
    let text = String::from_utf8_lossy(limits?.data()?);
    u32::try_from(field(&text, rate_limit::FIELD)).ok().filter(|per_second| *per_second > 0)
}

fn stats_path(quota_path: &str) -> String {
    format!("{QUOTA}{quota_path}/{STATS}")
}

/// Recomputes the counts of a subtree, as far as a census of its present state has not.
fn recount(newest: &mut Newest, quota_path: &str, begun: Option<Census>) {
    let mut census = begun.unwrap_or_else(|| Census::new(&newest.tree, quota_path));
    census.step(&mut WorkBudget::unlimited());
    write(newest, quota_path, census.znodes, census.bytes);
}

fn add(newest: &mut Newest, quota_path: &str, znodes: i64, bytes: i64) {
    let Some(stats) = newest.tree.get(&stats_path(quota_path)) else { return };
    let text = String::from_utf8_lossy(stats.data().unwrap_or_default());
    let znodes = field(&text, "count") + znodes;
    let bytes = field(&text, "bytes") + bytes;
    write(newest, quota_path, znodes, bytes);
}

/// The number after a key in limits or stats such as `count=-1,bytes=-1=;byteHardLimit=100`; -1 if the key is missing.
/// The extra `=` hides newer keys from ZooKeeper 3.4.
pub fn field(text: &str, key: &str) -> i64 {
    // From the back: as in Apache, the last one counts.
    let value = text.rsplit([',', ';']).find_map(|piece| {
        let mut halves = piece.split('=');
        if halves.next() == Some(key) { halves.next() } else { None }
    });
    value.and_then(|value| value.parse().ok()).unwrap_or(-1)
}

fn write(newest: &mut Newest, quota_path: &str, znodes: i64, bytes: i64) {
    let text = format!("count={znodes},bytes={bytes}");
    newest.set_text(&stats_path(quota_path), &text, |meta| meta);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::client::AclList;
    use crate::proto::txn::{CreateKind, Txn, TxnHeader};
    use crate::tree::{DataTree, Loader, Meta, Owner};
    use crate::types::{SessionId, WallMs, Zxid};

    #[test]
    fn fields_of_limits_and_stats() {
        let text = "count=4,bytes=5=;byteHardLimit=10;countHardLimit=";
        for (key, expected) in
            [("count", 4), ("bytes", 5), ("byteHardLimit", 10), ("countHardLimit", -1), ("none", -1), ("Count", -1)]
        {
            assert_eq!(field(text, key), expected, "{key}");
        }
        assert_eq!(field("", "count"), -1);
    }
    #[test]
    fn counts_that_end_apaches_servers_are_known() {
        let path = "/zookeeper/quota/q/zookeeper_stats";
        for good in ["", "count=1,bytes=2", "count=-1,bytes=-1=;byteHardLimit=5", ",", "a==5", "count=1;,", "é=+3"] {
            assert!(!is_unreadable_count(path, Some(good.as_bytes())), "{good:?}");
        }
        for bad in ["none", "count", "count=", "count=x,bytes=2", "=", ",count=1", "count=9999999999999999999"] {
            assert!(is_unreadable_count(path, Some(bad.as_bytes())), "{bad:?}");
            assert!(!is_unreadable_count("/q/zookeeper_stats", Some(bad.as_bytes())), "nobody reads it");
        }
        assert!(is_unreadable_count(path, None));
    }
    #[test]
    fn a_limit_of_rate_is_as_old_as_its_version() {
        let limits = "/zookeeper/quota/q/zookeeper_limits";
        let mut data_tree = DataTree::new();
        let rates = |tree: &Tree| {
            tree.rates().map(|rates| rates.iter().map(|(path, rate)| (path.to_owned(), rate.per_second())).collect())
        };
        let header = |zxid| TxnHeader { session: SessionId(1), cxid: 0, zxid: Zxid(zxid), time: WallMs(1) };
        let create = |path: &'static str, data: &'static str| Txn::Create {
            path: path.into(),
            data: Some(data.as_bytes().into()),
            acl: AclList::OPEN,
            kind: CreateKind::Plain { ephemeral: false },
            with_stat: true,
            parent_cversion: -1,
        };
        let set =
            |data: &'static str| Txn::SetData { path: limits.into(), data: Some(data.as_bytes().into()), version: 1 };
        let of = |per_second: u32| Some(vec![("/q".to_owned(), per_second)]);
        data_tree.apply(&header(1), &create("/zookeeper/quota/q", ""));
        data_tree.apply(&header(2), &create(limits, "count=-1,bytes=-1=;writesPerSecond=5"));
        let before = data_tree.tree().clone();
        assert_eq!(rates(&before), of(5));
        data_tree.apply(&header(3), &set("count=-1,bytes=-1=;writesPerSecond=6"));
        assert_eq!((rates(&before), rates(data_tree.tree())), (of(5), of(6)));
        assert_eq!(rates(data_tree.clone().tree()), of(6), "a copy has it too");

        let parts = [Some(set("writesPerSecond=7")), None];
        data_tree.apply_multi(&header(4), &parts, &mut Default::default(), |_, part, txns| {
            txns.push(part.clone().ok_or(crate::proto::ErrorCode::NoNode)?);
            Ok(crate::tree::LookupHint::Unknown)
        });
        assert_eq!(rates(data_tree.tree()), of(6), "the transaction has failed");
        for nothing in ["", "count=1,bytes=2", "writesPerSecond=-1", "writesPerSecond=0", "writesPerSecond=x"] {
            data_tree.apply(&header(5), &set("writesPerSecond=8"));
            data_tree.apply(&header(6), &set(nothing));
            assert_eq!(rates(data_tree.tree()), None, "{nothing:?}");
        }
        data_tree.apply(&header(7), &set("writesPerSecond=9"));
        data_tree.apply(&header(8), &Txn::Delete { path: limits.into(), by_server: false });
        assert_eq!(rates(data_tree.tree()), None);

        let mut loader = Loader::default();
        let meta = Meta::created(Zxid(1), WallMs(1), Owner::NONE);
        for path in ["", "/zookeeper", "/zookeeper/quota", "/zookeeper/quota/q", limits] {
            loader.znode(path, Some(b"writesPerSecond=3"), AclList::OPEN, meta).unwrap();
        }
        assert_eq!(rates(loader.finish(Zxid(1)).unwrap().tree()), of(3), "a snapshot has it");
    }
    /// A log or a snapshot of an earlier release may have them, and Apache's servers get this tree.
    #[test]
    fn the_tree_never_has_counts_that_apaches_servers_cannot_read() {
        let stats = "/zookeeper/quota/q/zookeeper_stats";
        let mut loader = Loader::default();
        for path in ["", "/q", "/zookeeper", "/zookeeper/quota", "/zookeeper/quota/q", stats] {
            loader.znode(path, Some(b"none"), AclList::OPEN, Meta::created(Zxid(1), WallMs(1), Owner::NONE)).unwrap();
        }
        let mut data_tree = loader.finish(Zxid(1)).unwrap();
        let text = |data_tree: &DataTree| data_tree.get(stats).unwrap().data().unwrap().to_vec();
        assert_eq!(text(&data_tree), b"count=1,bytes=4");
        let header = TxnHeader { session: SessionId(1), cxid: 0, zxid: Zxid(2), time: WallMs(1) };
        let set = |data: &'static [u8]| Txn::SetData { path: stats.into(), data: Some(data.into()), version: 1 };
        data_tree.apply(&header, &set(b"count=7,bytes=8"));
        assert_eq!(text(&data_tree), b"count=7,bytes=8");
        data_tree.apply(&header, &set(b"none"));
        assert_eq!(text(&data_tree), b"count=1,bytes=4");
    }
}
