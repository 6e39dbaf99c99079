//! Revoked certificates, with an authority, lists and a responder made by openssl.

use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::thread;

use futures_lite::future;
use ringkeeper_security::tls::revocation::{self, Revocation};
use ringkeeper_security::tls::trust::{PresentedChain, Trust};
use ringkeeper_testkit::*;
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ServerConfig, ServerConnection};

use super::quorum_auth::ports;
use super::tls::{client, is_served, secured, tunnel};

const CONFIG: &str = "[ca]\ndefault_ca=d\n[d]\ndatabase=index\nnew_certs_dir=.\nrand_serial=yes\ndefault_md=sha256\n\
    policy=p\ndefault_days=30\ndefault_crl_days=30\nunique_subject=no\n[p]\nO=optional\nCN=supplied\n";

/// An authority in a directory: `ca.pem`, and NAME.pem with certificate and key for each name.
pub struct Authority(Dir);

impl Authority {
    pub fn new() -> Authority {
        let authority = Authority(Dir::new());
        authority.0.write("ca.cnf", CONFIG);
        authority.0.write("index", "");
        authority.openssl(
            "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout ca.key -out ca.pem -days 30 \
             -subj /O=Revoking/CN=ca -addext basicConstraints=critical,CA:TRUE",
        );
        authority
    }

    /// An authority, two certificates, and its list, which revokes the second one.
    pub fn with_a_revoked_one() -> (Authority, [String; 2], String) {
        let authority = Authority::new();
        let certificates = ["good", "bad"].map(|name| authority.certificate(name, ""));
        authority.revoke("bad");
        let list = authority.file("ca.crl");
        authority.write_list(Path::new(&list), 3600);
        (authority, certificates, list)
    }

    fn openssl(&self, arguments: &str) {
        let output = isolated_command("openssl").current_dir(self.0.path()).args(arguments.split_whitespace()).output();
        let output = output.expect("openssl is installed");
        assert!(output.status.success(), "openssl {arguments}: {}", String::from_utf8_lossy(&output.stderr));
    }

    pub fn file(&self, name: &str) -> String {
        self.0.path().join(name).display().to_string()
    }

    /// Creates a certificate with these extensions, by default for 127.0.0.1. Returns the path of its file.
    pub fn certificate(&self, name: &str, extensions: &str) -> String {
        let names = if extensions.contains("subjectAltName") { "" } else { "subjectAltName=IP:127.0.0.1" };
        self.0.write("extensions", &format!("extendedKeyUsage=serverAuth,clientAuth\n{names}\n{extensions}\n"));
        self.openssl(&format!(
            "req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout {name}.key -out {name}.csr \
             -subj /O=Revoking/CN={name}"
        ));
        let signed = "ca -batch -notext -config ca.cnf -cert ca.pem -keyfile ca.key -extfile extensions";
        self.openssl(&format!("{signed} -in {name}.csr -out {name}.crt"));
        let [key, certificate] = ["key", "crt"].map(|kind| fs::read_to_string(self.file(&format!("{name}.{kind}"))));
        let both = key.expect("it is made") + &certificate.expect("it is made");
        self.0.write(&format!("{name}.pem"), &both).display().to_string()
    }

    pub fn revoke(&self, name: &str) {
        self.openssl(&format!("ca -config ca.cnf -cert ca.pem -keyfile ca.key -revoke {name}.crt"));
    }

    /// Writes the current revocation list in version 1, valid for `seconds`.
    pub fn write_list(&self, to: &Path, seconds: u32) {
        self.openssl(&format!("ca -config ca.cnf -cert ca.pem -keyfile ca.key -gencrl -crlsec {seconds} -out new.crl"));
        // Replaces the old list atomically.
        fs::rename(self.file("new.crl"), to).expect("both are on one disk");
    }
}

/// The answer of a web server to a path and a body. With `None`, it keeps the connection open.
type Answers = dyn Fn(&str, &[u8]) -> Option<Vec<u8>> + Send + Sync;

/// A web server on loopback.
struct Web {
    address: String,
    asked: Arc<AtomicUsize>,
}

