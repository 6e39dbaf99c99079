//! Many clients with long requests at once: the queue of jobs, and the memory for deferred work.

use super::large_reads::{create_many, restore};
use super::*;
use crate::cnxn::jobs::RUNNING_MAX;
use crate::proto::client::XID_PING;

const LIMIT_BYTES: usize = 1 << 20;

fn with_little_memory() -> World {
    World::new(Settings { deferred_bytes_max: LIMIT_BYTES, ..Settings::default() })
}

fn clients(world: &mut World, count: usize) -> Vec<CnxnId> {
    (0..count).map(|_| world.client()).collect()
}

fn list_root(world: &mut World, id: CnxnId) {
    world.request(id, 1, OpCode::GetChildren, |body| {
        body.put_string("/");
        body.put_bool(false);
    });
}

fn set_root(world: &mut World, id: CnxnId, bytes: usize) {
    world.request(id, 1, OpCode::SetData, |body| {
        body.put_string("/");
        body.put_buffer(Some(&vec![7; bytes]));
        body.put_int(-1);
    });
}

fn take_turn(world: &mut World) {
    world.look_once();
    world.cnxns.run_deferred();
}

fn wait_of(world: &World, id: CnxnId) -> Option<Wait> {
    world.cnxns.slots.get(id).unwrap().wait
}

fn headers(world: &mut World, id: CnxnId, count: usize) -> Vec<ReplyHeader> {
    world.frames(id, count).iter().map(|frame| ReplyHeader::decode(&mut JuteReader::new(frame)).unwrap()).collect()
}

/// The clients in the order of their replies, until there are `count` replies.
fn order_of_replies(world: &mut World, herd: &[CnxnId], count: usize) -> Vec<usize> {
    let mut order = Vec::new();
    while order.len() < count {
        take_turn(world);
        assert!(world.cnxns.slots.iter().filter(|cnxn| cnxn.has_long_reply()).count() <= RUNNING_MAX);
        for (number, id) in herd.iter().enumerate() {
            order.extend(world.replies(*id).iter().map(|_| number));
        }
    }
    order
}

#[test]
fn a_few_jobs_run_at_a_time_and_they_finish_in_the_order_of_arrival() {
    let mut world = World::new(Settings::default());
    let herd = clients(&mut world, 5 * RUNNING_MAX);
    let paths = create_many(&mut world, herd[0], work::turn_units() + 1);
    let seen = world.cnxns.tree().zxid();
    for id in &herd {
        restore(&mut world, *id, seen, &paths);
    }
    let order = order_of_replies(&mut world, &herd, herd.len());
    assert!(order.iter().enumerate().all(|(place, number)| place.abs_diff(*number) < RUNNING_MAX), "{order:?}");
    take_turn(&mut world);
    assert_eq!(world.cnxns.deferred_bytes(), DeferredBytes::default());
}

#[test]
fn turns_without_a_restore_follow_one_that_sets_many_persistent_watches() {
    const TURNS: usize = 8;
    let mut world = World::new(Settings::default());
    let herd = clients(&mut world, 3 * RUNNING_MAX);
    // A persistent watch counts for the data and for the children.
    let watches = TURNS * work::turn_units() / work::cost::RESTORE_WATCH;
    let paths: Vec<String> = (0..watches / 2).map(|number| format!("/setting-{number:08}")).collect();
    let seen = world.cnxns.tree().zxid();
    for id in &herd {
        world.request(*id, -8, OpCode::SetWatches2, |body| {
            body.put_long(seen.0);
            for list in [&[], &[], &[], &paths[..], &[]] {
                body.put_vector(list, |out, path| out.put_string(path));
            }
        });
    }
    let mut turns = Vec::new();
    for turn in 0..2 * TURNS * herd.len() {
        take_turn(&mut world);
        turns.resize(world.cnxns.watches.count() / watches, turn);
    }
    assert_eq!(turns.len(), herd.len());
    assert!(turns.windows(2).all(|pair| (TURNS..TURNS + 3).contains(&(pair[1] - pair[0]))), "{turns:?}");
    assert_eq!(order_of_replies(&mut world, &herd, herd.len()).len(), herd.len());
}

