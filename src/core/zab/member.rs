//! A server of the ensemble, as its `server.N` line describes it.
//!
//! ```text
//! server.<id>=<address>[|<address>...][;[<client>][;<secure client>]]
//! address = <host>:<quorum port>:<election port>[:participant|:observer]
//! client = [<host>:]<port>
//! ```
//!
//! zoo.cfg, the dynamic file, the znode `/zookeeper/config`, notifications and proposals all use this text. Source:
//! `QuorumPeer.QuorumServer`.

use std::fmt;
use std::net::IpAddr;

use crate::types::{ServerId, java_address};

/// Apache's error for an invalid server line. It follows the line itself.
const WRONG_FORM: &str = " does not have the form server_config or server_config;client_config where server_config \
    is the pipe separated list of host:port:port or host:port:port:type and client_config is \
    host:clientPort;host:secureClientPort or clientPort or host:clientPort or ';secureClientPort' or \
    ';host:secureClientPort'";

/// A valid line, which is easier to read than Apache's description.
const EXAMPLE: &str = "for example zk1:2888:3888";

/// An error in a line of an ensemble's configuration, in Apache's words where Apache has the same error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuorumError {
    /// The key of the line: `server.1`.
    pub key: String,
    pub what: String,
    /// The accepted values. Empty if `what` already names them.
    pub allowed: &'static str,
}

impl QuorumError {
    pub(super) fn new(key: &str, what: impl Into<String>, allowed: &'static str) -> QuorumError {
        QuorumError { key: key.to_owned(), what: what.into(), allowed }
    }
}

impl fmt::Display for QuorumError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.key, self.what)?;
        match self.allowed {
            "" => Ok(()),
            allowed => write!(f, "; allowed: {allowed}"),
        }
    }
}

impl std::error::Error for QuorumError {}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerType {
    Participant,
    /// Follows the leader without a vote.
    Observer,
}

impl PeerType {
    /// Reads `participant` or `observer`, in any case.
    pub fn from_word(word: &str) -> Option<PeerType> {
        match word.trim().to_ascii_lowercase().as_str() {
            "participant" => Some(PeerType::Participant),
            "observer" => Some(PeerType::Observer),
            _ => None,
        }
    }

    /// The word for the configuration.
    pub fn word(self) -> &'static str {
        match self {
            PeerType::Participant => "participant",
            PeerType::Observer => "observer",
        }
    }
}

/// A host name or an address. Addresses are printed as Java does: IPv6 in eight groups with all zeros, IPv4 in four
/// parts.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Host(String);

impl Host {
    /// `text` is a name or an address without brackets.
    pub fn new(text: &str) -> Host {
        Host(text.parse().map_or_else(|_| text.to_owned(), java_address))
    }

    /// The form for a resolver: without brackets.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether it means all interfaces. Other servers cannot connect to such an address.
    pub fn is_wildcard(&self) -> bool {
        self.0.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified())
    }
}

/// In brackets if it contains colons.
impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.contains(':') { write!(f, "[{}]", self.0) } else { f.write_str(&self.0) }
    }
}

/// Whether the text can be a host. Only printable ASCII is allowed: files with the configuration are Latin-1 with
/// Java's escapes, so other characters would read back differently.
fn is_host(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'\\')
}

/// A host with a TCP port.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostPort {
    pub host: Host,
    pub port: u16,
}

impl HostPort {
    /// Reads `host:port`, with an IPv6 address in brackets.
    pub fn parse(text: &str) -> Option<HostPort> {
        match split_address(text)?.as_slice() {
            [host, port] if is_host(host) => Some(HostPort { host: Host::new(host), port: port.parse().ok()? }),
            _ => None,
        }
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

/// The address of a server for the other servers.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PeerAddress {
    pub host: Host,
    /// The port for learners while the server leads.
    pub quorum_port: u16,
    /// The port for votes.
    pub election_port: u16,
}

impl PeerAddress {
    /// The address for learners.
    pub fn quorum(&self) -> HostPort {
        HostPort { host: self.host.clone(), port: self.quorum_port }
    }

