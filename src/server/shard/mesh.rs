//! Communication between shards: queues with a wake-up, and bounded channels between cores.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::Duration;

use crate::runtime::{self, ConnectedReceiver, ConnectedSender, Rounds};

/// Capacity of a channel between two cores, in messages. Each message is a batch.
pub const CHANNEL_MESSAGES_MAX: usize = 1024;

/// Wakes one task on the same core. A wake-up without a waiting task is kept for the next one.
#[derive(Default)]
pub struct Notify {
    set: Cell<bool>,
    waker: RefCell<Option<Waker>>,
}

impl Notify {
    /// Wakes the waiting task, or the next one to wait.
    pub fn notify(&self) {
        if !self.set.replace(true)
            && let Some(waker) = self.waker.borrow_mut().take()
        {
            waker.wake();
        }
    }

    /// Waits for a wake-up.
    pub async fn notified(&self) {
        poll_fn(|cx| {
            if self.set.replace(false) {
                return Poll::Ready(());
            }
            *self.waker.borrow_mut() = Some(cx.waker().clone());
            Poll::Pending
        })
        .await;
    }
}

/// A queue between two tasks on one core. The limits for outstanding work of its users bound its length.
pub struct Queue<T> {
    items: RefCell<VecDeque<T>>,
    arrived: Notify,
}

impl<T> Default for Queue<T> {
    fn default() -> Queue<T> {
        Queue { items: RefCell::default(), arrived: Notify::default() }
    }
}

impl<T> Queue<T> {
    pub fn push(&self, item: T) {
        self.items.borrow_mut().push_back(item);
        self.arrived.notify();
    }

    pub fn extend(&self, items: impl IntoIterator<Item = T>) {
        self.items.borrow_mut().extend(items);
        self.arrived.notify();
    }

    /// The number of queued items.
    pub fn waiting(&self) -> usize {
        self.items.borrow().len()
    }

    /// Removes and returns the oldest item.
    pub fn pop(&self) -> Option<T> {
        self.items.borrow_mut().pop_front()
    }

    /// Wakes the waiting task, as if an item had been added.
    pub fn notify(&self) {
        self.arrived.notify();
    }

    /// Waits until an item was added since the last call.
    pub async fn arrived(&self) {
        self.arrived.notified().await;
    }

    /// Waits for an item, and removes it.
    pub async fn next(&self) -> T {
        loop {
            if let Some(item) = self.pop() {
                return item;
            }
            self.arrived.notified().await;
        }
    }
}

/// A queue of messages to another core. A message is sent at once, so that the other core works on it while this one
/// produces the next. If the channel is full, messages wait here, in order.
pub struct Outbox<T: Send + 'static> {
    channel: ConnectedSender<T>,
    waiting: Queue<T>,
    /// The oldest waiting message is being sent.
    is_delivering: Cell<bool>,
}

impl<T: Send + 'static> Outbox<T> {
    /// Run [`Outbox::deliver`] in its own task.
    pub fn new(channel: ConnectedSender<T>) -> Outbox<T> {
        Outbox { channel, waiting: Queue::default(), is_delivering: Cell::new(false) }
    }

    /// Sends a message after all earlier ones. If the other end is gone, the message is dropped.
    pub fn send(&self, message: T) {
        if self.is_delivering.get() || self.waiting.waiting() > 0 {
            self.waiting.push(message);
        } else if let Err(Some(message)) = self.channel.try_send(message) {
            self.waiting.push(message);
        }
    }

    /// Sends the waiting messages, until the other end is gone.
    pub async fn deliver(self: Rc<Self>) {
        loop {
            let message = self.waiting.next().await;
            self.is_delivering.set(true);
            if !self.channel.send(message).await {
                return;
            }
            self.is_delivering.set(false);
        }
    }
}

/// Messages that are taken before sockets and timers have their turn.
const MESSAGES_PER_TURN_MAX: u32 = 16;
/// They also have their turn after a message that took this long, such as a commit with many events.
const SLOW_MESSAGE: Duration = Duration::from_millis(1);

/// Passes messages from another core to `take`, until the other end is gone.
pub async fn receive_all<T: Send + 'static>(mut receiver: ConnectedReceiver<T>, mut take: impl FnMut(T)) {
    let rounds = Rounds::default();
    let mut taken = 0;
    while let Some(item) = receiver.recv().await {
        let begin = runtime::now();
        take(item);
        taken += 1;
        if taken % MESSAGES_PER_TURN_MAX == 0 || runtime::now() - begin >= SLOW_MESSAGE {
            rounds.pass().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::{Executor, channel};

    const MESSAGES: u32 = 10_000;

    /// The receiver is slower than the sender, so most messages find the channel full.
    #[test]
    fn messages_to_another_core_keep_their_order() {
        let (sender, receiver) = channel::<u32>(4);
        let (result_sender, results) = std::sync::mpsc::channel();
        let other = Executor {
            name: "other".into(),
            core: None,
            ring_bytes: 64 << 10,
            helpers: 1,
            spin_before_park: None,
            stall_detector: false,
        };
        let take = move || async move {
            let mut seen = Vec::new();
            let mut receiver = receiver.connect().await;
            while seen.len() < MESSAGES as usize {
                seen.extend(receiver.recv().await);
                if seen.len() % 1000 == 0 {
                    runtime::sleep(Duration::from_millis(1)).await;
                }
            }
            result_sender.send(seen).expect("the test waits for it");
        };
        other.start(take).expect("the kernel gives a ring");
        let seen = runtime::run(async move {
            let outbox = Rc::new(Outbox::new(sender.connect().await));
            runtime::spawn(Rc::clone(&outbox).deliver());
            for message in 0..MESSAGES {
                outbox.send(message);
                if message % 100 == 0 {
                    runtime::sleep(Duration::ZERO).await;
                }
            }
            loop {
                runtime::sleep(Duration::from_millis(1)).await;
                if let Ok(seen) = results.try_recv() {
                    break seen;
                }
            }
        });
        assert!(seen.into_iter().eq(0..MESSAGES));
    }
}
