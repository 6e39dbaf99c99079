//! The server id of a trial's observer. Two observers with one id would replace each other's connections, and give
//! their clients the same session ids.
//!
//! The ids are divided among machines: each member's machine has its own, and other machines choose by their host
//! name. Trials on one machine reserve their ids from each other. The choice is repeatable, because Apache's servers
//! keep metrics for each id that they have seen.

use std::io::ErrorKind;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use ringkeeper_core::types::ServerId;
use ringkeeper_core::zab::quorum::QuorumVerifier;

/// The first id that an observer may choose. It is far from usual ids.
const ID_MIN: i64 = 100;
/// The number of shares of ids for machines without a member.
const OTHER_MACHINES: usize = 16;

/// An id that no other trial on this machine takes while the value exists.
pub(super) struct ReservedId {
    pub(super) id: ServerId,
    /// Has an abstract address, which the kernel releases however the process ends. `None` if a sandbox forbids that.
    _socket: Option<UnixDatagram>,
}

/// `local` is the member on this machine, and `wanted` the value of `--id`.
pub(super) fn reserve(
    members: &QuorumVerifier,
    local: Option<ServerId>,
    wanted: Option<i64>,
) -> Result<ReservedId, String> {
    let ids: Vec<i64> = members.members().map(|member| member.id.0).collect();
    let highest = ids.iter().copied().max().unwrap_or(0);
    // Above all members', so that the observer dials them and none dials back. The lowest byte begins the ids of its
    // clients' sessions, so no member may have the same, and it keeps those ids positive.
    let is_free = |id: &i64| {
        *id > highest && (1..0x80).contains(&(id & 0xff)) && ids.iter().all(|member| member & 0xff != id & 0xff)
    };
    let host = crc32fast::hash(rustix::system::uname().nodename().to_bytes()) as usize;
    let share = ids.iter().position(|id| Some(ServerId(*id)) == local).unwrap_or(ids.len() + host % OTHER_MACHINES);
    let first = ID_MIN.max(highest);
    let free = (first..first.saturating_add(0x100)).filter(is_free);
    let mut own = free.skip(share).step_by(ids.len() + OTHER_MACHINES);
    let mut choose = || own.find_map(|id| try_reserve(members, id)).ok_or("no server id is free for an observer");
    match wanted {
        None => Ok(choose()?),
        Some(id) if is_free(&id) => try_reserve(members, id).ok_or(format!("--id {id}: another trial has this id")),
        Some(id) => Err(format!(
            "--id {id}: the id must be above {highest}, and its lowest byte must be 1 to 127 and unlike each member's. \
             {} is free",
            choose()?.id
        )),
    }
}

fn try_reserve(members: &QuorumVerifier, id: i64) -> Option<ReservedId> {
    // The files of two members may differ in host names, but not in ports.
    let ports = members.members().flat_map(|member| &member.addresses).map(|address| address.election_port);
    let ensemble = crc32fast::hash(&ports.flat_map(u16::to_be_bytes).collect::<Vec<u8>>());
    let address = SocketAddr::from_abstract_name(format!("ringkeeper-trial-{ensemble:08x}-{}", id & 0xff));
    match address.and_then(|address| UnixDatagram::bind_addr(&address)) {
        Err(error) if error.kind() == ErrorKind::AddrInUse => None,
        socket => Some(ReservedId { id: ServerId(id), _socket: socket.ok() }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each test has its own `port`, so that tests do not see each other's reservations.
    fn members(ids: &[i64], port: u16) -> QuorumVerifier {
        let lines: Vec<String> = ids.iter().map(|id| format!("server.{id}=h{id}:1:{port}")).collect();
        QuorumVerifier::parse(&lines.join("\n")).unwrap()
    }

    #[test]
    fn the_observer_has_the_highest_id_and_its_own_sessions() {
        let id = |ids: &[i64], wanted| reserve(&members(ids, 2), Some(ServerId(ids[0])), wanted).ok().map(|it| it.id.0);
        assert_eq!([id(&[0, 1, 2], None), id(&[1, 100, 101], None), id(&[1, 2, 200], None)], [100, 102, 259].map(Some));
        assert_eq!([3, 4, 257].map(|wanted| id(&[1, 2, 3], Some(wanted))), [None, Some(4), None]);
        assert_eq!(id(&[1, 2, i64::MAX], None), None);
    }

    #[test]
    fn trials_at_the_same_time_have_different_ids() {
        let members = members(&[1, 2, 3], 3);
        let on = |machine: Option<i64>| reserve(&members, machine.map(ServerId), None).unwrap();
        // Each reservation ends at once, as another machine would not see it.
        assert_eq!([1, 2, 3].map(|machine| on(Some(machine)).id.0), [100, 101, 102]);
        assert!((103..119).contains(&on(None).id.0));
        let first = on(Some(1));
        let second = on(Some(1));
        assert_eq!((first.id.0, second.id.0), (100, 119));
        assert!(reserve(&members, None, Some(100)).is_err());
    }
}
