//! The events of persistent watches that a client has missed while it was away: see `docs/failover.md`.

use ringkeeper_core::jute::Write as _;
use ringkeeper_core::proto::client::Password;
use ringkeeper_core::types::SessionId;
use ringkeeper_testkit::*;

use super::observers::metric;

const WORDS: &str = "4lw.commands.whitelist=*\n";
const RECURSIVE: i32 = 1;

/// A client that watches `/w`, and has lost its connection.
struct Away {
    session: SessionId,
    password: Password,
    seen: i64,
}

impl Away {
    fn from(server: &Server) -> Away {
        let mut client = server.client();
        let seen = client.call(&create("/w", None)).zxid;
        client.call(&add_watch("/w", RECURSIVE)).ok();
        let Client { wire, session, password, .. } = client;
        wire.hang_up();
        Away { session, password, seen }
    }

    /// Reconnects, and returns the paths of the events.
    #[track_caller]
    fn events_at(&self, server: &Server) -> Vec<String> {
        event_paths(&mut self.return_to(server))
    }

    #[track_caller]
    fn return_to(&self, server: &Server) -> Client {
        let mut client = Client::attach(&server.address(), self.session, &self.password).expect("the session lives");
        let set_watches2 = Request::new(105, |body| {
            body.put_long(self.seen);
            for paths in [&[][..], &[], &[], &[], &["/w"]] {
                body.put_vector(paths, |body, path| body.put_string(path));
            }
        });
        client.call(&set_watches2).ok();
        client
    }
}

fn event_paths(client: &mut Client) -> Vec<String> {
    client.events_so_far().into_iter().map(|event| event.path).collect()
}

#[track_caller]
fn write(server: &Server, path: &str) {
    server.client().call(&create(path, None)).ok();
}

#[test]
fn without_replay_a_restored_watch_gets_only_later_events() {
    let server = Server::run("ringkeeper.watchReplay=false\n");
    let away = Away::from(&server);
    write(&server, "/w/missed");
    let mut client = away.return_to(&server);
    client.call(&create("/w/later", None)).ok();
    assert_eq!(event_paths(&mut client), ["/w/later"]);
}

/// A shard without connections gets no commits.
#[test]
fn replay_works_on_a_shard_that_was_idle() {
    require!(Need::TwoCores);
    let server = Server::run("ringkeeper.broadcastCore=0\nringkeeper.clientCores=0,1\n");
    let away = Away::from(&server);
    let mut writer = server.client();
    for path in ["/w/a", "/w/b"] {
        writer.call(&create(path, None)).ok();
    }
    // These fill the shard on the ordering core, so that the returning client gets the other one.
    let _others: Vec<Client> = (0..16).map(|_| server.client()).collect();
    assert_eq!(away.events_at(&server), ["/w/a", "/w/b"]);
}

#[test]
fn replay_works_from_the_log_also_before_the_snapshot() {
    let mut server = Server::run(WORDS);
    let away = Away::from(&server);
    write(&server, "/w/a");
    server.kill();
    server.start();
    write(&server, "/w/b");
    assert_eq!(away.events_at(&server), ["/w/a", "/w/b"]);
    assert!(!server.printed().contains("may miss events"));
    // A clean stop takes a snapshot.
    server.stop();
    server.start();
    write(&server, "/w/c");
    assert_eq!(away.events_at(&server), ["/w/a", "/w/b", "/w/c"]);
    assert!(!server.printed().contains("may miss events"));
}

#[test]
fn replay_works_at_a_restarted_follower() {
    let mut ensemble = Ensemble::run(3, 0, WORDS);
    let leader = ensemble.leader();
    let home = (leader + 1) % 3;
    let away = Away::from(&ensemble.servers[home]);
    write(&ensemble.servers[home], "/w/logged");
    ensemble.servers[home].kill();
    write(&ensemble.servers[leader], "/w/diff");
    ensemble.servers[home].spawn();
    ensemble.wait_until_all_serve();
    assert_eq!(away.events_at(&ensemble.servers[home]), ["/w/logged", "/w/diff"]);
    assert!(!ensemble.servers[home].printed().contains("may miss events"));
}

#[test]
fn replay_works_at_a_server_that_has_closed_its_connections() {
    let (ensemble, away, _) = replace_the_leader(false);
    for server in &ensemble.servers {
        assert_eq!(away.events_at(server), ["/w/before", "/w/diff"], "{}", server.printed());
    }
}

#[test]
fn replay_at_a_former_leader_omits_its_uncommitted_write() {
    let (ensemble, away, former) = replace_the_leader(true);
    assert_eq!(away.events_at(&ensemble.servers[former]), ["/w/before", "/w/diff"]);
    assert!(!ensemble.servers[former].printed().contains("may miss events"));
}

/// A snapshot has no changes.
#[test]
fn a_gap_after_a_snapshot_from_the_leader_is_reported() {
    /// More than the leader keeps for a DIFF.
    const WRITES: usize = 1000;
    let no_diff = "ringkeeper.committedLogBytes=0\nsnapshotSizeFactor=-1\n";
    let mut ensemble = Ensemble::run(3, 0, &format!("{WORDS}{no_diff}"));
    let leader = ensemble.leader();
    let home = (leader + 1) % 3;
    let away = Away::from(&ensemble.servers[home]);
    ensemble.servers[home].kill();
    let mut writer = ensemble.servers[leader].client();
    writer.call(&create("/w/missed", None)).ok();
    writer.pipeline(&vec![set("/", None); WRITES]);
    (0..WRITES).for_each(|_| assert_eq!(writer.next_reply().err, 0));
    ensemble.servers[home].spawn();
    ensemble.wait_until_all_serve();
    let home = &ensemble.servers[home];
    assert!(away.events_at(home).is_empty());
    wait_for("the report of the gap", || home.printed().contains("may miss events").then_some(()));
    wait_for("the metric", || metric(home, "ringkeeper_watch_replay_gaps").filter(|gaps| *gaps == 1));
}

/// A leader loses its quorum and closes its connections. It misses a write, and returns. Returns its index too.
fn replace_the_leader(has_uncommitted_write: bool) -> (Ensemble, Away, usize) {
    let mut ensemble = Ensemble::run(3, 0, &format!("{WORDS}syncLimit=16\n"));
    let home = ensemble.leader();
    let rest = [(home + 1) % 3, (home + 2) % 3];
    let away = Away::from(&ensemble.servers[home]);
    let mut writer = ensemble.servers[home].client();
    writer.call(&create("/w/before", None)).ok();
    rest.iter().for_each(|index| ensemble.servers[*index].freeze());
    if has_uncommitted_write {
        writer.send(&create("/w/lost", None));
    }
    assert!(writer.try_next().is_none(), "there is no quorum");
    ensemble.servers[home].freeze();
    rest.iter().for_each(|index| ensemble.servers[*index].kill());
    rest.iter().for_each(|index| ensemble.servers[*index].spawn());
    let leader = ensemble.wait_for_leader_among(&rest);
    write(&ensemble.servers[leader], "/w/diff");
    ensemble.servers[home].thaw();
    ensemble.wait_until_all_serve();
    (ensemble, away, home)
}
