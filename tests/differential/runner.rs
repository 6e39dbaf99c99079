//! Sends the same requests to two servers, and compares their answers byte for byte, except for values that may differ.
//!
//! ```text
//! differential --left HOST:PORT --right HOST:PORT                 a fixed range of seeds, and some random ones
//! differential --left … --right … --seeds 0..100000 --fresh 0     longer
//! differential --left … --right … --replay FILE…                  scripts, see script.rs
//! ```
//!
//! The left server is the reference. Both must serve no other clients, start with empty directories, allow any number
//! of connections, and know `super:admin` as the super user. Exit code 0: no difference; 1: a difference; 2: invalid
//! usage; 3: a server cannot be reached, or there were too few requests.

mod generate;
mod plant;
mod records;
mod rename;
mod run;
mod script;
mod shrink;

use std::net::{SocketAddr, ToSocketAddrs};
use std::ops::Range;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Instant, SystemTime, UNIX_EPOCH};
use std::{fs, io, thread};

use clap::Parser;

use crate::plant::Plant;
use crate::rename::{Line, Zxids, difference};
use crate::script::Step;

/// Most differences that are reported. Further ones most likely have the same cause.
const REPORTS_MAX: usize = 8;

/// How often a difference in the distances of zxids must repeat.
const RETRIES: usize = 3;

/// How often the left server runs a script again, to find out whether it may also answer like the right one.
const LEFT_AGAIN: usize = 6;

/// At most one script in this many may have random answers of the left server. With more, there is another problem.
const CHANCE_PART: usize = 50;

#[derive(Parser)]
#[command(about = "Asks two servers the same and compares what they answer")]
struct Options {
    /// The reference server
    #[arg(long, value_parser = address)]
    left: SocketAddr,
    /// The server under test
    #[arg(long, value_parser = address)]
    right: SocketAddr,
    /// Seeds of the scripts
    #[arg(long, default_value = "0..6000", value_parser = seeds)]
    seeds: Range<u64>,
    /// Number of additional random seeds. They start at RINGKEEPER_TEST_SEED, or depend on the clock
    #[arg(long, default_value_t = 300)]
    fresh: u64,
    /// Scripts that run at the same time
    #[arg(long, default_value_t = 12)]
    jobs: usize,
    /// Run these scripts instead, one after the other
    #[arg(long, num_args = 1.., value_name = "FILE")]
    replay: Vec<PathBuf>,
    /// Print the servers' answers to a replayed script
    #[arg(long)]
    show: bool,
    /// Print the scripts of the seeds without running them
    #[arg(long)]
    print: bool,
    /// Leave out an operation. Can be given more than once
    #[arg(long, value_name = "OPERATION")]
    without: Vec<String>,
    /// Add an error to the answers of the right server, which the comparison must find
    #[arg(long, value_enum)]
    plant: Option<Plant>,
    /// Fail if there were fewer requests
    #[arg(long, default_value_t = 0)]
    requests_min: usize,
}

fn address(text: &str) -> Result<SocketAddr, String> {
    let mut found = text.to_socket_addrs().map_err(|error| error.to_string())?;
    found.next().ok_or_else(|| "no address".to_owned())
}

fn seeds(text: &str) -> Result<Range<u64>, String> {
    let (start, end) = text.split_once("..").ok_or("such as 0..6000")?;
    let number = |text: &str| text.parse().map_err(|_| format!("{text} is no number"));
    Ok(number(start)?..number(end)?)
}

struct Case {
    name: String,
    steps: Vec<Step>,
    zxids: Zxids,
}

/// What one server answered in one run of a script.
struct Answers {
    trace: run::Trace,
    /// The znode below which the script ran.
    root: String,
}

/// The servers and the results so far.
struct Runner {
    options: Options,
    /// Counts runs, so that each has its own root.
    runs: AtomicUsize,
    /// Differs from earlier runs on the same servers.
    first_root: usize,
    requests: AtomicUsize,
    differences: AtomicUsize,
    /// Number of scripts with random answers of the left server.
    chances: AtomicUsize,
    /// Prevents mixed reports.
    report: Mutex<()>,
}

