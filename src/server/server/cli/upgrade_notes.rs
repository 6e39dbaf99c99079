//! The changed defaults that concern a server whose last run was with an earlier release. `CHANGELOG.md` has all.

use std::path::Path;

use ringkeeper_common::{private_files, release};
use ringkeeper_storage::journal::{self, Filter, Kind};
use ringkeeper_storage::snapshot;

use crate::config::{ClientAddr, Config};

/// The release that has changed these defaults.
const CHANGED_IN: (u32, u32) = (0, 8);
/// The number of the journal's newest events in which the last start is looked for.
const EVENTS_MAX: usize = 100_000;

/// One text for each change, with the step to take. It only reads small files, so the server may run.
pub(super) fn find(config: &Config) -> Vec<String> {
    let Some(last) = last_release(config) else { return Vec::new() };
    if !release::is_before(&last, CHANGED_IN) {
        return Vec::new();
    }
    let notes = of_access(config).into_iter().chain(of_quotas(config)).chain(of_files(config));
    notes.map(|note| format!("Changed since {last}: {note}")).collect()
}

/// The release of this server's last start. Its journal also has the starts of the other members.
fn last_release(config: &Config) -> Option<String> {
    let filter = Filter { incidents: true, limit: EVENTS_MAX, ..Filter::default() };
    let events = journal::read(&config.snapshot_dir(), &filter, |_| {}).events;
    let me = config.ensemble.as_ref().map(|ensemble| ensemble.my_id.0);
    let own = events.iter().filter(|event| event.server.is_none() || event.server == me);
    let start = own.filter(|event| event.kind == Kind::Start).max_by_key(|event| event.time)?;
    let version = start.text.split(". ").next()?.trim_end_matches('.');
    release::number(version).map(str::to_owned)
}

fn of_access(config: &Config) -> Vec<String> {
    let mut notes = Vec::new();
    let Some(admin) = &config.admin_server else { return notes };
    if config.client_auth.super_digest.is_some() {
        return notes;
    }
    if admin.snapshot.is_some() || admin.restore.is_some() {
        notes.push(
            "if any znode has an ACL, the AdminServer's snapshot and restore need the super user. If you use them, set \
             DigestAuthenticationProvider.superDigest"
                .to_owned(),
        );
    }
    let is_local = |addr: ClientAddr| addr.ip.is_some_and(|ip| ip.is_loopback());
    let has_local_clients = config.client_addr.is_some_and(is_local);
    let reaches_further = config.client_addr.is_none() || has_local_clients && !is_local(admin.addr);
    if reaches_further || !config.client_auth.enforced_schemes.is_empty() {
        notes.push(
            "the AdminServer shows znodes only to callers that could connect as clients. For others, set \
             DigestAuthenticationProvider.superDigest"
                .to_owned(),
        );
    }
    notes
}

/// Without `enforceQuota`, the configuration does not show whether anybody uses quotas.
fn of_quotas(config: &Config) -> Option<String> {
    let note = "a change of a quota needs WRITE or ADMIN on its subtree. Let scripts that set quotas log in as \
                its owner, or as the super user";
    config.enforce_quota.then(|| note.to_owned())
}

fn of_files(config: &Config) -> Vec<String> {
    let mut notes = Vec::new();
    let dirs = config.data_dirs();
    let is_open = |dir: &&Path| dir.metadata().is_ok_and(|metadata| private_files::is_open(&metadata));
    if let Some(dir) = [dirs.snapshots.as_path(), dirs.log.as_path()].into_iter().find(is_open) {
        notes.push(format!(
            "the next start closes {} to other users. Add the user of a job that reads it to the files' group",
            dir.display()
        ));
    }
    let snapshots = snapshot::list_by_name(&dirs.snapshots).map_or(0, |files| files.len());
    if config.snapshot.purge_interval.is_some() {
        if config.log.retention_bytes.is_none() {
            notes.push(
                "purges keep the restore window, so the transaction log takes more space. For the former disk use, set \
                 ringkeeper.logRetentionBytes=0"
                    .to_owned(),
            );
        }
    } else if snapshots > config.snapshot.retain as usize {
        notes.push(format!(
            "if space is low, the server keeps only {} of its {snapshots} snapshots. Move those that you need elsewhere",
            config.snapshot.retain
        ));
    }
    notes
}
