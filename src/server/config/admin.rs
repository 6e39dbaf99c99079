//! `admin.*`: the AdminServer, its keystore and truststore for HTTPS, and the rate limits of `snapshot` and `restore`.
//!
//! Source: `JettyAdminServer`, `Commands.SnapshotCommand`, `Commands.RestoreCommand`.

use std::sync::Arc;
use std::time::Duration;

use ringkeeper_security::tls::context::{self, Source};
use ringkeeper_security::tls::options::{self, ClientAuth};

use super::ClientAddr;
use super::client_auth;
use super::error::{ConfigError, Warning};
use super::resolve::{http_addr, millis};
use super::settings::Settings;
use super::tls;

/// `admin.*`.
#[derive(Clone, Debug)]
pub struct AdminServer {
    /// `admin.serverAddress` and `admin.serverPort`.
    pub addr: ClientAddr,
    /// `admin.commandURL`, such as `/commands`.
    pub command_url: String,
    /// `admin.idleTimeout`: a connection without requests is closed after this time.
    pub idle_timeout: Duration,
    /// The configuration sets one of these keys, so the AdminServer does not only run by default.
    pub is_configured: bool,
    /// `admin.enableServer` is not set. Apache 3.10 then has no AdminServer.
    pub enabled_by_default: bool,
    /// `None`: the port serves plain HTTP only.
    pub tls: Option<AdminTls>,
    /// `admin.snapshot.enabled`, and the time from one snapshot to the next.
    pub snapshot: Option<Duration>,
    /// `admin.restore.enabled`, and the time from one restore to the next.
    pub restore: Option<Duration>,
    /// `IPAuthenticationProvider.usexforwardedfor`: the header `X-Forwarded-For` contains the client's address.
    pub trusts_forwarded: bool,
    /// `ringkeeper.console`.
    pub console: Option<Console>,
}

#[derive(Clone, Debug)]
pub struct Console {
    /// `ringkeeper.consoleLogin`: a user and a password digest, as in the scheme `digest`. Without it, the console is
    /// open to this machine only, and needs no login.
    pub login: Option<String>,
    /// `ringkeeper.consoleWrites`: whether it can change znodes.
    pub writes: bool,
}

impl AdminServer {
    /// The URL of the console, or `None` if no browser can open it. Without a login, it is a URL of this machine.
    pub fn console_address(&self, port: u16) -> Option<String> {
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        let login = &self.console.as_ref()?.login;
        let host = match self.addr.ip {
            Some(ip) if !ip.is_unspecified() && !ip.is_loopback() => login.as_ref().map(|_| ip.to_string())?,
            _ => "localhost".to_owned(),
        };
        Some(format!("{scheme}://{host}:{port}/console/"))
    }
}

#[derive(Clone, Debug)]
pub struct AdminTls {
    /// Accepts connections, and reloads changed stores.
    pub source: Arc<Source>,
    /// `admin.portUnification` without `admin.forceHttps`: the port takes plain HTTP as well.
    pub accepts_plain: bool,
}

const UNIFIED: &str = "admin.portUnification";
const FORCED: &str = "admin.forceHttps";
const NEEDS_CERTIFICATE: &str = "admin.needClientAuth";
const INTERVAL: &str = "admin.rateLimiterIntervalInMS";
const CONSOLE_LOGIN: &str = "ringkeeper.consoleLogin";
const CONSOLE_WRITES: &str = "ringkeeper.consoleWrites";
/// The stores for HTTPS. A server without an ensemble uses them too.
pub(super) const STORES: [&str; 2] = ["ssl.quorum.keyStore", "ssl.quorum.trustStore"];

/// Whether the configuration asks for HTTPS.
pub(super) fn is_secured(settings: &Settings) -> bool {
    settings.is_on("admin.enableServer") && (settings.is_on(UNIFIED) || settings.is_on(FORCED))
}

