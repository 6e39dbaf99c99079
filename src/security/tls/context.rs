//! Builds TLS configurations for rustls from keystores and truststores on disk, and reloads them when the files change.

use std::fmt;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ringkeeper_core::lock::{Mutex, MutexGuard};
use rustls::client::Resumption;
use rustls::crypto::aws_lc_rs;
use rustls::crypto::{CryptoProvider, aws_lc_rs::Ticketer};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::NoClientAuth;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ServerConfig, SupportedCipherSuite, SupportedProtocolVersion};

use super::channel::Channel;
use super::options::{self, ClientAuth};
use super::signature::check_key;
use super::store::{Store, StoreError};
use super::trust::{ClientCheck, PresentedChain, Role, ServerCheck, Trust};

/// The required content of a key store, for messages.
const REMEDY: &str = "a key store: a private key with its certificate";

/// Interval between two checks of the stores for changes.
pub const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// A store that the configuration names.
#[derive(Clone, Debug)]
pub struct StoreFile {
    /// Prefix of its keys, such as `ssl.keyStore`.
    pub key: &'static str,
    pub path: PathBuf,
    pub password: Password,
}

/// The password of a store.
#[derive(Clone)]
pub enum Password {
    Text(String),
    /// The file that contains the password.
    File(PathBuf),
}

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Password::Text(_) => f.write_str("(hidden)"),
            Password::File(path) => write!(f, "in {}", path.display()),
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Problem {
    pub key: String,
    pub path: PathBuf,
    pub what: String,
    /// A description of the right file, for the message.
    pub remedy: String,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Problem { key, path, what, remedy } = self;
        write!(f, "{key} = {}: {what}; allowed: {remedy}", path.display())
    }
}

/// The configuration of one kind of connection.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The private key and certificate of this end. Servers need one.
    pub key_store: Option<StoreFile>,
    /// The certificates that the other end is checked against.
    pub trust_store: Option<StoreFile>,
    pub client_auth: ClientAuth,
    pub versions: Vec<&'static SupportedProtocolVersion>,
    /// Contains at least one suite for one of the versions.
    pub suites: Vec<SupportedCipherSuite>,
}

/// The configuration for accepted connections.
#[derive(Debug)]
pub struct ServerContext {
    pub config: Arc<ServerConfig>,
    /// `None` if clients are not asked for certificates.
    check: Option<ClientCheck>,
    identity: ServerIdentity,
}

/// The configuration for outgoing connections.
#[derive(Debug)]
struct ClientContext {
    config: Arc<ClientConfig>,
    trust: Arc<Trust>,
    /// `None` without a keystore.
    identity: Option<ServerIdentity>,
}

/// The certificate of a server.
#[derive(Clone, Debug)]
pub struct ServerIdentity {
    /// Prefix of the keys of its store, such as `ssl.keyStore`.
    pub key: &'static str,
    /// The store with the certificate.
    pub file: PathBuf,
    /// The file with the private key, usually the same one.
    pub key_file: PathBuf,
    /// The whole time for which the certificate is valid, in seconds.
    pub lifetime: i64,
    /// Expiry of the certificate, in seconds since 1970.
    pub end: i64,
    /// Expiry of the certificate, as text.
    pub end_text: String,
    pub certificate: CertificateDer<'static>,
    /// The other certificates that are sent with it.
    pub chain: Vec<CertificateDer<'static>>,
    /// Whether it is for other servers and is itself in their truststore, so that they accept it after its expiry.
    pub is_pinned: bool,
}

