//! Clients that connect by TLS, with stores of openssl and keytool from `tests/golden/tls/make.sh`.

use std::fs;
use std::io::{ErrorKind, Read, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use ringkeeper_core::jute::Reader;
use ringkeeper_core::proto::client::{Acl, AclList, Id};
use ringkeeper_security::tls::context::{Password, Settings, StoreFile};
use ringkeeper_security::tls::options::{self, ClientAuth};
use ringkeeper_testkit::*;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, StreamOwned};

use super::revocation::Authority;

const BOB: &str = "CN=bob,O=Example Org";

pub fn golden(name: &str) -> PathBuf {
    repository().join("tests/golden/tls").join(name)
}

/// Settings for a server with a TLS port.
pub fn secured(port: &Port, more: &str) -> String {
    let (keys, trusted) = (golden("server.p12"), golden("trust.jks"));
    format!(
        "secureClientPort={}\nsecureClientPortAddress=127.0.0.1\nssl.keyStore.location={}\n\
         ssl.keyStore.password=changeit\nssl.trustStore.location={}\nssl.trustStore.password=changeit\n{more}\n",
        port.number,
        keys.display(),
        trusted.display()
    )
}

/// A client with the certificate in this file, if any, and these TLS versions.
pub fn client(certificate: Option<&str>, versions: &str) -> Arc<ClientConfig> {
    client_that(certificate, versions, true)
}

/// Like [`client`]. `names_host`: it checks the server's name.
pub fn client_that(certificate: Option<&str>, versions: &str, names_host: bool) -> Arc<ClientConfig> {
    let store = |key, name: &str| StoreFile { key, path: golden(name), password: Password::Text(String::new()) };
    let settings = Settings {
        key_store: certificate.map(|name| store("ssl.keyStore", name)),
        trust_store: Some(store("ssl.trustStore", "ca.pem")),
        client_auth: ClientAuth::None,
        versions: options::versions(versions).expect("they are known").used,
        suites: options::cipher_suites("").expect("all").used,
    };
    settings.client(names_host).expect("the stores are good")
}

fn bob() -> Arc<ClientConfig> {
    client(Some("bob.pem"), "")
}

/// A local port that forwards connections to the server by TLS, so that every client of the tests can use it. If the
/// server refuses or ends the TLS connection, the other one is closed too.
pub fn tunnel(port: u16, config: Arc<ClientConfig>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let address = listener.local_addr().expect("it is bound").to_string();
    thread::spawn(move || {
        for near in listener.incoming() {
            let (near, config) = (near.expect("a connection"), Arc::clone(&config));
            thread::spawn(move || carry(near, port, config));
        }
    });
    address
}

fn carry(mut near: TcpStream, port: u16, config: Arc<ClientConfig>) -> Option<()> {
    let host = ServerName::try_from("localhost").expect("a name");
    let mut connection = ClientConnection::new(config, host).expect("a configuration that holds");
    let mut far = TcpStream::connect(("127.0.0.1", port)).ok()?;
    far.set_nodelay(true).ok()?;
    near.set_nodelay(true).ok()?;
    while connection.is_handshaking() {
        connection.complete_io(&mut far).ok()?;
    }
    let mut far = StreamOwned::new(connection, far);
    for stream in [&near, &far.sock] {
        stream.set_read_timeout(Some(Duration::from_millis(1))).ok()?;
    }
    let mut buffer = vec![0; 64 << 10];
    loop {
        match near.read(&mut buffer) {
            Ok(0) => return None,
            Ok(bytes) => far.write_all(&buffer[..bytes]).ok()?,
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Err(_) => return None,
        }
        match far.read(&mut buffer) {
            Ok(0) => return None,
            Ok(bytes) => near.write_all(&buffer[..bytes]).ok()?,
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Err(_) => return None,
        }
    }
}

pub fn is_served(address: &str) -> bool {
    Client::connect_with(address, &new_session(10_000)).is_some()
}

/// Scheme and user of each identity, sorted.
fn who_am_i(client: &mut Client) -> Vec<(String, String)> {
    let reply = client.call(&Request::new(107, |_| {}));
    let mut r = Reader::new(reply.ok());
    let ids = r.vector(|r| Ok((r.required_string()?.into_owned(), r.required_string()?.into_owned())));
    let mut ids = ids.expect("a list").expect("not null");
    ids.sort();
    ids
}

