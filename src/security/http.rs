//! A blocking HTTP client for the command-line programs: hyper, with TLS, timeouts and a size limit.

use std::error::Error as _;
use std::fmt;
use std::io;
use std::net::{TcpStream, ToSocketAddrs as _};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_lite::future;
use http_body_util::{BodyExt as _, Channel, Limited};
use hyper::client::conn::http1;
use hyper::header::{HOST, HeaderValue};
pub use hyper::{Request, Response, header};
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep};
use tokio_rustls::TlsConnector;

/// Makes one connection for each request.
#[derive(Clone)]
pub struct Client {
    /// For each address of the host.
    pub connect_timeout: Duration,
    /// How long a connection may be without progress in either direction.
    pub idle_timeout: Duration,
    /// A longer response is an error.
    pub body_bytes_max: usize,
    /// `None` for plain HTTP.
    pub tls: Option<Arc<ClientConfig>>,
}

/// Why a request has no response.
#[derive(Debug)]
pub enum Error {
    /// See [`Client::idle_timeout`].
    Timeout,
    /// The server closed the connection before its response was complete.
    Closed,
    /// The server speaks another protocol.
    NotHttp,
    Other(String),
}

impl Client {
    /// Sends a request to `host:port`, and reads the whole response. The body is streamed, in chunks unless the request
    /// has a `Content-Length`. A server may respond before it has all of it.
    pub fn send(
        &self,
        address: &str,
        request: Request<impl IntoIterator<Item = Vec<u8>>>,
    ) -> Result<Response<Bytes>, Error> {
        self.send_via(address, address, request)
    }

    /// Like [`Client::send`], but connects to `via`. The header `Host` and the certificate still go by `address`.
    pub fn send_via(
        &self,
        via: &str,
        address: &str,
        mut request: Request<impl IntoIterator<Item = Vec<u8>>>,
    ) -> Result<Response<Bytes>, Error> {
        request.headers_mut().insert(HOST, HeaderValue::from_str(address).map_err(other)?);
        let stream = self.connect(via)?;
        stream.set_nonblocking(true)?;
        stream.set_nodelay(true)?;
        tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
            let timeout = self.idle_timeout;
            let stream = tokio::net::TcpStream::from_std(stream)?;
            let socket = Socket { stream, timeout, deadline: Box::pin(tokio::time::sleep(timeout)) };
            let Some(tls) = &self.tls else { return self.exchange(socket, request).await };
            let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
            let name = ServerName::try_from(host.to_owned()).map_err(other)?;
            self.exchange(TlsConnector::from(Arc::clone(tls)).connect(name, socket).await?, request).await
        })
    }

    /// Connects to the first address of the host that accepts.
    fn connect(&self, address: &str) -> io::Result<TcpStream> {
        let mut failure = io::Error::new(io::ErrorKind::NotFound, "the name has no address");
        for address in address.to_socket_addrs()? {
            match TcpStream::connect_timeout(&address, self.connect_timeout) {
                Ok(stream) => return Ok(stream),
                Err(error) => failure = io::Error::other(error),
            }
        }
        Err(failure)
    }

    async fn exchange(
        &self,
        stream: impl AsyncRead + AsyncWrite + Unpin,
        request: Request<impl IntoIterator<Item = Vec<u8>>>,
    ) -> Result<Response<Bytes>, Error> {
        let handshake = http1::Builder::new().title_case_headers(true).handshake(TokioIo::new(stream)).await;
        let (mut sender, connection) = handshake?;
        let (head, chunks) = request.into_parts();
        let (mut queue, body) = Channel::<Bytes>::new(1);
        let upload = async move {
            for chunk in chunks {
                if queue.send_data(chunk.into()).await.is_err() {
                    break;
                }
            }
        };
        // Errors of the connection also reach the response.
        let drive = async {
            future::zip(upload, async { drop(connection.await) }).await;
            future::pending().await
        };
        let response = async {
            let (head, body) = sender.send_request(Request::from_parts(head, body)).await?.into_parts();
            let body = Limited::new(body, self.body_bytes_max).collect().await;
            let body = body.map_err(|error| error.downcast::<hyper::Error>().map_or_else(other, |it| (*it).into()))?;
            Ok(Response::from_parts(head, body.to_bytes()))
        };
        future::or(response, drive).await
    }
}

