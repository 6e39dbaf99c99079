//! Replies that several callers share, and that are streamed while a thread writes them.
//!
//! Each command has a queue. A thread takes the first caller in it and all others with the same [`Access`], queries the
//! shards once, and gives each the same pieces. Callers that arrive meanwhile form a later batch, so no reply is older
//! than its request.
//!
//! The thread stays at most `BACKLOG_BYTES_MAX` ahead of its slowest caller. So a slow caller delays others, and two
//! rules limit that:
//!
//! - A caller that reads almost nothing, while another one of its batch waits for more, loses the rest of its reply.
//! - A batch that waits for its callers steps aside, so that the next one can begin. If too many have done so, its slow
//!   callers lose the rest of their reply instead.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, Write};
use std::sync::{Arc, Weak};
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};
use std::{fmt, thread};

use bytes::Bytes;
use ringkeeper_core::lock::Mutex;

use crate::access::Access;
use crate::control::QueryError;

/// Bytes of a reply that wait for one caller. The thread then waits until that caller has read some.
const BACKLOG_BYTES_MAX: usize = 2 << 20;
/// Batches that have stepped aside. See the module.
const ASIDE_MAX: usize = 4;
/// How often a thread looks whether its callers have read.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// A batch steps aside after it has waited for its callers this long.
const ASIDE_AFTER: Duration = Duration::from_millis(50);
/// A caller that has delayed others this long, without reading [`PROGRESS_BYTES`], is too slow. So is one that has
/// delayed the next batch this long.
const DELAY_MAX: Duration = Duration::from_secs(3);
const PROGRESS_BYTES: usize = 256 << 10;

/// Why a reply is missing or incomplete.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReplyError {
    Query(QueryError),
    TooManyCallers,
    TooSlow,
    NoThread,
    /// All callers have gone.
    Abandoned,
}

impl fmt::Display for ReplyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ReplyError::Query(error) => error.fmt(f),
            ReplyError::TooManyCallers => f.write_str("too many callers wait for a reply"),
            ReplyError::TooSlow => f.write_str("this reply was read too slowly, and delayed other callers"),
            ReplyError::NoThread => f.write_str("the server cannot start a thread"),
            ReplyError::Abandoned => f.write_str("nobody reads the reply"),
        }
    }
}

impl std::error::Error for ReplyError {}

impl From<QueryError> for ReplyError {
    fn from(error: QueryError) -> ReplyError {
        ReplyError::Query(error)
    }
}

/// Writing a reply fails only if it has no callers.
impl From<io::Error> for ReplyError {
    fn from(_: io::Error) -> ReplyError {
        ReplyError::Abandoned
    }
}

/// Queries the shards, and writes a reply. May block.
type Job = Box<dyn FnOnce(&Access, &mut dyn Write) -> Result<(), ReplyError> + Send>;

/// It is gone once the caller has dropped its [`Reply`].
type Caller = Weak<Mutex<Inbox>>;

/// The queues of all commands of one kind of port.
pub struct Replies {
    piece_bytes: usize,
    callers_max: usize,
    /// Only those for which a [`Worker`] exists.
    queues: Mutex<BTreeMap<&'static str, Queue>>,
    /// Each caller has a reference, and so has each batch that has stepped aside.
    callers: Arc<()>,
    aside: Arc<()>,
}

/// The next batches, in order. No two have the same [`Access`].
type Queue = VecDeque<WaitingBatch>;

struct WaitingBatch {
    access: Access,
    callers: Vec<Caller>,
    /// That of the newest caller.
    job: Job,
}

/// One caller's end of a reply. Dropping it gives up the rest.
#[derive(Debug)]
pub struct Reply {
    inbox: Arc<Mutex<Inbox>>,
    _place: Arc<()>,
}

#[derive(Clone, Debug)]
pub struct Piece {
    pub bytes: Bytes,
    pub is_last: bool,
}

#[derive(Default, Debug)]
struct Inbox {
    pieces: VecDeque<Piece>,
    /// Follows the pieces.
    error: Option<ReplyError>,
    waker: Option<Waker>,
    /// How long the caller has delayed others, and what it has read since it began to.
    delay: Duration,
    read_bytes: usize,
}

/// The duty to answer the callers of one command. If it is dropped before it has run, they get an error.
#[must_use]
pub struct Worker {
    replies: Arc<Replies>,
    command: &'static str,
    /// Whether this worker still has the duty.
    has_queue: bool,
}

impl Replies {
    /// Beyond `callers_max` callers that wait or read, further ones are refused.
    pub fn new(piece_bytes: usize, callers_max: usize) -> Arc<Replies> {
        Arc::new(Replies {
            piece_bytes,
            callers_max,
            queues: Mutex::default(),
            callers: Arc::default(),
            aside: Arc::default(),
        })
    }

