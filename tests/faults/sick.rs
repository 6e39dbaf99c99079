//! Full, slow and hanging disks.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use ringkeeper_testkit::*;

use super::commands::{run, text};
use super::disk::Disk;
use super::files::Files;
use super::workload::Load;

const CLIENTS: u64 = 6;
const SOME: usize = 200;
/// Enough for a few segments.
const DISK_BYTES: u64 = 24 << 20;
pub const EXT4: [&str; 5] = ["mkfs.ext4", "-q", "-F", "-m", "0"];

/// Three servers, whose leader has a test disk and a random flush engine.
struct Sick {
    /// Dropped first.
    disk: Disk,
    cluster: Ensemble,
    leader: usize,
}

impl Sick {
    fn start(random: &mut Random) -> Sick {
        let mut cluster = Ensemble::for_faults(3, "");
        let leader = 2;
        cluster.servers[leader].choose_engine(random.below(FLUSH_ENGINES.len() as u64));
        let mut files = Files::default();
        files.put("myid", b"3\n");
        let disk = Disk::mount(&cluster.servers[leader].dir.path().join("data"), files, random.fork(0));
        // Of two new servers, the one with the greater id leads. Of three, it leads only if it runs before the others
        // have found out that its port refuses connections.
        cluster.servers[leader].spawn();
        cluster.servers[0].spawn();
        cluster.wait_for_leader_among(&[leader]);
        cluster.servers[1].spawn();
        cluster.wait_until_all_serve();
        Sick { cluster, leader, disk }
    }
}

impl Drop for Sick {
    fn drop(&mut self) {
        // Processes that end do not wait for the disk.
        self.disk.set_delay(Duration::ZERO);
        self.cluster.servers[self.leader].kill();
    }
}

/// Through FUSE, the ring executes each write synchronously, so that the whole server stops during a flush. This is
/// worse than a slow disk. `zab/peer/tests.rs` tests that followers are a quorum without such a leader.
#[test]
#[ignore = "needs root and FUSE; part of the suite `sick`"]
fn a_leader_with_a_slow_disk_loses_no_write_and_no_session() {
    let mut random = Random::from_environment();
    let mut sick = Sick::start(&mut random);
    let load = Load::start(&sick.cluster, CLIENTS, &mut random);
    load.wait_for_answers(&mut sick.cluster, SOME);
    let delay = Duration::from_secs(2);
    sick.disk.set_delay(delay);
    load.wait_for_answers(&mut sick.cluster, SOME);
    let begin = Instant::now();
    load.wait_for_answers(&mut sick.cluster, 10 * SOME);
    println!("{} answers in {:?}, with flushes that take {delay:?}", 10 * SOME, begin.elapsed());
    sick.disk.set_delay(Duration::ZERO);
    sick.cluster.wait_until_all_serve();
    let outcome = load.check(&mut sick.cluster);
    assert_eq!(outcome.expired, 0);
}

#[test]
#[ignore = "needs root and FUSE; part of the suite `sick`"]
fn a_leader_with_a_disk_that_hangs_is_replaced() {
    let mut random = Random::from_environment();
    let mut sick = Sick::start(&mut random);
    let load = Load::start(&sick.cluster, CLIENTS, &mut random);
    load.wait_for_answers(&mut sick.cluster, SOME);
    sick.disk.set_delay(Duration::from_secs(3600));
    let rest = sick.cluster.others(sick.leader);
    sick.cluster.wait_for_leader_among(&rest);
    load.wait_for_answers(&mut sick.cluster, SOME);
    sick.disk.set_delay(Duration::ZERO);
    sick.cluster.wait_until_all_serve();
    let outcome = load.check(&mut sick.cluster);
    assert_eq!(outcome.expired, 0);
}

#[test]
#[ignore = "needs root and FUSE; part of the suite `sick`"]
fn a_disk_that_fails_stops_the_server_with_a_message() {
    for engine in FLUSH_ENGINES {
        let mut server = Server::new(&format!("ringkeeper.flushEngine={engine}\n"));
        let data = server.dir.path().join("data");
        fs::create_dir(&data).expect("it can be made");
        let disk = Disk::mount(&data, Files::default(), Random::from_environment());
        server.start();
        let mut client = server.client();
        client.call(&create("/a", None)).ok();
        disk.cut();
        assert!(client.try_call(&set("/a", Some(&[7; 100_000]))).is_none(), "{engine}: it was acknowledged");
        let (code, printed) = (server.wait_for_end(), server.printed());
        assert!(code == Some(1) && printed.contains("exiting: flushing"), "{engine}: {code:?}\n{printed}");
    }
}

