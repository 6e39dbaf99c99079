//! The configurations of a trial, both derived from the zoo.cfg of a running ensemble, which is only read.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use ringkeeper_common::properties;
use ringkeeper_core::types::ServerId;
use ringkeeper_core::zab::quorum::QuorumVerifier;

use super::ensemble::{self, Membership};
use super::java_options::{JavaOption, JavaOptions};
use super::running::{Loss, LostOption};
use super::settings::Settings;
use super::{Config, ConfigError, Environment, KeyLocation, Loaded, Outline, resolve};

/// Beginnings of the keys that name the files, ports, members or cores of the running server. The observer has its own.
const OF_THE_SERVER: [&str; 25] = [
    "admin.",
    "audit.",
    "autopurge.",
    "client.portUnification",
    "clientPort",
    "dataDir",
    "dataLogDir",
    "datadir.",
    "db.autocreate",
    "digest.enabled",
    "dynamicConfigFile",
    "forceSync",
    "group",
    "metricsProvider.",
    "oraclePath",
    "peerType",
    "quorumListenOnAllIPs",
    "readonlymode.",
    "reconfigEnabled",
    "ringkeeper.",
    "secureClientPort",
    "server.",
    "snapshot.",
    "standaloneEnabled",
    "weight",
];
/// Beginnings of the keys that only an observer with clients needs.
const FOR_CLIENTS: [&str; 7] = [
    "DigestAuthenticationProvider.",
    "authProvider.",
    "enforce.auth.",
    "jute.maxbuffer",
    "sasl.",
    "security.auth_to_local",
    "sessionRequireClientSASLAuth",
];
/// The observer's own lines. Its data is disposable, so it does not compete for the disk with flushes. Without
/// `reconfigEnabled` and a version of the members, it never adopts or spreads another configuration.
const OWN_LINES: &str = "peerType=observer\nreconfigEnabled=false\nstandaloneEnabled=false\nadmin.enableServer=false\n\
    forceSync=no\nringkeeper.clientShards=1\nringkeeper.segmentBytes=16777216\n";
/// `jute.maxbuffer` of an observer without clients. It must accept whatever the leader has accepted.
const PACKET_BYTES_MAX: u32 = 128 << 20;

/// The zoo.cfg of a running server.
pub struct Original<'a> {
    path: &'a Path,
    environment: &'a Environment,
    text: Vec<u8>,
}

/// What makes the observer of a trial different from the members.
pub struct Observer<'a> {
    pub id: ServerId,
    /// Its data directory, with the file `myid`.
    pub dir: &'a Path,
    /// Two free ports on loopback. No member connects to them, because the observer has the highest id.
    pub ports: [u16; 2],
    pub clients: Option<SocketAddr>,
    /// It takes these over, because it may need them to log in.
    pub options: &'a [LostOption],
}

impl<'a> Original<'a> {
    pub fn read(path: &'a Path, environment: &'a Environment) -> Result<Original<'a>, ConfigError> {
        let text = properties::read(path).map_err(|cause| ConfigError::Unreadable { path: path.to_owned(), cause })?;
        Ok(Original { path, environment, text })
    }

    /// The members, or `None` for a standalone server. Reads only their lines, so other keys may be invalid.
    pub fn members(&self) -> Result<Option<QuorumVerifier>, ConfigError> {
        let starts = ["dynamicConfigFile", "group", "multiAddress.enabled", "server.", "standaloneEnabled", "weight"];
        let text = self.without(|key| !starts.iter().any(|start| key.starts_with(start)))?;
        let mut options = JavaOptions::find(self.path, self.environment)?.options;
        options.retain(|option| option.key == "multiAddress.enabled");
        Ok(match ensemble::read(&mut Settings::read(&text, self.path, options)?)? {
            Membership::Ensemble(lines) => Some(lines.verifier),
            Membership::Standalone(_) => None,
        })
    }

    /// The member's id in `dataDir`, if this user can read it.
    pub fn my_id(&self) -> Option<ServerId> {
        let dir = Outline::read(self.path).ok()?.data_dir()?;
        properties::first_line(&std::fs::read(dir.join("myid")).ok()?).parse().ok().map(ServerId)
    }

    /// The configuration that a member would have after a move, but with `dir` as its data directory.
    pub fn with_data_dir(&self, dir: &Path) -> Result<Loaded, ConfigError> {
        let mut text = self.without(|key| matches!(key, "dataDir" | "dataLogDir"))?;
        text.extend(data_dir_line(dir).bytes());
        resolve::resolve(&text, self.path, JavaOptions::find(self.path, self.environment)?)
    }

    /// The configuration of an observer that joins `members`.
    pub fn for_observer(&self, members: &QuorumVerifier, observer: &Observer<'_>) -> Result<Config, ConfigError> {
        let Observer { id, dir, ports: [quorum, election], clients, options } = observer;
        let is_dropped = |key: &str| {
            let begins = |starts: &[&str]| starts.iter().any(|start| key.starts_with(start));
            let is_for_client_tls = key.starts_with("ssl.") && !key.starts_with("ssl.quorum.");
            let is_replaced = begins(&OF_THE_SERVER) && !begins(&["ringkeeper.runtime", "ringkeeper.ssl.quorum."]);
            is_replaced || is_for_client_tls || clients.is_none() && begins(&FOR_CLIENTS)
        };
        let mut own = data_dir_line(dir) + OWN_LINES;
        let members = members.to_string();
        for line in members.lines().filter(|line| !line.starts_with("version=")) {
            own.extend([line, "\n"]);
        }
        let _ = writeln!(own, "server.{id}=127.0.0.1:{quorum}:{election}:observer");
        let _ = match clients {
            Some(address) => writeln!(own, "clientPort={}\nclientPortAddress={}", address.port(), address.ip()),
            None => writeln!(own, "jute.maxbuffer={PACKET_BYTES_MAX}"),
        };
        let text = [self.without(is_dropped)?, own.into_bytes()].concat();
        let mut java = JavaOptions::find(self.path, self.environment)?;
        for LostOption { name, key, value, .. } in options.iter().filter(|lost| lost.loss == Loss::NeedsLine) {
            let place = KeyLocation::Variable(format!("-D{name} of the running server"));
            java.options.push(JavaOption { place, key: key.clone(), value: value.clone() });
        }
        java.options.retain(|option| !is_dropped(&option.key));
        let config = resolve::resolve(&text, self.path, java)?.config;
        // A server writes beside its configuration file.
        Ok(Config { path: PathBuf::from(dir).join("zoo.cfg"), ..config })
    }

    /// The text without some keys, ready for more lines. Each other line keeps its number, for messages.
    fn without(&self, is_dropped: impl Fn(&str) -> bool) -> Result<Vec<u8>, ConfigError> {
        let lines = properties::lines(&self.text).map_err(|error| ConfigError::Syntax {
            place: KeyLocation::Line(self.path.to_owned(), error.line),
            what: error.what.to_owned(),
        })?;
        let mut text = self.text.clone();
        for line in lines.into_iter().filter(|line| is_dropped(&line.key)) {
            for byte in text[line.span].iter_mut().filter(|byte| !b"\r\n".contains(byte)) {
                *byte = b' ';
            }
        }
        // The last line may lack its end, or end with a backslash.
        text.extend(b"\n\n");
        Ok(text)
    }
}