    /// Adds a caller to the queue of a command. Does not block. If no thread serves this queue, also returns the
    /// [`Worker`] that the caller must start.
    pub fn enqueue(
        self: &Arc<Replies>,
        command: &'static str,
        access: Access,
        job: impl FnOnce(&Access, &mut dyn Write) -> Result<(), ReplyError> + Send + 'static,
    ) -> Result<(Reply, Option<Worker>), ReplyError> {
        let mut queues = self.queues.lock();
        if Arc::strong_count(&self.callers) > self.callers_max {
            return Err(ReplyError::TooManyCallers);
        }
        let is_new = !queues.contains_key(command);
        let reply = Reply { inbox: Arc::default(), _place: Arc::clone(&self.callers) };
        let queue = queues.entry(command).or_default();
        if queue.iter().map(|batch| batch.callers.len()).sum::<usize>() >= self.callers_max {
            remove_departed(queue);
        }
        let caller = Arc::downgrade(&reply.inbox);
        let job = Box::new(job);
        match queue.iter_mut().find(|batch| batch.access == access) {
            Some(batch) => {
                batch.callers.push(caller);
                batch.job = job;
            }
            None => queue.push_back(WaitingBatch { access, callers: vec![caller], job }),
        }
        Ok((reply, is_new.then(|| Worker { replies: Arc::clone(self), command, has_queue: true })))
    }
}

fn remove_departed(queue: &mut Queue) {
    for batch in queue.iter_mut() {
        batch.callers.retain(|inbox| inbox.strong_count() > 0);
    }
    queue.retain(|batch| !batch.callers.is_empty());
}

impl Reply {
    /// Takes the next piece. If there is none yet, `waker` is woken when that changes.
    pub fn poll_piece(&self, waker: Option<&Waker>) -> Poll<Result<Piece, ReplyError>> {
        let mut inbox = self.inbox.lock();
        let Some(piece) = inbox.pieces.pop_front() else {
            inbox.waker = waker.cloned();
            return inbox.error.map_or(Poll::Pending, |error| Poll::Ready(Err(error)));
        };
        inbox.read_bytes += piece.bytes.len();
        if inbox.read_bytes >= PROGRESS_BYTES {
            inbox.delay = Duration::ZERO;
            inbox.read_bytes = 0;
        }
        Poll::Ready(Ok(piece))
    }
}

impl Inbox {
    fn add(&mut self, piece: Piece) {
        self.pieces.push_back(piece);
        self.wake();
    }

    fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    fn fail(&mut self, error: ReplyError) {
        self.pieces.clear();
        self.error = Some(error);
        self.wake();
    }
}

impl Worker {
    /// Starts its thread, which inherits the cores of this one.
    pub fn start(self) {
        if let Err(error) = thread::Builder::new().name("replies".to_owned()).spawn(|| self.run()) {
            tracing::warn!("Cannot start a thread for a four-letter word or a command: {error}");
        }
    }

    /// Answers the callers on this thread. Blocks.
    pub(crate) fn run(mut self) {
        while let Some(WaitingBatch { access, callers, job }) = self.next_batch() {
            let mut batch =
                Batch { worker: &mut self, callers, buffer: Vec::new(), waited: Duration::ZERO, aside: None };
            if let Err(error) = job(&access, &mut batch).and_then(|()| Ok(batch.finish()?)) {
                for inbox in batch.callers.iter().filter_map(Weak::upgrade) {
                    inbox.lock().fail(error);
                }
            }
        }
    }

    /// If no caller waits, the duty ends.
    fn next_batch(&mut self) -> Option<WaitingBatch> {
        if !self.has_queue {
            return None;
        }
        let mut queues = self.replies.queues.lock();
        let queue = queues.entry(self.command).or_default();
        remove_departed(queue);
        let batch = queue.pop_front();
        if batch.is_none() {
            queues.remove(self.command);
            self.has_queue = false;
        }
        batch
    }

    fn has_waiting(&self) -> bool {
        let is_there = |inbox: &Caller| inbox.strong_count() > 0;
        let queues = self.replies.queues.lock();
        self.has_queue && queues.get(self.command).into_iter().flatten().flat_map(|batch| &batch.callers).any(is_there)
    }

    /// Leaves the queue to a new worker, unless too many batches have done so. Returns the place of this batch.
    fn step_aside(&mut self) -> Option<Arc<()>> {
        let place = {
            // The lock keeps two batches from taking the last place.
            let _queues = self.replies.queues.lock();
            (Arc::strong_count(&self.replies.aside) <= ASIDE_MAX).then(|| Arc::clone(&self.replies.aside))?
        };
        self.has_queue = false;
        Worker { replies: Arc::clone(&self.replies), command: self.command, has_queue: true }.start();
        Some(place)
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        let queue = self.has_queue.then(|| self.replies.queues.lock().remove(self.command)).flatten();
        for inbox in queue.iter().flatten().flat_map(|batch| &batch.callers).filter_map(Weak::upgrade) {
            inbox.lock().fail(ReplyError::NoThread);
        }
    }
}

