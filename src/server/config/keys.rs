//! All keys of zoo.cfg: names, kind of value, default, and what this server does with them.
//!
//! The only table is [`all`], in `keys/table.rs`. The parser, `check-config` and `docs/configuration.md` read it. To
//! add a key, add a line there and, if the key is honoured, a field of [`super::Config`].

use ringkeeper_common::spelling::edit_distance;

use super::values::{Fallback, Kind, MAX_INT, MAX_LONG, MIN_INT, meant_switch};

mod table;

/// One key, or a family of keys if the name ends in `*`.
#[derive(Clone, Copy, Debug)]
pub struct Key {
    /// The name that Apache's code reads in zoo.cfg. A trailing `*` stands for any text, including none.
    pub name: &'static str,
    /// Other names from Apache's manual that its code does not know. Both spellings are accepted.
    pub aliases: &'static [&'static str],
    pub kind: Kind,
    /// The value without the key, as text; empty if there is none. For [`Support::NoEffect`], this is how the server
    /// always behaves, so setting the key to it causes no warning.
    pub default: &'static str,
    pub support: Support,
    /// What an honoured key does, in Markdown, for `docs/configuration.md`. Other keys have [`Support::why`].
    pub description: &'static str,
    /// The syntax of a text that is parsed after [`Kind::check`], for the same page. Empty if `kind` says it all.
    syntax: &'static str,
    /// For a switch about security: its value that protects. See [`Key::lost_protection`].
    protects_if: Option<bool>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Support {
    /// The value is used.
    Honoured,
    /// Only members of an ensemble use the value. On a standalone server, any value but the default causes a warning.
    InEnsemble,
    /// The value is checked, but has no effect, for this reason. Any value but the default causes a warning.
    NoEffect(&'static str),
    /// The server does not start, for this reason, because it would be less safe than Apache without the feature. It
    /// accepts the words of a [`Kind::Word`], and for other kinds only the default.
    Refused(&'static str),
    /// Like [`Support::Refused`], for members of an ensemble. A standalone server does not need the feature, and starts
    /// with a warning.
    RefusedInEnsemble(&'static str),
}

/// The reason why a standalone server ignores a key.
pub(super) const ENSEMBLE_ONLY: &str = "only members of an ensemble use it";

impl Support {
    /// `honoured`, `no effect` or `refused`, for the compatibility table.
    pub fn word(&self) -> &'static str {
        match self {
            Support::Honoured | Support::InEnsemble => "honoured",
            Support::NoEffect(_) => "no effect",
            Support::Refused(_) | Support::RefusedInEnsemble(_) => "refused",
        }
    }

    /// Whether the value is used, at least by some servers.
    pub fn is_honoured(&self) -> bool {
        matches!(self, Support::Honoured | Support::InEnsemble)
    }

    /// The reason for no effect or refusal; empty for an honoured key.
    pub fn why(&self) -> &'static str {
        match self {
            Support::Honoured => "",
            Support::InEnsemble => ENSEMBLE_ONLY,
            Support::NoEffect(why) | Support::Refused(why) | Support::RefusedInEnsemble(why) => why,
        }
    }
}

impl Key {
    const fn new(name: &'static str, kind: Kind, default: &'static str, support: Support) -> Key {
        Key { name, aliases: &[], kind, default, support, description: "", syntax: "", protects_if: None }
    }

    const fn does(mut self, description: &'static str) -> Key {
        self.description = description;
        self
    }

    const fn takes(mut self, syntax: &'static str) -> Key {
        self.syntax = syntax;
        self
    }

    const fn also(mut self, aliases: &'static [&'static str]) -> Key {
        self.aliases = aliases;
        self
    }

    const fn protects_if(mut self, value: bool) -> Key {
        self.protects_if = Some(value);
        self
    }

    /// Why the server must not start with this value: Java reads it as "unprotected", and its author may have meant the
    /// opposite. The server does not guess, because clients may rely on either effect.
    pub(super) fn lost_protection(&self, value: &str) -> Option<String> {
        let protecting = self.protects_if?;
        let open = !protecting;
        let Some(Fallback::Word(counts_as)) = self.kind.instead() else { return None };
        let is_misread = self.kind.check(self.name, value).is_err() && counts_as.parse() == Ok(open);
        let meant = meant_switch(if value.is_empty() { self.default } else { value });
        if !is_misread || meant == Some(open) {
            return None;
        }
        let name = self.name;
        Some(format!(
            "Apache reads this as {open}, which gives no protection. Write {name}={protecting}, or {name}={open} to keep \
             that effect"
        ))
    }

    pub(super) fn is_path(&self) -> bool {
        matches!(self.kind, Kind::Path) || self.syntax == "path"
    }

    /// The part before the `*` of a family; `None` for a single key.
    pub fn family(&self) -> Option<&'static str> {
        self.name.strip_suffix('*')
    }

    /// Whether `value` gives the same behaviour as leaving the key out.
    pub fn is_default(&self, value: &str) -> bool {
        value.eq_ignore_ascii_case(self.default)
    }

    /// Whether Apache reads the key only from the file, not from a Java option.
    pub fn is_native(&self) -> bool {
        table::NATIVE.iter().any(|native| native.name == self.name)
    }
}

