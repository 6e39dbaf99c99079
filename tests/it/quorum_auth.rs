//! Authentication between servers.

use std::collections::BTreeSet;
use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use ringkeeper_security::tls::channel::{BUFFER_MIN, Channel};
use ringkeeper_security::tls::name;
use ringkeeper_testkit::*;
use rustls::ClientConnection;
use rustls::pki_types::ServerName;

use super::kerberos::Realm;
use super::observers::{host, master, metric, start_observers_last};
use super::revocation::Authority;
use super::tls::{client, client_that, golden};

const MODULE: &str = "org.apache.zookeeper.server.auth.DigestLoginModule required";

/// A JAAS file for servers that log in as `zk` with this password. The accepting side expects another one.
fn jaas(dir: &Dir, name: &str, password: &str) -> PathBuf {
    let text = format!(
        "QuorumServer {{ {MODULE} user_zk=\"zksecret\"; }};\n\
         QuorumLearner {{ {MODULE} username=\"zk\" password=\"{password}\"; }};\n"
    );
    dir.write(name, &text)
}

fn login_lines(jaas: &Path) -> String {
    format!(
        "java.security.auth.login.config={}\nquorum.auth.enableSasl=true\nquorum.auth.learnerRequireSasl=true\n\
         quorum.auth.serverRequireSasl=true\n",
        jaas.display()
    )
}

/// The stores for TLS between servers, with the key in this file. Its password, if any, is `changeit`.
fn stores(key: &str) -> String {
    let mut lines = String::new();
    for (store, file) in [("keyStore", key), ("trustStore", "trust.p12")] {
        let file = golden(file);
        lines += &format!("ssl.quorum.{store}.location={}\nssl.quorum.{store}.password=changeit\n", file.display());
    }
    lines
}

/// For a certificate that is not for the addresses of the servers.
const ANY_NAME: &str = "ssl.quorum.hostnameVerification=false\n";

/// Appends lines to a server's configuration. They override earlier ones.
pub fn add_lines(server: &Server, lines: &str) {
    let text = fs::read_to_string(server.config_path()).expect("it is written");
    fs::write(server.config_path(), format!("{text}\n{lines}\n")).expect("it can be written");
}

/// The quorum port and the election port of each server.
pub fn ports(server: &Server) -> Vec<(u16, u16)> {
    let text = fs::read_to_string(server.config_path()).expect("it is written");
    let lines = text.lines().filter(|line| line.starts_with("server."));
    let number = |part: Option<&str>| part.and_then(|part| part.parse().ok()).expect("a port");
    lines
        .map(|line| {
            let mut parts = line.split(':').skip(1);
            (number(parts.next()), number(parts.next()))
        })
        .collect()
}

/// Creates a znode at each server, and checks that all servers have it.
#[track_caller]
fn assert_all_take_part(ensemble: &Ensemble, name: &str) {
    for (index, server) in ensemble.servers.iter().enumerate().filter(|(_, server)| server.is_running()) {
        let path = format!("/{name}{index}");
        server.client().call(&create(&path, Some(b"here"))).ok();
        ensemble.assert_everywhere(&path, Some(b"here"));
    }
}

/// Creates znodes at any available server until it is stopped.
pub struct Load {
    stop: Arc<AtomicBool>,
    /// The names of the acknowledged znodes.
    names: Arc<Mutex<Vec<String>>>,
    thread: JoinHandle<()>,
}

/// The load is a series of pipelined bursts, because each round trip costs unoptimized servers more than its writes.
const BURST_WRITES: usize = 8;
const BURST_PAUSE: Duration = Duration::from_millis(40);