impl Web {
    fn serve(answer: impl Fn(&str, &[u8]) -> Option<Vec<u8>> + Send + Sync + 'static) -> Web {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
        let address = format!("http://{}", listener.local_addr().expect("it is bound"));
        let asked = Arc::new(AtomicUsize::new(0));
        let (count, answer): (_, Arc<Answers>) = (Arc::clone(&asked), Arc::new(answer));
        thread::spawn(move || {
            for stream in listener.incoming() {
                let (count, answer) = (Arc::clone(&count), Arc::clone(&answer));
                thread::spawn(move || Web::talk(stream.ok()?, &count, &*answer));
            }
        });
        Web { address, asked }
    }

    fn talk(stream: TcpStream, count: &AtomicUsize, answer: &Answers) -> Option<()> {
        let mut reader = BufReader::new(stream);
        let mut head = String::new();
        while reader.read_line(&mut head).ok()? > 2 {}
        let length =
            head.lines().find_map(|line| line.to_ascii_lowercase().strip_prefix("content-length: ")?.parse().ok());
        let mut body = vec![0; length.unwrap_or(0)];
        reader.read_exact(&mut body).ok()?;
        count.fetch_add(1, Ordering::Relaxed);
        let path = head.split(' ').nth(1)?;
        let Some(body) = answer(path, &body) else {
            // Until the client gives up.
            let _ = reader.read(&mut [0]);
            return None;
        };
        let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n", body.len());
        reader.get_mut().write_all(&[head.as_bytes(), &body].concat()).ok()
    }

    fn asked(&self) -> usize {
        self.asked.load(Ordering::Relaxed)
    }
}

/// A server that trusts the authority, and logs why it refuses a client.
struct Place {
    server: Server,
    port: Port,
}

impl Place {
    fn new(authority: &Authority, more: &str) -> Place {
        let port = Port::free();
        let trusted = authority.file("ca.pem");
        let server = Server::run(&secured(&port, &format!("ssl.trustStore.location={trusted}\n{more}")));
        Place { server, port }
    }

    fn serves(&self, certificate: &str) -> bool {
        is_served(&tunnel(self.port.number, client(Some(certificate), "")))
    }

    #[track_caller]
    fn assert_refused(&self, certificate: &str, why: &str) {
        assert!(!self.serves(certificate), "{certificate} is served");
        wait_for(why, || self.server.printed().contains(why).then_some(()));
    }
}

#[test]
fn lists_in_a_folder_count_as_soon_as_they_are_there() {
    require!(Need::Program("openssl"));
    let authority = Authority::new();
    let [alice, bob] = ["alice", "bob"].map(|name| authority.certificate(name, ""));
    let folder = PathBuf::from(authority.file("lists"));
    fs::create_dir(&folder).expect("it can be made");
    let list = folder.join("ca.crl");
    authority.write_list(&list, 3600);
    let place = Place::new(&authority, &format!("ringkeeper.ssl.crlLocation={}", folder.display()));
    assert!(place.serves(&alice) && place.serves(&bob));
    let mut connected = Client::connect(&tunnel(place.port.number, client(Some(&bob), "")));
    authority.revoke("bob");
    authority.write_list(&list, 3600);
    wait_for("the new list to count", || (!place.serves(&bob)).then_some(()));
    place.assert_refused(&bob, "the certificate of \"CN=bob,O=Revoking\" is refused: it is revoked");
    assert!(place.serves(&alice));
    connected.assert_alive();
    // A damaged list changes nothing.
    fs::write(&list, "damaged").expect("it can be written");
    wait_for("a complaint", || place.server.printed().contains("it contains no revocation list").then_some(()));
    assert!(place.serves(&alice) && !place.serves(&bob));
    // Clients of an authority without a list are refused too.
    let other = Authority::new();
    let stranger = other.certificate("stranger", "");
    let both = [&authority, &other].map(|it| fs::read_to_string(it.file("ca.pem")).expect("it is there")).concat();
    fs::write(authority.file("ca.pem"), both).expect("it can be written");
    wait_for("the other authority to be trusted", || {
        assert!(!place.serves(&stranger));
        place.server.printed().contains("the list is not signed by the CA").then_some(())
    });
}

