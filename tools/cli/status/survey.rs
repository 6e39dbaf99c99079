//! Finds out what `memb` does not report, with the words `srvr`, `mntr` and `conf`: the state of Apache's servers, and
//! of servers whose allowlist lacks `memb`.

use ringkeeper_common::status::{Concern, EnsembleView, Finding, Implementation, Member, Role};
use ringkeeper_common::{quorum, release};
use ringkeeper_tools::counted::counted;
use serde_json::{Value, json};

use super::probe::Probe;
use super::{Tls, client_port_of, host_of, is_connected_without_status, likely_client_port_of, select_fields, unknown};
use crate::client::address::Server;
use crate::parallel::in_parallel;

const ALLOW_MEMB: &str = "Add memb to 4lw.commands.whitelist";
/// The kinds of problems that show as members that are not in sync.
const LISTED_KINDS: [Concern; 4] = [Concern::Quorum, Concern::NotConnected, Concern::Lag, Concern::Redundancy];
/// The JSON fields of a [`Member`] that a [`Probe`] can fill.
const PROBED_FIELDS: &[&str] = &[
    "client_address",
    "role",
    "zxid",
    "connections",
    "watches",
    "uptime_ms",
    "kind",
    "release",
    "lag_ms",
    "disks",
    "restore_window_seconds",
    "certificate_seconds_left",
];

/// The members of an ensemble, and the replies of those that could be reached.
pub struct Survey {
    pub members: Vec<Member>,
    source: MemberSource,
    /// Whether groups or weights define the quorum.
    is_weighted: bool,
    probes: Vec<Probe>,
}

/// The word whose reply lists the members.
#[derive(Clone, Copy)]
enum MemberSource {
    Memb,
    Conf,
    Mntr,
}

/// How many voters are in sync.
struct VoterCount {
    in_sync: usize,
    all: usize,
    /// How many more may fail. `None` with groups or weights.
    spare: Option<i64>,
}

impl Survey {
    /// Probes the named servers, and then the other members.
    pub fn take(named: &[Server], view: Option<&EnsembleView>, tls: Tls<'_>) -> Survey {
        let mut survey = Survey::new(in_parallel(named, |server| Probe::run(server, tls)), view);
        let is_wanted = |member: &&Member| member.release.is_none() && survey.probe_of(member).is_none();
        let wanted = survey.members.iter().filter(is_wanted);
        let others = wanted.filter_map(|member| Some((member, likely_client_port_of(member, named)?)));
        let found = in_parallel(&others.collect::<Vec<_>>(), |(member, server)| {
            let probe = Probe::run(server, tls);
            let is_member = match probe.id {
                Some(id) => member.id == Some(id),
                None => client_port_of(member).is_some() || probe.hangs(),
            };
            is_member.then_some(Probe { is_named: false, id: member.id, ..probe })
        });
        survey.probes.extend(found.into_iter().flatten());
        survey
    }

    fn new(probes: Vec<Probe>, view: Option<&EnsembleView>) -> Survey {
        let mut survey = if let Some(view) = view {
            Survey { members: view.members.clone(), source: MemberSource::Memb, is_weighted: view.is_weighted, probes }
        } else if let Some(membership) = probes.iter().find_map(Probe::membership) {
            let members = membership.members().map(|member| Member {
                id: Some(member.id.0),
                votes: Some(member.votes()),
                addresses: member.addresses.iter().map(|it| it.quorum().to_string()).collect(),
                client_address: member.client.as_ref().map(ToString::to_string),
                ..Member::default()
            });
            let is_weighted = membership.is_hierarchical();
            Survey { members: members.collect(), source: MemberSource::Conf, is_weighted, probes }
        } else {
            let ids = probes.iter().map(Probe::assessed_ids).max_by_key(Vec::len).unwrap_or_default();
            let members = ids.into_iter().map(|id| Member { id: Some(id), ..Member::default() }).collect();
            Survey { members, source: MemberSource::Mntr, is_weighted: false, probes }
        };
        survey.identify_probes();
        survey
    }

