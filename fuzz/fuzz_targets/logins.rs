//! Parses the messages of a login: a client's response, a server's challenge, Kerberos tokens and names.
#![no_main]

use libfuzzer_sys::fuzz_target;
use ringkeeper_core::auth::digest_md5::{Challenge, Login, NONCE_BYTES, Service, Users};
use ringkeeper_core::auth::distinguished_name;
use ringkeeper_core::auth::gssapi::{Acceptor, Initiator, Library, Step};
use ringkeeper_core::auth::principal::{self, NameRules};

/// Ends each sealed message with an `S`.
struct Fake;

impl Library for Fake {
    fn exchange(&mut self, token: &[u8]) -> Result<(Vec<u8>, Option<String>), String> {
        let is_complete = !token.len().is_multiple_of(3);
        Ok((token.to_vec(), is_complete.then(|| "alice@R".to_owned())))
    }

    fn seal(&mut self, message: &[u8]) -> Result<Vec<u8>, String> {
        Ok([message, b"S"].concat())
    }

    fn open(&mut self, message: &[u8]) -> Result<Vec<u8>, String> {
        message.strip_suffix(b"S").map(<[u8]>::to_vec).ok_or("not sealed".to_owned())
    }
}

/// Each line is a token.
fn log_in_by_kerberos(data: &[u8]) {
    let (mut acceptor, mut initiator) = (Acceptor::new(Fake), Initiator::new(Fake));
    for token in data.split(|byte| *byte == b'\n') {
        match acceptor.step(token) {
            Ok(Step::Token(_)) => {}
            Ok(Step::Authenticated(proof)) => {
                assert!(proof.principal == "alice@R" && token.starts_with(b"\x01"));
                break;
            }
            Err(_) => break,
        }
    }
    for token in data.split(|byte| *byte == b'\n') {
        let was_complete = initiator.is_complete();
        let answer = initiator.step(token);
        assert!(answer.is_err() || !was_complete, "it has said all");
        if answer.is_err() {
            break;
        }
    }
}

fuzz_target!(|data: &[u8]| {
    let users = Users([("bob".to_owned(), "bobsecret".to_owned())].into());
    let challenge = Challenge::new(Service::CLIENTS, &[7; NONCE_BYTES]);
    // No input contains a valid response, which needs the password.
    assert!(challenge.verify(data, &users).is_err());
    let login = Login { service: Service::CLIENTS, user: "bob", password: "bobsecret", authorization: None };
    let _ = login.respond(data, &[1; NONCE_BYTES]);
    let text = String::from_utf8_lossy(data);
    log_in_by_kerberos(data);
    let _ = distinguished_name::is_valid(&text);
    let rules =
        NameRules { remove_host: true, remove_realm: true, default_realm: "R".to_owned(), ..NameRules::default() };
    assert_eq!(rules.map(&text).is_ok(), principal::is_valid(&text));
});
