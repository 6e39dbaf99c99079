//! What a caller without a session may see and change: only what the same identities would get as a client.
//!
//! The AdminServer, the console, the event journal and the findings all decide that here. A caller must first meet the
//! server's [`Demand`] on clients. Then the ACLs apply: data needs READ on its znode, and a name needs READ on all
//! znodes above it.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr};

use ringkeeper_core::proto::client::{AclList, Id, perms};
use ringkeeper_core::tree::{CONFIG, QUOTA, Tree, ZOOKEEPER, Znode, acl};
use ringkeeper_core::types::Zxid;
use ringkeeper_storage::journal::AclVersion;

use crate::config::{Config, PortKind};

/// The end of a path whose rest is hidden.
pub const HIDDEN: &str = "/…";
/// The server creates these znodes. Nobody may change the last one.
const OWN_ZNODES: [&str; 3] = [ZOOKEEPER, QUOTA, CONFIG];

/// The rights of a caller. Callers with equal ones get equal replies.
#[derive(Clone, PartialEq, Eq)]
pub struct Access {
    ids: Vec<Id>,
    skip_acl: bool,
    /// If it is set, the caller sees no znode.
    unmet: Option<Demand>,
}

/// What the server demands of a client before any ACL applies.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Demand {
    /// An identity with one of `enforce.auth.schemes`.
    Login(Vec<String>),
    /// The only client port that the caller can reach needs a certificate.
    Certificate,
    /// The caller can reach no client port.
    Port,
}

/// What a command does with all znodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TreeRight {
    /// Copies their data and their ACLs.
    Read,
    /// Replaces them.
    Change,
}

/// What is known about the time at which a path was used.
#[derive(Clone, Copy)]
pub struct PastUse<'a> {
    /// It was not before this transaction.
    pub since: Zxid,
    /// Everybody could list the names in so many bytes of the path.
    pub public_bytes: usize,
    pub acls: PastAcls<'a>,
}

/// Tells which of today's ACLs were already in force when a path was used.
#[derive(Clone, Copy)]
pub enum PastAcls<'a> {
    /// By path, the last change of each ACL since then.
    Changes(&'a BTreeMap<String, Zxid>),
    /// At most the ACL of the path's parent is known. Each other one that was ever changed may be newer.
    Parent(Option<AclVersion>),
}

/// A name in a path, for which there is no znode.
struct MissingName<'a> {
    parent: Option<Znode<'a>>,
    parent_path: &'a str,
    /// Its end in the path.
    end: usize,
}

/// The addresses that the client ports are bound to. A closed port has none.
#[derive(Clone, Copy, Debug)]
pub struct BoundPorts {
    plain: Option<IpAddr>,
    secure: Option<IpAddr>,
}

impl BoundPorts {
    pub fn at_start(config: &Config) -> BoundPorts {
        let bound = |kind| config.addr_of(kind).map(|addr| addr.ip.unwrap_or(Ipv4Addr::UNSPECIFIED.into()));
        BoundPorts { plain: bound(PortKind::Plain), secure: bound(PortKind::Secure) }
    }

    /// A reconfiguration has moved or closed a port.
    pub fn set(&mut self, kind: PortKind, ip: Option<IpAddr>) {
        match kind {
            PortKind::Plain => self.plain = ip,
            PortKind::Secure => self.secure = ip,
        }
    }

    /// What the easiest way in demands of a client on this machine, or on another one.
    fn demand(self, config: &Config, is_local: bool) -> Option<Demand> {
        let reaches = |port: Option<IpAddr>| port.is_some_and(|ip| is_local || !ip.is_loopback());
        if reaches(self.plain) {
            None
        } else if reaches(self.secure) {
            config.client_tls.as_ref().is_some_and(|tls| tls.needs_certificate).then_some(Demand::Certificate)
        } else {
            Some(Demand::Port)
        }
    }
}

impl fmt::Display for Demand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Demand::Login(schemes) => {
                write!(f, "This server answers only after a login with {} (enforce.auth.schemes)", schemes.join(" or "))
            }
            Demand::Certificate => f.write_str("This server answers only clients with a certificate (ssl.clientAuth)"),
            Demand::Port => f.write_str("This server has no client port that your machine can reach"),
        }?;
        f.write_str(". The login of the super user in superDigest is accepted instead")
    }
}

