//! `--repeat`: runs a whole benchmark several times, and combines the results.
//!
//! Each repetition has its own sessions and znodes. A sweep is repeated as a whole, so that a slow minute of the
//! machine widens the spread of each step, instead of shifting one.

use std::collections::BTreeSet;
use std::error::Error;

use crate::interrupt;
use crate::results::{HighestRate, Latency, Results, Run, ServerRow, Sweep};
use crate::statistics::median;

/// Repeats a benchmark until it has `count` results, or one is not valid. Returns them combined, also after an error.
pub fn complete(
    first: Results,
    count: u32,
    mut once: impl FnMut() -> Result<Results, Box<dyn Error>>,
) -> (Results, Result<(), Box<dyn Error>>) {
    let mut all = vec![first];
    let mut ended = Ok(());
    while all.len() < count as usize && all.last().is_some_and(is_valid) && !interrupt::is_requested() {
        match once() {
            // An interrupted repetition is shorter than the others, so only its faults matter.
            Ok(results) if interrupt::is_requested() && results.is_clean() => {}
            Ok(results) => all.push(results),
            Err(error) => {
                ended = Err(format!("repetition {}: {error}", all.len() + 1).into());
                break;
            }
        }
    }
    (combine(all), ended)
}

fn is_valid(results: &Results) -> bool {
    results.is_clean() && results.check_measured().is_ok() && results.source_error().is_none()
}

/// The medians of one or more results of the same benchmark. Only the last one may have faults.
pub fn combine(all: Vec<Results>) -> Results {
    let mut runs = Vec::new();
    let mut sweeps = Vec::new();
    for results in all {
        match results {
            Results::Run(run) => runs.push(*run),
            Results::Sweep(sweep) => sweeps.push(sweep),
        }
    }
    match sweeps.len() {
        0 => Results::Run(Box::new(median_run(runs))),
        1 => Results::Sweep(sweeps.remove(0)),
        _ => Results::Sweep(median_sweep(&sweeps)),
    }
}

/// Combines the steps with the same load. Not every sweep has all of them.
fn median_sweep(sweeps: &[Sweep]) -> Sweep {
    let mut groups: Vec<Vec<Run>> = Vec::new();
    for step in sweeps.iter().flat_map(|sweep| &sweep.steps) {
        match groups.iter_mut().find(|group| group[0].has_pace_of(step)) {
            Some(group) => group.push(step.clone()),
            None => groups.push(vec![step.clone()]),
        }
    }
    let saturations: Vec<Run> = sweeps.iter().filter_map(|sweep| sweep.saturation.as_deref()).cloned().collect();
    let rates: Vec<f64> = sweeps.iter().filter_map(|sweep| Some(sweep.highest_rate.as_ref()?.rate)).collect();
    let mut sweep = Sweep {
        sweep: sweeps[0].sweep.clone(),
        saturation: (!saturations.is_empty()).then(|| Box::new(median_run(saturations))),
        highest_rate: sweeps[0].highest_rate.clone().map(|first| HighestRate {
            rate: median(rates.iter().copied()).unwrap_or_default(),
            repetitions: rates,
            ..first
        }),
        steps: groups.into_iter().map(median_run).collect(),
    };
    sweep.sort_by_rate();
    sweep
}

