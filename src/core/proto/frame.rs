//! Framing: every message in both directions has a 4-byte big-endian length, followed by that many bytes.

use bytes::{Buf as _, Bytes, BytesMut};

/// Apache's default for `jute.maxbuffer`: the largest accepted payload of a frame, in bytes.
pub const JUTE_MAXBUFFER_DEFAULT: usize = 0xfffff;

/// The result of looking for a frame at the start of the received bytes.
#[derive(PartialEq, Eq, Debug)]
pub enum Next<Frame = Bytes> {
    /// The frame is incomplete. Try again once there are this many bytes in total.
    Need(usize),
    /// A complete frame.
    Frame(Frame),
    /// A negative length, or one above the limit. The connection must be closed.
    BadLength(i32),
}

/// Removes the next complete frame from `received`, and returns its payload without a copy.
///
/// `limit_bytes` is `jute.maxbuffer`: the longest payload that is accepted.
pub fn next(received: &mut BytesMut, limit_bytes: usize) -> Next {
    match peek(received, limit_bytes) {
        Next::Frame(payload) => {
            let bytes = payload.len();
            received.advance(4);
            Next::Frame(received.split_to(bytes).freeze())
        }
        Next::Need(bytes) => Next::Need(bytes),
        Next::BadLength(len) => Next::BadLength(len),
    }
}

/// Like [`next`], but the frame stays where it is.
#[inline]
pub fn peek(received: &[u8], limit_bytes: usize) -> Next<&[u8]> {
    let Some(head) = received.first_chunk::<4>() else {
        return Next::Need(4);
    };
    let len = i32::from_be_bytes(*head);
    if len < 0 || len as usize > limit_bytes {
        return Next::BadLength(len);
    }
    let whole = 4 + len as usize;
    received.get(4..whole).map_or(Next::Need(whole), Next::Frame)
}

/// A client's request in its frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Request<'a> {
    pub xid: i32,
    pub op: i32,
    pub body: &'a [u8],
}

impl<'a> Request<'a> {
    /// Length, xid and operation, which come before the body.
    pub const HEAD_BYTES: usize = 12;

    /// The requests at the start of `frames`, up to the first frame that is incomplete or too short for a request.
    #[inline]
    pub fn all(mut frames: &'a [u8]) -> impl Iterator<Item = Request<'a>> + Clone {
        std::iter::from_fn(move || {
            let (head, rest) = frames.split_first_chunk::<{ Request::HEAD_BYTES }>()?;
            let field = |number: usize| i32::from_be_bytes(head.as_chunks().0[number]);
            let body_bytes = usize::try_from(field(0).checked_sub(8)?).ok()?;
            let (body, later) = rest.split_at_checked(body_bytes)?;
            frames = later;
            Some(Request { xid: field(1), op: field(2), body })
        })
    }

    /// The length of its frame, including the length prefix.
    pub fn frame_bytes(&self) -> usize {
        Request::HEAD_BYTES + self.body.len()
    }

    /// Appends its frame.
    pub fn put(&self, out: &mut Vec<u8>) {
        let head = [8 + self.body.len() as i32, self.xid, self.op].map(i32::to_be_bytes);
        out.extend_from_slice(head.as_flattened());
        out.extend_from_slice(self.body);
    }
}

/// Whether a complete frame is there.
pub fn is_whole(received: &[u8]) -> bool {
    let len = received.first_chunk::<4>().map(|head| i32::from_be_bytes(*head));
    len.is_some_and(|len| len >= 0 && received.len() - 4 >= len as usize)
}

/// Starts a frame in `out` with four bytes for its length. Pass the result to [`end`].
#[inline]
pub fn begin(out: &mut Vec<u8>) -> usize {
    out.extend_from_slice(&[0; 4]);
    out.len()
}

/// Writes the length of the frame that [`begin`] started at `start`.
#[inline]
pub fn end(out: &mut [u8], start: usize) {
    let len = (out.len() - start) as i32;
    out[start - 4..start].copy_from_slice(&len.to_be_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_itself_is_accepted_and_one_more_is_not() {
        let mut received = BytesMut::from(&[0, 0, 0, 5, 1, 2, 3, 4, 5, 9][..]);
        assert_eq!(next(&mut received, 5), Next::Frame(Bytes::from_static(&[1, 2, 3, 4, 5])));
        assert_eq!(&received[..], &[9]);
        let mut received = BytesMut::from(&[0, 0, 0, 6][..]);
        assert_eq!(next(&mut received, 5), Next::BadLength(6));
        let mut received = BytesMut::from(&[0xff, 0xff, 0xff, 0xff][..]);
        assert_eq!(next(&mut received, 5), Next::BadLength(-1));
    }

    #[test]
    fn an_incomplete_frame_reports_the_missing_bytes() {
        let mut received = BytesMut::from(&[0, 0][..]);
        assert_eq!(next(&mut received, 5), Next::Need(4));
        let mut received = BytesMut::from(&[0, 0, 0, 3, 7][..]);
        assert_eq!(next(&mut received, 5), Next::Need(7));
        assert_eq!(received.len(), 5);
    }

    #[test]
    fn frames_round_trip() {
        let mut out = vec![1, 2];
        let start = begin(&mut out);
        out.extend_from_slice(b"payload");
        end(&mut out, start);
        let mut received = BytesMut::from(&out[2..]);
        assert_eq!(next(&mut received, 100), Next::Frame(Bytes::from_static(b"payload")));
    }
}