/// `None` without an AdminServer. Reads the stores.
pub(super) fn read(settings: &mut Settings, in_ensemble: bool) -> Result<Option<AdminServer>, ConfigError> {
    if !settings.is_on("admin.enableServer") {
        return Ok(None);
    }
    let tls = match is_secured(settings) {
        true => read_tls(settings)?,
        false => {
            if settings.is_on(NEEDS_CERTIFICATE) {
                let what = format!("{NEEDS_CERTIFICATE} = true has no effect: neither {UNIFIED} nor {FORCED} is true");
                settings.warnings.push(Warning::new(settings.place(NEEDS_CERTIFICATE), what));
            }
            None
        }
    };
    if tls.is_none() && settings.is_on(FORCED) {
        return Ok(None);
    }
    let addr = match http_addr(settings, "admin.serverAddress", "admin.serverPort") {
        Ok(addr) => addr,
        // In an ensemble, Apache continues without an AdminServer.
        Err(ConfigError::UnknownHost(invalid)) if in_ensemble => {
            settings.warnings.push(invalid.into_warning("there is no AdminServer"));
            return Ok(None);
        }
        Err(error) => return Err(error),
    };
    let console = settings.is_on("ringkeeper.console").then(|| console(settings)).transpose()?;
    let keys = ["admin.enableServer", "admin.serverAddress", "admin.serverPort"];
    let interval = settings.number(INTERVAL);
    Ok(Some(AdminServer {
        addr,
        command_url: settings.text("admin.commandURL").to_string(),
        idle_timeout: millis(settings, "admin.idleTimeout"),
        is_configured: keys.into_iter().any(|key| settings.get(key).is_some()),
        enabled_by_default: settings.get("admin.enableServer").is_none(),
        tls,
        // Apache takes the same number for microseconds here, and scripts that take a snapshot each minute rely on it.
        snapshot: settings.is_on("admin.snapshot.enabled").then(|| Duration::from_micros(interval)),
        restore: settings.is_on("admin.restore.enabled").then(|| Duration::from_millis(interval)),
        trusts_forwarded: settings.is_on("IPAuthenticationProvider.usexforwardedfor"),
        console,
    }))
}

fn console(settings: &Settings) -> Result<Console, ConfigError> {
    let writes = settings.is_on(CONSOLE_WRITES);
    if writes
        && !settings.is_on("audit.enable")
        && let Some(set) = settings.get(CONSOLE_WRITES)
    {
        return Err(
            set.invalid("each change belongs in the audit log, and there is none", "true with audit.enable=true")
        );
    }
    let Some(login) = settings.get(CONSOLE_LOGIN).filter(|login| !login.value.is_empty()) else {
        return Ok(Console { login: None, writes });
    };
    match client_auth::is_digest_id(&login.value) {
        true => Ok(Console { login: Some(login.value.clone()), writes }),
        false => Err(login.invalid("no login can match it", "USER:<base64 of SHA1(USER:PASSWORD)>")),
    }
}

/// `None` if a store is not configured. With `admin.forceHttps` there is no AdminServer then, as with Apache.
fn read_tls(settings: &mut Settings) -> Result<Option<AdminTls>, ConfigError> {
    let enabled_by = if settings.is_on(FORCED) { FORCED } else { UNIFIED };
    let [key_store, trust_store] = STORES.map(|key| tls::store(settings, key));
    let missing = [&key_store, &trust_store].into_iter().zip(STORES).find(|(store, _)| store.is_none());
    if let Some((_, key)) = missing {
        let misleads = settings.is_on(FORCED);
        let what = if misleads { "there is no AdminServer" } else { "the AdminServer accepts only plain HTTP" };
        let what = format!("{what}: {enabled_by} is true, and {key}.location is not set");
        settings.warnings.push(Warning { misleads, ..Warning::new(settings.place(enabled_by), what) });
        return Ok(None);
    }
    if settings.is_on(NEEDS_CERTIFICATE) && !settings.is_on(FORCED) {
        let what =
            format!("{NEEDS_CERTIFICATE} = true protects only HTTPS: with {UNIFIED}, plain HTTP needs no certificate");
        settings.warnings.push(Warning { misleads: true, ..Warning::new(settings.place(NEEDS_CERTIFICATE), what) });
    }
    let stores = context::Settings {
        key_store,
        trust_store,
        client_auth: if settings.is_on(NEEDS_CERTIFICATE) { ClientAuth::Need } else { ClientAuth::None },
        versions: options::versions("").expect("all are known").used,
        suites: options::cipher_suites("").expect("all are known").used,
    };
    let source = stores.check_trust_store().and_then(|()| Source::new(stores));
    Ok(Some(AdminTls {
        source: Arc::new(source.map_err(|problem| tls::config_error(settings, problem))?),
        accepts_plain: !settings.is_on(FORCED),
    }))
}
