//! Resolves host names.

use std::io;
use std::net::{Ipv6Addr, SocketAddr, ToSocketAddrs as _};

/// The addresses of a host, at least one. Like Java, prefers IPv4: other machines may know no other address.
pub fn addresses_of(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    // Java prints and accepts a zone with any IPv6 address. The resolver takes its name only with a link-local one.
    let has_no_zones = |ip: &str| ip.parse::<Ipv6Addr>().is_ok_and(|ip| !ip.is_unicast_link_local());
    let host = host.split_once('%').filter(|(ip, _)| has_no_zones(ip)).map_or(host, |(ip, _)| ip);
    let mut found: Vec<SocketAddr> = (host, port).to_socket_addrs()?.collect();
    if found.is_empty() {
        return Err(io::Error::new(io::ErrorKind::NotFound, "the name has no address"));
    }
    found.sort_by_key(SocketAddr::is_ipv6);
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_may_have_a_zone_as_java_prints_it() {
        assert_eq!(addresses_of("0:0:0:0:0:0:0:1%lo", 1).unwrap(), [SocketAddr::from((Ipv6Addr::LOCALHOST, 1))]);
    }
}
