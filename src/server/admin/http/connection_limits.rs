//! The connections of a port, and the limits that they share.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Weak};

use ringkeeper_core::lock::Mutex;
use tokio::sync::{Notify, Semaphore};

pub(super) struct ConnectionLimits {
    /// A permit for each further connection.
    pub connection_permits: Arc<Semaphore>,
    /// A permit for each further response of the console.
    pub console_permits: Arc<Semaphore>,
    /// Connections without a request, oldest first. Those that have sent one since are removed later.
    silent: Mutex<VecDeque<Weak<AwaitingRequest>>>,
}

/// The time of a connection before its first request.
#[derive(Default)]
pub(super) struct AwaitingRequest {
    pub is_over: AtomicBool,
    /// Notified when the connection must give its place to another one.
    pub end: Notify,
}

impl ConnectionLimits {
    pub fn new(connections_max: usize, console_requests_max: usize) -> ConnectionLimits {
        ConnectionLimits {
            connection_permits: Arc::new(Semaphore::new(connections_max)),
            console_permits: Arc::new(Semaphore::new(console_requests_max)),
            silent: Mutex::default(),
        }
    }

    /// Adds a connection. The list has no more entries than there are connections.
    pub fn add(&self) -> Arc<AwaitingRequest> {
        let awaiting = Arc::new(AwaitingRequest::default());
        let mut silent = self.silent.lock();
        silent.retain(|other| other.upgrade().is_some_and(|other| !other.is_over.load(Relaxed)));
        silent.push_back(Arc::downgrade(&awaiting));
        awaiting
    }

    /// If there is no place for another connection, closes the oldest one that has not sent a request. Health checks
    /// and scrapers then do not wait behind forgotten connections.
    pub fn make_room(&self) {
        if self.connection_permits.available_permits() > 0 {
            return;
        }
        let mut silent = self.silent.lock();
        while let Some(oldest) = silent.pop_front() {
            if let Some(oldest) = oldest.upgrade().filter(|oldest| !oldest.is_over.load(Relaxed)) {
                return oldest.end.notify_one();
            }
        }
    }
}
