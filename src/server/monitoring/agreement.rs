//! What the members must have in common: some settings, and the time of day.

use std::collections::BTreeMap;

use ringkeeper_common::status::{Concern, Finding};
use ringkeeper_core::types::ServerId;

use super::finding::span;
use super::members::MemberStatus;
use super::shared_settings::{SESSION_TIMEOUTS, TICK_TIME};

/// A clock that differs by more from those of the other members is a problem.
const SKEW_MAX_MS: u64 = 2000;

type Statuses<'a> = [(ServerId, &'a MemberStatus)];

/// A problem for each setting that differs. Members that do not send a setting are left out.
pub(super) fn unequal_settings(statuses: &Statuses<'_>) -> Vec<Finding> {
    let mut members: BTreeMap<&str, BTreeMap<&str, Vec<String>>> = BTreeMap::new();
    for (id, status) in statuses {
        for (key, value) in &status.settings {
            members.entry(key).or_default().entry(value).or_default().push(id.to_string());
        }
    }
    members.retain(|_, by_value| by_value.len() > 1);
    if members.contains_key(TICK_TIME) {
        members.retain(|key, _| !SESSION_TIMEOUTS.contains(key));
    }
    let problem = |(key, by_value): (&str, BTreeMap<&str, Vec<String>>)| {
        let place = |(value, ids): (&&str, &Vec<String>)| {
            format!("{value} on server{} {}", if ids.len() > 1 { "s" } else { "" }, ids.join(", "))
        };
        let what = format!("{key} differs: {}.", by_value.iter().map(place).collect::<Vec<_>>().join("; "));
        Finding::problem(Concern::Settings, what, "Set one value on all members, and restart those that change.")
            .common()
    };
    members.into_iter().map(problem).collect()
}

/// A problem for each clock that is far from the median. `me` must be among the statuses.
pub(super) fn skewed_clocks(me: ServerId, statuses: &Statuses<'_>) -> Vec<Finding> {
    let ahead_ms = |of: ServerId, seen_by: ServerId| {
        let (_, status) = statuses.iter().find(|(id, _)| *id == seen_by)?;
        status.clocks_ahead_ms.get(&of.0).map(|ms| (*ms).max(0))
    };
    let offset_ms = |id| ahead_ms(id, me).or_else(|| ahead_ms(me, id).map(|ms| -ms)).unwrap_or(0);
    let mut offsets: Vec<(i64, ServerId)> = statuses.iter().map(|(id, _)| (offset_ms(*id), *id)).collect();
    offsets.sort_unstable();
    let Some(&(median_ms, _)) = offsets.get(offsets.len() / 2) else { return Vec::new() };
    let problem = |(ms, id): (i64, ServerId)| {
        let skew = span(ms.abs_diff(median_ms) / 1000);
        let side = if ms > median_ms { "ahead of" } else { "behind" };
        let what = format!("Server {id} has a clock that is {skew} {side} the others.");
        let remedy = "Check NTP. The times of znodes and events, and the expiry of TTL znodes, depend on the clocks.";
        Finding::problem(Concern::ClockSkew, what, remedy).common()
    };
    offsets.into_iter().filter(|(ms, _)| ms.abs_diff(median_ms) > SKEW_MAX_MS).map(problem).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(statuses: &[MemberStatus], find: impl Fn(&Statuses<'_>) -> Vec<Finding>) -> Vec<String> {
        find(&(1..).map(ServerId).zip(statuses).collect::<Vec<_>>()).into_iter().map(|it| it.what).collect()
    }

    #[test]
    fn each_setting_that_differs_is_named_once() {
        let status = |tick: &str, timeout: &str| {
            let settings = [(TICK_TIME, tick), ("maxSessionTimeout", timeout), ("syncLimit", "5")];
            MemberStatus { settings: settings.map(|(k, v)| (k.to_owned(), v.to_owned())).into(), ..Default::default() }
        };
        let check = |odd| texts(&[status("2000", "40000"), odd, status("2000", "40000")], unequal_settings);
        assert_eq!(check(status("2000", "40000")), [""; 0]);
        assert_eq!(check(MemberStatus::default()), [""; 0], "a notice that is too long has none");
        assert_eq!(check(status("3000", "60000")), ["tickTime differs: 2000 on servers 1, 3; 3000 on server 2."]);
        assert_eq!(check(status("2000", "9")), ["maxSessionTimeout differs: 40000 on servers 1, 3; 9 on server 2."]);
    }

    #[test]
    fn every_member_names_the_same_clock() {
        for (skew_ms, expected) in [
            (1500, vec![]),
            (30_000, vec!["Server 2 has a clock that is 30 s ahead of the others."]),
            (-600_000, vec!["Server 2 has a clock that is 10 min behind the others."]),
        ] {
            let clocks: [i64; 3] = [0, skew_ms, 0];
            let statuses = clocks.map(|own| {
                let ahead = (1..).zip(clocks).map(|(id, clock)| (id, clock - own)).filter(|(_, ms)| *ms > 0);
                MemberStatus { clocks_ahead_ms: ahead.collect(), ..Default::default() }
            });
            for me in 1..=3 {
                assert_eq!(texts(&statuses, |statuses| skewed_clocks(ServerId(me), statuses)), expected);
            }
        }
    }
}
