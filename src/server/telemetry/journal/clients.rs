//! Converts the events of client shards, and remembers the client of each session. So the end of a session names its
//! client, although the connection is usually gone by then, and may have been to another server.

use std::collections::{BTreeMap, VecDeque};

use ringkeeper_core::cnxn::CloseReason;
use ringkeeper_core::cnxn::auth::digest_id;
use ringkeeper_core::cnxn::journal::{ClientEvent, ClientEventKind, ZnodeRecord};
use ringkeeper_core::proto::client::Id;
use ringkeeper_core::request::results::EndedBy;
use ringkeeper_core::tree::{ExtendedTypes, OwnerKind};
use ringkeeper_storage::journal::{AclVersion, CUT_MARK, Event, Kind, PATH_BYTES_MAX, TimeSpent, ZnodeEntry};

/// Sessions whose clients are remembered. Beyond that, the lowest ids are forgotten.
const CLIENTS_MAX: usize = 20_000;
/// Ended sessions whose timeouts are remembered. The oldest is forgotten.
const ENDED_MAX: usize = 256;
/// Bytes of all paths of an event. Further znodes are only counted.
const PATHS_BYTES_MAX: usize = 8 << 10;

#[derive(Default)]
pub struct Clients {
    open: BTreeMap<String, KnownClient>,
    /// The timeouts of the last sessions that have ended. The shard with the connection may report an end second.
    ended: VecDeque<(String, Option<u64>)>,
    /// When each member was last not connected. One that crashes cannot record the end of its connections.
    pub absent_at: BTreeMap<i64, i64>,
}

#[derive(Default)]
struct KnownClient {
    /// When the client was last seen on this connection.
    active: i64,
    server: Option<i64>,
    address: Option<String>,
    identity: Option<String>,
    timeout_ms: Option<u64>,
    /// Both are set while it has no connection.
    last_packet: Option<i64>,
    disconnected: String,
}

impl Clients {
    /// Takes note of an event of any server.
    pub fn learn(&mut self, event: &Event) {
        let Some(session) = &event.session else { return };
        match event.kind {
            Kind::SessionClosed | Kind::SessionExpired => {
                self.ended.extend(self.open.remove_entry(session).map(|(session, known)| (session, known.timeout_ms)));
                self.ended.drain(..self.ended.len().saturating_sub(ENDED_MAX));
            }
            Kind::SessionOpened | Kind::SessionMoved | Kind::Authenticated | Kind::Disconnected | Kind::Limit => {
                if self.open.len() >= CLIENTS_MAX {
                    self.open.pop_first();
                }
                let known = self.open.entry(session.clone()).or_default();
                known.timeout_ms = known.timeout_ms.or(event.timeout_ms);
                // The old connection of a session may end after the new one has begun, and the events of its server may
                // arrive later still.
                let active = event.last_packet.unwrap_or(event.time);
                if active >= known.active || known.address == event.address {
                    *known = KnownClient {
                        active: active.max(known.active),
                        server: event.server,
                        address: event.address.clone(),
                        identity: event.identity.clone(),
                        timeout_ms: event.timeout_ms.or(known.timeout_ms),
                        last_packet: event.last_packet,
                        disconnected: event.text.clone(),
                    };
                }
            }
            _ => {}
        }
    }

    pub fn address(&self, session: &str) -> Option<String> {
        self.open.get(session)?.address.clone()
    }

    /// Adds what is known of the client to the end of a session. Returns the client's last server.
    pub fn complete(&self, event: &mut Event) -> Option<Option<i64>> {
        if !event.kind.ends_session() {
            return None;
        }
        let session = event.session.as_ref()?;
        let Some(known) = self.open.get(session) else {
            event.timeout_ms = self.ended.iter().rfind(|(ended, _)| ended == session)?.1;
            return None;
        };
        event.timeout_ms = known.timeout_ms;
        if event.address.is_none() {
            event.address = known.address.clone();
            event.identity = known.identity.clone();
            event.last_packet = known.last_packet;
            event.text = known.disconnected.clone();
            let silent_since = event.time - known.timeout_ms.unwrap_or(0) as i64;
            if let Some(server) = known.server.filter(|server| self.absent_at.get(server) >= Some(&silent_since))
                && event.text.is_empty()
            {
                event.text = format!("its server, {server}, was down or cut off");
            }
        }
        Some(known.server)
    }
}

/// The kind of the event, and whether it is an incident.
pub fn kind(noted: &ClientEvent) -> (Kind, bool) {
    use CloseReason::{AuthFailed, BadLength};
    match &noted.kind {
        ClientEventKind::Opened { .. } => (Kind::SessionOpened, false),
        ClientEventKind::Moved { .. } => (Kind::SessionMoved, false),
        ClientEventKind::Authenticated => (Kind::Authenticated, false),
        ClientEventKind::Disconnected(Some(reason)) if reason.is_limit() || matches!(reason, BadLength(_)) => {
            (Kind::Limit, true)
        }
        ClientEventKind::Disconnected(reason) => (Kind::Disconnected, matches!(reason, Some(AuthFailed))),
        ClientEventKind::Ended { by: EndedBy::Client, .. } => (Kind::SessionClosed, false),
        ClientEventKind::Ended { count, .. } => (Kind::SessionExpired, *count > 0),
        ClientEventKind::Deleted(deletion) if deletion.is_below => (Kind::DeletedBelow, false),
        ClientEventKind::Deleted(deletion) => (Kind::Deleted, deletion.count > 1),
        ClientEventKind::Slow { .. } | ClientEventKind::Unread { .. } => (Kind::SlowRequest, true),
    }
}

