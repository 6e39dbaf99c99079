//! Auth packets, which give a connection its identities.
//!
//! Source: `ZooKeeperServer.processPacket`, `DigestAuthenticationProvider`, `IPAuthenticationProvider`,
//! `EnsembleAuthenticationProvider`.

use std::fmt;
use std::sync::Arc;

use base64::Engine as _;
use sha1::{Digest as _, Sha1};

use crate::auth::digest_md5::{Seed, Users};
use crate::auth::principal::NameRules;
use crate::jute::{Charset, DecodeError, Reader};
use crate::proto::client::Id;
use crate::request::prepare::Rules;
use crate::types;

/// The body of a request with opcode 100.
pub struct AuthPacket<'a> {
    scheme: String,
    /// Null and empty differ.
    auth: Option<&'a [u8]>,
}

/// Errors close the connection without a reply, as with Apache.
pub fn decode(body: &[u8]) -> Result<AuthPacket<'_>, DecodeError> {
    let mut r = Reader::new(body);
    let _type = r.int()?;
    let scheme = r.required_string()?.into_owned();
    Ok(AuthPacket { scheme, auth: r.buffer()? })
}

/// Settings for the authentication of clients.
#[derive(Clone, Default)]
pub struct Settings {
    /// `DigestAuthenticationProvider.superDigest`.
    pub super_digest: Option<String>,
    /// `ringkeeper.digestLoginCharset`: a `digest` login also gets the identity that Apache computes in this charset.
    pub digest_charset: Option<Charset>,
    /// `X509AuthenticationProvider.superUser`.
    pub x509_super_user: Option<String>,
    /// `enforce.auth.schemes`. Empty if authentication is optional.
    pub enforced_schemes: Vec<String>,
    /// `None` if clients cannot log in by SASL.
    pub sasl: Option<Arc<Login>>,
    /// Seed of the nonces for DIGEST-MD5.
    pub nonce_seed: Seed,
    /// `ensembleAuthName`, if the scheme `ensemble` is enabled (`authProvider.*`).
    pub ensemble_names: Option<Vec<String>>,
}

impl Settings {
    /// The identities of a `digest` login, including that of the super user. Empty credentials have none.
    pub fn digest_identities(&self, login: &[u8]) -> Vec<Id> {
        let mut digests = Vec::from_iter((!is_empty_login(login)).then(|| digest_id(login)));
        if let Some(charset) = self.digest_charset {
            // Apache hashes the decoded text as UTF-8, and before 3.7 in the default charset.
            let text = charset.decode(login);
            digests.extend([Charset::Utf8, charset].map(|charset| hashed(&text, &charset.encode(&text))));
            digests.sort_unstable();
            digests.dedup();
        }
        let is_super = self.super_digest.as_ref().is_some_and(|digest| digests.contains(digest));
        let mut ids: Vec<Id> = digests.into_iter().map(|digest| Id::new("digest", digest)).collect();
        if is_super {
            ids.insert(0, Id::new("super", ""));
        }
        ids
    }
}

impl fmt::Debug for Settings {
    /// Hides the digest of the super user.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Settings").field("enforced_schemes", &self.enforced_schemes).finish_non_exhaustive()
    }
}

/// Settings for SASL logins of clients.
#[derive(Clone, Debug)]
pub struct Login {
    /// Users for DIGEST-MD5. `None` if clients log in by Kerberos.
    pub users: Option<Users>,
    /// Rules that turn a proved name into an identity.
    pub names: NameRules,
    /// `superUser` and `superUser.*`: identities with all permissions.
    pub super_users: Vec<String>,
    /// `allowSaslFailedClients`: clients may continue without an identity after a failed login.
    pub allows_failed_clients: bool,
}

/// The result of an auth packet.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// The packet proves these identities.
    Authenticated(Vec<Id>),
    /// The proof is wrong, or the scheme is unknown. Contains the scheme's name.
    Refused(String),
    /// The client expects this ensemble, or names none.
    SameEnsemble {
        /// Whether the client named an ensemble, and this server knows its own name.
        was_named: bool,
    },
    /// The client expects an ensemble with this name.
    OtherEnsemble(String),
}

