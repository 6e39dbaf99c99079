//! Security bugs of other servers that showed or allowed clients too much: see docs/internals/security-hazards.md.

use std::io::Write as _;
use std::process::Stdio;

use ringkeeper_core::jute::{Reader, Write as _};
use ringkeeper_core::proto::client::{Acl, AclList, Id, perms};
use ringkeeper_testkit::*;

use super::tls::{golden, secured};

fn entry(perms: i32, scheme: &str, id: &str) -> Acl {
    Acl { perms, id: Id::new(scheme, id) }
}

fn own() -> AclList {
    AclList::new(vec![entry(perms::ALL, "auth", "")])
}

fn get_acl(path: &str) -> Request {
    Request::new(6, |body| body.put_string(path))
}

/// The user in the first entry of an ACL.
fn first_user(reply: &Reply) -> String {
    let mut r = Reader::new(reply.ok());
    let list = AclList::decode(&mut r).expect("it is whole").expect("a list");
    list.entries().expect("it is not open")[0].id.id.clone()
}

/// CVE-2019-0201.
#[test]
fn acls_need_read_permission_and_hashes_need_admin_permission() {
    let server = Server::run("");
    let (mut ann, mut other) = (server.client(), server.client());
    assert_eq!(ann.call(&auth("digest", b"ann:secret")).err, 0);
    ann.call(&create_as(1, "/own", None, &own(), PERSISTENT)).ok();
    let hashed = first_user(&ann.call(&get_acl("/own")));
    // The base64 of 20 bytes.
    assert!(hashed.starts_with("ann:") && hashed.len() == 4 + 28, "{hashed}");
    assert_eq!(other.call(&get_acl("/own")).err, -102);
    let readable = AclList::new(vec![entry(perms::ALL, "digest", &hashed), entry(perms::READ, "world", "anyone")]);
    ann.call(&create_as(1, "/read", None, &readable, PERSISTENT)).ok();
    assert_eq!(first_user(&ann.call(&get_acl("/read"))), hashed);
    assert_eq!(first_user(&other.call(&get_acl("/read"))), "ann:x");
}

/// CVE-2024-23944.
#[test]
fn a_recursive_watch_hides_unreadable_znodes() {
    let server = Server::run("");
    let (mut ann, mut watcher) = (server.client(), server.client());
    assert_eq!(ann.call(&auth("digest", b"ann:secret")).err, 0);
    watcher.call(&add_watch("/", 1)).ok();
    ann.call(&create_as(1, "/hidden", None, &own(), PERSISTENT)).ok();
    ann.call(&create_as(1, "/hidden/name", None, &own(), PERSISTENT)).ok();
    ann.call(&set("/hidden", Some(b"x"))).ok();
    ann.call(&create("/open", None)).ok();
    let paths: Vec<String> = watcher.events_so_far().into_iter().map(|event| event.path).collect();
    assert_eq!(paths, ["/open"]);
}

/// CVE-2026-59739.
#[test]
fn a_returning_client_does_not_hear_of_unreadable_znodes() {
    let server = Server::run("");
    let (mut ann, mut watcher) = (server.client(), server.client());
    assert_eq!(ann.call(&auth("digest", b"ann:secret")).err, 0);
    ann.call(&create_as(1, "/hidden", None, &own(), PERSISTENT)).ok();
    ann.call(&create("/open", None)).ok();
    let both = ["/hidden", "/open"];
    watcher.call(&set_watches(0, &both, &both, &both)).ok();
    let paths: Vec<String> = watcher.events_so_far().into_iter().map(|event| event.path).collect();
    assert_eq!(paths, ["/open"; 3], "data, existence and children");
}

/// CVE-2026-79993.
#[test]
fn clients_cannot_delete_as_the_server_does() {
    const DELETE_CONTAINER: i32 = 20;
    let server = Server::run("");
    let (mut ann, mut other) = (server.client(), server.client());
    assert_eq!(ann.call(&auth("digest", b"ann:secret")).err, 0);
    ann.call(&create_as(1, "/own", None, &own(), PERSISTENT)).ok();
    assert_eq!(other.call(&Request::new(DELETE_CONTAINER, |body| body.put_string("/own"))).err, -6);
    ann.call(&exists("/own", false)).ok();
}

/// CVE-2026-100235.
#[test]
fn a_revoked_permission_is_gone_for_the_next_request() {
    let server = Server::run("");
    let mut client = server.client();
    client.call(&create("/a", None)).ok();
    let readable = AclList::new(vec![entry(perms::READ, "world", "anyone")]);
    // All arrive before the first is committed.
    client.pipeline(&[set_acl("/a", &readable), set("/a", None), set_acl("/a", &AclList::OPEN)]);
    let errors: Vec<i32> = (0..3).map(|_| client.next_reply().err).collect();
    assert_eq!(errors, [0, -102, -102]);
}

#[test]
fn clients_cannot_have_keys_agreed_on_again() {
    require!(Need::Program("openssl"));
    let port = Port::free();
    let server = Server::run(&secured(&port, ""));
    let files = [("-cert", "bob.pem"), ("-CAfile", "ca.pem")].map(|(option, name)| [option.into(), golden(name)]);
    let mut openssl = isolated_command("openssl")
        .args(["s_client", "-tls1_2", "-connect", &format!("127.0.0.1:{}", port.number)])
        .args(files.iter().flatten())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("openssl is installed");
    let mut input = openssl.stdin.take().expect("it is a pipe");
    // openssl interprets the letter as a command if it arrives alone.
    wait_for("an end of it", || {
        let _ = input.write_all(b"R\n");
        openssl.try_wait().expect("it is our child")
    });
    let output = openssl.wait_with_output().expect("it has ended");
    let printed = [output.stdout, output.stderr].map(|text| String::from_utf8_lossy(&text).into_owned()).concat();
    assert!(printed.contains("RENEGOTIATING") && printed.contains("no renegotiation"), "{printed}");
    server.client().assert_alive();
}
