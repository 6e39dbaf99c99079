//! Sockets.

#![allow(unsafe_code)]

use std::io::{self, IoSlice};
use std::net::{Shutdown, SocketAddr};
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd, FromRawFd as _, IntoRawFd as _, OwnedFd};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_lite::{AsyncRead, AsyncWrite};
use rustix::io::Errno;
use rustix::net::{
    AddressFamily, RecvFlags, SendAncillaryBuffer, SendFlags, SocketType, bind, getsockname, listen, recv, sendmsg,
    socket, sockopt,
};
use tokio::io::ReadBuf;

use super::chosen;
#[cfg(any(test, feature = "sim"))]
use super::simulated;
use crate::config::Runtime;

/// Default backlog; the kernel lowers it to `net.core.somaxconn`.
const BACKLOG_DEFAULT: i32 = 1024;
/// A socket option since Linux 6.15.
const TCP_RTO_MAX_MS: libc::c_int = 44;
/// The kernel derives its own limit from the longest retransmission timeout, and would then give up after 14 s.
const UNACKNOWLEDGED_MS_MAX: libc::c_int = 3_600_000;

/// A connection on the executor that serves it.
pub struct TcpStream(Stream);

enum Stream {
    Ring(glommio::net::TcpStream),
    Epoll(tokio::net::TcpStream),
    #[cfg(any(test, feature = "sim"))]
    Simulated(simulated::TcpStream),
}

impl TcpStream {
    /// Connects. Returns [`io::ErrorKind::TimedOut`] after `timeout`.
    pub async fn connect_timeout(addr: SocketAddr, timeout: Duration) -> io::Result<TcpStream> {
        #[cfg(any(test, feature = "sim"))]
        if simulated::is_running() {
            let stream = simulated::TcpStream::connect_timeout(addr, timeout).await?;
            return Ok(TcpStream(Stream::Simulated(stream)));
        }
        Ok(TcpStream(match chosen() {
            Runtime::IoUring => Stream::Ring(glommio::net::TcpStream::connect_timeout(addr, timeout).await?),
            Runtime::Epoll => {
                let connecting = tokio::net::TcpStream::connect(addr);
                let late = |_| io::Error::new(io::ErrorKind::TimedOut, "connection timed out");
                Stream::Epoll(tokio::time::timeout(timeout, connecting).await.map_err(late)??)
            }
        }))
    }

    /// The address of the other end.
    pub fn peer_addr(&self) -> io::Result<SocketAddr> {
        match &self.0 {
            Stream::Ring(stream) => Ok(stream.peer_addr()?),
            Stream::Epoll(stream) => stream.peer_addr(),
            #[cfg(any(test, feature = "sim"))]
            Stream::Simulated(stream) => stream.peer_addr(),
        }
    }

    /// Sends short data at once.
    pub fn set_nodelay(&self, nodelay: bool) -> io::Result<()> {
        match &self.0 {
            Stream::Ring(stream) => Ok(stream.set_nodelay(nodelay)?),
            Stream::Epoll(stream) => stream.set_nodelay(nodelay),
            #[cfg(any(test, feature = "sim"))]
            Stream::Simulated(_) => Ok(()),
        }
    }

    /// A way to close the connection from another task.
    pub fn closer(&self) -> io::Result<Closer> {
        #[cfg(any(test, feature = "sim"))]
        if let Stream::Simulated(stream) = &self.0 {
            return Ok(Closer(Closing::Simulated(stream.closer())));
        }
        Ok(Closer(Closing::Real(self.descriptor().try_clone_to_owned()?)))
    }

