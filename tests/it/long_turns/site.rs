//! A server on which everything is large at once, so that one fill serves all jobs.

use std::fmt;

use ringkeeper_core::proto::client::ConnectRequest;
use ringkeeper_core::proto::keeper::FEATURE_FLAGS;
use ringkeeper_core::types::SessionId;
use ringkeeper_testkit::*;

use super::bystanders::{self, Bystander, Measurement, Memory, Shard};
use super::requests::*;
use crate::http::port_in;

/// Has [`Sizes::znodes`] below it, under [`BATCH`] parents.
pub const TREE: &str = "/tree";
/// Its children are the ephemerals of [`Site::owner`].
pub const WIDE: &str = "/wide";
/// The ephemerals of [`Site::crowd`] are below it.
const SERVICES: &str = "/services";
/// Like [`SERVICES`], for sessions that a job opens and ends.
pub const RACK: &str = "/rack";
/// Each session of the crowd has a persistent watch on it.
pub const WATCHED: &str = "/watched";
/// Has [`QUEUE_CHILDREN`] at all sizes, for requests that the whole crowd sends.
pub const QUEUE: &str = "/queue";
pub const QUEUE_CHILDREN: usize = 500;
/// The parent of TTL znodes.
pub const DUE: &str = "/due";
/// Each session of the crowd watches all its children.
const CONFIG: &str = "/config";
/// Znodes in a multi of the fill.
pub const BATCH: usize = 1000;
/// No session with this timeout needs a ping during a test.
const LONG_TIMEOUT_MS: i32 = 3_600_000;
/// The value of the header `Authorization` for the super user.
pub const SUPER_LOGIN: &str = "digest super:admin";

#[derive(Clone, Copy)]
pub struct Sizes {
    pub znodes: usize,
    /// The children of one parent, and the ephemerals and the watches of one session.
    pub children: usize,
    /// TTL znodes that become due together.
    pub due: usize,
    pub sessions: usize,
    pub ephemerals_per_session: usize,
    pub watches_per_session: usize,
    /// Whether the allocator returns freed memory at once. Otherwise it would hide the peak of a small job in the
    /// memory that an earlier one has freed.
    returns_memory: bool,
}

impl Sizes {
    pub const SMALL: Sizes = Sizes {
        znodes: 300_000,
        children: 50_000,
        due: 20_000,
        sessions: 200,
        ephemerals_per_session: 200,
        watches_per_session: 500,
        returns_memory: true,
    };
    pub const LARGE: Sizes = Sizes {
        znodes: 10_000_000,
        children: 1_000_000,
        due: 200_000,
        sessions: 1000,
        ephemerals_per_session: 1000,
        watches_per_session: 10_000,
        returns_memory: false,
    };

    pub fn with_sessions(self, sessions: usize) -> Sizes {
        Sizes { sessions, ..self }
    }

    /// Each session stays as large as it is.
    pub fn percent(self, percent: usize) -> Sizes {
        let batches = |size: usize| (size * percent / 100).next_multiple_of(BATCH);
        Sizes {
            znodes: batches(self.znodes),
            children: batches(self.children),
            due: batches(self.due),
            sessions: self.sessions * percent / 100,
            ..self
        }
    }
}

/// A standalone server or an ensemble, with the persistent znodes.
pub struct Cluster {
    ensemble: Ensemble,
    client_shards: usize,
    sizes: Sizes,
}

impl Cluster {
    /// The servers do not wait for the disk, during which a shard could do any amount of other work.
    pub fn start(servers: usize, client_shards: usize, sizes: Sizes) -> Cluster {
        let settings = format!(
            "ringkeeper.clientShards={client_shards}\nforceSync=no\nringkeeper.flushEngine=thread\n\
             ringkeeper.segmentBytes=16777216\nsnapCount=100000000\ntickTime=500\ninitLimit=120\nsyncLimit=20\n\
             maxSessionTimeout={LONG_TIMEOUT_MS}\nextendedTypesEnabled=true\nznode.container.checkIntervalMs=500\n\
             znode.container.maxPerMinute=100000000\n4lw.commands.whitelist=*\nadmin.enableServer=true\n\
             admin.serverAddress=127.0.0.1\nadmin.serverPort=0\nadmin.rateLimiterIntervalInMS=0\n\
             DigestAuthenticationProvider.superDigest=super:xQJmxLMiHGwaqBvst5y6rkB6HQs=\n"
        );
        let mut ensemble =
            if servers == 1 { Ensemble::of([Server::new(&settings)]) } else { Ensemble::new(servers, 0, &settings) };
        for server in ensemble.servers.iter_mut().filter(|_| sizes.returns_memory) {
            server.keep_only_live_memory();
        }
        let cluster = Cluster { ensemble: ensemble.with_long_waits().started(), client_shards, sizes };
        cluster.fill();
        cluster
    }