/// All known keys, with families last in their section.
pub fn all() -> impl Iterator<Item = &'static Key> {
    table::NATIVE.iter().chain(table::PROPERTIES)
}

/// The tables in Markdown of `docs/configuration.md`. Each key stands in one of them, in the order of [`all`].
pub fn reference_tables() -> String {
    let used = |support| -> String {
        let keys = all().filter(|key| key.support == support);
        let row = |key: &Key| {
            let value = allowed_values(key);
            let default = without_packages(key.default);
            format!("| {} | {} | {value} | {default} |\n", names(key), key.description)
        };
        "| key | effect | value | default |\n| --- | --- | --- | --- |\n".to_owned()
            + &keys.map(row).collect::<String>()
    };
    let unused = |word: &str| {
        let mut rows: Vec<(&str, String)> = Vec::new();
        for key in all().filter(|key| key.support.word() == word) {
            match rows.iter_mut().find(|(why, _)| *why == key.support.why()) {
                Some((_, keys)) => keys.push_str(&format!(", {}", names(key))),
                None => rows.push((key.support.why(), names(key))),
            }
        }
        let rows: String = rows.iter().map(|(why, keys)| format!("| {keys} | {why} |\n")).collect();
        format!("| key | reason |\n| --- | --- |\n{rows}")
    };
    format!(
        "{}\n### Keys for members of an ensemble\n\n{}\n### Keys without effect\n\n{}\n### Refused keys\n\n{}",
        used(Support::Honoured),
        used(Support::InEnsemble),
        unused("no effect"),
        unused("refused")
    )
}

/// The values of a key, short enough for a table cell. A number is shown by its bounds and its unit.
fn allowed_values(key: &Key) -> String {
    match key.kind {
        _ if !key.syntax.is_empty() => key.syntax.to_owned(),
        Kind::Int { min, max, unit, .. } => {
            let bounds = match (min > MIN_INT, !matches!(max, MAX_INT | MAX_LONG)) {
                (true, true) => format!("{min}–{max}"),
                (true, false) => format!("≥{min}"),
                (false, true) => format!("≤{max}"),
                (false, false) => String::new(),
            };
            format!("{bounds} {unit}").trim().to_owned()
        }
        Kind::Decimal => "decimal".to_owned(),
        Kind::Bool | Kind::Flag => "boolean".to_owned(),
        Kind::Port => "0–65535".to_owned(),
        Kind::Path => "path".to_owned(),
        Kind::Host => "host".to_owned(),
        Kind::Text | Kind::Secret => "text".to_owned(),
        Kind::Interval | Kind::Either(..) | Kind::Word(_) | Kind::Choice(_) | Kind::Cores => {
            without_packages(&key.kind.to_string())
        }
    }
}

/// The name of a key and its aliases, as code.
fn names(key: &Key) -> String {
    let names: Vec<String> = std::iter::once(&key.name).chain(key.aliases).map(|name| format!("`{name}`")).collect();
    names.join(", ")
}

/// Java classes without their packages, so that a list of them fits into a table cell.
fn without_packages(values: &str) -> String {
    let last = |value: &str| match value.starts_with("org.apache.") {
        true => value.rsplit('.').next().unwrap_or_default().to_string(),
        false => value.to_string(),
    };
    values.split(", ").map(last).collect::<Vec<_>>().join(", ")
}