    /// The address for votes.
    pub fn election(&self) -> HostPort {
        HostPort { host: self.host.clone(), port: self.election_port }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    pub id: ServerId,
    /// Not empty, without duplicates, sorted by host. More than one needs `multiAddress.enabled`.
    pub addresses: Vec<PeerAddress>,
    pub peer_type: PeerType,
    /// The address for clients, if the line has one. The host is `0.0.0.0` if the line has only a port.
    pub client: Option<HostPort>,
    /// The same for clients with TLS. Apache reads it since 3.10.
    pub secure_client: Option<HostPort>,
}

impl Member {
    /// Reads the line `key=value`, as in `server.1=host:2888:3888;2181`.
    pub fn parse(key: &str, value: &str) -> Result<Member, QuorumError> {
        let id = ServerId(number(key, key.strip_prefix("server.").unwrap_or_default())?);
        if id.0 < 0 {
            return Err(QuorumError::new(key, format!("{id} is not a valid server id"), "a whole number from 0"));
        }
        let wrong_form = || QuorumError::new(key, format!("{value}{WRONG_FORM}"), EXAMPLE);
        let mut parts = value.split(';');
        let addresses = parts.next().unwrap_or_default();
        let mut next_client = || {
            let Some(text) = parts.next().filter(|text| !text.is_empty()) else { return Ok(None) };
            match split_address(text).ok_or_else(wrong_form)?.as_slice() {
                [at] => Ok(Some(HostPort { host: Host::new("0.0.0.0"), port: port(key, at)? })),
                [host, at] if is_host(host) => Ok(Some(HostPort { host: Host::new(host), port: port(key, at)? })),
                _ => Err(wrong_form()),
            }
        };
        let client = next_client()?;
        let secure_client = next_client()?;
        if parts.any(|text| !text.is_empty()) {
            return Err(wrong_form());
        }
        let mut member = Member { id, addresses: Vec::new(), peer_type: PeerType::Participant, client, secure_client };
        let mut role = None;
        for text in addresses.split('|') {
            let parts = split_address(text).ok_or_else(wrong_form)?;
            let (host, quorum, election, word) = match parts.as_slice() {
                [host, quorum, election] => (host, quorum, election, None),
                [host, quorum, election, word] => (host, quorum, election, Some(*word)),
                _ => return Err(wrong_form()),
            };
            if !is_host(host) {
                return Err(wrong_form());
            }
            let quorum_port = peer_port(key, host, quorum)?;
            let election_port = peer_port(key, host, election)?;
            if quorum_port == election_port {
                let what = format!(
                    "Client and election port must be different! Please update the configuration file on server.{id}"
                );
                return Err(QuorumError::new(key, what, ""));
            }
            if let Some(word) = word {
                let unknown =
                    || QuorumError::new(key, format!("Unrecognised peertype: {word}"), "participant, observer");
                let this = PeerType::from_word(word).ok_or_else(unknown)?;
                if role.replace(this).is_some_and(|other| other != this) {
                    let what = "Multiple addresses should have similar roles: participant vs observer";
                    return Err(QuorumError::new(key, what, ""));
                }
            }
            member.addresses.push(PeerAddress { host: Host::new(host), quorum_port, election_port });
        }
        member.peer_type = role.unwrap_or(PeerType::Participant);
        member.addresses.sort();
        member.addresses.dedup();
        Ok(member)
    }

    pub fn votes(&self) -> bool {
        self.peer_type == PeerType::Participant
    }
}

/// The value of the `server.N` line, as Apache prints it.
impl fmt::Display for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, PeerAddress { host, quorum_port, election_port }) in self.addresses.iter().enumerate() {
            let separator = if at == 0 { "" } else { "|" };
            write!(f, "{separator}{host}:{quorum_port}:{election_port}")?;
        }
        write!(f, ":{}", self.peer_type.word())?;
        match (&self.client, &self.secure_client) {
            (Some(client), Some(secure)) => write!(f, ";{client};{secure}"),
            (Some(client), None) => write!(f, ";{client}"),
            (None, Some(secure)) => write!(f, ";;{secure}"),
            (None, None) => Ok(()),
        }
    }
}

/// Splits at colons, except inside brackets.
fn split_address(text: &str) -> Option<Vec<&str>> {
    let Some(rest) = text.strip_prefix('[') else {
        return Some(text.split(':').collect());
    };
    let (host, rest) = rest.split_once(']')?;
    let mut parts = vec![host];
    parts.extend(rest.strip_prefix(':')?.split(':'));
    Some(parts)
}

/// Reads a number as Java does. The error has Java's words.
pub(super) fn number(key: &str, text: &str) -> Result<i64, QuorumError> {
    text.parse().map_err(|_| QuorumError::new(key, format!("For input string: {text:?}"), "a whole number"))
}

fn peer_port(key: &str, host: &str, text: &str) -> Result<u16, QuorumError> {
    if text.parse::<i64>().is_err() {
        return Err(QuorumError::new(key, format!("Address unresolved: {host}:{text}"), ""));
    }
    port(key, text)
}