    fn fill(&self) {
        let mut client = connect(&self.ensemble.servers[0].address());
        let creates = |paths: Vec<String>| multi(&paths.iter().map(|path| create(path, None)).collect::<Vec<_>>());
        let tops = [TREE, WIDE, SERVICES, RACK, WATCHED, QUEUE, DUE, CONFIG, bystanders::ZNODE];
        let parents = [
            tops.map(str::to_owned).into(),
            numbered(TREE, BATCH),
            numbered(SERVICES, self.sizes.ephemerals_per_session),
            numbered(RACK, self.sizes.ephemerals_per_session),
            numbered(QUEUE, QUEUE_CHILDREN),
            numbered(CONFIG, self.sizes.watches_per_session),
        ];
        call_all(&mut client, &parents.map(creates));
        // A tree grows in many places at once, so siblings are not neighbours in memory.
        let layer = numbered(TREE, BATCH).into_iter().map(|parent| format!("{parent}/{NUMBER}"));
        call_numbered(&mut client, &Template::creating(layer, PERSISTENT), self.sizes.znodes / BATCH);
        assert_eq!(descendants(&mut client, TREE), BATCH + self.sizes.znodes);
    }
}

/// The paths of so many children.
pub fn numbered(parent: &str, count: usize) -> Vec<String> {
    (0..count).map(|number| format!("{parent}/{number}")).collect()
}

/// The paths of the first children of [`WIDE`].
pub fn wide_children(count: usize) -> Vec<String> {
    (0..count).map(|at| format!("{WIDE}/{}-{}", digits(at / BATCH), at % BATCH)).collect()
}

fn connect(address: &str) -> Client {
    let mut client = connect_all(address, &[new_session(LONG_TIMEOUT_MS)]).remove(0);
    wait_until("all servers to know Keeper's requests", || client.call(&get(FEATURE_FLAGS, false)).err == 0);
    client
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Role {
    Standalone,
    Leader,
    Follower,
}

/// One server of a cluster with its clients. The owner and the crowd are built when a job first needs them, and again
/// after a job has used them up.
pub struct Site<'a> {
    pub sizes: Sizes,
    pub role: Role,
    pub server: &'a Server,
    /// The address of the AdminServer.
    pub admin: String,
    /// The CPU time that a small request takes on this machine.
    pub small_request_ms: f64,
    pub memory: Memory,
    client_shards: usize,
    shards: Vec<Shard>,
    bystanders: Vec<Bystander>,
    /// The index of the shard that serves the bystanders.
    shared_shard: usize,
    /// A session with many ephemerals and watches, on the shard of the bystanders.
    owner: Option<Client>,
    /// Many sessions, each with ephemerals, on all shards.
    crowd: Vec<Client>,
    crowd_has_watches: bool,
}

