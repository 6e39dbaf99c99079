//! The transactions that the observer has applied, read from its own log.

use std::collections::{BTreeMap, BTreeSet};

use ringkeeper_core::proto::txn::{CreateKind, LoggedTxn, Txn};
use ringkeeper_core::types::SessionId;
use serde::Serialize;

use super::super::data_needs::DataNeeds;

/// Writing sessions that are counted. `ringkeeper-latency` gets no more connections, which fits the default of
/// `maxClientCnxns`.
const SESSIONS_MAX: usize = 50;
/// The largest `--size` of `ringkeeper-latency`.
const LATENCY_SIZE_MAX: u64 = 1_040_000;
/// A built-in load is similar only if its operation has this share of the writes, and of their bytes.
const SIMILAR_SHARE_MIN: f64 = 0.9;
/// Its writes all have the same size. So the standard deviation of the real sizes may be only this share of their mean.
const SIMILAR_DEVIATION_MAX: f64 = 0.5;
/// Roughly the bytes of a write, or of a part of a multi, besides its data.
const OVERHEAD_BYTES: u64 = 200;

/// A command line of `ringkeeper-latency` that sends a load like the observed one.
#[derive(Serialize, PartialEq, Eq, Debug)]
#[serde(untagged)]
pub(super) enum LatencyCommand {
    BuiltIn(String),
    Replay(String),
}

/// Counts of transactions.
#[derive(Default)]
pub(super) struct Traffic {
    pub(super) transactions: u64,
    /// Transactions with the leader's digest, which the observer has compared with its own.
    pub(super) with_digest: u64,
    /// The most transactions in one second of the leader's clock.
    pub(super) peak_per_second: u64,
    /// Of znodes that may be gone again.
    pub(super) needs: DataNeeds,
    /// The current second, and its transactions.
    second: (i64, u64),
    /// By the name of the operation in `ringkeeper-latency`. `None` for writes that it has no operation for.
    operations: BTreeMap<Option<&'static str>, Operation>,
    sessions: BTreeSet<SessionId>,
}

#[derive(Default)]
struct Operation {
    count: u64,
    /// Each transaction has one, unless it is a multi.
    parts: u64,
    data_bytes: u64,
    /// The sum of the squared sizes of the transactions, with their overhead.
    squared_bytes: f64,
}

impl Operation {
    /// The sum of the sizes of the transactions, with their overhead.
    fn bytes(&self) -> f64 {
        (self.data_bytes + self.parts * OVERHEAD_BYTES) as f64
    }

    fn has_similar_sizes(&self) -> bool {
        let mean = self.bytes() / self.count as f64;
        let variance = self.squared_bytes / self.count as f64 - mean.powi(2);
        variance <= (SIMILAR_DEVIATION_MAX * mean).powi(2)
    }
}

impl Traffic {
    pub(super) fn add(&mut self, LoggedTxn { header, txn, digest }: &LoggedTxn<'_>) {
        self.transactions += 1;
        self.with_digest += u64::from(digest.is_some());
        let second = header.time.0.div_euclid(1000);
        self.second = (second, if self.second.0 == second { self.second.1 + 1 } else { 1 });
        self.peak_per_second = self.peak_per_second.max(self.second.1);
        let (name, parts) = match txn {
            Txn::SetData { .. } => (Some("set"), std::slice::from_ref(txn)),
            Txn::Create { .. } => (Some("create"), std::slice::from_ref(txn)),
            Txn::Delete { .. } => (Some("delete"), std::slice::from_ref(txn)),
            Txn::CreateSession { .. } => (Some("session"), std::slice::from_ref(txn)),
            Txn::SetAcl { .. } => (None, std::slice::from_ref(txn)),
            Txn::Multi(parts) => {
                let has_only_sets = parts.iter().all(|part| matches!(part, Txn::SetData { .. }));
                (has_only_sets.then_some("multi"), parts.as_slice())
            }
            _ => return,
        };
        if self.sessions.len() < SESSIONS_MAX {
            self.sessions.insert(header.session);
        }
        let operation = self.operations.entry(name).or_default();
        operation.count += 1;
        operation.parts += parts.len() as u64;
        let mut txn_bytes = parts.len() as u64 * OVERHEAD_BYTES;
        for part in parts {
            if let Txn::Create { path, data, .. } | Txn::SetData { path, data, .. } = part {
                let bytes = data.as_deref().map_or(0, <[u8]>::len);
                operation.data_bytes += bytes as u64;
                txn_bytes += bytes as u64;
                self.needs.add_size(path.as_bytes(), bytes);
            }
            if let Txn::Create { path, acl, .. } | Txn::SetAcl { path, acl, .. } = part {
                self.needs.add_acl(path.as_bytes(), acl);
            }
            if let Txn::Create { path, kind: CreateKind::Ttl(_), .. } = part {
                self.needs.add_ttl(path.as_bytes());
            }
        }
        operation.squared_bytes += (txn_bytes as f64).powi(2);
    }

