//! Several real servers on loopback: elections, replication, and servers that stop and return.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::thread;

use ringkeeper_core::proto::client::ConnectRequest;
use ringkeeper_core::proto::txn::{Txn, TxnHeader};
use ringkeeper_core::tree::snapshot_format::SnapshotSource;
use ringkeeper_core::types::{SessionId, WallMs};
use ringkeeper_storage::snapshot;
use ringkeeper_testkit::*;
use rustix::process::{Signal, kill_process};

use super::observers::metric;
use crate::data_guard::wait_for_identity;
use crate::log_replay::has_logged;

/// Makes the leader of three servers log a write that no other server has. Then it kills the followers, so that the
/// leader steps down. Returns the leader and the others.
fn log_at_the_leader_alone(ensemble: &mut Ensemble, path: &str) -> (usize, Vec<usize>) {
    // A follower that is killed before it has saved its identity looks wiped, and waits for the leader.
    wait_for_identity(ensemble);
    let leader = ensemble.leader();
    let rest = ensemble.others(leader);
    let mut client = ensemble.servers[leader].client();
    rest.iter().for_each(|index| ensemble.servers[*index].freeze());
    client.send(&create(path, Some(b"x")));
    wait_for("the write in the log", || has_logged(&ensemble.servers[leader], path).then_some(()));
    rest.iter().for_each(|index| ensemble.servers[*index].kill());
    let address = ensemble.servers[leader].address();
    wait_for("the leader to step down", || {
        try_ask(&address, "srvr").filter(|answer| answer.contains("not currently serving"))
    });
    (leader, rest)
}

#[test]
fn three_servers_elect_a_leader_and_all_of_them_serve_the_same() {
    let mut ensemble = Ensemble::run(3, 0, "");
    let modes: Vec<Option<String>> = (0..3).map(|index| ensemble.mode(index)).collect();
    assert_eq!(modes.iter().flatten().filter(|mode| *mode == "leader").count(), 1, "{modes:?}");
    assert_eq!(modes.iter().flatten().filter(|mode| *mode == "follower").count(), 2, "{modes:?}");
    for (index, server) in ensemble.servers.iter().enumerate() {
        let mut client = server.client();
        let path = format!("/from{index}");
        client.call(&create(&path, Some(b"here"))).ok();
        client.call(&get(&path, false)).ok();
        ensemble.assert_everywhere(&path, Some(b"here"));
    }
}

#[test]
fn one_server_of_three_serves_no_clients() {
    let mut ensemble = Ensemble::new(3, 0, "4lw.commands.whitelist=srvr, ruok\n");
    ensemble.servers[0].spawn();
    let address = ensemble.servers[0].address();
    let answer = wait_for("an answer", || try_ask(&address, "srvr"));
    assert_eq!(answer, "This ZooKeeper instance is not currently serving requests\n");
    assert_eq!(ask(&address, "ruok"), "imok");
    ensemble.servers[1].spawn();
    ensemble.wait_for_mode(0, "serving", |_| true);
    ensemble.wait_for_mode(1, "serving", |_| true);
}

#[test]
fn acknowledged_writes_survive_the_leader_and_the_session_moves() {
    let mut ensemble = Ensemble::run(3, 0, "");
    let leader = ensemble.leader();
    let mut client = ensemble.servers[leader].client();
    client.call(&create("/kept", Some(b"1"))).ok();
    client.call(&create_ephemeral("/mine")).ok();
    let (session, password) = (client.session, client.password);
    ensemble.servers[leader].kill();
    let rest: Vec<usize> = (0..3).filter(|index| *index != leader).collect();
    ensemble.wait_for_leader_among(&rest);
    for index in &rest {
        ensemble.wait_for_mode(*index, "serving", |_| true);
    }
    let moved = wait_for("the session to move", || {
        Client::attach(&ensemble.servers[rest[0]].address(), session, &password)
            .filter(|moved| moved.session == session)
    });
    let mut moved = moved;
    moved.call(&set("/kept", Some(b"2"))).ok();
    ensemble.assert_everywhere("/kept", Some(b"2"));
    ensemble.assert_everywhere("/mine", Some(b"e"));

    ensemble.servers[leader].spawn();
    ensemble.wait_for_mode(leader, "following", |mode| mode == "follower");
    ensemble.assert_everywhere("/kept", Some(b"2"));
    moved.call(&CLOSE_SESSION);
    ensemble.assert_everywhere("/mine", None);
}