fn main() -> ExitCode {
    let options = Options::parse();
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970");
    let runner = Runner {
        runs: AtomicUsize::new(0),
        first_root: (now.as_secs() % 1000) as usize * 100_000,
        requests: AtomicUsize::new(0),
        differences: AtomicUsize::new(0),
        chances: AtomicUsize::new(0),
        report: Mutex::new(()),
        options,
    };
    if runner.options.print {
        for seed in runner.options.seeds.clone() {
            println!("# seed {seed}");
            runner.case(seed).steps.iter().for_each(|step| print!("{step}"));
        }
        return ExitCode::SUCCESS;
    }
    let begin = Instant::now();
    let given = std::env::var("RINGKEEPER_TEST_SEED").ok().and_then(|seed| seed.parse().ok());
    let fresh = given.unwrap_or(now.as_nanos() as u64);
    let (count, result) = if runner.options.replay.is_empty() { runner.generated(fresh) } else { runner.replayed() };
    let (requests, differences) = (runner.requests.into_inner(), runner.differences.into_inner());
    let chances = runner.chances.into_inner();
    println!(
        "{count} scripts, {requests} requests to each server, {differences} differences, {chances} answered by chance, \
         {:.0} s",
        begin.elapsed().as_secs_f64()
    );
    if let Err(error) = result {
        eprintln!("differential: {error}");
        return ExitCode::from(3);
    }
    if chances > count.div_ceil(CHANCE_PART) {
        eprintln!("differential: more than one script in {CHANCE_PART} is answered by chance");
        return ExitCode::from(3);
    }
    if requests < runner.options.requests_min {
        eprintln!("differential: fewer than {} requests", runner.options.requests_min);
        return ExitCode::from(3);
    }
    if differences == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

impl Runner {
    fn replayed(&self) -> (usize, Result<(), String>) {
        let files = &self.options.replay;
        let result = files.iter().try_for_each(|file| {
            let name = file.display().to_string();
            let text = fs::read_to_string(file).map_err(|error| format!("{name}: {error}"))?;
            let steps = script::parse(&text).map_err(|error| format!("{name}: {error}"))?;
            // Scripts from files were written by hand or shrunk, and run alone.
            let case = Case { name, steps, zxids: if text.contains("# alone") { Zxids::Distance } else { Zxids::Own } };
            if self.options.show {
                let (left, right) = self.both(&case.steps, case.zxids).map_err(|error| error.to_string())?;
                print_both(&case.steps, &left, &right);
            }
            self.check(&case).map_err(|error| format!("{}: {error}", case.name))
        });
        (files.len(), result)
    }

    fn generated(&self, now: u64) -> (usize, Result<(), String>) {
        let mut fresh = ringkeeper_testkit::Random::new(now);
        let fresh: Vec<u64> = (0..self.options.fresh).map(|_| fresh.next()).collect();
        if !fresh.is_empty() {
            println!("fresh seeds: {fresh:?}");
        }
        let seeds: Vec<u64> = self.options.seeds.clone().chain(fresh).collect();
        let (alone, together): (Vec<u64>, Vec<u64>) =
            seeds.iter().partition(|seed| self.case(**seed).zxids == Zxids::Distance);
        // First those that must run alone, so that no effects of others, such as expired sessions, come in between.
        let result = self.run_all(&alone, 1).and_then(|()| self.run_all(&together, self.options.jobs));
        (seeds.len(), result)
    }

    fn case(&self, seed: u64) -> Case {
        let generated = generate::script(seed, &self.options.without);
        let steps = script::parse(&generated.text).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        let zxids = if generated.tidy { Zxids::Distance } else { Zxids::Own };
        Case { name: format!("seed {seed}"), steps, zxids }
    }

    fn run_all(&self, seeds: &[u64], jobs: usize) -> Result<(), String> {
        let next = AtomicUsize::new(0);
        let failed = Mutex::new(None);
        let work = || {
            while let Some(seed) = seeds.get(next.fetch_add(1, Ordering::Relaxed)) {
                if self.differences.load(Ordering::Relaxed) >= REPORTS_MAX {
                    return;
                }
                if let Err(error) = self.check(&self.case(*seed)) {
                    let mut failed = failed.lock().expect("no thread panics while it holds the lock");
                    failed.get_or_insert(format!("seed {seed}: {error}"));
                    next.store(seeds.len(), Ordering::Relaxed);
                }
            }
        };
        thread::scope(|scope| (0..jobs.max(1)).for_each(|_| drop(scope.spawn(work))));
        failed.into_inner().expect("no thread panics while it holds the lock").map_or(Ok(()), Err)
    }

    fn check(&self, case: &Case) -> io::Result<()> {
        let (mut left, mut right) = self.run_both(&case.steps)?;
        let agree = |left: &Answers, right: &Answers, zxids| {
            let (left, right) = comparable(&case.steps, left, right, zxids);
            difference(&left, &right).is_none()
        };
        // A session of an earlier script may have expired in between, which uses a zxid. That does not repeat, and it
        // changes only the distances of zxids.
        for _ in 0..RETRIES {
            if agree(&left, &right, case.zxids) || !agree(&left, &right, Zxids::Own) {
                break;
            }
            println!("repeated, because only the distances of zxids differ: {}", case.name);
            (left, right) = self.run_both(&case.steps)?;
        }
        if agree(&left, &right, case.zxids) {
            return Ok(());
        }
        // Some answers of an Apache server depend on chance, such as whether the last reply on a closing connection
        // arrives. It is enough if it sometimes answers like the right one.
        for _ in 0..LEFT_AGAIN {
            if agree(&self.run_one(self.options.left, &case.steps)?, &right, case.zxids) {
                self.chances.fetch_add(1, Ordering::Relaxed);
                println!("answered by chance: {}", case.name);
                return Ok(());
            }
        }
        let _turn = self.report.lock().expect("no thread panics while it holds the lock");
        if self.differences.fetch_add(1, Ordering::Relaxed) < REPORTS_MAX {
            let (left, right) = comparable(&case.steps, &left, &right, case.zxids);
            self.report(case, &left, &right);
        }
        Ok(())
    }

    /// The answers of both servers to a script, as lines that must be equal.
    fn both(&self, steps: &[Step], zxids: Zxids) -> io::Result<(Vec<Line>, Vec<Line>)> {
        let (left, right) = self.run_both(steps)?;
        Ok(comparable(steps, &left, &right, zxids))
    }

    fn run_both(&self, steps: &[Step]) -> io::Result<(Answers, Answers)> {
        let left = self.run_one(self.options.left, steps)?;
        let mut right = self.run_one(self.options.right, steps)?;
        let is_first = self.requests.fetch_add(left.trace.requests, Ordering::Relaxed) == 0;
        if let Some(plant) = self.options.plant {
            plant.apply(&mut right.trace, is_first);
        }
        Ok((left, right))
    }

    fn run_one(&self, server: SocketAddr, steps: &[Step]) -> io::Result<Answers> {
        let number = self.first_root + self.runs.fetch_add(1, Ordering::Relaxed);
        let root = format!("/d{:08}", number % 100_000_000);
        Ok(Answers { trace: run::run(server, steps, &root)?, root })
    }

    fn report(&self, case: &Case, left: &[Line], right: &[Line]) {
        println!("\n== difference: {}", case.name);
        print_difference(&case.steps, left, right);
        // Exact zxids need a server without other clients, but other scripts are still running.
        let differs = |steps: &[Step]| {
            self.both(steps, case.zxids).is_ok_and(|(left, right)| difference(&left, &right).is_some())
        };
        let shrunk = shrink::shrink(case.steps.clone(), differs);
        match self.both(&shrunk, case.zxids) {
            Ok((left, right)) if difference(&left, &right).is_some() => {
                println!("-- shrunk; to be replayed with --replay FILE:");
                shrunk.iter().for_each(|step| print!("{step}"));
                print_difference(&shrunk, &left, &right);
            }
            _ => {
                println!(
                    "-- the difference does not always appear, so the script cannot be shrunk; to be replayed with --replay FILE:"
                );
                case.steps.iter().for_each(|step| print!("{step}"));
            }
        }
    }
}

fn comparable(steps: &[Step], left: &Answers, right: &Answers, zxids: Zxids) -> (Vec<Line>, Vec<Line>) {
    let [mut left, mut right] = [left, right].map(|answers| rename::lines(&answers.trace, &answers.root, zxids));
    leave_out_restored(steps, &mut left, &mut right);
    (left, right)
}

/// Leaves out three kinds of events that only one server sends when a client sets its watches again:
///
/// - Only ringkeeper sends those that persistent watches have missed.
/// - Only Apache sends those about znodes that the client may not read. The script shows which have their own list.
/// - Only Apache sends one for a one-shot watch that such a missed event has already triggered in the client.
fn leave_out_restored(steps: &[Step], left: &mut Vec<Line>, right: &mut Vec<Line>) {
    // The requests that were sent together up to this one.
    let batch = |step: usize| {
        let batch = steps.iter().take(step + 1).rev().take_while(move |other| other.cnxn == steps[step].cnxn);
        batch.take_while(|other| !other.is_settle())
    };
    let is_missed = |line: &Line, _: &str| batch(line.step).any(Step::restores_persistent);
    let is_hidden = |line: &Line, path: &str| {
        let is_guarded = steps[..line.step].iter().any(|earlier| earlier.guards(path));
        is_guarded && batch(line.step).any(Step::restores)
    };
    let leave_out = |lines: &mut Vec<Line>, others: &[Line], is_known: &dyn Fn(&Line, &str) -> bool| {
        let mut others: Vec<&Line> = others.iter().collect();
        lines.retain(|line| {
            let found = others.iter().position(|other| *other == line);
            let mut words = line.text.split(' ');
            let path = (words.next() == Some("event")).then(|| words.nth(1)).flatten();
            let is_known = |path: &str| line.step < steps.len() && is_known(line, path);
            found.map(|at| others.swap_remove(at)).is_some() || !path.is_some_and(is_known)
        });
    };
    // A replayed event may equal one that both servers have just sent.
    let count = |lines: &[Line], line: &Line| lines.iter().filter(|other| *other == line).count();
    let is_replayed =
        |line: &&Line| line.step < steps.len() && is_missed(line, "") && count(right, line) > count(left, line);
    let replayed: Vec<Line> = right.iter().filter(is_replayed).cloned().collect();
    for lines in [&mut *left, &mut *right] {
        lines.retain(|line| !replayed.iter().any(|replayed| replaces(replayed, line)));
    }
    let all = left.clone();
    leave_out(left, right, &is_hidden);
    leave_out(right, &all, &is_missed);
}

/// Whether `replayed` is a missed event that triggers the one-shot watch for which `setWatches2` would send `restored`.
fn replaces(replayed: &Line, restored: &Line) -> bool {
    let [ours, theirs] = [replayed, restored].map(|line| line.text.split(' ').collect::<Vec<_>>());
    let (["event", kind, path, zxid, ..], ["event", restored_kind, restored_path, "zxid=-1", ..]) =
        (&ours[..], &theirs[..])
    else {
        return false;
    };
    let triggers = match *restored_kind {
        "NodeCreated" => *kind != "NodeChildrenChanged",
        "NodeDeleted" => *kind != "NodeCreated",
        _ => kind == restored_kind || *kind == "NodeDeleted",
    };
    triggers
        && *zxid != "zxid=-1"
        && path == restored_path
        && (replayed.cnxn, replayed.step) == (restored.cnxn, restored.step)
}

fn print_difference(steps: &[Step], left: &[Line], right: &[Line]) {
    let Some((step, left, right)) = difference(left, right) else { return };
    match steps.get(step) {
        Some(step) => print!("-- at: {step}"),
        None => println!("-- at the end"),
    }
    let common: Vec<&Line> = left.iter().filter(|line| right.contains(line)).copied().collect();
    for (side, lines) in [("left ", &left), ("right", &right)] {
        // Leaves out common lines, unless only the order differs.
        let same_lines = left.len() == right.len() && common.len() == left.len();
        for line in lines.iter().filter(|line| same_lines || !common.contains(line)) {
            println!("{side} {}: {}", rename::cnxn_name(line.cnxn), line.text);
        }
    }
}

fn print_both(steps: &[Step], left: &[Line], right: &[Line]) {
    for index in 0..=steps.len() {
        match steps.get(index) {
            Some(step) => print!("\n{step}"),
            None => println!("\n(the end)"),
        }
        let (left, right): (Vec<_>, Vec<_>) = (of_step(left, index), of_step(right, index));
        if left == right {
            left.iter().for_each(|line| println!("  both  {}: {}", rename::cnxn_name(line.cnxn), line.text));
        } else if left.len() == right.len() {
            for (left, right) in left.iter().zip(right) {
                let cnxn = rename::cnxn_name(left.cnxn);
                if *left == right {
                    println!("  both  {cnxn}: {}", left.text);
                } else {
                    println!("  left  {cnxn}: {}", left.text);
                    println!("  right {}: {}", rename::cnxn_name(right.cnxn), right.text);
                }
            }
        } else {
            left.iter().for_each(|line| println!("  left  {}: {}", rename::cnxn_name(line.cnxn), line.text));
            right.iter().for_each(|line| println!("  right {}: {}", rename::cnxn_name(line.cnxn), line.text));
        }
    }
}

fn of_step(lines: &[Line], step: usize) -> Vec<&Line> {
    lines.iter().filter(|line| line.step == step).collect()
}
