//! `at`: the tree after a transaction.

use std::error::Error;
use std::fs;

use ringkeeper_core::tree::path::is_within;
use ringkeeper_core::tree::snapshot_format::SnapshotSource;
use ringkeeper_core::tree::{Tree, Znode};
use ringkeeper_storage::snapshot;
use ringkeeper_tools::offline::output::Out;
use ringkeeper_tools::offline::{Verdict, print_line};

use crate::dump::{Line, put_session};
use crate::moment::Purpose;
use crate::options::AtOptions;

pub fn run(options: &AtOptions) -> Result<Verdict, Box<dyn Error>> {
    let (data_tree, verdict) = options.at.state(&options.directory, options.log.as_deref(), Purpose::Inspect)?;
    if let Some(output) = &options.output {
        fs::create_dir_all(output).map_err(|error| format!("cannot create {}: {error}", output.display()))?;
        let written = snapshot::write(output, &SnapshotSource::of(&data_tree, true), |_| {})?;
        print_line(format_args!("{}: {} bytes", written.path.display(), written.bytes));
        return Ok(verdict);
    }
    let mut out = Out::stdout();
    for (session, timeout_ms) in data_tree.sessions() {
        put_session(&mut out, *session, *timeout_ms, options.json)?;
    }
    for (path, znode) in walk_by_name(data_tree.tree()) {
        if out.is_closed() {
            break;
        }
        let path = if path.is_empty() { "/".to_owned() } else { path };
        if options.path.as_ref().is_some_and(|top| !is_within(&path, top)) {
            continue;
        }
        let meta = znode.meta();
        let line = Line { path: &path, data: znode.data(), acl: Some(znode.acl()), meta: &meta };
        line.put(&mut out, options.data, options.json)?;
    }
    out.flush()?;
    Ok(verdict)
}

/// All znodes, each before its children, and siblings by name, so that two outputs can be compared. The path of the
/// root is empty.
pub fn walk_by_name(tree: &Tree) -> impl Iterator<Item = (String, Znode<'_>)> {
    let mut open = vec![(String::new(), tree.root())];
    std::iter::from_fn(move || {
        let (path, znode) = open.pop()?;
        let mut children: Vec<_> = znode.unsorted_children().collect();
        // The last one is visited first.
        children.sort_unstable_by(|a, b| b.name().cmp(a.name()));
        open.extend(
            children.into_iter().map(|child| (format!("{path}/{}", String::from_utf8_lossy(child.name())), child)),
        );
        Some((path, znode))
    })
}
