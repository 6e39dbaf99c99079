//! The requests of a run with the option `jobs`. They are about a directory with so many children that its reads and
//! its watches take several of the short turns of such a run.

use ringkeeper_core::jute::Reader;
use ringkeeper_core::proto::client::ConnectRequest;
use ringkeeper_core::proto::op::MultiHeader;
use ringkeeper_core::types::Zxid;

use super::{Client, Op, State};
use crate::world::World;

/// The share of such requests among the random ones.
pub(super) const PERCENT: usize = 20;
const DIRECTORY: &str = "/j";
const CHILDREN: usize = 48;
/// The watches in each `setWatches` of a client that divides them.
const BATCH_LENGTH: usize = 24;

fn child(number: usize) -> String {
    format!("{DIRECTORY}/{number}")
}

fn list(watch: bool) -> Op {
    Op::Children { path: DIRECTORY.to_owned(), watch }
}

/// Reads the list and each child. The server keeps the reply of one round, and streams that of two.
fn read_all(rounds: usize) -> Op {
    let gets = (0..rounds * CHILDREN).map(|number| Op::Get { path: child(number % CHILDREN), watch: false });
    Op::MultiRead([list(false)].into_iter().chain(gets).collect())
}

impl Client {
    pub(super) fn choose_long_read(&mut self) -> Op {
        let watch = self.habits.chance(50) && self.watcher.is_none();
        match self.habits.below(6) {
            0 => list(watch),
            1 => read_all(1 + self.habits.below(2)),
            2 => self.change(1),
            _ => Op::Get { path: child(self.habits.below(CHILDREN)), watch },
        }
    }

    /// Sets the data of so many different children.
    fn change(&mut self, count: usize) -> Op {
        let first = self.habits.below(CHILDREN);
        let set =
            |at| Op::Set { path: child((first + at * CHILDREN / count) % CHILDREN), version: -1, data: Vec::new() };
        Op::Multi((0..count).map(set).collect())
    }

    /// The most watches in one `setWatches`.
    pub(super) fn batch_length(&mut self) -> usize {
        if self.has_long_reads && self.habits.chance(50) { BATCH_LENGTH } else { usize::MAX }
    }

    /// A handshake with which another client takes over its session.
    pub fn handshake(&self) -> Option<ConnectRequest> {
        let (session, password) = self.session.clone()?;
        Some(ConnectRequest { session, password, ..ConnectRequest::new_session(self.wanted_ms) })
    }
}

/// A client that is not connected skips these requests.
impl World {
    pub fn client_creates_directory(&mut self, index: usize) {
        let paths = [DIRECTORY.to_owned()].into_iter().chain((0..CHILDREN).map(child));
        let creates = paths.map(|path| Op::Create { path, flags: 0, data: Vec::new() });
        if self.checker.model.now(DIRECTORY).is_none() {
            self.client_asks_if_connected(index, Op::Multi(creates.collect()));
        }
    }

    /// Changes `count` children in one transaction.
    pub fn client_changes_directory(&mut self, index: usize, count: usize) {
        let op = self.clients[index].change(count);
        self.client_asks_if_connected(index, op);
    }

    pub fn client_lists_directory(&mut self, index: usize) {
        self.client_asks_if_connected(index, list(true));
    }

    pub fn client_watches_children(&mut self, index: usize) {
        for number in 0..CHILDREN {
            self.client_asks_if_connected(index, Op::Get { path: child(number), watch: true });
        }
    }

    pub fn client_reads_directory(&mut self, index: usize) {
        let rounds = 1 + self.clients[index].habits.below(2);
        self.client_asks_if_connected(index, read_all(rounds));
    }

    pub(super) fn client_asks_if_connected(&mut self, index: usize, op: Op) {
        if self.clients[index].state == State::Connected {
            self.client_asks(index, op);
        }
    }

    /// All parts must show the same state.
    pub(super) fn check_multi_read(
        &mut self,
        index: usize,
        parts: &[Op],
        zxid: Zxid,
        r: &mut Reader<'_>,
    ) -> Result<(), String> {
        for part in parts {
            let header = MultiHeader::decode(r).map_err(|error| error.to_string())?;
            let err = if header.op == -1 { r.int().map_err(|error| error.to_string())? } else { 0 };
            self.check_znode(index, part, zxid, err, r)?;
        }
        let end = MultiHeader::decode(r).map_err(|error| error.to_string())?;
        if end.done { Ok(()) } else { Err("a multiRead with too many results".to_owned()) }
    }
}
