//! The data guard on real servers. The simulator has more mishaps, in more orders.

use std::fs;

use ringkeeper_core::proto::standing::Trust;
use ringkeeper_core::types::{ServerId, Zxid};
use ringkeeper_storage::directory::DataDirs;
use ringkeeper_storage::log::segments;
use ringkeeper_storage::meta::{identity, open_segments};
use ringkeeper_testkit::*;

use super::admin_snapshots::ADMIN;
use super::data_directory::remove_segments;
use super::shell::shell;
use super::status::wait_for_status;

fn wipe(server: &Server) {
    fs::remove_dir_all(server.log_dir()).expect("it has data");
}

/// Runs `recover --accept-loss`, and returns its output.
pub fn accept_loss(server: &Server, options: &[&str]) -> String {
    let mut command = program();
    let done = command.args(["recover", "--accept-loss"]).arg(server.dir.path().join("data")).args(options).output();
    let done = done.expect("it can be run");
    assert!(done.status.success(), "{done:?}");
    String::from_utf8(done.stdout).expect("it is text")
}

fn is_bound(server: &Server) -> bool {
    identity::load(&server.log_dir()).unwrap().is_some_and(|it| it.ensemble.is_bound)
}

pub fn wait_for_identity(ensemble: &Ensemble) {
    wait_for("the identity", || ensemble.servers.iter().all(is_bound).then_some(()));
}

/// Waits until `server` has recorded that the member `id` serves.
fn wait_until_seen(server: &Server, id: i64) {
    wait_for("its position", || identity::load_positions(&server.log_dir()).unwrap().others.remove(&ServerId(id)));
}

/// Only servers 2 and 3 get `/late`. Then 2 has the mishap, and 3 is down.
fn one_forgets(mishap: impl Fn(&Server)) -> Ensemble {
    let mut ensemble = Ensemble::run(3, 0, "");
    ensemble.servers[0].client().call(&create("/early", Some(b""))).ok();
    wait_until_seen(&ensemble.servers[0], 2);
    ensemble.servers[0].stop();
    ensemble.wait_for_leader_among(&[1, 2]);
    ensemble.wait_for_mode(2, "serving", |_| true);
    ensemble.servers[2].client().call(&create("/late", Some(b""))).ok();
    ensemble.servers[1].kill();
    ensemble.servers[2].stop();
    mishap(&ensemble.servers[1]);
    ensemble.servers[..2].iter_mut().for_each(Server::spawn);
    ensemble
}

#[test]
fn a_member_without_its_last_segment_waits_for_the_one_with_the_writes() {
    let delete = |server: &Server| fs::remove_file(segments::last_used(&server.log_dir()).unwrap().unwrap()).unwrap();
    let mut ensemble = one_forgets(delete);
    wait_for_status(&ensemble.servers[0], 1, &["some of its data is missing. It waits for server 3"]);
    ensemble.servers[2].spawn();
    ensemble.wait_until_all_serve();
    ensemble.assert_everywhere("/late", Some(b""));
}

#[test]
fn a_member_that_returns_wiped_leaves_a_warning_and_an_event() {
    const WARNING: &str = "This server has lost data: server ";
    let mut ensemble = Ensemble::new(3, 0, ADMIN);
    ensemble.servers[..2].iter_mut().for_each(Server::spawn);
    ensemble.wait_for_leader_among(&[0, 1]);
    for is_restart in [false, true] {
        ensemble.servers[2].start();
        assert!(!ensemble.servers[2].printed().contains(WARNING), "is_restart: {is_restart}");
        wait_until_seen(&ensemble.servers[0], 3);
        wait_until_seen(&ensemble.servers[1], 3);
        ensemble.servers[2].kill();
    }
    wipe(&ensemble.servers[2]);
    ensemble.servers[2].start();
    let printed = ensemble.servers[2].printed();
    assert_eq!(printed.lines().filter(|line| line.contains("WARN") && line.contains(WARNING)).count(), 1, "{printed}");
    wait_for("the event", || {
        let events = shell(&ensemble.servers[0].address()).args(["events", "--incidents"]).output().unwrap();
        String::from_utf8_lossy(&events.stdout).contains(WARNING).then_some(())
    });
}

