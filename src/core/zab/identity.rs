//! What a member records about its data directory, for the [data guard](super::guard).

use std::collections::BTreeMap;
use std::sync::Arc;

use super::quorum::QuorumVerifier;
use crate::proto::lineage::Lineage;
use crate::proto::standing::{EnsembleId, Position, Trust};
use crate::types::ServerId;

/// Whose a data directory is.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Identity {
    pub ensemble: EnsembleId,
    pub lineage: Lineage,
    /// The member that has last synchronized it.
    pub owner: Option<ServerId>,
    /// The configuration of that member.
    pub members: Option<Arc<QuorumVerifier>>,
    pub trust: Trust,
}

/// What is known to be committed and durable on each member. These are lower bounds, so they may be stale.
#[derive(Clone, PartialEq, Eq, Hash, Default, Debug)]
pub struct Positions {
    /// Its epoch is 0 if the file was unreadable, until this server serves again.
    pub own: Position,
    /// The members that this server has seen serving. One that may have served unseen has the default position.
    pub others: BTreeMap<ServerId, Position>,
}

pub(super) fn have_other_quorums(one: &QuorumVerifier, other: &QuorumVerifier) -> bool {
    one.voters().map(|id| (id, one.weight(id))).ne(other.voters().map(|id| (id, other.weight(id))))
}

impl Identity {
    /// A directory that belongs to no ensemble.
    pub fn unknown(trust: Trust) -> Identity {
        Identity { trust, ..Identity::default() }
    }

    pub fn has_id(&self) -> bool {
        !self.ensemble.numbers.is_empty()
    }

    /// The configuration in which `me` last served, if the quorums of `now` differ without a reconfiguration.
    pub fn former_members(&self, me: ServerId, now: &QuorumVerifier) -> Option<&QuorumVerifier> {
        if self.owner != Some(me) {
            return None;
        }
        let former = self.members.as_deref()?;
        (now.version() <= former.version() && have_other_quorums(now, former)).then_some(former)
    }

    /// Whether none of the addresses is left at which the members last served.
    pub fn has_moved(&self, now: &QuorumVerifier) -> bool {
        let addresses = |it: &QuorumVerifier| {
            let all = it.members().flat_map(|member| member.addresses.clone());
            all.filter(|address| !address.host.is_wildcard()).collect::<Vec<_>>()
        };
        let former = self.members.as_deref().map(addresses).unwrap_or_default();
        let now = addresses(now);
        !former.is_empty() && !now.is_empty() && !former.iter().any(|address| now.contains(address))
    }
}
