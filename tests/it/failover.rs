//! What clients feel when servers come and go: see `docs/failover.md`.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use ringkeeper_testkit::*;
use rustix::process::{Signal, kill_process};

use super::observers::metric;

/// Clients wait for a leader for a third of the shortest timeout, or a second. A busy machine needs all of it.
const PATIENT: &str = "minSessionTimeout=4000\n4lw.commands.whitelist=*\n";
const CLIENTS: usize = 6;

/// Ends the leader while clients of the others write, and checks that they neither lose their connection nor a write.
#[track_caller]
fn nobody_notices(end: impl Fn(&mut Server)) {
    let mut ensemble = Ensemble::run(3, 0, PATIENT);
    let leader = ensemble.leader();
    let rest: Vec<usize> = (0..3).filter(|index| *index != leader).collect();
    let clients: Vec<Client> = (0..CLIENTS).map(|number| ensemble.servers[rest[number % 2]].client()).collect();
    let (is_over, writers) = (AtomicBool::new(false), AtomicUsize::new(0));
    thread::scope(|scope| {
        for (number, mut client) in clients.into_iter().enumerate() {
            let (is_over, writers) = (&is_over, &writers);
            scope.spawn(move || {
                let path = format!("/n{number}");
                client.call(&create(&path, None)).ok();
                let mut writes = 0;
                while !is_over.load(Ordering::Relaxed) || writes <= 10 {
                    writes += 1;
                    // Several at a time, so that some are on their way to the leader, and some on the way back.
                    let xids = client.pipeline(&[set(&path, None), sync(&path), get(&path, false)]);
                    let replies: Vec<Reply> = xids.iter().map(|_| client.next_reply()).collect();
                    let answered: Vec<(i32, i32)> = replies.iter().map(|reply| (reply.xid, reply.err)).collect();
                    assert_eq!(answered, xids.iter().map(|xid| (*xid, 0)).collect::<Vec<_>>());
                    assert_eq!(replies[2].data().1.version, writes, "each write is done once");
                    writers.fetch_add(usize::from(writes == 1), Ordering::Relaxed);
                }
            });
        }
        wait_for("all clients to write", || (writers.load(Ordering::Relaxed) == CLIENTS).then_some(()));
        end(&mut ensemble.servers[leader]);
        ensemble.wait_for_leader_among(&rest);
        rest.iter().for_each(|index| ensemble.wait_for_mode(*index, "serving", |_| true));
        thread::sleep(Duration::from_millis(300));
        is_over.store(true, Ordering::Relaxed);
    });
    let kept = rest.iter().filter_map(|index| metric(&ensemble.servers[*index], "ringkeeper_clients_kept"));
    assert_eq!(kept.sum::<i64>(), CLIENTS as i64);
}

#[test]
fn clients_of_other_servers_do_not_notice_that_the_leader_dies() {
    nobody_notices(Server::kill);
}

#[test]
fn clients_of_other_servers_do_not_notice_that_the_leader_stops() {
    nobody_notices(Server::stop);
}

/// A client gives up a connection on which its ping gets no reply.
#[test]
fn pings_are_answered_above_the_outstanding_limit_while_the_leader_is_silent() {
    // The leader stays, however long the ping waits.
    let settings = format!("{PATIENT}globalOutstandingLimit=10\nringkeeper.leaderTimeoutMs=0\nsyncLimit=1000\n");
    let mut ensemble = Ensemble::run(3, 0, &settings);
    let leader = ensemble.leader();
    let mut client = Client::connect_for(&ensemble.servers[(leader + 1) % 3].address(), 12_000);
    kill_process(ensemble.servers[leader].pid(), Signal::STOP).expect("it runs");
    let xids = client.pipeline(&vec![set("/", None); 100]);
    client.send_as(-2, &PING);
    // The leader may answer some writes before the signal stops it.
    let early = std::iter::repeat_with(|| client.next_reply()).take_while(|reply| reply.xid != -2).count();
    assert!(early < 50, "the ping has waited for {early} writes");
    kill_process(ensemble.servers[leader].pid(), Signal::CONT).expect("it runs");
    xids[early..].iter().for_each(|xid| assert_eq!(client.next_reply().xid, *xid));
}

/// Another server may have a leader.
#[test]
fn a_server_without_a_majority_lets_its_clients_go() {
    let mut ensemble = Ensemble::run(3, 0, PATIENT);
    let leader = ensemble.leader();
    let (stays, dies) = ((leader + 1) % 3, (leader + 2) % 3);
    let mut client = ensemble.servers[stays].client();
    client.call(&create("/n", None)).ok();
    ensemble.servers[dies].kill();
    ensemble.servers[leader].kill();
    client.send(&set("/n", None));
    assert!(client.try_next().is_none(), "nothing was committed");
    ensemble.servers[dies].spawn();
    ensemble.wait_for_mode(stays, "serving", |_| true);
    assert_eq!(metric(&ensemble.servers[stays], "ringkeeper_clients_let_go"), Some(1));
}

/// The others may have expired the session, long before `syncLimit` is over.
#[test]
fn a_server_that_is_cut_off_answers_no_ping_after_the_session_timeout() {
    for leads in [false, true] {
        let mut ensemble = Ensemble::run(3, 0, &format!("{PATIENT}syncLimit=1000\n"));
        let home = (ensemble.leader() + usize::from(!leads)) % 3;
        let mut client = Client::connect_for(&ensemble.servers[home].address(), 4000);
        let mut is_answered_after = |ms| {
            thread::sleep(Duration::from_millis(ms));
            client.send_as(-2, &PING);
            client.try_next().is_some()
        };
        assert!((0..10).all(|_| is_answered_after(500)), "the lease is renewed");
        (1..3).for_each(|other| ensemble.servers[(home + other) % 3].freeze());
        assert!(!(0..9).all(|_| is_answered_after(500)), "leader: {leads}");
    }
}
