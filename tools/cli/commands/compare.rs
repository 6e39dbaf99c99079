//! Compares the data of two servers while clients write.
//!
//! Each reading begins with a sync, so that it is not older than the previous reading of the other server:
//!
//! ```text
//! server A   a1        a2        a3
//! server B        b1        b2             a1 <= b1 <= a2 <= b2 <= a3
//! ```
//!
//! Two readings in a row that are the same: the servers hold the same znode. If a1 and a2 are the same but b1 is not, A
//! has not changed the znode in between, and the servers differ. Otherwise a client has written, and the znode is read
//! again.

use std::collections::BTreeSet;
use std::sync::Arc;

use ringkeeper_core::proto::client::{Acl, Stat};

use super::{Command, Context};
use crate::client::{Address, Client, Error, Level, Sink, WatchedEvent, code, path};
use crate::failure::Failure;
use crate::flags::ParsedArgs;

pub const COMMANDS: &[Command] = &[Command::extra("compare", "server server", &[], (2, 2), compare).with_help(
    "Compares the data of two servers of an ensemble, and prints the first znode that differs. Clients may write \
     meanwhile.",
    "compare zk1:2181 zk2:2181",
)];

/// Number of znodes per batch of requests.
const BATCH: usize = 128;
/// Most readings of a znode that changes each time.
const READINGS_MAX: usize = 40;
/// Errors of the connection, which say nothing about the znode.
const OF_CONNECTION: [i32; 4] =
    [code::CONNECTION_LOSS, code::SESSION_EXPIRED, code::AUTH_FAILED, code::REQUEST_TIMEOUT];
/// Each server writes this znode itself.
const OWN: &str = "/zookeeper/config";

/// The server's replies about a znode, or its error.
type Reading = Result<(Option<Vec<u8>>, Stat, Vec<Acl>, BTreeSet<String>), Error>;

/// A znode that has not been the same in two readings in a row.
struct Unsettled {
    path: String,
    /// The last reading of each server.
    readings: [Option<Reading>; 2],
}

#[derive(Default)]
struct Comparison {
    /// Number of znodes that are the same.
    znodes: usize,
    /// Number of znodes that changed between all readings. Their children were compared all the same.
    busy: usize,
    /// Number of znodes that this client may not read.
    hidden: usize,
    /// The first and the last transaction at which znodes were compared.
    zxids: (i64, i64),
    /// The first znode that differs, and in what.
    difference: Option<(String, String)>,
}

/// Ignores events and log lines. The command prints the result.
struct NullSink;

impl Sink for NullSink {
    fn event(&self, _: &WatchedEvent) {}
    fn log(&self, _: Level, _: &str) {}
}

/// The server for the shell's own session, if the command names one.
pub fn own_server(words: &[String]) -> Option<&String> {
    match words {
        [name, server, ..] if name == COMMANDS[0].name => Some(server),
        _ => None,
    }
}

fn compare(context: &mut Context<'_>, args: &ParsedArgs) -> Result<(), Failure> {
    let names = [&args.arguments[1], &args.arguments[2]];
    let connect = |name: &String| {
        let address = Address::parse(name).map_err(Failure::malformed)?;
        let client = Client::connect(address, context.options.clone(), Arc::new(NullSink));
        client.map_err(|error| Failure::malformed(format!("{name}: {error}")))
    };
    let [mut a, mut b] = [connect(names[0])?, connect(names[1])?];
    let compared = compare_all([&a, &b]);
    let problem = a.problem().or_else(|| b.problem());
    a.close();
    b.close();
    let Comparison { znodes, busy, hidden, zxids: (first, last), difference } = compared.map_err(|error| {
        let failure = Failure::from(error);
        // The shell's own session has another server.
        match problem {
            Some(problem) => failure.with(problem),
            None => failure,
        }
    })?;
    if difference.is_none() && znodes + busy + hidden == 0 {
        return Err(Failure::malformed("neither server has the path after its address"));
    }
    let out = &mut *context.out;
    out.put("znodes", znodes);
    out.put("busy", busy);
    out.put("hidden", hidden);
    out.put("first_zxid", format!("{first:#x}"));
    out.put("zxid", format!("{last:#x}"));
    let as_of = if first == last { format!("{last:#x}") } else { format!("{first:#x} to {last:#x}") };
    let gaps = [("changed too often to be compared", busy), ("you may not read", hidden)];
    for (what, count) in gaps.into_iter().filter(|(_, count)| *count > 0) {
        out.note(format_args!("Znodes that {what}: {count}"));
    }
    let Some((path, what)) = difference else {
        out.line(format_args!("{} and {} hold the same {znodes} znodes as of {as_of}", names[0], names[1]));
        return Ok(());
    };
    Err(Failure::malformed(format!("{path} differs as of {last:#x}: {what}")))
}

