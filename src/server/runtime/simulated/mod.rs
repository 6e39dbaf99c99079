//! A runtime for deterministic simulation. One thread runs the tasks of any number of hosts, in virtual time and on a
//! simulated network. The order of tasks, and the duration of everything, depend only on the seed.
//!
//! ```text
//! Simulation::step -> the next event -> a task runs until it waits -> the tasks that it has woken follow later
//! ```
//!
//! The code of a process uses the functions of `runtime`, as on a real runtime. No task runs between two steps, so a
//! test can kill or suspend a process at any of these moments. It needs tests or the feature `sim`.

mod files;
mod network;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::marker::PhantomData;
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use glommio::sync::Semaphore;

pub use self::files::{Disk, LogFile, file_io};
use self::network::Network;
pub use self::network::{Closer, Faults, Host, ListeningSocket, TappedWrite, TcpListener, TcpStream, Wiretap, host_at};
use ringkeeper_core::random::SplitMix64;

/// Threads for blocking work of each process. Further work waits.
const HELPER_THREADS: u64 = 4;
/// Of 100 new tasks, so many run before `spawn` returns, as on io_uring. The others run later, as on epoll.
const RUN_AT_ONCE_PERCENT: u64 = 50;
/// The wall clock at the beginning.
const WALL_BEGIN: Duration = Duration::from_secs(1_700_000_000);

/// A process on a host. Numbers are never used twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Process(u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct TaskId(u64);

/// When an event happens. Events at the same time happen in the order in which they were scheduled.
type EventTime = (u64, u64);

enum SimEvent {
    Run(TaskId),
    Wake(Waker),
    Network(network::NetworkEvent),
}

struct SimTask {
    process: Process,
    /// `None` while it runs.
    work: Option<Pin<Box<dyn Future<Output = ()>>>>,
    waker: Waker,
    /// Whether it will run without another wake-up.
    is_due: bool,
    is_cancelled: bool,
}

struct ProcessState {
    host: Host,
    /// While the process is suspended: the tasks that are due.
    held: Option<Vec<TaskId>>,
    helpers: Rc<Semaphore>,
}

#[derive(Default)]
struct Clocks {
    /// Error of their rate, in millionths.
    drift_ppm: i64,
    wall_offset_ms: i64,
}

struct State {
    now_us: u64,
    random: SplitMix64,
    /// How often a thread needs milliseconds to continue.
    stall_percent: u64,
    events: BTreeMap<EventTime, SimEvent>,
    scheduled: u64,
    tasks: BTreeMap<TaskId, SimTask>,
    processes: BTreeMap<Process, ProcessState>,
    clocks: BTreeMap<Host, Clocks>,
    disks: BTreeMap<Host, Rc<dyn Disk>>,
    network: Network,
}

