//! The AdminServer and the port for Prometheus: slow clients, and starts without a free port. tests/monitoring/admin.sh
//! compares the commands with Apache's.

use std::io::{Read, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};

use ringkeeper_testkit::*;

/// A server with an AdminServer on a free port, and the address of that port.
fn with_admin(settings: &str) -> (Server, String) {
    let server = Server::run(&format!(
        "admin.enableServer=true\nadmin.serverAddress=127.0.0.1\nadmin.serverPort=0\n4lw.commands.whitelist=*\n{settings}"
    ));
    let address = port_in(&server.printed(), "Started AdminServer on address 127.0.0.1, port ");
    (server, address)
}

pub fn port_in(printed: &str, before: &str) -> String {
    let (_, rest) = printed.split_once(before).unwrap_or_else(|| panic!("no {before:?} in\n{printed}"));
    format!("127.0.0.1:{}", rest.split(|c: char| !c.is_ascii_digit()).next().expect("something"))
}

/// Head and body of the answer.
pub fn asked(address: &str, request: &str) -> (String, String) {
    let mut stream = TcpStream::connect(address).expect("it listens");
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).expect("a limit can be set");
    write!(stream, "{request} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").expect("it can be sent");
    let mut text = String::new();
    stream.read_to_string(&mut text).expect("an answer");
    let (head, body) = text.split_once("\r\n\r\n").expect("a head");
    (head.to_owned(), body.to_owned())
}

fn status(head: &str) -> &str {
    head.split(' ').nth(1).expect("a status")
}

#[test]
fn a_leader_tells_of_its_observers_and_proposals() {
    let settings = "admin.enableServer=true\nadmin.serverAddress=127.0.0.1\nadmin.serverPort=0\n";
    let mut ensemble = Ensemble::run(3, 1, settings);
    let leader = ensemble.leader();
    for index in [leader, (leader + 1) % 3] {
        let admin = port_in(&ensemble.servers[index].printed(), "Started AdminServer on address 127.0.0.1, port ");
        let (_, body) = asked(&admin, "GET /commands/observers");
        let expected = if index == leader { [1, 1, 1] } else { [0, 0, 0] };
        let counts = ["\"synced_observers\" : 1", "\"sid\" : 4", "\"remote_socket_address\" : \"/127.0.0.1:"];
        assert_eq!(counts.map(|what| body.matches(what).count()), expected, "{body}");
        for command in ["server_stats", "stats"] {
            let (_, body) = asked(&admin, &format!("GET /commands/{command}"));
            let sizes = body.split_once("  \"proposal_stats\" : {\n    \"last_buffer_size\" : ");
            assert_eq!(sizes.is_some(), index == leader, "{body}");
            let is_after = |(_, rest): (&str, &str)| rest.contains("\n  },\n  \"node_count\" : ");
            assert!(sizes.is_none_or(is_after), "{body}");
        }
    }
}

#[test]
fn a_client_that_closes_its_sending_side_gets_its_reply() {
    let (_server, admin) = with_admin("");
    for path in ["/commands/ruok", "/commands/monitor", "/health/ready"] {
        for version in ["HTTP/1.0", "HTTP/1.1\r\nHost: x"] {
            let mut stream = TcpStream::connect(&admin).unwrap();
            stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
            stream.write_all(format!("GET {path} {version}\r\n\r\n").as_bytes()).unwrap();
            stream.shutdown(Shutdown::Write).unwrap();
            let mut reply = String::new();
            stream.read_to_string(&mut reply).unwrap();
            assert_eq!(reply.split(' ').nth(1), Some("200"), "{path} {version}: {reply}");
        }
    }
}

