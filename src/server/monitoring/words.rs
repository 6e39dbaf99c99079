//! The responses to four-letter words, with Apache's texts.
//!
//! Source: `org.apache.zookeeper.server.command`, `ServerStats`.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt::{Display, Write as _};
use std::io::{self, Write};
use std::sync::atomic::Ordering::Relaxed;

use ringkeeper_core::cnxn::FourLetter::{self, *};
use ringkeeper_core::cnxn::{CnxnInfo, Cnxns, PendingCommand, Wait};
use ringkeeper_core::types::{Instant, SessionId, WallMs, Zxid};
use ringkeeper_core::zab::effect::Mode;
use ringkeeper_core::zab::quorum::{Host, HostPort, PeerAddress, QuorumVerifier};

use super::mntr::four_decimals;
use super::replies::ReplyError;
use super::{DirSizes, Monitor};
use crate::access::Access;
use crate::config::PortKind;
use crate::control::QueryError;
use crate::control::lists::Sessions;
use crate::control::watches::WatchOrder;
use crate::telemetry::{Report, VERSION};

/// Apache's response while it serves no clients. It is also the response if a shard does not reply.
pub(crate) const NOT_SERVING: &str = "This ZooKeeper instance is not currently serving requests";
/// Callers of slow words that wait for their replies or read them, on all shards. Further ones are refused.
pub(super) const CALLERS_MAX: usize = 1024;
/// Bytes of a reply that a shard copies to a connection at a time.
pub(super) const PIECE_BYTES: usize = 32 << 10;

/// The line that stands for a reply, or for the rest of one.
pub fn failure_text(error: ReplyError) -> String {
    format!("{NOT_SERVING}: {error}\n")
}

impl Monitor {
    /// The response to a word that [`FourLetter::is_quick`], on the client shard that has received it.
    pub fn quick_word(&self, command: &PendingCommand, shard: usize, cnxns: &Cnxns) -> String {
        self.telemetry.publish(shard, cnxns);
        let total = || self.telemetry.total(shard);
        match command.word {
            Ruok => "imok".to_owned(),
            Isro => if cnxns.is_read_only() { "ro" } else { "rw" }.to_owned(),
            Srvr => total().heading() + &self.server_stats(&total()),
            Envi => environment(),
            Wchs => total().watch_summary(),
            Gtmk => self.control.trace_mask.load(Relaxed).to_string(),
            Stmk => {
                self.control.trace_mask.store(command.mask, Relaxed);
                command.mask.to_string()
            }
            TelnetClose => String::new(),
            // These are slow words.
            Conf | Cons | Crst | Dirs | Dump | Hash | Memb | Mntr | Srst | Stat | Wchc | Wchp => String::new(),
        }
    }

    /// Writes the response to any other word. Blocks. `now` and `wall` are the same moment.
    pub fn write_word(
        &self,
        word: FourLetter,
        shard: usize,
        access: &Access,
        now: Instant,
        wall: WallMs,
        out: &mut dyn Write,
    ) -> Result<(), ReplyError> {
        let text = match word {
            Stat => return self.write_stat(shard, out),
            Cons => return Ok(write_connections(&self.control.connections()?, now, wall, out)?),
            Wchc => return self.write_watches_by_session(access, out),
            Wchp => return self.write_watches_by_path(access, out),
            Dump => return self.write_dump(access, now, wall, out),
            Conf => self.conf(self.membership()?.as_deref()),
            Dirs => self.dir_sizes().text(),
            Crst => self.control.reset_connection_stats().map(|()| "Connection stats reset.\n".to_owned())?,
            Srst => self.control.reset_stats().map(|()| "Server stats reset.\n".to_owned())?,
            Hash => hashes(&self.digests()?),
            Memb => self.members_text(),
            Mntr => self.with_metrics(shard, access, |metrics| metrics.text())?,
            // These are quick words.
            Envi | Gtmk | Isro | Ruok | Srvr | Stmk | Wchs | TelnetClose => String::new(),
        };
        Ok(out.write_all(text.as_bytes())?)
    }