impl Load {
    pub fn begin(ensemble: &Ensemble) -> Load {
        let addresses: Vec<String> = ensemble.servers.iter().map(Server::address).collect();
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let names: Arc<Mutex<Vec<String>>> = Arc::default();
        let acknowledged = Arc::clone(&names);
        let thread = thread::spawn(move || {
            let mut numbers = 0u64..;
            for address in addresses.iter().cycle() {
                let client = Wire::try_dial(address)
                    .and_then(|wire| Client::shake_hands(wire, &new_session(SESSION_TIMEOUT_MS)));
                if let Some(mut client) = client {
                    'connected: loop {
                        if stopped.load(Ordering::Relaxed) {
                            return;
                        }
                        let names: Vec<String> =
                            numbers.by_ref().take(BURST_WRITES).map(|n| format!("load-{n}")).collect();
                        let writes: Vec<_> = names.iter().map(|name| create(&format!("/{name}"), Some(b"x"))).collect();
                        client.pipeline(&writes);
                        for name in names {
                            let Some(Frame::Reply(Reply { err: 0, .. })) = client.try_next() else { break 'connected };
                            acknowledged.lock().unwrap().push(name);
                        }
                        thread::sleep(BURST_PAUSE);
                    }
                }
                thread::sleep(Duration::from_millis(5));
            }
            unreachable!("there are servers")
        });
        Load { stop, names, thread }
    }

    /// Waits for some further acknowledged writes. While a server is down, they show that the others are a quorum.
    #[track_caller]
    pub fn assert_progress(&self) {
        let count = || self.names.lock().unwrap().len();
        let wanted = count() + 10;
        wait_for("further writes", || (count() >= wanted).then_some(()));
    }

    /// Checks that each server has all acknowledged znodes.
    #[track_caller]
    pub fn end(self, ensemble: &Ensemble) {
        self.assert_progress();
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().expect("it does not panic");
        let names = self.names.lock().unwrap();
        for server in &ensemble.servers {
            let mut client = server.client();
            client.call(&sync("/"));
            let found: BTreeSet<String> = client.call(&children("/", false)).children().0.into_iter().collect();
            for name in names.iter() {
                assert!(found.contains(name), "/{name} is missing at {}", server.address());
            }
        }
    }
}

/// For each stage, restarts one server after the other with these additional lines.
#[track_caller]
fn walk(ensemble: &mut Ensemble, load: &Load, stages: &[String]) {
    for stage in stages {
        for index in 0..ensemble.servers.len() {
            ensemble.servers[index].stop();
            load.assert_progress();
            add_lines(&ensemble.servers[index], stage);
            ensemble.servers[index].start();
        }
        ensemble.wait_until_all_serve();
    }
}

/// An Apache server that replaces one of the ensemble.
struct Apache(Child);

impl Apache {
    fn start(server: &Server, id: usize, java: &[String]) -> Apache {
        let root = repository();
        let mut command = isolated_command(root.join("tests/harness/apache.sh"));
        command.arg("run").arg("--data").arg(server.dir.path().join("apache"));
        command.args(["--port", &server.port().to_string(), "--myid", &id.to_string()]);
        let text = fs::read_to_string(server.config_path()).expect("it is written");
        let ours = ["dataDir", "clientPort", "ringkeeper.", "java.", "admin.", "maxClientCnxns"];
        for line in text.lines().filter(|line| !line.is_empty() && !ours.iter().any(|key| line.starts_with(key))) {
            command.args(["--cfg", line]);
        }
        for option in java {
            command.args(["--java", option]);
        }
        let out = fs::File::create(server.dir.path().join("apache.out")).expect("its output can be kept");
        let err = out.try_clone().expect("a descriptor can be had");
        Apache(command.stdin(Stdio::null()).stdout(out).stderr(err).spawn().expect("it can be run"))
    }
}

impl Drop for Apache {
    fn drop(&mut self) {
        self.0.kill().expect("it is our child");
        self.0.wait().expect("it is our child");
    }
}

/// Runs an Apache server as the second of three. It accepts and makes connections, leads and follows.
fn mix_with_apache(lines: &str, java: &[String]) {
    mix(Ensemble::new(3, 0, lines), java);
}

fn mix(mut ensemble: Ensemble, java: &[String]) {
    let apache = Apache::start(&ensemble.servers[1], 2, java);
    ensemble.servers[0].spawn();
    ensemble.wait_for_mode(0, "following", |mode| mode == "follower");
    ensemble.servers[2].spawn();
    ensemble.wait_for_mode(2, "following", |mode| mode == "follower");
    assert_all_take_part(&ensemble, "under_apache");
    drop(apache);
    ensemble.wait_for_mode(2, "leading", |mode| mode == "leader");
    let _apache = Apache::start(&ensemble.servers[1], 2, java);
    let address = ensemble.servers[1].address();
    wait_for("Apache's server to follow", || {
        try_ask(&address, "srvr").filter(|answer| answer.contains("Mode: follower"))
    });
    assert_all_take_part(&ensemble, "over_apache");
    let mut client = Client::connect(&address);
    client.call(&sync("/"));
    assert_eq!(client.call(&get("/over_apache2", false)).data().0.as_deref(), Some(&b"here"[..]));
}

