//! Events in which many sessions, watches or znodes do the same at once, and jobs of several requests.

use std::thread;
use std::time::{Duration, Instant};

use ringkeeper_core::jute::Reader;
use ringkeeper_core::proto::client::Stat;
use ringkeeper_testkit::*;

use super::Job;
use super::bystanders::{Measurement, ZNODE};
use super::requests::*;
use super::site::{BATCH, DUE, RACK, Site, TREE, WIDE, hang_up};

/// To open or close a connection costs as much as so many small requests.
const CONNECTION_REQUESTS: usize = 4;

pub fn jobs() -> Vec<Job> {
    vec![
        Job::new("sessions connect", sessions_connect).with_requests_per_session(CONNECTION_REQUESTS),
        Job::new("sessions ping", sessions_ping).with_requests_per_session(1),
        Job::new("sessions close", sessions_close).with_requests_per_session(1),
        Job { proposes_ahead: true, ..Job::new("sessions expire", sessions_expire) },
        Job::new("connections break", connections_break).with_requests_per_session(CONNECTION_REQUESTS),
        Job::new("sessions reconnect", sessions_reconnect).with_requests_per_session(CONNECTION_REQUESTS),
        Job::new("watches are restored", |site| watches_are_restored(site, false)).with_requests_per_session(1),
        Job::new("watches fire", watches_fire).with_requests_per_session(1),
        Job::new("persistent watches are restored", |site| watches_are_restored(site, true))
            .with_requests_per_session(1),
        Job::new("znodes become due", znodes_become_due),
        Job::new("a quota is set", a_quota_is_set),
        Job::new("children are read in pages", children_are_read_in_pages),
        Job::new("a session with many ephemerals closes", a_session_with_many_ephemerals_closes),
    ]
}

fn sessions_connect(site: &mut Site<'_>) -> Measurement {
    let address = site.server.address();
    let handshakes = site.new_sessions();
    let mut clients = Vec::new();
    let measurement = site.measure(|| clients = connect_all(&address, &handshakes));
    call_from_all(&mut clients, &CLOSE_SESSION);
    measurement
}

fn sessions_ping(site: &mut Site<'_>) -> Measurement {
    site.complete();
    let mut crowd = site.take_crowd();
    let measurement = site.measure(|| _ = call_from_all(&mut crowd, &PING));
    site.return_crowd(crowd, true);
    measurement
}

fn sessions_close(site: &mut Site<'_>) -> Measurement {
    let mut clients = connect_all(&site.server.address(), &site.new_sessions());
    let registration = site.registration(RACK);
    for (number, client) in clients.iter_mut().enumerate() {
        call_all(client, &[registration.with(number)]);
    }
    assert_eq!(ephemerals_of_rack(site), clients.len() * site.sizes.ephemerals_per_session);
    let measurement = site.measure(|| _ = call_from_all(&mut clients, &CLOSE_SESSION));
    assert_eq!(ephemerals_of_rack(site), 0);
    measurement
}

fn ephemerals_of_rack(site: &Site<'_>) -> usize {
    descendants(&mut site.client(), RACK) - site.sizes.ephemerals_per_session
}

fn sessions_expire(site: &mut Site<'_>) -> Measurement {
    // A session that expires during the fill shows that this machine needs a longer timeout.
    let mut timeout = Duration::from_secs(2);
    while !lose_rack(site, timeout) {
        wait_until("the other sessions to expire", || ephemerals_of_rack(site) == 0);
        timeout *= 2;
        assert!(timeout < TIMEOUT, "sessions expire although they send pings");
    }
    let mut client = site.client();
    let parents = site.sizes.ephemerals_per_session;
    // The requests of the bystanders would add to the CPU time meanwhile.
    thread::sleep(timeout / 2);
    site.measure(|| wait_until("the sessions to expire", || descendants(&mut client, RACK) == parents))
}

/// Opens sessions with ephemerals, which then lose their connections at the same moment. Returns whether all have lived
/// until then.
fn lose_rack(site: &Site<'_>, timeout: Duration) -> bool {
    let registration = site.registration(RACK);
    let succeeds = |client: &Client| receive(client, 1).is_ok_and(|received| received.error == 0);
    let answer_pings = |clients: &mut [Client]| {
        send_from_all(clients, &PING);
        clients.iter().all(succeeds)
    };
    let handshakes = vec![new_session(timeout.as_millis() as i32); site.sizes.sessions];
    let Ok(mut clients) = try_connect_all(&site.server.address(), &handshakes) else { return false };
    let mut pinged = Instant::now();
    for number in 0..clients.len() {
        if pinged.elapsed() > timeout / 4 {
            if !answer_pings(&mut clients) {
                return false;
            }
            pinged = Instant::now();
        }
        clients[number].send(&registration.with(number));
        if !succeeds(&clients[number]) {
            return false;
        }
    }
    answer_pings(&mut clients)
}