    /// The same as one text, for tests without connections.
    #[cfg(feature = "sim")]
    pub fn slow_word(&self, word: FourLetter, shard: usize, now: Instant, wall: WallMs) -> String {
        let mut text = Vec::new();
        let written = self.write_word(word, shard, &Access::unrestricted(), now, wall, &mut text);
        written.map_or_else(failure_text, |()| String::from_utf8_lossy(&text).into_owned())
    }

    pub(crate) fn digests(&self) -> Result<Vec<(Zxid, u64)>, QueryError> {
        if self.config.digest_enabled { self.control.digests() } else { Ok(Vec::new()) }
    }

    fn write_stat(&self, shard: usize, out: &mut dyn Write) -> Result<(), ReplyError> {
        let infos = self.control.connections()?;
        let total = self.telemetry.total(shard);
        writeln!(out, "{}Clients:", total.heading())?;
        for info in &infos {
            writeln!(out, " {})", connection_in_brief(info))?;
        }
        Ok(write!(out, "\n{}", self.server_stats(&total))?)
    }

    /// The last lines of `srvr` and `stat`.
    fn server_stats(&self, total: &Report) -> String {
        let mut text = total.server_stats();
        if total.role == Some(Mode::Leading.name()) {
            let [last, min, max] = self.telemetry.proposal_sizes();
            let _ = writeln!(text, "Proposal sizes last/min/max: {last}/{min}/{max}");
        }
        text
    }

    fn write_dump(&self, access: &Access, now: Instant, wall: WallMs, out: &mut dyn Write) -> Result<(), ReplyError> {
        let Sessions { expiry, timeouts, owners } = self.control.sessions()?;
        let date = |at: Instant| date_text(wall_time(at, now, wall));
        writeln!(out, "SessionTracker dump:")?;
        if let Some(timeouts) = timeouts {
            writeln!(out, "Global Sessions({}):", timeouts.len())?;
            for (session, ms) in timeouts {
                writeln!(out, "{session}\t{ms}ms")?;
            }
        } else {
            writeln!(out, "Session Sets ({})/({}):", expiry.len(), expiry.values().map(Vec::len).sum::<usize>())?;
            for (at, sessions) in expiry {
                writeln!(out, "{} expire at {}:", sessions.len(), date(at))?;
                for session in sessions {
                    write_indented(session, out)?;
                }
            }
        }
        self.write_ephemerals(access, &owners, out)?;
        let infos = self.control.connections()?;
        let mut silent: BTreeMap<Instant, Vec<&CnxnInfo>> = BTreeMap::new();
        let sessionless_ms = self.config.sessionless_timeout.as_millis() as u64;
        for info in &infos {
            let timeout_ms = info.timeout_ms.map_or(sessionless_ms, |ms| ms.max(0) as u64);
            let bucket = (info.heard.0 + timeout_ms) / CONNECTION_BUCKET_MS + 1;
            silent.entry(Instant(bucket * CONNECTION_BUCKET_MS)).or_default().push(info);
        }
        writeln!(out, "Connections dump:\nConnections Sets ({})/({}):", silent.len(), infos.len())?;
        for (at, infos) in &silent {
            writeln!(out, "{} expire at {}:", infos.len(), date(*at))?;
            for info in infos {
                writeln!(out, "\tip: /{} sessionId: {}", remote(info), info.session)?;
            }
        }
        Ok(())
    }

    /// The number of sessions comes first. So exactly these `owners` are listed, also if they have lost their
    /// ephemerals meanwhile.
    fn write_ephemerals(&self, access: &Access, owners: &[SessionId], out: &mut dyn Write) -> Result<(), ReplyError> {
        writeln!(out, "ephemeral nodes dump:\nSessions with Ephemerals ({}):", owners.len())?;
        let mut owners = owners.iter().copied().peekable();
        let mut current = None;
        self.control.each_ephemeral::<ReplyError>(access, |session, path| {
            while let Some(owner) = owners.next_if(|owner| *owner <= session) {
                writeln!(out, "{owner}:")?;
                current = Some(owner);
            }
            if current == Some(session) {
                write_indented(path, out)?;
            }
            Ok(())
        })?;
        for owner in owners {
            writeln!(out, "{owner}:")?;
        }
        Ok(())
    }