/// The callers that share one reply.
struct Batch<'a> {
    worker: &'a mut Worker,
    callers: Vec<Caller>,
    /// The next piece. It is sent once it is known whether it is the last.
    buffer: Vec<u8>,
    /// How long the batch has waited for its callers while the next one could have begun.
    waited: Duration,
    aside: Option<Arc<()>>,
}

impl Batch<'_> {
    /// Keeps the batch until its callers have taken all but the last piece, so that its limits hold for that long.
    fn finish(&mut self) -> io::Result<()> {
        self.send(true);
        self.wait_for_callers(1)
    }

    fn send(&mut self, is_last: bool) {
        let piece = Piece { bytes: std::mem::take(&mut self.buffer).into(), is_last };
        for inbox in self.callers.iter().filter_map(Weak::upgrade) {
            inbox.lock().add(piece.clone());
        }
    }

    /// Waits until at most so many pieces wait for each caller. Fails if no caller is left.
    fn wait_for_callers(&mut self, pieces_max: usize) -> io::Result<()> {
        let mut paused = Duration::ZERO;
        loop {
            let callers: Vec<_> = self.callers.iter().filter_map(Weak::upgrade).collect();
            let (slow, others): (Vec<_>, Vec<_>) = callers.iter().partition(|it| it.lock().pieces.len() > pieces_max);
            if slow.is_empty() {
                return if others.is_empty() { Err(io::ErrorKind::BrokenPipe.into()) } else { Ok(()) };
            }
            let is_writing = pieces_max > 1;
            let delays_batch = is_writing && others.iter().any(|inbox| inbox.lock().pieces.is_empty());
            let blocks_queue = self.blocks_queue(paused);
            for inbox in slow {
                let mut caller = inbox.lock();
                caller.delay += if delays_batch { paused } else { Duration::ZERO };
                if blocks_queue || caller.delay >= DELAY_MAX {
                    caller.fail(ReplyError::TooSlow);
                    self.callers.retain(|other| other.as_ptr() != Arc::as_ptr(inbox));
                }
            }
            // A caller that leaves meanwhile frees its pieces.
            drop(callers);
            let began = Instant::now();
            thread::sleep(POLL_INTERVAL);
            // A suspended server is not the fault of a caller.
            paused = began.elapsed().min(10 * POLL_INTERVAL);
        }
    }

    /// Steps aside if that is due. Returns whether the next batch has waited too long, because that is impossible.
    fn blocks_queue(&mut self, paused: Duration) -> bool {
        if !self.worker.has_waiting() {
            return false;
        }
        self.waited += paused;
        if self.waited >= ASIDE_AFTER {
            self.aside = self.worker.step_aside();
        }
        self.aside.is_none() && self.waited >= DELAY_MAX
    }
}

