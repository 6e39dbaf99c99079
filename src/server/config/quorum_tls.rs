//! `sslQuorum`, `portUnification` and `ssl.quorum.*`: TLS between the servers of an ensemble.
//!
//! Source: `QuorumX509Util`, `UnifiedServerSocket`.

use std::sync::Arc;
use std::time::Duration;

use ringkeeper_common::dns;
use ringkeeper_core::zab::member::Member;
use ringkeeper_security::tls::context::{self, PeerSource, ServerIdentity};
use ringkeeper_security::tls::options::ClientAuth;
use ringkeeper_security::tls::revocation::Revocation;
use ringkeeper_security::tls::trust::{self, Role};

use super::error::ConfigError;
use super::settings::Settings;
use super::tls;

#[derive(Clone, Debug)]
pub struct QuorumTls {
    /// Creates and accepts connections, and reloads changed stores.
    pub source: Arc<PeerSource>,
    /// `ssl.quorum.crl`, `ssl.quorum.ocsp` and `ringkeeper.ssl.quorum.crlLocation`: certificates may be revoked.
    pub revocation: Option<Arc<Revocation>>,
    /// `sslQuorum`: this server connects to others by TLS.
    pub connects: bool,
    /// `portUnification`: connections without TLS are accepted too.
    pub accepts_plain: bool,
    /// False with `ssl.quorum.clientAuth=none` or `want`. Otherwise, a connecting server must have a certificate.
    pub needs_certificates: bool,
    /// `ssl.quorum.handshakeDetectionTimeoutMillis`: longest silence of a connecting server.
    pub silence_max: Duration,
    /// `ssl.quorum.hostnameVerification`: the certificate of a server that this one connects to must contain its
    /// address or host name.
    pub checks_names: bool,
    /// Like `checks_names`, unless `ssl.quorum.clientHostnameVerification=false`: the same for a connecting server with
    /// a certificate. Its certificate may contain the host name of any server of the ensemble.
    pub checks_clients_names: bool,
}

const SECURED: &str = "sslQuorum";
const UNIFIED: &str = "portUnification";
const NAMES_KEY: &str = "ssl.quorum.hostnameVerification";
const DETECTION_TIMEOUT_KEY: &str = "ssl.quorum.handshakeDetectionTimeoutMillis";

/// `None` without TLS between servers. Reads the stores.
pub(super) fn read(settings: &mut Settings) -> Result<Option<QuorumTls>, ConfigError> {
    let connects = settings.is_on(SECURED);
    let unified = settings.is_on(UNIFIED);
    let enabled_by = match (connects, unified) {
        (true, _) => SECURED,
        (false, true) => UNIFIED,
        (false, false) => return Ok(None),
    };
    let store = |key: &'static str| {
        let setting = settings.get(enabled_by).expect("it is off by default");
        tls::store(settings, key).ok_or_else(|| {
            setting
                .invalid(format!("{key}.location is not set"), format!("{key}.location=<file>, or {enabled_by}=false"))
        })
    };
    let key_store = store("ssl.quorum.keyStore")?;
    let trust_store = store("ssl.quorum.trustStore")?;
    let Some(client_auth) = ClientAuth::parse(settings.text("ssl.quorum.clientAuth")) else {
        return Err(tls::invalid(settings, "ssl.quorum.clientAuth", "it is not known", "none, want, need"));
    };
    let (versions, suites) = tls::protocols(settings, "ssl.quorum")?;
    let of_incoming = tls::store(settings, "ssl.quorum.server.trustStore").unwrap_or_else(|| trust_store.clone());
    let for_outgoing = tls::store(settings, "ssl.quorum.client.keyStore").unwrap_or_else(|| key_store.clone());
    let incoming_key = of_incoming.key;
    let outgoing_key = trust_store.key;
    let accepting =
        context::Settings { key_store: Some(key_store), trust_store: Some(of_incoming), client_auth, versions, suites };
    let connecting =
        context::Settings { key_store: Some(for_outgoing), trust_store: Some(trust_store), ..accepting.clone() };
    let source = PeerSource::new(accepting, connecting).map_err(|problem| tls::config_error(settings, problem))?;
    let keys = ["ssl.quorum.crl", "ssl.quorum.ocsp", "ringkeeper.ssl.quorum.crlLocation"];
    let revocation = tls::revocation(settings, keys, client_auth)?;
    for (role, trust_key) in [(Role::Server, outgoing_key), (Role::Client, incoming_key)] {
        let Some(trust) = source.trust(role) else { continue };
        tls::warn_of_trust_store(settings, trust_key, &trust);
        let identity = source.identity(role);
        if let Some(why) = tls::own_certificate_error(&identity, &trust, revocation.as_deref(), role) {
            let what = format!("ringkeeper servers will refuse the certificate in {}: {why}", identity.file.display());
            settings.mislead(tls::place_of(settings, identity.key), what);
        }
    }
    let checks_names = settings.is_on(NAMES_KEY);
    Ok(Some(QuorumTls {
        source: Arc::new(source),
        revocation,
        connects,
        accepts_plain: unified,
        needs_certificates: client_auth == ClientAuth::Need,
        silence_max: Duration::from_millis(settings.limit(DETECTION_TIMEOUT_KEY).unwrap_or(5000)),
        checks_names,
        checks_clients_names: checks_names && settings.is_on("ssl.quorum.clientHostnameVerification"),
    }))
}

/// Warns if other servers will refuse this one's certificates because of their names. Earlier releases, and Apache up
/// to 3.9.5, do not compare names by default, so an operator must learn this before an upgrade. May wait for DNS.
pub(super) fn check_own_names(settings: &mut Settings, tls: &QuorumTls, me: &Member) {
    for (role, is_checked) in [(Role::Server, tls.checks_names), (Role::Client, tls.checks_clients_names)] {
        if is_checked && tls.source.trust(role).is_some() {
            check_names(settings, &tls.source.identity(role), me);
        }
    }
}

fn check_names(settings: &mut Settings, identity: &ServerIdentity, me: &Member) {
    let is_for = |host: &str| trust::is_for_server(&identity.certificate, host);
    let has_address_of = |host: &str| {
        dns::addresses_of(host, 0).is_ok_and(|addresses| addresses.iter().any(|at| is_for(&at.ip().to_string())))
    };
    let hosts = me.addresses.iter().filter(|address| !address.host.is_wildcard());
    let hosts: Vec<&str> = hosts.map(|address| address.host.as_str()).collect();
    if hosts.iter().any(|host| is_for(host)) {
        return;
    }
    let place = tls::place_of(settings, identity.key);
    let file = identity.file.display();
    let id = me.id.0;
    let remedy = format!("Use a certificate with that name, or set {NAMES_KEY}=false on all servers");
    match hosts.first() {
        Some(host) if hosts.iter().any(|host| has_address_of(host)) => settings.warn(
            place,
            format!(
                "the certificate in {file} has the address of {host}, but not its name. The other servers will refuse \
                 it if this one connects from another address. {remedy}"
            ),
        ),
        Some(host) => settings.mislead(
            place,
            format!("the other servers will refuse the certificate in {file}, because it is not for {host}. {remedy}"),
        ),
        None => settings.warn(
            place,
            format!(
                "server.{id} has no host name here. The other servers will refuse the certificate in {file} unless it \
                 is for the host in their line server.{id}. {remedy}"
            ),
        ),
    }
}