#[test]
fn all_requests_that_restore_a_client_keep_one_place_and_show_no_new_zxid() {
    let mut world = World::new(Settings::default());
    let old = clients(&mut world, 5 * RUNNING_MAX);
    let paths = create_many(&mut world, old[0], 1000);
    let sessions: Vec<_> = old.iter().map(|id| world.cnxns.slots.get(*id).unwrap().session().unwrap()).collect();
    let herd: Vec<CnxnId> = sessions.into_iter().map(|session| world.reconnect(session)).collect();
    world.settle();
    let seen = world.cnxns.tree().zxid();
    for id in &herd {
        world.taken(*id);
        for _ in 0..3 {
            restore(&mut world, *id, seen, &paths);
        }
    }
    let order = order_of_replies(&mut world, &herd[..herd.len() - 1], 3 * RUNNING_MAX);
    assert!(order.iter().filter(|number| **number == 0).count() == 3, "{order:?}");

    let last = herd[herd.len() - 1];
    world.request(last, XID_PING, OpCode::Ping, |_| {});
    let zxids: Vec<Zxid> = headers(&mut world, last, 4).iter().map(|header| header.zxid).collect();
    assert_eq!(zxids, [Zxid::ZERO, Zxid::ZERO, Zxid::ZERO, seen], "the handshake has named no zxid");
}

#[test]
fn pings_are_answered_while_a_job_waits_or_runs() {
    let (mut world, _) = with_a_long_list();
    let herd = clients(&mut world, 2);
    for id in &herd {
        list_root(&mut world, *id);
        world.request(*id, XID_PING, OpCode::Ping, |_| {});
    }
    for _ in 0..200 {
        world.look_once();
        world.pass(100);
    }
    assert_eq!([wait_of(&world, herd[0]), wait_of(&world, herd[1])], [Some(Wait::LongReply), Some(Wait::Job)]);
    for id in &herd {
        let mut output = Vec::new();
        assert_eq!(world.cnxns.take_output(*id, &mut output), None);
        let header = ReplyHeader::decode(&mut JuteReader::new(&output[4..])).unwrap();
        assert_eq!((output.len(), header.xid), (20, XID_PING));
        let input = &mut world.sockets.get_mut(&id.slot).unwrap().input;
        world.now = world.now.after_ms(look_ahead::STALLED_MS);
        let progress = [(); 2].map(|()| world.cnxns.received(world.now, *id, input));
        assert!(progress.iter().any(|it| matches!(it, Progress::Need(_))), "it would not see the client leave");
    }
    for id in &herd {
        assert_eq!(headers(&mut world, *id, 1)[0].xid, 1);
    }
}

#[test]
fn a_job_does_not_wait_for_a_herd_of_another_class() {
    let (mut world, lister) = with_a_long_list();
    let herd = clients(&mut world, 10 * RUNNING_MAX);
    let paths = create_many(&mut world, herd[0], work::turn_units() + 1);
    let seen = world.cnxns.tree().zxid();
    for id in &herd {
        restore(&mut world, *id, seen, &paths);
    }
    world.look_once();
    list_root(&mut world, lister);
    while world.replies(lister).is_empty() {
        take_turn(&mut world);
    }
    let restored: usize = herd.iter().map(|id| world.replies(*id).len()).sum();
    assert!(restored < herd.len() / 2, "{restored}");
}

#[test]
fn pings_behind_unread_requests_are_presumed_and_real_ones_still_get_replies() {
    const INTERVAL_MS: u64 = 2_500;
    const PING: (i32, i32) = (XID_PING, 0);
    for sent in [0, 1] {
        let mut world = with_little_memory();
        let writers = clients(&mut world, 3);
        let late = world.client();
        for id in &writers {
            set_root(&mut world, *id, LIMIT_BYTES / 2);
        }
        world.look_once();
        assert!(!announce(&mut world, late, LIMIT_BYTES / 2));
        world.pass(100);
        for _ in 0..2 {
            for _ in 0..INTERVAL_MS / 100 {
                assert_eq!(world.replies(late), []);
                world.pass(100);
            }
            assert_eq!(world.replies(late), [PING]);
        }
        world.commit();
        world.cnxns.run_deferred();
        set_root(&mut world, late, LIMIT_BYTES / 2);
        for _ in 0..sent {
            world.request(late, XID_PING, OpCode::Ping, |_| {});
        }
        world.settle();
        assert_eq!(world.replies(late), [(1, 0), PING][..=sent]);
        world.pass(100);
        world.pass(100);
        world.request(late, XID_PING, OpCode::Ping, |_| {});
        world.look_once();
        assert_eq!(world.replies(late), [PING]);
    }
}

#[test]
fn clients_that_list_the_same_version_share_one_list() {
    let turns_for = |count: usize| {
        let (mut world, _) = with_a_long_list();
        let herd = clients(&mut world, count);
        for id in &herd {
            list_root(&mut world, *id);
        }
        let mut turns = 0;
        while herd.iter().any(|id| world.cnxns.slots.get(*id).unwrap().queued() == 0) {
            take_turn(&mut world);
            turns += 1;
        }
        let lists: Vec<Vec<u8>> = herd.iter().map(|id| world.taken(*id)).collect();
        assert!(lists.iter().all(|list| *list == lists[0]));
        turns
    };
    let alone = turns_for(1);
    let together = turns_for(RUNNING_MAX);
    assert!(together <= alone + 2 * RUNNING_MAX, "{together} turns, and {alone} for one");
}

