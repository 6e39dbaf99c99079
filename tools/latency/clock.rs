//! The monotonic clock in nanoseconds, CPU time, and the timer for open loops.

use std::fs;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};

use mio::unix::SourceFd;
use mio::{Interest, Poll, Token};
use rustix::time::{
    ClockId, Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, clock_gettime, timerfd_create,
    timerfd_settime,
};

pub const SECOND_NS: u64 = 1_000_000_000;
pub const MS_NS: u64 = 1_000_000;

pub fn now_ns() -> u64 {
    to_ns(clock_gettime(ClockId::Monotonic))
}

/// CPU time of the calling thread, user and system, in nanoseconds.
pub fn thread_cpu_ns() -> u64 {
    to_ns(clock_gettime(ClockId::ThreadCPUTime))
}

/// CPU time of process `pid`, user and system, in nanoseconds. `None` if the process is gone.
///
/// The kernel counts ticks, so the value is a multiple of 10 ms.
pub fn process_cpu_ns(pid: u32) -> Option<u64> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The second field is the program's name in parentheses, which may contain spaces. utime and stime are fields 14
    // and 15, the 12th and 13th after the name.
    let behind_name = stat.rsplit_once(')')?.1;
    let mut fields = behind_name.split_ascii_whitespace().skip(11).map(str::parse::<u64>);
    let ticks = fields.next()?.ok()? + fields.next()?.ok()?;
    Some(ticks * SECOND_NS / rustix::param::clock_ticks_per_second())
}

fn to_ns(t: Timespec) -> u64 {
    t.tv_sec as u64 * SECOND_NS + t.tv_nsec as u64
}

fn to_timespec(ns: u64) -> Timespec {
    Timespec { tv_sec: (ns / SECOND_NS) as i64, tv_nsec: (ns % SECOND_NS) as i64 }
}

/// A timer that wakes a poll. It is never read, because the poll reports each expiry once.
///
/// The poll's own timeout has a resolution of 1 ms, which is too coarse for a schedule.
pub struct Timer {
    fd: OwnedFd,
    /// When it expires, or has last expired.
    expiry_ns: u64,
}

impl Timer {
    /// The timer's token in the poll. Connections use their index.
    pub const TOKEN: Token = Token(usize::MAX);
    /// Shortest time between two wake-ups of an open loop. A wake-up costs several microseconds, and the delay is
    /// visible as send lag.
    pub const NS_MIN: u64 = 100_000;

    /// A stopped timer, registered with the poll.
    pub fn new(poll: &Poll) -> io::Result<Timer> {
        let fd = timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC)?;
        poll.registry().register(&mut SourceFd(&fd.as_raw_fd()), Timer::TOKEN, Interest::READABLE)?;
        Ok(Timer { fd, expiry_ns: 0 })
    }

    /// Wakes the poll by `at_ns` on the clock of [`now_ns`], but at most once in [`Timer::NS_MIN`].
    pub fn wake_at(&mut self, at_ns: u64, now_ns: u64) -> io::Result<()> {
        self.expiry_ns = if self.expiry_ns <= now_ns {
            at_ns.max(self.expiry_ns + Timer::NS_MIN)
        } else if self.expiry_ns > at_ns + Timer::NS_MIN {
            at_ns
        } else {
            return Ok(());
        };
        let spec = Itimerspec { it_interval: to_timespec(0), it_value: to_timespec(self.expiry_ns) };
        timerfd_settime(&self.fd, TimerfdTimerFlags::ABSTIME, &spec)?;
        Ok(())
    }
}
