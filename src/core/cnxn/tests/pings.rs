//! The place of a ping in the order of replies, and the limit on its wait.

use super::leases::member;
use super::*;
use crate::auth::gssapi::{Proof, Step};
use crate::auth::principal::NameRules;
use crate::cnxn::pings::WAITING_MAX;

const PING: (i32, i32) = (-2, 0);
/// The last tick within a sixth of the timeout that [`World::client`] negotiates.
pub(super) const WAIT_MS: u64 = 1_600;

impl World {
    fn send_ping(&mut self, id: CnxnId) {
        self.request(id, -2, OpCode::Ping, |_| {});
    }

    /// Runs the ticks of so many ms. The shard reads only the connections that it wakes, and nothing is committed.
    pub(super) fn idle(&mut self, ms: u64) {
        for _ in 0..ms / 100 {
            self.cnxns.take_ready();
            self.pass(100);
            if self.cnxns.take_ready().len() > 0 {
                self.look();
            }
        }
    }
}

#[test]
fn a_ping_is_answered_between_the_requests_around_it() {
    for forwards in [false, true] {
        let mut world = World::new(Settings { forwards, ..Settings::default() });
        let client = world.client();
        world.create(client, 1, "/a");
        world.send_ping(client);
        world.create(client, 2, "/b");
        get(&mut world, client, 3, false);
        world.send_ping(client);
        world.look();
        world.idle(WAIT_MS - 100);
        assert_eq!(world.replies(client), []);
        assert_eq!(world.cnxns.slots[client.slot].info().queued, 3, "`cons` does not count pings");
        world.commit();
        let header = |frame: Vec<u8>| ReplyHeader::decode(&mut JuteReader::new(&frame)).unwrap();
        let replies: Vec<ReplyHeader> = world.frames(client, 5).into_iter().map(header).collect();
        assert_eq!(replies.iter().map(|reply| reply.xid).collect::<Vec<_>>(), [1, -2, 2, 3, -2]);
        assert!(replies.is_sorted_by_key(|reply| reply.zxid), "{replies:?}");
        world.idle(2 * WAIT_MS);
        assert_eq!(world.replies(client), [], "each ping has one reply");
    }
}

/// Nothing is committed for a while, as with a silent leader.
#[test]
fn a_ping_is_answered_within_a_sixth_of_the_timeout_wherever_it_waits() {
    let throttle = RequestThrottle { requests_max: 2, ..Settings::default().throttle };
    let cases = [
        (Settings::default(), false),
        (Settings { outstanding_max: 2, ..Settings::default() }, false),
        (Settings { throttle, ..Settings::default() }, false),
        (Settings::default(), true),
    ];
    for (settings, batch_is_full) in cases {
        const WRITES: i32 = 2 * SHARE_REQUESTS as i32;
        let mut world = World::new(settings);
        let client = world.client();
        for xid in 1..=WRITES {
            world.create(client, xid, &format!("/{xid}"));
            if xid >= WRITES - 1 {
                world.send_ping(client);
            }
        }
        world.cnxns.batch_is_full(batch_is_full);
        world.look();
        world.idle(WAIT_MS - 100);
        assert_eq!(world.replies(client), []);
        world.idle(100);
        assert_eq!(world.replies(client), [PING; 2]);
        for _ in 0..WRITES {
            world.settle();
        }
        world.create(client, WRITES + 1, "/last");
        world.send_ping(client);
        world.settle();
        let expected: Vec<(i32, i32)> = (1..=WRITES + 1).chain([-2]).map(|xid| (xid, 0)).collect();
        assert_eq!(world.replies(client), expected, "each request has one reply");
    }
}

#[test]
#[should_panic(expected = "assertion")]
fn pings_that_wait_under_backpressure_are_detected() {
    planted::plant(Some(Bug::PingsWaitUnderBackpressure));
    a_ping_is_answered_within_a_sixth_of_the_timeout_wherever_it_waits();
}

/// Java's client may have heard nothing for almost two thirds of its timeout by then.
#[test]
fn a_ping_is_answered_at_once_if_the_request_before_it_has_waited_that_long() {
    for outstanding_max in [0, 1000] {
        let mut world = World::new(Settings { outstanding_max, ..Settings::default() });
        let client = world.client();
        world.create(client, 1, "/a");
        world.create(client, 2, "/b");
        world.look();
        world.idle(WAIT_MS);
        assert!(world.ping(client));
    }
}

#[test]
fn a_ping_does_not_wait_for_a_long_backlog_that_makes_progress() {
    let mut world = World::new(Settings { outstanding_max: 0, ..Settings::default() });
    let client = world.client();
    for xid in 1..=100 {
        world.create(client, xid, &format!("/{xid}"));
    }
    world.send_ping(client);
    for _ in 0..WAIT_MS / 100 {
        world.settle();
        world.pass(100);
    }
    assert_eq!(world.replies(client).last(), Some(&PING));
}

#[test]
fn a_ping_does_not_wait_for_the_next_leader() {
    let mut world = World::new(Settings::default());
    let client = world.client();
    world.cnxns.hold(world.now);
    world.pass(100);
    get(&mut world, client, 1, false);
    world.send_ping(client);
    world.look();
    world.idle(WAIT_MS);
    assert_eq!(world.replies(client), [PING]);
}

/// The process is suspended while the ping waits. Then a tick or the commit comes first.
#[test]
fn a_waiting_ping_gets_no_reply_after_the_lease() {
    for commit_is_first in [false, true] {
        let (mut world, client) = member();
        world.create(client, 1, "/a");
        assert!(!world.ping(client));
        world.now = world.now.after_ms(10_000);
        if commit_is_first {
            world.commit();
        }
        world.pass(0);
        assert!(world.cnxns.aborted(client).is_some());
        assert!(!world.replies(client).contains(&PING));
    }
}

#[test]
fn the_number_of_waiting_pings_is_bounded() {
    let mut world = World::new(Settings { outstanding_max: 0, ..Settings::default() });
    let client = world.client();
    world.create(client, 1, "/a");
    for _ in 0..WAITING_MAX + 3 {
        world.send_ping(client);
    }
    world.look();
    world.idle(look_ahead::STALLED_MS);
    assert_eq!(world.replies(client), [PING; 3]);
}

#[test]
fn an_auth_packet_is_answered_before_earlier_requests_as_by_apache() {
    let mut world = World::new(Settings::default());
    let client = world.client();
    world.create(client, 1, "/a");
    world.send_ping(client);
    world.request(client, -4, OpCode::Auth, |body| {
        body.put_int(0);
        body.put_string("digest");
        body.put_string("ann:secret");
    });
    world.settle();
    assert_eq!(world.replies(client), [(-4, 0), (1, 0), PING]);
}

/// Apache verifies a token before it reads the next request.
#[test]
fn requests_wait_for_the_verification_of_a_kerberos_token() {
    let mut settings = Settings::default();
    let login =
        auth::Login { users: None, names: NameRules::default(), super_users: Vec::new(), allows_failed_clients: false };
    settings.auth.sasl = Some(Arc::new(login));
    let mut world = World::new(settings);
    let client = world.client();
    world.request(client, 1, OpCode::Sasl, |body| body.put_buffer(Some(b"token")));
    world.send_ping(client);
    get(&mut world, client, 2, false);
    world.look();
    assert_eq!(world.replies(client), []);
    let proof = Proof { principal: "ann".to_owned(), authorization: String::new() };
    world.cnxns.on_gssapi_step(client, Ok(Step::Authenticated(proof)));
    world.look();
    assert_eq!(world.replies(client), [(1, 0), PING, (2, 0)]);
}