/// A list in a file may be older than the one at the address in the certificate.
#[test]
fn one_place_that_reports_a_certificate_as_revoked_is_enough() {
    require!(Need::Program("openssl"));
    let authority = Authority::new();
    let (old, new) = (PathBuf::from(authority.file("old.crl")), PathBuf::from(authority.file("ca.crl")));
    let served = new.clone();
    let web = Web::serve(move |_, _| fs::read(&served).ok());
    let point = format!("crlDistributionPoints=URI:{}/ca.crl", web.address);
    let [alice, bob] = ["alice", "bob"].map(|name| authority.certificate(name, &point));
    authority.write_list(&old, 3600);
    authority.revoke("bob");
    authority.write_list(&new, 3600);
    let place = Place::new(&authority, &format!("ringkeeper.ssl.crlLocation={}\nssl.crl=true", old.display()));
    assert!(place.serves(&alice));
    place.assert_refused(&bob, "it is revoked");
}

#[test]
fn unusable_revocation_lists_are_reported_at_the_start() {
    require!(Need::Program("openssl"));
    let authority = Authority::new();
    let alice = authority.certificate("alice", "");
    let trusted = format!("ssl.trustStore.location={}", authority.file("ca.pem"));
    for (location, expected) in [
        ("/none.crl".to_owned(), "ringkeeper.ssl.crlLocation = /none.crl: No such file"),
        (authority.file("ca.pem"), "it contains no revocation list: neither in DER nor in a section X509 CRL"),
    ] {
        let lines = format!("{trusted}\nringkeeper.ssl.crlLocation={location}");
        let mut server = Server::new(&secured(&Port::free(), &lines));
        let (code, printed) = server.start_in_vain();
        assert!(code == Some(2) && printed.contains(expected), "{location}: {code:?} {printed}");
    }
    // Clocks may differ by 15 minutes, so this list is still valid.
    let list = PathBuf::from(authority.file("ca.crl"));
    authority.write_list(&list, 1);
    let place = Place::new(&authority, &format!("ringkeeper.ssl.crlLocation={}", list.display()));
    assert!(place.serves(&alice));
}

#[test]
fn lists_are_read_where_certificates_say() {
    require!(Need::Program("openssl"));
    let authority = Authority::new();
    let list = PathBuf::from(authority.file("ca.crl"));
    let served = list.clone();
    let web = Web::serve(move |path, _| match path {
        "/ca.crl" => fs::read(&served).ok(),
        // A byte more than the limit.
        "/long.crl" => Some(vec![b' '; (16 << 20) + 1]),
        _ => None,
    });
    let at = |path: &str| format!("crlDistributionPoints=URI:{}{path}", web.address);
    let [alice, bob] = ["alice", "bob"].map(|name| authority.certificate(name, &at("/ca.crl")));
    let [silent, long] = ["silent", "long.crl"].map(|name| authority.certificate(name, &at(&format!("/{name}"))));
    let by_file = authority.certificate("file", &format!("crlDistributionPoints=URI:file://{}", list.display()));
    let without = authority.certificate("without", "");
    authority.revoke("bob");
    authority.write_list(&list, 3600);
    let place = Place::new(&authority, "ssl.crl=true");
    for _ in 0..3 {
        assert!(place.serves(&alice));
    }
    assert!(place.serves(&by_file));
    place.assert_refused(&bob, "the certificate of \"CN=bob,O=Revoking\" is refused: it is revoked");
    assert_eq!(web.asked(), 1, "the list is kept");
    place.assert_refused(&without, "its revocation status is unknown: it names no address of a revocation list");
    // A responder that does not answer delays no other client, and is not asked for each connection.
    let waiting = tunnel(place.port.number, client(Some(&silent), ""));
    let waiting = thread::spawn(move || is_served(&waiting));
    wait_for("the silent server to be asked", || (web.asked() == 2).then_some(()));
    assert!(place.serves(&alice) && !waiting.is_finished(), "Alice is served first");
    assert!(!waiting.join().expect("it does not panic"));
    place.assert_refused(&silent, "/silent: it did not answer within 4s");
    assert_eq!(web.asked(), 2);
    place.assert_refused(&long, "/long.crl: length limit exceeded");
}

