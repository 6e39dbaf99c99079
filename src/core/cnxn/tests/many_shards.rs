//! Limits with several shards: what they admit does not depend on the number of shards, and nobody starves.
//!
//! Each shard has a tree and a pipeline of its own, because only the budgets matter here. As with the real driver, a
//! connection is read only after new input or a wake-up, so a lost wake-up shows.

use super::*;
use crate::cnxn::look_ahead::{AHEAD_BYTES_MAX, STALLED_MS};
use crate::tree::watch::WatchUnit;

const SHARD_COUNTS: [usize; 3] = [1, 4, 16];

/// The number of a shard, and a connection of it.
type Client = (usize, CnxnId);

struct Shards(Vec<World>);

impl Shards {
    fn new(count: usize, settings: &Settings) -> Shards {
        let budgets = Budgets::new(count);
        let shard = |number| {
            let mut world = World::new(settings.clone());
            world.cnxns.limits = SharedLimits::new(settings, &budgets, number);
            world
        };
        Shards((0..count).map(shard).collect())
    }

    /// Connects clients to the shards in turn.
    fn clients(&mut self, count: usize) -> Vec<Client> {
        let shards = self.0.len();
        (0..count).map(|number| (number % shards, self.0[number % shards].client())).collect()
    }

    /// The client sends what `requests` adds, and all shards work until they have to wait.
    fn send(&mut self, (shard, id): Client, requests: impl FnOnce(&mut World, CnxnId)) {
        requests(&mut self.0[shard], id);
        self.0[shard].cnxns.ready.push(id.slot);
        self.run();
    }

    fn write(&mut self, client: Client, count: usize, bytes: usize) {
        self.send(client, |world, id| {
            for _ in 0..count {
                world.request(id, 1, OpCode::SetData, |body| {
                    body.put_string("/");
                    body.put_buffer(Some(&vec![0; bytes]));
                    body.put_int(-1);
                });
            }
        });
    }

    fn watch(&mut self, client: Client, paths: impl Iterator<Item = String>) {
        self.send(client, |world, id| {
            for path in paths {
                world.request(id, 1, OpCode::Exists, |body| {
                    body.put_string(&path);
                    body.put_bool(true);
                });
            }
        });
    }

    fn run(&mut self) {
        while self
            .0
            .iter()
            .any(|World { cnxns, .. }| cnxns.has_wakeups() || cnxns.has_deferred_work() || !cnxns.ready.is_empty())
        {
            for shard in 0..self.0.len() {
                self.0[shard].serve_ready();
                for other in self.0[shard].cnxns.take_wakeups() {
                    self.0[other].cnxns.on_wakeup();
                }
            }
        }
    }

    /// Commits all writes that the shards have taken.
    fn commit(&mut self) {
        for world in &mut self.0 {
            world.commit();
        }
        self.run();
    }

    fn pass(&mut self, ms: u64) {
        for world in &mut self.0 {
            world.pass(ms);
        }
        self.run();
    }

    fn sum(&self, of_shard: impl Fn(&Cnxns) -> usize) -> usize {
        self.0.iter().map(|world| of_shard(&world.cnxns)).sum()
    }

    fn replies(&mut self, (shard, id): Client) -> usize {
        self.0[shard].replies(id).len()
    }

    /// The places in `clients` of those that are being closed.
    fn closed(&self, clients: &[Client]) -> Vec<usize> {
        let is_closed = |(shard, id): Client| self.0[shard].cnxns.slots[id.slot].close.is_some();
        (0..clients.len()).filter(|place| is_closed(clients[*place])).collect()
    }
}

