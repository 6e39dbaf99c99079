//! Power failures of real file systems, under load, with each flush engine. Unlike `power`, this finds what a file
//! system does otherwise than the server assumes.
//!
//! The history of the load continues over all cuts, so its checker finds lost writes.

use std::process::Command;
use std::thread;
use std::time::Duration;

use ringkeeper_testkit::*;
use rustix::process::{Signal, kill_process};

use super::commands::{run, text};
use super::device::{Cache, Device};
use super::volume::{BTRFS, EXT4, FileSystem, Volume, XFS};
use super::workload::Load;

const CLIENTS: u64 = 8;
/// Frequent snapshots, so that segments are reused.
const SETTINGS: &str = "snapCount=300\nautopurge.purgeInterval=1\n";
/// Replies before blocks are shared, and as many after that. Few enough that no snapshot commits the file system's
/// transaction in most rounds.
const REPLIES: usize = 40;
const LOOP_CACHES: [Cache; 2] = [Cache::None, Cache::Volatile];

/// How the log comes to share its blocks while the server runs.
#[derive(Clone, Copy, Debug)]
enum Sharing {
    None,
    ReflinkCopy,
    BtrfsSnapshot,
}

#[derive(Clone, Copy, Debug)]
struct Case {
    file_system: FileSystem,
    sharing: Sharing,
    servers: usize,
    value_bytes_max: u64,
    settings: &'static str,
}

const fn case(file_system: FileSystem, sharing: Sharing) -> Case {
    Case { file_system, sharing, servers: 1, value_bytes_max: 12_000, settings: "" }
}

const fn overlay(file_system: FileSystem) -> FileSystem {
    FileSystem { has_overlay: true, ..file_system }
}

/// Servers on their volumes. The servers end first.
struct Powered {
    cluster: Ensemble,
    volumes: Vec<Volume>,
}

impl Drop for Powered {
    fn drop(&mut self) {
        self.cluster.servers.iter_mut().for_each(Server::kill);
        self.volumes.clear();
    }
}

impl Powered {
    fn switch_on(&mut self, case: Case, cache: Cache, engine: Option<&str>) {
        for server in &mut self.cluster.servers {
            self.volumes.push(Volume::mount(server, case.file_system, cache));
            server.set_engine(engine);
            server.spawn();
        }
        self.cluster.wait_until_all_serve();
    }

    fn share_blocks(&self, sharing: Sharing, name: &str) {
        for root in self.volumes.iter().map(Volume::root) {
            let copy = root.join(name);
            match sharing {
                Sharing::None => {}
                Sharing::BtrfsSnapshot => drop(run("btrfs", &["subvolume", "snapshot", "-r", text(root), text(&copy)])),
                Sharing::ReflinkCopy => {
                    // On btrfs, a NOCOW file can be cloned only into another one.
                    run("mkdir", &[text(&copy)]);
                    let _unsupported_on_xfs = Command::new("chattr").arg("+C").arg(&copy).output();
                    // The server renames and removes files meanwhile, so the exit code says nothing.
                    let mut cp = Command::new("cp");
                    let copied = cp.args(["-r", "--reflink=always"]).arg(root.join("data")).arg(&copy).output();
                    let errors = String::from_utf8(copied.expect("it can be run").stderr).expect("it is text");
                    let is_missing = |error: &str| !error.contains("ringlog.") || error.contains("No such file");
                    assert!(errors.lines().all(|error| is_missing(error) || error.contains(".tmp")), "{errors}");
                }
            }
        }
    }

    fn cut_power(&mut self, random: &mut Random) {
        let devices: Vec<&Device> = self.volumes.iter().map(|volume| &volume.device).collect();
        let kill = |server: &Server| kill_process(server.pid(), Signal::KILL).expect("it runs");
        Device::cut_power(&devices, random, || self.cluster.servers.iter().for_each(kill));
        self.cluster.servers.iter_mut().for_each(Server::kill);
        self.volumes.clear();
    }
}

