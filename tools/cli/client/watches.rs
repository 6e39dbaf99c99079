//! The client's record of its watches on the server. It selects the events that the client wants, and restores the
//! watches after a reconnect. Source: `ZKWatchManager`. The shell has only one watcher, so a watch is a path in one of
//! five sets.

use std::collections::BTreeSet;

use ringkeeper_core::jute::Write;
use ringkeeper_core::proto::op::{OpCode, WatcherType};
use ringkeeper_core::types::Zxid;

use super::event::EventKind;
use super::path;

/// Most bytes of paths in one `setWatches` (`ClientCnxn.SET_WATCHES_MAX_LENGTH`), which the last path may exceed.
/// Servers limit the size of a frame.
const SET_WATCHES_BYTES_MAX: usize = 128 * 1024;

/// The change of the watches after a successful request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Change {
    /// getData with a watch, on an existing znode.
    Data(String),
    /// exists with a watch. The set depends on whether the znode exists.
    Exists(String),
    /// getChildren with a watch.
    Children(String),
    /// addWatch. The znode need not exist.
    Added { path: String, recursive: bool },
    /// removeWatches.
    Removed { path: String, which: WatcherType, local: bool },
}

/// The watches of a session, by paths of the client.
#[derive(Default)]
pub struct Watches {
    data: BTreeSet<String>,
    exist: BTreeSet<String>,
    child: BTreeSet<String>,
    persistent: BTreeSet<String>,
    recursive: BTreeSet<String>,
}

impl Watches {
    /// Whether the client wants this event. Removes one-shot watches.
    pub fn fire(&mut self, kind: EventKind, path: &str) -> bool {
        let mut is_wanted = false;
        match kind {
            EventKind::NodeCreated | EventKind::NodeDataChanged => {
                is_wanted |= self.data.remove(path);
                is_wanted |= self.exist.remove(path);
            }
            EventKind::NodeChildrenChanged => is_wanted |= self.child.remove(path),
            EventKind::NodeDeleted => {
                is_wanted |= self.data.remove(path);
                is_wanted |= self.exist.remove(path);
                is_wanted |= self.child.remove(path);
            }
            _ => {}
        }
        is_wanted |= self.persistent.contains(path);
        // A recursive watch does not include children events. Another watch of this session may have caused the event.
        is_wanted |= kind != EventKind::NodeChildrenChanged && self.recursive_covers(path);
        is_wanted
    }

    fn recursive_covers(&self, path: &str) -> bool {
        let is_above = |watched: &String| ringkeeper_core::tree::path::is_within(path, watched);
        self.recursive.iter().any(is_above)
    }

    /// Records the change of a request. Returns whether it is new. `err` is the code of its reply.
    pub fn note(&mut self, change: &Change, err: i32) -> bool {
        const NO_NODE: i32 = -101;
        match change {
            Change::Data(path) if err == 0 => self.data.insert(path.clone()),
            Change::Exists(path) if err == 0 => self.data.insert(path.clone()),
            Change::Exists(path) if err == NO_NODE => self.exist.insert(path.clone()),
            Change::Children(path) if err == 0 => self.child.insert(path.clone()),
            Change::Added { path, recursive } if err == 0 || err == NO_NODE => {
                if *recursive {
                    self.recursive.insert(path.clone())
                } else {
                    self.persistent.insert(path.clone())
                }
            }
            _ => false,
        }
    }

    /// Removes watches. Returns the types of the resulting events, or an empty list if there were no watches.
    pub fn remove(&mut self, path: &str, which: WatcherType) -> Vec<EventKind> {
        let any = which == WatcherType::Any;
        let mut removed = Vec::new();
        let mut note = |was_there: bool, kind| {
            if was_there && !removed.contains(&kind) {
                removed.push(kind);
            }
        };
        if any || which == WatcherType::Children {
            note(self.child.remove(path), EventKind::ChildWatchRemoved);
        }
        if any || which == WatcherType::Data {
            note(self.data.remove(path), EventKind::DataWatchRemoved);
            note(self.exist.remove(path), EventKind::DataWatchRemoved);
        }
        if any || which == WatcherType::Persistent {
            note(self.persistent.remove(path), EventKind::PersistentWatchRemoved);
        }
        if any || which == WatcherType::PersistentRecursive {
            note(self.recursive.remove(path), EventKind::PersistentWatchRemoved);
        }
        removed
    }

    pub fn contains(&self, path: &str, which: WatcherType) -> bool {
        match which {
            WatcherType::Children => self.child.contains(path),
            WatcherType::Data => self.data.contains(path) || self.exist.contains(path),
            WatcherType::Persistent => self.persistent.contains(path),
            WatcherType::PersistentRecursive => self.recursive.contains(path),
            WatcherType::Any => [&self.child, &self.data, &self.exist, &self.persistent, &self.recursive]
                .iter()
                .any(|set| set.contains(path)),
        }
    }

    /// Removes one-shot watches, as with `zookeeper.disableAutoWatchReset`.
    pub fn clear_one_shot(&mut self) {
        self.data.clear();
        self.exist.clear();
        self.child.clear();
    }

