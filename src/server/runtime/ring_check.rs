//! Checks whether this process can use io_uring, with enough memory and files. If not, says why, and what to change.
//!
//! This runs before the first shard is created, because glommio panics if there is no ring, whatever the reason.

use std::fmt;
use std::io;
use std::thread::sleep;
use std::time::Duration;

use glommio::channels::shared_channel;
use io_uring::{IoUring, Probe, opcode};
use rustix::io::Errno;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Greatest number of pending requests in a shard's ring.
pub(super) const RING_DEPTH: usize = 1024;
/// Number of rings that glommio creates for a shard.
const RINGS_OF_SHARD: usize = 3;
/// glommio creates no shard with less locked memory, for any user.
const MEMLOCK_BYTES_MIN: u64 = 512 << 10;
/// A server does not start with fewer open files: rings, segments and sockets of one or two shards need half of them.
const OPEN_FILES_MIN: u64 = 64;
/// The first Linux version with all operations that glommio needs: major and minor number.
const LINUX_MIN: (u32, u32) = (5, 8);

const ATTEMPTS_MAX: usize = 25;
const ATTEMPT_PAUSE: Duration = Duration::from_millis(20);

/// Logged before the reason when the server continues without io_uring.
pub const ON_EPOLL: &str = "Serving without io_uring, on epoll: each write takes longer.";

/// Why this process cannot use io_uring. The text is one line: the reason, and what to change.
#[derive(Debug)]
pub enum RingUnavailable {
    /// An administrator has disabled it, for all processes or for this one.
    SwitchedOff {
        /// `kernel.io_uring_disabled`: 1 allows it only with `CAP_SYS_ADMIN` or in `kernel.io_uring_group`, 2 never.
        disabled: u32,
        /// The group of this process.
        group: u32,
    },
    /// A seccomp filter refuses its system calls, like the default filter of containers.
    Filtered,
    /// The kernel does not have it, or lacks some operations.
    Kernel {
        /// As `uname -r` prints it.
        release: String,
    },
    /// The limit on locked memory is too low, or other processes of the user have used it up.
    LockedMemory {
        /// `ulimit -l`, in bytes.
        limit_bytes: u64,
    },
    /// The limit on open files is too low.
    OpenFiles {
        /// `ulimit -Hn`.
        limit: u64,
    },
    Other(io::Error),
}

impl fmt::Display for RingUnavailable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RingUnavailable::SwitchedOff { disabled, group } => write!(
                f,
                "io_uring is disabled on this machine (kernel.io_uring_disabled = {disabled}). Let the server's group \
                 have it with: sysctl -w kernel.io_uring_disabled=1 kernel.io_uring_group={group}, or everybody with: \
                 sysctl -w kernel.io_uring_disabled=0"
            ),
            RingUnavailable::Filtered => f.write_str(
                "a seccomp filter refuses io_uring to this process, as containers have it by default. Docker: \
                 --security-opt seccomp=unconfined, or seccomp=FILE with a profile that allows io_uring_setup, \
                 io_uring_enter and io_uring_register. Kubernetes: securityContext.seccompProfile with type: Unconfined, \
                 or type: Localhost and such a profile",
            ),
            RingUnavailable::Kernel { release } => write!(
                f,
                "Linux {release} has no io_uring, or an old one. ringkeeper needs Linux {}.{} or later, built with \
                 CONFIG_IO_URING",
                LINUX_MIN.0, LINUX_MIN.1
            ),
            RingUnavailable::LockedMemory { limit_bytes } => write!(
                f,
                "the limit on locked memory (memlock) is {} KiB for all processes of this user, too low for io_uring. Raise \
                 it with: ulimit -l 65536, LimitMEMLOCK=64M in the systemd unit, or docker run --ulimit memlock=67108864",
                limit_bytes >> 10
            ),
            RingUnavailable::OpenFiles { limit } => write!(
                f,
                "{limit} open files are too few for the server's threads. Raise the limit with: ulimit -n 65536, or \
                 LimitNOFILE=65536 in the systemd unit"
            ),
            RingUnavailable::Other(error) => write!(f, "this process cannot use io_uring: {error}"),
        }
    }
}

