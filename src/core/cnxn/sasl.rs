//! SASL authentication of clients: opcode 102, at any time after the handshake.
//!
//! ```text
//! C: token ""   S: challenge        C: response   S: err 0 and proof, or -115 and the end
//! ```
//!
//! The client can send other requests meanwhile, with the permissions that it has.
//!
//! Source: `ZooKeeperServer.processSasl`, `SaslServerCallbackHandler`.

use std::sync::Arc;

use super::Cnxns;
use super::auth::add_identity;
use super::close_reason::CloseReason;
use crate::auth::digest_md5::{Challenge, Service};
use crate::auth::{AuthError, gssapi};
use crate::jute::{Reader as JuteReader, Write as _};
use crate::proto::ErrorCode;
use crate::proto::client::{Id, ReplyHeader};
use crate::types::{CnxnId, Zxid};

/// A client's token for the system's Kerberos library.
#[derive(Debug)]
pub struct Ticket {
    pub cnxn: CnxnId,
    /// As the client sent it.
    pub token: Vec<u8>,
}

/// The state of a login.
#[derive(Debug)]
pub(super) enum Exchange {
    /// Waiting for the client's response.
    Challenged(Challenge),
    /// Waiting for the Kerberos library's answer to this request.
    Judged { xid: i32 },
    /// Waiting for the client's next token.
    Accepted,
    /// The login is over. Counts useless requests since then.
    Over { in_vain: u8 },
}

/// After a login, a server answers further requests with a null token, as Apache does, and Java's client then stops.
/// kazoo instead asks again forever. After this many answers the next one is an error, which kazoo understands.
pub const EXTRA_TOKENS_MAX: u8 = 8;

/// The next step of a login.
enum Step {
    /// Send this token, and wait for the client's answer.
    Token(Vec<u8>, Exchange),
    /// The client has proved this name. Send it the last token.
    Proved(String, Option<Vec<u8>>),
}

impl Cnxns {
    /// Handles a request of a login. Closes the connection without a reply if the request has no token.
    pub(super) fn log_in(&mut self, id: CnxnId, xid: i32, body: &[u8]) {
        let Ok(Some(token)) = JuteReader::new(body).buffer() else {
            return self.close(id, CloseReason::BadRequest);
        };
        let cnxn = self.get_mut(id).expect("looked up by the caller");
        let before = cnxn.sasl.take().map(|exchange| *exchange);
        let Some(login) = &self.settings.auth.sasl else {
            return self.answer_in_vain(id, xid, before);
        };
        let step = match (&login.users, &before) {
            (None, None | Some(Exchange::Accepted)) => {
                self.tickets.push(Ticket { cnxn: id, token: token.to_vec() });
                return self.note(id, Exchange::Judged { xid });
            }
            (Some(_), None) => {
                let challenge = Challenge::new(Service::CLIENTS, &self.nonces.take());
                Ok(Step::Token(challenge.token(), Exchange::Challenged(challenge)))
            }
            (Some(users), Some(Exchange::Challenged(challenge))) => {
                challenge.verify(token, users).map(|proof| Step::Proved(proof.user, Some(proof.answer)))
            }
            _ => Err(AuthError("Server at illegal state".to_owned())),
        };
        self.answer_login(id, xid, before, step);
    }

    /// Handles the Kerberos library's answer to a client's token.
    pub fn judged(&mut self, id: CnxnId, step: Result<gssapi::Step, AuthError>) {
        let Some(cnxn) = self.get_mut(id).filter(|cnxn| cnxn.close.is_none()) else { return };
        let Some(Exchange::Judged { xid }) = cnxn.sasl.as_deref() else { return };
        let (xid, step) = (
            *xid,
            step.map(|step| match step {
                gssapi::Step::Token(token) => Step::Token(token, Exchange::Accepted),
                gssapi::Step::Proved(proof) => Step::Proved(proof.principal, None),
            }),
        );
        self.answer_login(id, xid, None, step);
    }

    /// The identity comes from the proved name. The name that the client asks to act as is ignored.
    fn answer_login(&mut self, id: CnxnId, xid: i32, before: Option<Exchange>, step: Result<Step, AuthError>) {
        let login = Arc::clone(self.settings.auth.sasl.as_ref().expect("there are no logins without one"));
        let step = step.and_then(|step| match step {
            Step::Proved(name, answer) => Ok(Step::Proved(login.names.identity(&name)?, answer)),
            token => Ok(token),
        });
        match step {
            Ok(Step::Token(token, exchange)) => {
                self.put_token(id, xid, 0, Some(&token));
                self.note(id, exchange);
            }
            Ok(Step::Proved(identity, answer)) => {
                tracing::info!("Successfully authenticated client: authenticationID={}", identity.escape_debug());
                let is_super = login.super_users.contains(&identity);
                let new = [Id::new("sasl", identity)].into_iter().chain(is_super.then(|| Id::new("super", "")));
                let cnxn = self.get_mut(id).expect("looked up by the caller");
                let ids: &mut Vec<Id> = Arc::make_mut(&mut cnxn.ids);
                if !new.into_iter().all(|identity| add_identity(ids, identity)) {
                    self.put_token(id, xid, ErrorCode::AuthFailed.code(), None);
                    return self.close(id, CloseReason::TooManyIdentities);
                }
                self.put_token(id, xid, 0, answer.as_deref());
                self.note(id, Exchange::Over { in_vain: 0 });
            }
            Err(why) => {
                let peer = self.get(id).expect("looked up by the caller").peer;
                tracing::warn!("Client {peer} failed to SASL authenticate: {why}");
                self.counters.auth_failed += 1;
                if login.keeps_failed && !self.is_sasl_enforced() {
                    return self.answer_in_vain(id, xid, before);
                }
                self.refuse_login(id, xid);
            }
        }
    }

    fn is_sasl_enforced(&self) -> bool {
        self.settings.auth.enforced_schemes.iter().any(|scheme| scheme == "sasl")
    }

    fn refuse_login(&mut self, id: CnxnId, xid: i32) {
        let enforced = self.is_sasl_enforced();
        let code = if enforced { ErrorCode::SessionClosedRequireSaslAuth } else { ErrorCode::AuthFailed };
        self.put_token(id, xid, code.code(), None);
        self.close(id, CloseReason::AuthFailed);
    }

    fn answer_in_vain(&mut self, id: CnxnId, xid: i32, before: Option<Exchange>) {
        let in_vain = if let Some(Exchange::Over { in_vain }) = before { in_vain } else { 0 };
        if in_vain >= EXTRA_TOKENS_MAX {
            return self.refuse_login(id, xid);
        }
        self.put_token(id, xid, 0, None);
        self.note(id, Exchange::Over { in_vain: in_vain + 1 });
    }

    fn note(&mut self, id: CnxnId, exchange: Exchange) {
        self.get_mut(id).expect("looked up by the caller").sasl = Some(Box::new(exchange));
    }

    fn put_token(&mut self, id: CnxnId, xid: i32, err: i32, token: Option<&[u8]>) {
        self.counters.sent += 1;
        let cnxn = self.get_mut(id).expect("looked up by the caller");
        cnxn.counts.sent += 1;
        cnxn.put_frame(|out| {
            ReplyHeader { xid, zxid: Zxid::ZERO, err }.encode(out);
            out.put_buffer(token);
        });
        self.ready.push(id.slot);
    }
}
