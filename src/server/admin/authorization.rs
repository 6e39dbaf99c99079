//! Authenticates a request to the AdminServer by its `Authorization` header, and checks its permissions.
//!
//! Source: `AuthUtil`.

use std::sync::Arc;

use futures_lite::future;
use ringkeeper_core::cnxn::audit;
use ringkeeper_core::proto::client::{Acl, AclList, Id, perms};
use ringkeeper_core::tree::acl;
use ringkeeper_security::tls::context::View;
use ringkeeper_security::tls::name;

use super::http::HttpRequest as Request;
use crate::admin::Routes;
use crate::config::Config;

impl Routes {
    /// The identities of a request, if they have all permissions on the root. Otherwise, the status and the error.
    /// `harms` gets whether the tree is that of a new server: see [`Routes::may_do_all`].
    pub(super) fn authorize(
        &self,
        command: &str,
        request: &Request,
        harms: impl FnOnce(bool) -> bool,
    ) -> Result<Vec<Id>, (u16, String)> {
        let refused = |status, why: &str| (status, why.to_owned());
        let header =
            request.authorization.as_ref().ok_or_else(|| refused(401, "Auth info is missing for the command"))?;
        let ids = identities(&self.config, header, request).ok_or_else(|| refused(401, "Not authenticated"))?;
        let (root, is_new) = self.control.root().map_err(|error| (503, error.to_string()))?;
        let Err(why) = self.may_do_all(&root, &ids, harms(is_new)) else { return Ok(ids) };
        self.log_audit_event(command, &ids, request, false);
        Err(match self.has_wrong_password(&root, &ids) {
            true => refused(401, "Not authenticated: wrong password"),
            false => refused(403, why),
        })
    }

    /// Whether these identities have all permissions on the root, possibly by several entries. If everybody has all
    /// permissions, a command that `harms` data or clients needs an entry for the identities themselves, because
    /// otherwise any stranger could use it.
    fn may_do_all(&self, root: &AclList, ids: &[Id], harms: bool) -> Result<(), &'static str> {
        match has_all(root, ids) {
            _ if self.config.skip_acl => Ok(()),
            true if harms && has_all(root, &[]) && !has_all_by_name(root, ids) => Err(OPEN_ROOT_REFUSAL),
            true => Ok(()),
            false => Err("Not authorized"),
        }
    }

    /// Whether the super user or a user in the ACL of the root has this name, and another password. Any other name and
    /// password is an identity of its own, as for clients.
    fn has_wrong_password(&self, root: &AclList, ids: &[Id]) -> bool {
        let entries = root.entries().into_iter().flatten().map(|entry| &entry.id);
        let known = entries.filter(|id| id.scheme == "digest").map(|id| id.id.as_str());
        let known: Vec<&str> = known.chain(self.config.client_auth.super_digest.as_deref()).collect();
        let name = |digest: &str| digest.split(':').next().unwrap_or_default().to_owned();
        ids.iter().filter(|id| id.scheme == "digest" && !known.contains(&id.id.as_str())).any(|id| {
            let name_given = name(&id.id);
            known.iter().any(|known| name(known) == name_given)
        })
    }

    pub(super) fn log_audit_event(&self, operation: &str, ids: &[Id], request: &Request, has_succeeded: bool) {
        let Some(audit) = self.telemetry.audit.get() else { return };
        let result = if has_succeeded { "success" } else { "failure" };
        let user = audit::users(ids);
        let ip = Some(request.client.ip);
        (audit.sink.0)(audit::Fields { user: &user, ip, operation, result, ..audit::Fields::default() }.event());
    }
}

/// The refusal of a command that can do harm, if everybody has all permissions on the root.
const OPEN_ROOT_REFUSAL: &str = "Not authorized: everybody has all permissions on /, so that this login proves nothing. Log in as the super \
                           user, or give this login an entry of its own in the access control list of /";

fn has_all(list: &AclList, ids: &[Id]) -> bool {
    const ALL: [i32; 5] = [perms::READ, perms::WRITE, perms::CREATE, perms::DELETE, perms::ADMIN];
    ALL.iter().all(|perm| acl::check(list, *perm, ids).is_ok())
}

/// Like [`has_all`], without the entries for everybody.
fn has_all_by_name(list: &AclList, ids: &[Id]) -> bool {
    let entries = list.entries().unwrap_or_default().iter();
    let named: Vec<Acl> = entries.filter(|entry| entry.id.scheme != "world").cloned().collect();
    // An empty list allows everything.
    let is_super = ids.iter().any(|id| id.scheme == "super");
    is_super || (!named.is_empty() && has_all(&AclList::new(named), ids))
}

/// The identities that the header `Authorization` proves, or `None`.
pub(super) fn identities(config: &Config, authorization: &str, request: &Request) -> Option<Vec<Id>> {
    let parts: Vec<&str> = authorization.split(' ').collect();
    let auth = &config.client_auth;
    let super_id = |is_super: bool| is_super.then(|| Id::new("super", ""));
    match parts[..] {
        ["digest", login] if config.digest_auth_enabled => {
            Some(auth.digest_identities(login.as_bytes())).filter(|ids| !ids.is_empty())
        }
        ["ip"] | ["ip", _] => {
            let trusts = config.admin_server.as_ref().is_some_and(|admin| admin.trusts_forwarded);
            let forwarded = if trusts { forwarded_for(request) } else { None };
            Some(vec![Id::new("ip", forwarded.unwrap_or_else(|| request.client.ip.to_string()))])
        }
        ["x509"] | ["x509", _] => {
            // The certificate must be valid by the trust store for clients, not by the one for servers.
            let tls = config.client_tls.as_ref()?;
            let shown = &request.client.certificates;
            let mut view = View::new(Arc::clone(&tls.source));
            view.context().verify_chain(shown).ok()?;
            if let Some(revocation) = &tls.revocation
                && let Some(shown) = view.context().presented_chain(Some(shown))
            {
                future::block_on(revocation.check(shown)).ok()?;
            }
            let name = name::identity(shown.first()?).ok()??.id;
            let super_id = super_id(auth.x509_super_user.as_ref() == Some(&name));
            Some(super_id.into_iter().chain([Id::new("x509", name)]).collect())
        }
        _ => None,
    }
}

/// The address that the nearest proxy has appended to `X-Forwarded-For`. The client may have forged all earlier ones.
///
/// Source: `IPAuthenticationProvider.getClientIPAddress`.
fn forwarded_for(request: &Request) -> Option<String> {
    // Some proxies append another header instead.
    let list = String::from_utf8_lossy(request.headers.get_all("x-forwarded-for").iter().next_back()?.as_bytes());
    list.trim_end_matches(',').rsplit(',').next().map(|last| last.trim().to_owned())
}
