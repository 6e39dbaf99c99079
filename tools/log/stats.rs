//! `stats`: counts transactions.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::error::Error;

use hdrhistogram::Histogram;
use ringkeeper_core::proto::txn::{LoggedTxn, Txn};
use ringkeeper_core::types::Zxid;
use ringkeeper_storage::readers::Entry;
use ringkeeper_tools::counted::counted;
use ringkeeper_tools::offline::output::Out;
use ringkeeper_tools::offline::{Verdict, human_bytes, times};
use serde_json::{Value, json};

use crate::logged::type_name;
use crate::options::{Sort, StatsOptions};
use crate::reading::{Reading, Step};

/// Most prefixes and sessions that are counted separately. Others are counted together.
const KEYS_MAX: usize = 100_000;
/// Most spans of time in the table of rates. With more, two become one.
const SPANS_MAX: usize = 60;
/// Lines of a table without `--top`.
const ROWS_DEFAULT: usize = 20;
/// Without `--top`, a table also has each further row with this percentage of its bytes.
const LARGE_SHARE_PERCENT: u64 = 2;

pub fn run(options: &StatsOptions) -> Result<Verdict, Box<dyn Error>> {
    let mut stats = Stats::new();
    let mut visit = |step: Step<'_>, _: &mut Out| {
        match step {
            Step::Txn { entry, logged, .. } => stats.entry(entry, logged, options),
            Step::FileBegins(_) | Step::FileEnds(_) => stats.batch_ends(),
        }
        Ok(())
    };
    let mut reading = Reading::new(&options.filter, &mut visit);
    reading.read(&options.paths, false)?;
    let Reading { mut out, verdict, .. } = reading;
    if options.json {
        out.json(&stats.value(options))?;
    } else {
        out.text(&stats.text(options))?;
    }
    out.flush()?;
    Ok(verdict)
}

#[derive(Clone, Copy, Default)]
struct Count {
    transactions: u64,
    bytes: u64,
}

impl Count {
    fn add(&mut self, bytes: u64) {
        self.transactions += 1;
        self.bytes += bytes;
    }
}

struct Stats {
    all: Count,
    first: Option<(Zxid, i64)>,
    last: Option<(Zxid, i64)>,
    types: BTreeMap<String, Count>,
    paths: BTreeMap<String, Count>,
    sessions: BTreeMap<String, Count>,
    sizes: Histogram<u64>,
    batches: Histogram<u64>,
    /// For the current batch: the durable position in its records, and the number of the selected ones.
    batch: Option<(u64, u64)>,
    rate: Rate,
}

/// Records a value in a histogram that grows as needed.
fn record(histogram: &mut Histogram<u64>, value: u64) {
    histogram.record(value).expect("it grows");
}

impl Stats {
    fn new() -> Stats {
        // Three significant digits.
        let histogram = || Histogram::new(3).expect("3 is a number of digits");
        Stats {
            all: Count::default(),
            first: None,
            last: None,
            types: BTreeMap::new(),
            paths: BTreeMap::new(),
            sessions: BTreeMap::new(),
            sizes: histogram(),
            batches: histogram(),
            batch: None,
            rate: Rate::default(),
        }
    }

    fn entry(&mut self, entry: &Entry, logged: &LoggedTxn<'_>, options: &StatsOptions) {
        if !options.filter.wants(logged) {
            return;
        }
        // Records between two ends of flushes wait for the same flush.
        match (&mut self.batch, entry.durable) {
            (Some((durable, records)), Some(now)) if *durable == now => *records += 1,
            (_, Some(now)) => {
                self.batch_ends();
                self.batch = Some((now, 1));
            }
            (_, None) => {}
        }
        let header = logged.header;
        let bytes = entry.payload.len() as u64;
        self.all.add(bytes);
        self.first.get_or_insert((entry.zxid, header.time.0));
        self.last = Some((entry.zxid, header.time.0));
        record(&mut self.sizes, bytes);
        self.rate.add(header.time.0);
        add(&mut self.types, type_name(logged.txn.type_code()), bytes);
        add(&mut self.sessions, header.session.to_string(), bytes);
        self.add_paths(&logged.txn, bytes, options);
    }