/// `zero` is the wall clock's time at the instant 0.
pub fn event(zero: i64, noted: &ClientEvent) -> Event {
    let client = noted.client.as_ref();
    let event = Event {
        session: Some(noted.session.to_string()),
        address: client.map(|client| client.peer.to_string()),
        identity: client.and_then(|client| identity(&client.ids)),
        ..Event::new(zero + noted.at.0 as i64, kind(noted).0)
    };
    let last_packet = client.map(|client| zero + client.heard.0 as i64);
    match &noted.kind {
        ClientEventKind::Opened { timeout_ms } | ClientEventKind::Moved { timeout_ms } => {
            Event { timeout_ms: Some(*timeout_ms), ..event }
        }
        ClientEventKind::Authenticated => event,
        ClientEventKind::Disconnected(reason) => {
            let text = match reason {
                None => "the client or the network closed the connection".to_owned(),
                Some(CloseReason::NotServing) => "the server stopped serving".to_owned(),
                Some(reason) => reason.to_string(),
            };
            Event { last_packet, text, ..event }
        }
        ClientEventKind::Ended { zxid, ephemerals, count, .. } => {
            Event { last_packet, zxid: Some(zxid.0), count: *count, znodes: entries(ephemerals), ..event }
        }
        ClientEventKind::Deleted(it) => {
            Event { zxid: Some(it.zxid.0), count: it.count, znodes: entries([&it.znode]), ..event }
        }
        ClientEventKind::Slow { request, .. } => {
            let text = format!("{:?}", request.op);
            let znodes = entries(&request.znode);
            Event { ms: Some(request.ms), zxid: Some(request.zxid.0), text, znodes, ..event }
        }
        ClientEventKind::Unread { ms } => {
            Event { ms: Some(*ms), spent: Some(TimeSpent { client: *ms, ..TimeSpent::default() }), ..event }
        }
    }
}

fn entries<'a>(records: impl IntoIterator<Item = &'a ZnodeRecord>) -> Vec<ZnodeEntry> {
    let entry = |ZnodeRecord { path, public_bytes, meta, parent }: &ZnodeRecord| {
        let owned = meta.and_then(|meta| match meta.owner.kind(ExtendedTypes::On) {
            OwnerKind::Session(session) => Some((session, meta)),
            _ => None,
        });
        // A path that is cut may end at another parent.
        let parent = parent.filter(|parent| parent.aversion != 0 && path.len() <= PATH_BYTES_MAX);
        ZnodeEntry {
            path: cut(path),
            public: if *public_bytes == path.len() { cut(path).len() } else { *public_bytes },
            parent_acl: parent.map(|parent| AclVersion { czxid: parent.czxid.0, aversion: parent.aversion }),
            owner: owned.map(|(session, _)| session.to_string()),
            czxid: owned.map(|(_, meta)| meta.czxid.0),
            ctime: owned.map(|(_, meta)| meta.ctime.0),
        }
    };
    let mut bytes = 0;
    let fits = |entry: &ZnodeEntry| {
        bytes += entry.path.len();
        bytes <= PATHS_BYTES_MAX
    };
    records.into_iter().map(entry).take_while(fits).collect()
}

/// Lists of identities have the same limit as paths.
fn cut(text: &str) -> String {
    let kept = &text[..text.floor_char_boundary(PATH_BYTES_MAX)];
    if kept.len() < text.len() { format!("{kept}{CUT_MARK}") } else { kept.to_owned() }
}

/// The users of a client, without anything that helps to guess a password.
fn identity(ids: &[Id]) -> Option<String> {
    let named = |id: &Id| match (id.scheme.as_str(), id.id.split_once(':')) {
        ("ip" | "super", _) => None,
        // Credentials without a colon are their own user name.
        ("digest", Some((user, _))) if digest_id(user.as_bytes()) != id.id && !user.contains('\u{fffd}') => {
            Some(format!("digest:{user}"))
        }
        ("digest", _) => Some("digest".to_owned()),
        (scheme, _) => Some(format!("{scheme}:{}", id.id)),
    };
    let mut names: Vec<String> = ids.iter().filter_map(named).collect();
    if ids.iter().any(|id| id.scheme == "super") {
        names.push("as super user".to_owned());
    }
    (!names.is_empty()).then(|| cut(&names.join(" ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_expiry_names_the_last_connection_in_any_order_of_the_servers_events() {
        let event = |kind, time, server: i64, last_packet| Event {
            session: Some("0x1".to_owned()),
            server: Some(server),
            address: Some(format!("10.0.0.1:{server}")),
            last_packet,
            ..Event::new(time, kind)
        };
        let old = [event(Kind::SessionOpened, 100, 1, None), event(Kind::Disconnected, 400, 1, Some(200))];
        let new = [event(Kind::SessionMoved, 300, 2, None), event(Kind::Disconnected, 900, 2, Some(500))];
        for arrival in 0..=new.len() {
            let mut clients = Clients::default();
            for event in new[..arrival].iter().chain(&old).chain(&new[arrival..]) {
                clients.learn(event);
            }
            let mut end = Event { session: Some("0x1".to_owned()), ..Event::new(1000, Kind::SessionExpired) };
            assert_eq!(clients.complete(&mut end), Some(Some(2)));
            assert_eq!((end.address.as_deref(), end.last_packet), (Some("10.0.0.1:2"), Some(500)));
        }
    }
}
