//! A znode's change history, read from the transaction log. It works for deleted znodes too.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant as Timer};

use ringkeeper_storage::error::StorageError;
use ringkeeper_storage::log::segments;
use ringkeeper_storage::readers::NativeReader;
use serde_json::{Value, json};

use super::guard::Viewer;
use super::{ApiResult, Console, Refusal, path_of};
use crate::access::{PastAcls, PastUse};
use crate::admin::commands::object;
use crate::admin::http::HttpRequest as Request;
use crate::telemetry::activity::{CHECK, SET_ACL, Write, is_below, read_transaction};

/// After this time, the search opens no further file.
const SEARCH_TIME: Duration = Duration::from_millis(1500);
/// Changes in a response.
const FOUND_MAX: usize = 50;

impl Console {
    /// The last changes of a znode and of all below it, the newest first.
    pub(super) fn api_past(&self, viewer: &Viewer, request: &Request) -> ApiResult {
        let path = path_of(request)?;
        let tree = self.tree()?;
        viewer.check_known(&tree, path)?;
        let mut found = Vec::new();
        let mut acl_changes = BTreeMap::new();
        let mut oldest = None;
        let mut ended_by = Value::Null;
        let began = Timer::now();
        let failed = |error: StorageError| Refusal(500, format!("The log cannot be read: {error}"));
        for (sequence, file) in segments::list(&self.config.log_dir()).map_err(failed)?.into_iter().rev() {
            // A segment that was prepared for later has no link yet.
            if segments::link_of(sequence, &file).ok().flatten().is_none() {
                continue;
            }
            if found.len() >= FOUND_MAX {
                break;
            }
            if began.elapsed() > SEARCH_TIME {
                ended_by = json!("time");
                break;
            }
            let mut reader = match NativeReader::open(&file) {
                // The segment was used again after it was listed.
                Err(error) if error.is_not_found() => continue,
                reader => reader.map_err(failed)?,
            };
            let mut of_file = VecDeque::new();
            let mut first = None;
            while let Some(entry) = reader.next_written().map_err(failed)? {
                // Later transactions are not committed yet, and may never be.
                if entry.zxid > tree.zxid() {
                    break;
                }
                let mut writes = Vec::new();
                let is_read = read_transaction(&entry.payload, entry.payload.len() as u32, &mut writes).is_ok();
                if first.is_none() && is_read {
                    first = writes.first().map(|write| write.time);
                }
                for write in writes.iter().filter(|write| write.kind == SET_ACL) {
                    if is_below(&write.path, path) || is_below(path, &write.path) {
                        let last = acl_changes.entry(write.path.to_string()).or_insert(write.zxid);
                        *last = write.zxid.max(*last);
                    }
                }
                writes.retain(|write| write.kind != CHECK && !write.path.is_empty() && is_below(&write.path, path));
                of_file.extend(writes);
                of_file.drain(..of_file.len().saturating_sub(FOUND_MAX));
            }
            // The server writes the log without the page cache, so it does not need the pages that this search has
            // read.
            reader.evict_from_page_cache();
            oldest = first.or(oldest);
            found.extend(of_file.into_iter().rev());
        }
        found.truncate(FOUND_MAX);
        let acls = PastAcls::Changes(&acl_changes);
        let visible = |path: &str, since| viewer.visible_in_past(&tree, path, PastUse { since, public_bytes: 0, acls });
        // Otherwise the response would confirm a name that an ACL has hidden.
        found.retain(|write: &Write| visible(path, write.zxid) == path);
        let shown = |write: &Write| {
            let mut value = write.json(&visible);
            // The size of a write gives the length of its data.
            if tree.get(&write.path).is_some_and(|znode| !viewer.may_read(znode)) {
                value["bytes"] = Value::Null;
            }
            value
        };
        let found: Vec<Value> = found.iter().map(shown).collect();
        if found.len() == FOUND_MAX {
            ended_by = json!("finds");
        }
        Ok(object(json!({
            "path": path,
            "since": oldest.map(|oldest| oldest.0),
            "took_ms": began.elapsed().as_millis() as u64,
            "ended_by": ended_by,
            "found": found,
        })))
    }
}