fn acl(scheme: &str, id: &str) -> AclList {
    AclList::new(vec![Acl { perms: 31, id: Id::new(scheme, id) }])
}

fn pair(scheme: &str, user: &str) -> (String, String) {
    (scheme.to_owned(), user.to_owned())
}

#[test]
fn the_stores_of_one_direction_replace_the_common_ones() {
    let port = Port::free();
    let trusted = format!("ssl.server.trustStore.location={}", golden("other-ca.pem").display());
    let _server = Server::run(&secured(&port, &trusted));
    assert!(is_served(&tunnel(port.number, client(Some("stranger.pem"), ""))));
    assert!(!is_served(&tunnel(port.number, bob())));
    let stores = [("trustStore", "ca.pem"), ("keyStore", "bob.pem"), ("client.keyStore", "stranger.pem")];
    let flags = stores.map(|(store, file)| format!("-Dzookeeper.ssl.{store}.location={file}"));
    let output = super::shell::shell(&format!("localhost:{}", port.number))
        .env("CLIENT_JVMFLAGS", format!("-Dzookeeper.client.secure=true {}", flags.join(" ")))
        .current_dir(golden(""))
        .arg("whoami")
        .output()
        .expect("it can be run");
    assert!(String::from_utf8_lossy(&output.stdout).contains(BOB), "{output:?}");
}

#[test]
fn clients_of_both_tls_versions_get_the_name_in_their_certificate() {
    let port = Port::free();
    let server = Server::run(&secured(&port, &format!("X509AuthenticationProvider.superUser={BOB}")));
    for versions in ["TLSv1.2", "TLSv1.3"] {
        let address = tunnel(port.number, client(Some("version1.pem"), versions));
        let mut version1 = Client::connect(&address);
        let ids = [pair("ip", "127.0.0.1"), pair("x509", "CN=version1,O=Example Org")];
        assert_eq!(who_am_i(&mut version1), ids);
        assert_eq!(version1.call(&auth("x509", b"anything")).err, 0);
    }
    let mut version1 = Client::connect(&tunnel(port.number, client(Some("version1.pem"), "")));
    let mut bob = Client::connect(&tunnel(port.number, bob()));
    let mut plain = server.client();
    assert_eq!(who_am_i(&mut bob), [pair("ip", "127.0.0.1"), pair("super", ""), pair("x509", BOB)]);
    assert_eq!(plain.call(&auth("x509", b"")).err, -115);
    let mut plain = server.client();
    // The identities for `auth`, and who can read the znode.
    version1.call(&create_as(1, "/own", Some(b"own"), &acl("auth", ""), PERSISTENT)).ok();
    assert_eq!(version1.call(&get("/own", false)).data().0.as_deref(), Some(&b"own"[..]));
    assert_eq!(plain.call(&get("/own", false)).err, -102);
    assert_eq!(bob.call(&get("/own", false)).err, 0, "a super user reads all");
    // The server keeps the text, although it never matches.
    let odd = acl("x509", "CN=version1, O=Example Org");
    plain.call(&create_as(1, "/odd", Some(b""), &odd, PERSISTENT)).ok();
    assert_eq!(version1.call(&get("/odd", false)).err, -102);
    let found = bob.call(&Request::new(6, |body| ringkeeper_core::jute::Write::put_string(body, "/odd")));
    let mut expected = Vec::new();
    odd.encode(&mut expected);
    assert!(found.ok().starts_with(&expected));
    let bad = plain.call(&create_as(1, "/bad", Some(b""), &acl("x509", "GN=x"), PERSISTENT));
    assert_eq!(bad.err, -114);
}

#[test]
fn long_replies_and_many_requests_come_through() {
    let port = Port::free();
    let _server = Server::run(&secured(&port, ""));
    let mut client = Client::connect(&tunnel(port.number, bob()));
    let data: Vec<u8> = (0..900_000u32).map(|i| (i ^ (i >> 9)) as u8).collect();
    client.call(&create("/long", Some(&data))).ok();
    let reads = vec![get("/long", false); 20];
    client.pipeline(&reads);
    for _ in reads {
        assert!(client.next_reply().data().0.as_deref() == Some(&data[..]));
    }
    let writes: Vec<Request> = (0..500).map(|_| create_sequential("/s-")).collect();
    client.pipeline(&writes);
    for _ in writes {
        client.next_reply().ok();
    }
    client.call(&CLOSE_SESSION);
    client.wire.assert_closed();
}

