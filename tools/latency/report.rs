//! Prints results as a table, a latency distribution or a timeline.

use std::fmt::Write;
use std::io::IsTerminal as _;

use hdrhistogram::Histogram;
use ringkeeper_tools::terminal::one_line;

use crate::numbers::{STATISTICS, readable, thousands};
use crate::results::{FaultCounts, HighestRate, Latency, OpenLoop, Replayed, Run, ServerRow, SideCommand, Sweep, us};
use crate::statistics::extremes;

/// How a table shows latencies.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Units {
    /// Plain numbers, for scripts.
    Microseconds,
    /// Each with its unit.
    Readable,
}

impl Units {
    /// Readable if the option `--human` is given, or a terminal shows the table.
    pub fn chosen(is_human: bool) -> Units {
        if is_human || std::io::stdout().is_terminal() { Units::Readable } else { Units::Microseconds }
    }

    /// The heading of the first column.
    pub fn heading(self) -> &'static str {
        match self {
            Units::Microseconds => "latency, us",
            Units::Readable => "latency",
        }
    }

    /// The cells below [`latency_columns`].
    pub fn row(self, latency: &Latency) -> String {
        self.cells(latency.statistics())
    }

    fn cells(self, statistics: [f64; 7]) -> String {
        let cell = |us: f64| match self {
            Units::Microseconds => format!(" {us:>9.1}"),
            Units::Readable => format!("{:>10}", readable(us)),
        };
        statistics.map(cell).concat()
    }
}

pub fn latency_columns() -> String {
    STATISTICS.map(|name| format!("{name:>10}")).concat()
}

/// The table of a run.
pub fn text(run: &Run, units: Units) -> String {
    let mut lines = vec![format!("{}, {}{}", describe(run), run.servers.join(","), median_of(run)), String::new()];
    lines.push(format!(
        "  throughput    {} /s   ({} operations in {:.3} s)",
        thousands(run.operations_per_second),
        thousands(run.operations as f64),
        run.seconds
    ));
    if !run.repetitions.is_empty() {
        let [lowest, highest] = extremes(&run.values(|run| Some(run.operations_per_second))).map(thousands);
        lines.push(format!("    spread      {lowest} to {highest} /s"));
    }
    lines.push(format!("  {:<14}{}", units.heading(), latency_columns()));
    for (name, latency) in &run.latency_us {
        lines.push(format!("    {name:<12}{}", units.row(latency)));
        lines.extend(spread_rows(run, name, units).iter().map(|(label, _, cells)| format!("      {label:<10}{cells}")));
    }
    let gap_began = run.longest_gap_began_seconds;
    lines.push(format!(
        "  longest gap   {:.1} ms without a completion, from {gap_began:.3} s on",
        run.longest_gap_us / 1e3
    ));
    if let Some(command) = &run.during {
        lines.push(format!("  during it     {}", command_line(command)));
    }
    if let Some(recovery) = &run.recovery {
        lines.push(format!("    {:<12}{}", "outage", units.row(&recovery.outage_us)));
        lines.push(format!(
            "  recovery      {} connections restored, {} sessions expired, {} requests repeated",
            recovery.reconnects, recovery.sessions_expired, recovery.requests_repeated
        ));
    }
    if let Some(open_loop) = &run.open_loop {
        lines.push(format!("    {:<12}{}", "send lag", units.row(&open_loop.send_lag_us)));
        lines.push(open_loop_line(open_loop));
    }
    if !run.by_server.is_empty() {
        let width = first_column_width(run);
        lines.push(format!("  {:<width$}{:>12}{}", "by server", "/s", latency_columns()));
        lines.extend(server_lines(run, width, units));
    }
    lines.push(format!(
        "  wire          {:.1} MB/s sent, {:.1} MB/s received",
        run.sent_bytes_per_second / 1e6,
        run.received_bytes_per_second / 1e6
    ));
    lines.push(format!(
        "  this program  {:.2} us CPU an operation, {:.0}% of a core",
        run.generator_cpu_us_per_op,
        run.generator_cpu_cores * 100.0
    ));
    if let Some(cpu_us_per_op) = run.server_cpu_us_per_op
        && let Some(cores) = run.server_cpu_cores
    {
        lines.push(format!("  server        {cpu_us_per_op:.2} us CPU an operation, {:.0}% of a core", cores * 100.0));
    }
    lines.push(format!(
        "  besides       {:.1} s to create the znodes, {:.1} s to delete them",
        run.prepare_seconds, run.clean_up_seconds
    ));
    if let Some(kept) = &run.kept {
        lines.push(format!("  kept          {kept}"));
    }
    lines.extend(run.replay.iter().flat_map(replay_lines));
    lines.extend(origin_lines(run));
    lines.extend(fault_lines(&run.faults));
    lines.join("\n") + "\n"
}

fn median_of(run: &Run) -> String {
    if run.repetitions.is_empty() { String::new() } else { format!(", median of {} runs", run.repetitions.len()) }
}