fn port(key: &str, text: &str) -> Result<u16, QuorumError> {
    let number = number(key, text)?;
    u16::try_from(number).map_err(|_| QuorumError::new(key, format!("port out of range:{number}"), "0 to 65535"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks how a line of server 1 is printed, or its error.
    #[track_caller]
    fn check(value: &str, expected: &str) {
        let found = match Member::parse("server.1", value) {
            Ok(member) => {
                let text = member.to_string();
                assert_eq!(
                    Member::parse("server.1", &text).as_ref(),
                    Ok(&member),
                    "the printed line reads back the same"
                );
                text
            }
            Err(error) => error.to_string().replace(&format!("{WRONG_FORM}; allowed: {EXAMPLE}"), " WRONG FORM"),
        };
        assert_eq!(found, expected, "{value}");
    }

    #[test]
    fn lines_print_as_apache_prints_them() {
        check("127.0.0.1:2888:3888", "127.0.0.1:2888:3888:participant");
        check("zk1.example.com:2888:3888:OBSERVER", "zk1.example.com:2888:3888:observer");
        check("h:1:2;2181", "h:1:2:participant;0.0.0.0:2181");
        check("h:1:2: participant;c:2181", "h:1:2:participant;c:2181");
        check("h:1:2;", "h:1:2:participant");
        check("h:1:2;;2281", "h:1:2:participant;;0.0.0.0:2281");
        check("h:1:2;2181;[::1]:2281", "h:1:2:participant;0.0.0.0:2181;[0:0:0:0:0:0:0:1]:2281");
        check("h:1:2;2181;", "h:1:2:participant;0.0.0.0:2181");
        check("[::1]:1:2;[fe80::a]:3", "[0:0:0:0:0:0:0:1]:1:2:participant;[fe80:0:0:0:0:0:0:a]:3");
        check("[::ffff:10.0.0.1]:1:2", "10.0.0.1:1:2:participant");
        check("b:1:2|a:1:2:observer|b:1:2", "a:1:2|b:1:2:observer");
    }

    #[test]
    fn invalid_lines_are_refused() {
        check("h:1", "server.1: h:1 WRONG FORM");
        check(":1:2", "server.1: :1:2 WRONG FORM");
        check("[::1:1:2", "server.1: [::1:1:2 WRONG FORM");
        check("h:1:2;a:b:3", "server.1: h:1:2;a:b:3 WRONG FORM");
        check("h:1:2;;;2281", "server.1: h:1:2;;;2281 WRONG FORM");
        check("h:1:2|", "server.1: h:1:2| WRONG FORM");
        check("h:x:2", "server.1: Address unresolved: h:x");
        check("h:1:65536", "server.1: port out of range:65536; allowed: 0 to 65535");
        check("h:1:2;x", "server.1: For input string: \"x\"; allowed: a whole number");
        check("h:1:2:foo", "server.1: Unrecognised peertype: foo; allowed: participant, observer");
        check(
            "h:1:2:observer|i:1:2:participant",
            "server.1: Multiple addresses should have similar roles: participant vs observer",
        );
        check(
            "h:2888:2888",
            "server.1: Client and election port must be different! Please update the configuration file on server.1",
        );
        let id = |key: &str| Member::parse(key, "h:1:2").unwrap_err().to_string();
        assert_eq!(id("server.a"), "server.a: For input string: \"a\"; allowed: a whole number");
        assert_eq!(id("server.-1"), "server.-1: -1 is not a valid server id; allowed: a whole number from 0");
    }

    #[test]
    fn a_wildcard_address_is_recognised() {
        for (host, wildcard) in [("0.0.0.0", true), ("::", true), ("127.0.0.1", false), ("zk1", false)] {
            assert_eq!(Host::new(host).is_wildcard(), wildcard, "{host}");
        }
        let parsed = |text: &str| HostPort::parse(text).map(|address| address.to_string());
        assert_eq!(parsed("[::1]:3888").as_deref(), Some("[0:0:0:0:0:0:0:1]:3888"));
        assert_eq!(parsed("h:3888").as_deref(), Some("h:3888"));
        assert_eq!((parsed("h"), parsed(":1"), parsed("h:99999"), parsed("h:1:2")), (None, None, None, None));
    }

    /// Such a configuration would read back differently from the file.
    #[test]
    fn hosts_with_unprintable_characters_are_refused() {
        for host in ["\u{e9}", "h\n", "h h", "h\\", "\u{3}"] {
            assert_eq!(HostPort::parse(&format!("{host}:1")), None, "{host:?}");
            for line in [format!("{host}:1:2"), format!("h:1:2;{host}:3")] {
                assert!(Member::parse("server.1", &line).is_err(), "{line:?}");
            }
        }
    }
}