#[test]
fn servers_that_log_in_are_an_ensemble() {
    let dir = Dir::new();
    let ensemble = Ensemble::run(3, 1, &login_lines(&jaas(&dir, "jaas.conf", "zksecret")));
    assert_all_take_part(&ensemble, "by");
    for server in &ensemble.servers {
        assert!(!server.printed().contains("zksecret"), "{}", server.printed());
    }
}

#[test]
fn a_server_that_cannot_log_in_stays_outside() {
    let dir = Dir::new();
    let mut ensemble = Ensemble::new(3, 0, &login_lines(&jaas(&dir, "jaas.conf", "zksecret")));
    add_lines(&ensemble.servers[2], &login_lines(&jaas(&dir, "bad.conf", "guessed")));
    ensemble.servers.iter_mut().for_each(Server::spawn);
    let leader = ensemble.wait_for_leader_among(&[0, 1]);
    ensemble.wait_for_mode(1 - leader, "following", |mode| mode == "follower");
    let refused = "to the election port: Mismatched response for user 'zk'";
    wait_for("a refusal", || ensemble.servers[0].printed().contains(refused).then_some(()));
    ensemble.servers[0].client().call(&create("/two", Some(b"x"))).ok();
    assert_eq!(ensemble.mode(2), None);
    // It cannot join by skipping the login either.
    let (quorum, _) = ports(&ensemble.servers[leader])[leader];
    let mut wire = Wire::dial(&format!("127.0.0.1:{quorum}"));
    wire.send_bytes(&unhex("0000000b0000000000000000000000140000000000000002000100000000000000000000ffffffff"));
    wire.assert_closed();
    // With the right password, it can join.
    ensemble.servers[2].kill();
    add_lines(&ensemble.servers[2], &login_lines(&dir.path().join("jaas.conf")));
    ensemble.servers[2].start();
    assert_all_take_part(&ensemble, "three");
}

#[test]
fn silent_connections_delay_no_other_server() {
    let dir = Dir::new();
    serve_beside_silent_connections(&login_lines(&jaas(&dir, "jaas.conf", "zksecret")));
}

#[test]
fn silent_connections_delay_no_other_server_with_tls() {
    let slow = "ssl.quorum.handshakeDetectionTimeoutMillis=1000000";
    serve_beside_silent_connections(&format!("sslQuorum=true\n{slow}\n{}", stores("server.p12")));
}

/// A login may take longer here than the test waits for anything else.
fn serve_beside_silent_connections(lines: &str) {
    let slow = "initLimit=2000\nquorumCnxnTimeoutMs=1000000\n";
    let mut ensemble = Ensemble::new(3, 0, &format!("{slow}{lines}"));
    ensemble.servers[0].spawn();
    ensemble.servers[1].spawn();
    let leader = ensemble.wait_for_leader_among(&[0, 1]);
    let (quorum, election) = ports(&ensemble.servers[leader])[leader];
    let hello = unhex("ffffffffffff000000000000000000030000000b3132372e302e302e313a31");
    let mut silent = Vec::new();
    for begin in [&b""[..], &hello, &unhex("5f24350135"), &unhex("160301")] {
        for port in [quorum, election] {
            let mut wire = Wire::dial(&format!("127.0.0.1:{port}"));
            wire.send_bytes(begin);
            silent.push(wire);
        }
    }
    ensemble.servers[2].start();
    assert_all_take_part(&ensemble, "beside");
}

