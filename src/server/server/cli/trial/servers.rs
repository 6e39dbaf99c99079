//! What the running members reveal: their versions, their Java options and their memory.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::net::{TcpStream, ToSocketAddrs as _};
use std::path::Path;
use std::time::Duration;

use ringkeeper_core::types::ServerId;
use ringkeeper_core::zab::quorum::{Member, PeerAddress, QuorumVerifier};
use ringkeeper_security::http::{Client, Request};
use serde_json::Value;

use super::super::status;
use crate::config::outline::ClientPort;
use crate::config::running::{APACHE_CLASSES, ApacheProcess, LostOption, SystemProperties, lost_options};
use crate::config::trial::Original;
use crate::config::{AdminServer, Config, Environment, Outline};

/// The oldest release that ringkeeper can join.
const VERSION_MIN: (u32, u32) = (3, 8);
/// A member that accepts no connection within this time counts as down.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Limits for the response of an AdminServer.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// The result of a survey.
#[derive(Default)]
pub(super) struct Servers {
    /// Of the members that answer `srvr`.
    pub(super) versions: BTreeSet<String>,
    /// The options that a move would lose, with a description of the server that has them.
    pub(super) lost: Vec<(String, LostOption)>,
    /// Members whose options are unknown.
    pub(super) unseen: Vec<ServerId>,
    /// The options that a member on this machine has beyond the trial's configuration.
    pub(super) options: Vec<LostOption>,
    local: Vec<ApacheProcess>,
    /// The members' client ports without TLS, as far as they are known.
    client_ports: BTreeMap<ServerId, ClientPort>,
}

impl Servers {
    /// Looks at the processes of this machine. Queries the other members at the client port and the AdminServer's port
    /// that `config` names.
    pub(super) fn survey(
        path: &Path,
        environment: &Environment,
        members: &QuorumVerifier,
        config: Option<&Config>,
    ) -> Servers {
        let is_member = |process: &ApacheProcess| {
            let theirs = Original::read(&process.config, environment).and_then(|original| original.members());
            process.uses(path) || theirs.is_ok_and(|theirs| theirs.is_some_and(|theirs| are_same(&theirs, members)))
        };
        let mut local: Vec<ApacheProcess> = ApacheProcess::all().into_iter().filter(is_member).collect();
        local.sort_by_key(|process| (!process.uses(path), process.pid));
        let mut servers = Servers::default();
        if let Some(process) = local.first() {
            servers.options = lost_options(&process.properties, path, environment);
        }
        let mut seen = BTreeSet::new();
        for process in &local {
            let id = process.my_id();
            seen.extend(id);
            let who = id.map_or_else(|| format!("process {}", process.pid), |id| format!("server {id}"));
            let who = format!("{who}, {}", process.config.display());
            let lost = lost_options(&process.properties, &process.config, environment);
            servers.lost.extend(lost.into_iter().map(|option| (who.clone(), option)));
            let port = Outline::read(&process.config).ok().and_then(|outline| outline.client_port().found);
            let port = port.filter(|port| !port.tls);
            servers.versions.extend(port.as_ref().and_then(version));
            servers.client_ports.extend(id.zip(port));
        }
        let others: Vec<&Member> = members.members().filter(|member| !seen.contains(&member.id)).collect();
        // In parallel, because a firewall may let each request wait.
        let replies: Vec<_> = std::thread::scope(|scope| {
            let threads: Vec<_> = others.iter().map(|member| scope.spawn(|| query_member(member, config))).collect();
            threads.into_iter().map(|thread| thread.join().unwrap_or_default()).collect()
        });
        for (member, (version, properties)) in others.iter().zip(replies) {
            servers.versions.extend(version);
            servers.client_ports.extend(client_port(member, config).map(|port| (member.id, port)));
            let Some(properties) = properties else {
                servers.unseen.push(member.id);
                continue;
            };
            // The lines of its zoo.cfg are among its properties.
            let who = format!("server {}, unless its own zoo.cfg has the line", member.id);
            let lost = lost_options(&properties, path, environment).into_iter().filter(LostOption::matters);
            servers.lost.extend(lost.map(|option| (who.clone(), option)));
        }
        Servers { local, ..servers }
    }

    /// Warnings about the local members' options that set no key.
    pub(super) fn warnings(&self) -> BTreeSet<&String> {
        self.local.iter().flat_map(|process| &process.warnings).collect()
    }

    /// Errors: a member is too old for ringkeeper to join it.
    pub(super) fn check_versions(&self) -> Result<(), String> {
        match self.versions.iter().find(|version| is_before(version, VERSION_MIN)) {
            Some(old) => Err(format!("a member runs Apache {old}. The trial and a rolling upgrade need 3.8 or later")),
            None => Ok(()),
        }
    }

    /// Also true if no member reports its version, as when all client ports use TLS.
    pub(super) fn may_have_defaults_of_3_10(&self) -> bool {
        self.versions.is_empty() || self.versions.iter().any(|version| !is_before(version, (3, 10)))
    }

    /// The memory of an Apache member on this machine.
    pub(super) fn resident_bytes(&self) -> Option<u64> {
        self.local.iter().find_map(ApacheProcess::resident_bytes)
    }

