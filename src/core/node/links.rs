//! The connections between leaders and learners, at both ends: received data, limits on the send backlog, and the
//! backoff between attempts to connect.

use bytes::{Buf as _, Bytes, BytesMut};

use super::actions::Outgoing;
use crate::planted::{self, Bug};
use crate::proto::frame::Request;
use crate::proto::keeper::Dialect;
use crate::proto::quorum::{Packet, PacketKind, WritesPacket};
use crate::request::precompute::Precomputed;
use crate::tree::snapshot_format::{Decoder, Framing};
use crate::types::ServerId;
use crate::zab::effect::LearnerLinkId;
use crate::zab::masters::MasterPort;
use crate::zab::peer::Event;

/// How long each attempt to connect to a leader may take: enough for one more SYN after a lost one. No attempt follows
/// after this time. The server looks for a leader again, and avoids this one: nobody may be able to reach it.
pub const DIAL_MS_MAX: u64 = 1500;
/// The same for an observer master. This time is shorter, because a new leader may need the vote of this server.
pub const MASTER_DIAL_MS_MAX: u64 = 500;

/// The attempts to connect to a leader or an observer master.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ConnectAttempts {
    pub master: ServerId,
    pub at: MasterPort,
    failures: usize,
    spent_ms: u64,
}

impl ConnectAttempts {
    pub fn new(master: ServerId, at: MasterPort) -> ConnectAttempts {
        ConnectAttempts { master, at, failures: 0, spent_ms: 0 }
    }

    /// A single attempt, after the other end has closed a connection. A refusal now means that its port has closed.
    pub fn once(master: ServerId, at: MasterPort) -> ConnectAttempts {
        ConnectAttempts { failures: at.retry_pauses_ms().len(), ..ConnectAttempts::new(master, at) }
    }

    /// How long an attempt may take.
    pub fn ms_max(&self) -> u64 {
        if self.at == MasterPort::Quorum { DIAL_MS_MAX } else { MASTER_DIAL_MS_MAX }
    }

    /// Counts a failed attempt that took this time. Returns the pause before the next one in ms, or the event that ends
    /// the attempts.
    #[allow(clippy::result_large_err)] // The peer is told at once.
    pub fn failed(&mut self, took_ms: u64, why: &str) -> Result<u64, Event> {
        let pause_ms = self.at.retry_pauses_ms().get(self.failures).copied();
        self.failures += 1;
        self.spent_ms += took_ms;
        if planted::is(Bug::DialledForEver) {
            return Ok(self.at.retry_pauses_ms()[0]);
        }
        match pause_ms {
            Some(pause_ms) if self.spent_ms < self.ms_max() => Ok(pause_ms),
            _ => Err(Event::LeaderUnreachable(format!("cannot connect to server {}: {why}", self.master))),
        }
    }
}

/// Greatest number of bytes that wait to be sent over one link. A learner that is further behind is disconnected.
const BACKLOG_BYTES_MAX: usize = 256 << 20;
/// So many more bytes may wait for each byte of history that the learner gets first. It reads nothing while it writes a
/// snapshot and reads it back. So this suffices for all writes that its disk can sustain.
const BACKLOG_PER_HISTORY_BYTE: usize = 2;
/// A longer message has the outstanding proposals for a new learner, and does not count. Otherwise the learner could
/// not join while they exceed [`BACKLOG_BYTES_MAX`].
const COUNTED_BYTES_MAX: usize = BACKLOG_BYTES_MAX / 4;

/// The data that waits to be sent over a link.
#[derive(Clone, Copy, Default, Debug)]
pub struct Backlog {
    bytes: usize,
    /// Size of the snapshot and the committed transactions that the learner gets first.
    history_bytes: usize,
}

impl Backlog {
    /// Adds a message. An error is the reason to close the link instead.
    pub fn add(&mut self, outgoing: &Outgoing) -> Result<(), String> {
        match outgoing {
            Outgoing::Bytes(bytes) => self.bytes += counted(bytes),
            Outgoing::Snapshot(source) => self.history_bytes += source.tree.approximate_snapshot_bytes() as usize,
            Outgoing::Log(diff) => self.history_bytes += diff.bytes as usize,
            Outgoing::Committed(transactions) => {
                self.history_bytes += transactions.iter().map(|(_, payload)| payload.len()).sum::<usize>();
            }
        }
        let bytes_max = BACKLOG_BYTES_MAX + BACKLOG_PER_HISTORY_BYTE * self.history_bytes;
        if self.bytes > bytes_max {
            return Err(format!("more than {bytes_max} bytes wait to be sent to it"));
        }
        Ok(())
    }