    /// Finds the ids of servers that have not sent theirs, from the best evidence to the weakest.
    fn identify_probes(&mut self) {
        let is_on_host = |member: &Member, probe: &Probe| {
            client_port_of(member).is_none() && host_of(member) == Some(&probe.server.host)
        };
        self.identify_by(|member, probe| probe.leads() && member.role == Role::Leader);
        self.identify_by(|member, probe| client_port_of(member).as_ref() == Some(&probe.server));
        self.identify_by(is_on_host);
        // Members may share a host.
        if self.probes.iter().filter(|probe| probe.id.is_none()).count() == 1 {
            let taken: Vec<Option<i64>> = self.probes.iter().map(|probe| probe.id).collect();
            let is_free = |member: &Member| member.release.is_none() && !taken.contains(&member.id);
            self.identify_by(|member, probe| is_on_host(member, probe) && is_free(member));
        }
    }

    /// Gives each probe without an id that of the only member that fits it.
    fn identify_by(&mut self, fits: impl Fn(&Member, &Probe) -> bool) {
        for probe in self.probes.iter_mut().filter(|probe| probe.id.is_none()) {
            let candidates: Vec<&Member> = self.members.iter().filter(|member| fits(member, probe)).collect();
            if let [only] = candidates[..] {
                probe.id = only.id;
            }
        }
    }

    /// Fills the gaps in [`Survey::members`]. Returns the problems that this reveals.
    pub fn complete(&mut self) -> Vec<Finding> {
        let mut problems = Vec::new();
        for probe in &self.probes {
            let is_assessed = self.member_of(probe).is_some_and(|member| member.in_sync.is_some());
            if probe.is_named && !probe.serves() && !is_assessed {
                problems.push(probe.why_not_serving());
            }
        }
        problems.extend(self.probes.iter().filter_map(Probe::hanging_thread));
        // Each member is assessed by what was known of the others before.
        let mut members = self.members.clone();
        for member in &mut members {
            problems.extend(self.assess(member));
            if let Some(probe) = self.probe_of(member) {
                probe.fill_gaps(member);
            }
        }
        self.members = members;
        problems.extend(self.unidentified_absence());
        problems
    }

    /// Sets the role of a member, and whether it is in sync, unless a server has assessed that. Returns its problem.
    fn assess(&self, member: &mut Member) -> Option<Finding> {
        let id = member.id?;
        let probe = self.probe_of(member);
        let hangs = probe.is_some_and(Probe::hangs);
        let is_hanging_leader = hangs && member.in_sync == Some(true) && member.role == Role::Leader;
        if member.in_sync.is_some() && !is_hanging_leader {
            return None;
        }
        member.in_sync = if hangs { Some(false) } else { self.is_in_sync(member) };
        member.role = match (probe, member.in_sync) {
            (Some(probe), _) if probe.is_named || probe.serves() => probe.state(),
            _ if member.role == Role::Leader => Role::Leader,
            (_, Some(true)) => Role::from("in sync"),
            (_, Some(false)) => Role::from("not in sync"),
            (_, None) => Role::Unknown,
        };
        let is_reported = probe.is_some_and(|probe| probe.is_named && !probe.serves());
        match member.in_sync {
            Some(false) if !is_reported => {
                // A server that assesses the ensemble knows whether it is only a short lag.
                let is_assessed = self.probes.iter().any(|probe| probe.assessment_of(member).is_some());
                let is_short_lag = is_assessed && self.by_authority().find_map(Probe::problem_count) == Some(0);
                let what = format!("Server {id} is not in sync.");
                let finding = Finding::problem(Concern::NotConnected, what, "It is down, lags, or has a full disk.");
                Some(finding.problem_if(hangs || !is_short_lag))
            }
            Some(_) => None,
            None => Some(unknown(format!("The state of server {id} is unknown."), &self.advice())),
        }
    }

