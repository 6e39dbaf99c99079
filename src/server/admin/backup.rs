//! The commands `snapshot` and `restore` of the AdminServer: limits and responses.
//! `shard::ordering::backups` does the work.
//!
//! Source: `Commands.SnapshotCommand`, `Commands.RestoreCommand`, `RateLimiter`.

use std::fs::File;
use std::io::{self, Read};
use std::time::Duration;

use ringkeeper_core::lock::Mutex;
use ringkeeper_core::tree::DataTree;
use ringkeeper_core::types::{Instant, Zxid};
use ringkeeper_storage::snapshot::SnapshotFile;
use ringkeeper_storage::snapshot::compression::Compression;
use ringkeeper_storage::snapshot::snapshot_load::{self, LoadError};
use serde_json::{Map, json};

use super::commands::command_response;
use crate::access::{Access, TreeRight};
use crate::admin::Routes;
use crate::admin::http::{Content, HttpRequest as Request, HttpResponse};
use crate::control::backups::{BACKUP_TIMEOUT, BackupError, BackupRequest};

/// Pause between two checks whether clients are served again.
const SERVING_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// One command's limit: one at a time, and one in each interval.
#[derive(Default)]
pub(super) struct CommandLimiter {
    state: Mutex<LimiterState>,
}

#[derive(Clone, Copy, Default)]
struct LimiterState {
    is_busy: bool,
    last: Option<Instant>,
}

impl CommandLimiter {
    /// `None` if the request comes too soon.
    fn begin(&self, now: Instant, interval: Duration) -> Option<CommandPermit<'_>> {
        let mut state = self.state.lock();
        let is_soon = state.last.is_some_and(|last| u128::from(now.since_ms(last)) < interval.as_millis());
        if state.is_busy || is_soon {
            return None;
        }
        state.is_busy = true;
        Some(CommandPermit { limiter: self, began: now })
    }
}

/// Held while a command runs.
struct CommandPermit<'a> {
    limiter: &'a CommandLimiter,
    began: Instant,
}

impl CommandPermit<'_> {
    /// The command has succeeded, and the interval counts from its begin. A failed command starts no interval, so that
    /// it can be repeated at once.
    fn mark_succeeded(&self) {
        self.limiter.state.lock().last = Some(self.began);
    }
}

impl Drop for CommandPermit<'_> {
    fn drop(&mut self) {
        self.limiter.state.lock().is_busy = false;
    }
}

impl Routes {
    /// Handles `snapshot` or `restore`. Blocks until the command is done.
    pub(super) fn run_backup_command(
        &self,
        command: &'static str,
        access: &Access,
        mut request: Request,
        now: Instant,
    ) -> HttpResponse {
        let refused = |status, error: Option<&str>| {
            command_response(status, command, Map::new(), error.map_or(Ok(()), |error| Err(error.to_owned())))
        };
        let is_restore = command == "restore";
        if request.upload.is_some() != is_restore {
            return HttpResponse::text(405, "", "");
        }
        let admin = self.config.admin_server.as_ref().expect("the AdminServer has received this request");
        let (interval, limiter) =
            if is_restore { (admin.restore, &self.restores) } else { (admin.snapshot, &self.snapshots) };
        let Some(interval) = interval else { return refused(503, None) };
        let Some(permit) = limiter.begin(now, interval) else {
            let counts = &mut *self.telemetry.backups.lock();
            if is_restore {
                counts.restores_limited += 1;
            } else {
                counts.snapshots_limited += 1;
            }
            return refused(429, None);
        };
        // The permit limits these walks of the tree to one at a time. A stranger must cause no other work.
        let right = if is_restore { TreeRight::Change } else { TreeRight::Read };
        let checked = self.newest_tree().and_then(|tree| self.check_right(command, access, &request, &tree, right));
        if let Err((status, why)) = checked {
            return refused(status, Some(&why));
        }
        let response = match request.upload.take() {
            None => self.snapshot(access, &request),
            Some(upload) => self.restore(access, upload),
        };
        self.log_audit_event(command, access, &request, response.is_ok());
        match response {
            Ok(response) => {
                permit.mark_succeeded();
                response
            }
            Err(BackupError::Forbidden) => refused(403, Some(&right.refusal())),
            Err(BackupError::Failed(why)) => {
                tracing::error!("The AdminServer's command {command} failed: {why}");
                refused(500, Some(&why))
            }
        }
    }

