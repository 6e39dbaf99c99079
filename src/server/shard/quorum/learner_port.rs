//! The learner port of a leader or an observer master. Each connection to it becomes one of the [`LearnerLinks`].

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;

use bytes::BytesMut;
use ringkeeper_core::node::actions::Outgoing;
use ringkeeper_core::node::bind_failures::BindFailures;
use ringkeeper_core::node::moving_port::MovingPort;
use ringkeeper_core::zab::effect::LearnerLinkId;
use ringkeeper_core::zab::masters::MasterPort;
use ringkeeper_core::zab::peer::Event;
use ringkeeper_core::zab::quorum::{Host, HostPort, PeerAddress};

use crate::config::{Config, EnsembleConfig};
use crate::runtime::{self, ListeningSocket, TcpListener, TcpStream};
use crate::shard::listener::{self, Port};
use crate::shard::moving_port::{self, PortOwner};
use crate::shard::quorum::admission::Admission;
use crate::shard::quorum::learner_links::LearnerLinks;
use crate::shard::quorum::link_owner::LinkOwner;
use crate::shard::quorum::resolver::Resolver;
use crate::shard::secured::Stream;

/// A command of the ordering shard to the learner port and its links.
pub enum Command {
    Send(LearnerLinkId, Outgoing),
    Close(LearnerLinkId, String),
    /// Opens a port, with this server's addresses in the current configuration.
    Listen(MasterPort, Vec<HostPort>),
    Unlisten,
}

/// The learner port of a server. `S` is [the server](LinkOwner).
pub struct LearnerPort<S> {
    links: Rc<LearnerLinks<S>>,
    /// Addresses of the learner port while this server leads, unless the current configuration contains others.
    addresses: Vec<HostPort>,
    listen_on_all_ips: bool,
    observer_master_port: Option<u16>,
    names: Rc<Resolver>,
    admission: Rc<Admission>,
    /// Greatest payload of a packet from a learner.
    packet_bytes_max: usize,
    port: RefCell<MovingPort>,
    /// Which of the two ports is or was last open.
    at: Cell<MasterPort>,
    accepting: RefCell<BTreeMap<HostPort, Rc<Port>>>,
    failed_opens: RefCell<BindFailures>,
}

impl<S: LinkOwner> LearnerPort<S> {
    pub fn new(
        links: Rc<LearnerLinks<S>>,
        config: &Config,
        ensemble: &EnsembleConfig,
        names: Rc<Resolver>,
        admission: Rc<Admission>,
    ) -> LearnerPort<S> {
        LearnerPort {
            links,
            addresses: ensemble.me().addresses.iter().map(PeerAddress::quorum).collect(),
            listen_on_all_ips: ensemble.listen_on_all_ips,
            observer_master_port: ensemble.observer_master_port,
            names,
            admission,
            // The payload contains a client's request and identities.
            packet_bytes_max: 2 * config.max_buffer_bytes as usize,
            port: RefCell::new(MovingPort::new(BTreeSet::new(), None)),
            at: Cell::new(MasterPort::Quorum),
            accepting: RefCell::default(),
            failed_opens: RefCell::default(),
        }
    }

    pub fn execute(self: &Rc<Self>, command: Command) {
        match command {
            Command::Send(link, outgoing) => self.links.send(link, outgoing),
            Command::Close(link, why) => self.links.close(link, &why),
            Command::Listen(at, addresses) => self.listen(at, addresses),
            Command::Unlisten => moving_port::follow(self, BTreeSet::new()),
        }
    }

    /// Opens the port at each of these addresses, or at the server's own if the configuration has no line for it.
    fn listen(self: &Rc<Self>, at: MasterPort, mut addresses: Vec<HostPort>) {
        if addresses.is_empty() {
            addresses.clone_from(&self.addresses);
        }
        let mut addresses = addresses_at(at, addresses, self.observer_master_port);
        if self.listen_on_all_ips {
            for address in &mut addresses {
                address.host = Host::new("0.0.0.0");
            }
        }
        let addresses = BTreeSet::from_iter(addresses);
        self.at.set(at);
        if at == MasterPort::Quorum {
            self.failed_opens.borrow_mut().elected(addresses.clone());
        }
        moving_port::follow(self, addresses);
    }

