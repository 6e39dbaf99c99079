//! The command line. Its documentation is the text of `--help`.

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand, ValueEnum};
use ringkeeper_tools::secured::settings::{Access, Settings};

use crate::thresholds::Thresholds;

/// Most keys of a load that lists them. Their names must fit into one frame.
const LISTED_KEYS_MAX: u32 = 50_000;

/// A benchmark for the latency and the throughput of a ZooKeeper server
///
/// The program creates its own znodes, sends requests, checks every reply, prints a table and deletes the znodes.
/// Without --rate, each connection always has --outstanding requests in flight. With --rate, requests are sent at
/// fixed times, whether the server keeps up or not.
///
/// Exit codes: 0 after a benchmark, 1 if it had wrong replies or lost connections, 2 if nothing was measured, 3 if
/// it missed a threshold.
#[derive(Parser, Debug)]
#[command(name = "ringkeeper-latency", version, args_conflicts_with_subcommands = true, after_help = EXAMPLES)]
pub struct Options {
    /// Another action than a load.
    #[command(subcommand)]
    pub command: Option<Command>,
    /// The load.
    #[command(flatten)]
    pub load: LoadOptions,
}

const EXAMPLES: &str = "\
Examples:
  ringkeeper-latency --servers 10.0.0.5:2181                write as fast as the server can
  ringkeeper-latency --op get --rate 1000 --duration 30     read 1000 times a second for 30 s
  ringkeeper-latency --servers zk1:2281 --ca ca.pem         connect by TLS
  ringkeeper-latency --json run.json                        keep the results
  ringkeeper-latency --rate 1000 --max-latency p99=10ms     fail if the server is slower
  ringkeeper-latency compare before.json run.json           show two results in one table
  ringkeeper-latency plot run.json --out pictures           draw them";

/// Another action than a load.
#[derive(Subcommand, Debug)]
pub enum Command {
    /// Measure this machine without a server: durable writes, and round trips over loopback
    #[command(after_help = "Example:\n  ringkeeper-latency probe --dir /var/lib/zookeeper")]
    Probe(ProbeOptions),
    /// Draw the results of --json, several of them in one picture
    #[command(after_help = "Example:\n  ringkeeper-latency plot before=a.json after=b.json --out comparison")]
    Plot(PlotOptions),
    /// Show two results of --json in one table. Thresholds and the exit code apply to the second
    #[command(after_help = "Example:\n  ringkeeper-latency compare apache.json ringkeeper.json --max-regression 10")]
    Compare(CompareOptions),
}

