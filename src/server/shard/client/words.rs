//! Four-letter words on a client shard.
//!
//! The shard answers quick words itself. For a slow word, it joins the callers of all shards in
//! [`Replies`](crate::monitoring::replies), and copies the reply to the connection in pieces: the next one when the
//! socket has taken the last.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io::Write;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use ringkeeper_core::cnxn::{Cnxns, PendingCommand};
use ringkeeper_core::types::CnxnId;

use super::ClientShard;
use crate::access::Access;
use crate::monitoring::replies::{Piece, Reply, Worker};
use crate::monitoring::words::failure_text;
use crate::runtime;
use crate::shard::mesh::Notify;

/// How often a shard with callers looks for pieces, and for room in their sockets.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Pieces that a shard copies in one turn. Further callers wait for the next.
const PIECES_PER_TURN_MAX: usize = 8;

/// The slow words that this shard has not answered completely.
#[derive(Default)]
pub(super) struct Words {
    /// They take turns.
    callers: RefCell<VecDeque<Caller>>,
    arrived: Notify,
}

struct Caller {
    cnxn: CnxnId,
    reply: Reply,
    has_begun: bool,
}

/// The result of a caller's turn.
enum Served {
    Waiting,
    Continued,
    Ended,
}

impl ClientShard {
    /// Takes the words that connections have sent, and answers the quick ones.
    pub(super) fn handle_words(&self) {
        let commands = self.cnxns.borrow_mut().take_commands();
        for command in commands {
            if command.word.is_quick() {
                let text = self.monitor.quick_word(&command, self.number, &self.cnxns.borrow());
                self.cnxns.borrow_mut().finish_text(command.cnxn, text.as_bytes());
            } else {
                self.enqueue_slow_word(command);
            }
        }
    }

    fn enqueue_slow_word(&self, PendingCommand { cnxn, word, .. }: PendingCommand) {
        // The reply must include what this caller has seen.
        self.monitor.telemetry.publish(self.number, &self.cnxns.borrow());
        let monitor = Arc::clone(&self.monitor);
        let number = self.number;
        let now = self.clock.now();
        let wall = self.clock.wall();
        let job = move |access: &Access, out: &mut dyn Write| monitor.write_word(word, number, access, now, wall, out);
        // Of the words that name znodes, none is enabled by default.
        match self.monitor.words.enqueue(word.word(), Access::unrestricted(), job) {
            Ok((reply, worker)) => {
                if let Some(worker) = worker {
                    // A thread that this one starts would be pinned to its core.
                    runtime::spawn(runtime::blocking(|| start(worker)));
                }
                self.words.callers.borrow_mut().push_back(Caller { cnxn, reply, has_begun: false });
                self.words.arrived.notify();
            }
            Err(error) => self.cnxns.borrow_mut().finish_text(cnxn, failure_text(error).as_bytes()),
        }
    }

    /// Copies the replies of slow words to their connections. Never returns.
    pub(super) async fn send_slow_replies(self: Rc<Self>) {
        loop {
            self.words.arrived.notified().await;
            while !self.words.callers.borrow().is_empty() {
                if self.words.serve_some(&mut self.cnxns.borrow_mut()) {
                    self.dispatch_output(None);
                    self.rounds.pass().await;
                } else {
                    runtime::sleep(POLL_INTERVAL).await;
                }
            }
        }
    }
}

fn start(worker: Worker) {
    // With a real thread, a simulation would depend on real time. It sends only words that query no shard.
    #[cfg(feature = "sim")]
    if runtime::simulated::is_running() {
        return worker.run();
    }
    worker.start();
}

impl Words {
    /// Gives each caller at most one turn. Returns whether that has changed anything.
    fn serve_some(&self, cnxns: &mut Cnxns) -> bool {
        let mut callers = self.callers.borrow_mut();
        let mut served = 0;
        for _ in 0..callers.len() {
            if served >= PIECES_PER_TURN_MAX {
                break;
            }
            let Some(mut caller) = callers.pop_front() else { break };
            match caller.serve(cnxns) {
                Served::Waiting => callers.push_back(caller),
                Served::Continued => {
                    served += 1;
                    callers.push_back(caller);
                }
                Served::Ended => served += 1,
            }
        }
        served > 0
    }
}

impl Caller {
    fn serve(&mut self, cnxns: &mut Cnxns) -> Served {
        match cnxns.awaits_text(self.cnxn) {
            None => return Served::Ended,
            Some(false) => return Served::Waiting,
            Some(true) => {}
        }
        match self.reply.poll_piece(None) {
            Poll::Pending => return Served::Waiting,
            Poll::Ready(Ok(Piece { bytes, is_last: false })) => {
                cnxns.continue_text(self.cnxn, &bytes);
                self.has_begun = true;
                return Served::Continued;
            }
            Poll::Ready(Ok(Piece { bytes, is_last: true })) => cnxns.finish_text(self.cnxn, &bytes),
            Poll::Ready(Err(error)) => {
                // The last piece may have ended within a line.
                let line_end = if self.has_begun { "\n" } else { "" };
                cnxns.finish_text(self.cnxn, format!("{line_end}{}", failure_text(error)).as_bytes());
            }
        }
        Served::Ended
    }
}
