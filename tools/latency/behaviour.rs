//! Tests of the generator's measurements, and of its reports about faulty servers.

use clap::Parser;

use crate::clock::SECOND_NS;
use crate::embedded;
use crate::fake_server::{Misbehaviour, STALL, start};
use crate::load;
use crate::options::Options;
use crate::request::Kind;
use crate::results::{Outcome, Run, Sweep};
use crate::sweep;

/// How often a load is repeated if the machine was too busy for it.
const ATTEMPTS_MAX: usize = 30;

/// Runs the load of `arguments` against a test server with this behaviour.
fn run(misbehaviour: Misbehaviour, arguments: &str) -> Outcome {
    run_on(&start(misbehaviour, 1024).to_string(), arguments)
}

fn run_on(servers: &str, arguments: &str) -> Outcome {
    load::run(&options(servers, arguments).load).expect("the load is measured")
}

/// Repeats a load until it has seen a whole [`STALL`] without replies. A generator that loses its core reads the last
/// reply before the stall late, and so sees a shorter gap.
fn run_with_gap(misbehaviour: Misbehaviour, arguments: &str) -> Outcome {
    let stall_ns = STALL.as_nanos() as u64;
    let is_whole = |outcome: &Outcome| {
        let outage = &outcome.recovery.outage;
        outcome.summary.longest_gap.length_ns >= stall_ns && (outage.is_empty() || outage.min() >= stall_ns / 10 * 9)
    };
    (0..ATTEMPTS_MAX).map(|_| run(misbehaviour, arguments)).find(is_whole).expect("the stall is a gap")
}

fn options(servers: &str, arguments: &str) -> Options {
    let program = ["ringkeeper-latency", "--servers", servers];
    let options = Options::parse_from(program.into_iter().chain(arguments.split_whitespace()));
    options.load.check().expect("the options are compatible");
    options
}

#[test]
fn every_operation_is_answered_checked_and_counted() {
    let ops = ["set", "create", "get", "delete", "mixed --reads 50", "multi", "set --spread even"];
    for op in ops.into_iter().chain(["mixed --spread skewed", "create --unbatched"]) {
        let outcome =
            run(Misbehaviour::Fair, &format!("--op {op} --count 5000 --connections 3 --keys 5000 --threads 2"));
        assert!(outcome.faults.is_empty(), "{op}: {:?}", outcome.faults);
        assert_eq!(outcome.summary.completed, 5000, "{op}");
        assert_eq!(outcome.summary.total().len(), 5000, "{op}");
    }
}

#[test]
fn there_may_be_fewer_keys_than_connections() {
    let outcome = run(Misbehaviour::Fair, "--op get --count 1000 --connections 5 --keys 2");
    assert!(outcome.faults.is_empty(), "{:?}", outcome.faults);
    assert_eq!(outcome.summary.completed, 1000);
}

#[test]
fn an_open_loop_sends_all_due_requests() {
    let outcome = run(Misbehaviour::Fair, "--op set --rate 20000 --warmup 0.1 --duration 0.5 --connections 4");
    assert!(outcome.faults.is_empty(), "{:?}", outcome.faults);
    let recorded = outcome.summary.total().len();
    assert!(recorded.abs_diff(10_000) <= 1, "{recorded} in half a second at 20,000 a second");
    let backlog = outcome.backlog.expect("an open loop has one");
    assert_eq!((backlog.held_back, backlog.never_sent), (0, 0));
}

#[test]
fn a_load_that_is_done_early_misses_nothing() {
    let outcome = run(Misbehaviour::Fair, "--op delete --keys 1000 --connections 4 --threads 2 --duration 3600");
    assert_eq!(outcome.summary.completed, 1000);
    assert!(outcome.summary.longest_gap.length_ns < 600 * SECOND_NS, "{:?}", outcome.summary.longest_gap);
    for op in ["set", "watch", "session", "resume"] {
        let arguments = format!("--op {op} --connections 4 --rate 1000 --count 20 --warmup 0 --duration 3600");
        assert_eq!(run(Misbehaviour::Fair, &arguments).backlog.expect("an open loop has one").never_sent, 0, "{op}");
    }
}

