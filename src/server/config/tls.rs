//! `ssl.*` and related keys: TLS for clients.

use std::path::PathBuf;
use std::sync::Arc;

use ringkeeper_security::tls::context::{Password, Problem, ServerIdentity, Source, StoreFile};
use ringkeeper_security::tls::options::{self, ClientAuth, Selection};
use ringkeeper_security::tls::revocation::files::Location;
use ringkeeper_security::tls::revocation::{self, Revocation};
use ringkeeper_security::tls::trust::{Role, Trust};
use rustls::pki_types::UnixTime;
use rustls::{SupportedCipherSuite, SupportedProtocolVersion};

use super::error::{ConfigError, InvalidValue, KeyLocation};
use super::settings::Settings;
use super::{ClientAddr, Config};

#[derive(Clone, Debug)]
pub struct ClientTls {
    /// Accepts connections, and reloads changed stores.
    pub source: Arc<Source>,
    /// `ssl.crl`, `ssl.ocsp` and `ringkeeper.ssl.crlLocation`: certificates may be revoked.
    pub revocation: Option<Arc<Revocation>>,
    /// `secureClientPort` and `secureClientPortAddress`, or the same in the server's line.
    pub addr: Option<ClientAddr>,
    /// `client.portUnification`: the client port accepts TLS too.
    pub on_client_port: bool,
    /// `netty.server.outstandingHandshake.limit`: above this number of handshakes, new connections are closed; `None`
    /// (-1) is no limit.
    pub handshakes_max: Option<u32>,
    /// `netty.server.earlyDropSecureConnectionHandshakes`: close connections while the server serves no clients.
    pub drops_early: bool,
    /// `ssl.clientHostnameVerification`: a client's certificate must contain its address.
    pub checks_address: bool,
    /// `ssl.clientAuth=need`.
    pub needs_certificate: bool,
}

