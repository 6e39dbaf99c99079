//! The results of a benchmark, for the table, for `--json` and for `plot`.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::Path;

use hdrhistogram::Histogram;
use ringkeeper_tools::text;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::ser::{Formatter, PrettyFormatter, Serializer};

use crate::faults::Faults;
use crate::options::{LoadOptions, Spread, Target, server_name};
use crate::phase::Phase;
use crate::recorder::{Recorder, Summary};
use crate::request::Kind;
use crate::schedule::Backlog;
use crate::side_command::CommandRun;
use crate::statistics::extremes;
use crate::thresholds::Thresholds;
use crate::timeline::Timeline;
use crate::worker::Recovery;

/// Resolution of a percentile curve: points for each halving of the remaining share.
const CURVE_POINTS_PER_HALVING: u32 = 5;
/// Below this share of the requested rate, an open loop is past saturation.
const SATURATED_BELOW: f64 = 0.97;

/// Splits `name=file`. The default name is that of the file.
pub fn name_and_file(argument: &str) -> (String, &Path) {
    match argument.split_once('=') {
        // A path may also contain the equals sign.
        Some((name, file)) if !name.contains('/') && !Path::new(argument).exists() => {
            (name.to_owned(), Path::new(file))
        }
        _ => {
            let file = Path::new(argument);
            (file.file_stem().unwrap_or_default().to_string_lossy().into_owned(), file)
        }
    }
}

/// The result of a run.
pub struct Outcome {
    pub summary: Summary,
    /// Set for an open loop.
    pub backlog: Option<Backlog>,
    /// The faults since the beginning of the measurement.
    pub faults: Faults,
    /// The reconnections during the measurement.
    pub recovery: Recovery,
    pub during: Option<CommandRun>,
    /// The subtree, if it was kept.
    pub kept: Option<String>,
    pub prepare_ns: u64,
    pub clean_up_ns: u64,
}

impl Outcome {
    /// Adds up the phases of all threads.
    pub fn new(phases: Vec<Phase>, faults: Faults, prepare_ns: u64, clean_up_ns: u64) -> Outcome {
        let open_loops = phases.iter().filter(|phase| phase.schedule.is_some());
        let backlog = open_loops.map(|phase| phase.backlog).reduce(|sum, one| Backlog {
            peak: sum.peak + one.peak,
            limit: sum.limit + one.limit,
            held_back: sum.held_back + one.held_back,
            never_sent: sum.never_sent + one.never_sent,
        });
        let summary = Recorder::summarize(phases.into_iter().map(|phase| phase.recorder).collect());
        let recovery = Recovery::default();
        Outcome { summary, backlog, faults, recovery, during: None, kept: None, prepare_ns, clean_up_ns }
    }
}

/// The content of a results file.
#[derive(Serialize, Clone, Debug)]
#[serde(untagged)]
pub enum Results {
    /// Several runs with growing load.
    Sweep(Sweep),
    Run(Box<Run>),
}

/// Several runs with growing load, in that order.
#[derive(Serialize, Deserialize, Clone, Default, Debug)]
pub struct Sweep {
    /// The quantity that grew: `rate` or `concurrency`.
    pub sweep: String,
    /// Set for a sweep with `--max-latency`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub highest_rate: Option<HighestRate>,
    /// The closed loop by whose throughput the program has chosen the rates.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub saturation: Option<Box<Run>>,
    pub steps: Vec<Run>,
}

/// The highest rate with which the server has kept up, within limits on latency.
#[derive(Serialize, Deserialize, Clone, Debug)]
pub struct HighestRate {
    /// The limits, such as `p99=5ms`.
    pub max_latency: String,
    /// Operations per second, or 0 if no rate has kept the limits. With repetitions, their median.
    pub rate: f64,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub repetitions: Vec<f64>,
}

