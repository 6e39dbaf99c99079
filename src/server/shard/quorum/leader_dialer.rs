//! Connects a learner to its leader or its observer master. The connection becomes one of the [`LearnerLinks`].

use std::io;
use std::rc::Rc;
use std::time::Duration;

use bytes::BytesMut;
use ringkeeper_core::node::links::ConnectAttempts;
use ringkeeper_core::types::ServerId;
use ringkeeper_core::zab::masters::MasterPort;
use ringkeeper_core::zab::peer::Event;
use ringkeeper_core::zab::quorum::HostPort;

use super::admission::Admission;
use super::dial::{Unreachable, dial, is_closed_early};
use super::learner_links::LearnerLinks;
use super::learner_port::addresses_at;
use super::link_owner::LinkOwner;
use super::resolver::Resolver;
use crate::runtime::{self, TcpStream};
use crate::shard::ordering::OrderingShard;
use crate::shard::secured::Stream;

/// Greatest payload of a packet from a leader. A learner must accept everything in the leader's log, whatever its size,
/// because the other servers have it too.
const PACKET_BYTES_MAX: usize = i32::MAX as usize;
/// Pause after a failed TLS handshake or login, before the server looks for a leader again.
const REFUSED_PAUSE: Duration = Duration::from_secs(1);

/// `S` is [the server](LinkOwner).
pub struct LeaderDialer<S> {
    pub links: Rc<LearnerLinks<S>>,
    pub ordering_shard: Rc<OrderingShard>,
    pub observer_master_port: Option<u16>,
    pub names: Rc<Resolver>,
    pub admission: Rc<Admission>,
}

impl<S: LinkOwner> LeaderDialer<S> {
    /// Connects to a leader or an observer master, and reports the result.
    pub async fn dial(self: Rc<Self>, master: ServerId, at: MasterPort) {
        self.connect(ConnectAttempts::new(master, at)).await;
    }

    /// Like [`LeaderDialer::dial`], but a single attempt after a pause.
    pub async fn redial(self: Rc<Self>, master: ServerId, at: MasterPort, pause_ms: u64) {
        runtime::sleep(Duration::from_millis(pause_ms)).await;
        self.connect(ConnectAttempts::once(master, at)).await;
    }

    async fn connect(&self, mut dialling: ConnectAttempts) {
        let ConnectAttempts { master, at, .. } = dialling;
        let event = loop {
            let addresses = addresses_at(at, self.ordering_shard.learner_addresses(master), self.observer_master_port);
            let begun = runtime::now();
            let took_ms = || (runtime::now() - begun).as_millis() as u64;
            let retry = match dial(&self.names, addresses.clone(), Duration::from_millis(dialling.ms_max())).await {
                Ok(stream) => match self.authenticate(stream, &addresses).await {
                    Ok((stream, received)) => {
                        break Event::LeaderConnected(self.links.begin(stream, received, PACKET_BYTES_MAX));
                    }
                    Err(error) => {
                        let why = format!("cannot set up TLS or log in at server {master}: {error}");
                        if !is_closed_early(&error) {
                            runtime::sleep(REFUSED_PAUSE).await;
                            break Event::LeaderUnreachable(why);
                        }
                        dialling.failed(took_ms(), &why).or(Err(Event::LeaderUnreachable(why)))
                    }
                },
                Err(Unreachable { why, .. }) => dialling.failed(took_ms(), &why),
            };
            match retry {
                Ok(pause_ms) => runtime::sleep(Duration::from_millis(pause_ms)).await,
                Err(event) => break event,
            }
        };
        self.links.server.handle_events([event]);
    }

    /// Sets up TLS and logs in on an outgoing connection, if configured. Also returns the bytes that follow the login.
    async fn authenticate(&self, stream: TcpStream, addresses: &[HostPort]) -> io::Result<(Stream, BytesMut)> {
        let mut stream = self.admission.connect(stream, addresses).await?;
        let mut received = BytesMut::new();
        self.admission.log_in(&mut stream, &mut received, addresses).await?;
        Ok((stream, received))
    }
}