#[test]
fn a_member_that_starts_for_the_first_time_replaces_a_dead_leader() {
    let mut ensemble = Ensemble::new(3, 0, "");
    ensemble.servers[..2].iter_mut().for_each(Server::spawn);
    let leader = ensemble.wait_for_leader_among(&[0, 1]);
    let survivor = 1 - leader;
    ensemble.servers[leader].client().call(&create("/a", Some(b""))).ok();
    wait_for("the identity", || is_bound(&ensemble.servers[survivor]).then_some(()));
    ensemble.servers[leader].kill();
    ensemble.servers[2].spawn();
    assert_eq!(ensemble.wait_for_leader_among(&[survivor, 2]), survivor);
}

/// Two intact servers of four need its vote, and its log is the longest.
#[test]
fn a_member_with_the_log_of_another_ensemble_does_not_lead() {
    let with_writes = |voters, count| {
        let mut ensemble = Ensemble::run(voters, 0, "");
        wait_for_identity(&ensemble);
        let mut client = ensemble.servers[0].client();
        for number in 0..count {
            client.call(&create(&format!("/{number}-of-{count}"), Some(b""))).ok();
        }
        ensemble.servers.iter_mut().for_each(Server::kill);
        ensemble
    };
    let (other, mut ensemble) = (with_writes(2, 20), with_writes(4, 1));
    let dir = ensemble.servers[1].log_dir();
    remove_segments(&dir);
    for (sequence, path) in segments::list(&other.servers[0].log_dir()).unwrap() {
        fs::copy(path, segments::path(&dir, sequence)).unwrap();
    }
    ensemble.servers[..3].iter_mut().for_each(Server::spawn);
    let has_decided =
        |it: &mut Ensemble| it.mode(1).is_some() || it.servers[1].printed().contains("waits for server 4");
    ensemble.wait_for("a decision", |it| has_decided(it).then_some(()));
    assert_ne!(ensemble.mode(1).as_deref(), Some("leader"));
    ensemble.servers[3].spawn();
    ensemble.wait_until_all_serve();
    ensemble.assert_everywhere("/0-of-1", Some(b""));
}

#[test]
fn the_script_that_initializes_a_wiped_disk_is_no_override() {
    require!(Need::Program("bash"));
    let mut ensemble = one_forgets(|server| {
        let mut script = isolated_command(repository().join("tools/zkServer-initialize.sh"));
        let done = script.arg("--force").arg("--configfile").arg(server.config_path()).output().unwrap();
        assert!(done.status.success() && server.dir.path().join("data/initialize").exists(), "{done:?}");
    });
    wait_for_status(&ensemble.servers[1], 1, &["new or was wiped. It waits for server 3"]);
    ensemble.servers[2].spawn();
    ensemble.wait_until_all_serve();
    ensemble.assert_everywhere("/late", Some(b""));
}

#[test]
fn a_loss_on_all_members_needs_the_operator_and_is_reported() {
    let mut ensemble = Ensemble::run(3, 0, "");
    wait_for_identity(&ensemble);
    ensemble.servers[0].client().call(&create("/lost", None)).ok();
    let knows_write = |it: &Server| identity::load_positions(&it.log_dir()).unwrap().own.zxid.counter() > 1;
    wait_for("the positions", || ensemble.servers.iter().all(knows_write).then_some(()));
    ensemble.servers.iter_mut().for_each(Server::kill);
    for server in &mut ensemble.servers {
        remove_segments(&server.log_dir());
        server.spawn();
    }
    wait_for_status(&ensemble.servers[0], 1, &["No trusted data has the committed writes", "recover --accept-loss"]);
    assert!(accept_loss(&ensemble.servers[0], &[]).contains("It lacks the committed writes up to 0x1"));
    ensemble.servers[0].kill();
    ensemble.servers[0].spawn();
    ensemble.wait_until_all_serve();
    let files: Vec<_> = ensemble.servers[1..].iter().map(|it| it.log_dir().join("lostWrites")).collect();
    wait_for("the records", || files.iter().all(|file| file.exists()).then_some(()));
    ensemble.servers.iter_mut().for_each(Server::kill);
    ensemble.servers.iter_mut().for_each(Server::spawn);
    ensemble.wait_until_all_serve();
    wait_for_status(&ensemble.servers[1], 1, &["has lost acknowledged writes", "/lostWrites"]);
    files.iter().for_each(|file| fs::remove_file(file).unwrap());
    wait_for_status(&ensemble.servers[0], 0, &[]);
}