#[test]
fn an_abandoned_handshake_does_not_move_the_session() {
    let mut ensemble = Ensemble::run(3, 0, "");
    let leader = ensemble.leader();
    let paused = &ensemble.servers[ensemble.others(leader)[0]];
    let mut client = ensemble.servers[leader].client();
    let (session, password) = (client.session, client.password.to_vec());
    paused.freeze();
    let mut abandoned = Wire::dial(&paused.address());
    abandoned.send(&encoded(&ConnectRequest { session, password, ..new_session(client.timeout_ms) }));
    drop(abandoned);
    paused.thaw();
    paused.client().call(&create("/awake", None)).ok();
    client.call(&create("/still_here", None)).ok();
}

/// Tests of applications expire a session in this way. If the first client were disconnected, it would take the session
/// back before the second has closed it.
#[test]
fn a_second_client_closes_a_session_while_the_first_is_connected() {
    let ensemble = Ensemble::run(3, 0, "");
    for home in 0..3 {
        let mut first = ensemble.servers[home].client();
        let elsewhere = ensemble.servers[(home + 1) % 3].address();
        let mut second = Client::attach(&elsewhere, first.session, &first.password).expect("it exists");
        first.call(&sync("/")).ok();
        second.call(&CLOSE_SESSION).ok();
        first.wire.assert_closed();
    }
}

#[test]
fn a_password_that_is_not_the_sessions_gets_no_session_anywhere() {
    let ensemble = Ensemble::run(3, 0, "");
    let client = ensemble.servers[0].client();
    for server in &ensemble.servers {
        let attached = Client::attach(&server.address(), client.session, &[7; 16]);
        assert!(attached.is_none_or(|attached| attached.session == SessionId::NONE));
    }
}

#[test]
fn an_observer_serves_and_has_no_vote() {
    let mut ensemble = Ensemble::run(2, 1, "");
    assert_eq!(ensemble.mode(2).as_deref(), Some("observer"));
    ensemble.servers[2].client().call(&create("/by_an_observer", Some(b"x"))).ok();
    ensemble.assert_everywhere("/by_an_observer", Some(b"x"));
    ensemble.servers[0].kill();
    let address = ensemble.servers[2].address();
    wait_for("the observer to lose its leader", || {
        try_ask(&address, "srvr").filter(|answer| answer.contains("not currently serving"))
    });
    ensemble.servers[0].spawn();
    ensemble.wait_until_all_serve();
}

#[test]
fn a_server_that_was_away_for_long_comes_back_with_everything() {
    let mut ensemble = Ensemble::run(3, 0, "snapCount=2000\n");
    let leader = ensemble.leader();
    let away = (leader + 1) % 3;
    ensemble.servers[away].kill();
    let mut client = ensemble.servers[leader].client();
    client.call(&create("/n", Some(b""))).ok();
    let data = vec![b'x'; 1000];
    for _ in 0..50 {
        let requests: Vec<Request> = (0..100).map(|_| set("/n", Some(&data))).collect();
        for _ in client.pipeline(&requests) {
            client.next_reply().ok();
        }
    }
    client.call(&set("/n", Some(b"last"))).ok();
    ensemble.servers[away].spawn();
    ensemble.wait_until_all_serve();
    ensemble.assert_everywhere("/n", Some(b"last"));
}

