//! `compare`: the results of two runs in one table.

use ringkeeper_tools::terminal::one_line;

use crate::numbers::{STATISTICS, readable, thousands};
use crate::options::CompareOptions;
use crate::report::describe;
use crate::results::{Results, Run, name_and_file};

/// The statistics that `--max-regression` checks. Higher percentiles vary too much between runs.
const CHECKED: [&str; 2] = ["p50", "p99"];

/// The table, and how the second run has fared.
pub struct Comparison {
    pub text: String,
    /// One line for each threshold that it has missed.
    pub missed: Vec<String>,
    pub is_clean: bool,
}

/// One result of both runs.
struct Row {
    name: String,
    values: [Option<f64>; 2],
    format: fn(f64) -> String,
    /// For `--max-regression`: 1 if more is worse, -1 if less is, or 0 if it is not checked.
    worse: f64,
}

impl Row {
    fn change_percent(&self) -> Option<f64> {
        let [before, after] = self.values;
        Some(100.0 * (after? / before.filter(|before| *before > 0.0)? - 1.0))
    }
}

pub fn run(options: &CompareOptions) -> Result<Comparison, String> {
    let (first_name, first) = read(&options.first)?;
    let (second_name, second) = read(&options.second)?;
    let rows = rows([&first, &second]);
    let mut lines = match [describe(&first), describe(&second)] {
        [one, other] if one == other => vec![one],
        [one, other] => {
            vec!["The loads differ.".into(), format!("{first_name}: {one}"), format!("{second_name}: {other}")]
        }
    };
    for (name, run) in [(&first_name, &first), (&second_name, &second)] {
        let interrupted = run.interrupted.then(|| "interrupted".to_owned());
        let facts: Vec<String> = run.server_versions.iter().chain(&run.date).cloned().chain(interrupted).collect();
        if !facts.is_empty() {
            lines.push(format!("{name}: {}", facts.join(", ")));
        }
    }
    let width = first_name.chars().count().max(second_name.chars().count()).max(12) + 2;
    let line = |name: &str, [one, other]: [&str; 2], change: &str| {
        format!("  {name:<20}{one:>width$}{other:>width$}{change:>12}").trim_end().to_owned()
    };
    lines.extend([String::new(), line("", [&first_name, &second_name], "change")]);
    let mut missed = second.missed(&options.thresholds);
    for row in &rows {
        let [one, other] = row.values.map(|value| value.map_or_else(|| "-".to_owned(), row.format));
        let change = row.change_percent();
        lines.push(line(&row.name, [&one, &other], &change.map_or_else(String::new, |it| format!("{it:+.1}%"))));
        // A result that the second run lacks is no improvement.
        let is_worse = |most| change.map_or(row.values[1].is_none(), |change| change * row.worse > most);
        if let Some(most) = options.max_regression.filter(|most| row.worse != 0.0 && is_worse(*most)) {
            missed.push(match change {
                Some(_) => format!("{} went from {one} to {other}, which is more than {most}% worse", row.name),
                None => format!("{second_name} has no {}, so it cannot be compared", row.name),
            });
        }
    }
    let faults = [&first, &second].map(|run| if run.is_clean() { "none" } else { "some" });
    lines.push(line("faults", faults, ""));
    let lines: Vec<_> = lines.iter().map(|line| one_line(line)).collect();
    Ok(Comparison { text: lines.join("\n"), missed, is_clean: second.is_clean() })
}

fn read(argument: &str) -> Result<(String, Run), String> {
    let (name, file) = name_and_file(argument);
    match Results::read(file)? {
        Results::Run(run) => {
            run.check_measured().map_err(|error| format!("{}: {error}", file.display()))?;
            Ok((name, *run))
        }
        Results::Sweep(_) => Err(format!("{} is a sweep: use plot to compare sweeps", file.display())),
    }
}

fn rows(runs: [&Run; 2]) -> Vec<Row> {
    let row = |name: &str, format, worse, value: &dyn Fn(&Run) -> Option<f64>| Row {
        name: name.to_owned(),
        values: runs.map(value),
        format,
        worse,
    };
    let rate: fn(f64) -> String = |rate| format!("{} /s", thousands(rate));
    let mut rows = vec![row("throughput", rate, -1.0, &|run| Some(run.operations_per_second))];
    let operations: std::collections::BTreeSet<&String> = runs.iter().flat_map(|run| run.latency_us.keys()).collect();
    for operation in operations {
        for (at, name) in STATISTICS.iter().enumerate() {
            let value = |run: &Run| Some(run.latency_us.get(operation)?.statistics()[at]);
            rows.push(row(&format!("{operation} {name}"), readable, f64::from(CHECKED.contains(name)), &value));
        }
    }
    rows.push(row("longest gap", readable, 0.0, &|run| Some(run.longest_gap_us)));
    rows.push(row("server CPU each", readable, 0.0, &|run| run.server_cpu_us_per_op));
    rows.retain(|row| row.values.iter().any(Option::is_some));
    rows
}
