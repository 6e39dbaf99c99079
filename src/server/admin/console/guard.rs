//! Access control for the console, and for the parts of the tree that each viewer may see.
//!
//! Without `ringkeeper.consoleLogin`, only browsers on this machine can open the console. Other sites in such a browser
//! could reach the port too: by a host name of their own that resolves to 127.0.0.1 (DNS rebinding), or by cross-site
//! requests (CSRF). So the header `Host` must name this machine, and requests that the browser marks as coming from
//! another site are refused. Requests that came through a proxy are refused whatever their address, because the browser
//! may be on another machine.
//!
//! With that key, every viewer must authenticate. A browser sends the credentials only to this server, so `Host` can be
//! any name.
//!
//! Viewers see the znodes that they may read by their ACLs. As with `addauth digest`, a viewer can add identities, in
//! the header `Zookeeper-Auth`.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ringkeeper_core::proto::client::{Id, perms};
use ringkeeper_core::tree::{Tree, Znode, acl};
use ringkeeper_core::types::Zxid;
use serde_json::json;

use super::{ApiResult, Console, Refusal};
use crate::admin::authorization::identities;
use crate::admin::commands::object;
use crate::admin::http::{HttpRequest as Request, HttpResponse};

/// The user of a request, with the identities for ACLs.
pub(super) struct Viewer {
    ids: Vec<Id>,
    /// Users with their passwords, as the browser sent them.
    logins: Vec<Vec<u8>>,
    skip_acl: bool,
    /// The schemes of `enforce.auth.schemes`. Without one of them, a viewer sees no znode.
    enforced_schemes: Vec<String>,
    /// Whether the viewer has the login of the console.
    is_operator: bool,
}

/// What the ACLs and the settings say about a login.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LoginMatch {
    Known,
    UnknownUser,
    /// The search of the ACLs took too long.
    Unchecked,
}

/// The end of a path whose rest is hidden.
const HIDDEN: &str = "/…";
/// How long the ACLs are searched for a login, and how many are read between two looks at the clock.
const LOGIN_TIME: Duration = Duration::from_millis(1500);
const CHECKED_AT_ONCE: usize = 4096;
/// Headers that proxies add.
const FORWARDED: [&str; 4] = ["forwarded", "via", "x-forwarded-for", "x-forwarded-host"];

impl Console {
    /// Returns the viewer, or the refusal of the request.
    pub(super) fn admit(&self, request: &Request) -> Result<Viewer, HttpResponse> {
        let Some(console) = self.config.admin_server.as_ref().and_then(|admin| admin.console.as_ref()) else {
            return Err(refused(404, "The console is off: ringkeeper.console=false."));
        };
        let header = |name: &str| request.headers.get(name).and_then(|value| value.to_str().ok());
        let mut viewer = self.anonymous_viewer(request);
        match &console.login {
            Some(login) => {
                let shown = header("authorization").and_then(|value| credentials(value.strip_prefix("Basic ")?));
                let ids = self.config.client_auth.digest_identities(shown.as_deref().unwrap_or_default());
                if shown.is_none() || !ids.iter().any(|id| id.scheme == "super" || id.id == *login) {
                    let mut response = refused(401, "This console needs a login.");
                    response
                        .headers
                        .push(("www-authenticate", "Basic realm=\"ringkeeper\", charset=\"UTF-8\"".to_owned()));
                    return Err(response);
                }
                viewer.is_operator = true;
                self.add_login(&mut viewer, shown);
            }
            None => {
                let is_local = request.client.ip.is_loopback() && FORWARDED.iter().all(|name| header(name).is_none());
                if !is_local {
                    let why = "The console answers only on the machine of the server. Open it through a tunnel, \
                               ssh -L 8080:localhost:8080 HOST, or set ringkeeper.consoleLogin.";
                    return Err(refused(403, why));
                }
                if !header("host").is_some_and(names_this_machine) {
                    return Err(refused(403, "Open the console as http://localhost, with the port that you use."));
                }
            }
        }
        let is_foreign = |origin: &str| origin.split_once("://").map(|(_, host)| host) != header("host");
        let from_elsewhere = matches!(header("sec-fetch-site"), Some("cross-site" | "same-site"));
        // Links on other sites may open the page, but not the API.
        let is_link = header("sec-fetch-mode") == Some("navigate") && !request.path.contains("/api/");
        if header("origin").is_some_and(is_foreign) || (from_elsewhere && !is_link) {
            return Err(refused(403, "Another site sent this request."));
        }
        if let Some(shown) = header("zookeeper-auth") {
            let Some(shown) = credentials(shown) else {
                return Err(refused(400, "Zookeeper-Auth must be the base64 of USER:PASSWORD"));
            };
            self.add_login(&mut viewer, Some(shown));
        }
        Ok(viewer)
    }