/// The results of a load. With `repetitions`, throughputs, latencies and CPU times are their medians. The gap, the
/// timeline and `open_loop` are then those of the worst one.
#[derive(Serialize, Deserialize, Clone, Default, Debug)]
pub struct Run {
    pub op: String,
    /// Set for mixed operations.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reads_percent: Option<u32>,
    /// Number of operations in each multi.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub multi_parts: Option<u32>,
    /// How keys are chosen, unless in turn.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spread: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replay: Option<Replayed>,
    /// Bytes of data in a znode.
    pub size_bytes: u32,
    /// As given on the command line.
    pub servers: Vec<String>,
    /// The different versions of those that tell theirs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub server_versions: Vec<String>,
    /// When the program was started, in RFC 3339.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub date: Option<String>,
    /// Whether a signal has ended the benchmark early.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub interrupted: bool,
    /// How the program connected, unless in plain text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub access: Option<String>,
    /// Number of sessions.
    pub connections: u32,
    /// Open loop: requested operations per second.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rate: Option<f64>,
    /// Closed loop: unanswered requests per connection.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outstanding: Option<u32>,
    /// Whether each request was sent on its own.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unbatched: bool,
    /// Number of load threads.
    pub threads: u32,
    /// Number of znodes.
    pub keys: u32,
    /// Duration of the load before the measurement.
    pub warmup_seconds: f64,
    /// Duration of the measurement.
    pub seconds: f64,
    /// Number of completed operations.
    pub operations: u64,
    pub operations_per_second: f64,
    /// The longest time without a completion.
    #[serde(default)]
    pub longest_gap_us: f64,
    /// When that time began.
    #[serde(default)]
    pub longest_gap_began_seconds: f64,
    /// By the name of the operation.
    pub latency_us: BTreeMap<String, Latency>,
    /// A row for each server, if there are several.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub by_server: Vec<ServerRow>,
    /// Set for an open loop.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub open_loop: Option<OpenLoop>,
    /// Payload of TCP.
    pub sent_bytes_per_second: f64,
    /// Payload of TCP.
    pub received_bytes_per_second: f64,
    /// CPU time of this program's load threads.
    pub generator_cpu_us_per_op: f64,
    /// CPU time of this program's load threads, in cores.
    pub generator_cpu_cores: f64,
    /// CPU time of the server, if its process id is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub server_cpu_us_per_op: Option<f64>,
    /// CPU time of the server, in cores.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub server_cpu_cores: Option<f64>,
    /// Time for creating the keys.
    pub prepare_seconds: f64,
    /// Time for removing the subtree.
    pub clean_up_seconds: f64,
    /// The subtree, if it was kept.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kept: Option<String>,
    pub faults: FaultCounts,
    /// Set if connections were lost.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery: Option<Recovered>,
    /// The command that was run during the measurement.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub during: Option<SideCommand>,
    #[serde(default)]
    pub timeline: TimelineRows,
    /// Each run of `--repeat`, if there were several.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub repetitions: Vec<Run>,
}

/// What one server has answered. A request that was sent again belongs to the server that has answered it.
#[derive(Serialize, Deserialize, Clone, Debug)]
pub struct ServerRow {
    /// `host:port`.
    pub server: String,
    pub operations_per_second: f64,
    /// Of all kinds of operations together. `None` if the server has answered nothing.
    pub latency_us: Option<Latency>,
}

/// What a replay has sent. The counts are for one copy.
#[derive(Serialize, Deserialize, Clone, Debug)]
pub struct Replayed {
    pub directory: String,
    /// The zxids of the first and the last transaction.
    pub first: String,
    pub last: String,
    /// The time between them.
    pub recorded_seconds: f64,
    /// The multiple of the recorded pace. `None` for full speed.
    pub speed: Option<f64>,
    /// Number of requests.
    pub writes: u64,
    /// Number of transactions that have failed, or change only sessions or `/zookeeper`.
    pub left_out: u64,
    /// Number of znodes at the beginning.
    pub znodes: u64,
    /// Number of znodes at the end, if their paths and data were compared.
    pub compared: Option<u64>,
    /// Why the source could not give the final state for that comparison.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source_error: Option<String>,
    pub not_reproduced: String,
}

