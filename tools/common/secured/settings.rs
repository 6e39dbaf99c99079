//! Security settings from `CLIENT_JVMFLAGS` and a Java properties file, as for Apache's shell.
//!
//! Source: `ZKClientConfig`.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ringkeeper_common::properties;
use ringkeeper_core::auth::jaas;
use ringkeeper_core::auth::kerberos::{self, Tickets};
use ringkeeper_security::gssapi;
use ringkeeper_security::tls::context::{Password, Settings as Stores, StoreFile};
use ringkeeper_security::tls::options::{self, ClientAuth};
use rustls::ClientConfig;
use rustls::client::Resumption;

use super::login::{Credentials, KerberosService, Login};
use crate::text;

/// Variables with `-Dkey=value`. The later one takes precedence.
const FLAG_VARIABLES: [&str; 2] = ["JVMFLAGS", "CLIENT_JVMFLAGS"];

/// The certificates of public authorities on Debian and Alpine, Red Hat, and SUSE.
const SYSTEM_CA_BUNDLES: [&str; 3] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/ca-bundle.pem"];
/// Names another file with them, as for openssl.
const CA_BUNDLE_VARIABLE: &str = "SSL_CERT_FILE";

/// Settings for a connection besides its address.
#[derive(Clone, Default, Debug)]
pub struct Access {
    /// Set for TLS.
    pub tls: Option<Arc<ClientConfig>>,
    /// The login for each connection.
    pub login: Option<Login>,
}

impl Access {
    /// For the description of a measurement. `None` for a plain connection.
    pub fn describe(&self) -> Option<&'static str> {
        match (&self.tls, &self.login) {
            (None, None) => None,
            (Some(_), None) => Some("by TLS"),
            (None, Some(_)) => Some("with a login"),
            (Some(_), Some(_)) => Some("by TLS with a login"),
        }
    }
}

/// The values for [`Access`], before the files are read.
#[derive(Default)]
pub struct Settings {
    sasl: Sasl,
    /// `--login-file`.
    login_file: Option<PathBuf>,
    tls: Tls,
    /// All properties, because a JAAS file may refer to them.
    properties: BTreeMap<String, String>,
}

impl Settings {
    /// Reads the variables, then the file. `other` gets the properties that do not belong to this module. Errors say
    /// which value is wrong.
    pub fn read(
        file: Option<&Path>,
        mut other: impl FnMut(&str, &str) -> Result<(), String>,
    ) -> Result<Settings, String> {
        let mut settings = Settings::default();
        let mut apply = |key: &str, value: &str| if settings.apply(key, value) { Ok(()) } else { other(key, value) };
        for variable in FLAG_VARIABLES {
            let flags = std::env::var(variable).unwrap_or_default();
            for (key, value) in properties_of(&flags) {
                apply(key, value).map_err(|why| format!("{variable}: {why}"))?;
            }
        }
        let Some(file) = file else { return Ok(settings) };
        let in_file = |why: String| format!("{}: {why}", file.display());
        let text = File::open(file).and_then(text::read_bytes).map_err(|error| in_file(error.to_string()))?;
        let properties =
            properties::parse(&text).map_err(|error| in_file(format!("line {}: {}", error.line, error.what)))?;
        for property in &properties.entries {
            apply(&property.key, &property.value).map_err(|why| in_file(format!("line {}: {why}", property.line)))?;
        }
        Ok(settings)
    }

    /// Applies the options `--ca`, `--cert` and `--login-file`.
    pub fn take_files(&mut self, authorities: Option<&Path>, certificate: Option<&Path>, login: Option<&Path>) {
        self.tls.take_files(authorities, certificate);
        self.login_file = login.map(Path::to_owned);
    }

    /// Reads the files that the settings name.
    pub fn access(self) -> Result<Access, String> {
        let login = match self.login_file {
            Some(file) => Some(Login::read(&file)?),
            None => self.sasl.login(&self.properties)?,
        };
        Ok(Access { login, tls: self.tls.client()? })
    }

