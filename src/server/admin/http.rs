//! The HTTP ports of the AdminServer and for Prometheus. They have a thread of their own, so that no request delays a
//! shard. Handlers that wait for shards or read files run on at most `HANDLERS_MAX` other threads.

use std::convert::Infallible;
use std::fs::File;
use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use futures_lite::future;
use hyper::body::Incoming;
use hyper::header::{self, HeaderMap, HeaderName, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode, Version};
use hyper_util::rt::{TokioIo, TokioTimer};
use rustls::pki_types::CertificateDer;
use tokio::sync::Semaphore;

pub use self::body::Upload;
use self::body::{Body, upload};
use self::connection::{Connection, reload_stores};
use self::connection_limits::{AwaitingRequest, ConnectionLimits};
use crate::config::AdminTls;
use crate::control::QueryError;
use crate::monitoring::prometheus;
use crate::monitoring::replies::{Piece, Reply, ReplyError};
use crate::process::limits::ACCEPT_PAUSE;

mod body;
mod connection;
mod connection_limits;

/// Connections to one port, with those whose handshake is not complete. Further ones wait in the kernel's queue.
pub(super) const CONNECTIONS_MAX: usize = 64;
/// The path of the console on the AdminServer's port. Fewer of its requests than of commands are answered at a time.
pub const CONSOLE: &str = "/console";
/// Requests that are handled at a time. Further requests wait. A snapshot and a restore can take two threads for long,
/// and the console takes [`CONSOLE_HANDLERS_MAX`] at most, so that health checks always find a free one.
const HANDLERS_MAX: usize = 6;
/// See [`HANDLERS_MAX`].
const CONSOLE_HANDLERS_MAX: usize = 2;
/// If fewer connections than these are free, each is closed after its response.
const CONNECTIONS_RESERVED: usize = CONNECTIONS_MAX / 2;
/// Bytes of a request's head. A longer one is refused with 431.
const HEAD_BYTES_MAX: usize = 16 << 10;
/// A refused login gets its response after this pause, so that it takes long to try many passwords.
const REFUSED_PAUSE: Duration = Duration::from_secs(1);
/// With HTTPS, this header tells browsers to use only HTTPS for a day, as with Apache.
const STRICT: &str = "max-age=86400; includeSubDomains";
/// The name of the HTTP threads.
pub const THREAD: &str = "http";

/// A request.
#[derive(Debug)]
pub struct HttpRequest {
    /// Such as `/commands/stat`.
    pub path: String,
    /// The decoded parameters of the URL, in order.
    pub query: Vec<(String, String)>,
    /// The header `Authorization`.
    pub authorization: Option<String>,
    /// All headers.
    pub headers: HeaderMap,
    /// The client.
    pub client: Client,
    /// The body of a POST.
    pub upload: Option<Upload>,
}

/// The other end of a connection.
#[derive(Clone, Debug)]
pub struct Client {
    /// Its address.
    pub ip: IpAddr,
    /// Its certificate, followed by those of the issuers. Empty if the client has sent none.
    pub certificates: Arc<[CertificateDer<'static>]>,
}

/// A response.
#[derive(Debug)]
pub struct HttpResponse {
    /// The status.
    pub status: u16,
    /// The header is left out if this is empty.
    pub content_type: &'static str,
    /// Further headers.
    pub headers: Vec<(&'static str, String)>,
    /// The body.
    pub content: Content,
}

/// The body of an [`HttpResponse`].
#[derive(Debug)]
pub enum Content {
    /// A text in memory.
    Text(String),
    /// Bytes in memory.
    Bytes(Bytes),
    /// So many bytes of a file, from its current position.
    File(File, u64),
    Stream(Stream),
}

/// The reply to a command, which another thread writes. If that fails after the first piece, the connection is closed
/// without the last chunk.
#[derive(Debug)]
pub struct Stream {
    pub reply: Reply,
    /// The command.
    pub name: &'static str,
    /// Makes the response, with a text, if there is no first piece.
    pub failure: fn(&str, ReplyError) -> HttpResponse,
}

impl HttpResponse {
    /// A response with a text.
    pub fn text(status: u16, content_type: &'static str, text: impl Into<String>) -> HttpResponse {
        HttpResponse { status, content_type, headers: Vec::new(), content: Content::Text(text.into()) }
    }