    /// `None` without writes.
    pub(super) fn latency_command(&self) -> Option<LatencyCommand> {
        let (name, operation) = self.operations.iter().max_by_key(|(_, it)| it.count)?;
        let dominates = |weight: fn(&Operation) -> f64| {
            weight(operation) >= SIMILAR_SHARE_MIN * self.operations.values().map(weight).sum::<f64>()
        };
        let is_similar =
            dominates(|it| it.count as f64) && dominates(Operation::bytes) && operation.has_similar_sizes();
        Some(match name {
            Some(name) if is_similar => LatencyCommand::BuiltIn(self.built_in_load(name, operation)),
            _ => LatencyCommand::Replay("ringkeeper-latency replay DATA-DIR --servers TEST-SERVER:2181".to_owned()),
        })
    }

    /// A benchmark of one operation, with its mean size, at the peak rate of all.
    fn built_in_load(&self, name: &str, Operation { count, parts, data_bytes, .. }: &Operation) -> String {
        let connections = self.sessions.len() as u64;
        let rate = self.peak_per_second;
        let mut command = format!("ringkeeper-latency --servers TEST-SERVER:2181 --op {name}");
        if name == "multi" {
            let parts = (parts / count).clamp(1, 1000);
            command += &format!(" --multi {parts} --keys {}", (parts * connections).max(1000));
        }
        if !matches!(name, "delete" | "session") {
            command += &format!(" --size {}", (data_bytes / parts.max(&1)).min(LATENCY_SIZE_MAX));
        }
        format!("{command} --connections {connections} --rate {rate}")
    }
}

#[cfg(test)]
mod tests {
    use ringkeeper_core::proto::txn::TxnHeader;
    use ringkeeper_core::types::{WallMs, Zxid};

    use super::*;

    fn set(bytes: usize) -> Txn<'static> {
        Txn::SetData { path: "/a".into(), data: Some(vec![0; bytes].into()), version: 1 }
    }

    fn delete() -> Txn<'static> {
        Txn::Delete { path: "/a".into(), by_server: false }
    }

    #[test]
    fn the_benchmark_resembles_the_writes() {
        let mut traffic = Traffic::default();
        assert_eq!(traffic.latency_command(), None);
        for (ms, session, txn) in [(900, 1, set(100)), (1000, 2, set(300)), (1999, 1, set(200))] {
            let header = TxnHeader { session: SessionId(session), cxid: 1, zxid: Zxid(ms), time: WallMs(ms) };
            traffic.add(&LoggedTxn { header, txn, digest: (ms > 900).then_some(7) });
        }
        assert_eq!((traffic.transactions, traffic.with_digest), (3, 2));
        let expected = "ringkeeper-latency --servers TEST-SERVER:2181 --op set --size 200 --connections 2 --rate 2";
        assert_eq!(traffic.latency_command(), Some(LatencyCommand::BuiltIn(expected.to_owned())));
    }

    #[test]
    fn a_replay_is_suggested_unless_a_built_in_load_is_similar() {
        let is_replay = |writes: &[(usize, Txn<'static>)]| {
            let mut traffic = Traffic::default();
            for txn in writes.iter().flat_map(|(count, txn)| std::iter::repeat_n(txn.clone(), *count)) {
                let header = TxnHeader { session: SessionId(1), cxid: 1, zxid: Zxid(1), time: WallMs(1) };
                traffic.add(&LoggedTxn { header, txn, digest: None });
            }
            matches!(traffic.latency_command(), Some(LatencyCommand::Replay(_)))
        };
        let multi = |sets| Txn::Multi(vec![set(100); sets]);
        assert!(!is_replay(&[(95, set(1000)), (5, delete())]));
        assert!(!is_replay(&[(50, multi(4)), (50, multi(5))]));
        assert!(is_replay(&[(40, delete()), (30, set(1000)), (30, multi(5))]), "a mix");
        assert!(is_replay(&[(50, delete()), (50, set(100_000))]), "half of the writes are missing");
        assert!(is_replay(&[(95, set(100)), (5, multi(1000))]), "most of the work is missing");
        assert!(is_replay(&[(95, set(100)), (5, set(100_000))]), "no write has the mean size");
        assert!(is_replay(&[(100, Txn::Multi(vec![set(100), delete()]))]), "--op multi only sets");
    }
}
