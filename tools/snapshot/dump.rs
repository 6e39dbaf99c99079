//! `dump`: prints all znodes, one per line.

use std::collections::BTreeMap;
use std::error::Error;
use std::io::{self, IsTerminal as _};
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ringkeeper_core::proto::client::AclList;
use ringkeeper_core::tree::Meta;
use ringkeeper_core::tree::path::is_within;
use ringkeeper_core::types::SessionId;
use ringkeeper_storage::error::StorageError;
use ringkeeper_storage::readers::{SnapshotReader, SnapshotZnode};
use ringkeeper_storage::snapshot;
use ringkeeper_tools::offline::output::{DATA_BYTES, Out, acl_entries, acl_line, printable_path, quoted, truncated};
use ringkeeper_tools::offline::progress::Progress;
use ringkeeper_tools::offline::{Verdict, times, warn_of_pattern};
use serde_json::{Value, json};

use crate::options::{DumpOptions, newest_snapshot};

pub fn run(options: &DumpOptions) -> Result<Verdict, Box<dyn Error>> {
    let file = newest_snapshot(&options.file, "at last", options.path.as_deref());
    let file = &file.map_err(|why| format!("{}: {why}", options.file.display()))?;
    let mut out = Out::stdout();
    if options.apache {
        apache(file, options, &mut out)?;
        return Ok(Verdict::Fine);
    }
    let mut reader = SnapshotReader::open(file)?;
    let mut progress = Progress::new(reader.bytes(), io::stdout().is_terminal());
    let mut next = reader.read();
    for (session, timeout_ms) in reader.sessions() {
        put_session(&mut out, *session, *timeout_ms, options.json)?;
    }
    let mut has_match = false;
    while !out.is_closed()
        && let Ok(Some(SnapshotZnode { path, data, acl, meta })) = &next
    {
        progress.at(reader.position());
        if options.path.as_ref().is_none_or(|top| is_within(path, top)) {
            has_match = true;
            Line { path, data: data.as_deref(), acl: acl.as_ref(), meta }.put(&mut out, options.data, options.json)?;
        }
        next = reader.read();
    }
    out.flush()?;
    if !has_match && let Some(path) = &options.path {
        warn_of_pattern(path);
    }
    next.map_or_else(corrupt, |_| Ok(Verdict::Fine))
}

/// Reports damage found while reading. It counts as a finding, not as a failure of the command.
pub fn corrupt(error: StorageError) -> Result<Verdict, Box<dyn Error>> {
    let StorageError::Corrupt { path, offset, what, .. } = error else { return Err(error.into()) };
    eprintln!("ringkeeper-snapshot: {} is damaged at byte {offset}: {what}. The rest was not read", path.display());
    Ok(Verdict::Found)
}

/// Prints a session.
pub fn put_session(out: &mut Out, session: SessionId, timeout_ms: i32, json: bool) -> io::Result<()> {
    match json {
        true => out.json(&json!({ "session": session.to_string(), "timeout_ms": timeout_ms })),
        false => out.line(&format!("session {session} timeout {timeout_ms} ms")),
    }
}

/// A znode to print.
pub struct Line<'a> {
    pub path: &'a str,
    pub data: Option<&'a [u8]>,
    pub acl: Option<&'a AclList>,
    pub meta: &'a Meta,
}

