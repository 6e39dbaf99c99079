//! Lists of sessions, ephemerals and connections. A shard returns a bounded part at a time, so that no tick
//! takes long.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use ringkeeper_core::cnxn::{CnxnInfo, Cnxns};
use ringkeeper_core::types::{Instant, SessionId};

use super::{Control, OrderingView, QueryError};
use crate::access::Access;

/// Sessions, connections or watches that a shard lists in one step.
pub(super) const LISTED_PER_STEP: usize = 2000;
/// Ephemerals or sessions that the ordering shard lists at a tick, for `dump`.
const DUMPED_PER_STEP: usize = 25_000;
/// Sessions in the console's list. Further ones are left out.
pub const LISTED_MAX: usize = 200_000;
/// Ephemerals and watches of one session, and watchers of one znode, in a reply.
pub const DETAILS_MAX: usize = 500;

/// For each session, how many of its paths a list leaves out because of ACLs.
pub(crate) type HiddenCounts = BTreeMap<SessionId, u64>;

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

/// The sessions of the ensemble, for `dump`.
#[derive(Default)]
pub(crate) struct Sessions {
    /// By the time at which they expire.
    pub(crate) expiry: BTreeMap<Instant, Vec<SessionId>>,
    /// On a learner, which does not know when sessions expire: the sessions of the ensemble and their timeouts in ms.
    pub(crate) timeouts: Option<Vec<(SessionId, i32)>>,
    /// Those with ephemerals, in order.
    pub(crate) owners: Vec<SessionId>,
}

impl Sessions {
    /// The sessions from `first` on, and the id to continue with.
    fn part(OrderingView { head, pipeline, .. }: &OrderingView<'_>, first: SessionId) -> (Sessions, Option<SessionId>) {
        let next = head.sessions().range(first..).nth(DUMPED_PER_STEP).map(|(id, _)| *id);
        let ids = (Bound::Included(first), next.map_or(Bound::Unbounded, Bound::Excluded));
        // A learner has no pipeline. Its leader ends the sessions.
        let buckets = pipeline.iter().flat_map(|pipeline| pipeline.sessions().buckets());
        let part = Sessions {
            expiry: buckets.map(|(at, bucket)| (at, bucket.range(ids).copied().collect())).collect(),
            timeouts: pipeline.is_none().then(|| head.sessions().range(ids).map(|(id, ms)| (*id, *ms)).collect()),
            owners: head.ephemerals().range(ids).map(|(id, _)| *id).collect(),
        };
        (part, next)
    }
}

impl Control {
    pub(crate) fn connections(&self) -> Result<Vec<CnxnInfo>, QueryError> {
        self.each_connection(|_, info| info)
    }

    pub(crate) fn list_connections(&self) -> Result<Vec<ListedConnection>, QueryError> {
        self.each_connection(|cnxns, info| ListedConnection { watches: cnxns.watched_paths(info.session), info })
    }

    fn each_connection<T: Send + 'static>(&self, listed: fn(&Cnxns, CnxnInfo) -> T) -> Result<Vec<T>, QueryError> {
        let parts = self.query_clients(|_| {
            let mut from = 0;
            let mut steps = Vec::new();
            move |cnxns| {
                let (infos, next) = cnxns.infos_from(from, LISTED_PER_STEP);
                steps.push(infos.map(|info| listed(cnxns, info)).collect::<Vec<T>>());
                from = next.unwrap_or_default();
                next.is_none().then(|| std::mem::take(&mut steps))
            }
        })?;
        Ok(parts.into_iter().flatten().flatten().collect())
    }

    /// Sessions that begin or end meanwhile may be missing.
    pub(crate) fn sessions(&self) -> Result<Sessions, QueryError> {
        let mut all = Sessions::default();
        let mut next = Some(SessionId(i64::MIN));
        while let Some(first) = next {
            let (part, following) = self.query_ordering(move |view| Sessions::part(view, first))?;
            next = following;
            for (at, ids) in part.expiry.into_iter().filter(|(_, ids)| !ids.is_empty()) {
                all.expiry.entry(at).or_default().extend(ids);
            }
            if let Some(timeouts) = part.timeouts {
                all.timeouts.get_or_insert_default().extend(timeouts);
            }
            all.owners.extend(part.owners);
        }
        Ok(all)
    }

    /// Calls `visit` for each ephemeral that the caller may list, by session and path. Those that are created or
    /// deleted meanwhile may be missing.
    pub(crate) fn each_ephemeral<E: From<QueryError>>(
        &self,
        access: &Access,
        mut visit: impl FnMut(SessionId, &str) -> Result<(), E>,
    ) -> Result<HiddenCounts, E> {
        let mut hidden = HiddenCounts::new();
        let mut next: Option<(SessionId, Arc<str>)> = Some((SessionId(i64::MIN), "".into()));
        while let Some((first, after)) = next {
            let (mut found, tree) = self.query_ordering(move |OrderingView { head, .. }| {
                let ephemerals = head.ephemerals().range(first..).flat_map(|(session, paths)| {
                    let after = Bound::Excluded(if *session == first { &*after } else { "" });
                    paths.range::<str, _>((after, Bound::Unbounded)).map(|path| (*session, Arc::clone(path)))
                });
                (ephemerals.take(DUMPED_PER_STEP).collect::<Vec<_>>(), head.tree().clone())
            })?;
            next = found.get(DUMPED_PER_STEP - 1).cloned();
            for (session, _) in found.extract_if(.., |(_, path)| !access.may_list(&tree, path)) {
                *hidden.entry(session).or_default() += 1;
            }
            // A slow caller must not keep this version in memory.
            drop(tree);
            for (session, path) in &found {
                visit(*session, path)?;
            }
        }
        Ok(hidden)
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
            if of_children {
                *children = true;
            } else {
                *data = true;
            }
        }
        Ok(SessionDetails { ephemerals, watches })
    }
}
