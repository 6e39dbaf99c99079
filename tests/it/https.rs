//! The AdminServer with HTTPS, and the stores of `tests/golden/tls`.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::sync::Arc;

use ringkeeper_testkit::*;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, StreamOwned};

use super::http::{asked, port_in};
use super::revocation::Authority;
use super::tls::{client, golden, secured};

/// The stores, and further settings of the AdminServer.
fn settings(more: &str) -> String {
    format!(
        "admin.enableServer=true\nadmin.serverAddress=127.0.0.1\nadmin.serverPort=0\n\
         ssl.quorum.keyStore.location={}\nssl.quorum.keyStore.password=changeit\n\
         ssl.quorum.trustStore.location={}\nssl.quorum.trustStore.password=changeit\n{more}\n",
        golden("server.p12").display(),
        golden("trust.jks").display()
    )
}

fn run(more: &str) -> (Server, String) {
    let server = Server::run(&settings(more));
    let admin = port_in(&server.printed(), "Started AdminServer on address 127.0.0.1, port ");
    (server, admin)
}

/// Head and body of the answer over TLS; `None` if the server refuses the client.
pub fn asked_by_tls(address: &str, config: Arc<ClientConfig>, request: &str) -> Option<(String, String)> {
    asked_with(address, config, request, "")
}

/// The same with more lines of the head.
fn asked_with(address: &str, config: Arc<ClientConfig>, request: &str, headers: &str) -> Option<(String, String)> {
    let host = ServerName::try_from("localhost").expect("a name");
    let connection = ClientConnection::new(config, host).expect("a configuration that holds");
    let socket = TcpStream::connect(address).expect("it listens");
    socket.set_read_timeout(Some(WAIT_TIMEOUT)).expect("a limit can be set");
    let mut stream = StreamOwned::new(connection, socket);
    write!(stream, "{request} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{headers}\r\n").ok()?;
    let mut text = String::new();
    stream.read_to_string(&mut text).ok()?;
    let (head, body) = text.split_once("\r\n\r\n")?;
    Some((head.to_owned(), body.to_owned()))
}

/// The answer to a request without TLS; empty if the server closes the connection.
fn asked_plainly(address: &str) -> String {
    let mut stream = TcpStream::connect(address).expect("it listens");
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).expect("a limit can be set");
    write!(stream, "GET /commands/ruok HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").expect("it can be sent");
    let mut text = String::new();
    let _ = stream.read_to_string(&mut text);
    text
}

#[test]
fn the_admin_server_speaks_https() {
    let (server, admin) = run("admin.forceHttps=true");
    assert!(!server.printed().contains("only members of an ensemble use it"), "{}", server.printed());
    for versions in ["TLSv1.2", "TLSv1.3"] {
        let (head, body) = asked_by_tls(&admin, client(None, versions), "GET /commands/ruok").expect("it is served");
        assert!(head.starts_with("HTTP/1.1 200"), "{head}");
        assert!(head.contains("strict-transport-security: max-age=86400; includeSubDomains"), "{head}");
        assert!(body.contains("\"command\" : \"ruok\""), "{body}");
    }
    assert_eq!(asked_plainly(&admin), "");
}

#[test]
fn one_port_takes_both_if_it_is_to() {
    let (server, admin) = run("admin.portUnification=true\n4lw.commands.whitelist=*");
    let (head, _) = asked(&admin, "GET /commands/ruok");
    assert!(head.starts_with("HTTP/1.1 200") && !head.contains("strict-transport-security"), "{head}");
    assert!(asked_by_tls(&admin, client(None, ""), "GET /commands/ruok").is_some());
    let mntr = ask(&server.address(), "mntr");
    assert!(mntr.contains("zk_insecure_admin_count\t1\n"), "{mntr}");
}

/// It counts by the trust store of clients.
#[test]
fn a_certificate_may_be_a_login() {
    let port = Port::free();
    let (_server, admin) = run(&secured(&port, "admin.forceHttps=true\nadmin.needClientAuth=true"));
    let (head, body) = asked_with(
        &admin,
        client(Some("bob.pem"), ""),
        "GET /commands/snapshot?streaming=false",
        "Authorization: x509\r\n",
    )
    .expect("it is served");
    assert!(head.starts_with("HTTP/1.1 200") && body.contains("\"error\" : null"), "{head}\n{body}");
}

#[test]
fn a_certificate_meets_the_demand_on_clients_beside_any_login() {
    let port = Port::free();
    let demand = "enforce.auth.enabled=true\nenforce.auth.schemes=x509";
    let (_server, admin) =
        run(&secured(&port, &format!("admin.portUnification=true\nadmin.needClientAuth=true\n{demand}")));
    let request = "GET /commands/snapshot?streaming=false";
    let (status, _, body) = super::console::send(&admin, request, &["Host: x", "Authorization: digest a:b"], b"");
    assert!(status == 403 && String::from_utf8_lossy(&body).contains("a login with x509"), "{status}");
    let answer = asked_with(&admin, client(Some("bob.pem"), ""), request, "Authorization: digest a:b\r\n");
    assert!(answer.expect("it is served").0.starts_with("HTTP/1.1 200"));
}

#[test]
fn a_revoked_certificate_is_no_login() {
    require!(Need::Program("openssl"));
    let (authority, [good, bad], list) = Authority::with_a_revoked_one();
    let trusted = authority.file("ca.pem");
    let port = Port::free();
    let (_server, admin) = run(&secured(
        &port,
        &format!(
            "admin.forceHttps=true\nadmin.needClientAuth=true\nssl.quorum.trustStore.location={trusted}\n\
             ssl.trustStore.location={trusted}\nringkeeper.ssl.crlLocation={list}"
        ),
    ));
    let answered = |certificate: &str| {
        let request = "GET /commands/snapshot?streaming=false";
        let answer = asked_with(&admin, client(Some(certificate), ""), request, "Authorization: x509\r\n");
        answer.expect("the AdminServer does not check for revocation itself").0
    };
    assert!(answered(&good).starts_with("HTTP/1.1 200"));
    assert!(answered(&bad).starts_with("HTTP/1.1 401"));
}

#[test]
fn a_certificate_is_required_if_configured() {
    let (_server, admin) = run("admin.forceHttps=true\nadmin.needClientAuth=true");
    let served = |certificate| asked_by_tls(&admin, client(certificate, ""), "GET /commands/ruok").is_some();
    assert_eq!(
        [None, Some("stranger.pem"), Some("expired.pem"), Some("bob.pem")].map(served),
        [false, false, false, true]
    );
}

#[test]
fn silent_connections_do_not_block_https() {
    let (_server, admin) = run("admin.forceHttps=true\nadmin.idleTimeout=600000");
    // More than the limit of connections.
    let idle: Vec<TcpStream> = (0..100).map(|_| TcpStream::connect(&admin).expect("it listens")).collect();
    assert!(asked_by_tls(&admin, client(None, ""), "GET /commands/ruok").is_some());
    drop(idle);
}

#[test]
fn a_store_that_cannot_be_used_stops_the_start() {
    for (before, after, expected) in [
        ("keyStore.password=changeit", "keyStore.password=other", "ssl.quorum.keyStore.location"),
        ("trust.jks", "nothing.jks", "ssl.quorum.trustStore.location"),
    ] {
        let mut server = Server::new(&settings("admin.forceHttps=true").replace(before, after));
        let (code, said) = server.start_in_vain();
        assert_eq!(code, Some(2), "{said}");
        assert!(said.contains(expected) && said.contains("tests/golden/tls/"), "{said}");
        assert!(!said.contains("other"), "a password: {said}");
    }
}
