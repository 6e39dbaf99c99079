use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::time::{Duration, SystemTime};

use ringkeeper_testkit::TempDir;
use rustls::pki_types::ServerName;

use super::*;
use crate::tls::channel::{BUFFER_MIN, SEAL_BYTES_MAX};
use crate::tls::{golden, name, options, trust};

fn golden_path(name: &str) -> PathBuf {
    ringkeeper_testkit::repository().join("tests/golden/tls").join(name)
}

fn store(key: &'static str, path: PathBuf, password: &str) -> StoreFile {
    StoreFile { key, path, password: Password::Text(password.to_owned()) }
}

fn settings(key: &str, trusted: &str) -> Settings {
    Settings {
        key_store: Some(store("ssl.keyStore", golden_path(key), "changeit")),
        trust_store: Some(store("ssl.trustStore", golden_path(trusted), "changeit")),
        client_auth: ClientAuth::Need,
        versions: options::versions("").unwrap().used,
        suites: options::cipher_suites("").unwrap().used,
    }
}

/// A client and a server with a connection that carries at most `step` bytes at a time.
struct Pair {
    client: Channel,
    server: Channel,
    step: usize,
}

impl Pair {
    fn new(client: &Settings, server: &Settings) -> Pair {
        let host = ServerName::try_from("localhost").unwrap();
        let client = Channel::connect(client.client(true).unwrap(), host).unwrap();
        Pair { client, server: Channel::accept(server.server().unwrap().config).unwrap(), step: usize::MAX }
    }

    /// Moves records until both ends are idle. Returns the text that client and server received.
    fn run(&mut self) -> Result<[Vec<u8>; 2], String> {
        let mut got = [Vec::new(), Vec::new()];
        let mut buffer = vec![0; BUFFER_MIN];
        self.client.open(&mut buffer, 0).map_err(|error| trust::explain(&error))?;
        loop {
            let mut moved = 0;
            for reader in [1, 0] {
                let (from, to) = match reader {
                    1 => (&mut self.client, &mut self.server),
                    _ => (&mut self.server, &mut self.client),
                };
                let records = from.output();
                let records = &records[..records.len().min(self.step).min(BUFFER_MIN - to.input_offset())];
                buffer[to.input_offset()..][..records.len()].copy_from_slice(records);
                let bytes = records.len();
                from.advance(bytes);
                moved += bytes;
                let text = to.open(&mut buffer, bytes).map_err(|error| trust::explain(&error))?;
                got[reader].extend_from_slice(&buffer[..text]);
            }
            if moved == 0 {
                return Ok(got);
            }
        }
    }
}

#[test]
fn text_comes_out_as_it_went_in_however_it_travels() {
    for versions in ["TLSv1.2", "TLSv1.3"] {
        for step in [usize::MAX, 1, 700] {
            let server =
                Settings { versions: options::versions(versions).unwrap().used, ..settings("server.p12", "trust.jks") };
            let mut pair = Pair::new(&settings("bob.pem", "ca.pem"), &server);
            pair.step = step;
            assert_eq!(pair.run(), Ok([vec![], vec![]]));
            assert!(!pair.server.is_handshaking() && !pair.client.is_handshaking());
            let certificate = &pair.server.peer_certificates().unwrap()[0];
            let (_, parsed) = x509_parser::parse_x509_certificate(certificate).unwrap();
            assert_eq!(name::text(parsed.subject().as_raw()).unwrap(), "CN=bob,O=Example Org");
            let text: Vec<u8> = (0..SEAL_BYTES_MAX).map(|i| i as u8 ^ (i >> 8) as u8).collect();
            pair.client.seal(b"ruok").unwrap();
            pair.client.seal(&text).unwrap();
            pair.server.seal(&text[7..]).unwrap();
            let expected = [text[7..].to_vec(), [b"ruok", &text[..]].concat()];
            assert!(pair.run() == Ok(expected), "{versions} {step}");
            pair.server.end().unwrap();
            assert_eq!(pair.run(), Ok([vec![], vec![]]));
            assert!(pair.client.has_ended() && !pair.server.has_ended());
        }
    }
}

