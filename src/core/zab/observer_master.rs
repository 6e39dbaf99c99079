//! A follower that serves observers (`observerMasterPort`), to relieve the leader.
//!
//! An observer gets the epoch that this follower follows, its committed history, and then each transaction when it is
//! committed here (INFORM). Requests of observers go to the leader like those of this server's own clients. The only
//! reply is the resulting transaction, except for SYNC and REVALIDATE, whose replies come back through [`Replica`].
//!
//! An observer may be one hop behind its master. It never has uncommitted transactions.
//!
//! Source: `ObserverMaster.java`, `LearnerHandler.java`.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::effect::{self, Effect, LearnerLinkId, Reason, Settings};
use super::history::{History, SyncPlan};
use super::quorum::QuorumVerifier;
use crate::jute::Write as _;
use crate::planted::{self, Bug};
use crate::proto::quorum::{self, ForwardedRequest, LearnerInfo, Packet, PacketKind, PeerKind, Revalidation};
use crate::request::messages::{OrderingReply, OrderingRequest};
use crate::request::replica::Replica;
use crate::tree::snapshot_format::SnapshotSource;
use crate::types::{CnxnId, Epoch, Instant, ServerId, Zxid};

/// State of the follower that an observer master needs.
pub struct Source<'a> {
    pub config: &'a QuorumVerifier,
    /// The newest committed transactions. The last one is also the last in `replica`.
    pub history: &'a History,
    /// The committed state, and the way to the leader.
    pub replica: &'a mut Replica,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ObserverStage {
    /// The observer has sent nothing yet.
    Connected,
    /// LEADERINFO was sent.
    Asked,
    /// The missing transactions and NEWLEADER were sent.
    Syncing,
    /// UPTODATE was sent.
    Serving,
}

#[derive(Debug)]
struct Observer {
    sid: ServerId,
    stage: ObserverStage,
    /// The link ends if no packet arrives before this time.
    deadline: Instant,
    kind: PeerKind,
}

pub struct ObserverMaster {
    settings: Settings,
    epoch: Epoch,
    observers: BTreeMap<LearnerLinkId, Observer>,
    /// The last transaction that the synchronised observers have got.
    informed: Zxid,
    /// Later reconfigurations, with the leader that each names.
    activations: BTreeMap<Zxid, ServerId>,
    next_ping: Instant,
}

impl ObserverMaster {
    /// For a follower that has just begun to serve in this epoch, with a history that ends at `committed`.
    pub fn new(settings: Settings, epoch: Epoch, committed: Zxid) -> ObserverMaster {
        ObserverMaster {
            settings,
            epoch,
            observers: BTreeMap::new(),
            informed: committed,
            activations: BTreeMap::new(),
            next_ping: Instant::default(),
        }
    }

    /// Observers that serve, with their links.
    pub fn serving(&self) -> Vec<(ServerId, LearnerLinkId)> {
        let serving = self.observers.iter().filter(|(_, observer)| observer.stage == ObserverStage::Serving);
        serving.map(|(link, observer)| (observer.sid, *link)).collect()
    }

    /// The observer of this link, if it serves.
    pub fn serves(&self, link: LearnerLinkId) -> Option<ServerId> {
        self.observers
            .get(&link)
            .filter(|observer| observer.stage == ObserverStage::Serving)
            .map(|observer| observer.sid)
    }

    /// All links, for closing them when the role ends.
    pub fn links(&self) -> impl Iterator<Item = LearnerLinkId> {
        self.observers.keys().copied()
    }

    pub fn connected(&mut self, now: Instant, link: LearnerLinkId) {
        let deadline = now.after_ms(self.settings.init_ms());
        let sid = ServerId::NOBODY;
        let stage = ObserverStage::Connected;
        let kind = PeerKind::Apache;
        self.observers.insert(link, Observer { sid, stage, deadline, kind });
    }

    pub fn lost(&mut self, link: LearnerLinkId) {
        self.observers.remove(&link);
    }

    /// An observer has received another part of its synchronisation, so its timeout starts again.
    pub fn progressed(&mut self, now: Instant, link: LearnerLinkId) {
        if let Some(observer) =
            self.observers.get_mut(&link).filter(|observer| observer.stage == ObserverStage::Syncing)
        {
            observer.deadline = now.after_ms(self.settings.init_ms());
        }
    }

    /// A reconfiguration was committed, after which `leader` leads.
    pub fn activated(&mut self, zxid: Zxid, leader: ServerId) {
        self.activations.insert(zxid, leader);
    }

