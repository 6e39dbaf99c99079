//! The result of a trial, as text and as JSON.

use std::fmt::Write as _;
use std::path::Path;

use ringkeeper_common::counted::counted;
use ringkeeper_common::size::human_bytes;
use ringkeeper_common::terminal::{printable, shell_word};
use serde::Serialize;

use super::super::data_needs::DataNeeds;
use super::observer::Observation;
use super::servers::Servers;
use super::traffic::{LatencyCommand, Traffic};
use crate::config::{Config, ConfigError, Loaded};

/// The names of the fields are those of the JSON object.
#[derive(Default, Serialize)]
pub(super) struct Report {
    pub(super) ready: bool,
    /// Why the trial could not run.
    pub(super) error: Option<String>,
    /// What must change before a move.
    pub(super) problems: Vec<String>,
    /// Keys and Java options that ringkeeper would ignore, and other warnings.
    notes: Vec<String>,
    pub(super) not_checked: Vec<String>,
    config: String,
    /// Of the members that reported theirs.
    versions: Vec<String>,
    /// `None` unless the observer has joined.
    observed: Option<Observed>,
}

#[derive(Serialize)]
struct Observed {
    seconds: f64,
    transactions: u64,
    digests_compared: u64,
    digest_mismatches: u64,
    peak_transactions_per_second: u64,
    lag_mean_ms: f64,
    lag_max_ms: u64,
    znodes: Option<usize>,
    data_bytes: Option<u64>,
    memory_bytes: u64,
    apache_memory_bytes: Option<u64>,
    latency_command: Option<LatencyCommand>,
}

impl Report {
    pub(super) fn new(config: &Path) -> Report {
        Report { config: config.display().to_string(), ..Report::default() }
    }

    /// `moved` is the configuration with which ringkeeper would replace a member.
    pub(super) fn add_config(&mut self, moved: &Result<Loaded, ConfigError>) {
        match moved {
            Ok(loaded) => {
                for warning in &loaded.warnings {
                    let list = if warning.is_unenforced { &mut self.problems } else { &mut self.notes };
                    list.push(warning.to_string());
                }
            }
            Err(error) => self.problems.push(format!("ringkeeper would not start with this configuration: {error}")),
        }
    }

    pub(super) fn add_servers(&mut self, servers: &Servers, moved: Option<&Config>) {
        self.versions = servers.versions.iter().cloned().collect();
        let admin = moved.and_then(|config| config.admin_server.as_ref());
        if let Some(admin) = admin.filter(|admin| admin.enabled_by_default && servers.may_have_defaults_of_3_10()) {
            self.notes.push(format!(
                "ringkeeper would open the AdminServer on port {}, which Apache 3.10 disables by default. Set \
                 admin.enableServer, and see \"From 3.10\" in docs/moving.md.",
                admin.addr.port
            ));
        }
        self.notes.extend(servers.warnings().into_iter().map(|warning| format!("The Java option {warning}")));
        for (at, (_, option)) in servers.lost.iter().enumerate() {
            let mut holders = servers.lost.iter().enumerate().filter(|(_, (_, other))| other == option).peekable();
            if holders.peek().is_some_and(|(first, _)| *first == at) {
                let holders: String = holders.map(|(_, (who, _))| format!("\n    {who}")).collect();
                match option.matters() {
                    true => {
                        self.problems.push(format!("A move would lose the Java option {}{holders}", option.advice()))
                    }
                    false => self.notes.push(format!("The Java option {}", option.advice())),
                }
            }
        }
        if !servers.unseen.is_empty() {
            let ids: Vec<String> = servers.unseen.iter().map(ToString::to_string).collect();
            let servers = if ids.len() == 1 { "server" } else { "servers" };
            self.not_checked.push(format!(
                "The Java options of {servers} {}: no Apache process here, and no answer from an AdminServer. \
                 `ringkeeper check-config` shows them on the server's machine.",
                ids.join(", ")
            ));
        }
    }

    pub(super) fn add_observation(&mut self, seen: &Observation, apache_memory_bytes: Option<u64>) {
        let Traffic { transactions, with_digest, peak_per_second, .. } = seen.traffic;
        self.problems.extend(seen.stopped.iter().map(|reason| format!("The trial stopped early: {reason}")));
        if seen.leader_losses > 0 {
            self.notes.push("The observer lost its leader during the trial. The members' logs say why.".to_owned());
        }
        if seen.digest_mismatches > seen.lasting_mismatches {
            self.notes.push(
                "Some digests did not match, but later ones did, so the data was the same. Apache's leader sends such \
                 digests after a create with the container flag."
                    .to_owned(),
            );
        }
        if seen.lasting_mismatches > 0 {
            self.problems.push(
                "The observer's data differs from the leader's digests. Compare the members with the four-letter word \
                 hash. If they agree, repeat the trial while clients write. If the result is the same, this is a bug \
                 of ringkeeper: do not move, and report it."
                    .to_owned(),
            );
        } else if transactions == 0 {
            self.problems
                .push("No transaction arrived, so nothing was compared. Run the trial while clients write.".into());
        } else if with_digest == 0 {
            self.not_checked.push("Whether the data is the same: the leader sent no digests (digest.enabled).".into());
        }
        self.observed = Some(Observed {
            seconds: seen.duration.as_millis() as f64 / 1e3,
            transactions,
            digests_compared: with_digest,
            digest_mismatches: seen.digest_mismatches,
            peak_transactions_per_second: peak_per_second,
            lag_mean_ms: (seen.lag_ms.average() * 10.0).round() / 10.0,
            lag_max_ms: seen.lag_ms.max,
            znodes: seen.tree.as_ref().map(|tree| tree.node_count()),
            data_bytes: seen.tree.as_ref().map(|tree| tree.approximate_data_bytes()),
            memory_bytes: seen.resident_bytes,
            apache_memory_bytes,
            latency_command: seen.traffic.latency_command(),
        });
    }