impl Access {
    /// A caller that has proved these identities. `is_local`: it connects over loopback.
    ///
    /// HTTP has no SASL. So the logins that `zoo.cfg` names for operators meet every [`Demand`].
    pub fn new(config: &Config, ports: BoundPorts, is_local: bool, ids: Vec<Id>) -> Access {
        let has_scheme = |scheme: &str| ids.iter().any(|id| id.scheme == scheme);
        let console = config.admin_server.as_ref().and_then(|admin| admin.console.as_ref());
        let console_login = console.and_then(|console| console.login.as_deref());
        let has_console_login = console_login.is_some_and(|login| ids.contains(&Id::new("digest", login)));
        let schemes = &config.client_auth.enforced_schemes;
        let unmet = if has_scheme("super") || has_console_login {
            None
        } else if !schemes.is_empty() && !schemes.iter().any(|scheme| has_scheme(scheme)) {
            Some(Demand::Login(schemes.clone()))
        } else {
            match ports.demand(config, is_local) {
                Some(Demand::Certificate) if has_scheme("x509") => None,
                demand => demand,
            }
        };
        Access { ids, skip_acl: config.skip_acl, unmet }
    }

    /// For a text that all callers share: a stranger, on another machine if clients can connect from there.
    pub fn stranger(config: &Config, ports: BoundPorts) -> Access {
        let is_local = ports.demand(config, false) == Some(Demand::Port);
        Access::new(config, ports, is_local, Vec::new())
    }

    /// For interfaces that have no login and are disabled by default: four-letter words such as `dump`, and the port
    /// for Prometheus.
    pub fn unrestricted() -> Access {
        Access { ids: Vec::new(), skip_acl: true, unmet: None }
    }

    /// Sees no znode.
    pub fn none() -> Access {
        Access { ids: Vec::new(), skip_acl: false, unmet: Some(Demand::Port) }
    }

    /// The caller has the console's login. That counts even if clients cannot use the scheme `digest`.
    pub fn admit_operator(&mut self) {
        self.unmet = None;
    }

    pub fn ids(&self) -> &[Id] {
        &self.ids
    }

    pub fn unmet_demand(&self) -> Option<&Demand> {
        self.unmet.as_ref()
    }

    /// Whether no ACL applies.
    pub fn is_unrestricted(&self) -> bool {
        self.unmet.is_none() && (self.skip_acl || self.ids.iter().any(|id| id.scheme == "super"))
    }

    /// Whether the caller has each of the permissions, possibly by several entries.
    pub fn has_permissions(&self, list: &AclList, permissions: &[i32]) -> bool {
        let is_granted = |permission: &i32| acl::check(list, *permission, &self.ids).is_ok();
        self.unmet.is_none() && (self.skip_acl || permissions.iter().all(is_granted))
    }

    /// Whether the caller may see the data and the names of the children.
    pub fn may_read(&self, znode: Znode<'_>) -> bool {
        self.has_permissions(znode.acl(), &[perms::READ])
    }

    /// Whether the ACL of every znode grants the right, except those of the server's own znodes. Walks the whole tree,
    /// so no shard may call it.
    pub fn has_right(&self, tree: &Tree, right: TreeRight) -> bool {
        if self.is_unrestricted() {
            return true;
        }
        let mut walk = tree.walk();
        while let Some((path, znode)) = walk.next() {
            if !self.has_right_on(znode, right) && !OWN_ZNODES.iter().any(|own| own.as_bytes() == path) {
                return false;
            }
        }
        true
    }

    /// The same for one znode.
    pub fn has_right_on(&self, znode: Znode<'_>, right: TreeRight) -> bool {
        let list = znode.acl();
        let has_digests = list.entries().unwrap_or_default().iter().any(|entry| entry.id.scheme == "digest");
        self.has_permissions(list, right.permissions(has_digests))
    }

    /// Whether no ACL hides a name of a path that is in use now. The path need not exist: a client can watch any.
    pub fn may_list(&self, tree: &Tree, path: &str) -> bool {
        self.visible_part(tree, path, |_| true) == path
    }

    /// The part of a path that the caller may see. Callers see a name if they may read its parent. [`HIDDEN`] replaces
    /// the rest, and everything below a deleted znode.
    pub fn visible(&self, tree: &Tree, path: &str) -> String {
        self.visible_part(tree, path, |missing| missing.parent.is_some())
    }