/// They are more than may be on their way in at a time, and would stay for longer than the test waits.
#[test]
fn a_server_joins_beside_a_hundred_silent_connections() {
    let slow = "ssl.quorum.handshakeDetectionTimeoutMillis=1000000\nquorumCnxnTimeoutMs=1000000\n";
    let mut ensemble = Ensemble::new(3, 0, &format!("sslQuorum=true\n{slow}{}", stores("server.p12")));
    ensemble.servers[0].spawn();
    ensemble.servers[1].spawn();
    let leader = ensemble.wait_for_leader_among(&[0, 1]);
    let (_, election) = ports(&ensemble.servers[leader])[leader];
    let mut silent: Vec<Wire> = (0..100).map(|_| Wire::dial(&format!("127.0.0.1:{election}"))).collect();
    // The oldest make room.
    silent[..36].iter_mut().for_each(Wire::assert_closed);
    ensemble.servers[2].start();
    assert_all_take_part(&ensemble, "beside");
}

#[test]
fn logins_are_introduced_and_given_up_server_by_server() {
    let dir = Dir::new();
    let jaas = jaas(&dir, "jaas.conf", "zksecret");
    let mut ensemble = Ensemble::run(3, 0, "");
    let load = Load::begin(&ensemble);
    let stages = [
        format!("java.security.auth.login.config={}\nquorum.auth.enableSasl=true", jaas.display()),
        "quorum.auth.learnerRequireSasl=true".to_owned(),
        "quorum.auth.serverRequireSasl=true".to_owned(),
    ];
    walk(&mut ensemble, &load, &stages);
    let (quorum, _) = ports(&ensemble.servers[0])[ensemble.leader()];
    let mut wire = Wire::dial(&format!("127.0.0.1:{quorum}"));
    wire.send_bytes(&[0; 40]);
    wire.assert_closed();
    let back = ["serverRequireSasl", "learnerRequireSasl", "enableSasl"].map(|key| format!("quorum.auth.{key}=false"));
    walk(&mut ensemble, &load, &back);
    load.end(&ensemble);
}

#[test]
#[ignore = "needs Apache's server; part of the suite `mixed-3.9`"]
fn apaches_server_logs_in_and_is_logged_in_to() {
    let dir = Dir::new();
    let jaas = jaas(&dir, "jaas.conf", "zksecret");
    let java =
        [format!("-Djava.security.auth.login.config={}", jaas.display()), "-Dzookeeper.fips-mode=false".to_owned()];
    mix_with_apache(&login_lines(&jaas), &java);
}

/// Server lines have host names, because tickets contain them.
fn on_localhost(_: usize) -> String {
    "localhost".to_owned()
}

/// Settings for Kerberos logins between servers. `learner` is the principal of connecting servers.
fn kerberos_lines(realm: &Realm, learner: &str) -> String {
    let sections = format!(
        "QuorumServer {{ {} }};\nQuorumLearner {{ {} }};\n",
        realm.module("zkquorum/localhost"),
        realm.module(learner)
    );
    let jaas = realm.dir.write(&format!("{}.conf", learner.replace('/', "-")), &sections);
    format!(
        "{}java.security.krb5.conf={}\nquorum.auth.kerberos.servicePrincipal=zkquorum/_HOST\n",
        login_lines(&jaas),
        realm.file("krb5.conf").display()
    )
}

/// Tickets last for 5 s here, so servers need new ones.
#[test]
#[ignore = "needs a key server; part of the suite `mixed-3.9`"]
fn servers_log_in_by_kerberos() {
    let realm = Realm::start(&["zkquorum/localhost", "learner/localhost", "learner/elsewhere", "learner"], 5);
    let mut ensemble = Ensemble::at(on_localhost, 3, 1, &kerberos_lines(&realm, "learner/localhost"));
    ensemble.servers.iter_mut().for_each(Server::spawn);
    ensemble.wait_until_all_serve();
    assert_all_take_part(&ensemble, "by");
    thread::sleep(Duration::from_secs(7));
    let leader = ensemble.leader();
    ensemble.servers[leader].stop();
    ensemble.wait_for_leader_among(&[0, 1, 2].into_iter().filter(|index| *index != leader).collect::<Vec<_>>());
    ensemble.servers[leader].start();
    ensemble.wait_until_all_serve();
    assert_all_take_part(&ensemble, "again");
    // A ticket of the realm is not enough: its principal must contain the host of a server.
    for (learner, why) in [
        ("learner/elsewhere", "the host in learner/elsewhere@KAZOOTEST.ORG is not in any server line"),
        ("learner", "learner@KAZOOTEST.ORG does not contain a host name"),
    ] {
        ensemble.servers[0].stop();
        add_lines(&ensemble.servers[0], &kerberos_lines(&realm, learner));
        ensemble.servers[0].spawn();
        wait_for("a refusal", || ensemble.servers[1].printed().contains(why).then_some(()));
        assert_eq!(ensemble.mode(0), None);
    }
}