/// Latencies of one kind of operation, in microseconds.
#[derive(Serialize, Deserialize, Clone, Debug)]
pub struct Latency {
    /// Number of operations.
    pub count: u64,
    pub p50: f64,
    pub p90: f64,
    pub p99: f64,
    #[serde(rename = "p99.9")]
    pub p99_9: f64,
    #[serde(rename = "p99.99")]
    pub p99_99: f64,
    pub max: f64,
    pub mean: f64,
    /// Points of the distribution: a quantile from 0 to 1, and the latency that this share does not exceed.
    #[serde(default)]
    pub curve: Vec<(f64, f64)>,
}

/// How well an open loop kept its schedule.
#[derive(Serialize, Deserialize, Clone, Debug)]
pub struct OpenLoop {
    /// How late requests were passed to their sockets.
    pub send_lag_us: Latency,
    /// Greatest number of unanswered requests.
    pub backlog_peak: usize,
    /// The limit for unanswered requests.
    pub backlog_limit: usize,
    /// Requests that were sent late because of the limit.
    pub held_back: u64,
    /// Requests that were due in the measurement and never sent.
    pub never_sent: u64,
}

/// The effects of lost connections.
#[derive(Serialize, Deserialize, Clone, Debug)]
pub struct Recovered {
    /// Number of restored connections.
    pub reconnects: u64,
    /// Number of sessions that had expired.
    pub sessions_expired: u64,
    /// Number of requests that were sent again.
    pub requests_repeated: u64,
    /// From the loss of each connection to the first answer on the new one.
    pub outage_us: Latency,
}

/// A command that was run during the measurement. Times count from its beginning.
#[derive(Serialize, Deserialize, Clone, Debug)]
pub struct SideCommand {
    pub command: String,
    pub began_seconds: Option<f64>,
    /// When the command had ended, if that was before the end of the measurement.
    pub ended_seconds: Option<f64>,
    /// The error of the command.
    pub failure: Option<String>,
}

/// Counts of faults: see [`Faults`].
#[derive(Serialize, Deserialize, Clone, Default, Debug)]
pub struct FaultCounts {
    /// Replies with an error code.
    pub error_replies: u64,
    /// These replies by `<kind> <code>`.
    pub error_codes: BTreeMap<String, u64>,
    /// Replies that do not fit the request.
    pub wrong_replies: u64,
    pub connections_lost: u64,
    /// Requests without an answer.
    pub unanswered: u64,
    /// The first messages.
    pub messages: Vec<String>,
}

/// An entry for each interval since the beginning of the measurement.
#[derive(Serialize, Deserialize, Clone, Default, Debug)]
pub struct TimelineRows {
    pub interval_seconds: f64,
    /// Completions in the interval. Without any, its latencies are 0.
    pub completions: Vec<u64>,
    /// Latencies of the completions in the interval, in microseconds.
    pub p50_us: Vec<f64>,
    pub p99_us: Vec<f64>,
    pub max_us: Vec<f64>,
}

impl Results {
    pub fn runs(&self) -> &[Run] {
        match self {
            Results::Sweep(sweep) => &sweep.steps,
            Results::Run(run) => std::slice::from_ref(run),
        }
    }

    pub fn runs_mut(&mut self) -> &mut [Run] {
        match self {
            Results::Sweep(sweep) => &mut sweep.steps,
            Results::Run(run) => std::slice::from_mut(run),
        }
    }

    /// Whether no run has faults.
    pub fn is_clean(&self) -> bool {
        self.runs().iter().all(Run::is_clean)
    }

    /// Why a replay could not compare the final state.
    pub fn source_error(&self) -> Option<&str> {
        self.runs().iter().find_map(|run| run.replay.as_ref()?.source_error.as_deref())
    }