/// Versions of TLS, and cipher suites.
type Protocols = (Vec<&'static SupportedProtocolVersion>, Vec<SupportedCipherSuite>);

/// The class whose scheme is `x509`.
const PROVIDER: &str = "org.apache.zookeeper.server.auth.X509AuthenticationProvider";
const PORT: &str = "secureClientPort";
const UNIFICATION: &str = "client.portUnification";

/// TLS for clients; `None` if no port has it, or can get it by a reconfiguration. Reads the stores.
pub(super) fn resolve(
    settings: &mut Settings,
    addr: Option<ClientAddr>,
    in_ensemble: bool,
) -> Result<Option<ClientTls>, ConfigError> {
    let has_key_store = settings.set_text("ssl.keyStore.location").is_some();
    let on_client_port = settings.is_on(UNIFICATION) && (has_key_store || settings.has_netty());
    if settings.is_on(UNIFICATION) && !on_client_port {
        let what = format!("{UNIFICATION} = true has no effect: there is no ssl.keyStore.location");
        settings.mislead(settings.place(UNIFICATION), what);
    }
    if addr.is_none() && !on_client_port {
        if has_key_store && !settings.is_on(UNIFICATION) {
            let key = "ssl.keyStore.location";
            let what = format!("{key} has no effect: no port for clients uses TLS; set {PORT} or {UNIFICATION}=true");
            settings.mislead(settings.place(key), what);
        }
        // A reconfiguration may add the secure port. Until then, unusable stores must not prevent the start.
        let is_for_later = has_key_store && in_ensemble && settings.is_on("reconfigEnabled");
        return Ok(is_for_later.then(|| read(settings, None, false).ok()).flatten());
    }
    read(settings, addr, on_client_port).map(Some)
}

fn read(settings: &mut Settings, addr: Option<ClientAddr>, on_client_port: bool) -> Result<ClientTls, ConfigError> {
    let enabled_by = if addr.is_some() { PORT } else { UNIFICATION };
    let enabled_at = settings.place(enabled_by);
    let missing = |what: &str, allowed: &str| ConfigError::Missing {
        place: enabled_at.clone(),
        what: what.to_string(),
        allowed: allowed.to_string(),
    };
    check_provider(settings)?;
    let word = settings.text("ssl.clientAuth");
    let Some(mut client_auth) = ClientAuth::parse(word) else {
        return Err(invalid(settings, "ssl.clientAuth", "it is not known", "none, want, need"));
    };
    let key_store = store(settings, "ssl.keyStore").ok_or_else(|| {
        missing(
            &format!("{enabled_by} is set but ssl.keyStore.location is not set"),
            "ssl.keyStore.location=<file with key and certificate>",
        )
    })?;
    let trust_store = store(settings, "ssl.server.trustStore").or_else(|| store(settings, "ssl.trustStore"));
    let trust_key = trust_store.as_ref().map(|store| store.key);
    match (&trust_store, client_auth) {
        (None, ClientAuth::Need) => {
            return Err(missing(
                "ssl.clientAuth is need, but ssl.trustStore.location is not set: no client could connect",
                "ssl.trustStore.location=<file with the CA certificate>, or ssl.clientAuth=none",
            ));
        }
        (None, ClientAuth::Want) => {
            let what = "ssl.clientAuth = want has no effect: there is no ssl.trustStore.location";
            settings.mislead(settings.place("ssl.clientAuth"), what);
            client_auth = ClientAuth::None;
        }
        _ => {}
    }
    let (versions, suites) = protocols(settings, "ssl")?;
    let tls = ringkeeper_security::tls::context::Settings {
        key_store: Some(key_store),
        trust_store,
        client_auth,
        versions,
        suites,
    };
    let source = Source::new(tls).map_err(|problem| config_error(settings, problem))?;
    let revocation = revocation(settings, ["ssl.crl", "ssl.ocsp", "ringkeeper.ssl.crlLocation"], client_auth)?;
    if let Some((key, trust)) = trust_key.zip(source.trust()) {
        warn_of_trust_store(settings, key, &trust);
        // The certificates of clients are not known here, but often come from the same CA as that of the server.
        let identity = source.identity();
        if let Some(why) = own_certificate_error(&identity, &trust, revocation.as_deref(), Role::Server) {
            let file = identity.file.display();
            let what = format!("clients will be refused if their certificate is like that in {file}: {why}");
            settings.warn(settings.place("ssl.keyStore.location"), what);
        }
    }
    Ok(ClientTls {
        source: Arc::new(source),
        revocation,
        addr,
        on_client_port,
        handshakes_max: settings.limit("netty.server.outstandingHandshake.limit"),
        drops_early: settings.is_on("netty.server.earlyDropSecureConnectionHandshakes"),
        checks_address: settings.is_on("ssl.clientHostnameVerification"),
        needs_certificate: client_auth == ClientAuth::Need,
    })
}

/// Errors: `ssl.authProvider` names another provider than that for x509.
fn check_provider(settings: &Settings) -> Result<(), ConfigError> {
    let scheme = settings.text("ssl.authProvider");
    let providers = settings.latest("authProvider.*");
    let provider = providers.get(format!("authProvider.{scheme}").as_str());
    if !scheme.eq_ignore_ascii_case("x509") && provider.is_none_or(|provider| provider.value != PROVIDER) {
        let what = format!("No auth provider configured for the SSL authentication scheme '{scheme}'.");
        return Err(invalid(settings, "ssl.authProvider", &what, "x509"));
    }
    Ok(())
}

/// Matching versions and cipher suites, from the keys that begin with `prefix`.
pub(super) fn protocols(settings: &mut Settings, prefix: &str) -> Result<Protocols, ConfigError> {
    let [enabled, protocol, ciphers] =
        ["enabledProtocols", "protocol", "ciphersuites"].map(|name| format!("{prefix}.{name}"));
    let (key, list) = match settings.set_text(&enabled) {
        Some(list) => (&enabled, list),
        None => (&protocol, settings.set_text(&protocol).unwrap_or_default()),
    };
    let versions = options::versions(list);
    let list = list.to_string();
    let versions = picked(settings, key, versions, "TLSv1.2, TLSv1.3")?;
    if key == "ssl.protocol" && versions.len() == 1 {
        let what = format!(
            "{key}={list} refuses clients of other TLS versions, which Apache serves since 3.9.6. List the versions \
             that you allow in {enabled}"
        );
        settings.warn(settings.place(key), what);
    }
    let suites = options::cipher_suites(settings.set_text(&ciphers).unwrap_or_default());
    let suites = picked(settings, &ciphers, suites, "names such as TLS_AES_256_GCM_SHA384")?;
    if !options::has_usable_suite(&versions, &suites) {
        let what = format!("none of them is for {list}");
        return Err(invalid(settings, &ciphers, &what, "one for a version that is enabled"));
    }
    Ok((versions, suites))
}

/// How revoked certificates are found, from the keys for lists (CRL), for responders (OCSP), and for lists in files.
/// Reads those files.
pub(super) fn revocation(
    settings: &mut Settings,
    [uses_crl, uses_ocsp, location]: [&'static str; 3],
    client_auth: ClientAuth,
) -> Result<Option<Arc<Revocation>>, ConfigError> {
    let path = settings.set_text(location).map(PathBuf::from);
    let wanted = revocation::Settings {
        lists: path.map(|path| Location { key: location, path }),
        uses_crl: settings.is_on(uses_crl),
        uses_ocsp: settings.is_on(uses_ocsp),
    };
    let switches = [(uses_crl, wanted.uses_crl), (uses_ocsp, wanted.uses_ocsp), (location, wanted.lists.is_some())];
    let Some((enabled_by, _)) = switches.into_iter().find(|(_, is_on)| *is_on) else { return Ok(None) };
    if client_auth == ClientAuth::None {
        let what = format!("{enabled_by} has no effect on clients, because they are not asked for certificates");
        settings.mislead(settings.place(enabled_by), what);
    }
    let revocation = Revocation::new(wanted).map_err(|problem| config_error(settings, problem))?;
    for warning in revocation.warnings() {
        settings.mislead(settings.place(location), format!("{location}: {warning}"));
    }
    Ok(Some(Arc::new(revocation)))
}

/// Warns of the certificates in the truststore with the prefix `key` that have expired, or that Java treats
/// differently.
pub(super) fn warn_of_trust_store(settings: &mut Settings, key: &str, trust: &Trust) {
    for remark in trust.warnings(UnixTime::now()) {
        settings.warn(place_of(settings, key), format!("{key}.location: {remark}"));
    }
}

/// The line that names the store with the prefix `key`.
pub(super) fn place_of(settings: &Settings, key: &str) -> KeyLocation {
    settings.place(&format!("{key}.location"))
}

/// Why a server with this truststore would refuse this one's certificate in this role. An expiry is left to
/// [`Config::hazards`].
pub(super) fn own_certificate_error(
    identity: &ServerIdentity,
    trust: &Trust,
    revocation: Option<&Revocation>,
    role: Role,
) -> Option<String> {
    let ServerIdentity { certificate, chain, end, .. } = identity;
    let now = UnixTime::now();
    if *end <= now.as_secs() as i64 {
        return None;
    }
    trust.own_certificate_error(certificate, chain, now, role).or_else(|| {
        let revocation = revocation?;
        let path = trust.path(certificate, chain, now).ok()?;
        let address = path.iter().find_map(|link| revocation.unsupported_addresses(&link.certificate).pop())?;
        Some(format!("its revocation status is at {address:?}, but only http: and file: are supported"))
    })
}

pub(super) fn store(settings: &Settings, key: &'static str) -> Option<StoreFile> {
    let text = |name: &str| settings.set_text(&format!("{key}.{name}"));
    let path = PathBuf::from(text("location")?);
    let password = match text("passwordPath") {
        Some(path) => Password::File(path.into()),
        None => Password::Text(text("password").unwrap_or_default().to_string()),
    };
    Some(StoreFile { key, path, password })
}

fn picked<T>(
    settings: &mut Settings,
    key: &str,
    picked: Result<Selection<T>, String>,
    allowed: &str,
) -> Result<Vec<T>, ConfigError> {
    let Selection { used, ignored } =
        picked.map_err(|name| invalid(settings, key, &format!("{name} cannot be used"), allowed))?;
    if !ignored.is_empty() {
        settings.warn(settings.place(key), format!("{key}: ignored because they are not safe: {}", ignored.join(", ")));
    }
    Ok(used)
}

pub(super) fn invalid(settings: &Settings, key: &str, what: &str, allowed: &str) -> ConfigError {
    settings.get(key).expect("a default is valid").invalid(what, allowed)
}

pub(super) fn config_error(settings: &Settings, problem: Problem) -> ConfigError {
    let Problem { key, path, what, remedy } = problem;
    let place =
        settings.get(&key).map_or_else(|| KeyLocation::File(settings.path.clone()), |setting| setting.place.clone());
    InvalidValue { place, key, value: path.display().to_string(), what, allowed: remedy }.into()
}

impl Config {
    /// The address of the port that accepts only TLS.
    pub fn secure_client_addr(&self) -> Option<ClientAddr> {
        self.client_tls.as_ref()?.addr
    }
}
