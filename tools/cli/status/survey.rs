//! Finds out what `memb` does not tell, with the words `srvr`, `mntr` and `conf`: the state of Apache's servers, and of
//! servers whose allowlist lacks `memb`. Members have the same JSON form as in the reply to `memb`.

use ringkeeper_common::{quorum, release};
use ringkeeper_core::zab::quorum::QuorumVerifier;
use ringkeeper_tools::address::CONNECTION_LIMIT;
use ringkeeper_tools::counted::counted;
use serde_json::{Value, json};

use super::{Tls, client_port_of, host_of, likely_client_port_of, problem, send_word, unknown, view_of};
use crate::client::address::Server;
use crate::parallel::in_parallel;

const ALLOW_MEMB: &str = "Add memb to 4lw.commands.whitelist";
/// How the lines of `mntr` that count problems begin.
const PROBLEMS_OF_KIND: &str = "zk_ringkeeper_problems_of_kind_";
/// The kinds that show as members that are not in sync.
const LISTED_KINDS: [&str; 4] = ["quorum", "not_connected", "lag", "redundancy"];
const TIMED_OUT: &str = "timed out";
const CLOSED: &str = "connection closed";

/// The members of an ensemble, and the replies of those that could be asked.
#[derive(Default)]
pub struct Survey {
    pub members: Vec<Value>,
    /// Whether groups or weights define the quorum.
    is_weighted: bool,
    reports: Vec<Report>,
}

/// What one server answers. A word that it refuses has no fields.
struct Report {
    server: Server,
    /// Whether the connection string names it.
    is_named: bool,
    /// Its id, if that is known.
    id: Option<i64>,
    /// Why `srvr` got no reply.
    error: Option<String>,
    /// Whether `srvr` got a reply, and `mntr` timed out.
    is_slow: bool,
    srvr: String,
    mntr: String,
    conf: String,
    /// Asked only if `mntr` is not allowed.
    memb: Value,
}

impl Survey {
    /// Asks the named servers, and then the other members. `ensemble` is a reply to `memb`.
    pub fn take(named: &[Server], ensemble: Option<&Value>, tls: Tls<'_>) -> Survey {
        let mut survey = Survey::new(in_parallel(named, |server| Report::query(server, tls)), ensemble);
        let is_wanted = |member: &&Value| member["release"].is_null() && survey.report_of(member).is_none();
        let wanted = survey.members.iter().filter(is_wanted);
        let others = wanted.filter_map(|member| Some((member, likely_client_port_of(member, named)?)));
        let found = in_parallel(&others.collect::<Vec<_>>(), |(member, server)| {
            let report = Report::query(server, tls);
            let id = member["id"].as_i64();
            let is_it = report.id == id || report.id.is_none() && (client_port_of(member).is_some() || report.hangs());
            is_it.then_some(Report { is_named: false, id, ..report })
        });
        survey.reports.extend(found.into_iter().flatten());
        survey
    }

    fn new(mut reports: Vec<Report>, ensemble: Option<&Value>) -> Survey {
        let configured = reports.iter().find_map(Report::membership);
        let (members, is_weighted): (Vec<Value>, bool) = match (ensemble, configured) {
            (Some(ensemble), _) => (super::list(&ensemble["members"]).to_vec(), ensemble["weighted"] == true),
            (None, Some(configured)) => {
                let members = configured.members().map(|member| {
                    let addresses: Vec<String> = member.addresses.iter().map(|it| it.quorum().to_string()).collect();
                    let client = member.client.as_ref().map(ToString::to_string);
                    json!({
                        "id": member.id.0,
                        "votes": member.votes(),
                        "addresses": addresses,
                        "client_address": client,
                    })
                });
                (members.collect(), configured.is_hierarchical())
            }
            (None, None) => {
                let ids = reports.iter().map(Report::assessed_ids).max_by_key(Vec::len).unwrap_or_default();
                (ids.into_iter().map(|id| json!({"id": id})).collect(), false)
            }
        };
        // From the best evidence to the weakest. Members may share a host.
        let is_on_host = |member: &Value, report: &Report| {
            client_port_of(member).is_none() && host_of(member) == Some(&report.server.host)
        };
        identify(&mut reports, &members, |member, report| {
            report.role() == Some("leader") && member["role"] == "leader"
        });
        identify(&mut reports, &members, |member, report| client_port_of(member).as_ref() == Some(&report.server));
        identify(&mut reports, &members, is_on_host);
        let taken: Vec<i64> = reports.iter().filter_map(|report| report.id).collect();
        let is_free = |member: &Value| member["release"].is_null() && taken.iter().all(|id| member["id"] != *id);
        if reports.iter().filter(|report| report.id.is_none()).count() == 1 {
            identify(&mut reports, &members, |member, report| is_on_host(member, report) && is_free(member));
        }
        Survey { members, is_weighted, reports }
    }

