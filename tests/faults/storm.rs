//! Thousands of clients lose the leader and reconnect at the same time.

use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

use ringkeeper_core::proto::client::Password;
use ringkeeper_core::types::SessionId;
use ringkeeper_testkit::*;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

const CLIENTS: usize = 5000;
const THREADS: usize = 20;
/// Longer than the reconnection may take.
const SESSION_MS: i32 = 120_000;
/// After this time without an answer, a client tries another server, like real clients.
const ANSWER_MAX: Duration = Duration::from_secs(10);
/// Time limit for the last client.
const STORM_MAX: Duration = Duration::from_secs(100);
const RETRY: Duration = Duration::from_millis(50);

/// A client, with its session if it has one.
#[derive(Default)]
struct StormClient {
    session: Option<(SessionId, Password)>,
    connection: Option<Wire>,
}

impl StormClient {
    /// Requests its session or a new one, without waiting for the answer.
    fn ask(&mut self, address: &SocketAddr) -> Option<()> {
        let mut request = new_session(SESSION_MS);
        if let Some((session, password)) = &self.session {
            (request.session, request.password) = (*session, password.to_vec());
        }
        self.connection = Some(Wire::open(*address, &request, ANSWER_MAX).ok()?);
        Some(())
    }

    /// Reads the answer. `None` if there is none, and the client needs another server.
    fn hear(&mut self) -> Option<()> {
        let client = self.connection.take()?.into_client().ok()?;
        assert_ne!(client.session, SessionId::NONE, "a session is lost");
        if let Some((session, _)) = self.session {
            assert_eq!(client.session, session);
        }
        self.session = Some((client.session, client.password));
        self.connection = Some(client.wire);
        Some(())
    }
}

/// Connects all these clients, with as many attempts as they need.
fn connect_all(clients: &mut [StormClient], addresses: &[SocketAddr]) {
    let begin = Instant::now();
    let mut round = 0;
    loop {
        let mut waiting: Vec<&mut StormClient> =
            clients.iter_mut().filter(|client| client.connection.is_none()).collect();
        if waiting.is_empty() {
            return;
        }
        assert!(begin.elapsed() < STORM_MAX, "{} clients are without a server", waiting.len());
        for (number, client) in waiting.iter_mut().enumerate() {
            client.ask(&addresses[(number + round) % addresses.len()]);
        }
        let missing = waiting.iter_mut().filter_map(|client| client.hear().is_none().then_some(())).count();
        if missing > 0 {
            thread::sleep(RETRY);
        }
        round += 1;
    }
}

/// Returns the duration.
fn connect_in_parallel(clients: &mut [StormClient], addresses: &[SocketAddr]) -> Duration {
    let begin = Instant::now();
    thread::scope(|scope| {
        for part in clients.chunks_mut(CLIENTS / THREADS) {
            scope.spawn(|| connect_all(part, addresses));
        }
    });
    begin.elapsed()
}

#[test]
#[ignore = "takes a while; part of the suite `sick`"]
fn five_thousand_clients_reconnect_after_the_leader_is_killed() {
    let most = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: most, maximum: most }).expect("up to the maximum it may be raised");
    let mut cluster = Ensemble::for_faults(3, "maxSessionTimeout=600000\n").started();
    let mut clients: Vec<StormClient> = (0..CLIENTS).map(|_| StormClient::default()).collect();
    let addresses: Vec<SocketAddr> = cluster.addresses().iter().map(|text| text.parse().expect("numbers")).collect();
    println!("{CLIENTS} sessions were opened in {:?}", connect_in_parallel(&mut clients, &addresses));
    let leader = cluster.leader();
    cluster.servers[leader].kill();
    for client in &mut clients {
        // The remaining servers also close their connections until there is a new leader.
        client.connection = None;
    }
    let rest: Vec<SocketAddr> = cluster.others(leader).into_iter().map(|index| addresses[index]).collect();
    println!("all of them were back {:?} after the leader was killed", connect_in_parallel(&mut clients, &rest));
    cluster.servers[leader].spawn();
    cluster.wait_until_all_serve();
    cluster.servers[leader].client().call(&create("/after", None)).ok();
}
