//! Finds the addresses of AdminServers.
//!
//! Members name each other's AdminServers by the hosts in their `server.N` lines. With `admin.serverAddress=127.0.0.1`,
//! nothing listens there. So if that host is this machine and refuses the connection, its loopback address is used.

use std::error::Error;
use std::fmt;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, ToSocketAddrs as _, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use ringkeeper_common::status::{Member, Status};
use ringkeeper_tools::address::is_closed_by_server;
use ringkeeper_tools::admin_server::{Connector, Reply};
use rustls::ClientConfig;

use crate::client::{self, address::Server};
use crate::parallel::in_parallel;

/// The AdminServer's port, unless `admin.serverPort` says otherwise.
const PORT: i64 = 8080;
/// How long a server may be silent after a four-letter word.
const WORD_TIMEOUT: Duration = Duration::from_secs(3);
/// Time limit for a connection that only tests whether a port is open.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// An AdminServer.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Endpoint {
    url: String,
    /// The loopback address to connect to. For HTTPS, `url` keeps the host that the certificate names.
    via: Option<SocketAddr>,
}

/// The AdminServers of these servers and of the other members. If no server names any, the error says which servers
/// have closed the connection, and why they may have done so.
pub fn named(servers: &[Server], tls: Option<&Arc<ClientConfig>>) -> Result<Vec<Endpoint>, Vec<String>> {
    let mut named = Vec::new();
    let mut refusals = Vec::new();
    for (server, response) in servers.iter().zip(in_parallel(servers, |server| named_by(server, tls))) {
        match response {
            Ok(endpoints) => named.extend(endpoints),
            Err(error) if is_closed_by_server(error.kind()) => refusals.push(format!("{server}: {error}")),
            Err(_) => {}
        }
    }
    if named.is_empty() { Err(refusals) } else { Ok(distinct(named.concat())) }
}

/// AdminServers at the usual port. Several servers may be on one machine, where only one can have this port.
pub fn guessed(servers: &[Server]) -> Vec<Endpoint> {
    distinct(in_parallel(servers, |server| Endpoint::of_member(&url(server, PORT, false))))
}

impl Endpoint {
    /// Exactly this address.
    pub fn new(url: &str) -> Endpoint {
        Endpoint { url: url.to_owned(), via: None }
    }

    /// The address that a member has named, or the same port on loopback.
    pub fn of_member(url: &str) -> Endpoint {
        let named = Endpoint::new(url);
        if named.is_on_this_machine() { named.or_loopback() } else { named }
    }

    pub fn get(&self, connector: &Connector, command: &str) -> Result<Reply, Box<dyn Error>> {
        connector.get_via(self.via, &self.url, command)
    }

    pub fn is_on_this_machine(&self) -> bool {
        // Only an address of this machine can be bound.
        self.addresses().iter().any(|address| UdpSocket::bind((address.ip(), 0)).is_ok())
    }

    /// Whether the AdminServer listens on loopback, and not at the address by which members know it.
    pub fn is_fallback(&self) -> bool {
        self.via.is_some()
    }

    fn or_loopback(self) -> Endpoint {
        let probe = |address: &SocketAddr| TcpStream::connect_timeout(address, PROBE_TIMEOUT);
        let addresses = self.addresses();
        let Some(port) = addresses.first().map(SocketAddr::port) else { return self };
        if addresses.iter().any(|address| probe(address).is_ok()) {
            return self;
        }
        let loopback = [IpAddr::from(Ipv4Addr::LOCALHOST), Ipv6Addr::LOCALHOST.into()];
        match loopback.map(|ip| SocketAddr::new(ip, port)).into_iter().find(|address| probe(address).is_ok()) {
            Some(address) if self.url.starts_with("https://") => Endpoint { via: Some(address), ..self },
            Some(address) => Endpoint { url: format!("http://{address}"), via: Some(address) },
            None => self,
        }
    }

    fn addresses(&self) -> Vec<SocketAddr> {
        let rest = self.url.split_once("://").map_or(&*self.url, |(_, rest)| rest);
        rest.split('/').next().unwrap_or_default().to_socket_addrs().map(Iterator::collect).unwrap_or_default()
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.url)
    }
}

fn distinct(mut endpoints: Vec<Endpoint>) -> Vec<Endpoint> {
    endpoints.sort();
    endpoints.dedup_by(|a, b| a.url == b.url);
    endpoints
}

fn url(server: &Server, port: i64, is_secured: bool) -> String {
    let scheme = if is_secured { "https" } else { "http" };
    let host = &server.host;
    if host.contains(':') { format!("{scheme}://[{host}]:{port}") } else { format!("{scheme}://{host}:{port}") }
}

/// `None` if the server replies, and names none.
fn named_by(server: &Server, tls: Option<&Arc<ClientConfig>>) -> io::Result<Option<Vec<Endpoint>>> {
    let send_word = |word| client::send_word(server, tls, word, WORD_TIMEOUT);
    let own =
        |port, is_secured| Vec::from_iter((port > 0).then(|| Endpoint::of_member(&url(server, port, is_secured))));
    let Some(status) = Status::parse(&send_word("memb")?) else {
        let mntr = String::from_utf8_lossy(&send_word("mntr")?).into_owned();
        let metric = |name: &str| mntr.lines().find_map(|line| line.strip_prefix(name)?.trim().parse::<i64>().ok());
        let is_secured = metric("zk_ringkeeper_admin_tls\t") == Some(1);
        return Ok(metric("zk_ringkeeper_admin_port\t").map(|port| own(port, is_secured)));
    };
    // Behind NAT, the host in a member's own line is not an address of its machine.
    let is_here = Endpoint::new(&url(server, PORT, false)).is_on_this_machine();
    let endpoint = |member: &Member| {
        let url = member.admin_url.as_ref()?;
        let is_queried_here = is_here && member.is_this;
        Some(if is_queried_here { Endpoint::new(url).or_loopback() } else { Endpoint::of_member(url) })
    };
    let members = status.ensemble().map_or(&[][..], |view| &view.members);
    let endpoints: Vec<Endpoint> = in_parallel(members, endpoint).into_iter().flatten().collect();
    if !endpoints.is_empty() {
        return Ok(Some(endpoints));
    }
    Ok(Some(status.admin().map_or_else(Vec::new, |admin| own(admin.port.into(), admin.secured))))
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn loopback_replaces_only_a_closed_port_of_this_machine() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let url = |scheme: &str| format!("{scheme}://127.0.0.2:{}", address.port());
        assert_eq!(Endpoint::of_member(&url("http")).url, format!("http://{address}"));
        assert_eq!(Endpoint::of_member(&url("https")), Endpoint { url: url("https"), via: Some(address) });
        let _own = TcpListener::bind(("127.0.0.2", address.port())).unwrap();
        assert_eq!(Endpoint::of_member(&url("http")), Endpoint::new(&url("http")));
    }
}