    pub fn received(
        &mut self,
        now: Instant,
        link: LearnerLinkId,
        packet: Packet,
        source: &mut Source<'_>,
        effects: &mut Vec<Effect>,
    ) {
        let Some(observer) = self.observers.get_mut(&link) else { return };
        if observer.stage == ObserverStage::Serving {
            observer.deadline = now.after_ms(self.settings.sync_ms());
        }
        let cnxn = CnxnId::of_learner(link);
        let data = packet.data.as_deref().unwrap_or_default();
        let result = match (observer.stage, packet.kind) {
            (ObserverStage::Connected, PacketKind::ObserverInfo) => self.on_observer_info(link, data, source, effects),
            (ObserverStage::Connected, kind) => Err(format!("unexpected {kind:?}: this port serves only observers")),
            (ObserverStage::Asked, PacketKind::AckEpoch) => {
                self.synchronize(now, link, packet.zxid, source, effects);
                Ok(())
            }
            (ObserverStage::Syncing, PacketKind::Ack) if packet.zxid == self.epoch.zxid() => {
                observer.stage = ObserverStage::Serving;
                observer.deadline = now.after_ms(self.settings.sync_ms());
                send(link, &Packet::bare(PacketKind::UpToDate, Zxid(-1)), effects);
                Ok(())
            }
            // The second acknowledgement, for UPTODATE, or that of an epoch that has ended since.
            (ObserverStage::Syncing | ObserverStage::Serving, PacketKind::Ack) if packet.zxid.counter() == 0 => Ok(()),
            (ObserverStage::Serving, PacketKind::Ping) => {
                source.replica.relay_touches(quorum::decode_touches(data));
                Ok(())
            }
            (ObserverStage::Serving, PacketKind::Revalidate) => Revalidation::decode(data)
                .map(|revalidation| source.replica.handle(now, OrderingRequest::Revalidate { cnxn, revalidation }))
                .map_err(|_| "its REVALIDATE names no session".to_owned()),
            (ObserverStage::Serving, PacketKind::Request) => {
                readable(&packet).map(|request| source.replica.relay(cnxn, request, packet.auth))
            }
            (stage, kind) => Err(format!("unexpected {kind:?} {} at stage {stage:?}", packet.zxid)),
        };
        if let Err(why) = result {
            self.refuse(link, &why, effects);
        }
    }

    /// This server has started another epoch, and takes its observers along: they have every earlier transaction, and
    /// get all later ones after this message. Observers that do not support this must connect again.
    pub fn roll_over(&mut self, epoch: Epoch, effects: &mut Vec<Effect>) {
        self.epoch = epoch;
        let announced = self.observers.iter().filter(|(_, observer)| observer.stage != ObserverStage::Connected);
        let announced: Vec<(LearnerLinkId, bool)> =
            announced.map(|(link, it)| (*link, it.stage != ObserverStage::Asked && !it.kind.is_apache())).collect();
        for (link, can_follow) in announced {
            if can_follow {
                send(link, &Packet::bare(PacketKind::NewLeader, epoch.zxid()), effects);
            } else {
                self.refuse(link, "the epoch ended before it could follow: it must connect again", effects);
            }
        }
    }

    /// Sends observers the transactions committed since the last call, and the leader's replies to those that asked:
    /// each reply after its transaction and before any later one. See
    /// [`Leader::queue_reply`](super::leader::Leader::queue_reply).
    pub fn publish(&mut self, replies: Vec<(Zxid, OrderingReply)>, history: &History, effects: &mut Vec<Effect>) {
        for (mut behind, reply) in replies {
            if let Some((link, packet)) = effect::reply_packet(&reply)
                && self.observers.contains_key(&link)
            {
                if planted::is(Bug::RepliesAfterBatch) {
                    behind = history.newest();
                }
                self.inform(history, behind, effects);
                effects.push(Effect::packet(link, &packet));
            }
        }
        self.inform(history, history.newest(), effects);
    }

    /// Sends observers the transactions that were committed up to `until`.
    fn inform(&mut self, history: &History, until: Zxid, effects: &mut Vec<Effect>) {
        if until <= self.informed {
            return;
        }
        let synced = |observer: &Observer| matches!(observer.stage, ObserverStage::Syncing | ObserverStage::Serving);
        let links: Vec<LearnerLinkId> =
            self.observers.iter().filter(|(_, observer)| synced(observer)).map(|(link, _)| *link).collect();
        match history.after(self.informed) {
            Some(entries) if !links.is_empty() => {
                let mut packets = Vec::new();
                for (zxid, payload) in entries.take_while(|(zxid, _)| *zxid <= until) {
                    match self.activations.remove(zxid) {
                        None => quorum::put(&mut packets, PacketKind::Inform, *zxid, Some(payload), &[]),
                        Some(leader) => {
                            let mut data = Vec::with_capacity(8 + payload.len());
                            data.put_long(leader.0);
                            data.extend_from_slice(payload);
                            quorum::put(&mut packets, PacketKind::InformAndActivate, *zxid, Some(&data), &[]);
                        }
                    }
                }
                let packets = Bytes::from(packets);
                effects.extend(links.into_iter().map(|link| Effect::Send(link, packets.clone())));
            }
            Some(_) => {}
            None => {
                let why = format!("the transactions after {} are no longer in memory", self.informed);
                for link in links {
                    self.refuse(link, &why, effects);
                }
            }
        }
        self.informed = until;
        self.activations.retain(|zxid, _| *zxid > until);
    }