thread_local! {
    /// The simulation of this thread. It is not borrowed while tasks run or are dropped.
    static STATE: RefCell<Option<State>> = const { RefCell::new(None) };
    /// The process whose code is running.
    static RUNNING: Cell<Option<Process>> = const { Cell::new(None) };
    /// The tasks that were woken since the last event.
    static WOKEN: RefCell<Vec<TaskId>> = const { RefCell::new(Vec::new()) };
    /// The last number of a task or process.
    static LAST_NUMBER: Cell<u64> = const { Cell::new(0) };
    /// Time for which the current blocking work has slept. The clock has not reached it yet.
    static SLEPT: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// Passes the state to `f`. `None` if the simulation has ended, while its last tasks are dropped.
fn with<T>(f: impl FnOnce(&mut State) -> T) -> Option<T> {
    STATE.try_with(|state| state.borrow_mut().as_mut().map(f)).ok().flatten()
}

fn next_number() -> u64 {
    LAST_NUMBER.set(LAST_NUMBER.get() + 1);
    LAST_NUMBER.get()
}

/// Whether the code that is running belongs to a simulated process.
pub fn is_running() -> bool {
    RUNNING.get().is_some()
}

fn running() -> Process {
    RUNNING.get().expect("only simulated processes come here")
}

/// Runs code of a process.
fn run_as<T>(process: Process, code: impl FnOnce() -> T) -> T {
    struct Before(Option<Process>);
    impl Drop for Before {
        fn drop(&mut self) {
            RUNNING.set(self.0);
        }
    }
    let _before = Before(RUNNING.replace(Some(process)));
    code()
}

/// The simulation of this thread. Each thread has at most one.
pub struct Simulation(PhantomData<Rc<()>>);

impl Simulation {
    /// `delay_us` is the usual duration of a packet.
    pub fn new(seed: u64, delay_us: u64) -> Simulation {
        let state = State {
            now_us: 0,
            random: SplitMix64(seed),
            stall_percent: 5,
            events: BTreeMap::new(),
            scheduled: 0,
            tasks: BTreeMap::new(),
            processes: BTreeMap::new(),
            clocks: BTreeMap::new(),
            disks: BTreeMap::new(),
            network: Network::new(delay_us),
        };
        let before = STATE.replace(Some(state));
        assert!(before.is_none(), "this thread has a simulation already");
        Simulation(PhantomData)
    }

    /// Lets each thread continue within microseconds, for tests of short timers.
    #[cfg(test)]
    pub fn without_stalls(self) -> Simulation {
        self.with(|state| state.stall_percent = 0);
        self
    }

    fn with<T>(&self, f: impl FnOnce(&mut State) -> T) -> T {
        with(f).expect("it has not ended")
    }

    /// Starts a process without tasks.
    pub fn start(&self, host: Host) -> Process {
        let process = Process(next_number());
        let state = ProcessState { host, held: None, helpers: Rc::new(Semaphore::new(HELPER_THREADS)) };
        self.with(|simulation| simulation.processes.insert(process, state));
        process
    }

    /// Runs code of a process, for instance to start its first task.
    pub fn run_as<T>(&self, process: Process, code: impl FnOnce() -> T) -> T {
        run_as(process, code)
    }

    /// Runs a task of this process until it ends, and everything else that happens meanwhile.
    pub fn complete<T: 'static>(&self, process: Process, task: impl Future<Output = T> + 'static) -> T {
        let task = self.run_as(process, || spawn(task));
        loop {
            if let Outcome::Ended(result) = &mut *task.outcome.borrow_mut() {
                break result.take().expect("nobody cancels it");
            }
            assert!(self.next_us().is_some(), "the task waits for something that never happens");
            self.step();
        }
    }

    /// Ends a process. The kernel closes its connections. Without `closes_connections`, the other hosts do not learn
    /// it, because the power has failed.
    pub fn end(&self, process: Process, closes_connections: bool) {
        self.with(|state| state.end_sockets(process, closes_connections));
        // What its tasks begin while they are dropped must not run.
        self.suspend(process);
        loop {
            let tasks: Vec<SimTask> = self.with(|state| {
                let own = state.tasks.iter().filter(|(_, task)| task.process == process).map(|(id, _)| *id);
                let own: Vec<TaskId> = own.collect();
                own.into_iter().filter_map(|id| state.tasks.remove(&id)).collect()
            });
            if tasks.is_empty() {
                break;
            }
            run_as(process, || drop(tasks));
        }
        self.with(|state| state.processes.remove(&process));
    }

    /// Suspends a process. Its kernel still accepts connections and data.
    pub fn suspend(&self, process: Process) {
        self.with(|state| {
            state.processes.get_mut(&process).map(|process| process.held.get_or_insert_default());
        });
    }

    pub fn resume(&self, process: Process) {
        self.with(|state| {
            let held = state.processes.get_mut(&process).and_then(|process| process.held.take());
            for task in held.into_iter().flatten() {
                state.run_soon(task);
            }
        });
    }

    /// The host of a process that runs.
    pub fn host_of(&self, process: Process) -> Host {
        self.with(|state| state.host_of(process))
    }

    /// Sets the clocks of a host.
    pub fn set_clocks(&self, host: Host, drift_ppm: i64, wall_offset_ms: i64) {
        self.with(|state| state.clocks.insert(host, Clocks { drift_ppm, wall_offset_ms }));
    }

    /// Gives a host a disk. Without one, work on files takes hardly any time.
    pub fn set_disk(&self, host: Host, disk: Rc<dyn Disk>) {
        self.with(|state| state.disks.insert(host, disk));
    }

    /// The current faults of the network. Call [`Simulation::faults_changed`] after each change.
    pub fn faults(&self) -> Rc<RefCell<Faults>> {
        self.with(|state| Rc::clone(&state.network.faults))
    }

    pub fn faults_changed(&self) {
        self.with(State::faults_changed);
    }

    pub fn set_tap(&self, tap: Rc<RefCell<dyn Wiretap>>) {
        self.with(|state| state.network.tap = Some(tap));
    }

    /// The addresses at which a process accepts connections, in order.
    pub fn listening(&self, process: Process) -> Vec<SocketAddr> {
        self.with(|state| state.network.listening(process))
    }

    /// When the next event happens.
    pub fn next_us(&self) -> Option<u64> {
        self.with(|state| {
            state.schedule_woken();
            state.events.first_key_value().map(|(when, _)| when.0)
        })
    }

    pub fn now_us(&self) -> u64 {
        self.with(|state| state.now_us)
    }

    /// Lets time pass in which nothing happens.
    pub fn wait_until(&self, now_us: u64) {
        self.with(|state| {
            state.schedule_woken();
            let next = state.events.first_key_value().map_or(u64::MAX, |(when, _)| when.0);
            assert!(now_us <= next, "something happens before {now_us}: at {next}");
            state.now_us = state.now_us.max(now_us);
        });
    }

    /// Executes the next event. Returns the process whose task has run, if any.
    pub fn step(&self) -> Option<Process> {
        let next = self.with(|state| {
            state.schedule_woken();
            let ((at, _), event) = state.events.pop_first()?;
            state.now_us = at;
            Some(event)
        });
        match next? {
            SimEvent::Run(task) => run(task),
            SimEvent::Wake(waker) => {
                waker.wake();
                None
            }
            SimEvent::Network(event) => {
                self.with(|state| state.handle_network_event(event));
                None
            }
        }
    }
}

