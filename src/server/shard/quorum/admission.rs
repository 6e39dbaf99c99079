//! Authentication between servers, after a connection is open and before the protocol begins.
//!
//! ```text
//! connected -> TLS -> (the hello, on the election port) -> SASL -> the protocol
//! ```
//!
//! The election port and the learner port share this code. Each connection has its own task and a timeout, so a silent,
//! slow or refused connection delays no other.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::Future;
use std::io;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use futures_lite::future;
use ringkeeper_core::zab::quorum::HostPort;
use ringkeeper_security::tls::channel::{Channel, HANDSHAKE_CONTENT_TYPE, io_error};
use ringkeeper_security::tls::trust::{self, PresentedChain};
use rustls::pki_types::ServerName;

use crate::config::{Config, EnsembleConfig, QuorumTls};
use crate::runtime::{self, Semaphore, TcpStream};
use crate::shard::mesh::Notify;
use crate::shard::quorum::resolver::Resolver;
use crate::shard::quorum::server_login::{Logins, QuorumAuth};
use crate::shard::secured::{SecuredStream, Stream};
use crate::shard::tls_setup::run_handshake;

/// Accepted connections that are still authenticating. Beyond this, the oldest is closed; a normal handshake takes
/// milliseconds.
const HANDSHAKES_MAX: usize = 64;

/// How one port authenticates connections.
pub struct Admission {
    login: Option<Logins>,
    tls: Option<QuorumTls>,
    names: Rc<Resolver>,
    timeout: Duration,
    authenticating: RefCell<VecDeque<Rc<Notify>>>,
    /// One TLS handshake is computed at a time.
    permits: Rc<Semaphore>,
}

/// The place of a connection in the list of those that are still authenticating.
struct HandshakeSlot<'a> {
    authenticating: &'a RefCell<VecDeque<Rc<Notify>>>,
    evicted: Rc<Notify>,
}

impl Drop for HandshakeSlot<'_> {
    fn drop(&mut self) {
        self.authenticating.borrow_mut().retain(|other| !Rc::ptr_eq(other, &self.evicted));
    }
}

impl Admission {
    /// For both ends of the links between leaders and learners, which get `initLimit` to authenticate.
    pub fn of_learner_port(
        config: &Config,
        ensemble: &EnsembleConfig,
        login: Option<QuorumAuth>,
        names: Rc<Resolver>,
    ) -> Admission {
        Admission::new(ensemble, login, names, config.tick_time * ensemble.init_limit)
    }

    /// `timeout` is the time limit for a TLS handshake or login.
    pub fn new(
        ensemble: &EnsembleConfig,
        login: Option<QuorumAuth>,
        names: Rc<Resolver>,
        timeout: Duration,
    ) -> Admission {
        let login = login.map(Logins::new);
        let tls = ensemble.tls.clone();
        Admission {
            login,
            tls,
            names,
            timeout,
            authenticating: RefCell::default(),
            permits: Rc::new(Semaphore::new(1)),
        }
    }

    /// Sets up TLS on an outgoing connection to one of these addresses, if it is configured.
    pub async fn connect(&self, stream: TcpStream, addresses: &[HostPort]) -> io::Result<Stream> {
        let Some(tls) = self.tls.as_ref().filter(|tls| tls.connects) else { return Ok(Stream::Plain(stream)) };
        let ip = stream.peer_addr()?.ip();
        let connecting = tls.source.client();
        let channel = Channel::connect(Arc::clone(&connecting.config), ServerName::IpAddress(ip.into()));
        let channel = channel.map_err(io_error)?;
        let check = async |channel: &Channel| {
            match channel.peer_certificates().and_then(<[_]>::first) {
                _ if !tls.checks_names => {}
                Some(presented) if trust::is_for_server(presented, &ip.to_string()) => {}
                Some(presented) if addresses.iter().any(|at| trust::is_for_server(presented, at.host.as_str())) => {}
                _ => return Err(wrong_name("its host name")),
            }
            check_revoked(tls, connecting.presented_chain(channel)).await
        };
        self.with_timeout(secure(stream, channel, &self.permits, check)).await
    }

    /// Sets up TLS on an accepted connection, if it is configured.
    pub async fn accept(&self, stream: TcpStream) -> io::Result<Stream> {
        let Some(tls) = &self.tls else { return Ok(Stream::Plain(stream)) };
        self.with_slot(async {
            let mut first = [0];
            let silent = async {
                runtime::sleep(tls.silence_max).await;
                Ok(None)
            };
            let got = future::or(async { stream.peek(&mut first).await.map(Some) }, silent).await?;
            match got {
                Some(0) => return Err(gone()),
                Some(_) if first[0] == HANDSHAKE_CONTENT_TYPE => {}
                _ if tls.accepts_plain => return Ok(Stream::Plain(stream)),
                Some(_) => return Err(refused("it does not speak TLS, and sslQuorum is on without portUnification")),
                None => return Err(refused("it sent nothing")),
            }
            let ip = stream.peer_addr()?.ip();
            let context = tls.source.server();
            let channel = Channel::accept(Arc::clone(&context.config)).map_err(io_error)?;
            let check = async |channel: &Channel| {
                context.check_resumed(channel).map_err(|error| refused(&trust::explain(&error)))?;
                self.check_name(tls, channel, ip)?;
                check_revoked(tls, context.presented_chain(channel.peer_certificates())).await
            };
            secure(stream, channel, &self.permits, check).await
        })
        .await
    }