/// They wait for a list that does not come, and 128 of them are not in the queue any more.
#[test]
fn connections_that_wait_for_an_answer_are_limited() {
    require!(Need::Program("openssl"));
    let authority = Authority::new();
    let web = Web::serve(|_, _| None);
    let certificate = authority.certificate("alice", &format!("crlDistributionPoints=URI:{}/", web.address));
    let read = |file: &str| CertificateDer::from_pem_file(file).expect("it is there");
    let certificates = vec![read(&certificate)];
    let trust = Arc::new(Trust::new(vec![read(&authority.file("ca.pem"))]).expect("an authority"));
    let settings = revocation::Settings { uses_crl: true, ..revocation::Settings::default() };
    let revocation = Revocation::new(settings).expect("there are no files");
    let mut waiting = Vec::new();
    let refused = (0..2048).find_map(|_| {
        let (trust, certificates) = (Arc::clone(&trust), certificates.clone());
        let mut answer = Box::pin(revocation.check(PresentedChain { trust, certificates, stapled: Vec::new() }));
        let answered = future::block_on(future::poll_once(&mut answer));
        waiting.push(answer);
        answered
    });
    let expected = "1024 revocation checks are already waiting";
    assert_eq!(refused, Some(Err(expected.to_owned())));
    assert!(waiting.len() > 1024, "{}", waiting.len());
}

#[test]
fn responders_are_asked() {
    require!(Need::Program("openssl"));
    let authority = Arc::new(Authority::new());
    let asking = Arc::clone(&authority);
    let list = PathBuf::from(authority.file("ca.crl"));
    let served = list.clone();
    let web = Web::serve(move |path, request| match path {
        "/ocsp" => {
            // Each thread uses its own files, because several may run at the same time.
            let name = format!("{:?}", thread::current().id()).replace(['(', ')'], "");
            fs::write(asking.file(&format!("{name}.request")), request).ok()?;
            asking.openssl(&format!(
                "ocsp -index index -CA ca.pem -rsigner ca.pem -rkey ca.key -ndays 1 -reqin {name}.request \
                 -respout {name}.answer"
            ));
            fs::read(asking.file(&format!("{name}.answer"))).ok()
        }
        "/ca.crl" => fs::read(&served).ok(),
        _ => Some(b"nonsense".to_vec()),
    });
    let at = |path: &str| format!("authorityInfoAccess=OCSP;URI:{}{path}", web.address);
    let [alice, bob] = ["alice", "bob"].map(|name| authority.certificate(name, &at("/ocsp")));
    let nonsense = authority.certificate("nonsense", &at("/nonsense"));
    let lists = format!("{}\ncrlDistributionPoints=URI:{}/ca.crl", at("/nonsense"), web.address);
    let either = authority.certificate("either", &lists);
    authority.revoke("bob");
    authority.write_list(&list, 3600);
    let place = Place::new(&authority, "ssl.ocsp=true");
    assert!(place.serves(&alice) && place.serves(&alice));
    assert_eq!(web.asked(), 1, "the answer is kept");
    place.assert_refused(&bob, "the certificate of \"CN=bob,O=Revoking\" is refused: it is revoked");
    place.assert_refused(&nonsense, "/nonsense: its answer is malformed; it names no address of a revocation list");
    assert!(place.serves(&either), "a list helps where the responder does not");
}

/// Apache's servers do not staple either, unless Java has `-Djdk.tls.server.enableStatusRequestExtension=true`.
#[test]
fn servers_staple_nothing() {
    require!(Need::Program("openssl"));
    let authority = Authority::new();
    let place = Place::new(&authority, "ssl.ocsp=true\nssl.clientAuth=want");
    let mut asking = isolated_command("openssl");
    asking.args(["s_client", "-status", "-connect", &format!("127.0.0.1:{}", place.port.number)]);
    let output = asking.stdin(Stdio::null()).output().expect("openssl is installed");
    let said = String::from_utf8_lossy(&output.stdout);
    // OpenSSL 3.6 has the second wording.
    let wordings = ["OCSP response: no response sent", "OCSP responses: no responses sent"];
    assert!(wordings.iter().any(|it| said.contains(it)) && said.contains("TLSv1.3"), "{said}");
}

