//! The connection string, `host:port,host:port/chroot`.

use std::fmt;
use std::io::ErrorKind;
use std::net::SocketAddr;

use ringkeeper_common::dns::addresses_of;

use super::path;

/// The port of a server without one in the string.
const PORT_DEFAULT: u16 = 2181;
/// A server that has too many connections from one address closes further ones without a byte.
pub const CONNECTION_LIMIT: &str = "this address may have reached maxClientCnxns";

/// A parsed connection string.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Address {
    /// Not empty, in the order of the string.
    pub servers: Vec<Server>,
    /// The prefix of all paths of the client. `None` for the root.
    pub chroot: Option<String>,
}

/// A server of a connection string, before its name is resolved.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Server {
    /// A name or an address. IPv6 without brackets.
    pub host: String,
    pub port: u16,
}

impl Address {
    /// Errors are texts for the user.
    pub fn parse(text: &str) -> Result<Address, String> {
        let (list, chroot) = match text.find('/') {
            Some(at) => (&text[..at], Some(&text[at..])),
            None => (text, None),
        };
        let chroot = chroot.filter(|chroot| *chroot != "/");
        if let Some(chroot) = chroot {
            path::validate(chroot)?;
        }
        let servers = list.split(',').map(str::trim).filter(|server| !server.is_empty()).map(Server::parse);
        let servers = servers.collect::<Result<Vec<_>, _>>()?;
        if servers.is_empty() {
            return Err("A HostProvider may not be empty!".to_owned());
        }
        Ok(Address { servers, chroot: chroot.map(str::to_owned) })
    }
}

impl Server {
    fn parse(text: &str) -> Result<Server, String> {
        let (host, port) = match text.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            Some((host, rest)) => (host, rest.strip_prefix(':').unwrap_or_default()),
            None => text.rsplit_once(':').unwrap_or((text, "")),
        };
        let port = match port {
            "" => PORT_DEFAULT,
            _ => port.parse().map_err(|_| format!("{port} is not a port from 0 to 65535"))?,
        };
        Ok(Server { host: host.to_owned(), port })
    }

    /// The addresses of the name, at least one, in the order in which they are tried: those of IPv4 first, because the
    /// server of `localhost` may have no other. Each may be another server, so each kind is shuffled.
    pub fn resolve(&self) -> std::io::Result<Vec<SocketAddr>> {
        let mut found = addresses_of(&self.host, self.port)?;
        shuffle(&mut found);
        found.sort_by_key(SocketAddr::is_ipv6);
        Ok(found)
    }
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

/// Whether such an error means that the server has closed the connection. It arrives as a reset if the server has not
/// read the request.
pub fn is_closed_by_server(kind: ErrorKind) -> bool {
    matches!(kind, ErrorKind::BrokenPipe | ErrorKind::ConnectionReset | ErrorKind::UnexpectedEof)
}

pub fn shuffle<T>(list: &mut [T]) {
    for last in (1..list.len()).rev() {
        list.swap(last, random_below(last + 1));
    }
}

/// A random number below `bound`, or 0 if `bound` is 0.
pub fn random_below(bound: usize) -> usize {
    use std::hash::{BuildHasher, Hasher};
    // The standard library's only source of random numbers: each `RandomState` has new keys.
    let chance = std::collections::hash_map::RandomState::new().build_hasher().finish();
    if bound == 0 { 0 } else { (chance % bound as u64) as usize }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn server(host: &str, port: u16) -> Server {
        Server { host: host.to_owned(), port }
    }

    #[test]
    fn connection_strings_are_parsed() {
        for (text, servers, chroot) in [
            ("localhost", vec![server("localhost", 2181)], None),
            ("a:1,b:2", vec![server("a", 1), server("b", 2)], None),
            ("a:1, b:2 ,", vec![server("a", 1), server("b", 2)], None),
            ("a:1/", vec![server("a", 1)], None),
            ("a:1,b/x/y", vec![server("a", 1), server("b", 2181)], Some("/x/y")),
            ("[::1]:5,[::2]", vec![server("::1", 5), server("::2", 2181)], None),
            ("a:", vec![server("a", 2181)], None),
        ] {
            let chroot = chroot.map(str::to_owned);
            assert_eq!(Address::parse(text), Ok(Address { servers, chroot }), "{text}");
        }
    }

    #[test]
    fn invalid_connection_strings_are_refused() {
        for text in ["", "/x", "a:port", "a:70000", "a/x/", "a/x//y"] {
            assert!(Address::parse(text).is_err(), "{text}");
        }
    }
}
