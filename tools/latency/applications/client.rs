//! A session with asynchronous calls, so that a recipe reads like the code of an application.
//!
//! It does no I/O and wakes no task. The task of a session is polled whenever that session has input.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::fmt;
use std::future::poll_fn;
use std::task::Poll;

use ringkeeper_core::jute::{DecodeError, Reader, Write as _};
use ringkeeper_core::proto::client::{AclList, EventType};
use ringkeeper_core::proto::op::{CreateMode, MultiHeader, OpCode};

use crate::request::put_request;

/// Most events that wait for their task. More are a fault, because a recipe expects one at a time.
const EVENTS_MAX: usize = 16;
/// The mode of addWatch for a persistent recursive watch.
const RECURSIVE: i32 = 1;
const ANY_VERSION: i32 = -1;

/// Why a load ends early.
#[derive(Debug)]
pub enum Failure {
    /// A reply with an error code, and its request.
    Refused(i32, String),
    Wrong(String),
    Lost(String),
}

/// A request, or a part of a multi.
#[derive(Clone, Copy)]
pub enum RecipeRequest<'a> {
    Create(&'a str, &'a [u8], CreateMode),
    Delete(&'a str),
    Set(&'a str, &'a [u8]),
    Check(&'a str),
    Multi(&'a [RecipeRequest<'a>]),
    /// `getData`, `getChildren` or `getChildren2`.
    Read(OpCode, &'a str, Watch),
    WatchRecursively(&'a str),
    Sync(&'a str),
    Close,
}

/// Whether a read sets a watch.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Watch {
    No,
    Yes,
}

/// The body of a reply without an error code.
pub struct Reply(Vec<u8>);

#[derive(Default)]
pub struct Client {
    /// The frames of new requests. They get their xids when they are sent.
    pub unsent: RefCell<Vec<u8>>,
    /// Error codes and bodies.
    replies: RefCell<VecDeque<(i32, Vec<u8>)>>,
    /// Types and paths.
    events: RefCell<VecDeque<(i32, String)>>,
}

impl Client {
    pub async fn call(&self, request: RecipeRequest<'_>) -> Result<Reply, Failure> {
        self.send(request);
        self.reply(request).await
    }

    /// Sends all requests before it waits for their replies.
    pub async fn call_all(&self, requests: impl Iterator<Item = RecipeRequest<'_>> + Clone) -> Result<(), Failure> {
        for request in requests.clone() {
            self.send(request);
        }
        for request in requests {
            self.reply(request).await?;
        }
        Ok(())
    }

    /// Waits for the next event, which must be this one.
    pub async fn event(&self, kind: EventType, path: &str) -> Result<(), Failure> {
        match next(&self.events).await {
            (got, got_path) if got == kind as i32 && got_path == path => Ok(()),
            (got, got_path) => Err(Failure::Wrong(format!("event {got} of {got_path} instead of {kind:?} of {path}"))),
        }
    }

    pub fn on_reply(&self, err: i32, body: &[u8]) {
        self.replies.borrow_mut().push_back((err, body.to_vec()));
    }

    pub fn on_event(&self, kind: i32, path: &str) -> Result<(), Failure> {
        if self.events.borrow().len() == EVENTS_MAX {
            return Err(Failure::Wrong(format!("event {kind} of {path} without a watch")));
        }
        self.events.borrow_mut().push_back((kind, path.to_owned()));
        Ok(())
    }

    fn send(&self, request: RecipeRequest<'_>) {
        put_request(&mut self.unsent.borrow_mut(), 0, request.op(), |out| request.encode(out));
    }

    async fn reply(&self, request: RecipeRequest<'_>) -> Result<Reply, Failure> {
        let (err, body) = next(&self.replies).await;
        let reply = Reply(body);
        if err != 0 {
            return Err(Failure::Refused(err, request.to_string()));
        }
        if request.op() == OpCode::Multi && MultiHeader::decode(&mut reply.body())?.op == MultiHeader::END.op {
            return Err(Failure::Wrong("a failed multi".to_owned()));
        }
        Ok(reply)
    }
}

impl RecipeRequest<'_> {
    fn op(self) -> OpCode {
        match self {
            RecipeRequest::Create(..) => OpCode::Create,
            RecipeRequest::Delete(_) => OpCode::Delete,
            RecipeRequest::Set(..) => OpCode::SetData,
            RecipeRequest::Check(_) => OpCode::Check,
            RecipeRequest::Multi(_) => OpCode::Multi,
            RecipeRequest::Read(op, ..) => op,
            RecipeRequest::WatchRecursively(_) => OpCode::AddWatch,
            RecipeRequest::Sync(_) => OpCode::Sync,
            RecipeRequest::Close => OpCode::CloseSession,
        }
    }

    fn path(&self) -> Option<&str> {
        match *self {
            RecipeRequest::Create(path, ..) | RecipeRequest::Set(path, _) | RecipeRequest::Read(_, path, _) => {
                Some(path)
            }
            RecipeRequest::Delete(path) | RecipeRequest::Check(path) => Some(path),
            RecipeRequest::WatchRecursively(path) | RecipeRequest::Sync(path) => Some(path),
            RecipeRequest::Multi(_) | RecipeRequest::Close => None,
        }
    }

    fn encode(self, out: &mut Vec<u8>) {
        if let Some(path) = self.path() {
            out.put_string(path);
        }
        match self {
            RecipeRequest::Create(_, data, mode) => {
                out.put_buffer(Some(data));
                AclList::OPEN.encode(out);
                out.put_int(mode as i32);
            }
            RecipeRequest::Set(_, data) => {
                out.put_buffer(Some(data));
                out.put_int(ANY_VERSION);
            }
            RecipeRequest::Delete(_) | RecipeRequest::Check(_) => out.put_int(ANY_VERSION),
            RecipeRequest::Multi(parts) => {
                for part in parts {
                    MultiHeader { op: part.op() as i32, done: false, err: -1 }.encode(out);
                    part.encode(out);
                }
                MultiHeader::END.encode(out);
            }
            RecipeRequest::Read(_, _, watch) => out.put_bool(watch == Watch::Yes),
            RecipeRequest::WatchRecursively(_) => out.put_int(RECURSIVE),
            RecipeRequest::Sync(_) | RecipeRequest::Close => {}
        }
    }
}

impl Reply {
    /// The result of a create.
    pub fn path(&self) -> Result<String, Failure> {
        Ok(self.body().required_string()?.into_owned())
    }

    /// The result of a create that is the first part of a multi.
    pub fn first_path(&self) -> Result<String, Failure> {
        let mut body = self.body();
        MultiHeader::decode(&mut body)?;
        Ok(body.required_string()?.into_owned())
    }

    /// The result of getData.
    pub fn data(&self) -> Result<&[u8], Failure> {
        Ok(self.body().buffer()?.unwrap_or_default())
    }

    /// The result of getChildren.
    pub fn names(&self) -> Result<Vec<&[u8]>, Failure> {
        Ok(self.body().vector(|reader| Ok(reader.buffer()?.unwrap_or_default()))?.unwrap_or_default())
    }

    fn body(&self) -> Reader<'_> {
        Reader::new(&self.0)
    }
}

impl fmt::Display for RecipeRequest<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.op())?;
        self.path().map_or(Ok(()), |path| write!(f, " of {path}"))
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Failure::Refused(err, request) => write!(f, "error {err} to {request}"),
            Failure::Wrong(what) | Failure::Lost(what) => f.write_str(what),
        }
    }
}

impl From<DecodeError> for Failure {
    fn from(error: DecodeError) -> Failure {
        Failure::Wrong(error.to_string())
    }
}

async fn next<T>(queue: &RefCell<VecDeque<T>>) -> T {
    poll_fn(|_| queue.borrow_mut().pop_front().map_or(Poll::Pending, Poll::Ready)).await
}
