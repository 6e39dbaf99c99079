//! Log lines that test containers, start-up scripts and operators wait for, in Apache's words. Each line is true when
//! it is printed: a client that connects then is served.
//!
//! Source: `NIOServerCnxnFactory.configure`, `PrepRequestProcessor.run`, `ContainerManager`, `ZKAuditProvider`.

use std::net::{Ipv4Addr, SocketAddr};

use ringkeeper_core::request::containers;
use ringkeeper_core::types::ServerId;
use sd_notify::NotifyState;

use crate::config::{ClientAddr, Config};

/// Announces that clients can connect. They are served from now on, or as soon as the ensemble has a leader.
pub fn client_port(config: &Config) {
    let secured = config.secure_client_addr().map(|ClientAddr { ip, port }| {
        let host = if ip.is_none() { "0.0.0.0" } else { "" };
        format!("{host}/{}", SocketAddr::new(ip.unwrap_or(Ipv4Addr::UNSPECIFIED.into()), port))
    });
    for address in client_address(config).into_iter().chain(secured) {
        tracing::info!("binding to port {address}");
    }
}

/// As Java prints an address: the name by which it was looked up, `/`, the address.
fn client_address(config: &Config) -> Option<String> {
    let ClientAddr { ip, port } = config.client_addr?;
    let address = SocketAddr::new(ip.unwrap_or(Ipv4Addr::UNSPECIFIED.into()), port);
    Some(format!("{}/{address}", config.client_host))
}

/// Announces that a standalone server is complete, or that a member of an ensemble has begun to look for the others.
pub fn started(config: &Config) {
    tracing::info!("ZooKeeper audit is {}.", if config.audit_file.is_some() { "enabled" } else { "disabled" });
    // This does nothing if systemd has not started this process, or does not wait for it.
    if let Err(error) = sd_notify::notify(&[NotifyState::Ready]) {
        tracing::warn!("systemd cannot be told that the server is ready: {error}");
    }
}

/// Announces that a standalone server or a leader accepts writes.
#[derive(Clone, Copy)]
pub struct WritableAnnouncer {
    id: ServerId,
    reconfig: bool,
    containers: containers::Settings,
}

impl WritableAnnouncer {
    /// For the server of this configuration.
    pub fn new(config: &Config) -> WritableAnnouncer {
        WritableAnnouncer {
            id: config.ensemble.as_ref().map_or(ServerId(0), |ensemble| ensemble.my_id),
            reconfig: config.reconfig_enabled,
            containers: config.containers,
        }
    }

    /// Writes the lines to the log.
    pub fn announce(self) {
        let containers::Settings { check_interval_ms, per_minute_max, never_used_ms } = self.containers;
        tracing::info!("PrepRequestProcessor (sid:{}) started, reconfigEnabled={}", self.id.0, self.reconfig);
        tracing::info!(
            "Using checkIntervalMs={check_interval_ms} maxPerMinute={per_minute_max} \
             maxNeverUsedIntervalMs={never_used_ms}"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_client_address_is_written_as_java_writes_it() {
        for (text, expected) in [
            ("clientPort=2181", Some("0.0.0.0/0.0.0.0:2181")),
            // As in the official image.
            ("server.1=localhost:2888:3888;2181", Some("/0.0.0.0:2181")),
            ("clientPort=2181\nclientPortAddress=127.0.0.1", Some("/127.0.0.1:2181")),
            ("clientPort=2181\nclientPortAddress=localhost", Some("localhost/127.0.0.1:2181")),
            ("clientPort=2181\nclientPortAddress=::1", Some("/[::1]:2181")),
            ("", None),
        ] {
            let loaded = Config::parse(format!("dataDir=/d\n{text}").as_bytes(), "zoo.cfg".as_ref()).unwrap();
            assert_eq!(client_address(&loaded.config).as_deref(), expected, "{text}");
        }
    }
}
