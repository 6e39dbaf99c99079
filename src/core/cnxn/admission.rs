//! Admission: whether the server serves clients, and which handshakes it accepts.

use super::close_reason::CloseReason;
use crate::proto::client::ConnectRequest;
use crate::proto::keeper::PROTOCOL_VERSION_XID_64;
use crate::types::{Epoch, Instant, Zxid};

/// By default, the server does not serve.
#[derive(Default)]
pub(super) struct ClientAdmission {
    /// The role of the server while it serves: `standalone`, `leader`, `follower`, `observer` or `read-only`.
    pub(super) role: Option<&'static str>,
    /// The epoch in which it began to serve.
    pub(super) epoch: Epoch,
    /// Whether it serves only reads, because there is no leader.
    pub(super) read_only: bool,
    /// Set while clients wait for a leader: until when they can read.
    pub(super) reads_until: Option<Instant>,
}

impl ClientAdmission {
    /// Whether clients wait for a leader.
    pub(super) fn is_held(&self) -> bool {
        self.reads_until.is_some()
    }

    /// Whether the state is too old for reads.
    pub(super) fn holds_reads(&self, now: Instant) -> bool {
        self.reads_until.is_some_and(|until| now >= until)
    }

    /// Whether this server orders writes itself, instead of forwarding them.
    pub(super) fn orders_writes(&self) -> bool {
        matches!(self.role, Some("standalone" | "leader"))
    }

    /// Decodes and checks the first frame of a connection. `shown` is the last zxid of the shard's tree.
    pub(super) fn check_handshake(&self, frame: &[u8], shown: Zxid) -> Result<ConnectRequest, CloseReason> {
        if frame.starts_with(&PROTOCOL_VERSION_XID_64.to_be_bytes()) {
            return Err(CloseReason::Xid64);
        }
        let request = ConnectRequest::decode(frame).map_err(|_| CloseReason::BadHandshake)?;
        if self.read_only && request.read_only != Some(true) {
            return Err(CloseReason::ReadOnlyMode);
        }
        // Apache's leader answers with the beginning of its epoch until it has committed a transaction.
        let newest = shown.max(self.epoch.zxid());
        if request.last_zxid_seen > newest {
            return Err(CloseReason::ClientAhead { seen: request.last_zxid_seen, newest });
        }
        Ok(request)
    }
}