/// The key for `name`, found by its own name, an alias, or the longest matching family. `None` if only the case of a
/// letter is wrong. A family without effect, such as `admin.*`, does not hide an unknown key about security.
pub fn find(name: &str) -> Option<&'static Key> {
    let is_misspelt = || all().any(|key| key.family().is_none() && key.name.eq_ignore_ascii_case(name));
    let is_its_family = |key: &&Key| {
        let rest = key.family().and_then(|prefix| name.strip_prefix(prefix));
        rest.is_some_and(|rest| key.support.is_honoured() || !is_about_security(rest))
    };
    if let Some(key) = exact(name) {
        return Some(key);
    }
    let family = all().filter(is_its_family).max_by_key(|key| key.name.len())?;
    if is_misspelt() { None } else { Some(family) }
}

/// Beginnings of the words in the names of keys about TLS, SASL and ACLs.
const SECURITY_WORDS: &str = "acl auth cert cipher crl fips https jaas kerberos keystore keytab krb mtls ocsp sasl \
    secur ssl superuser tls truststore x509";

/// What the operator is told about an unknown key that [`is_about_security`].
pub(super) const NOT_ENFORCED: &str = "NOT ENFORCED: this key is about TLS, SASL or ACLs, and ringkeeper does not know \
    it. Apache may refuse what ringkeeper allows";

/// Whether the name suggests that the key is about TLS, SASL or ACLs. A word begins after a separator, or with a
/// capital letter after a small one.
pub(super) fn is_about_security(name: &str) -> bool {
    let bytes = name.as_bytes();
    let lower = name.to_ascii_lowercase();
    let begins_word = |at: &usize| {
        let before = at.checked_sub(1).map_or(b'.', |before| bytes[before]);
        !before.is_ascii_alphabetic() || before.is_ascii_lowercase() && bytes[*at].is_ascii_uppercase()
    };
    let is_such_word =
        |at: usize| SECURITY_WORDS.split(' ').any(|word| lower.as_bytes()[at..].starts_with(word.as_bytes()));
    (0..bytes.len()).filter(begins_word).any(is_such_word)
}

fn exact(name: &str) -> Option<&'static Key> {
    all().find(|key| key.family().is_none() && (key.name == name || key.aliases.contains(&name)))
}

/// A known key that an unknown name probably means.
#[derive(Clone, Copy, Debug)]
pub struct NearMiss {
    /// The spelling to suggest, which may be an alias.
    pub name: &'static str,
    pub key: &'static Key,
}

impl NearMiss {
    /// Whether the misspelling changes the server's behaviour.
    pub fn loses_intent(&self) -> bool {
        !matches!(self.key.support, Support::NoEffect(_))
    }
}

/// For names up to this length in bytes, only one wrong letter counts as a misspelling.
const SHORT_NAME_BYTES: usize = 6;

/// The known key nearest to the unknown `name`: it differs in case, by a `zookeeper.` in front, or by at most two
/// letters.
pub fn nearest(name: &str) -> Option<NearMiss> {
    if let Some(bare) = name.strip_prefix("zookeeper.")
        && let Some(key) = exact(bare)
    {
        let name = key.aliases.iter().find(|alias| **alias == bare);
        return Some(NearMiss { name: name.copied().unwrap_or(key.name), key });
    }
    let lower = name.to_ascii_lowercase();
    let limit = if name.len() <= SHORT_NAME_BYTES { 1 } else { 2 };
    if let Some(key) = nearest_family(&lower) {
        let name = key.name;
        return Some(NearMiss { name, key });
    }
    all()
        .filter(|key| key.family().is_none())
        .flat_map(|key| {
            let names = std::iter::once(&key.name).chain(key.aliases);
            names.map(move |name| NearMiss { name, key })
        })
        .filter_map(|miss| Some((edit_distance(&lower, &miss.name.to_ascii_lowercase(), limit)?, miss)))
        .min_by_key(|(distance, _)| *distance)
        .map(|(_, miss)| miss)
}