impl Drop for Simulation {
    fn drop(&mut self) {
        // Tasks are dropped when the state is no longer borrowed.
        drop(STATE.take());
        WOKEN.take();
    }
}

impl State {
    fn schedule(&mut self, delay_us: u64, event: SimEvent) -> EventTime {
        self.scheduled += 1;
        let when = (self.now_us + delay_us, self.scheduled);
        self.events.insert(when, event);
        when
    }

    /// The time that a thread needs to continue, or to do a little work.
    fn soon_us(&mut self) -> u64 {
        let most = if self.random.chance(self.stall_percent) { 3_000 } else { 40 };
        1 + self.random.below(most)
    }

    fn run_soon(&mut self, task: TaskId) {
        let delay_us = self.soon_us();
        self.schedule(delay_us, SimEvent::Run(task));
    }

    fn schedule_woken(&mut self) {
        WOKEN.with_borrow_mut(|woken| {
            for id in woken.drain(..) {
                if let Some(task) = self.tasks.get_mut(&id).filter(|task| !task.is_due) {
                    task.is_due = true;
                    self.run_soon(id);
                }
            }
        });
    }

    fn host_of(&self, process: Process) -> Host {
        self.processes.get(&process).expect("it runs").host
    }

    /// The time since the beginning, as a host's clocks show it.
    fn local_us(&self, host: Host) -> u64 {
        let drift_ppm = self.clocks.get(&host).map_or(0, |clocks| clocks.drift_ppm);
        (i128::from(self.now_us) * i128::from(1_000_000 + drift_ppm) / 1_000_000) as u64
    }
}

/// Wakes a task. It must stay in the thread of the simulation.
struct TaskWaker(TaskId);

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let _ = WOKEN.try_with(|woken| woken.borrow_mut().push(self.0));
    }
}

/// Runs a task until it waits. Returns its process, unless that is suspended.
fn run(id: TaskId) -> Option<Process> {
    let (mut work, waker, process, is_cancelled) = with(|state| {
        let task = state.tasks.get_mut(&id)?;
        if let Some(held) = state.processes.get_mut(&task.process).and_then(|process| process.held.as_mut()) {
            held.push(id);
            return None;
        }
        task.is_due = false;
        Some((task.work.take()?, task.waker.clone(), task.process, task.is_cancelled))
    })??;
    let has_ended = is_cancelled || run_as(process, || work.as_mut().poll(&mut Context::from_waker(&waker)).is_ready());
    let rest = with(|state| match state.tasks.get_mut(&id) {
        Some(task) if !has_ended => {
            task.work = Some(work);
            None
        }
        _ => Some((state.tasks.remove(&id), work)),
    });
    run_as(process, || drop(rest));
    Some(process)
}

enum Outcome<T> {
    /// With the task that waits for the result.
    Awaited(Option<Waker>),
    /// `None` if the task was cancelled, or its result was taken.
    Ended(Option<T>),
}

/// The result of a task, which drops it when it ends.
struct TaskCompletion<T>(Rc<RefCell<Outcome<T>>>);

impl<T> TaskCompletion<T> {
    fn end(&self, result: Option<T>) {
        if let Outcome::Awaited(Some(waker)) = self.0.replace(Outcome::Ended(result)) {
            waker.wake();
        }
    }
}

impl<T> Drop for TaskCompletion<T> {
    fn drop(&mut self) {
        if matches!(&*self.0.borrow(), Outcome::Ended(_)) {
            return;
        }
        self.end(None);
    }
}

/// A running task.
pub struct JoinHandle<T> {
    task: TaskId,
    outcome: Rc<RefCell<Outcome<T>>>,
}

impl<T> JoinHandle<T> {
    pub fn cancel(&self) {
        with(|state| {
            if let Some(task) = state.tasks.get_mut(&self.task) {
                task.is_cancelled = true;
                task.waker.wake_by_ref();
            }
        });
    }
}