/// The poll's own timeout has whole milliseconds, which is too coarse for a schedule.
#[test]
#[ignore = "needs an idle machine: the suite `send-lag`"]
fn sessions_and_fan_outs_begin_when_they_are_due() {
    for op in ["watch", "session", "resume"] {
        let is_on_time = |_| {
            let arguments = format!("--op {op} --connections 4 --rate 300 --warmup 0 --duration 0.3");
            run(Misbehaviour::Fair, &arguments).summary.lag.value_at_quantile(0.5) < 250_000
        };
        // A busy machine may wake the generator late for a while.
        assert!((0..10).any(is_on_time), "{op}");
    }
}

/// Coordinated omission: while the server hangs, an open loop still makes requests, and each of them has the latency
/// that its user would have seen. A closed loop waits with the server, and sees only one slow request.
#[test]
fn a_stall_counts_in_the_latency_of_all_due_requests() {
    let slower_than = |outcome: &Outcome, share: f64| {
        let ns = (STALL.as_nanos() as f64 * share) as u64;
        let total = outcome.summary.total();
        total.len() - total.count_between(0, ns)
    };
    let open =
        run_with_gap(Misbehaviour::Stalls, "--op set --rate 1000 --connections 1 --keys 10 --warmup 0 --duration 2");
    assert!(open.faults.is_empty(), "{:?}", open.faults);
    let backlog = open.backlog.expect("an open loop has one");
    assert_eq!((open.summary.total().len(), backlog.never_sent), (2000, 0), "none is left out");
    // Of the 400 requests that were due during the stall, three quarters were due in its first three quarters.
    assert!(slower_than(&open, 0.25) >= 298, "{} were slow", slower_than(&open, 0.25));
    assert!(slower_than(&open, 0.75) >= 98, "{} were very slow", slower_than(&open, 0.75));

    let closed = run_with_gap(
        Misbehaviour::Stalls,
        "--op set --connections 1 --outstanding 1 --keys 10 --warmup 0 --count 1000",
    );
    assert!((1..100).contains(&slower_than(&closed, 0.9)), "{} were slow", slower_than(&closed, 0.9));
}

/// With one key, only one change is in flight during the stall. The others wait for it beyond the end.
#[test]
fn operations_that_are_overdue_at_the_end_count() {
    let counts_all = |_| {
        let outcome = run(Misbehaviour::Stalls, "--op watch --connections 2 --rate 1000 --warmup 0 --duration 0.6");
        outcome.summary.latencies[Kind::Set as usize].len() == 600
    };
    // A busy machine may be too slow to catch up.
    assert!((0..ATTEMPTS_MAX).any(counts_all));
}

#[test]
fn each_server_has_a_row() {
    let arguments = "--connections 2 --outstanding 1 --keys 10 --count 1201 --threads 2";
    let rows_of = |servers: &str| {
        let options = options(servers, arguments).load;
        Run::new(&options, &load::run(&options).expect("the load is measured"))
    };
    let has_rows = |_| {
        let servers = [Misbehaviour::Fair, Misbehaviour::Stalls, Misbehaviour::Fair];
        let servers = servers.map(|misbehaviour| start(misbehaviour, 1024).to_string());
        let rows = rows_of(&servers.join(",")).by_server;
        assert!(rows.iter().map(|row| &row.server).eq(&servers), "{rows:?}");
        let counts = rows.iter().map(|row| row.latency_us.as_ref().map(|latency| latency.count));
        let has_stall = rows[1].latency_us.as_ref().is_some_and(|latency| latency.max >= STALL.as_micros() as f64);
        counts.eq([Some(601), Some(600), None]) && has_stall
    };
    // On a busy machine, a late handshake moves a connection to another server.
    assert!((0..ATTEMPTS_MAX).any(has_rows));
    assert!(rows_of(&start(Misbehaviour::Fair, 1024).to_string()).by_server.is_empty());
}