#[test]
fn http_requests_are_answered() {
    let (server, admin) = with_admin("admin.commandURL=/ask\n");
    let mut client = server.client();
    client.call(&create("/watched", None)).ok();
    client.call(&get("/watched", true)).ok();
    let (head, body) = asked(&admin, "GET /ask/wchp");
    assert!(head.contains("content-type: application/json") && status(&head) == "200", "{head}");
    let expected = format!(
        "{{\n  \"path_to_session_ids\" : {{\n    \"/watched\" : [ {} ]\n  }},\n  \"command\" : \"watches_by_path\",\n  \
         \"error\" : null\n}}",
        client.session.0
    );
    assert_eq!(body, expected);
    assert!(asked(&admin, "GET /ask").1.starts_with("<a href=\"/ask/configuration\">configuration</a>\n<br/>\n"));
    assert_eq!(
        asked(&admin, "GET /ask/nothing").1,
        "{\n  \"command\" : \"nothing\",\n  \"error\" : \"Unknown command: nothing\"\n}"
    );
    assert_eq!(asked(&admin, "GET /ask/set_trace_mask?traceMask=%37").1.lines().nth(1), Some("  \"tracemask\" : 7,"));
    assert_eq!(asked(&admin, "GET /ask/get_trace_mask").1.lines().nth(1), Some("  \"tracemask\" : 7,"));
    for (request, expected) in [
        ("GET /commands/ruok", "404"),
        ("GET /asked", "404"),
        ("POST /ask/ruok", "405"),
        ("DELETE /ask/ruok", "405"),
        ("TRACE /ask/ruok", "403"),
        ("GET /ask/snapshot", "401"),
        ("GET /ask/%72uok", "200"),
    ] {
        assert_eq!(status(&asked(&admin, request).0), expected, "{request}");
    }
    assert_eq!(asked(&admin, "HEAD /ask/ruok").1, "");
    for refused in ["DELETE /ask/ruok", "POST /ask/ruok"] {
        let (head, _) = asked(&admin, refused);
        assert!(head.starts_with("HTTP/1.1 405") && head.contains("\r\nallow: "), "{head}");
    }
    let mut stream = TcpStream::connect(&admin).expect("it listens");
    stream.write_all(b"GET /ask/ruok HTTP/1.1\r\nConnection: close\r\n\r\n").expect("it can be sent");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).expect("an answer");
    assert!(answer.starts_with("HTTP/1.1 400"), "a request must name a host: {answer}");
}

#[test]
fn silent_connections_do_not_block_http() {
    // They would keep their places for longer than the test waits.
    let (server, admin) = with_admin("admin.idleTimeout=600000\n");
    // More than the limit of connections.
    let idle: Vec<TcpStream> = (0..100).map(|_| TcpStream::connect(&admin).expect("it listens")).collect();
    assert_eq!(status(&asked(&admin, "GET /commands/ruok").0), "200");
    drop(idle);
    let long = "x".repeat(100_000);
    let mut stream = TcpStream::connect(&admin).expect("it listens");
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).expect("a limit can be set");
    // The server may refuse the request before all of it is sent.
    let _ = write!(stream, "GET /{long} HTTP/1.1\r\n\r\n");
    let mut text = Vec::new();
    let _ = stream.read_to_end(&mut text);
    assert!(!text.starts_with(b"HTTP/1.1 200"), "{}", String::from_utf8_lossy(&text));
    server.client().call(&get("/", false)).ok();
}

const PROMETHEUS: &str = "metricsProvider.className=org.apache.zookeeper.metrics.prometheus.PrometheusMetricsProvider\n\
                          metricsProvider.httpHost=127.0.0.1\nmetricsProvider.httpPort=0\n";

fn prometheus_port(server: &Server) -> String {
    port_in(&server.printed(), "Starting /metrics HTTP endpoint at host: 127.0.0.1, port: ")
}

/// `# HELP` says what a figure means, and does not only repeat its name.
#[track_caller]
fn check_meanings(body: &str) {
    let helps: Vec<_> = body.lines().filter_map(|line| line.strip_prefix("# HELP ")?.split_once(' ')).collect();
    assert!(helps.len() > 150, "{body}");
    let bare: Vec<_> = helps.into_iter().filter(|(name, text)| name == text).collect();
    assert!(bare.is_empty(), "src/server/monitoring/metric_help.rs has no {bare:?}");
}