impl<T> Future for JoinHandle<T> {
    type Output = Option<T>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<T>> {
        match &mut *self.outcome.borrow_mut() {
            Outcome::Ended(result) => Poll::Ready(result.take()),
            Outcome::Awaited(waker) => {
                *waker = Some(cx.waker().clone());
                Poll::Pending
            }
        }
    }
}

pub fn spawn<T: 'static>(task: impl Future<Output = T> + 'static) -> JoinHandle<T> {
    let outcome = Rc::new(RefCell::new(Outcome::Awaited(None)));
    let id = TaskId(next_number());
    let ending = TaskCompletion(Rc::clone(&outcome));
    let work = Box::pin(async move { ending.end(Some(task.await)) });
    let waker = Waker::from(Arc::new(TaskWaker(id)));
    let task = SimTask { process: running(), work: Some(work), waker, is_due: true, is_cancelled: false };
    let runs_at_once = with(|state| {
        let is_suspended = state.processes.get(&task.process).is_none_or(|process| process.held.is_some());
        state.tasks.insert(id, task);
        let runs_at_once = !is_suspended && state.random.chance(RUN_AT_ONCE_PERCENT);
        if !runs_at_once {
            state.run_soon(id);
        }
        runs_at_once
    });
    if runs_at_once == Some(true) {
        run(id);
    }
    JoinHandle { task: id, outcome }
}

/// Waits until a time of the simulation.
struct Sleep {
    until_us: u64,
    alarm: Option<EventTime>,
}

impl Sleep {
    fn stop(&mut self, state: &mut State) {
        if let Some(alarm) = self.alarm.take() {
            state.events.remove(&alarm);
        }
    }
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let is_over = with(|state| {
            self.stop(state);
            let left_us = self.until_us.saturating_sub(state.now_us);
            self.alarm = (left_us > 0).then(|| state.schedule(left_us, SimEvent::Wake(cx.waker().clone())));
            self.alarm.is_none()
        });
        if is_over == Some(true) { Poll::Ready(()) } else { Poll::Pending }
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        with(|state| self.stop(state));
    }
}

pub async fn sleep(time: Duration) {
    let until_us = with(|state| {
        let clocks = state.clocks.get(&state.host_of(running()));
        let rate = 1_000_000 + clocks.map_or(0, |clocks| clocks.drift_ppm);
        state.now_us + (time.as_micros() * 1_000_000).div_ceil(rate as u128) as u64
    });
    Sleep { until_us: until_us.unwrap_or(u64::MAX), alarm: None }.await;
}

pub fn now() -> Instant {
    static BEGIN: OnceLock<Instant> = OnceLock::new();
    let local_us = with(|state| state.local_us(state.host_of(running()))).expect("it has not ended");
    *BEGIN.get_or_init(Instant::now) + Duration::from_micros(local_us) + SLEPT.get()
}

pub fn wall() -> SystemTime {
    let (local_us, offset_ms) = with(|state| {
        let host = state.host_of(running());
        (state.local_us(host), state.clocks.get(&host).map_or(0, |clocks| clocks.wall_offset_ms))
    })
    .expect("it has not ended");
    let since = (WALL_BEGIN + Duration::from_micros(local_us) + SLEPT.get()).as_micros() as i64 + offset_ms * 1000;
    UNIX_EPOCH + Duration::from_micros(since.max(0) as u64)
}

pub fn random<const BYTES: usize>() -> [u8; BYTES] {
    with(|state| std::array::from_fn(|_| state.random.next_u64() as u8)).expect("it has not ended")
}

/// Lets the blocking work that calls it end later.
pub fn block_for(time: Duration) {
    SLEPT.set(SLEPT.get() + time);
}

/// Runs blocking work at some moment on a helper thread.
pub async fn blocking<T: 'static>(work: impl FnOnce() -> T + 'static) -> Option<T> {
    let helpers = with(|state| Rc::clone(&state.processes.get(&running()).expect("it runs").helpers))?;
    let run = async move {
        let thread = helpers.acquire_permit(1).await;
        sleep(work_time()).await;
        let (done, slept) = measured(work);
        sleep(slept + work_time()).await;
        drop(thread);
        done
    };
    spawn(run).await
}

/// Does blocking work. Returns also how long it has slept.
fn measured<T>(work: impl FnOnce() -> T) -> (T, Duration) {
    let before = SLEPT.take();
    let done = work();
    (done, SLEPT.replace(before))
}

fn work_time() -> Duration {
    Duration::from_micros(with(State::soon_us).unwrap_or_default())
}

/// The addresses of a host, `h1` for the first one.
pub fn addresses_of(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    network::addresses_of(host, port)
}

#[cfg(test)]
mod tests;
