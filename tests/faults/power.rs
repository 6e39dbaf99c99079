//! Loses the power of one server, one of three, or all three: under load, at flushes and between them, while segments
//! fill up, snapshots are taken and purged, epochs change, and while an Apache directory is taken over.
//!
//! Afterwards, every server must start again with all acknowledged writes. The checker of the load finds lost writes,
//! because its history continues over all cuts: a version would be made twice, or a read would be too old.

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use ringkeeper_testkit::*;

use super::disk::{Disk, Moment};
use super::files::Files;
use super::workload::Load;

/// Total number of cuts in these tests. `RINGKEEPER_TEST_CUTS` changes it.
const CUTS: u64 = 100;
/// After this many cuts, the history is checked and a new one begins, to limit its size.
const CUTS_PER_HISTORY: u64 = 20;
const CLIENTS: u64 = 8;
/// The power is cut at one of this many next flushes.
const FLUSHES: u64 = 60;
/// Time limit for the chosen flush, which never comes if too few servers have power for writes.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(500);
/// Frequent snapshots. Segments have the smallest size, 1 MiB.
const SETTINGS: &str = "snapCount=300\nautopurge.purgeInterval=1\n";
/// The separate `dataLogDir`.
const LOG_DIR: &str = "datalog";
/// Large enough to fill segments soon.
const VALUE_BYTES_MAX: u64 = 12_000;

fn cuts(share: u64) -> u64 {
    let given = std::env::var("RINGKEEPER_TEST_CUTS").ok().and_then(|cuts| cuts.parse().ok());
    (given.unwrap_or(CUTS) * share).div_ceil(100)
}

/// Servers on separate disks.
struct Powered {
    /// `None` while a server is off. Dropped before the servers.
    disks: Vec<Option<Disk>>,
    cluster: Ensemble,
    random: Random,
    /// Counts the starts, from a random number. Each start has the next flush engine.
    turn: u64,
}

impl Powered {
    /// Servers that are not switched on yet.
    fn off(count: usize, mut random: Random) -> Powered {
        let cluster = Ensemble::for_faults(count, SETTINGS);
        cluster.servers.iter().for_each(|server| server.set_log_dir(LOG_DIR));
        let disks = (0..count).map(|_| None).collect();
        Powered { cluster, disks, turn: random.below(FLUSH_ENGINES.len() as u64), random: random.fork(0) }
    }

    /// Starts servers on disks with these files.
    fn start(count: usize, files: &Files, random: Random) -> Powered {
        let mut powered = Powered::off(count, random);
        for index in 0..count {
            let mut files = files.clone();
            files.put("myid", format!("{}\n", index + 1).as_bytes());
            powered.switch_on(index, files);
        }
        powered
    }

    fn switch_on(&mut self, index: usize, files: Files) {
        self.switch_on_until(index, files, None);
    }

    /// Starts a server. If `cut` is given, its power is cut at that flush; 0 is the first.
    fn switch_on_until(&mut self, index: usize, files: Files, cut: Option<(u64, Moment)>) {
        self.turn += 1;
        self.cluster.servers[index].choose_engine(self.turn);
        let server = &mut self.cluster.servers[index];
        let disk = Disk::mount(&server.dir.path().join("data"), files, self.random.fork(1));
        if let Some((flush, moment)) = cut {
            disk.cut_at_flush(flush, moment);
        }
        self.disks[index] = Some(disk);
        server.spawn();
    }

    /// Cuts the power of these servers and switches it on again, without waiting until they serve.
    fn cut(&mut self, indexes: &[usize]) -> String {
        let mut told = String::new();
        for index in indexes {
            let disk = self.disks[*index].as_ref().expect("it is on");
            match self.random.below(3) {
                0 => {
                    std::thread::sleep(Duration::from_millis(self.random.below(150)));
                    disk.cut();
                    told += "some moment ";
                }
                kind => {
                    let moment = if kind == 1 { Moment::BeforeFlush } else { Moment::AfterFlush };
                    let later = self.random.below(FLUSHES);
                    disk.cut_at_flush(later, moment);
                    told += &format!("{moment:?} {later} ");
                }
            }
        }
        let begin = Instant::now();
        for index in indexes {
            let disk = self.disks[*index].as_ref().expect("it is on");
            while !disk.is_off() && begin.elapsed() < FLUSH_TIMEOUT {
                std::thread::sleep(Duration::from_millis(1));
            }
            disk.cut();
        }
        for index in indexes {
            self.cluster.servers[*index].kill();
            let files = self.disks[*index].take().expect("it is on").unmount();
            self.switch_on(*index, files);
        }
        told
    }

    /// Fails the test if a server has ended although its disk works.
    fn check_alive(&mut self) {
        for (index, server) in self.cluster.servers.iter_mut().enumerate() {
            if let Some(code) = server.exit_code() {
                panic!("server {} ended with {code:?}:\n{}", index + 1, server.printed());
            }
        }
    }
}

impl Drop for Powered {
    fn drop(&mut self) {
        self.cluster.servers.iter_mut().for_each(Server::kill);
    }
}

