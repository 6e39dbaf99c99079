//! A layer between glommio and io_uring, which saves system calls.
//!
//! glommio 0.9 sleeps on two rings per shard. With each wake-up, it sets, cancels and renews two timers and a link
//! between the rings. These are most of the system calls of a lone write, and they do no work. glommio uses the rings
//! through C functions of liburing. The linker binds nine of those to the functions here (`--wrap`, see `build.rs` and
//! `docs/internals/decisions/0004-glommio.md`), which keep the timers and the link out of the kernel:
//!
//! - A timer does not reach the kernel. Instead, its time limits the wait of the ring that the shard sleeps on. This
//!   file synthesizes its completion when it is cancelled.
//! - The link, a poll of one ring by the other, stays in the kernel until it fires, and is renewed together with the
//!   wait.
//! - One timer, the guard, does reach the kernel, at most ten times a second. Like glommio's own timer, it makes a
//!   shard serve its rings when its tasks never yield.
//!
//! Requests for the ring that the shard sleeps on, such as flushes, are submitted by the call that waits. If the shard
//! has more tasks to run instead, they are submitted before those. All other requests go to the kernel at once.
//!
//! For each ring, this file compares the fields of liburing's `struct io_uring` that it uses with the kernel's answer.
//! It leaves rings that do not match alone, and all rings before Linux 5.11.
//!
//! Linux counts each wait in `io_uring_enter` as iowait, also one for sockets. So unless a flush is in flight, a shard
//! waits with `IORING_ENTER_NO_IOWAIT` (Linux 6.15), or else in `ppoll` on its ring.
//!
//! Rings are also created with `IORING_SETUP_COOP_TASKRUN` (Linux 5.19): the kernel then does not interrupt a running
//! shard for each completion, but delivers it when the shard next enters the kernel.

#![allow(unsafe_code)]

use std::cell::RefCell;
use std::collections::VecDeque;
use std::ffi::{c_int, c_short, c_uint, c_void};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ringkeeper::runtime::{TURN_MAX, TURN_MAX_OF_DETECTOR, file};

const IORING_SETUP_IOPOLL: u32 = 1;
const IORING_SETUP_COOP_TASKRUN: u32 = 1 << 8;
const OP_POLL_ADD: u8 = 6;
const OP_TIMEOUT: u8 = 11;
const OP_ASYNC_CANCEL: u8 = 14;
const SQE_LINK: u8 = 1 << 2;
const ENTER_GETEVENTS: c_uint = 1;
const ENTER_EXT_ARG: c_uint = 1 << 3;
const ENTER_NO_IOWAIT: c_uint = 1 << 7;
/// The kernel accepts a timeout for the wait (Linux 5.11).
const FEATURE_EXT_ARG: u32 = 1 << 8;
const FEATURE_NO_IOWAIT: u32 = 1 << 17;
/// User data of the poll that links the rings. glommio's own indexes never get that high.
const LINK: u64 = u64::MAX - 7;
/// User data of the guard.
const GUARD: u64 = u64::MAX - 8;
/// See [`TURN_MAX`].
static GUARD_TIME: Timespec = Timespec { seconds: 0, nanoseconds: TURN_MAX.subsec_nanos() as i64 };

static UNINTERRUPTED: AtomicBool = AtomicBool::new(false);

/// The beginning of the kernel's `struct io_uring_params`.
#[repr(C)]
struct Params {
    sq_entries: u32,
    cq_entries: u32,
    flags: u32,
    sq_thread: [u32; 2],
    features: u32,
}

/// The kernel's `struct io_uring_sqe`.
#[repr(C)]
#[derive(Clone, Copy)]
struct Sqe {
    opcode: u8,
    flags: u8,
    ioprio: u16,
    fd: i32,
    off: u64,
    addr: u64,
    len: u32,
    op_flags: u32,
    user_data: u64,
    rest: [u64; 3],
}

/// The kernel's `struct io_uring_cqe`.
#[repr(C)]
#[derive(Clone, Copy)]
struct Cqe {
    user_data: u64,
    res: i32,
    flags: u32,
}