/// kazoo polls its socket before each message, even if it has already decrypted that message.
#[test]
fn a_client_that_polls_before_each_message_does_not_stall() {
    const PIPELINED: usize = 1000;
    let port = Port::free();
    let server = Server::run(&secured(&port, ""));
    // Longer than what the server encrypts at once.
    server.client().call(&create("/long", Some(&[7; 150_000]))).ok();
    for versions in ["TLSv1.2", "TLSv1.3"] {
        let host = ServerName::try_from("localhost").expect("a name");
        let mut tls = ClientConnection::new(client(Some("bob.pem"), versions), host).expect("a valid configuration");
        let mut socket = TcpStream::connect(("127.0.0.1", port.number)).expect("the server listens");
        socket.set_read_timeout(Some(WAIT_TIMEOUT)).expect("it is open");
        // Sends frames, reads so many messages, and returns the number of their records.
        let mut exchange = |frames: Vec<u8>, messages: usize| {
            let mut stream = rustls::Stream::new(&mut tls, &mut socket);
            stream.write_all(&frames).and_then(|()| stream.flush()).expect("the server reads");
            let (mut text, mut records) = (Vec::new(), 0);
            for message in 0..messages {
                let is_readable = socket.peek(&mut [0]).is_ok_and(|bytes| bytes == 1);
                assert!(is_readable, "{versions}: stalled before message {message} of {messages}");
                let bytes = loop {
                    match text.first_chunk().map(|length| 4 + u32::from_be_bytes(*length) as usize) {
                        Some(bytes) if bytes <= text.len() => break bytes,
                        _ => text.extend(next_record(&mut tls, &mut socket)),
                    }
                    records += 1;
                };
                text.drain(..bytes);
            }
            assert!(text.is_empty(), "{versions}: too many messages");
            records
        };
        let frames_of = |requests: &[Request]| -> Vec<u8> {
            requests.iter().zip(1..).flat_map(|(request, xid)| framed(&request.encoded(xid))).collect()
        };
        exchange(framed(&encoded(&new_session(SESSION_TIMEOUT_MS))), 1);
        // The replies, and one event.
        exchange(frames_of(&[create("/watched", None), get("/watched", true), delete("/watched", -1)]), 4);
        exchange(frames_of(&[get("/long", false), get("/long", false), exists("/long", false)]), 3);
        exchange(frames_of(&[exists("/long", false), get("/long", false)]), 2);
        let records = exchange(frames_of(&vec![exists("/long", false); PIPELINED]), PIPELINED);
        assert!(records < PIPELINED / 4, "{versions}: small replies took {records} records");
    }
}

/// The text of the next record that has any.
fn next_record(tls: &mut ClientConnection, socket: &mut TcpStream) -> Vec<u8> {
    loop {
        let mut record = vec![0; 5];
        socket.read_exact(&mut record).expect("the header of a record");
        record.resize(5 + usize::from(u16::from_be_bytes([record[3], record[4]])), 0);
        socket.read_exact(&mut record[5..]).expect("the rest of the record");
        let mut rest = &record[..];
        while !rest.is_empty() {
            tls.read_tls(&mut rest).expect("there is room for a record");
        }
        let mut text = vec![0; tls.process_new_packets().expect("a valid record").plaintext_bytes_to_read()];
        if !text.is_empty() {
            tls.reader().read_exact(&mut text).expect("it is decrypted");
            return text;
        }
    }
}

#[test]
fn certificates_are_asked_for_as_configured() {
    for (word, none, good, bad) in
        [("none", true, true, true), ("WANT", true, true, false), ("need", false, true, false)]
    {
        let port = Port::free();
        let _server = Server::run(&secured(&port, &format!("ssl.clientAuth={word}")));
        for (certificate, expected) in
            [(None, none), (Some("bob.pem"), good), (Some("stranger.pem"), bad), (Some("expired.pem"), bad)]
        {
            let address = tunnel(port.number, client(certificate, ""));
            assert_eq!(is_served(&address), expected, "{word} with {certificate:?}");
        }
        if word != "need" {
            let mut nobody = Client::connect(&tunnel(port.number, client(None, "")));
            assert_eq!(who_am_i(&mut nobody), [pair("ip", "127.0.0.1")]);
        }
    }
}

