//! Certificate revocation checks, with CRLs and OCSP.
//!
//! ```text
//! shard: handshake -> Revocation::check ----request-----> thread "revocation": CRL files, OCSP responders, CRL
//!                     the connection waits <---result----  distribution points; responses are cached
//! ```
//!
//! As in Java, each certificate from the presented one up to the truststore must be known to be valid. If its status is
//! unknown, the connection is refused. Revocation checks never delay connections that are already served.
//!
//! Source: `X509Util.createTrustManager`; `RevocationChecker`, `OCSP` and `URICertStore` of Java 17.

use std::fmt;
use std::sync::Arc;

use ringkeeper_core::lock::{Mutex, level};
use rustls::pki_types::UnixTime;
use tokio::sync::{mpsc, oneshot};

use super::context::{FileStamp, Problem};
use super::trust::PresentedChain;

mod checker;
mod fetch;
pub mod files;
pub mod list;
pub mod ocsp;

use files::Location;
use list::Crl;

/// Greatest size of a list, and of an OCSP answer.
const CRL_BYTES_MAX: usize = 16 << 20;
/// Connections that wait for a check. Further ones are refused.
const QUEUED_CHECKS_MAX: usize = 1024;
/// Allowed difference between the clocks of this server and the signer, as in Java.
const CLOCK_SKEW_SECS: i64 = 15 * 60;
const THREAD: &str = "revocation";

#[derive(Clone, Debug, Default)]
pub struct Settings {
    /// Lists in files of the operator.
    pub lists: Option<Location>,
    /// `ssl.crl`: download the lists that certificates name.
    pub uses_crl: bool,
    /// `ssl.ocsp`: ask the responders that certificates name, and fall back to `ssl.crl`.
    pub uses_ocsp: bool,
}

struct CheckRequest {
    presented: PresentedChain,
    lists: Arc<Vec<Crl>>,
    answer: oneshot::Sender<Result<(), String>>,
}

pub struct Revocation {
    settings: Settings,
    lists: Mutex<Arc<Vec<Crl>>>,
    stamps: Mutex<Vec<Option<FileStamp>>, { level::OUTER }>,
    questions: Mutex<Option<mpsc::Sender<CheckRequest>>>,
}

impl fmt::Debug for Revocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Revocation").field("settings", &self.settings).finish_non_exhaustive()
    }
}

impl Revocation {
    pub fn new(settings: Settings) -> Result<Revocation, Problem> {
        let stamps = stamps(&settings);
        let lists = settings.lists.as_ref().map(Location::read).transpose()?.unwrap_or_default();
        Ok(Revocation {
            settings,
            lists: Mutex::new(Arc::new(lists)),
            stamps: Mutex::new(stamps),
            questions: Mutex::default(),
        })
    }

    /// Reads the lists again if a file has changed since the last call; otherwise returns `None`. After an error, the
    /// previous lists stay in use. Blocks.
    pub fn refresh(&self) -> Option<Result<(), Problem>> {
        let mut known = self.stamps.lock();
        let stamps = stamps(&self.settings);
        if *known == stamps {
            return None;
        }
        *known = stamps;
        let location = self.settings.lists.as_ref()?;
        Some(location.read().map(|lists| *self.lists.lock() = Arc::new(lists)))
    }

    /// Warnings for the operator: lists in files that have expired.
    pub fn warnings(&self) -> Vec<String> {
        let now = UnixTime::now().as_secs() as i64;
        let lists = self.lists();
        let ended = lists.iter().filter_map(|list| Some((list.issuer(), list.expired_at(now)?)));
        ended
            .map(|(issuer, end)| {
                format!(
                    "the revocation list of {issuer:?} expired at {end}: certificates of that CA are \
                     refused, unless a responder (OCSP) or another list answers for them"
                )
            })
            .collect()
    }

    /// The addresses in a certificate, if none of them can be used for the configured checks. Java also supports
    /// `ldap:` and `https:`.
    pub fn unsupported_addresses(&self, certificate: &[u8]) -> Vec<String> {
        let Ok((_, parsed)) = x509_parser::parse_x509_certificate(certificate) else { return Vec::new() };
        let Settings { uses_crl, uses_ocsp, .. } = self.settings;
        let mut addresses = Vec::new();
        if uses_ocsp {
            addresses.extend(ocsp::responders(&parsed).into_iter().next());
        }
        if uses_crl || uses_ocsp {
            addresses.extend(list::distribution_points(&parsed));
        }
        let has_list = self.lists().iter().any(|list| list.is_of_issuer(&parsed));
        if has_list || addresses.iter().any(|address| fetch::is_supported(address)) { Vec::new() } else { addresses }
    }

    fn lists(&self) -> Arc<Vec<Crl>> {
        Arc::clone(&self.lists.lock())
    }

    /// Waits for a revocation check of the certificates. Errors with the reason if one is revoked or its status is
    /// unknown.
    pub async fn check(&self, presented: PresentedChain) -> Result<(), String> {
        let (answer, answered) = oneshot::channel();
        let question = CheckRequest { presented, lists: self.lists(), answer };
        self.sender()?
            .try_send(question)
            .map_err(|_| format!("{QUEUED_CHECKS_MAX} revocation checks are already waiting"))?;
        answered.await.unwrap_or_else(|_| Err("the revocation check of its certificate was aborted".to_owned()))
    }

    /// Starts the thread for the first check.
    fn sender(&self) -> Result<mpsc::Sender<CheckRequest>, String> {
        let mut questions = self.questions.lock();
        if let Some(sender) = &*questions {
            return Ok(sender.clone());
        }
        let (sender, receiver) = mpsc::channel(QUEUED_CHECKS_MAX);
        checker::start(receiver, self.settings.clone())
            .map_err(|error| format!("cannot start the thread for revocation checks: {error}"))?;
        *questions = Some(sender.clone());
        Ok(sender)
    }
}

fn stamps(settings: &Settings) -> Vec<Option<FileStamp>> {
    let files = settings.lists.as_ref().map(|location| location.files().unwrap_or_default()).unwrap_or_default();
    files.iter().map(|path| FileStamp::of(path)).collect()
}

#[cfg(test)]
mod tests;