fn data_dir_line(dir: &Path) -> String {
    format!("dataDir={}\n", properties::escape(&dir.to_string_lossy()))
}

#[cfg(test)]
mod tests {
    use ringkeeper_testkit::TempDir;

    use super::*;
    use crate::config::PeerType;

    #[test]
    fn a_misread_security_switch_is_named_and_the_trial_still_runs() {
        let scratch = TempDir::new();
        let members = "server.1=a:1:2\nserver.2=b:1:2\nserver.3=c:1:2\ninitLimit=5\nsyncLimit=2\n";
        let path = scratch.write("zoo.cfg", &format!("admin.enableServer=no\n{members}"));
        let environment = Environment::new(&[], scratch.path(), Path::new("/p"));
        let original = Original::read(&path, &environment).unwrap();
        scratch.write("myid", "100");
        let error = original.with_data_dir(scratch.path()).err().unwrap().to_string();
        assert!(error.contains("zoo.cfg:1: ") && error.contains("Write admin.enableServer=false"), "{error}");
        let observer = Observer { id: ServerId(100), dir: scratch.path(), ports: [3, 4], clients: None, options: &[] };
        original.for_observer(&original.members().unwrap().unwrap(), &observer).unwrap();
    }

    #[test]
    fn the_observer_shares_no_file_and_no_port_with_the_member() {
        let scratch = TempDir::new();
        let dynamic =
            scratch.write("zoo.cfg.dynamic.100000007", "server.1=a:1:2;2181\nserver.2=b:1:2\nserver.3=c:1:2\n");
        let text = format!(
            "\u{feff}dataDir=/member\r\ndataLogDir=/member/\\\r\n  log\r\ninitLimit=7\r\nsyncLimit=5\r\nreconfigEnabled=true\r\n\
             dynamicConfigFile={}\r\nsecureClientPort=2281\r\nssl.keyStore.location=/none\r\nauthProvider.1=com.own.Auth\r\n\
             metricsProvider.className=org.apache.zookeeper.metrics.prometheus.PrometheusMetricsProvider\r\naudit.enable=true",
            dynamic.display()
        );
        let path = scratch.write("zoo.cfg", &text);
        let myid = scratch.write("tri\\al ü/myid", "100");
        let dir = myid.parent().unwrap();
        let flags = [("JVMFLAGS", "-Dzookeeper.admin.serverPort=9 -Dzookeeper.audit.enable=true")];
        let environment = Environment::new(&flags, scratch.path(), Path::new("/p"));
        let original = Original::read(&path, &environment).unwrap();
        let members = original.members().unwrap().unwrap();
        let observer = Observer { id: ServerId(100), dir, ports: [3, 4], clients: None, options: &[] };
        let config = original.for_observer(&members, &observer).unwrap();
        assert_eq!((&*config.data_dir, &*config.data_log_dir, config.path.parent()), (dir, dir, Some(dir)));
        assert!(config.client_addr.is_none() && config.client_tls.is_none() && config.admin_server.is_none());
        assert!(config.metrics_port.is_none() && config.audit_file.is_none() && !config.reconfig_enabled);
        let ensemble = config.ensemble.unwrap();
        assert_eq!((ensemble.peer_type(), ensemble.init_limit), (PeerType::Observer, 7));
        assert_eq!((ensemble.view.current().version(), ensemble.view.voters().len()), (0, 3));
    }
}
