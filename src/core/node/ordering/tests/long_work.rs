//! Work that a standalone server spreads over turns.

use super::*;
use crate::work::{shorten_turns, turn_units};

const SESSIONS: u32 = 100;
const EPHEMERALS_EACH: usize = 200;
const LONG_MS: i32 = 3_600_000;

/// A server with ample room in its log, and a bystander.
struct Server {
    ordering: OrderingState,
    now: Instant,
    bystander: SessionId,
}

fn cnxn(slot: u32) -> CnxnId {
    CnxnId { slot, ..CNXN }
}

impl Server {
    fn new() -> Server {
        let (mut ordering, _) = on_a_full_disk();
        ordering.out_of_segments = false;
        for sequence in 2..=3 {
            ordering.log.add_spare(SpareSegment { sequence, bytes: 1 << 30, salt: 7 });
        }
        let mut server = Server { ordering, now: Instant(0), bystander: SessionId::NONE };
        server.bystander = server.open(CNXN, LONG_MS);
        server
    }

    /// A server with sessions of 5 s that have many ephemerals. Their connections have the slots from 1 on.
    fn with_a_fleet() -> (Server, Vec<SessionId>) {
        let mut server = Server::new();
        let fleet: Vec<SessionId> = (1..=SESSIONS).map(|slot| server.open(cnxn(slot), 5000)).collect();
        for (slot, session) in (1..).zip(&fleet) {
            let creates = (0..EPHEMERALS_EACH).map(|at| create_as(&format!("/{slot}-{at}"), 0, CreateMode::Ephemeral));
            server.submit(writes(cnxn(slot), *session, 1, creates.collect()));
        }
        server.settle();
        (server, fleet)
    }

    fn open(&mut self, cnxn: CnxnId, timeout_ms: i32) -> SessionId {
        self.submit(OrderingRequest::OpenSession { cnxn, timeout_ms, session: None });
        self.settle();
        *self.head().sessions().keys().max().expect("it was opened")
    }

    fn head(&self) -> &DataTree {
        self.ordering.safe_state().unwrap().0
    }

    fn submit(&mut self, request: OrderingRequest) {
        self.ordering.order(self.now, WallMs(0), vec![request].drain(..));
    }

    fn end_turn(&mut self) {
        self.ordering.pump(self.now);
        self.ordering.write_log();
    }

    /// Takes turns while there is work that needs no commit. Returns their number.
    fn work(&mut self) -> usize {
        self.end_turn();
        let mut turns = 0;
        while self.ordering.has_deferred_work() {
            self.ordering.run_deferred(self.now, WallMs(0));
            self.end_turn();
            turns += 1;
        }
        turns
    }

    /// Works and commits until nothing is left.
    fn settle(&mut self) {
        self.work();
        while self.ordering.commit(self.now, WallMs(0), self.ordering.log.last_zxid()).is_some() {
            self.work();
        }
    }

    /// Ticks until the first ephemeral is deleted.
    fn wait_for_expiry(&mut self) {
        while self.head().ephemeral_count() == SESSIONS as usize * EPHEMERALS_EACH {
            self.now = self.now.after_ms(50);
            self.ordering.tick(self.now, WallMs(0));
        }
    }

    fn deleted(&self) -> usize {
        SESSIONS as usize * EPHEMERALS_EACH - self.head().ephemeral_count()
    }
}

#[test]
fn sessions_that_expire_together_end_in_turns_and_wait_for_commits() {
    let (mut server, fleet) = Server::with_a_fleet();
    shorten_turns(Some(256));
    server.end_turn();
    server.wait_for_expiry();
    assert!(server.deleted() < turn_units(), "{} in one turn", server.deleted());
    server.work();
    assert!((6 * turn_units()..10 * turn_units()).contains(&server.deleted()), "{} without a commit", server.deleted());

    server.submit(write(server.bystander, 1, create("/between", 0)));
    assert!(has(&server.ordering, "/between"));
    let returned = *fleet.last().unwrap();
    server.submit(OrderingRequest::Touch(vec![(returned, server.now)]));
    server.settle();
    assert_eq!(server.head().sessions_with_ephemerals().collect::<Vec<_>>(), [returned]);
}

