//! The transactions that the observer has applied, read from its own log.

use std::collections::{BTreeMap, BTreeSet};

use ringkeeper_core::proto::txn::{CreateKind, LoggedTxn, Txn};
use ringkeeper_core::types::SessionId;

use super::super::data_needs::DataNeeds;

/// Writing sessions that are counted. `ringkeeper-latency` gets no more connections, which fits the default of
/// `maxClientCnxns`.
const SESSIONS_MAX: usize = 50;
/// The largest `--size` of `ringkeeper-latency`.
const LATENCY_SIZE_MAX: u64 = 1_040_000;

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
    /// By the name of the operation in `ringkeeper-latency`.
    operations: BTreeMap<&'static str, Operation>,
    sessions: BTreeSet<SessionId>,
}

#[derive(Default)]
struct Operation {
    count: u64,
    /// Each transaction has one, unless it is a multi.
    parts: u64,
    data_bytes: u64,
}

impl Traffic {
    pub(super) fn add(&mut self, LoggedTxn { header, txn, digest }: &LoggedTxn<'_>) {
        self.transactions += 1;
        self.with_digest += u64::from(digest.is_some());
        let second = header.time.0.div_euclid(1000);
        self.second = (second, if self.second.0 == second { self.second.1 + 1 } else { 1 });
        self.peak_per_second = self.peak_per_second.max(self.second.1);
        let (name, parts) = match txn {
            Txn::SetData { .. } | Txn::SetAcl { .. } => ("set", std::slice::from_ref(txn)),
            Txn::Create { .. } => ("create", std::slice::from_ref(txn)),
            Txn::Delete { .. } => ("delete", std::slice::from_ref(txn)),
            Txn::CreateSession { .. } => ("session", std::slice::from_ref(txn)),
            Txn::Multi(parts) => ("multi", parts.as_slice()),
            _ => return,
        };
        if self.sessions.len() < SESSIONS_MAX {
            self.sessions.insert(header.session);
        }
        let operation = self.operations.entry(name).or_default();
        operation.count += 1;
        operation.parts += parts.len() as u64;
        for part in parts {
            if let Txn::Create { path, data, .. } | Txn::SetData { path, data, .. } = part {
                let bytes = data.as_deref().map_or(0, <[u8]>::len);
                operation.data_bytes += bytes as u64;
                self.needs.add_size(path.as_bytes(), bytes);
            }
            if let Txn::Create { path, acl, .. } | Txn::SetAcl { path, acl, .. } = part {
                self.needs.add_acl(path.as_bytes(), acl);
            }
            if let Txn::Create { path, kind: CreateKind::Ttl(_), .. } = part {
                self.needs.add_ttl(path.as_bytes());
            }
        }
    }

    /// A benchmark of the most frequent operation, with its mean size, at the peak rate of all.
    pub(super) fn latency_command(&self) -> Option<String> {
        let (name, Operation { count, parts, data_bytes }) = self.operations.iter().max_by_key(|(_, it)| it.count)?;
        let connections = self.sessions.len() as u64;
        let rate = self.peak_per_second;
        let mut command = format!("ringkeeper-latency --servers TEST-SERVER:2181 --op {name}");
        if *name == "multi" {
            let parts = (parts / count).clamp(1, 1000);
            command += &format!(" --multi {parts} --keys {}", (parts * connections).max(1000));
        }
        if !matches!(*name, "delete" | "session") {
            command += &format!(" --size {}", (data_bytes / parts.max(&1)).min(LATENCY_SIZE_MAX));
        }
        Some(format!("{command} --connections {connections} --rate {rate}"))
    }
}

#[cfg(test)]
mod tests {
    use ringkeeper_core::proto::txn::TxnHeader;
    use ringkeeper_core::types::{WallMs, Zxid};

    use super::*;

    #[test]
    fn the_benchmark_resembles_the_most_frequent_write() {
        let mut traffic = Traffic::default();
        assert_eq!(traffic.latency_command(), None);
        let set = |bytes: usize| Txn::SetData { path: "/a".into(), data: Some(vec![0; bytes].into()), version: 1 };
        for (ms, session, txn) in [(900, 1, set(100)), (1000, 2, set(300)), (1999, 1, Txn::Multi(vec![set(9000)]))] {
            let header = TxnHeader { session: SessionId(session), cxid: 1, zxid: Zxid(ms), time: WallMs(ms) };
            traffic.add(&LoggedTxn { header, txn, digest: (ms > 900).then_some(7) });
        }
        assert_eq!((traffic.transactions, traffic.with_digest), (3, 2));
        let expected = "ringkeeper-latency --servers TEST-SERVER:2181 --op set --size 200 --connections 2 --rate 2";
        assert_eq!(traffic.latency_command().as_deref(), Some(expected));
    }
}
