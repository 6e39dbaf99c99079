//! Kerberos authentication: a helper thread verifies the tickets of a shard's clients, one at a time.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use ringkeeper_core::auth::gssapi::{Acceptor, Step};
use ringkeeper_core::cnxn::logins::Ticket;
use ringkeeper_core::types::CnxnId;
use ringkeeper_security::gssapi::{Context, Credential};

use crate::runtime;
use crate::shard::client::ClientShard;

/// Verifies tokens as they arrive. Never returns.
pub async fn verify_tokens(shard: Rc<ClientShard>, keys: Arc<Credential>) {
    // Each connection has at most one login at a time.
    let mut in_progress: BTreeMap<CnxnId, Acceptor<Context>> = BTreeMap::new();
    loop {
        let Ticket { cnxn, token } = shard.tickets().next().await;
        let new = || Acceptor::new(Context::accept(&keys));
        let mut acceptor = in_progress.remove(&cnxn).unwrap_or_else(new);
        let work = move || {
            let step = acceptor.step(&token);
            (acceptor, step)
        };
        let (acceptor, step) = runtime::blocking(work).await;
        if let Ok(Step::Token(_)) = step {
            in_progress.insert(cnxn, acceptor);
        }
        in_progress.retain(|cnxn, _| shard.cnxns().borrow().is_open(*cnxn));
        shard.on_gssapi_step(cnxn, step);
    }
}
