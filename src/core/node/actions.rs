//! The actions of a server: everything that it asks its drivers to do, except for writing the log.

use bytes::Bytes;

use super::disk_work::{DiskWork, Step};
use super::elections;
use crate::request::messages::OrderingReply;
use crate::request::recent_changes::Backlog;
use crate::request::results::CommitBatch;
use crate::tree::Tree;
use crate::tree::snapshot_format::SnapshotSource;
use crate::types::{CnxnId, Epoch, Instant, ServerId, Zxid};
use crate::zab::effect::{Effect, LearnerLinkId, Mode, StateSummary, StoredDiff};
use crate::zab::masters::MasterPort;
use crate::zab::peer::Output;
use crate::zab::quorum::QuorumView;
use crate::zab::{election, guard, links};

/// One action. Those for an [`Effect`] also follow its description.
#[derive(Debug)]
pub enum Action {
    /// Make all client shards serve this version of the tree, or stop serving.
    Serve(Option<Box<Serving>>),
    /// Make all client shards keep their connections and delay writes until there is a leader: see [`Effect::Hold`].
    Hold(Instant),
    /// See [`Effect::DropTree`].
    DropTree,
    /// Send committed writes to all client shards, and return the batch afterwards with
    /// [`OrderingState::reuse`](super::ordering::OrderingState::reuse). In a box, because it is large.
    Publish(Box<CommitBatch>),
    Backfill(Box<Backlog>),
    /// Send this reply to the connection's client shard.
    Reply(CnxnId, OrderingReply),
    /// Pass this event to the [elections].
    Elect(elections::Event),
    /// Begin disk work with this step. In a box, because it is large and rare.
    Disk(Box<(DiskWork, Step)>),
    /// Save the configurations, after those of earlier actions.
    Configure(QuorumView),
    /// Queue a message on a link. A link sends its messages in order.
    Send(LearnerLinkId, Outgoing),
    /// Close a link for this reason, after its queued messages are sent.
    Close(LearnerLinkId, String),
    Dial(ServerId, MasterPort),
    /// See [`Effect::Redial`].
    Redial(ServerId, MasterPort, u64),
    Listen(MasterPort),
    Unlisten,
    /// Send the last messages, then leave the elections.
    Leave,
    /// Log that clients are served.
    Announce(Mode, Epoch),
}

impl Action {}

/// What clients are served with from now on.
#[derive(Clone, Debug)]
pub struct Serving {
    pub mode: Mode,
    pub tree: Tree,
    /// The epoch of the ensemble, in which nothing may have been committed yet.
    pub epoch: Epoch,
}

impl Serving {
    /// Without a leader, or without an ensemble.
    pub fn alone(mode: Mode, tree: Tree) -> Serving {
        Serving { mode, tree, epoch: Epoch::default() }
    }
}

/// A message on a link.
#[derive(Debug)]
pub enum Outgoing {
    /// Complete packets.
    Bytes(Bytes),
    /// The stream that follows a SNAP packet.
    Snapshot(Box<SnapshotSource>),
    /// Transactions from the log on disk. Their segments must stay until they are sent.
    Log(StoredDiff),
    /// Transactions in memory, each to be sent as PROPOSAL and COMMIT.
    Committed(Vec<(Zxid, Bytes)>),
}

