//! Lists of sessions, ephemerals, connections and watches. A shard returns a bounded part at a time, so that no tick
//! takes long.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use ringkeeper_core::cnxn::{CnxnInfo, Cnxns};
use ringkeeper_core::tree::watch::WatchCursor;
use ringkeeper_core::types::SessionId;

use super::{Control, OrderingView, QueryError};

/// Sessions, connections or watches that a shard lists in one step.
const LISTED_PER_STEP: usize = 2000;
/// Ephemerals that the ordering shard lists at a tick.
const EPHEMERALS_PER_STEP: usize = 25_000;
/// Sessions in the console's list. Further ones are left out.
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
                found.extend(watches.into_iter().map(|(_, session, path)| (session, path.into())));
                cursor = next.unwrap_or_default();
                next.is_none().then(|| std::mem::take(&mut found))
            }
        })?;
        Ok(parts.into_iter().flatten().collect())
    }

    pub(crate) fn connections(&self) -> Result<Vec<CnxnInfo>, QueryError> {
        self.each_connection(|_, info| info)
    }

    pub(crate) fn list_connections(&self) -> Result<Vec<ListedConnection>, QueryError> {
        self.each_connection(|cnxns, info| ListedConnection { watches: cnxns.watched_paths(info.session), info })
    }

    fn each_connection<T: Send + 'static>(&self, listed: fn(&Cnxns, CnxnInfo) -> T) -> Result<Vec<T>, QueryError> {
        let parts = self.query_clients(|_| {
            let (mut from, mut steps) = (0, Vec::new());
            move |cnxns| {
                let (infos, next) = cnxns.infos_from(from, LISTED_PER_STEP);
                steps.push(infos.map(|info| listed(cnxns, info)).collect::<Vec<T>>());
                from = next.unwrap_or_default();
                next.is_none().then(|| std::mem::take(&mut steps))
            }
        })?;
        Ok(parts.into_iter().flatten().flatten().collect())
    }

    /// The ephemerals of all sessions. Those that are created or deleted meanwhile may be missing.
    pub(super) fn list_ephemerals(&self) -> Result<BTreeMap<SessionId, Vec<Arc<str>>>, QueryError> {
        let mut all: BTreeMap<SessionId, Vec<Arc<str>>> = BTreeMap::new();
        loop {
            let last = all.last_key_value().and_then(|(session, paths)| Some((*session, paths.last()?.clone())));
            let (first, after) = last.unwrap_or((SessionId(i64::MIN), "".into()));
            let found = self.query_ordering(move |OrderingView { head, .. }| {
                let ephemerals = head.ephemerals().range(first..).flat_map(|(session, paths)| {
                    let after = Bound::Excluded(if *session == first { &*after } else { "" });
                    paths.range::<str, _>((after, Bound::Unbounded)).map(|path| (*session, Arc::clone(path)))
                });
                ephemerals.take(EPHEMERALS_PER_STEP).collect::<Vec<_>>()
            })?;
            let is_last = found.len() < EPHEMERALS_PER_STEP;
            found.into_iter().for_each(|(session, path)| all.entry(session).or_default().push(path));
            if is_last {
                return Ok(all);
            }
        }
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