    /// Removes bytes that were sent.
    pub fn sent(&mut self, bytes: &Bytes) {
        self.bytes -= counted(bytes);
    }
}

fn counted(bytes: &Bytes) -> usize {
    if bytes.len() > COUNTED_BYTES_MAX { 0 } else { bytes.len() }
}

/// Received data of a link that is not decoded yet: packets, and after a SNAP packet the stream of a snapshot.
pub struct Incoming {
    /// The driver appends received bytes here.
    pub bytes: BytesMut,
    link: LearnerLinkId,
    packet_bytes_max: usize,
    snapshot: Option<Decoder>,
}

impl Incoming {
    /// `packet_bytes_max` is the greatest payload of a packet.
    pub fn new(link: LearnerLinkId, packet_bytes_max: usize) -> Incoming {
        Incoming { bytes: BytesMut::new(), link, packet_bytes_max, snapshot: None }
    }

    /// Whether the link is receiving a snapshot.
    pub fn is_in_snapshot(&self) -> bool {
        self.snapshot.is_some()
    }

    /// Decodes complete packets, up to a SNAP packet or the end of a snapshot, because the server must handle that
    /// before the bytes that follow. Without events, more bytes are needed. An error says why the bytes after the
    /// events are invalid.
    pub fn take_events(&mut self, events: &mut Vec<Event>) -> Result<(), String> {
        if let Some(mut decoder) = self.snapshot.take() {
            let consumed = decoder.feed(&self.bytes).map_err(unreadable)?;
            self.bytes.advance(consumed);
            if decoder.stream_ended() {
                let decoded = decoder.finish(&[]).map_err(unreadable)?;
                events.push(Event::SnapshotReceived(self.link, Box::new(decoded.data_tree)));
            } else {
                self.snapshot = Some(decoder);
            }
            return Ok(());
        }
        loop {
            match Packet::parse(&mut self.bytes, self.packet_bytes_max) {
                Ok(Some(packet)) if packet.kind == PacketKind::Writes => {
                    // The leader refuses a packet that cannot be read.
                    let writes = packet.data.as_ref().and_then(|data| WritesPacket::decode(data).ok());
                    let of_all = |(_, frames): (_, Bytes)| {
                        Precomputed::of_all(&frames, Request::all(&frames).count(), Dialect::Keeper)
                    };
                    events.push(Event::Writes(self.link, packet, writes.map(of_all).unwrap_or_default()));
                }
                Ok(Some(packet)) => {
                    if packet.kind == PacketKind::Snap {
                        tracing::info!("Getting a snapshot from leader {}", packet.zxid);
                        self.snapshot = Some(Decoder::new(Framing::Stream, packet.zxid));
                    }
                    events.push(Event::Packet(self.link, packet));
                    if self.is_in_snapshot() {
                        return Ok(());
                    }
                }
                Ok(None) => return Ok(()),
                Err(error) => return Err(format!("it sent an invalid packet: {error}")),
            }
        }
    }
}