    /// The kernel's descriptor. A simulated connection has none.
    fn descriptor(&self) -> BorrowedFd<'_> {
        match &self.0 {
            // SAFETY: the stream owns the descriptor, and the result borrows the stream.
            Stream::Ring(stream) => unsafe { BorrowedFd::borrow_raw(stream.as_raw_fd()) },
            Stream::Epoll(stream) => stream.as_fd(),
            #[cfg(any(test, feature = "sim"))]
            Stream::Simulated(_) => unreachable!("the callers have looked"),
        }
    }

    /// Makes the kernel detect a dead host at the other end: it probes after `probe_after` without data, and ends the
    /// connection after `gone_after` without an answer.
    pub fn keep_alive(&self, probe_after: Duration, gone_after: Duration) -> io::Result<()> {
        #[cfg(any(test, feature = "sim"))]
        if let Stream::Simulated(stream) = &self.0 {
            stream.keep_alive(gone_after);
            return Ok(());
        }
        let socket = self.descriptor();
        sockopt::set_socket_keepalive(socket, true)?;
        sockopt::set_tcp_keepidle(socket, probe_after)?;
        sockopt::set_tcp_keepintvl(socket, probe_after)?;
        // This also limits the number of unanswered probes.
        sockopt::set_tcp_user_timeout(socket, gone_after.as_millis() as u32)?;
        Ok(())
    }

    /// Limits TCP's exponential backoff, so that the connection resumes soon after the network does. The first six
    /// retransmissions of a few segments have none. Linux 6.15 and later also retransmit at least every `pause_ms_max`,
    /// which must be 1000 or more. Must be called before [`TcpStream::keep_alive`].
    pub fn limit_backoff(&self, pause_ms_max: i32) {
        #[cfg(any(test, feature = "sim"))]
        if let Stream::Simulated(_) = &self.0 {
            return;
        }
        let set = |option, value: libc::c_int| {
            let socket = self.descriptor().as_raw_fd();
            let bytes = size_of_val(&value) as libc::socklen_t;
            // SAFETY: the kernel only reads `value`, which has this size.
            unsafe { libc::setsockopt(socket, libc::IPPROTO_TCP, option, (&raw const value).cast(), bytes) == 0 }
        };
        // A kernel without these options keeps its backoff.
        set(libc::TCP_THIN_LINEAR_TIMEOUTS, 1);
        if set(TCP_RTO_MAX_MS, pause_ms_max) {
            set(libc::TCP_USER_TIMEOUT, UNACKNOWLEDGED_MS_MAX);
        }
    }

    /// Waits for data, and reads it without removing it. Returns 0 at the end of the stream.
    pub async fn peek(&self, buffer: &mut [u8]) -> io::Result<usize> {
        match &self.0 {
            Stream::Ring(stream) => Ok(stream.peek(buffer).await?),
            Stream::Epoll(stream) => stream.peek(buffer).await,
            #[cfg(any(test, feature = "sim"))]
            Stream::Simulated(stream) => stream.peek(buffer).await,
        }
    }

    /// Whether the other end has closed the connection, and nothing is left to read. A read may not report that at
    /// once: after a short read, both runtimes wait for the next readiness event.
    pub fn has_ended(&self) -> bool {
        let mut byte = [0u8; 1];
        #[cfg(any(test, feature = "sim"))]
        if let Stream::Simulated(stream) = &self.0 {
            let peek = std::pin::pin!(stream.peek(&mut byte));
            return matches!(peek.poll(&mut Context::from_waker(std::task::Waker::noop())), Poll::Ready(Ok(0)));
        }
        let peeked = recv(self.descriptor(), &mut byte[..], RecvFlags::PEEK | RecvFlags::DONTWAIT);
        matches!(peeked, Ok((0, _)) | Err(Errno::CONNRESET))
    }

    /// Closes one direction or both.
    pub async fn shutdown(&self, how: Shutdown) -> io::Result<()> {
        match &self.0 {
            Stream::Ring(stream) => Ok(stream.shutdown(how).await?),
            Stream::Epoll(stream) => {
                let how = match how {
                    Shutdown::Read => rustix::net::Shutdown::Read,
                    Shutdown::Write => rustix::net::Shutdown::Write,
                    Shutdown::Both => rustix::net::Shutdown::Both,
                };
                Ok(rustix::net::shutdown(stream, how)?)
            }
            #[cfg(any(test, feature = "sim"))]
            Stream::Simulated(stream) => {
                stream.shutdown(how);
                Ok(())
            }
        }
    }
}

impl AsyncRead for TcpStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        match &mut self.0 {
            Stream::Ring(stream) => Pin::new(stream).poll_read(cx, buffer),
            Stream::Epoll(stream) => {
                let mut buffer = ReadBuf::new(buffer);
                ready!(tokio::io::AsyncRead::poll_read(Pin::new(stream), cx, &mut buffer))?;
                Poll::Ready(Ok(buffer.filled().len()))
            }
            #[cfg(any(test, feature = "sim"))]
            Stream::Simulated(stream) => Pin::new(stream).poll_read(cx, buffer),
        }
    }
}

