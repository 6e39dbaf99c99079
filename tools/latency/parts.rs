//! `--op parts`: multis on a large, deep tree in the shape of ClickHouse's.
//!
//! ```text
//! <root>/cluster-main/tables/<uuid>/shard-01/replicas/replica-<n>/parts/<name>
//!       /keys-<number>           created last, so it marks a complete tree
//! ```
//!
//! A table has 100 replicas, and a replica 100 keys. A multi sets a random key, creates two znodes below random
//! replicas, and deletes the two oldest that its connection has created. After a run, the tree has only its keys again.
//! With `--op set`, each request is only the set.

use std::collections::VecDeque;
use std::error::Error;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use ringkeeper_core::random::SplitMix64;

use crate::clock::now_ns;
use crate::dial::Server;
use crate::interrupt;
use crate::options::{LoadOptions, Op};
use crate::pipeline::{BULK_OUTSTANDING, Lost, Pipeline, Request};
use crate::progress::Progress;
use crate::recorder::Recorder;
use crate::request::{Key, Payloads};
use crate::results::Outcome;
use crate::subtree::SubtreeRoot;

const REPLICAS_PER_TABLE: u32 = 100;
const KEYS_PER_REPLICA: u32 = 100;
/// The znodes that each connection keeps. They are fewer if their data would exceed the second limit.
const OWN_ZNODES_MAX: usize = 1000;
const OWN_BYTES_MAX: usize = 256 << 10;
const MARKER: &str = "/keys-";

/// The number of keys in a tree that an earlier run has kept.
pub fn keys_of(root: &str, options: &LoadOptions) -> Result<u32, Box<dyn Error>> {
    let target = &options.target;
    let mut pipeline = Pipeline::open(&Server::resolve_all(target)?, target, &[target.server_path(root)?])?;
    pipeline.send_to_all(Request::Sync, 1, None)?;
    let keys = pipeline.list(&[String::new()])?.iter().find_map(|path| path.strip_prefix(MARKER)?.parse().ok());
    pipeline.close()?;
    Ok(keys.filter(|keys| *keys > 0).ok_or(format!("{root} is no complete tree of --op parts --keep"))?)
}

pub fn run(options: &LoadOptions) -> Result<Outcome, Box<dyn Error>> {
    let target = &options.target;
    let servers = Server::resolve_all(target)?;
    let load = |root| Parts {
        options,
        servers: &servers,
        root,
        payloads: Payloads::new(options.size as usize),
        paths: Paths::new(options.keys()),
    };
    if let Some(root) = &options.reuse {
        return Ok(Outcome { kept: Some(root.clone()), ..load(target.server_path(root)?).measure(now_ns())? });
    }
    let top = SubtreeRoot::make(&servers, target, 0)?;
    let prepare_start_ns = now_ns();
    let parts = load(top.root.clone());
    let mut outcome = parts.make_tree().and_then(|()| parts.measure(prepare_start_ns));
    top.end(&servers, target, outcome.as_mut().ok());
    outcome
}

struct Parts<'a> {
    options: &'a LoadOptions,
    servers: &'a [Server],
    root: String,
    payloads: Payloads,
    paths: Paths,
}

/// The pieces of all paths, formatted once, so that the generator keeps up with the server.
struct Paths {
    tables: Vec<String>,
    replicas: Vec<String>,
    keys: Vec<String>,
}

/// The znodes of one connection.
struct Writer {
    /// The beginning of their names. It differs between connections, and between runs on the same tree.
    name: String,
    random: SplitMix64,
    created: u64,
    /// The oldest first.
    own: VecDeque<String>,
}