#[test]
fn clients_that_do_not_read_hold_up_no_job() {
    let (mut world, lister) = with_a_long_list();
    set_root(&mut world, lister, 500_000);
    world.settle();
    world.taken(lister);
    for id in clients(&mut world, 2 * RUNNING_MAX) {
        world.request(id, 1, OpCode::MultiRead, |body| {
            for _ in 0..10 {
                MultiHeader { op: OpCode::GetData as i32, done: false, err: -1 }.encode(body);
                body.put_string("/");
                body.put_bool(false);
            }
            MultiHeader::END.encode(body);
        });
    }
    world.look_once();
    list_root(&mut world, lister);
    assert_eq!(headers(&mut world, lister, 1)[0].err, 0);
}

#[test]
fn large_reads_wait_while_the_memory_for_output_is_used_up() {
    const DATA_BYTES: usize = 100_000;
    let mut world = World::new(Settings { output_bytes_max: 10 * DATA_BYTES, ..Settings::default() });
    let herd = clients(&mut world, 100);
    set_root(&mut world, herd[0], DATA_BYTES);
    world.settle();
    world.taken(herd[0]);
    for id in &herd {
        world.request(*id, 1, OpCode::GetData, |body| {
            body.put_string("/");
            body.put_bool(false);
        });
    }
    let mut answered = 0;
    while answered < herd.len() {
        for _ in 0..20 {
            take_turn(&mut world);
            for id in &herd {
                world.cnxns.count_output(*id);
            }
        }
        assert!(!world.cnxns.has_deferred_work(), "the shard must not spin");
        let replies: usize = herd.iter().map(|id| world.replies(*id).len()).sum();
        assert!((1..=25).contains(&replies), "{replies}");
        answered += replies;
    }
}

#[test]
fn pipelined_writes_stop_at_half_of_the_limit_and_short_ones_continue() {
    const DATA_BYTES: usize = 50_000;
    let half = LIMIT_BYTES / 2 / DATA_BYTES;
    for count in [half - 1, half + 2, 10 * half] {
        let mut world = with_little_memory();
        let writer = world.client();
        let bystander = world.client();
        for _ in 0..count {
            set_root(&mut world, writer, DATA_BYTES);
            world.look_once();
        }
        let accepted = world.cnxns.outstanding();
        assert!(if count < half { accepted == count } else { accepted <= half + 2 }, "{accepted} of {count}");
        set_root(&mut world, bystander, 10);
        set_root(&mut world, bystander, 10);
        world.look_once();
        assert_eq!(world.cnxns.outstanding(), accepted + 2);
        let mut answered = 0;
        while answered < count {
            world.settle();
            answered += world.replies(writer).len();
        }
        world.look_once();
        assert_eq!(world.cnxns.deferred_bytes(), DeferredBytes::default());
    }
}

#[test]
fn long_requests_stay_in_the_socket_at_the_limit_and_are_read_in_order() {
    let mut world = with_little_memory();
    let writers = clients(&mut world, 3);
    let late = clients(&mut world, 2);
    for id in &writers {
        set_root(&mut world, *id, LIMIT_BYTES / 2);
    }
    world.look_once();
    let mut start = BytesMut::from(&(LIMIT_BYTES as i32 / 2).to_be_bytes()[..]);
    for id in &late {
        assert_eq!(world.cnxns.received(world.now, *id, &mut start), Progress::Paused);
    }
    assert!(!world.cnxns.has_deferred_work() && world.cnxns.read_bytes_max(4) < LIMIT_BYTES / 16);
    world.commit();
    for id in &late {
        assert_eq!(wait_of(&world, *id), Some(Wait::Memory));
        world.cnxns.run_deferred();
        assert!(matches!(world.cnxns.received(world.now, *id, &mut start), Progress::Need(_)));
    }
}

#[test]
fn long_requests_count_from_their_beginning_but_slow_senders_delay_others_only_briefly() {
    let mut world = with_little_memory();
    let senders = clients(&mut world, 4);
    let mut start = BytesMut::from(&(LIMIT_BYTES as i32 / 3).to_be_bytes()[..]);
    let mut is_read =
        |world: &mut World, id| matches!(world.cnxns.received(world.now, id, &mut start), Progress::Need(_));
    assert_eq!(senders.iter().map(|id| is_read(&mut world, *id)).collect::<Vec<_>>(), [true, true, true, false]);
    world.pass(900);
    assert!(!world.cnxns.has_deferred_work());
    world.pass(100);
    world.cnxns.run_deferred();
    assert!(is_read(&mut world, senders[3]));
}

/// Sends the length of a request. Returns whether the server reads the rest.
fn announce(world: &mut World, id: CnxnId, length: usize) -> bool {
    let mut start = BytesMut::from(&(length as i32).to_be_bytes()[..]);
    matches!(world.cnxns.received(world.now, id, &mut start), Progress::Need(_))
}

