//! TLS versions, cipher suites and client authentication, by their names in Java.

use rustls::SupportedCipherSuite;
use rustls::SupportedProtocolVersion;
use rustls::crypto::aws_lc_rs::ALL_CIPHER_SUITES;
use rustls::version::{TLS12, TLS13};

/// Whether a server asks clients for certificates.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum ClientAuth {
    /// No.
    None,
    /// Yes, but the certificate is optional.
    Want,
    /// Yes, and the certificate is required.
    #[default]
    Need,
}

impl ClientAuth {
    /// Reads the word in the configuration. An empty word is the default.
    pub fn parse(word: &str) -> Option<ClientAuth> {
        match word.to_ascii_lowercase().as_str() {
            "" | "need" => Some(ClientAuth::Need),
            "want" => Some(ClientAuth::Want),
            "none" => Some(ClientAuth::None),
            _ => None,
        }
    }
}

/// The usable entries of a list, and those that are ignored because they are not safe.
#[derive(Debug)]
pub struct Selection<T> {
    pub used: Vec<T>,
    /// Names that Java knows but this server does not support.
    pub ignored: Vec<String>,
}

/// TLS versions by names such as `TLSv1.3`, separated by commas; all versions for an empty list. Returns an unknown
/// name as error, or the whole list if none of it is usable.
pub fn versions(list: &str) -> Result<Selection<&'static SupportedProtocolVersion>, String> {
    const OLD: [&str; 4] = ["TLSv1.1", "TLSv1", "SSLv3", "SSLv2Hello"];
    let known = |name: &str| match name {
        "TLSv1.2" => Some(vec![&TLS12]),
        "TLSv1.3" => Some(vec![&TLS13]),
        "TLS" => Some(vec![&TLS12, &TLS13]),
        _ => None,
    };
    pick(if list.is_empty() { "TLS" } else { list }, known, |name| OLD.contains(&name))
}

/// Cipher suites by their IANA names, such as `TLS_AES_256_GCM_SHA384`; all suites for an empty list. Errors as for
/// [`versions`].
pub fn cipher_suites(list: &str) -> Result<Selection<SupportedCipherSuite>, String> {
    let name = |suite: &SupportedCipherSuite| format!("{:?}", suite.suite()).replace("TLS13_", "TLS_");
    if list.is_empty() {
        return Ok(Selection { used: ALL_CIPHER_SUITES.to_vec(), ignored: Vec::new() });
    }
    let known = |wanted: &str| ALL_CIPHER_SUITES.iter().find(|suite| name(suite) == wanted).map(|suite| vec![*suite]);
    // Suites with CBC, or without ECDHE.
    let is_old = |name: &str| {
        let starts = ["TLS_RSA_WITH_", "TLS_DHE_", "TLS_DH_", "TLS_ECDH_", "SSL_"];
        starts.iter().any(|start| name.starts_with(start)) || (name.starts_with("TLS_ECDHE_") && name.contains("_CBC_"))
    };
    pick(list, known, is_old)
}

/// Whether there is a cipher suite for one of the versions.
pub fn has_usable_suite(versions: &[&'static SupportedProtocolVersion], suites: &[SupportedCipherSuite]) -> bool {
    suites.iter().any(|suite| versions.iter().any(|version| suite.version().version == version.version))
}

fn pick<T>(
    list: &str,
    known: impl Fn(&str) -> Option<Vec<T>>,
    is_old: impl Fn(&str) -> bool,
) -> Result<Selection<T>, String> {
    let mut picked = Selection { used: Vec::new(), ignored: Vec::new() };
    for name in list.split(',').map(str::trim) {
        match known(name) {
            Some(found) => picked.used.extend(found),
            None if is_old(name) => picked.ignored.push(name.to_owned()),
            None => return Err(name.to_owned()),
        }
    }
    if picked.used.is_empty() { Err(list.to_owned()) } else { Ok(picked) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_have_javas_names() {
        let found =
            |list| versions(list).map(|it| (it.used.iter().map(|it| it.version).collect::<Vec<_>>(), it.ignored));
        let both = vec![TLS12.version, TLS13.version];
        assert_eq!(found(""), Ok((both.clone(), vec![])));
        assert_eq!(found("TLSv1.2, TLSv1.3"), Ok((both, vec![])));
        assert_eq!(found("TLSv1.3,TLSv1.1"), Ok((vec![TLS13.version], vec!["TLSv1.1".to_owned()])));
        assert_eq!(found("TLSv1.1"), Err("TLSv1.1".to_owned()));
        assert_eq!(found("TLSv1.2,TLSv1.4"), Err("TLSv1.4".to_owned()));
    }

    #[test]
    fn suites_have_the_names_of_the_iana() {
        let found = |list: &str| cipher_suites(list).map(|it| (it.used.len(), it.ignored.len()));
        assert_eq!(found("TLS_AES_256_GCM_SHA384,TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"), Ok((2, 0)));
        // It is one of Apache's defaults.
        let old = "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256";
        assert_eq!(found(&format!("TLS_AES_128_GCM_SHA256,{old}")), Ok((1, 1)));
        assert_eq!(found(old), Err(old.to_owned()));
        assert_eq!(found("TLS_AES_256_GCM_SHA385"), Err("TLS_AES_256_GCM_SHA385".to_owned()));
        assert!(found("").is_ok_and(|(used, _)| used >= 9));
    }
}
