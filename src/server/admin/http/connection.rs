//! A connection to an HTTP port, with or without TLS. Writes fail if the client stops reading.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use ringkeeper_security::tls::channel::HANDSHAKE_CONTENT_TYPE;
use ringkeeper_security::tls::context::{RELOAD_INTERVAL, View};
use ringkeeper_security::tls::trust;
use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Sleep, sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use crate::config::AdminTls;

/// A handshake that takes longer ends the connection.
const HANDSHAKE_MAX: Duration = Duration::from_secs(10);

/// A stream with or without TLS.
enum Transport {
    Plain(TcpStream),
    Secured(Box<TlsStream<TcpStream>>),
}

/// A connection whose writes fail if the client takes nothing for `idle`.
pub struct Connection {
    stream: Transport,
    idle: Duration,
    /// A timer that runs while a write waits for room, and ends after `idle`.
    stuck: Option<Pin<Box<Sleep>>>,
}

impl Connection {
    /// Without TLS.
    pub fn plain(stream: TcpStream, idle: Duration) -> Connection {
        Connection { stream: Transport::Plain(stream), idle, stuck: None }
    }

    /// Finds out whether the client uses TLS, and does the handshake. An error says why the client is not served.
    pub async fn negotiate(stream: TcpStream, idle: Duration, tls: &AdminTls) -> Result<Connection, String> {
        let limit = idle.min(HANDSHAKE_MAX);
        let opened = timeout(limit, handshake(stream, tls)).await;
        let stream = opened.unwrap_or_else(|_| Err(format!("it took longer than {limit:?}")))?;
        Ok(Connection { stream, idle, stuck: None })
    }

    /// Whether the connection uses TLS.
    pub fn is_secured(&self) -> bool {
        matches!(self.stream, Transport::Secured(_))
    }

    /// The client's certificate, followed by those of the issuers. Empty if the client has sent none.
    pub fn certificates(&self) -> Arc<[CertificateDer<'static>]> {
        match &self.stream {
            Transport::Plain(_) => Arc::default(),
            Transport::Secured(stream) => stream.get_ref().1.peer_certificates().unwrap_or_default().into(),
        }
    }
}

async fn handshake(stream: TcpStream, tls: &AdminTls) -> Result<Transport, String> {
    let mut first = [0];
    match stream.peek(&mut first).await {
        Ok(0) => return Err("it closed the connection without sending anything".to_owned()),
        Ok(_) => {}
        Err(error) => return Err(error.to_string()),
    }
    if first[0] != HANDSHAKE_CONTENT_TYPE {
        return if tls.accepts_plain {
            Ok(Transport::Plain(stream))
        } else {
            Err("it does not speak TLS, and admin.forceHttps is true".to_owned())
        };
    }
    let context = View::new(Arc::clone(&tls.source)).context().clone();
    let accepted = TlsAcceptor::from(Arc::clone(&context.config)).accept(stream).await;
    let stream = accepted.map_err(|error| match error.get_ref().and_then(|error| error.downcast_ref()) {
        Some(error) => trust::explain(error),
        None => error.to_string(),
    })?;
    // A certificate that the client sent on an earlier connection may have expired since.
    if let Some(shown) = stream.get_ref().1.peer_certificates() {
        context.verify_chain(shown).map_err(|error| trust::explain(&error))?;
    }
    Ok(Transport::Secured(Box::new(stream)))
}

/// Reloads the certificates for new connections when their files are replaced. Never ends.
pub async fn reload_stores(tls: AdminTls) {
    loop {
        sleep(RELOAD_INTERVAL).await;
        let source = Arc::clone(&tls.source);
        match tokio::task::spawn_blocking(move || source.refresh()).await {
            Ok(Some(Ok(()))) => {
                tracing::info!("The AdminServer has reloaded its stores for new connections")
            }
            Ok(Some(Err(problem))) => {
                tracing::error!("{problem}. The AdminServer uses the previous stores");
            }
            _ => {}
        }
    }
}

impl AsyncRead for Connection {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match &mut self.stream {
            Transport::Plain(stream) => Pin::new(stream).poll_read(cx, buffer),
            Transport::Secured(stream) => Pin::new(stream).poll_read(cx, buffer),
        }
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = match &mut self.stream {
            Transport::Plain(stream) => Pin::new(stream).poll_write(cx, bytes),
            Transport::Secured(stream) => Pin::new(stream).poll_write(cx, bytes),
        };
        self.unless_stuck(cx, written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = match &mut self.stream {
            Transport::Plain(stream) => Pin::new(stream).poll_flush(cx),
            Transport::Secured(stream) => Pin::new(stream).poll_flush(cx),
        };
        self.unless_stuck(cx, flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.stream {
            Transport::Plain(stream) => Pin::new(stream).poll_shutdown(cx),
            Transport::Secured(stream) => Pin::new(stream).poll_shutdown(cx),
        }
    }
}

impl Connection {
    fn unless_stuck<T>(&mut self, cx: &mut Context<'_>, result: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if result.is_ready() {
            self.stuck = None;
            return result;
        }
        let idle = self.idle;
        ready!(self.stuck.get_or_insert_with(|| Box::pin(sleep(idle))).as_mut().poll(cx));
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }
}