    pub fn redirect(location: String) -> HttpResponse {
        HttpResponse { headers: vec![("location", location)], ..HttpResponse::text(302, "", "") }
    }

    /// Handles a scraper's request. The only path is `/metrics`.
    pub fn metrics(request: &HttpRequest, metrics: impl Fn(Vec<String>) -> Result<String, QueryError>) -> HttpResponse {
        if request.path != "/metrics" {
            return HttpResponse::text(404, "", "");
        }
        let wanted = request.query.iter().filter(|(key, _)| key == "name[]").map(|(_, name)| name.clone()).collect();
        let (status, text) = metrics(wanted).map_or_else(|error| (503, format!("{error}\n")), |text| (200, text));
        HttpResponse::text(status, prometheus::CONTENT_TYPE, text)
    }
}

/// Computes a response. It may block.
pub type Handler = Arc<dyn Fn(HttpRequest) -> HttpResponse + Send + Sync>;

/// A port that is bound and its handler.
pub struct Port {
    listener: TcpListener,
    handler: Handler,
    idle: Duration,
    tls: Option<AdminTls>,
    /// Counts connections without TLS to a port that also accepts TLS.
    insecure: Arc<AtomicU64>,
}

impl Port {
    /// A port on this socket. A connection is closed if its client sends no request, or takes nothing of a response,
    /// for `idle`.
    pub fn new(socket: impl Into<TcpListener>, idle: Duration, handler: Handler) -> io::Result<Port> {
        let listener = socket.into();
        listener.set_nonblocking(true)?;
        Ok(Port { listener, handler, idle, tls: None, insecure: Arc::default() })
    }

    /// Adds HTTPS, if `tls` is set. Then `insecure` counts the connections without it.
    pub fn with_tls(self, tls: Option<AdminTls>, insecure: Arc<AtomicU64>) -> Port {
        Port { tls, insecure, ..self }
    }

