//! The two ports for clients. Each is set by its own keys, or in this server's `server.N` line.
//!
//! Source: `QuorumPeerConfig.setupClientPort`, `setupSecureClientPort`.

use std::net::IpAddr;

use ringkeeper_core::zab::quorum::{Host, HostPort, Member};

use super::ensemble::OwnLine;
use super::error::{ConfigError, InvalidValue};
use super::resolve::look_up;
use super::settings::Settings;
use super::{ClientAddr, Config};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PortKind {
    /// `clientPort`. With `client.portUnification`, it also accepts TLS.
    Plain,
    /// `secureClientPort`: TLS only.
    Secure,
}

impl PortKind {
    pub const ALL: [PortKind; 2] = [PortKind::Plain, PortKind::Secure];

    /// The address of this port in a member's line.
    pub fn in_line(self, member: &Member) -> Option<&HostPort> {
        match self {
            PortKind::Plain => member.client.as_ref(),
            PortKind::Secure => member.secure_client.as_ref(),
        }
    }

    /// The bind address of this port in a member's line. A port without one is stored as `0.0.0.0:port`, also by
    /// Apache, so that address counts as none.
    pub fn host_in_line(self, member: &Member) -> Option<&Host> {
        self.in_line(member).map(|address| &address.host).filter(|host| host.as_str() != "0.0.0.0")
    }

    /// The keys of the port and of its address.
    pub(super) fn keys(self) -> [&'static str; 2] {
        match self {
            PortKind::Plain => ["clientPort", "clientPortAddress"],
            PortKind::Secure => ["secureClientPort", "secureClientPortAddress"],
        }
    }

    /// The word before "port" or "address" in messages.
    pub fn word(self) -> &'static str {
        match self {
            PortKind::Plain => "client",
            PortKind::Secure => "secure client",
        }
    }
}

impl Config {
    /// The address of a port at the start.
    pub fn addr_of(&self, kind: PortKind) -> Option<ClientAddr> {
        match kind {
            PortKind::Plain => self.client_addr,
            PortKind::Secure => self.secure_client_addr(),
        }
    }

    /// The key that gives a bind address to a port in this member's line. Apache does not start with both.
    pub fn address_key_beside_line(&self) -> Option<&'static str> {
        let me = self.ensemble.as_ref()?.me();
        let has_both = |kind: &PortKind| {
            let is_bound = self.addr_of(*kind).is_some_and(|addr| addr.ip.is_some());
            is_bound && kind.in_line(me).is_some() && kind.host_in_line(me).is_none()
        };
        let [_, address_key] = PortKind::ALL.into_iter().find(has_both)?.keys();
        Some(address_key)
    }
}

/// Like Apache, prefers the server's own line. Java does not look up a name for an address.
pub(super) fn client_host(settings: &Settings, line: Option<&OwnLine>) -> String {
    let named = line.and_then(|line| PortKind::Plain.host_in_line(&line.member)).map(Host::as_str);
    let in_line = line.and_then(|line| line.member.client.as_ref()).map(|address| address.host.as_str());
    match named.or(settings.set_text("clientPortAddress")).or(in_line) {
        Some(host) if host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok() => String::new(),
        host => host.unwrap_or("0.0.0.0").to_owned(),
    }
}

/// The address of a port. If the line has it, its keys get the line's values. A line with only the port leaves the
/// bind address to the key.
///
/// Errors: an address without a port, an unknown host, or keys that contradict the line of an ensemble's member.
pub(super) fn read(
    settings: &mut Settings,
    kind: PortKind,
    line: Option<&OwnLine>,
    in_ensemble: bool,
) -> Result<Option<ClientAddr>, ConfigError> {
    let [port_key, address_key] = kind.keys();
    let host = settings.set_text(address_key).map(str::to_string);
    let own = addr_of_keys(settings, kind)?;
    let Some((address, OwnLine { key, place, member, .. })) =
        line.and_then(|line| Some((kind.in_line(&line.member)?, line)))
    else {
        return Ok(own);
    };
    if kind.host_in_line(member).is_none() && own.is_some_and(|own| own.port == address.port) {
        return Ok(own);
    }
    let wildcard = address.host.is_wildcard();
    let ip = if wildcard { None } else { Some(look_up(address.host.as_str(), place, key)?) };
    let of_line = ClientAddr { ip, port: address.port };
    // For Apache, an address for every interface equals any other address with the same port.
    if let Some(own) = own.filter(|own| own.port != of_line.port || own.ip.is_some_and(|ip| Some(ip) != of_line.ip)) {
        let host = host.as_deref().unwrap_or("0.0.0.0");
        let port = own.port;
        let word = kind.word();
        let invalid = InvalidValue {
            key: key.clone(),
            value: format!("…;{address}"),
            what: format!(
                "{word} address for this server in static config file is {host}:{port}, \
                 different from the {word} address of the server line"
            ),
            allowed: "one of the two, or both alike".to_string(),
            place: place.clone(),
        };
        if in_ensemble {
            return Err(invalid.into());
        }
        // A standalone server often has no file `myid`. Apache then ignores the line.
        settings.warnings.push(invalid.into_warning(&format!("clients connect to {host}:{port}")));
        return Ok(Some(own));
    }
    if own.is_none() {
        settings.derive(port_key, &of_line.port.to_string(), place);
    }
    if own.is_none_or(|own| own.ip.is_none()) && !wildcard {
        settings.derive(address_key, address.host.as_str(), place);
    }
    Ok(Some(of_line))
}

/// The address that the keys of a port give.
fn addr_of_keys(settings: &Settings, kind: PortKind) -> Result<Option<ClientAddr>, ConfigError> {
    let [port_key, address_key] = kind.keys();
    let host = settings.set_text(address_key);
    match settings.set_number(port_key) {
        Some(port) => {
            let ip = host.map(|host| look_up(host, &settings.place(address_key), address_key)).transpose()?;
            // 0.0.0.0 is every interface, as without the key.
            Ok(Some(ClientAddr { ip: ip.filter(|ip| !ip.is_unspecified()), port }))
        }
        None if host.is_none() => Ok(None),
        None => Err(ConfigError::Missing {
            place: settings.place(address_key),
            what: format!("{address_key} is set but {port_key} is not set"),
            allowed: format!("{port_key}=<port>"),
        }),
    }
}
