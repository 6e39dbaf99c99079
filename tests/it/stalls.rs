//! A shard never blocks after the start: it only sleeps on its ring, or in epoll.
//!
//! The test samples the system call in which the shard's thread sleeps, from `/proc`. The module
//! `long_turns` checks how long a shard works without serving others.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use ringkeeper_testkit::*;

/// System calls in which a shard may sleep: `io_uring_enter`; `membarrier`, which glommio calls before it sleeps, and
/// which may wait for other cores; and on the other runtime `epoll_wait`, if it exists, or `epoll_pwait`.
const SLEEPS: [&str; 3] = if cfg!(target_arch = "x86_64") { ["426", "324", "232"] } else { ["426", "283", "22"] };
/// System calls that wait for the disk. A shard must never sleep in one of them.
const FILE_CALLS: [libc::c_long; 6] = [
    libc::SYS_fsync,
    libc::SYS_fdatasync,
    libc::SYS_msync,
    libc::SYS_fallocate,
    libc::SYS_ftruncate,
    libc::SYS_pwrite64,
];
/// A longer sleep in another call is a stall. On a busy machine, that happens by chance if the holder of a short lock
/// loses its core. So only stalls that recur in each round are a fault.
const STALL: Duration = Duration::from_millis(100);
/// Time between two samples.
const LOOK: Duration = Duration::from_millis(1);

/// Samples one thread.
struct Watch {
    task: PathBuf,
    /// The last observed sleep: the thread's count of sleeps before it, the system call, and the time of the first
    /// sample.
    sleep: Option<(String, String, Instant)>,
    looks: u64,
    /// Other system calls in which the thread slept for longer than [`STALL`].
    stalls: Vec<String>,
    /// Those of [`FILE_CALLS`] in which it slept.
    file_calls: Vec<String>,
}

impl Watch {
    fn new(task: PathBuf) -> Watch {
        Watch { task, sleep: None, looks: 0, stalls: Vec::new(), file_calls: Vec::new() }
    }

    fn field(&self, name: &str) -> Option<String> {
        let status = fs::read_to_string(self.task.join("status")).ok()?;
        let line = status.lines().find_map(|line| line.strip_prefix(name))?;
        Some(line.trim_start_matches(':').trim().to_owned())
    }

    fn look(&mut self) {
        self.looks += 1;
        let call = fs::read_to_string(self.task.join("syscall")).unwrap_or_default();
        let call = call.split_whitespace().next().unwrap_or_default().to_owned();
        if call.parse::<libc::c_long>().is_ok_and(|number| FILE_CALLS.contains(&number)) {
            self.file_calls.push(call.clone());
        }
        let state = self.field("State").unwrap_or_default();
        let sleeps = self.field("voluntary_ctxt_switches").unwrap_or_default();
        if !state.starts_with(['S', 'D']) || [&SLEEPS[..], &["running", ""]].concat().contains(&&*call) {
            self.sleep = None;
            return;
        }
        match &self.sleep {
            // The thread has not slept again since, so this is the same sleep.
            Some((before, _, since)) if *before == sleeps => {
                if since.elapsed() > STALL {
                    self.stalls.push(format!("{call} in state {state}"));
                }
            }
            _ => self.sleep = Some((sleeps, call, Instant::now())),
        }
    }
}

#[test]
fn a_thread_that_blocks_is_found_out() {
    let (told, tell) = std::sync::mpsc::channel();
    let (end, ended) = std::sync::mpsc::channel::<()>();
    let thread = thread::spawn(move || {
        told.send(rustix::thread::gettid().as_raw_nonzero().get()).unwrap();
        ended.recv().unwrap_err();
    });
    let tid = tell.recv().unwrap();
    let mut watch = Watch::new(PathBuf::from(format!("/proc/self/task/{tid}")));
    wait_for("the sleep to be seen", || {
        watch.look();
        (!watch.stalls.is_empty()).then_some(())
    });
    drop(end);
    thread.join().unwrap();
}

/// The server's threads that are shards, each with its name and its directory in `/proc`.
pub fn shards(server: &Server) -> BTreeMap<String, PathBuf> {
    let mut shards = BTreeMap::new();
    for task in fs::read_dir(format!("/proc/{}/task", server.pid().as_raw_nonzero())).expect("it runs") {
        let task = task.expect("it can be listed").path();
        let name = fs::read_to_string(task.join("comm")).unwrap_or_default();
        if name.starts_with("ordering") || name.starts_with("clients") {
            // A shard's helper threads have the same name. The kernel lists threads in the order of their creation.
            shards.entry(name.trim_end().to_owned()).or_insert(task);
        }
    }
    shards
}

#[test]
fn no_shard_sleeps_but_on_its_ring() {
    repeat("a load without a stall", || {
        let watches = watch_under_load();
        for watch in &watches {
            assert!(watch.looks > 0 && watch.file_calls.is_empty(), "{}: {:?}", watch.task.display(), watch.file_calls);
            println!("{}: {:?}", watch.task.display(), watch.stalls);
        }
        watches.iter().all(|watch| watch.stalls.is_empty()).then_some(())
    });
}

/// Samples each shard of a new server while clients write.
fn watch_under_load() -> Vec<Watch> {
    const CLIENTS: usize = 4;
    const ROUNDS: usize = 60;
    const PIPELINED: usize = 16;
    // Small segments and frequent snapshots, so that both occur often.
    let server = Server::run("ringkeeper.segmentBytes=1048576\nsnapCount=500\n");
    let shards = shards(&server);
    assert!(!shards.is_empty());
    let done = AtomicBool::new(false);
    let watches = thread::scope(|scope| {
        let (done, server) = (&done, &server);
        let watching: Vec<_> = shards
            .into_values()
            .map(|task| {
                scope.spawn(move || {
                    let mut watch = Watch::new(task);
                    while !done.load(Ordering::Relaxed) {
                        watch.look();
                        thread::sleep(LOOK);
                    }
                    watch
                })
            })
            .collect();
        let clients: Vec<_> = (0..CLIENTS)
            .map(|number| {
                scope.spawn(move || {
                    let mut client = server.client();
                    let data = vec![7; 1024];
                    client.call(&create(&format!("/c{number}"), None)).ok();
                    for round in 0..ROUNDS {
                        let node = |i: usize| format!("/c{number}/n{}", round * PIPELINED + i);
                        let creates: Vec<_> = (0..PIPELINED).map(|i| create(&node(i), Some(&data))).collect();
                        let sets: Vec<_> = (0..PIPELINED).map(|i| set(&node(i), Some(&data))).collect();
                        for requests in [creates, sets] {
                            for _ in client.pipeline(&requests) {
                                client.next_reply().ok();
                            }
                        }
                    }
                })
            })
            .collect();
        let clients: Vec<_> = clients.into_iter().map(|client| client.join()).collect();
        done.store(true, Ordering::Relaxed);
        assert!(clients.iter().all(Result::is_ok), "a client failed");
        watching.into_iter().map(|watch| watch.join().expect("looking does not fail")).collect::<Vec<_>>()
    });
    wait_for("a snapshot", || server.printed().contains("Snapshotting").then_some(()));
    watches
}