#[test]
fn dashboards_for_the_jmx_exporter_get_their_names() {
    let metrics = |server: &Server| asked(&prometheus_port(server), "GET /metrics").1;
    let wait_for_lines = |server: &Server, lines: &[String]| {
        for line in lines {
            wait_for(line, || metrics(server).lines().any(|found| found == line.as_str()).then_some(()));
        }
    };
    assert!(!metrics(&Server::run(PROMETHEUS)).contains("\nzookeeper_"));
    let settings = format!("{PROMETHEUS}ringkeeper.jmxExporterNames=true\n");
    let standalone = Server::run(&settings);
    wait_for_lines(&standalone, &["zookeeper_WatchCount 0.0".to_owned()]);
    let mut ensemble = Ensemble::run(3, 0, &settings);
    let leader = ensemble.leader();
    let follower = ensemble.others(leader)[0];
    for (index, role) in [(leader, "Leader"), (follower, "Follower")] {
        let server = &ensemble.servers[index];
        let mut client = server.client();
        client.call(&get("/zookeeper", true)).ok();
        let labels = format!("{{replicaId=\"{}\",memberType=\"{role}\",}}", index + 1);
        let names = ["NumAliveConnections", "numaliveconnections", "inmemorydatatree_watchcount", "watchcount"];
        wait_for_lines(server, &names.map(|name| format!("zookeeper_{name}{labels} 1.0")));
        wait_for_lines(server, &["zookeeper_quorumsize 3.0", "zookeeper_status_quorumsize 3.0"].map(str::to_owned));
        let body = metrics(server);
        check_meanings(&body);
        for name in ["avgrequestlatency", "minrequestlatency", "maxrequestlatency", "outstandingrequests", "nodecount"]
        {
            assert!(body.contains(&format!("\nzookeeper_{name}{labels} ")), "no {name} in\n{body}");
        }
        assert!(body.contains("\njvm_memory_used_bytes{area=\"heap\",} "), "{body}");
        assert_eq!(body.contains("zookeeper_lastproposalsize"), role == "Leader", "{body}");
    }
}

#[test]
fn prometheus_gets_the_metrics() {
    let server = Server::run(PROMETHEUS);
    let address = prometheus_port(&server);
    let mut client = server.client();
    client.call(&create("/a", None)).ok();
    client.call(&get("/a", true)).ok();
    // A shard reports its counts a few times a second.
    let (head, body) = wait_for("the watch to be counted", || {
        let answer = asked(&address, "GET /metrics");
        answer.1.contains("\nwatch_count 1.0\n").then_some(answer)
    });
    assert!(head.contains("content-type: text/plain; version=0.0.4; charset=utf-8"), "{head}");
    for line in
        ["watch_count 1.0", "num_alive_connections 1.0", "# TYPE packets_received gauge", "# TYPE readlatency summary"]
    {
        assert!(body.lines().any(|found| found == line), "no {line:?} in\n{body}");
    }
    for line in [
        "# TYPE ringkeeper_log_flushes counter",
        "# TYPE ringkeeper_log_flushes_within_50_us counter",
        "# TYPE ringkeeper_log_flush_p99_us gauge",
        "# TYPE ringkeeper_log_flush_seconds histogram",
        "# TYPE ringkeeper_write_seconds histogram",
        "ringkeeper_read_seconds_bucket{le=\"+Inf\"} 1",
        "ringkeeper_read_seconds_count 1",
        "read_per_namespace_count{key=\"a\",} 1.0",
        "write_per_namespace_count{key=\"a\",} 1.0",
        "# TYPE jvm_memory_bytes_used gauge",
    ] {
        assert!(body.lines().any(|found| found == line), "no {line:?} in\n{body}");
    }
    assert!(body.lines().all(|line| !line.starts_with("zk_")), "{body}");
    check_meanings(&body);
    assert_eq!(asked(&address, "GET /metrics?name[]=watch_count").1.lines().count(), 3);
    assert_eq!(status(&asked(&address, "GET /commands").0), "404");
}