#[test]
#[ignore = "needs Apache's server and a key server; part of the suite `mixed-3.9`"]
fn apaches_server_logs_in_by_kerberos() {
    let realm = Realm::start(&["zkquorum/localhost", "learner/localhost"], 3600);
    let lines = kerberos_lines(&realm, "learner/localhost");
    let java = [
        format!("-Djava.security.auth.login.config={}", realm.file("learner-localhost.conf").display()),
        format!("-Djava.security.krb5.conf={}", realm.file("krb5.conf").display()),
    ];
    mix(Ensemble::at(on_localhost, 3, 0, &lines), &java);
}

#[test]
fn servers_log_in_by_tls() {
    let dir = Dir::new();
    let login = login_lines(&jaas(&dir, "jaas.conf", "zksecret"));
    let ensemble = Ensemble::run(3, 1, &format!("sslQuorum=true\nfips-mode=false\n{}{login}", stores("server.p12")));
    assert_all_take_part(&ensemble, "by");
    // More than fits into one record.
    let long = vec![7; 900_000];
    ensemble.servers[0].client().call(&create("/long", Some(&long))).ok();
    ensemble.assert_everywhere("/long", Some(&long));
    for server in &ensemble.servers {
        assert!(!server.printed().contains("changeit"), "{}", server.printed());
    }
    for port in ports(&ensemble.servers[1]).into_iter().flat_map(|(quorum, election)| [quorum, election]) {
        // Only the leader has a learner port.
        if let Some(mut wire) = Wire::try_dial(&format!("127.0.0.1:{port}")) {
            wire.send_bytes(&unhex("ffffffffffff000000000000000000030000000b3132372e302e302e313a31"));
            wire.assert_closed();
        }
    }
}

/// ZOOKEEPER-4886: the observer has already logged in when another server connects back to it.
#[test]
fn an_observer_with_the_smallest_id_logs_in() {
    let dir = Dir::new();
    let mut ensemble = Ensemble::new(4, 0, &login_lines(&jaas(&dir, "jaas.conf", "zksecret")));
    for (index, server) in ensemble.servers.iter().enumerate() {
        let text = fs::read_to_string(server.config_path()).expect("it is written");
        let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
        let first = lines.iter_mut().find(|line| line.starts_with("server.1=")).expect("it is there");
        *first = first.replace("participant", "observer");
        lines.extend((index == 0).then(|| "peerType=observer".to_owned()));
        fs::write(server.config_path(), lines.join("\n") + "\n").expect("it can be written");
    }
    ensemble.servers.iter_mut().for_each(Server::spawn);
    ensemble.wait_for_mode(0, "observing", |mode| mode == "observer");
    ensemble.wait_until_all_serve();
    assert_all_take_part(&ensemble, "by");
}

#[test]
fn observers_learn_from_followers_by_tls() {
    let port = Port::free();
    let lines = format!("observerMasterPort={}\nsslQuorum=true\n4lw.commands.whitelist=*\n", port.number);
    let mut ensemble = Ensemble::at(host, 3, 1, &format!("{lines}{ANY_NAME}{}", stores("server.p12")));
    start_observers_last(&mut ensemble);
    let master = master(&ensemble, 3);
    assert_ne!(master, ensemble.leader(), "an observer learns from a follower");
    assert_all_take_part(&ensemble, "by");
    // The first packet of a learner, without TLS.
    let mut wire = Wire::dial(&format!("{}:{}", host(master + 1), port.number));
    wire.send_bytes(&unhex("0000000b0000000000000000000000140000000000000002000100000000000000000000ffffffff"));
    wire.assert_closed();
    ensemble.servers[master].kill();
    let leader = ensemble.leader();
    let rest = (0..3).find(|index| ![master, leader].contains(index)).expect("a follower");
    wait_for("the observer to find the other follower", || {
        (metric(&ensemble.servers[3], "observer_master_id") == Some(rest as i64 + 1)).then_some(())
    });
    assert_all_take_part(&ensemble, "after");
}