#[test]
fn a_sweep_goes_up_to_the_limit_of_the_server() {
    let sweep = |arguments: &str| {
        let servers = start(Misbehaviour::Fair, 1024).to_string();
        let program = ["ringkeeper-latency", "--servers", &servers, "--duration", "0.1", "--warmup", "0.02"];
        let options = Options::parse_from(program.into_iter().chain(arguments.split_whitespace())).load;
        sweep::run(&options, options.sweep.expect("--sweep is among the arguments")).expect("the sweep is measured")
    };
    let paces = |sweep: &Sweep| -> Vec<_> {
        sweep.steps.iter().map(|run| (run.connections, run.outstanding, run.rate)).collect()
    };
    let given = sweep("--sweep rate --steps 100,300 --op create --connections 2");
    // On a busy machine, the first step may end the sweep.
    let steps = if given.steps[0].operations < 10 { 1 } else { 2 };
    assert_eq!(paces(&given), [(2, None, Some(100.0)), (2, None, Some(300.0))][..steps]);
    for (run, due) in given.steps.iter().zip([10, 30]) {
        // A request that is due at an end of the measurement may belong to it or not.
        let unsent = run.open_loop.as_ref().map_or(0, |it| it.never_sent);
        assert!((run.latency_us["create"].count + unsent).abs_diff(due) <= 1, "{run:?}");
    }
    assert!(given.steps.iter().all(|run| run.faults.is_empty()), "a second step creates other znodes: {given:?}");

    let given = sweep("--sweep concurrency --steps 1,2,8 --connections 4");
    assert_eq!(paces(&given), [(1, Some(1), None), (2, Some(1), None), (4, Some(2), None)]);

    let given = sweep("--sweep concurrency --steps 4,1,4 --connections 4");
    assert!(
        given.steps.iter().all(|run| run.faults.is_empty()),
        "unused connections still know the versions: {given:?}"
    );

    // 1.1 times the rate of a closed loop may be beyond the server's limit or not. The rates grow in either case.
    let found = sweep("--sweep rate --connections 4");
    let rates: Vec<f64> = found.steps.iter().filter_map(|run| run.rate).collect();
    assert_eq!(rates.len(), found.steps.len(), "the closed loop that finds the limit is not a step");
    assert!(!rates.is_empty() && rates.is_sorted(), "{rates:?}");
}

#[test]
fn wrong_data_errors_and_lost_connections_are_faults() {
    let outcome = run(Misbehaviour::FlipsData, "--op get --count 1000");
    assert_eq!(outcome.faults.wrong, 1000);
    assert!(outcome.faults.messages[0].ends_with("n0000000000: data that differs at byte 0"));

    let outcome = run(Misbehaviour::Refuses, "--op set --count 1000");
    assert_eq!(outcome.faults.refused.iter().collect::<Vec<_>>(), [(&("set", -101), &1000)]);

    let outcome = run(Misbehaviour::HangsUp, "--op set --count 5000 --connections 2 --outstanding 4 --keys 10");
    assert!(outcome.faults.lost >= 4, "{:?}", outcome.faults);
    assert!(outcome.faults.messages[0].starts_with("connection lost: 127.0.0.1:"), "{:?}", outcome.faults.messages);
    assert_eq!((outcome.faults.unanswered, outcome.faults.wrong), (0, 0), "sent again on a new connection");
    assert_eq!(outcome.summary.completed, 5000);
    assert!(!is_clean(&outcome), "but this is not a valid measurement");
}

fn is_clean(outcome: &Outcome) -> bool {
    Run::new(&options("unused:1", "").load, outcome).is_clean()
}

#[test]
fn a_write_that_was_answered_but_not_executed_is_detected() {
    for op in ["set", "multi --multi 3", "mixed --reads 10", "set --spread even"] {
        let outcome = run(Misbehaviour::LosesWrites, &format!("--op {op} --count 3000 --connections 2 --keys 30"));
        assert!(outcome.faults.wrong >= 20, "{op}: {:?}", outcome.faults);
        assert!(outcome.faults.messages[0].contains("a write was lost or executed twice"), "{:?}", outcome.faults);
        assert!(!is_clean(&outcome));
    }
    // If several connections write the same znodes, none of them knows the versions.
    let outcome = run(Misbehaviour::Fair, "--op set --count 1000 --connections 5 --keys 2");
    assert!(outcome.faults.is_empty(), "{:?}", outcome.faults);
}

