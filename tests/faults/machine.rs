//! Machines with restrictions: a server works there too, or says in one line why not.
//!
//! Each restriction is real: a filter of system calls, a limit, a mounted file system, a group with a quota. If a
//! machine cannot set one up, the test fails and names it. `RINGKEEPER_TEST_LACKS=259:0` skips that one.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::Duration;

use ringkeeper_testkit::*;

use super::commands::{run, text};
use super::sick::SmallDisk;

/// Skips a restriction that this machine cannot set up, if the variable allows it.
#[track_caller]
fn lacks(condition: &str, why: &str) {
    let accepted = std::env::var("RINGKEEPER_TEST_LACKS").unwrap_or_default();
    let is_accepted = accepted.split_whitespace().any(|name| name == condition);
    assert!(
        is_accepted,
        "this machine cannot have {condition}: {why}. RINGKEEPER_TEST_LACKS={condition} goes on without"
    );
    report_skip(&format!("{condition}: {why}"));
}

/// The output of `check-config` for a server's file, started by the given command.
fn check_config(server: &Server, by_way_of: &[&str]) -> String {
    let program = program().get_program().to_owned();
    let mut command = isolated_command(by_way_of.first().map_or(program.as_os_str(), |first| first.as_ref()));
    if !by_way_of.is_empty() {
        command.args(&by_way_of[1..]).arg(program);
    }
    let output = command.arg("check-config").arg(server.config_path()).output().expect("it can be run");
    let said = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{said}");
    said.into_owned()
}

#[track_caller]
fn assert_said_in_a_line(said: &str, words: &[&str]) {
    let is_there = said.lines().any(|line| words.iter().all(|word| line.contains(word)));
    assert!(is_there && !said.contains("panicked"), "no line with {words:?}:\n{said}");
}

/// Docker and containerd do this by default. Some versions return one error, some the other.
#[test]
#[ignore = "part of the suite `sick`"]
fn a_container_that_refuses_io_uring_is_not_taken_for_an_old_kernel() {
    for errno in [libc::EPERM, libc::ENOSYS] {
        let mut server = Server::new("ringkeeper.runtime=io_uring\n");
        let words = ["seccomp", "--security-opt seccomp=", "Kubernetes: securityContext"];
        let (checked, (code, printed)) = without_ring(errno, || (check_config(&server, &[]), server.start_in_vain()));
        assert_said_in_a_line(&checked, &words);
        assert_said_in_a_line(&printed, &words);
        assert_eq!(code, Some(1));
    }
}

/// The switch affects the whole machine, so this test replaces its file for one process.
#[test]
#[ignore = "needs root; part of the suite `sick`"]
fn a_switch_that_does_not_affect_the_server_is_ignored() {
    let server = Server::new("");
    let switch = server.dir.write("io_uring_disabled", "1\n");
    let mounted = format!("mount --bind {} /proc/sys/kernel/io_uring_disabled && exec \"$@\"", switch.display());
    let nobody = ["setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"];
    let by_way_of = [&["unshare", "--mount", "sh", "-c", &mounted, "sh"], &nobody[..]].concat();
    if !Path::new("/proc/sys/kernel/io_uring_disabled").exists() {
        return lacks("kernel.io_uring_disabled", "the kernel has no such switch");
    }
    let said = check_config(&server, &by_way_of);
    assert!(!said.contains("kernel.io_uring"), "the kernel gives it one: {said}");
    let said = without_ring(libc::EPERM, || check_config(&server, &by_way_of));
    assert_said_in_a_line(&said, &["kernel.io_uring_disabled = 1", "kernel.io_uring_group=65534"]);
}

#[test]
#[ignore = "part of the suite `sick`"]
fn a_low_limit_on_locked_memory_is_reported() {
    let mut server = Server::new("ringkeeper.runtime=io_uring\n");
    server.prelude = "ulimit -l 64";
    let (code, printed) = server.start_in_vain();
    assert_said_in_a_line(&printed, &["(memlock) is 64 KiB", "ulimit -l", "LimitMEMLOCK=64M"]);
    assert_eq!(code, Some(1));
}

/// Runs as `nobody`, with the limit of most systems. Shards register memory for flushes, which counts as locked.
#[test]
#[ignore = "needs root; part of the suite `sick`"]
fn the_usual_limit_on_locked_memory_is_enough() {
    let mut server = Server::new("");
    let data = server.dir.path().join("data");
    fs::create_dir(&data).expect("it can be made");
    std::os::unix::fs::chown(&data, Some(65534), Some(65534)).expect("as root");
    server.prelude = "ulimit -l 8192; exec setpriv --reuid=65534 --regid=65534 --clear-groups \"$@\"";
    server.start();
    server.client().call(&create("/a", None)).ok();
    let printed = server.printed();
    assert!(!printed.contains("WARN") && !printed.contains("registering"), "{printed}");
}