impl std::error::Error for RingUnavailable {}

/// Rings that keep the locked memory for shards that have not started yet. Some kernels, from Linux 6.14 on, count
/// rings against that limit. Optional buffers, of earlier shards or of another server of the user, would otherwise use
/// it up.
#[derive(Default)]
pub struct ReservedRings(Vec<IoUring>);

impl ReservedRings {
    /// Frees the locked memory for the shard that starts next.
    pub fn release_one_shard(&mut self) {
        self.0.truncate(self.0.len().saturating_sub(RINGS_OF_SHARD));
    }
}

/// Reserves as many rings as this number of shards needs. First raises the soft limit on locked memory to the hard
/// limit, because shards need locked memory.
///
/// Errors: every variant of [`RingUnavailable`].
pub fn check(shards: usize) -> Result<ReservedRings, RingUnavailable> {
    let Rlimit { maximum, .. } = getrlimit(Resource::Memlock);
    // If that fails, the limit stays as it is, and is checked below.
    let _ = setrlimit(Resource::Memlock, Rlimit { current: maximum, maximum });
    let facts = HostFacts::find();
    if facts.open_files < OPEN_FILES_MIN {
        return Err(RingUnavailable::OpenFiles { limit: facts.open_files });
    }
    match reserve(shards) {
        Ok(Some(_)) if facts.memlock_bytes < MEMLOCK_BYTES_MIN => {
            Err(RingUnavailable::LockedMemory { limit_bytes: facts.memlock_bytes })
        }
        Ok(Some(rings)) => {
            // glommio opens an eventfd when the first channel is dropped unconnected, and panics if it cannot. That
            // would happen when a shard fails to start for lack of file descriptors.
            drop(shared_channel::new_bounded::<()>(1));
            Ok(rings)
        }
        Ok(None) => Err(RingUnavailable::Kernel { release: facts.release }),
        Err(error) => Err(reason(error, facts)),
    }
}

/// Repeats an attempt for a while if it fails for lack of locked memory: the kernel frees that of ended rings, also of
/// other processes, with a delay.
pub(super) fn retry<T>(attempt: impl Fn() -> io::Result<T>) -> io::Result<T> {
    for _ in 1..ATTEMPTS_MAX {
        match attempt() {
            Err(error) if error.raw_os_error() == Some(Errno::NOMEM.raw_os_error()) => sleep(ATTEMPT_PAUSE),
            result => return result,
        }
    }
    attempt()
}

/// Finds the reason for the kernel's error when creating a ring.
pub fn explain(error: io::Error) -> RingUnavailable {
    reason(error, HostFacts::find())
}

