//! How client shards wake each other after a change of the [budgets](ringkeeper_core::cnxn::Budgets) that they share.
//!
//! A wake-up has no content, because the woken shard reads the budgets. So several may merge into one, and there is no
//! queue that could fill. A wake-up for a shard that is busy is kept until it looks.

use std::sync::Arc;

use tokio::sync::Notify;

/// By the number of the shard. A clone refers to the same shards. Tokio's `Notify` works with any executor.
#[derive(Clone)]
pub struct BudgetWakers(Arc<[Notify]>);

impl BudgetWakers {
    pub fn new(shards: usize) -> BudgetWakers {
        BudgetWakers((0..shards).map(|_| Notify::new()).collect())
    }

    pub(super) fn shards(&self) -> usize {
        self.0.len()
    }

    pub(super) fn wake(&self, shards: impl Iterator<Item = usize>) {
        for shard in shards {
            self.0[shard].notify_one();
        }
    }

    /// Waits until this shard is woken.
    pub(super) async fn wait(&self, shard: usize) {
        self.0[shard].notified().await;
    }
}
