//! Requests on any path, and the checks of their replies.

use std::fmt;

use ringkeeper_core::jute::{DecodeError, Reader, Write as _};
use ringkeeper_core::proto::client::{AclList, Stat};
use ringkeeper_core::proto::frame::JUTE_MAXBUFFER_DEFAULT;
use ringkeeper_core::proto::op::{CreateMode, MultiHeader, OpCode};

use crate::request::Kind;

const ANY_VERSION: i32 = -1;
/// At least the bytes of a request or a part of a multi, besides its path and its data.
const OVERHEAD_BYTES: usize = 64;

/// Paths are relative to the root of the connection, whose own path is empty. Null and empty data are different.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Request {
    /// Of a persistent znode with the open ACL.
    Create(String, Option<Vec<u8>>),
    Delete(String),
    Set(String, Option<Vec<u8>>),
    /// Sets the open ACL.
    SetAcl(String),
    /// Only in a multi.
    Check(String),
    Multi(Vec<Request>),
    /// A getData that must find this data, and this number of children.
    Verify(String, Vec<u8>, usize),
    /// A getChildren.
    List(String),
    Sync,
    Close,
}

/// Why a reply is not the expected one.
pub enum Mismatch {
    Refused(i32),
    Wrong(String),
}

impl Request {
    /// One multi, or several if a server with the default `jute.maxbuffer` would refuse it. None without parts.
    pub fn multis(parts: impl IntoIterator<Item = Request>, root_bytes: usize) -> Vec<Request> {
        let mut multis: Vec<Vec<Request>> = Vec::new();
        let mut bytes = 0;
        for part in parts {
            bytes += part.bytes(root_bytes);
            match multis.last_mut() {
                Some(last) if bytes + OVERHEAD_BYTES <= JUTE_MAXBUFFER_DEFAULT => last.push(part),
                _ => {
                    bytes = part.bytes(root_bytes);
                    multis.push(vec![part]);
                }
            }
        }
        multis.into_iter().map(Request::Multi).collect()
    }

    pub fn kind(&self) -> Kind {
        match self {
            Request::Create(..) => Kind::Create,
            Request::Delete(_) => Kind::Delete,
            Request::Set(..) => Kind::Set,
            Request::SetAcl(_) => Kind::SetAcl,
            Request::Check(_) | Request::Multi(_) => Kind::Multi,
            Request::Verify(..) | Request::List(_) => Kind::Get,
            Request::Sync => Kind::Sync,
            Request::Close => Kind::Close,
        }
    }

    pub fn op(&self) -> OpCode {
        match self {
            Request::Create(..) => OpCode::Create,
            Request::Delete(_) => OpCode::Delete,
            Request::Set(..) => OpCode::SetData,
            Request::SetAcl(_) => OpCode::SetAcl,
            Request::Check(_) => OpCode::Check,
            Request::Multi(_) => OpCode::Multi,
            Request::Verify(..) => OpCode::GetData,
            Request::List(_) => OpCode::GetChildren,
            Request::Sync => OpCode::Sync,
            Request::Close => OpCode::CloseSession,
        }
    }

    /// An upper bound of its size, and of the data that it holds.
    pub fn bytes(&self, root_bytes: usize) -> usize {
        let content = match self {
            Request::Create(_, Some(data)) | Request::Set(_, Some(data)) | Request::Verify(_, data, _) => data.len(),
            Request::Multi(parts) => parts.iter().map(|part| part.bytes(root_bytes)).sum(),
            _ => 0,
        };
        OVERHEAD_BYTES + self.path().map_or(0, |path| root_bytes + path.len()) + content
    }

    /// Writes what follows the request's header.
    pub fn encode(&self, root: &str, out: &mut Vec<u8>) {
        if let Some(path) = self.path() {
            out.put_string(&[root, path].concat());
        }
        match self {
            Request::Create(_, data) => {
                out.put_buffer(data.as_deref());
                AclList::OPEN.encode(out);
                out.put_int(CreateMode::Persistent as i32);
            }
            Request::Set(_, data) => {
                out.put_buffer(data.as_deref());
                out.put_int(ANY_VERSION);
            }
            Request::SetAcl(_) => {
                AclList::OPEN.encode(out);
                out.put_int(ANY_VERSION);
            }
            Request::Delete(_) | Request::Check(_) => out.put_int(ANY_VERSION),
            Request::Multi(parts) => {
                for part in parts {
                    MultiHeader { op: part.op() as i32, done: false, err: -1 }.encode(out);
                    part.encode(root, out);
                }
                MultiHeader::END.encode(out);
            }
            // Without a watch.
            Request::Verify(..) | Request::List(_) => out.put_bool(false),
            Request::Sync | Request::Close => {}
        }
    }

