//! `trial`: joins a running ensemble as an observer that its configuration does not name, follows the traffic, and
//! reports whether the ensemble can move to ringkeeper.
//!
//! The members answer an unknown server's notification with their leader, and a leader accepts any observer. Neither
//! counts for a quorum. The trial only reads the member's files, and keeps its own in a scratch directory.

mod id;
mod observer;
mod report;
mod scratch;
mod servers;
mod traffic;

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::time::Duration;

use jiff::{Span, SpanRelativeTo};
use ringkeeper_core::zab::quorum::QuorumVerifier;

use self::report::Report;
use self::scratch::Scratch;
use self::servers::Servers;
use super::data_needs::DataNeeds;
use super::{Console, EXIT_OK, File};
use crate::config::trial::{Observer, Original};
use crate::config::{Config, ConfigError, Environment, Loaded};

const EXIT_NOT_READY: u8 = 1;
const EXIT_NO_TRIAL: u8 = 2;

pub(super) const HELP: &str = "\
The trial changes no file, member or znode of the ensemble. The leader sends it one snapshot, and then each
transaction. Run it on a member's machine as the server's user, so that it sees the Java options and can read the
keys for TLS and SASL. It stops by itself if it falls behind, if memory or disk space run low,
or if it is suspended, because the leader would keep all writes for it.

Exit codes: 0 ready; 1 not ready; 2 the trial could not run.

Example:
  ringkeeper trial --for 1h /etc/zookeeper/conf/zoo.cfg";

#[derive(Clone, Debug, PartialEq, Eq, clap::Args)]
pub(super) struct Arguments {
    #[command(flatten)]
    pub(super) file: File,
    /// How long to follow the traffic, such as 90s, 10m or 1h [default: until Ctrl-C]
    #[arg(long = "for", value_name = "DURATION", value_parser = duration)]
    duration: Option<Duration>,
    /// Print the report as JSON
    #[arg(long)]
    json: bool,
    /// Where to create the scratch directory [default: $TMPDIR, or /var/tmp]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Serve clients, without TLS [default address: 127.0.0.1]. Their sessions and writes reach the ensemble
    #[arg(long, value_name = "[ADDRESS:]PORT", value_parser = client_address)]
    serve: Option<SocketAddr>,
    /// The observer's server id, higher than all others [default: from 100 on, different for each machine and trial]
    #[arg(long, value_name = "N")]
    id: Option<i64>,
    /// Print the observer's log on standard error
    #[arg(long)]
    verbose: bool,
}

fn duration(text: &str) -> Result<Duration, String> {
    let span = text.parse::<Span>().and_then(|span| span.to_duration(SpanRelativeTo::days_are_24_hours()));
    let duration = span.ok().and_then(|span| Duration::try_from(span).ok()).filter(|duration| !duration.is_zero());
    duration.ok_or_else(|| "expected a duration with its unit, such as 90s, 10m or 1h".to_owned())
}

fn client_address(text: &str) -> Result<SocketAddr, String> {
    let address = text.parse::<u16>().map(|port| (Ipv4Addr::LOCALHOST, port).into()).or_else(|_| text.parse());
    let address = address.ok().filter(|address: &SocketAddr| address.port() > 0);
    address.ok_or_else(|| "expected a port, or an IP address with a port".to_owned())
}

/// Runs the trial, prints the report, and returns the exit code. The process must then end, which ends the observer.
pub(super) fn trial(
    path: &Path,
    arguments: &Arguments,
    environment: &Environment,
    console: &mut Console<'_>,
) -> io::Result<u8> {
    let mut report = Report::new(path);
    report.error = run(path, arguments, environment, console.err, &mut report).err();
    report.ready = report.error.is_none() && report.problems.is_empty();
    let text = if arguments.json { report.to_json() } else { report.to_text() };
    writeln!(console.out, "{text}")?;
    Ok(match (report.ready, &report.error) {
        (true, _) => EXIT_OK,
        (false, None) => EXIT_NOT_READY,
        (false, Some(_)) => EXIT_NO_TRIAL,
    })
}

