//! Lists of sessions, connections and watches. A shard returns a bounded part at a time, so that no tick takes long.

use std::collections::BTreeMap;
use std::sync::Arc;

use ringkeeper_core::cnxn::{CnxnInfo, Cnxns};
use ringkeeper_core::tree::watch::WatchCursor;
use ringkeeper_core::types::SessionId;

use super::{Control, OrderingView, QueryError};

/// Sessions, connections or watches that a shard lists in one step.
const LISTED_PER_STEP: usize = 2000;
/// Sessions, and connections of one shard, in a list. Further ones are left out.
pub const LISTED_MAX: usize = 200_000;
/// Ephemerals and watches of one session, and watchers of one znode, in a reply.
pub const DETAILS_MAX: usize = 500;

pub struct ListedConnection {
    pub info: CnxnInfo,
    pub watches: usize,
}

/// Ephemerals and watches of one session, at most [`DETAILS_MAX`] of each.
pub struct SessionDetails {
    pub ephemerals: Vec<Arc<str>>,
    /// Paths, each with whether it is watched for data and for children.
    pub watches: BTreeMap<Box<str>, (bool, bool)>,
}

impl Control {
    /// All watches for data.
    pub(crate) fn watches(&self) -> Result<Vec<(SessionId, Box<str>)>, QueryError> {
        let parts = self.query_clients(|_| {
            let (mut cursor, mut found) = (WatchCursor::default(), Vec::new());
            move |cnxns| {
                let (watches, next) = cnxns.data_watches(cursor, LISTED_PER_STEP);
                found.extend(watches.into_iter().map(|(session, path)| (session, path.into())));
                cursor = next.unwrap_or_default();
                next.is_none().then(|| std::mem::take(&mut found))
            }
        })?;
        Ok(parts.into_iter().flatten().collect())
    }

    pub(crate) fn list_connections(&self) -> Result<Vec<ListedConnection>, QueryError> {
        let mut all = Vec::new();
        for shard in 0..self.client_queries.len() {
            for from in (0..LISTED_MAX).step_by(LISTED_PER_STEP) {
                let query = move |cnxns: &mut Cnxns| {
                    let listed = |info: CnxnInfo| ListedConnection { watches: cnxns.watched_paths(info.session), info };
                    Some(cnxns.infos().skip(from).take(LISTED_PER_STEP).map(listed).collect::<Vec<_>>())
                };
                let before = all.len();
                all.extend(self.send(shard, query).wait()?);
                if all.len() - before < LISTED_PER_STEP {
                    break;
                }
            }
        }
        Ok(all)
    }

    /// The sessions of the ensemble, each with its timeout in ms and the number of its ephemerals.
    pub(crate) fn list_sessions(&self) -> Result<Vec<(SessionId, i32, usize)>, QueryError> {
        let mut all: Vec<(SessionId, i32, usize)> = Vec::new();
        for count in (LISTED_PER_STEP..=LISTED_MAX).step_by(LISTED_PER_STEP) {
            let from = SessionId(all.last().map_or(i64::MIN, |(id, ..)| id.0.saturating_add(1)));
            all.extend(self.query_ordering(move |OrderingView { head, .. }| {
                let ephemerals = |id| head.ephemerals().get(id).map_or(0, |paths| paths.len());
                let sessions = head.sessions().range(from..).take(LISTED_PER_STEP);
                sessions.map(|(id, timeout_ms)| (*id, *timeout_ms, ephemerals(id))).collect::<Vec<_>>()
            })?);
            if all.len() < count {
                break;
            }
        }
        Ok(all)
    }

    /// The watches are known only if the client is connected to this server.
    pub(crate) fn session_details(&self, id: SessionId) -> Result<SessionDetails, QueryError> {
        let ephemerals =
            self.query_ordering(move |it| it.head.ephemerals_of(id).take(DETAILS_MAX).cloned().collect())?;
        let watched = move |cnxns: &mut Cnxns| {
            let paths = cnxns.paths_watched_by(id, DETAILS_MAX);
            Some(paths.map(|(path, of_children)| (path.into(), of_children)).collect::<Vec<_>>())
        };
        let mut watches = BTreeMap::new();
        for (path, of_children) in self.query_clients(|_| watched)?.into_iter().flatten() {
            let (data, children) = watches.entry(path).or_default();
            *(if of_children { children } else { data }) = true;
        }
        Ok(SessionDetails { ephemerals, watches })
    }
}
