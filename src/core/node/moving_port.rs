//! Decides to which addresses a port of this server is bound. A reconfiguration can change them at any time, and a new
//! address may be unusable for a while.
//!
//! ```text
//! wanted -> being opened -> open -> closed, when it is no longer wanted and all wanted addresses are open
//!             ^      |
//!             +------+  after a pause, if it fails
//! ```
//!
//! An old address can conflict with a new one with the same port number, such as 0.0.0.0 with 10.0.0.1. It then closes
//! first, once for each configuration, and opens again if the new one still fails.
//!
//! The driver is `shard/moving_port.rs`.

use std::collections::{BTreeMap, BTreeSet};

use crate::planted::{self, Bug};
use crate::zab::quorum::HostPort;

/// Actions for the driver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Try to open this address, and report the result.
    Open(HostPort),
    /// The same after a pause.
    OpenLater(HostPort),
    /// This address has failed too often. The next configuration that contains it is another chance.
    GiveUp(HostPort),
    Close(HostPort),
}

/// The addresses of one port.
#[derive(Debug)]
pub struct MovingPort {
    /// The addresses in the configuration.
    wanted: BTreeSet<HostPort>,
    open: BTreeSet<HostPort>,
    /// The addresses that the driver tries to open, with the number of failed attempts.
    opening: BTreeMap<HostPort, u32>,
    /// Old addresses that were in the way. They are needed until all wanted addresses are open.
    displaced: BTreeSet<HostPort>,
    /// Attempts to open a wanted address. `None` is no limit.
    tries_max: Option<u32>,
}

impl MovingPort {
    /// A port that is open at these addresses.
    pub fn new(open: BTreeSet<HostPort>, tries_max: Option<u32>) -> MovingPort {
        let (opening, displaced) = Default::default();
        MovingPort { wanted: open.clone(), open, opening, displaced, tries_max }
    }

    /// From now on, the port should be open at these addresses, and at no others.
    pub fn follow(&mut self, wanted: BTreeSet<HostPort>) -> Vec<Action> {
        if wanted != self.wanted {
            self.displaced.retain(|old| !self.open.contains(old));
            self.wanted = wanted;
        }
        let mut actions = Vec::new();
        for address in self.wanted.difference(&self.open) {
            // The driver may still be busy with it for an earlier configuration.
            if self.opening.insert(address.clone(), 0).is_none() {
                actions.push(Action::Open(address.clone()));
            }
        }
        self.close_unwanted(&mut actions);
        actions
    }

    /// Whether the configuration contains this address.
    pub fn is_wanted(&self, address: &HostPort) -> bool {
        self.wanted.contains(address)
    }

    /// Whether the driver should still open this address. If not, its attempt ends here.
    pub fn is_due(&mut self, address: &HostPort) -> bool {
        let mut is_due = self.wanted.contains(address) || self.displaced.contains(address);
        if planted::is(Bug::OldPortOpened) {
            is_due = true;
        }
        if !is_due {
            self.opening.remove(address);
        }
        is_due
    }

    /// The driver has opened this address. `None` if it must close it again, because it is no longer needed.
    pub fn opened(&mut self, address: &HostPort) -> Option<Vec<Action>> {
        if !self.is_due(address) {
            return None;
        }
        if planted::is(Bug::OldPortOpened) {
            self.wanted = BTreeSet::from([address.clone()]);
        }
        self.opening.remove(address);
        self.open.insert(address.clone());
        let mut actions = Vec::new();
        self.close_unwanted(&mut actions);
        Some(actions)
    }

    /// The driver could not open this address. `is_in_use`: because something else has the port. Returns the number of
    /// failed attempts, which is 0 if the next one may succeed because an old address has closed.
    pub fn failed(&mut self, address: &HostPort, is_in_use: bool) -> (u32, Vec<Action>) {
        if !self.is_due(address) {
            return (0, Vec::new());
        }
        let is_wanted = self.is_wanted(address);
        if is_wanted && is_in_use {
            let actions = self.close_conflicting(address);
            if !actions.is_empty() {
                return (0, actions);
            }
        }
        let tries = self.opening.get(address).map_or(1, |tries| tries + 1);
        let mut actions = Vec::new();
        if is_wanted && self.tries_max.is_some_and(|max| tries >= max) {
            self.opening.remove(address);
            actions.push(Action::GiveUp(address.clone()));
        } else {
            self.opening.insert(address.clone(), tries);
            actions.push(Action::OpenLater(address.clone()));
        }
        for old in self.displaced.difference(&self.open) {
            if !self.opening.contains_key(old) {
                self.opening.insert(old.clone(), 0);
                actions.push(Action::Open(old.clone()));
            }
        }
        (tries, actions)
    }

