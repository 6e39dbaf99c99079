//! The ports for clients and other servers, which a server binds before it touches anything on disk.

use super::RunError;
use crate::config::{ClientAddr, Config};
use crate::runtime::ListeningSocket;
use crate::shard::listener;
use crate::shard::quorum::election_links;

/// The ports that a server takes before it touches anything on disk.
pub(super) struct Sockets {
    pub(super) clients: Option<ListeningSocket>,
    /// The port that accepts only TLS.
    pub(super) secured: Option<ListeningSocket>,
    pub(super) elections: election_links::Sockets,
}

impl Sockets {
    /// Replaces port 0 by the port that the kernel has chosen.
    pub(super) fn with_ports(&self, config: &Config) -> Config {
        let mut config = config.clone();
        let secured = config.client_tls.as_mut().and_then(|tls| tls.addr.as_mut());
        for (addr, socket) in [(config.client_addr.as_mut(), &self.clients), (secured, &self.secured)] {
            if let Some(addr) = addr
                && addr.port == 0
                && let Some(socket) = socket
            {
                addr.port = socket.port().unwrap_or(0);
            }
        }
        config
    }
}

/// Takes a port for clients, before anything on disk is touched.
pub(super) fn bind(addr: Option<ClientAddr>, key: &str, config: &Config) -> Result<Option<ListeningSocket>, RunError> {
    let Some(client) = addr else {
        tracing::info!("{key} is not set");
        return Ok(None);
    };
    let mut failure = None;
    for addr in client.bind_candidates() {
        match listener::open(addr, config.client_port_listen_backlog) {
            Ok(socket) => {
                return Ok(Some(socket));
            }
            Err(source) => drop(failure.get_or_insert(RunError::Bind { addr, source })),
        }
    }
    failure.map_or(Ok(None), Err)
}
