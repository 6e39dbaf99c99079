//! The features of ClickHouse's Keeper must not make a client fail where it works with Apache.

use ringkeeper_core::jute::Write as _;
use ringkeeper_core::proto::client::{Acl, AclList, Id, perms};
use ringkeeper_testkit::*;

const BAD_ARGUMENTS: i32 = -8;
const NO_NODE: i32 = -101;
const NO_AUTH: i32 = -102;

fn keeper_client(server: &Server) -> Client {
    let mut client = server.client();
    client.call(&get("/keeper/feature_flags", false)).ok();
    client
}

fn multi_read(path: &str, reads: usize) -> Request {
    Request { op: 22, ..multi(&(0..reads).map(|_| get(path, false)).collect::<Vec<_>>()) }
}

#[test]
fn create_if_not_exists_needs_no_permission_for_an_existing_znode() {
    let server = Server::run("");
    let mut client = keeper_client(&server);
    client.call(&create("/clickhouse", None)).ok();
    client.call(&set_acl("/", &AclList::new(vec![Acl { perms: perms::READ, id: Id::new("world", "anyone") }]))).ok();
    let mut ensure = |path| client.call(&create_as(502, path, None, &AclList::OPEN, PERSISTENT)).err;
    assert_eq!(["/clickhouse", "/clickhouse/sessions", "/other"].map(&mut ensure), [0, 0, NO_AUTH]);
}

#[test]
fn only_a_multi_read_may_be_longer_than_jute_maxbuffer() {
    let server = Server::run("");
    let mut client = keeper_client(&server);
    let path = format!("/{}", "b".repeat(110));
    client.call(&create(&path, None)).ok();
    assert!(client.call(&multi_read(&path, 100_000)).ok().len() > 100_000 * 68);
    assert_eq!(client.call(&set(&path, Some(&vec![0; 2 << 20]))).err, BAD_ARGUMENTS);
    client.call(&set(&path, Some(&vec![0; 100_000]))).ok();
    assert_eq!(client.call(&multi_read(&path, 22_000)).err, BAD_ARGUMENTS);
    client.pipeline(&[multi_read(&path, 720), CLOSE_SESSION]);
    assert!(client.wire.rest().len() > 72_000_000);

    let mut of_apache = server.client();
    of_apache.wire.send_bytes(&(2i32 << 20).to_be_bytes());
    of_apache.wire.assert_closed();
}

#[test]
fn the_limits_of_apaches_multi_read_can_be_set() {
    let server = Server::run("multiRead.maxOps=3\nmultiRead.maxResponseBytes=2500\n");
    let mut client = server.client();
    client.call(&create("/a", Some(&[0; 1000]))).ok();
    let codes =
        [("/", 3), ("/", 4), ("/a", 2), ("/a", 3)].map(|(path, reads)| client.call(&multi_read(path, reads)).err);
    assert_eq!(codes, [0, BAD_ARGUMENTS, 0, BAD_ARGUMENTS]);
    for key in ["multiRead.maxOps", "multiRead.maxResponseBytes"] {
        let is_warning = |line: &str| ["WARN", "multiRead of 127.0.0.1:", key].iter().all(|part| line.contains(part));
        wait_for(key, || server.printed().lines().any(is_warning).then_some(()));
    }
}

/// Pulsar's batches count only the bytes of their requests. After an error it fails all their reads.
#[test]
fn a_multi_read_has_no_limit_by_default() {
    let server = Server::run("");
    let mut client = server.client();
    client.call(&create("/ledger", Some(&[0; 70_000]))).ok();
    client.pipeline(&[multi_read("/ledger", 1000), CLOSE_SESSION]);
    assert!(client.wire.rest().len() > 70_000_000);
}

#[test]
fn one_key_disables_the_features() {
    let server = Server::run("ringkeeper.keeperFeatures=false\n");
    let mut client = server.client();
    for path in ["/keeper/feature_flags", "/keeper/api_version", "/keeper/max_request_size"] {
        assert_eq!(client.call(&get(path, false)).err, NO_NODE, "{path}");
    }
}

#[test]
fn the_log_names_use_xid_64() {
    let server = Server::run("");
    let mut handshake = Vec::new();
    handshake.put_int(11);
    handshake.put_bool(false);
    handshake.extend(&encoded(&new_session(30_000))[4..]);
    let mut wire = Wire::dial(&server.address());
    wire.send(&handshake);
    wire.assert_closed();
    wait_for("the reason", || server.printed().contains("disable use_xid_64").then_some(()));
}