impl Parts<'_> {
    fn make_tree(&self) -> Result<(), Box<dyn Error>> {
        let mut pipeline = Pipeline::open(self.servers, &self.options.target, std::slice::from_ref(&self.root))?;
        let live = Arc::default();
        let keys = self.options.keys();
        pipeline.recorder = Recorder::idle(Arc::clone(&live));
        let _progress = Progress::of_bulk("making the keys", live, self.replicas().into());
        for replica in 0..self.replicas() {
            if interrupt::is_requested() {
                break;
            }
            let parent = self.paths.below(replica, "");
            // The levels that this replica does not share with the one before it.
            let new_levels = if replica == 0 {
                usize::MAX
            } else if replica % REPLICAS_PER_TABLE == 0 {
                5
            } else {
                2
            };
            let ends: Vec<usize> = parent.match_indices('/').skip(1).map(|(at, _)| at).chain([parent.len()]).collect();
            let ancestors = ends[ends.len().saturating_sub(new_levels)..].iter();
            let ancestors = ancestors.map(|end| Request::Create(parent[..*end].to_owned(), Some(Vec::new())));
            let own = replica * KEYS_PER_REPLICA..keys.min((replica + 1) * KEYS_PER_REPLICA);
            let leaves = own.map(|key| Request::Create(self.paths.of_key(key), self.data(key)));
            for multi in Request::multis(ancestors.chain(leaves), self.root.len()) {
                pipeline.send_to_all(multi, BULK_OUTSTANDING, None)?;
            }
        }
        pipeline.send_to_all(Request::Create(format!("{MARKER}{keys}"), None), BULK_OUTSTANDING, None)?;
        match pipeline.close()? {
            _ if interrupt::is_requested() => Err(interrupt::TOO_EARLY.into()),
            faults if faults.is_empty() => Ok(()),
            faults => Err(format!("making the keys: {}", faults.describe()).into()),
        }
    }

    fn measure(&self, prepare_start_ns: u64) -> Result<Outcome, Box<dyn Error>> {
        let Parts { options, root, .. } = self;
        let roots = vec![root.clone(); options.connections as usize];
        let mut pipeline = Pipeline::open(self.servers, &options.target, &roots)?;
        let run = UNIX_EPOCH.elapsed()?.as_micros() as u64;
        let writer = |connection| Writer {
            name: format!("/{run:x}_{connection}_"),
            random: SplitMix64(connection),
            created: 0,
            own: VecDeque::new(),
        };
        let mut writers: Vec<Writer> = (0..options.connections.into()).map(writer).collect();
        let own = OWN_ZNODES_MAX.min(OWN_BYTES_MAX / (options.size as usize).max(1));
        self.for_each_writer(&mut pipeline, &mut writers, |it| (0..own).map(|_| self.create(it)).collect())?;

        let prepare_ns = now_ns() - prepare_start_ns;
        let phase = pipeline.measure(options, |connection| self.request(&mut writers[connection]));

        let clean_up_start_ns = now_ns();
        if pipeline.is_connected() {
            self.for_each_writer(&mut pipeline, &mut writers, |it| it.own.drain(..).map(Request::Delete).collect())?;
        }
        Ok(Outcome::new(vec![phase], pipeline.close()?, prepare_ns, now_ns() - clean_up_start_ns))
    }

    /// Sends the writes of each writer on its connection, and waits for their replies.
    fn for_each_writer(
        &self,
        pipeline: &mut Pipeline,
        writers: &mut [Writer],
        writes: impl Fn(&mut Writer) -> Vec<Request>,
    ) -> Result<(), Lost> {
        for (connection, writer) in writers.iter_mut().enumerate() {
            for multi in Request::multis(writes(writer), self.root.len()) {
                pipeline.call(connection, multi)?;
            }
        }
        Ok(())
    }

    fn request(&self, writer: &mut Writer) -> Request {
        let key = writer.random.below(self.options.keys().into()) as u32;
        let set = Request::Set(self.paths.of_key(key), self.data(key));
        if self.options.op == Op::Set {
            return set;
        }
        let parts = [set, self.create(writer), self.create(writer)];
        Request::Multi(parts.into_iter().chain(writer.own.drain(..2).map(Request::Delete)).collect())
    }

    fn create(&self, writer: &mut Writer) -> Request {
        let replica = writer.random.below(self.replicas().into()) as u32;
        writer.created += 1;
        let path = self.paths.below(replica, &[writer.name.as_str(), &writer.created.to_string()].concat());
        writer.own.push_back(path.clone());
        Request::Create(path, self.data(writer.created as u32))
    }

    fn data(&self, sequence: u32) -> Option<Vec<u8>> {
        Some(self.payloads.of(Key { parent: 0, sequence }).to_vec())
    }

    fn replicas(&self) -> u32 {
        self.options.keys().div_ceil(KEYS_PER_REPLICA)
    }
}

impl Paths {
    fn new(keys: u32) -> Paths {
        let table = |table: u32| {
            let id = SplitMix64(table.into()).next_u64();
            let uuid = format!("{:08x}-{:04x}-{:04x}-8000-{table:012x}", id >> 32, id >> 16 & 0xffff, id & 0xffff);
            format!("/cluster-main/tables/{uuid}/shard-01/replicas")
        };
        Paths {
            tables: (0..keys.div_ceil(KEYS_PER_REPLICA * REPLICAS_PER_TABLE)).map(table).collect(),
            replicas: (0..REPLICAS_PER_TABLE).map(|replica| format!("/replica-{replica}/parts")).collect(),
            keys: (0..KEYS_PER_REPLICA).map(|key| format!("/202701_{key}_{key}_0")).collect(),
        }
    }

    /// The parent of the keys of a replica, followed by `rest`. Replicas are numbered over all tables.
    fn below(&self, replica: u32, rest: &str) -> String {
        let table = replica / REPLICAS_PER_TABLE;
        let replica = replica % REPLICAS_PER_TABLE;
        [self.tables[table as usize].as_str(), &self.replicas[replica as usize], rest].concat()
    }

    fn of_key(&self, key: u32) -> String {
        self.below(key / KEYS_PER_REPLICA, &self.keys[(key % KEYS_PER_REPLICA) as usize])
    }
}