fn unreadable(error: impl std::fmt::Display) -> String {
    format!("the snapshot cannot be read: {error}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::client::AclList;
    use crate::proto::txn::{CreateKind, Txn, TxnHeader};
    use crate::tree::DataTree;
    use crate::tree::snapshot_format::{Encoder, SnapshotSource};
    use crate::types::{SessionId, WallMs, Zxid};
    use crate::zab::effect::StoredDiff;

    #[test]
    fn the_stream_of_a_snapshot_is_read_between_packets() {
        let mut sent = Vec::new();
        Packet::bare(PacketKind::Ping, Zxid(1)).encode(&mut sent);
        Packet::bare(PacketKind::Snap, Zxid(7)).encode(&mut sent);
        let source = SnapshotSource::of(&DataTree::new(), true);
        let mut encoder = Encoder::new(&source, Framing::Stream);
        let mut chunk = Vec::new();
        while encoder.next_chunk(&mut chunk) {
            sent.extend_from_slice(&chunk);
        }
        Packet::bare(PacketKind::Ping, Zxid(2)).encode(&mut sent);
        for step in [1, 50, sent.len()] {
            let mut incoming = Incoming::new(3, 100);
            let mut told = Vec::new();
            for bytes in sent.chunks(step) {
                incoming.bytes.extend_from_slice(bytes);
                loop {
                    let mut events = Vec::new();
                    incoming.take_events(&mut events).unwrap();
                    let last =
                        events.last().map(|event| matches!(event, Event::Packet(_, packet) if packet.zxid == Zxid(7)));
                    let Some(is_snap) = last else { break };
                    assert_eq!(incoming.is_in_snapshot(), is_snap);
                    told.extend(events.into_iter().map(|event| match event {
                        Event::Packet(3, packet) => packet.zxid.0,
                        Event::SnapshotReceived(3, data_tree) => -data_tree.tree().zxid().0,
                        event => panic!("{event:?}"),
                    }));
                }
            }
            assert_eq!(told, [1, 7, -7, 2], "{step} bytes at a time");
        }
    }

    #[test]
    fn a_learner_is_given_up_that_is_too_far_behind_and_not_for_the_history_that_it_lacks() {
        let piece = |bytes: usize| Bytes::from(vec![0; bytes]);
        let history = piece(COUNTED_BYTES_MAX + 1);
        let proposal = piece(COUNTED_BYTES_MAX);
        let mut backlog = Backlog::default();
        for bytes in [&history, &proposal, &history, &proposal, &proposal, &proposal] {
            assert_eq!(backlog.add(&Outgoing::Bytes(bytes.clone())), Ok(()));
        }
        backlog.sent(&history);
        assert!(backlog.add(&Outgoing::Bytes(piece(1))).is_err());
        backlog.sent(&proposal);
        assert_eq!(backlog.add(&Outgoing::Bytes(piece(1))), Ok(()));
    }

    #[test]
    fn a_learner_may_be_further_behind_by_twice_the_history_that_it_gets() {
        let mut data_tree = DataTree::new();
        let data = Bytes::from(vec![0; COUNTED_BYTES_MAX]);
        for number in 1..=5 {
            let header = TxnHeader { session: SessionId(1), cxid: 0, zxid: Zxid(number), time: WallMs(0) };
            let path = format!("/{number}").into();
            let kind = CreateKind::Plain { ephemeral: false };
            let data = Some(data[..].into());
            let acl = AclList::OPEN;
            data_tree.apply(&header, &Txn::Create { path, data, acl, kind, with_stat: false, parent_cversion: -1 });
        }
        let bytes = 5 * data.len() as u64;
        for history in [
            Outgoing::Snapshot(Box::new(SnapshotSource::of(&data_tree, true))),
            Outgoing::Committed((1..=5).map(|number| (Zxid(number), data.clone())).collect()),
            Outgoing::Log(StoredDiff { packet: Bytes::new(), after: Zxid(0), through: Zxid(5), bytes }),
        ] {
            let mut backlog = Backlog::default();
            backlog.add(&history).unwrap();
            let accepted = (0..100).take_while(|_| backlog.add(&Outgoing::Bytes(data.clone())).is_ok()).count();
            assert_eq!(accepted, 4 + 2 * 5);
        }
    }

    #[test]
    fn a_leader_is_dialled_for_half_a_second_or_until_it_is_silent_for_too_long() {
        let pauses = |at, took_ms| {
            let mut dialling = ConnectAttempts::new(ServerId(1), at);
            std::iter::from_fn(|| dialling.failed(took_ms, "refused").ok()).collect::<Vec<_>>()
        };
        assert_eq!(pauses(MasterPort::Quorum, 0), MasterPort::Quorum.retry_pauses_ms());
        assert_eq!(pauses(MasterPort::Quorum, 1000), [1], "one of its addresses does not answer");
        assert!(pauses(MasterPort::Quorum, DIAL_MS_MAX).is_empty());
        assert_eq!(pauses(MasterPort::ObserverMaster, 0), [1, 2, 5, 10]);
        assert!(pauses(MasterPort::ObserverMaster, MASTER_DIAL_MS_MAX).is_empty());
        assert!(ConnectAttempts::once(ServerId(1), MasterPort::Quorum).failed(0, "refused").is_err());
    }
}