#[test]
fn replies_out_of_order_or_from_an_older_state_are_detected() {
    let outcome = run(Misbehaviour::GoesBack, "--op get --count 1000 --connections 2 --keys 10");
    assert!(outcome.faults.wrong >= 8, "{:?}", outcome.faults);
    assert!(outcome.faults.messages[0].contains("zxid 0x1 after 0x"), "{:?}", outcome.faults);
    // After a reply to another request, no later reply can be trusted.
    let outcome = run(Misbehaviour::SwapsReplies, "--op get --count 500 --connections 2 --keys 10");
    assert!(outcome.faults.lost >= 4, "{:?}", outcome.faults);
    assert!(outcome.faults.messages[0].contains("garbled: a reply with xid"), "{:?}", outcome.faults);
}

/// While the server is away, there are no answers. After that, each request is answered once, and its latency counts
/// from the time when it was due.
#[test]
fn a_restart_is_a_gap_but_not_a_fault() {
    const LOAD: &str = "--op set --connections 4 --keys 40 --warmup 0 --duration 2 --rate 1000 --during true";
    let outcome = run_with_gap(Misbehaviour::Restarts, &format!("{LOAD} --during-at 0.1"));
    assert_eq!(
        (outcome.faults.lost, outcome.faults.wrong, outcome.faults.unanswered),
        (4, 0, 0),
        "{:?}",
        outcome.faults
    );
    assert_eq!((outcome.recovery.reconnects, outcome.recovery.expired), (4, 0));
    assert_eq!(outcome.summary.total().len(), 2000);
    let stall_ns = STALL.as_nanos() as u64;

    assert!(outcome.summary.total().max() >= stall_ns / 10 * 9);
    assert_eq!(outcome.recovery.outage.len(), 4);
    assert!(is_clean(&outcome), "lost connections are expected here: {:?}", outcome.during);

    let outcome = run(Misbehaviour::Expires, LOAD);
    assert_eq!((outcome.recovery.expired, outcome.recovery.reconnects), (4, 4));
    assert!(is_clean(&outcome), "{:?}", outcome.faults);

    let outcome = run(Misbehaviour::Forgets, LOAD);
    assert!(outcome.faults.wrong >= 1, "an acknowledged write is gone: {:?}", outcome.faults);
    assert!(!is_clean(&outcome));

    // On a busy machine, the load may end before the command does.
    let command = || run(Misbehaviour::Fair, &format!("{LOAD} --during-at 0.1")).during.expect("there was a command");
    let during = (0..ATTEMPTS_MAX).map(|_| command()).find(|during| during.ended_ns.is_some()).expect("it ends");
    assert!(during.began_ns >= Some(100_000_000) && during.ended_ns >= during.began_ns, "{during:?}");
}

#[test]
fn a_lost_connection_continues_at_the_next_server() {
    // Nothing listens on this port any more.
    let closed = std::net::TcpListener::bind("127.0.0.1:0").and_then(|listener| listener.local_addr());
    let servers = format!("{},{}", closed.expect("a free port"), start(Misbehaviour::HangsUp, 1024));
    let outcome = run_on(&servers, "--op set --count 5000 --connections 2 --keys 10");
    assert_eq!((outcome.summary.completed, outcome.faults.unanswered, outcome.faults.wrong), (5000, 0, 0));
    assert!(outcome.recovery.reconnects >= 3, "{:?}", outcome.recovery.reconnects);
}