/// Options of a load.
#[derive(Args, Clone, Debug)]
pub struct LoadOptions {
    /// The servers. Connections are spread over them; a lost one is reopened at the next server.
    #[arg(
        long,
        alias = "server",
        value_name = "HOST:PORT,..",
        value_delimiter = ',',
        default_value = "127.0.0.1:2181"
    )]
    pub servers: Vec<String>,
    /// Use TLS, and trust servers with certificates from this CA.
    #[arg(long, value_name = "FILE")]
    pub ca: Option<PathBuf>,
    /// Use TLS with this client certificate. Its key is in the same file, or in NAME.key for NAME.crt.
    #[arg(long, value_name = "FILE")]
    pub cert: Option<PathBuf>,
    /// Log in by SASL with the USER:PASSWORD in this file.
    #[arg(long, value_name = "FILE")]
    pub login_file: Option<PathBuf>,
    /// A Java properties file for clients, which can enable TLS and SASL. CLIENT_JVMFLAGS can do that too.
    #[arg(long, value_name = "FILE")]
    pub client_configuration: Option<PathBuf>,
    /// The settings from these files.
    #[arg(skip)]
    pub access: Access,
    /// The operation of each request.
    #[arg(long, value_enum, default_value_t = Op::Set)]
    pub op: Op,
    /// With --op mixed: the percentage of gets. The others are sets.
    #[arg(long, value_name = "PERCENT", default_value_t = 90, value_parser = clap::value_parser!(u32).range(0..=100))]
    pub reads: u32,
    /// With --op multi: the number of setData in each.
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub multi: u32,
    /// How the requests choose their znodes.
    #[arg(long, value_enum, default_value_t = Spread::Turns)]
    pub spread: Spread,
    /// The size of the data in each znode.
    #[arg(long, value_name = "BYTES", default_value_t = 1024, value_parser = clap::value_parser!(u32).range(0..=1_040_000))]
    pub size: u32,
    /// The number of sessions, each on its own connection.
    #[arg(long, value_name = "N", default_value_t = 32, value_parser = clap::value_parser!(u32).range(1..=20_000))]
    pub connections: u32,
    /// Outstanding requests per connection: the next is sent when a reply arrives.
    #[arg(long, value_name = "N", default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub outstanding: u32,
    /// Send each request with a system call of its own, as Apache's Java client does. Otherwise, requests that are
    /// ready together share a packet.
    #[arg(long)]
    pub unbatched: bool,
    /// Give each key an ACL with only the identity of --cert or --login-file, which the server checks for each request.
    #[arg(long)]
    pub acl: bool,
    /// Send this many requests per second over all connections, instead of --outstanding. Latency counts from the time
    /// when a request was due.
    #[arg(long, value_name = "OPS_PER_SECOND", conflicts_with = "outstanding", value_parser = positive)]
    pub rate: Option<f64>,
    /// The duration of the benchmark [default: 10, or until --count is reached].
    #[arg(long, value_name = "SECONDS", value_parser = positive)]
    pub duration: Option<f64>,
    /// How long to send requests before the benchmark begins [default: 2, or 0 with --count or --op delete].
    #[arg(long, value_name = "SECONDS", value_parser = not_negative)]
    pub warmup: Option<f64>,
    /// Stop after this many requests, including those of the warm-up.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=4_000_000_000))]
    pub count: Option<u64>,
    /// The number of znodes that are created before the benchmark [default: 1000; for delete 100000, for watch 1, for
    /// discovery 100, for poll 5, for create, session, resume and lock none].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=100_000_000))]
    pub keys: Option<u32>,
    /// The znode below which the program creates its own.
    #[arg(long, value_name = "PATH", default_value = "/ringkeeper-latency", value_parser = prefix)]
    pub prefix: String,
    /// The session timeout. If no server opens a session within this time at the start, the program fails.
    #[arg(long, value_name = "MS", default_value_t = 30_000)]
    pub session_timeout: u32,
    /// The number of threads that send requests. One is enough for most servers.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=64))]
    pub threads: u32,
    /// Measure repeatedly with more and more load, until the server is saturated. Each step takes --warmup and
    /// --duration.
    #[arg(long, value_enum, conflicts_with_all = ["rate", "count", "hgrm", "timeseries", "max_latency", "min_throughput"])]
    pub sweep: Option<SweepBy>,
    /// With --sweep: the load of each step, in requests per second or in outstanding requests [default: chosen by the
    /// program].
    #[arg(long, value_name = "N,..", value_delimiter = ',', requires = "sweep", value_parser = positive)]
    pub steps: Vec<f64>,
    /// A shell command to run in the middle of the benchmark, such as 'kill -9 123' for one of the servers. Lost
    /// connections then do not count as faults, and the table shows how long there were no replies.
    #[arg(long, value_name = "COMMAND", conflicts_with_all = ["sweep", "count"])]
    pub during: Option<String>,
    /// When to run that command, from the beginning of the benchmark [default: after a quarter of it].
    #[arg(long, value_name = "SECONDS", requires = "during", value_parser = not_negative)]
    pub during_at: Option<f64>,
    /// Keep the znodes at the end.
    #[arg(long)]
    pub keep: bool,
    /// The process of a server on this machine, whose CPU time the table shows. For several processes, separated by
    /// commas, it shows the sum.
    #[arg(long, value_name = "PID", value_delimiter = ',')]
    pub server_pid: Vec<u32>,
    /// Write the results to a file for `plot` and other programs.
    #[arg(long, value_name = "FILE")]
    pub json: Option<PathBuf>,
    /// Write the distribution of all latencies in HdrHistogram's text form, in microseconds.
    #[arg(long, value_name = "FILE")]
    pub hgrm: Option<PathBuf>,
    /// Write completions and latencies over time as CSV, in microseconds. A line covers 20 ms, or more if the
    /// benchmark takes more than 30 s.
    #[arg(long, value_name = "FILE")]
    pub timeseries: Option<PathBuf>,
    /// Print each latency with its unit, as at a terminal. Otherwise the table has plain microseconds.
    #[arg(long)]
    pub human: bool,
    #[command(flatten)]
    pub thresholds: Thresholds,
}

/// Settings of the probe.
#[derive(Args, Clone, Debug)]
pub struct ProbeOptions {
    /// A directory on the disk to measure. The program creates a file of 64 MiB there, and deletes it.
    #[arg(long, value_name = "DIR")]
    pub dir: PathBuf,
    /// The duration of each of the three benchmarks.
    #[arg(long, value_name = "SECONDS", default_value_t = 3.0, value_parser = positive)]
    pub seconds: f64,
    /// Write the results as JSON.
    #[arg(long, value_name = "FILE")]
    pub json: Option<PathBuf>,
    /// Print each latency with its unit, as at a terminal. Otherwise the table has plain microseconds.
    #[arg(long)]
    pub human: bool,
}

