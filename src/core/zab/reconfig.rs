//! Works out the result of a client's reconfiguration: the next configuration, or an error.
//!
//! ```text
//! members 1 2 3   joining "server.4=d:2888:3888;2181"   leaving "3"   ──>   members 1 2 4
//! ```
//!
//! The order of the checks is Apache's, because the first failing check decides the error. The permission of the client
//! is checked later, when the transaction is made.
//!
//! Source: `PrepRequestProcessor.pRequest2Txn`, case `OpCode.reconfig`; `QuorumServer.checkAddressDuplicate`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::quorum::{HostPort, Member, QuorumVerifier, QuorumView};
use crate::proto::ErrorCode;
use crate::proto::op::ReconfigRequest;
use crate::types::{ServerId, Zxid, for_log};

/// Requirements for every new configuration.
#[derive(Clone, Copy, Debug)]
pub struct Rules {
    /// Least number of participants: 2, or less with `standaloneEnabled=false`.
    pub participants_min: usize,
    /// `multiAddress.enabled`: a server may have several addresses. Without it, no server starts with such a
    /// configuration.
    pub multi_address: bool,
}

impl Default for Rules {
    /// Apache's defaults.
    fn default() -> Rules {
        Rules { participants_min: 2, multi_address: false }
    }
}

/// The configuration that `request` asks for. Its version is the zxid of its transaction. `synced` are the servers that
/// have the history of this leader, including itself.
///
/// Errors: `ReconfigInProgress`, `BadVersion`, `BadArguments` or `MarshallingError` for invalid input, as Apache
/// distinguishes them, and `NewConfigNoQuorum` if no quorum of the new members has the history.
pub fn next(
    view: &QuorumView,
    request: &ReconfigRequest,
    zxid: Zxid,
    rules: Rules,
    synced: &BTreeSet<ServerId>,
) -> Result<QuorumVerifier, ErrorCode> {
    if view.pending().is_some() {
        return Err(ErrorCode::ReconfigInProgress);
    }
    let current = view.current();
    if request.config_id != -1 && request.config_id != current.version() {
        return Err(ErrorCode::BadVersion);
    }
    let next = match &request.new_members {
        Some(members) => whole(members)?,
        None => incremental(current, request)?,
    };
    let Rules { participants_min, multi_address } = rules;
    if next.voters().count() < participants_min {
        tracing::warn!("Reconfig failed - new configuration must include at least {participants_min} followers");
        return Err(ErrorCode::BadArguments);
    }
    if !multi_address && next.members().any(|member| member.addresses.len() > 1) {
        tracing::warn!(
            "Reconfig failed - Multiple address feature is disabled: no server of the new configuration would start. Set \
             multiAddress.enabled=true on each"
        );
        return Err(ErrorCode::BadArguments);
    }
    if !next.contains_quorum(synced) {
        tracing::warn!("Reconfig failed - there must be a connected and synced quorum in new configuration");
        return Err(ErrorCode::NewConfigNoQuorum);
    }
    // Only an operator can have chosen such a version. All servers would ignore the change.
    if current.version() >= zxid.0 {
        tracing::warn!(
            "Reconfig failed - the current configuration has version {:x}, and the next one would have {:x}. Stop all servers, \
             rename their dynamic files to a version below that, name the new file in zoo.cfg, and start them",
            current.version(),
            zxid.0
        );
        return Err(ErrorCode::BadArguments);
    }
    Ok(next.with_version(zxid.0))
}

/// A complete list of members, separated by commas or newlines.
fn whole(members: &str) -> Result<QuorumVerifier, ErrorCode> {
    QuorumVerifier::parse(&members.replace(',', "\n")).map_err(|error| {
        tracing::warn!("Reconfig failed - {}", for_log(&error.to_string()));
        ErrorCode::BadArguments
    })
}