    /// One line for each limit that the results have missed.
    pub fn missed(&self, thresholds: &Thresholds) -> Vec<String> {
        match self {
            Results::Run(run) => run.missed(thresholds),
            Results::Sweep(sweep) => sweep.missed(thresholds).into_iter().collect(),
        }
    }

    /// Fails if the run, or a step of the sweep, has measured nothing.
    pub fn check_measured(&self) -> Result<(), String> {
        match self {
            Results::Run(run) => run.check_measured(),
            Results::Sweep(sweep) => {
                for (number, step) in (1..).zip(&sweep.steps) {
                    step.check_measured().map_err(|error| format!("step {number}: {error}"))?;
                }
                Ok(())
            }
        }
    }

    /// Reads a file with the output of [`to_json`].
    pub fn read(file: &Path) -> Result<Results, String> {
        let text = File::open(file).and_then(text::read).map_err(|error| format!("{}: {error}", file.display()))?;
        let results = Results::parse(&text)
            .map_err(|error| format!("{}: not the results of a run or a sweep: {error}", file.display()))?;
        match results {
            Results::Sweep(Sweep { steps, .. }) if steps.is_empty() => {
                Err(format!("{}: a sweep without steps", file.display()))
            }
            results => Ok(results),
        }
    }

    /// Parses the output of `--json`.
    pub fn parse(text: &str) -> serde_json::Result<Results> {
        /// The field that distinguishes a sweep from a run.
        #[derive(Deserialize)]
        #[serde(expecting = "the JSON object that --json writes")]
        struct Head {
            sweep: Option<IgnoredAny>,
        }
        match serde_json::from_str::<Head>(text)?.sweep {
            Some(_) => serde_json::from_str(text).map(Results::Sweep),
            None => serde_json::from_str(text).map(Results::Run),
        }
    }
}

impl Sweep {
    /// The message if no step keeps all limits. If the sweep has searched with these limits, its result decides.
    fn missed(&self, thresholds: &Thresholds) -> Option<String> {
        if let Some(found) = &self.highest_rate
            && found.max_latency == thresholds.max_latency_text()
            && thresholds.min_throughput.is_none()
        {
            return (found.rate == 0.0).then(|| format!("no rate keeps {}", found.max_latency));
        }
        let meets = |step: &Run| step.has_kept_up() && step.missed(thresholds).is_empty();
        let is_met = thresholds.is_empty() || self.steps.iter().any(meets);
        (!is_met).then(|| "no step meets the thresholds".to_owned())
    }

    /// Steps without a rate keep their order.
    pub fn sort_by_rate(&mut self) {
        self.steps.sort_by(|one, other| one.rate.unwrap_or_default().total_cmp(&other.rate.unwrap_or_default()));
    }
}

impl HighestRate {
    pub fn each_repetition(&self) -> &[f64] {
        if self.repetitions.is_empty() { std::slice::from_ref(&self.rate) } else { &self.repetitions }
    }
}

impl Run {
    /// One line for each limit that the run has missed.
    pub fn missed(&self, thresholds: &Thresholds) -> Vec<String> {
        let mut latencies = Vec::new();
        for (name, latency) in &self.latency_us {
            // The median would hide a stall in one repetition.
            let [_, max] = extremes(&self.values(|run| Some(run.latency_us.get(name)?.max)));
            latencies.push((name.as_str(), Latency { max, ..latency.clone() }.statistics()));
        }
        thresholds.missed_by(self.operations_per_second, &latencies)
    }

    /// The repetitions, or else the run itself.
    pub fn each_repetition(&self) -> &[Run] {
        if self.repetitions.is_empty() { std::slice::from_ref(self) } else { &self.repetitions }
    }

    /// A result of each repetition that has it.
    pub fn values(&self, value: impl Fn(&Run) -> Option<f64>) -> Vec<f64> {
        self.each_repetition().iter().filter_map(value).collect()
    }

