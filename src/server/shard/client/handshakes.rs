//! New client connections: recognizes TLS, runs the handshake, and checks certificates.

use std::cell::RefCell;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future;
use ringkeeper_security::tls::channel::{Channel, HANDSHAKE_CONTENT_TYPE, io_error};
use ringkeeper_security::tls::context::View;
use ringkeeper_security::tls::{name, trust};

use crate::config::ClientTls;
use crate::process::limits::{ConnectionPermit, Handshake};
use crate::runtime::{self, Semaphore, TcpStream};
use crate::shard::client::distributor::Protocol;
use crate::shard::secured::{SecuredStream, Stream};
use crate::shard::tls_setup::run_handshake;

/// Longer handshakes fail, as in Apache.
const HANDSHAKE_MAX: Duration = Duration::from_secs(10);

/// TLS settings of a client shard.
pub struct Security {
    tls: ClientTls,
    view: RefCell<View>,
    permits: Rc<Semaphore>,
}

impl Security {
    pub fn new(tls: &ClientTls) -> Security {
        let view = RefCell::new(View::new(tls.source.clone()));
        Security { tls: tls.clone(), view, permits: Rc::new(Semaphore::new(1)) }
    }
}

/// Why a connection is closed.
pub(super) enum Failure {
    /// The client sent nothing: probably a check whether the port is open.
    Probe,
    Reason(String),
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Failure {
        Failure::Reason(error.to_string())
    }
}

impl Security {
    /// Counts a handshake that begins, unless there are too many.
    pub(super) fn begin(&self, permit: &ConnectionPermit) -> Option<Handshake> {
        permit.begin_handshake(self.tls.handshakes_max)
    }

    /// Runs the handshake in time, if the client uses TLS. `is_serving` returns whether the server has a role at this
    /// moment.
    pub(super) async fn secure(
        &self,
        stream: TcpStream,
        peer: SocketAddr,
        protocol: Protocol,
        is_serving: impl Fn() -> bool,
    ) -> Result<Stream, Failure> {
        let timed_out = async {
            runtime::sleep(HANDSHAKE_MAX).await;
            Err(Failure::Reason(format!("it took longer than {HANDSHAKE_MAX:?}")))
        };
        future::or(self.handshake(stream, peer, protocol, is_serving), timed_out).await
    }

    async fn handshake(
        &self,
        mut stream: TcpStream,
        peer: SocketAddr,
        protocol: Protocol,
        is_serving: impl Fn() -> bool,
    ) -> Result<Stream, Failure> {
        let mut first = [0];
        if stream.peek(&mut first).await? == 0 {
            return Err(Failure::Probe);
        }
        match protocol {
            _ if first[0] == HANDSHAKE_CONTENT_TYPE => {}
            Protocol::Tls => return Err(Failure::Reason("it does not speak TLS".to_owned())),
            Protocol::Plain | Protocol::Either => return Ok(Stream::Plain(stream)),
        }
        if self.tls.drops_early && !is_serving() {
            return Err(Failure::Reason("the server serves no clients at the moment".to_owned()));
        }
        let context = self.view.borrow_mut().context().clone();
        let channel = Channel::accept(context.config.clone()).map_err(io_error)?;
        let (channel, early) = run_handshake(&mut stream, channel, &self.permits).await?;
        context.check_resumed(&channel).map_err(|error| Failure::Reason(trust::explain(&error)))?;
        if let Some(revocation) = &self.tls.revocation
            && let Some(presented) = context.presented_chain(channel.peer_certificates())
        {
            revocation.check(presented).await.map_err(Failure::Reason)?;
        }
        let certificate = channel.peer_certificates().and_then(<[_]>::first);
        if self.tls.checks_address && certificate.is_some_and(|presented| !trust::is_for_client(presented, peer.ip())) {
            return Err(Failure::Reason("its certificate does not contain its address".to_owned()));
        }
        let identity = certificate.map_or(Ok(None), |presented| name::identity(presented)).map_err(Failure::Reason)?;
        if let Some(name::Identity { id, former: Some(former) }) = &identity {
            tracing::warn!(
                "Client {peer} has the x509 identity {id:?}. On older JDKs it was {former:?}: \
                 change the ACL entries that have that id for this client"
            );
        }
        let client = identity.map(|identity| identity.id);
        Ok(Stream::Secured(Box::new(SecuredStream::new(stream, channel, early, client))))
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use futures_lite::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;
    use crate::config::Config;
    use crate::runtime::simulated::{self, Simulation};
    use crate::runtime::{ListeningSocket, TcpListener};

    fn security() -> Security {
        let golden = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/tls");
        let text = format!(
            "dataDir=/d\nsecureClientPort=1\nssl.keyStore.location={golden}/server.p12\nssl.keyStore.password=changeit\n\
             ssl.trustStore.location={golden}/trust.jks\nssl.trustStore.password=changeit\n"
        );
        let config = Config::parse(text.as_bytes(), Path::new("zoo.cfg")).expect("it is complete").config;
        Security::new(&config.client_tls.expect("it has a port for TLS"))
    }

    /// How long the server waits for a client that sends only this.
    fn timeout_with(sent: &'static [u8]) -> Duration {
        let simulation = Simulation::new(1, 100);
        let server = simulation.start(0);
        let client = simulation.start(1);
        let port = || simulated::addresses_of("h1", 1).expect("it is a host")[0];
        let open = async move { TcpListener::adopt(ListeningSocket::open(port(), None).expect("the port is free")) };
        let listener = simulation.complete(server, open);
        let connect = async move {
            let mut stream = TcpStream::connect_timeout(port(), HANDSHAKE_MAX).await.expect("the server listens");
            stream.write_all(sent).await.expect("it is open");
            stream
        };
        let mut stream = simulation.complete(client, connect);
        let serve = async move {
            let accepted = listener.accept().await.expect("a client has connected");
            let begin = runtime::now();
            let peer = accepted.peer_addr().expect("it is connected");
            match security().secure(accepted, peer, Protocol::Tls, || true).await {
                Err(Failure::Reason(why)) => assert!(why.contains("took longer"), "{why}"),
                _ => panic!("there was no handshake"),
            }
            runtime::now() - begin
        };
        let waited = simulation.complete(server, serve);
        let closed = async move { stream.read(&mut [0]).await.expect("the server has closed it") };
        assert_eq!(simulation.complete(client, closed), 0);
        waited
    }

    #[test]
    fn a_client_has_limited_time_for_its_handshake() {
        for sent in [&[][..], &[HANDSHAKE_CONTENT_TYPE, 3]] {
            let waited = timeout_with(sent);
            assert!((HANDSHAKE_MAX..HANDSHAKE_MAX + Duration::from_millis(100)).contains(&waited), "{waited:?}");
        }
    }
}
