//! The stages of writes in `ringkeeper-cli latency`, in events and in metrics. The suite `stages` injects more kinds of
//! delay.

use std::thread;
use std::time::{Duration, Instant};

use ringkeeper_core::cnxn::auth::digest_id;
use ringkeeper_core::proto::client::{Acl, AclList, Id, perms};
use ringkeeper_testkit::*;
use serde_json::{Value, json};

use super::shell::{done, json_of};

const PAUSE_MIN: Duration = Duration::from_millis(60);
const PAUSE_MAX: Duration = Duration::from_secs(4);

fn latency(server: &Server) -> Value {
    let (report, code) = json_of(&server.address(), &["latency"]);
    assert_eq!(code, Some(0), "{report:#}");
    report
}

#[test]
fn a_slow_link_is_named_by_every_member_and_in_events() {
    let mut ensemble = Ensemble::new(3, 0, "");
    let proxy = Proxy::to(&format!("127.0.0.1:{}", ensemble.quorum_port(1)));
    let lines: String = (0..3).map(|index| ensemble.line(index, "127.0.0.1") + "\n").collect();
    let lines = lines.replace(&format!(":{}:", ensemble.quorum_port(1)), &format!(":{}:", proxy.port()));
    ensemble.configure(2, &format!("{lines}ringkeeper.slowRequestMs=40\n"));
    // Of two new servers, the one with the greater id leads.
    ensemble.servers[..2].iter_mut().for_each(Server::spawn);
    ensemble.wait_for_leader_among(&[1]);
    ensemble.servers[2].start();
    let idle = latency(&ensemble.servers[0]);
    assert_eq!(idle["slowest"], Value::Null, "{idle:#}");

    let mut client = ensemble.servers[2].client();
    client.call(&create("/far", None)).ok();
    let mut pause = PAUSE_MIN;
    let mut write_slowly = || {
        let paused = proxy.pause();
        client.send(&set("/far", None));
        thread::sleep(pause);
        drop(paused);
        let resumed = Instant::now();
        client.next_reply().ok();
        // The link must be the longest stage also on a busy disk.
        pause = (2 * resumed.elapsed()).clamp(PAUSE_MIN, PAUSE_MAX);
    };
    for server in &ensemble.servers {
        wait_for("the link as the cause", || {
            write_slowly();
            let report = latency(server);
            let is_complete = report["members"][2]["round_trip_ms"].is_number();
            (is_complete && report["slowest"] == json!({"member": 3, "stage": "link"})).then_some(())
        });
    }
    let text = done(&ensemble.servers[0].address(), &["latency"]);
    let heads: Vec<&str> = text.lines().next().unwrap_or_default().split_whitespace().take(9).collect();
    assert_eq!(heads, ["SERVER", "ROLE", "WRITES", "P50", "P99", "QUEUE", "LINK", "FLUSH", "QUORUM"], "{text}");

    let dir = ensemble.servers[2].dir.path().join("data").display().to_string();
    wait_for("an event that blames the link", || {
        write_slowly();
        let (found, _) = json_of(&ensemble.servers[2].address(), &["events", "--dir", &dir]);
        let blames_link = |event: &&Value| event["message"].as_str().is_some_and(|text| text.contains("s (link "));
        let event = found["events"].as_array()?.iter().find(blames_link)?;
        let stages = ["queue", "link", "flush", "quorum", "unknown"].map(|stage| event["spent"][stage].as_u64());
        assert_eq!(stages.into_iter().sum::<Option<u64>>(), event["ms"].as_u64(), "{event:#}");
        Some(())
    });
}

#[test]
fn a_greedy_client_is_named_without_a_hidden_path() {
    let server = Server::run("");
    let mut greedy = server.client();
    greedy.call(&auth("digest", b"bob:builder")).ok();
    let only_bob = AclList::new(vec![Acl { perms: perms::ALL, id: Id::new("digest", digest_id(b"bob:builder")) }]);
    greedy.call(&create_as(1, "/box", None, &only_bob, PERSISTENT)).ok();
    greedy.call(&create("/box/hidden", None)).ok();
    let burst = vec![multi(&vec![set("/box/hidden", None); 2000]); 20];
    let report = wait_for("a queue with its cause", || {
        greedy.exchange(&burst).expect("the connection stays").ok();
        let report = latency(&server);
        assert!(!report.to_string().contains("hidden"), "{report:#}");
        // On a slow disk, the flush may be the longest stage.
        report["members"][0]["heaviest"]["path"].is_string().then_some(report)
    });
    let expected =
        json!({"session": greedy.session.to_string(), "address": "127.0.0.1", "path": "/box/…", "job": null});
    assert_eq!(report["members"][0]["heaviest"], expected);
}

#[test]
fn the_histograms_count_every_write_in_each_stage() {
    let port = Port::free();
    let provider = "org.apache.zookeeper.metrics.prometheus.PrometheusMetricsProvider";
    let server = Server::run(&format!(
        "metricsProvider.className={provider}\nmetricsProvider.httpHost=127.0.0.1\nmetricsProvider.httpPort={}\n",
        port.number
    ));
    let mut client = server.client();
    client.call(&create("/a", None)).ok();
    for _ in 0..999 {
        client.call(&set("/a", None)).ok();
    }
    let value = |name: &str, stage: &str| {
        let request = "GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
        let text = try_ask(&format!("127.0.0.1:{}", port.number), request)?;
        let series = format!("ringkeeper_write_stage_seconds_{name}{{stage=\"{stage}\"}} ");
        text.lines().find_map(|line| line.strip_prefix(&series)?.parse::<f64>().ok())
    };
    for stage in ["queue", "link", "flush", "quorum", "unknown"] {
        wait_for("all writes to count", || (value("count", stage) == Some(1000.0)).then_some(()));
    }
    assert!(value("sum", "flush") > Some(0.0) && value("sum", "queue") > Some(0.0));
    assert_eq!([value("sum", "link"), value("sum", "quorum")], [Some(0.0); 2], "the server is alone");
    assert_eq!(latency(&server)["members"][0]["p50_ms"].as_f64().map(f64::is_finite), Some(true));
}