/// Converts the output of a turn to actions, in the order in which they must happen.
pub fn for_each_action(mut output: Output, mut act: impl FnMut(Action)) {
    let mut effects = std::mem::take(&mut output.effects).into_iter();
    while let Some(effect) = effects.next() {
        let action = match effect {
            Effect::Send(link, bytes) => Action::Send(link, Outgoing::Bytes(bytes)),
            Effect::SendSnapshot(link, source) => Action::Send(link, Outgoing::Snapshot(source)),
            Effect::SendLog(link, diff) => Action::Send(link, Outgoing::Log(diff)),
            Effect::SendCommitted(link, transactions) => Action::Send(link, Outgoing::Committed(transactions)),
            Effect::SendGrant(to, token) => Action::Elect(elections::Event::Port(links::Event::SendGrant(to, token))),
            Effect::RelayGrant(to, token) => Action::Elect(elections::Event::Port(links::Event::RelayGrant(to, token))),
            Effect::Close(link, why) => Action::Close(link, why),
            Effect::SaveEpochs(epochs) => disk(DiskWork::save_epochs(epochs)),
            Effect::Truncate { zxid, digests, is_rolled_back } => {
                disk(DiskWork::truncate(zxid, digests, is_rolled_back))
            }
            Effect::Reload => disk(DiskWork::reload()),
            Effect::Install(source) => disk(DiskWork::install(*source)),
            Effect::InstallAndKeep(source) => disk((DiskWork::Keeping { replacement: *source }, Step::KeepFiles)),
            Effect::Look(StateSummary { epoch, zxid }, avoided) => {
                elect(election::Event::Look { last_zxid: zxid, current_epoch: epoch.0.into(), avoided })
            }
            Effect::Appoint { leader, zxid } => elect(election::Event::Appointed { leader, zxid }),
            Effect::Succeed(transfer, zxid) => {
                elect(election::Event::Succeed { leader: transfer.successor, zxid, supporters: transfer.supporters })
            }
            Effect::Configure(view) => {
                act(elect(election::Event::View(view.clone())));
                Action::Configure(view)
            }
            Effect::RolledOver(epoch) => elect(election::Event::Established { epoch: epoch.0.into() }),
            Effect::CaughtUp(zxid) => Action::Elect(elections::Event::Guard(guard::Event::CaughtUp(zxid))),
            Effect::Resign => Action::Elect(elections::Event::Resign),
            Effect::LeaderReplied => Action::Elect(elections::Event::LeaderReplied),
            Effect::ElectionEstimate(ms) => Action::Elect(elections::Event::ElectionEstimate(ms)),
            Effect::Leave => Action::Leave,
            Effect::Dial(master, at) => Action::Dial(master, at),
            Effect::Redial(master, at, pause_ms) => Action::Redial(master, at, pause_ms),
            Effect::Listen(at) => Action::Listen(at),
            Effect::Unlisten => Action::Unlisten,
            Effect::Publish(batch) => Action::Publish(batch),
            Effect::DropTree => Action::DropTree,
            Effect::Backfill(backlog) => Action::Backfill(backlog),
            Effect::Hold(reads_until) => {
                // Clients get the results of committed writes first.
                emit_results(&mut output, Zxid(i64::MAX), &mut act);
                Action::Hold(reads_until)
            }
            Effect::Serve(mode, tree, epoch) => {
                act(Action::Serve(Some(Box::new(Serving { mode, tree, epoch }))));
                act(elect(election::Event::Established { epoch: epoch.0.into() }));
                Action::Announce(mode, epoch)
            }
            Effect::ServeReadOnly(tree) => Action::Serve(Some(Box::new(Serving::alone(Mode::ReadOnly, tree)))),
            Effect::Unserve => {
                // Clients get the results of committed writes before the server stops serving. If it serves clients
                // again in the same turn, they get the writes after the new state.
                let next = effects.as_slice().iter().find_map(|later| match later {
                    Effect::Serve(_, tree, _) => Some(tree.zxid()),
                    _ => None,
                });
                emit_results(&mut output, next.unwrap_or(Zxid(i64::MAX)), &mut act);
                Action::Serve(None)
            }
        };
        act(action);
    }
    emit_results(&mut output, Zxid(i64::MAX), &mut act);
}

fn disk(work: (DiskWork, Step)) -> Action {
    Action::Disk(Box::new(work))
}

fn elect(event: election::Event) -> Action {
    Action::Elect(elections::Event::Role(event))
}

/// Passes on the replies, and the committed transactions up to `until`.
fn emit_results(output: &mut Output, until: Zxid, act: &mut impl FnMut(Action)) {
    let visible = output.batches.extract_if(.., |batch| batch.tree.zxid() <= until);
    for batch in visible {
        act(Action::Publish(Box::new(batch)));
    }
    for reply in output.replies.drain(..) {
        act(Action::Reply(reply.to(), reply));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::txn::{Txn, TxnHeader};
    use crate::tree::DataTree;
    use crate::types::{SessionId, WallMs};

    /// Each proposal is an action for each follower, and is copied into a queue and out of it.
    #[test]
    fn an_action_is_small() {
        assert!(size_of::<Action>() <= 128, "{} bytes", size_of::<Action>());
    }

    /// An observer that returns to its leader, and gets a transaction with the end of the synchronization, must not
    /// show it before the state to which it belongs.
    #[test]
    fn clients_that_are_served_again_get_later_commits_afterwards() {
        let mut data_tree = DataTree::new();
        let first = data_tree.tree().clone();
        let txn = Txn::Error { err: 0 };
        data_tree.apply(&TxnHeader { session: SessionId(1), cxid: 1, zxid: Zxid(1), time: WallMs(0) }, &txn);
        let batch = CommitBatch { results: Default::default(), tree: data_tree.tree().clone() };
        let effects = vec![Effect::Unserve, Effect::Serve(Mode::Observing, first, Epoch(1))];
        let mut actions = Vec::new();
        for_each_action(Output { effects, batches: vec![batch], ..Output::default() }, |action| {
            actions.push(match action {
                Action::Serve(serving) => {
                    if serving.is_some() {
                        "serve"
                    } else {
                        "stop"
                    }
                }
                Action::Publish(_) => "publish",
                _ => return,
            });
        });
        assert_eq!(actions, ["stop", "serve", "publish"]);
    }
}