/// The family whose first word, up to its dot or number, is at most one letter away: `server.*` for `sever.1` and
/// `server1`.
fn nearest_family(lower: &str) -> Option<&'static Key> {
    let (word, _) = lower.split_once(|c: char| c == '.' || c.is_ascii_digit())?;
    all().find(|key| {
        let prefix = key.family().and_then(|prefix| prefix.strip_suffix('.'));
        prefix.is_some_and(|prefix| {
            let prefix = prefix.to_ascii_lowercase();
            prefix.len() >= SHORT_NAME_BYTES && edit_distance(word, &prefix, 1).is_some()
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn the_table_is_consistent() {
        let mut names = BTreeSet::new();
        for key in all() {
            for name in std::iter::once(&key.name).chain(key.aliases) {
                assert!(names.insert(*name), "{name} stands twice");
                assert!(!name.is_empty() && !name.contains(' '), "{name:?}");
            }
            if !key.default.is_empty() && !key.default.contains(' ') && key.family().is_none() {
                let checked = key.kind.check(key.name, key.default);
                assert!(checked.is_ok(), "default of {}: {checked:?}", key.name);
            }
            if !key.support.is_honoured() {
                let why = key.support.why();
                assert!(!why.is_empty(), "{}: {why:?}", key.name);
            }
        }
    }

    #[test]
    fn each_key_stands_once_in_the_reference_tables() {
        let tables = reference_tables();
        for key in all() {
            let first_cells = tables.lines().filter_map(|line| line.split('|').nth(1));
            let rows =
                first_cells.filter(|cell| format!("{},", cell.trim_end()).contains(&format!(" {},", names(key))));
            assert_eq!(rows.count(), 1, "{}: {tables}", key.name);
        }
        assert!(tables.contains("\n| `tickTime` | length of a tick | 1–107374182 ms | 3000 |\n"), "{tables}");
        let alike = "`jvm.pause.warn-threshold.ms`, `jvm.pause.sleep.time.ms` | ringkeeper has no JVM |\n";
        assert!(tables.contains(alike), "{tables}");
    }

    #[test]
    fn names_are_found_exactly_by_alias_and_by_family() {
        let check = |name: &str, expected: Option<&str>| {
            assert_eq!(find(name).map(|key| key.name), expected, "{name}");
        };
        check("clientPort", Some("clientPort"));
        check("requestThrottleLimit", Some("request_throttle_max_requests"));
        check("server.1", Some("server.*"));
        check("ssl.keyStore.location", Some("ssl.keyStore.location"));
        check("ssl.closeHandshakeTimeout", None);
        check("ssl.quorum.keyStore.location", Some("ssl.quorum.keyStore.location"));
        check("sasl.client.username", Some("sasl.client.*"));
        check("metricsProvider.ssl.need.client.auth", None);
        check("metricsProvider.className", Some("metricsProvider.className"));
        check("metricsProvider.httpPort", Some("metricsProvider.httpPort"));
        check("metricsProvider.numWorkerThreads", Some("metricsProvider.*"));
        check("clientport", None);
        check("my.own.key", None);
    }

    #[test]
    fn slips_are_recognised() {
        let check = |name: &str, expected: Option<(&str, bool)>| {
            let found = nearest(name).map(|miss| (miss.name, miss.loses_intent()));
            assert_eq!(found, expected, "{name}");
        };
        check("clientport", Some(("clientPort", true)));
        check("clientPorts", Some(("clientPort", true)));
        check("tickTiem", Some(("tickTime", true)));
        check("datdir", Some(("dataDir", true)));
        check("sslquorum", Some(("sslQuorum", true)));
        check("zookeeper.snapCount", Some(("snapCount", true)));
        check("zookeeper.flushDelay", Some(("flushDelay", false)));
        check("nio.numWorkerThread", Some(("nio.numWorkerThreads", false)));
        check("requestThrottleLimits", Some(("requestThrottleLimit", true)));
        check("sever.1", Some(("server.*", true)));
        check("authprovider.sasl", Some(("authProvider.*", true)));
        check("tickTimé", Some(("tickTime", true)));
        check("myOwnKey", None);
        check("zookeeper.my.own", None);
        check("", None);
    }

    /// The test is that it ends: letter by letter, a name of that size would take hours.
    #[test]
    fn very_long_names_are_not_compared_with_all_keys() {
        assert!(nearest(&"x".repeat(16 << 20)).is_none());
    }
}
