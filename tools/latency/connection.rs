//! A non-blocking connection: its bytes, its frames, and the requests that wait for replies.

use std::collections::VecDeque;
use std::io::{self, Read as _, Write as _};
use std::{fmt, mem};

use ringkeeper_core::jute::DecodeError;
use ringkeeper_core::proto::client::XID_PING;
use ringkeeper_core::proto::frame::{self, Next};
use ringkeeper_core::proto::op::OpCode;
use ringkeeper_core::types::Zxid;

use crate::clock::MS_NS;
use crate::dial::Stream;
use crate::link::Link;
use crate::request::put_request;

/// Idle sessions send so many pings in their timeout.
const PINGS_PER_TIMEOUT: u64 = 3;

/// `R` is what the workload remembers of a request.
pub struct Connection<R> {
    /// The server and the session.
    pub link: Link,
    /// `None` between dials. Dropping it also removes it from the poll.
    pub stream: Option<Stream>,
    /// Unanswered requests, the oldest first. They outlive the stream.
    pub pending: VecDeque<R>,
    /// The newest state that the workload has seen. A dial accepts no server that is behind it.
    pub zxid: Zxid,
    /// When bytes were last received, or when the first request after a quiet time was made.
    pub heard_ns: u64,
    /// When bytes were last written.
    pub sent_ns: u64,
    pub traffic: Traffic,
}

/// The state that ends with the stream.
#[derive(Default)]
pub struct Traffic {
    /// The beginning of an incomplete frame.
    pub partial: Vec<u8>,
    /// Requests that are not written yet, from `unsent_at` on.
    unsent: Vec<u8>,
    unsent_at: usize,
    sent_xid: i32,
    replied_xid: i32,
    /// Number of unanswered pings.
    pings: u32,
    /// A socket that refuses a write also becomes readable, so [`Connection::read`] reports this.
    write_error: Option<io::Error>,
}

#[derive(Debug)]
pub enum Disconnect {
    ByServer,
    Socket(io::Error),
    /// The server sent an invalid reply, so no later byte can be trusted.
    Garbled(String),
    /// A time limit has passed.
    Late(String),
}

impl<R> Connection<R> {
    pub fn new(link: Link, now_ns: u64) -> Connection<R> {
        let pending = VecDeque::new();
        let traffic = Traffic::default();
        Connection { link, stream: None, pending, zxid: Zxid::ZERO, heard_ns: now_ns, sent_ns: now_ns, traffic }
    }

    pub fn close_stream(&mut self) {
        self.stream = None;
        self.traffic = Traffic::default();
    }

    /// Lets `encode` append a frame with the next xid. Returns whether it is the only unsent one. If so, it is in the
    /// memory of `spare`, which all connections share, so that it stays in the cache.
    pub fn put(&mut self, spare: &mut Vec<u8>, encode: impl FnOnce(&mut Vec<u8>, i32)) -> bool {
        let Traffic { unsent, sent_xid, .. } = &mut self.traffic;
        let is_first = unsent.is_empty();
        if is_first && unsent.capacity() < spare.capacity() {
            mem::swap(unsent, spare);
        }
        *sent_xid = xid_after(*sent_xid);
        encode(unsent, *sent_xid);
        is_first
    }

    /// Appends a ping if the connection was quiet for too long.
    pub fn ping_if_due(&mut self, now_ns: u64) {
        let is_due = now_ns - self.sent_ns > self.link.timeout_ms() * MS_NS / PINGS_PER_TIMEOUT;
        if is_due && self.traffic.unsent.is_empty() {
            self.traffic.pings += 1;
            put_request(&mut self.traffic.unsent, XID_PING, OpCode::Ping, |_| {});
        }
    }