#[test]
fn untrusted_clients_are_refused_with_a_reason() {
    for (client, trusted, expected) in [
        ("version1.pem", "ca.pem", ""),
        ("self.pem", "self.pem", ""),
        ("stranger.pem", "ca.pem", "no certificate of the trust store has signed it"),
        ("expired.pem", "ca.pem", "it has expired"),
    ] {
        for versions in ["TLSv1.2", "TLSv1.3"] {
            let server =
                Settings { versions: options::versions(versions).unwrap().used, ..settings("server.p12", trusted) };
            let found = Pair::new(&settings(client, "ca.pem"), &server).run();
            let why = found.map_or_else(|error| error, |_| String::new());
            assert!(why.ends_with(expected) && why.is_empty() == expected.is_empty(), "{client} {versions}: {why:?}");
        }
    }
}

#[test]
fn a_client_without_a_certificate_is_served_where_it_need_not_have_one() {
    for (client_auth, expected) in [(ClientAuth::None, true), (ClientAuth::Want, true), (ClientAuth::Need, false)] {
        let client = Settings { key_store: None, ..settings("bob.pem", "ca.pem") };
        let server = Settings { client_auth, ..settings("server.p12", "trust.p12") };
        let found = Pair::new(&client, &server).run();
        assert_eq!(found.is_ok(), expected, "{client_auth:?}: {found:?}");
    }
    // With `want`, a certificate is optional, but must be valid.
    let server = Settings { client_auth: ClientAuth::Want, ..settings("server.p12", "trust.p12") };
    assert!(Pair::new(&settings("stranger.pem", "ca.pem"), &server).run().is_err());
}

#[test]
fn corrupt_records_end_the_connection_with_an_alert() {
    let mut pair = Pair::new(&settings("bob.pem", "ca.pem"), &settings("server.p12", "trust.p12"));
    pair.run().unwrap();
    pair.client.seal(b"some text").unwrap();
    let mut records = pair.client.output().to_vec();
    *records.last_mut().unwrap() ^= 1;
    let mut buffer = vec![0; BUFFER_MIN];
    buffer[pair.server.input_offset()..][..records.len()].copy_from_slice(&records);
    assert!(pair.server.open(&mut buffer, records.len()).is_err());
    assert!(!pair.server.output().is_empty());
    let plain = b"\0\0\0\x2dplain text to a secured port";
    let mut server = Channel::accept(settings("server.p12", "trust.p12").server().unwrap().config).unwrap();
    buffer[server.input_offset()..][..plain.len()].copy_from_slice(plain);
    assert!(server.open(&mut buffer, plain.len()).is_err());
}

#[test]
fn the_key_of_an_expired_certificate_is_passed_over() {
    let client = settings("bob.pem", "ca.pem");
    for (name, expected) in [("server-renewed.p12", true), ("expired.pem", false)] {
        let found = Pair::new(&client, &settings(name, "trust.p12")).run();
        assert_eq!(found.is_ok(), expected, "{name}: {found:?}");
    }
}

#[test]
fn problems_name_key_file_and_remedy() {
    let scratch = TempDir::new();
    let with_key = |path: PathBuf, password: Password| Settings {
        key_store: Some(StoreFile { key: "ssl.keyStore", path, password }),
        ..settings("server.p12", "trust.p12")
    };
    let text = |text: &str| Password::Text(text.to_owned());
    let secret = scratch.write("secret", "\u{feff}changeit\r\n");
    assert!(with_key(golden_path("server.jks"), Password::File(secret)).server().is_ok());
    for (settings, expected) in [
        (with_key("/none".into(), text("")), "ssl.keyStore.location = /none: No such file"),
        (
            with_key(golden_path("server.p12"), text("no")),
            "password was incorrect; allowed: the store's own password by ssl.keyStore.password",
        ),
        (
            with_key(golden_path("server.p12"), Password::File("/no".into())),
            "ssl.keyStore.passwordPath = /no: No such file",
        ),
        (with_key(golden_path("trust.p12"), text("changeit")), "trust.p12: there is no private key in it"),
        (settings("server.p12", "trust-empty.p12"), "ssl.trustStore.location"),
        (settings("server.p12", "trust-empty.p12"), "allowed: a trust store as made by: keytool -importcert"),
    ] {
        let problem = settings.server().unwrap_err().to_string();
        assert!(problem.contains(expected), "{problem}");
    }
    let other = [golden("bob.pem"), golden("server.pem")].concat();
    let mixed = scratch.path().join("mixed.pem");
    fs::write(&mixed, other).unwrap();
    // Bob's key is the first in the file, and his certificate too.
    assert!(with_key(mixed.clone(), text("")).server().is_ok());
    fs::write(&mixed, [golden("ca.pem"), golden("server.pem")].concat()).unwrap();
    let problem = with_key(mixed, text("")).server().unwrap_err().to_string();
    assert!(problem.contains("its first certificate is not that of the private key"), "{problem}");
}

