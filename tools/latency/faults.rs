//! Counts the faults of a run, and keeps the first messages.

use std::collections::BTreeMap;
use std::error::Error;
use std::io;

use crate::request::Kind;

/// Most messages of each sort. Further faults are only counted.
const MESSAGES_MAX: u64 = 5;

/// The faults of a run. A run with any of them is not a valid measurement.
#[derive(Default, Debug)]
pub struct Faults {
    /// Replies with an error code, by kind of request and code.
    pub refused: BTreeMap<(&'static str, i32), u64>,
    /// Number of replies that do not fit the request.
    pub wrong: u64,
    /// Number of lost connections.
    pub lost: u64,
    /// Requests without an answer: those of connections that could not be restored, and those left at the end.
    pub unanswered: u64,
    /// The first messages.
    pub messages: Vec<String>,
}

/// A lost connection that ends a load, with the reason.
#[derive(Debug)]
pub struct Lost(pub String);

impl From<io::Error> for Lost {
    fn from(error: io::Error) -> Lost {
        Lost(error.to_string())
    }
}

impl From<Lost> for Box<dyn Error> {
    fn from(Lost(why): Lost) -> Box<dyn Error> {
        format!("connection lost: {why}").into()
    }
}

impl Faults {
    /// Records a reply with an error code.
    pub fn refused(&mut self, kind: Kind, err: i32) {
        *self.refused.entry((kind.name(), err)).or_default() += 1;
    }

    /// The same, with a message that names the request.
    pub fn refused_request(&mut self, kind: Kind, err: i32, request: impl FnOnce() -> String) {
        if self.refused_total() < MESSAGES_MAX {
            self.add_message(format!("error {err} to {}", request()));
        }
        self.refused(kind, err);
    }

    /// Records a wrong reply.
    pub fn wrong(&mut self, message: impl FnOnce() -> String) {
        if self.wrong < MESSAGES_MAX {
            self.add_message(format!("wrong reply: {}", message()));
        }
        self.wrong += 1;
    }

    /// Records a lost connection.
    pub fn lost(&mut self, message: impl FnOnce() -> String) {
        if self.lost < MESSAGES_MAX {
            self.add_message(format!("connection lost: {}", message()));
        }
        self.lost += 1;
    }

    /// Records the end of a load, and the number of answers that it has not got.
    pub fn record_end(&mut self, ended: Result<(), Lost>, unanswered: usize) {
        if let Err(Lost(why)) = ended {
            self.lost(|| why);
            self.unanswered += unanswered as u64;
        }
    }

    /// Adds another message for the report, once.
    pub fn add_message(&mut self, message: String) {
        if !self.messages.contains(&message) {
            self.messages.push(message);
        }
    }

    /// Number of replies with an error code.
    pub fn refused_total(&self) -> u64 {
        self.refused.values().sum()
    }

    pub fn is_empty(&self) -> bool {
        self.refused.is_empty() && self.wrong == 0 && self.lost == 0 && self.unanswered == 0
    }

    /// For an error message.
    pub fn describe(&self) -> String {
        let refused = self.refused.iter().map(|((kind, err), count)| format!("{count} times error {err} to {kind}"));
        let words: Vec<String> = refused.chain(self.messages.iter().cloned()).collect();
        words.join("; ")
    }

    /// Adds the faults of another thread or phase.
    pub fn add(&mut self, other: Faults) {
        for (what, count) in other.refused {
            *self.refused.entry(what).or_default() += count;
        }
        self.wrong += other.wrong;
        self.lost += other.lost;
        self.unanswered += other.unanswered;
        for message in other.messages {
            self.add_message(message);
        }
    }
}