#[test]
fn after_the_override_the_member_with_the_lost_writes_stays_out() {
    let mut ensemble = one_forgets(wipe);
    wait_for_status(&ensemble.servers[1], 1, &["new or was wiped. It waits for server 3"]);
    ensemble.servers[1].kill();
    accept_loss(&ensemble.servers[1], &[]);
    ensemble.servers[1].spawn();
    let leader = ensemble.wait_for_leader_among(&[0, 1]);
    // With a later epoch than server 3 has.
    ensemble.servers[leader].stop();
    ensemble.servers[leader].spawn();
    let leader = ensemble.wait_for_leader_among(&[0, 1]);
    ensemble.servers[2].spawn();
    wait_for_status(&ensemble.servers[leader], 1, &["Server 3 stays out: it has committed writes"]);

    ensemble.servers[..2].iter_mut().for_each(Server::kill);
    for server in &mut ensemble.servers[..2] {
        wipe(server);
        fs::create_dir(server.log_dir()).unwrap();
        identity::discard(&server.log_dir()).unwrap();
        server.spawn();
    }
    ensemble.wait_until_all_serve();
    ensemble.assert_everywhere("/late", Some(b""));
}

#[test]
fn an_unused_override_does_not_outlast_further_writes() {
    let ensemble = Ensemble::run(3, 0, "");
    accept_loss(&ensemble.servers[0], &[]);
    let files =
        [ensemble.servers[0].dir.write("data/initialize", ""), ensemble.servers[0].log_dir().join("acceptedLoss")];
    ensemble.servers[0].client().call(&create("/a", None)).ok();
    wait_for("their removal", || files.iter().all(|file| !file.exists()).then_some(()));
}

#[test]
fn voters_and_observers_swap_their_roles_unless_only_the_new_observers_have_a_write() {
    for is_ahead in [false, true] {
        let mut ensemble = Ensemble::run(3, 2, "");
        wait_for_identity(&ensemble);
        if is_ahead {
            ensemble.servers[2..].iter_mut().for_each(Server::kill);
            let leader = ensemble.wait_for_leader_among(&[0, 1]);
            ensemble.servers[leader].client().call(&create("/late", None)).ok();
        }
        let role = |index| if index < 2 { "observer" } else { "participant" };
        let lines: String = (0..5).map(|at| format!("{}:{}\n", ensemble.line(at, "127.0.0.1"), role(at))).collect();
        ensemble.servers.iter_mut().filter(|server| server.is_running()).for_each(Server::kill);
        for index in 0..5 {
            ensemble.configure(index, &format!("{lines}peerType={}\n", role(index)));
            ensemble.servers[index].spawn();
        }
        match is_ahead {
            true => wait_for_status(&ensemble.servers[4], 1, &["It waits for servers 1, 2"]),
            false => ensemble.wait_until_all_serve(),
        }
    }
}

#[test]
fn a_member_from_apache_does_not_serve_alone_until_it_is_split_off() {
    let mut ensemble = Ensemble::run(3, 0, "");
    ensemble.servers[0].client().call(&create("/a", Some(b""))).ok();
    wait_for_identity(&ensemble);
    ensemble.servers[0].stop();
    ensemble.servers[1..].iter_mut().for_each(Server::kill);
    identity::remove(&ensemble.servers[0].log_dir()).unwrap();
    ensemble.configure(0, &format!("standaloneEnabled=false\n{}\n", ensemble.line(0, "127.0.0.1")));
    ensemble.servers[0].spawn();
    wait_for_status(&ensemble.servers[0], 1, &["the voters in its configuration have changed", "To split"]);
    ensemble.servers[0].kill();
    accept_loss(&ensemble.servers[0], &["--split"]);
    ensemble.servers[0].start();
    ensemble.servers[0].client().call(&exists("/a", false)).ok();
}

#[test]
fn the_part_that_leaves_gets_a_new_id() {
    let mut ensemble = Ensemble::run(3, 0, "");
    ensemble.servers[0].client().call(&create("/a", Some(b""))).ok();
    wait_for_identity(&ensemble);
    ensemble.servers[0].stop();
    ensemble.configure(0, &format!("standaloneEnabled=false\n{}\n", ensemble.line(0, "127.0.0.1")));
    accept_loss(&ensemble.servers[0], &["--split"]);
    ensemble.servers[0].start();
    wait_for_identity(&ensemble);
    let [left, stayed] = [0, 1].map(|at| identity::load(&ensemble.servers[at].log_dir()).unwrap().unwrap().ensemble);
    assert!(!left.is_same(&stayed), "{left}");
}

