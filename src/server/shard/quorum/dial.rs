//! Connects to another server, which may have several host names, each with several addresses.
//!
//! Attempts begin in order, each a little after the previous one, and the first success wins (like Happy Eyeballs, RFC
//! 8305, for the addresses of one name). So a dead address costs a moment, not the whole timeout. After a refusal, the
//! remaining attempts get only a short timeout: most likely the server does not listen yet, and the caller should
//! retry.
//!
//! Source: `MultipleAddresses.getReachableOrOne`, which first checks whether the addresses are reachable.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future;
use ringkeeper_core::zab::quorum::HostPort;

use crate::runtime::{self, TcpStream};
use crate::shard::mesh::Queue;
use crate::shard::quorum::resolver::Resolver;

/// Pause before the next address is tried in parallel.
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);
/// Time for the remaining attempts after one address has refused.
const TIMEOUT_AFTER_REFUSAL: Duration = Duration::from_secs(1);
/// Greatest number of addresses of one name.
const ADDRESSES_PER_NAME_MAX: usize = 4;

/// The error if no attempt succeeds.
#[derive(Debug)]
pub struct Unreachable {
    /// All addresses refused the connection.
    pub refused: bool,
    /// The error of each attempt.
    pub why: String,
}

type Attempt = Pin<Box<dyn Future<Output = Result<TcpStream, Unreachable>>>>;

/// Connects to the address that answers first. `timeout` applies to each address.
pub async fn dial(names: &Rc<Resolver>, addresses: Vec<HostPort>, timeout: Duration) -> Result<TcpStream, Unreachable> {
    if addresses.is_empty() {
        return Err(Unreachable { refused: false, why: "it has no address".to_owned() });
    }
    let by_name = addresses.into_iter().map(|address| -> Attempt {
        let names = Rc::clone(names);
        Box::pin(async move {
            let found = names.look_up(&address).await;
            let found = found.map_err(|error| Unreachable { refused: false, why: format!("{address}: {error}") })?;
            let by_address = found.into_iter().take(ADDRESSES_PER_NAME_MAX).map(|addr| -> Attempt {
                let address = address.clone();
                Box::pin(async move {
                    TcpStream::connect_timeout(addr, timeout).await.map_err(|error| {
                        let refused = error.kind() == io::ErrorKind::ConnectionRefused;
                        Unreachable { refused, why: format!("{address} ({}): {error}", addr.ip()) }
                    })
                })
            });
            first_of(by_address.collect()).await
        })
    });
    first_of(by_name.collect()).await
}

/// Whether the other end has closed a new connection during the TLS handshake or login. A proxy that accepts before it
/// connects reports a refusal in this way.
pub fn is_closed_early(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof)
}

/// The first successful attempt. The others run to their end, and their results are dropped.
async fn first_of(attempts: Vec<Attempt>) -> Result<TcpStream, Unreachable> {
    let ends = Rc::new(Queue::default());
    let mut waiting = attempts.into_iter();
    let mut in_progress = 0;
    let mut refused = true;
    let mut one_refused = false;
    let mut failures = Vec::new();
    loop {
        if let Some(attempt) = waiting.next() {
            let ends = Rc::clone(&ends);
            runtime::spawn(async move { ends.push(attempt.await) });
            in_progress += 1;
        }
        if in_progress == 0 {
            return Err(Unreachable { refused, why: failures.join("; ") });
        }
        let is_last = waiting.len() == 0;
        let timeout = async {
            match (is_last, one_refused) {
                (false, _) => runtime::sleep(ATTEMPT_DELAY).await,
                (true, true) => runtime::sleep(TIMEOUT_AFTER_REFUSAL).await,
                (true, false) => future::pending().await,
            }
            None
        };
        match future::or(async { Some(ends.next().await) }, timeout).await {
            Some(Ok(stream)) => return Ok(stream),
            Some(Err(failure)) => {
                in_progress -= 1;
                refused &= failure.refused;
                one_refused |= failure.refused;
                failures.push(failure.why);
            }
            None if is_last => {
                failures.push("the other addresses did not answer in time".to_owned());
                return Err(Unreachable { refused: false, why: failures.join("; ") });
            }
            None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use super::*;
    use crate::runtime::simulated::{self, Simulation};
    use crate::runtime::{ListeningSocket, TcpListener};

    /// The second host listens at port 1 and at no other, the third one does not answer, and no other host exists.
    /// Also returns how long it took.
    fn dialled(addresses: &[&str]) -> (Result<SocketAddr, Unreachable>, Duration) {
        let simulation = Simulation::new(1, 100);
        simulation.faults().borrow_mut().down.insert(2);
        let listens = async {
            let addr = simulated::addresses_of("h2", 1).expect("it is a host")[0];
            TcpListener::adopt(ListeningSocket::open(addr, None).expect("the port is free"))
        };
        let _listener = simulation.complete(simulation.start(1), listens);
        let addresses = addresses.iter().map(|address| HostPort::parse(address).expect("an address")).collect();
        let dials = async {
            let begin = runtime::now();
            // Silent addresses never time out.
            let result = dial(&Rc::new(Resolver::new(1)), addresses, Duration::from_secs(60)).await;
            (result.map(|stream| stream.peer_addr().expect("it is connected")), runtime::now() - begin)
        };
        simulation.complete(simulation.start(0), dials)
    }

    #[test]
    fn an_address_that_does_not_answer_does_not_hold_up_the_next() {
        let (connected, took) = dialled(&["h3:1", "h2:1"]);
        assert!(connected.is_ok() && took >= ATTEMPT_DELAY && took < 2 * ATTEMPT_DELAY, "{took:?}");
    }

    #[test]
    fn a_server_that_does_not_listen_yet_is_asked_again_soon_though_one_address_does_not_answer() {
        for addresses in [["h2:7", "h3:1"], ["h3:1", "h2:7"]] {
            let (connected, took) = dialled(&addresses);
            let Unreachable { refused, why } = connected.unwrap_err();
            assert!(!refused && why.contains("h2:7"), "{why}");
            assert!(took < 2 * TIMEOUT_AFTER_REFUSAL, "{took:?}");
        }
    }

    #[test]
    fn a_refused_connection_differs_from_an_unknown_host() {
        let Unreachable { refused, why } = dialled(&["h2:7", "h2:8"]).0.unwrap_err();
        assert!(refused && why.contains("h2:7") && why.contains("h2:8"), "{why}");
        let Unreachable { refused, why } = dialled(&["h2:7", "no-such-host:1"]).0.unwrap_err();
        assert!(!refused && why.contains("no-such-host"), "{why}");
    }
}
