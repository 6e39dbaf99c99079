//! Limits for the results of a run, which set the exit code.

use clap::Args;

use crate::numbers::{STATISTICS, readable, thousands};

/// Options of a load and of `compare`.
#[derive(Args, Clone, Debug, Default)]
pub struct Thresholds {
    /// Exit with 3 if an operation has a higher latency, such as p99=10ms,max=1s. STAT is a column of the table, and
    /// the unit is us, ms or s. With --sweep rate, find the highest rate that keeps these limits.
    #[arg(long, value_name = "STAT=TIME,..", value_delimiter = ',', value_parser = latency_limit)]
    pub max_latency: Vec<LatencyLimit>,
    /// Exit with 3 if the throughput is lower.
    #[arg(long, value_name = "OPS_PER_SECOND")]
    pub min_throughput: Option<u64>,
}

/// A limit for one statistic.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct LatencyLimit {
    /// Its index in [`STATISTICS`].
    statistic: usize,
    us: f64,
}

pub fn latency_limit(text: &str) -> Result<LatencyLimit, String> {
    let parse = || {
        let (name, time) = text.split_once('=')?;
        let statistic = STATISTICS.iter().position(|known| *known == name)?;
        let units = [("us", 1.0), ("µs", 1.0), ("ms", 1e3), ("s", 1e6)];
        let (number, factor) = units.iter().find_map(|(unit, factor)| Some((time.strip_suffix(unit)?, factor)))?;
        let number = number.trim().parse::<f64>().ok().filter(|number| number.is_finite() && *number > 0.0)?;
        Some(LatencyLimit { statistic, us: number * factor })
    };
    parse().ok_or_else(|| format!("expected one of {} and a time, such as p99=10ms", STATISTICS.join(", ")))
}

impl Thresholds {
    pub fn is_empty(&self) -> bool {
        self.max_latency.is_empty() && self.min_throughput.is_none()
    }

    /// The value of `--max-latency`, in the same words for the same limits.
    pub fn max_latency_text(&self) -> String {
        let mut limits = self.max_latency.clone();
        limits.sort_by_key(|limit| limit.statistic);
        let text = |limit: &LatencyLimit| format!("{}={}ms", STATISTICS[limit.statistic], limit.us.round() / 1e3);
        limits.iter().map(text).collect::<Vec<_>>().join(",")
    }

    /// One line for each limit that a run has missed. `latencies_us` has the [`STATISTICS`] of each operation.
    pub fn missed_by(&self, operations_per_second: f64, latencies_us: &[(&str, [f64; 7])]) -> Vec<String> {
        let mut missed = Vec::new();
        if let Some(least) = self.min_throughput.filter(|least| operations_per_second.round() < *least as f64) {
            let found = thousands(operations_per_second);
            let least = thousands(least as f64);
            missed.push(format!("the throughput is {found} /s, below {least} /s"));
        }
        if !self.max_latency.is_empty() && latencies_us.is_empty() {
            missed.push("no operation was completed".to_owned());
        }
        for (operation, statistics) in latencies_us {
            for LatencyLimit { statistic, us } in &self.max_latency {
                let name = STATISTICS[*statistic];
                let found = statistics[*statistic];
                if found > *us {
                    missed.push(format!("{name} of {operation} is {}, above {}", readable(found), readable(*us)));
                }
            }
        }
        missed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_needs_a_column_and_a_unit() {
        let us = ["p99.9=1.5ms", "max=2s", "mean=80us", "p99=10", "p98=1ms", "p50=-1s", "p50=infs"];
        let us = us.map(|text| latency_limit(text).ok().map(|limit| (limit.statistic, limit.us)));
        assert_eq!(us, [Some((3, 1500.0)), Some((5, 2e6)), Some((6, 80.0)), None, None, None, None]);
    }
}