    /// Applies a property if it belongs to this module. Returns whether it does.
    fn apply(&mut self, key: &str, value: &str) -> bool {
        self.properties.insert(key.to_owned(), value.to_owned());
        let is_true = value.eq_ignore_ascii_case("true");
        match key {
            "zookeeper.client.secure" => self.tls.is_on = is_true,
            "java.security.auth.login.config" => self.sasl.file = Some(value.trim_start_matches('=').into()),
            "zookeeper.sasl.client" => self.sasl.is_off = !is_true,
            "zookeeper.sasl.clientconfig" => self.sasl.section = Some(value.to_owned()),
            _ => match key.strip_prefix("zookeeper.ssl.") {
                Some(name) => drop(self.tls.settings.insert(name.to_owned(), value.to_owned())),
                None => return false,
            },
        }
        true
    }
}

/// The pairs of each `-Dkey=value`.
fn properties_of(flags: &str) -> impl Iterator<Item = (&str, &str)> {
    flags.split_ascii_whitespace().filter_map(|flag| flag.strip_prefix("-D")?.split_once('='))
}

/// The properties for SASL.
#[derive(Default)]
struct Sasl {
    /// `java.security.auth.login.config`.
    file: Option<PathBuf>,
    /// `zookeeper.sasl.clientconfig`. The default is `Client`.
    section: Option<String>,
    /// `zookeeper.sasl.client=false`.
    is_off: bool,
}

impl Sasl {
    /// Reads the JAAS file. Like Apache's client, does not log in if there is no section for it.
    fn login(self, properties: &BTreeMap<String, String>) -> Result<Option<Login>, String> {
        if self.is_off {
            return Ok(None);
        }
        let Some(file) = self.file else { return Ok(None) };
        let in_file = |why: String| format!("{}: {why}", file.display());
        let text = match File::open(&file).and_then(text::read_bytes) {
            Ok(text) => text,
            Err(error) => {
                // Scripts pass on the server's options, and its file may be closed to others. Apache's client continues
                // too.
                eprintln!("{}: {error}: the client does not log in", file.display());
                return Ok(None);
            }
        };
        let mut sections = jaas::parse(&properties::text(&text), &|name| properties.get(name).cloned())
            .map_err(|error| in_file(format!("line {}: {}", error.line, error.what)))?;
        let is_named = self.section.is_some();
        let section = self.section.unwrap_or_else(|| "Client".to_owned());
        let Some(module) = sections.remove(&section).and_then(|modules| modules.into_iter().next()) else {
            if is_named {
                eprintln!("{}: no section {section}: the client does not log in", file.display());
            }
            return Ok(None);
        };
        let in_section = |why: String| in_file(format!("section {section}: {why}"));
        let option = |key: &str| module.options.get(key).cloned();
        let with = match module.class.as_str() {
            kerberos::MODULE => {
                let own = Tickets::of(&module).map_err(in_section)?;
                if let Some(file) = properties.get("java.security.krb5.conf") {
                    gssapi::read_settings_from(file);
                }
                let library = gssapi::Library::load().map_err(in_section)?;
                if let Err(why) = library.tickets(&own) {
                    // Apache's client continues too: a site may give all users the same JAAS file.
                    let remedy = if own.keytab.is_some() { "check the keytab and the KDC" } else { "run kinit" };
                    eprintln!("{}. The client does not log in; {remedy}", in_section(why));
                    return Ok(None);
                }
                Credentials::Tickets { library, own, server: server(properties) }
            }
            class if class.ends_with(".DigestLoginModule") || class.ends_with(".PlainLoginModule") => {
                match (option("username"), option("password")) {
                    (Some(user), Some(password)) => Credentials::Password { user, password },
                    _ => return Err(in_section("it lacks username=… or password=…".to_owned())),
                }
            }
            class => {
                return Err(in_section(format!(
                    "{class} is not known; allowed: org.apache.zookeeper.server.auth.DigestLoginModule, {}",
                    kerberos::MODULE
                )));
            }
        };
        Ok(Some(Login::new(Some(section), with)))
    }
}