    /// Counts each selected part of a multi at its own path, with its share of the bytes.
    fn add_paths(&mut self, txn: &Txn, bytes: u64, options: &StatsOptions) {
        match txn {
            Txn::Multi(parts) => {
                let all: u64 = parts.iter().map(|part| part.record_bytes() as u64).sum();
                for part in parts.iter().filter(|part| options.filter.wants_part(part)) {
                    self.add_paths(part, bytes * part.record_bytes() as u64 / all.max(1), options);
                }
            }
            Txn::CloseSession { paths } => {
                let paths = paths.as_deref().unwrap_or_default();
                let share = bytes / paths.len().max(1) as u64;
                for path in paths {
                    self.add_path(path, share, options);
                }
            }
            txn => {
                if let Some(path) = txn.path() {
                    self.add_path(path, bytes, options);
                }
            }
        }
    }

    fn add_path(&mut self, path: &str, bytes: u64, options: &StatsOptions) {
        if options.filter.wants_path(path) {
            add(&mut self.paths, prefix(path, options.depth), bytes);
        }
    }

    fn batch_ends(&mut self) {
        if let Some((_, records)) = self.batch.take() {
            record(&mut self.batches, records);
        }
    }

    fn text(&self, options: &StatsOptions) -> String {
        let mut text = String::new();
        let Count { transactions, bytes } = self.all;
        text += &format!("{}, {}\n", counted(transactions, "transaction"), human_bytes(bytes));
        if let Some((first, from)) = self.first
            && let Some((last, until)) = self.last
        {
            let seconds = (until - from).max(0) as f64 / 1000.0;
            text += &format!("{first} to {last}, {} to {}", times::rfc3339(from), times::rfc3339(until));
            if seconds > 0.0 {
                text += &format!(", {:.1} a second", transactions as f64 / seconds);
            }
            text.push('\n');
        }
        for (title, counts) in [("type", &self.types), ("path", &self.paths), ("session", &self.sessions)] {
            text += &table(title, counts, options);
        }
        text += "\nsize of a transaction in bytes\n";
        text += &quantiles(&self.sizes);
        if !self.batches.is_empty() {
            text += &format!("\ntransactions in a flush, over {} flushes\n", self.batches.len());
            text += &quantiles(&self.batches);
        }
        text + &self.rate.text()
    }

    fn value(&self, options: &StatsOptions) -> Value {
        let point = |point: Option<(Zxid, i64)>| {
            point.map(|(zxid, ms)| json!({ "zxid": zxid.to_string(), "time": times::rfc3339(ms) }))
        };
        let counts = |counts: &BTreeMap<String, Count>| -> Value {
            let row = |(name, count): &(&String, &Count)| json!({ "name": name, "transactions": count.transactions, "bytes": count.bytes });
            shown_rows(counts, options).iter().map(row).collect()
        };
        let quantiles = |histogram: &Histogram<u64>| {
            let at = |quantile| histogram.value_at_quantile(quantile);
            json!({
                "count": histogram.len(), "min": histogram.min(), "mean": histogram.mean(), "p50": at(0.5),
                "p90": at(0.9), "p99": at(0.99), "max": histogram.max(),
            })
        };
        json!({
            "transactions": self.all.transactions,
            "bytes": self.all.bytes,
            "first": point(self.first),
            "last": point(self.last),
            "types": counts(&self.types),
            "paths": counts(&self.paths),
            "sessions": counts(&self.sessions),
            "size": quantiles(&self.sizes),
            "flush": (!self.batches.is_empty()).then(|| quantiles(&self.batches)),
            "rate": self.rate.value(),
        })
    }
}

fn add(counts: &mut BTreeMap<String, Count>, key: String, bytes: u64) {
    let is_full = counts.len() >= KEYS_MAX && !counts.contains_key(&key);
    counts.entry(if is_full { "(others)".to_owned() } else { key }).or_default().add(bytes);
}

/// The first `depth` names of a path.
fn prefix(path: &str, depth: usize) -> String {
    let end = path.match_indices('/').nth(depth).map_or(path.len(), |(at, _)| at);
    match &path[..end] {
        "" => "/".to_owned(),
        prefix => prefix.to_owned(),
    }
}

