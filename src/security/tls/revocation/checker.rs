//! The thread that checks whether certificates are revoked.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use hyper::HeaderMap;
use rustls::pki_types::UnixTime;
use tokio::sync::{Mutex, Semaphore, mpsc};
use tokio::task::LocalSet;
use x509_parser::certificate::X509Certificate;
use x509_parser::parse_x509_certificate;

use super::fetch::{Fetched, fetch};
use super::list::{self, Crl};
use super::ocsp::{self, CertificateId, OcspResponse};
use super::{CheckRequest, Settings, THREAD, files};
use crate::tls::name;
use crate::tls::trust::{PresentedChain, Trust, explain};

/// How long a downloaded list, an OCSP answer or a failure is cached, as in Java's `URICertStore`.
const CACHE_TTL: Duration = Duration::from_secs(30);
/// Certificates that are checked at the same time. Further requests wait in the queue.
const CONCURRENT_CHECKS_MAX: usize = 128;
/// Downloaded lists and OCSP answers that are cached. With more, the whole cache is cleared.
const CRLS_MAX: usize = 64;
const OCSP_RESPONSES_MAX: usize = 16 << 10;
/// Threads for reading files and resolving host names.
const HELPERS: usize = 2;

/// Starts the thread. It ends when all senders are gone.
pub fn start(mut questions: mpsc::Receiver<CheckRequest>, settings: Settings) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_io()
        .enable_time()
        .max_blocking_threads(HELPERS)
        .thread_name(THREAD)
        .build()?;
    let work = move || {
        let checker = Rc::new(RevocationChecker { settings, lists: RefCell::default(), answers: RefCell::default() });
        let places = Arc::new(Semaphore::new(CONCURRENT_CHECKS_MAX));
        LocalSet::new().block_on(&runtime, async {
            while let Some(CheckRequest { presented, lists, answer }) = questions.recv().await {
                let place = Arc::clone(&places).acquire_owned().await;
                let checker = Rc::clone(&checker);
                tokio::task::spawn_local(async move {
                    // The connection may have been closed meanwhile. The cached answers stay useful.
                    let _ = answer.send(checker.check_chain(&presented, &lists).await);
                    drop(place);
                });
            }
        });
    };
    thread::Builder::new().name(THREAD.to_owned()).spawn(work).map(drop)
}

struct RevocationChecker {
    settings: Settings,
    /// By address. Connections that need the same list wait for one download.
    lists: RefCell<BTreeMap<String, Rc<Mutex<CachedCrl>>>>,
    answers: RefCell<BTreeMap<CertificateId, CachedOcspResponse>>,
}

/// The OCSP answer about a certificate, or the error, and its time.
type CachedOcspResponse = (Instant, Result<OcspResponse, String>);

/// A list at an address that certificates name.
#[derive(Default)]
struct CachedCrl {
    /// The lists of the last download. They are used until they expire, even if the next download fails.
    list: Option<Rc<[Crl]>>,
    /// See [`Fetched::conditions`]. Empty without a list.
    conditions: HeaderMap,
    /// Time and result of the last download.
    last_download: Option<(Instant, Result<(), String>)>,
}

impl CachedCrl {
    /// Downloads the list, unless it is unchanged. `now` is in seconds since 1970.
    async fn download(&mut self, address: &str, now: i64) -> Result<(), String> {
        // A web server may call a new file unchanged, if its modification time is fixed or has gone back. An expired
        // list would then refuse all certificates until a restart.
        if self.list.as_ref().is_some_and(|lists| lists.iter().any(|list| list.expired_at(now).is_some())) {
            self.conditions.clear();
        }
        let Some(Fetched { body, conditions }) = fetch(address, None, &self.conditions).await? else { return Ok(()) };
        // A list that cannot be read may revoke any certificate.
        self.list = None;
        self.conditions = HeaderMap::new();
        self.list = Some(files::parse(body)?.into());
        self.conditions = conditions;
        Ok(())
    }
}