impl AuthPacket<'_> {
    /// A line for the log, if existing ACLs may have another identity for this login.
    pub fn warning(&self, settings: &Settings) -> Option<String> {
        if self.scheme != "digest" || settings.digest_charset.is_some() {
            return None;
        }
        let login = self.auth?;
        let what = match str::from_utf8(login) {
            _ if is_empty_login(login) => "is empty, so it gets no identity, unlike in Apache",
            _ if login.is_ascii() => return None,
            Ok(_) => "is not ASCII, so it had another identity if Apache ran without UTF-8",
            Err(_) => "is not UTF-8, so it had another identity in Apache",
        };
        // Credentials without a colon may be only a password.
        let text = String::from_utf8_lossy(login);
        let user = types::for_log(text.split_once(':').map_or("", |(user, _)| user));
        Some(format!(
            "The digest login of user '{user}' {what}. If its ACL entries no longer match, set \
             ringkeeper.digestLoginCharset until you have replaced them (docs/security.md, \"Changed identities\")"
        ))
    }

    /// `world` and `auth` cannot be used for authentication. Neither can a digest of null: Apache's provider throws an
    /// exception, which counts as a failure. `shown` are the identities that the client already has: a certificate
    /// counts without a packet.
    pub fn verify(self, rules: &Rules, settings: &Settings, shown: &[Id]) -> Verdict {
        match (self.scheme.as_str(), self.auth, &settings.ensemble_names) {
            ("ip", _, _) => Verdict::Authenticated(Vec::new()),
            ("x509", _, _) if shown.iter().any(|id| id.scheme == "x509") => Verdict::Authenticated(Vec::new()),
            ("digest", Some(auth), _) if rules.digest_scheme => {
                Verdict::Authenticated(settings.digest_identities(auth))
            }
            ("ensemble", name, Some(names)) => match name.map(String::from_utf8_lossy) {
                Some(name) if !name.is_empty() && !names.is_empty() => match names.iter().any(|known| *known == name) {
                    true => Verdict::SameEnsemble { was_named: true },
                    false => Verdict::OtherEnsemble(name.into_owned()),
                },
                _ => Verdict::SameEnsemble { was_named: false },
            },
            _ => Verdict::Refused(self.scheme),
        }
    }
}

/// Turns `user:password` into `user:base64(SHA1("user:password"))` (`generateDigest`).
///
/// Apache decodes the bytes first, which gives different passwords the same hash.
pub fn digest_id(user_and_password: &[u8]) -> String {
    hashed(&String::from_utf8_lossy(user_and_password), user_and_password)
}

fn hashed(login: &str, bytes: &[u8]) -> String {
    let user = login.split(':').next().unwrap_or_default();
    format!("{user}:{}", base64::engine::general_purpose::STANDARD.encode(Sha1::digest(bytes)))
}

/// All clients whose credentials are unset send the same.
fn is_empty_login(login: &[u8]) -> bool {
    matches!(login, b"" | b":")
}

/// Most different warnings about logins that a shard logs. Further ones are dropped.
pub(super) const LOGIN_WARNINGS_MAX: usize = 64;
/// Most identities of one connection. All of them go to the leader with each write (`proto::quorum` accepts at most
/// 1024), and into each ACL with `auth`.
pub const IDENTITIES_MAX: usize = 256;
/// Total size limit of their names.
pub const IDENTITIES_BYTES_MAX: usize = 64 << 10;

/// Adds an identity, unless it exists, at its place in Apache's set, because the order is visible in whoAmI and in ACLs
/// with `auth`. The set is a Java hash map, from `ServerCnxn.authInfo`; identities in the same bucket are ordered by
/// insertion. False if there would be too many.
#[must_use]
pub fn add_identity(ids: &mut Vec<Id>, identity: Id) -> bool {
    if ids.contains(&identity) {
        return true;
    }
    let bytes = ids.iter().map(|id| id.id.len()).sum::<usize>() + identity.id.len();
    if ids.len() >= IDENTITIES_MAX || bytes > IDENTITIES_BYTES_MAX {
        return false;
    }
    ids.push(identity);
    // A map begins with 16 buckets, and doubles them when three quarters are used.
    let mut places = 16;
    while ids.len() as u32 >= places / 4 * 3 {
        places *= 2;
    }
    ids.sort_by_key(|id| {
        let hash = java_hash(id);
        (hash ^ (hash >> 16)) & (places - 1)
    });
    true
}