/// The leader keeps a minimum number of transactions in memory, whatever their size: more data than may otherwise wait
/// for one learner.
#[test]
fn a_follower_gets_all_missing_transactions() {
    let mut ensemble = Ensemble::run(3, 0, "jute.maxbuffer=9000000\ninitLimit=600\nsyncLimit=600\n").with_long_waits();
    let leader = ensemble.leader();
    let away = (leader + 1) % 3;
    let mut client = ensemble.servers[leader].client();
    client.call(&create("/n", Some(b""))).ok();
    ensemble.assert_everywhere("/n", Some(b""));
    ensemble.servers[away].kill();
    let data = vec![b'x'; 8 << 20];
    for _ in 0..35 {
        client.call(&set("/n", Some(&data))).ok();
    }
    client.call(&set("/n", Some(b"last"))).ok();
    ensemble.servers[away].spawn();
    ensemble.wait_for_mode(away, "following", |mode| mode == "follower");
    let printed = ensemble.servers[leader].printed();
    assert!(printed.contains(": DIFF\n") && !printed.contains("wait to be sent"), "{printed}");
    ensemble.assert_everywhere("/n", Some(b"last"));
}

/// Memory holds only the minimum, and the transactions that the follower lacks are in several segments on the leader's
/// disk.
const LITTLE_MEMORY: &str = "ringkeeper.committedLogBytes=0\nringkeeper.segmentBytes=1048576\nsnapshotSizeFactor=0\n";

/// A follower stops after the ensemble's first transaction, and misses some thousands. Returns the leader, the
/// follower, and how many snapshots the leader had sent before.
fn with_a_follower_that_is_far_behind(settings: &str) -> (Ensemble, usize, usize, Option<i64>) {
    let mut ensemble = Ensemble::run(3, 0, settings);
    let leader = ensemble.leader();
    let away = (leader + 1) % 3;
    let mut client = ensemble.servers[leader].client();
    client.call(&create("/n", Some(b""))).ok();
    ensemble.assert_everywhere("/n", Some(b""));
    ensemble.servers[away].kill();
    for round in 0..30 {
        let requests = (0..100).map(|i| create(&format!("/n/{round}-{i}"), Some(&[b'x'; 1000])));
        for _ in client.pipeline(&requests.collect::<Vec<Request>>()) {
            client.next_reply().ok();
        }
    }
    client.call(&set("/n", Some(b"last"))).ok();
    let snapshots = metric(&ensemble.servers[leader], "snap_count");
    (ensemble, leader, away, snapshots)
}

/// Whether the server has all writes that it missed.
fn has_caught_up(server: &Server) -> bool {
    let mut client = server.client();
    client.call(&sync("/n"));
    let (data, stat) = client.call(&get("/n", false)).data();
    (data.as_deref(), stat.num_children) == (Some(b"last"), 3000)
}

#[test]
fn a_follower_that_lacks_more_than_memory_has_gets_it_from_the_log() {
    let (mut ensemble, leader, away, snapshots) = with_a_follower_that_is_far_behind(LITTLE_MEMORY);
    ensemble.servers[away].spawn();
    ensemble.wait_for_mode(away, "following", |mode| mode == "follower");
    let printed = ensemble.servers[leader].printed();
    assert!(printed.contains(": DIFF, up to 0x"), "{printed}");
    assert_eq!(metric(&ensemble.servers[leader], "snap_count"), snapshots);
    assert!(has_caught_up(&ensemble.servers[away]));
    // The server recovers the same state from its own log.
    ensemble.servers[away].kill();
    ensemble.servers[away].spawn();
    ensemble.wait_for_mode(away, "following", |mode| mode == "follower");
    assert!(has_caught_up(&ensemble.servers[away]));
}

