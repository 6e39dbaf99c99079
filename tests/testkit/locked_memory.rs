//! Shares the user's locked memory among the servers of the tests.
//!
//! Some kernels count the rings of io_uring as locked memory, for all processes of a user together. The usual limit of
//! 8 MiB is enough for one server. A further one may find room for its rings when it checks, lose it to a third one,
//! and fail to start. So under such a limit, only the holder of the [`RingPermit`] may lock memory. All other servers
//! get a limit of zero, and fall back to epoll.

use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::LazyLock;

use io_uring::IoUring;
use rustix::process::{Resource, getrlimit, getuid};

/// The right to use io_uring while locked memory is scarce. It is an abstract Unix socket, so that all test processes
/// of the user see it.
pub(crate) struct RingPermit {
    _lock: UnixDatagram,
}

impl RingPermit {
    /// `None` if another server has it.
    pub(crate) fn try_take() -> Option<RingPermit> {
        let name = SocketAddr::from_abstract_name(format!("ringkeeper-test-ring-{}", getuid().as_raw())).ok()?;
        Some(RingPermit { _lock: UnixDatagram::bind_addr(&name).ok()? })
    }
}

/// Whether the limit on locked memory is too low for the rings of all servers that may run at the same time.
pub fn is_locked_memory_scarce() -> bool {
    static IS_SCARCE: LazyLock<bool> = LazyLock::new(|| {
        let is_demanded = std::env::var("RINGKEEPER_TEST_RUNTIME").is_ok_and(|runtime| runtime == "io_uring");
        !is_demanded && crate::Need::IoUring.is_met() && has_low_limit()
    });
    *IS_SCARCE
}

/// Tries to exceed the limit, because it applies neither to root nor to the rings of other kernels.
fn has_low_limit() -> bool {
    const ENOUGH_BYTES: u64 = 256 << 20;
    const RING_ENTRIES: u32 = 32_768;
    /// An entry takes 64 bytes for a request, and 32 for completions.
    const RING_BYTES: u64 = RING_ENTRIES as u64 * 96;
    let Some(limit) = getrlimit(Resource::Memlock).current.filter(|limit| *limit < ENOUGH_BYTES) else { return false };
    let rings: Result<Vec<_>, _> = (0..=limit / RING_BYTES).map(|_| IoUring::new(RING_ENTRIES)).collect();
    rings.is_err()
}