    /// Fills the gaps in [`Survey::members`]. Returns the problems that this reveals.
    pub fn complete(&mut self) -> Vec<Value> {
        let mut problems = Vec::new();
        let silent = self.reports.iter().filter(|report| report.is_named && !report.serves());
        let is_assessed = |report: &&Report| self.member_of(report).is_some_and(|it| it["in_sync"].is_boolean());
        problems.extend(silent.filter(|report| !is_assessed(report)).map(Report::why_not_serving));
        problems.extend(self.reports.iter().filter_map(Report::hang));
        let mut members = self.members.clone();
        for member in &mut members {
            let report = self.report_of(member);
            let id = member["id"].clone();
            let hangs = report.is_some_and(Report::hangs);
            if member["in_sync"].is_null() || hangs && member["in_sync"] == true && member["role"] == "leader" {
                let in_sync = if hangs { Some(false) } else { self.is_in_sync(member) };
                member["in_sync"] = in_sync.into();
                member["role"] = match (report.filter(|it| it.is_named || it.serves()), in_sync) {
                    (Some(report), _) => report.state().into(),
                    _ if member["role"] == "leader" => "leader".into(),
                    (None, Some(true)) => "in sync".into(),
                    (None, Some(false)) => "not in sync".into(),
                    (None, None) => "".into(),
                };
                let is_reported = report.is_some_and(|report| report.is_named && !report.serves());
                problems.extend(match in_sync {
                    Some(false) if !is_reported => {
                        let what = format!("Server {id} is not in sync.");
                        let mut finding = problem("not_connected", what, "It is down, lags, or has a full disk.");
                        // A server that assesses the ensemble knows whether it is only a short lag.
                        let assessed = self.by_authority().find_map(|report| report.own("problems"));
                        finding["urgent"] = (hangs || assessed != Some(0) || !self.has_assessment_of(member)).into();
                        Some(finding)
                    }
                    None => Some(unknown(format!("The state of server {id} is unknown."), &self.advice())),
                    _ => None,
                });
            }
            let Some(Value::Object(fields)) = report.map(Report::as_member) else { continue };
            for (name, value) in fields {
                if member[&name].is_null() || name == "client_address" && member["release"].is_null() {
                    member[&name] = value;
                }
            }
        }
        self.members = members;
        let is_absent = |member: &&Value| member["in_sync"] != true && member["votes"] != false;
        match self.missing_voters() {
            Some(missing) if missing > self.members.iter().filter(is_absent).count() => {
                problems.push(problem(
                    "not_connected",
                    format!("The leader lacks {}.", counted(missing, "voting follower")),
                    "",
                ));
            }
            None if self.members.is_empty() && self.reports.iter().any(|it| it.serves() && !it.is_standalone()) => {
                problems.push(unknown("The state of the other members is unknown.", &self.advice()));
            }
            _ => {}
        }
        problems
    }

    /// The problem that ringkeeper's servers count more problems than [`Survey::complete`] has found.
    pub fn unlisted_problems(&self) -> Option<Value> {
        let report = self.by_authority().find(|report| report.own("problems").is_some())?;
        let counts = report.mntr.lines().filter_map(|line| line.strip_prefix(PROBLEMS_OF_KIND)?.split_once('\t'));
        let kinds = counts.filter(|(kind, count)| *count != "0" && !LISTED_KINDS.contains(kind));
        let kinds: Vec<&str> = kinds.map(|(kind, _)| kind).collect();
        let what = format!("{} reports problems of these kinds: {}.", report.server, kinds.join(", "));
        Some(problem(kinds.first()?, what, &format!("{ALLOW_MEMB}, or open the console.")))
    }

    /// A problem for each server that is too old for its health to be known.
    pub fn unsupported_releases(&self) -> impl Iterator<Item = Value> {
        self.reports.iter().filter_map(|report| {
            let number = release::number(report.release()?)?;
            let what = format!("{} runs release {number}, whose status cannot be read.", report.server);
            release::is_unsupported(number).then(|| unknown(what, release::UPGRADE_REMEDY))
        })
    }