fn median_run(runs: Vec<Run>) -> Run {
    let last = runs.last().expect("there is a repetition").clone();
    if runs.len() == 1 {
        return last;
    }
    let of = |value: fn(&Run) -> f64| median(runs.iter().map(value)).unwrap_or_default();
    let operations: BTreeSet<&String> = runs.iter().flat_map(|run| run.latency_us.keys()).collect();
    let latency = |operation: &String| {
        let all: Vec<&Latency> = runs.iter().filter_map(|run| run.latency_us.get(operation)).collect();
        (operation.clone(), median_latency(&all))
    };
    let server = |(at, row): (usize, &ServerRow)| {
        let rows = || runs.iter().filter_map(|run| run.by_server.get(at));
        let latencies: Vec<&Latency> = rows().filter_map(|row| row.latency_us.as_ref()).collect();
        ServerRow {
            server: row.server.clone(),
            operations_per_second: median(rows().map(|row| row.operations_per_second)).unwrap_or_default(),
            latency_us: (!latencies.is_empty()).then(|| median_latency(&latencies)),
        }
    };
    let worst = runs.iter().max_by(|one, other| one.longest_gap_us.total_cmp(&other.longest_gap_us)).unwrap_or(&last);
    let open_loops = runs.iter().filter_map(|run| run.open_loop.as_ref());
    let combined = Run {
        seconds: of(|run| run.seconds),
        operations: of(|run| run.operations as f64) as u64,
        operations_per_second: of(|run| run.operations_per_second),
        longest_gap_us: worst.longest_gap_us,
        longest_gap_began_seconds: worst.longest_gap_began_seconds,
        latency_us: operations.into_iter().map(latency).collect(),
        by_server: last.by_server.iter().enumerate().map(server).collect(),
        open_loop: open_loops.max_by_key(|it| (it.never_sent, it.held_back, it.backlog_peak)).cloned(),
        sent_bytes_per_second: of(|run| run.sent_bytes_per_second),
        received_bytes_per_second: of(|run| run.received_bytes_per_second),
        generator_cpu_us_per_op: of(|run| run.generator_cpu_us_per_op),
        generator_cpu_cores: of(|run| run.generator_cpu_cores),
        server_cpu_us_per_op: median(runs.iter().filter_map(|run| run.server_cpu_us_per_op)),
        server_cpu_cores: median(runs.iter().filter_map(|run| run.server_cpu_cores)),
        timeline: worst.timeline.clone(),
        ..last
    };
    Run { repetitions: runs, ..combined }
}

fn median_latency(all: &[&Latency]) -> Latency {
    let of = |value: fn(&Latency) -> f64| median(all.iter().map(|latency| value(latency))).unwrap_or_default();
    let point = |&(quantile, _): &(f64, f64)| {
        let points = all.iter().filter_map(|latency| latency.curve.iter().find(|point| point.0 >= quantile));
        (quantile, median(points.map(|point| point.1)).unwrap_or_default())
    };
    Latency {
        count: of(|latency| latency.count as f64) as u64,
        p50: of(|latency| latency.p50),
        p90: of(|latency| latency.p90),
        p99: of(|latency| latency.p99),
        p99_9: of(|latency| latency.p99_9),
        p99_99: of(|latency| latency.p99_99),
        max: of(|latency| latency.max),
        mean: of(|latency| latency.mean),
        curve: all[0].curve.iter().map(point).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::{Units, text};
    use crate::results::tests::{example, thresholds};

    fn results(per_second: f64, p99: f64) -> Results {
        Results::Run(Box::new(example(per_second, 500.0, p99)))
    }

    #[test]
    fn the_table_has_the_median_and_the_spread() {
        let all = combine(vec![results(900.0, 6900.0), results(1200.0, 2000.0), results(1000.0, 900.0)]);
        let run = &all.runs()[0];
        let table = text(run, Units::Microseconds).split_whitespace().collect::<Vec<_>>().join(" ");
        let rows = ["median of 3 runs", "throughput 1,000 /s", "spread 900 to 1,200 /s", "set 500.0 500.0 2000.0"];
        for row in rows.into_iter().chain(["lowest 500.0 500.0 900.0", "highest 500.0 500.0 6900.0"]) {
            assert!(table.contains(row), "{row} is not in {table}");
        }
        assert_eq!(run.latency_us["set"].curve, [(0.5, 500.0), (1.0, 2000.0)]);
        assert!(run.missed(&thresholds("p99=3ms")).is_empty());
        assert_eq!(run.missed(&thresholds("max=3ms")), ["max of set is 6.90 ms, above 3.00 ms"], "in any run");
    }

    #[test]
    fn faults_and_errors_end_the_repetitions_and_are_reported() {
        let mut faulty = results(1000.0, 900.0);
        faulty.runs_mut()[0].faults.wrong_replies = 1;
        let (all, ended) = complete(results(1000.0, 900.0), 5, || Ok(faulty.clone()));
        assert!(ended.is_ok() && !all.is_clean());
        assert_eq!(all.runs()[0].repetitions.len(), 2);

        let (all, _) = complete(results(1000.0, 900.0), 5, || Ok(Results::Run(Box::default())));
        assert!(all.check_measured().is_err(), "one has measured nothing");

        let (all, ended) = complete(results(1000.0, 900.0), 5, || Err("no server".into()));
        assert_eq!(ended.unwrap_err().to_string(), "repetition 2: no server");
        assert_eq!(all.runs()[0].operations_per_second, 1000.0);
    }
}
