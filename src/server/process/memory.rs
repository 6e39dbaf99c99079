//! The memory of this process: how much it may use, and the size of its pages.
//!
//! Transparent huge pages (THP) save TLB misses in a large tree. But memory that is allocated and not used
//! then counts as RSS. So small servers have small pages, and so do those that use much of the memory that they may
//! have. Benchmarks: `docs/decisions/0007-allocator.md`.

use std::io;
use std::path::Path;
use std::thread;
use std::time::Duration;

/// From this much memory on, new pages are huge.
const HUGE_PAGES_FROM_BYTES: u64 = 128 << 20;
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The memory that this process may use.
pub fn bytes_max() -> u64 {
    let groups = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    smallest_limit(&groups, "/sys/fs/cgroup")
}

/// The memory that the machine, or the container, can still give without swapping.
pub fn bytes_available() -> Option<u64> {
    let number = |file: &str, name: &str| {
        let text = std::fs::read_to_string(file).ok()?;
        text.lines().find_map(|line| line.strip_prefix(name))?.trim_end_matches("kB").trim().parse::<u64>().ok()
    };
    let of_machine = number("/proc/meminfo", "MemAvailable:").map(|kib| kib * 1024);
    // Only a container's root group has a limit.
    let of_container = number("/sys/fs/cgroup/memory.max", "").zip(number("/sys/fs/cgroup/memory.stat", "anon "));
    of_machine.into_iter().chain(of_container.map(|(max, used)| max.saturating_sub(used))).min()
}

/// What this process has mapped, what of that is resident, and what of that belongs to files, in bytes.
pub fn bytes_used() -> [u64; 3] {
    let text = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    let mut pages = text.split(' ').map(|pages| pages.parse::<u64>().unwrap_or(0));
    [(); 3].map(|()| pages.next().unwrap_or(0) * rustix::param::page_size() as u64)
}

/// Begins with small pages, even if the machine uses huge ones everywhere. From then on, a thread chooses the size of
/// new pages.
pub fn choose_page_size() -> io::Result<()> {
    allow_huge_pages(false);
    let choose = || {
        let (max, mut are_huge) = (bytes_max(), false);
        loop {
            thread::sleep(CHECK_INTERVAL);
            // The log is a file, and mapped during the start.
            let [_, resident, of_files] = bytes_used();
            let is_large = (HUGE_PAGES_FROM_BYTES..max / 2).contains(&resident.saturating_sub(of_files));
            if std::mem::replace(&mut are_huge, is_large) != is_large {
                allow_huge_pages(is_large);
            }
        }
    };
    thread::Builder::new().name("pages".to_owned()).spawn(choose).map(drop)
}

fn allow_huge_pages(allowed: bool) {
    if let Err(error) = rustix::thread::disable_transparent_huge_pages(!allowed) {
        tracing::warn!("Cannot choose between small and huge pages: {error}");
    }
}

/// The memory of the machine, or the limit of a control group if that is less. The limits of all groups above the
/// process' own count too, such as that of a systemd slice. `groups` is the text of `/proc/self/cgroup`, and `dir` is
/// where the control groups are.
fn smallest_limit(groups: &str, dir: &str) -> u64 {
    let machine = rustix::system::sysinfo();
    let limits = groups.lines().flat_map(|line| {
        let (controllers, group) = line.split_once(':').and_then(|(_, line)| line.split_once(':')).unwrap_or(("-", ""));
        let (dir, file) = match controllers {
            "" => (dir.to_owned(), "memory.max"),
            "memory" => (format!("{dir}/memory"), "memory.limit_in_bytes"),
            _ => (String::new(), ""),
        };
        // In a container, the path can be that of the host, while only the container's own group is there, at the top.
        let limit = |group: &Path| {
            let text = std::fs::read_to_string(format!("{dir}{}/{file}", group.display())).ok()?;
            text.trim().parse::<u64>().ok()
        };
        Path::new(group).ancestors().filter_map(limit).collect::<Vec<_>>()
    });
    limits.fold(machine.totalram as u64 * u64::from(machine.mem_unit), u64::min)
}

#[cfg(test)]
mod tests {
    use ringkeeper_testkit::TempDir;

    use super::*;

    #[test]
    fn a_control_group_limits_the_memory() {
        let dir = TempDir::new();
        dir.write("memory/memory.limit_in_bytes", "8192\n");
        dir.write("memory/here/memory.limit_in_bytes", "4096\n");
        dir.write("slice/memory.max", "12288\n");
        dir.write("slice/service/memory.max", "max\n");
        let max = |groups| smallest_limit(groups, dir.path().to_str().unwrap());
        assert_eq!(max("5:cpu:/docker/0a\n4:memory:/docker/0a\n0::/\n"), 8192);
        assert_eq!(max("4:memory:/here\n"), 4096);
        assert_eq!(max("0::/slice/service\n"), 12288);
        assert!(max("0::/none\n") > 12288);
    }
}