impl<'a> Site<'a> {
    pub fn new(cluster: &'a Cluster, role: Role) -> Site<'a> {
        let mode = format!("{role:?}").to_lowercase();
        let servers = &cluster.ensemble.servers;
        let index =
            wait_for(&mode, || (0..servers.len()).find(|at| cluster.ensemble.try_mode(*at) == Some(mode.clone())));
        let server = &servers[index];
        let mut site = Site {
            sizes: cluster.sizes,
            role,
            server,
            admin: port_in(&server.printed(), "Started AdminServer on address 127.0.0.1, port "),
            small_request_ms: 0.0,
            client_shards: cluster.client_shards,
            shards: Shard::all_of(server),
            memory: Memory::of(server),
            bystanders: Vec::new(),
            shared_shard: 0,
            owner: None,
            crowd: Vec::new(),
            crowd_has_watches: false,
        };
        site.place_bystanders();
        site.small_request_ms =
            bystanders::small_request_ms(&mut site.client_of_shared_shard(), &site.shards[site.shared_shard]);
        println!("{site}: a small request takes {:.3} ms", site.small_request_ms);
        site
    }

    /// Makes everything large.
    pub fn complete(&mut self) {
        let mut crowd = self.take_crowd();
        if !self.crowd_has_watches {
            call_from_all(&mut crowd, &get(FEATURE_FLAGS, false));
            call_from_all(&mut crowd, &add_watch(WATCHED, 0));
            call_from_all(&mut crowd, &restore_watches(&self.watched_paths(), &[], &[]));
        }
        self.return_crowd(crowd, true);
        let owner = self.take_owner();
        self.return_owner(owner);
    }

    /// Runs a job that closes no bystander's connection.
    pub fn measure(&mut self, job: impl FnOnce() + Send) -> Measurement {
        let (measurement, are_connected) = bystanders::measure(&mut self.bystanders, &self.shards, &self.memory, job);
        assert!(are_connected, "the server has closed a bystander's connection");
        measurement
    }

    /// Runs a job that may close any connection. All clients then reconnect, or are replaced if their sessions have
    /// ended.
    pub fn measure_disruption(&mut self, job: impl FnOnce() + Send) -> Measurement {
        let (measurement, _) = bystanders::measure(&mut self.bystanders, &self.shards, &self.memory, job);
        self.end_sessions();
        self.place_bystanders();
        measurement
    }

    /// A new client, for a job's own requests.
    pub fn client(&self) -> Client {
        connect(&self.server.address())
    }

    /// The paths that each session of the crowd watches.
    pub fn watched_paths(&self) -> Vec<String> {
        numbered(CONFIG, self.sizes.watches_per_session)
    }

    /// Handshakes for as many new sessions as the crowd has.
    pub fn new_sessions(&self) -> Vec<ConnectRequest> {
        vec![new_session(LONG_TIMEOUT_MS); self.sizes.sessions]
    }

    /// A multi with the ephemerals of one session. As in a service registry, each name contains a URL.
    pub fn registration(&self, top: &str) -> Template {
        let services = numbered(top, self.sizes.ephemerals_per_session).into_iter();
        let options = "option%3Dvalue%26".repeat(14);
        Template::creating(
            services.map(|service| format!("{service}/rpc%3A%2F%2Fhost-{NUMBER}%3F{options}")),
            EPHEMERAL,
        )
    }

    /// Takes the crowd, whose sessions have their ephemerals. They may lack their watches.
    pub fn take_crowd(&mut self) -> Vec<Client> {
        if self.crowd.is_empty() {
            self.crowd = connect_all(&self.server.address(), &self.new_sessions());
            self.crowd_has_watches = false;
            let registration = self.registration(SERVICES);
            for (number, client) in self.crowd.iter_mut().enumerate() {
                call_all(client, &[registration.with(number)]);
            }
            let expected = self.sizes.ephemerals_per_session * (1 + self.sizes.sessions);
            assert_eq!(descendants(&mut self.crowd[0], SERVICES), expected);
        }
        std::mem::take(&mut self.crowd)
    }

    pub fn return_crowd(&mut self, crowd: Vec<Client>, has_watches: bool) {
        self.crowd = crowd;
        self.crowd_has_watches = has_watches;
    }

    /// Takes the owner, which has all its ephemerals and watches.
    pub fn take_owner(&mut self) -> Client {
        self.owner.take().unwrap_or_else(|| {
            let mut owner = self.client_of_shared_shard();
            let batch = |parent| (0..BATCH).map(move |number| format!("{parent}/{NUMBER}-{number}"));
            let watches = restore_watches(&[], &batch("/missing").collect::<Vec<_>>(), &[]);
            for template in [Template::creating(batch(WIDE), EPHEMERAL), Template::new(watches)] {
                call_numbered(&mut owner, &template, self.sizes.children / BATCH);
            }
            assert_eq!(descendants(&mut owner, WIDE), self.sizes.children);
            owner
        })
    }

    pub fn return_owner(&mut self, owner: Client) {
        self.owner = Some(owner);
    }

    fn place_bystanders(&mut self) {
        // The ordering shard may serve the first connections, and hardly any of the crowd.
        const FIRST_CONNECTIONS: usize = 16;
        let _first = connect_all(&self.server.address(), &vec![new_session(LONG_TIMEOUT_MS); FIRST_CONNECTIONS]);
        let mut reader = self.client();
        self.shared_shard = bystanders::shard_of(&mut reader, &self.shards);
        self.bystanders = vec![
            Bystander::reader(reader, self.shared_shard, &self.shards),
            Bystander::writer(self.client_of_shared_shard(), self.shared_shard, &self.shards),
        ];
    }

    /// A new connection goes to the shard that has the fewest, so those on other shards stay open meanwhile.
    pub fn client_of_shared_shard(&self) -> Client {
        let mut elsewhere = Vec::new();
        loop {
            let mut client = self.client();
            if bystanders::shard_of(&mut client, &self.shards) == self.shared_shard {
                return client;
            }
            assert!(elsewhere.len() < self.sizes.sessions + 100, "no connection goes to the shard of the bystanders");
            elsewhere.push(client);
        }
    }

    /// Ends the sessions of the owner and the crowd, whether or not they are still connected.
    fn end_sessions(&mut self) {
        let handshakes = hang_up(self.crowd.drain(..).chain(self.owner.take()).collect());
        let mut clients = connect_all(&self.server.address(), &handshakes);
        clients.retain(|client| client.session != SessionId::NONE);
        call_from_all(&mut clients, &CLOSE_SESSION);
    }
}

/// Closes the connections. Returns the handshakes that resume their sessions.
pub fn hang_up(clients: Vec<Client>) -> Vec<ConnectRequest> {
    let resume = |client: Client| ConnectRequest {
        session: client.session,
        password: client.password.to_vec(),
        ..new_session(client.timeout_ms)
    };
    clients.into_iter().map(resume).collect()
}

impl Drop for Site<'_> {
    /// The site of a follower comes after that of its leader, and creates the same ephemerals.
    fn drop(&mut self) {
        if self.role == Role::Leader && !std::thread::panicking() {
            self.end_sessions();
        }
    }
}

impl fmt::Display for Site<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} with clientShards={}", self.role, self.client_shards)
    }
}