    /// Whether two steps of sweeps have the same load.
    pub fn has_pace_of(&self, other: &Run) -> bool {
        self.connections == other.connections && self.outstanding == other.outstanding && self.rate == other.rate
    }

    /// False for an open loop that was past saturation. One operation may be in flight at any rate.
    pub fn has_kept_up(&self) -> bool {
        self.rate.is_none_or(|rate| self.operations as f64 + 1.0 >= SATURATED_BELOW * rate * self.seconds)
    }

    /// The results of a run with these options.
    pub fn new(options: &LoadOptions, outcome: &Outcome) -> Run {
        Run {
            op: options.op.name().to_owned(),
            reads_percent: options.reads_percent(),
            multi_parts: options.multi_parts(),
            spread: (options.spread != Spread::Turns).then(|| options.spread.name().to_owned()),
            size_bytes: options.size,
            connections: options.connections,
            rate: options.rate,
            outstanding: options.outstanding(),
            unbatched: options.unbatched,
            threads: options.threads,
            keys: options.keys(),
            warmup_seconds: options.warmup_ns() as f64 / 1e9,
            ..Run::measured(&options.target, outcome)
        }
    }

    /// The results without the description of the load.
    pub fn measured(target: &Target, outcome: &Outcome) -> Run {
        let summary = &outcome.summary;
        let window_ns = summary.window_ns.max(1) as f64;
        let seconds = window_ns / 1e9;
        let operations = summary.completed.max(1) as f64;
        let server_cpu_ns = summary.server_cpu_ns.map(|ns| ns as f64);
        let kinds = Kind::ALL.iter().zip(&summary.latencies).filter(|(_, histogram)| !histogram.is_empty());
        Run {
            servers: target.servers.clone(),
            access: target.access.describe().map(str::to_owned),
            seconds: thousandths(seconds),
            operations: summary.completed,
            operations_per_second: thousandths(summary.completed as f64 / seconds),
            longest_gap_us: us(summary.longest_gap.length_ns),
            longest_gap_began_seconds: thousandths(summary.longest_gap.began_ns as f64 / 1e9),
            latency_us: kinds.map(|(kind, histogram)| (kind.name().to_owned(), Latency::new(histogram))).collect(),
            by_server: ServerRow::of_all(target, summary, seconds),
            open_loop: outcome.backlog.map(|backlog| OpenLoop {
                send_lag_us: Latency::new(&summary.lag),
                backlog_peak: backlog.peak,
                backlog_limit: backlog.limit,
                held_back: backlog.held_back,
                never_sent: backlog.never_sent,
            }),
            sent_bytes_per_second: thousandths(summary.wire.sent_bytes as f64 / seconds),
            received_bytes_per_second: thousandths(summary.wire.received_bytes as f64 / seconds),
            generator_cpu_us_per_op: thousandths(summary.cpu_ns as f64 / 1e3 / operations),
            generator_cpu_cores: thousandths(summary.cpu_ns as f64 / window_ns),
            server_cpu_us_per_op: server_cpu_ns.map(|ns| thousandths(ns / 1e3 / operations)),
            server_cpu_cores: server_cpu_ns.map(|ns| thousandths(ns / window_ns)),
            prepare_seconds: thousandths(outcome.prepare_ns as f64 / 1e9),
            clean_up_seconds: thousandths(outcome.clean_up_ns as f64 / 1e9),
            kept: outcome.kept.clone(),
            faults: FaultCounts::new(&outcome.faults),
            recovery: Recovered::new(&outcome.recovery),
            during: outcome.during.as_ref().map(SideCommand::new),
            timeline: TimelineRows::new(&summary.timeline),
            ..Run::default()
        }
    }
}