/// `None` if the kernel lacks an operation that glommio needs. Calls each of the three system calls.
fn reserve(shards: usize) -> io::Result<Option<ReservedRings>> {
    let ring = IoUring::new(8)?;
    let all = || (0..shards * RINGS_OF_SHARD).map(|_| IoUring::new(RING_DEPTH as u32)).collect::<io::Result<Vec<_>>>();
    let rings = ReservedRings(retry(all)?);
    ring.submitter().submit()?;
    let mut probe = Probe::new();
    match ring.submitter().register_probe(&mut probe) {
        // The newest operation that glommio uses.
        Ok(()) => Ok(probe.is_supported(opcode::Recv::CODE).then_some(rings)),
        // A kernel without this query is older than that.
        Err(error) if error.raw_os_error() == Some(Errno::INVAL.raw_os_error()) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Facts that distinguish the reasons for the same error.
struct HostFacts {
    /// `kernel.io_uring_disabled`; 0 if the kernel has no such setting.
    disabled: u32,
    /// Whether this process may use a ring even if `disabled` is 1.
    is_exempt: bool,
    /// Whether there is a seccomp filter.
    is_filtered: bool,
    /// As `uname -r` prints it.
    release: String,
    /// The group of this process.
    group: u32,
    /// `ulimit -l`, in bytes.
    memlock_bytes: u64,
    /// `ulimit -Hn`, the number that the server requests.
    open_files: u64,
}

impl HostFacts {
    fn find() -> HostFacts {
        let sysctl = |name: &str| {
            let text = std::fs::read_to_string(format!("/proc/sys/kernel/{name}")).ok()?;
            text.trim().parse::<i64>().ok()
        };
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        let group = rustix::process::getegid().as_raw();
        let mut groups = rustix::process::getgroups().unwrap_or_default().into_iter().map(|group| group.as_raw());
        let allowed = sysctl("io_uring_group").and_then(|group| u32::try_from(group).ok());
        let is_member = allowed.is_some_and(|allowed| allowed == group || groups.any(|group| group == allowed));
        let is_admin = rustix::thread::capabilities(None)
            .is_ok_and(|sets| sets.effective.contains(rustix::thread::CapabilitySet::SYS_ADMIN));
        HostFacts {
            disabled: sysctl("io_uring_disabled").and_then(|level| u32::try_from(level).ok()).unwrap_or(0),
            is_exempt: is_member || is_admin,
            is_filtered: status.lines().any(|line| line.split_whitespace().eq(["Seccomp:", "2"])),
            release: rustix::system::uname().release().to_string_lossy().into_owned(),
            group,
            memlock_bytes: getrlimit(Resource::Memlock).current.unwrap_or(u64::MAX),
            open_files: getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX),
        }
    }

    fn is_old(&self) -> bool {
        let mut numbers = self.release.split(|c: char| !c.is_ascii_digit()).map(|number| number.parse().unwrap_or(0));
        (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0)) < LINUX_MIN
    }
}

fn reason(error: io::Error, facts: HostFacts) -> RingUnavailable {
    match error.raw_os_error().map(Errno::from_raw_os_error) {
        Some(Errno::PERM) if facts.disabled > 1 || facts.disabled == 1 && !facts.is_exempt => {
            RingUnavailable::SwitchedOff { disabled: facts.disabled, group: facts.group }
        }
        Some(Errno::PERM) => RingUnavailable::Filtered,
        // Some container runtimes return the error of a kernel that does not know the call.
        Some(Errno::NOSYS) if facts.is_filtered && !facts.is_old() => RingUnavailable::Filtered,
        Some(Errno::NOSYS) => RingUnavailable::Kernel { release: facts.release },
        Some(Errno::NOMEM) => RingUnavailable::LockedMemory { limit_bytes: facts.memlock_bytes },
        Some(Errno::MFILE) => RingUnavailable::OpenFiles { limit: facts.open_files },
        _ => RingUnavailable::Other(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The kernel may return the same error for several reasons.
    #[test]
    fn the_reason_depends_on_the_surroundings() {
        let check = |errno: Errno, disabled: u32, is_exempt: bool, is_filtered: bool, release: &str, expected: &str| {
            let facts = HostFacts {
                disabled,
                is_exempt,
                is_filtered,
                release: release.to_owned(),
                group: 7,
                memlock_bytes: 65536,
                open_files: 14,
            };
            let text = reason(errno.into(), facts).to_string();
            assert!(text.contains(expected) && !text.contains('\n'), "{errno:?} {disabled} {release}: {text}");
        };
        check(Errno::PERM, 2, true, false, "6.6.1", "sysctl -w kernel.io_uring_disabled=1 kernel.io_uring_group=7");
        check(Errno::PERM, 1, false, true, "6.6.1", "kernel.io_uring_disabled = 1");
        check(Errno::PERM, 1, true, true, "6.6.1", "seccomp=unconfined");
        check(Errno::PERM, 0, false, true, "5.10.0-8-amd64", "seccomp=unconfined");
        check(Errno::NOSYS, 0, false, true, "6.1.0-13-amd64", "seccomp=unconfined");
        check(Errno::NOSYS, 0, false, true, "5.4.0-1-amd64", "Linux 5.4.0-1-amd64 has no io_uring");
        check(Errno::NOSYS, 0, false, false, "6.1.0", "CONFIG_IO_URING");
        check(Errno::NOMEM, 0, false, false, "5.10.0", "(memlock) is 64 KiB");
        check(Errno::MFILE, 0, false, false, "6.1.0", "14 open files are too few");
    }
}