    /// `wchc`.
    fn write_watches_by_session(&self, access: &Access, out: &mut dyn Write) -> Result<(), ReplyError> {
        let mut current = None;
        self.control.each_watch::<ReplyError>(WatchOrder::Connection, access, |session, path| {
            if current.replace(session) != Some(session) {
                writeln!(out, "{session}")?;
            }
            Ok(write_indented(watched(path), out)?)
        })?;
        Ok(writeln!(out)?)
    }

    /// `wchp`.
    fn write_watches_by_path(&self, access: &Access, out: &mut dyn Write) -> Result<(), ReplyError> {
        let mut current: Option<String> = None;
        self.control.each_watch::<ReplyError>(WatchOrder::Path, access, |session, path| {
            if current.as_deref() != Some(path) {
                writeln!(out, "{}", watched(path))?;
                current = Some(path.to_owned());
            }
            Ok(write_indented(session, out)?)
        })?;
        Ok(writeln!(out)?)
    }

    fn conf(&self, membership: Option<&QuorumVerifier>) -> String {
        let c = &self.config;
        let sizes = self.dir_sizes();
        let port = self.client_port(PortKind::Plain, membership);
        let (snapshots, logs) = self.dirs();
        format!(
            "clientPort={port}\nsecureClientPort={}\ndataDir={}\ndataDirSize={}\ndataLogDir={}\ndataLogSize={}\n\
             tickTime={}\nmaxClientCnxns={}\nminSessionTimeout={}\nmaxSessionTimeout={}\nclientPortListenBacklog={}\n\
             serverId={}\n{}",
            self.client_port(PortKind::Secure, membership),
            snapshots,
            sizes.snapshots,
            logs,
            sizes.logs,
            c.tick_time.as_millis(),
            c.max_client_cnxns.unwrap_or(0),
            c.min_session_timeout.as_millis(),
            c.max_session_timeout.as_millis(),
            c.client_port_listen_backlog.map_or(-1, i64::from),
            c.ensemble.as_ref().map_or(0, |ensemble| ensemble.my_id.0),
            self.conf_of_ensemble(membership),
        )
    }

    /// The lines that `conf` has only on a server of an ensemble. The last one has no line break, as with Apache.
    fn conf_of_ensemble(&self, membership: Option<&QuorumVerifier>) -> String {
        let Some((ensemble, membership)) = self.config.ensemble.as_ref().zip(membership) else { return String::new() };
        let me = membership.member(ensemble.my_id).unwrap_or(ensemble.me());
        let ports = |port: fn(&PeerAddress) -> HostPort| {
            me.addresses.iter().map(|address| port(address).port.to_string()).collect::<Vec<_>>().join("|")
        };
        format!(
            "initLimit={}\nsyncLimit={}\nelectionAlg=3\nelectionPort={}\nquorumPort={}\npeerType={}\nmembership: \n{membership}",
            ensemble.init_limit,
            ensemble.sync_limit,
            ports(PeerAddress::election),
            ports(PeerAddress::quorum),
            i32::from(!me.votes()),
        )
    }
}

impl DirSizes {
    fn text(self) -> String {
        format!("datadir_size: {}\nlogdir_size: {}\n", self.snapshots, self.logs)
    }
}

impl Report {
    /// As with Apache, only watches for data are counted.
    fn watch_summary(&self) -> String {
        let (connections, paths, watches) = self.data_watches;
        format!("{connections} connections watching {paths} paths\nTotal watches:{watches}\n")
    }

    fn heading(&self) -> String {
        let is_read_only = self.role == Some(Mode::ReadOnly.name());
        let line = if is_read_only { "READ-ONLY mode; serving only read-only clients\n" } else { "" };
        format!("Zookeeper version: {VERSION}\n{line}")
    }

