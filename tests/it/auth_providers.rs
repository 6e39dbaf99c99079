//! `authProvider.N`: the schemes that a server knows, in ACLs and in authentication packets.

use ringkeeper_core::proto::client::{Acl, AclList, Id, perms};
use ringkeeper_testkit::*;

const INVALID_ACL: i32 = -114;
const AUTH_FAILED: i32 = -115;

/// All schemes that an ACL may contain, tried with valid identities.
fn in_lists(server: &Server) -> Vec<&'static str> {
    let mut client = server.client();
    let ids = [
        ("digest", "bob:+owfoSBn/am19roBPzR1/MfCblE="),
        ("ip", "10.0.0.0/8"),
        ("sasl", "bob"),
        ("x509", "CN=bob"),
        ("ensemble", "prod"),
        ("key", "1"),
    ];
    let known = ids.into_iter().filter(|&(scheme, id)| {
        let list = AclList::new(vec![Acl { perms: perms::ALL, id: Id::new(scheme, id) }]);
        let err = client.call(&create_as(1, &format!("/{scheme}"), None, &list, PERSISTENT)).err;
        assert!([0, INVALID_ACL].contains(&err), "{scheme}: {err}");
        err == 0
    });
    known.map(|(scheme, _)| scheme).collect()
}

/// All schemes that an authentication packet may use. For others, the server closes the connection.
fn in_packets(server: &Server) -> Vec<&'static str> {
    let schemes = ["digest", "ip", "sasl", "x509", "ensemble", "key", "world", "auth"].into_iter();
    let known = schemes.filter(|&scheme| {
        let mut client = server.client();
        let err = client.call(&auth(scheme, b"bob:secret")).err;
        if err != 0 {
            assert_eq!(err, AUTH_FAILED, "{scheme}");
            client.wire.assert_closed();
        }
        err == 0
    });
    known.collect()
}

#[test]
fn an_ipv6_address_with_a_dotted_part_is_refused_in_an_acl() {
    let server = Server::run("");
    let mut client = server.client();
    for (id, err) in [("::ffff:127.0.0.1", INVALID_ACL), ("::ffff:10.0.0.0/104", INVALID_ACL), ("::1", 0)] {
        let list = AclList::new(vec![Acl { perms: perms::ALL, id: Id::new("ip", id) }]);
        assert_eq!(client.call(&create_as(1, "/a", None, &list, PERSISTENT)).err, err, "{id}");
    }
}

/// The text after the dot is a label. The class decides, and there may be several.
#[test]
fn a_scheme_is_known_where_its_class_is_named() {
    let class = |name: &str| format!("org.apache.zookeeper.server.auth.{name}AuthenticationProvider");
    for (lines, lists, packets) in [
        (String::new(), &["digest", "ip"][..], &["digest", "ip"][..]),
        (
            format!("authProvider.1={}\nauthProvider.2={}\n", class("Digest"), class("IP")),
            &["digest", "ip"],
            &["digest", "ip"],
        ),
        // These identities come from a login or a certificate, not from a packet.
        (
            format!("authProvider.ours={}\nauthProvider.sasl={}\n", class("SASL"), class("X509")),
            &["digest", "ip", "sasl", "x509"],
            &["digest", "ip"],
        ),
        // This scheme only checks which ensemble a client expects.
        (format!("authProvider.1={}\n", class("Ensemble")), &["digest", "ip"], &["digest", "ip", "ensemble"]),
        ("DigestAuthenticationProvider.enabled=false\n".to_owned(), &["ip"], &["ip"]),
    ] {
        let server = Server::run(&lines);
        assert_eq!((&in_lists(&server)[..], &in_packets(&server)[..]), (lists, packets), "{lines}");
    }
}

/// Apache continues without the scheme, and leaves its znodes unprotected.
#[test]
fn a_class_that_is_not_there_stops_the_start() {
    for class in ["org.apache.zookeeper.server.auth.KeyAuthenticationProvider", "com.example.OurProvider"] {
        let (code, said) = Server::new(&format!("authProvider.1={class}\n")).start_in_vain();
        assert_eq!(code, Some(2), "{said}");
        assert!(said.contains(&format!("authProvider.1 = {class}")), "{said}");
    }
}