    /// The number of the port, which the system may have chosen.
    pub fn number(&self) -> u16 {
        self.listener.local_addr().map_or(0, |address| address.port())
    }
}

/// Serves the ports for as long as the process lives.
pub fn serve(ports: Vec<Port>) -> io::Result<()> {
    if ports.is_empty() {
        return Ok(());
    }
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_io()
        .enable_time()
        .max_blocking_threads(HANDLERS_MAX)
        .thread_name(THREAD)
        .build()?;
    let work = move || {
        runtime.block_on(async {
            let mut tasks = Vec::new();
            for port in ports {
                tasks.push(tokio::spawn(accept(port)));
            }
            for task in tasks {
                // A task ends with an error only if its socket cannot be used at all.
                if let Ok(Err(error)) = task.await {
                    tracing::error!("An HTTP port has failed: {error}");
                }
            }
        });
    };
    thread::Builder::new().name(THREAD.to_owned()).spawn(work).map(drop)
}

async fn accept(port: Port) -> io::Result<()> {
    let Port { listener, handler, idle, tls, insecure } = port;
    let listener = tokio::net::TcpListener::from_std(listener)?;
    let limits = Arc::new(ConnectionLimits::new(CONNECTIONS_MAX, CONSOLE_HANDLERS_MAX));
    if let Some(tls) = tls.clone() {
        tokio::spawn(reload_stores(tls));
    }
    loop {
        let (stream, peer) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!("Error accepting new connection: {error}");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        limits.make_room();
        let permit = Arc::clone(&limits.connection_permits).acquire_owned().await.expect("it is never closed");
        let handler = Arc::clone(&handler);
        let tls = tls.clone();
        let insecure = Arc::clone(&insecure);
        let limits = Arc::clone(&limits);
        let awaiting = limits.add();
        tokio::spawn(async move {
            let serving = async {
                let ip = peer.ip().to_canonical();
                let connection = match tls {
                    None => Ok(Connection::plain(stream, idle)),
                    Some(tls) => Connection::negotiate(stream, idle, &tls).await.inspect(|connection| {
                        insecure.fetch_add(u64::from(!connection.is_secured()), Relaxed);
                    }),
                };
                match connection {
                    Ok(connection) => serve_one(connection, ip, handler, idle, limits, &awaiting).await,
                    Err(why) => tracing::info!("Unsuccessful handshake of {ip} with the AdminServer: {why}"),
                }
            };
            future::or(serving, awaiting.end.notified()).await;
            drop(permit);
        });
    }
}

async fn serve_one(
    connection: Connection,
    ip: IpAddr,
    handler: Handler,
    idle: Duration,
    limits: Arc<ConnectionLimits>,
    awaiting: &Arc<AwaitingRequest>,
) {
    let is_secured = connection.is_secured();
    let client = Client { ip, certificates: connection.certificates() };
    let service = service_fn(move |request| {
        awaiting.is_over.store(true, Relaxed);
        let handler = Arc::clone(&handler);
        let client = client.clone();
        let limits = Arc::clone(&limits);
        async move {
            let is_of_console = request.uri().path().starts_with(CONSOLE);
            let permits = is_of_console.then(|| Arc::clone(&limits.console_permits));
            let mut response = handle(handler, client, request, idle, permits).await;
            if limits.connection_permits.available_permits() < CONNECTIONS_RESERVED {
                response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
            }
            if is_secured {
                let strict = HeaderValue::from_static(STRICT);
                response.headers_mut().insert(header::STRICT_TRANSPORT_SECURITY, strict);
            }
            Ok::<_, Infallible>(response)
        }
    });
    let serving = http1::Builder::new()
        .timer(TokioTimer::new())
        // Clients such as `nc -N` close their sending side after the request.
        .half_close(true)
        .header_read_timeout(idle)
        .max_buf_size(HEAD_BYTES_MAX)
        .serve_connection(TokioIo::new(connection), service);
    // An error means that the client has broken off, and is ignored.
    drop(serving.await);
}

/// Handles a request. With `permits`, the request waits for a permit first.
async fn handle(
    handler: Handler,
    client: Client,
    request: Request<Incoming>,
    idle: Duration,
    permits: Option<Arc<Semaphore>>,
) -> Response<Body> {
    if request.version() == Version::HTTP_11 && !request.headers().contains_key(header::HOST) {
        return status(StatusCode::BAD_REQUEST);
    }
    let allowed = |code| {
        let mut response = status(code);
        response.headers_mut().insert(header::ALLOW, HeaderValue::from_static("GET, HEAD, POST, TRACE, OPTIONS"));
        response
    };
    let is_post = match *request.method() {
        Method::GET | Method::HEAD => false,
        Method::POST => true,
        Method::OPTIONS => return allowed(StatusCode::OK),
        Method::TRACE => return status(StatusCode::FORBIDDEN),
        _ => return allowed(StatusCode::METHOD_NOT_ALLOWED),
    };
    let (sender, upload) = upload();
    let parsed = parse_request(&request, client, is_post.then_some(upload));
    let has_login = parsed.authorization.is_some();
    let work = async {
        let permit = match permits {
            Some(permits) => permits.acquire_owned().await.ok(),
            None => None,
        };
        // The permit is held as long as the work lasts, even if the client hangs up.
        let job = move || {
            let _turn = permit;
            handler(parsed)
        };
        tokio::task::spawn_blocking(job).await
    };
    let body = async {
        if is_post {
            sender.forward(request.into_body(), idle).await;
        }
        // This future never ends, so that the other one gives the response.
        std::future::pending().await
    };
    let Ok(response) = future::or(work, body).await else {
        return status(StatusCode::INTERNAL_SERVER_ERROR);
    };
    if has_login && matches!(response.status, 401 | 403) {
        tokio::time::sleep(REFUSED_PAUSE).await;
    }
    encode_response(response, is_post).await
}

fn parse_request(request: &Request<Incoming>, client: Client, upload: Option<Upload>) -> HttpRequest {
    let authorization = request.headers().get(header::AUTHORIZATION);
    HttpRequest {
        path: decoded(request.uri().path()),
        query: form_urlencoded::parse(request.uri().query().unwrap_or_default().as_bytes()).into_owned().collect(),
        authorization: authorization.and_then(|value| String::from_utf8(value.as_bytes().to_vec()).ok()),
        headers: request.headers().clone(),
        client,
        upload,
    }
}

/// Waits for the first piece of a streamed body, because the status depends on it.
async fn encode_response(response: HttpResponse, is_post: bool) -> Response<Body> {
    let HttpResponse { status: mut code, content_type, headers, mut content } = response;
    let mut response = Response::new(loop {
        break match content {
            Content::Text(text) => Body::Text(text.into()),
            Content::Bytes(bytes) => Body::Text(bytes),
            Content::File(file, bytes) => Body::file(file, bytes),
            Content::Stream(Stream { reply, name, failure }) => {
                match poll_fn(|cx| reply.poll_piece(Some(cx.waker()))).await {
                    Ok(Piece { bytes, is_last: true }) => Body::Text(bytes),
                    Ok(first) => Body::Pieces(Some(first), Some(reply)),
                    Err(error) => {
                        HttpResponse { status: code, content, .. } = failure(name, error);
                        continue;
                    }
                }
            }
        };
    });
    *response.status_mut() = StatusCode::from_u16(code).expect("a status");
    if code == 405 {
        // Each address has either something to read or something to do.
        let other = if is_post { "GET, HEAD" } else { "POST" };
        response.headers_mut().insert(header::ALLOW, HeaderValue::from_static(other));
    }
    if !content_type.is_empty() {
        response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    }
    for (name, value) in headers {
        let value = HeaderValue::from_str(&value).expect("the values of our headers are ASCII");
        response.headers_mut().insert(HeaderName::from_static(name), value);
    }
    response
}

/// The path with the characters that `%` and two hex digits stand for.
fn decoded(path: &str) -> String {
    let mut parts = path.split('%');
    let mut bytes = parts.next().unwrap_or_default().as_bytes().to_vec();
    for part in parts {
        let coded = part.get(..2).filter(|digits| digits.bytes().all(|digit| digit.is_ascii_hexdigit()));
        match coded.and_then(|digits| u8::from_str_radix(digits, 16).ok()) {
            Some(byte) => {
                bytes.push(byte);
                bytes.extend_from_slice(&part.as_bytes()[2..]);
            }
            None => bytes.extend([b"%", part.as_bytes()].concat()),
        }
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

fn status(code: StatusCode) -> Response<Body> {
    let mut response = Response::new(Body::default());
    *response.status_mut() = code;
    response
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    /// More bytes than the buffers between two processes hold.
    const LONG_BYTES: usize = 32 << 20;

    #[test]
    fn paths_may_have_coded_characters() {
        for (path, expected) in [
            ("/commands/%72uok", "/commands/ruok"),
            ("/a%2Fb%c3%a9", "/a/b\u{e9}"),
            ("/%", "/%"),
            ("/%+1%zz", "/%+1%zz"),
        ] {
            assert_eq!(decoded(path), expected);
        }
    }

    /// The client must not keep one of the few places for connections.
    #[test]
    fn a_client_that_takes_no_answer_is_given_up() {
        let handler = |_| HttpResponse::text(200, "", "x".repeat(LONG_BYTES));
        let socket = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = Port::new(socket, Duration::from_millis(100), Arc::new(handler)).unwrap();
        let mut client = std::net::TcpStream::connect(("127.0.0.1", port.number())).unwrap();
        serve(vec![port]).unwrap();
        client.write_all(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n").unwrap();
        // The write fails once the server has closed the connection.
        ringkeeper_testkit::wait_for("the end of the connection", || client.write_all(b"\r\n").err());
    }
}