    fn server_stats(&self) -> String {
        let c = &self.counters;
        format!(
            "Latency min/avg/max: {}/{}/{}\nReceived: {}\nSent: {}\nConnections: {}\nOutstanding: {}\nZxid: {}\n\
             Mode: {}\nNode count: {}\n",
            c.latency.min,
            four_decimals(c.latency.average()),
            c.latency.max,
            c.received,
            c.sent,
            self.connections,
            self.outstanding,
            self.zxid,
            self.role.unwrap_or_default(),
            self.znodes
        )
    }
}

/// `dump` groups connections by the time at which they expire, in steps of this many ms.
const CONNECTION_BUCKET_MS: u64 = 10_000;

/// The address of a client, as Java prints it.
pub(crate) fn remote(info: &CnxnInfo) -> HostPort {
    HostPort { host: Host::new(&info.peer.ip().to_string()), port: info.peer.port() }
}

/// A connection without the closing parenthesis. The number in brackets is the interest of Java's selector: 0 while a
/// word is answered, and else 1, which means reading.
fn connection_in_brief(info: &CnxnInfo) -> String {
    let ops = if info.wait == Some(Wait::Command) { 0 } else { 1 };
    let queued = info.queued;
    let received = info.counts.received;
    let sent = info.counts.sent;
    format!("/{}[{ops}](queued={queued},recved={received},sent={sent}", remote(info))
}

/// `cons` (`ServerCnxn.dumpConnectionInfo`).
fn write_connections(infos: &[CnxnInfo], now: Instant, wall: WallMs, out: &mut dyn Write) -> io::Result<()> {
    for info in infos {
        write!(out, " {}", connection_in_brief(info))?;
        if let Some(timeout_ms) = info.timeout_ms {
            let last = info.counts.last;
            let established = wall_time(info.accepted, now, wall).0;
            let op = last.map_or("NA", |last| last.op);
            write!(out, ",sid={},lop={op},est={established},to={timeout_ms}", info.session)?;
            if let Some(cxid) = last.and_then(|last| last.cxid) {
                write!(out, ",lcxid=0x{cxid:x}")?;
            }
            let zxid = last.map_or(Zxid(-1), |last| last.zxid);
            let (at, took_ms) = last.map_or((0, 0), |last| (last.at.0, last.latency_ms));
            write!(out, ",lzxid={zxid},lresp={at},llat={took_ms}")?;
            let latency = &info.counts.latency;
            write!(out, ",minlat={},avglat={},maxlat={}", latency.min, latency.average() as u64, latency.max)?;
        }
        writeln!(out, ")")?;
    }
    writeln!(out)
}

/// The time of the wall clock at `at`, which may be before or after the moment of `now` and `wall`.
pub(crate) fn wall_time(at: Instant, now: Instant, wall: WallMs) -> WallMs {
    WallMs(wall.0 + at.0 as i64 - now.0 as i64)
}

/// A client can watch a path with control characters, which no znode can have. They must not reach a terminal.
fn watched(path: &str) -> Cow<'_, str> {
    if path.contains(char::is_control) { path.escape_debug().to_string().into() } else { path.into() }
}

fn write_indented(line: impl Display, out: &mut dyn Write) -> io::Result<()> {
    writeln!(out, "\t{line}")
}

/// `hash`.
fn hashes(digests: &[(Zxid, u64)]) -> String {
    digests.iter().map(|(zxid, digest)| format!("{:x}: {digest}\n", zxid.0)).collect()
}

