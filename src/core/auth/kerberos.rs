//! Paths of Kerberos keytabs and ticket caches, and the names of service principals.
//!
//! Source: `com.sun.security.auth.module.Krb5LoginModule`, `org.apache.zookeeper.util.SecurityUtils`.

use super::jaas::Module;

/// The name of Java's login module for Kerberos.
pub const MODULE: &str = "com.sun.security.auth.module.Krb5LoginModule";
/// Default path of keys in MIT's library.
const KEYTAB: &str = "/etc/krb5.keytab";

/// The keys of a service, which verify tickets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Keytab {
    pub file: String,
    /// The first part of the principal that tickets must be for.
    pub service: String,
    /// The whole name of this process, if the module has one.
    pub principal: Option<String>,
}

impl Keytab {
    /// The keytab of a login module. Without a principal, its service is `service`.
    pub fn of(module: &Module, service: &str) -> Keytab {
        let principal = module.options.get("principal").cloned();
        let service = principal.as_ref().and_then(|name| name.split(['/', '@']).next()).unwrap_or(service).to_owned();
        Keytab { file: keytab(module), service, principal }
    }
}

/// How this process gets tickets of its own.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Tickets {
    /// The owner of the tickets; `None` for the first one found.
    pub principal: Option<String>,
    /// Path of the keys that request a new ticket if it is missing or has expired.
    pub keytab: Option<String>,
    /// The place where tickets are stored.
    pub cache: Cache,
}

#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub enum Cache {
    /// The memory of this process.
    #[default]
    Own,
    /// The default of `kinit`.
    Default,
    File(String),
}

impl Tickets {
    /// The settings of a login module. An error says what is missing.
    pub fn of(module: &Module) -> Result<Tickets, String> {
        let is_on = |key: &str| module.options.get(key).is_some_and(|value| value.eq_ignore_ascii_case("true"));
        let cache = match module.options.get("ticketCache") {
            _ if !is_on("useTicketCache") => Cache::Own,
            None => Cache::Default,
            Some(file) => Cache::File(without_type(file)),
        };
        let keytab = is_on("useKeyTab").then(|| keytab(module));
        if keytab.is_none() && cache == Cache::Own {
            return Err("neither useKeyTab=true nor useTicketCache=true is set".to_owned());
        }
        Ok(Tickets { principal: module.options.get("principal").cloned(), keytab, cache })
    }

    /// The full name of a service. If it has no realm, it gets the realm of this process' principal.
    pub fn name_of(&self, service: &str) -> String {
        let realm = self.principal.as_ref().and_then(|principal| principal.split_once('@')).map(|(_, realm)| realm);
        match realm {
            Some(realm) if !service.contains('@') => format!("{service}@{realm}"),
            _ => service.to_owned(),
        }
    }
}

fn keytab(module: &Module) -> String {
    without_type(module.options.get("keyTab").map_or(KEYTAB, String::as_str))
}

/// Removes the prefixes that Java ignores, in any case (`KeyTab.normalize`). MIT's library knows only `FILE:`.
fn without_type(name: &str) -> String {
    let strip = |prefix: &str| name.split_at_checked(prefix.len()).filter(|(it, _)| it.eq_ignore_ascii_case(prefix));
    ["FILE:", "ANY:FILE:", "SRVTAB:"].into_iter().find_map(strip).map_or(name, |(_, path)| path).to_owned()
}

/// Replaces `_HOST` in `service/_HOST` by the name of a host.
pub fn service_at(service: &str, host: &str) -> String {
    match service.split_once('/') {
        Some((name, "_HOST")) => format!("{name}/{}", host.to_lowercase()),
        _ => service.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::jaas;

    fn module(options: &str) -> Module {
        let mut sections = jaas::parse(&format!("S {{ {MODULE} required {options}; }};"), &|_| None).expect("a file");
        sections.remove("S").expect("a section").remove(0)
    }

    #[test]
    fn where_tickets_come_from() {
        let of = |options: &str| Tickets::of(&module(options));
        let keytab = Some("/k".to_owned());
        let principal = Some("a/h@R".to_owned());
        assert_eq!(
            of("useKeyTab=true keyTab=\"FILE:/k\" principal=\"a/h@R\""),
            Ok(Tickets { principal, keytab: keytab.clone(), cache: Cache::Own })
        );
        let usual = Tickets { cache: Cache::Default, ..Tickets::default() };
        assert_eq!(of("useTicketCache=TRUE"), Ok(usual));
        let cache = Cache::File("/t".to_owned());
        assert_eq!(
            of("useTicketCache=true ticketCache=\"file:/t\" useKeyTab=true keyTab=\"Any:File:/k\""),
            Ok(Tickets { principal: None, keytab, cache })
        );
        assert!(of("keyTab=\"/k\" ticketCache=\"/t\"").is_err(), "both must be asked for");
    }

    #[test]
    fn whom_a_ticket_is_for() {
        assert_eq!(service_at("zkquorum/_HOST", "Zk1.Example"), "zkquorum/zk1.example");
        assert_eq!(service_at("zkquorum/localhost", "zk1"), "zkquorum/localhost");
        assert_eq!(service_at("zkquorum/_HOST@R", "zk1"), "zkquorum/_HOST@R");
        let tickets = |principal: &str| Tickets { principal: Some(principal.to_owned()), ..Tickets::default() };
        assert_eq!(tickets("a/h@R").name_of("zk/h"), "zk/h@R");
        assert_eq!(tickets("a/h@R").name_of("zk/h@Q"), "zk/h@Q");
        assert_eq!(tickets("a").name_of("zk/h"), "zk/h");
    }
}
