//! Drives [`MovingPort`]: keeps a port bound to the configured addresses. Each address has its own task, so a hanging
//! DNS server delays no other address.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use ringkeeper_core::node::moving_port::{Action, MovingPort};
use ringkeeper_core::zab::quorum::HostPort;

use crate::runtime::{self, ListeningSocket};
use crate::shard::listener;

/// Time between two attempts to open an address.
pub const RETRY: Duration = Duration::from_secs(1);

/// Accepts the connections of a port.
pub trait PortOwner: 'static {
    fn port(&self) -> &RefCell<MovingPort>;

    /// Tries once to open this address. Also returns the address of the socket.
    fn open(&self, address: &HostPort) -> impl Future<Output = io::Result<(ListeningSocket, SocketAddr)>> {
        open_at(address.clone(), None)
    }

    /// Accepts connections from this socket, which is bound to `bound`.
    fn listen(self: &Rc<Self>, address: HostPort, bound: SocketAddr, socket: ListeningSocket);

    /// Accepts no more connections at this address. Earlier ones stay.
    fn close(&self, address: &HostPort);

    /// Logs that `tries` attempts to open this address have failed. `is_last`: there will be no other one.
    fn failed(&self, address: &HostPort, why: &io::Error, tries: u32, is_last: bool);
}

/// Does [`listener::open_at`] on a helper thread.
pub async fn open_at(address: HostPort, backlog: Option<u32>) -> io::Result<(ListeningSocket, SocketAddr)> {
    runtime::blocking(move || listener::open_at(&address, backlog)).await
}

/// Opens the port at these addresses, and closes it at all others.
pub fn follow(owner: &Rc<impl PortOwner>, wanted: BTreeSet<HostPort>) {
    let actions = owner.port().borrow_mut().follow(wanted);
    execute(owner, actions);
}

fn execute(owner: &Rc<impl PortOwner>, actions: Vec<Action>) {
    for action in actions {
        match action {
            Action::Open(address) => drop(runtime::spawn(open(Rc::clone(owner), address, Duration::ZERO))),
            Action::OpenLater(address) => drop(runtime::spawn(open(Rc::clone(owner), address, RETRY))),
            Action::Close(address) => owner.close(&address),
            Action::GiveUp(_) => {}
        }
    }
}

async fn open(owner: Rc<impl PortOwner>, address: HostPort, pause: Duration) {
    // Even the shortest timer would delay the learners of a new leader.
    if !pause.is_zero() {
        runtime::sleep(pause).await;
    }
    if !owner.port().borrow_mut().is_due(&address) {
        return;
    }
    let actions = match owner.open(&address).await {
        Ok((socket, bound)) => {
            let Some(actions) = owner.port().borrow_mut().opened(&address) else { return };
            owner.listen(address, bound, socket);
            actions
        }
        Err(error) => {
            let is_in_use = error.kind() == io::ErrorKind::AddrInUse;
            let (tries, actions) = owner.port().borrow_mut().failed(&address, is_in_use);
            if tries > 0 {
                owner.failed(&address, &error, tries, actions.contains(&Action::GiveUp(address.clone())));
            }
            actions
        }
    };
    execute(&owner, actions);
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::runtime::simulated::Simulation;

    struct Owner {
        port: RefCell<MovingPort>,
        open: RefCell<BTreeMap<HostPort, ListeningSocket>>,
    }

    impl PortOwner for Owner {
        fn port(&self) -> &RefCell<MovingPort> {
            &self.port
        }

        fn listen(self: &Rc<Self>, address: HostPort, _: SocketAddr, socket: ListeningSocket) {
            self.open.borrow_mut().insert(address, socket);
        }

        fn close(&self, address: &HostPort) {
            self.open.borrow_mut().remove(address);
        }

        fn failed(&self, _: &HostPort, _: &io::Error, _: u32, _: bool) {}
    }

    #[test]
    fn a_port_moves_as_soon_as_its_new_address_is_free() {
        let simulation = Simulation::new(1, 100);
        let process = simulation.start(0);
        let faults = simulation.faults();
        let port = RefCell::new(MovingPort::new(BTreeSet::new(), None));
        let owner = Rc::new(Owner { port, open: RefCell::default() });
        let wait = |time: Duration| simulation.complete(process, runtime::sleep(time));
        let open = || simulation.listening(process).into_iter().map(|addr| addr.to_string()).collect::<Vec<String>>();
        let move_to = |address: &str| {
            let wanted = BTreeSet::from([HostPort::parse(address).expect("an address")]);
            simulation.run_as(process, || follow(&owner, wanted));
            wait(10 * RETRY);
        };
        move_to("h1:1");
        let first = open();
        faults.borrow_mut().taken.insert((0, 2));
        move_to("h1:2");
        assert_eq!(open(), first, "the old address stays open");
        faults.borrow_mut().taken.clear();
        wait(5 * RETRY);
        assert_eq!(open(), [first[0].replace(":1", ":2")]);
        // The old socket is in the way of the new one.
        move_to("0.0.0.0:2");
        assert_eq!(open(), ["[::]:2"]);
        // Another program has the new address, and takes the old one too once it is closed.
        faults.borrow_mut().taken.insert((0, 2));
        move_to("h1:2");
        wait(3600 * RETRY);
        assert_eq!(open(), [""; 0]);
        faults.borrow_mut().taken.clear();
        wait(5 * RETRY);
        assert_eq!(open(), [first[0].replace(":1", ":2")]);
    }
}
