//! Streamed bodies of requests and responses that can be too large for memory: long replies, downloads of files, and
//! uploads.

use std::fs::File;
use std::io::{self, Read};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::body::{Body as HttpBody, Frame, Incoming, SizeHint};
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::timeout;

use crate::monitoring::replies::{Piece, Reply};

/// Bytes of a file that are read at a time. A text is passed on in chunks too, because hyper copies what it gets.
const CHUNK_BYTES: usize = 256 << 10;
/// Pieces of an upload that wait to be read. The client sends no more until there is room.
const PIECES_MAX: usize = 4;

/// The body of a response.
pub enum Body {
    /// In memory.
    Text(Bytes),
    /// A file.
    File(FileBody),
    /// A reply of unknown length: its first piece until that is sent, and the reply until its last piece is.
    Pieces(Option<Piece>, Option<Reply>),
}

/// A file that is read as fast as the client takes it. A thread reads one chunk at a time.
pub struct FileBody {
    /// `None` while a thread reads a chunk.
    file: Option<File>,
    /// Bytes that are still to be read.
    left: u64,
    reading: Option<JoinHandle<io::Result<(File, Bytes)>>>,
}

impl Body {
    /// So many bytes of a file, from its current position.
    pub fn file(file: File, bytes: u64) -> Body {
        Body::File(FileBody { file: Some(file), left: bytes, reading: None })
    }
}

impl Default for Body {
    fn default() -> Body {
        Body::Text(Bytes::new())
    }
}

impl HttpBody for Body {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        match &mut *self {
            Body::Text(text) if text.is_empty() => Poll::Ready(None),
            Body::Text(text) => Poll::Ready(Some(Ok(Frame::data(text.split_to(text.len().min(CHUNK_BYTES)))))),
            Body::File(file) => file.poll(cx),
            Body::Pieces(_, None) => Poll::Ready(None),
            Body::Pieces(first, Some(reply)) => {
                let piece = match first.take() {
                    Some(first) => first,
                    None => ready!(reply.poll_piece(Some(cx.waker()))).map_err(io::Error::other)?,
                };
                if piece.is_last {
                    *self = Body::Pieces(None, None);
                }
                Poll::Ready(Some(Ok(Frame::data(piece.bytes))))
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Body::Text(text) => text.is_empty(),
            Body::File(file) => file.left == 0,
            Body::Pieces(_, reply) => reply.is_none(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Body::Text(text) => SizeHint::with_exact(text.len() as u64),
            Body::File(file) => SizeHint::with_exact(file.left),
            Body::Pieces(..) => SizeHint::default(),
        }
    }
}

impl FileBody {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        if self.left == 0 {
            return Poll::Ready(None);
        }
        if let Some(mut file) = self.file.take() {
            let bytes = self.left.min(CHUNK_BYTES as u64) as usize;
            self.reading = Some(spawn_blocking(move || {
                let mut chunk = vec![0; bytes];
                file.read_exact(&mut chunk)?;
                Ok((file, chunk.into()))
            }));
        }
        let reading = self.reading.as_mut().expect("there is a file, or it is being read");
        let read = ready!(Pin::new(reading).poll(cx)).unwrap_or_else(|failed| Err(io::Error::other(failed)));
        Poll::Ready(Some(read.map(|(file, chunk)| {
            self.file = Some(file);
            self.reading = None;
            self.left -= chunk.len() as u64;
            Frame::data(chunk)
        })))
    }
}

/// The body of a request, for a thread that blocks until the client sends it.
#[derive(Debug)]
pub struct Upload {
    pieces: Receiver<io::Result<Bytes>>,
    piece: Bytes,
    has_ended: bool,
}

/// The sender of an [`Upload`].
pub struct UploadSender(Sender<io::Result<Bytes>>);

/// An upload and its sender.
pub fn upload() -> (UploadSender, Upload) {
    let (sender, pieces) = channel(PIECES_MAX);
    (UploadSender(sender), Upload { pieces, piece: Bytes::new(), has_ended: false })
}

impl UploadSender {
    /// Sends the whole body. If the client sends nothing for `idle`, the upload fails.
    pub async fn forward(self, mut body: Incoming, idle: Duration) {
        loop {
            let piece = match timeout(idle, body.frame()).await {
                Err(_) => Err(io::ErrorKind::TimedOut.into()),
                // An empty piece marks the end. If it is missing, the client has broken off.
                Ok(None) => Ok(Bytes::new()),
                Ok(Some(Err(error))) => Err(io::Error::other(error)),
                Ok(Some(Ok(frame))) => match frame.into_data() {
                    Ok(data) if !data.is_empty() => Ok(data),
                    _ => continue,
                },
            };
            let is_last = piece.as_ref().is_ok_and(Bytes::is_empty) || piece.is_err();
            if self.0.send(piece).await.is_err() || is_last {
                return;
            }
        }
    }
}

impl Read for Upload {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.piece.is_empty() && !self.has_ended {
            self.piece = self.pieces.blocking_recv().unwrap_or(Err(io::ErrorKind::UnexpectedEof.into()))?;
            self.has_ended = self.piece.is_empty();
        }
        let bytes = buffer.len().min(self.piece.len());
        buffer[..bytes].copy_from_slice(&self.piece.split_to(bytes));
        Ok(bytes)
    }
}
