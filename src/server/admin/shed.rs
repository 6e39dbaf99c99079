//! The command `shed_connections` of the AdminServer: closes a share of the connections, so that their clients move to
//! other servers.
//!
//! Source: `Commands.ShedConnectionsCommand` of Apache 3.10.

use std::io::Read;

use serde_json::{Map, Value, json};

use super::authorization::Denial;
use super::http::HttpRequest as Request;
use crate::access::{Access, TreeRight};
use crate::admin::Routes;

pub(super) const NAME: &str = "shed_connections";
/// A longer body is invalid.
const BODY_BYTES_MAX: u64 = 4096;

impl Routes {
    /// Blocks until all client shards have closed their share.
    pub(super) fn shed_connections(&self, access: &Access, mut request: Request) -> Result<Map<String, Value>, Denial> {
        self.check_right(NAME, access, &request, &self.newest_tree()?, TreeRight::Change)?;
        let body = request.upload.take().ok_or((405, "This command needs POST".to_owned()))?;
        let percent = percentage(body).map_err(|why| (400, why))?;
        let shed = self.control.shed_connections(percent);
        self.log_audit_event(NAME, access, &request, shed.is_ok());
        let count = shed.map_err(|error| (503, error.to_string()))?;
        tracing::info!("Shed {count} connections ({percent}%)");
        Ok(Map::from_iter([("connections_shed".into(), json!(count)), ("percentage_requested".into(), json!(percent))]))
    }
}

/// Reads `{"percentage": 25}`. Like Apache, it drops a fraction, and accepts a number in quotes.
fn percentage(body: impl Read) -> Result<u64, String> {
    let body: Value = serde_json::from_reader(body.take(BODY_BYTES_MAX))
        .map_err(|error| format!("Invalid JSON or failed to read request body: {error}"))?;
    let value = body.get("percentage").ok_or("Missing required field: percentage")?;
    let number = value.as_f64().or_else(|| value.as_str()?.trim().parse().ok());
    let percent = number.filter(|number| (0.0..101.0).contains(number));
    Ok(percent.ok_or("Percentage must be between 0 and 100")? as u64)
}