impl ServerContext {
    /// The certificates that a client has sent, for [`Revocation::check`](super::revocation::Revocation::check). `None`
    /// if clients are not asked for any.
    pub fn presented_chain(&self, certificates: Option<&[CertificateDer<'static>]>) -> Option<PresentedChain> {
        let trust = Arc::clone(&self.check.as_ref()?.trust);
        Some(PresentedChain { trust, certificates: certificates?.to_vec(), stapled: Vec::new() })
    }

    /// Checks the certificate of a resumed connection again: it may have expired since the full handshake.
    pub fn check_resumed(&self, channel: &Channel) -> Result<(), rustls::Error> {
        match (&self.check, channel.peer_certificates()) {
            (Some(_), Some(presented @ [_, ..])) if channel.is_resumed() => self.verify_chain(presented),
            _ => Ok(()),
        }
    }

    /// Checks a client's certificate and its chain at the present time. Also returns an error if clients are not asked
    /// for certificates.
    pub fn verify_chain(&self, presented: &[CertificateDer<'_>]) -> Result<(), rustls::Error> {
        match (&self.check, presented) {
            (Some(check), [certificate, others @ ..]) => {
                check.trust.verify_chain(certificate, others, UnixTime::now(), Role::Client)
            }
            _ => Err(rustls::Error::NoCertificatesPresented),
        }
    }
}

fn is_valid_now(certificate: &CertificateDer<'_>) -> bool {
    x509_parser::parse_x509_certificate(certificate).is_ok_and(|(_, parsed)| parsed.validity().is_valid())
}

impl StoreFile {
    fn problem(&self, what: impl fmt::Display, remedy: impl Into<String>) -> Problem {
        let key = format!("{}.location", self.key);
        Problem { key, path: self.path.clone(), what: what.to_string(), remedy: remedy.into() }
    }

    fn read(&self) -> Result<Store, Problem> {
        let file = fs::read(&self.path).map_err(|error| self.problem(error, "a file that this user may read"))?;
        let (password, named) = match &self.password {
            Password::Text(text) => (text.clone(), "password"),
            Password::File(path) => {
                let text = read_password(path).map_err(|error| Problem {
                    key: format!("{}.passwordPath", self.key),
                    path: path.clone(),
                    what: error.to_string(),
                    remedy: "a file with the password, which this user may read".to_owned(),
                })?;
                (text, "passwordPath")
            }
        };
        Store::read(&file, &password).map_err(|error| match error {
            StoreError::Password => self.problem(error, format!("the store's own password by {}.{named}", self.key)),
            StoreError::Corrupt(_) | StoreError::Unsupported(_) => {
                self.problem(error, "a complete store in the format JKS, PKCS12 or PEM")
            }
        })
    }

    /// The key with its certificates, and the file that contains the key.
    fn certified_key(&self, provider: &CryptoProvider) -> Result<(CertifiedKey, PathBuf), Problem> {
        let store = self.read()?;
        // A store may still have the key of an expired certificate beside its successor.
        let valid = store.keys.iter().position(|(_, chain)| chain.first().is_some_and(is_valid_now));
        let ((key, chain), key_file) = match store.keys.into_iter().nth(valid.unwrap_or(0)) {
            Some(entry) => (entry, self.path.clone()),
            None => ((self.key_beside()?, store.trusted), self.path_beside()),
        };
        let Some(certificate) = chain.first().cloned() else {
            return Err(self.problem("its private key has no certificate", REMEDY));
        };
        let (_, parsed) = x509_parser::parse_x509_certificate(&certificate)
            .map_err(|_| self.problem("its certificate cannot be read", REMEDY))?;
        check_key(parsed.public_key().raw, &provider.signature_verification_algorithms)
            .map_err(|what| self.problem(format!("its certificate has {what}"), REMEDY))?;
        let key = provider.key_provider.load_private_key(key);
        let key = key.map_err(|error| self.problem(format!("its private key cannot be used: {error}"), REMEDY))?;
        if key.public_key().is_some_and(|public| public.as_ref() != parsed.public_key().raw) {
            return Err(self.problem("its first certificate is not that of the private key", REMEDY));
        }
        Ok((CertifiedKey::new(chain, key), key_file))
    }

    /// The file that may contain only the private key, as in secrets of Kubernetes: `tls.key` for `tls.crt`.
    fn path_beside(&self) -> PathBuf {
        self.path.with_extension("key")
    }

    fn key_beside(&self) -> Result<PrivateKeyDer<'static>, Problem> {
        let beside = StoreFile { path: self.path_beside(), ..self.clone() };
        let none = |what: &dyn fmt::Display| {
            self.problem(format!("there is no private key in it or in {}: {what}", beside.path.display()), REMEDY)
        };
        let store = beside.read().map_err(|problem| none(&problem.what))?;
        store.keys.into_iter().next().map(|(key, _)| key).ok_or_else(|| none(&"it has none"))
    }

    fn identity(&self, key: &CertifiedKey, key_file: PathBuf) -> ServerIdentity {
        let certificate = key.end_entity_cert().expect("it was read before").clone().into_owned();
        let validity =
            x509_parser::parse_x509_certificate(&certificate).expect("it was read before").1.validity().clone();
        let end = validity.not_after;
        let lifetime = validity.not_after.timestamp() - validity.not_before.timestamp();
        ServerIdentity {
            key: self.key,
            file: self.path.clone(),
            key_file,
            lifetime,
            end: end.timestamp(),
            end_text: end.to_string(),
            certificate,
            chain: key.cert[1..].to_vec(),
            is_pinned: false,
        }
    }

    fn trust(&self) -> Result<Arc<Trust>, Problem> {
        let trusted = self.read()?.trusted;
        if trusted.is_empty() {
            return Err(self.problem(
                "it contains no trusted certificate, so every connection would be refused",
                "a trust store as made by: keytool -importcert -file ca.pem -keystore trust.p12 -storetype PKCS12",
            ));
        }
        let trust = Trust::new(trusted);
        trust.map(Arc::new).map_err(|what| self.problem(what, "a store of certificates"))
    }

    /// The file, and the file of its password, without [`StoreFile::path_beside`].
    fn files(&self) -> impl Iterator<Item = &Path> {
        let password = if let Password::File(path) = &self.password { Some(&**path) } else { None };
        [&*self.path].into_iter().chain(password)
    }
}

/// Removes the line end that editors add.
fn read_password(path: &Path) -> io::Result<String> {
    let text = fs::read_to_string(path)?;
    let text = text.trim_start_matches('\u{feff}');
    let text = text.strip_suffix('\n').unwrap_or(text);
    Ok(text.strip_suffix('\r').unwrap_or(text).to_owned())
}

impl Settings {
    fn provider(&self) -> Arc<CryptoProvider> {
        Arc::new(CryptoProvider { cipher_suites: self.suites.clone(), ..aws_lc_rs::default_provider() })
    }

