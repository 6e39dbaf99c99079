//! Replies to writes. The shard that orders a write makes its reply, and the client's shard only copies it.
//!
//! Source: `FinalRequestProcessor.processRequest`, `MultiResponse.java`.

use crate::jute::{Reader, Write};
use crate::proto::client::{ReplyHeader, Stat};
use crate::proto::frame;
use crate::proto::op::{MultiHeader, OpCode};
use crate::tree::Outcome;
use crate::types::Zxid;

/// A complete reply in Apache's form, with its frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Reply<'a>(pub &'a [u8]);

/// The result of a write, or of a part of a multi.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OpResult<'a> {
    /// The operation whose form the body has. `None` in a failed multi.
    pub op: Option<OpCode>,
    /// The error code. In a failed multi, parts before the failure have 0.
    pub err: i32,
    pub body: &'a [u8],
}

impl<'a> Reply<'a> {
    const HEAD_BYTES: usize = 4 + 16;

    pub fn header(self) -> ReplyHeader {
        ReplyHeader::decode(&mut Reader::new(&self.0[4..])).expect("`encode` has written it")
    }

    /// The result of a request with this operation, as a whole.
    pub fn whole(self, op: OpCode) -> OpResult<'a> {
        OpResult { op: Some(op), err: self.header().err, body: &self.0[Reply::HEAD_BYTES..] }
    }

    /// The parts of the reply to a multi. There are none if the header has an error.
    pub fn parts(self) -> impl Iterator<Item = OpResult<'a>> {
        let mut r = Reader::new(&self.0[Reply::HEAD_BYTES..]);
        std::iter::from_fn(move || {
            let MultiHeader { op, err, .. } = MultiHeader::decode(&mut r).ok().filter(|header| !header.done)?;
            let op = OpCode::from_wire(op);
            let rest = r.rest();
            if matches!(op, Some(OpCode::Create | OpCode::Create2)) {
                r.buffer().ok()?;
            }
            match op {
                Some(OpCode::Create2 | OpCode::SetData) => r.skip(Stat::LEN).ok()?,
                Some(_) => {}
                None => r.skip(4).ok()?,
            }
            Some(OpResult { op, err, body: &rest[..rest.len() - r.rest().len()] })
        })
    }

    /// Why a multi has failed, if it has.
    pub fn failure_of_multi(self) -> Option<i32> {
        let of_parts = self.parts().take_while(|part| part.op.is_none()).map(|part| part.err);
        [self.header().err].into_iter().chain(of_parts).find(|err| *err != 0)
    }
}

/// Appends the complete reply to `out`, with its frame. `zxid` is that of the write.
#[inline]
pub fn encode(out: &mut Vec<u8>, xid: i32, zxid: Zxid, outcome: &Outcome<'_>) {
    let start = out.len() + 4;
    let err = if let Outcome::Failed(err) = outcome { *err } else { 0 };
    encode_header(out, xid, zxid, err);
    match outcome {
        Outcome::Multi(parts) => {
            for part in parts {
                encode_part(out, part);
            }
            MultiHeader::END.encode(out);
        }
        Outcome::Stat(stat) => stat.encode(out),
        single => encode_body(out, single),
    }
    frame::end(out, start);
}

/// Like [`encode`], for a write that has succeeded. `body` appends what follows the header.
#[inline(always)]
pub fn encode_success(out: &mut Vec<u8>, xid: i32, zxid: Zxid, body: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len() + 4;
    encode_header(out, xid, zxid, 0);
    body(out);
    frame::end(out, start);
}

/// Appends only a header: for errors, pings and auth packets.
#[inline]
pub fn encode_header(out: &mut Vec<u8>, xid: i32, zxid: Zxid, err: i32) {
    let mut head = [0; Reply::HEAD_BYTES];
    head[..4].copy_from_slice(&(Reply::HEAD_BYTES as i32 - 4).to_be_bytes());
    head[4..].copy_from_slice(&ReplyHeader { xid, zxid, err }.to_bytes());
    out.put_raw(&head);
}

#[inline(always)]
pub(super) fn encode_body(out: &mut Vec<u8>, outcome: &Outcome<'_>) {
    match outcome {
        Outcome::Created { path, stat, with_stat } => {
            out.put_string(path);
            if *with_stat {
                stat.encode(out);
            }
        }
        Outcome::Stat(stat) => stat.encode(out),
        Outcome::Reconfigured { data, stat } => {
            out.put_buffer(data.as_deref());
            stat.encode(out);
        }
        // The reply to getData.
        Outcome::Features(data) => {
            out.put_buffer(Some(data));
            Stat { data_length: data.len() as i32, ..Stat::default() }.encode(out);
        }
        Outcome::Paths(paths) => out.put_vector(paths, |out, path| out.put_string(path)),
        Outcome::Done | Outcome::Deleted | Outcome::Checked | Outcome::Failed(_) | Outcome::Multi(_) => {}
    }
}

/// A part of a multi: its type, then its body. In a failed multi, every part is an error; 0 is possible.
#[inline(always)]
fn encode_part(out: &mut Vec<u8>, part: &Outcome<'_>) {
    let (op, err) = match part {
        Outcome::Created { with_stat: false, .. } => (OpCode::Create as i32, 0),
        Outcome::Created { with_stat: true, .. } => (OpCode::Create2 as i32, 0),
        Outcome::Deleted => (OpCode::Delete as i32, 0),
        Outcome::Stat(_) => (OpCode::SetData as i32, 0),
        Outcome::Checked => (OpCode::Check as i32, 0),
        Outcome::Failed(err) => (-1, *err),
        Outcome::Done | Outcome::Features(_) | Outcome::Paths(_) | Outcome::Multi(_) | Outcome::Reconfigured { .. } => {
            unreachable!("not allowed in a multi")
        }
    };
    MultiHeader { op, done: false, err }.encode(out);
    match part {
        Outcome::Failed(err) => out.put_int(*err),
        part => encode_body(out, part),
    }
}

/// Replaces the zxid in the reply without a body with which `out` ends.
pub fn replace_last_zxid(out: &mut [u8], zxid: Zxid) {
    let end = out.len() - size_of::<i32>();
    out[end - size_of::<i64>()..end].copy_from_slice(&zxid.0.to_be_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn points_1_and_2_a_failed_multi_as_recorded() {
        let outcome = Outcome::Multi(vec![Outcome::Failed(0), Outcome::Failed(-110), Outcome::Failed(-2)]);
        let mut out = Vec::new();
        encode(&mut out, 5, Zxid(9), &outcome);
        let header = [0, 0, 0, 5, 0, 0, 0, 0, 0, 0, 0, 9, 0, 0, 0, 0];
        assert_eq!(out[4..20], header, "the header says 0 although the multi failed");
        let body: String = out[20..].iter().map(|b| format!("{b:02x}")).collect();
        assert_eq!(
            body,
            "ffffffff000000000000000000ffffffff00ffffff92ffffff92ffffffff00fffffffefffffffeffffffff01ffffffff"
        );
    }

    #[test]
    fn errors_carry_no_body() {
        let mut out = Vec::new();
        encode(&mut out, 1, Zxid(2), &Outcome::Failed(-101));
        assert_eq!(out.len(), 4 + 16);
    }
}
