//! Four-letter words and HTTP routes, with the server's own code. Only the turns of the shards are counted: as in the
//! server, another thread sends the queries and formats the response.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use ringkeeper::admin::Routes;
use ringkeeper::admin::http::{Client, Content, HttpRequest};
use ringkeeper::config::Config;
use ringkeeper::control::OrderingView;
use ringkeeper::monitoring::Monitor;
use ringkeeper::telemetry::Shard;
use ringkeeper_core::cnxn::{FourLetter, PendingCommand};
use ringkeeper_testkit::TempDir;

use crate::dimensions::Fixture;
use crate::operations::Operation;
use crate::server::{Server, UNIT_BYTES};

const POLL_INTERVAL: Duration = Duration::from_micros(200);
/// Under callgrind on a busy machine, a query can exceed the server's timeout.
const QUERY_TIMEOUT: Duration = Duration::from_secs(600);
/// Most requests need only a few thousand instructions of a shard. Below this count, the allocator's state decides.
const INSTRUCTIONS_MIN: u64 = 150_000;

const fn operation(name: &'static str, run: fn(&mut Fixture)) -> Operation {
    Operation { name, run, instructions_min: INSTRUCTIONS_MIN }
}

macro_rules! words {
    ($($name:literal),*) => { &[$(operation($name, |it| word(it, $name))),*] };
}

macro_rules! routes {
    ($($name:literal),*) => { &[$(operation(concat!("console: ", $name), |it| route(it, $name))),*] };
}

pub const WORDS: &[Operation] = words![
    "conf", "cons", "crst", "dirs", "dump", "envi", "gtmk", "hash", "isro", "memb", "mntr", "ruok", "srst", "srvr",
    "stat", "stmk", "wchc", "wchp", "wchs"
];
const _: () = assert!(WORDS.len() == FourLetter::TelnetClose as usize);

/// The routes that read. Those that write are requests of an in-process client.
pub const ROUTES: &[Operation] = routes![
    "activity",
    "children",
    "configuration",
    "data",
    "ensemble",
    "events",
    "export",
    "history",
    "holders",
    "overview",
    "queue",
    "search",
    "session",
    "sessions",
    "watchers",
    "znode"
];

fn word(it: &mut Fixture, name: &str) {
    let word = FourLetter::all().find(|word| word.word() == name).expect("it is a word");
    let (now, wall, cnxn) = (it.server.now, it.server.wall(), it.client);
    measure(&mut it.server, name == "crst", |server, monitor| match word.is_quick() {
        true => server.turn(|server| monitor.quick_word(&PendingCommand { cnxn, word, mask: 0 }, 0, &server.cnxns)),
        false => serve_queries(server, monitor, || monitor.slow_word(word, 0, now, wall)),
    });
}

fn route(it: &mut Fixture, name: &str) {
    let session = it.server.session(*it.crowd.first().unwrap_or(&it.client)).to_string();
    let query = [("path", it.parent.as_str()), ("id", &session), ("text", "znode")];
    let query = query.into_iter().filter(|(key, _)| name != "activity" || *key == "path");
    let mut request = HttpRequest {
        path: format!("/console/api/{name}"),
        query: query.map(|(key, value)| (key.to_owned(), value.to_owned())).collect(),
        authorization: None,
        headers: Default::default(),
        client: Client { ip: [127, 0, 0, 1].into(), certificates: Arc::new([]) },
        upload: None,
    };
    request.headers.insert("host", "localhost".parse().expect("it is a header's value"));
    let (now, wall) = (it.server.now, it.server.wall());
    measure(&mut it.server, name.starts_with("session"), |server, monitor| {
        serve_queries(server, monitor, || {
            let response = Routes::new(Arc::clone(monitor)).handle_http("/commands", now, wall, request);
            assert_eq!(response.status, 200, "{name}: {:?}", response.content);
            if let Content::Text(text) = response.content { text } else { String::new() }
        })
    });
}

/// The work is the size of the response, or one unit for each connection if the request `is_about_all`.
fn measure(server: &mut Server, is_about_all: bool, ask: impl FnOnce(&mut Server, &Arc<Monitor>) -> String) {
    let directory = TempDir::new();
    let text = format!("dataDir={}\nclientPort=1\n", directory.path().display());
    let config = Config::parse(text.as_bytes(), &directory.path().join("zoo.cfg")).expect("it is complete").config;
    let mut monitor = Monitor::new(&config, 1, Arc::default());
    Arc::get_mut(&mut monitor.control).expect("it is new").set_query_timeout(QUERY_TIMEOUT);
    let monitor = Arc::new(monitor);
    server.measure(1, |server| {
        server.turn(|server| monitor.telemetry.publish(0, &server.cnxns));
        let response = ask(server, &monitor);
        assert!(!response.contains("not currently serving"), "{response}");
        server.add_work(if is_about_all { server.cnxns.len() } else { response.len() / UNIT_BYTES });
    });
}

/// Runs `ask` on another thread, and its queries as the drivers do.
fn serve_queries(server: &mut Server, monitor: &Monitor, ask: impl FnOnce() -> String + Send) -> String {
    let (control, shards) = (&monitor.control, [Shard::Clients(0), Shard::Ordering]);
    let beat = || shards.into_iter().for_each(|shard| monitor.telemetry.beat(shard));
    beat();
    thread::scope(|scope| {
        let asking = scope.spawn(ask);
        while !asking.is_finished() {
            if control.has_queries(Shard::Clients(0)) {
                for mut query in server.turn(|server| control.serve_clients(0, &mut server.cnxns)) {
                    while !server.turn(|server| query(&mut server.cnxns)) {}
                }
            } else if control.has_queries(Shard::Ordering) {
                server.turn(|Server { now, pipeline, .. }| {
                    let (head, committed) = (pipeline.head(), pipeline.committed());
                    let pipeline = Some(&*pipeline);
                    control.serve_ordering(&OrderingView { now: *now, head, committed, pipeline, peer: None });
                });
            }
            beat();
            thread::sleep(POLL_INTERVAL);
        }
        asking.join().expect("the request succeeds")
    })
}