/// As Java prints a date, in UTC: `Sat Nov 21 22:52:09 UTC 2026`.
fn date_text(at: WallMs) -> String {
    const DAYS: [&str; 7] = ["Thu", "Fri", "Sat", "Sun", "Mon", "Tue", "Wed"];
    const MONTHS: [&str; 12] = ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"];
    let seconds = at.0.div_euclid(1000);
    let days = seconds.div_euclid(86_400);
    let second = seconds.rem_euclid(86_400);
    // Years are counted from March, so that a leap day is a year's last.
    let from_march = days + 719_468;
    let era = from_march.div_euclid(146_097);
    let day_of_era = from_march.rem_euclid(146_097);
    let year_of_era = (day_of_era - day_of_era / 1460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let month_from_march = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * month_from_march + 2) / 5 + 1;
    let month = (month_from_march + 2) % 12;
    let year = era * 400 + year_of_era + i64::from(month < 2);
    format!(
        "{} {} {day:02} {:02}:{:02}:{:02} UTC {year}",
        DAYS[days.rem_euclid(7) as usize],
        MONTHS[month as usize],
        second / 3600,
        second / 60 % 60,
        second % 60
    )
}

/// The text of `envi`, with Apache's keys. Values that only a Java program has are `n/a`.
pub(crate) fn environment() -> String {
    let name = rustix::system::uname();
    let (user, home) = user();
    let dir = std::env::current_dir().map(|dir| dir.display().to_string()).unwrap_or_default();
    format!(
        "Environment:\nzookeeper.version={VERSION}\nhost.name={}\njava.version=n/a\njava.vendor=n/a\njava.home=n/a\n\
         java.class.path=n/a\njava.library.path=n/a\njava.io.tmpdir={}\njava.compiler=<NA>\nos.name=Linux\n\
         os.arch={}\nos.version={}\nuser.name={user}\nuser.home={home}\nuser.dir={dir}\nos.memory.free=n/a\nos.memory.max=n/a\n\
         os.memory.total=n/a\n",
        name.nodename().to_string_lossy(),
        std::env::temp_dir().display(),
        // Java's name for this architecture.
        match &*name.machine().to_string_lossy() {
            "x86_64" => "amd64".to_owned(),
            machine => machine.to_owned(),
        },
        name.release().to_string_lossy(),
    )
}

/// Name and home of the user that the server runs as. As with Java, they come from `/etc/passwd`, or from the
/// environment if the user is not there.
fn user() -> (String, String) {
    let passwd = std::fs::read_to_string("/etc/passwd").unwrap_or_default();
    let variable = |key| std::env::var(key).unwrap_or_else(|_| "?".to_owned());
    user_in(&passwd, rustix::process::getuid().as_raw()).unwrap_or_else(|| (variable("USER"), variable("HOME")))
}

/// Name and home of a user in the text of `/etc/passwd`.
fn user_in(passwd: &str, uid: u32) -> Option<(String, String)> {
    let entries = passwd.lines().map(|line| line.split(':').collect::<Vec<_>>());
    let mut of_user = entries.filter(|fields| fields.len() == 7 && fields[2].parse() == Ok(uid));
    of_user.next().map(|fields| (fields[0].to_owned(), fields[5].to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_is_who_the_table_says() {
        let passwd = "root:x:0:0:root:/root:/bin/bash\n# 7\n\nzk:x:999:998:ZooKeeper,,,:/var/lib/zookeeper:/bin/false\n\
                      again:x:999:1::/:\n";
        let found = |uid| user_in(passwd, uid);
        assert_eq!(found(0), Some(("root".to_owned(), "/root".to_owned())));
        assert_eq!(found(999), Some(("zk".to_owned(), "/var/lib/zookeeper".to_owned())));
        assert_eq!(found(7), None);
    }

    #[test]
    fn dates_as_java_prints_them() {
        for (seconds, expected) in [
            (0, "Thu Jan 01 00:00:00 UTC 1970"),
            (951_782_399, "Mon Feb 28 23:59:59 UTC 2000"),
            (951_782_400, "Tue Feb 29 00:00:00 UTC 2000"),
            (1_795_301_529, "Sat Nov 21 22:52:09 UTC 2026"),
            (4_107_542_400, "Mon Mar 01 00:00:00 UTC 2100"),
        ] {
            assert_eq!(date_text(WallMs(seconds * 1000 + 999)), expected);
        }
    }
}
