//! The ACL of a subtree decides who may change its quota.

use ringkeeper_core::cnxn::auth::digest_id;
use ringkeeper_core::jute::Write as _;
use ringkeeper_core::proto::client::{Acl, AclList, Id, perms};
use ringkeeper_testkit::*;

use super::admin_snapshots::ADMIN;
use super::shell::shell;

const NO_AUTH: i32 = -102;
const REMOVE_RECURSIVE: i32 = 503;
const OWNER: &str = "owner:password";
const SLOW: &[u8] = b"count=-1,bytes=-1=;writesPerSecond=1";
const COUNTS: &[u8] = b"count=0,bytes=0";

fn logged_in(server: &Server, login: &str) -> Client {
    let mut client = server.client();
    client.call(&auth("digest", login.as_bytes())).ok();
    client
}

/// Creates a znode on which the owner has all permissions, and everybody else `of_others`.
fn create_owned(owner: &mut Client, path: &str, of_others: i32) {
    let acl = AclList::new(vec![
        Acl { perms: perms::ALL, id: Id::new("digest", digest_id(OWNER.as_bytes())) },
        Acl { perms: of_others, id: Id::new("world", "anyone") },
    ]);
    owner.call(&create_as(1, path, None, &acl, PERSISTENT)).ok();
}

#[test]
fn only_the_owners_of_a_subtree_change_its_quota() {
    let server = Server::run(ADMIN);
    let mut owner = logged_in(&server, OWNER);
    create_owned(&mut owner, "/app", perms::READ | perms::CREATE | perms::DELETE);
    let mut stranger = server.client();
    stranger.call(&get("/keeper/feature_flags", false)).ok();
    stranger.call(&create("/zookeeper/quota/app", None)).ok();

    for (name, data) in [("zookeeper_limits", SLOW), ("zookeeper_stats", COUNTS)] {
        let path = format!("/zookeeper/quota/app/{name}");
        let changes =
            [create(&path, Some(data)), set(&path, Some(data)), set_acl(&path, &AclList::OPEN), delete(&path, -1)];
        stranger.call(&multi(&changes[..1]));
        assert_ne!(stranger.call(&exists(&path, false)).err, 0, "a multi has created {name}");
        for mut allowed in [logged_in(&server, OWNER), logged_in(&server, "super:admin")] {
            for change in &changes {
                assert_eq!(stranger.call(change).err, NO_AUTH, "operation {} on {name}", change.op);
                allowed.call(change).ok();
            }
        }
    }

    owner.call(&create("/zookeeper/quota/app/zookeeper_limits", Some(SLOW))).ok();
    let remove_all = Request::new(REMOVE_RECURSIVE, |body| {
        body.put_string("/zookeeper/quota/app");
        body.put_int(100);
    });
    assert_eq!(stranger.call(&remove_all).err, NO_AUTH);
}

#[test]
fn a_quota_needs_the_permission_to_change_its_subtree_or_to_create_it() {
    let server = Server::run("");
    let mut owner = logged_in(&server, OWNER);
    create_owned(&mut owner, "/shared", perms::CREATE);
    create_owned(&mut owner, "/shared/closed", perms::READ);
    create_owned(&mut owner, "/writable", perms::WRITE);
    create_owned(&mut owner, "/managed", perms::ADMIN);
    let mut stranger = server.client();
    for (subtree, expected) in [
        ("/writable", 0),
        ("/managed", 0),
        ("/new", 0),
        ("/shared", NO_AUTH),
        ("/shared/new", 0),
        ("/shared/new/deep", 0),
        ("/shared/closed", NO_AUTH),
        ("/shared/closed/new", NO_AUTH),
        ("/shared/closed/new/deep", NO_AUTH),
    ] {
        let quota = format!("/zookeeper/quota{subtree}");
        stranger.call(&create(&quota, None)).ok();
        let limits = create(&format!("{quota}/zookeeper_limits"), Some(SLOW));
        assert_eq!(stranger.call(&limits).err, expected, "{subtree}");
    }
}

#[test]
fn the_shell_names_the_permission_that_a_quota_needs() {
    let server = Server::run("");
    create_owned(&mut logged_in(&server, OWNER), "/app", perms::READ);
    let set_quota = ["setquota", "-w", "1", "/app"];
    let refused = shell(&server.address()).args(set_quota).output().expect("it can be run");
    let message = String::from_utf8_lossy(&refused.stderr);
    assert_eq!(refused.status.code(), Some(1), "{message}");
    assert!(message.contains("WRITE or ADMIN on its subtree"), "{message}");

    let login = server.dir.write("login", OWNER);
    let allowed = shell(&server.address()).arg("--login-file").arg(login).args(set_quota).output();
    assert_eq!(allowed.expect("it can be run").status.code(), Some(0));
}
