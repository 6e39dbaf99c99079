//! Sends millions of paths and receives millions of events cheaply, although this program is not optimized.

use std::io::{self, BufRead as _, BufReader, Read as _};
use std::thread;
use std::time::{Duration, Instant};

use ringkeeper_core::jute::Write as _;
use ringkeeper_core::proto::client::{AclList, ConnectRequest};
use ringkeeper_core::proto::op::OpCode;
use ringkeeper_testkit::*;

/// A large job on an overloaded machine takes longer than the usual waits of the tests.
pub const TIMEOUT: Duration = Duration::from_secs(300);
/// Stands for a number in the paths of a [`Template`].
pub const NUMBER: &str = "########";

/// A request whose paths contain [`NUMBER`].
pub struct Template {
    request: Request,
    places: Vec<usize>,
}

impl Template {
    pub fn new(request: Request) -> Template {
        let mut places = Vec::new();
        let mut at = 0;
        while at < request.body.len() {
            if request.body[at] == b'#' && request.body[at..].starts_with(NUMBER.as_bytes()) {
                places.push(at);
                at += NUMBER.len();
            } else {
                at += 1;
            }
        }
        Template { request, places }
    }

    /// A multi that creates these znodes.
    pub fn creating(paths: impl Iterator<Item = String>, mode: i32) -> Template {
        Template::new(multi(&paths.map(|path| create_in_mode(&path, mode)).collect::<Vec<_>>()))
    }

    pub fn with(&self, number: usize) -> Request {
        let digits = digits(number);
        let mut request = self.request.clone();
        for at in &self.places {
            request.body[*at..*at + NUMBER.len()].copy_from_slice(digits.as_bytes());
        }
        request
    }
}

/// What a [`Template`] has in the place of [`NUMBER`].
pub fn digits(number: usize) -> String {
    format!("{number:08}")
}

/// A TTL znode is due after a second.
pub fn create_in_mode(path: &str, mode: i32) -> Request {
    let op = match mode {
        CONTAINER => OpCode::CreateContainer,
        WITH_TTL => OpCode::CreateTtl,
        _ => OpCode::Create,
    };
    let mut request = create_as(op as i32, path, Some(b"x"), &AclList::OPEN, mode);
    if mode == WITH_TTL {
        request.body.put_long(1000);
    }
    request
}

/// The request of a client that has missed no change. With `persistent` watches, it is a `setWatches2`.
pub fn restore_watches(data: &[String], exist: &[String], persistent: &[String]) -> Request {
    let op = if persistent.is_empty() { OpCode::SetWatches } else { OpCode::SetWatches2 };
    Request::new(op as i32, |body| {
        body.put_long(i64::MAX);
        let lists = [data, exist, &[], persistent, &[]];
        for paths in &lists[..if persistent.is_empty() { 3 } else { 5 }] {
            body.put_vector(paths, |body, path| body.put_string(path));
        }
    })
}

/// A page of children from the place that the previous page has returned.
pub fn page(path: &str, (from, skipped): (i64, i32)) -> Request {
    const NAMES_MAX: i32 = 500;
    Request::new(OpCode::GetChildrenPage as i32, |body| {
        body.put_string(path);
        body.put_int(NAMES_MAX);
        body.put_long(from);
        body.put_int(skipped);
        body.put_bool(false);
    })
}

/// Sends all handshakes before it waits for the first reply. A client whose session has expired gets none.
pub fn try_connect_all(address: &str, handshakes: &[ConnectRequest]) -> io::Result<Vec<Client>> {
    let address = address.parse().expect("it is an address");
    let wires: Vec<Wire> = handshakes.iter().map(|it| Wire::open(address, it, TIMEOUT)).collect::<Result<_, _>>()?;
    wires.into_iter().map(Wire::into_client).collect()
}

#[track_caller]
pub fn connect_all(address: &str, handshakes: &[ConnectRequest]) -> Vec<Client> {
    try_connect_all(address, handshakes).expect("the server replies to the handshakes")
}

/// What has arrived up to the last reply.
#[derive(Default)]
pub struct Received {
    pub events: usize,
    /// The error code of the last reply that has one.
    pub error: i32,
}

/// Receives the replies to all requests that were sent, and discards their bodies.
pub fn receive(client: &Client, replies: usize) -> io::Result<Received> {
    const EVENT_XID: [u8; 4] = [0xff; 4];
    let mut input = BufReader::with_capacity(64 << 10, client.wire.socket());
    let mut received = Received::default();
    let mut missing = replies;
    // Events that follow the last reply must not be lost in the buffer.
    while missing > 0 || !input.buffer().is_empty() {
        // The length, the xid, the zxid and the error code.
        let mut head = [0; 20];
        input.read_exact(&mut head)?;
        let int = |at: usize| i32::from_be_bytes([head[at], head[at + 1], head[at + 2], head[at + 3]]);
        if head[4..8] == EVENT_XID {
            received.events += 1;
        } else {
            missing -= 1;
            received.error = if int(16) == 0 { received.error } else { int(16) };
        }
        let mut body_bytes = int(0) as usize - 16;
        while body_bytes > 0 {
            let skipped = input.fill_buf()?.len().min(body_bytes);
            if skipped == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            input.consume(skipped);
            body_bytes -= skipped;
        }
    }
    Ok(received)
}

/// Like [`receive`], for requests that must succeed. Returns the number of events.
#[track_caller]
pub fn confirm(client: &Client, replies: usize) -> usize {
    let received = receive(client, replies).expect("the server replies");
    assert_eq!(received.error, 0, "the requests succeed");
    received.events
}

/// Sends the requests at once, and waits for their replies.
#[track_caller]
pub fn call_all(client: &mut Client, requests: &[Request]) {
    client.pipeline(requests);
    confirm(client, requests.len());
}

/// Sends the template with each number below `count`, a few at a time.
#[track_caller]
pub fn call_numbered(client: &mut Client, template: &Template, count: usize) {
    const AT_ONCE: usize = 8;
    for first in (0..count).step_by(AT_ONCE) {
        let requests: Vec<Request> = (first..count.min(first + AT_ONCE)).map(|number| template.with(number)).collect();
        call_all(client, &requests);
    }
}

/// All clients send a request, before any of them reads its reply.
pub fn send_from_all(clients: &mut [Client], request: &Request) {
    let frame = framed(&request.encoded(1));
    clients.iter_mut().for_each(|client| client.wire.send_bytes(&frame));
}

/// Like [`send_from_all`], and waits for the replies. Returns the number of events before them.
#[track_caller]
pub fn call_from_all(clients: &mut [Client], request: &Request) -> usize {
    send_from_all(clients, request);
    clients.iter().map(|client| confirm(client, 1)).sum()
}

/// The number of znodes below one.
pub fn descendants(client: &mut Client, path: &str) -> usize {
    let reply = client.call(&Request::new(OpCode::GetAllChildrenNumber as i32, |body| body.put_string(path)));
    i32::from_be_bytes(reply.ok().try_into().expect("it is an int")) as usize
}

/// Like [`wait_for`], with [`TIMEOUT`].
#[track_caller]
pub fn wait_until(what: &str, mut is_done: impl FnMut() -> bool) {
    let begin = Instant::now();
    while !is_done() {
        assert!(begin.elapsed() < TIMEOUT, "waited {TIMEOUT:?} for {what}");
        thread::sleep((begin.elapsed() / 20).clamp(Duration::from_micros(500), Duration::from_millis(20)));
    }
}