impl AsyncWrite for TcpStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match &mut self.0 {
            Stream::Ring(stream) => Pin::new(stream).poll_write(cx, bytes),
            Stream::Epoll(stream) => tokio::io::AsyncWrite::poll_write(Pin::new(stream), cx, bytes),
            #[cfg(any(test, feature = "sim"))]
            Stream::Simulated(stream) => Pin::new(stream).poll_write(cx, bytes),
        }
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match &mut self.0 {
            Stream::Ring(stream) => {
                // glommio sends only one piece at a time. If the socket is full, its own write waits for room.
                // SAFETY: the stream owns the descriptor, and is borrowed meanwhile.
                let socket = unsafe { BorrowedFd::borrow_raw(stream.as_raw_fd()) };
                let flags = SendFlags::DONTWAIT | SendFlags::NOSIGNAL;
                match sendmsg(socket, pieces, &mut SendAncillaryBuffer::default(), flags) {
                    Err(Errno::AGAIN | Errno::INTR) => {
                        let piece = pieces.iter().find(|piece| !piece.is_empty());
                        Pin::new(stream).poll_write(cx, piece.map_or(&[], |piece| piece))
                    }
                    sent => Poll::Ready(Ok(sent?)),
                }
            }
            Stream::Epoll(stream) => tokio::io::AsyncWrite::poll_write_vectored(Pin::new(stream), cx, pieces),
            #[cfg(any(test, feature = "sim"))]
            Stream::Simulated(stream) => Pin::new(stream).poll_write_vectored(cx, pieces),
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.0 {
            Stream::Ring(stream) => Pin::new(stream).poll_flush(cx),
            Stream::Epoll(stream) => tokio::io::AsyncWrite::poll_flush(Pin::new(stream), cx),
            #[cfg(any(test, feature = "sim"))]
            Stream::Simulated(stream) => Pin::new(stream).poll_flush(cx),
        }
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.0 {
            Stream::Ring(stream) => Pin::new(stream).poll_close(cx),
            Stream::Epoll(stream) => tokio::io::AsyncWrite::poll_shutdown(Pin::new(stream), cx),
            #[cfg(any(test, feature = "sim"))]
            Stream::Simulated(stream) => Pin::new(stream).poll_close(cx),
        }
    }
}

/// Closes a connection that another task serves.
pub struct Closer(Closing);

enum Closing {
    Real(OwnedFd),
    #[cfg(any(test, feature = "sim"))]
    Simulated(simulated::Closer),
}

impl Closer {
    /// Closes both directions.
    pub fn close(&self) {
        match &self.0 {
            // It fails if the connection has ended already.
            Closing::Real(socket) => drop(rustix::net::shutdown(socket, rustix::net::Shutdown::Both)),
            #[cfg(any(test, feature = "sim"))]
            Closing::Simulated(stream) => stream.close(),
        }
    }
}

impl Drop for Closer {
    /// Ends the timeout of [`TcpStream::limit_backoff`], for which a closed socket would retransmit to a dead host.
    fn drop(&mut self) {
        match &self.0 {
            Closing::Real(socket) => drop(sockopt::set_tcp_user_timeout(socket, 0)),
            #[cfg(any(test, feature = "sim"))]
            Closing::Simulated(_) => {}
        }
    }
}

/// An accepted connection on its way to the executor that will serve it.
pub struct AcceptedTcpStream(Accepted);

enum Accepted {
    Ring(glommio::net::AcceptedTcpStream),
    Epoll(std::net::TcpStream),
    #[cfg(any(test, feature = "sim"))]
    Simulated(simulated::TcpStream),
}

impl AcceptedTcpStream {
    /// Connects the socket to the current executor.
    pub fn bind_to_executor(self) -> io::Result<TcpStream> {
        Ok(TcpStream(match self.0 {
            Accepted::Ring(stream) => Stream::Ring(stream.bind_to_executor()),
            Accepted::Epoll(stream) => Stream::Epoll(tokio::net::TcpStream::from_std(stream)?),
            #[cfg(any(test, feature = "sim"))]
            Accepted::Simulated(stream) => Stream::Simulated(stream),
        }))
    }
}

/// A listening socket that has no executor yet.
#[derive(Debug)]
pub struct ListeningSocket(Listening);

#[derive(Debug)]
enum Listening {
    Real(OwnedFd),
    #[cfg(any(test, feature = "sim"))]
    Simulated(simulated::ListeningSocket),
}

impl ListeningSocket {
    /// Binds and listens. `backlog` is the number of connections that wait to be accepted.
    pub fn open(addr: SocketAddr, backlog: Option<u32>) -> io::Result<ListeningSocket> {
        #[cfg(any(test, feature = "sim"))]
        if simulated::is_running() {
            return Ok(ListeningSocket(Listening::Simulated(simulated::ListeningSocket::open(addr)?)));
        }
        Ok(listen_at(addr, backlog)?.into())
    }

    /// The port on which it listens.
    pub fn port(&self) -> io::Result<u16> {
        let address: SocketAddr = match &self.0 {
            Listening::Real(socket) => getsockname(socket)?.try_into()?,
            #[cfg(any(test, feature = "sim"))]
            Listening::Simulated(socket) => socket.address()?,
        };
        Ok(address.port())
    }

