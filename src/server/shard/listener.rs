//! Binds the ports of a server, and closes them.

use std::cell::{Cell, RefCell};
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use ringkeeper_core::zab::quorum::HostPort;

use crate::runtime::{self, ListeningSocket, TcpListener, TcpStream};

/// Time to wait for a port in use: a server that has just ended releases its port only after the kernel has cleaned up
/// its rings.
const BIND_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY: Duration = Duration::from_millis(50);
/// Pause after the system has failed to accept the connection of another server.
pub const ACCEPT_RETRY: Duration = Duration::from_millis(10);

/// Idle time of a connection between servers before the kernel probes it, and interval of the probes.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(3);
/// Time without an answer after which the kernel ends such a connection.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(9);

/// Binds and listens. Waits up to `BIND_TIMEOUT` for a port that is in use.
pub fn open(addr: SocketAddr, backlog: Option<u32>) -> io::Result<ListeningSocket> {
    let begin = runtime::now();
    loop {
        match ListeningSocket::open(addr, backlog) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && runtime::now() - begin < BIND_TIMEOUT => {
                runtime::block_for(RETRY);
            }
            result => return result,
        }
    }
}

/// Does the same for an address in the configuration, and returns the address of the socket too.
pub fn open_at(address: &HostPort, backlog: Option<u32>) -> io::Result<(ListeningSocket, SocketAddr)> {
    let candidates = if address.host.is_wildcard() {
        vec![SocketAddr::from(([0u16; 8], address.port)), SocketAddr::from(([0u8; 4], address.port))]
    } else {
        runtime::addresses_of(address.host.as_str(), address.port)?
    };
    let mut failure = io::Error::new(io::ErrorKind::NotFound, "the name has no address");
    for addr in candidates {
        match open(addr, backlog) {
            Ok(socket) => return Ok((socket, addr)),
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

/// A port that a task serves until it is closed. The task must not be cancelled: a connection that arrives at the same
/// moment would stay open without an owner.
#[derive(Default)]
pub struct Port {
    is_closed: Cell<bool>,
    socket: RefCell<Option<ListeningSocket>>,
}

impl Port {
    /// Begins to accept connections.
    pub fn adopt(&self, socket: ListeningSocket) -> TcpListener {
        *self.socket.borrow_mut() = socket.try_clone().ok();
        TcpListener::adopt(socket)
    }

    /// Whether the task must end.
    pub fn is_closed(&self) -> bool {
        self.is_closed.get()
    }

    pub fn close(&self) {
        self.is_closed.set(true);
        if let Some(socket) = self.socket.take() {
            // Wakes the task that waits for connections.
            let _ = socket.shut();
        }
    }
}

/// Makes the kernel detect a dead host at the other end of a connection between servers: it probes after
/// `KEEPALIVE_INTERVAL` without data, and ends the connection after `KEEPALIVE_TIMEOUT` without an answer.
pub fn keep_alive(stream: &TcpStream) -> io::Result<()> {
    stream.keep_alive(KEEPALIVE_INTERVAL, KEEPALIVE_TIMEOUT)?;
    stream.set_nodelay(true)
}
