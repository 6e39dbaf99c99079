//! Finds members that serve clients alone, for example after they have lost their `server.N` lines. To the other
//! members, such a server is only not connected.

use serde_json::Value;

use super::survey::field;
use super::{Tls, client_port_of, is_led, likely_client_port_of, list, problem, send_word, view_of};
use crate::client::address::Server;
use crate::parallel::in_parallel;

/// Asks the named servers, and the `members` that are not known to be in sync. Puts those that serve alone first into
/// `problems`. `is_weighted`: their ensemble counts its quorums by groups and weights.
pub fn add_to(problems: &mut Vec<Value>, members: &[Value], is_weighted: bool, named: &[Server], tls: Tls<'_>) {
    let absent = members.iter().filter(|member| member["in_sync"] != true);
    let mut suspects: Vec<(Server, Option<&Value>)> = Vec::new();
    let of_members = absent.filter_map(|member| {
        Some((client_port_of(member).or_else(|| likely_client_port_of(member, named))?, Some(&member["id"])))
    });
    for (server, id) in of_members.chain(named.iter().map(|server| (server.clone(), None))) {
        if suspects.iter().all(|(known, _)| *known != server) {
            suspects.push((server, id));
        }
    }
    let has_own_quorum = |view: &Value| is_led(view) && (is_single(view) || view["weighted"] == true && !is_weighted);
    let found = in_parallel(&suspects, |(server, id)| {
        let is_alone = match field(&send_word(server, tls, "srvr").ok()?, "Mode:")? {
            "standalone" => true,
            "leader" if members.len() > 1 => view_of(server, tls).is_some_and(|view| has_own_quorum(&view)),
            _ => false,
        };
        let name = id.map_or_else(|| server.to_string(), |id| format!("Server {id} ({server})"));
        let remedy = "The ensemble lacks the writes that it accepts. Stop it now. It must not return with its data, \
                      which could replace the ensemble's: see \"A member serves alone\" in docs/troubleshooting.md.";
        is_alone.then(|| problem("serves_alone", format!("{name} serves clients alone, outside the ensemble."), remedy))
    });
    let found: Vec<Value> = found.into_iter().flatten().collect();
    // Such a member may be the one that serves alone. It must not start again with its data.
    for absent in problems.iter_mut().filter(|it| it["kind"] == "not_connected" && !found.is_empty()) {
        absent["remedy"] = "".into();
    }
    problems.splice(..0, found);
}

/// Whether a reply to `memb` is that of an ensemble with one member.
pub fn is_single(view: &Value) -> bool {
    list(&view["members"]).len() == 1
}