    fn snapshot(&self, access: &Access, request: &Request) -> Result<HttpResponse, BackupError> {
        let written = self.control.run_backup(BackupRequest::Snapshot);
        let (SnapshotFile { zxid, path, .. }, tree) = written.inspect_err(|_| self.telemetry.log.snapshot_failed())?;
        let opened = File::open(&path).and_then(|file| Ok((file.metadata()?.len(), file)));
        let (bytes, file) = opened.map_err(|error| format!("{}: {error}", path.display()))?;
        // The file may be newer than the tree that was checked first.
        if !access.has_right(&tree, TreeRight::Read) {
            return Err(BackupError::Forbidden);
        }
        let is_off = |(key, value): &(String, String)| key == "streaming" && !value.eq_ignore_ascii_case("true");
        let response = if request.query.iter().any(is_off) {
            command_response(200, "snapshot", Map::new(), Ok(()))
        } else {
            let content = Content::File(file, bytes);
            HttpResponse { status: 200, content_type: "application/octet-stream", headers: Vec::new(), content }
        };
        Ok(HttpResponse {
            headers: vec![("last_zxid", zxid.to_string()), ("snapshot_size", bytes.to_string())],
            ..response
        })
    }

    fn restore(&self, access: &Access, upload: impl Read) -> Result<HttpResponse, BackupError> {
        let begin = std::time::Instant::now();
        let restored = load(upload).map_err(BackupError::Failed).and_then(|(data_tree, last)| {
            self.control.run_backup(|reply| BackupRequest::Restore(Box::new(data_tree), last, access.clone(), reply))
        });
        let zxid = restored.inspect_err(|_| self.telemetry.backups.lock().restore_errors += 1)?;
        // The next command would be refused until the shards report that they serve clients again.
        while self.telemetry.total(0).role.is_none() && begin.elapsed() < BACKUP_TIMEOUT {
            std::thread::sleep(SERVING_POLL_INTERVAL);
        }
        self.telemetry.backups.lock().restore_ms.add(begin.elapsed().as_millis() as u64);
        let data = Map::from_iter([("last_zxid".to_owned(), json!(zxid.0))]);
        Ok(command_response(200, "restore", data, Ok(())))
    }
}

/// Reads a snapshot, compressed or not. Returns the tree, and the last transaction that is visible in it.
fn load(mut from: impl Read) -> Result<(DataTree, Zxid), String> {
    let mut head = Vec::new();
    let longest = Compression::Snappy.magic().len() as u64;
    from.by_ref().take(longest).read_to_end(&mut head).map_err(read_error)?;
    let compressions = [Compression::Gzip, Compression::Snappy];
    let compression = compressions.into_iter().find(|it| head.starts_with(it.magic())).unwrap_or_default();
    let bytes = compression.reader(head.chain(from));
    let decoded = snapshot_load::load(bytes, Zxid::ZERO, |_| {}).map_err(|error| match error {
        LoadError::Io(error) => read_error(error),
        LoadError::Format(error) => format!("this is not a valid snapshot: {error}"),
    })?;
    let tree = decoded.data_tree.tree();
    if decoded.digest.is_some_and(|digest| tree.charset_of_digest(digest).is_none()) {
        tracing::warn!("The snapshot was written during transactions, and may contain parts of the last ones");
    }
    let last = tree.max_zxid().max(decoded.last_recorded.unwrap_or_default());
    Ok((decoded.data_tree, last))
}

fn read_error(error: io::Error) -> String {
    format!("the snapshot could not be read to its end: {error}")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Apache's limiter counts every request.
    #[test]
    fn a_failed_or_refused_command_starts_no_interval() {
        let limiter = CommandLimiter::default();
        let interval = Duration::from_millis(100);
        let failed = limiter.begin(Instant(1000), interval);
        assert!(failed.is_some() && limiter.begin(Instant(1000), Duration::ZERO).is_none(), "one at a time");
        drop(failed);
        limiter.begin(Instant(1001), interval).expect("it is free").mark_succeeded();
        assert!(limiter.begin(Instant(1100), interval).is_none());
        assert!(limiter.begin(Instant(1101), interval).is_some());
    }
}