    /// Handles timeouts. Must be called several times a tick.
    pub fn tick(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        let late = self.observers.iter().filter(|(_, observer)| now > observer.deadline);
        let late: Vec<LearnerLinkId> = late.map(|(link, _)| *link).collect();
        for link in late {
            self.refuse(link, "it did not answer in time", effects);
        }
        if now < self.next_ping {
            return;
        }
        self.next_ping = now.after_ms(self.settings.tick_ms / 2);
        let ping = Packet::bare(PacketKind::Ping, self.informed);
        for (link, _) in self.observers.iter().filter(|(_, observer)| observer.stage == ObserverStage::Serving) {
            send(*link, &ping, effects);
        }
    }

    fn on_observer_info(
        &mut self,
        link: LearnerLinkId,
        data: &[u8],
        source: &Source<'_>,
        effects: &mut Vec<Effect>,
    ) -> Result<(), Reason> {
        let info = LearnerInfo::decode(data).map_err(|error| error.to_string())?;
        if info.protocol_version < quorum::PROTOCOL_VERSION {
            return Err(format!("its protocol version {:x} is too old", info.protocol_version));
        }
        if info.config_version > source.config.version() {
            return Err(format!("it has a newer configuration, version {:x}", info.config_version));
        }
        let sid = ServerId(info.sid);
        if sid == ServerId::NOBODY {
            return Err("it sent no server id".to_owned());
        }
        // The same server has connected again, so its old connection is obsolete.
        let is_old = |(link, old): (&LearnerLinkId, &Observer)| (old.sid == sid).then_some(*link);
        let old: Vec<LearnerLinkId> = self.observers.iter().filter_map(is_old).collect();
        for old in old {
            self.refuse(old, "the same server has connected again", effects);
        }
        let observer = self.observers.get_mut(&link).expect("looked up by the caller");
        observer.sid = sid;
        observer.stage = ObserverStage::Asked;
        observer.kind = info.kind;
        let mut version = Vec::with_capacity(4);
        version.put_int(quorum::PROTOCOL_VERSION);
        send(link, &Packet::with(PacketKind::LeaderInfo, self.epoch.zxid(), version), effects);
        Ok(())
    }

    /// Sends the transactions that the observer lacks. From here on, it gets all that are committed.
    fn synchronize(
        &mut self,
        now: Instant,
        link: LearnerLinkId,
        last: Zxid,
        source: &mut Source<'_>,
        effects: &mut Vec<Effect>,
    ) {
        // Brings the other observers up to date first, so that all get the same from here on.
        self.publish(source.replica.take_learner_replies(), source.history, effects);
        let deadline = now.after_ms(self.settings.init_ms());
        let observer = self.observers.get_mut(&link).expect("looked up by the caller");
        observer.stage = ObserverStage::Syncing;
        observer.deadline = deadline;
        let newest = source.history.newest();
        let plan = source.history.plan(last);
        let sid = observer.sid;
        tracing::info!("Synchronizing with Learner sid: {sid} peerLastZxid={last} lastProcessedZxid={newest}: {plan}");
        let mut packets = Vec::new();
        let from = match plan {
            SyncPlan::Diff { from } => {
                quorum::put(&mut packets, PacketKind::Diff, newest, None, &[]);
                Some(from)
            }
            SyncPlan::Trunc { to, from } => {
                quorum::put(&mut packets, PacketKind::Trunc, to, None, &[]);
                Some(from)
            }
            // This plan comes from memory alone, so it is never `Stored`.
            SyncPlan::Stored { .. } | SyncPlan::Snap => {
                let state = SnapshotSource::of(source.replica.data_tree(), source.replica.digests());
                assert_eq!(state.tree.zxid(), newest, "the history ends where the tree does");
                quorum::put(&mut packets, PacketKind::Snap, newest, None, &[]);
                effects.push(Effect::Send(link, std::mem::take(&mut packets).into()));
                effects.push(Effect::SendSnapshot(link, Box::new(state)));
                None
            }
        };
        effect::send_committed(
            link,
            from.into_iter().flat_map(|from| source.history.from(from)),
            &mut packets,
            effects,
        );
        let config = source.config.to_string();
        quorum::put(&mut packets, PacketKind::NewLeader, self.epoch.zxid(), Some(config.as_bytes()), &[]);
        effects.push(Effect::Send(link, packets.into()));
    }

    /// Closes a link because of an error of its observer.
    fn refuse(&mut self, link: LearnerLinkId, why: &str, effects: &mut Vec<Effect>) {
        if let Some(observer) = self.observers.remove(&link) {
            effects.push(Effect::Close(link, format!("observer {}: {why}", observer.sid)));
        }
    }
}

/// Decodes a request before it is forwarded, so that the leader does not blame this server for an invalid one.
fn readable(packet: &Packet) -> Result<ForwardedRequest, Reason> {
    let data = packet.data.clone().unwrap_or_default();
    ForwardedRequest::decode(&data).map_err(|error| format!("its REQUEST cannot be read: {error}"))
}

fn send(link: LearnerLinkId, packet: &Packet, effects: &mut Vec<Effect>) {
    effects.push(Effect::packet(link, packet));
}
