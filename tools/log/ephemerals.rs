//! Warns if a filter misses the deletes of ephemerals, because a closeSession does not list them.
//!
//! The end of a session deletes all its ephemerals, whatever its transaction lists. Apache lists them only since 3.6,
//! and only with `closeSessionTxn.enabled`. ringkeeper lists them in sorted order, up to `jute.maxbuffer` bytes. The
//! transaction does not say whether its list was cut, and the log does not record that limit.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use ringkeeper_core::proto::frame::JUTE_MAXBUFFER_DEFAULT;
use ringkeeper_core::proto::txn::{CreateKind, LoggedTxn, Txn};
use ringkeeper_core::tree::path::is_within;
use ringkeeper_core::types::SessionId;
use ringkeeper_tools::counted::counted;

/// With the default limit, a list that was cut is longer than this.
const LONG_LIST_BYTES: usize = JUTE_MAXBUFFER_DEFAULT / 2;
/// Bytes of the paths in [`Ephemerals::owners`]. Further ephemerals are not tracked.
const TRACKED_BYTES_MAX: usize = 8 << 20;
/// Sessions that get a warning. One more line says that there are others.
const WARNINGS_MAX: usize = 10;

/// See the module.
#[derive(Clone, Debug, Default)]
pub struct Ephemerals {
    /// The wanted ephemerals that the log has created and not deleted. They reveal a list that a lower limit has cut.
    owners: BTreeMap<String, SessionId>,
    by_session: BTreeSet<(SessionId, String)>,
    tracked_bytes: usize,
    has_warned_of_no_list: bool,
    warnings: usize,
}

impl Ephemerals {
    /// Takes the next transaction of the log. `subtrees` are the wanted ones; none stands for all. Only a transaction
    /// that `is_in_range` gets a warning.
    pub fn observe(&mut self, LoggedTxn { header, txn, .. }: &LoggedTxn<'_>, subtrees: &[String], is_in_range: bool) {
        let Txn::CloseSession { paths } = txn else {
            for part in txn.applied_parts() {
                self.track(header.session, part, subtrees);
            }
            return;
        };
        for path in paths.iter().flatten() {
            self.forget(path);
        }
        let lacks_some = self.forget_session(header.session);
        match paths {
            _ if !is_in_range => {}
            None if self.has_warned_of_no_list => {}
            None => {
                self.has_warned_of_no_list = true;
                eprintln!(
                    "This log does not list the ephemerals that end with a session, so their deletes are left out. \
                     `--type closeSession` without --path prints those transactions"
                );
            }
            Some(paths) if lacks_some || may_be_cut_before(paths, subtrees) => {
                self.warnings += 1;
                if self.warnings <= WARNINGS_MAX {
                    eprintln!(
                        "Session {} ended at {}, which deleted all its ephemerals. The transaction lists {}, and that \
                         list may be incomplete, because jute.maxbuffer limits it. The others are not shown",
                        header.session,
                        header.zxid,
                        counted(paths.len(), "path"),
                    );
                } else if self.warnings == WARNINGS_MAX + 1 {
                    eprintln!("The lists of further sessions may be incomplete too");
                }
            }
            Some(_) => {}
        }
    }

    fn track(&mut self, session: SessionId, part: &Txn<'_>, subtrees: &[String]) {
        match part {
            Txn::Create { path, kind: CreateKind::Plain { ephemeral: true }, .. } => {
                // The delete of its predecessor may be in a gap of the log.
                self.forget(path);
                let is_wanted = subtrees.is_empty() || subtrees.iter().any(|top| is_within(path, top));
                if is_wanted && self.tracked_bytes + path.len() <= TRACKED_BYTES_MAX {
                    self.tracked_bytes += path.len();
                    self.owners.insert(path.to_string(), session);
                    self.by_session.insert((session, path.to_string()));
                }
            }
            Txn::Delete { path, .. } => self.forget(path),
            _ => {}
        }
    }

    fn forget(&mut self, path: &str) {
        if let Some((path, session)) = self.owners.remove_entry(path) {
            self.tracked_bytes -= path.len();
            self.by_session.remove(&(session, path));
        }
    }

    /// Returns whether the session had a tracked ephemeral.
    fn forget_session(&mut self, session: SessionId) -> bool {
        let owned = self.by_session.range((session, String::new())..).take_while(|(owner, _)| *owner == session);
        let paths: Vec<String> = owned.map(|(_, path)| path.clone()).collect();
        for path in &paths {
            self.forget(path);
        }
        !paths.is_empty()
    }
}

/// Whether the list may have been cut before it reached the end of the wanted subtrees.
fn may_be_cut_before(paths: &[Cow<'_, str>], subtrees: &[String]) -> bool {
    let bytes: usize = paths.iter().map(|path| 4 + path.len()).sum();
    if bytes <= LONG_LIST_BYTES || !paths.is_sorted() {
        return false;
    }
    let Some(last) = paths.last() else { return false };
    // `0` is the character after `/`.
    subtrees.is_empty() || subtrees.iter().any(|top| **last < *format!("{top}0"))
}