#[test]
fn a_copy_of_all_members_serves_at_other_addresses() {
    let mut production = Ensemble::run(3, 0, "");
    production.servers[0].client().call(&create("/a", Some(b""))).ok();
    wait_for_identity(&production);
    production.servers.iter_mut().for_each(Server::kill);
    let staging = Ensemble::new(3, 0, "");
    for (from, to) in production.servers.iter().zip(&staging.servers) {
        fs::rename(from.log_dir(), to.log_dir()).unwrap();
    }
    let staging = staging.started();
    staging.assert_everywhere("/a", Some(b""));
    assert!(staging.servers[0].printed().contains("is from servers at other addresses"));
}

#[test]
fn a_duplicate_id_is_named_and_the_first_server_keeps_its_place() {
    let mut ensemble = Ensemble::run(3, 0, "");
    let leader = ensemble.leader();
    let (original, id) = ((leader + 1) % 3, (leader + 1) % 3 + 1);
    ensemble.add(Server::new(""));
    let lines = [leader, (leader + 2) % 3, 3].map(|index| ensemble.line(index, "127.0.0.1") + "\n");
    ensemble.configure(3, &lines.concat().replace("server.4", &format!("server.{id}")));
    ensemble.servers[3].dir.write("data/myid", &id.to_string());
    ensemble.servers[3].spawn();
    wait_for_status(&ensemble.servers[leader], 1, &[&format!("Two servers have the same myid, {id}.")]);
    wait_for("the refusal", || ensemble.servers[leader].printed().contains("another server with myid").then_some(()));
    ensemble.wait_for_mode(original, "following", |mode| mode == "follower");
}

#[test]
fn the_golden_files_are_read_and_written_unchanged() {
    let (golden, dir) = (repository().join("tests/golden/identity-1"), Dir::new());
    let (found, positions) = (identity::load(&golden).unwrap().unwrap(), identity::load_positions(&golden).unwrap());
    assert_eq!((found.owner, found.trust, found.ensemble.is_bound), (Some(ServerId(1)), Trust::Intact, true));
    assert_eq!(found.members.as_ref().unwrap().voters().count(), 3);
    assert!(positions.others.len() == 2 && positions.own.zxid > Zxid::ZERO, "{positions:?}");
    let dirs = DataDirs { snapshots: golden.clone(), log: dir.path().to_owned() };
    let missing = |count, salts| {
        for sequence in 1..=count {
            segments::prepare(&dirs.log, sequence, segments::file_bytes(0), salts + sequence, None).unwrap();
        }
        open_segments::compare(&dirs).unwrap().0
    };
    assert_eq!(missing(2, 0xa0), Some(segments::path(&dirs.log, 3)));
    assert_eq!(missing(3, 0xb0), Some(segments::path(&dirs.log, 1)), "another server's log");
    assert_eq!(missing(3, 0xa0), None);

    identity::save(dir.path(), &found).unwrap();
    identity::save_positions(dir.path(), &positions, false).unwrap();
    open_segments::record(&DataDirs::same(dir.path()), &[1, 2, 3]).unwrap();
    for name in ["identity", "positions", "openSegments"] {
        assert_eq!(fs::read(dir.path().join(name)).unwrap(), fs::read(golden.join(name)).unwrap(), "{name}");
    }
    dir.write("identity", &fs::read_to_string(golden.join("identity")).unwrap().replace("owner=1", "owner=3"));
    assert_eq!(identity::load(dir.path()).unwrap().map(|it| (it.owner, it.trust)), Some((None, Trust::Incomplete)));
}

#[test]
fn the_golden_lineage_and_loss_are_read_and_written_unchanged() {
    let (golden, dir) = (repository().join("tests/golden/identity-2"), Dir::new());
    let (found, lost) = (identity::load(&golden).unwrap().unwrap(), identity::recorded_loss(&golden).unwrap());
    assert!(found.lineage.skips(lost) && found.lineage.confirms(Zxid(0x1_0000_0035)), "{found:?}");
    identity::save(dir.path(), &found).unwrap();
    identity::record_loss(dir.path(), lost).unwrap();
    for name in ["identity", "lostWrites"] {
        assert_eq!(fs::read(dir.path().join(name)).unwrap(), fs::read(golden.join(name)).unwrap(), "{name}");
    }
}
