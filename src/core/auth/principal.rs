//! Kerberos principals, `service/host@REALM`, and the identities that they map to.
//!
//! Names from other mechanisms follow the same rules. Most contain no `@`, and stay unchanged.
//!
//! Source: `org.apache.zookeeper.server.auth.KerberosName`, `SaslServerCallbackHandler`.

use super::{AuthError, check_identity};

mod auth_to_local;
mod java_regex;

pub use auth_to_local::AuthToLocal;

/// The parts of a name; `None` if it has another form.
fn split(name: &str) -> Option<(&str, Option<&str>, &str)> {
    let (owner, realm) = name.split_once('@')?;
    if realm.contains(['@', '/']) {
        return None;
    }
    match owner.split_once('/') {
        Some((_, host)) if host.contains('/') => None,
        Some((service, host)) => Some((service, Some(host), realm)),
        None => Some((owner, None, realm)),
    }
}

/// Whether this name is possible: any text without `@`, or a Kerberos name.
pub fn is_valid(name: &str) -> bool {
    !name.contains('@') || split(name).is_some()
}

/// The rules for turning a name into an identity.
#[derive(Clone, Default, Debug)]
pub struct NameRules {
    /// `kerberos.removeHostFromPrincipal`.
    pub remove_host: bool,
    /// `kerberos.removeRealmFromPrincipal`.
    pub remove_realm: bool,
    /// A name to which none of these applies stays as it is.
    pub auth_to_local: AuthToLocal,
    /// The rule `DEFAULT` applies only to names of this realm: `alice` of another realm is another user.
    pub default_realm: String,
}

impl NameRules {
    /// Whether any identity depends on [`NameRules::default_realm`].
    pub fn needs_default_realm(&self) -> bool {
        let shortens = self.remove_host || self.remove_realm;
        shortens && self.auth_to_local.has_default() || self.auth_to_local.has_rule_after_default()
    }

    /// The identity for a proved name. Errors as [`NameRules::map`], and if other users could get it by accident.
    pub fn identity(&self, name: &str) -> Result<String, AuthError> {
        let identity = self.map(name)?;
        let refused = |why| AuthError(format!("the identity of {name:?} would be {identity:?}, whose name {why}"));
        // An empty short name may keep its host or its realm.
        let has_no_user = name.contains('@') && identity.starts_with(['/', '@']);
        check_identity(if has_no_user { "" } else { &identity }).map_err(refused)?;
        Ok(identity)
    }