    /// Checks the body of a reply without an error code. Adds the paths that a list has found to `listed`.
    pub fn check(&self, root: &str, body: &mut Reader<'_>, listed: &mut Vec<String>) -> Result<(), Mismatch> {
        let expect = |holds: bool, what: &str| if holds { Ok(()) } else { Err(Mismatch::Wrong(what.to_owned())) };
        match self {
            Request::Create(path, _) => {
                expect(body.required_string()?.strip_prefix(root) == Some(path), "another path")
            }
            Request::Set(_, data) => {
                expect(Stat::decode(body)?.data_length as usize == data.as_ref().map_or(0, Vec::len), "another length")
            }
            Request::SetAcl(_) => expect(Stat::decode(body)?.aversion != 0, "the ACL has its first version"),
            Request::Multi(parts) => {
                for part in parts {
                    match MultiHeader::decode(body)? {
                        MultiHeader { op: -1, done: false, .. } => match body.int()? {
                            // The parts before the one that has failed.
                            0 => {}
                            err => return Err(Mismatch::Refused(err)),
                        },
                        MultiHeader { op, .. } => {
                            expect(op == part.op() as i32, "the result of another operation")?;
                            part.check(root, body, listed)?;
                        }
                    }
                }
                expect(MultiHeader::decode(body)?.done, "too many results")
            }
            Request::Verify(_, data, children) => {
                expect(body.buffer()?.unwrap_or_default() == &data[..], "other data")?;
                let found = Stat::decode(body)?.num_children as usize;
                expect(found == *children, &format!("{found} children instead of {children}"))
            }
            Request::List(path) => {
                let child = |body: &mut Reader<'_>| Ok(format!("{path}/{}", body.required_string()?));
                listed.extend(body.vector(child)?.unwrap_or_default());
                Ok(())
            }
            Request::Delete(_) | Request::Check(_) | Request::Sync | Request::Close => Ok(()),
        }
    }

    fn path(&self) -> Option<&str> {
        match self {
            Request::Create(path, _) | Request::Set(path, _) | Request::Verify(path, ..) => Some(path),
            Request::Delete(path) | Request::SetAcl(path) | Request::Check(path) | Request::List(path) => Some(path),
            Request::Sync => Some(""),
            Request::Multi(_) | Request::Close => None,
        }
    }
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self, self.path()) {
            (Request::Multi(parts), _) if !parts.is_empty() => write!(f, "a multi that begins with {}", parts[0]),
            (_, Some("") | None) => write!(f, "{:?}", self.op()),
            (_, Some(path)) => write!(f, "{:?} of {path}", self.op()),
        }
    }
}

impl From<DecodeError> for Mismatch {
    fn from(error: DecodeError) -> Mismatch {
        Mismatch::Wrong(error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_multi_is_split_only_if_its_root_makes_it_too_long() {
        let deletes = || (0..5000).map(|n| Request::Delete(format!("/{n:0100}")));
        assert_eq!(Request::multis(deletes(), 10), [Request::Multi(deletes().collect())]);
        let root = "/r".repeat(150);
        let mut parts = Vec::new();
        for multi in Request::multis(deletes(), root.len()) {
            let mut bytes = Vec::new();
            multi.encode(&root, &mut bytes);
            assert!(bytes.len() < JUTE_MAXBUFFER_DEFAULT);
            let Request::Multi(more) = multi else { panic!("{multi}") };
            parts.extend(more);
        }
        assert!(parts.into_iter().eq(deletes()));
    }

    #[test]
    fn other_data_and_other_children_are_found() {
        let mut reply = Vec::new();
        reply.put_buffer(Some(b"data"));
        Stat { num_children: 2, ..Stat::default() }.encode(&mut reply);
        let is_right = |data: &[u8], children| {
            let verify = Request::Verify("/a".to_owned(), data.to_vec(), children);
            verify.check("/root", &mut Reader::new(&reply), &mut Vec::new()).is_ok()
        };
        assert_eq!([is_right(b"data", 2), is_right(b"date", 2), is_right(b"data", 1)], [true, false, false]);
    }
}
