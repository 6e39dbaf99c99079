//! `ringkeeper.jmxExporterNames`: metrics under the names that Prometheus' JMX exporter gives to Apache's MBeans.
//!
//! The exporter's example configuration keeps the case of an attribute, and those of Strimzi and Confluent use lower
//! case. Each metric has both spellings. Attributes without a counterpart in this server are left out.

use serde_json::{Map, Value};

use super::metric_help::help_text;
use super::prometheus::Exposition;
use crate::config::Config;

/// Attributes of a server's MBean, with their names in `mntr`.
const OF_SERVER: [(&str, &str); 18] = [
    ("AuthFailedCount", "auth_failed_count"),
    ("AvgRequestLatency", "avg_latency"),
    ("LastClientResponseSize", "last_client_response_size"),
    ("LastProposalSize", "last_proposal_size"),
    ("MaxClientResponseSize", "max_client_response_size"),
    ("MaxProposalSize", "max_proposal_size"),
    ("MaxRequestLatency", "max_latency"),
    ("MinClientResponseSize", "min_client_response_size"),
    ("MinProposalSize", "min_proposal_size"),
    ("MinRequestLatency", "min_latency"),
    ("NodeCount", "znode_count"),
    ("NonMTLSLocalConnCount", "non_mtls_local_conn_count"),
    ("NonMTLSRemoteConnCount", "non_mtls_remote_conn_count"),
    ("NumAliveConnections", "num_alive_connections"),
    ("OutstandingRequests", "outstanding_requests"),
    ("PacketsReceived", "packets_received"),
    ("PacketsSent", "packets_sent"),
    ("WatchCount", "watch_count"),
];

/// Other names of such attributes on a member of an ensemble, with their types.
const OF_MEMBER: [(&str, &str, &str); 4] = [
    ("InMemoryDataTree_NodeCount", "znode_count", "gauge"),
    ("InMemoryDataTree_WatchCount", "watch_count", "gauge"),
    ("PacketsReceived_total", "packets_received", "counter"),
    ("PacketsSent_total", "packets_sent", "counter"),
];

/// Adds the metrics of a server in this role. `mntr` has their values. Like Apache, a server without a role has none.
pub(super) fn expose(out: &mut Exposition, config: &Config, role: &str, mntr: &Map<String, Value>) {
    let member_type = match role {
        "" => return,
        "leader" => "Leader",
        "observer" => "Observer",
        "read-only" => "ReadOnlyServer",
        _ => "Follower",
    };
    let ensemble = if role == "standalone" { None } else { config.ensemble.as_ref() };
    let labels =
        ensemble.map_or(String::new(), |it| format!("{{replicaId=\"{}\",memberType=\"{member_type}\",}}", it.my_id.0));
    let mut put = |attribute: &str, kind: &str, help: &str, labels: &str, value: f64| {
        for spelling in [attribute.to_owned(), attribute.to_ascii_lowercase()] {
            out.series(&format!("zookeeper_{spelling}"), kind, help, labels, value);
        }
    };
    let of_server = OF_SERVER.into_iter().map(|(attribute, name)| (attribute, name, "gauge"));
    let of_member: &[_] = if ensemble.is_some() { &OF_MEMBER } else { &[] };
    for (attribute, name, kind) in of_server.chain(of_member.iter().copied()) {
        if let Some(value) = mntr.get(name).and_then(Value::as_f64) {
            put(attribute, kind, help_text(name), &labels, value);
        }
    }
    if let Some(voters) = mntr.get("quorum_size").and_then(Value::as_f64) {
        // The second name is that of cp-ansible.
        for attribute in ["QuorumSize", "status_QuorumSize"] {
            put(attribute, "gauge", help_text("quorum_size"), "", voters);
        }
    }
    for (attribute, key, value) in [
        ("JuteMaxBufferSize", "jute.maxbuffer", f64::from(config.max_buffer_bytes)),
        ("MaxClientCnxnsPerHost", "maxClientCnxns", f64::from(config.max_client_cnxns.unwrap_or(0))),
        ("MaxSessionTimeout", "maxSessionTimeout", config.max_session_timeout.as_millis() as f64),
        ("MinSessionTimeout", "minSessionTimeout", config.min_session_timeout.as_millis() as f64),
        ("TickTime", "tickTime", config.tick_time.as_millis() as f64),
    ] {
        put(attribute, "gauge", &format!("The value of {key}"), &labels, value);
    }
    if let Some(ensemble) = ensemble {
        put("InitLimit", "gauge", "The value of initLimit", "", f64::from(ensemble.init_limit));
        put("SyncLimit", "gauge", "The value of syncLimit", "", f64::from(ensemble.sync_limit));
    }
}