impl World {
    /// Gives one turn to each connection that is woken. Their sockets take no output.
    fn serve_ready(&mut self) {
        self.cnxns.run_deferred();
        for slot in self.cnxns.take_ready().collect::<Vec<Slot>>() {
            let Some(id) = self.cnxns.slots.at(slot).map(|cnxn| cnxn.id) else { continue };
            let progress = self.cnxns.received(self.now, id, &mut self.sockets.get_mut(&slot).unwrap().input);
            if progress == Progress::Full {
                self.cnxns.count_output(id);
            }
            self.cnxns.ready.retain(|woken| *woken != slot);
            if progress == Progress::Again {
                self.cnxns.ready.push(slot);
            }
        }
        for request in self.cnxns.take_ordering_requests() {
            self.pipeline.handle(self.now, WallMs(1), request);
        }
    }
}

fn throttled(requests_max: usize) -> Settings {
    Settings { throttle: RequestThrottle { requests_max, ..Settings::default().throttle }, ..Settings::default() }
}

#[test]
fn one_client_gets_a_whole_limit_although_other_shards_have_borrowed_from_it() {
    for count in SHARD_COUNTS {
        for (settings, admitted) in [(throttled(280), 280), (Settings::default(), 1001)] {
            let mut shards = Shards::new(count, &settings);
            let clients = shards.clients(count);
            for client in &clients {
                shards.write(*client, 1, 1);
            }
            shards.commit();
            shards.write(clients[0], 2000, 1);
            assert_eq!(shards.sum(Cnxns::outstanding), admitted, "{count} shards");
        }
    }
}

#[test]
fn many_clients_together_get_no_more_than_a_limit() {
    const CLIENTS: usize = 32;
    const WRITES: usize = 200;
    for count in SHARD_COUNTS {
        // Above `globalOutstandingLimit`, each connection may still have one request.
        for (settings, admitted_max) in
            [(throttled(1), 1), (throttled(280), 280), (Settings::default(), 1001 + CLIENTS)]
        {
            let writes = WRITES.min(4 * admitted_max);
            let mut shards = Shards::new(count, &settings);
            let clients = shards.clients(CLIENTS);
            for client in &clients {
                shards.write(*client, writes, 1);
            }
            while shards.sum(Cnxns::outstanding) > 0 {
                assert!(shards.sum(Cnxns::outstanding) <= admitted_max, "{count} shards");
                shards.commit();
            }
            assert!(clients.iter().all(|client| shards.replies(*client) == writes), "{count} shards");
        }
    }
}

#[test]
fn busy_clients_do_not_overtake_a_read_that_waits_for_the_throttle() {
    for count in SHARD_COUNTS {
        let mut shards = Shards::new(count, &throttled(20));
        let clients = shards.clients(3);
        for busy in &clients[..2] {
            shards.write(*busy, 200, 1);
        }
        shards.send(clients[2], |world, id| get(world, id, 1, false));
        assert_eq!(shards.replies(clients[2]), 0);
        shards.commit();
        assert_eq!(shards.replies(clients[2]), 1, "{count} shards");
    }
}

#[test]
fn busy_clients_take_turns_at_the_limit_and_a_quiet_one_does_not_wait() {
    const BUSY: usize = 16;
    const COMMITS: usize = 32;
    for count in SHARD_COUNTS {
        let mut shards = Shards::new(count, &Settings { outstanding_max: 255, ..Settings::default() });
        let clients = shards.clients(BUSY + 1);
        for busy in &clients[..BUSY] {
            shards.write(*busy, 2000, 1);
        }
        for _ in 0..COMMITS {
            shards.write(clients[BUSY], 1, 1);
            shards.commit();
            assert_eq!(shards.replies(clients[BUSY]), 1, "{count} shards");
        }
        let replies: Vec<usize> = clients[..BUSY].iter().map(|busy| shards.replies(*busy)).collect();
        assert!(replies.iter().all(|replies| *replies >= COMMITS * 256 / BUSY / 2), "{count} shards: {replies:?}");
    }
}

