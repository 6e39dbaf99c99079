//! Elections between ringkeeper servers over loopback.

use std::io::Read as _;
use std::net::{TcpListener, TcpStream};

use ringkeeper::shard::quorum::election_links::bind;
use ringkeeper_core::proto::election::{Hello, HelloVersion, ServerState, Vote};
use ringkeeper_core::types::ServerId;
use ringkeeper_core::zab::election;
use ringkeeper_core::zab::quorum::{QuorumVerifier, QuorumView};
use ringkeeper_testkit::{Ensemble, Port, next_connection, wait_for};

use super::member::{Member, config};
use super::raw::{RawPeer, nobody};

const FOLLOWING: ServerState = ServerState::Following;
const LEADING: ServerState = ServerState::Leading;

#[test]
fn three_servers_elect_one_and_survive_its_end() {
    let ensemble = Ensemble::new(3, 0, "");
    let one = Member::start(&ensemble, 1);
    one.look(0, 0);
    let two = Member::start(&ensemble, 2);
    two.look(0, 0);
    one.expect(FOLLOWING, 2);
    let first = two.expect(LEADING, 2);
    for member in [&one, &two] {
        member.tell(election::Event::Established { epoch: 1 });
    }
    (0..2).for_each(|index| wait_for_epoch(ensemble.election_port(index), 1));
    // Server 3 starts later. It follows the leader, although it would have won the election.
    let three = Member::start(&ensemble, 3);
    three.look(0, 0);
    let joined = three.expect(FOLLOWING, 2);
    assert_eq!((joined.vote.round, joined.vote.peer_epoch), (first.vote.round, 1));

    drop(two);
    one.look(0x1_0000_0005, 1);
    three.look(0x1_0000_0004, 1);
    one.expect(LEADING, 1);
    three.expect(FOLLOWING, 1);
}

/// Asks a server for its vote until the vote contains this epoch. The server applies events some time after `tell`.
fn wait_for_epoch(port: u16, epoch: i64) {
    let mut peer = RawPeer::greet(port, 99);
    wait_for("the epoch in its answers", || {
        peer.say(ServerState::Looking, nobody());
        (peer.hear().expect("an answer").vote.peer_epoch == epoch).then_some(())
    });
}

#[test]
fn an_observer_finds_the_leader() {
    let ensemble = Ensemble::new(2, 1, "");
    let members: Vec<_> = (1..=3).map(|id| Member::start(&ensemble, id)).collect();
    members.iter().for_each(|member| member.look(0, 0));
    members[0].expect(FOLLOWING, 2);
    members[1].expect(LEADING, 2);
    members[2].expect(ServerState::Observing, 2);
}

#[test]
fn the_bytes_of_a_dialling_server() {
    // The test plays server 1. Server 2 has the larger id, so it connects and keeps the connection.
    let ensemble = Ensemble::new(2, 0, "");
    let listener = TcpListener::bind(("127.0.0.1", ensemble.election_port(0))).expect("it was free");
    let two = Member::start(&ensemble, 2);
    two.look(0x1_0000_0002, 1);
    let mut peer = RawPeer::over(next_connection(&listener));
    let mut hello = vec![0; 20 + format!("127.0.0.1:{}", ensemble.election_port(1)).len()];
    let mut seen = [0; 1000];
    let first = peer.stream.peek(&mut seen).expect("it says who it is");
    assert!(first >= hello.len(), "Apache reads once, and wants all of it then: {first} bytes");
    peer.stream.read_exact(&mut hello).expect("it says who it is");
    let expected = Hello {
        version: HelloVersion::V1,
        sid: ServerId(2),
        addresses: format!("127.0.0.1:{}", ensemble.election_port(1)),
    };
    assert_eq!(Hello::decode(&hello), Ok(Some((expected, hello.len()))));

    let vote = peer.hear().expect("its vote");
    assert_eq!((vote.state, vote.vote.leader, vote.version), (ServerState::Looking, ServerId(2), 2));
    assert!(
        vote.config.is_some_and(|config| config.starts_with("server.1=127.0.0.1:")),
        "its configuration comes along"
    );
    peer.say(ServerState::Looking, vote.vote);
    two.expect(LEADING, 2);

    // When the connection breaks, server 2 connects again. It sends no old messages, and answers the test's vote with
    // its current vote.
    drop(peer);
    let mut peer = RawPeer::over(next_connection(&listener));
    peer.stream.read_exact(&mut hello).expect("it says who it is");
    peer.say(ServerState::Looking, Vote { leader: ServerId(1), ..vote.vote });
    let answer = peer.hear().expect("an answer");
    assert_eq!((answer.state, answer.vote), (LEADING, vote.vote));
}

