//! Who may open the console.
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
//! [`Access`] decides which znodes a viewer sees. As with `addauth digest`, a viewer can add identities, in the header
//! `Zookeeper-Auth`.

use std::ops::Deref;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ringkeeper_core::proto::client::{Id, perms};
use ringkeeper_core::tree::{Tree, Znode};
use serde_json::json;

use super::{ApiResult, Console, Refusal};
use crate::access::{Access, HIDDEN};
use crate::admin::authorization::access_of;
use crate::admin::commands::object;
use crate::admin::http::{HttpRequest as Request, HttpResponse};

/// The user of a request: its [`Access`], and the logins for its changes.
pub(super) struct Viewer {
    access: Access,
    /// Users with their passwords, as the browser sent them.
    logins: Vec<Vec<u8>>,
}

impl Deref for Viewer {
    type Target = Access;

    fn deref(&self) -> &Access {
        &self.access
    }
}

impl From<Access> for Viewer {
    fn from(access: Access) -> Viewer {
        Viewer { access, logins: Vec::new() }
    }
}

/// What the ACLs and the settings say about a login.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LoginMatch {
    Known,
    UnknownUser,
    /// The search of the ACLs took too long.
    Unchecked,
}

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
        let mut logins = Vec::new();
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
                logins.extend(shown);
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
            logins.push(shown);
        }
        if !self.config.digest_auth_enabled {
            logins.clear();
        }
        let ids = logins.iter().flat_map(|login| self.config.client_auth.digest_identities(login)).collect();
        let mut access = access_of(&self.monitor, request, ids);
        if console.login.is_some() {
            access.admit_operator();
        }
        Ok(Viewer { access, logins })
    }

    /// Whether a program has the console's login, or may change the ACL of the root.
    pub(super) fn is_administrator(&self, viewer: &Viewer, tree: &Tree) -> bool {
        let admin = self.config.admin_server.as_ref();
        let login = admin.and_then(|admin| admin.console.as_ref()?.login.as_ref());
        login.is_some_and(|login| viewer.ids().contains(&Id::new("digest", login.as_str())))
            || viewer.has_permissions(tree.root().acl(), &[perms::ADMIN])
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
    pub(super) fn logins(&self) -> &[Vec<u8>] {
        &self.logins
    }

    /// Whether the viewer has the login of the super user, that of the console, or one in an ACL on the way to the
    /// znode. Any other login could be invented.
    pub(super) fn is_known(&self, console_login: Option<&str>, tree: &Tree, path: &str) -> bool {
        let is_own = |id: &Id| id.scheme == "digest" && self.ids().contains(id);
        let is_named =
            |znode: Znode<'_>| znode.acl().entries().unwrap_or_default().iter().any(|entry| is_own(&entry.id));
        if self.ids().iter().any(|id| id.scheme == "super" || (is_own(id) && Some(&*id.id) == console_login)) {
            return true;
        }
        tree.nodes_along(path).into_iter().any(is_named)
    }

    /// Refuses viewers who lack what the server demands of clients.
    pub(super) fn check_enforced_schemes(&self) -> Result<(), Refusal> {
        self.unmet_demand().map_or(Ok(()), |demand| Err(Refusal(403, demand.to_string())))
    }

    /// Refuses a path that the viewer may see only in part, because the response would reveal whether the znode exists.
    pub(super) fn check_known(&self, tree: &Tree, path: &str) -> Result<(), Refusal> {
        let shown = self.visible(tree, path);
        let Some(above) = shown.strip_suffix(HIDDEN) else { return Ok(()) };
        self.check_enforced_schemes()?;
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
