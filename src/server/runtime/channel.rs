//! Bounded channels between executors.

use std::time::Duration;

use glommio::channels::shared_channel;
use glommio::{GlommioError, ResourceType};
use tokio::sync::mpsc::{self, error::TrySendError};

#[cfg(any(test, feature = "sim"))]
use super::simulated;
use super::{Either, chosen, sleep};
use crate::config::Runtime;

/// On io_uring, a sender that finds its channel full tries again after this time. The pause doubles up to the maximum.
const FULL_PAUSE_MIN: Duration = Duration::from_micros(50);
const FULL_PAUSE_MAX: Duration = Duration::from_millis(1);

/// The sending end, before it is connected to its executor.
pub struct Sender<T: Send>(Either<shared_channel::SharedSender<T>, mpsc::Sender<T>>);

/// The receiving end, before it is connected to its executor.
pub struct Receiver<T: Send>(Either<shared_channel::SharedReceiver<T>, mpsc::Receiver<T>>);

/// A channel with room for this many messages. With more, the sender waits.
pub fn channel<T: Send>(messages_max: usize) -> (Sender<T>, Receiver<T>) {
    let runtime = chosen();
    // The channels of tokio work with any executor.
    #[cfg(any(test, feature = "sim"))]
    let runtime = if simulated::is_running() { Runtime::Epoll } else { runtime };
    match runtime {
        Runtime::IoUring => {
            let (sender, receiver) = shared_channel::new_bounded(messages_max);
            (Sender(Either::Ring(sender)), Receiver(Either::Ring(receiver)))
        }
        Runtime::Epoll => {
            let (sender, receiver) = mpsc::channel(messages_max);
            (Sender(Either::Epoll(sender)), Receiver(Either::Epoll(receiver)))
        }
    }
}

impl<T: Send + 'static> Sender<T> {
    /// Connects this end to the current executor. Waits until the other end is connected too.
    pub async fn connect(self) -> ConnectedSender<T> {
        ConnectedSender(match self.0 {
            Either::Ring(sender) => Either::Ring(sender.connect().await),
            Either::Epoll(sender) => Either::Epoll(sender),
        })
    }
}

impl<T: Send + 'static> Receiver<T> {
    /// Connects this end to the current executor. Waits until the other end is connected too.
    pub async fn connect(self) -> ConnectedReceiver<T> {
        ConnectedReceiver(match self.0 {
            Either::Ring(receiver) => Either::Ring(receiver.connect().await),
            Either::Epoll(receiver) => Either::Epoll(receiver),
        })
    }
}

/// The sending end.
pub struct ConnectedSender<T: Send + 'static>(Either<shared_channel::ConnectedSender<T>, mpsc::Sender<T>>);

impl<T: Send + 'static> ConnectedSender<T> {
    /// Sends a message if there is room. Otherwise returns it, or `Err(None)` if the other end is gone.
    pub fn try_send(&self, message: T) -> Result<(), Option<T>> {
        match &self.0 {
            Either::Ring(sender) => sender.try_send(message).map_err(|error| match error {
                GlommioError::WouldBlock(ResourceType::Channel(message)) => Some(message),
                _ => None,
            }),
            Either::Epoll(sender) => sender.try_send(message).map_err(|error| match error {
                TrySendError::Full(message) => Some(message),
                TrySendError::Closed(_) => None,
            }),
        }
    }

    /// Sends a message, and waits for room if necessary. False if the other end is gone.
    pub async fn send(&self, mut message: T) -> bool {
        if let Either::Epoll(sender) = &self.0 {
            return sender.send(message).await.is_ok();
        }
        // glommio's own `send` waits until the receiver's counter shows a free slot, and panics if that slot is still
        // marked as full. The receiver writes the counter with relaxed ordering, so on arm64 it can be seen first.
        let mut pause = FULL_PAUSE_MIN;
        loop {
            match self.try_send(message) {
                Ok(()) => return true,
                Err(None) => return false,
                Err(Some(unsent)) => message = unsent,
            }
            sleep(pause).await;
            pause = FULL_PAUSE_MAX.min(2 * pause);
        }
    }
}

/// The receiving end.
pub struct ConnectedReceiver<T: Send + 'static>(Either<shared_channel::ConnectedReceiver<T>, mpsc::Receiver<T>>);

impl<T: Send + 'static> ConnectedReceiver<T> {
    /// Waits for a message. `None` if the other end is gone.
    pub async fn recv(&mut self) -> Option<T> {
        match &mut self.0 {
            Either::Ring(receiver) => receiver.recv().await,
            Either::Epoll(receiver) => receiver.recv().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_lite::future::{poll_once, zip};

    use super::*;
    use crate::runtime::{available, choose, run};

    #[test]
    fn a_sender_waits_until_there_is_room_or_the_receiver_is_gone() {
        for runtime in available() {
            choose(runtime);
            run(async {
                let (sender, receiver) = channel(1);
                let (sender, mut receiver) = zip(sender.connect(), receiver.connect()).await;
                assert!(sender.send(1).await);
                let mut second = Box::pin(sender.send(2));
                assert_eq!(poll_once(&mut second).await, None, "the channel is full");
                assert_eq!(receiver.recv().await, Some(1));
                assert!(second.await);
                assert_eq!(receiver.recv().await, Some(2));

                assert!(sender.send(3).await);
                let mut fourth = Box::pin(sender.send(4));
                assert_eq!(poll_once(&mut fourth).await, None);
                drop(receiver);
                assert!(!fourth.await);
            });
        }
    }
}