impl Run {
    /// Fails if the run, or one of its repetitions, has neither a throughput nor a latency.
    pub fn check_measured(&self) -> Result<(), String> {
        for run in &self.repetitions {
            run.check_measured()?;
        }
        if self.operations > 0 || !self.latency_us.is_empty() {
            return Ok(());
        }
        let cause = if !self.is_clean() {
            "see faults"
        } else if self.seconds == 0.0 && self.warmup_seconds > 0.0 {
            "the load ended in the warm-up; raise --count or --keys, or lower --warmup"
        } else {
            "no operation was completed in time; raise --duration"
        };
        Err(format!("nothing was measured: {cause}"))
    }

    /// Whether there were no faults. If a command was to disturb the server, lost connections are expected.
    pub fn is_clean(&self) -> bool {
        let FaultCounts { error_replies, wrong_replies, connections_lost, unanswered, .. } = self.faults;
        let all_answered = error_replies + wrong_replies + unanswered == 0;
        match &self.during {
            Some(command) => all_answered && command.failure.is_none(),
            None => all_answered && connections_lost == 0,
        }
    }
}

impl ServerRow {
    /// Empty for a single server.
    fn of_all(target: &Target, summary: &Summary, seconds: f64) -> Vec<ServerRow> {
        let servers = target.address().map(|address| address.servers).unwrap_or_default();
        let mut rows = Vec::new();
        if servers.len() == 1 {
            return rows;
        }
        for (index, server) in servers.iter().enumerate() {
            let record = summary.servers.get(index);
            let latency = record.map(|record| &record.latency).filter(|latency| !latency.is_empty());
            rows.push(ServerRow {
                server: server_name(server),
                operations_per_second: thousandths(record.map_or(0, |record| record.completed) as f64 / seconds),
                latency_us: latency.map(Latency::new),
            });
        }
        rows
    }
}

impl Recovered {
    fn new(recovery: &Recovery) -> Option<Recovered> {
        (recovery.reconnects > 0 || recovery.expired > 0).then(|| Recovered {
            reconnects: recovery.reconnects,
            sessions_expired: recovery.expired,
            requests_repeated: recovery.repeated,
            outage_us: Latency::new(&recovery.outage),
        })
    }
}

impl SideCommand {
    fn new(during: &CommandRun) -> SideCommand {
        let seconds = |ns: Option<u64>| ns.map(|ns| thousandths(ns as f64 / 1e9));
        SideCommand {
            command: during.command.clone(),
            began_seconds: seconds(during.began_ns),
            ended_seconds: seconds(during.ended_ns),
            failure: during.failure.clone(),
        }
    }
}

impl Latency {
    /// In the order of `crate::numbers::STATISTICS`.
    pub fn statistics(&self) -> [f64; 7] {
        [self.p50, self.p90, self.p99, self.p99_9, self.p99_99, self.max, self.mean]
    }

    /// From a histogram in nanoseconds.
    pub fn new(histogram: &Histogram<u64>) -> Latency {
        let at = |quantile| us(histogram.value_at_quantile(quantile));
        Latency {
            count: histogram.len(),
            p50: at(0.5),
            p90: at(0.9),
            p99: at(0.99),
            p99_9: at(0.999),
            p99_99: at(0.9999),
            max: us(histogram.max()),
            mean: thousandths(histogram.mean() / 1e3),
            curve: histogram
                .iter_quantiles(CURVE_POINTS_PER_HALVING)
                .map(|step| (step.quantile_iterated_to(), us(step.value_iterated_to().min(histogram.max()))))
                .collect(),
        }
    }
}