    /// Closes old addresses that may be in the way of this one, and tries it again. No actions if there are none.
    fn close_conflicting(&mut self, address: &HostPort) -> Vec<Action> {
        let old = self.open.difference(&self.wanted).filter(|old| old.port == address.port);
        let conflicting: Vec<HostPort> = old.filter(|old| !self.displaced.contains(*old)).cloned().collect();
        if conflicting.is_empty() {
            return Vec::new();
        }
        self.open.retain(|old| !conflicting.contains(old));
        self.displaced.extend(conflicting.iter().cloned());
        conflicting.into_iter().map(Action::Close).chain([Action::Open(address.clone())]).collect()
    }

    fn close_unwanted(&mut self, actions: &mut Vec<Action>) {
        if self.wanted.is_subset(&self.open) {
            self.displaced.clear();
            actions.extend(self.open.difference(&self.wanted).cloned().map(Action::Close));
            self.open.clone_from(&self.wanted);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(address: &str) -> HostPort {
        HostPort::parse(address).expect("a host and a port")
    }

    fn set(addresses: &[&HostPort]) -> BTreeSet<HostPort> {
        addresses.iter().map(|address| (*address).clone()).collect()
    }

    #[test]
    fn an_old_address_closes_when_the_new_one_is_open() {
        let [old, new] = [at("a:1"), at("a:2")];
        let mut port = MovingPort::new(set(&[&old]), None);
        assert_eq!(port.follow(set(&[&new])), [Action::Open(new.clone())]);
        assert_eq!(port.failed(&new, true), (1, vec![Action::OpenLater(new.clone())]));
        assert!(port.is_due(&new));
        assert_eq!(port.opened(&new), Some(vec![Action::Close(old)]));
        assert_eq!(port.follow(BTreeSet::new()), [Action::Close(new)]);
    }

    #[test]
    fn an_old_address_in_the_way_closes_once_and_opens_again_if_the_new_one_fails() {
        let [old, new] = [at("0.0.0.0:1"), at("a:1")];
        let mut port = MovingPort::new(set(&[&old]), None);
        assert_eq!(port.follow(set(&[&new])), [Action::Open(new.clone())]);
        assert_eq!(port.failed(&new, false), (1, vec![Action::OpenLater(new.clone())]), "it is not in the way yet");
        assert_eq!(port.failed(&new, true), (0, vec![Action::Close(old.clone()), Action::Open(new.clone())]));
        assert_eq!(port.failed(&new, true), (2, vec![Action::OpenLater(new.clone()), Action::Open(old.clone())]));
        assert_eq!(port.opened(&old), Some(Vec::new()));
        assert_eq!(port.failed(&new, true), (3, vec![Action::OpenLater(new.clone())]));
        assert_eq!(port.follow(set(&[&new])), [], "the driver is busy with it");
        assert_eq!(port.failed(&new, true), (1, vec![Action::OpenLater(new.clone())]));
        // Another configuration is another chance.
        let newer = at("b:1");
        assert_eq!(port.follow(set(&[&newer])), [Action::Open(newer.clone())]);
        assert_eq!(port.failed(&newer, true), (0, vec![Action::Close(old.clone()), Action::Open(newer.clone())]));
        assert_eq!(port.opened(&newer), Some(Vec::new()));
        assert_eq!(port.opened(&old), None);
    }

    /// The old address was taken for open, and never opened again.
    #[test]
    fn no_limit_applies_to_the_old_address_if_the_new_one_fails() {
        let [old, new] = [at("0.0.0.0:1"), at("a:1")];
        let mut port = MovingPort::new(set(&[&old]), Some(1));
        port.follow(set(&[&new]));
        port.failed(&new, true);
        assert_eq!(port.failed(&new, true), (1, vec![Action::GiveUp(new), Action::Open(old.clone())]));
        for tries in 1..9 {
            assert_eq!(port.failed(&old, true), (tries, vec![Action::OpenLater(old.clone())]));
        }
        assert_eq!(port.follow(set(&[&old])), []);
        assert_eq!(port.opened(&old), Some(Vec::new()));
    }

    #[test]
    fn an_attempt_for_an_older_configuration_has_no_effect() {
        let [first, second, third] = [at("a:1"), at("a:2"), at("a:3")];
        let mut port = MovingPort::new(set(&[&first]), None);
        port.follow(set(&[&second]));
        assert_eq!(port.follow(set(&[&third])), [Action::Open(third.clone())]);
        assert_eq!(port.opened(&third), Some(vec![Action::Close(first)]));
        assert_eq!(port.failed(&second, true), (0, Vec::new()));
        assert!(!port.is_due(&second));
        assert_eq!(port.opened(&second), None);
    }
}