#[test]
fn other_writes_pass_many_closes_but_not_those_of_their_own_connection() {
    let (mut server, fleet) = Server::with_a_fleet();
    for (slot, session) in (1..).zip(&fleet) {
        server.submit(writes(cnxn(slot), *session, 2, vec![close()]));
    }
    server.submit(writes(cnxn(SESSIONS), *fleet.last().unwrap(), 3, vec![create("/too-late", 0)]));
    server.submit(write(server.bystander, 1, create("/between", 0)));
    server.work();
    assert!(has(&server.ordering, "/between") && server.deleted() < 3 * turn_units(), "{}", server.deleted());
    server.settle();
    assert_eq!(server.head().ephemeral_count(), 0);
    assert!(!has(&server.ordering, "/too-late"));
}

/// A fleet whose last close waits, and the session of that.
fn with_a_waiting_close() -> (Server, SessionId) {
    let (mut server, fleet) = Server::with_a_fleet();
    for (slot, session) in (1..).zip(&fleet) {
        server.submit(writes(cnxn(slot), *session, 2, vec![close()]));
    }
    (server, *fleet.last().unwrap())
}

#[test]
fn a_reconnect_does_not_pass_the_close_of_its_session() {
    let (mut server, session) = with_a_waiting_close();
    server.submit(reconnect(cnxn(SESSIONS + 1), session));
    server.submit(writes(cnxn(SESSIONS + 1), session, 3, vec![create("/too-late", 0)]));
    server.settle();
    assert!(!has(&server.ordering, "/too-late"));
}

#[test]
fn a_waiting_close_is_dropped_if_its_session_moves_to_another_server() {
    let (mut server, session) = with_a_waiting_close();
    server.ordering.closes.drop_moved(&[OrderingReply::Moved(cnxn(SESSIONS))]);
    server.settle();
    assert_eq!(server.head().sessions_with_ephemerals().collect::<Vec<_>>(), [session]);
}

#[test]
fn a_burst_of_writes_is_ordered_in_turns_and_touches_pass_it() {
    let mut server = Server::new();
    let short = server.open(cnxn(1), 5000);
    let count = 3 * turn_units();
    for number in 0..count {
        server.submit(write(server.bystander, number as i32, create(&format!("/{number}"), 0)));
    }
    assert!(!has(&server.ordering, &format!("/{}", turn_units())));
    server.submit(OrderingRequest::Touch(vec![(short, Instant(20_000))]));
    let Engine::Standalone(pipeline) = &server.ordering.engine else { unreachable!() };
    assert!(pipeline.sessions().buckets().all(|(deadline, _)| deadline > Instant(20_000)));
    assert_eq!(server.work(), 2);
    let created = |number| server.head().get(&format!("/{number}")).unwrap().meta().czxid;
    assert!((0..count).map(created).is_sorted());
}

#[test]
fn a_new_quota_is_counted_in_turns_and_includes_exactly_the_earlier_writes() {
    let mut server = Server::new();
    let children = 3 * turn_units();
    let creates = (0..children).map(|number| create(&format!("/app/{number}"), 2));
    server.submit(writes(CNXN, server.bystander, 1, [create("/app", 0)].into_iter().chain(creates).collect()));
    server.settle();
    let stats = "/zookeeper/quota/app/zookeeper_stats";
    let around =
        vec![create("/zookeeper/quota/app", 0), create("/app/before", 1), create(stats, 0), create("/app/after", 1)];
    server.submit(writes(CNXN, server.bystander, 1, around));
    assert!(server.work() >= 3);
    let expected = format!("count={},bytes={}", children + 2, 2 * children + 1);
    assert_eq!(server.head().get(stats).unwrap().data(), Some(expected.as_bytes()));
    assert!(has(&server.ordering, "/app/after"));

    server.submit(write(server.bystander, 5, create(stats, 0)));
    assert_eq!(server.work(), 1, "a create that must fail counts nothing");
}