#[test]
fn a_server_with_the_smaller_id_nudges() {
    // The test plays server 2. Server 1 has the smaller id, so it sends its hello and hangs up. Then the test connects
    // to server 1.
    let ensemble = Ensemble::new(2, 0, "");
    let listener = TcpListener::bind(("127.0.0.1", ensemble.election_port(1))).expect("it was free");
    let one = Member::start(&ensemble, 1);
    one.look(0, 0);
    let mut nudge = RawPeer::over(next_connection(&listener));
    let mut hello = Vec::new();
    nudge.stream.read_to_end(&mut hello).expect("it hangs up in good order");
    let (hello, len) = Hello::decode(&hello).expect("it is a hello").expect("it is whole");
    assert_eq!((hello.sid, len), (ServerId(1), 20 + hello.addresses.len()));

    let mut peer = RawPeer::greet(ensemble.election_port(0), 2);
    let vote = peer.hear().expect("its vote");
    assert_eq!((vote.state, vote.vote.leader), (ServerState::Looking, ServerId(1)));
}

#[test]
fn an_election_port_moves_with_the_configuration_and_is_found_there() {
    let ensemble = Ensemble::new(3, 0, "");
    let members = [Member::start(&ensemble, 1), Member::start(&ensemble, 2)];
    members.iter().for_each(|member| member.look(0, 0));
    members[1].expect(LEADING, 2);
    members[0].expect(FOLLOWING, 2);
    let port = Port::free();
    let (old, new) = (ensemble.election_port(0), port.number);
    let with_new_port = |text: String| text.replace(&format!(":{old}"), &format!(":{new}"));
    let lines = with_new_port([0, 1, 2].map(|index| ensemble.line(index, "127.0.0.1")).join("\n"));
    let moved = QuorumVerifier::parse(&lines).expect("lines of members").with_version(7);
    members.iter().for_each(|member| member.tell(election::Event::View(QuorumView::new(moved.clone()))));
    let there = |port: u16| TcpStream::connect(("127.0.0.1", port)).is_ok();
    wait_for("server 1 to listen only at the new port", || (!there(old) && there(new)).then_some(()));
    // Server 3 only knows the new port, and finds server 1 there.
    let [one, two] = members;
    drop(two);
    let three = Member::start_with(config(&ensemble, 3, with_new_port));
    three.look(0x1_0000_0000, 1);
    one.look(0x1_0000_0000, 1);
    three.expect(LEADING, 3);
    one.expect(FOLLOWING, 3);
}

#[test]
fn an_election_port_in_use_is_named() {
    let ensemble = Ensemble::new(2, 0, "electionPortBindRetry=1\n");
    let _taken = TcpListener::bind(("127.0.0.1", ensemble.election_port(0))).expect("it was free");
    let error = bind(&config(&ensemble, 1, |text| text)).expect_err("it is in use");
    let address = format!("127.0.0.1:{}", ensemble.election_port(0));
    let expected = format!("cannot listen on the election port {address}: Address already in use (os error 98)");
    assert_eq!(error.to_string(), expected);
    let unknown_host = |text: String| text.replace(&ensemble.line(1, "127.0.0.1"), "server.2=no.such.invalid:1:2");
    let error = bind(&config(&ensemble, 2, unknown_host)).expect_err("no such host");
    assert!(error.to_string().starts_with("cannot listen on the election port no.such.invalid:2: "), "{error}");
}