impl RevocationChecker {
    async fn check_chain(&self, presented: &PresentedChain, lists: &[Crl]) -> Result<(), String> {
        let PresentedChain { trust, certificates, stapled } = presented;
        let Some((certificate, others)) = certificates.split_first() else { return Ok(()) };
        let path = trust.path(certificate, others, UnixTime::now()).map_err(|error| explain(&error))?;
        // The answer is about the certificate itself, the first one of the path.
        let mut stapled = Some(&stapled[..]).filter(|answer| !answer.is_empty());
        for link in &path {
            let [Ok((_, parsed)), Ok((_, issuer))] =
                [&link.certificate, &link.issuer].map(|it| parse_x509_certificate(it))
            else {
                return Err("its certificate is malformed".to_owned());
            };
            let refused = |why: &str| {
                let subject = name::text(parsed.subject().as_raw()).unwrap_or_default();
                format!("the certificate of {subject:?} is refused: {why}")
            };
            match self.is_revoked(&parsed, &issuer, link.may_sign_crls, trust, lists, stapled.take()).await {
                Ok(false) => {}
                Ok(true) => return Err(refused("it is revoked")),
                Err(why) => return Err(refused(&format!("its revocation status is unknown: {why}"))),
            }
        }
        Ok(())
    }

    /// Errors with the reasons why the status is unknown.
    async fn is_revoked(
        &self,
        certificate: &X509Certificate<'_>,
        issuer: &X509Certificate<'_>,
        may_sign_crls: bool,
        trust: &Trust,
        lists: &[Crl],
        stapled: Option<&[u8]>,
    ) -> Result<bool, String> {
        let now = UnixTime::now().as_secs() as i64;
        let has = |list: &Crl| list.contains(certificate, issuer.public_key().raw, now, trust.algorithms());
        // A revocation in any list of a download counts.
        let any_has = |lists: &[Crl]| {
            lists.iter().map(has).max_by_key(|verdict| verdict.clone().ok()).expect("a file has at least one list")
        };
        let mut reasons = Vec::new();
        let mut is_good = false;
        for list in lists.iter().filter(|list| list.is_of_issuer(certificate)) {
            match has(list) {
                Ok(true) => return Ok(true),
                Ok(false) => is_good = true,
                Err(why) => reasons.push(why),
            }
        }
        if self.settings.uses_ocsp {
            let answer = match stapled {
                Some(answer) => read_stapled(answer, certificate, issuer, trust, now),
                None => self.query_responder(certificate, issuer, trust, now).await,
            };
            match answer {
                Ok(answer) if answer.is_revoked => return Ok(true),
                // A list that is already here may be newer. A download would delay each connection.
                Ok(_) => {
                    let has_newer = |address: &String| {
                        self.cached_list(address).is_some_and(|list| matches!(any_has(&list), Ok(true)))
                    };
                    return Ok(list::distribution_points(certificate).iter().any(has_newer));
                }
                Err(why) => reasons.push(why),
            }
        }
        if is_good && !self.settings.uses_crl {
            return Ok(false);
        }
        if !self.settings.uses_ocsp && !self.settings.uses_crl {
            if reasons.is_empty() {
                reasons.push("there is no revocation list of its CA".to_owned());
            }
            return Err(reasons.join("; "));
        }
        let mut addresses = list::distribution_points(certificate);
        if addresses.is_empty() {
            reasons.push("it names no address of a revocation list for all reasons".to_owned());
        } else if !may_sign_crls {
            reasons.push("its CA lacks the key usage cRLSign".to_owned());
            addresses.clear();
        }
        for address in addresses {
            match self.list(&address, now).await.and_then(|list| any_has(&list)) {
                Ok(is_revoked) => return Ok(is_revoked),
                Err(why) => reasons.push(format!("{address}: {why}")),
            }
        }
        if is_good { Ok(false) } else { Err(reasons.join("; ")) }
    }

    /// Queries the certificate's responder. Like Java, uses only the first one.
    async fn query_responder(
        &self,
        certificate: &X509Certificate<'_>,
        issuer: &X509Certificate<'_>,
        trust: &Trust,
        now: i64,
    ) -> Result<OcspResponse, String> {
        let id = CertificateId::new(certificate, issuer.public_key().raw);
        let Some((id, responder)) = id.zip(ocsp::responders(certificate).into_iter().next()) else {
            return Err("it names no responder (OCSP)".to_owned());
        };
        if let Some((at, answer)) = self.answers.borrow().get(&id)
            && at.elapsed() < CACHE_TTL
            && !answer.as_ref().is_ok_and(|answer| answer.until <= now)
        {
            return answer.clone();
        }
        let answer = fetch(&responder, Some(&id.request()), &HeaderMap::new()).await;
        let answer = answer.map(|answer| answer.expect("the request has no condition").body);
        let status = answer.and_then(|answer| id.read(&answer, issuer, now, trust.algorithms()));
        let status = status.map_err(|why| format!("{responder}: {why}"));
        let mut answers = self.answers.borrow_mut();
        if answers.len() >= OCSP_RESPONSES_MAX {
            answers.clear();
        }
        answers.insert(id, (Instant::now(), status.clone()));
        status
    }