/// Bob's certificate is for 127.0.0.2, so the server refuses it here.
#[test]
fn a_certificate_may_have_to_be_for_the_clients_address() {
    let port = Port::free();
    let _server = Server::run(&secured(&port, "ssl.clientHostnameVerification=true"));
    for (certificate, expected) in [("server.pem", true), ("bob.pem", false)] {
        assert_eq!(is_served(&tunnel(port.number, client(Some(certificate), ""))), expected, "{certificate}");
    }
}

#[test]
fn words_are_answered_by_tls_and_client_hellos_on_the_plain_port_are_not() {
    let port = Port::free();
    let server = Server::run(&secured(&port, "4lw.commands.whitelist=*\nserverCnxnFactory=x.NettyServerCnxnFactory"));
    let address = tunnel(port.number, bob());
    assert_eq!(ask(&address, "ruok"), "imok");
    let conf = ask(&address, "conf");
    assert!(conf.contains(&format!("secureClientPort={}\n", port.number)), "{conf}");
    // Passwords must not appear in any output.
    assert!(!conf.contains("changeit") && !server.printed().contains("changeit"), "{conf}");
    let mut wire = Wire::dial(&server.address());
    wire.send_bytes(&unhex("1603010200010001fc0303"));
    wire.assert_closed();
    let mut wire = Wire::dial(&format!("127.0.0.1:{}", port.number));
    wire.send_bytes(b"ruok");
    wire.assert_closed();
    let mntr = ask(&server.address(), "mntr");
    for metric in ["unsuccessful_handshake\t1", "auth_failed_count\t1", "non_mtls_remote_conn_count\t0"] {
        assert!(mntr.contains(&format!("zk_{metric}\n")), "{metric}: {mntr}");
    }
    // Each question comes without TLS. One by TLS does not count.
    let plain = |mntr: &str| {
        let line = mntr.lines().find_map(|line| line.strip_prefix("zk_non_mtls_local_conn_count\t"));
        line.expect("there is one").parse::<u64>().expect("a number")
    };
    assert_eq!(ask(&address, "ruok"), "imok");
    assert_eq!(plain(&ask(&server.address(), "mntr")), plain(&mntr) + 1);
}

#[test]
fn operators_see_when_a_certificate_ends() {
    require!(Need::Program("openssl"));
    let port = Port::free();
    let server = Server::run(&secured(&port, "4lw.commands.whitelist=mntr"));
    let metrics = ask(&server.address(), "mntr");
    let left = metrics.lines().find_map(|line| line.strip_prefix("zk_ringkeeper_certificate_seconds_left\t"));
    let left: i64 = left.expect("there is one").parse().expect("a number");
    let is_over_in = |seconds: i64| {
        let mut openssl = isolated_command("openssl");
        openssl.args(["x509", "-noout", "-checkend", &seconds.to_string(), "-in"]).arg(golden("server.pem"));
        !openssl.output().expect("openssl is there").status.success()
    };
    assert_eq!([left - 3600, left + 3600].map(is_over_in), [false, true], "{left} s");
}

/// `anyExtendedKeyUsage` allows a client and a server, as with Java.
#[test]
fn a_certificate_may_be_for_any_use() {
    require!(Need::Program("openssl"));
    let authority = Authority::new();
    let [any, mail] = [("any", "anyExtendedKeyUsage"), ("mail", "emailProtection")].map(|(name, usage)| {
        authority.certificate(name, &format!("subjectAltName=DNS:localhost\nextendedKeyUsage={usage}"))
    });
    let trusted = authority.file("ca.pem");
    let port = Port::free();
    let stores = format!("ssl.keyStore.location={any}\nssl.trustStore.location={trusted}");
    let _server = Server::run(&secured(&port, &stores));
    let address = format!("localhost:{}", port.number);
    for (certificate, code) in [(any, 0), (mail, 1)] {
        let mut shell = isolated_command(program_path("ringkeeper-cli"));
        shell.args(["-server", &address, "--ca", &trusted, "--cert", &certificate, "ls", "/"]);
        let output = shell.output().expect("the program can be run");
        assert_eq!(output.status.code(), Some(code), "{certificate}: {output:?}");
    }
}

