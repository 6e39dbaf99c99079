//! `compare`: prints added, removed and changed znodes.

use std::error::Error;
use std::hash::Hasher as _;

use ringkeeper_core::tree::path::is_within;
use ringkeeper_core::tree::{Meta, Owner};
use ringkeeper_storage::readers::{SnapshotReader, SnapshotZnode};
use ringkeeper_tools::offline::output::Out;
use ringkeeper_tools::offline::progress::Progress;
use ringkeeper_tools::offline::{Verdict, warn_of_pattern};
use serde_json::json;
use siphasher::sip128::{Hasher128 as _, SipHasher13};

use crate::options::CompareOptions;

/// The remembered part of a znode of A. The program's help gives its size.
struct ZnodeSummary {
    path: u128,
    data: u128,
    data_bytes: u64,
    acl: u128,
    meta: Meta,
    is_in_b: bool,
}

#[derive(Default)]
struct Counts {
    added: u64,
    removed: u64,
    changed: u64,
    same: u64,
}

pub fn run(options: &CompareOptions) -> Result<Verdict, Box<dyn Error>> {
    let mut out = Out::stdout();
    let mut counts = Counts::default();
    // A hash table would need up to three times the memory while it grows.
    let mut known = Vec::new();
    let size = |file| std::fs::metadata(file).map_or(0, |metadata| metadata.len());
    let mut progress = Progress::new(2 * size(&options.a) + size(&options.b), false);
    each(options, &options.a, &mut progress, |znode| {
        let data = hash(znode.data.as_deref());
        let data_bytes = len(znode);
        let acl = hash(znode.acl.as_ref());
        known.push(ZnodeSummary { path: hash(&znode.path), data, data_bytes, acl, meta: znode.meta, is_in_b: false });
        Ok(())
    })?;
    known.sort_unstable_by_key(|summary| summary.path);
    each(options, &options.b, &mut progress, |znode| {
        let Some(before) = find(&mut known, &znode.path) else {
            counts.added += 1;
            return put(&mut out, options, "added", &znode.path, None, Some(len(znode)), &[]);
        };
        before.is_in_b = true;
        let fields = differences(before, znode);
        if fields.is_empty() {
            counts.same += 1;
            return Ok(());
        }
        counts.changed += 1;
        put(&mut out, options, "changed", &znode.path, Some(before.data_bytes), Some(len(znode)), &fields)
    })?;
    each(options, &options.a, &mut progress, |znode| {
        if find(&mut known, &znode.path).is_some_and(|known| known.is_in_b) {
            return Ok(());
        }
        counts.removed += 1;
        put(&mut out, options, "removed", &znode.path, Some(len(znode)), None, &[])
    })?;
    let Counts { added, removed, changed, same } = counts;
    if let Some(path) = &options.path
        && known.is_empty()
        && added == 0
    {
        warn_of_pattern(path);
        return Err(format!("neither snapshot has a znode {path} to compare").into());
    }
    if options.json {
        out.json(&json!({ "summary": { "added": added, "removed": removed, "changed": changed, "same": same } }))?;
    } else {
        out.line(&format!("{added} added, {removed} removed, {changed} changed, {same} the same"))?;
    }
    out.flush()?;
    Ok(if added + removed + changed > 0 { Verdict::Found } else { Verdict::Fine })
}

/// Whether a znode with this owner belongs to a session, whether or not the server had extended types.
pub fn is_ephemeral(owner: Owner) -> bool {
    owner != Owner::NONE && owner != Owner::CONTAINER && !owner.looks_like_ttl()
}

/// `known` is sorted by path.
fn find<'a>(known: &'a mut [ZnodeSummary], path: &str) -> Option<&'a mut ZnodeSummary> {
    let index = known.binary_search_by_key(&hash(path), |summary| summary.path).ok()?;
    known.get_mut(index)
}

/// Visits the znodes of a snapshot that the options select.
fn each(
    options: &CompareOptions,
    file: &std::path::Path,
    progress: &mut Progress,
    mut visit: impl FnMut(&SnapshotZnode) -> Result<(), Box<dyn Error>>,
) -> Result<(), Box<dyn Error>> {
    let mut reader = SnapshotReader::open(file)?;
    while let Some(znode) = reader.read()? {
        progress.at(reader.position());
        let is_selected = options.path.as_ref().is_none_or(|top| is_within(&znode.path, top));
        if is_selected && !(options.no_ephemerals && is_ephemeral(znode.meta.owner)) {
            visit(&znode)?;
        }
    }
    progress.file_done(reader.bytes());
    Ok(())
}

/// 128 bits, so that equal hashes mean equal values.
fn hash(value: impl std::hash::Hash) -> u128 {
    let mut hasher = SipHasher13::new();
    value.hash(&mut hasher);
    hasher.write_u8(0);
    hasher.finish128().into()
}

fn len(znode: &SnapshotZnode) -> u64 {
    znode.data.as_ref().map_or(0, |data| data.len() as u64)
}

fn differences(before: &ZnodeSummary, znode: &SnapshotZnode) -> Vec<String> {
    let mut found = Vec::new();
    if before.data != hash(znode.data.as_deref()) {
        found.push("data".to_owned());
    }
    if before.acl != hash(znode.acl.as_ref()) {
        found.push("acl".to_owned());
    }
    let a = &before.meta;
    let b = &znode.meta;
    let mut field = |name: &str, a: String, b: String| {
        if a != b {
            found.push(format!("{name} {a} -> {b}"));
        }
    };
    field("czxid", a.czxid.to_string(), b.czxid.to_string());
    field("mzxid", a.mzxid.to_string(), b.mzxid.to_string());
    field("pzxid", a.pzxid.to_string(), b.pzxid.to_string());
    field("ctime", a.ctime.0.to_string(), b.ctime.0.to_string());
    field("mtime", a.mtime.0.to_string(), b.mtime.0.to_string());
    field("version", a.version.to_string(), b.version.to_string());
    field("cversion", a.cversion.to_string(), b.cversion.to_string());
    field("aversion", a.aversion.to_string(), b.aversion.to_string());
    field("owner", format!("0x{:x}", a.owner.0), format!("0x{:x}", b.owner.0));
    found
}

fn put(
    out: &mut Out,
    options: &CompareOptions,
    what: &str,
    path: &str,
    before: Option<u64>,
    after: Option<u64>,
    fields: &[String],
) -> Result<(), Box<dyn Error>> {
    if options.bytes > 0 && before.unwrap_or_default().abs_diff(after.unwrap_or_default()) < options.bytes {
        return Ok(());
    }
    if options.json {
        out.json(&json!({
            "change": what, "path": path, "bytes_before": before, "bytes_after": after, "fields": fields,
        }))?;
        return Ok(());
    }
    let bytes = match (before, after) {
        (Some(before), Some(after)) if before == after => format!("{after} bytes"),
        (Some(before), Some(after)) => format!("{before} -> {after} bytes"),
        (before, after) => format!("{} bytes", before.or(after).unwrap_or_default()),
    };
    let fields = if fields.is_empty() { String::new() } else { format!(": {}", fields.join(", ")) };
    out.line(&format!("{what} {path} ({bytes}){fields}"))?;
    Ok(())
}