/// A snapshot would cost the follower its restore window, and the history for persistent watches.
#[test]
fn transactions_that_leave_memory_early_stay_in_the_log() {
    let mut ensemble = Ensemble::run(3, 0, "snapCount=100\nringkeeper.logRetentionBytes=0\n");
    let leader = ensemble.leader();
    let away = (leader + 1) % 3;
    let mut client = ensemble.servers[leader].client();
    client.call(&create("/n", Some(b""))).ok();
    ensemble.assert_everywhere("/n", Some(b""));
    ensemble.servers[away].kill();
    for _ in 0..600 {
        client.call(&set("/n", Some(&[7; 50_000]))).ok();
    }
    client.call(&set("/n", Some(b"last"))).ok();
    ensemble.servers[away].spawn();
    ensemble.wait_for_mode(away, "following", |mode| mode == "follower");
    ensemble.assert_everywhere("/n", Some(b"last"));
    let printed = ensemble.servers[leader].printed();
    assert!(!printed.contains(": SNAP"), "{printed}");
}

#[test]
fn a_follower_that_lacks_more_than_the_log_may_send_gets_a_snapshot() {
    let settings = LITTLE_MEMORY.replace("Factor=0", "Factor=-1");
    let (mut ensemble, leader, away, snapshots) = with_a_follower_that_is_far_behind(&settings);
    ensemble.servers[away].spawn();
    ensemble.wait_for_mode(away, "following", |mode| mode == "follower");
    assert_eq!(metric(&ensemble.servers[leader], "snap_count"), snapshots.map(|count| count + 1));
    assert!(has_caught_up(&ensemble.servers[away]));
}

#[test]
fn a_follower_drops_its_tree_before_it_receives_a_snapshot() {
    const TREE_BYTES: u64 = 100_000_000;
    let settings = "ringkeeper.committedLogBytes=0\nsnapshotSizeFactor=-1\ninitLimit=600\nsyncLimit=600\n";
    let mut ensemble = Ensemble::run(3, 0, settings).with_long_waits();
    let leader = ensemble.leader();
    let (away, mut client) = ((leader + 1) % 3, ensemble.servers[leader].client());
    for number in 0..1000 {
        client.call(&create(&format!("/{number}"), Some(&vec![7; TREE_BYTES as usize / 1000]))).ok();
    }
    kill_process(ensemble.servers[away].pid(), Signal::TERM).expect("it runs");
    ensemble.wait_for("its last snapshot", |ensemble| ensemble.servers[away].exit_code());
    assert_eq!(ensemble.servers[away].wait_for_end(), Some(0));
    for _ in client.pipeline(&vec![set("/0", Some(b"later")); 1000]) {
        client.next_reply().ok();
    }
    let snapshots = metric(&ensemble.servers[leader], "snap_count");
    // The allocator skips a purge while its timer runs one, and then keeps freed pages for some seconds. Without the
    // timer, the peak depends on the server's own purge alone.
    ensemble.servers[away].environment.push(("_RJEM_MALLOC_CONF", "dirty_decay_ms:-1".into()));
    ensemble.servers[away].spawn();
    ensemble.wait_for_mode(away, "following", |mode| mode == "follower");
    let (empty, full) = (Server::run("").peak_bytes(), ensemble.servers[away].peak_bytes());
    assert_eq!(metric(&ensemble.servers[leader], "snap_count"), snapshots.map(|count| count + 1));
    assert!((TREE_BYTES..TREE_BYTES * 7 / 4).contains(&(full - empty)), "from {empty} to {full} bytes");
    ensemble.assert_everywhere("/0", Some(b"later"));
}

#[test]
fn a_broadcast_shard_on_its_own_core_sends_proposals_diffs_and_snapshots() {
    require!(Need::TwoCores);
    let apart = format!("{LITTLE_MEMORY}ringkeeper.cores=0-1\nringkeeper.broadcastCore=0\nringkeeper.clientCores=0\n");
    for (factor, sync) in [("Factor=0", ": DIFF, up to 0x"), ("Factor=-1", ": SNAP")] {
        let (mut ensemble, leader, away, _) = with_a_follower_that_is_far_behind(&apart.replace("Factor=0", factor));
        ensemble.servers[away].spawn();
        ensemble.wait_for_mode(away, "following", |mode| mode == "follower");
        let printed = ensemble.servers[leader].printed();
        assert!(printed.contains("core 0: ordering+clients; core 1: broadcast") && printed.contains(sync), "{printed}");
        assert!(has_caught_up(&ensemble.servers[away]));
        // The last messages of a leader that stops name its successor.
        ensemble.servers[leader].stop();
        ensemble.wait_for_leader_among(&[away, 3 - leader - away]);
        assert!(has_caught_up(&ensemble.servers[away]));
    }
}