/// Settings of a comparison.
#[derive(Args, Clone, Debug)]
pub struct CompareOptions {
    /// The baseline, a file from --json. NAME is for its column [default: the name of the file].
    #[arg(value_name = "[NAME=]FIRST")]
    pub first: String,
    /// The other file.
    #[arg(value_name = "[NAME=]SECOND")]
    pub second: String,
    /// Exit with 3 if the throughput, a p50 or a p99 is worse by more than this.
    #[arg(long, value_name = "PERCENT", value_parser = not_negative)]
    pub max_regression: Option<f64>,
    #[command(flatten)]
    pub thresholds: Thresholds,
}

/// Settings of the pictures.
#[derive(Args, Clone, Debug)]
pub struct PlotOptions {
    /// Files from --json. NAME is for the legend [default: the name of the file].
    #[arg(value_name = "[NAME=]FILE", required = true, num_args = 1..=8)]
    pub results: Vec<String>,
    /// The path of the pictures: PREFIX-percentiles, PREFIX-timeline and PREFIX-throughput, each as .png and .svg.
    /// Pictures without data in the results are left out.
    #[arg(long, value_name = "PREFIX", default_value = "latency")]
    pub out: PathBuf,
    /// The heading of the pictures [default: the measured load].
    #[arg(long, value_name = "TEXT")]
    pub title: Option<String>,
}

/// The operation of a load.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum Op {
    /// setData
    Set,
    /// Create a new znode
    Create,
    /// getData
    Get,
    /// Delete a znode
    Delete,
    /// getData or setData, see --reads
    Mixed,
    /// Several setData in one transaction, see --multi
    Multi,
    /// One session writes; all others watch, and set their watches again after each event
    Watch,
    /// Open a session on a new connection, and close it
    Session,
    /// Resume an open session on a new connection, as clients do after a failover
    Resume,
    /// Acquire and release one lock, for which all sessions compete
    Lock,
    /// Append to a queue of --keys items, list it, read the new item and remove the oldest
    Queue,
    /// One more than --keys members joins or leaves; all other sessions watch, and list the members again
    Discovery,
    /// List --keys members, and read each
    Poll,
    /// A znode changes in a tree of --keys; all other sessions have a recursive watch, and read it
    Cache,
}

/// How requests choose their keys.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum Spread {
    /// One after the other
    Turns,
    /// At random, all equally often
    Even,
    /// At random, some much more often than others: the k-th znode of a connection 1/k times as often as its first
    Skewed,
}

impl Spread {
    /// The name in options and results.
    pub fn name(self) -> &'static str {
        match self {
            Spread::Turns => "turns",
            Spread::Even => "even",
            Spread::Skewed => "skewed",
        }
    }
}

/// The quantity that grows from step to step of a sweep.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum SweepBy {
    /// More requests per second
    Rate,
    /// More outstanding requests, up to --connections x --outstanding
    Concurrency,
}

impl SweepBy {
    /// The name in options and results.
    pub fn name(self) -> &'static str {
        match self {
            SweepBy::Rate => "rate",
            SweepBy::Concurrency => "concurrency",
        }
    }
}

impl Op {
    /// The name in options and reports.
    pub fn name(self) -> &'static str {
        match self {
            Op::Set => "set",
            Op::Create => "create",
            Op::Get => "get",
            Op::Delete => "delete",
            Op::Mixed => "mixed",
            Op::Multi => "multi",
            Op::Watch => "watch",
            Op::Session => "session",
            Op::Resume => "resume",
            Op::Lock => "lock",
            Op::Queue => "queue",
            Op::Discovery => "discovery",
            Op::Poll => "poll",
            Op::Cache => "cache",
        }
    }

    /// Whether one operation has the several requests of an application.
    pub fn is_recipe(self) -> bool {
        matches!(self, Op::Lock | Op::Queue | Op::Discovery | Op::Poll | Op::Cache)
    }

    /// Whether one session writes, and all others watch.
    pub fn has_watchers(self) -> bool {
        matches!(self, Op::Watch | Op::Discovery | Op::Cache)
    }

    /// Whether connections can have several unanswered operations, and be spread over threads.
    fn is_pipelined(self) -> bool {
        !self.is_recipe() && !matches!(self, Op::Watch | Op::Session | Op::Resume)
    }
}

