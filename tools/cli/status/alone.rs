//! Finds members that serve clients alone, for example after they have lost their `server.N` lines. To the other
//! members, such a server is only not connected.

use ringkeeper_common::status::{Concern, EnsembleView, Finding, Member, Role};

use super::probe::field;
use super::{Tls, client_port_of, fetch_status, likely_client_port_of, send_word};
use crate::client::address::Server;
use crate::parallel::in_parallel;

const REMEDY: &str = "The ensemble lacks the writes that it accepts. Stop it now. It must not return with its data, \
                      which could replace the ensemble's: see \"A member serves alone\" in docs/troubleshooting.md.";

/// Queries the named servers, and the `members` that are not known to be in sync. Returns a problem for each that
/// serves alone. `is_weighted`: their ensemble counts its quorums by groups and weights.
pub fn find(members: &[Member], is_weighted: bool, named: &[Server], tls: Tls<'_>) -> Vec<Finding> {
    let absent = members.iter().filter(|member| member.in_sync != Some(true));
    let of_members = absent.filter_map(|member| {
        let server = client_port_of(member).or_else(|| likely_client_port_of(member, named))?;
        Some((server, member.id))
    });
    let mut suspects: Vec<(Server, Option<i64>)> = Vec::new();
    for (server, id) in of_members.chain(named.iter().map(|server| (server.clone(), None))) {
        if suspects.iter().all(|(known, _)| *known != server) {
            suspects.push((server, id));
        }
    }
    let has_own_quorum =
        |view: &EnsembleView| view.has_leader() && (view.members.len() == 1 || view.is_weighted && !is_weighted);
    let found = in_parallel(&suspects, |(server, id)| {
        let srvr = send_word(server, tls, "srvr").ok()?;
        let is_alone = match Role::from(field(&srvr, "Mode:")?) {
            Role::Standalone => true,
            Role::Leader if members.len() > 1 => fetch_status(server, tls)?.ensemble().is_some_and(has_own_quorum),
            _ => false,
        };
        let name = id.map_or_else(|| server.to_string(), |id| format!("Server {id} ({server})"));
        let what = format!("{name} serves clients alone, outside the ensemble.");
        is_alone.then(|| Finding::problem(Concern::ServesAlone, what, REMEDY))
    });
    found.into_iter().flatten().collect()
}