/// Prometheus takes a smaller count for a restart, and reports an increase.
#[test]
fn counts_stay_while_there_is_no_leader() {
    let mut ensemble = Ensemble::run(3, 0, PROMETHEUS);
    let address = prometheus_port(&ensemble.servers[0]);
    let metric = |name: &str| -> f64 {
        let (_, body) = asked(&address, &format!("GET /metrics?name[]={name}"));
        let value = body.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
        value.unwrap_or_else(|| panic!("no {name} in {body}"))
    };
    check_meanings(&asked(&address, "GET /metrics").1);
    let before = metric("looking_count");
    assert!(before >= 1.0, "{before}");
    ensemble.servers[1..].iter_mut().for_each(Server::kill);
    wait_for("the leader to be lost", || (metric("ringkeeper_serving") == 0.0).then_some(()));
    let after = metric("looking_count");
    assert!(after >= before, "{before}, then {after}");
}

#[test]
fn a_port_in_use_is_an_error_only_if_it_was_configured() {
    let taken = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = taken.local_addr().expect("bound").port();
    let mut server =
        Server::new(&format!("admin.enableServer=true\nadmin.serverAddress=127.0.0.1\nadmin.serverPort={port}\n"));
    let (code, said) = server.start_in_vain();
    assert_eq!(code, Some(4), "{said}");
    assert!(
        said.contains(&format!(
            "Problem starting AdminServer on address 127.0.0.1, port {port} and command URL /commands"
        )),
        "{said}"
    );
    // The AdminServer runs by default, on a port that another program may use.
    let _default = TcpListener::bind("0.0.0.0:8080");
    let path = server.config_path();
    let text = std::fs::read_to_string(&path).expect("it is there");
    let plain: String =
        text.lines().filter(|line| !line.starts_with("admin.")).map(|line| format!("{line}\n")).collect();
    std::fs::write(&path, plain).expect("it can be written");
    server.start();
    assert!(
        server.printed().contains("Problem starting AdminServer on address 0.0.0.0, port 8080"),
        "{}",
        server.printed()
    );
}

/// With `net.ipv6.bindv6only=1`, a socket for every interface includes IPv4 only on request.
#[test]
fn http_has_ipv4_wherever_clients_have_it() {
    require!(Need::Shell(
        "unshare --map-root-user --net bash -ec 'ip link set lo up; echo 1 >/proc/sys/net/ipv6/bindv6only'"
    ));
    let dir = Dir::new();
    let config = dir.write(
        "zoo.cfg",
        &format!(
            "dataDir={}\nclientPort=2181\nringkeeper.segmentBytes=1048576\n\
             metricsProvider.className=org.apache.zookeeper.metrics.prometheus.PrometheusMetricsProvider\n",
            dir.path().join("data").display()
        ),
    );
    // In its own network namespace, where all ports are free.
    let script = r#"
        ip link set lo up && echo 1 >/proc/sys/net/ipv6/bindv6only || exit 9
        "$0" start-foreground "$1" >"$1.log" 2>&1 &
        until grep -q 'PrepRequestProcessor' "$1.log"; do sleep 0.1; done
        ask() { exec 3<>"/dev/tcp/127.0.0.1/$1" && printf "$2" >&3 && head -n 1 <&3; }
        ask 2181 srvr | cut -d: -f1
        ask 8080 'GET /commands/ruok HTTP/1.0\r\n\r\n'
        ask 7000 'GET /metrics HTTP/1.0\r\n\r\n'
        kill %1 && wait %1"#;
    let mut command = isolated_command("unshare");
    command
        .args(["--map-root-user", "--net", "timeout", "600", "bash", "-c", script])
        .arg(program().get_program())
        .arg(&config);
    let output = command.output().expect("unshare runs");
    let said = String::from_utf8_lossy(&output.stdout).replace('\r', "");
    assert_eq!(said, "Zookeeper version\nHTTP/1.0 200 OK\nHTTP/1.0 200 OK\n", "{output:?}");
}