/// Part of the missing transactions was sent before the leader found the damage.
#[test]
fn a_follower_gets_a_snapshot_where_the_leaders_log_is_corrupt() {
    let (mut ensemble, leader, away, snapshots) = with_a_follower_that_is_far_behind(LITTLE_MEMORY);
    let dir = ensemble.servers[leader].log_dir();
    let files = fs::read_dir(&dir).expect("it is there").map(|entry| entry.expect("it can be read").path());
    let is_segment = |path: &PathBuf| path.file_name().unwrap().to_str().unwrap().starts_with("ringlog.");
    let mut segments: Vec<PathBuf> = files.filter(is_segment).collect();
    segments.sort();
    let file = fs::File::options().read(true).write(true).open(&segments[1]).expect("there are several");
    let mut bytes = [0; 16];
    file.read_exact_at(&mut bytes, 600_000).expect("it can be read");
    file.write_all_at(&bytes.map(|byte| byte ^ 0x10), 600_000).expect("it can be written");
    file.sync_all().expect("it can be flushed");
    ensemble.servers[away].spawn();
    ensemble.wait_for_mode(away, "following", |mode| mode == "follower");
    let printed = ensemble.servers[leader].printed();
    assert_eq!(printed.matches("cannot be sent to a learner").count(), 1, "{printed}");
    assert_eq!(metric(&ensemble.servers[leader], "snap_count"), snapshots.map(|count| count + 1));
    assert!(has_caught_up(&ensemble.servers[away]));
}

#[test]
fn corruption_in_the_middle_of_a_log_is_healed_by_the_leader() {
    let mut ensemble = Ensemble::run(3, 0, "");
    let leader = ensemble.leader();
    let hurt = (leader + 1) % 3;
    let mut client = ensemble.servers[leader].client();
    client.call(&create("/n", Some(b""))).ok();
    for i in 0..200 {
        client.call(&set("/n", Some(format!("{i}").as_bytes()))).ok();
    }
    ensemble.assert_everywhere("/n", Some(b"199"));
    ensemble.servers[hurt].kill();
    let dir = ensemble.servers[hurt].log_dir();
    let segment = fs::read_dir(&dir).expect("it is there").map(|entry| entry.expect("it can be read").path());
    let mut segments: Vec<_> =
        segment.filter(|path| path.file_name().unwrap().to_str().unwrap().starts_with("ringlog.")).collect();
    segments.sort();
    let mut bytes = fs::read(&segments[0]).expect("it can be read");
    // In a record: on a slow disk, a fixed position may be padding.
    let paths = bytes.windows(6).enumerate().filter(|(_, path)| *path == b"\0\0\0\x02/n");
    let at = paths.map(|(at, _)| at).nth(30).expect("the log has the writes");
    bytes[at] ^= 0x10;
    fs::write(&segments[0], bytes).expect("it can be written");
    ensemble.servers[hurt].spawn();
    ensemble.wait_for_mode(hurt, "following", |mode| mode == "follower");
    assert!(ensemble.servers[hurt].printed().contains("is set aside in"), "it says so");
    assert!(!ensemble.servers[hurt].printed().contains("ringkeeper-log repair"), "that is for standalone servers");
    ensemble.assert_everywhere("/n", Some(b"199"));
}