/// A connection with an idle timeout. A write that fails stays pending: a server that refuses an upload responds and
/// closes, and hyper would report the failed write instead of reading that response.
struct Socket {
    stream: tokio::net::TcpStream,
    timeout: Duration,
    deadline: Pin<Box<Sleep>>,
}

impl Socket {
    /// Moves the deadline if the operation is complete, and otherwise checks it.
    fn timed<T>(&mut self, context: &mut Context<'_>, operation: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if operation.is_pending() {
            ready!(self.deadline.as_mut().poll(context));
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        self.deadline.as_mut().reset(Instant::now() + self.timeout);
        operation
    }
}

impl AsyncRead for Socket {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, to: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let read = Pin::new(&mut self.stream).poll_read(context, to);
        self.timed(context, read)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = match Pin::new(&mut self.stream).poll_write(context, bytes) {
            Poll::Ready(Err(_)) => Poll::Pending,
            written => written,
        };
        self.timed(context, written)
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

fn other(error: impl ToString) -> Error {
    Error::Other(error.to_string())
}

impl From<&io::Error> for Error {
    fn from(error: &io::Error) -> Error {
        match error.kind() {
            io::ErrorKind::TimedOut => Error::Timeout,
            io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe => Error::Closed,
            _ => other(error),
        }
    }
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Error {
        Error::from(&error)
    }
}

impl From<hyper::Error> for Error {
    fn from(error: hyper::Error) -> Error {
        match error.source().and_then(|cause| cause.downcast_ref::<io::Error>()) {
            Some(cause) => cause.into(),
            None if error.is_parse() => Error::NotHttp,
            None if error.is_incomplete_message() || error.is_canceled() => Error::Closed,
            None => other(error),
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Error::Timeout => "the server accepts connections, but does not answer in time",
            Error::Closed => "the server has closed the connection without a complete answer",
            Error::NotHttp => "the answer is not HTTP",
            Error::Other(reason) => reason,
        })
    }
}

impl std::error::Error for Error {}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Write as _};
    use std::net::TcpListener;
    use std::thread;

    use super::*;

    const LONG: Duration = Duration::from_secs(60);
    const CLIENT: Client = Client { connect_timeout: LONG, idle_timeout: LONG, body_bytes_max: 8, tls: None };

    /// Posts an endless body to a server that reads only the head, responds and closes.
    fn refused_upload(response: &'static str) -> Result<Response<Bytes>, Error> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let (head_sent, may_respond) = std::sync::mpsc::channel();
        let mut server = Some(thread::spawn(move || {
            let mut stream = listener.accept().unwrap().0;
            BufReader::with_capacity(1, &stream).lines().find(|line| line.as_ref().unwrap().is_empty());
            may_respond.recv().unwrap();
            stream.write_all(response.as_bytes()).unwrap();
        }));
        // The client is busy with its body while the server closes, so its next write fails.
        let body = (0..).map(|number| {
            if number == 50
                && let Some(server) = server.take()
            {
                head_sent.send(()).unwrap();
                server.join().unwrap();
            }
            vec![0; 100]
        });
        CLIENT.send(&address, Request::post("/").body(body).unwrap())
    }

    #[test]
    fn a_response_arrives_although_the_upload_fails() {
        let response = refused_upload("HTTP/1.1 401 Unauthorized\r\nContent-Length: 2\r\n\r\nno").unwrap();
        assert_eq!((response.status().as_u16(), &response.body()[..]), (401, &b"no"[..]));
    }

    #[test]
    fn bad_responses_are_told_apart() {
        assert!(matches!(refused_upload(""), Err(Error::Closed)));
        assert!(matches!(refused_upload("HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nno"), Err(Error::Closed)));
        assert!(matches!(refused_upload("SSH-2.0\r\n\r\n"), Err(Error::NotHttp)));
        let long = refused_upload("HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n123456789");
        assert_eq!(long.unwrap_err().to_string(), "length limit exceeded");
    }

    #[test]
    fn a_silent_server_is_a_timeout() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = Client { idle_timeout: Duration::from_millis(20), ..CLIENT };
        let result = client.send(&listener.local_addr().unwrap().to_string(), Request::new(None));
        assert!(matches!(result, Err(Error::Timeout)), "{result:?}");
    }
}