/// Apache resolves the address of a connecting server, and trusts the resulting name (CVE-2026-24281). Here the name
/// must be in the configuration.
#[test]
fn names_of_servers_that_connect_are_compared() {
    require!(Need::Program("openssl"));
    let authority = Authority::new();
    let named = authority.certificate("named", "subjectAltName=DNS:localhost");
    let addressed = authority.certificate("addressed", "subjectAltName=IP:127.0.0.1,IP:::1");
    let lines = |certificate: &str, more: &str| {
        let trusted = authority.file("ca.pem");
        format!(
            "sslQuorum=true\nssl.quorum.trustStore.location={trusted}\nssl.quorum.keyStore.location={certificate}\n{more}\n"
        )
    };
    // Server 3 connects to the others, and they do not connect to it.
    let mut ensemble = Ensemble::new(3, 0, &lines(&addressed, ""));
    add_lines(&ensemble.servers[2], &lines(&named, ""));
    ensemble.servers.iter_mut().for_each(Server::spawn);
    ensemble.wait_for_leader_among(&[0, 1]);
    let refused = "its certificate contains neither its address nor the host name of any server of the ensemble";
    wait_for("a refusal", || ensemble.servers[0].printed().contains(refused).then_some(()));
    assert_eq!(ensemble.mode(2), None);
    // It is accepted with host names in the server lines, or without the check.
    for (host, more) in [("localhost", ""), ("127.0.0.1", "ssl.quorum.hostnameVerification=false")] {
        ensemble.servers.iter_mut().for_each(Server::kill);
        for server in &ensemble.servers {
            let text = fs::read_to_string(server.config_path()).expect("it is written");
            let lines = text.lines().map(|line| match line.split_once(':') {
                Some((server, ports)) if server.starts_with("server.") => {
                    format!("{}={host}:{ports}", server.split('=').next().expect("a number"))
                }
                _ => line.to_owned(),
            });
            let text = lines.collect::<Vec<_>>().join("\n");
            fs::write(server.config_path(), format!("{text}\n{more}\n")).expect("it can be written");
        }
        ensemble.servers.iter_mut().for_each(Server::spawn);
        ensemble.wait_until_all_serve();
    }
}

#[test]
fn a_server_whose_certificate_is_revoked_stays_outside() {
    require!(Need::Program("openssl"));
    let (authority, [good, bad], list) = Authority::with_a_revoked_one();
    let trusted = authority.file("ca.pem");
    let mut ensemble = Ensemble::new(
        3,
        0,
        &format!(
            "sslQuorum=true\nssl.quorum.trustStore.location={trusted}\nssl.quorum.keyStore.location={good}\n\
             ringkeeper.ssl.quorum.crlLocation={list}\n"
        ),
    );
    // It does not check for revoked certificates, and so it connects to the others.
    add_lines(&ensemble.servers[2], &format!("ssl.quorum.keyStore.location={bad}\nringkeeper.ssl.quorum.crlLocation="));
    ensemble.servers.iter_mut().for_each(Server::spawn);
    ensemble.wait_for_leader_among(&[0, 1]);
    let refused = "the certificate of \"CN=bad,O=Revoking\" is refused: it is revoked";
    wait_for("a refusal", || ensemble.servers[0].printed().contains(refused).then_some(()));
    assert_eq!(ensemble.mode(2), None);
    ensemble.servers[2].kill();
    add_lines(&ensemble.servers[2], &format!("ssl.quorum.keyStore.location={good}"));
    ensemble.servers[2].start();
    assert_all_take_part(&ensemble, "by");
}

/// An Apache server misreads a TLS greeting as plain text if its first read returns less than 5 bytes.
#[test]
fn a_client_hello_leaves_in_one_write() {
    let record = first_words(&format!("sslQuorum=true\n{}", stores("server.p12")));
    assert_eq!(record[0], 0x16);
    assert_eq!(record.len(), 5 + usize::from(u16::from_be_bytes([record[3], record[4]])));
    // A version, an id, the length of the address, and the address. A vote may follow.
    let hello = first_words("");
    assert!(hello.starts_with(&[0xff; 6]) && hello.len() >= 20 + usize::from(hello[19]), "{}", hex(&hello));
}