/// A real file system in a file.
pub struct SmallDisk {
    image: PathBuf,
    mounted: PathBuf,
}

impl SmallDisk {
    /// `make` is the command that creates the file system, without the name of the file.
    pub fn mount(image: &Path, at: &Path, bytes: u64, make: &[&str]) -> SmallDisk {
        File::create(image).and_then(|file| file.set_len(bytes)).expect("it can be made");
        run(make[0], &[&make[1..], &[text(image)]].concat());
        run("mount", &["-o", "loop", text(image), text(at)]);
        SmallDisk { image: image.to_owned(), mounted: at.to_owned() }
    }

    fn filler(&self) -> PathBuf {
        self.mounted.join("filler")
    }

    pub fn fill(&self) {
        let mut filler = File::options().create(true).append(true).open(self.filler()).expect("it can be made");
        // A flush releases blocks that the file system had reserved.
        for _ in 0..2 {
            while filler.write_all(&[1; 4096]).is_ok() {}
            let _may_be_full = filler.sync_all();
        }
    }

    pub fn make_room(&self) {
        fs::remove_file(self.filler()).expect("it is there");
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Lazily, because the server of a failed test may have open files.
        let unmounted = Command::new("umount").arg("-l").arg(&self.mounted).status();
        if unmounted.is_ok_and(|status| status.success()) {
            let _ = fs::remove_file(&self.image);
        }
    }
}

/// Writes must wait, while everything else works. Once there is space, they continue by themselves, and no session is
/// lost.
#[test]
#[ignore = "needs root and loop devices; part of the suite `sick`"]
fn a_full_disk_under_load_only_delays_writes() {
    (0..FLUSH_ENGINES.len() as u64).for_each(check_full_disk);
}

fn check_full_disk(engine: u64) {
    let mut random = Random::from_environment();
    let mut cluster = Ensemble::for_faults(1, "maxSessionTimeout=600000\n");
    cluster.servers[0].choose_engine(engine);
    let data = cluster.servers[0].dir.path().join("data");
    let disk = SmallDisk::mount(&cluster.servers[0].dir.path().join("disk"), &data, DISK_BYTES, &EXT4);
    fs::write(data.join("myid"), "1\n").expect("it can be written");
    cluster.servers[0].spawn();
    cluster.wait_until_all_serve();
    let load = Load::start(&cluster, CLIENTS, &mut random);
    load.wait_for_answers(&mut cluster, SOME);
    let mut reader = cluster.servers[0].client();
    reader.call(&create("/large", None)).ok();
    for _ in 0..2 {
        reader.call(&create("/lock", None)).ok();
        let noticed = cluster.servers[0].printed().matches("Cannot prepare a log segment").count();
        disk.fill();
        // Large writes fill the disk faster than the load does.
        let mut writer = cluster.servers[0].client();
        cluster.wait_for("the disk to be full", |cluster| {
            writer.send(&set("/large", Some(&[7; 100_000])));
            let notices = cluster.servers[0].printed().matches("Cannot prepare a log segment").count();
            (notices > noticed).then_some(())
        });
        // More than the prepared segments can hold.
        for _ in 0..30 {
            writer.send(&set("/large", Some(&[7; 100_000])));
        }
        for _ in 0..20 {
            reader.call(&exists("/large", false)).ok();
            reader.assert_alive();
        }
        assert!(cluster.mode(0).is_some(), "it answers four-letter words");
        reader.call(&delete("/lock", -1)).ok();
        disk.make_room();
        let begin = Instant::now();
        // On a separate connection without earlier requests. The answers of the load would not do, because its reads
        // never stopped.
        reader.call(&set("/large", None)).ok();
        println!("a write was done {:?} after there was room", begin.elapsed());
        load.wait_for_answers(&mut cluster, SOME);
    }
    let outcome = load.check(&mut cluster);
    assert_eq!(outcome.expired, 0);
    cluster.servers[0].kill();
    drop(disk);
}