#[test]
#[ignore = "part of the suite `sick`"]
fn too_few_open_files_are_reported() {
    let mut server = Server::new("");
    for prelude in ["ulimit -n 12", "ulimit -n 63"] {
        server.prelude = prelude;
        let (code, printed) = server.start_in_vain();
        assert_said_in_a_line(&printed, &[" open files are too few", "LimitNOFILE=65536"]);
        assert_eq!(code, Some(1));
    }
    server.prelude = "ulimit -n 64";
    server.start();
    server.client().call(&create("/a", None)).ok();
}

/// A thread without rings must end the server, which would otherwise accept connections without answering. The server
/// loses its file descriptors while it waits for its port, after its checks at the start.
#[test]
#[ignore = "part of the suite `sick`"]
fn a_thread_without_rings_ends_the_server() {
    const TOO_FEW: &str = " open files are too few for the server's threads";
    // With the first numbers, the start fails earlier, at the port or a directory. The shards need only a few more,
    // because they take over the descriptors of the rings that were reserved for them.
    let failed = (0..16).map(start_with_spare_files).find(|(printed, _)| printed.contains(TOO_FEW));
    let (printed, code) = failed.expect("one start fails in a shard");
    assert_said_in_a_line(&printed, &[TOO_FEW]);
    assert_eq!(code, Some(1));
}

/// Returns what the server has printed, and its exit code.
fn start_with_spare_files(spare: usize) -> (String, Option<i32>) {
    let mut server = Server::new("");
    let other = std::net::TcpListener::bind(server.address()).expect("the port is ours");
    server.prelude = "ulimit -Sn 256; ulimit -Hn 512";
    server.spawn();
    let pid = server.pid().as_raw_nonzero();
    wait_for("the server to ask for all its files", || {
        let limits = fs::read_to_string(format!("/proc/{pid}/limits")).expect("it runs");
        let line = limits.lines().find(|line| line.starts_with("Max open files")).expect("Linux has it");
        line.split_whitespace().nth(3).is_some_and(|soft| soft == "512").then_some(())
    });
    let count = || fs::read_dir(format!("/proc/{pid}/fd")).expect("it runs").count();
    // The number changes until the server waits for its port.
    let open = wait_for("the server to wait for its port", || {
        let before = count();
        thread::sleep(Duration::from_millis(100));
        (count() == before).then_some(before)
    });
    run("prlimit", &["--pid", &pid.to_string(), &format!("--nofile={}", open + spare)]);
    drop(other);
    let code = server.wait_for_end();
    (server.printed(), code)
}

/// A group of processes with a quota of one core.
struct OneCore {
    group: PathBuf,
}

impl OneCore {
    /// `None` if the machine does not support such groups.
    fn new() -> Option<OneCore> {
        let name = format!("ringkeeper-test-{}", std::process::id());
        let old = Path::new("/sys/fs/cgroup/cpu").join(&name);
        let new = Path::new("/sys/fs/cgroup").join(&name);
        let (group, limits) = if fs::create_dir(&old).is_ok() {
            (old, [("cpu.cfs_period_us", "100000"), ("cpu.cfs_quota_us", "100000")])
        } else if fs::create_dir(&new).is_ok() {
            (new, [("cpu.max", "100000 100000"), ("cpu.max", "100000 100000")])
        } else {
            return None;
        };
        let one = OneCore { group };
        // The server is in a group below the one with the quota, like a container below its pod.
        fs::create_dir(one.inner()).expect("it can be made");
        limits.iter().all(|(file, limit)| fs::write(one.group.join(file), limit).is_ok()).then_some(one)
    }

    fn inner(&self) -> PathBuf {
        self.group.join("inner")
    }
}

impl Drop for OneCore {
    fn drop(&mut self) {
        // An ended process may remain in the group for a moment.
        wait_for("the group to go", || fs::remove_dir(self.inner()).ok());
        let _ = fs::remove_dir(&self.group);
    }
}

/// The same quota as `limits.cpu: 1` in Kubernetes and `CPUQuota=100%` in systemd.
#[test]
#[ignore = "needs root and control groups; part of the suite `sick`"]
fn a_cpu_quota_limits_the_number_of_threads() {
    let Some(one) = OneCore::new() else { return lacks("cpu-quota", "no group with a CPU quota can be made") };
    let mut server = Server::new("");
    server.use_default_placement();
    server.environment = vec![("GROUP", one.inner())];
    server.prelude = "echo $$ >\"$GROUP/cgroup.procs\"";
    server.start();
    let printed = server.printed();
    assert_said_in_a_line(&printed, &["A CPU quota lets this process use 1 of "]);
    let placement = printed.lines().find(|line| line.contains("placement: ")).expect("it is printed");
    assert!(placement.ends_with("ordering+clients") && !placement.contains(';'), "{placement}");
    server.kill();
}