impl Write for Batch<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let piece_bytes = self.worker.replies.piece_bytes;
        if self.buffer.len() == piece_bytes {
            self.send(false);
            self.wait_for_callers((BACKLOG_BYTES_MAX / piece_bytes).max(2))?;
            self.buffer.reserve_exact(piece_bytes);
        }
        let taken = bytes.len().min(piece_bytes - self.buffer.len());
        self.buffer.extend_from_slice(&bytes[..taken]);
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::sync::atomic::AtomicUsize;
    use std::sync::atomic::Ordering::Relaxed;

    use ringkeeper_testkit::wait_for;

    use super::*;

    const PIECE_BYTES: usize = 64 << 10;
    const LONG_BYTES: usize = 4 * BACKLOG_BYTES_MAX;

    /// Requests so many bytes. `written` counts those that threads have written.
    fn enqueue(replies: &Arc<Replies>, bytes: usize, written: &Arc<AtomicUsize>) -> (Reply, Option<Worker>) {
        let written = Arc::clone(written);
        let job = move |_: &Access, out: &mut dyn Write| {
            for _ in 0..bytes / 1024 {
                out.write_all(&[b'x'; 1024])?;
                written.fetch_add(1024, Relaxed);
            }
            Ok(())
        };
        replies.enqueue("dump", Access::none(), job).expect("there is room")
    }

    fn enqueue_and_start(replies: &Arc<Replies>, bytes: usize) -> Reply {
        let (reply, worker) = enqueue(replies, bytes, &Arc::default());
        if let Some(worker) = worker {
            worker.start();
        }
        reply
    }

    /// The length of the reply.
    fn read(reply: &Reply) -> Result<usize, ReplyError> {
        let mut bytes = 0;
        loop {
            let piece = futures_lite::future::block_on(poll_fn(|cx| reply.poll_piece(Some(cx.waker()))))?;
            bytes += piece.bytes.len();
            if piece.is_last {
                return Ok(bytes);
            }
        }
    }

    fn wait_for_first_piece(reply: &Reply) {
        wait_for("the batch to begin", || reply.inbox.lock().pieces.front().map(drop));
    }

    #[test]
    fn waiting_callers_share_one_reply_and_their_number_is_limited() {
        let replies = Replies::new(PIECE_BYTES, 3);
        let written = Arc::default();
        let (callers, workers): (Vec<_>, Vec<_>) = (0..3).map(|_| enqueue(&replies, 1024, &written)).unzip();
        assert_eq!(replies.enqueue("stat", Access::none(), |_, _| Ok(())).err(), Some(ReplyError::TooManyCallers));
        for worker in workers.into_iter().flatten() {
            worker.run();
        }
        assert_eq!(callers.iter().map(read).collect::<Vec<_>>(), [Ok(1024); 3]);
        assert_eq!(written.load(Relaxed), 1024);
        drop(callers);
        assert_eq!(read(&enqueue_and_start(&replies, PIECE_BYTES)), Ok(PIECE_BYTES));
    }

    #[test]
    fn callers_with_other_rights_get_another_reply() {
        let replies = Replies::new(PIECE_BYTES, 10);
        let job = |access: &Access, out: &mut dyn Write| {
            Ok(out.write_all(if access.is_unrestricted() { b"secret" } else { b"-" })?)
        };
        let all = [Access::none(), Access::unrestricted(), Access::none()];
        let (callers, workers): (Vec<_>, Vec<_>) =
            all.into_iter().map(|access| replies.enqueue("dump", access, job).expect("there is room")).unzip();
        for worker in workers.into_iter().flatten() {
            worker.run();
        }
        assert_eq!(callers.iter().map(read).collect::<Vec<_>>(), [Ok(1), Ok(6), Ok(1)]);
    }

    #[test]
    fn nothing_is_written_for_callers_that_have_gone() {
        let replies = Replies::new(PIECE_BYTES, 10);
        let written = Arc::default();
        let (_, worker) = enqueue(&replies, 1024, &written);
        worker.expect("it is the first caller").run();
        assert_eq!(written.load(Relaxed), 0);
        let (reply, worker) = enqueue(&replies, LONG_BYTES, &written);
        let running = thread::spawn(|| worker.expect("the queue was empty").run());
        wait_for_first_piece(&reply);
        drop(reply);
        running.join().expect("it ends");
        assert!(written.load(Relaxed) <= BACKLOG_BYTES_MAX + 2 * PIECE_BYTES);
    }

    #[test]
    fn a_caller_that_does_not_read_cannot_stop_its_batch() {
        let replies = Replies::new(PIECE_BYTES, 10);
        let (stuck, worker) = enqueue(&replies, LONG_BYTES, &Arc::default());
        let reading = enqueue_and_start(&replies, LONG_BYTES);
        worker.expect("it is the first caller").start();
        assert_eq!([read(&reading), read(&stuck)], [Ok(LONG_BYTES), Err(ReplyError::TooSlow)]);
    }

    #[test]
    fn slow_batches_step_aside_until_there_are_too_many() {
        let replies = Replies::new(PIECE_BYTES, 10);
        let stuck = |_| {
            let reply = enqueue_and_start(&replies, LONG_BYTES);
            wait_for_first_piece(&reply);
            reply
        };
        let stuck: Vec<Reply> = (0..=ASIDE_MAX).map(stuck).collect();
        assert_eq!(read(&enqueue_and_start(&replies, 1024)), Ok(1024));
        let results: Vec<_> = stuck.iter().map(read).collect();
        assert_eq!(results, [vec![Ok(LONG_BYTES); ASIDE_MAX], vec![Err(ReplyError::TooSlow)]].concat());
    }

    #[test]
    fn callers_learn_why_there_is_no_reply() {
        let replies = Replies::new(PIECE_BYTES, 10);
        let (reply, worker) = enqueue(&replies, 1024, &Arc::default());
        drop(worker);
        assert_eq!(read(&reply), Err(ReplyError::NoThread));
        let (reply, worker) =
            replies.enqueue("dump", Access::none(), |_, _| Err(QueryError::Loading.into())).expect("there is room");
        worker.expect("the queue was removed").run();
        assert_eq!(read(&reply), Err(ReplyError::Query(QueryError::Loading)));
    }
}
