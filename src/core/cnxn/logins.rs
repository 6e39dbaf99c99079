//! Authenticates clients, at any time after the handshake: by auth packets (`auth.rs`), or by SASL (opcode 102).
//!
//! ```text
//! C: token ""   S: challenge        C: response   S: err 0 and proof, or -115 and the end
//! ```
//!
//! The client can send other requests between the steps, with the permissions that it has. As with Apache, a step is
//! answered without waiting for earlier requests, and before any later one.
//!
//! Source: `ZooKeeperServer.processSasl`, `SaslServerCallbackHandler`.

use std::sync::Arc;

use super::auth::{self, Verdict};
use super::close_reason::CloseReason;
use super::counters::Counters;
use super::state::{Cnxn, Exchange};
use super::{Cnxns, Settings};
use crate::auth::digest_md5::{Challenge, Nonces, Service};
use crate::auth::{AuthError, gssapi};
use crate::jute::{Reader as JuteReader, Write as _};
use crate::proto::ErrorCode;
use crate::proto::client::{Id, ReplyHeader};
use crate::types::{self, CnxnId, Instant, Zxid};

/// Shortest time between two log lines about clients that expect another ensemble.
const WRONG_ENSEMBLE_LOG_INTERVAL_MS: u64 = 1000;

/// A client's token for the system's Kerberos library.
#[derive(Debug)]
pub struct Ticket {
    pub cnxn: CnxnId,
    /// As the client sent it.
    pub token: Vec<u8>,
}

/// After a login, a server answers further requests with a null token, as Apache does, and Java's client then stops.
/// kazoo instead asks again forever. After this many answers the next one is an error, which kazoo understands.
pub const EXTRA_TOKENS_MAX: u8 = 8;

/// The next step of a login.
enum Step {
    /// Send this token, and wait for the client's answer.
    Token(Vec<u8>, Exchange),
    /// The client has proved this name. Send it the last token.
    Authenticated(String, Option<Vec<u8>>),
}

/// What the logins of a shard share.
pub(super) struct Logins {
    nonces: Nonces,
    pub(super) tickets: Vec<Ticket>,
    /// When a client that expects another ensemble was last logged.
    wrong_ensemble_logged: Option<Instant>,
    /// The warnings that were logged.
    warnings: Vec<String>,
}

/// An auth packet or a SASL request, with all that its reply needs.
pub(super) struct LoginRequest<'a> {
    pub(super) cnxn: &'a mut Cnxn,
    pub(super) xid: i32,
    pub(super) settings: &'a Settings,
    pub(super) counters: &'a mut Counters,
}

impl Logins {
    pub(super) fn new(settings: &Settings) -> Logins {
        let nonces = Nonces::new(settings.auth.nonce_seed, settings.shard);
        Logins { nonces, tickets: Vec::new(), wrong_ensemble_logged: None, warnings: Vec::new() }
    }

    pub(super) fn on_auth(&mut self, now: Instant, request: LoginRequest<'_>, body: &[u8]) {
        let LoginRequest { cnxn, xid, settings, counters } = request;
        let Ok(packet) = auth::decode(body) else { return cnxn.close(CloseReason::BadRequest) };
        if let Some(warning) = packet.warning(&settings.auth)
            && self.warnings.len() < auth::LOGIN_WARNINGS_MAX
            && !self.warnings.contains(&warning)
        {
            tracing::warn!("{warning}");
            self.warnings.push(warning);
        }
        match packet.verify(&settings.rules, &settings.auth, &cnxn.ids) {
            Verdict::Authenticated(identities) => cnxn.add_identities(identities),
            Verdict::Refused(scheme) => {
                tracing::warn!("Authentication failed for scheme: {}", types::for_log(&scheme));
                cnxn.close(CloseReason::AuthFailed);
            }
            Verdict::SameEnsemble { was_named: true } => counters.ensemble_auth_success += 1,
            Verdict::SameEnsemble { was_named: false } => counters.ensemble_auth_skip += 1,
            Verdict::OtherEnsemble(name) => {
                counters.ensemble_auth_fail += 1;
                if self.wrong_ensemble_logged.is_none_or(|at| now.since_ms(at) >= WRONG_ENSEMBLE_LOG_INTERVAL_MS) {
                    self.wrong_ensemble_logged = Some(now);
                    let name = types::for_log(&name);
                    let ip = cnxn.peer.ip();
                    tracing::warn!("Unexpected ensemble name: ensemble name: {name} client ip: {ip}");
                }
                // Without a reply, the client tries its next server.
                return cnxn.close(CloseReason::OtherEnsemble);
            }
        }
        let has_failed = cnxn.close.is_some();
        counters.auth_failed += u64::from(has_failed);
        cnxn.put_header(xid, Zxid::ZERO, if has_failed { ErrorCode::AuthFailed.code() } else { 0 }, counters);
    }