/// Two servers are a quorum, but here one has no data, and the other lacks some.
#[test]
fn a_server_that_has_lost_its_data_does_not_vote_before_it_has_it_again() {
    let mut ensemble = Ensemble::new(3, 0, "db.autocreate=false\n");
    for server in &mut ensemble.servers {
        server.dir.write("data/initialize", "");
        server.spawn();
    }
    ensemble.wait_until_all_serve();
    let leader = ensemble.leader();
    let (behind, emptied) = ((leader + 1) % 3, (leader + 2) % 3);
    let mut client = ensemble.servers[leader].client();
    client.call(&create("/before", Some(b"x"))).ok();
    ensemble.assert_everywhere("/before", Some(b"x"));
    ensemble.servers[behind].kill();
    client.call(&create("/acknowledged", Some(b"x"))).ok();
    ensemble.servers.iter_mut().for_each(Server::kill);
    fs::remove_dir_all(ensemble.servers[emptied].log_dir()).expect("it can be removed");

    ensemble.servers[behind].spawn();
    ensemble.servers[emptied].spawn();
    wait_for("a vote of each", || {
        let looks = |index: usize| ensemble.servers[index].printed().contains("New election");
        (looks(behind) && looks(emptied)).then_some(())
    });
    // An election ends within one of its timeouts.
    let timeouts = || ensemble.servers[behind].printed().matches("Notification time out").count();
    let before = timeouts();
    wait_for("an election in vain", || (timeouts() >= before + 2).then_some(()));
    assert_eq!((ensemble.mode(behind), ensemble.mode(emptied)), (None, None));
    assert!(ensemble.servers[emptied].printed().contains("Unexpected empty data tree"));
    ensemble.servers[leader].spawn();
    ensemble.wait_until_all_serve();
    ensemble.assert_everywhere("/acknowledged", Some(b"x"));

    // From now on its vote counts, also after a restart.
    ensemble.servers.iter_mut().for_each(Server::kill);
    ensemble.servers[behind].spawn();
    ensemble.servers[emptied].spawn();
    for index in [behind, emptied] {
        ensemble.wait_for_mode(index, "serving", |_| true);
    }
    ensemble.assert_everywhere("/acknowledged", Some(b"x"));
}

/// The reason for the difference does not matter. Here, its snapshot was rewritten with other data.
#[test]
fn a_follower_whose_tree_is_not_the_leaders_says_so_and_copies_it() {
    const ALARM: &str = "Digests are not matching";
    const NO_SNAPSHOT: &str = "so no snapshot is taken";
    let newest_snapshot =
        |dir: &std::path::Path| snapshot::list(dir).unwrap().first().map(|it| snapshot::load(it).unwrap());
    let mut ensemble = Ensemble::run(3, 0, "4lw.commands.whitelist=*\n");
    let leader = ensemble.leader();
    let wrong = (leader + 1) % 3;
    ensemble.servers[leader].client().call(&create("/n", Some(b"right"))).ok();
    ensemble.assert_everywhere("/n", Some(b"right"));
    let dir = ensemble.servers[wrong].log_dir();
    let stopped = (0..5).find_map(|_| {
        ensemble.servers[wrong].stop();
        if !ensemble.servers[wrong].printed().contains(NO_SNAPSHOT) {
            return newest_snapshot(&dir);
        }
        // It stopped before it had learned that everything is committed.
        ensemble.servers[wrong].spawn();
        ensemble.wait_for_mode(wrong, "following", |mode| mode == "follower");
        None
    });
    let mut data_tree = stopped.expect("a stop leaves a snapshot").data_tree;
    let header = TxnHeader { session: SessionId(1), cxid: 1, zxid: data_tree.tree().zxid(), time: WallMs(1) };
    data_tree.apply(&header, &Txn::SetData { path: "/n".into(), data: Some(b"wrong"[..].into()), version: 1 });
    snapshot::write(&dir, &SnapshotSource::of(&data_tree, true), |_| {}).expect("it can be written");

    ensemble.servers[wrong].spawn();
    ensemble.wait_for_mode(wrong, "following", |mode| mode == "follower");
    ensemble.assert_everywhere("/n", Some(b"right"));
    assert!(ensemble.servers[wrong].printed().contains("a quorum has another tree than this server"));
    let kept = newest_snapshot(&dir.join("older-history.1"));
    assert_eq!(kept.expect("the files are kept").data_tree.tree().digest(), data_tree.tree().digest());
    ensemble.servers[leader].client().call(&create("/after", Some(b"x"))).ok();
    ensemble.assert_everywhere("/after", Some(b"x"));
    for server in &ensemble.servers {
        assert!(!server.printed().contains(ALARM), "the trees are compared before a write depends on them");
    }
}