fn server(properties: &BTreeMap<String, String>) -> KerberosService {
    let text = |key: &str| properties.get(key).filter(|text| !text.is_empty()).cloned();
    let looks_up = text("zookeeper.sasl.client.canonicalize.hostname");
    KerberosService {
        principal: text("zookeeper.server.principal"),
        service: text("zookeeper.sasl.client.username").unwrap_or_else(|| "zookeeper".to_owned()),
        realm: text("zookeeper.server.realm"),
        is_looked_up: looks_up.is_none_or(|text| text.eq_ignore_ascii_case("true")),
    }
}

/// As Java's clients do without a trust store.
fn system_authorities() -> Option<PathBuf> {
    let named = std::env::var_os(CA_BUNDLE_VARIABLE).filter(|name| !name.is_empty()).map(PathBuf::from);
    named.or_else(|| SYSTEM_CA_BUNDLES.iter().map(PathBuf::from).find(|path| path.exists()))
}

/// The properties for TLS.
#[derive(Default)]
struct Tls {
    /// `zookeeper.client.secure`.
    is_on: bool,
    /// Values of `zookeeper.ssl.NAME` by NAME.
    settings: BTreeMap<String, String>,
}

impl Tls {
    fn take_files(&mut self, authorities: Option<&Path>, certificate: Option<&Path>) {
        if certificate.is_some() {
            self.settings.remove("client.keyStore.location");
        }
        for (key, file) in [("trustStore.location", authorities), ("keyStore.location", certificate)] {
            let Some(file) = file else { continue };
            self.is_on = true;
            self.settings.insert(key.to_owned(), file.display().to_string());
        }
    }

    fn text(&self, key: &str) -> &str {
        self.settings.get(key).map_or("", String::as_str)
    }

    fn store(&self, key: &'static str, name: &str) -> Option<StoreFile> {
        let text = |part: &str| Some(self.text(&format!("{name}.{part}"))).filter(|text| !text.is_empty());
        let password = match text("passwordPath") {
            Some(path) => Password::File(path.into()),
            None => Password::Text(text("password").unwrap_or_default().to_owned()),
        };
        Some(StoreFile { key, path: text("location")?.into(), password })
    }

    /// Reads the stores. Returns `None` without TLS.
    fn client(self) -> Result<Option<Arc<ClientConfig>>, String> {
        if !self.is_on {
            return Ok(None);
        }
        let key = "zookeeper.ssl.trustStore";
        let trust_store = self
            .store(key, "trustStore")
            .or_else(|| Some(StoreFile { key, path: system_authorities()?, password: Password::Text(String::new()) }));
        if trust_store.is_none() {
            return Err("TLS needs a trusted CA, and this system has no list of them: set \
                        zookeeper.ssl.trustStore.location, or --ca FILE"
                .to_owned());
        }
        let versions = match self.text("enabledProtocols") {
            "" => self.text("protocol"),
            list => list,
        };
        let unusable = |name: String| format!("{name} cannot be used for TLS");
        let stores = Stores {
            key_store: self
                .store("zookeeper.ssl.client.keyStore", "client.keyStore")
                .or_else(|| self.store("zookeeper.ssl.keyStore", "keyStore")),
            trust_store,
            client_auth: ClientAuth::None,
            versions: options::versions(versions).map_err(unusable)?.used,
            suites: options::cipher_suites(self.text("ciphersuites")).map_err(unusable)?.used,
        };
        if !stores.has_usable_suite() {
            return Err("zookeeper.ssl.ciphersuites has no suite for the enabled versions of TLS".to_owned());
        }
        let names_host = !self.text("hostnameVerification").eq_ignore_ascii_case("false");
        let config = stores.client(names_host).map_err(|problem| problem.to_string())?;
        let mut config = Arc::unwrap_or_clone(config);
        // As with Java's clients, each connection needs a full handshake.
        config.resumption = Resumption::disabled();
        Ok(Some(Arc::new(config)))
    }
}