    /// The problem that members are, or may be, absent although no such member can be named.
    fn unidentified_absence(&self) -> Option<Finding> {
        let is_absent = |member: &&Member| member.in_sync != Some(true) && member.votes != Some(false);
        match self.missing_voters() {
            Some(missing) if missing > self.members.iter().filter(is_absent).count() => {
                let what = format!("The leader lacks {}.", counted(missing, "voting follower"));
                Some(Finding::problem(Concern::NotConnected, what, ""))
            }
            None if self.members.is_empty() && self.probes.iter().any(|it| it.serves() && !it.is_standalone()) => {
                Some(unknown("The state of the other members is unknown.", &self.advice()))
            }
            _ => None,
        }
    }

    /// The problem that ringkeeper's servers count more problems than [`Survey::complete`] has found.
    pub fn unlisted_problems(&self) -> Option<Finding> {
        let probe = self.by_authority().find(|probe| probe.problem_count().is_some())?;
        let is_unlisted = |kind: &&str| !LISTED_KINDS.contains(&Concern::from_name(kind));
        let kinds: Vec<&str> = probe.problem_kinds().filter(is_unlisted).collect();
        let worst = Concern::from_name(kinds.first()?);
        let what = format!("{} reports problems of these kinds: {}.", probe.server, kinds.join(", "));
        Some(Finding::problem(worst, what, &format!("{ALLOW_MEMB}, or open the console.")))
    }

    /// A problem for each server that is too old for its health to be known.
    pub fn unsupported_releases(&self) -> impl Iterator<Item = Finding> {
        self.probes.iter().filter_map(|probe| {
            let number = release::number(probe.version_line()?)?;
            let what = format!("{} runs release {number}, whose status cannot be read.", probe.server);
            release::is_unsupported(number).then(|| unknown(what, release::UPGRADE_REMEDY))
        })
    }

    /// The remark that ringkeeper's servers may have problems which their allowlists hide.
    pub fn hidden_problems(&self) -> Option<Finding> {
        let is_ensemble_assessed = self.probes.iter().any(|it| it.problem_count().is_some() && !it.is_standalone());
        let hides =
            |probe: &&Probe| probe.is_ringkeeper_without_mntr() && (probe.is_standalone() || !is_ensemble_assessed);
        let server = &self.probes.iter().find(hides)?.server;
        let what = format!("It is unknown whether {server} has problems, such as a full disk.");
        Some(Finding::unknown(what, &format!("{ALLOW_MEMB}, or open the console.")))
    }

    /// The rows of the table. A server that does not send its id stands for the members that were not reached.
    pub fn rows(&self) -> Vec<Member> {
        let has_anonymous = self.probes.iter().any(|probe| probe.id.is_none() && !probe.is_standalone());
        let members = self.members.iter().filter(|member| !has_anonymous || self.probe_of(member).is_some());
        members.cloned().chain(self.unidentified()).collect()
    }

    /// The rows for the members of a reply to `memb`. Apache's servers that do not send their ids stand for the
    /// members that have sent no status, if they are as many.
    pub fn rows_with_apache(&self) -> Vec<Member> {
        let apaches: Vec<Member> = self.unidentified().filter(|it| it.kind == Some(Implementation::Apache)).collect();
        let mut rows = self.members.clone();
        if rows.iter().filter(|member| is_connected_without_status(member)).count() == apaches.len() {
            rows.retain(|member| !is_connected_without_status(member));
        }
        rows.extend(apaches);
        rows
    }

    /// How many voters are in sync, and how many may fail. `None` if that is unknown.
    pub fn summary(&self) -> Option<String> {
        let assessed = self.by_authority().find_map(|probe| {
            Some(VoterCount {
                in_sync: probe.own_metric("voters_in_sync")?,
                all: probe.metric("quorum_size")?,
                spare: probe.own_metric("failures_tolerated"),
            })
        });
        let VoterCount { in_sync, all, spare } = assessed.or_else(|| self.count_voters())?;
        let count = quorum::count(in_sync, all);
        Some(match spare {
            Some(spare) => format!("{count} {}", quorum::outlook(spare)),
            None => count,
        })
    }

