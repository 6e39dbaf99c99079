//! The ensembles that are searched, and what their clients do. None of them names a fault or an order of steps.
//!
//! Servers 1 to 3 are participants, and server 3 leads at first.

use ringkeeper_core::types::ServerId;
use ringkeeper_core::zab::effect::LAST_COUNTER;
use ringkeeper_core::zab::history::Limits;
use ringkeeper_core::zab::quorum::{QuorumVerifier, QuorumView};

use crate::bound::Bound;

const ONE_DELAY: Bound = Bound { deviations: 1, delays_before_crash: 1, delays_before_loss: 1 };
const TWO_DELAYS: Bound = Bound { deviations: 1, delays_before_crash: 0, delays_before_loss: 2 };

/// Longer than any run, so clients need no pings.
pub const LONG_TIMEOUT_MS: i32 = 40_000;
pub const SHORT_TIMEOUT_MS: i32 = 1000;

pub struct Configuration {
    pub name: &'static str,
    /// Each server with the members in its configuration file.
    pub servers: Vec<(ServerId, QuorumView)>,
    pub observer_masters: bool,
    pub epoch_transactions: u32,
    pub history: Limits,
    /// For each client, the server at which it opens its session.
    pub clients: Vec<i64>,
    pub operations: Vec<Operation>,
    /// The timeouts that a client asks for: with its first handshake, and with later ones.
    pub timeouts_ms: [i32; 2],
    /// A server that starts for the first time while the clients work.
    pub latecomer: Option<ServerId>,
    /// How long a partition lasts. Without it there are none.
    pub partition_ms: Option<u64>,
    /// The bounds of the search that runs with each change, and of `--long`.
    pub short: Bound,
    pub long: Bound,
}

/// A client begins an operation without waiting for the replies to earlier ones.
#[derive(Debug)]
pub enum Operation {
    Write {
        client: usize,
        count: usize,
    },
    /// Continues the session at this server, or at the next one that accepts clients. Unless the client hangs up, its
    /// old connection stays open at the server.
    Move {
        client: usize,
        to: i64,
        hangs_up: bool,
    },
    Reconfigure {
        client: usize,
        members: String,
    },
}

impl Operation {
    pub fn client(&self) -> usize {
        let (Operation::Write { client, .. } | Operation::Move { client, .. } | Operation::Reconfigure { client, .. }) =
            self;
        *client
    }
}

impl Configuration {
    pub fn all() -> Vec<Configuration> {
        let write = |client| Operation::Write { client, count: 1 };
        let two_writes = |client| Operation::Write { client, count: 2 };
        let moving = |to, hangs_up| vec![write(0), Operation::Move { client: 0, to, hangs_up }, write(0)];
        let reconfigure = |ids: &[i64]| Operation::Reconfigure { client: 1, members: members(ids, &[], ",") };
        let new = Configuration::new;

        let commit = new("commit", &[1, 3], vec![two_writes(0), write(1)]);
        let mut snapshot = new("snapshot", &[1], vec![two_writes(0)]);
        snapshot.history = Limits { count_min: 0, bytes_max: 0 };

        let mut between_followers = new("move", &[2], moving(1, false));
        between_followers.short = ONE_DELAY;
        let to_leader = new("move-to-leader", &[1], moving(3, false));
        let from_leader = new("move-from-leader", &[3], moving(1, false));
        let mut from_observer = new("move-from-observer", &[4], moving(1, true)).with_observer();
        from_observer.observer_masters = true;

        // The epoch is full after the two sessions and one write.
        let mut rollover = new("rollover", &[4, 1], vec![write(1), write(0)]).with_observer();
        (rollover.epoch_transactions, rollover.short) = (3, ONE_DELAY);

        let mut add_one = new("add-member", &[1, 3], vec![write(0), reconfigure(&[1, 2, 3, 4])]).with_spares(&[4]);
        add_one.short = TWO_DELAYS;
        let mut add_two =
            new("add-members", &[1, 3], vec![write(0), reconfigure(&[1, 2, 3, 4, 5])]).with_spares(&[4, 5]);
        add_two.long = TWO_DELAYS;
        let mut remove = new("remove-leader", &[1, 2], vec![write(0), reconfigure(&[1, 2]), write(0)]);
        remove.long = ONE_DELAY;

        // A leader is replaced, and returns while it still has its clients.
        let mut partition = new("partition", &[3, 1], vec![two_writes(0), write(1)]);
        partition.partition_ms = Some(1000);
        let mut expiry = new("expiry", &[1, 3], vec![write(0)]);
        (expiry.timeouts_ms, expiry.partition_ms) = ([SHORT_TIMEOUT_MS; 2], Some(3000));
        let mut longer = new("longer-timeout", &[3], vec![Operation::Move { client: 0, to: 3, hangs_up: true }]);
        (longer.timeouts_ms, longer.partition_ms) = ([SHORT_TIMEOUT_MS, LONG_TIMEOUT_MS], Some(3000));
        (longer.history, longer.latecomer) = (snapshot.history, Some(ServerId(2)));

        vec![
            commit,
            snapshot,
            between_followers,
            to_leader,
            from_leader,
            from_observer,
            rollover,
            add_one,
            add_two,
            remove,
            partition,
            expiry,
            longer,
        ]
    }

    pub fn has_reconfiguration(&self) -> bool {
        self.operations.iter().any(|operation| matches!(operation, Operation::Reconfigure { .. }))
    }

    fn new(name: &'static str, clients: &[i64], operations: Vec<Operation>) -> Configuration {
        Configuration {
            name,
            servers: (1..=3).map(|id| (ServerId(id), view(&[1, 2, 3], &[]))).collect(),
            observer_masters: false,
            epoch_transactions: LAST_COUNTER,
            history: Limits::default(),
            clients: clients.to_vec(),
            operations,
            timeouts_ms: [LONG_TIMEOUT_MS; 2],
            latecomer: None,
            partition_ms: None,
            short: Bound::any(1),
            long: Bound { deviations: 2, ..TWO_DELAYS },
        }
    }

    /// Server 4 observes.
    fn with_observer(self) -> Configuration {
        Configuration { servers: (1..=4).map(|id| (ServerId(id), view(&[1, 2, 3], &[4]))).collect(), ..self }
    }

    /// Servers that follow without a vote, and wait to be added.
    fn with_spares(mut self, ids: &[i64]) -> Configuration {
        self.servers.extend(ids.iter().map(|id| (ServerId(*id), view(&[1, 2, 3, *id], &[]))));
        self
    }
}

fn view(participants: &[i64], observers: &[i64]) -> QuorumView {
    QuorumView::new(QuorumVerifier::parse(&members(participants, observers, "\n")).expect("these are members"))
}

fn members(participants: &[i64], observers: &[i64], separator: &str) -> String {
    let roles = participants.iter().map(|id| (id, "participant")).chain(observers.iter().map(|id| (id, "observer")));
    roles.map(|(id, role)| format!("server.{id}=h{id}:1:2:{role};2181")).collect::<Vec<_>>().join(separator)
}
