//! The login between two servers, by password or by Kerberos, at the server that connects and at the one that accepts.
//!
//! The first byte selects the kind of login, the server, and whether a login is required. Each message of the other
//! server begins with its length.
#![no_main]

use std::sync::{Arc, Mutex};

use bytes::BytesMut;
use libfuzzer_sys::fuzz_target;
use ringkeeper_core::auth::digest_md5::{NONCE_BYTES, Users};
use ringkeeper_core::auth::gssapi::Library;
use ringkeeper_core::auth::kerberos::{Keytab, Tickets};
use ringkeeper_core::auth::quorum::{AcceptedCredentials, Account, Exchange, LoginStep, MechanismInput, Settings};

/// Accepts every ticket, and takes its text as the name of its owner.
struct Credulous(Arc<Mutex<String>>);

impl Library for Credulous {
    fn exchange(&mut self, token: &[u8]) -> Result<(Vec<u8>, Option<String>), String> {
        let name = String::from_utf8_lossy(token).into_owned();
        self.0.lock().expect("no thread panics").clone_from(&name);
        Ok((if name.len().is_multiple_of(2) { Vec::new() } else { b"proof".to_vec() }, Some(name)))
    }

    fn seal(&mut self, message: &[u8]) -> Result<Vec<u8>, String> {
        Ok(message.to_vec())
    }

    fn open(&mut self, message: &[u8]) -> Result<Vec<u8>, String> {
        Ok(message.to_vec())
    }
}

fuzz_target!(|data: &[u8]| {
    let Some((choice, mut rest)) = data.split_first() else { return };
    let (by_kerberos, connects, required) = (choice & 1 != 0, choice & 2 != 0, choice & 4 == 0);
    let keytab = Keytab { file: "/k".to_owned(), service: "zkquorum".to_owned(), principal: None };
    let settings = Settings {
        accepted: match by_kerberos {
            true => AcceptedCredentials::Tickets(keytab, ["zk1".to_owned()].into()),
            false => AcceptedCredentials::Users(Users([("zk".to_owned(), "zksecret".to_owned())].into())),
        },
        required,
        account: Some(match by_kerberos {
            true => Account::Tickets { own: Tickets::default(), service: "zkquorum/_HOST".to_owned() },
            false => Account::User { name: "zk".to_owned(), password: "zksecret".to_owned() },
        }),
    };
    let shown = Arc::new(Mutex::new(String::new()));
    let means = match by_kerberos {
        true => MechanismInput::Kerberos(Box::new(Credulous(Arc::clone(&shown)))),
        false => MechanismInput::Random([7; NONCE_BYTES]),
    };
    let settings = Arc::new(settings);
    let mut exchange = match connects {
        true => Exchange::connect(settings, means),
        false => Exchange::accept(settings, means),
    };
    let mut received = BytesMut::new();
    loop {
        match exchange.step(&mut received) {
            Ok(LoginStep::Send(_)) => {}
            Ok(LoginStep::Receive) => {
                let Some((len, behind)) = rest.split_first() else { return };
                let (piece, behind) = behind.split_at(behind.len().min(usize::from(*len)));
                received.extend_from_slice(piece);
                rest = behind;
            }
            Ok(LoginStep::Done(_)) => {
                // A required login by password always fails, because the input cannot contain a valid response. A
                // required login by Kerberos fails at the accepting server if the ticket names another host than zk1.
                let shown = shown.lock().expect("no thread panics");
                let is_member = shown.split(['/', '@']).nth(1).is_some_and(|host| host.eq_ignore_ascii_case("zk1"));
                assert!(!required || by_kerberos && (connects || is_member), "{shown}");
                return;
            }
            Err(_) => return,
        }
    }
});