    /// Applies the rules as Apache does. Errors if the name is not valid, or a rule fails on it.
    pub fn map(&self, name: &str) -> Result<String, AuthError> {
        let Some((service, host, realm)) = split(name) else {
            let malformed = || AuthError(format!("Malformed Kerberos name: {}", name.escape_debug()));
            return is_valid(name).then(|| name.to_owned()).ok_or_else(malformed);
        };
        let parts: Vec<&str> = [realm, service].into_iter().chain(host).collect();
        let short = self.auth_to_local.short_name(&parts, &self.default_realm);
        let failed = |why| AuthError(format!("security.auth_to_local fails for {}: {why}", name.escape_debug()));
        let Some(mut identity) = short.map_err(failed)? else { return Ok(name.to_owned()) };
        if !self.remove_host
            && let Some(host) = host
        {
            identity.extend(["/", host]);
        }
        if !self.remove_realm {
            identity.extend(["@", realm]);
        }
        Ok(identity)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_shortened_as_the_rules_say() {
        let check = |name: &str, expected: [Option<&str>; 4]| {
            let rules = [(false, false), (true, false), (false, true), (true, true)];
            let found = rules.map(|(remove_host, remove_realm)| {
                let default_realm = "EXAMPLE.COM".to_owned();
                NameRules { remove_host, remove_realm, default_realm, ..NameRules::default() }.identity(name).ok()
            });
            assert_eq!(found.each_ref().map(Option::as_deref), expected, "{name}");
        };
        check("bob", [Some("bob"); 4]);
        check("a/b/c", [Some("a/b/c"); 4]);
        let whole = "bob/host.example@EXAMPLE.COM";
        check(whole, [Some(whole), Some("bob@EXAMPLE.COM"), Some("bob/host.example"), Some("bob")]);
        check("bob@EXAMPLE.COM", [Some("bob@EXAMPLE.COM"), Some("bob@EXAMPLE.COM"), Some("bob"), Some("bob")]);
        check("bob/host@OTHER.ORG", [Some("bob/host@OTHER.ORG"); 4]);
        check("a@b@c", [None; 4]);
    }

    /// Apache's results. `tests/library/kerberos_names.rs` compares generated rules.
    #[test]
    fn the_first_rule_that_applies_gives_the_short_name() {
        let hdfs = r"RULE:[2:$1@$0]([nd]n@R\.COM)s/.*/hdfs/";
        for (rules, name, expected) in [
            (&*format!("{hdfs} DEFAULT"), "nn/h@R.COM", Some("hdfs")),
            (&format!("{hdfs}DEFAULT"), "snn/h@R.COM", Some("snn")),
            (&format!("DEFAULT\n{hdfs}"), "nn/h@R.COM", Some("nn")),
            (hdfs, "nn@R.COM", Some("nn@R.COM")),
            (r"RULE:[1:$1@$0](.*@\QAD.ORG\E$)s/@.*//", "alice@AD.ORG", Some("alice")),
            (r"RULE:[1:$1](svc-.*)s/svc-(\w+)-(\d+)/$2$1/", "svc-hive-7@R.COM", Some("7hive")),
            ("RULE:[2:$1](rm|nm)s/.*/yarn/g", "rm/h@R.COM", Some("yarnyarn")),
            ("RULE:[1:$1@$0] DEFAULT", "alice@R.COM", Some("alice@R.COM")),
            ("RULE:[1:$3] DEFAULT", "alice@R.COM", Some("alice@R.COM")),
            ("RULE:[1:$2]", "alice@R.COM", None),
        ] {
            let auth_to_local = rules.parse().unwrap();
            let default_realm = "R.COM".to_owned();
            let names = NameRules { remove_host: true, remove_realm: true, auth_to_local, default_realm };
            assert_eq!(names.identity(name).ok().as_deref(), expected, "{rules} {name}");
        }
    }

    #[test]
    fn invalid_and_unsupported_rules_are_refused() {
        for (rules, expected) in [
            ("RULE:[1:$1]s/@.*///L", "Invalid rule: /L"),
            ("RULE:[2:$1]((rm|nm))", "in the pattern (rm|nm, a ( has no )"),
            (r"RULE:[1:$1]s/(a)\1//", r"in the pattern (a)\1, \1 is not supported here"),
        ] {
            assert_eq!(rules.parse::<AuthToLocal>().unwrap_err(), expected);
        }
    }

    #[test]
    fn which_names_an_acl_may_have() {
        for name in ["", "bob", "bob/h@R", "a/b/c", "@", "bob@"] {
            assert!(is_valid(name), "{name:?}");
        }
        for name in ["a@b@c", "a/b/c@R", "a@b/c"] {
            assert!(!is_valid(name), "{name:?}");
        }
    }

    proptest::proptest! {
        #[test]
        fn no_rule_gives_an_identity_without_a_user(
            name in "[ab]{0,2}(/h)?(@R)?",
            rules in r"RULE:\[[12]:(\$1)?\](s/(a|\.\*)//g?)?( DEFAULT)?",
            remove_host: bool,
            remove_realm: bool,
        ) {
            let auth_to_local = rules.parse().unwrap();
            let default_realm = "R".to_owned();
            let names = NameRules { remove_host, remove_realm, auth_to_local, default_realm };
            let expected = names.map(&name).ok().filter(|id| id.starts_with(['a', 'b']) || name == "/h");
            assert_eq!(names.identity(&name).ok(), expected);
        }
    }
}
