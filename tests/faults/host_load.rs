//! The load that a waiting server puts on its host: CPU time, system calls and iowait. These depend on the kernel.

use std::fs;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use ringkeeper_storage::log::segments;
use ringkeeper_testkit::*;

use super::device::Cache;
use super::volume::{EXT4, Volume};

/// The time of one measurement.
const WINDOW: Duration = Duration::from_secs(2);
/// The device takes this long for a write: enough for both measurements.
const FLUSH: Duration = Duration::from_secs(8);

/// What a server does in one [`WINDOW`].
#[derive(Debug)]
struct Usage {
    /// In percent of a core.
    cpu: u64,
    system_calls: usize,
}

fn usage(server: &Server) -> Usage {
    let pid = server.pid().as_raw_nonzero().to_string();
    let ticks = || -> u64 {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).expect("it runs");
        let fields = stat.rsplit_once(") ").expect("it has a name").1.split(' ');
        fields.skip(11).take(2).map(|ticks| ticks.parse::<u64>().expect("a number")).sum()
    };
    let (begin, before) = (Instant::now(), ticks());
    thread::sleep(WINDOW);
    // A tick is 10 ms.
    let cpu = (ticks() - before) * 1000 / begin.elapsed().as_millis() as u64;
    let trace = server.dir.path().join("trace");
    let mut strace = Command::new("timeout");
    // With another signal, strace would wait for a thread that is in a flush.
    strace.args(["--signal=KILL", &WINDOW.as_secs().to_string(), "strace", "-f", "-p", &pid, "-o"]).arg(&trace);
    let said = strace.output().expect("it can be run").stderr;
    let trace = fs::read_to_string(trace).unwrap_or_else(|_| panic!("{}", String::from_utf8_lossy(&said)));
    Usage { cpu, system_calls: trace.lines().filter(|line| !line.contains("resumed>")).count() }
}

/// Starts a server, and waits until it has nothing to write.
fn start_idle(server: &mut Server) -> Client {
    server.start();
    let mut client = server.client();
    client.call(&create("/a", None)).ok();
    wait_for("segments", || (segments::list(&server.log_dir()).expect("it is there").len() >= 3).then_some(()));
    client
}

#[test]
#[ignore = "needs root, FUSE, loop devices and strace; part of the suites `file-systems` and `kernels-*`"]
fn a_server_sleeps_while_a_flush_is_in_flight() {
    for engine in FLUSH_ENGINES {
        let mut server = Server::new("");
        let volume = Volume::mount(&server, EXT4, Cache::None);
        server.set_engine(Some(engine));
        let mut client = start_idle(&mut server);
        let idle = usage(&server);
        let flushing = repeat("a measurement that ends before the flush", || {
            volume.device.set_write_delay(FLUSH);
            let begin = Instant::now();
            client.send(&set("/a", None));
            let flushing = usage(&server);
            volume.device.set_write_delay(Duration::ZERO);
            let is_within_flush = begin.elapsed() < FLUSH;
            client.next_reply().ok();
            assert!(begin.elapsed() > FLUSH / 2, "{engine}: the flush was not slow");
            is_within_flush.then_some(flushing)
        });
        println!("{engine}: idle {idle:?}, during a flush {flushing:?}");
        assert!(flushing.cpu <= idle.cpu + 20, "{engine}");
        assert!((1..=2 * idle.system_calls + 100).contains(&flushing.system_calls), "{engine}");
        assert!(!server.printed().contains(" ERROR "), "{}", server.printed());
        server.kill();
    }
}

/// The least number of tasks in iowait on the machine, in a second.
fn blocked_tasks() -> u64 {
    let sample = |_| {
        thread::sleep(Duration::from_millis(17));
        let stat = fs::read_to_string("/proc/stat").expect("Linux has it");
        let blocked = stat.lines().find_map(|line| line.strip_prefix("procs_blocked ")).expect("Linux counts them");
        blocked.parse::<u64>().expect("a number")
    };
    (0..60).map(sample).min().expect("there are samples")
}

/// The kernel has the number only for the whole machine, so this compares it with that for a suspended server.
#[test]
#[ignore = "needs a quiet disk; part of the suites `file-systems` and `kernels-*`"]
fn an_idle_server_is_not_in_iowait() {
    let mut server = Server::new("");
    let _client = start_idle(&mut server);
    let running = blocked_tasks();
    server.freeze();
    let suspended = blocked_tasks();
    println!("tasks in iowait: {running}, and {suspended} without the server");
    // It has four shards.
    assert!(running < suspended + 2);
}