/// liburing's `struct io_uring`, in the version that glommio contains.
#[repr(C)]
struct Ring {
    sq_pointers: [*mut u32; 2],
    sq_mask: *mut u32,
    sq_more: [*mut u32; 4],
    sqes: *mut Sqe,
    sqe_head: u32,
    sqe_tail: u32,
    sq_memory: [usize; 2],
    sq_pad: [u32; 4],
    cq: [usize; 9],
    cq_pad: [u32; 4],
    flags: u32,
    fd: i32,
    features: u32,
}

#[repr(C)]
struct Timespec {
    seconds: i64,
    nanoseconds: i64,
}

/// The kernel's `struct io_uring_getevents_arg`.
#[repr(C)]
struct WaitArgument {
    sigmask: u64,
    sigmask_bytes: u32,
    min_wait_us: u32,
    timeout: u64,
}

// SAFETY: these are liburing's declarations (setup.c, queue.c, and glommio's rusturing.c); the linker binds the names
// to them.
unsafe extern "C" {
    #[link_name = "__real_io_uring_queue_init_params"]
    fn queue_init_params(entries: c_uint, ring: *mut Ring, params: *mut Params) -> c_int;
    #[link_name = "__real_io_uring_queue_exit"]
    fn queue_exit(ring: *mut Ring);
    #[link_name = "__real_io_uring_submit"]
    fn submit(ring: *mut Ring) -> c_int;
    #[link_name = "__real_io_uring_wait_cqes"]
    fn wait(ring: *mut Ring, cqe: *mut *mut Cqe, wanted: c_uint, time: *const Timespec, mask: *const c_void) -> c_int;
    #[link_name = "__real_rust_io_uring_peek_cqe"]
    fn peek(ring: *mut Ring, cqe: *mut *mut Cqe) -> c_int;
    #[link_name = "__real_rust_io_uring_cqe_seen"]
    fn seen(ring: *mut Ring, cqe: *mut Cqe);
    #[link_name = "__real_rust_io_uring_cq_ready"]
    fn ready(ring: *mut Ring) -> c_uint;
    #[link_name = "__real_rust_io_uring_sq_ready"]
    fn unsubmitted(ring: *mut Ring) -> c_uint;
    #[link_name = "__io_uring_flush_sq"]
    fn flush_sq(ring: *mut Ring) -> c_int;
}

struct Timer {
    ring: i32,
    user_data: u64,
    /// The longest sleep that it allows. glommio sets it again before each sleep.
    after: Option<Duration>,
}

/// State of this thread's rings that the kernel does not have.
struct RingState {
    /// Rings that a shard can sleep on. Others are left alone.
    rings: Vec<i32>,
    timers: Vec<Timer>,
    /// Made-up completions, each with its ring.
    synthetic: VecDeque<(i32, Cqe)>,
    /// The made-up completion that glommio is reading.
    shown: Cqe,
    /// The ring that the shard sleeps on, as of this round through the rings.
    main: *mut Ring,
    /// This many requests at the head of its queue wait for the next sleep, or until tasks run. glommio takes them for
    /// submitted.
    delayed: u32,
    /// glommio has set the timer that it sets before it runs tasks.
    runs_tasks: bool,
    /// Whether the kernel has the poll that links the rings.
    linked: bool,
    /// Whether that poll is in the queue.
    links: bool,
    /// glommio's user data for the link, while glommio wants it.
    link: Option<u64>,
    /// Whether the kernel has the guard.
    guarded: bool,
    /// How often the main ring's requests were given to the kernel.
    #[cfg(test)]
    calls: u32,
    /// The shortest timeout of a wait so far.
    #[cfg(test)]
    shortest_timeout: Option<Duration>,
    /// The guard has fired since the last wait. glommio may take that for "no task can run", and must not go to sleep
    /// then.
    stays_awake: bool,
}

thread_local! {
    static RING_STATE: RefCell<RingState> = const {
        RefCell::new(RingState {
            rings: Vec::new(),
            timers: Vec::new(),
            synthetic: VecDeque::new(),
            shown: Cqe { user_data: 0, res: 0, flags: 0 },
            main: std::ptr::null_mut(),
            delayed: 0,
            runs_tasks: false,
            linked: false,
            links: false,
            link: None,
            guarded: false,
            #[cfg(test)]
            calls: 0,
            #[cfg(test)]
            shortest_timeout: None,
            stays_awake: false,
        })
    };
}