/// `Id.hashCode`, as the jute compiler generates it.
fn java_hash(id: &Id) -> u32 {
    let of_text =
        |text: &str| text.encode_utf16().fold(0u32, |hash, unit| hash.wrapping_mul(31).wrapping_add(u32::from(unit)));
    [&id.scheme, &id.id].into_iter().fold(17, |hash, text| 37u32.wrapping_mul(hash).wrapping_add(of_text(text)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::jute::Write as _;

    #[test]
    fn identities_are_in_the_order_of_apaches_set() {
        let digest = |user: &str, password: &str| Id::new("digest", digest_id(format!("{user}:{password}").as_bytes()));
        let mut ids = Vec::new();
        for id in [digest("u1", "p1"), digest("u2", "p2"), digest("u1", "p1")] {
            assert!(add_identity(&mut ids, id));
        }
        // A server of version 3.9.5 resolves `auth` in this order.
        assert_eq!(ids, [digest("u2", "p2"), digest("u1", "p1")]);
    }

    #[test]
    fn identities_of_a_connection_fit_into_one_packet() {
        let added = |bytes: usize| {
            let mut ids = Vec::new();
            (0..).take_while(|i| add_identity(&mut ids, Id::new("digest", format!("{i:0bytes$}")))).count()
        };
        assert_eq!(added(10), IDENTITIES_MAX);
        assert_eq!(added(20_000), 3);
    }

    #[test]
    fn null_and_empty_digest_logins_get_no_identity() {
        let verify = |auth| {
            let packet = AuthPacket { scheme: "digest".to_owned(), auth };
            packet.verify(&Rules::default(), &Settings::default(), &[])
        };
        assert_eq!(verify(None), Verdict::Refused("digest".to_owned()));
        for empty in [&b""[..], b":"] {
            assert_eq!(verify(Some(empty)), Verdict::Authenticated(Vec::new()));
        }
    }

    #[test]
    fn clients_of_another_ensemble_are_recognised() {
        let verify = |names: Option<&[&str]>, name: Option<&str>| {
            let names = names.map(|names| names.iter().map(|name| (*name).to_owned()).collect());
            let packet = AuthPacket { scheme: "ensemble".to_owned(), auth: name.map(str::as_bytes) };
            packet.verify(&Rules::default(), &Settings { ensemble_names: names, ..Settings::default() }, &[])
        };
        let known = Verdict::SameEnsemble { was_named: true };
        let skipped = Verdict::SameEnsemble { was_named: false };
        let two: Option<&[&str]> = Some(&["prod", "blue"]);
        assert_eq!([verify(two, Some("prod")), verify(two, Some("blue"))], [known.clone(), known]);
        assert_eq!(verify(two, Some(" prod")), Verdict::OtherEnsemble(" prod".to_owned()));
        for unnamed in [verify(two, None), verify(two, Some("")), verify(Some(&[]), Some("prod"))] {
            assert_eq!(unnamed, skipped);
        }
        assert_eq!(verify(None, Some("prod")), Verdict::Refused("ensemble".to_owned()));
    }

    #[test]
    fn digest_vectors() {
        assert_eq!(digest_id(b"super:admin"), "super:xQJmxLMiHGwaqBvst5y6rkB6HQs=");
        assert_eq!(digest_id(b"user1:12345"), "user1:+owfoSBn/am19roBPzR1/MfCblE=");
    }

    /// An id as the leader gets it from a follower, or from the log.
    fn transmitted(id: &str) -> String {
        let mut bytes = Vec::new();
        bytes.put_string(id);
        Reader::new(&bytes).required_string().unwrap().into_owned()
    }

    proptest::proptest! {
        #[test]
        fn different_digest_logins_never_share_an_identity(
            logins in proptest::collection::btree_set(
                proptest::string::bytes_regex(r"(a|:|\?|ü|😀|😁|\u{fffd}|(?-u:[\xf6\xfc\xc3])){0,4}").unwrap(),
                0..100,
            ),
        ) {
            let mut seen = std::collections::BTreeSet::new();
            for id in logins.iter().flat_map(|login| Settings::default().digest_identities(login)) {
                assert!(seen.insert(transmitted(&id.id)), "{id:?}");
            }
            assert!(seen.len() + 2 >= logins.len());
        }

        #[test]
        fn sasl_identities_are_transmitted_without_loss(name in "[aü日😀\u{fffd}]{0,3}") {
            let is_distinct = !name.is_empty() && !transmitted(&name).contains('\u{fffd}');
            let identity = NameRules::default().identity(&name).ok();
            assert_eq!(identity.map(|id| transmitted(&id)), is_distinct.then_some(name));
        }
    }

    #[test]
    fn apaches_lossy_identity_needs_the_setting() {
        for (charset, login, of_apache) in [
            (Charset::Ascii, "bob:grün".as_bytes(), "bob:gr\u{fffd}\u{fffd}n"),
            (Charset::Ascii, "bob:grün".as_bytes(), "bob:gr??n"),
            (Charset::Latin1, "bob:grün".as_bytes(), "bob:grÃ¼n"),
            (Charset::Utf8, b"bob:gr\xfcn", "bob:gr\u{fffd}n"),
            (Charset::Utf8, b":", ":"),
        ] {
            for digest_charset in [None, Some(charset)] {
                let super_digest = Some(digest_id(of_apache.as_bytes()));
                let settings = Settings { digest_charset, super_digest, ..Settings::default() };
                let is_super = settings.digest_identities(login).contains(&Id::new("super", ""));
                let warning = AuthPacket { scheme: "digest".to_owned(), auth: Some(login) }.warning(&settings);
                assert_eq!([is_super, warning.is_none()], [digest_charset.is_some(); 2], "{of_apache}");
                assert_eq!(settings.digest_identities(b"bob:green").len(), 1);
            }
        }
    }
}
