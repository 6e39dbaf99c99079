//! Servers that break the protocol harm only themselves.

use ringkeeper_core::proto::election::{ServerState, Vote};
use ringkeeper_core::types::{ServerId, Zxid};
use ringkeeper_core::zab::links::UNIDENTIFIED_MAX;
use ringkeeper_testkit::Ensemble;

use super::member::Member;
use super::raw::{RawPeer, nobody};

/// Starts two of three servers. They must elect a leader before and after `misbehave`, which plays the third server. It
/// gets the election port of the member `port_of`.
#[track_caller]
fn elects_beside(port_of: usize, misbehave: impl FnOnce(u16)) {
    let ensemble = Ensemble::new(3, 0, "");
    let members = [Member::start(&ensemble, 1), Member::start(&ensemble, 2)];
    let elect = || {
        members.iter().for_each(|member| member.look(0, 0));
        members[0].expect(ServerState::Following, 2);
        members[1].expect(ServerState::Leading, 2);
    };
    elect();
    misbehave(ensemble.election_port(port_of));
    elect();
}

#[test]
fn connections_that_say_nothing() {
    let mut silent = Vec::new();
    elects_beside(1, |port| {
        silent = (0..=UNIDENTIFIED_MAX).map(|_| RawPeer::connect(port)).collect();
        // This is one connection too many, so the server closes the oldest.
        assert!(silent[0].is_closed());
    });
}

#[test]
fn connections_that_say_something_else() {
    elects_beside(0, |port| {
        for bytes in [
            b"GET / HTTP/1.0\r\n\r\n".as_slice(),
            &[0xff; 64],
            b"\xff\xff\xff\xff\xff\xff\x00\x00________\x7f\xff\xff\xff",
        ] {
            let mut peer = RawPeer::connect(port);
            peer.write(bytes);
            assert!(peer.is_closed(), "{bytes:?}");
        }
    });
}

#[test]
fn frames_that_are_none() {
    elects_beside(1, |port| {
        for length in [0u32, 512 * 1024 + 1, 0x7fff_ffff, 0xffff_ffff] {
            let mut peer = RawPeer::greet(port, 3);
            peer.write(&length.to_be_bytes());
            assert!(peer.is_closed(), "a frame of {length} bytes");
        }
    });
}

#[test]
fn messages_that_make_no_sense() {
    // One message is too short, and one has an unknown state. Some vote for no server, or for an unknown server in the
    // highest possible round.
    let mut peer = None;
    elects_beside(1, |port| {
        let mut garbage = RawPeer::greet(port, 3);
        garbage.write(&[0, 0, 0, 3, 1, 2, 3]);
        garbage.write(&[&[0, 0, 0, 28, 0, 0, 0, 9][..], &[0; 24]].concat());
        garbage.say(ServerState::Looking, nobody());
        let vote = Vote { leader: ServerId(77), zxid: Zxid(i64::MAX), round: i64::MAX, peer_epoch: i64::MAX };
        garbage.say(ServerState::Looking, vote);
        garbage.say(ServerState::Leading, vote);
        peer = Some(garbage);
    });
}

#[test]
fn a_peer_that_begins_a_message_and_does_not_end_it() {
    let mut slow = None;
    elects_beside(1, |port| {
        let mut peer = RawPeer::greet(port, 3);
        peer.write(&[0, 7, 0, 0, 1]);
        slow = Some(peer);
    });
}

#[test]
fn a_peer_that_asks_and_does_not_listen() {
    // The peer sends many messages and never reads an answer. The server must still answer others.
    let mut deaf = None;
    elects_beside(1, |port| {
        let mut peer = RawPeer::greet(port, 90);
        peer.stream.set_nonblocking(true).expect("it can be");
        for _ in 0..20_000 {
            peer.say(ServerState::Looking, nobody());
        }
        deaf = Some(peer);
    });
}

#[test]
fn servers_that_do_not_belong_here() {
    let mut strangers = Vec::new();
    elects_beside(1, |port| {
        strangers = (100..140).map(|sid| RawPeer::greet(port, sid)).collect();
        assert!(strangers.last_mut().expect("there are some").is_closed());
    });
}