impl RingState {
    /// Submits the delayed requests, before tasks run.
    // SAFETY: the caller is in a round through the rings, so `main` is one of them.
    unsafe fn submit_delayed(&mut self) {
        if self.delayed > 0 {
            // SAFETY: as above. If the kernel does not take all, the rest stays in its queue, and glommio sees that.
            unsafe { submit(self.main) };
            self.submitted();
        }
    }

    /// The queue of the main ring was given to the kernel.
    fn submitted(&mut self) {
        #[cfg(test)]
        {
            self.calls += 1;
        }
        self.delayed = 0;
        self.linked |= std::mem::take(&mut self.links);
    }

    fn complete(&mut self, ring: i32, user_data: u64, res: i32) {
        self.synthetic.push_back((ring, Cqe { user_data, res, flags: 0 }));
    }

    /// Keeps back a request that the kernel need not get. Returns how many completions glommio may expect for it, or
    /// `None` if the kernel must get it.
    fn intercept(&mut self, ring: i32, request: &mut Sqe) -> Option<c_int> {
        match request.opcode {
            OP_TIMEOUT => {
                // SAFETY: glommio keeps the time alive until the timer's completion.
                let time = unsafe { &*(request.addr as *const Timespec) };
                let after = Duration::new(time.seconds.max(0) as u64, time.nanoseconds.clamp(0, 999_999_999) as u32);
                // A timer that waits for completions (`off`) only preempts tasks, and never expires by itself.
                let after = (request.off == 0).then_some(after);
                self.runs_tasks |= after.is_some_and(|after| [TURN_MAX, TURN_MAX_OF_DETECTOR].contains(&after));
                self.timers.push(Timer { ring, user_data: request.user_data, after });
                if after.is_none() || self.guarded {
                    return Some(1);
                }
                self.guarded = true;
                request.user_data = GUARD;
                request.addr = &raw const GUARD_TIME as u64;
                None
            }
            OP_ASYNC_CANCEL => {
                let target = request.addr;
                if let Some(at) = self.timers.iter().position(|timer| timer.ring == ring && timer.user_data == target) {
                    self.timers.swap_remove(at);
                } else if self.link == Some(target) {
                    self.link = None;
                } else {
                    return None;
                }
                self.complete(ring, target, -libc::ECANCELED);
                Some(0)
            }
            OP_POLL_ADD if self.rings.contains(&request.fd) => {
                // glommio drops the link of a sleep that another completion ended, without cancelling it.
                if let Some(before) = self.link.replace(request.user_data) {
                    self.complete(ring, before, -libc::ECANCELED);
                }
                if !self.linked {
                    request.user_data = LINK;
                    self.links = true;
                    return None;
                }
                Some(1)
            }
            _ => None,
        }
    }
}

/// Creates all further rings so that the kernel does not interrupt their threads. Not for shards that spin: they only
/// read memory, and would see no completion until the next tick of the kernel's clock.
pub fn leave_uninterrupted() {
    UNINTERRUPTED.store(true, Ordering::Relaxed);
}

// SAFETY: no other function has this name, or the linker would report it.
#[unsafe(no_mangle)]
// SAFETY: same contract as liburing's function of that name: `ring` is to be filled in, and `params` is initialised.
unsafe extern "C" fn __wrap_io_uring_queue_init_params(entries: c_uint, ring: *mut Ring, params: *mut Params) -> c_int {
    // SAFETY: the caller's parameters begin like `Params`, and nothing else uses them during the call.
    unsafe {
        if UNINTERRUPTED.load(Ordering::Relaxed) {
            (*params).flags |= IORING_SETUP_COOP_TASKRUN;
        }
        let mut made = queue_init_params(entries, ring, params);
        if made == -libc::EINVAL && (*params).flags & IORING_SETUP_COOP_TASKRUN != 0 {
            (*params).flags &= !IORING_SETUP_COOP_TASKRUN; // for a kernel without this flag
            made = queue_init_params(entries, ring, params);
        }
        let Params { flags, features, .. } = *params;
        let is_as_declared = made >= 0 && ((*ring).flags, (*ring).features) == (flags, features);
        if is_as_declared && flags & IORING_SETUP_IOPOLL == 0 && features & FEATURE_EXT_ARG != 0 {
            RING_STATE.with_borrow_mut(|state| state.rings.push((*ring).fd));
        }
        made
    }
}