#[test]
fn replaced_stores_are_taken_up_and_broken_ones_are_not() {
    let scratch = TempDir::new();
    let path = scratch.path().join("trust.pem");
    let replace = |name: &str, seconds: u64| {
        fs::write(&path, golden(name)).unwrap();
        let modified = SystemTime::now() + Duration::from_secs(seconds);
        fs::File::options().write(true).open(&path).unwrap().set_modified(modified).unwrap();
    };
    replace("ca.pem", 0);
    let settings = Settings {
        trust_store: Some(store("ssl.trustStore", path.clone(), "")),
        ..settings("server.p12", "trust.p12")
    };
    let source = Arc::new(Source::new(settings).unwrap());
    let mut view = View::new(Arc::clone(&source));
    let first = Arc::clone(view.context());
    assert_eq!(source.refresh(), None);
    replace("make.sh", 1);
    assert!(matches!(source.refresh(), Some(Err(_))));
    assert_eq!(source.refresh(), None, "the same fault is told once");
    assert!(Arc::ptr_eq(view.context(), &first));
    replace("other-ca.pem", 2);
    assert_eq!(source.refresh(), Some(Ok(())));
    assert!(!Arc::ptr_eq(view.context(), &first));
}

#[test]
fn a_store_is_read_again_after_chmod() {
    let scratch = TempDir::new();
    let path = scratch.path().join("trust.pem");
    fs::write(&path, golden("ca.pem")).unwrap();
    let trust_store = Some(store("ssl.trustStore", path.clone(), ""));
    let source = Source::new(Settings { trust_store, ..settings("server.p12", "trust.p12") }).unwrap();
    assert_eq!(source.refresh(), None);
    // The clock of files is coarse.
    std::thread::sleep(Duration::from_millis(20));
    fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
    assert_eq!(source.refresh(), Some(Ok(())));
}

/// Kubernetes mounts each file as a link into `..data`, which is itself a link to the directory of the newest version.
#[test]
fn a_secret_that_kubernetes_replaces_is_taken_up() {
    let scratch = TempDir::new();
    let at = |name: &str| scratch.path().join(name);
    let publish = |version: &str, certificate: &str| {
        fs::create_dir(at(version)).unwrap();
        fs::write(at(version).join("ca.crt"), golden(certificate)).unwrap();
        symlink(version, at("..data_tmp")).unwrap();
        fs::rename(at("..data_tmp"), at("..data")).unwrap();
    };
    publish("..1", "ca.pem");
    symlink("..data/ca.crt", at("ca.crt")).unwrap();
    let trust_store = Some(store("ssl.trustStore", at("ca.crt"), ""));
    let source = Source::new(Settings { trust_store, ..settings("server.p12", "trust.p12") }).unwrap();
    assert_eq!(source.refresh(), None);
    publish("..2", "other-ca.pem");
    assert_eq!(source.refresh(), Some(Ok(())));
}

/// Kubernetes' secrets for TLS have `tls.crt` and `tls.key`.
#[test]
fn the_key_may_be_in_a_file_next_to_the_certificate() {
    let scratch = TempDir::new();
    let write = |name: &str, key_store: &str| {
        let text = String::from_utf8(golden(key_store)).unwrap();
        let (key, certificate) = text.split_at(text.find("-----BEGIN CERTIFICATE").unwrap());
        scratch.write(name, if name.ends_with(".key") { key } else { certificate })
    };
    let path = write("tls.crt", "server.pem");
    let settings =
        Settings { key_store: Some(store("ssl.keyStore", path.clone(), "")), ..settings("server.p12", "trust.p12") };
    let problem = settings.server().unwrap_err().to_string();
    assert!(
        problem.contains("there is no private key in it or in ") && problem.contains("/tls.key: No such"),
        "{problem}"
    );
    let key_file = write("tls.key", "server.pem");
    assert_eq!(Pair::new(&super::tests::settings("bob.pem", "ca.pem"), &settings).run(), Ok([vec![], vec![]]));
    let source = Source::new(settings).unwrap();
    assert_eq!(source.identity().key_file, key_file);
    // The files are replaced one after the other, and are valid only together.
    write("tls.key", "bob.pem");
    let refreshed = source.refresh();
    assert!(
        matches!(&refreshed, Some(Err(problem)) if problem.what.contains("not that of the private key")),
        "{refreshed:?}"
    );
    write("tls.crt", "bob.pem");
    assert_eq!(source.refresh(), Some(Ok(())));
}
