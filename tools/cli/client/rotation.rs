//! The order in which the servers are tried.

use ringkeeper_tools::address::{Server, shuffle};

/// Shuffled once, then round and round, so that the clients of an ensemble
/// spread over its servers.
pub struct Rotation {
    servers: Vec<Server>,
    next: usize,
}

impl Rotation {
    /// Starts with a random server.
    pub fn new(mut servers: Vec<Server>) -> Rotation {
        shuffle(&mut servers);
        Rotation { servers, next: 0 }
    }

    /// Number of servers.
    pub fn len(&self) -> usize {
        self.servers.len()
    }

    /// The server to try now.
    pub fn next(&mut self) -> Server {
        let server = self.servers[self.next].clone();
        self.next = (self.next + 1) % self.servers.len();
        server
    }

    /// Tries `server` next.
    pub fn prefer(&mut self, server: &Server) {
        if let Some(at) = self.servers.iter().position(|known| known == server) {
            self.next = at;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_server_gets_its_turn_after_a_random_first_one() {
        let servers: Vec<Server> = (1..=3).map(|port| Server { host: "a".to_owned(), port }).collect();
        let mut firsts = std::collections::BTreeSet::new();
        // With three servers, one that never comes first in 200 attempts has a probability of 10^-35.
        for _ in 0..200 {
            let mut rotation = Rotation::new(servers.clone());
            let mut round: Vec<u16> = (0..3).map(|_| rotation.next().port).collect();
            assert_eq!(rotation.next().port, round[0]);
            firsts.insert(round[0]);
            round.sort();
            assert_eq!(round, [1, 2, 3]);
        }
        assert_eq!(firsts.len(), 3);
    }
}
