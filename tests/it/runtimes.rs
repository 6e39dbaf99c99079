//! If the kernel refuses io_uring, a server runs on epoll, unless `ringkeeper.runtime` forbids it.

use std::fs;

use ringkeeper_testkit::*;

const ON_EPOLL: &str = "Serving without io_uring, on epoll: each write takes longer.";

/// A machine that has no io_uring even without the filter may have another reason.
fn names_the_filter(text: &str) -> bool {
    text.contains("seccomp") || !Need::IoUring.check()
}

/// A server that chooses its runtime itself, whatever `RINGKEEPER_TEST_RUNTIME` says.
fn undecided() -> Server {
    let server = Server::new("");
    let config = fs::read_to_string(server.config_path()).expect("written by new");
    let lines = config.lines().filter(|line| !line.starts_with("ringkeeper.runtime="));
    server.dir.write("zoo.cfg", &lines.map(|line| format!("{line}\n")).collect::<String>());
    server
}

#[test]
fn a_container_that_refuses_io_uring_has_a_server_on_epoll() {
    let mut server = undecided();
    without_ring(libc::EPERM, || server.start());
    let mut client = server.client();
    client.call(&create("/kept", Some(b"data"))).ok();
    server.kill();
    without_ring(libc::EPERM, || server.start());
    assert_eq!(server.client().call(&get("/kept", false)).data().0.as_deref(), Some(&b"data"[..]));
    let printed = server.printed();
    let warnings: Vec<&str> = printed.lines().filter(|line| line.contains("WARN") && line.contains(ON_EPOLL)).collect();
    assert!(warnings.len() == 1 && names_the_filter(warnings[0]), "{printed}");
    server.stop();
}

#[test]
fn check_config_shows_the_flush_engine_of_epoll_in_such_a_container() {
    let server = undecided();
    let config = fs::read_to_string(server.config_path()).expect("written by new");
    let lines = config.lines().filter(|line| !line.starts_with("ringkeeper.flushEngine="));
    server.dir.write("zoo.cfg", &lines.map(|line| format!("{line}\n")).collect::<String>());
    let output = without_ring(libc::EPERM, || program().arg("check-config").arg(server.config_path()).output());
    let shown = String::from_utf8(output.expect("it runs").stdout).expect("UTF-8");
    let engine = shown.lines().find(|line| line.starts_with("ringkeeper.flushEngine"));
    assert!(engine.is_some_and(|line| line.contains("thread")), "{shown}");
}

/// Root has no limit on locked memory without this.
macro_rules! with_locked_kib {
    ($kib:literal) => {
        concat!("ulimit -l ", $kib, r#"; [ "$(id -u)" != 0 ] || set -- setpriv --bounding-set=-ipc_lock "$@""#)
    };
}

/// The limit has room for the rings of all shards, but not for their buffers too.
#[test]
fn the_buffers_of_early_shards_leave_locked_memory_for_later_ones() {
    require!(Need::IoUring);
    let mut server = undecided();
    let config = fs::read_to_string(server.config_path()).expect("written by new");
    server.dir.write("zoo.cfg", &format!("{config}ringkeeper.clientShards=16\n"));
    server.reserve_io_uring();
    server.prelude = with_locked_kib!(6144);
    server.start();
    server.client().call(&create("/made", None)).ok();
}

/// As for the second server of a user. Other processes may leave so little that it runs on epoll.
#[test]
fn too_little_locked_memory_for_buffers_is_explained() {
    let mut server = undecided();
    server.reserve_io_uring();
    server.prelude = with_locked_kib!(4096);
    server.start();
    let printed = wait_for("a warning", || {
        Some(server.printed()).filter(|log| log.contains("limit on locked memory") || log.contains("on epoll"))
    });
    assert!(!printed.contains("OutOfMemory"), "{printed}");
}

#[test]
fn a_low_limit_on_locked_memory_leaves_epoll() {
    require!(Need::IoUring);
    let mut server = undecided();
    server.reserve_io_uring();
    server.prelude = "ulimit -l 64";
    server.start();
    server.client().call(&create("/made", None)).ok();
    let printed = server.printed();
    assert!(printed.lines().any(|line| line.contains(ON_EPOLL) && line.contains("memlock")), "{printed}");
}

#[test]
fn a_server_set_to_io_uring_uses_it_or_fails() {
    let mut server = Server::new("ringkeeper.runtime=io_uring\n");
    let (code, printed) = without_ring(libc::EPERM, || server.start_in_vain());
    assert_eq!(code, Some(1));
    assert!(names_the_filter(&printed) && !printed.contains(ON_EPOLL), "{printed}");
}

/// Sandboxes hide the topology, and some virtual machines report a package of -1.
#[test]
fn a_server_without_a_readable_cpu_topology_uses_io_uring_and_pins_its_shards() {
    require!(Need::IoUring, Need::Shell("unshare --map-root-user --mount mount -t tmpfs none /sys/devices/system/cpu"));
    // Each server gets its own mount namespace.
    for prelude in [
        r#"exec unshare --map-root-user --mount sh -ec 'mount -t tmpfs none /sys/devices/system/cpu; exec "$@"' sh "$@""#,
        r#"exec unshare --map-root-user --mount sh -ec 'echo -1 >package
            mount --bind package /sys/devices/system/cpu/cpu0/topology/physical_package_id; exec "$@"' sh "$@""#,
    ] {
        let mut server =
            Server::new("ringkeeper.runtime=io_uring\nringkeeper.spinBeforeParkUs=1\nringkeeper.clientShards=1\n");
        server.reserve_io_uring();
        server.prelude = prelude;
        server.start();
        server.client().call(&create("/made", None)).ok();
        let warning = "ringkeeper.spinBeforeParkUs has no effect on CPU ";
        let core =
            wait_for("the warning", || Some(server.printed().split_once(warning)?.1.split_once(':')?.0.to_owned()));
        wait_for("a thread that is pinned to that core", || {
            let threads = fs::read_dir(format!("/proc/{}/task", server.pid().as_raw_nonzero())).expect("it runs");
            let mut statuses = threads.flatten().flat_map(|thread| fs::read_to_string(thread.path().join("status")));
            statuses.find(|status| status.contains(&format!("Cpus_allowed_list:\t{core}\n")))
        });
        server.stop();
    }
}

/// A thread inherits the cores of the one that starts it.
#[test]
fn memory_is_prefaulted_on_any_core() {
    let mut server = Server::new("");
    server.start();
    let cores = |status: &str| status.lines().find(|line| line.starts_with("Cpus_allowed_list")).map(str::to_owned);
    let process = format!("/proc/{}", server.pid().as_raw_nonzero());
    let helper = wait_for("the helper thread", || {
        let threads = fs::read_dir(format!("{process}/task")).expect("it runs");
        let mut statuses = threads.flatten().flat_map(|thread| fs::read_to_string(thread.path().join("status")));
        statuses.find(|status| status.starts_with("Name:\tmemory\n"))
    });
    assert_eq!(cores(&helper), cores(&fs::read_to_string(format!("{process}/status")).expect("it runs")));
    server.stop();
}