    /// Closes the connection without a reply if the request has no token.
    pub(super) fn on_sasl(&mut self, request: LoginRequest<'_>, body: &[u8]) {
        let Ok(Some(token)) = JuteReader::new(body).buffer() else {
            return request.cnxn.close(CloseReason::BadRequest);
        };
        let Some(login) = &request.settings.auth.sasl else { return request.reply_to_extra_token() };
        let step = match (&login.users, request.cnxn.sasl.as_deref()) {
            (None, None | Some(Exchange::Accepted)) => {
                request.cnxn.sasl = Some(Box::new(Exchange::Verifying { xid: request.xid }));
                return self.tickets.push(Ticket { cnxn: request.cnxn.id, token: token.to_vec() });
            }
            (Some(_), None) => {
                let challenge = Challenge::new(Service::CLIENTS, &self.nonces.take());
                Ok(Step::Token(challenge.token(), Exchange::Challenged(challenge)))
            }
            (Some(users), Some(Exchange::Challenged(challenge))) => {
                challenge.verify(token, users).map(|proof| Step::Authenticated(proof.user, Some(proof.answer)))
            }
            _ => Err(AuthError("Server at illegal state".to_owned())),
        };
        request.answer(step);
    }
}

impl Cnxns {
    /// Handles the Kerberos library's answer to a client's token.
    pub fn on_gssapi_step(&mut self, id: CnxnId, step: Result<gssapi::Step, AuthError>) {
        let Some(cnxn) = self.slots.get_mut(id).filter(|cnxn| cnxn.close.is_none()) else { return };
        let Some(&Exchange::Verifying { xid }) = cnxn.sasl.as_deref() else { return };
        let step = step.map(|step| match step {
            gssapi::Step::Token(token) => Step::Token(token, Exchange::Accepted),
            gssapi::Step::Authenticated(proof) => Step::Authenticated(proof.principal, None),
        });
        LoginRequest { cnxn, xid, settings: &self.settings, counters: &mut self.counters }.answer(step);
        self.ready.push(id.slot);
    }
}

impl LoginRequest<'_> {
    /// The identity comes from the proved name. The name that the client asks to act as is ignored.
    fn answer(self, step: Result<Step, AuthError>) {
        let login = self.settings.auth.sasl.as_ref().expect("there are no logins without one");
        let step = step.and_then(|step| match step {
            Step::Authenticated(name, answer) => Ok(Step::Authenticated(login.names.identity(&name)?, answer)),
            token => Ok(token),
        });
        match step {
            Ok(Step::Token(token, exchange)) => self.reply(0, Some(&token), Some(exchange)),
            Ok(Step::Authenticated(identity, answer)) => {
                tracing::info!("Successfully authenticated client: authenticationID={}", identity.escape_debug());
                let as_super = login.super_users.contains(&identity).then(|| Id::new("super", ""));
                self.cnxn.add_identities([Id::new("sasl", identity)].into_iter().chain(as_super));
                match self.cnxn.close {
                    Some(_) => self.reply(ErrorCode::AuthFailed.code(), None, None),
                    None => self.reply(0, answer.as_deref(), Some(Exchange::Over { extra_tokens: 0 })),
                }
            }
            Err(why) => {
                tracing::warn!("Client {} failed to SASL authenticate: {why}", self.cnxn.peer);
                self.counters.auth_failed += 1;
                if login.allows_failed_clients && !self.is_enforced() {
                    self.reply_to_extra_token()
                } else {
                    self.refuse()
                }
            }
        }
    }

    fn is_enforced(&self) -> bool {
        self.settings.auth.enforced_schemes.iter().any(|scheme| scheme == "sasl")
    }

    fn refuse(self) {
        let code = if self.is_enforced() { ErrorCode::SessionClosedRequireSaslAuth } else { ErrorCode::AuthFailed };
        self.cnxn.close(CloseReason::AuthFailed);
        self.reply(code.code(), None, None);
    }

    fn reply_to_extra_token(self) {
        let extra_tokens =
            if let Some(&Exchange::Over { extra_tokens }) = self.cnxn.sasl.as_deref() { extra_tokens } else { 0 };
        if extra_tokens >= EXTRA_TOKENS_MAX {
            return self.refuse();
        }
        self.reply(0, None, Some(Exchange::Over { extra_tokens: extra_tokens + 1 }));
    }

    fn reply(self, err: i32, token: Option<&[u8]>, next: Option<Exchange>) {
        self.cnxn.sasl = next.map(Box::new);
        self.counters.sent += 1;
        self.cnxn.counts.sent += 1;
        self.cnxn.put_frame(|out| {
            ReplyHeader { xid: self.xid, zxid: Zxid::ZERO, err }.encode(out);
            out.put_buffer(token);
        });
    }
}

impl Cnxn {
    /// Closes the connection if they are too many.
    pub(super) fn add_identities(&mut self, identities: impl IntoIterator<Item = Id>) {
        let ids = Arc::make_mut(&mut self.ids);
        if !identities.into_iter().all(|identity| auth::add_identity(ids, identity)) {
            self.close(CloseReason::TooManyIdentities);
        }
    }
}