fn connections_break(site: &mut Site<'_>) -> Measurement {
    site.complete();
    let crowd = site.take_crowd();
    let address = site.server.address();
    let mut handshakes = Vec::new();
    let remaining_max = site.sizes.sessions / 2;
    let measurement = site.measure(|| {
        handshakes = hang_up(crowd);
        wait_until("the connections to end", || connections(&address).is_some_and(|count| count <= remaining_max));
    });
    site.return_crowd(connect_all(&address, &handshakes), false);
    measurement
}

fn connections(address: &str) -> Option<usize> {
    try_ask(address, "srvr")?.lines().find_map(|line| line.strip_prefix("Connections: "))?.parse().ok()
}

fn sessions_reconnect(site: &mut Site<'_>) -> Measurement {
    let handshakes = hang_up(site.take_crowd());
    let address = site.server.address();
    let mut crowd = Vec::new();
    let measurement = site.measure(|| crowd = connect_all(&address, &handshakes));
    assert!(crowd.iter().zip(&handshakes).all(|(client, handshake)| client.session == handshake.session));
    site.return_crowd(crowd, false);
    measurement
}

fn watches_are_restored(site: &mut Site<'_>, are_persistent: bool) -> Measurement {
    let address = site.server.address();
    let mut crowd = connect_all(&address, &hang_up(site.take_crowd()));
    let paths = site.watched_paths();
    // A persistent watch counts twice: for the data and for the children.
    let persistent = &paths[..paths.len() / 2];
    let request =
        if are_persistent { restore_watches(&[], &[], persistent) } else { restore_watches(&paths, &[], &[]) };
    let measurement = site.measure(|| _ = call_from_all(&mut crowd, &request));
    call_all(&mut site.client(), &[set(&paths[0], None)]);
    assert_eq!(call_from_all(&mut crowd, &set(ZNODE, None)), crowd.len(), "each client gets an event");
    if are_persistent {
        crowd = connect_all(&address, &hang_up(crowd));
    }
    site.return_crowd(crowd, false);
    measurement
}

/// One client changes all watched znodes, each with a small write.
fn watches_fire(site: &mut Site<'_>) -> Measurement {
    site.complete();
    let mut crowd = site.take_crowd();
    let mut writer = site.client();
    let writes: Vec<Request> = site.watched_paths().iter().map(|path| set(path, None)).collect();
    let mut events = 0;
    let measurement = site.measure(|| {
        for some in writes.chunks(BATCH) {
            call_all(&mut writer, some);
            events += call_from_all(&mut crowd, &exists(ZNODE, false));
        }
    });
    assert_eq!(events, crowd.len() * writes.len());
    site.return_crowd(crowd, false);
    measurement
}

fn znodes_become_due(site: &mut Site<'_>) -> Measurement {
    let mut client = site.client();
    let paths = (0..BATCH).map(|number| format!("{DUE}/{NUMBER}-{number}"));
    call_numbered(&mut client, &Template::creating(paths, WITH_TTL), site.sizes.due / BATCH);
    site.measure(|| wait_until("the znodes to be deleted", || descendants(&mut client, DUE) == 0))
}

fn a_quota_is_set(site: &mut Site<'_>) -> Measurement {
    let mut client = site.client();
    let counted = format!("count={},", 1 + descendants(&mut client, TREE));
    let mut quota = String::new();
    let measurement = site.measure(|| {
        quota = client.set_quota(TREE, b"count=100000000,bytes=-1");
        let stats = get(&format!("{quota}/zookeeper_stats"), false);
        wait_until("the counts", || client.call(&stats).data().0.is_some_and(|it| it.starts_with(counted.as_bytes())));
    });
    call_all(&mut client, &["/zookeeper_limits", "/zookeeper_stats", ""].map(|it| delete(&(quota.clone() + it), -1)));
    measurement
}

fn children_are_read_in_pages(site: &mut Site<'_>) -> Measurement {
    let owner = site.take_owner();
    site.return_owner(owner);
    let mut client = site.client_of_shared_shard();
    let mut names = 0;
    let measurement = site.measure(|| {
        let mut place = (0, 0);
        while place.0 >= 0 {
            let reply = client.call(&page(WIDE, place));
            let body = reply.ok();
            names += Reader::new(body).int().expect("a count") as usize;
            let mut end = Reader::new(&body[body.len() - size_of::<i64>() - size_of::<i32>() - Stat::LEN..]);
            Stat::decode(&mut end).expect("a Stat");
            place = (end.long().expect("a zxid"), end.int().expect("a count"));
        }
    });
    assert_eq!(names, site.sizes.children);
    measurement
}

fn a_session_with_many_ephemerals_closes(site: &mut Site<'_>) -> Measurement {
    let mut owner = site.take_owner();
    let measurement = site.measure(|| call_all(&mut owner, &[CLOSE_SESSION]));
    assert_eq!(descendants(&mut site.client(), WIDE), 0);
    measurement
}
