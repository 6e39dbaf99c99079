//! The memory of this process: how much it may use, and the size of its pages.
//!
//! Transparent huge pages (THP) save TLB misses in a large tree. But memory that is allocated and not used
//! then counts as RSS. So small servers have small pages, and so do those that use much of the memory that they may
//! have. Benchmarks: `docs/internals/decisions/0007-allocator.md`.

use std::io;
use std::path::Path;
use std::thread;
use std::time::Duration;

use ringkeeper_core::lock::Mutex;

/// From this much memory on, new pages are huge.
const HUGE_PAGES_FROM_BYTES: u64 = 128 << 20;
/// Larger huge pages are not used. With 64 KiB pages, one has 512 MiB, and clearing it would pause a shard.
const HUGE_PAGE_BYTES_MAX: u64 = 2 << 20;
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

static PAGES: Mutex<PageSize> = Mutex::new(PageSize { is_large: false, was_huge: false, small_users: 0 });

/// What decides the size of new pages.
struct PageSize {
    /// Whether the process has the size at which huge pages pay.
    is_large: bool,
    /// Whether the allocator may have huge pages from an earlier time.
    was_huge: bool,
    /// The calls of [`with_small_pages`] that are running.
    small_users: usize,
}

impl PageSize {
    /// Changes the state, and tells the kernel if that changes the size of new pages.
    fn update<T>(change: impl FnOnce(&mut PageSize) -> T) -> T {
        let pages = &mut *PAGES.lock();
        let before = pages.is_huge();
        let result = change(pages);
        if pages.is_huge() != before {
            pages.was_huge = true;
            allow_huge_pages(pages.is_huge());
        }
        result
    }

    fn is_huge(&self) -> bool {
        self.is_large && self.small_users == 0
    }
}

/// The memory of the machine, or the limit of a control group if that is less.
pub fn bytes_max() -> u64 {
    let machine = rustix::system::sysinfo();
    own_groups().iter().map(|group| group.limit).fold(machine.totalram as u64 * u64::from(machine.mem_unit), u64::min)
}

/// The memory that the machine and the control groups can still give without swapping.
pub fn bytes_available() -> Option<u64> {
    let of_machine = number_in("/proc/meminfo", "MemAvailable:").map(|kib| kib * 1024);
    own_groups().iter().map(|group| group.limit.saturating_sub(group.used)).chain(of_machine).min()
}

/// What this process has mapped, what of that is resident, and what of that belongs to files, in bytes.
pub fn bytes_used() -> [u64; 3] {
    let text = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    let mut pages = text.split(' ').map(|pages| pages.parse::<u64>().unwrap_or(0));
    [(); 3].map(|()| pages.next().unwrap_or(0) * rustix::param::page_size() as u64)
}

/// Begins with small pages, even if the machine uses huge ones everywhere. From then on, a thread chooses the size of
/// new pages, and returns freed memory to the kernel if memory gets scarce.
pub fn choose_page_size() -> io::Result<()> {
    allow_huge_pages(false);
    let huge_page_bytes = number_in("/sys/kernel/mm/transparent_hugepage/hpage_pmd_size", "");
    // One page of 8-byte entries maps a huge page.
    let may_be_huge = huge_page_bytes.unwrap_or((rustix::param::page_size() as u64).pow(2) / 8) <= HUGE_PAGE_BYTES_MAX;
    let watch = move || {
        let max = bytes_max();
        let mut growth = Growth::default();
        loop {
            thread::sleep(CHECK_INTERVAL);
            // The log is a file, and mapped during the start.
            let [_, resident, of_files] = bytes_used();
            let used = resident.saturating_sub(of_files);
            PageSize::update(|pages| pages.is_large = may_be_huge && (HUGE_PAGES_FROM_BYTES..max / 2).contains(&used));
            if growth.calls_for_release(used, max) {
                release_unused();
            }
        }
    };
    thread::Builder::new().name("pages".to_owned()).spawn(watch).map(drop)
}

/// Decides when freed memory cannot wait for the allocator's timer. The allocator keeps it for the thread that had
/// allocated it. So while a budget moves from shard to shard, each of them would keep its peak for some seconds.
#[derive(Default)]
struct Growth {
    /// The least memory in use since the last release.
    lowest: u64,
}

impl Growth {
    /// True if more than half of the memory is in use, and a sixteenth of the memory has been added.
    fn calls_for_release(&mut self, used: u64, max: u64) -> bool {
        let is_due = used > max / 2 && used > self.lowest + max / 16;
        self.lowest = if is_due { used } else { self.lowest.min(used) };
        is_due
    }
}

/// Runs `work` so that the memory which it allocates on this thread has small pages.
pub fn with_small_pages<T>(work: impl FnOnce() -> T) -> T {
    let was_huge = PageSize::update(|pages| {
        pages.small_users += 1;
        pages.was_huge
    });
    // The thread's own arena may have unused memory in a huge page, such as the last one of the loaded tree.
    let own_arena = was_huge.then(|| use_arena(None)).flatten();
    let result = work();
    if own_arena.is_some() {
        use_arena(own_arena);
    }
    PageSize::update(|pages| pages.small_users -= 1);
    result
}