    /// The remark that ringkeeper's servers may have problems which their allowlists hide.
    pub fn hidden_problems(&self) -> Option<Value> {
        let is_assessed = |report: &Report| report.own("problems").is_some() && !report.is_standalone();
        let hides = |report: &&Report| {
            let is_covered = !report.is_standalone() && self.reports.iter().any(is_assessed);
            report.kind() == Some("ringkeeper") && report.mntr.contains("not in the whitelist") && !is_covered
        };
        let server = &self.reports.iter().find(hides)?.server;
        let what = format!("It is unknown whether {server} has problems, such as a full disk.");
        let remedy = format!("{ALLOW_MEMB}, or open the console.");
        Some(json!({"urgent": false, "unknown": true, "kind": "other", "what": what, "remedy": remedy}))
    }

    /// The rows of the table. A server that does not tell its id stands for the members that were not reached.
    pub fn listed(&self) -> impl Iterator<Item = Value> {
        let has_anonymous = self.reports.iter().any(|report| report.id.is_none() && !report.is_standalone());
        let members = self.members.iter().filter(move |member| !has_anonymous || self.report_of(member).is_some());
        members.cloned().chain(self.strangers())
    }

    /// The rows for the members of a reply to `memb`. Apache's servers that do not tell their ids stand for the
    /// members that have sent no status, if they are as many.
    pub fn listed_with_apache(&self) -> Vec<Value> {
        let strangers: Vec<Value> = self.strangers().filter(|it| it["kind"] == "Apache").collect();
        let is_anonymous = |member: &&Value| member["release"].is_null() && member["role"] != "not connected";
        let are_same = self.members.iter().filter(is_anonymous).count() == strangers.len();
        self.members.iter().filter(|member| !are_same || !is_anonymous(member)).cloned().chain(strangers).collect()
    }

    /// How many voters are in sync, and how many may fail. `None` if that is unknown.
    pub fn summary(&self) -> Option<String> {
        let voters = || self.members.iter().filter(|member| member["votes"] == true);
        let of_server = self.by_authority().find_map(|report| {
            let in_sync = report.own("voters_in_sync")?;
            let all = metric(&report.mntr, "quorum_size")?;
            Some((in_sync as usize, all as usize, report.own("failures_tolerated")))
        });
        let (in_sync, all, spare) = of_server.or_else(|| {
            let all = self.by_authority().find_map(|report| metric(&report.mntr, "quorum_size"));
            let all = all.map(|all| all as usize).or(Some(voters().count()).filter(|count| *count > 0))?;
            let counted: Option<usize> = voters().map(|voter| voter["in_sync"].as_bool().map(usize::from)).sum();
            let counted = counted.filter(|_| voters().count() == all && self.reports.iter().any(Report::serves));
            let in_sync = counted.into_iter().chain(self.missing_voters().map(|missing| all - missing)).min()?;
            let has_expired = |voter: &&Value| voter["certificate_seconds_left"].as_i64().is_some_and(|left| left <= 0);
            let dependable = in_sync.saturating_sub(voters().filter(has_expired).count());
            Some((in_sync, all, Some(quorum::spare(dependable, all)).filter(|_| !self.is_weighted)))
        })?;
        let outlook = spare.map(quorum::outlook).unwrap_or_default();
        Some(format!("{} {outlook}", quorum::count(in_sync, all)).trim_end().to_owned())
    }

    /// The named servers that are not known as members.
    fn strangers(&self) -> impl Iterator<Item = Value> {
        self.reports.iter().filter(|report| self.member_of(report).is_none()).map(Report::as_member)
    }

    /// The named servers, for the field `servers` of the JSON object.
    pub fn named(&self) -> impl Iterator<Item = Value> {
        self.reports.iter().filter(|report| report.is_named).map(|report| {
            let mut named = report.as_member();
            named["address"] = report.server.to_string().into();
            named["role"] = report.role().into();
            named
        })
    }

    /// Whether one of the servers is a member of an ensemble.
    pub fn has_ensemble(&self) -> bool {
        !self.members.is_empty() || self.reports.iter().any(|report| report.role().is_some() && !report.is_standalone())
    }

    fn has_assessment_of(&self, member: &Value) -> bool {
        self.reports.iter().any(|report| report.assessment_of(member).is_some())
    }

    fn report_of(&self, member: &Value) -> Option<&Report> {
        self.reports.iter().find(|report| report.id.is_some() && report.id == member["id"].as_i64())
    }

    fn member_of(&self, report: &Report) -> Option<&Value> {
        self.members.iter().find(|member| report.id.is_some() && report.id == member["id"].as_i64())
    }