/// `current`, without the leaving members and with the joining or changed ones.
fn incremental(current: &QuorumVerifier, request: &ReconfigRequest) -> Result<QuorumVerifier, ErrorCode> {
    if current.is_hierarchical() {
        tracing::warn!(
            "Incremental reconfiguration requested but last configuration seen has a non-majority quorum system"
        );
        return Err(ErrorCode::BadArguments);
    }
    let mut members: BTreeMap<ServerId, Member> = current.members().map(|member| (member.id, member.clone())).collect();
    for leaving in pieces(request.leaving.as_deref(), ',') {
        members.remove(&id(leaving)?);
    }
    for joining in pieces(request.joining.as_deref(), ',') {
        let [key, value] = pieces(Some(joining), '=').collect::<Vec<_>>()[..] else {
            return Err(ErrorCode::BadArguments);
        };
        let id = id(key.rsplit_once('.').map_or(key, |(_, id)| id))?;
        let member = Member::parse(&format!("server.{id}"), value).map_err(|error| {
            tracing::warn!("Reconfig failed - {}", for_log(&error.to_string()));
            ErrorCode::BadArguments
        })?;
        if member.client.is_none() && member.secure_client.is_none() {
            tracing::warn!(
                "Reconfig failed - each server should have at least 3 ports specified: {}",
                for_log(joining)
            );
            return Err(ErrorCode::BadArguments);
        }
        let taken: BTreeSet<HostPort> =
            members.values().filter(|other| other.id != id).flat_map(exclusive_addresses).collect();
        if let Some(address) = exclusive_addresses(&member).find(|address| taken.contains(address)) {
            tracing::warn!("Reconfig failed - another server also has the address {address} of server {id}");
            return Err(ErrorCode::BadArguments);
        }
        members.insert(id, member);
    }
    Ok(QuorumVerifier::majority(members.into_values()))
}

/// The parts, trimmed and without empty ones, as Apache's `StringUtils.split` returns them.
fn pieces(text: Option<&str>, separator: char) -> impl Iterator<Item = &str> {
    text.into_iter().flat_map(move |text| text.split(separator)).map(str::trim).filter(|piece| !piece.is_empty())
}

/// Apache answers an invalid id with this error.
fn id(text: &str) -> Result<ServerId, ErrorCode> {
    text.parse().map(ServerId).map_err(|_| ErrorCode::MarshallingError)
}