    /// The voters whose election ports do not accept a connection now, or whose client ports accept one and stay
    /// silent.
    pub(super) fn absent_voters(&self, members: &QuorumVerifier) -> Vec<ServerId> {
        let accepts = |address: &PeerAddress| {
            let found = (address.host.as_str().trim_matches(['[', ']']), address.election_port).to_socket_addrs();
            found.into_iter().flatten().any(|address| TcpStream::connect_timeout(&address, CONNECT_TIMEOUT).is_ok())
        };
        let hangs = |port| status::send_word(port, "srvr").is_err_and(|error| error.kind() == ErrorKind::WouldBlock);
        let is_absent = |member: &&Member| {
            !member.addresses.iter().any(accepts) || self.client_ports.get(&member.id).is_some_and(hangs)
        };
        members.members().filter(|member| member.votes()).filter(is_absent).map(|member| member.id).collect()
    }
}

/// False for a malformed version.
fn is_before(version: &str, release: (u32, u32)) -> bool {
    let mut numbers = version.split('.').map(str::parse::<u32>);
    matches!((numbers.next(), numbers.next()), (Some(Ok(major)), Some(Ok(minor))) if (major, minor) < release)
}

/// Whether two files describe one ensemble. A member's own file may name it by a wildcard address.
fn are_same(one: &QuorumVerifier, other: &QuorumVerifier) -> bool {
    let is_in_other = |member: &Member| {
        let theirs = other.member(member.id).and_then(|theirs| theirs.addresses.first());
        member.addresses.first().zip(theirs).is_some_and(|(a, b)| {
            a.election_port == b.election_port && (a.host == b.host || a.host.is_wildcard() || b.host.is_wildcard())
        })
    };
    one.members().filter(|member| member.votes()).all(is_in_other)
}

/// The version and the system properties of a member on another machine, as far as it reports them.
fn query_member(member: &Member, config: Option<&Config>) -> (Option<String>, Option<SystemProperties>) {
    let admin = host_of(member).zip(config.and_then(|config| config.admin_server.as_ref()));
    (client_port(member, config).as_ref().and_then(version), admin.and_then(|(host, admin)| properties(host, admin)))
}

fn host_of(member: &Member) -> Option<&str> {
    Some(member.addresses.first()?.host.as_str().trim_matches(['[', ']']))
}

fn client_port(member: &Member, config: Option<&Config>) -> Option<ClientPort> {
    let port = member.client.as_ref().map(|client| client.port).or(config.and_then(|it| Some(it.client_addr?.port)))?;
    Some(ClientPort { host: host_of(member)?.to_owned(), port, tls: false })
}

fn version(port: &ClientPort) -> Option<String> {
    let reply = status::send_word(port, "srvr").ok()?;
    let version = reply.strip_prefix("Zookeeper version: ")?;
    Some(version.chars().take_while(|c| c.is_ascii_digit() || *c == '.').collect())
}

/// The AdminServer's command `system_properties`, if an Apache server answers it.
fn properties(host: &str, admin: &AdminServer) -> Option<SystemProperties> {
    let client = Client {
        connect_timeout: CONNECT_TIMEOUT,
        idle_timeout: RESPONSE_TIMEOUT,
        body_bytes_max: RESPONSE_BYTES_MAX,
        tls: None,
    };
    let host = if host.contains(':') { format!("[{host}]") } else { host.to_owned() };
    let request = Request::get(format!("{}/system_properties", admin.command_url.trim_end_matches('/')));
    let response = client.send(&format!("{host}:{}", admin.addr.port), request.body(None).ok()?).ok()?;
    let all: BTreeMap<String, Value> = serde_json::from_slice(response.body()).ok()?;
    let mut properties: SystemProperties =
        all.into_iter().filter_map(|(name, value)| Some((name, value.as_str()?.to_owned()))).collect();
    remove_derived(&mut properties);
    let command = properties.get("sun.java.command")?;
    APACHE_CLASSES.iter().any(|class| command.starts_with(class)).then_some(properties)
}

/// Removes the properties that Apache sets by itself, for TLS. An operator could not get rid of them.
fn remove_derived(properties: &mut SystemProperties) {
    properties.remove("zookeeper.authProvider.x509");
    // Source: `X509Util.createTrustManager` of 3.8.
    let is_on = |key| properties.get(&format!("zookeeper.ssl.{key}")).is_some_and(|it| it.eq_ignore_ascii_case("true"));
    if ["crl", "ocsp", "quorum.crl", "quorum.ocsp"].into_iter().any(is_on) {
        properties.remove("com.sun.net.ssl.checkRevocation");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_property_that_apache_sets_for_crls_is_not_a_java_option() {
        let name = "com.sun.net.ssl.checkRevocation";
        for (crl, remains) in [("true", false), ("false", true)] {
            let pairs = [(name, "true"), ("zookeeper.ssl.quorum.crl", crl)];
            let mut properties = pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
            remove_derived(&mut properties);
            assert_eq!(properties.contains_key(name), remains);
        }
    }
}