/// The same for a login. Apache's server reads its first packet at once.
#[test]
fn a_login_begins_in_one_write() {
    let dir = Dir::new();
    let mut ensemble = Ensemble::new(3, 0, &login_lines(&jaas(&dir, "jaas.conf", "zksecret")));
    ensemble.servers[0].spawn();
    ensemble.servers[1].spawn();
    let leader = ensemble.wait_for_leader_among(&[0, 1]);
    // Server 3 finds its leader's port for followers here.
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let (quorum, here) = (ports(&ensemble.servers[2])[leader].0, listener.local_addr().expect("it is bound").port());
    let text = fs::read_to_string(ensemble.servers[2].config_path()).expect("it is written");
    let text = text.replace(&format!("=127.0.0.1:{quorum}:"), &format!("=127.0.0.1:{here}:"));
    fs::write(ensemble.servers[2].config_path(), text).expect("it can be written");
    ensemble.servers[2].spawn();
    let mut stream = next_connection(&listener);
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).expect("not zero");
    let mut buffer = [0; 64];
    let got = stream.read(&mut buffer).expect("a packet");
    assert_eq!(hex(&buffer[..got]), "5f2435013501edcc0000000000000000");
}

/// The first write of server 3 to server 1, which does not run.
fn first_words(lines: &str) -> Vec<u8> {
    let mut ensemble = Ensemble::new(3, 0, lines);
    let (_, election) = ports(&ensemble.servers[2])[0];
    let listener = TcpListener::bind(("127.0.0.1", election)).expect("the port is ours");
    ensemble.servers[2].spawn();
    let mut stream = next_connection(&listener);
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).expect("not zero");
    let mut buffer = vec![0; 64 << 10];
    let got = stream.read(&mut buffer).expect("a greeting");
    buffer.truncate(got);
    buffer
}

#[test]
fn a_server_with_a_certificate_of_others_stays_outside() {
    let mut ensemble = Ensemble::new(3, 0, &format!("sslQuorum=true\n{}", stores("server.p12")));
    add_lines(&ensemble.servers[2], &stores("stranger.pem"));
    ensemble.servers.iter_mut().for_each(Server::spawn);
    ensemble.wait_for_mode(0, "following", |mode| mode == "follower");
    let refused = "to the election port: the certificate of \"CN=bob,O=Example Org\" is refused";
    wait_for("a refusal", || ensemble.servers[0].printed().contains(refused).then_some(()));
    ensemble.servers[0].client().call(&create("/two", Some(b"x"))).ok();
    assert_eq!(ensemble.mode(2), None);
}

#[test]
fn each_direction_between_servers_may_have_its_own_ca() {
    let dir = Dir::new();
    let outgoing = dir.path().join("outgoing.pem");
    fs::copy(golden("bob.pem"), &outgoing).expect("it can be copied");
    let lines = format!(
        "sslQuorum=true\n{}{ANY_NAME}ssl.quorum.client.keyStore.location={}\nssl.quorum.server.trustStore.location={}\n",
        stores("server.p12"),
        golden("stranger.pem").display(),
        golden("other-ca.pem").display()
    );
    let mut ensemble = Ensemble::new(3, 0, &lines);
    // Its CA is trusted only for servers that accept.
    add_lines(&ensemble.servers[2], &format!("ssl.quorum.client.keyStore.location={}", outgoing.display()));
    ensemble.servers.iter_mut().for_each(Server::spawn);
    ensemble.wait_for_mode(0, "following", |mode| mode == "follower");
    let refused = "to the election port: the certificate of \"CN=bob,O=Example Org\" is refused";
    wait_for("a refusal", || ensemble.servers[0].printed().contains(refused).then_some(()));
    assert_eq!(ensemble.mode(2), None);
    fs::copy(golden("stranger.pem"), &outgoing).expect("it can be copied");
    ensemble.wait_for_mode(2, "following", |mode| mode == "follower");
    assert_all_take_part(&ensemble, "by");
}