    /// Whether there is a cipher suite for one of the versions.
    pub fn has_usable_suite(&self) -> bool {
        options::has_usable_suite(&self.versions, &self.suites)
    }

    /// Checks that the trust store is usable. [`Settings::server`] reads it only if clients are asked for certificates.
    pub fn check_trust_store(&self) -> Result<(), Problem> {
        self.trust_store.as_ref().map_or(Ok(()), |store| store.trust().map(drop))
    }

    /// Builds the configuration of a server. Reads the stores, which takes up to a few tenths of a second. Asserts
    /// [`Settings::has_usable_suite`] and a key store.
    pub fn server(&self) -> Result<ServerContext, Problem> {
        let provider = self.provider();
        let key_store = self.key_store.as_ref().expect("a server has a key store");
        let (key, key_file) = key_store.certified_key(&provider)?;
        let identity = key_store.identity(&key, key_file);
        let check = match (&self.trust_store, self.client_auth) {
            (Some(store), ClientAuth::Need | ClientAuth::Want) => {
                let mandatory = self.client_auth == ClientAuth::Need;
                Some(ClientCheck { trust: store.trust()?, mandatory })
            }
            _ => None,
        };
        let config = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&self.versions)
            .expect("versions and suites fit")
            .with_client_cert_verifier(match &check {
                Some(check) => Arc::new(check.clone()),
                None => Arc::new(NoClientAuth),
            });
        let mut config = config.with_cert_resolver(Arc::new(SingleCertAndKey::from(key)));
        if let Ok(ticketer) = Ticketer::new() {
            config.ticketer = ticketer;
        }
        Ok(ServerContext { config: Arc::new(config), check, identity })
    }