    /// A viewer without a login. The server knows only the address.
    pub(super) fn anonymous_viewer(&self, request: &Request) -> Viewer {
        Viewer {
            ids: vec![Id::new("ip", request.client.ip.to_string())],
            logins: Vec::new(),
            skip_acl: self.config.skip_acl,
            enforced_schemes: self.config.client_auth.enforced_schemes.clone(),
            is_operator: false,
        }
    }

    /// A viewer with a login in the form of the command `snapshot`, or without one.
    pub(super) fn program_viewer(&self, request: &Request) -> Viewer {
        let mut viewer = self.anonymous_viewer(request);
        let login = request.authorization.as_ref().and_then(|login| identities(&self.config, login, request));
        viewer.ids.extend(login.into_iter().flatten());
        viewer
    }

    /// Whether a program has the console's login, or may change the ACL of the root.
    pub(super) fn is_administrator(&self, viewer: &Viewer, tree: &Tree) -> bool {
        let admin = self.config.admin_server.as_ref();
        let login = admin.and_then(|admin| admin.console.as_ref()?.login.as_ref());
        let may_administer = viewer.skip_acl || acl::check(tree.root().acl(), perms::ADMIN, &viewer.ids).is_ok();
        login.is_some_and(|login| viewer.ids.contains(&Id::new("digest", login.as_str())))
            || may_administer && viewer.has_enforced_scheme()
    }

    /// Refuses a password that no ACL and no setting has for this user. Blocks.
    pub(super) fn api_login(&self, viewer: &Viewer) -> ApiResult {
        let Some(login) = viewer.logins.last() else { return Err(Refusal::bad("There is no login to check")) };
        let user = user_of(login);
        match self.check_login(login)? {
            LoginMatch::UnknownUser => Err(Refusal(403, format!("No ACL has a user {user}."))),
            found => Ok(object(json!({"user": user, "known": found == LoginMatch::Known}))),
        }
    }

    /// Whether `USER:PASSWORD` can have an effect. Refuses a wrong password. Blocks.
    pub(super) fn check_login(&self, login: &[u8]) -> Result<LoginMatch, Refusal> {
        let user = user_of(login);
        let ids = self.config.client_auth.digest_identities(login);
        let admin = self.config.admin_server.as_ref();
        let console_login = admin.and_then(|admin| admin.console.as_ref()?.login.as_ref());
        let of_settings = self.config.client_auth.super_digest.iter().chain(console_login);
        let is_of_user = |id: &str| id.split_once(':').is_some_and(|(name, _)| name == user);
        let mut other = false;
        for known in of_settings {
            if ids.iter().any(|id| id.id == *known) {
                return Ok(LoginMatch::Known);
            }
            other |= is_of_user(known);
        }
        let began = std::time::Instant::now();
        let tree = self.tree()?;
        let mut walk = tree.walk();
        let mut seen = 0;
        let mut is_cut = false;
        while let Some((_, znode)) = walk.next() {
            seen += 1;
            if seen % CHECKED_AT_ONCE == 0 && began.elapsed() > LOGIN_TIME {
                is_cut = true;
                break;
            }
            for entry in znode.acl().entries().unwrap_or_default().iter().filter(|entry| entry.id.scheme == "digest") {
                if ids.contains(&entry.id) {
                    return Ok(LoginMatch::Known);
                }
                other |= is_of_user(&entry.id.id);
            }
        }
        match (is_cut, other) {
            (false, true) => Err(Refusal(403, format!("Wrong password for {user}."))),
            (false, false) => Ok(LoginMatch::UnknownUser),
            (true, _) => Ok(LoginMatch::Unchecked),
        }
    }

