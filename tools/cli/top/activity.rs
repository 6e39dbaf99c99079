//! Reads and writes, as AdminServers report them.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::Column;
use crate::client::error::code_name;
use crate::client::path;

/// The activity of one server, or of several together.
#[derive(Clone, Default, PartialEq, Debug)]
pub struct Activity {
    /// The time that the rates cover.
    pub seconds: u64,
    /// The sum of all paths.
    pub all: Rates,
    /// By path, session and address.
    pub paths: BTreeMap<String, Rates>,
    pub sessions: BTreeMap<String, Session>,
    pub addresses: BTreeMap<String, Rates>,
    /// The smallest part of the requests that one of the servers has counted. If it is less than 1, all metrics are
    /// estimates.
    pub counted: f64,
    /// Rate limits, by subtree or client.
    pub limits: BTreeMap<String, Limit>,
    /// Failed writes, by path and error code.
    pub failures: BTreeMap<(String, i32), FailedWrites>,
    /// Servers that did not answer, each with the reason.
    pub missing: Vec<String>,
    /// Whether the path is deeper than the levels for which servers count reads and writes.
    pub is_too_deep: bool,
    /// Set if the path has matched nothing, and looks like a pattern.
    pub pattern_note: Option<String>,
}

/// The writes to one path that have failed with one error.
#[derive(Clone, Default, PartialEq, Debug)]
pub struct FailedWrites {
    pub per_second: f64,
    /// A session that has sent one of them.
    pub session: String,
}

/// A rate limit.
#[derive(Clone, Copy, Default, PartialEq, Debug)]
pub struct Limit {
    pub writes_per_second: u64,
    /// Whether writes wait on one of the servers.
    pub reached: bool,
}

/// Metrics per second.
#[derive(Clone, Copy, Default, PartialEq, Debug)]
pub struct Rates {
    pub writes: f64,
    pub written_bytes: f64,
    pub reads: f64,
    pub read_bytes: f64,
}

/// A client's session.
#[derive(Clone, Default, PartialEq, Debug)]
pub struct Session {
    pub rates: Rates,
    /// The address of the client. Empty if it is connected to a server that was not queried.
    pub address: String,
    /// The path that the session uses most.
    pub path: String,
}

impl Rates {
    fn read(value: &Value) -> Rates {
        let rate = |key: &str| value[key].as_f64().unwrap_or(0.0);
        Rates {
            writes: rate("writes_per_second"),
            written_bytes: rate("bytes_per_second"),
            reads: rate("reads_per_second"),
            read_bytes: rate("read_bytes_per_second"),
        }
    }

    /// Each server knows all writes of the ensemble, and the reads of its own clients.
    fn merge(&mut self, other: &Rates) {
        self.writes = self.writes.max(other.writes);
        self.written_bytes = self.written_bytes.max(other.written_bytes);
        self.reads += other.reads;
        self.read_bytes += other.read_bytes;
    }

    /// The metric that `column` sorts by.
    pub fn at(&self, column: Column) -> f64 {
        match column {
            Column::Writes => self.writes,
            Column::Reads => self.reads,
            Column::Bytes => self.written_bytes + self.read_bytes,
        }
    }

    fn json(&self) -> Value {
        json!({
            "writes_per_second": self.writes,
            "bytes_per_second": self.written_bytes,
            "reads_per_second": self.reads,
            "read_bytes_per_second": self.read_bytes,
        })
    }
}

impl Limit {
    fn read(value: &Value) -> Limit {
        Limit {
            writes_per_second: value["writes_per_second"].as_u64().unwrap_or(0),
            reached: value["reached"] == json!(true),
        }
    }
}

/// All rows, the busiest first.
pub fn sorted<T>(rows: &BTreeMap<String, T>, column: Column, rates: impl Fn(&T) -> &Rates) -> Vec<(&String, &T)> {
    let mut sorted: Vec<_> = rows.iter().collect();
    sorted.sort_by(|a, b| rates(b.1).at(column).total_cmp(&rates(a.1).at(column)));
    sorted
}