    /// Builds the configuration of a client. `names_host`: check the server's name. Asserts
    /// [`Settings::has_usable_suite`] and a trust store.
    pub fn client(&self, names_host: bool) -> Result<Arc<ClientConfig>, Problem> {
        self.client_context(names_host).map(|context| context.config)
    }

    fn client_context(&self, names_host: bool) -> Result<ClientContext, Problem> {
        let provider = self.provider();
        let trust = self.trust_store.as_ref().expect("a client has a trust store").trust()?;
        let key = self.key_store.as_ref().map(|store| store.certified_key(&provider)).transpose()?;
        let identity = self.key_store.as_ref().zip(key.as_ref());
        let identity = identity.map(|(store, (key, key_file))| store.identity(key, key_file.clone()));
        let config = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&self.versions)
            .expect("versions and suites fit")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(ServerCheck::new(Arc::clone(&trust), names_host)));
        let config = match key {
            Some((key, _)) => config.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(key))),
            None => config.with_no_client_auth(),
        };
        Ok(ClientContext { config: Arc::new(config), trust, identity })
    }

    /// Differs after a change of one of the files.
    fn stamps(&self) -> Vec<Option<FileStamp>> {
        let stores = self.key_store.iter().chain(&self.trust_store);
        let key = self.key_store.as_ref().map(|store| FileStamp::of(&store.path_beside()));
        stores.flat_map(StoreFile::files).map(FileStamp::of).chain(key).collect()
    }

    /// Whether a file differs from the `known` stamps, which it updates.
    fn has_changed(&self, known: &Mutex<Vec<Option<FileStamp>>>) -> bool {
        let stamps = self.stamps();
        std::mem::replace(&mut *locked(known), stamps.clone()) != stamps
    }
}

/// Differs after a change of a file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct FileStamp {
    inode: u64,
    bytes: u64,
    modified: (i64, i64),
    /// Also changes with the owner and the permissions.
    changed: (i64, i64),
}

impl FileStamp {
    /// The stamp of the file that a link leads to. `None` if it does not exist.
    pub(super) fn of(path: &Path) -> Option<FileStamp> {
        let file = fs::metadata(path).ok()?;
        Some(FileStamp {
            inode: file.ino(),
            bytes: file.size(),
            modified: (file.mtime(), file.mtime_nsec()),
            changed: (file.ctime(), file.ctime_nsec()),
        })
    }
}

/// The configuration of a server, rebuilt when its files change.
#[derive(Debug)]
pub struct Source {
    settings: Settings,
    /// Number of the configuration, so that shards take the lock only for a new one.
    version: AtomicU64,
    newest: Mutex<Arc<ServerContext>>,
    stamps: Mutex<Vec<Option<FileStamp>>>,
}

impl Source {
    /// Reads the stores.
    pub fn new(settings: Settings) -> Result<Source, Problem> {
        let stamps = Mutex::new(settings.stamps());
        let newest = Mutex::new(Arc::new(settings.server()?));
        Ok(Source { settings, version: AtomicU64::new(0), newest, stamps })
    }

    /// The server's current certificate.
    pub fn identity(&self) -> ServerIdentity {
        locked(&self.newest).identity.clone()
    }

    /// The current truststore; `None` if clients are not asked for certificates.
    pub fn trust(&self) -> Option<Arc<Trust>> {
        locked(&self.newest).check.as_ref().map(|check| Arc::clone(&check.trust))
    }

    /// Reads the stores again if a file has changed since the last call; otherwise returns `None`. After an error, the
    /// previous configuration stays in use. Blocks.
    pub fn refresh(&self) -> Option<Result<(), Problem>> {
        if !self.settings.has_changed(&self.stamps) {
            return None;
        }
        let made = self.settings.server();
        Some(made.map(|context| {
            *locked(&self.newest) = Arc::new(context);
            self.version.fetch_add(1, Ordering::Release);
        }))
    }
}

