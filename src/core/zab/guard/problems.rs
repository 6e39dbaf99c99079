//! What the guard tells the operator, in the log and in `status`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::rules::Voting;
use super::{Guard, TICK_MS};
use crate::proto::standing::Trust;
use crate::types::{Instant, ServerId};
use crate::zab::quorum::QuorumView;

/// Two leaders for a shorter time are an ordinary failover.
const SECOND_LEADER_MS_MIN: u64 = 3 * TICK_MS;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Problem {
    /// There is no leader, and `server` does not vote. If its data is trusted, its list of voters was edited.
    Waits { server: ServerId, trust: Trust, absent: BTreeSet<ServerId> },
    /// These two servers have the data of different ensembles.
    Foreign(ServerId, ServerId),
    /// See [`Trust::Diverged`].
    Diverged(ServerId),
    /// Two processes have this id.
    DuplicateId(ServerId),
    /// These two servers lead.
    SecondLeader(ServerId, ServerId),
}

impl Problem {
    /// A duplicate id is reported for this long after its last sign. Its servers reconnect more often.
    pub const DUPLICATE_ID_MS: u64 = 30_000;

    pub fn remedy(&self) -> &'static str {
        match self {
            Problem::Waits { .. } => {
                "Start all members. If one is lost for good, see \"The ensemble waits for a member\" in \
                 docs/troubleshooting.md."
            }
            Problem::Foreign(..) | Problem::Diverged(_) => {
                "No data was changed. Run `ringkeeper recover` on each server, and see \"A server stays out\" in \
                 docs/troubleshooting.md."
            }
            Problem::DuplicateId(_) => "Stop the one that is not at the address of that server.N line.",
            Problem::SecondLeader(..) => {
                "Their server.N lines may differ. Stop one of them now, and run `ringkeeper recover` on both."
            }
        }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Problem::Waits { server, trust, absent } => {
                let why = match trust {
                    Trust::Intact | Trust::Confirmed => "the voters in its configuration have changed",
                    Trust::New => "its data directory is new or was wiped",
                    Trust::Incomplete => "some of its data is missing",
                    Trust::Misplaced => "its data directory is another server's, or all addresses have changed",
                    Trust::Outdated => "its data is not what the others have seen there",
                    Trust::Diverged => "its data differs from the last leader's",
                };
                write!(f, "Server {server} does not vote, because {why}. ")?;
                match &absent.iter().map(ServerId::to_string).collect::<Vec<_>>()[..] {
                    [] => f.write_str("It is unclear whose data is the ensemble's."),
                    [one] => write!(f, "It waits for server {one}, which may have newer writes."),
                    several => write!(f, "It waits for servers {}, which may have newer writes.", several.join(", ")),
                }
            }
            Problem::Foreign(one, other) => {
                write!(f, "Servers {} and {} have the data of different ensembles.", one.min(other), one.max(other))
            }
            Problem::Diverged(server) => {
                write!(
                    f,
                    "Server {server} stays out: it has committed writes that the leader lacks, and may have the only copy."
                )
            }
            Problem::DuplicateId(server) => write!(f, "Two servers have the same myid, {server}."),
            Problem::SecondLeader(other, own) => write!(f, "There are two leaders: servers {own} and {other}."),
        }
    }
}

/// For each member: its last two processes, and when the earlier one last came back.
#[derive(Clone, Default, Debug)]
pub(super) struct Processes(BTreeMap<ServerId, ([u64; 2], Option<Instant>)>);

impl Processes {
    pub(super) fn note(&mut self, now: Instant, server: ServerId, process: u64) {
        let ([last, earlier], returned) = self.0.entry(server).or_default();
        if process == *earlier {
            *returned = Some(now);
        }
        if process != *last {
            (*last, *earlier) = (process, *last);
        }
    }

    fn duplicates(&self, now: Instant) -> impl Iterator<Item = ServerId> {
        let is_recent = move |at: Instant| now.since_ms(at) < Problem::DUPLICATE_ID_MS;
        self.0.iter().filter(move |(_, (_, returned))| returned.is_some_and(is_recent)).map(|(id, _)| *id)
    }
}

impl Guard {
    pub(super) fn problems(&self, now: Instant, view: &QuorumView, is_looking: bool) -> Vec<Problem> {
        let mut problems: Vec<Problem> = self.processes.duplicates(now).map(Problem::DuplicateId).collect();
        problems.extend(self.second_leader(now));
        if self.leader.is_some_and(|leader| leader != self.me) {
            // The leader reports the rest.
            return problems;
        }
        let members = || self.standings().filter(|(id, _)| view.current().member(*id).is_some() || view.is_voter(*id));
        problems.extend(members().filter(|(id, _)| self.is_foreign(*id)).map(|(id, _)| Problem::Foreign(id, self.me)));
        let others = members().filter(|(id, it)| !self.is_foreign(*id) && !it.trust.is_trusted());
        let own = (self.me, self.identity.trust);
        let mut doubted: Vec<(ServerId, Trust)> = others.map(|(id, it)| (id, it.trust)).collect();
        let diverged = doubted.iter().chain([&own]).filter(|(_, trust)| *trust == Trust::Diverged);
        problems.extend(diverged.map(|(id, _)| Problem::Diverged(*id)));
        if is_looking && self.look.as_ref().is_some_and(|(.., since)| now.since_ms(*since) >= TICK_MS) {
            doubted
                .retain(|(id, _)| self.heard[id].vote.as_ref().is_some_and(|it| it.vote.zxid == super::IN_DOUBT_ZXID));
            doubted.extend((self.voting == Voting::Abstains).then_some(own));
            doubted.retain(|(id, _)| view.is_voter(*id));
            let (mut absent, present) = (view.voters(), self.present(view));
            absent.extend(self.former_members(view).into_iter().flat_map(|it| self.absent_of(it, view, &present)));
            absent.retain(|id| !present.contains_key(id));
            let waits = |(server, trust)| Problem::Waits { server, trust, absent: absent.clone() };
            problems.extend(doubted.into_iter().map(waits));
        }
        problems
    }

    fn second_leader(&self, now: Instant) -> Option<Problem> {
        self.heard.values().find_map(|heard| {
            let (own, (other, _)) = (self.leader?, heard.standing.as_ref()?.leader?);
            let lasts = heard.at.since_ms(heard.rival_since?) >= SECOND_LEADER_MS_MIN;
            let is_current = now.since_ms(heard.at) < SECOND_LEADER_MS_MIN;
            (lasts && is_current && own != other).then_some(Problem::SecondLeader(other, own))
        })
    }
}