/// Stops at the first difference.
fn compare_all(servers: [&Client; 2]) -> Result<Comparison, Error> {
    servers[0].sync("/")?;
    let mut found = Comparison { zxids: (servers[0].last_zxid(), 0), ..Comparison::default() };
    let mut level = vec!["/".to_owned()];
    while !level.is_empty() {
        let mut below = BTreeSet::new();
        for batch in level.chunks(BATCH) {
            compare_batch(servers, batch, &mut found, &mut below)?;
            if found.difference.is_some() {
                return Ok(found);
            }
        }
        level = below.into_iter().collect();
    }
    Ok(found)
}

/// Adds the children of these znodes to `below`.
fn compare_batch(
    servers: [&Client; 2],
    batch: &[String],
    found: &mut Comparison,
    below: &mut BTreeSet<String>,
) -> Result<(), Error> {
    let mut descend = |path: &str, reading: &Reading| {
        let names = reading.iter().flat_map(|(.., names)| names);
        below.extend(names.map(|name| path::join(path, name)));
    };
    let mut open: Vec<Unsettled> =
        batch.iter().map(|path| Unsettled { path: path.clone(), readings: [const { None }; 2] }).collect();
    for number in 0..READINGS_MAX {
        let this = number % 2;
        let other = 1 - number % 2;
        servers[this].sync("/")?;
        let readings = read(servers[this], &open)?;
        found.zxids.1 = servers[this].last_zxid();
        let mut changed = Vec::new();
        for (mut znode, now) in open.into_iter().zip(readings) {
            let [before, between] = [this, other].map(|server| znode.readings[server].take());
            match between {
                Some(between) if between == now || znode.path == OWN => match &now {
                    Ok(_) => {
                        found.znodes += 1;
                        descend(&znode.path, &now);
                    }
                    // A client has deleted it since its parent was read.
                    Err(error) if error.is(code::NO_NODE) => {}
                    Err(_) => found.hidden += 1,
                },
                // An error is no proof: a znode may come and go between two of them.
                Some(between) if now.is_ok() && before.as_ref() == Some(&now) => {
                    let [a, b] = if this == 0 { [&now, &between] } else { [&between, &now] };
                    found.difference = Some((znode.path, difference(a, b)));
                    return Ok(());
                }
                between => {
                    znode.readings[this] = Some(now);
                    znode.readings[other] = between;
                    changed.push(znode);
                }
            }
        }
        open = changed;
        if open.is_empty() {
            break;
        }
    }
    found.busy += open.len();
    for znode in open {
        for reading in znode.readings.iter().flatten() {
            descend(&znode.path, reading);
        }
    }
    Ok(())
}

fn read(client: &Client, znodes: &[Unsettled]) -> Result<Vec<Reading>, Error> {
    let mut pending = Vec::new();
    for Unsettled { path, .. } in znodes {
        pending.push((
            client.start_get_data(path, false)?,
            client.start_get_acl(path)?,
            client.start_get_children(path, false)?,
        ));
    }
    let reading = |(data, acl, names): (Result<_, Error>, Result<_, Error>, Result<_, Error>)| {
        let (data, stat): (Option<Vec<u8>>, Stat) = data?;
        let (acl, _): (Vec<Acl>, Stat) = acl?;
        let (names, _): (Vec<String>, Stat) = names?;
        Ok((data, stat, acl, names.into_iter().collect()))
    };
    let readings = pending.into_iter().map(|(data, acl, names)| {
        let read: Result<_, Error> = reading((data.wait(), acl.wait(), names.wait()));
        match read {
            // Only errors from the server count, not those of the connection.
            Err(Error::Keeper { code, path }) if !OF_CONNECTION.contains(&code) => {
                Ok(Err(Error::Keeper { code, path }))
            }
            Err(error) => Err(error),
            Ok(read) => Ok(Ok(read)),
        }
    });
    readings.collect()
}

fn difference(a: &Reading, b: &Reading) -> String {
    match (a, b) {
        (Ok((data, stat, acl, names)), Ok((other_data, other_stat, other_acl, other_names))) => {
            if let Some(name) = names.symmetric_difference(other_names).next() {
                let where_it_is = if names.contains(name) { "the first" } else { "the second" };
                return format!("only {where_it_is} server has its child {name}");
            }
            let what =
                [(data != other_data, "data"), (acl != other_acl, "access control list"), (stat != other_stat, "stat")];
            let what: Vec<&str> = what.into_iter().filter(|(differs, _)| *differs).map(|(_, what)| what).collect();
            format!("{} ({stat:?} and {other_stat:?})", what.join(", "))
        }
        (Err(error), Ok(_)) => format!("the first server says {error}"),
        (_, Err(error)) => format!("the second server says {error}"),
    }
}