/// The lowest and the highest results of the repetitions, if there are any: a label, the throughput and the latencies.
fn spread_rows(run: &Run, operation: &str, units: Units) -> Vec<(&'static str, f64, String)> {
    if run.repetitions.is_empty() {
        return Vec::new();
    }
    let throughputs = extremes(&run.values(|run| Some(run.operations_per_second)));
    let latencies: [[f64; 2]; 7] =
        std::array::from_fn(|at| extremes(&run.values(|run| Some(run.latency_us.get(operation)?.statistics()[at]))));
    let row = |label, end: usize| (label, throughputs[end], units.cells(latencies.map(|ends| ends[end])));
    vec![row("lowest", 0), row("highest", 1)]
}

/// The width that the indented names of the servers need.
fn first_column_width(run: &Run) -> usize {
    run.by_server.iter().map(|row| row.server.chars().count() + 2).fold(20, usize::max)
}

fn server_lines(run: &Run, width: usize, units: Units) -> Vec<String> {
    let line = |row: &ServerRow| {
        let cells = row.latency_us.as_ref().map_or("   no replies".to_owned(), |latency| units.row(latency));
        format!("  {:<width$}{:>12}{cells}", format!("  {}", row.server), thousands(row.operations_per_second))
    };
    run.by_server.iter().map(line).collect()
}

fn open_loop_line(open_loop: &OpenLoop) -> String {
    let mut line = format!("  open loop     at most {} unanswered", thousands(open_loop.backlog_peak as f64));
    if open_loop.held_back > 0 {
        line += &format!(
            "; {} went out late at the limit of {}",
            thousands(open_loop.held_back as f64),
            thousands(open_loop.backlog_limit as f64)
        );
    }
    if open_loop.never_sent > 0 {
        line += &format!("; {} were due and never sent, so the latencies are too good", open_loop.never_sent);
    }
    line
}

/// The table of a sweep, with a line per step.
pub fn sweep_text(sweep: &Sweep, units: Units) -> String {
    let first = &sweep.steps[0];
    let width = first_column_width(first);
    let mut lines = vec![format!("{}, {}", describe_sweep(sweep), first.servers.join(",")), String::new()];
    lines.push(format!("  {:<width$}{:>12}{}", units.heading(), "/s", latency_columns()));
    let line =
        |label: &str, per_second: f64, cells: &str| format!("  {label:<width$}{:>12}{cells}", thousands(per_second));
    for step in &sweep.steps {
        if step.latency_us.is_empty() {
            lines.push(line(&pace(step), 0.0, "   no operation was completed in time"));
        }
        for (name, latency) in &step.latency_us {
            let pace = if step.latency_us.len() > 1 { format!("{} {name}", pace(step)) } else { pace(step) };
            lines.push(line(&pace, step.operations_per_second, &units.row(latency)));
            for (label, per_second, cells) in spread_rows(step, name, units) {
                lines.push(line(&format!("  {label} of {}", step.repetitions.len()), per_second, &cells));
            }
        }
        lines.extend(server_lines(step, width, units));
        if !step.faults.is_empty() {
            lines.extend(fault_lines(&step.faults));
        }
    }
    lines.extend(sweep.highest_rate.as_ref().map(highest_rate_line));
    lines.extend(origin_lines(first));
    lines.join("\n") + "\n"
}

fn highest_rate_line(found: &HighestRate) -> String {
    let rate = if found.rate == 0.0 { "none".to_owned() } else { format!("{} /s", thousands(found.rate)) };
    let mut line = format!("  highest rate  {rate} with {}", found.max_latency);
    if !found.repetitions.is_empty() {
        let [lowest, highest] = extremes(&found.repetitions).map(thousands);
        line += &format!("   (median of {} sweeps, from {lowest} to {highest} /s)", found.repetitions.len());
    }
    line
}

fn replay_lines(replay: &Replayed) -> [String; 4] {
    let Replayed { first, last, recorded_seconds, not_reproduced, .. } = replay;
    let [znodes, left_out] = [replay.znodes, replay.left_out].map(|count| thousands(count as f64));
    let compared = replay.compared.map(|znodes| format!("paths and data of {} znodes", thousands(znodes as f64)));
    let cause = if replay.source_error.is_some() { "the source has changed" } else { "of the faults" };
    [
        format!("  recording     {first} to {last}, {recorded_seconds:.1} s, on a tree of {znodes} znodes"),
        format!("  left out      {left_out} transactions that have failed, or change only sessions or /zookeeper"),
        format!("  not replayed  {not_reproduced}"),
        format!("  compared      {}", compared.unwrap_or_else(|| format!("nothing, because {cause}"))),
    ]
}

/// When a run was made, and against what.
fn origin_lines(run: &Run) -> Vec<String> {
    let Some(date) = &run.date else { return Vec::new() };
    let versions = if run.server_versions.is_empty() { "unknown".into() } else { run.server_versions.join(", ") };
    let interrupted = if run.interrupted { ", interrupted" } else { "" };
    vec![format!("  version       {}", one_line(&versions)), format!("  date          {date}{interrupted}")]
}