#[test]
fn a_whole_ensemble_that_is_killed_comes_back_with_everything() {
    let mut ensemble = Ensemble::run(3, 0, "");
    let mut client = ensemble.servers[0].client();
    client.call(&create("/kept", Some(b"1"))).ok();
    for round in 0..3_u8 {
        let mut client = ensemble.servers[usize::from(round)].client();
        client.call(&set("/kept", Some(&[round]))).ok();
        ensemble.servers.iter_mut().for_each(Server::kill);
        ensemble.servers.iter_mut().for_each(Server::spawn);
        ensemble.wait_until_all_serve();
        ensemble.assert_everywhere("/kept", Some(&[round]));
    }
}

/// When the leader returns, it loses the transactions that no other server had (TRUNC).
#[test]
fn a_lost_leaders_own_transaction_is_cut() {
    let mut ensemble = Ensemble::run(3, 0, "");
    let path = "/nobody_knows";
    let (leader, rest) = log_at_the_leader_alone(&mut ensemble, path);
    ensemble.servers[leader].kill();
    rest.iter().for_each(|index| ensemble.servers[*index].spawn());
    ensemble.wait_for_leader_among(&rest);
    // Start it before the new epoch has a transaction. Afterwards it would get a SNAP.
    ensemble.servers[leader].spawn();
    ensemble.wait_until_all_serve();
    ensemble.servers[rest[0]].client().call(&create("/known", Some(b"x"))).ok();
    ensemble.assert_everywhere(path, None);
    ensemble.assert_everywhere("/known", Some(b"x"));
    assert!(ensemble.servers[leader].printed().contains("Truncating log to get in sync with the leader"));
    ensemble.servers.iter_mut().for_each(Server::kill);
    ensemble.servers.iter_mut().for_each(Server::spawn);
    ensemble.wait_until_all_serve();
    ensemble.assert_everywhere(path, None);
}

#[test]
fn a_replaced_leader_rolls_back_without_reading_or_writing_a_snapshot() {
    let mut ensemble = Ensemble::run(3, 0, "");
    let (lost, known) = ("/nobody_knows", "/known");
    let (leader, rest) = log_at_the_leader_alone(&mut ensemble, lost);
    let dir = ensemble.servers[leader].log_dir();
    let work = |server: &Server| {
        (server.printed().matches("Snapshot loaded").count(), snapshot::list(&dir).expect("it can be read"))
    };
    let before = work(&ensemble.servers[leader]);
    wait_for("its clients to go", || ensemble.servers[leader].printed().find("Closing the connections of all"));
    ensemble.servers[leader].freeze();
    rest.iter().for_each(|index| ensemble.servers[*index].spawn());
    ensemble.wait_for_leader_among(&rest);
    ensemble.servers[leader].thaw();
    ensemble.wait_for_mode(leader, "following", |mode| mode == "follower");
    assert!(ensemble.servers[leader].printed().contains("Keeping the transactions after"));
    assert_eq!(work(&ensemble.servers[leader]), before);
    ensemble.servers[leader].client().call(&create(known, Some(b"x"))).ok();
    ensemble.assert_everywhere(lost, None);
    ensemble.servers[leader].kill();
    ensemble.servers[leader].spawn();
    ensemble.wait_until_all_serve();
    ensemble.assert_everywhere(lost, None);
    ensemble.assert_everywhere(known, Some(b"x"));
    assert!(!ensemble.servers[leader].printed().contains("is set aside in"));
}