impl FaultCounts {
    fn new(faults: &Faults) -> FaultCounts {
        let codes = faults.refused.iter().map(|((kind, err), count)| (format!("{kind} {err}"), *count));
        FaultCounts {
            error_replies: faults.refused_total(),
            error_codes: codes.collect(),
            wrong_replies: faults.wrong,
            connections_lost: faults.lost,
            unanswered: faults.unanswered,
            messages: faults.messages.clone(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.error_replies == 0 && self.wrong_replies == 0 && self.connections_lost == 0 && self.unanswered == 0
    }
}

impl TimelineRows {
    fn new(timeline: &Timeline) -> TimelineRows {
        let mut rows =
            TimelineRows { interval_seconds: timeline.interval_ns() as f64 / 1e9, ..TimelineRows::default() };
        for histogram in timeline.intervals() {
            rows.completions.push(histogram.len());
            rows.p50_us.push(us(histogram.value_at_quantile(0.5)));
            rows.p99_us.push(us(histogram.value_at_quantile(0.99)));
            rows.max_us.push(us(histogram.max()));
        }
        rows
    }
}

/// Converts nanoseconds to microseconds.
pub fn us(ns: u64) -> f64 {
    ns as f64 / 1e3
}

fn thousandths(number: f64) -> f64 {
    (number * 1e3).round() / 1e3
}

/// JSON that is easy to read: one field per line, with lists on one line.
pub fn to_json(results: &impl Serialize) -> String {
    let mut text = Vec::new();
    let formatter = Layout { objects: PrettyFormatter::new() };
    results.serialize(&mut Serializer::with_formatter(&mut text, formatter)).expect("a Vec takes any bytes");
    text.push(b'\n');
    String::from_utf8(text).expect("JSON is UTF-8")
}

/// A formatter with one field per line, but lists of numbers and strings on one line.
struct Layout {
    objects: PrettyFormatter<'static>,
}

impl Formatter for Layout {
    fn begin_array<W: ?Sized + io::Write>(&mut self, writer: &mut W) -> io::Result<()> {
        writer.write_all(b"[")
    }

    fn end_array<W: ?Sized + io::Write>(&mut self, writer: &mut W) -> io::Result<()> {
        writer.write_all(b"]")
    }

    fn begin_object<W: ?Sized + io::Write>(&mut self, writer: &mut W) -> io::Result<()> {
        self.objects.begin_object(writer)
    }

    fn end_object<W: ?Sized + io::Write>(&mut self, writer: &mut W) -> io::Result<()> {
        self.objects.end_object(writer)
    }

    fn begin_object_key<W: ?Sized + io::Write>(&mut self, writer: &mut W, first: bool) -> io::Result<()> {
        self.objects.begin_object_key(writer, first)
    }

    fn begin_object_value<W: ?Sized + io::Write>(&mut self, writer: &mut W) -> io::Result<()> {
        self.objects.begin_object_value(writer)
    }

    fn end_object_value<W: ?Sized + io::Write>(&mut self, writer: &mut W) -> io::Result<()> {
        self.objects.end_object_value(writer)
    }
}

#[cfg(test)]
pub mod tests {
    use super::*;
    use crate::thresholds::latency_limit;

    /// A run of sets for one second.
    pub fn example(operations_per_second: f64, p50: f64, p99: f64) -> Run {
        let curve = vec![(0.5, p50), (1.0, p99)];
        let latency = Latency { count: 1000, p50, p90: p50, p99, p99_9: p99, p99_99: p99, max: p99, mean: p50, curve };
        Run {
            op: "set".to_owned(),
            seconds: 1.0,
            operations: operations_per_second as u64,
            operations_per_second,
            latency_us: BTreeMap::from([("set".to_owned(), latency)]),
            ..Run::default()
        }
    }

    pub fn thresholds(max_latency: &str) -> Thresholds {
        Thresholds { max_latency: vec![latency_limit(max_latency).unwrap()], min_throughput: None }
    }

    #[test]
    fn each_field_has_a_line_and_lists_have_no_line_breaks() {
        let value = serde_json::json!({ "a\"b": { "x": [1.5, [2, "c\\\n"]] }, "empty": {} });
        let expected = "{\n  \"a\\\"b\": {\n    \"x\": [1.5,[2,\"c\\\\\\n\"]]\n  },\n  \"empty\": {}\n}\n";
        assert_eq!(to_json(&value), expected);
    }
}
