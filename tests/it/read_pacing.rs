//! A stream of small writes, each in a packet of its own, is read in batches. On a busy machine a client may be too
//! slow for that, so the test repeats its stream until it shows the effect. The unit tests in
//! `src/server/shard/client/read_pacing.rs` check with a simulated clock that a lone request is not delayed.

use std::time::Duration;

use ringkeeper_testkit::*;

/// The requests of a stream, and the time between two of them.
const STREAM_REQUESTS: usize = 600;
const INTERVAL: Duration = Duration::from_micros(100);
const WINDOW: usize = 900;

/// A new connection that has had [`WINDOW`] requests in flight, and the version of the znode after them.
fn with_large_window(server: &Server) -> (Client, i32) {
    let mut client = server.client();
    let xids = client.pipeline(&vec![set("/paced", None); WINDOW]);
    let version = xids.iter().map(|_| client.next_reply().stat().version).last().expect("there are replies");
    (client, version)
}

/// Sends writes that succeed only in their order, and a read after every ninth. Returns the version in each reply.
fn send_stream(client: &mut Client, mut version: i32) -> Vec<i32> {
    let send = |number: usize| {
        // A client that spins would keep the server from its core, and so cause batches too.
        std::thread::sleep(INTERVAL);
        if is_read(number) {
            client.send(&exists("/paced", false));
        } else {
            client.send(&set_version("/paced", Some(b"x"), version));
            version += 1;
        }
        version
    };
    (0..STREAM_REQUESTS).map(send).collect()
}

fn is_read(number: usize) -> bool {
    number % 10 == 9
}

fn check_replies(client: &mut Client, versions: &[i32]) {
    for (xid, version) in (client.xid + 1 - versions.len() as i32..).zip(versions) {
        let reply = client.next_reply();
        assert_eq!((reply.xid, reply.stat().version), (xid, *version));
    }
}

/// How often the server has ordered new requests, and how many, once it has counted at least `requests`.
fn turns_after(server: &Server, requests: u64) -> (u64, u64) {
    wait_for("the metrics", || {
        let text = ask(&server.address(), "mntr");
        let metric = |name| text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse::<u64>().ok());
        let counted = metric("zk_prep_processor_request_queued").filter(|counted| *counted >= requests)?;
        Some((metric("zk_cnt_prep_processor_queue_size")?, counted))
    })
}

#[test]
fn a_stream_of_writes_is_read_in_batches_and_keeps_its_order() {
    let mut ensemble = Ensemble::run(3, 0, "4lw.commands.whitelist=srvr,mntr\nsyncLimit=1000\n");
    let leader = ensemble.leader();
    let (server, followers) = (&ensemble.servers[leader], ensemble.others(leader));
    server.client().call(&create("/paced", None)).ok();
    let writes = (0..STREAM_REQUESTS).filter(|number| !is_read(*number)).count() as u64;
    let (_, mut ordered) = turns_after(server, 2);
    wait_for("a stream that is read in batches", || {
        let (mut client, version) = with_large_window(server);
        let (before, counted) = turns_after(server, ordered + 1 + WINDOW as u64);
        // Without a quorum, no reply ends a pause.
        followers.iter().for_each(|follower| ensemble.servers[*follower].freeze());
        let versions = send_stream(&mut client, version);
        followers.iter().for_each(|follower| ensemble.servers[*follower].thaw());
        check_replies(&mut client, &versions);
        let after;
        (after, ordered) = turns_after(server, counted + writes);
        println!("{} turns for {writes} writes", after - before);
        (after - before < writes / 3).then_some(())
    });
}
