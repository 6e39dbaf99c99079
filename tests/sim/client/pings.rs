//! The property `PingOrder`: each ping has one reply, which no later request overtakes. The ping itself overtakes an
//! earlier request only if the connection has waited for about a sixth of the session timeout.

use ringkeeper::shard::client::TICK_MS;
use ringkeeper_core::proto::op::OpCode;
use ringkeeper_core::request::lease::TIMEOUT_MS_MIN;

use super::XID_PING;
use crate::world::World;

/// A server's clock counts whole ms, and may run fast.
const CLOCK_ERROR_PERCENT: u64 = 5;

/// A ping without a reply.
pub(super) struct SentPing {
    sent_us: u64,
    /// Requests with lower xids were sent before it.
    next_xid: i32,
    /// When the oldest request was sent that had no reply then.
    waits_since_us: u64,
}

impl World {
    pub(super) fn client_pings(&mut self, index: usize) {
        let client = &mut self.clients[index];
        let oldest_us = client.pending.front().map_or(self.now_us, |pending| pending.asked_us);
        // The client does not record the requests that follow its handshake.
        let is_new = client.is_rearming || client.login.is_some() || client.watcher.is_some();
        let waits_since_us = if is_new { 0 } else { oldest_us };
        client.pings.push_back(SentPing { sent_us: self.now_us, next_xid: client.next_xid, waits_since_us });
        self.client_sends(index, XID_PING, OpCode::Ping, |_| {});
    }

    /// Some clients ping at fixed times, so a ping can follow a request directly.
    pub(super) fn client_may_ping(&mut self, index: usize) {
        let percent = self.options.pings() as usize;
        if percent > 0 && self.clients[index].habits.chance(percent) {
            self.client_pings(index);
        }
    }

    pub(super) fn client_gets_ping_reply(&mut self, index: usize) -> Result<(), String> {
        let client = &mut self.clients[index];
        let ping = client.pings.pop_front().ok_or("a reply to a ping, and none was sent")?;
        let waited_ms = (self.now_us - ping.waits_since_us) / 1000;
        let wait_ms_min = TIMEOUT_MS_MIN.max(client.timeout_ms as u64) / 6 - TICK_MS;
        if let Some(overtaken) = client.pending.front().filter(|pending| pending.xid < ping.next_xid)
            && waited_ms * 100 < wait_ms_min * (100 - CLOCK_ERROR_PERCENT)
        {
            let what = format!("a ping of client {} overtakes {} after {waited_ms} ms", index + 1, overtaken.xid);
            self.checker.violated("PingOrder", what);
        }
        self.client_lives(index, ping.sent_us);
        Ok(())
    }

    /// The request `xid` has its reply.
    pub(super) fn check_pings_before(&mut self, index: usize, xid: i32) {
        if self.clients[index].pings.front().is_some_and(|ping| ping.next_xid <= xid) {
            self.checker.violated("PingOrder", format!("the request {xid} of client {} overtakes a ping", index + 1));
        }
    }
}