    /// For an ensemble that no ringkeeper server assesses.
    fn count_voters(&self) -> Option<VoterCount> {
        let voters: Vec<&Member> = self.members.iter().filter(|member| member.votes == Some(true)).collect();
        let all = match self.by_authority().find_map(|probe| probe.metric("quorum_size")) {
            Some(all) => all,
            None if voters.is_empty() => return None,
            None => voters.len(),
        };
        let counted: Option<usize> = if voters.len() == all && self.probes.iter().any(Probe::serves) {
            voters.iter().map(|voter| voter.in_sync.map(usize::from)).sum()
        } else {
            None
        };
        let of_leader = self.missing_voters().map(|missing| all - missing);
        let in_sync = counted.into_iter().chain(of_leader).min()?;
        let expired = voters.iter().filter(|voter| voter.certificate_seconds_left.is_some_and(|left| left <= 0));
        let dependable = in_sync.saturating_sub(expired.count());
        Some(VoterCount { in_sync, all, spare: (!self.is_weighted).then(|| quorum::spare(dependable, all)) })
    }

    /// The field `members` of the JSON object. Each member has only the fields that its sources can fill.
    pub fn members_json(&self) -> Vec<Value> {
        let member_json = |member: &Member| {
            let listed: &[&str] = match self.source {
                MemberSource::Memb => return json!(member),
                MemberSource::Conf => &["id", "votes", "addresses", "client_address", "in_sync", "role"],
                MemberSource::Mntr => &["id", "in_sync", "role"],
            };
            let probed = if self.probe_of(member).is_some() { PROBED_FIELDS } else { &[] };
            select_fields(member, &[listed, probed].concat())
        };
        self.members.iter().map(member_json).collect()
    }

    /// The field `servers` of the JSON object: the named servers.
    pub fn servers_json(&self) -> Vec<Value> {
        let server_json = |probe: &Probe| {
            let mut fields = select_fields(&probe.as_member(), PROBED_FIELDS);
            fields["address"] = json!(probe.server.to_string());
            fields["role"] = json!(probe.role());
            fields
        };
        self.probes.iter().filter(|probe| probe.is_named).map(server_json).collect()
    }

    /// Whether one of the servers is a member of an ensemble.
    pub fn has_ensemble(&self) -> bool {
        !self.members.is_empty() || self.probes.iter().any(|probe| probe.role().is_some() && !probe.is_standalone())
    }

    /// The named servers that are not known as members.
    fn unidentified(&self) -> impl Iterator<Item = Member> {
        self.probes.iter().filter(|probe| self.member_of(probe).is_none()).map(Probe::as_member)
    }

    fn probe_of(&self, member: &Member) -> Option<&Probe> {
        let id = member.id?;
        self.probes.iter().find(|probe| probe.id == Some(id))
    }

    fn member_of(&self, probe: &Probe) -> Option<&Member> {
        let id = probe.id?;
        self.members.iter().find(|member| member.id == Some(id))
    }

    /// The leader's probe first, because its state is the newest.
    fn by_authority(&self) -> impl Iterator<Item = &Probe> {
        let (leaders, others): (Vec<_>, Vec<_>) = self.probes.iter().partition(|probe| probe.leads());
        leaders.into_iter().chain(others)
    }

    /// How many voters do not follow, by the leader's `mntr`.
    fn missing_voters(&self) -> Option<usize> {
        self.probes.iter().find_map(Probe::missing_voters)
    }

