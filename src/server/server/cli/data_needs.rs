//! The settings without which a server cannot serve some data as before.

use std::collections::BTreeMap;

use ringkeeper_core::proto::client::AclList;
use ringkeeper_core::tree::{ExtendedTypes, Tree};

use crate::config::Config;

/// Bytes of a request or a snapshot's record beside its path and data, with room for a long ACL.
const OVERHEAD_BYTES: usize = 1024;
/// Different ACL schemes that are noted. Further ones are ignored.
const SCHEMES_MAX: usize = 16;

/// Each need comes with the path of one znode that has it, quoted for a terminal.
#[derive(Clone, Default)]
pub(super) struct DataNeeds {
    /// Bytes of the largest data.
    largest: (usize, String),
    /// Bytes of the largest path and data together.
    request_bytes: usize,
    ttl: Option<String>,
    schemes: BTreeMap<String, String>,
}

impl DataNeeds {
    pub(super) fn of(tree: &Tree) -> DataNeeds {
        let mut needs = DataNeeds::default();
        let mut walk = tree.walk();
        while let Some((path, znode)) = walk.next() {
            needs.add_size(path, znode.data_len());
            needs.add_acl(path, znode.acl());
            if znode.meta().owner.looks_like_ttl() {
                needs.add_ttl(path);
            }
        }
        needs
    }

    pub(super) fn add_size(&mut self, path: &[u8], data_bytes: usize) {
        self.request_bytes = self.request_bytes.max(path.len() + data_bytes);
        if data_bytes > self.largest.0 {
            self.largest = (data_bytes, quoted(path));
        }
    }

    pub(super) fn add_acl(&mut self, path: &[u8], acl: &AclList) {
        for entry in acl.entries().unwrap_or_default() {
            if self.schemes.len() < SCHEMES_MAX && !self.schemes.contains_key(&entry.id.scheme) {
                self.schemes.insert(entry.id.scheme.clone(), quoted(path));
            }
        }
    }

    pub(super) fn add_ttl(&mut self, path: &[u8]) {
        self.ttl.get_or_insert_with(|| quoted(path));
    }

    /// The needs of both.
    pub(super) fn with(&self, other: &DataNeeds) -> DataNeeds {
        DataNeeds {
            largest: (&self.largest).max(&other.largest).clone(),
            request_bytes: self.request_bytes.max(other.request_bytes),
            ttl: self.ttl.clone().or_else(|| other.ttl.clone()),
            schemes: other.schemes.clone().into_iter().chain(self.schemes.clone()).collect(),
        }
    }

    /// A sufficient `jute.maxbuffer`, if that of `config` is too small.
    pub(super) fn max_buffer_bytes(&self, config: &Config) -> Option<usize> {
        let is_too_small = self.request_bytes > config.max_buffer_bytes as usize;
        is_too_small.then(|| (self.request_bytes + OVERHEAD_BYTES).next_power_of_two())
    }

    /// One sentence for each setting that `config` lacks.
    pub(super) fn unmet_by(&self, config: &Config) -> Vec<String> {
        let mut unmet = Vec::new();
        if let Some(needed) = self.max_buffer_bytes(config) {
            let (bytes, path) = &self.largest;
            unmet.push(format!(
                "The znode {path} has {bytes} bytes, which clients could not write again: set jute.maxbuffer to {needed} \
                 or more."
            ));
        }
        if config.extended_types == ExtendedTypes::Off
            && let Some(path) = &self.ttl
        {
            unmet.push(format!("TTL znodes such as {path} would never expire: set extendedTypesEnabled=true."));
        }
        for (scheme, path) in &self.schemes {
            let remedy = match scheme.as_str() {
                "digest" if !config.digest_auth_enabled => "set DigestAuthenticationProvider.enabled=true",
                "sasl" if !config.sasl_scheme => "configure SASL for clients (docs/security.md)",
                "x509" if !config.x509_scheme => "configure TLS for clients (docs/security.md)",
                "world" | "ip" | "digest" | "sasl" | "x509" => continue,
                _ => "ringkeeper cannot load its provider, so change these ACLs",
            };
            unmet.push(format!("No client could match the ACL scheme {scheme:?} of znodes such as {path}: {remedy}."));
        }
        unmet
    }
}

fn quoted(path: &[u8]) -> String {
    format!("{:?}", if path.is_empty() { "/".into() } else { String::from_utf8_lossy(path) })
}

#[cfg(test)]
mod tests {
    use ringkeeper_core::proto::client::{Acl, Id};

    use super::*;

    #[test]
    fn each_need_ends_with_its_setting() {
        let mut needs = DataNeeds::default();
        needs.add_size(b"/large", 2_000_000);
        needs.add_ttl(b"/ttl");
        let entry = |scheme: &str| Acl { perms: 1, id: Id { scheme: scheme.to_owned(), id: "a".to_owned() } };
        needs.add_acl(b"", &AclList::new(vec![entry("digest"), entry("sasl")]));
        let unmet = |lines: &str| {
            let config = Config::parse(format!("dataDir=/d\n{lines}").as_bytes(), "zoo.cfg".as_ref()).unwrap().config;
            DataNeeds::default().with(&needs).unmet_by(&config)
        };
        let found = unmet("");
        let expected = ["jute.maxbuffer to 2097152", "extendedTypesEnabled=true", "\"sasl\" of znodes such as \"/\""];
        assert!(found.len() == 3 && found.iter().zip(expected).all(|(line, part)| line.contains(part)), "{found:?}");
        let sasl = "authProvider.1=org.apache.zookeeper.server.auth.SASLAuthenticationProvider";
        assert_eq!(unmet(&format!("jute.maxbuffer=2097152\nextendedTypesEnabled=true\n{sasl}")), [""; 0]);
    }
}