/// Starts the last server of an ensemble that checks the certificates of the others. Also returns the socket that takes
/// the place of server 1, to which this server connects repeatedly.
fn first_server_replaced(authority: &Authority, checks: &str) -> (Ensemble, TcpListener) {
    let [trusted, key] = [authority.file("ca.pem"), authority.certificate("own", "")];
    let lines = format!(
        "sslQuorum=true\n{checks}\nssl.quorum.trustStore.location={trusted}\nssl.quorum.keyStore.location={key}\n"
    );
    let mut ensemble = Ensemble::new(3, 0, &lines);
    let (_, election) = ports(&ensemble.servers[2])[0];
    let listener = TcpListener::bind(("127.0.0.1", election)).expect("the port is ours");
    ensemble.servers[2].spawn();
    (ensemble, listener)
}

/// The end of a connection that shows this certificate.
fn posing(certificate: &str, stapled: &[u8]) -> ServerConnection {
    let config = ServerConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()));
    let config = config.with_safe_default_protocol_versions().expect("there are some").with_no_client_auth();
    let shown = vec![CertificateDer::from_pem_file(certificate).expect("it is there")];
    let key = PrivateKeyDer::from_pem_file(certificate).expect("it is there");
    let mut config = config.with_single_cert_with_ocsp(shown, key, stapled.to_vec()).expect("they fit");
    // The handshake is the last that it sends.
    config.send_tls13_tickets = 0;
    ServerConnection::new(Arc::new(config)).expect("a configuration that holds")
}

#[test]
fn a_server_whose_connection_ends_while_it_is_checked_is_dialled_again() {
    require!(Need::Program("openssl"));
    let authority = Authority::new();
    let list = PathBuf::from(authority.file("ca.crl"));
    authority.write_list(&list, 3600);
    let (go_on, may_go_on) = mpsc::channel::<()>();
    let may_go_on = Mutex::new(may_go_on);
    let web = Web::serve(move |_, _| {
        may_go_on.lock().ok()?.recv().ok()?;
        fs::read(&list).ok()
    });
    let certificate = authority.certificate("peer", &format!("crlDistributionPoints=URI:{}/ca.crl", web.address));
    let (_ensemble, listener) = first_server_replaced(&authority, "ssl.quorum.crl=true");
    let mut socket = next_connection(&listener);
    let mut connection = posing(&certificate, b"");
    while connection.is_handshaking() {
        connection.complete_io(&mut socket).expect("a handshake");
    }
    wait_for("the check to begin", || (web.asked() == 1).then_some(()));
    drop(socket);
    go_on.send(()).expect("the web server waits");
    next_connection(&listener);
}

/// Java's servers can be configured to staple.
#[test]
fn a_stapled_answer_replaces_the_request_to_the_responder() {
    require!(Need::Program("openssl"));
    let authority = Authority::new();
    let web = Web::serve(|_, _| Some(b"nonsense".to_vec()));
    let certificate = authority.certificate("peer", &format!("authorityInfoAccess=OCSP;URI:{}/", web.address));
    authority.openssl("ocsp -issuer ca.pem -cert peer.crt -reqout request -no_nonce");
    let answer = || {
        authority.openssl(
            "ocsp -index index -CA ca.pem -rsigner ca.pem -rkey ca.key -ndays 1 -reqin request -respout answer",
        );
        fs::read(authority.file("answer")).expect("it is written")
    };
    let good = answer();
    authority.revoke("peer");
    let revoked = answer();

    let (ensemble, listener) = first_server_replaced(&authority, "ssl.quorum.ocsp=true");
    let server = &ensemble.servers[2];
    let is_believed = |stapled: &[u8]| {
        let mut connection = posing(&certificate, stapled);
        let mut socket = next_connection(&listener);
        socket.set_read_timeout(Some(WAIT_TIMEOUT)).expect("not zero");
        let mut hello = [0; 6];
        rustls::Stream::new(&mut connection, &mut socket).read_exact(&mut hello).is_ok_and(|()| hello == [0xff; 6])
    };
    assert!(is_believed(&good));
    assert!(!is_believed(&revoked));
    assert_eq!(web.asked(), 0);
    assert!(!is_believed(b""));
    assert_eq!(web.asked(), 1);
    for why in ["it is revoked", "its revocation status is unknown"] {
        let line = format!("the certificate of \"CN=peer,O=Revoking\" is refused: {why}");
        wait_for("the reason", || server.printed().contains(&line).then_some(()));
    }
}
