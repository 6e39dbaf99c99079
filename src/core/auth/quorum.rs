//! Quorum authentication (SASL) between two servers. The connecting server proves its identity to the accepting one: on
//! the quorum port before any other data, and on the election port after `InitialMessage`.
//!
//! ```text
//! packet   long magic  int status  int n  n bytes: token
//!
//! connects                      accepts
//!   in progress, empty ---------->
//!   <---------------------------- in progress, challenge
//!   in progress, response ------->
//!   <---------------------------- success, proof
//! ```
//!
//! With Kerberos, the first token is a ticket, and an offer and a choice follow (see [`super::gssapi`]); the last token
//! is null.
//!
//! The driver moves the bytes, and enforces the timeout (`shard/quorum/admission.rs`).
//!
//! Source: `QuorumAuth`, `SaslQuorumAuthServer`, `SaslQuorumAuthLearner`.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use bytes::{Buf as _, BytesMut};

use super::AuthError;
use super::digest_md5::{Challenge, Login, NONCE_BYTES, RESPONSE_BYTES_MAX, Response, Service, Users};
use super::gssapi::{self, Acceptor, Initiator, Library};
use super::kerberos::{Keytab, Tickets};

const MAGIC: [u8; 8] = 0x5f24_3501_3501_edcc_u64.to_be_bytes();
/// Length of the header before a token.
const HEADER_BYTES: usize = 16;
const IN_PROGRESS: i32 = 0;
const SUCCESS: i32 = 1;
const ERROR: i32 = -1;

/// The account with which a server logs in to others.
#[derive(Clone, PartialEq, Eq)]
pub enum Account {
    User {
        /// A user that the other servers accept.
        name: String,
        password: String,
    },
    Tickets {
        /// Settings for this server's tickets.
        own: Tickets,
        /// The service to request a ticket for; `_HOST` stands for the host of the other server.
        service: String,
    },
}

/// Leaves out the password.
impl fmt::Debug for Account {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Account::User { name, .. } => f.debug_tuple("User").field(name).finish(),
            Account::Tickets { own, service } => f.debug_tuple("Tickets").field(own).field(service).finish(),
        }
    }
}

/// The logins that this server accepts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum AcceptedCredentials {
    /// Users and their passwords.
    Users(Users),
    /// Tickets for these keys, if the principal contains one of these hosts.
    Tickets(Keytab, BTreeSet<String>),
}

