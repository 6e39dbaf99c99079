//! A client with a persistent recursive watch on the root, and the property `CompleteEvents`: it gets the event of each
//! change, in order, and before any reply that shows the change.
//!
//! After a reconnect, it may get events again. It may miss only changes that precede the server's history: its start,
//! or the last snapshot that has replaced its files.

use ringkeeper_core::jute::{Reader, Write as _};
use ringkeeper_core::proto::client::ReplyHeader;
use ringkeeper_core::proto::op::OpCode;
use ringkeeper_core::types::Zxid;

use super::{XID_ADD_WATCH, XID_SET_WATCHES};
use crate::world::{World, note};

const PERSISTENT_RECURSIVE: i32 = 1;

/// Positions are indexes of [`Model::events`](crate::model::Model::events).
#[derive(Default)]
pub(super) struct Watcher {
    /// The first event that the session has not received. `None` until its watch is set.
    next: Option<usize>,
    /// The next event on this connection. `None` before its first one.
    position: Option<usize>,
    /// Whether the request that sets the watch on this connection has its reply.
    is_set: bool,
    /// The zxid of the last reply since then. As in ZooKeeper's clients, events do not count.
    seen: Zxid,
    /// The start of the server's history when this connection began.
    history_after: Zxid,
}

impl World {
    /// Sets the watch on a new connection.
    pub(super) fn watcher_connected(&mut self, index: usize) {
        let client = &mut self.clients[index];
        let Some(watcher) = &mut client.watcher else { return };
        (watcher.position, watcher.is_set) = (None, false);
        watcher.history_after = self.servers[client.server].history_after;
        let seen = watcher.seen;
        if watcher.next.is_none() {
            return self.client_sends(index, XID_ADD_WATCH, OpCode::AddWatch, |out| {
                out.put_string("/");
                out.put_int(PERSISTENT_RECURSIVE);
            });
        }
        self.client_sends(index, XID_SET_WATCHES, OpCode::SetWatches2, |out| {
            out.put_long(seen.0);
            for paths in [&[][..], &[], &[], &[], &["/"]] {
                out.put_vector(paths, |out, path| out.put_string(path));
            }
        });
    }

    pub(super) fn watcher_gets_event(&mut self, index: usize, zxid: Zxid, r: &mut Reader<'_>) -> Result<(), String> {
        let kind = r.int().map_err(|error| error.to_string())?;
        let _state = r.int().map_err(|error| error.to_string())?;
        let path = r.required_string().map_err(|error| error.to_string())?;
        note!(self, "client {} sees event {kind} of {path} at {zxid}", index + 1);
        if path.starts_with("/zookeeper") {
            return Ok(());
        }
        let events = &self.checker.model.events;
        let mut of_transaction = events.partition_point(|it| it.0 < zxid)..events.partition_point(|it| it.0 <= zxid);
        match of_transaction.find(|at| events[*at].1 as i32 == kind && *events[*at].2 == *path) {
            Some(at) => self.watcher_advances(index, at, at + 1),
            None => {
                let what = format!("client {} gets event {kind} of {path}, which {zxid} does not cause", index + 1);
                self.checker.violated("CompleteEvents", what);
            }
        }
        Ok(())
    }

    pub(super) fn watcher_is_restored(&mut self, index: usize) {
        if let Some(watcher) = &mut self.clients[index].watcher {
            watcher.is_set = true;
        }
    }

    pub(super) fn watcher_gets_reply(&mut self, index: usize, ReplyHeader { xid, zxid, .. }: ReplyHeader) {
        let Some(watcher) = &mut self.clients[index].watcher else { return };
        watcher.is_set |= xid == XID_ADD_WATCH;
        if !watcher.is_set || zxid <= Zxid::ZERO {
            return;
        }
        watcher.seen = zxid;
        let shown = self.checker.model.events.partition_point(|it| it.0 <= zxid);
        watcher.next.get_or_insert(shown);
        if watcher.position.is_none_or(|position| position < shown) {
            self.watcher_advances(index, shown, shown);
        }
    }

    /// The server has sent all that it ever sends before the position `from`, and continues at `to`.
    fn watcher_advances(&mut self, index: usize, from: usize, to: usize) {
        let (client, events) = (&mut self.clients[index], &self.checker.model.events);
        let watcher = client.watcher.as_mut().expect("only watchers get here");
        let next = watcher.next.unwrap_or(from);
        let is_known = |at: &usize| events[*at].0 > watcher.history_after;
        let due = watcher.position.or_else(|| (next..from).find(is_known)).filter(|due| *due != from);
        self.counts.replayed += u64::from(!watcher.is_set && to > next);
        (watcher.next, watcher.position) = (Some(next.max(to)), Some(to));
        if let Some(due) = due {
            let what = format!("client {} is at {:?} instead of {:?}", index + 1, events.get(from), events.get(due));
            self.checker.violated("CompleteEvents", what);
        }
    }
}