#[test]
fn one_port_takes_both() {
    let settings = secured(&Port::free(), "client.portUnification=true").replace("secureClientPort", "#");
    let server = Server::run(&settings);
    assert!(ask(&server.address(), "srvr").contains("Mode: standalone"));
    let mut plain = server.client();
    let mut bob = Client::connect(&tunnel(server.port(), bob()));
    assert_eq!(who_am_i(&mut plain), [pair("ip", "127.0.0.1")]);
    assert_eq!(who_am_i(&mut bob), [pair("ip", "127.0.0.1"), pair("x509", BOB)]);
}

#[test]
fn handshakes_are_limited_in_number() {
    let port = Port::free();
    let server = Server::run(&secured(&port, "netty.server.outstandingHandshake.limit=2\n4lw.commands.whitelist=mntr"));
    let secure = format!("127.0.0.1:{}", port.number);
    let mut served = Client::connect(&tunnel(port.number, bob()));
    let silent = Wire::dial(&secure);
    let mut stuck = Wire::dial(&secure);
    stuck.send_bytes(&[0x16, 3]);
    let metric = |name: &str| {
        let mntr = ask(&server.address(), "mntr");
        let line = mntr.lines().find_map(|line| line.strip_prefix(&format!("zk_{name}\t")).map(str::to_owned));
        line.unwrap_or_else(|| panic!("no {name} in {mntr}"))
    };
    wait_for("two handshakes", || (metric("outstanding_tls_handshake") == "2").then_some(()));
    Wire::dial(&secure).assert_closed();
    assert_eq!(metric("tls_handshake_exceeded"), "1");
    served.assert_alive();
    drop((silent, stuck));
    wait_for("the end of both", || (metric("outstanding_tls_handshake") == "0").then_some(()));
    assert!(is_served(&tunnel(port.number, bob())));
}

/// Whether the server agrees on keys, be it that it closes the connection then.
fn shakes_hands(port: u16) -> bool {
    let host = ServerName::try_from("localhost").expect("a name");
    let mut connection = ClientConnection::new(bob(), host).expect("a configuration that holds");
    let mut stream = wait_for("the port", || TcpStream::connect(("127.0.0.1", port)).ok());
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).expect("not zero");
    while connection.is_handshaking() {
        if connection.complete_io(&mut stream).is_err() {
            return false;
        }
    }
    true
}

#[test]
fn a_server_without_a_quorum_may_refuse_handshakes() {
    for (word, expected) in [("true", false), ("false", true)] {
        let port = Port::free();
        let drops = format!("netty.server.earlyDropSecureConnectionHandshakes={word}");
        let mut ensemble = Ensemble::new(3, 0, "");
        let server = &mut ensemble.servers[0];
        let text = fs::read_to_string(server.config_path()).expect("it is written");
        server.dir.write("zoo.cfg", &(text + &secured(&port, &drops)));
        server.spawn();
        assert_eq!(shakes_hands(port.number), expected, "{word}");
        if word == "true" {
            ensemble.servers[1].spawn();
            ensemble.wait_for_mode(0, "following", |mode| mode == "follower");
            assert!(shakes_hands(port.number) && is_served(&tunnel(port.number, bob())));
        }
    }
}

#[test]
fn a_file_with_the_password_wins_over_a_wrong_password() {
    let (port, dir) = (Port::free(), Dir::new());
    let file = dir.write("password", "changeit\n");
    let lines = format!("ssl.keyStore.password=wrong\nssl.keyStore.passwordPath={}", file.display());
    let _server = Server::run(&secured(&port, &lines));
    assert!(is_served(&tunnel(port.number, bob())));
}

#[test]
fn a_new_authority_is_trusted_without_a_restart() {
    let port = Port::free();
    let server = Server::new("");
    let trusted = server.dir.path().join("trust.pem");
    fs::copy(golden("ca.pem"), &trusted).expect("it can be copied");
    // The last of two lines counts.
    server.configure(&secured(&port, &format!("ssl.trustStore.location={}", trusted.display())));
    let mut server = server;
    server.start();
    let mut bob = Client::connect(&tunnel(port.number, bob()));
    let stranger = tunnel(port.number, client(Some("stranger.pem"), ""));
    assert!(!is_served(&stranger));
    fs::write(&trusted, "damaged").expect("it can be written");
    wait_for("a complaint", || server.printed().contains("New connections use the previous stores").then_some(()));
    assert!(is_served(&tunnel(port.number, super::tls::bob())));
    let both = [fs::read(golden("ca.pem")), fs::read(golden("other-ca.pem"))].map(|text| text.expect("it is there"));
    fs::write(&trusted, both.concat()).expect("it can be written");
    wait_for("the new authority to be trusted", || is_served(&stranger).then_some(()));
    bob.assert_alive();
}

