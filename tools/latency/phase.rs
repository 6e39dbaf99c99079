//! Decides when the operations of a load begin, and when the load ends.
//!
//! A closed loop begins an operation whenever there is room. An open loop begins it when it is due. If there is no room
//! then, the schedule stays as it is: the operation begins late, and its latency counts from when it was due. That
//! also holds at the end, so that a stall then delays as many operations as an earlier one.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use crate::clock::{MS_NS, SECOND_NS, now_ns};
use crate::event_loop::{EventLoop, Workload};
use crate::faults::Lost;
use crate::live::Live;
use crate::options::LoadOptions;
use crate::progress::Progress;
use crate::recorder::{Recorder, Window};
use crate::schedule::{Backlog, Schedule};

/// Time for all threads to get ready for a benchmark.
pub const START_DELAY_NS: u64 = MS_NS;
/// With few slots, short waits for one are normal. Only operations that begin this late count as held back.
const SLOT_WAIT_NS: u64 = 20 * MS_NS;
/// After the end, overdue operations begin for this long, counted from the first that has room. Others are never sent.
const CATCH_UP_NS: u64 = SECOND_NS;

/// What limits the running operations.
#[derive(Clone, Copy)]
pub enum Room {
    /// This many unanswered requests.
    Requests(usize),
    /// This many sessions or keys, each with one operation at a time.
    Slots(usize),
}

/// The part of one thread in a benchmark, or in the work before or after it.
pub struct Phase {
    pub recorder: Recorder,
    /// Set for an open loop.
    pub schedule: Option<Schedule>,
    pub backlog: Backlog,
    /// Number of operations that may still begin.
    pub left: u64,
    /// Time limit for the operations that still run at the end.
    pub drain_ns_max: u64,
    start_ns: u64,
}

impl Phase {
    /// A closed loop that begins at once.
    pub fn new(recorder: Recorder) -> Phase {
        let backlog = Backlog::default();
        Phase { recorder, schedule: None, backlog, left: u64::MAX, drain_ns_max: u64::MAX, start_ns: 0 }
    }

    /// The warm-up and the benchmark of thread number `thread` of `threads`. The caller divides `--count`.
    pub fn of_thread(options: &LoadOptions, start_ns: u64, live: &Arc<Live>, thread: usize, threads: usize) -> Phase {
        let from_ns = start_ns + options.warmup_ns();
        let until_ns = options.duration_ns().map_or(u64::MAX, |duration_ns| from_ns + duration_ns);
        let window = Window { from_ns, until_ns, by_due_time: options.rate.is_some() };
        let server_pids = if thread == 0 { &options.target.server_pid[..] } else { &[] };
        let schedule = options.rate.map(|rate| Schedule::new(start_ns, rate, thread, threads));
        Phase { schedule, start_ns, ..Phase::new(Recorder::new(window, Arc::clone(live), server_pids)) }
    }

    /// Runs a benchmark on this thread alone, with a progress line. See [`Phase::run`].
    pub fn measure<R, W: Workload<R>>(
        options: &LoadOptions,
        io: &mut EventLoop<R>,
        load: &mut W,
        room: Room,
        begin: impl FnMut(&mut W, &mut EventLoop<R>, u64) -> bool,
    ) -> (Phase, Result<(), Lost>) {
        let live = Arc::default();
        let _progress = Progress::of_measurement("", Arc::clone(&live), options);
        let mut phase = Phase::of_thread(options, now_ns() + START_DELAY_NS, &live, 0, 1);
        phase.left = options.count.unwrap_or(u64::MAX);
        let ended = phase.run(io, load, room, begin);
        (phase, ended)
    }

    /// Begins operations until the end of the recorder's window or of the work, and waits for their ends. `begin` gets
    /// the due time, and returns false if there is no room.
    pub fn run<R, W: Workload<R>>(
        &mut self,
        io: &mut EventLoop<R>,
        load: &mut W,
        room: Room,
        begin: impl FnMut(&mut W, &mut EventLoop<R>, u64) -> bool,
    ) -> Result<(), Lost> {
        thread::sleep(Duration::from_nanos(self.start_ns.saturating_sub(now_ns())));
        io.read_clock();
        let ended = self.begin_all(io, load, room, begin).and_then(|()| {
            let limit_ns = io.now_ns.saturating_add(self.drain_ns_max);
            while load.running(io) > 0 && io.now_ns < limit_ns {
                io.turn(load, &mut self.recorder, limit_ns)?;
                self.recorder.tick(io.now_ns, io.wire);
            }
            Ok(())
        });
        self.recorder.finish(io.wire);
        ended
    }

    fn begin_all<R, W: Workload<R>>(
        &mut self,
        io: &mut EventLoop<R>,
        load: &mut W,
        room: Room,
        mut begin: impl FnMut(&mut W, &mut EventLoop<R>, u64) -> bool,
    ) -> Result<(), Lost> {
        let Phase { recorder, schedule, backlog, left, drain_ns_max, .. } = self;
        let late_ns;
        (backlog.limit, late_ns) = match room {
            Room::Requests(limit) => (limit, 0),
            Room::Slots(limit) => (limit, SLOT_WAIT_NS),
        };
        // Operations that were due up to this time had to wait for room.
        let mut held_until_ns = 0;
        let mut give_up_ns = u64::MAX;
        loop {
            let now = io.now_ns;
            io.end_ns = recorder.tick(now, io.wire);
            let mut due_ns = schedule.as_ref().map_or(now, Schedule::next_due_ns);
            while due_ns <= now && due_ns < io.end_ns && *left > 0 && load.has_work() && begin(load, io, due_ns) {
                *left -= 1;
                if now >= io.end_ns {
                    give_up_ns = give_up_ns.min(now + CATCH_UP_NS);
                }
                if let Some(schedule) = schedule {
                    recorder.sent(due_ns, now);
                    backlog.held_back += u64::from(due_ns <= held_until_ns && now - due_ns >= late_ns);
                    schedule.advance();
                    due_ns = schedule.next_due_ns();
                }
            }
            backlog.peak = backlog.peak.max(load.running(io));
            if *left == 0 || !load.has_work() {
                return Ok(());
            }
            let is_over = now >= io.end_ns;
            give_up_ns = give_up_ns.min(io.end_ns.saturating_add(*drain_ns_max));
            if is_over && due_ns >= io.end_ns {
                return Ok(());
            }
            if now >= give_up_ns {
                backlog.never_sent = schedule.as_ref().map_or(0, |schedule| schedule.left_before(io.end_ns).min(*left));
                return Ok(());
            }
            if due_ns > now {
                io.turn(load, recorder, due_ns.min(io.end_ns))?;
            } else {
                io.turn(load, recorder, if is_over { give_up_ns } else { io.end_ns })?;
                held_until_ns = io.now_ns;
            }
        }
    }
}
