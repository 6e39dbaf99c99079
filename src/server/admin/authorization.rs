//! Authenticates a request to the AdminServer by its `Authorization` header.
//!
//! Source: `AuthUtil`.

use std::sync::Arc;

use futures_lite::future;
use ringkeeper_core::proto::client::Id;
use ringkeeper_security::tls::context::View;
use ringkeeper_security::tls::name;

use super::http::HttpRequest as Request;
use crate::config::Config;

/// The identities that the header `Authorization` proves, or `None`.
pub(super) fn identities(config: &Config, authorization: &str, asked: &Request) -> Option<Vec<Id>> {
    let parts: Vec<&str> = authorization.split(' ').collect();
    let auth = &config.client_auth;
    let super_id = |is_super: bool| is_super.then(|| Id::new("super", ""));
    match parts[..] {
        ["digest", login] if config.digest_auth_enabled => {
            Some(auth.digest_identities(login.as_bytes())).filter(|ids| !ids.is_empty())
        }
        ["ip"] | ["ip", _] => {
            let trusts = config.admin_server.as_ref().is_some_and(|admin| admin.trusts_forwarded);
            let forwarded = forwarded_for(asked).filter(|_| trusts);
            Some(vec![Id::new("ip", forwarded.unwrap_or_else(|| asked.client.ip.to_string()))])
        }
        ["x509"] | ["x509", _] => {
            // The certificate must be valid by the trust store for clients, not by the one for servers.
            let tls = config.client_tls.as_ref()?;
            let shown = &asked.client.certificates;
            let mut view = View::new(Arc::clone(&tls.source));
            view.context().judge(shown).ok()?;
            if let (Some(revocation), Some(shown)) = (&tls.revocation, view.context().shown(Some(shown))) {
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
fn forwarded_for(asked: &Request) -> Option<String> {
    // Some proxies append another header instead.
    let list = String::from_utf8_lossy(asked.headers.get_all("x-forwarded-for").iter().next_back()?.as_bytes());
    list.trim_end_matches(',').rsplit(',').next().map(|last| last.trim().to_owned())
}