    /// The leader's report first, because it is the newest.
    fn by_authority(&self) -> impl Iterator<Item = &Report> {
        let (leaders, others): (Vec<_>, Vec<_>) = self.reports.iter().partition(|it| it.role() == Some("leader"));
        leaders.into_iter().chain(others)
    }

    /// How many voters do not follow, by the leader's `mntr`.
    fn missing_voters(&self) -> Option<usize> {
        self.reports.iter().find_map(|Report { mntr, .. }| {
            let non_voting = metric(mntr, "synced_non_voting_followers").unwrap_or(0);
            Some((metric(mntr, "quorum_size")? - 1 - metric(mntr, "synced_followers")? + non_voting).max(0) as usize)
        })
    }

    fn is_in_sync(&self, member: &Value) -> Option<bool> {
        let serves = |member: &Value| member["in_sync"] == true || self.report_of(member).is_some_and(Report::serves);
        let unseen = self.members.iter().filter(|member| member["votes"] == true && !serves(member)).count();
        let report = self.report_of(member);
        self.by_authority().find_map(|report| report.assessment_of(member)).or(match self.missing_voters() {
            _ if report.is_some_and(|it| it.is_named || it.serves()) => Some(serves(member)),
            Some(0) if member["votes"] == true => Some(true),
            Some(missing) if member["votes"] == true && missing == unseen => Some(false),
            _ => report.map(|_| false),
        })
    }

    /// How to learn the state of all members.
    fn advice(&self) -> String {
        if let Some(Report { server, .. }) = self.reports.iter().find(|report| report.is_slow) {
            return format!(
                "{server} does not answer mntr in time. Check its disk and its CPU, or ask another member."
            );
        }
        let has_conf = self.reports.iter().any(|report| report.membership().is_some());
        let allow = if has_conf { "" } else { ", and allow conf in 4lw.commands.whitelist" };
        let name = format!("Name all members in -server{allow}.");
        let is_ringkeeper = |report: &Report| report.role() == Some("leader") && report.kind() == Some("ringkeeper");
        let has_apache = self.reports.iter().any(|report| report.kind() == Some("Apache"));
        let knows_memb = self.members.iter().any(|member| member["is_this"] == true);
        let helps = !knows_memb && (!has_apache || self.reports.iter().any(is_ringkeeper));
        if helps { format!("{name} Or: {ALLOW_MEMB}.") } else { name }
    }
}

impl Report {
    fn query(server: &Server, tls: Tls<'_>) -> Report {
        let srvr = send_word(server, tls, "srvr");
        let [mntr, conf] = ["mntr", "conf"].map(|word| srvr.is_ok().then(|| send_word(server, tls, word)));
        let is_slow = matches!(&mntr, Some(Err(error)) if error.kind() == std::io::ErrorKind::WouldBlock);
        let [mntr, conf] = [mntr, conf].map(|reply| reply?.ok());
        let error = srvr.as_ref().err().map(|error| match error.kind() {
            std::io::ErrorKind::WouldBlock => TIMED_OUT.to_owned(),
            std::io::ErrorKind::UnexpectedEof => CLOSED.to_owned(),
            _ => error.to_string(),
        });
        let [srvr, mntr, conf] = [srvr.ok(), mntr, conf].map(Option::unwrap_or_default);
        let id = field(&conf, "serverId=").and_then(|id| id.parse().ok()).or(metric(&mntr, "ringkeeper_server_id"));
        // The default allowlist has neither `mntr` nor `conf`.
        let needs_memb = srvr.contains("-ringkeeper-") && mntr.contains("not in the whitelist");
        let memb = needs_memb.then(|| view_of(server, tls)).flatten().unwrap_or_default();
        let id = id.or(memb["id"].as_i64());
        Report { server: server.clone(), is_named: true, id, error, is_slow, srvr, mntr, conf, memb }
    }

    fn role(&self) -> Option<&str> {
        field(&self.srvr, "Mode:")
    }

    fn serves(&self) -> bool {
        self.role().is_some_and(|role| role != "read-only")
    }

    /// Whether it has accepted the connection, and not answered.
    fn hangs(&self) -> bool {
        self.error.as_deref() == Some(TIMED_OUT)
    }

    /// A server gives no metrics if one of its threads hangs. Of a member, the others report that.
    fn hang(&self) -> Option<Value> {
        let why = field(&self.mntr, "This ZooKeeper instance is not currently serving requests:")?;
        let remedy = "Check its disk and its CPU. Restart it if that lasts.";
        Some(problem("hang", format!("{} hangs: {why}.", self.server), remedy)).filter(|_| self.is_standalone())
    }