/// Fills the report. Errors say why the observer could not follow the ensemble.
fn run(
    path: &Path,
    arguments: &Arguments,
    environment: &Environment,
    remarks: &mut dyn io::Write,
    report: &mut Report,
) -> Result<(), String> {
    let original = Original::read(path, environment).map_err(|error| error.to_string())?;
    let members = original.members().map_err(|error| error.to_string())?.ok_or(
        "this is a standalone server, which accepts no observer. Run `ringkeeper check-config` beside it, and try \
         ringkeeper on a copy of its data directory",
    )?;
    let reserved = id::reserve(&members, original.my_id(), arguments.id)?;
    let id = reserved.id;
    let scratch = Scratch::create(arguments.dir.as_deref(), environment)?;
    let moved = moved_config(path, environment, &original, &members, &scratch);
    report.add_config(&moved);
    let moved = moved.ok().map(|loaded| loaded.config);
    let servers = Servers::survey(path, environment, &members, moved.as_ref());
    report.add_servers(&servers, moved.as_ref());
    servers.check_versions()?;

    scratch.write_id(id)?;
    let ports = free_ports().map_err(|error| format!("no port on loopback is free: {error}"))?;
    let own = Observer { id, dir: scratch.path(), ports, clients: arguments.serve, options: &servers.options };
    let config = original.for_observer(&members, &own).map_err(|error| error.to_string())?;
    config.set_kerberos_environment();
    // The trial goes on if nobody reads the remarks.
    let _ = writeln!(remarks, "{}", plan(&members, &own, &config, arguments.duration));
    let observed = observer::observe(config, arguments.duration, arguments.verbose, remarks)?;
    report.add_observation(&observed, servers.resident_bytes());
    report.problems.extend(servers.absent_voters(&members).iter().map(|id| {
        format!(
            "Server {id} is down, hangs, or has an unreachable election port. Replacing another could lose the quorum."
        )
    }));
    match (&moved, &observed.tree) {
        (Some(moved), Some(tree)) => report.add_data(&DataNeeds::of(tree), &observed.traffic, moved),
        _ => report.not_checked.push("Whether the data needs a setting.".to_owned()),
    }
    Ok(())
}

/// The configuration with which ringkeeper would replace a member. On a machine without the member's data directory,
/// that of the first member for which the file is valid.
fn moved_config(
    path: &Path,
    environment: &Environment,
    original: &Original<'_>,
    members: &QuorumVerifier,
    scratch: &Scratch,
) -> Result<Loaded, ConfigError> {
    let as_member = |id| scratch.write_id(id).ok().map(|()| original.with_data_dir(scratch.path()));
    if original.my_id().is_some() {
        return Config::load(path, environment);
    }
    let tried: Vec<_> = members.members().filter_map(|member| as_member(member.id)).collect();
    tried.into_iter().min_by_key(Result::is_err).unwrap_or_else(|| Config::load(path, environment))
}

fn free_ports() -> io::Result<[u16; 2]> {
    let bind = || TcpListener::bind((Ipv4Addr::LOCALHOST, 0));
    let one = bind()?;
    let other = bind()?;
    Ok([one.local_addr()?.port(), other.local_addr()?.port()])
}

/// What the trial is going to do.
fn plan(members: &QuorumVerifier, own: &Observer<'_>, config: &Config, duration: Option<Duration>) -> String {
    let ids: Vec<String> = members.members().map(|member| member.id.to_string()).collect();
    let has_masters =
        config.ensemble.as_ref().is_some_and(|it| it.observer_master_port.is_some() && !it.eager_acl_check);
    let source = if has_masters { "A follower" } else { "The leader" };
    let clients = match own.clients {
        Some(address) => format!("It never votes. It serves clients at {address}, whose writes reach the ensemble."),
        None => "It never votes or writes, and serves no client.".to_owned(),
    };
    let end = match duration.and_then(|duration| jiff::SignedDuration::try_from(duration).ok()) {
        Some(duration) => format!("for {duration:#}, or until Ctrl-C"),
        None => "until Ctrl-C".to_owned(),
    };
    format!(
        "The trial joins servers {} as observer {}, {end}.\n{source} will send it one snapshot, and then each \
         transaction.\n{clients}\nIt keeps a copy of the data in {}, and removes it at the end.",
        ids.join(", "),
        own.id,
        own.dir.display()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_needs_its_unit() {
        let seconds = ["90s", "1h 30m", "2d", "10", "0s", "-1h"].map(|text| duration(text).ok().map(|it| it.as_secs()));
        assert_eq!(seconds, [Some(90), Some(5400), Some(172_800), None, None, None]);
    }
}