    async fn accept(self: Rc<Self>, listener: TcpListener, port: Rc<Port>) {
        loop {
            match listener.accept().await {
                _ if port.is_closed() => return,
                Ok(stream) => drop(runtime::spawn(Rc::clone(&self).admit(stream, Rc::clone(&port)))),
                Err(error) => {
                    tracing::warn!("Error accepting a learner's connection: {error}");
                    runtime::sleep(listener::ACCEPT_RETRY).await;
                }
            }
        }
    }

    /// Authenticates a learner, if configured.
    async fn authenticate(&self, stream: TcpStream) -> io::Result<(Stream, BytesMut)> {
        let mut stream = self.admission.accept(stream).await?;
        let mut received = BytesMut::new();
        self.admission.accept_login(&mut stream, &mut received).await?;
        Ok((stream, received))
    }

    /// Authenticates the connection of a learner, and begins its link.
    async fn admit(self: Rc<Self>, stream: TcpStream, port: Rc<Port>) {
        let peer = stream.peer_addr().map_or_else(|error| error.to_string(), |addr| addr.to_string());
        match self.authenticate(stream).await {
            _ if port.is_closed() => {}
            Ok((stream, received)) => {
                let link = self.links.begin(stream, received, self.packet_bytes_max);
                self.links.server.handle_events([Event::LearnerConnected(link)]);
            }
            Err(error) => {
                tracing::warn!("Refused the connection of {peer} to the learner port: {error}");
            }
        }
    }
}

impl<S: LinkOwner> PortOwner for LearnerPort<S> {
    fn port(&self) -> &RefCell<MovingPort> {
        &self.port
    }

    /// Uses the last known address of this host while the name server fails. Otherwise there could be no leader.
    async fn open(&self, address: &HostPort) -> io::Result<(ListeningSocket, SocketAddr)> {
        let leads = self.at.get() == MasterPort::Quorum;
        let addr = self.names.look_up(address).await?[0];
        if !self.port.borrow().is_wanted(address) {
            return Err(io::ErrorKind::Interrupted.into());
        }
        let opened = runtime::blocking(move || listener::open(addr, None)).await;
        if let Err(error) = &opened
            && leads
        {
            if self.failed_opens.borrow_mut().failed(address) {
                self.links.server.fail(format!("cannot listen for learners on {address}: {error}"));
            } else if !self.port.borrow().is_wanted(address) {
                // Others lead because of this.
                tracing::error!("Cannot listen for learners on {address}: {error}");
            }
        }
        Ok((opened?, addr))
    }

    fn listen(self: &Rc<Self>, address: HostPort, _: SocketAddr, socket: ListeningSocket) {
        match self.at.get() {
            MasterPort::Quorum => self.failed_opens.borrow_mut().opened(address.clone()),
            MasterPort::ObserverMaster => tracing::info!("Starting ObserverMaster on {address}"),
        }
        let port = Rc::<Port>::default();
        self.accepting.borrow_mut().insert(address, Rc::clone(&port));
        runtime::spawn(Rc::clone(self).accept(port.adopt(socket), port));
    }

    fn close(&self, address: &HostPort) {
        if let Some(port) = self.accepting.borrow_mut().remove(address) {
            port.close();
        }
    }

    /// Reports only the first failure. A name may resolve soon, and other addresses of this server may be enough.
    fn failed(&self, address: &HostPort, why: &io::Error, tries: u32, _: bool) {
        let (whom, until) = match self.at.get() {
            MasterPort::Quorum => ("learners", "until then they cannot use this address"),
            MasterPort::ObserverMaster => {
                ("observers (observerMasterPort)", "until then they learn from other followers")
            }
        };
        if tries == 1 {
            tracing::error!("Cannot listen for {whom} on {address}: {why}. Trying again every second; {until}");
        }
    }
}

/// The addresses of one of the two ports of a server, from those of its quorum port.
pub fn addresses_at(at: MasterPort, mut addresses: Vec<HostPort>, observer_master_port: Option<u16>) -> Vec<HostPort> {
    if at == MasterPort::ObserverMaster
        && let Some(port) = observer_master_port
    {
        for address in &mut addresses {
            address.port = port;
        }
    }
    addresses
}
