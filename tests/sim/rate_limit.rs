//! The property `RateLimit`: with the option `rate`, no server applies more of its clients' writes than that allows.

use std::sync::Arc;

use ringkeeper_core::cnxn::ClientRateLimit;
use ringkeeper_core::proto::client::Id;
use ringkeeper_core::tree::rate_limit::{BURST_MS, RateLimit};

use crate::options::Options;
use crate::world::World;

/// The limits of one process, which its shards share.
pub fn limits(options: &Options) -> Vec<ClientRateLimit> {
    let limit = |rate| ClientRateLimit { identity: Id::new("world", "anyone"), rate: Arc::new(RateLimit::new(rate)) };
    Vec::from_iter((options.rate() > 0).then(|| limit(options.rate() as u32)))
}

impl World {
    /// A client of this server is told that its write was applied.
    pub fn check_rate(&mut self, server: usize) {
        let (rate, host) = (self.options.rate(), &mut self.servers[server]);
        host.applied_writes += 1;
        let shards = host.process.iter().flat_map(|process| &process.drivers.client_shards);
        self.counts.rate_limited += shards.filter(|shard| shard.cnxns().borrow().slowed() > 0).count() as u64;
        // Each process begins with a full burst, and clocks may be 1% fast.
        let starts = u64::from(host.incarnation) + 1;
        let allowed = rate * (self.now_us / 990 + starts * BURST_MS) / 1000 + starts;
        if rate > 0 && host.applied_writes > allowed {
            let what = format!("server {} has applied {} writes, not {allowed}", server + 1, host.applied_writes);
            self.checker.violated("RateLimit", what);
        }
    }
}
