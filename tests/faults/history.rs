//! Operations of clients on a few znodes, with their answers: the input of the checker.

use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::{env, fs, process, thread};

/// Nanoseconds since the start of the history.
pub type Nanos = u64;

/// The time of an answer that never came.
pub const NEVER: Nanos = Nanos::MAX;

/// A request for one of the znodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    /// `getData`.
    Read,
    /// `sync`, and after its answer `getData`.
    SyncedRead,
    /// `setData`, with the expected version if there is one. Each write has a unique value.
    Write { value: u64, expected: Option<i32> },
}

/// The server's answer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Answer {
    /// Data, version and mzxid of the znode, and the zxid in the reply's header, which is the last one that the server
    /// had applied.
    Read { value: u64, version: i32, mzxid: i64, zxid: i64 },
    /// The znode's version after the write, and the write's zxid.
    Written { version: i32, zxid: i64 },
    /// The znode had another version. The refusal uses a zxid too.
    WrongVersion { zxid: i64 },
    /// The connection was lost. A write may have been executed, may be executed later, or not at all.
    Nothing,
}

/// A request with its answer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Operation {
    /// Number of the session, unique in the history.
    pub session: usize,
    /// Number of the znode.
    pub key: usize,
    pub action: Action,
    /// The time before the request was sent.
    pub called: Nanos,
    /// The time after the answer, or [`NEVER`].
    pub answered: Nanos,
    pub answer: Answer,
}

/// The operations of all clients. Those of one session are in the order of its requests.
#[derive(Clone, Default, Debug)]
pub struct History {
    /// For each znode, the zxid that created it before the history, with value 0 and version 0.
    pub created: Vec<i64>,
    pub operations: Vec<Operation>,
}

impl History {
    /// Writes the history to a new file in the directory `RINGKEEPER_TEST_HISTORIES`, if that is set.
    /// `tests/harness/porcupine` checks these files, and describes their format.
    pub fn save(&self) {
        static SAVED: AtomicUsize = AtomicUsize::new(0);
        let Some(directory) = env::var_os("RINGKEEPER_TEST_HISTORIES") else { return };
        let test = thread::current().name().unwrap_or("test").replace("::", ".");
        let name = format!("{test}-{}-{}", process::id(), SAVED.fetch_add(1, Ordering::Relaxed));
        let text: String = self.operations.iter().map(Operation::line).collect();
        fs::write(Path::new(&directory).join(name), text).expect("the directory for histories is writable");
    }
}

impl Operation {
    /// It omits the zxids, so that the other checker has to find an order itself.
    fn line(&self) -> String {
        let action = match self.action {
            Action::Read => "read".to_owned(),
            Action::SyncedRead => "synced-read".to_owned(),
            Action::Write { value, expected } => format!("write {value} {}", expected.unwrap_or(-1)),
        };
        let answer = match self.answer {
            Answer::Read { value, version, .. } => format!("value {value} {version}"),
            Answer::Written { version, .. } => format!("written {version}"),
            Answer::WrongVersion { .. } => "refused".to_owned(),
            Answer::Nothing => "nothing".to_owned(),
        };
        format!("{} {} {} {} {action} {answer}\n", self.session, self.key, self.called, self.answered)
    }
}