    fn add_login(&self, viewer: &mut Viewer, shown: Option<Vec<u8>>) {
        if self.config.digest_auth_enabled
            && let Some(shown) = shown
        {
            viewer.ids.extend(self.config.client_auth.digest_identities(&shown));
            viewer.logins.push(shown);
        }
    }
}

fn user_of(login: &[u8]) -> String {
    String::from_utf8_lossy(login.split(|byte| *byte == b':').next().unwrap_or_default()).into_owned()
}

fn refused(status: u16, why: &str) -> HttpResponse {
    HttpResponse::text(status, "text/plain; charset=utf-8", format!("{why}\n"))
}

/// User and password, from the base64 of both with a colon between them.
fn credentials(text: &str) -> Option<Vec<u8>> {
    STANDARD.decode(text.trim()).ok().filter(|shown| shown.contains(&b':'))
}

/// Whether the header `Host` has a name that always means this machine, whatever name servers say.
fn names_this_machine(host: &str) -> bool {
    let name = match host.strip_prefix('[') {
        Some(rest) => rest.split(']').next().unwrap_or_default(),
        None => host.split(':').next().unwrap_or_default(),
    };
    name.eq_ignore_ascii_case("localhost") || name.parse::<std::net::IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

impl Viewer {
    pub(super) fn ids(&self) -> &[Id] {
        &self.ids
    }

    pub(super) fn logins(&self) -> &[Vec<u8>] {
        &self.logins
    }

    /// Whether the viewer has the login of the super user, that of the console, or one in an ACL on the way to the
    /// znode. Any other login could be invented.
    pub(super) fn is_known(&self, console_login: Option<&str>, tree: &Tree, path: &str) -> bool {
        let is_own = |id: &Id| id.scheme == "digest" && self.ids.contains(id);
        let is_named =
            |znode: Znode<'_>| znode.acl().entries().unwrap_or_default().iter().any(|entry| is_own(&entry.id));
        if self.ids.iter().any(|id| id.scheme == "super" || (is_own(id) && Some(&*id.id) == console_login)) {
            return true;
        }
        tree.nodes_along(path).into_iter().any(is_named)
    }

    /// Whether the viewer has an identity that clients need too.
    fn has_enforced_scheme(&self) -> bool {
        let is_accepted = |id: &Id| id.scheme == "super" || self.enforced_schemes.contains(&id.scheme);
        self.enforced_schemes.is_empty() || self.is_operator || self.ids.iter().any(is_accepted)
    }

    /// Refuses viewers without such an identity, as clients are refused.
    pub(super) fn check_enforced_schemes(&self) -> Result<(), Refusal> {
        if self.has_enforced_scheme() {
            return Ok(());
        }
        let schemes = self.enforced_schemes.iter().map(|scheme| &**scheme).collect::<Vec<_>>().join(" or ");
        Err(Refusal(403, format!("This server answers only after a login with {schemes} (enforce.auth.schemes)")))
    }

    /// Whether the viewer may see the data and the names of the children.
    pub(super) fn may_read(&self, znode: Znode<'_>) -> bool {
        self.has_enforced_scheme() && (self.skip_acl || acl::check(znode.acl(), perms::READ, &self.ids).is_ok())
    }

    /// Refuses a path that the viewer may see only in part, because the response would reveal whether the znode exists.
    pub(super) fn check_known(&self, tree: &Tree, path: &str) -> Result<(), Refusal> {
        let shown = self.visible(tree, path);
        let Some(above) = shown.strip_suffix(HIDDEN) else { return Ok(()) };
        Err(Refusal(
            403,
            match tree.get(above) {
                None if !above.is_empty() => {
                    format!("{above} is gone, and with it the ACL for {path}. Ask for {above}")
                }
                _ => format!("An ACL above {path} does not let you know what is there"),
            },
        ))
    }

    /// The part of a path that the viewer may see. Viewers see a name if they may read its parent. [`HIDDEN`] replaces
    /// the rest, and everything below a deleted znode.
    pub(super) fn visible(&self, tree: &Tree, path: &str) -> String {
        self.visible_at(tree, path, None)
    }

    /// The same for the path of a past write. A znode that was created later does not count: its predecessor may have
    /// had another ACL.
    pub(super) fn visible_at(&self, tree: &Tree, path: &str, zxid: Option<Zxid>) -> String {
        self.visible_as_recorded(tree, path, zxid, 0)
    }

    /// The same if everybody could list the names in the first `public_bytes` at that time. These appear below deleted
    /// znodes too.
    pub(super) fn visible_as_recorded(
        &self,
        tree: &Tree,
        path: &str,
        zxid: Option<Zxid>,
        public_bytes: usize,
    ) -> String {
        // One multi may have deleted the path, and then replaced a znode above it.
        let exists = tree.get(path).is_some();
        let existed = |znode: &Znode<'_>| {
            zxid.is_none_or(|zxid| znode.meta().czxid < zxid || znode.meta().czxid == zxid && exists)
        };
        if self.has_enforced_scheme() && (self.skip_acl || self.ids.iter().any(|id| id.scheme == "super")) {
            return path.to_owned();
        }
        let mut descent = tree.nodes_along(path).into_iter();
        let mut parent = descent.next();
        let mut end = 0;
        for name in path.split('/').skip(1).filter(|name| !name.is_empty()) {
            let was_public = end + 1 + name.len() <= public_bytes && self.has_enforced_scheme();
            if !parent.map_or(was_public, |parent| self.may_read(parent)) {
                // In an invalid path, which a failed request may have, `end` can be within a character.
                return format!("{}{HIDDEN}", &path[..path.floor_char_boundary(end)]);
            }
            end += 1 + name.len();
            parent = parent.and(descent.next()).filter(existed);
        }
        path.to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::http::Client;
    use crate::config::Config;
    use crate::monitoring::Monitor;
    use std::sync::Arc;

    #[test]
    fn other_machines_are_refused_by_default() {
        let config = Config::parse(b"dataDir=/d", "zoo.cfg".as_ref()).unwrap().config;
        let console = Console::new(Arc::new(Monitor::new(&config, 1, Arc::default())));
        let status = |ip: [u8; 4]| {
            let headers = [("host".parse().unwrap(), "localhost".parse().unwrap())].into_iter().collect();
            let request = Request {
                path: "/console/api/znode".to_owned(),
                query: Vec::new(),
                authorization: None,
                headers,
                client: Client { ip: ip.into(), certificates: Arc::new([]) },
                upload: None,
            };
            console.admit(&request).map_or_else(|refused| refused.status, |_| 200)
        };
        assert_eq!((status([10, 0, 0, 1]), status([127, 0, 0, 1])), (403, 200));
    }

    #[test]
    fn only_names_that_stay_here_are_this_machine() {
        for host in ["localhost", "LOCALHOST:9000", "127.0.0.1:8080", "127.1.2.3", "[::1]:8080"] {
            assert!(names_this_machine(host), "{host}");
        }
        for host in ["", "localhost.example.org", "example.org:8080", "10.0.0.1", "[::2]:8080", "127.0.0.1.example.org"]
        {
            assert!(!names_this_machine(host), "{host}");
        }
    }
}
