//! No client waits for another client's large job: see `docs/internals/testing.md`.
//!
//! A [site](site) is a server on which everything is large at once. Each *job* is a request, a command of an operator,
//! or an event of many clients. While it runs, two [bystanders](bystanders) read and write, and the check measures how
//! much CPU time their shards spend between a request and its reply. [`verdict`] judges the measurements.
//!
//! ```text
//! RINGKEEPER_TEST_PROGRAMS=target/release cargo test --test it long_turns:: -- --ignored --test-threads 1 --nocapture
//! ```
//!
//! `RINGKEEPER_TEST_JOBS` selects the jobs whose names contain one of its words, which `|` separates.
//! `RINGKEEPER_TEST_PERCENT` shrinks the sizes of the large tests, for a server that is not optimized.

mod bystanders;
mod events;
mod exceptions;
mod herds;
mod operations;
mod operator;
mod requests;
mod site;
mod verdict;

use std::cell::LazyCell;

use ringkeeper_testkit::*;

use self::bystanders::Measurement;
use self::site::{Cluster, Role, Site, Sizes};

/// Work that must not delay other clients.
struct Job {
    name: String,
    /// If all sessions act at once: how many small requests each is worth. A bystander has its turn after those.
    requests_per_session: usize,
    /// Whether the server proposes deletes ahead of their commits. A later write then waits for those.
    proposes_ahead: bool,
    /// Prepares the job, measures it, and checks that it has had its effect. It can run repeatedly.
    run: Box<dyn Fn(&mut Site<'_>) -> Measurement>,
}

impl Job {
    fn new(name: impl Into<String>, run: impl Fn(&mut Site<'_>) -> Measurement + 'static) -> Job {
        Job { name: name.into(), requests_per_session: 0, proposes_ahead: false, run: Box::new(run) }
    }

    fn with_requests_per_session(self, requests_per_session: usize) -> Job {
        Job { requests_per_session, ..self }
    }
}

/// The jobs with the selected names. At least one is.
fn jobs(site: &Site<'_>, is_selected: fn(&str) -> bool) -> Vec<Job> {
    let all = [events::jobs(), operations::jobs(), operator::jobs(site)].into_iter().flatten();
    let mut jobs: Vec<Job> = all.filter(|job| is_selected(&job.name)).collect();
    assert!(!jobs.is_empty(), "no job is selected");
    if let Ok(words) = std::env::var("RINGKEEPER_TEST_JOBS") {
        jobs.retain(|job| words.split('|').any(|word| job.name.contains(word)));
    }
    jobs
}

/// Checks that no wait grows from a tenth of the sizes to the whole. An ensemble has two servers, so that the leader
/// cannot commit without a follower that gets no CPU time.
fn check_growth(sizes: Sizes, roles: &[Role], client_shards: usize, is_selected: fn(&str) -> bool) {
    let servers = if roles == [Role::Standalone] { 1 } else { 2 };
    let cluster = Cluster::start(servers, client_shards, sizes);
    let tenth = LazyCell::new(|| Cluster::start(servers, client_shards, sizes.percent(10)));
    let mut failures = Vec::new();
    for role in roles {
        let mut site = Site::new(&cluster, *role);
        let mut site_of_tenth = None;
        for job in jobs(&site, is_selected) {
            let at_tenth = || (job.run)(site_of_tenth.get_or_insert_with(|| Site::new(&tenth, *role)));
            failures.extend(verdict::of_growth(&job, &mut site, at_tenth));
        }
    }
    assert!(failures.is_empty(), "these jobs delay others, or cost too much:\n{}", failures.join("\n"));
}

/// Checks the limits that the manual states, at [`Sizes::LARGE`].
fn check_limits(roles: &[Role], client_shards: usize, is_selected: fn(&str) -> bool) {
    let percent = std::env::var("RINGKEEPER_TEST_PERCENT").map_or(100, |text| text.parse().expect("it is a number"));
    let servers = if roles == [Role::Standalone] { 1 } else { 3 };
    let cluster = Cluster::start(servers, client_shards, Sizes::LARGE.percent(percent));
    let mut failures = Vec::new();
    for role in roles {
        let mut site = Site::new(&cluster, *role);
        site.complete();
        let rest_mib = site.memory.mib();
        for job in jobs(&site, is_selected) {
            failures.extend(verdict::of_limits(&job, &mut site, rest_mib));
        }
    }
    assert!(failures.is_empty(), "these jobs exceed a limit:\n{}", failures.join("\n"));
}

#[test]
fn no_wait_grows_on_a_standalone_server() {
    /// Each takes seconds on a server that is not optimized. The suite runs them.
    const COSTLY: [&str; 7] = [
        "word wchc",
        "word wchp",
        "command watches",
        "command watches_by_path",
        "command snapshot",
        "command shed_connections",
        "command restore",
    ];
    check_growth(Sizes::SMALL, &[Role::Standalone], 1, |job| !COSTLY.contains(&job));
}

#[test]
fn no_wait_grows_while_a_leader_and_a_follower_apply_large_transactions() {
    const JOBS: [&str; 2] = ["sessions expire", "a quota is set"];
    check_growth(Sizes::SMALL, &[Role::Leader, Role::Follower], 1, |job| JOBS.contains(&job));
}

#[test]
#[ignore = "takes minutes; part of the suite `long-turns`"]
fn no_wait_grows_in_any_role_with_1_4_and_16_client_shards() {
    for client_shards in [1, 4, 16] {
        check_growth(Sizes::SMALL, &[Role::Standalone], client_shards, |_| true);
        check_growth(Sizes::SMALL, &[Role::Leader, Role::Follower], client_shards, |_| true);
    }
}

#[test]
#[ignore = "takes minutes; part of the suite `long-turns`"]
fn no_wait_grows_beyond_the_limit_of_uncommitted_expiries() {
    let sizes = Sizes::SMALL.with_sessions(2000);
    check_growth(sizes, &[Role::Standalone], 1, |job| job == "sessions expire");
    check_growth(sizes, &[Role::Leader, Role::Follower], 1, |job| job == "sessions expire");
}

#[test]
#[ignore = "takes minutes and 6 GB; part of the suite `long-turns-large`"]
fn a_large_standalone_server_keeps_the_limits() {
    check_limits(&[Role::Standalone], 1, |_| true);
}

#[test]
#[ignore = "takes minutes and 12 GB; part of the suite `long-turns-large`"]
fn a_large_ensemble_keeps_the_limits() {
    check_limits(&[Role::Leader, Role::Follower], 4, |job| events::jobs().iter().any(|event| event.name == job));
}

#[test]
#[ignore = "needs root and an optimized server; part of the suite `herds`"]
fn herds_finish_within_the_memory_with_1_and_16_client_shards() {
    require!(Need::Shell("unshare --mount true"));
    let failures = [1, 16].map(herds::check).concat();
    assert!(failures.is_empty(), "these herds exceed a limit:\n{}", failures.join("\n"));
}