#[test]
fn the_room_of_a_closed_connection_goes_to_the_next_one() {
    for count in SHARD_COUNTS {
        let mut shards = Shards::new(count, &throttled(1));
        let clients = shards.clients(3);
        for client in &clients {
            shards.write(*client, 1, 1);
        }
        // The second one ends while it waits, or after it has got the room of the first.
        for (shard, id) in &clients[..2] {
            shards.0[*shard].cnxns.disconnected(*id);
        }
        shards.run();
        shards.commit();
        assert_eq!(shards.replies(clients[2]), 1, "{count} shards");
    }
}

#[test]
fn a_ping_needs_no_room() {
    let mut shards = Shards::new(4, &Settings { outstanding_max: 1, ..throttled(2) });
    let clients = shards.clients(2);
    shards.write(clients[0], 2, 1);
    for client in &clients {
        shards.send(*client, |world, id| world.request(id, -2, OpCode::Ping, |_| {}));
    }
    assert_eq!(shards.replies(clients[1]), 1);
    assert!(shards.0[0].sockets[&clients[0].1.slot].input.is_empty(), "it waits only for its place among the replies");
}

#[test]
fn large_requests_of_all_shards_share_their_limit() {
    let settings = Settings { large_request_bytes: 1000, large_requests_bytes_max: 10_000, ..Settings::default() };
    for count in SHARD_COUNTS {
        let mut shards = Shards::new(count, &settings);
        let clients = shards.clients(6);
        for client in &clients[..5] {
            shards.write(*client, 1, 3000);
        }
        assert_eq!(shards.closed(&clients), [3, 4], "{count} shards");
        shards.commit();
        shards.write(clients[5], 3, 3000);
        assert_eq!(shards.closed(&clients), [3, 4], "{count} shards");
    }
}

#[test]
fn only_the_largest_watcher_is_closed_when_a_small_one_exceeds_the_limit() {
    const SMALL: usize = 20;
    // In bytes, each of these watches has 164.
    for (watch_unit, watches_max) in [(WatchUnit::Count, 3000), (WatchUnit::Bytes, 3000 * 164)] {
        for count in SHARD_COUNTS {
            let mut shards = Shards::new(count, &Settings { watch_unit, watches_max, ..Settings::default() });
            let clients = shards.clients(SMALL + 2);
            let paths = |client: usize, count| (0..count).map(move |at| format!("/{client:02}/{at:096}"));
            for (small, client) in clients[..SMALL].iter().enumerate() {
                shards.watch(*client, paths(small, 100));
            }
            shards.watch(clients[SMALL], paths(SMALL, 1000));
            shards.pass(100);
            assert_eq!(shards.closed(&clients), [0; 0], "{count} shards admit the whole limit");
            shards.watch(clients[SMALL + 1], paths(SMALL + 1, 1));
            assert_eq!(shards.closed(&clients), [SMALL], "{count} shards");
            assert_eq!(shards.sum(|cnxns| cnxns.watches().count()), 100 * SMALL + 1);
        }
    }
}

/// No tick helps here.
#[test]
fn watches_exceed_their_limit_by_at_most_a_chunk_for_each_shard() {
    const WATCHES_MAX: usize = 4096;
    for count in SHARD_COUNTS {
        let mut shards = Shards::new(count, &Settings { watches_max: WATCHES_MAX, ..Settings::default() });
        let clients = shards.clients(32);
        for round in 0..400 {
            for (number, client) in clients.iter().enumerate() {
                shards.watch(*client, std::iter::once(format!("/{number}/{round}")));
                let watches = shards.sum(|cnxns| cnxns.watches().count());
                assert!(watches <= WATCHES_MAX + WATCHES_MAX / 64, "{count} shards: {watches}");
            }
        }
        assert_eq!(shards.closed(&clients).len(), 32 - WATCHES_MAX / 400, "{count} shards close no more than needed");
    }
}