#[test]
fn invalid_tls_settings_stop_the_start() {
    for (more, expected) in [
        ("ssl.keyStore.password=wrong", "ssl.keyStore.location = "),
        (
            "ssl.keyStore.password=wrong",
            "password was incorrect; allowed: the store's own password by ssl.keyStore.password",
        ),
        ("ssl.trustStore.location=@/trust-empty.p12", "it contains no trusted certificate"),
        ("ssl.trustStore.location=/none.jks", "ssl.trustStore.location = /none.jks: No such file"),
        ("ssl.clientAuth=perhaps", "ssl.clientAuth = perhaps: it is not known; allowed: none, want, need"),
        ("ssl.enabledProtocols=TLSv1.1", "ssl.enabledProtocols = TLSv1.1: TLSv1.1 cannot be used"),
        ("ssl.authProvider=foo", "No auth provider configured for the SSL authentication scheme 'foo'."),
    ] {
        let more = more.replace("@", &golden("").display().to_string());
        let mut server = Server::new(&secured(&Port::free(), &more));
        let (code, printed) = server.start_in_vain();
        assert!(code == Some(2) && printed.contains(expected), "{more}: {code:?} {printed}");
        assert!(!printed.contains("changeit"), "{printed}");
    }
}

#[test]
fn the_shell_connects_by_tls() {
    let port = Port::free();
    let server = Server::run(&secured(&port, ""));
    let address = format!("127.0.0.1:{}", port.number);
    let path = |name: &str| golden(name).display().to_string();
    let shell = |arguments: &[&str]| {
        let mut command = isolated_command(program_path("ringkeeper-cli"));
        let output = command.args(["-server", &address]).args(arguments).output();
        let output = output.expect("the program can be run");
        [output.stdout, output.stderr].map(|text| String::from_utf8_lossy(&text).into_owned()).concat()
    };
    let printed = shell(&["--ca", &path("ca.pem"), "--cert", &path("bob.pem"), "whoami"]);
    assert!(printed.contains("x509: CN=bob,O=Example Org"), "{printed}");
    // The properties of Apache's shell.
    let properties = format!(
        "zookeeper.client.secure=true\nzookeeper.clientCnxnSocket=org.apache.zookeeper.ClientCnxnSocketNetty\n\
         zookeeper.ssl.keyStore.location={}\nzookeeper.ssl.keyStore.password=changeit\n\
         zookeeper.ssl.trustStore.location={}\nzookeeper.ssl.trustStore.password=changeit\n",
        path("server.jks"),
        path("trust.p12")
    );
    let file = server.dir.write("client.properties", &properties).display().to_string();
    let printed = shell(&["-client-configuration", &file, "whoami"]);
    assert!(printed.contains("x509: CN=server,O=Example Org") && !printed.contains("changeit"), "{printed}");
    // The shell names the missing option.
    let printed = shell(&["ls", "/"]);
    assert!(printed.contains("TLS") && printed.contains("add --ca FILE"), "{printed}");
    let printed = shell(&["--ca", &path("ca.pem"), "ls", "/"]);
    assert!(printed.contains("wants a certificate of yours: add --cert FILE"), "{printed}");
    let printed = shell(&["--ca", &path("other-ca.pem"), "ls", "/"]);
    assert!(printed.contains("no certificate of the trust store has signed it"), "{printed}");
}

#[test]
fn without_a_trust_store_the_shell_trusts_the_authorities_of_the_system() {
    let port = Port::free();
    let server = Server::run(&secured(&port, "ssl.clientAuth=none"));
    let file = server.dir.write("client.properties", "zookeeper.client.secure=true\n");
    for (system, code) in [("ca.pem", 0), ("other-ca.pem", 1)] {
        let mut shell = isolated_command(program_path("ringkeeper-cli"));
        shell.env("SSL_CERT_FILE", golden(system)).arg("-client-configuration").arg(&file);
        shell.args(["-server", &format!("127.0.0.1:{}", port.number), "ls", "/"]);
        let output = shell.output().expect("the program can be run");
        assert_eq!(output.status.code(), Some(code), "{system}: {output:?}");
    }
}