/// How the servers of an ensemble log in to each other.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Settings {
    pub accepted: AcceptedCredentials,
    /// Whether other servers must log in. Otherwise, a missing or failed login is accepted too.
    pub required: bool,
    /// The account with which this server logs in when it connects; `None` if it does not log in.
    pub account: Option<Account>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LoginStep {
    /// Wait for more bytes.
    Receive,
    /// Send this in one write, and call again.
    Send(Vec<u8>),
    /// Send this, if it is not empty, and continue with the protocol.
    Done(Vec<u8>),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Failure {
    /// Bytes to send before closing the connection.
    pub reply: Vec<u8>,
    pub why: AuthError,
}

/// The input of a login besides the settings.
pub enum MechanismInput {
    /// For a password: unpredictable bytes.
    Random([u8; NONCE_BYTES]),
    /// For a ticket: the system's library, whose calls may wait.
    Kerberos(Box<dyn Library + Send>),
}

/// One end of a login.
pub struct Exchange {
    settings: Arc<Settings>,
    state: State,
}

enum State {
    /// The connecting server, before its first token.
    Connected(MechanismInput),
    AwaitsChallenge([u8; NONCE_BYTES]),
    AwaitsProof(Response),
    SendsTicket(Initiator<Box<dyn Library + Send>>),
    /// The accepting server, before the first token arrives.
    Accepted(MechanismInput),
    AwaitsResponse(Challenge),
    VerifiesTicket(Acceptor<Box<dyn Library + Send>>),
    Over,
}

impl Exchange {
    /// The end of the connecting server.
    pub fn connect(settings: Arc<Settings>, means: MechanismInput) -> Exchange {
        Exchange { settings, state: State::Connected(means) }
    }

    /// The end of the accepting server.
    pub fn accept(settings: Arc<Settings>, means: MechanismInput) -> Exchange {
        Exchange { settings, state: State::Accepted(means) }
    }

    /// Whether [`Exchange::step`] may wait for the system's Kerberos library, which reads files and contacts other
    /// machines.
    pub fn may_wait(&self) -> bool {
        matches!(
            self.state,
            State::Connected(MechanismInput::Kerberos(_))
                | State::Accepted(MechanismInput::Kerberos(_))
                | State::SendsTicket(_)
                | State::VerifiesTicket(_)
        )
    }

    /// Whether the other end may continue without a login, and has not begun one.
    pub fn is_optional(&self) -> bool {
        matches!(self.state, State::Accepted(_)) && !self.settings.required
    }

    /// Removes complete packets from the received bytes, and returns the next step. Bytes of the following protocol
    /// stay.
    pub fn step(&mut self, received: &mut BytesMut) -> Result<LoginStep, Failure> {
        let is_accepted =
            matches!(self.state, State::Accepted(_) | State::AwaitsResponse(_) | State::VerifiesTicket(_));
        let is_optional = self.is_optional();
        let logs_in = begins_login(received);
        match self.advance(received) {
            Ok(step) => Ok(step),
            // The other server begins with the protocol at once.
            Err(_) if is_optional && !logs_in => Ok(LoginStep::Done(Vec::new())),
            Err(why) if is_accepted && !self.settings.required => {
                tracing::warn!("A server failed to log in, and is accepted because logins are optional: {why}");
                Ok(LoginStep::Done(packet(ERROR, Some(b""))))
            }
            Err(why) => {
                let reply = if is_accepted && logs_in { packet(ERROR, Some(b"")) } else { Vec::new() };
                Err(Failure { reply, why })
            }
        }
    }

    fn advance(&mut self, received: &mut BytesMut) -> Result<LoginStep, AuthError> {
        if let State::Connected(_) = self.state {
            let State::Connected(means) = std::mem::replace(&mut self.state, State::Over) else { unreachable!() };
            return self.begin(means);
        }
        let Some((status, token)) = take_packet(received, self.token_bytes_max())? else {
            return Ok(LoginStep::Receive);
        };
        match std::mem::replace(&mut self.state, State::Over) {
            State::Connected(_) | State::Over => unreachable!("a login has one beginning and one end"),
            state @ (State::AwaitsChallenge(_) | State::AwaitsProof(_) | State::SendsTicket(_)) => {
                if status == ERROR {
                    return refused("the other server rejected this server's login");
                }
                self.step_initiator(state, status == SUCCESS, &token.unwrap_or_default())
            }
            state => {
                let Some(token) = token else { return refused("its token is null") };
                self.step_acceptor(state, &token)
            }
        }
    }

    /// Logins with a password have short tokens.
    fn token_bytes_max(&self) -> usize {
        if self.may_wait() { gssapi::TOKEN_BYTES_MAX } else { RESPONSE_BYTES_MAX }
    }

    fn begin(&mut self, means: MechanismInput) -> Result<LoginStep, AuthError> {
        let token = match means {
            MechanismInput::Random(random) => {
                self.state = State::AwaitsChallenge(random);
                Vec::new()
            }
            MechanismInput::Kerberos(library) => {
                let mut initiator = Initiator::new(library);
                let ticket = initiator.step(b"")?;
                self.state = State::SendsTicket(initiator);
                ticket
            }
        };
        Ok(LoginStep::Send(packet(IN_PROGRESS, Some(&token))))
    }

    /// Continues at the connecting server.
    fn step_initiator(&mut self, state: State, is_over: bool, token: &[u8]) -> Result<LoginStep, AuthError> {
        let token = match state {
            State::AwaitsChallenge(random) => {
                let Some(Account::User { name, password }) = &self.settings.account else {
                    return refused("this server has no user name to log in with");
                };
                let login = Login { service: Service::SERVERS, user: name, password, authorization: Some(name) };
                let response = login.respond(token, &random)?;
                let token = response.token.clone();
                self.state = State::AwaitsProof(response);
                token
            }
            State::AwaitsProof(response) if is_over && response.verifies_server(token) => {
                return Ok(LoginStep::Done(Vec::new()));
            }
            State::SendsTicket(initiator) if is_over && initiator.is_complete() => {
                return Ok(LoginStep::Done(Vec::new()));
            }
            State::SendsTicket(mut initiator) if !is_over => {
                let token = initiator.step(token)?;
                self.state = State::SendsTicket(initiator);
                token
            }
            _ => return refused("the other server did not prove its own identity"),
        };
        Ok(LoginStep::Send(packet(IN_PROGRESS, Some(&token))))
    }

    /// Continues at the accepting server.
    fn step_acceptor(&mut self, state: State, token: &[u8]) -> Result<LoginStep, AuthError> {
        match state {
            State::Accepted(MechanismInput::Random(_)) if !token.is_empty() => {
                refused("its first token is not empty: it logs in by Kerberos, and not with a name and a password")
            }
            State::Accepted(MechanismInput::Random(random)) => {
                let challenge = Challenge::new(Service::SERVERS, &random);
                let step = LoginStep::Send(packet(IN_PROGRESS, Some(&challenge.token())));
                self.state = State::AwaitsResponse(challenge);
                Ok(step)
            }
            State::Accepted(MechanismInput::Kerberos(_)) if token.is_empty() => {
                refused("its first token is empty: it logs in with a name and a password, and not by Kerberos")
            }
            State::Accepted(MechanismInput::Kerberos(library)) => self.verify_ticket(Acceptor::new(library), token),
            State::VerifiesTicket(acceptor) => self.verify_ticket(acceptor, token),
            State::AwaitsResponse(challenge) => {
                let AcceptedCredentials::Users(users) = &self.settings.accepted else {
                    unreachable!("it was challenged")
                };
                let proof = challenge.verify(token, users)?;
                if proof.authorization.is_some_and(|name| name != proof.user) {
                    return refused(format!("user '{}' wants to act as another user", proof.user.escape_debug()));
                }
                Ok(LoginStep::Done(packet(SUCCESS, Some(&proof.answer))))
            }
            _ => unreachable!("the other end has another method"),
        }
    }

    fn verify_ticket(
        &mut self,
        mut acceptor: Acceptor<Box<dyn Library + Send>>,
        token: &[u8],
    ) -> Result<LoginStep, AuthError> {
        match acceptor.step(token)? {
            gssapi::Step::Token(token) => {
                self.state = State::VerifiesTicket(acceptor);
                Ok(LoginStep::Send(packet(IN_PROGRESS, Some(&token))))
            }
            gssapi::Step::Authenticated(proof) => {
                let AcceptedCredentials::Tickets(_, hosts) = &self.settings.accepted else {
                    unreachable!("it has shown a ticket")
                };
                check_host(&proof, hosts)?;
                Ok(LoginStep::Done(packet(SUCCESS, None)))
            }
        }
    }
}

/// Accepts only tickets with a host of the ensemble, because all other hosts of the realm have tickets, too.
fn check_host(proof: &gssapi::Proof, hosts: &BTreeSet<String>) -> Result<(), AuthError> {
    let gssapi::Proof { principal, authorization } = proof;
    let name = principal.escape_debug();
    if !authorization.is_empty() && authorization != principal {
        return refused(format!("{name} wants to act as another user"));
    }
    let parts: Vec<&str> = principal.split(['/', '@']).collect();
    match parts[..] {
        [_, host, _] if hosts.iter().any(|known| known.eq_ignore_ascii_case(host)) => Ok(()),
        [_, _, _] => refused(format!("the host in {name} is not in any server line")),
        _ => refused(format!("{name} does not contain a host name")),
    }
}

fn refused<T>(what: impl Into<String>) -> Result<T, AuthError> {
    Err(AuthError(what.into()))
}

fn begins_login(received: &[u8]) -> bool {
    let known = received.len().min(MAGIC.len());
    received[..known] == MAGIC[..known]
}

/// A `None` token is sent as null.
fn packet(status: i32, token: Option<&[u8]>) -> Vec<u8> {
    let len = token.map_or(-1, |token| token.len() as i32);
    [&MAGIC[..], &status.to_be_bytes(), &len.to_be_bytes(), token.unwrap_or_default()].concat()
}

type Packet = (i32, Option<Vec<u8>>);

/// The next packet; `None` if it is incomplete.
fn take_packet(received: &mut BytesMut, token_bytes_max: usize) -> Result<Option<Packet>, AuthError> {
    if !begins_login(received) {
        return refused("it sent something other than a login");
    }
    let Some(mut header) = received.get(MAGIC.len()..HEADER_BYTES) else { return Ok(None) };
    let status = header.get_i32();
    let len = header.get_i32();
    if len == -1 {
        received.advance(HEADER_BYTES);
        return Ok(Some((status, None)));
    }
    let Some(len) = usize::try_from(len).ok().filter(|len| *len <= token_bytes_max) else {
        return refused(format!("a token of {len} bytes; at most {token_bytes_max} are allowed"));
    };
    if received.len() < HEADER_BYTES + len {
        return Ok(None);
    }
    received.advance(HEADER_BYTES);
    Ok(Some((status, Some(received.split_to(len).to_vec()))))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(user: &str, password: &str, required: bool) -> Settings {
        let account = Some(Account::User { name: user.to_owned(), password: password.to_owned() });
        let accepted = AcceptedCredentials::Users(Users([("zk".to_owned(), "zksecret".to_owned())].into()));
        Settings { accepted, required, account }
    }

    fn accept(settings: &Settings) -> Exchange {
        Exchange::accept(Arc::new(settings.clone()), MechanismInput::Random([0; NONCE_BYTES]))
    }

    /// Fakes tickets for this principal. Seals a message by an `S` in front of it.
    struct Fake(&'static str);

    impl Library for Fake {
        fn exchange(&mut self, token: &[u8]) -> Result<(Vec<u8>, Option<String>), String> {
            match token {
                b"" => Ok((self.0.as_bytes().to_vec(), Some(self.0.to_owned()))),
                ticket => Ok((Vec::new(), Some(String::from_utf8_lossy(ticket).into_owned()))),
            }
        }

        fn seal(&mut self, message: &[u8]) -> Result<Vec<u8>, String> {
            Ok([b"S", message].concat())
        }

        fn open(&mut self, message: &[u8]) -> Result<Vec<u8>, String> {
            message.strip_prefix(b"S").map(<[u8]>::to_vec).ok_or("not sealed".to_owned())
        }
    }

    /// Runs both ends against each other, with `step` bytes at a time.
    fn speak(connects: &Settings, accepts: &Settings, step: usize) -> [Result<BytesMut, String>; 2] {
        let ends = [MechanismInput::Random([1; NONCE_BYTES]), MechanismInput::Random([2; NONCE_BYTES])];
        speak_by(ends, connects, accepts, step)
    }

    fn speak_by(
        [first, second]: [MechanismInput; 2],
        connects: &Settings,
        accepts: &Settings,
        step: usize,
    ) -> [Result<BytesMut, String>; 2] {
        let [connects, accepts] = [connects, accepts].map(|settings| Arc::new(settings.clone()));
        let mut ends = [Exchange::connect(connects, first), Exchange::accept(accepts, second)];
        let mut inputs = [BytesMut::new(), BytesMut::new()];
        let mut results = [None, None];
        let mut on_the_way = [Vec::new(), Vec::new()];
        while results.iter().any(Option::is_none) {
            for at in [0, 1] {
                if results[at].is_some() {
                    continue;
                }
                match ends[at].step(&mut inputs[at]) {
                    Ok(LoginStep::Send(bytes)) => on_the_way[1 - at].extend(bytes),
                    Ok(LoginStep::Done(bytes)) => {
                        on_the_way[1 - at].extend(bytes);
                        results[at] = Some(Ok(()));
                    }
                    Ok(LoginStep::Receive) if on_the_way[at].is_empty() && results[1 - at].is_some() => {
                        results[at] = Some(Err("closed".to_owned()));
                    }
                    Ok(LoginStep::Receive) => {
                        let some = on_the_way[at].len().min(step);
                        inputs[at].extend(on_the_way[at].drain(..some));
                    }
                    Err(Failure { reply, why }) => {
                        on_the_way[1 - at].extend(reply);
                        results[at] = Some(Err(why.to_string()));
                    }
                }
            }
        }
        let [first, second] = inputs;
        let [connected, accepted] = results.map(|result| result.expect("the loop has ended"));
        [connected.map(|()| first), accepted.map(|()| second)]
    }

    #[test]
    fn a_server_with_the_right_password_is_accepted() {
        let good = settings("zk", "zksecret", true);
        for step in [1, 7, 1000] {
            assert_eq!(speak(&good, &good, step), [Ok(BytesMut::new()), Ok(BytesMut::new())]);
        }
    }

    #[test]
    fn a_server_with_a_wrong_password_is_refused_with_a_reason() {
        let good = settings("zk", "zksecret", true);
        for (bad, why) in [
            (settings("zk", "other", true), "Mismatched response for user 'zk'"),
            (settings("nobody", "zksecret", true), "User 'nobody' not found in list of authenticateable users"),
        ] {
            let rejected = "the other server rejected this server's login".to_owned();
            assert_eq!(speak(&bad, &good, 1000), [Err(rejected.clone()), Err(why.to_owned())]);
            // With optional logins, the accepting end keeps the connection, and the other end closes it.
            let open = Settings { required: false, ..good.clone() };
            assert_eq!(speak(&bad, &open, 1000), [Err(rejected), Ok(BytesMut::new())]);
        }
    }

    #[test]
    fn a_server_without_a_login_continues_only_where_that_is_allowed() {
        let mut received = BytesMut::from(&b"\0\0\0\x0b\0\0"[..]);
        let open = settings("zk", "zksecret", false);
        let mut exchange = accept(&open);
        assert_eq!(exchange.step(&mut received), Ok(LoginStep::Done(Vec::new())));
        assert_eq!(received, &b"\0\0\0\x0b\0\0"[..], "it belongs to the protocol");
        let strict = settings("zk", "zksecret", true);
        let mut exchange = accept(&strict);
        assert_eq!(exchange.step(&mut received).unwrap_err().why.to_string(), "it sent something other than a login");
    }

    /// Compares with recorded bytes of Apache's servers.
    #[test]
    fn packets_are_those_of_apache() {
        let strict = settings("zk", "zksecret", true);
        let begin = [&MAGIC[..], &[0; 8]].concat();
        let mut none = BytesMut::new();
        let mut connect = Exchange::connect(Arc::new(strict.clone()), MechanismInput::Random([0; NONCE_BYTES]));
        assert_eq!(connect.step(&mut none), Ok(LoginStep::Send(begin.clone())));
        let mut exchange = accept(&strict);
        let Ok(LoginStep::Send(challenge)) = exchange.step(&mut BytesMut::from(&begin[..])) else {
            panic!("a challenge")
        };
        assert!(
            challenge.starts_with(b"\x5f\x24\x35\x01\x35\x01\xed\xcc\0\0\0\0\0\0\0\x6crealm=\"zk-quorum-sasl-md5\",")
        );
        // A second empty token, a null token, and one that is too long.
        for (bad, why) in [
            (begin.clone(), "Missing username"),
            ([&MAGIC[..], &[0; 4], &[0xff; 4]].concat(), "its token is null"),
            ([&MAGIC[..], &[0; 4], &[0, 0, 0x10, 1]].concat(), "a token of 4097 bytes; at most 4096 are allowed"),
        ] {
            let mut exchange = accept(&strict);
            exchange.step(&mut BytesMut::from(&begin[..])).unwrap();
            let failure = exchange.step(&mut BytesMut::from(&bad[..])).unwrap_err();
            assert_eq!(failure.why.to_string(), why);
            assert_eq!(failure.reply, [&MAGIC[..], &[0xff; 4], &[0; 4]].concat());
        }
    }

    #[test]
    fn no_password_is_printed() {
        let printed = format!("{:?}", settings("zk", "zksecret", true));
        assert!(printed.contains("zk") && !printed.contains("secret"), "{printed}");
    }

    #[test]
    fn a_ticket_must_name_a_host_of_the_ensemble() {
        let keytab = Keytab { file: "/k".to_owned(), service: "zkquorum".to_owned(), principal: None };
        let hosts = BTreeSet::from(["zk1".to_owned(), "Zk2".to_owned()]);
        let account = Some(Account::Tickets { own: Tickets::default(), service: "zkquorum/_HOST".to_owned() });
        let settings = Settings { accepted: AcceptedCredentials::Tickets(keytab, hosts), required: true, account };
        let fakes = |principal| {
            [MechanismInput::Kerberos(Box::new(Fake(principal))), MechanismInput::Kerberos(Box::new(Fake("")))]
        };
        for principal in ["learner/zk1@R", "learner/zk2@R"] {
            for step in [1, 1000] {
                let results = speak_by(fakes(principal), &settings, &settings, step);
                assert_eq!(results, [Ok(BytesMut::new()), Ok(BytesMut::new())], "{principal}");
            }
        }
        for (principal, why) in [
            ("learner/zk3@R", "the host in learner/zk3@R is not in any server line"),
            ("learner@R", "learner@R does not contain a host name"),
            ("learner/zk1/zk1@R", "learner/zk1/zk1@R does not contain a host name"),
            ("zk1", "zk1 does not contain a host name"),
        ] {
            let rejected = "the other server rejected this server's login".to_owned();
            assert_eq!(speak_by(fakes(principal), &settings, &settings, 1000), [Err(rejected), Err(why.to_owned())]);
        }
    }

    #[test]
    fn a_server_with_another_login_method_is_refused_with_a_reason() {
        let password = settings("zk", "zksecret", true);
        let keytab = Keytab { file: "/k".to_owned(), service: "zkquorum".to_owned(), principal: None };
        let tickets = Settings { accepted: AcceptedCredentials::Tickets(keytab, BTreeSet::new()), ..password.clone() };
        let random = || MechanismInput::Random([1; NONCE_BYTES]);
        let kerberos = || MechanismInput::Kerberos(Box::new(Fake("learner/zk1@R")));
        for (means, settings, why) in [
            ([random(), kerberos()], &tickets, "with a name and a password, and not by Kerberos"),
            ([kerberos(), random()], &password, "by Kerberos, and not with a name and a password"),
        ] {
            let [_, accepted] = speak_by(means, &password, settings, 1000);
            assert!(accepted.clone().unwrap_err().ends_with(why), "{accepted:?}");
        }
    }
}