    fn is_in_sync(&self, member: &Member) -> Option<bool> {
        if let Some(assessment) = self.by_authority().find_map(|probe| probe.assessment_of(member)) {
            return Some(assessment);
        }
        let serves = |member: &Member| member.in_sync == Some(true) || self.probe_of(member).is_some_and(Probe::serves);
        let probe = self.probe_of(member);
        if probe.is_some_and(|probe| probe.is_named || probe.serves()) {
            return Some(serves(member));
        }
        let is_voter = member.votes == Some(true);
        let unseen = self.members.iter().filter(|member| member.votes == Some(true) && !serves(member)).count();
        match self.missing_voters() {
            Some(0) if is_voter => Some(true),
            Some(missing) if is_voter && missing == unseen => Some(false),
            _ if probe.is_some() => Some(false),
            _ => None,
        }
    }

    /// How to learn the state of all members.
    fn advice(&self) -> String {
        if let Some(Probe { server, .. }) = self.probes.iter().find(|probe| probe.is_slow) {
            return format!(
                "{server} does not answer mntr in time. Check its disk and its CPU, or ask another member."
            );
        }
        let has_conf = self.probes.iter().any(|probe| probe.membership().is_some());
        let allow = if has_conf { "" } else { ", and allow conf in 4lw.commands.whitelist" };
        let name = format!("Name all members in -server{allow}.");
        let is_ringkeeper_leader = |it: &Probe| it.leads() && it.implementation() == Some(Implementation::Ringkeeper);
        let has_apache = self.probes.iter().any(|probe| probe.implementation() == Some(Implementation::Apache));
        let has_memb = self.members.iter().any(|member| member.is_this);
        let would_memb_help = !has_memb && (!has_apache || self.probes.iter().any(is_ringkeeper_leader));
        if would_memb_help { format!("{name} Or: {ALLOW_MEMB}.") } else { name }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEMBERS: &str = "membership: \nserver.1=zk1:1:2:participant\nserver.2=zk2:1:2:participant\n\
                           server.3=zk3:1:2:participant\nversion=0";
    const WELL: &str = "3 of 3 voting servers are in sync. The ensemble survives the loss of 1.";

    fn apache(id: i64, mode: &str, mntr: &str, conf: &str) -> Probe {
        Probe {
            srvr: format!("Zookeeper version: 3.9.5-abc, built on then\nMode: {mode}\n"),
            mntr: mntr.to_owned(),
            conf: conf.to_owned(),
            ..Probe::empty(Server { host: format!("zk{id}"), port: 2181 })
        }
    }

    fn leader(followers: usize, conf: &str) -> Probe {
        apache(3, "leader", &format!("zk_quorum_size\t3\nzk_synced_followers\t{followers}\n"), conf)
    }

    /// A voter that is in sync, unless its role is unknown.
    fn voter(id: i64, host: &str, role: &str) -> Member {
        Member {
            id: Some(id),
            votes: Some(true),
            addresses: vec![format!("{host}:1")],
            role: Role::from(role),
            in_sync: (!role.is_empty()).then_some(true),
            ..Member::default()
        }
    }

    #[track_caller]
    fn check(probes: Vec<Probe>, members: Option<Vec<Member>>, summary: Option<&str>, expected: &[&str]) -> Survey {
        let view = members.map(|members| EnsembleView { members, ..EnsembleView::default() });
        let mut survey = Survey::new(probes, view.as_ref());
        let problems = survey.complete();
        assert_eq!(problems.iter().map(|problem| &problem.what).collect::<Vec<_>>(), expected);
        assert!(problems.iter().all(|problem| !problem.remedy.contains("memb ")), "Apache has no memb");
        assert_eq!(survey.summary().as_deref(), summary);
        survey
    }

    #[test]
    fn a_timeout_is_not_blamed_on_the_allowlist() {
        let problems = Survey::new(vec![Probe { is_slow: true, ..apache(1, "follower", "", "") }], None).complete();
        assert!(problems[0].remedy.starts_with("zk1:2181 does not answer mntr in time."), "{problems:?}");
    }

    #[test]
    fn an_unsupported_release_is_refused() {
        let refusals = |number: &str| {
            let srvr = format!("Zookeeper version: 3.9.5-ringkeeper-{number}, built on then\nMode: standalone\n");
            let survey = Survey::new(vec![Probe { srvr, ..apache(1, "", "", "") }], None);
            survey.unsupported_releases().map(|it| (it.is_problem, it.remedy)).collect::<Vec<_>>()
        };
        assert_eq!(refusals("0.2.0"), [(true, "Upgrade it to 0.7.0 first.".to_owned())]);
        assert_eq!(refusals("0.7.0"), []);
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
        let at = |port, mode| Probe { server: Server { host: "zk".to_owned(), port }, ..apache(0, mode, "", "") };
        let rows = |roles: [&str; 3], probes| {
            let mut members: Vec<Member> = (1..).zip(roles).map(|(id, role)| voter(id, "zk", role)).collect();
            members[0].release = Some("ringkeeper".to_owned());
            let survey = check(probes, Some(members), Some(WELL), &[]);
            survey.rows_with_apache().into_iter().map(|row| (row.id, row.role)).collect::<Vec<_>>()
        };
        let under_apache = rows(["follower", "", "leader"], vec![at(2, "follower"), at(3, "leader")]);
        assert_eq!(under_apache, [(Some(1), Role::Follower), (Some(2), Role::Follower), (Some(3), Role::Leader)]);
        let anonymous = rows(["leader", "follower", "follower"], vec![at(2, "follower"), at(3, "follower")]);
        assert_eq!(anonymous, [(Some(1), Role::Leader), (None, Role::Follower), (None, Role::Follower)]);
    }

    #[test]
    fn apaches_servers_complete_the_view_of_a_mixed_ensemble() {
        let members = vec![voter(1, "zk1", "follower"), voter(2, "zk2", ""), voter(3, "zk3", "leader")];
        let probes = vec![apache(2, "follower", "", ""), apache(3, "leader", "", "")];
        let member = &check(probes, Some(members), Some(WELL), &[]).members[1];
        assert_eq!(member.role, Role::Follower);
        assert_eq!(member.kind, Some(Implementation::Apache));
        assert_eq!(member.client_address.as_deref(), Some("zk2:2181"));
    }

    #[test]
    fn members_and_servers_keep_their_json() {
        const PROBED: &str = concat!(
            r#""zxid":null,"connections":null,"watches":null,"uptime_ms":null,"kind":"Apache","#,
            r#""release":"3.9.5-abc, built on then","lag_ms":null,"disks":null,"restore_window_seconds":null,"#,
            r#""certificate_seconds_left":null"#
        );
        let texts = |values: Vec<Value>| values.iter().map(Value::to_string).collect::<Vec<_>>();

        let by_conf = check(vec![leader(2, MEMBERS)], None, Some(WELL), &[]);
        let members = texts(by_conf.members_json());
        assert_eq!(
            members[0],
            r#"{"id":1,"votes":true,"addresses":["zk1:1"],"client_address":null,"in_sync":true,"role":"in sync"}"#
        );
        let listed = r#""id":3,"votes":true,"addresses":["zk3:1"],"client_address":"zk3:2181""#;
        assert_eq!(members[2], format!(r#"{{{listed},"in_sync":true,"role":"leader",{PROBED}}}"#));
        assert_eq!(
            texts(by_conf.servers_json()),
            [format!(r#"{{"client_address":"zk3:2181","role":"leader",{PROBED},"address":"zk3:2181"}}"#)]
        );

        let mntr = "zk_ringkeeper_in_sync_server_1\t1\nzk_ringkeeper_in_sync_server_2\t1\n";
        let by_mntr = check(vec![Probe { id: Some(1), ..apache(1, "leader", mntr, "") }], None, None, &[]);
        assert_eq!(
            texts(by_mntr.members_json()),
            [
                format!(r#"{{"id":1,"in_sync":true,"role":"leader","client_address":"zk1:2181",{PROBED}}}"#),
                r#"{"id":2,"in_sync":true,"role":"in sync"}"#.to_owned(),
            ]
        );
    }
}
