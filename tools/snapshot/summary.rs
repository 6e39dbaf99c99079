//! `summary`: counts the znodes and bytes in each subtree, and finds the largest znodes.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::error::Error;

use ringkeeper_core::tree::path::is_within;
use ringkeeper_storage::readers::SnapshotReader;
use ringkeeper_tools::offline::output::Out;
use ringkeeper_tools::offline::progress::Progress;
use ringkeeper_tools::offline::{Verdict, warn_of_pattern};
use serde_json::json;

use crate::at::walk_by_name;
use crate::dump::corrupt;
use crate::moment::Purpose;
use crate::options::{SummaryOptions, newest_snapshot};

/// The counts of a subtree.
struct Row {
    path: String,
    level: usize,
    znodes: u64,
    bytes: u64,
}

pub fn run(options: &SummaryOptions) -> Result<Verdict, Box<dyn Error>> {
    let top = if options.path.is_empty() { "/" } else { &*options.path };
    let largest_max = if options.apache { 0 } else { options.largest };
    let mut sums = Sums { top, depth: options.depth, largest_max, ..Sums::default() };
    let mut verdict = Verdict::Fine;
    if let Some(at) = &options.at {
        let (data_tree, found) = at.state(&options.file, options.log.as_deref(), Purpose::Inspect)?;
        verdict = found;
        for (path, znode) in walk_by_name(data_tree.tree()) {
            sums.add(if path.is_empty() { "/".to_owned() } else { path }, znode.data_len() as u64);
        }
    } else {
        let file = newest_snapshot(&options.file, "summary --at last", Some(&options.path));
        let mut reader = SnapshotReader::open(&file.map_err(|why| format!("{}: {why}", options.file.display()))?)?;
        let mut progress = Progress::new(reader.bytes(), false);
        loop {
            match reader.read() {
                Ok(Some(znode)) => sums.add(znode.path, znode.data.map_or(0, |data| data.len() as u64)),
                Ok(None) => break,
                // Incomplete sums would look like complete ones.
                Err(error) => return corrupt(error),
            }
            progress.at(reader.position());
        }
    }
    let largest = std::mem::take(&mut sums.largest);
    let rows = sums.finish();
    let mut out = Out::stdout();
    if !options.apache && !options.json {
        out.line(&format!("{:>12} {:>14}  subtree", "znodes", "data bytes"))?;
    }
    for Row { path, level, znodes, bytes } in &rows {
        let children = znodes - 1;
        if options.apache {
            let tab = "--".repeat(*level);
            out.line(&format!("{tab} {path}\n{tab}   children: {children}\n{tab}   data: {bytes}"))?;
        } else if options.json {
            let mut row = json!({ "path": path, "level": level, "descendants": children, "data_bytes": bytes });
            // Programs expect a subtree on each line.
            if *level == 0 {
                let znode =
                    |(Reverse(bytes), path): &(Reverse<u64>, String)| json!({ "path": path, "data_bytes": bytes });
                row["largest"] = largest.iter().map(znode).collect();
            }
            out.json(&row)?;
        } else {
            out.line(&format!("{znodes:>12} {bytes:>14}  {path}"))?;
        }
    }
    if options.apache {
        out.line("")?;
    } else if !options.json && !rows.is_empty() && !largest.is_empty() {
        out.line("")?;
        out.line(&format!("{:>27}  largest znodes", "data bytes"))?;
        for (Reverse(bytes), path) in &largest {
            out.line(&format!("{bytes:>27}  {path}"))?;
        }
    }
    out.flush()?;
    if rows.is_empty() {
        warn_of_pattern(top);
        return Err(format!("{}: there is no znode {top} with children", options.file.display()).into());
    }
    Ok(verdict)
}

/// Adds up znodes, of which each comes before its children.
#[derive(Default)]
struct Sums<'a> {
    top: &'a str,
    /// Levels that get rows; 0 for all.
    depth: usize,
    rows: Vec<Row>,
    /// The rows that contain the current znode, outermost first.
    open: Vec<usize>,
    /// The znodes with the most data, the largest first.
    largest: BTreeSet<(Reverse<u64>, String)>,
    largest_max: usize,
}

impl Sums<'_> {
    fn add(&mut self, path: String, bytes: u64) {
        if !is_within(&path, self.top) {
            return;
        }
        self.rank(&path, bytes);
        while self.open.last().is_some_and(|row| !is_within(&path, &self.rows[*row].path)) {
            self.close();
        }
        let names = |path: &str| path.matches('/').count() - usize::from(path == "/");
        let level = names(&path) - names(self.top);
        for row in &self.open {
            self.rows[*row].znodes += 1;
            self.rows[*row].bytes += bytes;
        }
        if self.depth == 0 || level <= self.depth {
            self.open.push(self.rows.len());
            self.rows.push(Row { path, level, znodes: 1, bytes });
        }
    }

    fn rank(&mut self, path: &str, bytes: u64) {
        let has_room = self.largest.len() < self.largest_max;
        if bytes > 0 && (has_room || self.largest.last().is_some_and(|(Reverse(least), _)| bytes > *least)) {
            self.largest.insert((Reverse(bytes), path.to_owned()));
            if !has_room {
                self.largest.pop_last();
            }
        }
    }

    /// Ends the innermost row. A row without children is always the last, and is not printed.
    fn close(&mut self) {
        if let Some(row) = self.open.pop()
            && self.rows[row].znodes == 1
        {
            self.rows.truncate(row);
        }
    }

    fn finish(mut self) -> Vec<Row> {
        while !self.open.is_empty() {
            self.close();
        }
        self.rows
    }
}
