//! What clients feel when servers come and go: see `docs/failover.md`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};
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
    repeat("an election within the time for which clients are held", || {
        let mut ensemble = Ensemble::run(3, 0, PATIENT);
        let leader = ensemble.leader();
        let rest = ensemble.others(leader);
        let writers: Vec<Writer> =
            (0..CLIENTS).map(|number| Writer::start(&ensemble.servers[rest[number % 2]])).collect();
        writers.iter().for_each(Writer::wait_for_progress);
        end(&mut ensemble.servers[leader]);
        ensemble.wait_for_leader_among(&rest);
        writers.iter().for_each(Writer::wait_for_progress);
        let connected = writers.into_iter().map(Writer::stop).filter(|is_connected| *is_connected).count();
        if connected < CLIENTS {
            let is_late = rest.iter().any(|index| ensemble.servers[*index].printed().contains("no leader in time"));
            assert!(is_late, "only {connected} clients have kept their connection");
            return None;
        }
        wait_for("the servers to count the kept clients", || {
            let kept = rest.iter().filter_map(|index| metric(&ensemble.servers[*index], "ringkeeper_clients_kept"));
            (kept.sum::<i64>() == CLIENTS as i64).then_some(())
        });
        Some(())
    });
}

/// A client that writes its own znode, and checks that each write is applied exactly once.
struct Writer {
    writes: Arc<AtomicI32>,
    is_stopped: Arc<AtomicBool>,
    /// Returns `None` if the connection was closed.
    thread: thread::JoinHandle<Option<()>>,
}

impl Writer {
    fn start(server: &Server) -> Writer {
        let mut client = server.client();
        let path = client.call(&create_sequential("/n")).path();
        let writes = Arc::new(AtomicI32::new(0));
        let is_stopped = Arc::new(AtomicBool::new(false));
        let (count, stop) = (Arc::clone(&writes), Arc::clone(&is_stopped));
        let thread = thread::spawn(move || {
            while !stop.load(Ordering::Relaxed) {
                // Several at a time, so that some are on their way to the leader, and some on the way back.
                let mut replies = Vec::new();
                for xid in client.pipeline(&[set(&path, None), sync(&path), get(&path, false)]) {
                    let Frame::Reply(reply) = client.try_next()? else { panic!("nothing is watched") };
                    assert_eq!((reply.xid, reply.err), (xid, 0));
                    replies.push(reply);
                }
                let before = count.fetch_add(1, Ordering::Relaxed);
                assert_eq!(replies[2].data().1.version, before + 1, "each write is applied once");
            }
            Some(())
        });
        Writer { writes, is_stopped, thread }
    }

    /// Waits for some further writes, or for the end of the connection.
    fn wait_for_progress(&self) {
        let wanted = self.writes.load(Ordering::Relaxed) + 10;
        let is_done = || self.writes.load(Ordering::Relaxed) >= wanted || self.thread.is_finished();
        wait_for("further writes", || is_done().then_some(()));
    }

    /// Returns whether the client has kept its connection.
    fn stop(self) -> bool {
        self.is_stopped.store(true, Ordering::Relaxed);
        self.thread.join().expect("its replies are right").is_some()
    }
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
    wait_for("the metric", || {
        metric(&ensemble.servers[stays], "ringkeeper_clients_let_go").filter(|count| *count == 1)
    });
}

/// The others may have expired the session, long before `syncLimit` is over.
#[test]
fn a_server_that_is_cut_off_answers_no_ping_after_the_session_timeout() {
    for leads in [false, true] {
        let mut ensemble = Ensemble::run(3, 0, &format!("{PATIENT}syncLimit=1000\n"));
        let home = (ensemble.leader() + usize::from(!leads)) % 3;
        let answers_pings = |client: &mut Client, count: usize| {
            (0..count).all(|_| {
                thread::sleep(Duration::from_millis(500));
                client.send_as(-2, &PING);
                client.try_next().is_some()
            })
        };
        let mut client = repeat("a lease that is renewed", || {
            let mut client = Client::connect_for(&ensemble.servers[home].address(), 4000);
            answers_pings(&mut client, 10).then_some(client)
        });
        (1..3).for_each(|other| ensemble.servers[(home + other) % 3].freeze());
        assert!(!answers_pings(&mut client, 9), "leader: {leads}");
    }
}
