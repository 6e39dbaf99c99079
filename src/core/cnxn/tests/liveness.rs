//! Which waits touch a session. `tests/sim/waits.rs` checks the result with whole servers.

use super::*;

impl World {
    /// Runs the ticks of so many ms. Returns whether the last one touches a session.
    fn touches_after(&mut self, ms: u64) -> bool {
        self.run(ms - 100, None);
        self.pass(100);
        self.cnxns.take_ordering_requests().any(|request| matches!(request, OrderingRequest::Touch(_)))
    }
}

#[test]
fn a_waiting_handshake_touches_only_with_the_right_password_and_for_one_timeout() {
    for is_right in [true, false] {
        let mut world = World::new(Settings::default());
        world.pass(0);
        let id = world.reconnect(SessionId(7));
        let input = &mut world.sockets.get_mut(&id.slot).unwrap().input;
        let in_password = input.len() - 2;
        input[in_password] ^= u8::from(!is_right);
        world.cnxns.received(world.now, id, input);
        assert_eq!(world.touches_after(10_000), is_right);
        assert!(!world.touches_after(300));
        assert_eq!(world.cnxns.aborted(id), Some(CloseReason::NoAnswer));
    }
}

#[test]
fn a_hanging_write_excuses_only_a_client_that_reads_its_replies() {
    for (reads, closed) in [(true, None), (false, Some(CloseReason::Silent))] {
        let mut world = World::new(Settings { outstanding_max: 0, ..Settings::default() });
        let client = world.client();
        get(&mut world, client, 1, false);
        world.create(client, 2, "/a");
        world.look();
        // The driver asks for more output once it has sent this.
        world.cnxns.take_output(client, &mut Vec::new());
        if reads {
            world.taken(client);
        }
        assert_eq!((world.touches_after(11_000), world.cnxns.aborted(client)), (reads, closed));
    }
}

#[test]
fn the_throttle_closes_only_a_silent_connection_while_its_backlog_makes_progress() {
    for (pings, closed) in [(true, None), (false, Some(CloseReason::RateLimited))] {
        let throttle = RequestThrottle { requests_max: 1, ..Settings::default().throttle };
        let mut world = World::new(Settings { throttle, ..Settings::default() });
        let client = world.client();
        for xid in 1..=200 {
            world.create(client, xid, &format!("/{xid}"));
        }
        world.look();
        // Only the first flush is slow.
        world.pass(look_ahead::STALLED_MS);
        world.look();
        for flush in 0..90 {
            if pings && flush % 30 == 0 {
                world.request(client, -2, OpCode::Ping, |_| {});
            }
            world.commit();
            world.look();
            world.pass(100);
        }
        assert_eq!(world.cnxns.aborted(client), closed);
    }
}
