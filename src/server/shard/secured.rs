//! A connection with or without TLS.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::net::Shutdown;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_lite::{AsyncRead, AsyncWrite};
use ringkeeper_security::tls::channel::{Channel, SEAL_BYTES_MAX, io_error};

use crate::runtime::TcpStream;

/// Consecutive reads of records without text, before other connections get their turn.
const READS_MAX: usize = 4;

pub enum Stream {
    Plain(TcpStream),
    Secured(Box<SecuredStream>),
}

/// A TLS connection after its handshake.
///
/// After a pending write, the caller must write the same text again, because it is already encrypted.
pub struct SecuredStream {
    /// The subject of the client's certificate.
    pub client: Option<String>,
    stream: TcpStream,
    channel: Channel,
    /// Text that arrived with the end of the handshake.
    early: Vec<u8>,
    /// Length of the text in the records that are being sent.
    sealed: usize,
    /// Bytes of the current frame that [`Stream::poll_write_frames`] has not encrypted yet.
    frame_left: usize,
}

impl Stream {
    pub fn tcp(&self) -> &TcpStream {
        match self {
            Stream::Plain(stream) => stream,
            Stream::Secured(secured) => &secured.stream,
        }
    }

    /// Writes frames to a client. With TLS, the last frame shares no record with the others.
    ///
    /// kazoo reads one frame and then polls its socket, although further frames of the same record wait in the buffer
    /// of OpenSSL. The last record keeps the socket readable until kazoo has read them all. A record for each frame, as
    /// with Apache, would cost a small read a third more CPU time.
    pub fn poll_write_frames(&mut self, cx: &mut Context<'_>, frames: &[u8]) -> Poll<io::Result<usize>> {
        match self {
            Stream::Plain(stream) => Pin::new(stream).poll_write(cx, frames),
            Stream::Secured(secured) => secured.poll_write_frames(cx, frames),
        }
    }

    /// Closes both directions. With TLS, notifies the client first.
    pub async fn close(&mut self) -> io::Result<()> {
        self.shutdown(Shutdown::Both).await
    }

    /// Closes the output, or both directions. With TLS, notifies the client first.
    pub async fn shutdown(&mut self, how: Shutdown) -> io::Result<()> {
        if let Stream::Secured(secured) = self
            && secured.channel.end().is_ok()
        {
            // Do not wait for a client that reads nothing.
            poll_fn(|cx| {
                let _ = send(&mut secured.stream, &mut secured.channel, cx);
                Poll::Ready(())
            })
            .await;
        }
        self.tcp().shutdown(how).await
    }

    /// The socket, without TLS.
    pub fn into_tcp(self) -> TcpStream {
        match self {
            Stream::Plain(stream) => stream,
            Stream::Secured(secured) => secured.stream,
        }
    }
}

impl AsyncRead for Stream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        match &mut *self {
            Stream::Plain(stream) => Pin::new(stream).poll_read(cx, buffer),
            Stream::Secured(secured) => secured.poll_read(cx, buffer),
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match &mut *self {
            Stream::Plain(stream) => Pin::new(stream).poll_write(cx, bytes),
            Stream::Secured(secured) => secured.poll_write(cx, &[IoSlice::new(bytes)]),
        }
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match &mut *self {
            Stream::Plain(stream) => Pin::new(stream).poll_write_vectored(cx, pieces),
            Stream::Secured(secured) => secured.poll_write(cx, pieces),
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut *self {
            Stream::Plain(stream) => Pin::new(stream).poll_flush(cx),
            Stream::Secured(secured) => send(&mut secured.stream, &mut secured.channel, cx),
        }
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut *self {
            Stream::Plain(stream) => Pin::new(stream).poll_close(cx),
            Stream::Secured(secured) => Pin::new(&mut secured.stream).poll_close(cx),
        }
    }
}

impl SecuredStream {
    /// A connection after its handshake. `early` is text that arrived with the end of the handshake.
    pub fn new(stream: TcpStream, channel: Channel, early: Vec<u8>, client: Option<String>) -> SecuredStream {
        SecuredStream { client, stream, channel, early, sealed: 0, frame_left: 0 }
    }

    /// `buffer` must have at least `tls::channel::BUFFER_MIN` bytes.
    fn poll_read(&mut self, cx: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        let SecuredStream { stream, channel, early, sealed, .. } = self;
        if !early.is_empty() {
            let early = std::mem::take(early);
            buffer[..early.len()].copy_from_slice(&early);
            return Poll::Ready(Ok(early.len()));
        }
        for _ in 0..READS_MAX {
            if channel.has_ended() {
                return Poll::Ready(Ok(0));
            }
            let new = ready!(Pin::new(&mut *stream).poll_read(cx, &mut buffer[channel.input_offset()..]))?;
            if new == 0 {
                return Poll::Ready(Ok(0));
            }
            let opened = channel.open(buffer, new);
            // Send answers of the protocol, or the alert for refused records. If the socket is blocked, they go before
            // the next text: the task that waits to write sends them, and must remain the one that is woken.
            let sent = if *sealed == 0 { send(stream, channel, cx) } else { Poll::Pending };
            let text = opened.map_err(io_error)?;
            if let Poll::Ready(Err(error)) = sent {
                return Poll::Ready(Err(error));
            }
            if text > 0 {
                return Poll::Ready(Ok(text));
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    fn poll_write(&mut self, cx: &mut Context<'_>, pieces: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        if self.sealed == 0 {
            for piece in pieces {
                let text = &piece[..piece.len().min(SEAL_BYTES_MAX - self.sealed)];
                if !text.is_empty() {
                    self.channel.seal(text).map_err(io_error)?;
                    self.sealed += text.len();
                }
            }
        }
        self.poll_send_sealed(cx)
    }

    fn poll_write_frames(&mut self, cx: &mut Context<'_>, frames: &[u8]) -> Poll<io::Result<usize>> {
        if self.sealed == 0 {
            let end = frames.len().min(SEAL_BYTES_MAX);
            let mut last = 0;
            let mut next = self.frame_left;
            while next < end {
                last = next;
                next = next + frame_bytes(&frames[next..]);
            }
            for text in [&frames[..last], &frames[last..end]] {
                if !text.is_empty() {
                    self.channel.seal(text).map_err(io_error)?;
                }
            }
            self.sealed = end;
            self.frame_left = next - end;
        }
        self.poll_send_sealed(cx)
    }

    /// Sends the records, and returns the length of their text.
    fn poll_send_sealed(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        ready!(send(&mut self.stream, &mut self.channel, cx))?;
        Poll::Ready(Ok(std::mem::take(&mut self.sealed)))
    }
}

/// The size of the frame that begins here, with its length field. The reply to a four-letter word is no frame: its text
/// reads as a huge length, so it gets full records.
fn frame_bytes(output: &[u8]) -> usize {
    output.first_chunk().map_or(output.len(), |length| length.len() + u32::from_be_bytes(*length) as usize)
}

/// Sends all finished records.
pub(super) fn send(stream: &mut TcpStream, channel: &mut Channel, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
    while !channel.output().is_empty() {
        let sent = ready!(Pin::new(&mut *stream).poll_write(cx, channel.output()))?;
        channel.advance(sent);
    }
    Poll::Ready(Ok(()))
}