#[test]
fn a_sender_that_has_stopped_is_charged_only_for_what_it_has_sent() {
    let mut world = with_little_memory();
    let sender = world.client();
    assert!(announce(&mut world, sender, LIMIT_BYTES / 2));
    world.pass(900);
    assert!(world.cnxns.deferred_bytes().sum() >= LIMIT_BYTES / 2);
    world.pass(100);
    assert_eq!(world.cnxns.deferred_bytes().sum(), 4);
}

#[test]
fn medium_requests_pass_the_waiting_ones_within_an_allowance() {
    let mut world = with_little_memory();
    let long = clients(&mut world, 4);
    let medium = clients(&mut world, 3);
    let are_read: Vec<_> = long.iter().map(|id| announce(&mut world, *id, LIMIT_BYTES / 3)).collect();
    assert_eq!(are_read, [true, true, true, false]);
    let are_read: Vec<_> = medium.iter().map(|id| announce(&mut world, *id, LIMIT_BYTES / 10)).collect();
    assert_eq!(are_read, [true, true, false]);
}

#[test]
fn a_close_that_has_waited_long_gets_its_reply() {
    let mut world = with_little_memory();
    let id = world.client();
    world.request(id, 1, OpCode::CloseSession, |_| {});
    world.look_once();
    world.pass(crate::cnxn::output::OUTPUT_STUCK_MS);
    world.commit();
    world.pass(100);
    assert_eq!(world.cnxns.aborted(id), None);
    assert_eq!(headers(&mut world, id, 1)[0].xid, 1);
}

#[test]
fn the_writes_of_a_closed_connection_count_until_they_are_freed() {
    let mut world = with_little_memory();
    let writer = world.client();
    set_root(&mut world, writer, LIMIT_BYTES / 2);
    world.cnxns.received(world.now, writer, &mut world.sockets.get_mut(&writer.slot).unwrap().input);
    let on_their_way = world.cnxns.pack_ordering_requests();
    world.cnxns.disconnected(writer);
    world.pass(100);
    assert!(world.cnxns.deferred_bytes().requests > LIMIT_BYTES / 2);
    drop(on_their_way);
    world.pass(100);
    assert_eq!(world.cnxns.deferred_bytes(), DeferredBytes::default());
}

#[test]
fn the_watches_of_closed_connections_are_removed_before_new_ones_are_set() {
    let mut world = with_little_memory();
    let herd = clients(&mut world, 40);
    let paths = create_many(&mut world, herd[0], 2000);
    let seen = world.cnxns.tree().zxid();
    for id in &herd {
        restore(&mut world, *id, seen, &paths);
    }
    let mut peak = 0;
    while !world.sockets.is_empty() {
        take_turn(&mut world);
        for id in &herd {
            if world.sockets.contains_key(&id.slot) && !world.replies(*id).is_empty() {
                world.cnxns.disconnected(*id);
                world.sockets.remove(&id.slot);
            }
        }
        peak = peak.max(world.cnxns.deferred_bytes().watches);
    }
    assert!((1..2 * LIMIT_BYTES).contains(&peak), "{peak}");
    while world.cnxns.has_deferred_work() {
        world.cnxns.run_deferred();
    }
    assert_eq!(world.cnxns.deferred_bytes(), DeferredBytes::default());
}

#[test]
fn events_are_sent_before_further_ones_are_delivered() {
    check_events(2 * EVENTS_AT_ONCE_MAX, 200);
    check_events(40, 2000);
}

fn check_events(watchers: usize, name_bytes: usize) {
    let mut world = World::new(Settings { deferred_bytes_max: 4 * LIMIT_BYTES, ..Settings::default() });
    let writer = world.client();
    let herd = clients(&mut world, watchers);
    for id in &herd {
        world.request(*id, 1, OpCode::AddWatch, |body| {
            body.put_string("/");
            body.put_int(1);
        });
    }
    for number in 0..300 {
        world.create(writer, 1, &format!("/{number:0name_bytes$}"));
    }
    world.settle();
    let mut peak = 0;
    let mut received = 0;
    while world.cnxns.has_deferred_work() {
        world.cnxns.run_deferred();
        peak = peak.max(world.cnxns.slots.iter().map(Cnxn::queued).sum());
        let ready: Vec<Slot> = world.cnxns.take_ready().collect();
        for slot in ready.into_iter().filter(|slot| *slot != writer.slot) {
            received += world.replies(CnxnId { slot, ..writer }).len();
        }
    }
    assert_eq!(received, 301 * herd.len());
    assert!(peak < 8 * LIMIT_BYTES, "{peak}");
    assert_eq!(world.cnxns.deferred_bytes(), DeferredBytes::default());
}