// SAFETY: the only function of this name, as above.
#[unsafe(no_mangle)]
// SAFETY: as liburing's function of that name.
unsafe extern "C" fn __wrap_io_uring_queue_exit(ring: *mut Ring) {
    // SAFETY: the caller's ring.
    unsafe {
        let fd = (*ring).fd;
        // The thread may be ending, and its state already gone.
        let _gone = RING_STATE.try_with(|state| {
            let mut state = state.borrow_mut();
            state.rings.retain(|one| *one != fd);
            state.timers.retain(|one| one.ring != fd);
            state.synthetic.retain(|one| one.0 != fd);
            state.linked = false;
            state.links = false;
            state.link = None;
            state.guarded = false;
            state.main = std::ptr::null_mut();
            state.delayed = 0;
        });
        queue_exit(ring);
    }
}

// SAFETY: the only function of this name, as above.
#[unsafe(no_mangle)]
// SAFETY: as liburing's function of that name.
unsafe extern "C" fn __wrap_io_uring_submit(ring: *mut Ring) -> c_int {
    // SAFETY: the caller's ring. liburing has not yet shown the requests between head and tail to the kernel. It
    // writes to the ring through the pointer, so no reference to the ring may live across its calls.
    unsafe {
        if !RING_STATE.with_borrow(|state| state.rings.contains(&(*ring).fd)) {
            return submit(ring);
        }
        RING_STATE.with_borrow_mut(|state| {
            let is_main = std::ptr::eq(state.main, ring);
            let delayed = if is_main { state.delayed } else { 0 };
            let mask = *(*ring).sq_mask;
            let mut expected = 0;
            let mut at = (*ring).sqe_head.wrapping_add(delayed);
            let mut to = at;
            while at != (*ring).sqe_tail {
                let mut request = *(*ring).sqes.add((at & mask) as usize);
                // Each round, the main ring gets a timer that starts another request after many completions.
                let linked_to_next = request.opcode == OP_TIMEOUT && request.flags & SQE_LINK != 0;
                if linked_to_next {
                    state.main = ring;
                }
                if let Some(completions) = state.intercept((*ring).fd, &mut request) {
                    expected += completions;
                    at = at.wrapping_add(linked_to_next as u32); // the request that the timer would have started
                } else {
                    *(*ring).sqes.add((to & mask) as usize) = request;
                    to = to.wrapping_add(1);
                }
                at = at.wrapping_add(1);
            }
            (*ring).sqe_tail = to;
            if std::mem::take(&mut state.runs_tasks) {
                state.submit_delayed();
            }
            let queued = to.wrapping_sub((*ring).sqe_head);
            if *(*ring).sq_pointers[0] == *(*ring).sq_pointers[1] {
                // No request is left from the last time.
                if is_main && (state.links || UNINTERRUPTED.load(Ordering::Relaxed)) {
                    state.delayed = queued;
                    return (queued - delayed) as c_int + expected;
                }
                if queued == 0 {
                    return expected;
                }
            }
            let submitted = submit(ring);
            if submitted < 0 {
                return submitted;
            }
            if is_main {
                state.submitted();
            }
            (submitted - delayed as c_int).max(0) + expected
        })
    }
}