/// The rows of a table, in their order.
fn shown_rows<'a>(counts: &'a BTreeMap<String, Count>, options: &StatsOptions) -> Vec<(&'a String, &'a Count)> {
    let mut rows: Vec<_> = counts.iter().collect();
    rows.sort_by_key(|(_, count)| match options.sort {
        Sort::Transactions => Reverse(count.transactions),
        Sort::Bytes => Reverse(count.bytes),
    });
    let rest = rows.split_off(rows.len().min(options.top.unwrap_or(ROWS_DEFAULT)));
    if options.top.is_none() {
        let all: u64 = counts.values().map(|count| count.bytes).sum();
        rows.extend(rest.into_iter().filter(|(_, count)| 100 * count.bytes >= LARGE_SHARE_PERCENT * all.max(1)));
    }
    rows
}

fn table(title: &str, counts: &BTreeMap<String, Count>, options: &StatsOptions) -> String {
    let rows = shown_rows(counts, options);
    let mut text = format!("\n{:>12} {:>12}  {title}\n", "transactions", "bytes");
    for (name, count) in &rows {
        text += &format!("{:>12} {:>12}  {name}\n", count.transactions, count.bytes);
    }
    if counts.len() > rows.len() {
        text += &format!("{:>12} {:>12}  … and {} more\n", "", "", counts.len() - rows.len());
    }
    text
}

fn quantiles(histogram: &Histogram<u64>) -> String {
    let at = |quantile| histogram.value_at_quantile(quantile);
    format!(
        "  min {}  mean {:.1}  p50 {}  p90 {}  p99 {}  max {}\n",
        histogram.min(),
        histogram.mean(),
        at(0.5),
        at(0.9),
        at(0.99),
        histogram.max()
    )
}

/// Transactions over time, in spans of equal length, which grow with the log.
#[derive(Default)]
struct Rate {
    start: i64,
    span_ms: i64,
    counts: Vec<u64>,
}

impl Rate {
    fn add(&mut self, time: i64) {
        if self.counts.is_empty() {
            self.start = time;
            self.span_ms = 1000;
        }
        // The clock may have gone back. Such a transaction counts in the current span.
        let at = |rate: &Rate| time.saturating_sub(rate.start).max(0) / rate.span_ms;
        while at(self) >= SPANS_MAX as i64 {
            self.counts = self.counts.chunks(2).map(|pair| pair.iter().sum()).collect();
            self.span_ms = self.span_ms.saturating_mul(2);
        }
        let at = at(self) as usize;
        self.counts.resize(self.counts.len().max(at + 1), 0);
        self.counts[at] += 1;
    }

    fn text(&self) -> String {
        if self.counts.is_empty() {
            return String::new();
        }
        let most = *self.counts.iter().max().expect("there are some");
        let mut text = format!("\ntransactions in each {} s\n", self.span_ms / 1000);
        for (i, count) in self.counts.iter().enumerate() {
            let bar = "#".repeat((40 * count).div_ceil(most.max(1)) as usize);
            text += &format!("  {} {count:>10} {bar}\n", times::rfc3339(self.start + i as i64 * self.span_ms));
        }
        text
    }

    fn value(&self) -> Value {
        json!({ "start": times::rfc3339(self.start), "span_ms": self.span_ms, "transactions": self.counts })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefixes_have_a_limited_number_of_names() {
        for (path, depth, expected) in
            [("/a/b/c", 1, "/a"), ("/a/b/c", 2, "/a/b"), ("/a", 2, "/a"), ("/", 1, "/"), ("/a/b", 0, "/")]
        {
            assert_eq!(prefix(path, depth), expected, "{path} {depth}");
        }
    }

    #[test]
    fn spans_grow_with_the_log() {
        let mut rate = Rate::default();
        for i in 0..1000 {
            rate.add(i * 500);
        }
        rate.add(-5);
        assert_eq!((rate.counts.iter().sum::<u64>(), rate.span_ms), (1001, 16_000));
        assert!(rate.counts.len() <= SPANS_MAX);
        rate.add(i64::MAX);
        assert_eq!(rate.counts.iter().sum::<u64>(), 1002);
    }
}