/// Java's greeting has 4 KB when it resumes an earlier session.
#[test]
fn a_long_client_hello_may_come_in_pieces() {
    let mut ensemble = Ensemble::new(3, 0, &format!("sslQuorum=true\n{}", stores("server.p12")));
    ensemble.servers[0].spawn();
    let (_, election) = ports(&ensemble.servers[0])[0];
    let mut config = (*client(Some("server.pem"), "")).clone();
    config.alpn_protocols = (0..20).map(|number| vec![number; 200]).collect();
    let host = ServerName::try_from("localhost").expect("a name");
    let mut channel = Channel::connect(Arc::new(config), host).expect("a configuration that holds");
    let mut stream = wait_for("the port", || TcpStream::connect(("127.0.0.1", election)).ok());
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).expect("not zero");
    stream.set_nodelay(true).expect("it is TCP");
    let mut buffer = vec![0; BUFFER_MIN];
    channel.open(&mut buffer, 0).expect("a greeting");
    assert!(channel.output().len() > 4096);
    while channel.is_handshaking() {
        for piece in channel.output().chunks(1000) {
            stream.write_all(piece).expect("it is taken");
            thread::sleep(Duration::from_millis(20));
        }
        channel.advance(channel.output().len());
        let got = stream.read(&mut buffer[..4096]).expect("an answer");
        assert!(got > 0, "the server closes it");
        channel.keep(&buffer[..got]).expect("a record");
        channel.open(&mut buffer, 0).expect("a server that is believed");
    }
}

/// Servers notice each replaced store, and an invalid one changes nothing.
#[test]
fn stores_between_servers_are_replaced_without_a_restart() {
    let dir = Dir::new();
    let keys = dir.path().join("keys.pem");
    fs::copy(golden("server.pem"), &keys).expect("it can be copied");
    let lines = format!("sslQuorum=true\n{}ssl.quorum.keyStore.location={}\n", stores("server.p12"), keys.display());
    let mut ensemble = Ensemble::run(3, 0, &(lines + ANY_NAME));
    let (_, election) = ports(&ensemble.servers[0])[0];
    assert_eq!(shown_at(election), "CN=server,O=Example Org");
    fs::write(&keys, "damaged").expect("it can be written");
    for server in &ensemble.servers {
        wait_for("a complaint", || server.printed().contains("New connections use the previous stores").then_some(()));
    }
    assert_eq!(shown_at(election), "CN=server,O=Example Org");
    fs::copy(golden("bob.pem"), &keys).expect("it can be copied");
    wait_for("the new certificate", || (shown_at(election) == "CN=bob,O=Example Org").then_some(()));
    // The servers continue, and a restarted one can join.
    ensemble.servers[0].kill();
    ensemble.servers[0].start();
    assert_all_take_part(&ensemble, "by");
}

/// The subject of the certificate of the server on this port.
fn shown_at(port: u16) -> String {
    let host = ServerName::try_from("localhost").expect("a name");
    let config = client_that(Some("server.pem"), "", false);
    let mut connection = ClientConnection::new(config, host).expect("a configuration that holds");
    let mut stream = TcpStream::connect(("127.0.0.1", port)).expect("the port is open");
    while connection.peer_certificates().is_none() {
        connection.complete_io(&mut stream).expect("a handshake");
    }
    name::of_certificate(&connection.peer_certificates().expect("seen")[0]).expect("a name")
}

#[test]
fn an_ensemble_changes_to_tls_and_back_server_by_server() {
    let mut ensemble = Ensemble::run(3, 0, "");
    let load = Load::begin(&ensemble);
    let unified = format!("portUnification=true\n{}", stores("server.p12"));
    let there = [unified, "sslQuorum=true".to_owned(), "portUnification=false".to_owned()];
    walk(&mut ensemble, &load, &there);
    let (_, election) = ports(&ensemble.servers[0])[0];
    let mut plain = Wire::dial(&format!("127.0.0.1:{election}"));
    plain.send_bytes(&unhex("ffffffffffff000000000000000000030000000b3132372e302e302e313a31"));
    plain.assert_closed();
    let back = ["portUnification=true", "sslQuorum=false", "portUnification=false"].map(str::to_owned);
    walk(&mut ensemble, &load, &back);
    load.end(&ensemble);
}

#[test]
#[ignore = "needs Apache's server; part of the suite `mixed-3.9`"]
fn apaches_server_speaks_tls() {
    mix_with_apache(&format!("sslQuorum=true\n{}", stores("server.p12")), &[]);
}
