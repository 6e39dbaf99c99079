//! The connections of clients, on the simulated network.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures_lite::{AsyncRead as _, AsyncWrite as _};
use ringkeeper::runtime::simulated::{self, Host};
use ringkeeper::runtime::{self, TcpStream};

use crate::world::World;

/// A connection. Ids are never used twice.
pub type ConnId = u32;

/// The host of the first client.
const CLIENT_HOSTS: Host = 100;
/// Where servers listen for clients.
pub const CLIENT_PORT: u16 = 4;
/// How long a client waits for a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const READ_BYTES_MAX: usize = 8 << 10;

/// The sockets of one client.
pub struct Sockets {
    pub tasks: simulated::Process,
    open: BTreeMap<ConnId, Rc<Socket>>,
    heard: Rc<RefCell<VecDeque<SocketEvent>>>,
}

/// Something that has happened to a connection.
enum SocketEvent {
    /// The answer to this attempt to connect.
    Answered(u64, Option<ConnId>),
    Received(ConnId, Vec<u8>),
    Ended(ConnId),
}

/// What a client wants of a connection.
#[derive(Default)]
struct Socket {
    /// Bytes to send.
    output: RefCell<VecDeque<u8>>,
    is_closed: Cell<bool>,
    waker: RefCell<Option<Waker>>,
}

impl Socket {
    fn wake(&self) {
        self.waker.take().into_iter().for_each(Waker::wake);
    }

    /// Sends and receives until the connection ends.
    fn poll(
        &self,
        conn: ConnId,
        stream: &mut TcpStream,
        heard: &RefCell<VecDeque<SocketEvent>>,
        cx: &mut Context<'_>,
    ) -> Poll<()> {
        *self.waker.borrow_mut() = Some(cx.waker().clone());
        let mut output = self.output.borrow_mut();
        while !output.is_empty() {
            match Pin::new(&mut *stream).poll_write(cx, output.make_contiguous()) {
                Poll::Ready(Ok(written)) => drop(output.drain(..written)),
                Poll::Ready(Err(_)) => return Poll::Ready(()),
                Poll::Pending => break,
            }
        }
        if self.is_closed.get() {
            return Poll::Ready(());
        }
        let mut input = [0; READ_BYTES_MAX];
        loop {
            match Pin::new(&mut *stream).poll_read(cx, &mut input) {
                Poll::Ready(Ok(got @ 1..)) => {
                    heard.borrow_mut().push_back(SocketEvent::Received(conn, input[..got].to_vec()))
                }
                Poll::Ready(_) => return Poll::Ready(()),
                Poll::Pending => return Poll::Pending,
            }
        }
    }
}

impl Sockets {
    pub fn new(tasks: simulated::Process) -> Sockets {
        Sockets { tasks, open: BTreeMap::new(), heard: Rc::default() }
    }
}

/// Connects to the client port of a server.
pub async fn connect_to(server: usize) -> io::Result<TcpStream> {
    let address = runtime::addresses_of(&format!("h{}", server + 1), CLIENT_PORT).expect("each host has one")[0];
    TcpStream::connect_timeout(address, CONNECT_TIMEOUT).await
}

impl World {
    pub fn client_host(client: usize) -> Host {
        CLIENT_HOSTS + client
    }

    /// A client requests a connection. The answer comes later.
    pub fn connect(&mut self, client: usize, attempt: u64, server: usize) {
        self.last_conn += 1;
        let (conn, socket) = (self.last_conn, Rc::<Socket>::default());
        let sockets = &mut self.clients[client].sockets;
        sockets.open.insert(conn, Rc::clone(&socket));
        let heard = Rc::clone(&sockets.heard);
        let serve = async move {
            let stream = connect_to(server).await;
            heard.borrow_mut().push_back(SocketEvent::Answered(attempt, stream.is_ok().then_some(conn)));
            if let Ok(mut stream) = stream {
                poll_fn(|cx| socket.poll(conn, &mut stream, &heard, cx)).await;
            }
            heard.borrow_mut().push_back(SocketEvent::Ended(conn));
        };
        self.runtime.run_as(sockets.tasks, || drop(runtime::spawn(serve)));
    }

    /// Sends bytes of a client.
    pub fn send(&mut self, client: usize, conn: ConnId, bytes: &[u8]) {
        if let Some(socket) = self.clients[client].sockets.open.get(&conn) {
            socket.output.borrow_mut().extend(bytes);
            socket.wake();
        }
    }

    /// Closes a connection of a client. Earlier bytes still arrive.
    pub fn close(&mut self, client: usize, conn: ConnId) {
        if let Some(socket) = self.clients[client].sockets.open.remove(&conn) {
            socket.is_closed.set(true);
            socket.wake();
        }
    }

    /// Gives a client the bytes that its connections have received, and tells it which have opened or ended.
    pub fn hear_client(&mut self, client: usize) {
        loop {
            let heard = self.clients[client].sockets.heard.borrow_mut().pop_front();
            match heard {
                None => return,
                Some(SocketEvent::Answered(attempt, conn)) => self.client_answered(client, attempt, conn),
                Some(SocketEvent::Received(conn, bytes)) => self.client_received(client, conn, &bytes),
                Some(SocketEvent::Ended(conn)) => {
                    self.clients[client].sockets.open.remove(&conn);
                    self.client_disconnected(client, conn);
                }
            }
        }
    }
}
