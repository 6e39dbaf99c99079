//! Quotas for monitoring: limits and usage, added up for each top-level znode.
//!
//! Source: `QuotaMetricsUtils`.

use std::collections::BTreeMap;

use ringkeeper_core::tree::quota::field;
use ringkeeper_core::tree::{QUOTA, Tree, Znode};

use crate::access::Access;

/// Znodes below `/zookeeper/quota` that are looked at. The quotas of further top-level znodes are left out.
const SCANNED_MAX: usize = 10_000;

/// Numbers of znodes and of bytes by top-level znode.
pub type Sums = BTreeMap<String, [i64; 2]>;

/// The quotas of a tree.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Quotas {
    /// Hard limits, or the soft ones where there are no hard ones. -1 if neither is set.
    pub limits: Sums,
    /// What the znodes with a quota use.
    pub usage: Sums,
}

impl Quotas {
    /// Reads the limits and the counts that the server keeps beside them, as far as the caller may.
    pub fn of(tree: &Tree, access: &Access) -> Quotas {
        let mut quotas = Quotas::default();
        if !tree.nodes_along(QUOTA).into_iter().all(|znode| access.may_read(znode)) {
            return quotas;
        }
        let mut looked_at = 0;
        for top in tree.get(QUOTA).into_iter().flat_map(Znode::children).take(SCANNED_MAX) {
            let mut limits = None;
            let mut usage = None;
            let mut below = vec![top];
            while let Some(znode) = below.pop() {
                if !access.may_read(znode) {
                    continue;
                }
                looked_at += znode.child_count();
                if looked_at > SCANNED_MAX {
                    return quotas;
                }
                for child in znode.children().filter(|child| access.may_read(*child)) {
                    let text = || Some(String::from_utf8_lossy(child.data()?));
                    match child.name() {
                        b"zookeeper_limits" => add(&mut limits, text().map(|text| limits_in(&text))),
                        b"zookeeper_stats" => add(&mut usage, text().map(|text| usage_in(&text))),
                        _ => below.push(child),
                    }
                }
            }
            let name = String::from_utf8_lossy(top.name());
            quotas.limits.extend(limits.map(|limits| (name.to_string(), limits)));
            quotas.usage.extend(usage.map(|usage| (name.to_string(), usage)));
        }
        quotas
    }
}

fn add(sum: &mut Option<[i64; 2]>, more: Option<[i64; 2]>) {
    let Some([znodes, bytes]) = more else { return };
    let [all_znodes, all_bytes] = sum.unwrap_or_default();
    *sum = Some([all_znodes.saturating_add(znodes), all_bytes.saturating_add(bytes)]);
}

fn limits_in(text: &str) -> [i64; 2] {
    [("countHardLimit", "count"), ("byteHardLimit", "bytes")].map(|(hard, soft)| match field(text, hard) {
        ..=-1 => field(text, soft),
        limit => limit,
    })
}

fn usage_in(text: &str) -> [i64; 2] {
    ["count", "bytes"].map(|key| field(text, key))
}

#[cfg(test)]
mod tests {
    use ringkeeper_core::proto::client::AclList;
    use ringkeeper_core::proto::txn::{CreateKind, Txn, TxnHeader};
    use ringkeeper_core::tree::DataTree;
    use ringkeeper_core::types::{SessionId, WallMs};

    use super::*;

    fn create(tree: &mut DataTree, path: &str, data: Option<&str>) {
        let zxid = tree.tree().zxid().next();
        let txn = Txn::Create {
            path: path.into(),
            data: data.map(|data| data.as_bytes().into()),
            acl: AclList::OPEN,
            kind: CreateKind::Plain { ephemeral: false },
            with_stat: true,
            parent_cversion: -1,
        };
        tree.apply(&TxnHeader { session: SessionId(1), cxid: 0, zxid, time: WallMs(0) }, &txn);
    }

    fn limit(tree: &mut DataTree, path: &str, limits: Option<&str>) {
        create(tree, &format!("{QUOTA}{path}"), None);
        create(tree, &format!("{QUOTA}{path}/zookeeper_limits"), limits);
    }

    #[test]
    fn quotas_are_added_up_by_top_level_znode() {
        let mut tree = DataTree::new();
        create(&mut tree, "/a", Some("1234"));
        create(&mut tree, "/a/x", Some("56"));
        create(&mut tree, &format!("{QUOTA}/a"), None);
        limit(&mut tree, "/a/x", Some("count=3,bytes=10=;byteHardLimit=20;countHardLimit=-1"));
        create(&mut tree, &format!("{QUOTA}/a/x/zookeeper_stats"), Some("count=0,bytes=0"));
        limit(&mut tree, "/a/y", Some("count=4,bytes=-1"));
        limit(&mut tree, "/b", None);
        limit(&mut tree, "/c", Some("x"));
        let sums = |all: &[(&str, [i64; 2])]| all.iter().map(|(name, sum)| (name.to_string(), *sum)).collect::<Sums>();
        let expected = Quotas { limits: sums(&[("a", [7, 19]), ("c", [-1, -1])]), usage: sums(&[("a", [1, 2])]) };
        assert_eq!(Quotas::of(tree.tree(), &Access::unrestricted()), expected);
    }

    #[test]
    fn only_so_many_znodes_are_looked_at() {
        let mut tree = DataTree::new();
        limit(&mut tree, "/a", Some("count=3,bytes=-1"));
        assert_eq!(Quotas::of(tree.tree(), &Access::unrestricted()).limits.len(), 1);
        for number in 0..=SCANNED_MAX {
            create(&mut tree, &format!("{QUOTA}/a/{number}"), None);
        }
        assert_eq!(Quotas::of(tree.tree(), &Access::unrestricted()), Quotas::default());
    }
}