impl Activity {
    /// From the response of a server.
    pub fn read(response: &Value) -> Activity {
        let rows = |list: &str| response[list].as_array().into_iter().flatten();
        let text = |row: &Value, key: &str| row[key].as_str().unwrap_or_default().to_owned();
        let session = |row: &Value| {
            let session = Session { rates: Rates::read(row), address: text(row, "address"), path: text(row, "path") };
            (text(row, "session"), session)
        };
        let failure = |row: &Value| {
            let per_second = row["writes_per_second"].as_f64().unwrap_or(0.0);
            let code = row["code"].as_i64().unwrap_or(0) as i32;
            ((text(row, "path"), code), FailedWrites { per_second, session: text(row, "session") })
        };
        Activity {
            seconds: response["seconds"].as_u64().unwrap_or(0),
            all: Rates::read(response),
            paths: rows("paths").map(|row| (text(row, "path"), Rates::read(row))).collect(),
            sessions: rows("sessions").map(session).collect(),
            addresses: rows("addresses").map(|row| (text(row, "address"), Rates::read(row))).collect(),
            counted: response["counted"].as_f64().unwrap_or(1.0),
            limits: rows("limits").map(|row| (text(row, "of"), Limit::read(row))).collect(),
            failures: rows("failures").map(failure).collect(),
            missing: Vec::new(),
            is_too_deep: false,
            pattern_note: None,
        }
    }

    /// The same activity with the paths of a client that has this chroot.
    pub fn below(mut self, chroot: Option<&str>) -> Activity {
        let shown = |path: &str| path::to_client(chroot, path);
        self.paths = self.paths.into_iter().map(|(path, rates)| (shown(&path), rates)).collect();
        self.failures =
            self.failures.into_iter().map(|((path, code), failed)| ((shown(&path), code), failed)).collect();
        for session in self.sessions.values_mut() {
            session.path = shown(&session.path);
        }
        // Servers send all limits: those of clients, and those of subtrees inside and outside the chroot.
        let limit = |(of, limit): (String, Limit)| match of.starts_with('/') {
            true => Some((path::subtree_to_client(chroot, &of)?, limit)),
            false => Some((of, limit)),
        };
        self.limits = self.limits.into_iter().filter_map(limit).collect();
        self
    }

    /// The failed writes with path and error code, the most frequent first.
    pub fn failures_by_rate(&self) -> Vec<(&(String, i32), &FailedWrites)> {
        let mut sorted: Vec<_> = self.failures.iter().collect();
        sorted.sort_by(|a, b| b.1.per_second.total_cmp(&a.1.per_second));
        sorted
    }

    /// Adds the response of another server of the ensemble.
    pub fn merge(&mut self, other: Activity) {
        self.all.merge(&other.all);
        self.counted = self.counted.min(other.counted);
        for (path, rates) in &other.paths {
            self.paths.entry(path.clone()).or_default().merge(rates);
        }
        for (name, theirs) in other.sessions {
            let mine = self.sessions.entry(name).or_default();
            mine.rates.merge(&theirs.rates);
            if mine.address.is_empty() {
                mine.address = theirs.address;
                mine.path = theirs.path;
            }
        }
        for (key, theirs) in other.failures {
            // Each server counts those of its own clients.
            let mine = self.failures.entry(key).or_default();
            if theirs.per_second >= mine.per_second {
                mine.session = theirs.session;
            }
            mine.per_second += theirs.per_second;
        }
        for (of, theirs) in other.limits {
            let mine = self.limits.entry(of).or_default();
            *mine = Limit { reached: theirs.reached || mine.reached, ..theirs };
        }
        for (address, rates) in other.addresses {
            // A client is connected to one server.
            let mine = self.addresses.entry(address).or_default();
            let Rates { writes, written_bytes, .. } = *mine;
            mine.merge(&rates);
            mine.writes = writes + rates.writes;
            mine.written_bytes = written_bytes + rates.written_bytes;
        }
        // Each server counts the writes of the others' clients without an address.
        let known = self.addresses.iter().filter(|(address, _)| !address.is_empty());
        let (writes, bytes) =
            known.fold((0.0, 0.0), |(writes, bytes), (_, one)| (writes + one.writes, bytes + one.written_bytes));
        if let Some(unknown) = self.addresses.get_mut("") {
            unknown.writes = (self.all.writes - writes).max(0.0);
            unknown.written_bytes = (self.all.written_bytes - bytes).max(0.0);
        }
    }