/// Cuts the power of all servers at once: with the default engine, and with each named one.
fn check(case: Case, cache: Cache, engines: &[&str]) {
    let mut random = Random::from_environment();
    let cluster = Ensemble::for_faults(case.servers, &format!("{SETTINGS}{}", case.settings));
    let mut powered = Powered { cluster, volumes: Vec::new() };
    powered.switch_on(case, cache, None);
    let load = Load::start_with(&powered.cluster, CLIENTS, case.value_bytes_max, &mut random);
    for (round, next_engine) in engines.iter().copied().map(Some).chain([None]).enumerate() {
        println!("{case:?}, cache {cache:?}: cut {round}");
        load.wait_for_answers(&mut powered.cluster, REPLIES);
        powered.share_blocks(case.sharing, &format!("copy-{round}"));
        load.wait_for_answers(&mut powered.cluster, REPLIES);
        let path = format!("/before-cut-{round}");
        powered.cluster.servers[0].client().call(&create(&path, Some(b"acknowledged"))).ok();
        thread::sleep(Duration::from_micros(random.below(20_000)));
        powered.cut_power(&mut random);
        powered.switch_on(case, cache, next_engine);
        powered.cluster.assert_everywhere(&path, Some(b"acknowledged"));
    }
    load.wait_for_answers(&mut powered.cluster, REPLIES);
    load.check(&mut powered.cluster);
}

fn check_on_loop_devices(case: Case) {
    LOOP_CACHES.into_iter().for_each(|cache| check(case, cache, &FLUSH_ENGINES));
}

#[test]
#[ignore = "needs root, FUSE and loop devices; part of the suite `file-systems`"]
fn loop_device_with_ext4_in_its_modes() {
    for mount_options in ["data=ordered", "data=writeback", "data=journal"] {
        check_on_loop_devices(case(FileSystem { mount_options, ..EXT4 }, Sharing::None));
    }
}

#[test]
#[ignore = "needs root, FUSE and loop devices; part of the suite `file-systems`"]
fn loop_device_with_xfs() {
    check_on_loop_devices(case(XFS, Sharing::None));
    check_on_loop_devices(case(XFS, Sharing::ReflinkCopy));
}

#[test]
#[ignore = "needs root, FUSE and loop devices; part of the suite `file-systems`"]
fn loop_device_with_btrfs() {
    check_on_loop_devices(case(BTRFS, Sharing::None));
    check_on_loop_devices(case(BTRFS, Sharing::ReflinkCopy));
}

#[test]
#[ignore = "needs root, FUSE and loop devices; part of the suites `file-systems` and `power-short`"]
fn loop_device_with_snapshots_of_btrfs() {
    check_on_loop_devices(case(BTRFS, Sharing::BtrfsSnapshot));
}

#[test]
#[ignore = "needs root, FUSE and loop devices; part of the suite `file-systems`"]
fn loop_device_with_overlayfs() {
    check_on_loop_devices(case(overlay(EXT4), Sharing::None));
    // The server warns of `direct` on overlayfs, because it cannot see the file system below.
    check(case(overlay(BTRFS), Sharing::BtrfsSnapshot), Cache::None, &["mmap"]);
}

/// A write that is larger than a segment waits for a new one. That is only allocated, so its flushes change extents.
#[test]
#[ignore = "needs root, FUSE and loop devices; part of the suite `file-systems`"]
fn loop_device_with_unwritten_extents() {
    let settings = "ringkeeper.segmentBytes=262144\n";
    for file_system in [EXT4, XFS] {
        check_on_loop_devices(Case { value_bytes_max: 400_000, settings, ..case(file_system, Sharing::None) });
    }
}

#[test]
#[ignore = "needs root, FUSE and loop devices; part of the suite `file-systems`"]
fn loop_devices_of_three_servers_at_once() {
    for one in [case(EXT4, Sharing::None), case(XFS, Sharing::ReflinkCopy), case(BTRFS, Sharing::BtrfsSnapshot)] {
        check_on_loop_devices(Case { servers: 3, ..one });
    }
}

#[test]
#[ignore = "needs root and the module nbd; part of the suites `kernels-*`"]
fn device_with_fua() {
    let cases = [
        case(EXT4, Sharing::None),
        case(XFS, Sharing::ReflinkCopy),
        case(BTRFS, Sharing::BtrfsSnapshot),
        case(overlay(EXT4), Sharing::None),
    ];
    cases.into_iter().for_each(|case| check(case, Cache::VolatileWithFua, &FLUSH_ENGINES));
}