/// A mount that is removed on drop.
struct Mounted(PathBuf);

impl Drop for Mounted {
    fn drop(&mut self) {
        // Lazily, because the server of a failed test may have open files.
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}

/// Fills some segments, so that the server creates more. Returns its output.
fn write_much(server: &Server) -> String {
    let mut client = server.client();
    client.call(&create("/a", None)).ok();
    for _ in 0..50 {
        client.call(&set("/a", Some(&[7; 100_000]))).ok();
    }
    server.printed()
}

/// Like shared folders of VirtualBox and encrypted home directories.
#[test]
#[ignore = "needs root; part of the suite `sick`"]
fn the_server_works_without_o_direct() {
    let mut server = Server::new("");
    let data = server.dir.path().join("data");
    fs::create_dir(&data).expect("it can be made");
    run("mount", &["-t", "ramfs", "ramfs", text(&data)]);
    let _mounted = Mounted(data);
    server.start();
    let printed = write_much(&server);
    assert_said_in_a_line(&printed, &["uses the flush engine thread", "its file system has no O_DIRECT"]);
    assert!(!printed.contains("WARN"), "{printed}");
    server.kill();
}

/// A loop device with two partitions.
struct Partitioned {
    device: String,
}

impl Partitioned {
    fn new(image: &Path) -> Partitioned {
        fs::File::create(image).and_then(|file| file.set_len(200 << 20)).expect("it can be made");
        let disk = Partitioned { device: run("losetup", &["--show", "-f", text(image)]) };
        run("addpart", &[&disk.device, "1", "2048", "8192"]);
        run("addpart", &[&disk.device, "2", "16384", "368640"]);
        disk
    }
}

impl Drop for Partitioned {
    fn drop(&mut self) {
        for part in ["1", "2"] {
            let _ = Command::new("delpart").args([&self.device, part]).status();
        }
        let _ = Command::new("losetup").args(["-d", &self.device]).status();
    }
}

/// The first partition of a software RAID has the number 259:0, and other devices have the same major number.
#[test]
#[ignore = "needs root and loop devices; part of the suite `sick`"]
fn a_server_starts_if_device_259_0_is_a_partition() {
    let mut server = Server::new("");
    let disk = Partitioned::new(&server.dir.path().join("disk"));
    if !Path::new("/sys/dev/block/259:0/partition").exists() {
        return lacks("259:0", "a disk has that number");
    }
    let data = server.dir.path().join("data");
    fs::create_dir(&data).expect("it can be made");
    let partition = format!("{}p2", disk.device);
    run("mkfs.ext4", &["-q", &partition]);
    run("mount", &[&partition, text(&data)]);
    let mounted = Mounted(data);
    server.start();
    assert_said_in_a_line(&write_much(&server), &["WARN", "259:0 is a partition"]);
    server.kill();
    drop(mounted);
}

/// btrfs allocates new blocks when data is overwritten, so a flush on a full disk could fail.
#[test]
#[ignore = "needs root, loop devices and btrfs; part of the suite `sick`"]
fn writes_wait_on_a_full_btrfs() {
    let mut server = Server::new("");
    let data = server.dir.path().join("data");
    fs::create_dir(&data).expect("it can be made");
    let disk = SmallDisk::mount(&server.dir.path().join("disk"), &data, 256 << 20, &["mkfs.btrfs", "-q"]);
    server.start();
    let mut client = server.client();
    client.call(&create("/a", None)).ok();
    disk.fill();
    let mut writer = server.client();
    wait_for("the log to be full", || {
        writer.send(&set("/a", Some(&[7; 100_000])));
        assert_eq!(server.exit_code(), None, "{}", server.printed());
        server.printed().contains("Cannot prepare a log segment").then_some(())
    });
    for _ in 0..30 {
        writer.send(&set("/a", Some(&[7; 100_000])));
        client.call(&exists("/a", false)).ok();
    }
    disk.make_room();
    client.call(&set("/a", None)).ok();
    server.stop();

    // A copied segment lacks the attribute, and is not recycled.
    let copied = data.join("copied");
    fs::write(&copied, vec![0; 1 << 20]).expect("it can be written");
    let spare = ringkeeper_storage::log::segments::prepare(&data, 1, 1 << 20, 1, Some(&copied)).expect("there is room");
    let made = ringkeeper_storage::log::segments::path(&data, spare.sequence);
    let attributes = run("lsattr", &[text(&made)]);
    assert!(attributes.split(' ').next().is_some_and(|letters| letters.contains('C')), "{attributes}");
    assert!(!copied.exists());
    drop(disk);
}