#[test]
fn unread_output_causes_backpressure_at_the_same_total() {
    const REPLY_BYTES: usize = 20_000;
    const CLIENTS: usize = 160;
    for count in SHARD_COUNTS {
        let mut shards = Shards::new(count, &Settings::default());
        let clients = shards.clients(CLIENTS);
        for client in &clients[..count] {
            shards.write(*client, 1, REPLY_BYTES);
        }
        shards.commit();
        for client in &clients {
            shards.send(*client, |world, id| {
                for _ in 0..60 {
                    get(world, id, 1, false);
                }
            });
        }
        let unsent = shards.sum(|cnxns| cnxns.slots.iter().map(Cnxn::unsent).sum());
        // Each shard notices it after the turn of one more connection. From then on, a connection gets one reply.
        let tight = OUTPUT_BUDGET_BYTES_MIN / 2;
        let expected = tight..tight + count * OUTPUT_PAUSE_BYTES + CLIENTS * REPLY_BYTES;
        assert!(expected.contains(&unsent), "{count} shards: {unsent}");
    }
}

#[test]
fn the_clients_with_the_most_unread_output_are_closed_first() {
    const REPLY_BYTES: usize = 10_000;
    for count in SHARD_COUNTS {
        let mut shards = Shards::new(count, &Settings { output_bytes_max: 220 * REPLY_BYTES, ..Settings::default() });
        let clients = shards.clients(21);
        for client in &clients[..count] {
            shards.write(*client, 1, REPLY_BYTES);
        }
        shards.commit();
        for (place, client) in clients[..20].iter().enumerate() {
            shards.send(*client, |world, id| {
                for _ in 0..=place {
                    get(world, id, 1, false);
                }
            });
        }
        shards.pass(OUTPUT_STUCK_MS);
        assert_eq!(shards.closed(&clients), [0; 0], "210 replies fit");
        // This client has the most, but may still read it.
        shards.send(clients[20], |world, id| {
            world.taken(id);
            for _ in 0..60 {
                get(world, id, 1, false);
            }
        });
        shards.pass(100);
        assert_eq!(shards.closed(&clients), [17, 18, 19], "{count} shards");
    }
}

#[test]
fn the_input_that_is_read_ahead_counts_for_all_shards() {
    const AHEAD_MAX: usize = 4 << 20;
    const WRITE_BYTES: usize = 64 << 10;
    for count in SHARD_COUNTS {
        let mut shards = Shards::new(count, &Settings { ahead_bytes_max: AHEAD_MAX, ..throttled(1) });
        let clients = shards.clients(16);
        for client in &clients {
            shards.write(*client, 2, 1);
        }
        shards.pass(STALLED_MS);
        for (shard, id) in &clients {
            while !shards.0[*shard].cnxns.slots[id.slot].input_is_full {
                shards.write((*shard, *id), 1, WRITE_BYTES);
            }
        }
        let read: usize = clients.iter().map(|(shard, id)| shards.0[*shard].sockets[&id.slot].input.len()).sum();
        let expected = AHEAD_MAX..AHEAD_MAX + clients.len() * (AHEAD_BYTES_MAX + WRITE_BYTES);
        assert!(expected.contains(&read), "{count} shards: {read}");
    }
}

#[test]
fn the_caches_of_child_lists_share_their_memory() {
    const LISTS_MAX: usize = 20_000;
    for count in SHARD_COUNTS {
        let mut shards = Shards::new(count, &Settings { lists_bytes_max: LISTS_MAX, ..Settings::default() });
        for client in shards.clients(count) {
            shards.send(client, |world, id| {
                for child in 0..80 {
                    world.create(id, 1, &format!("/{child:0100}"));
                }
            });
            shards.commit();
            shards.send(client, |world, id| {
                world.request(id, 1, OpCode::GetChildren, |body| {
                    body.put_string("/");
                    body.put_bool(false);
                });
            });
        }
        shards.pass(100);
        let cached = shards.sum(|cnxns| cnxns.lists.bytes());
        assert!((LISTS_MAX / 3..=LISTS_MAX).contains(&cached), "{count} shards: {cached}");
    }
}