    fn is_standalone(&self) -> bool {
        self.role() == Some("standalone")
    }

    fn state(&self) -> String {
        match (self.role(), &self.error) {
            (Some(role), _) => role.to_owned(),
            (None, None) => "not serving".to_owned(),
            (None, Some(error)) => format!("no answer: {error}"),
        }
    }

    fn why_not_serving(&self) -> Value {
        let why = match self.error.as_deref() {
            Some(CLOSED) => {
                &format!("It closes the connection without an answer: {CONNECTION_LIMIT}, or the port needs TLS.")
            }
            Some(_) => "It does not answer.",
            None => {
                "It runs, and may be waiting for a leader: its log says why. Keep its data, which may be the only copy."
            }
        };
        problem("not_serving", format!("{} does not serve.", self.server), why)
    }

    fn release(&self) -> Option<&str> {
        field(&self.srvr, "Zookeeper version:")
    }

    fn kind(&self) -> Option<&'static str> {
        self.release().map(|line| if line.contains("-ringkeeper-") { "ringkeeper" } else { "Apache" })
    }

    /// A metric that only ringkeeper has.
    fn own(&self, name: &str) -> Option<i64> {
        metric(&self.mntr, &format!("ringkeeper_{name}"))
    }

    /// Whether this ringkeeper server says that the member is in sync.
    fn assessment_of(&self, member: &Value) -> Option<bool> {
        self.own(&format!("in_sync_server_{}", member["id"])).map(|value| value == 1)
    }

    fn assessed_ids(&self) -> Vec<i64> {
        let id = |line: &str| line.strip_prefix("zk_ringkeeper_in_sync_server_")?.split('\t').next()?.parse().ok();
        self.mntr.lines().filter_map(id).collect()
    }

    fn membership(&self) -> Option<QuorumVerifier> {
        QuorumVerifier::parse(self.conf.split_once("membership:")?.1.trim()).ok()
    }

    fn as_member(&self) -> Value {
        let free = ["log_dir_free_bytes", "snapshot_dir_free_bytes"].into_iter().filter_map(|it| self.own(it)).min();
        json!({
            "client_address": self.server.to_string(),
            "role": self.state(),
            "zxid": field(&self.srvr, "Zxid:"),
            "connections": field(&self.srvr, "Connections:").and_then(|count| count.parse::<u64>().ok()),
            "watches": metric(&self.mntr, "watch_count"),
            "uptime_ms": metric(&self.mntr, "uptime"),
            "kind": self.kind(),
            "release": self.release(),
            "lag_ms": self.own("behind_ms").filter(|_| !self.is_standalone()),
            "disks": free.map(|free| [json!({"free": free})]),
            "restore_window_seconds": self.own("restore_window_seconds").or(self.memb["restore_window_seconds"].as_i64()),
            "certificate_seconds_left": self.own("certificate_seconds_left"),
        })
    }
}

/// Gives each report without an id that of the only member that fits it.
fn identify(reports: &mut [Report], members: &[Value], fits: impl Fn(&Value, &Report) -> bool) {
    for report in reports.iter_mut().filter(|report| report.id.is_none()) {
        if let [only] = members.iter().filter(|member| fits(member, report)).collect::<Vec<_>>()[..] {
            report.id = only["id"].as_i64();
        }
    }
}

/// The rest of the line that begins with `name`.
pub fn field<'a>(reply: &'a str, name: &str) -> Option<&'a str> {
    reply.lines().find_map(|line| line.strip_prefix(name)).map(str::trim)
}