/// Cuts the power `cuts` times. `choose` selects the servers.
fn check_cuts(count: usize, cuts: u64, mut choose: impl FnMut(&mut Random) -> Vec<usize>) {
    let mut random = Random::from_environment();
    let mut done = 0;
    while done < cuts {
        let mut powered = Powered::start(count, &Files::default(), random.fork(done));
        powered.cluster.wait_until_all_serve();
        let load = Load::start_with(&powered.cluster, CLIENTS, VALUE_BYTES_MAX, &mut random);
        for _ in 0..CUTS_PER_HISTORY.min(cuts - done) {
            let whose = choose(&mut random);
            let told = powered.cut(&whose);
            done += 1;
            println!("cut {done} of {cuts}: {whose:?}: {told}");
            // Sometimes the next cut comes during the start.
            if random.below(4) > 0 {
                powered.cluster.wait_until_all_serve();
                load.wait_for_answers(&mut powered.cluster, 20);
            } else {
                std::thread::sleep(Duration::from_millis(random.below(400)));
                powered.check_alive();
            }
        }
        powered.cluster.wait_until_all_serve();
        load.check(&mut powered.cluster);
    }
}

#[test]
#[ignore = "needs root and FUSE; part of the suite `power`"]
fn one_server_loses_no_acknowledged_write() {
    check_cuts(1, cuts(60), |_| vec![0]);
}

#[test]
#[ignore = "needs root and FUSE; part of the suite `power`"]
fn three_servers_lose_no_acknowledged_write() {
    check_cuts(3, cuts(25), |random| match random.below(2) {
        0 => vec![0, 1, 2],
        _ => vec![random.below(3) as usize],
    });
}

/// The directory of an Apache server, with a snapshot and a later log.
fn apache_directory() -> Files {
    let golden = repository().join("tests/golden/apache-3.9");
    let mut files = Files::default();
    let mut paths: Vec<PathBuf> =
        fs::read_dir(&golden).expect("it is there").map(|entry| entry.expect("it can be read").path()).collect();
    paths.sort();
    for path in paths {
        let name = path.file_name().expect("a file has a name").to_str().expect("it is ASCII");
        let place = match name.split_once('.') {
            Some(("log", _)) => format!("{LOG_DIR}/version-2/{name}"),
            Some(("snapshot", _)) => format!("version-2/{name}"),
            _ => continue,
        };
        files.put(&place, &fs::read(&path).expect("it can be read"));
    }
    files
}

/// The znodes that existed before any client of this test.
fn taken_over(mut tree: Znodes) -> Znodes {
    tree.retain(|path, (_, stat)| path != "/" && !path.starts_with("/zookeeper") && stat.ephemeral_owner == 0);
    tree
}

/// The tree after a server has taken over these files without interruption.
fn undisturbed(files: &Files, random: &mut Random) -> Znodes {
    let mut powered = Powered::start(1, files, random.fork(0));
    powered.cluster.wait_until_all_serve();
    let expected = taken_over(powered.cluster.common_tree());
    assert!(expected.len() > 10, "{} znodes", expected.len());
    expected
}

/// Cuts the power before and after each flush of the start.
#[test]
#[ignore = "needs root and FUSE; part of the suite `power`"]
fn a_takeover_may_be_interrupted_at_each_flush() {
    let mut random = Random::from_environment();
    let files = apache_directory();
    let expected = undisturbed(&files, &mut random);
    for moment in [Moment::BeforeFlush, Moment::AfterFlush] {
        let mut flushes = 0;
        loop {
            let mut powered = Powered::off(1, random.fork(flushes));
            powered.switch_on_until(0, files.clone(), Some((flushes, moment)));
            let mut served = None;
            let was_cut = powered.cluster.wait_for("the end of a take-over", |cluster| {
                let is_off = powered.disks[0].as_ref().expect("it was switched on").is_off();
                served = served.or_else(|| cluster.try_mode(0).map(|_| Instant::now()));
                let is_done = served.is_some_and(|served| served.elapsed() > FLUSH_TIMEOUT);
                (is_off || is_done).then_some(is_off)
            });
            if !was_cut {
                break;
            }
            powered.cluster.servers[0].kill();
            let left = powered.disks[0].take().expect("it was switched on").unmount();
            powered.switch_on(0, left);
            powered.cluster.wait_until_all_serve();
            assert_eq!(taken_over(powered.cluster.common_tree()), expected, "{moment:?} {flushes}");
            flushes += 1;
        }
        println!("{flushes} flushes, {moment:?}");
        assert!(flushes > 3);
    }
}

#[test]
#[ignore = "needs root and FUSE; part of the suite `power`"]
fn an_interrupted_takeover_loses_nothing() {
    let mut random = Random::from_environment();
    let files = apache_directory();
    let expected = undisturbed(&files, &mut random);
    let (mut done, cuts) = (0, cuts(15));
    while done < cuts {
        let mut powered = Powered::start(1, &files, random.fork(done));
        for _ in 0..1 + random.below(3) {
            println!("cut {} of {cuts}: {}", done + 1, powered.cut(&[0]));
            powered.check_alive();
            done += 1;
        }
        powered.cluster.wait_until_all_serve();
        assert_eq!(taken_over(powered.cluster.common_tree()), expected);
    }
}
