//! A non-blocking connection that receives complete frames, for everything except the main loop.

use std::io::{self, Read, Write};

use crate::dial::Stream;

/// The default of [`Pipe::frame_bytes_max`].
const FRAME_BYTES_MAX: usize = 2 << 20;
/// Size of a read.
const READ_BYTES: usize = 16 << 10;

pub struct Pipe {
    /// Must be registered with a poll.
    pub stream: Stream,
    /// The beginning of an incomplete frame.
    inbox: Vec<u8>,
    /// Bytes to send. Append to them, then flush.
    pub unsent: Vec<u8>,
    /// A longer frame is an error.
    pub frame_bytes_max: usize,
}

impl Pipe {
    /// For a connection without pending data.
    pub fn new(stream: Stream) -> Pipe {
        Pipe { stream, inbox: Vec::new(), unsent: Vec::new(), frame_bytes_max: FRAME_BYTES_MAX }
    }

    /// Writes as much as the socket accepts. Returns the number of bytes.
    pub fn flush(&mut self) -> io::Result<u64> {
        let mut written = 0;
        while written < self.unsent.len() {
            match self.stream.write(&self.unsent[written..]) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(n) => written += n,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        self.unsent.drain(..written);
        Ok(written as u64)
    }

    /// Reads all received bytes, and appends complete frames to `frames`. Returns the number of bytes, and whether the
    /// connection was closed.
    pub fn receive(&mut self, frames: &mut Vec<Vec<u8>>) -> io::Result<(u64, bool)> {
        let mut received = 0;
        let is_end = loop {
            let at = self.inbox.len();
            self.inbox.resize(at + READ_BYTES, 0);
            let result = self.stream.read(&mut self.inbox[at..]);
            self.inbox.truncate(at + *result.as_ref().unwrap_or(&0));
            match result {
                Ok(0) => break true,
                Ok(n) => received += n as u64,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break false,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        };
        let mut bytes = &self.inbox[..];
        while let Some((head, rest)) = bytes.split_first_chunk::<4>() {
            let len = u32::from_be_bytes(*head) as usize;
            if len > self.frame_bytes_max {
                return Err(io::Error::new(io::ErrorKind::InvalidData, format!("a frame of {len} bytes")));
            }
            let Some((frame, next)) = rest.split_at_checked(len) else { break };
            frames.push(frame.to_vec());
            bytes = next;
        }
        let used = self.inbox.len() - bytes.len();
        self.inbox.drain(..used);
        Ok((received, is_end))
    }
}

#[cfg(test)]
mod tests {
    use mio::net::TcpStream;

    use super::*;

    #[test]
    fn frames_are_complete_however_they_arrive() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
        let near = std::net::TcpStream::connect(listener.local_addr().expect("bound")).expect("it listens");
        near.set_nonblocking(true).expect("a socket");
        let (mut far, _) = listener.accept().expect("a connection");
        let mut pipe = Pipe::new(Stream::Plain(TcpStream::from_std(near)));
        let mut frames = Vec::new();
        let mut until = |pipe: &mut Pipe, enough: &dyn Fn(&[Vec<u8>], bool) -> bool| loop {
            let (_, is_end) = pipe.receive(&mut frames).expect("they are frames");
            if enough(&frames, is_end) {
                return frames.clone();
            }
        };
        far.write_all(b"\0\0\0\x02ab\0\0\0\x01").expect("it is read");
        assert_eq!(until(&mut pipe, &|frames, _| !frames.is_empty()), [b"ab"]);
        far.write_all(b"c\0\0\0\0\0\0").expect("it is read");
        drop(far);
        assert_eq!(until(&mut pipe, &|_, is_end| is_end), [&b"ab"[..], b"c", b""]);

        let near = std::net::TcpStream::connect(listener.local_addr().expect("bound")).expect("it listens");
        let (mut far, _) = listener.accept().expect("a connection");
        let mut pipe = Pipe::new(Stream::Plain(TcpStream::from_std(near)));
        far.write_all(&[0xff; 8]).expect("it is read");
        drop(far);
        assert_eq!(pipe.receive(&mut Vec::new()).unwrap_err().kind(), io::ErrorKind::InvalidData);
    }
}