    /// The newest list that was downloaded from this address.
    fn cached_list(&self, address: &str) -> Option<Rc<[Crl]>> {
        let named = self.lists.borrow().get(address).cloned()?;
        let named = named.try_lock().ok()?;
        named.list.clone()
    }

    async fn list(&self, address: &str, now: i64) -> Result<Rc<[Crl]>, String> {
        let named = {
            let mut lists = self.lists.borrow_mut();
            if lists.len() >= CRLS_MAX && !lists.contains_key(address) {
                lists.clear();
            }
            Rc::clone(lists.entry(address.to_owned()).or_default())
        };
        let mut named = named.lock().await;
        if named.last_download.as_ref().is_none_or(|(at, _)| at.elapsed() >= CACHE_TTL) {
            let result = named.download(address, now).await;
            named.last_download = Some((Instant::now(), result));
        }
        match (&named.list, &named.last_download) {
            (Some(list), _) => Ok(Rc::clone(list)),
            (None, Some((_, Err(why)))) => Err(why.clone()),
            (None, _) => Err("there is no revocation list".to_owned()),
        }
    }
}

/// Like Java, uses the stapled answer instead of asking the responder.
fn read_stapled(
    answer: &[u8],
    certificate: &X509Certificate<'_>,
    issuer: &X509Certificate<'_>,
    trust: &Trust,
    now: i64,
) -> Result<OcspResponse, String> {
    let id = CertificateId::new(certificate, issuer.public_key().raw).ok_or("the key of its CA is malformed")?;
    let status = id.read(answer, issuer, now, trust.algorithms());
    status.map_err(|why| format!("the stapled OCSP answer cannot be used: {why}"))
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Write as _};
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn an_unchanged_list_is_not_downloaded_again_until_it_expires() {
        let list = std::fs::read(ringkeeper_testkit::repository().join("fuzz/corpus/certificates/list")).unwrap();
        let both = "if-none-match: \"a\"|if-modified-since: Monday";
        let valid = 0;
        let expired = i64::MAX;
        // The time, the expected conditions, the response, and whether there is a list afterwards.
        let steps = [
            (valid, "", "200 OK\r\nETag: \"a\"\r\nLast-Modified: Monday\r\nDate: Friday", list.clone(), true),
            (valid, both, "304 Not Modified", Vec::new(), true),
            (valid, both, "200 OK\r\nETag: \"b\"", b"corrupt".to_vec(), false),
            (valid, "", "304 Not Modified", Vec::new(), false),
            (valid, "", "200 OK\r\nLast-Modified: Friday\r\nDate: Friday", list.clone(), true),
            (valid, "", "200 OK\r\nETag: \"c\"", list.clone(), true),
            (expired, "", "200 OK", list, true),
        ];
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = format!("http://{}/ca.crl", listener.local_addr().unwrap());
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let mut cached = CachedCrl::default();
        for (now, expected, head, body, has_list) in steps {
            let listener = listener.try_clone().unwrap();
            let server = thread::spawn(move || {
                let mut stream = listener.accept().unwrap().0;
                let lines = BufReader::new(&stream).lines().map(Result::unwrap).take_while(|line| !line.is_empty());
                let conditions: Vec<String> = lines.filter(|line| line.starts_with("if-")).collect();
                stream.write_all(&[format!("HTTP/1.1 {head}\r\n\r\n").as_bytes(), &body].concat()).unwrap();
                conditions.join("|")
            });
            let result = runtime.block_on(cached.download(&address, now));
            assert_eq!(server.join().unwrap(), expected, "{head}");
            assert_eq!((result.is_ok(), cached.list.is_some()), (has_list, has_list), "{head}: {result:?}");
        }
    }
}