impl Line<'_> {
    /// Prints the znode with at most `data_bytes` of its data.
    pub fn put(&self, out: &mut Out, data_bytes: Option<usize>, json: bool) -> io::Result<()> {
        match json {
            true => out.json(&self.value(data_bytes)),
            false => out.line(&self.text(data_bytes.unwrap_or(DATA_BYTES))),
        }
    }

    fn text(&self, data_bytes: usize) -> String {
        let path = printable_path(self.path);
        let data = self.data.map_or("null".to_owned(), |data| quoted(data, data_bytes));
        let Meta { czxid, mzxid, pzxid, ctime, mtime, owner, version, cversion, aversion } = self.meta;
        let ctime = times::rfc3339(ctime.0);
        let mtime = times::rfc3339(mtime.0);
        let owner = if owner.0 == 0 { String::new() } else { format!(" owner 0x{:x}", owner.0) };
        format!(
            "{path} data {data} acl {} version {version} cversion {cversion} aversion {aversion} created {czxid} {ctime} \
             modified {mzxid} {mtime} pzxid {pzxid}{owner}",
            self.acl.map_or("missing".to_owned(), acl_line)
        )
    }

    fn value(&self, data_bytes: Option<usize>) -> Value {
        let Meta { czxid, mzxid, pzxid, ctime, mtime, owner, version, cversion, aversion } = self.meta;
        json!({
            "path": self.path,
            "data": self.data.map(|data| STANDARD.encode(truncated(data, data_bytes))),
            "data_bytes": self.data.map(<[u8]>::len),
            "acl": self.acl.map(acl_entries),
            "czxid": czxid.to_string(),
            "mzxid": mzxid.to_string(),
            "pzxid": pzxid.to_string(),
            "ctime": times::rfc3339(ctime.0),
            "mtime": times::rfc3339(mtime.0),
            "version": version,
            "cversion": cversion,
            "aversion": aversion,
            "owner": format!("0x{:x}", owner.0),
        })
    }
}

/// Prints Apache's text. It begins with the number of znodes, so the file is read twice.
fn apache(file: &Path, options: &DumpOptions, out: &mut Out) -> Result<(), Box<dyn Error>> {
    let mut znodes = 0u64;
    let mut reader = SnapshotReader::open(file)?;
    while reader.read()?.is_some() {
        znodes += 1;
    }
    // Apache counts the root twice, because it also stores it under the empty path.
    out.line(&format!("ZNode Details (count={}):", znodes + 1))?;
    let sessions: BTreeMap<_, _> = reader.sessions().iter().map(|(id, timeout_ms)| (id.0, *timeout_ms)).collect();
    let mut ephemerals: BTreeMap<i64, u64> = BTreeMap::new();
    let mut last = snapshot::of_name(file).map_or(0, |(zxid, _)| zxid.0);
    let mut reader = SnapshotReader::open(file)?;
    while !out.is_closed()
        && let Some(znode) = reader.read()?
    {
        *ephemerals.entry(znode.meta.owner.0).or_default() += 1;
        last = last.max(znode.meta.mzxid.0).max(znode.meta.pzxid.0);
        out.text(&apache_znode(&znode, options.with_data))?;
    }
    out.line("----\nSession Details (sid, timeout, ephemeralCount):")?;
    for (session, timeout_ms) in sessions {
        let count = ephemerals.get(&session).copied().unwrap_or_default();
        out.line(&format!("{session:#016x}, {timeout_ms}, {count}"))?;
    }
    out.line(&format!("----\nLast zxid: 0x{last:x}"))?;
    out.flush()?;
    Ok(())
}

fn apache_znode(znode: &SnapshotZnode, with_data: bool) -> String {
    let Meta { czxid, mzxid, pzxid, ctime, mtime, owner, version, cversion, aversion } = znode.meta;
    let date = |ms| times::local(ms, "%a %b %d %H:%M:%S %Z %Y");
    let data = znode.data.as_deref().unwrap_or_default();
    let data = match with_data {
        true => format!("data = {}", STANDARD.encode(data)),
        false => format!("dataLength = {}", data.len()),
    };
    format!(
        "----\n{}\n  cZxid = {:#016x}\n  ctime = {}\n  mZxid = {:#016x}\n  mtime = {}\n  pZxid = {:#016x}\n  \
         cversion = {cversion}\n  dataVersion = {version}\n  aclVersion = {aversion}\n  ephemeralOwner = {:#016x}\n  \
         {data}\n",
        znode.path,
        czxid.0,
        date(ctime.0),
        mzxid.0,
        date(mtime.0),
        pzxid.0,
        owner.0,
    )
}