/// A restarted server reads its log back to truncate it (TRUNC), and finds an obstacle that does not mean damage.
#[test]
fn a_history_that_cannot_be_read_at_the_moment_is_kept() {
    let mut ensemble = Ensemble::run(3, 0, "");
    let path = "/nobody_knows";
    let (leader, rest) = log_at_the_leader_alone(&mut ensemble, path);
    // A running leader would roll back in memory.
    ensemble.servers[leader].kill();
    ensemble.servers[leader].spawn();
    wait_for("its recovery", || try_ask(&ensemble.servers[leader].address(), "srvr").filter(|it| !it.is_empty()));
    // The others elect a new leader.
    ensemble.servers[leader].freeze();
    rest.iter().for_each(|index| ensemble.servers[*index].spawn());
    ensemble.wait_for_leader_among(&rest);
    // It has the name of a segment, but cannot be mapped.
    let obstacle = ensemble.servers[leader].log_dir().join("ringlog.00000000000000ff");
    fs::create_dir(&obstacle).expect("it can be made");
    let server = &mut ensemble.servers[leader];
    server.thaw();
    let code = server.wait_for_end().expect("no signal ends it");
    let printed = server.printed();
    assert!(!printed.contains("is set aside in"), "{printed}");
    fs::remove_dir(&obstacle).expect("it is there still");

    assert!(code != 0 && printed.contains("the state could not be read back from disk: cannot map"), "{printed}");
    server.spawn();
    ensemble.wait_until_all_serve();
    ensemble.assert_everywhere(path, None);
}

/// See `docs/internals/decisions/0006-next-epoch.md`. Epochs have 1,000 transactions here, and there is an observer.
#[test]
fn clients_do_not_notice_a_new_epoch() {
    let mut ensemble = Ensemble::run(3, 1, "ringkeeper.epochTransactions=1000\n4lw.commands.whitelist=*\n");
    let leader = ensemble.leader();
    let looked = |ensemble: &Ensemble| -> Vec<Option<i64>> {
        ensemble.servers.iter().map(|server| metric(server, "looking_count")).collect()
    };
    let before = looked(&ensemble);
    let clients = ensemble.servers.iter().enumerate().map(|(index, server)| (index, server.client()));
    let writers: Vec<_> = clients
        .map(|(index, mut client)| {
            thread::spawn(move || {
                client.call(&create_ephemeral(&format!("/mine{index}"))).ok();
                let path = format!("/n{index}");
                client.call(&create(&path, None)).ok();
                for round in 0..50 {
                    let sets: Vec<Request> =
                        (0..50).map(|n| set_version(&path, Some(b"data"), round * 50 + n)).collect();
                    for xid in client.pipeline(&sets) {
                        let reply = client.next_reply();
                        assert_eq!((reply.xid, reply.err), (xid, 0), "{index}");
                    }
                }
                client.assert_alive();
                client
            })
        })
        .collect();
    let mut clients: Vec<Client> = writers.into_iter().map(|writer| writer.join().expect("it wrote all")).collect();
    let epochs = clients[0].call(&create("/last", None)).zxid >> 32;
    assert!(epochs > 8, "10,000 transactions came to {epochs} epochs");
    assert_eq!((ensemble.leader(), looked(&ensemble)), (leader, before), "nobody looked for a leader");
    for index in 0..4 {
        ensemble.assert_everywhere(&format!("/mine{index}"), Some(b"e"));
    }
    // The files are still valid, and a server that was stopped can return.
    ensemble.servers.iter_mut().for_each(Server::kill);
    ensemble.servers.iter_mut().for_each(Server::spawn);
    ensemble.wait_until_all_serve();
    ensemble.assert_everywhere("/n3", Some(b"data"));
}