/// The configurations for connections between servers. Each server accepts and makes connections, and may have other
/// stores for each direction.
#[derive(Debug)]
pub struct PeerSource {
    accepting: Source,
    /// The settings, their stamps and the configuration for outgoing connections.
    settings: Settings,
    stamps: Mutex<Vec<Option<FileStamp>>>,
    connecting: Mutex<ClientContext>,
}

impl PeerSource {
    /// Reads the stores. Asserts a keystore and a truststore for each direction.
    pub fn new(accepting: Settings, connecting: Settings) -> Result<PeerSource, Problem> {
        let stamps = Mutex::new(connecting.stamps());
        let context = Mutex::new(connecting.client_context(false)?);
        Ok(PeerSource { accepting: Source::new(accepting)?, settings: connecting, stamps, connecting: context })
    }

    /// The server's current certificate in this role. Assumes that all servers have the same truststores.
    pub fn identity(&self, role: Role) -> ServerIdentity {
        let identity = match role {
            Role::Server => self.accepting.identity(),
            Role::Client => locked(&self.connecting).identity.clone().expect("a server has a keystore"),
        };
        let is_pinned = self.trust(role).is_some_and(|trust| trust.is_pinned(&identity.certificate));
        ServerIdentity { is_pinned, ..identity }
    }

    /// The current certificates that other servers check.
    pub fn identities(&self) -> impl Iterator<Item = ServerIdentity> {
        let checked = [Role::Server, Role::Client].into_iter().filter(|role| self.trust(*role).is_some());
        checked.map(|role| self.identity(role))
    }

    /// The current truststore for other servers in this role; `None` if they are not asked for certificates.
    pub fn trust(&self, role: Role) -> Option<Arc<Trust>> {
        match role {
            Role::Server => Some(Arc::clone(&locked(&self.connecting).trust)),
            Role::Client => self.accepting.trust(),
        }
    }

    /// The configuration for accepted connections.
    pub fn server(&self) -> Arc<ServerContext> {
        Arc::clone(&locked(&self.accepting.newest))
    }

    /// The configuration for one outgoing connection. It does not check names.
    pub fn client(&self) -> Connecting {
        let context = locked(&self.connecting);
        let check = Arc::new(ServerCheck::new(Arc::clone(&context.trust), false));
        let mut config = (*context.config).clone();
        config.dangerous().set_certificate_verifier(Arc::clone(&check) as _);
        // Only a full handshake contains a stapled OCSP answer.
        config.resumption = Resumption::disabled();
        Connecting { config: Arc::new(config), check }
    }

    /// Like [`Source::refresh`], for each direction.
    pub fn refresh(&self) -> Option<Result<(), Problem>> {
        let connecting = self.settings.has_changed(&self.stamps).then(|| {
            let made = self.settings.client_context(false);
            made.map(|context| *locked(&self.connecting) = context)
        });
        self.accepting.refresh().into_iter().chain(connecting).reduce(Result::and)
    }
}

/// The configuration for one outgoing connection.
pub struct Connecting {
    pub config: Arc<ClientConfig>,
    check: Arc<ServerCheck>,
}

impl Connecting {
    /// The certificates that the other server has sent.
    pub fn presented_chain(&self, channel: &Channel) -> Option<PresentedChain> {
        let trust = Arc::clone(&self.check.trust);
        let stapled = self.check.stapled();
        Some(PresentedChain { trust, certificates: channel.peer_certificates()?.to_vec(), stapled })
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock()
}

/// A shard's cached configuration of a [`Source`].
pub struct View {
    source: Arc<Source>,
    version: u64,
    context: Arc<ServerContext>,
}

impl View {
    pub fn new(source: Arc<Source>) -> View {
        let version = source.version.load(Ordering::Acquire);
        let context = Arc::clone(&locked(&source.newest));
        View { source, version, context }
    }

    pub fn context(&mut self) -> &Arc<ServerContext> {
        if self.source.version.load(Ordering::Acquire) != self.version {
            *self = View::new(Arc::clone(&self.source));
        }
        &self.context
    }
}

#[cfg(test)]
mod tests;