/// The addresses that only one server may have. Loopback and wildcard addresses mean another host for each server.
fn exclusive_addresses(member: &Member) -> impl Iterator<Item = HostPort> {
    let peers = member.addresses.iter().flat_map(|address| [address.quorum(), address.election()]);
    let is_local = |host: &str| host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
    peers
        .chain(member.client.clone())
        .chain(member.secure_client.clone())
        .filter(move |address| !address.host.is_wildcard() && !is_local(address.host.as_str()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const THREE: &str =
        "server.1=a:2888:3888;2181\nserver.2=b:2888:3888;2181\nserver.3=c:2888:3888;2181\nversion=100000000";

    /// Checks the result of a request. Servers 1, 2 and 3 are members, and all of them and 4 are synced.
    #[track_caller]
    fn check(request: &[(&str, &str)], expected: Result<&str, ErrorCode>) {
        let view = QuorumView::new(QuorumVerifier::parse(THREE).unwrap());
        check_in(&view, request, expected);
    }

    #[track_caller]
    fn check_in(view: &QuorumView, request: &[(&str, &str)], expected: Result<&str, ErrorCode>) {
        let field = |name| request.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned());
        let request = ReconfigRequest {
            joining: field("joining"),
            leaving: field("leaving"),
            new_members: field("new"),
            config_id: field("version").map_or(-1, |version| i64::from_str_radix(&version, 16).unwrap()),
        };
        let synced = [1, 2, 3, 4].map(ServerId).into();
        let found = next(view, &request, Zxid(0x1_0000_0007), Rules::default(), &synced);
        assert_eq!(found.map(|next| next.to_string().replace('\n', " ")), expected.map(str::to_owned), "{request:?}");
    }

    #[test]
    fn step_by_step() {
        check(
            &[("joining", "server.4=d:2888:3888:observer;2181"), ("leaving", "3"), ("version", "100000000")],
            Ok("server.1=a:2888:3888:participant;0.0.0.0:2181 server.2=b:2888:3888:participant;0.0.0.0:2181 \
                server.4=d:2888:3888:observer;0.0.0.0:2181 version=100000007"),
        );
        // The prefix `server.` may be missing, and a known member is changed.
        check(
            &[("joining", " 3=c:1:2;e:3 , "), ("leaving", "1,9")],
            Ok("server.2=b:2888:3888:participant;0.0.0.0:2181 server.3=c:1:2:participant;e:3 version=100000007"),
        );
    }

    #[test]
    fn as_a_whole() {
        check(
            &[("new", "server.1=a:1:2;3,server.2=b:1:2\nversion=5"), ("leaving", "nonsense")],
            Ok("server.1=a:1:2:participant;0.0.0.0:3 server.2=b:1:2:participant version=100000007"),
        );
        check(
            &[("new", "server.1=a:1:2\nserver.2=b:1:2\ngroup.1=1:2\nweight.1=0")],
            Ok(
                "server.1=a:1:2:participant server.2=b:1:2:participant group.1=1:2 weight.1=0 weight.2=1 version=100000007",
            ),
        );
    }

    #[test]
    fn a_version_that_no_change_can_exceed_refuses_changes() {
        let view = QuorumView::new(QuorumVerifier::parse(THREE).unwrap().with_version(0x1_0000_0007));
        check_in(&view, &[("leaving", "3")], Err(ErrorCode::BadArguments));
    }

    #[test]
    fn invalid_requests_get_apaches_errors() {
        check(&[("leaving", "3"), ("version", "100000001")], Err(ErrorCode::BadVersion));
        check(&[("leaving", "x")], Err(ErrorCode::MarshallingError));
        check(&[("joining", "server.x=d:1:2;3")], Err(ErrorCode::MarshallingError));
        check(&[("joining", "server.4")], Err(ErrorCode::BadArguments));
        check(&[("joining", "server.4=d:1:2")], Err(ErrorCode::BadArguments));
        check(&[("joining", "server.4=d:1;3")], Err(ErrorCode::BadArguments));
        check(&[("joining", "server.4=b:2888:3;4")], Err(ErrorCode::BadArguments));
        check(&[("leaving", "1,2")], Err(ErrorCode::BadArguments));
        check(&[("joining", "server.3=c:2888:3888|d:2888:3888;2181")], Err(ErrorCode::BadArguments));
        check(&[("new", "server.1=a:1:2")], Err(ErrorCode::BadArguments));
        check(&[("new", "server.1=a:1:2,tickTime=3")], Err(ErrorCode::BadArguments));
        check(&[("joining", "5=e:1:2;3,6=f:1:2;3,7=g:1:2;3,8=h:1:2;3")], Err(ErrorCode::NewConfigNoQuorum));
    }

    #[test]
    fn several_servers_may_have_loopback_and_wildcard_addresses() {
        let local = "server.1=127.0.0.1:1:2;3\nserver.2=127.0.0.1:4:5;6\nversion=0";
        let view = QuorumView::new(QuorumVerifier::parse(local).unwrap());
        check_in(
            &view,
            &[("joining", "3=127.0.0.1:1:2;3")],
            Ok("server.1=127.0.0.1:1:2:participant;0.0.0.0:3 server.2=127.0.0.1:4:5:participant;0.0.0.0:6 \
                server.3=127.0.0.1:1:2:participant;0.0.0.0:3 version=100000007"),
        );
    }

    #[test]
    fn pending_changes_and_groups_refuse_incremental_requests() {
        let mut view = QuorumView::new(QuorumVerifier::parse(THREE).unwrap());
        view.see(QuorumVerifier::parse(THREE).unwrap().with_version(0x1_0000_0003));
        check_in(&view, &[("leaving", "x"), ("version", "7")], Err(ErrorCode::ReconfigInProgress));
        let groups = "server.1=a:1:2\nserver.2=b:1:2\ngroup.1=1:2\nversion=0";
        let view = QuorumView::new(QuorumVerifier::parse(groups).unwrap());
        check_in(&view, &[("leaving", "3")], Err(ErrorCode::BadArguments));
    }
}