    /// Another handle of the same socket.
    pub fn try_clone(&self) -> io::Result<ListeningSocket> {
        Ok(ListeningSocket(match &self.0 {
            Listening::Real(socket) => Listening::Real(socket.try_clone()?),
            #[cfg(any(test, feature = "sim"))]
            Listening::Simulated(socket) => Listening::Simulated(socket.clone()),
        }))
    }

    /// Refuses connections from now on, and wakes the task that waits for them.
    pub fn shut(&self) -> io::Result<()> {
        match &self.0 {
            Listening::Real(socket) => rustix::net::shutdown(socket, rustix::net::Shutdown::Both)?,
            #[cfg(any(test, feature = "sim"))]
            Listening::Simulated(socket) => socket.shut(),
        }
        Ok(())
    }
}

impl From<OwnedFd> for ListeningSocket {
    fn from(socket: OwnedFd) -> ListeningSocket {
        ListeningSocket(Listening::Real(socket))
    }
}

/// Opens a listening socket of the kernel.
///
/// glommio's own `bind` sets SO_REUSEPORT, which hides a second server on the same port. It does not set SO_REUSEADDR,
/// without which a restart fails while old connections linger.
pub fn listen_at(addr: SocketAddr, backlog: Option<u32>) -> io::Result<OwnedFd> {
    let family = if addr.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let fd = socket(family, SocketType::STREAM, None)?;
    sockopt::set_socket_reuseaddr(&fd, true)?;
    if addr.is_ipv6() {
        // `::` includes IPv4, whatever net.ipv6.bindv6only says, as in Java.
        sockopt::set_ipv6_v6only(&fd, false)?;
    }
    bind(&fd, &addr)?;
    listen(&fd, backlog.map_or(BACKLOG_DEFAULT, |backlog| backlog as i32))?;
    Ok(fd)
}

/// A listening socket on the executor that accepts.
pub struct TcpListener(Listener);

enum Listener {
    Ring(glommio::net::TcpListener),
    Epoll(tokio::net::TcpListener),
    #[cfg(any(test, feature = "sim"))]
    Simulated(simulated::TcpListener),
}

impl TcpListener {
    /// Connects a listening socket to the current executor.
    ///
    /// Panics if the kernel has no memory to watch another socket.
    pub fn adopt(socket: ListeningSocket) -> TcpListener {
        #[allow(clippy::infallible_destructuring_match, reason = "the simulator adds a variant")]
        let socket = match socket.0 {
            Listening::Real(socket) => socket,
            #[cfg(any(test, feature = "sim"))]
            Listening::Simulated(socket) => return TcpListener(Listener::Simulated(simulated::TcpListener(socket))),
        };
        TcpListener(match chosen() {
            // SAFETY: the descriptor is open, and `into_raw_fd` gives up its ownership, which the listener takes.
            Runtime::IoUring => Listener::Ring(unsafe { glommio::net::TcpListener::from_raw_fd(socket.into_raw_fd()) }),
            Runtime::Epoll => {
                let socket = std::net::TcpListener::from(socket);
                let adopted = socket.set_nonblocking(true).and_then(|()| tokio::net::TcpListener::from_std(socket));
                Listener::Epoll(adopted.expect("epoll takes it"))
            }
        })
    }

    /// Accepts a connection for this executor.
    pub async fn accept(&self) -> io::Result<TcpStream> {
        Ok(TcpStream(match &self.0 {
            Listener::Ring(listener) => Stream::Ring(listener.accept().await?),
            Listener::Epoll(listener) => Stream::Epoll(listener.accept().await?.0),
            #[cfg(any(test, feature = "sim"))]
            Listener::Simulated(listener) => Stream::Simulated(listener.accept().await?),
        }))
    }

    /// Accepts a connection for any executor.
    pub async fn shared_accept(&self) -> io::Result<AcceptedTcpStream> {
        Ok(AcceptedTcpStream(match &self.0 {
            Listener::Ring(listener) => Accepted::Ring(listener.shared_accept().await?),
            Listener::Epoll(listener) => Accepted::Epoll(listener.accept().await?.0.into_std()?),
            #[cfg(any(test, feature = "sim"))]
            Listener::Simulated(listener) => Accepted::Simulated(listener.accept().await?),
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ended_link_gets_the_kernels_timeout_back() {
        let socket = socket(AddressFamily::INET, SocketType::STREAM, None).unwrap();
        sockopt::set_tcp_user_timeout(&socket, UNACKNOWLEDGED_MS_MAX as u32).unwrap();
        drop(Closer(Closing::Real(socket.try_clone().unwrap())));
        assert_eq!(sockopt::tcp_user_timeout(&socket), Ok(0));
    }
}