    /// The activity as JSON, sorted by the column.
    pub fn json(&self, column: Column) -> Value {
        let row = |key: &str, name: &String, rates: &Rates| {
            let mut row = json!({key: name});
            if let Value::Object(row) = &mut row
                && let Value::Object(mut rates) = rates.json()
            {
                row.append(&mut rates);
            }
            row
        };
        let plain = |key: &str, rows: &BTreeMap<String, Rates>| -> Vec<Value> {
            sorted(rows, column, |rates| rates).into_iter().map(|(name, rates)| row(key, name, rates)).collect()
        };
        let sessions = sorted(&self.sessions, column, |session| &session.rates).into_iter().map(|(name, session)| {
            let mut row = row("session", name, &session.rates);
            row["address"] = json!(session.address);
            row["path"] = json!(session.path);
            row
        });
        let mut all = self.all.json();
        if self.is_too_deep {
            for rate in all.as_object_mut().into_iter().flat_map(|rates| rates.values_mut()) {
                *rate = Value::Null;
            }
        }
        all["seconds"] = json!(self.seconds);
        all["counted"] = json!(self.counted);
        all["missing"] = json!(self.missing);
        let limit = |(of, limit): (&String, &Limit)| json!({"of": of, "writes_per_second": limit.writes_per_second, "reached": limit.reached});
        all["limits"] = self.limits.iter().map(limit).collect();
        all["paths"] = json!(plain("path", &self.paths));
        all["sessions"] = json!(sessions.collect::<Vec<_>>());
        all["addresses"] = json!(plain("address", &self.addresses));
        let failure = |((path, code), failed): (&(String, i32), &FailedWrites)| {
            json!({
                "path": path,
                "code": code,
                "name": code_name(*code),
                "writes_per_second": failed.per_second,
                "session": failed.session,
            })
        };
        all["failures"] = self.failures_by_rate().into_iter().map(failure).collect();
        all["is_too_deep"] = json!(self.is_too_deep);
        if let Some(note) = &self.pattern_note {
            all["hint"] = json!(note);
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_servers_know_all_writes_and_their_own_reads() {
        let response = |reads: f64, address: &str| {
            json!({
                "seconds": 2, "writes_per_second": 5.0, "reads_per_second": reads, "counted": 1.0,
                "paths": [{"path": "/a", "writes_per_second": 5.0, "reads_per_second": reads}],
                "sessions": [{"session": "0x1", "writes_per_second": 5.0, "address": address, "path": "/a/b"}],
                "failures": [{"path": "/a/b", "code": -110, "writes_per_second": reads, "session": "0x1"}],
            })
        };
        let mut both = Activity::read(&response(1.0, ""));
        both.merge(Activity::read(&response(2.0, "10.0.0.9")));
        assert_eq!((both.all.writes, both.all.reads), (5.0, 3.0));
        assert_eq!((both.paths["/a"].writes, both.paths["/a"].reads), (5.0, 3.0));
        assert_eq!(both.sessions["0x1"].address, "10.0.0.9");
        assert_eq!(both.json(Column::Reads)["paths"][0]["reads_per_second"], json!(3.0));
        let failure = &both.json(Column::Reads)["failures"][0];
        assert_eq!([&failure["name"], &failure["writes_per_second"]], [&json!("NODEEXISTS"), &json!(3.0)]);
    }

    #[test]
    fn a_chroot_leaves_the_limits_that_can_delay_its_clients() {
        let limits = ["/a", "/a/b/c", "/c", "ip:10.0.0.9"].map(|of| json!({"of": of}));
        let limits = Activity::read(&json!({"limits": limits})).below(Some("/a/b")).limits;
        assert_eq!(limits.keys().collect::<Vec<_>>(), ["/a (above the chroot)", "/c", "ip:10.0.0.9"]);
    }
}