// SAFETY: the only function of this name, as above.
#[unsafe(no_mangle)]
// SAFETY: same contract as liburing's function of that name. glommio passes no time and no signal mask, and does not
// look at the completion.
unsafe extern "C" fn __wrap_io_uring_wait_cqes(
    ring: *mut Ring,
    cqe: *mut *mut Cqe,
    wanted: c_uint,
    time: *const Timespec,
    mask: *const c_void,
) -> c_int {
    // SAFETY: the caller's ring; the argument and the time outlive the call.
    unsafe {
        if !RING_STATE.with_borrow(|state| state.rings.contains(&(*ring).fd)) {
            if wanted > 0 && !file::is_writing() && submit(ring) >= 0 {
                // After an error, the next call waits instead.
                poll_ring((*ring).fd, None);
            }
            return wait(ring, cqe, wanted, time, mask);
        }
        let (left, stays_awake) = RING_STATE.with_borrow_mut(|state| {
            *cqe = &raw mut state.shown;
            (state.timers.iter().filter_map(|timer| timer.after).min(), std::mem::take(&mut state.stays_awake))
        });
        #[cfg(test)]
        RING_STATE
            .with_borrow_mut(|state| state.shortest_timeout = state.shortest_timeout.into_iter().chain(left).min());
        let wanted = if stays_awake { 0 } else { wanted };
        let requests = flush_sq(ring);
        let time =
            left.map(|left| Timespec { seconds: left.as_secs() as i64, nanoseconds: left.subsec_nanos().into() });
        let timeout = time.as_ref().map_or(0, |time| std::ptr::from_ref(time) as u64);
        let argument = WaitArgument { sigmask: 0, sigmask_bytes: 8, min_wait_us: 0, timeout };
        let fd = (*ring).fd;
        let bytes = size_of::<WaitArgument>();
        let enter = |wanted: c_uint, flags: c_uint| {
            let flags = flags | ENTER_GETEVENTS | ENTER_EXT_ARG;
            let done = libc::syscall(libc::SYS_io_uring_enter, fd, requests, wanted, flags, &raw const argument, bytes);
            if done < 0 { *libc::__errno_location() } else { 0 }
        };
        let failed = if wanted == 0 || file::is_writing() {
            enter(wanted, 0)
        } else if (*ring).features & FEATURE_NO_IOWAIT != 0 {
            enter(wanted, ENTER_NO_IOWAIT)
        } else {
            match if requests > 0 { enter(0, 0) } else { 0 } {
                0 if ready(ring) == 0 => poll_ring(fd, left),
                failed => failed,
            }
        };
        RING_STATE.with_borrow_mut(RingState::submitted);
        match failed {
            0 => 0,
            libc::ETIME => -libc::EINTR, // which glommio handles correctly
            other => -other,
        }
    }
}

/// Waits until a ring has a completion. Returns 0, `ETIME` after the timeout, or another error number.
fn poll_ring(fd: c_int, timeout: Option<Duration>) -> c_int {
    let mut ring = libc::pollfd { fd, events: libc::POLLIN, revents: 0 };
    let timeout =
        timeout.map(|left| libc::timespec { tv_sec: left.as_secs() as _, tv_nsec: left.subsec_nanos().into() });
    let timeout = timeout.as_ref().map_or(std::ptr::null(), std::ptr::from_ref);
    // SAFETY: the one entry and the timeout outlive the call.
    match unsafe { libc::ppoll(&raw mut ring, 1, timeout, std::ptr::null()) } {
        0 => libc::ETIME,
        1.. => 0,
        _ => std::io::Error::last_os_error().raw_os_error().unwrap_or(libc::EINTR),
    }
}

// SAFETY: the only function of this name, as above.
#[unsafe(no_mangle)]
// SAFETY: as glommio's function of that name.
unsafe extern "C" fn __wrap_rust_io_uring_sq_ready(ring: *mut Ring) -> c_uint {
    // SAFETY: the caller's ring.
    unsafe {
        unsubmitted(ring)
            - RING_STATE.with_borrow(|state| if std::ptr::eq(state.main, ring) { state.delayed } else { 0 })
    }
}

// SAFETY: the only function of this name, as above.
#[unsafe(no_mangle)]
// SAFETY: as glommio's function of that name.
unsafe extern "C" fn __wrap_rust_io_uring_peek_cqe(ring: *mut Ring, cqe: *mut *mut Cqe) -> c_int {
    // SAFETY: the caller's ring and pointer. The shown completion stays in place until the next call, and glommio
    // copies it at once.
    unsafe {
        RING_STATE.with_borrow_mut(|state| {
            let fd = (*ring).fd;
            loop {
                if let Some(at) = state.synthetic.iter().position(|one| one.0 == fd) {
                    state.shown = state.synthetic.remove(at).expect("it was found").1;
                    *cqe = &raw mut state.shown;
                    return 0;
                }
                let found = peek(ring, cqe);
                if (*cqe).is_null() {
                    return found;
                }
                let Cqe { user_data, res, .. } = **cqe;
                match user_data {
                    LINK => {
                        state.linked = false;
                        if let Some(user_data) = state.link.take() {
                            state.complete(fd, user_data, res);
                        }
                    }
                    GUARD => {
                        state.guarded = false;
                        state.stays_awake = true;
                    }
                    _ => return found,
                }
                seen(ring, *cqe);
            }
        })
    }
}