#[test]
fn watchers_get_each_change_once() {
    let arguments = "--op watch --connections 5 --keys 3 --count 300";
    let outcome = run(Misbehaviour::Fair, arguments);
    assert!(outcome.faults.is_empty(), "{:?}", outcome.faults);
    let counts = ["set", "event", "watch again"].map(|name| {
        let run = Run::new(&options("unused:1", arguments).load, &outcome);
        run.latency_us.get(name).map_or(0, |latency| latency.count)
    });
    assert_eq!(counts, [300, 1200, 1200]);
    assert_eq!(outcome.summary.completed, 300, "throughput is of changes");

    let outcome = run(Misbehaviour::DoublesEvents, arguments);
    assert!(outcome.faults.wrong >= 1, "{:?}", outcome.faults);
    assert!(outcome.faults.messages[0].contains("without a watch"), "{:?}", outcome.faults);

    // In an open loop, changes are due whether the watchers are ready or not.
    let outcome = run(Misbehaviour::Fair, "--op watch --connections 3 --rate 200 --warmup 0 --duration 0.5");
    assert!(outcome.faults.is_empty(), "{:?}", outcome.faults);
    let count = |kind: Kind| outcome.summary.latencies[kind as usize].len();
    let never_sent = outcome.backlog.expect("an open loop has one").never_sent;
    assert_eq!((count(Kind::Set) + never_sent, count(Kind::Event)), (100, 2 * count(Kind::Set)));
}

#[test]
fn sessions_are_opened_resumed_and_closed() {
    for (op, kinds) in [("session", ["open", "close"]), ("resume", ["resume", "resume"])] {
        let arguments = format!("--op {op} --connections 20 --count 100");
        let outcome = run(Misbehaviour::Fair, &arguments);
        assert!(outcome.faults.is_empty(), "{op}: {:?}", outcome.faults);
        let latencies = Run::new(&options("unused:1", &arguments).load, &outcome).latency_us;
        assert_eq!(latencies.len(), if op == "session" { 2 } else { 1 });
        assert!(kinds.iter().all(|kind| latencies[*kind].count == 100), "{latencies:?}");
        assert_eq!(outcome.summary.completed, 100, "opening and closing one is one operation");
    }
    let outcome = run(Misbehaviour::Fair, "--op session --connections 4 --rate 100 --warmup 0 --duration 0.5");
    assert!(outcome.faults.is_empty(), "{:?}", outcome.faults);
    let never_sent = outcome.backlog.expect("an open loop has one").never_sent;
    assert_eq!(outcome.summary.latencies[Kind::Open as usize].len() + never_sent, 50);

    let outcome = run(Misbehaviour::SameSession, "--op session --connections 20 --count 100");
    assert!(outcome.faults.messages[0].contains("session 0x1 is open twice"), "{:?}", outcome.faults);
}

/// Sessions whose turn never came would expire. At the end, expired sessions do not matter.
#[test]
fn sessions_are_resumed_in_turn() {
    let outcome = run(Misbehaviour::TakesUpOnce, "--op resume --connections 5 --rate 100 --count 5");
    assert!(outcome.faults.is_empty(), "{:?}", outcome.faults);
    assert_eq!(outcome.summary.latencies[Kind::Resume as usize].len(), 5);
}

#[test]
fn incompatible_options_are_reported() {
    let error = |arguments: &str| {
        let program = ["ringkeeper-latency"].into_iter().chain(arguments.split_whitespace());
        Options::try_parse_from(program).expect("each option is valid").load.check().unwrap_err()
    };
    assert!(error("--op multi --keys 10").contains("--keys 320"));
    assert!(error("--op watch --connections 1").contains("--connections 2"));
    assert!(error("--op delete --sweep rate").contains("a sweep cannot have --op delete"));
    assert!(error("--sweep concurrency --max-latency p99=1s").contains("use --sweep rate"));
    assert!(error("--op session --during true").contains("--during cannot have --op session"));
    assert!(error("--op watch --threads 2").contains("leave out --threads"));
    assert!(error("--json /no/such/run.json").contains("there is no directory /no/such"));
}

#[test]
fn an_embedded_load_that_measures_nothing_is_an_error() {
    let servers = start(Misbehaviour::Fair, 1024).to_string();
    let error = embedded::measure(&servers, "--warmup 3600 --count 10").err().expect("the warm-up uses up the count");
    assert!(error.to_string().starts_with("nothing was measured"), "{error}");
}