    /// Writes as much as the socket accepts, and returns the number of bytes. After the last byte, `spare` gets its
    /// memory back.
    pub fn flush(&mut self, now_ns: u64, spare: &mut Vec<u8>) -> usize {
        let Traffic { unsent, unsent_at, write_error, .. } = &mut self.traffic;
        let Some(stream) = &mut self.stream else { return 0 };
        if unsent.is_empty() {
            return 0;
        }
        let before = *unsent_at;
        while *unsent_at < unsent.len() && write_error.is_none() {
            match stream.write(&unsent[*unsent_at..]) {
                Ok(0) => *write_error = Some(io::ErrorKind::WriteZero.into()),
                Ok(n) => {
                    *unsent_at += n;
                    self.sent_ns = now_ns;
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => *write_error = Some(error),
            }
        }
        let written = *unsent_at - before;
        if *unsent_at == unsent.len() {
            unsent.clear();
            *unsent_at = 0;
            if spare.capacity() < unsent.capacity() {
                mem::swap(unsent, spare);
            }
        } else if *unsent_at > unsent.len() / 2 {
            // A slow server may never let the buffer become empty.
            unsent.drain(..mem::take(unsent_at));
        }
        written
    }

    /// Returns the number of bytes. If the buffer is full, the socket may have more.
    pub fn read(&mut self, buffer: &mut [u8]) -> Result<usize, Disconnect> {
        let Some(stream) = &mut self.stream else { return Ok(0) };
        let mut filled = 0;
        loop {
            match stream.read(&mut buffer[filled..]) {
                Ok(0) if filled == 0 => {
                    return Err(self.traffic.write_error.take().map_or(Disconnect::ByServer, Disconnect::Socket));
                }
                Ok(n) => {
                    filled += n;
                    // One read empties a plain socket, while TLS returns record after record.
                    if n == 0 || filled == buffer.len() || matches!(stream, Stream::Plain(_)) {
                        return Ok(filled);
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(filled),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(Disconnect::Socket(error)),
            }
        }
    }

    /// Removes the request that a reply with this xid answers. `None` for a ping.
    pub fn answered(&mut self, xid: i32) -> Result<Option<R>, Disconnect> {
        if xid == XID_PING && self.traffic.pings > 0 {
            self.traffic.pings -= 1;
            return Ok(None);
        }
        let awaited = xid_after(self.traffic.replied_xid);
        if xid != awaited {
            return Err(Disconnect::Garbled(format!("a reply with xid {xid} instead of {awaited}")));
        }
        self.traffic.replied_xid = xid;
        match self.pending.pop_front() {
            None => Err(Disconnect::Garbled(format!("a reply with xid {xid} without a request"))),
            request => Ok(request),
        }
    }
}

/// Passes the complete frames in `partial` and `bytes` to `handle`, and leaves the rest in `partial`. Only frames that
/// span several reads are copied.
pub fn each_frame(
    partial: &mut Vec<u8>,
    mut bytes: &[u8],
    frame_bytes_max: usize,
    mut handle: impl FnMut(&[u8]) -> Result<(), Disconnect>,
) -> Result<(), Disconnect> {
    loop {
        let is_in_place = partial.is_empty();
        match frame::peek(if is_in_place { bytes } else { partial }, frame_bytes_max) {
            Next::Frame(frame) => {
                handle(frame)?;
                if is_in_place { bytes = &bytes[4 + frame.len()..] } else { partial.clear() }
            }
            Next::Need(_) if bytes.is_empty() => return Ok(()),
            Next::Need(whole) => {
                let (more, rest) = bytes.split_at(bytes.len().min(whole - partial.len()));
                partial.extend_from_slice(more);
                bytes = rest;
            }
            Next::BadLength(len) => return Err(Disconnect::Garbled(format!("a reply of {len} bytes"))),
        }
    }
}

/// Stays positive, because other xids have special meanings.
fn xid_after(xid: i32) -> i32 {
    if xid == i32::MAX { 1 } else { xid + 1 }
}

impl fmt::Display for Disconnect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Disconnect::ByServer => write!(f, "closed by the server"),
            Disconnect::Socket(error) => write!(f, "{error}"),
            Disconnect::Garbled(what) => write!(f, "garbled: {what}"),
            Disconnect::Late(what) => write!(f, "{what}"),
        }
    }
}

impl From<DecodeError> for Disconnect {
    fn from(error: DecodeError) -> Disconnect {
        Disconnect::Garbled(error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_are_complete_however_they_arrive() {
        let bytes = b"\0\0\0\x02ab\0\0\0\x01c\0\0\0\0\0\0";
        for read_bytes in 1..=bytes.len() {
            let mut partial = Vec::new();
            let mut frames = Vec::new();
            for read in bytes.chunks(read_bytes) {
                let keep = |frame: &[u8]| {
                    frames.push(frame.to_vec());
                    Ok(())
                };
                each_frame(&mut partial, read, 2, keep).expect("they are frames");
            }
            assert_eq!(frames, [&b"ab"[..], b"c", b""]);
            assert_eq!(partial, [0, 0]);
        }
        for head in [[0xff; 4], [0, 0, 0, 3]] {
            assert!(matches!(each_frame(&mut Vec::new(), &head, 2, |_| Ok(())), Err(Disconnect::Garbled(_))));
        }
    }
}
