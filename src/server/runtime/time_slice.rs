//! Scheduler time slices that make a long computation yield its core as soon as a shard needs it.
//!
//! The kernel lets a computing thread run for a time slice of some milliseconds before another thread gets its core. A
//! thread that requests longer slices is preempted sooner: whenever a thread with shorter ones wakes up. Its total
//! share of the core stays the same, so it also finishes on a busy machine.
//!
//! Linux before 6.12 has one fixed length of time slices, and ignores the request.

#![allow(unsafe_code)]

/// The longest possible time slice, in ns.
const SLICE_NS: u64 = 100_000_000;

/// Runs `work` on this thread with longer time slices.
pub(super) fn with_long_slice<T>(work: impl FnOnce() -> T) -> T {
    let usual = attributes();
    set(usual.map(|usual| libc::sched_attr { sched_runtime: SLICE_NS, ..usual }));
    let done = work();
    set(usual);
    done
}

/// The scheduling attributes of this thread, if it has the default policy.
fn attributes() -> Option<libc::sched_attr> {
    // SAFETY: all of its fields are numbers.
    let mut attributes: libc::sched_attr = unsafe { std::mem::zeroed() };
    let size = size_of::<libc::sched_attr>() as u32;
    // SAFETY: the kernel writes at most `size` bytes, which are ours. 0 is this thread, and there are no flags.
    let failed = unsafe { libc::syscall(libc::SYS_sched_getattr, 0, &raw mut attributes, size, 0) };
    let is_usual = failed == 0 && attributes.sched_policy == libc::SCHED_OTHER as u32;
    is_usual.then_some(attributes)
}

/// If the kernel refuses the attributes, the previous ones stay in effect.
fn set(attributes: Option<libc::sched_attr>) {
    let Some(attributes) = attributes else { return };
    // SAFETY: the kernel only reads the value, whose field `size` it has filled in itself.
    unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw const attributes, 0) };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn turns_are_longer_for_the_work_alone() {
        if attributes().is_none() {
            return ringkeeper_testkit::report_skip("the tests do not run with the default scheduling policy");
        }
        let turn = || attributes().expect("the policy stays").sched_runtime;
        let before = turn();
        let within = with_long_slice(turn);
        // Linux before 6.12 always returns 0.
        assert_eq!(within, if before == 0 { 0 } else { SLICE_NS });
        assert_eq!(turn(), before);
    }
}