fn command_line(command: &SideCommand) -> String {
    let SideCommand { command, began_seconds, ended_seconds, failure } = command;
    let began = began_seconds.map_or("not begun".to_owned(), |seconds| format!("from {seconds:.3} s"));
    let ended = ended_seconds.map_or("not ended".to_owned(), |seconds| format!("to {seconds:.3} s"));
    let failure = failure.as_ref().map_or(String::new(), |failure| format!(": FAILED, {failure}"));
    format!("{command}   ({began}, {ended}){failure}")
}

fn fault_lines(faults: &FaultCounts) -> Vec<String> {
    if faults.is_empty() {
        return vec!["  faults        none".to_owned()];
    }
    let mut lines = vec![format!(
        "  faults        {} error replies, {} wrong replies, {} connections lost, {} requests unanswered",
        faults.error_replies, faults.wrong_replies, faults.connections_lost, faults.unanswered
    )];
    let codes = faults.error_codes.iter().filter_map(|(what, count)| Some((what.split_once(' ')?, count)));
    lines.extend(codes.map(|((kind, err), count)| format!("                {count} times error {err} to {kind}")));
    lines.extend(faults.messages.iter().map(|message| format!("                {message}")));
    lines
}

/// The load of a run, with its rate.
pub fn describe(run: &Run) -> String {
    let copies = if run.connections == 1 { "1 copy".to_owned() } else { format!("{} copies", run.connections) };
    let pace = match (run.rate, run.outstanding) {
        _ if run.replay.is_some() => match run.replay.as_ref().and_then(|replay| replay.speed) {
            Some(speed) => format!("{copies} at {speed} x the recorded pace"),
            None => format!("{copies} x {} outstanding, at full speed", run.outstanding.unwrap_or(1)),
        },
        (Some(rate), _) => format!("{} connections at {} /s (open loop)", run.connections, thousands(rate)),
        (None, Some(outstanding)) => {
            format!("{} connections x {outstanding} outstanding (closed loop)", run.connections)
        }
        (None, None) => format!("{} connections (closed loop)", run.connections),
    };
    let access = run.access.as_ref().map(|access| format!(", {access}")).unwrap_or_default();
    let unbatched = if run.unbatched { ", unbatched" } else { "" };
    format!("{}, {pace}{unbatched}{access}", what(run))
}

/// The load of a sweep.
pub fn describe_sweep(sweep: &Sweep) -> String {
    format!("{}, {} from low to high", what(&sweep.steps[0]), sweep.sweep)
}

/// The operations of a run.
pub fn what(run: &Run) -> String {
    if let Some(replay) = &run.replay {
        return format!("replay of {} writes", thousands(replay.writes as f64));
    }
    let mut text = run.op.clone();
    if let Some(percent) = run.reads_percent {
        text += &format!(", {percent}% reads");
    }
    if let Some(parts) = run.multi_parts {
        text += &format!(" of {parts}");
    }
    if let Some(spread) = &run.spread {
        text += &format!(", {spread} keys");
    }
    // Sessions have no data.
    if matches!(run.op.as_str(), "session" | "resume") { text } else { format!("{text}, {} bytes", run.size_bytes) }
}

/// The load of a step of a sweep.
pub fn pace(run: &Run) -> String {
    match (run.rate, run.outstanding) {
        (Some(rate), _) => format!("{} /s", thousands(rate)),
        (None, outstanding) => format!("{} x {}", run.connections, outstanding.unwrap_or(1)),
    }
}

/// Latencies in the text format of HdrHistogram's tools, in microseconds.
pub fn hgrm(total: &Histogram<u64>) -> String {
    let mut text = String::from("       Value     Percentile TotalCount 1/(1-Percentile)\n\n");
    let mut count = 0;
    for step in total.iter_quantiles(5) {
        count += step.count_since_last_iteration();
        let quantile = step.quantile_iterated_to();
        let value = us(step.value_iterated_to().min(total.max()));
        let line = if quantile < 1.0 {
            format!("{value:12.3} {quantile:2.12} {count:10} {:14.2}\n", 1.0 / (1.0 - quantile))
        } else {
            format!("{value:12.3} {quantile:2.12} {count:10}\n")
        };
        text += &line;
    }
    text += &format!("#[Mean    = {:12.3}, StdDeviation   = {:12.3}]\n", total.mean() / 1e3, total.stdev() / 1e3);
    text += &format!("#[Max     = {:12.3}, Total count    = {:12}]\n", us(total.max()), total.len());
    text + &format!("#[Buckets = {:12}, SubBuckets     = {:12}]\n", total.buckets(), 2048)
}

/// Completions and latencies in microseconds as CSV, with a line per interval.
pub fn timeseries(run: &Run) -> String {
    let mut text = String::from("seconds,completions,p50_us,p99_us,max_us\n");
    let rows = &run.timeline;
    let latencies = rows.p50_us.iter().zip(&rows.p99_us).zip(&rows.max_us);
    for (interval, (completions, ((p50, p99), max))) in rows.completions.iter().zip(latencies).enumerate() {
        let seconds = interval as f64 * rows.interval_seconds;
        writeln!(text, "{seconds:.2},{completions},{p50:.1},{p99:.1},{max:.1}").expect("a string takes any text");
    }
    text
}
