//! Lets a test see what the drivers of a server do. Without the feature `sim`, it does nothing.

#[cfg(any(test, feature = "sim"))]
use std::cell::OnceCell;
use std::cell::RefCell;

use ringkeeper_core::log::group_commit::Batch;
use ringkeeper_core::node::actions::{Action, Serving};
use ringkeeper_core::node::disk_work::Step;
use ringkeeper_core::node::ordering::OrderingState;
use ringkeeper_core::request::results::CommitBatch;
use ringkeeper_core::types::Zxid;
use ringkeeper_core::zab::election::Elected;

/// Something that a driver does.
pub enum DriverEvent<'a> {
    /// The new output will be passed on. The log does not have its transactions yet.
    Output(&'a RefCell<OrderingState>),
    /// An action of this output.
    Action(&'a Action),
    /// An election has ended.
    Elected(&'a Elected),
    /// Clients are served with this state, or not at all.
    Serve(Option<&'a Serving>),
    /// Clients wait for a leader.
    Hold,
    /// Clients see these writes.
    Publish(&'a CommitBatch),
    /// The flush of this batch has ended.
    Flushed(&'a Batch),
    /// The log is durable up to this transaction.
    Durable(Zxid),
    /// The log has another segment.
    Spare,
    /// A snapshot of this state will be written.
    Snapshot(Zxid),
    /// Space is low, so snapshots before this one lose their log.
    OlderLogReleased(Zxid),
    /// A step of the disk work begins.
    DiskStep(&'a RefCell<OrderingState>, &'a Step),
}

#[cfg(any(test, feature = "sim"))]
type Callback = dyn Fn(DriverEvent<'_>);

/// The function that sees everything as it happens.
#[derive(Default)]
pub struct TestHook {
    #[cfg(any(test, feature = "sim"))]
    callback: OnceCell<Box<Callback>>,
}

impl TestHook {
    #[cfg(any(test, feature = "sim"))]
    pub fn install(&self, callback: impl Fn(DriverEvent<'_>) + 'static) {
        assert!(self.callback.set(Box::new(callback)).is_ok(), "there is one test hook");
    }

    #[inline(always)]
    pub fn emit(&self, event: DriverEvent<'_>) {
        #[cfg(any(test, feature = "sim"))]
        if let Some(callback) = self.callback.get() {
            callback(event);
        }
        #[cfg(not(any(test, feature = "sim")))]
        let _ = event;
    }
}