    /// Compares the certificate of a connecting server with its address, if this is configured.
    ///
    /// Apache resolves the address to a name. Here, the name must be in the configuration.
    fn check_name(&self, tls: &QuorumTls, channel: &Channel, ip: IpAddr) -> io::Result<()> {
        if !tls.checks_clients_names {
            return Ok(());
        }
        let Some(certificate) = channel.peer_certificates().and_then(<[_]>::first) else { return Ok(()) };
        let is_known = trust::is_for_server(certificate, &ip.to_string())
            || self.names.any_server(|host| trust::is_for_server(certificate, host));
        if is_known { Ok(()) } else { Err(wrong_name("the host name of any server of the ensemble")) }
    }

    /// Whether connecting servers can log in.
    pub fn accepts_logins(&self) -> bool {
        self.login.is_some()
    }

    /// Whether connecting servers must log in.
    pub fn is_strict(&self) -> bool {
        self.login.as_ref().is_some_and(Logins::is_strict)
    }

    /// Whether this server logs in when it connects.
    pub fn logs_in(&self) -> bool {
        self.login.as_ref().is_some_and(Logins::logs_in)
    }

    /// Logs in at a server with these addresses. `received` gets the bytes that follow the login.
    pub async fn log_in(&self, stream: &mut Stream, received: &mut BytesMut, addresses: &[HostPort]) -> io::Result<()> {
        let Some(login) = self.login.as_ref().filter(|login| login.logs_in()) else { return Ok(()) };
        // All addresses of a server use the same principal.
        let host = addresses.first().map_or("", |address| address.host.as_str());
        self.with_timeout(login.log_in(stream, received, host)).await
    }

    /// Waits for the login of a connecting server. `received` contains the first bytes of the connection, and then
    /// those that follow the login.
    pub async fn accept_login(&self, stream: &mut Stream, received: &mut BytesMut) -> io::Result<()> {
        let Some(login) = &self.login else { return Ok(()) };
        self.with_slot(login.accept_login(stream, received)).await
    }

    /// Runs `work` for an accepted connection. It fails if too many newer connections arrive meanwhile.
    async fn with_slot<T>(&self, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        let slot = self.enter();
        let evicted = async {
            slot.evicted.notified().await;
            Err(io::Error::other(format!("{HANDSHAKES_MAX} newer connections arrived before it had authenticated")))
        };
        future::or(evicted, self.with_timeout(work)).await
    }

    fn enter(&self) -> HandshakeSlot<'_> {
        let evicted = Rc::new(Notify::default());
        let mut authenticating = self.authenticating.borrow_mut();
        authenticating.push_back(Rc::clone(&evicted));
        if authenticating.len() > HANDSHAKES_MAX
            && let Some(oldest) = authenticating.pop_front()
        {
            oldest.notify();
        }
        HandshakeSlot { authenticating: &self.authenticating, evicted }
    }

    async fn with_timeout<T>(&self, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        let timed_out = async {
            runtime::sleep(self.timeout).await;
            Err(io::Error::new(
                io::ErrorKind::TimedOut,
                format!("the TLS handshake or login took longer than {:?}", self.timeout),
            ))
        };
        future::or(work, timed_out).await
    }
}

/// Waits for the revocation check of the certificate, if it is configured.
async fn check_revoked(tls: &QuorumTls, presented: Option<PresentedChain>) -> io::Result<()> {
    match (&tls.revocation, presented) {
        (Some(revocation), Some(presented)) => revocation.check(presented).await.map_err(|why| refused(&why)),
        _ => Ok(()),
    }
}

fn refused(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, why.to_owned())
}

fn wrong_name(expected: &str) -> io::Error {
    refused(&format!(
        "its certificate contains neither its address nor {expected}. Replace it, or set \
         ssl.quorum.hostnameVerification=false"
    ))
}

fn gone() -> io::Error {
    io::Error::new(io::ErrorKind::UnexpectedEof, "the other end closed the connection")
}

/// Runs the TLS handshake and `check`.
async fn secure(
    mut stream: TcpStream,
    channel: Channel,
    permits: &Rc<Semaphore>,
    check: impl AsyncFn(&Channel) -> io::Result<()>,
) -> io::Result<Stream> {
    let (channel, early) = run_handshake(&mut stream, channel, permits).await?;
    check(&channel).await?;
    Ok(Stream::Secured(Box::new(SecuredStream::new(stream, channel, early, None))))
}