// SAFETY: the only function of this name, as above.
#[unsafe(no_mangle)]
// SAFETY: as glommio's function of that name.
unsafe extern "C" fn __wrap_rust_io_uring_cqe_seen(ring: *mut Ring, cqe: *mut Cqe) {
    // SAFETY: only the address is taken.
    let synthetic = RING_STATE.with(|state| std::ptr::eq(cqe, unsafe { &raw const (*state.as_ptr()).shown }));
    if !synthetic {
        // SAFETY: the caller's ring, and a completion in it.
        unsafe { seen(ring, cqe) }
    }
}

// SAFETY: the only function of this name, as above.
#[unsafe(no_mangle)]
// SAFETY: as glommio's function of that name.
unsafe extern "C" fn __wrap_rust_io_uring_cq_ready(ring: *mut Ring) -> c_uint {
    // SAFETY: the caller's ring.
    unsafe {
        ready(ring)
            + RING_STATE.with_borrow(|state| state.synthetic.iter().filter(|one| one.0 == (*ring).fd).count() as c_uint)
    }
}

/// Built with the headers of glibc before 2.31, liburing takes every processor for big-endian, and swaps the halves of
/// the events. A poll then fires only when its connection ends.
// SAFETY: the only function of this name, as above.
#[unsafe(no_mangle)]
// SAFETY: as glommio's function of that name.
unsafe extern "C" fn __wrap_rust_io_uring_prep_poll_add(request: *mut Sqe, fd: c_int, events: c_short) {
    const { assert!(cfg!(target_endian = "little")) };
    let opcode = OP_POLL_ADD;
    let op_flags = events.cast_unsigned().into();
    let poll = Sqe { opcode, flags: 0, ioprio: 0, fd, off: 0, addr: 0, len: 0, op_flags, user_data: 0, rest: [0; 3] };
    // SAFETY: the caller's request, which is to be filled in.
    unsafe { request.write(poll) }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use ringkeeper_testkit::{Need, WAIT_TIMEOUT, require, wait_for};

    use super::*;

    fn executor() -> glommio::LocalExecutor {
        leave_uninterrupted();
        glommio::LocalExecutorBuilder::default().make().expect("io_uring is there")
    }

    #[test]
    fn the_rings_of_an_executor_are_made_here_and_its_timers_kept() {
        require!(Need::IoUring);
        const TIME: Duration = Duration::from_millis(20);
        let executor = executor();
        // If the thread loses its core meanwhile, the timer is due before it would wait.
        wait_for("a wait that the timer limits", || {
            let start = Instant::now();
            executor.run(async { glommio::timer::sleep(TIME).await });
            assert!(start.elapsed() >= TIME);
            RING_STATE.with_borrow(|state| state.shortest_timeout).filter(|timeout| *timeout <= TIME)
        });
        assert!(RING_STATE.with_borrow(|state| state.rings.len()) >= 2, "glommio makes its rings in another way");
    }

    #[test]
    fn a_request_is_submitted_by_the_call_that_waits_for_it() {
        require!(Need::IoUring);
        const REQUESTS: u32 = 100;
        let calls = executor().run(async {
            let ring = glommio::nop::NopSubmitter::new();
            ring.run_nop().await.unwrap();
            let before = RING_STATE.with_borrow(|state| state.calls);
            for _ in 0..REQUESTS {
                ring.run_nop().await.unwrap();
            }
            RING_STATE.with_borrow(|state| state.calls) - before
        });
        assert!((REQUESTS..REQUESTS + REQUESTS / 4).contains(&calls), "{calls} calls for {REQUESTS} requests");
    }

    /// A task that is always ready, without a round through the ring, must not block flushes and sockets.
    #[test]
    fn a_task_that_never_yields_does_not_block_others() {
        require!(Need::IoUring);
        let start = Instant::now();
        executor().run(async {
            let greedy = glommio::spawn_local(async move {
                while start.elapsed() < WAIT_TIMEOUT {
                    futures_lite::future::yield_now().await;
                }
            });
            glommio::timer::sleep(Duration::from_millis(10)).await;
            glommio::nop::NopSubmitter::new().run_nop().await.unwrap();
            assert!(greedy.cancel().await.is_none(), "the other task has waited for its end");
        });
    }
}