/// Makes this thread allocate from this arena of jemalloc, or from a new one. Returns the previous arena, or `None` if
/// nothing has changed.
#[cfg(feature = "jemalloc")]
#[allow(unsafe_code)]
fn use_arena(arena: Option<std::ffi::c_uint>) -> Option<std::ffi::c_uint> {
    use super::prefault::control;
    // SAFETY: each of these values is the number of an arena, of the type `unsigned`.
    unsafe {
        let previous = control("thread.arena", None, 0).ok()?;
        let arena = arena.or_else(|| control("arenas.create", None, 0).ok())?;
        control("thread.arena", Some(arena), 0).ok()?;
        Some(previous)
    }
}

#[cfg(not(feature = "jemalloc"))]
fn use_arena(_: Option<std::ffi::c_uint>) -> Option<std::ffi::c_uint> {
    None
}

/// Returns freed memory to the kernel now. Otherwise jemalloc keeps it for some seconds, for the thread that had
/// allocated it.
#[allow(unsafe_code)]
pub fn release_unused() {
    #[cfg(feature = "jemalloc")]
    {
        // jemalloc skips an arena that another thread is purging, also if more has been freed since that began.
        static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());
        let _turn = ONE_AT_A_TIME.lock();
        // The number stands for all arenas.
        let name = c"arena.4096.purge";
        let none = std::ptr::null_mut();
        // SAFETY: the name is a C string, and this command neither reads nor writes a value.
        unsafe { tikv_jemalloc_sys::mallctl(name.as_ptr(), none, none.cast(), none, 0) };
    }
}

fn allow_huge_pages(allowed: bool) {
    if let Err(error) = rustix::thread::disable_transparent_huge_pages(!allowed) {
        tracing::warn!("Cannot choose between small and huge pages: {error}");
    }
}

/// A control group with a limit on memory, in bytes.
struct Group {
    limit: u64,
    /// Without the page cache, which the kernel can reclaim.
    used: u64,
}

fn own_groups() -> Vec<Group> {
    limiting_groups(&std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default(), "/sys/fs/cgroup")
}

/// The groups above the process' own count too, such as a systemd slice. `groups` is the text of `/proc/self/cgroup`,
/// and `dir` is where the control groups are.
fn limiting_groups(groups: &str, dir: &str) -> Vec<Group> {
    let mut found = Vec::new();
    for (controllers, group) in groups.lines().filter_map(|line| line.split_once(':')?.1.split_once(':')) {
        let (dir, limits, used) = match controllers {
            // Above `memory.high`, the kernel throttles the process.
            "" => (dir.to_owned(), &["memory.max", "memory.high"][..], ["anon ", "shmem "]),
            "memory" => (format!("{dir}/memory"), &["memory.limit_in_bytes"][..], ["total_rss ", "total_shmem "]),
            _ => continue,
        };
        // In a container, the path can be that of the host, while only the container's own group is there, at the top.
        found.extend(Path::new(group).ancestors().filter_map(|group| {
            let number = |file, name| number_in(&format!("{dir}{}/{file}", group.display()), name);
            let limit = limits.iter().filter_map(|file| number(*file, "")).min()?;
            Some(Group { limit, used: used.iter().filter_map(|name| number("memory.stat", name)).sum() })
        }));
    }
    found
}

/// The number in the first line that begins with `name`.
fn number_in(file: &str, name: &str) -> Option<u64> {
    let text = std::fs::read_to_string(file).ok()?;
    text.lines().find_map(|line| line.strip_prefix(name))?.trim_end_matches("kB").trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use ringkeeper_testkit::TempDir;

    use super::*;

    #[test]
    fn freed_memory_is_released_while_a_large_process_grows() {
        let mut growth = Growth::default();
        let sizes = [100, 800, 801, 801, 901, 902, 700, 810, 820];
        let releases: Vec<u64> = sizes.into_iter().filter(|used| growth.calls_for_release(*used, 1600)).collect();
        assert_eq!(releases, [801, 902, 810]);
    }

    #[test]
    fn a_control_group_limits_the_memory() {
        let dir = TempDir::new();
        dir.write("memory/memory.limit_in_bytes", "8192\n");
        dir.write("memory/here/memory.limit_in_bytes", "4096\n");
        dir.write("slice/memory.max", "12288\n");
        dir.write("slice/service/memory.max", "max\n");
        dir.write("memory/memory.stat", "rss 1\ntotal_cache 900\ntotal_rss 70\ntotal_rss_huge 9\ntotal_shmem 3\n");
        dir.write("slice/memory.stat", "anon 50\nfile 900\nshmem 2\n");
        let found = |groups| {
            let groups = limiting_groups(groups, dir.path().to_str().unwrap());
            groups.iter().map(|group| (group.limit, group.used)).collect::<Vec<_>>()
        };
        assert_eq!(found("5:cpu:/docker/0a\n4:memory:/docker/0a\n0::/\n"), [(8192, 73)]);
        dir.write("high/memory.max", "9000\n");
        dir.write("high/memory.high", "7000\n");
        assert_eq!(found("0::/high\n"), [(7000, 0)]);
        assert_eq!(found("4:memory:/here\n"), [(4096, 0), (8192, 73)]);
        assert_eq!(found("0::/slice/service\n"), [(12288, 52)]);
        assert_eq!(found("0::/none\n"), []);
    }
}