impl LoadOptions {
    /// Checks combinations of options that the parser does not know.
    pub fn check(&self) -> Result<(), String> {
        let (multi, connections) = (u64::from(self.multi), u64::from(self.connections));
        let is_plain = matches!(self.op, Op::Set | Op::Create | Op::Get | Op::Mixed | Op::Multi);
        let op = self.op.name();
        if self.op == Op::Multi && u64::from(self.keys()) / connections < multi {
            let keys = multi * connections;
            return Err(format!("a multi of {multi} needs as many keys for each connection: --keys {keys}"));
        }
        if self.op.has_watchers() && connections < 2 {
            return Err("a fan-out needs a connection that writes and one that watches: --connections 2".to_owned());
        }
        if matches!(self.op, Op::Queue | Op::Discovery | Op::Poll) && self.keys() > LISTED_KEYS_MAX {
            return Err(format!("--op {op} lists all keys in one reply: at most --keys {LISTED_KEYS_MAX}"));
        }
        if self.sweep.is_some() && !is_plain {
            return Err(format!("a sweep cannot have --op {op}: only set, create, get, mixed and multi"));
        }
        if self.during.is_some() && !is_plain {
            return Err(format!("--during cannot have --op {op}: only set, create, get, mixed and multi"));
        }
        if self.acl && !is_plain {
            return Err(format!("--acl cannot have --op {op}: only set, create, get, mixed and multi"));
        }
        if self.threads > 1 && !self.op.is_pipelined() {
            return Err(format!("--op {op} has one thread: leave out --threads"));
        }
        for file in [&self.json, &self.hgrm, &self.timeseries].into_iter().flatten() {
            // Checked now, because a failure after the measurement would lose the results.
            let dir = file.parent().filter(|dir| !dir.as_os_str().is_empty());
            if let Some(dir) = dir.filter(|dir| !dir.is_dir()) {
                return Err(format!("{}: there is no directory {}", file.display(), dir.display()));
            }
        }
        Ok(())
    }

    /// Reads the files and variables with the settings for connecting.
    pub fn read_access(&mut self) -> Result<(), String> {
        let mut settings = Settings::read(self.client_configuration.as_deref(), |_, _| Ok(()))?;
        settings.take_files(self.ca.as_deref(), self.cert.as_deref(), self.login_file.as_deref());
        self.access = settings.access()?;
        let has_certificate = self.access.tls.as_ref().is_some_and(|tls| tls.client_auth_cert_resolver.has_certs());
        if self.acl && !has_certificate && self.access.login.is_none() {
            return Err("--acl needs an identity: use --cert or --login-file".to_owned());
        }
        Ok(())
    }

    /// The percentage of gets, if the operation uses it.
    pub fn reads_percent(&self) -> Option<u32> {
        (self.op == Op::Mixed).then_some(self.reads)
    }

    /// Number of znodes to create before the measurement.
    pub fn keys(&self) -> u32 {
        match (self.op, self.keys) {
            (Op::Create | Op::Session | Op::Resume | Op::Lock, _) => 0,
            (Op::Watch, keys) => keys.unwrap_or(1),
            (_, Some(keys)) => keys,
            (Op::Delete, None) => self.count.map_or(100_000, |count| count as u32),
            (Op::Discovery, None) => 100,
            (Op::Poll, None) => 5,
            (_, None) => 1_000,
        }
    }

    /// Unanswered requests per connection, for a closed loop.
    pub fn outstanding(&self) -> Option<u32> {
        let is_said = self.rate.is_none() && self.op.is_pipelined();
        is_said.then_some(self.outstanding)
    }

    /// Number of setData in a multi, if the operation uses it.
    pub fn multi_parts(&self) -> Option<u32> {
        (self.op == Op::Multi).then_some(self.multi)
    }

    /// When to run the command, from the beginning of the measurement.
    pub fn during_at_ns(&self) -> u64 {
        self.during_at.map_or_else(|| self.duration_ns().unwrap_or(0) / 4, seconds_to_ns)
    }

    /// Length of the measurement in nanoseconds. `None` means until the count is reached.
    pub fn duration_ns(&self) -> Option<u64> {
        let default = if self.count.is_some() { None } else { Some(10.0) };
        self.duration.or(default).map(seconds_to_ns)
    }

    /// Length of the warm-up in nanoseconds.
    pub fn warmup_ns(&self) -> u64 {
        let is_limited = self.count.is_some() || self.op == Op::Delete;
        seconds_to_ns(self.warmup.unwrap_or(if is_limited { 0.0 } else { 2.0 }))
    }
}

fn seconds_to_ns(seconds: f64) -> u64 {
    (seconds * 1e9) as u64
}

fn not_negative(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(number) if (0.0..=1e9).contains(&number) => Ok(number),
        _ => Err("expected a number from 0 to 1e9".to_owned()),
    }
}

fn positive(text: &str) -> Result<f64, String> {
    not_negative(text).and_then(|number| if number > 0.0 { Ok(number) } else { Err("expected more than 0".to_owned()) })
}

fn prefix(text: &str) -> Result<String, String> {
    let components = text.strip_prefix('/').map(|rest| rest.split('/'));
    if components.is_some_and(|mut names| names.all(|name| !matches!(name, "" | "." | ".."))) {
        Ok(text.to_owned())
    } else {
        Err("expected a znode path other than /, such as /bench".to_owned())
    }
}