    /// The requests that restore all watches on a new connection: opcodes and bodies. Uses the older opcode where
    /// possible, because old servers know only that.
    pub fn restore_requests(&self, chroot: Option<&str>, last_zxid: Zxid) -> Vec<(OpCode, Vec<u8>)> {
        let sets = [&self.data, &self.exist, &self.child, &self.persistent, &self.recursive];
        let all = sets.iter().enumerate().flat_map(|(kind, set)| set.iter().map(move |path| (kind, path)));
        let mut batches: Vec<[Vec<String>; 5]> = Vec::new();
        let mut bytes = SET_WATCHES_BYTES_MAX;
        for (kind, path) in all {
            if bytes >= SET_WATCHES_BYTES_MAX {
                batches.push(Default::default());
                bytes = 0;
            }
            let path = path::to_server(chroot, path);
            bytes += path.len();
            batches.last_mut().expect("one was pushed at the first path")[kind].push(path);
        }
        batches.iter().map(|batch| encode(batch, last_zxid)).collect()
    }
}

fn encode(batch: &[Vec<String>; 5], last_zxid: Zxid) -> (OpCode, Vec<u8>) {
    let is_old = batch[3].is_empty() && batch[4].is_empty();
    let mut body = Vec::new();
    body.put_long(last_zxid.0);
    for paths in &batch[..if is_old { 3 } else { 5 }] {
        body.put_vector(paths, |out, path| out.put_string(path));
    }
    (if is_old { OpCode::SetWatches } else { OpCode::SetWatches2 }, body)
}

#[cfg(test)]
mod tests {
    use ringkeeper_core::proto::op::ReadOp;

    use super::*;

    #[test]
    fn a_watch_fires_once_and_a_persistent_one_again() {
        let mut watches = Watches::default();
        assert!(!watches.fire(EventKind::NodeDataChanged, "/a"), "there is no watch");
        watches.note(&Change::Data("/a".into()), 0);
        assert!(watches.fire(EventKind::NodeDataChanged, "/a"));
        assert!(!watches.fire(EventKind::NodeDataChanged, "/a"));
        watches.note(&Change::Added { path: "/a".into(), recursive: false }, -101);
        assert!(watches.fire(EventKind::NodeCreated, "/a"));
        assert!(watches.fire(EventKind::NodeChildrenChanged, "/a"));
        assert!(!watches.fire(EventKind::NodeCreated, "/a/b"));
    }

    #[test]
    fn a_recursive_watch_gets_events_below_but_no_children_events() {
        let mut watches = Watches::default();
        watches.note(&Change::Added { path: "/a".into(), recursive: true }, 0);
        assert!(watches.fire(EventKind::NodeCreated, "/a/b/c"));
        assert!(!watches.fire(EventKind::NodeCreated, "/ab"));
        assert!(!watches.fire(EventKind::NodeChildrenChanged, "/a"));
        watches.note(&Change::Added { path: "/".into(), recursive: true }, 0);
        assert!(watches.fire(EventKind::NodeCreated, "/ab"));
    }

    #[test]
    fn a_refused_request_leaves_no_watch() {
        let mut watches = Watches::default();
        watches.note(&Change::Data("/a".into()), -101);
        watches.note(&Change::Children("/a".into()), -102);
        assert!(!watches.contains("/a", WatcherType::Any));
        watches.note(&Change::Exists("/a".into()), -101);
        assert!(watches.contains("/a", WatcherType::Data));
    }

    #[test]
    fn removing_watches_returns_each_type_once() {
        let mut watches = Watches::default();
        for change in [Change::Data("/a".into()), Change::Exists("/a".into()), Change::Children("/a".into())] {
            watches.note(&change, 0);
        }
        watches.note(&Change::Exists("/a".into()), -101);
        assert!(watches.remove("/a", WatcherType::Persistent).is_empty());
        assert_eq!(watches.remove("/a", WatcherType::Data), [EventKind::DataWatchRemoved]);
        assert_eq!(watches.remove("/a", WatcherType::Any), [EventKind::ChildWatchRemoved]);
        assert!(watches.remove("/a", WatcherType::Any).is_empty());
    }

    #[test]
    fn watches_are_restored_with_the_old_opcode_if_possible() {
        let mut watches = Watches::default();
        assert!(watches.restore_requests(None, Zxid(7)).is_empty());
        watches.note(&Change::Data("/a".into()), 0);
        watches.note(&Change::Exists("/b".into()), -101);
        let requests = watches.restore_requests(Some("/c"), Zxid(7));
        let [(OpCode::SetWatches, body)] = &requests[..] else { panic!("{requests:?}") };
        let ReadOp::SetWatches(set) = ReadOp::decode(OpCode::SetWatches, body).unwrap() else { panic!() };
        let list = |path: &'static str| Some(vec![Some(path.into())]);
        assert_eq!((set.relative_zxid, set.data, set.exist), (Zxid(7), list("/c/a"), list("/c/b")));

        watches.note(&Change::Added { path: "/".into(), recursive: true }, 0);
        let requests = watches.restore_requests(Some("/c"), Zxid(7));
        let [(OpCode::SetWatches2, body)] = &requests[..] else { panic!("{requests:?}") };
        let ReadOp::SetWatches(set) = ReadOp::decode(OpCode::SetWatches2, body).unwrap() else { panic!() };
        assert_eq!(set.recursive, list("/c"));
    }

    #[test]
    fn many_watches_are_set_again_in_batches() {
        let mut watches = Watches::default();
        for n in 0..3 {
            watches.note(&Change::Data(format!("/{n}{}", "x".repeat(SET_WATCHES_BYTES_MAX - 10))), 0);
        }
        assert_eq!(watches.restore_requests(None, Zxid(1)).len(), 2);
    }
}