pub fn metric(mntr: &str, name: &str) -> Option<i64> {
    field(mntr, &format!("zk_{name}\t"))?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::text;

    const MEMBERS: &str = "membership: \nserver.1=zk1:1:2:participant\nserver.2=zk2:1:2:participant\n\
                           server.3=zk3:1:2:participant\nversion=0";
    const WELL: &str = "3 of 3 voting servers are in sync. The ensemble survives the loss of 1.";

    fn apache(id: i64, mode: &str, mntr: &str, conf: &str) -> Report {
        let srvr = format!("Zookeeper version: 3.9.5-abc, built on then\nMode: {mode}\n");
        let server = Server { host: format!("zk{id}"), port: 2181 };
        let mntr = mntr.to_owned();
        let conf = conf.to_owned();
        Report { server, is_named: true, id: None, error: None, is_slow: false, srvr, mntr, conf, memb: Value::Null }
    }

    fn leader(followers: usize, conf: &str) -> Report {
        apache(3, "leader", &format!("zk_quorum_size\t3\nzk_synced_followers\t{followers}\n"), conf)
    }

    #[track_caller]
    fn check(reports: Vec<Report>, ensemble: Option<&Value>, summary: Option<&str>, expected: &[&str]) -> Survey {
        let mut survey = Survey::new(reports, ensemble);
        let problems = survey.complete();
        assert_eq!(problems.iter().map(|problem| text(&problem["what"])).collect::<Vec<_>>(), expected);
        assert!(problems.iter().all(|problem| !text(&problem["remedy"]).contains("memb ")), "Apache has no memb");
        assert_eq!(survey.summary().as_deref(), summary);
        survey
    }

    #[test]
    fn a_timeout_is_not_blamed_on_the_allowlist() {
        let problems = Survey::new(vec![Report { is_slow: true, ..apache(1, "follower", "", "") }], None).complete();
        assert!(text(&problems[0]["remedy"]).starts_with("zk1:2181 does not answer mntr in time."), "{problems:?}");
    }

    #[test]
    fn apaches_ensemble_is_well_only_if_every_member_is_known() {
        let one_left = Some("2 of 3 voting servers are in sync. If one more fails, writes stop.");
        let follower = |id| apache(id, "follower", "", MEMBERS);
        let unknown = ["The state of server 2 is unknown.", "The state of server 3 is unknown."];
        check(vec![apache(1, "standalone", "", "")], None, None, &[]);
        check(vec![apache(3, "leader", "", "")], None, None, &["The state of the other members is unknown."]);
        check(vec![follower(1), follower(1)], None, None, &unknown);
        check(vec![leader(2, "")], None, Some(WELL), &[]);
        check(vec![leader(1, "")], None, one_left, &["The leader lacks 1 voting follower."]);
        check(vec![leader(2, MEMBERS)], None, Some(WELL), &[]);
        check(vec![follower(1), leader(1, MEMBERS)], None, one_left, &["Server 2 is not in sync."]);
        check(vec![follower(1), follower(2), apache(3, "leader", "", MEMBERS)], None, Some(WELL), &[]);
        check(vec![follower(1), follower(2), leader(1, "")], None, one_left, &["The leader lacks 1 voting follower."]);
    }

    #[test]
    fn members_on_one_host_get_one_row_each() {
        let member = |id: i64, role: &str| {
            let in_sync = (!role.is_empty()).then_some(true);
            let release = (id == 1).then_some("ringkeeper");
            json!({"id": id, "votes": true, "addresses": ["zk:1"], "role": role, "in_sync": in_sync, "release": release})
        };
        let at = |port, mode| Report { server: Server { host: "zk".to_owned(), port }, ..apache(0, mode, "", "") };
        let rows = |roles: [&str; 3], reports| {
            let members: Vec<Value> = (1..).zip(roles).map(|(id, role)| member(id, role)).collect();
            let survey = check(reports, Some(&json!({"members": members})), Some(WELL), &[]);
            survey.listed_with_apache().iter().map(|row| text(&row["id"]) + &text(&row["role"])).collect::<Vec<_>>()
        };
        let under_apache = rows(["follower", "", "leader"], vec![at(2, "follower"), at(3, "leader")]);
        assert_eq!(under_apache, ["1follower", "2follower", "3leader"]);
        let anonymous = rows(["leader", "follower", "follower"], vec![at(2, "follower"), at(3, "follower")]);
        assert_eq!(anonymous, ["1leader", "follower", "follower"]);
    }

    #[test]
    fn apaches_servers_complete_the_view_of_a_mixed_ensemble() {
        let member = |id: i64, role: &str, in_sync: Option<bool>| {
            let addresses = [format!("zk{id}:1")];
            json!({"id": id, "votes": true, "addresses": addresses, "role": role, "in_sync": in_sync})
        };
        let members = [member(1, "follower", Some(true)), member(2, "", None), member(3, "leader", Some(true))];
        let reports = vec![apache(2, "follower", "", ""), apache(3, "leader", "", "")];
        let survey = check(reports, Some(&json!({"members": members})), Some(WELL), &[]);
        let shown = ["role", "kind", "client_address"].map(|name| text(&survey.members[1][name]));
        assert_eq!(shown, ["follower", "Apache", "zk2:2181"]);
    }
}
