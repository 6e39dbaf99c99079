//! A client port of an ensemble's server, which a reconfiguration can move. Connections stay.
//!
//! Source: `QuorumPeer.processReconfig`, `NIOServerCnxnFactory.reconfigure`.

use std::cell::RefCell;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;

use ringkeeper_core::node::moving_port::MovingPort;
use ringkeeper_core::zab::quorum::{Host, HostPort, Member};

use crate::config::{Config, EnsembleConfig, PortKind};
use crate::runtime::ListeningSocket;
use crate::shard::moving_port::{self, PortOwner};
use crate::shard::ordering::OrderingShard;

pub struct ClientPort {
    kind: PortKind,
    /// False for the secure port of a server that has started without usable stores.
    can_open: bool,
    port: RefCell<MovingPort>,
    /// The address of the current socket. The client shards have one socket of each kind at a time.
    open: RefCell<Option<HostPort>>,
    /// The bind address for a line that has only a port: the latest one.
    host: RefCell<Option<Host>>,
    /// The address is in zoo.cfg and not in the server's line: a configuration without a client address does not change
    /// it.
    is_static: bool,
    backlog: Option<u32>,
    ordering_shard: Rc<OrderingShard>,
}

impl ClientPort {
    /// The port that the server uses at the start.
    pub fn new(
        kind: PortKind,
        ensemble: &EnsembleConfig,
        config: &Config,
        ordering_shard: Rc<OrderingShard>,
    ) -> ClientPort {
        let is_static = kind.in_line(ensemble.me()).is_none();
        let open = config.addr_of(kind).map(|addr| {
            let ip = addr.ip.map_or_else(|| "0.0.0.0".to_owned(), |ip| ip.to_string());
            let host = kind.host_in_line(ensemble.me()).cloned().unwrap_or_else(|| Host::new(&ip));
            HostPort { host, port: addr.port }
        });
        ClientPort {
            kind,
            can_open: kind == PortKind::Plain || config.client_tls.is_some(),
            port: RefCell::new(MovingPort::new(open.iter().cloned().collect(), None)),
            host: RefCell::new(open.as_ref().map(|open| open.host.clone())),
            open: RefCell::new(open),
            is_static,
            backlog: config.client_port_listen_backlog,
            ordering_shard,
        }
    }

    /// Moves the port to the address in the current configuration.
    pub fn follow(self: &Rc<Self>, me: &Member) {
        let mut wanted = self.kind.in_line(me).cloned();
        let word = self.kind.word();
        if wanted.is_none() && self.is_static {
            return;
        }
        if self.kind.host_in_line(me).is_none()
            && let Some(wanted) = &mut wanted
            && let Some(host) = self.host.take()
        {
            wanted.host = host;
        }
        self.host.replace(wanted.as_ref().map(|wanted| wanted.host.clone()));
        if wanted.is_none() && self.open.borrow().is_some() {
            tracing::info!("Closed the {word} port: the ensemble's configuration no longer names one for this server");
        }
        if !self.can_open
            && let Some(address) = &wanted
        {
            return tracing::error!(
                "Cannot open {address}, the {word} port in the ensemble's configuration: TLS for clients is not set up. \
                 Set ssl.keyStore.location and ssl.trustStore.location, run check-config, and restart the server"
            );
        }
        moving_port::follow(self, wanted.into_iter().collect());
    }
}

impl PortOwner for ClientPort {
    fn port(&self) -> &RefCell<MovingPort> {
        &self.port
    }

    async fn open(&self, address: &HostPort) -> io::Result<(ListeningSocket, SocketAddr)> {
        moving_port::open_at(address.clone(), self.backlog).await
    }

    fn listen(self: &Rc<Self>, address: HostPort, bound: SocketAddr, socket: ListeningSocket) {
        tracing::info!("The {} port is now {address}", self.kind.word());
        self.open.replace(Some(address));
        self.ordering_shard.telemetry().client_port_moved(self.kind, Some(bound.ip()));
        self.ordering_shard.listen_for_clients(self.kind, Some(socket));
    }

    fn close(&self, address: &HostPort) {
        // A newer socket has already replaced the one for an old address.
        if self.open.borrow_mut().take_if(|open| open == address).is_some() {
            self.ordering_shard.telemetry().client_port_moved(self.kind, None);
            self.ordering_shard.listen_for_clients(self.kind, None);
        }
    }

    fn failed(&self, address: &HostPort, why: &io::Error, tries: u32, _: bool) {
        if tries > 1 {
            return;
        }
        let word = self.kind.word();
        if self.port.borrow().is_wanted(address) {
            tracing::error!(
                "Cannot open {address}, the {word} port in the ensemble's configuration: {why}. Trying again every second"
            );
        } else {
            tracing::error!("Cannot open {address}, the previous {word} port, again: {why}. Trying again every second");
        }
    }
}
