//! Quorum authentication (SASL): moves the bytes of an [`Exchange`], and runs the Kerberos library on helper threads.

use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use futures_lite::{AsyncReadExt as _, AsyncWriteExt as _, future};
use ringkeeper_core::auth::kerberos;
use ringkeeper_core::auth::quorum::{
    AcceptedCredentials, Account, Exchange, Failure, LoginStep, MechanismInput, Settings,
};
use ringkeeper_security::gssapi::{Context, Credential, Library, Target};
use ringkeeper_security::tls::channel::BUFFER_MIN;

use crate::runtime::{self, Semaphore};
use crate::shard::secured::Stream;

/// If logins are optional: after this time without data, a server counts as one that does not log in.
const OPTIONAL_AUTH_TIMEOUT: Duration = Duration::from_secs(1);
/// Kerberos steps that a port runs at the same time for outgoing connections, and as many for accepted ones. Others
/// wait.
const STEPS_AT_ONCE: usize = 2;

/// Settings for logins between servers, and the Kerberos library if they need it.
#[derive(Clone)]
pub struct QuorumAuth {
    settings: Arc<Settings>,
    /// `None` if all logins use passwords.
    library: Option<Arc<Library>>,
    /// The keys that verify tickets; `None` if other servers log in with passwords.
    keys: Option<Arc<Credential>>,
}

impl QuorumAuth {
    /// Loads the Kerberos library if it is needed. An error says why it cannot be used.
    pub fn new(settings: Arc<Settings>) -> Result<QuorumAuth, String> {
        let keytab = match &settings.accepted {
            AcceptedCredentials::Tickets(keytab, _) => Some(keytab),
            AcceptedCredentials::Users(_) => None,
        };
        let shows_tickets = matches!(settings.account, Some(Account::Tickets { .. }));
        let library = (keytab.is_some() || shows_tickets).then(Library::load).transpose()?;
        let keys = library.as_ref().zip(keytab).map(|(library, keytab)| library.keys(keytab)).transpose()?;
        Ok(QuorumAuth { settings, library, keys })
    }

    /// The number of helper threads that may wait for the Kerberos library, for one port.
    pub fn helper_threads(&self) -> usize {
        if self.library.is_some() { 2 * STEPS_AT_ONCE } else { 0 }
    }
}

/// The logins of one port.
pub struct Logins {
    login: QuorumAuth,
    /// Permits for Kerberos steps. Outgoing logins may wait for a key server. Accepted ones never do, and so have
    /// permits of their own.
    connecting: Rc<Semaphore>,
    accepting: Rc<Semaphore>,
}

impl Logins {
    pub fn new(login: QuorumAuth) -> Logins {
        let permits = || Rc::new(Semaphore::new(STEPS_AT_ONCE as u64));
        Logins { login, connecting: permits(), accepting: permits() }
    }

    /// Whether connecting servers must log in.
    pub fn is_strict(&self) -> bool {
        self.login.settings.required
    }

    /// Whether this server logs in when it connects.
    pub fn logs_in(&self) -> bool {
        self.login.settings.account.is_some()
    }

    /// Logs in at the server on `host`. `received` gets the bytes that follow the login.
    pub async fn log_in(&self, stream: &mut Stream, received: &mut BytesMut, host: &str) -> io::Result<()> {
        let QuorumAuth { settings, library, .. } = &self.login;
        let input = match (&settings.account, library) {
            (Some(Account::Tickets { own, service }), Some(library)) => {
                let target = Target::Principal(own.name_of(&kerberos::service_at(service, host)));
                MechanismInput::Kerberos(Box::new(Context::initiate(library, own.clone(), target)))
            }
            _ => MechanismInput::Random(runtime::random()),
        };
        run_exchange(Exchange::connect(Arc::clone(settings), input), &self.connecting, stream, received).await
    }

    /// Waits for the login of a connecting server. `received` contains the first bytes of the connection, and then
    /// those that follow the login.
    pub async fn accept_login(&self, stream: &mut Stream, received: &mut BytesMut) -> io::Result<()> {
        let input = match &self.login.keys {
            Some(keys) => MechanismInput::Kerberos(Box::new(Context::accept(keys))),
            None => MechanismInput::Random(runtime::random()),
        };
        let exchange = Exchange::accept(Arc::clone(&self.login.settings), input);
        run_exchange(exchange, &self.accepting, stream, received).await
    }
}

/// Runs a step of a login, on a helper thread if it may wait.
async fn advance(
    mut exchange: Exchange,
    permits: &Rc<Semaphore>,
    received: &mut BytesMut,
) -> io::Result<(Exchange, Result<LoginStep, Failure>)> {
    if !exchange.may_wait() {
        let step = exchange.step(received);
        return Ok((exchange, step));
    }
    let permit = permits.acquire_static_permit(1).await.map_err(|error| io::Error::other(error.to_string()))?;
    let mut taken = std::mem::take(received);
    // If the login is abandoned meanwhile, the thread keeps its permit until it ends.
    let work = runtime::spawn(async move {
        let done = runtime::blocking(move || {
            let step = exchange.step(&mut taken);
            (exchange, step, taken)
        });
        let done = done.await;
        drop(permit);
        done
    });
    let (exchange, step, rest) = work.await.ok_or_else(|| io::Error::other("this server is stopping"))?;
    *received = rest;
    Ok((exchange, step))
}

/// Moves the bytes of a login until it is complete.
async fn run_exchange(
    mut exchange: Exchange,
    permits: &Rc<Semaphore>,
    stream: &mut Stream,
    received: &mut BytesMut,
) -> io::Result<()> {
    let mut chunk = vec![0; BUFFER_MIN];
    loop {
        let step;
        (exchange, step) = advance(exchange, permits, received).await?;
        match step {
            Ok(LoginStep::Send(bytes)) => stream.write_all(&bytes).await?,
            Ok(LoginStep::Done(bytes)) => return stream.write_all(&bytes).await,
            Ok(LoginStep::Receive) => {
                let is_optional = exchange.is_optional();
                let silent = async {
                    if !is_optional {
                        future::pending::<()>().await;
                    }
                    runtime::sleep(OPTIONAL_AUTH_TIMEOUT).await;
                    Ok(None)
                };
                let read = async { stream.read(&mut chunk).await.map(Some) };
                let got = future::or(read, silent).await?;
                match got {
                    Some(0) if !is_optional => {
                        return Err(io::Error::new(
                            io::ErrorKind::UnexpectedEof,
                            "the other end closed the connection",
                        ));
                    }
                    // The protocol handles the closed or silent connection.
                    Some(0) | None => return Ok(()),
                    Some(got) => received.extend_from_slice(&chunk[..got]),
                }
            }
            Err(Failure { reply, why }) => {
                stream.write_all(&reply).await?;
                return Err(io::Error::new(io::ErrorKind::PermissionDenied, why.to_string()));
            }
        }
    }
}
