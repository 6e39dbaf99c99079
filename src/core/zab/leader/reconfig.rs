//! Dynamic reconfiguration on the leader.
//!
//! A transaction that changes it, and every proposal after that, needs a quorum of the old and of the new
//! configuration. Earlier proposals need only the old one. Once both quorums have the transaction, the leader makes the
//! new configuration durable, and then commits the transaction with COMMITANDACTIVATE. That packet names the next
//! leader: this server, if it is a participant at the same address; otherwise the new participant with the most
//! transactions. In the second case this leader commits nothing more, waits until its followers have left, and steps
//! down.

use std::collections::BTreeSet;

use super::{Commits, Leader, LeaderOutput, LearnerHandler, Phase, Resigned};
use crate::jute::Write as _;
use crate::proto::ErrorCode;
use crate::proto::op::ReconfigRequest;
use crate::proto::quorum::{self, PacketKind};
use crate::types::{Instant, ServerId, Zxid};
use crate::zab::effect::LearnerLinkId;
use crate::zab::history::History;
use crate::zab::quorum::{PeerAddress, QuorumVerifier};
use crate::zab::reconfig;

/// Progress of the reconfiguration that this leader has proposed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ReconfigProgress {
    /// The quorums do not have it yet, or there is no reconfiguration.
    Proposed,
    /// Both quorums have it, and the leader makes it durable.
    Saving,
    /// It is durable and may be committed.
    Saved,
}

impl Leader {
    /// The configuration that results from a client's request. `zxid` is that of its transaction.
    ///
    /// `connected` are the servers that can take part in it.
    ///
    /// Errors: see [`reconfig::next`].
    pub fn next_config(
        &self,
        request: &ReconfigRequest,
        zxid: Zxid,
        connected: &BTreeSet<ServerId>,
    ) -> Result<QuorumVerifier, ErrorCode> {
        reconfig::next(&self.view, request, zxid, self.settings.new_configs, connected)
    }

    /// Announces that the next proposal brings this configuration.
    pub fn reconfigure(&mut self, config: QuorumVerifier) {
        self.view.see(config);
        self.change = ReconfigProgress::Proposed;
    }

    /// See [`Event::Renamed`](crate::zab::peer::Event::Renamed).
    pub fn renamed(&mut self, version: i64) {
        self.renamed_in = Some(version);
    }

    /// The configurations of the last [`LeaderOutput::view`] are durable.
    pub fn config_saved(&mut self, now: Instant, out: &mut LeaderOutput) {
        if self.change == ReconfigProgress::Saving {
            self.change = ReconfigProgress::Saved;
        }
        if self.phase == Phase::SavingConfig {
            let leads = self.leads_next();
            self.activate();
            if !leads {
                self.resigned = Some(Resigned { successor: None, until: None });
            }
            self.establish(now, out);
        }
    }

    /// Commits the oldest outstanding transaction, which changes the configuration, and puts the new one in force.
    pub(super) fn commit_change(&mut self, zxid: Zxid, history: &mut History, out: &mut LeaderOutput) {
        self.release_replies(zxid, out);
        let (oldest, payload) = self.outstanding.pop_front().expect("it was proposed");
        assert_eq!(oldest, zxid, "all earlier transactions are committed");
        let leader = self.next_leader(zxid);
        self.activate();
        self.change = ReconfigProgress::Proposed;
        let mut data = Vec::with_capacity(8 + payload.len());
        data.put_long(leader.0);
        let mut commits = Commits::default();
        quorum::put(&mut commits.each, PacketKind::CommitAndActivate, zxid, Some(&data), &[]);
        commits.whole.clone_from(&commits.each);
        data.extend_from_slice(&payload);
        quorum::put(&mut commits.informs, PacketKind::InformAndActivate, zxid, Some(&data), &[]);
        history.push(zxid, payload);
        self.committed = zxid;
        self.send_commits(commits, zxid, out);
        if leader != self.settings.id {
            self.resigned = Some(Resigned { successor: Some(leader), until: None });
            // Learners that had the transaction when they connected get no COMMITANDACTIVATE, nor do those that wait
            // for the history. They would wait in vain, while the next leader may need them.
            let uninformed = self.learners.iter().filter(|(_, learner)| !learner.gets_commit_of(zxid));
            let uninformed: Vec<LearnerLinkId> = uninformed.map(|(link, _)| *link).collect();
            for link in uninformed {
                self.refuse(link, "another server takes over".to_owned(), out);
            }
        }
    }

    pub(super) fn activate(&mut self) {
        if let Some(pending) = self.view.pending() {
            let config = (**pending).clone();
            self.view.activate(config);
        }
    }

    /// Whether this server still leads under the pending configuration: it must be a participant at the same address.
    fn leads_next(&self) -> bool {
        let addresses = |config: &QuorumVerifier| {
            let me = config.member(self.settings.id).filter(|me| me.votes())?;
            Some(me.addresses.iter().map(PeerAddress::quorum).collect::<BTreeSet<_>>())
        };
        let next = addresses(self.view.last_seen());
        let is_renamed = self.renamed_in == Some(self.view.last_seen().version());
        next.is_some() && (is_renamed || next == addresses(self.view.current()))
    }

    /// The leader under the pending configuration, which the transaction `zxid` brought.
    fn next_leader(&self, zxid: Zxid) -> ServerId {
        if self.leads_next() {
            return self.settings.id;
        }
        let config = self.view.last_seen();
        let may_lead = |sid: &ServerId| *sid != self.settings.id && config.is_voter(*sid) && config.weight(*sid) > 0;
        let candidates = self.holders(zxid).filter(may_lead);
        // The candidate with the most transactions, preferably one that gets COMMITANDACTIVATE.
        let is_notified = |sid| self.learners.values().any(|it| it.sid == sid && it.gets_commit_of(zxid));
        let best = candidates.max_by_key(|sid| (is_notified(*sid), self.acked[sid], std::cmp::Reverse(*sid)));
        // Without another candidate, this server continues under its new address.
        best.unwrap_or(self.settings.id)
    }
}

impl LearnerHandler {
    fn gets_commit_of(&self, zxid: Zxid) -> bool {
        self.is_forwarded_to() && self.synced_to < zxid
    }
}