    pub(super) fn add_data(&mut self, of_tree: &DataNeeds, traffic: &Traffic, moved: &Config) {
        self.problems.extend(of_tree.with(&traffic.needs).unmet_by(moved));
    }

    pub(super) fn to_json(&self) -> String {
        serde_json::to_string_pretty(self).expect("it has only strings and numbers")
    }

    pub(super) fn to_text(&self) -> String {
        let mut text = self.observed.as_ref().map_or_else(String::new, |observed| observed.to_text(&self.versions));
        let mut list = |title: &str, items: &[String]| {
            if !items.is_empty() {
                let items: String = items.iter().map(|item| format!("- {item}\n")).collect();
                let _ = write!(text, "\n{title}\n{items}");
            }
        };
        list("Notes:", &self.notes);
        list("Not checked:", &self.not_checked);
        list(&format!("Not ready, {}:", counted(self.problems.len(), "problem")), &self.problems);
        let _ = match &self.error {
            Some(error) => write!(text, "\nThe trial could not run: {error}"),
            None if self.ready => write!(
                text,
                "\nReady. Next, run `ringkeeper check-config {}` on each member.\nThen replace one follower: see \"An \
                 ensemble\" in docs/moving.md.",
                shell_word(&self.config)
            ),
            None => Ok(()),
        };
        printable(text.trim_end()).into_owned()
    }
}

impl Observed {
    fn to_text(&self, versions: &[String]) -> String {
        let Observed { seconds, transactions, digests_compared, digest_mismatches, lag_mean_ms, lag_max_ms, .. } = self;
        let digests = match (digests_compared, digest_mismatches) {
            (_, 1..) => format!("{digest_mismatches} did not match"),
            (0, _) => "none compared".to_owned(),
            _ => format!("all {digests_compared} matched"),
        };
        let apache = self.apache_memory_bytes.map_or_else(|| "does not run on this machine".to_owned(), human_bytes);
        let mut rows = vec![
            ("transactions", format!("{transactions} applied in {seconds:.0} s")),
            ("digests", digests),
            ("peak rate", format!("{} transactions/s", self.peak_transactions_per_second)),
            ("lag", format!("mean {lag_mean_ms} ms, peak {lag_max_ms} ms, by the leader's clock")),
            ("memory", format!("ringkeeper {}, Apache {apache}", human_bytes(self.memory_bytes))),
        ];
        if let Some((znodes, bytes)) = self.znodes.zip(self.data_bytes) {
            rows.insert(0, ("data", format!("{}, {}", counted(znodes, "znode"), human_bytes(bytes))));
        }
        if !versions.is_empty() {
            rows.insert(0, ("members", format!("version {}", versions.join(", "))));
        }
        let mut text: String = rows.iter().map(|(name, value)| format!("\n  {name:<14}{value}")).collect();
        let _ = match &self.latency_command {
            Some(LatencyCommand::BuiltIn(command)) => {
                write!(text, "\n\nA similar load, for a test ensemble:\n  {command}")
            }
            Some(LatencyCommand::Replay(command)) => write!(
                text,
                "\n\nNo built-in load is like these writes. Send those in a member's dataDir to a test ensemble, with \
                 --log if it has a dataLogDir:\n  {command}"
            ),
            None => Ok(()),
        };
        text + "\n"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_admin_server_that_apache_does_not_open_is_noted() {
        let is_noted = |versions: &[&str], line: &str| {
            let path = Path::new("zoo.cfg");
            let text = format!("dataDir=/d\nclientPort=1\n{line}");
            let mut report = Report::new(path);
            let mut servers = Servers::default();
            servers.versions.extend(versions.iter().map(ToString::to_string));
            report.add_servers(&servers, Some(&Config::parse(text.as_bytes(), path).unwrap().config));
            report.to_text().contains("would open the AdminServer")
        };
        assert!(is_noted(&["3.9.7", "3.10.0"], ""));
        assert!(is_noted(&["3.10.0"], "admin.serverPort=9090"));
        assert!(is_noted(&[], ""));
        assert!(!is_noted(&["3.9.7"], ""));
        assert!(!is_noted(&["3.10.0"], "admin.enableServer=true"));
        assert!(!is_noted(&["3.10.0"], "admin.enableServer=false"));
    }
}