    /// The same for the path of a past request. A name that is gone was protected by the ACL that its parent had then.
    /// So it appears only if it was public, or if the parent and its ACL are still the same.
    pub fn visible_in_past(&self, tree: &Tree, path: &str, past: PastUse<'_>) -> String {
        self.visible_part(tree, path, |MissingName { parent, parent_path, end }| {
            let has_same_acl = |parent: Znode<'_>| {
                let meta = parent.meta();
                let is_older = parent_path == "/" || meta.czxid < past.since;
                let is_unchanged = match past.acls {
                    PastAcls::Changes(changes) => changes.get(parent_path).is_none_or(|changed| *changed <= past.since),
                    PastAcls::Parent(then) => {
                        let now = AclVersion { czxid: meta.czxid.0, aversion: meta.aversion };
                        now.aversion == 0 || (end == path.len() && then == Some(now))
                    }
                };
                is_older && is_unchanged
            };
            end <= past.public_bytes || parent.is_some_and(has_same_acl)
        })
    }

    /// Today's ACLs apply to all names. `shows` is a further condition for those that do not exist.
    fn visible_part(&self, tree: &Tree, path: &str, shows: impl Fn(MissingName<'_>) -> bool) -> String {
        if self.is_unrestricted() {
            return path.to_owned();
        }
        let mut descent = tree.nodes_along(path).into_iter();
        let mut parent = descent.next();
        let mut end = 0;
        for name in path.split('/').skip(1).filter(|name| !name.is_empty()) {
            // In an invalid path, which a failed request may have, `end` can be within a character.
            let above = &path[..path.floor_char_boundary(end)];
            let parent_path = if above.is_empty() { "/" } else { above };
            end += 1 + name.len();
            let znode = descent.next();
            let is_listed = parent.is_none_or(|parent| self.may_read(parent));
            if !is_listed || (znode.is_none() && !shows(MissingName { parent, parent_path, end })) {
                return format!("{above}{HIDDEN}");
            }
            parent = znode;
        }
        path.to_owned()
    }
}

impl PastUse<'_> {
    /// Nothing but its time is known.
    pub fn since(zxid: Zxid) -> PastUse<'static> {
        PastUse { since: zxid, public_bytes: 0, acls: PastAcls::Parent(None) }
    }
}

impl TreeRight {
    /// Those that it takes on a znode. A client sees the password digests of an ACL only with ADMIN.
    pub fn permissions(self, has_digests: bool) -> &'static [i32] {
        match self {
            TreeRight::Read if has_digests => &[perms::READ, perms::ADMIN],
            TreeRight::Read => &[perms::READ],
            TreeRight::Change => &[perms::WRITE, perms::CREATE, perms::DELETE, perms::ADMIN],
        }
    }

    /// Says which login is needed. It names no znode, because that may be hidden.
    pub fn refusal(self) -> String {
        let needed = match self {
            TreeRight::Read => "READ on every znode, and ADMIN on those with a digest entry",
            TreeRight::Change => "WRITE, CREATE, DELETE and ADMIN on every znode",
        };
        format!("Not authorized: log in as the super user in superDigest, or as a user who has {needed}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The demands on a caller without a login, on this machine and on another one.
    fn demands(settings: &str, change: impl FnOnce(&mut BoundPorts)) -> [Option<Demand>; 2] {
        let text = format!("dataDir=/d\nclientPort=2181\n{settings}");
        let config = Config::parse(text.as_bytes(), "zoo.cfg".as_ref()).unwrap().config;
        let mut ports = BoundPorts::at_start(&config);
        change(&mut ports);
        [true, false].map(|is_local| Access::new(&config, ports, is_local, Vec::new()).unmet)
    }

    #[test]
    fn a_caller_must_be_able_to_reach_a_client_port() {
        assert_eq!(demands("", |_| {}), [None, None]);
        assert_eq!(demands("clientPortAddress=127.0.0.1", |_| {}), [None, Some(Demand::Port)]);
        assert_eq!(demands("", |ports| ports.set(PortKind::Plain, None)), [Some(Demand::Port), Some(Demand::Port)]);
    }

    #[test]
    fn a_certificate_is_demanded_if_only_the_secure_port_is_within_reach() {
        let stores = ringkeeper_testkit::repository().join("tests/golden/tls");
        let stores = stores.display();
        let tls = format!(
            "secureClientPort=2281\nssl.keyStore.location={stores}/server.p12\nssl.keyStore.password=changeit\n\
             ssl.trustStore.location={stores}/ca.pem\n"
        );
        let close = |ports: &mut BoundPorts| ports.set(PortKind::Plain, None);
        assert_eq!(demands(&tls, |_| {}), [None, None]);
        assert_eq!(demands(&format!("{tls}clientPortAddress=127.0.0.1"), |_| {}), [None, Some(Demand::Certificate)]);
        assert_eq!(demands(&tls, close), [Some(Demand::Certificate), Some(Demand::Certificate)]);
        assert_eq!(demands(&format!("{tls}ssl.clientAuth=want"), close), [None, None]);
    }
}
