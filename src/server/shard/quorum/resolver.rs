//! Resolves the host names of the ensemble's servers. Each attempt looks them up again, on a helper thread, because
//! addresses can change.
//!
//! If a lookup fails, the last known address stays in use. Otherwise an ensemble could not elect a new leader while its
//! DNS server is down.
//!
//! Source: `MultipleAddresses.recreateSocketAddress`.

use std::cell::{OnceCell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_lite::future;
use ringkeeper_core::lock::{Mutex, MutexGuard};
use ringkeeper_core::planted::{self, Bug};
use ringkeeper_core::types::ServerId;
use ringkeeper_core::zab::quorum::{Host, HostPort, PeerAddress, QuorumVerifier};

use crate::runtime::{self, Semaphore};

/// Time limit for a lookup if an earlier result is known.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(500);

pub struct Resolver {
    /// Resolves a host on a helper thread.
    resolve: fn(&str, u16) -> io::Result<Vec<SocketAddr>>,
    known: KnownHosts,
    /// The pending lookups. All tasks that need a host wait for the same one, so that a hanging name server blocks at
    /// most one helper thread for each host.
    pending: RefCell<BTreeMap<Host, Rc<Lookup>>>,
    /// The helper threads for lookups. Further lookups wait, so that other work of the shard keeps its threads.
    threads: Semaphore,
}

/// The state that the resolvers of a server's shards share.
#[derive(Clone, Default)]
pub struct KnownHosts(Arc<Mutex<HostTable>>);

#[derive(Default)]
struct HostTable {
    /// The last known addresses of each host, without ports.
    addresses: BTreeMap<Host, Vec<SocketAddr>>,
    /// The current configuration of the ensemble.
    config: Option<Arc<QuorumVerifier>>,
}

impl KnownHosts {
    fn lock(&self) -> MutexGuard<'_, HostTable> {
        self.0.lock()
    }
}

/// A lookup of one host, which any number of tasks can wait for.
struct Lookup {
    begin: Instant,
    result: OnceCell<Result<Vec<SocketAddr>, (io::ErrorKind, String)>>,
    /// Closed when there is a result.
    ended: Semaphore,
}

impl Lookup {
    async fn result(&self) -> io::Result<Vec<SocketAddr>> {
        drop(self.ended.acquire_permit(1).await);
        let result = self.result.get().expect("it has ended").clone();
        result.map_err(|(kind, why)| io::Error::new(kind, why))
    }
}

impl Resolver {
    /// At most `threads` lookups run at a time.
    pub fn new(threads: usize) -> Resolver {
        Resolver::sharing(KnownHosts::default(), threads)
    }

    /// A resolver that shares its results with those of other shards.
    pub fn sharing(known: KnownHosts, threads: usize) -> Resolver {
        let pending = RefCell::default();
        let threads = Semaphore::new(threads as u64);
        Resolver { resolve: runtime::addresses_of, known, pending, threads }
    }

    /// The addresses of a host, at least one.
    ///
    /// Errors: the lookup fails, and no earlier result is known.
    pub async fn look_up(self: &Rc<Self>, address: &HostPort) -> io::Result<Vec<SocketAddr>> {
        let HostPort { host, port } = address;
        if let Ok(ip) = host.as_str().parse() {
            return Ok(vec![SocketAddr::new(ip, *port)]);
        }
        let known = self.known.lock().addresses.get(host).cloned();
        let lookup = self.pending(host);
        let mut found = match known {
            None => lookup.result().await?,
            // It hangs, and an earlier task has reported that.
            Some(known) if runtime::now() - lookup.begin >= LOOKUP_TIMEOUT => known,
            Some(known) => {
                let in_time = future::or(async { lookup.result().await.ok() }, async {
                    runtime::sleep(LOOKUP_TIMEOUT).await;
                    None
                });
                in_time.await.unwrap_or_else(|| {
                    tracing::warn!("Cannot resolve {}; using its last known address", host.as_str());
                    known
                })
            }
        };
        for addr in &mut found {
            addr.set_port(*port);
        }
        Ok(found)
    }

    /// Whether `new` has other names than `old` for the sockets at which a server listens for learners. False if the
    /// lookups fail or take long.
    pub async fn is_renamed(self: &Rc<Self>, id: ServerId, old: &QuorumVerifier, new: &QuorumVerifier) -> bool {
        let [old, new] = [old, new].map(|config| {
            config.member(id).iter().flat_map(|it| &it.addresses).map(PeerAddress::quorum).collect::<Vec<_>>()
        });
        if old == new || old.len() != new.len() || old.iter().zip(&new).any(|(old, new)| old.port != new.port) {
            return false;
        }
        let compare = async {
            for (old, new) in old.iter().zip(&new) {
                let old = self.look_up(old).await;
                let new = self.look_up(new).await;
                // A port is bound to the first address of its name.
                match (old, new) {
                    (Ok(old), Ok(new)) if new.contains(&old[0]) => {}
                    _ => return false,
                }
            }
            true
        };
        let timed_out = async {
            runtime::sleep(LOOKUP_TIMEOUT).await;
            false
        };
        future::or(compare, timed_out).await
    }

    /// The pending lookup of a host, or a new one. It continues without waiting tasks, for the next attempt.
    fn pending(self: &Rc<Self>, host: &Host) -> Rc<Lookup> {
        let mut running = self.pending.borrow().get(host).cloned();
        let mut permits = 1;
        if planted::is(Bug::LookUpsNotShared) {
            running = None;
            permits = 0;
        }
        if let Some(lookup) = running {
            return lookup;
        }
        let lookup = Lookup { begin: runtime::now(), result: OnceCell::new(), ended: Semaphore::new(0) };
        let lookup = Rc::new(lookup);
        self.pending.borrow_mut().insert(host.clone(), Rc::clone(&lookup));
        let names = Rc::clone(self);
        let host = host.clone();
        let running = Rc::clone(&lookup);
        runtime::spawn(async move {
            let name = host.as_str().to_owned();
            let resolve = names.resolve;
            let thread = names.threads.acquire_permit(permits).await;
            let found = runtime::blocking(move || resolve(&name, 0)).await;
            drop(thread);
            names.pending.borrow_mut().remove(&host);
            if let Ok(found) = &found {
                names.known.lock().addresses.insert(host, found.clone());
            }
            let result = found.map_err(|error| (error.kind(), error.to_string()));
            running.result.set(result).expect("it has one result");
            running.ended.close();
        });
        lookup
    }

    /// Looks up the servers of a configuration in advance, in case the name server fails later.
    pub async fn resolve_in_advance(self: Rc<Self>, config: Arc<QuorumVerifier>) {
        self.known.lock().config = Some(Arc::clone(&config));
        for address in config.members().flat_map(|member| &member.addresses) {
            drop(self.look_up(&address.quorum()).await);
        }
    }

    /// Whether `is` returns true for the host of any server.
    pub fn any_server(&self, is: impl Fn(&str) -> bool) -> bool {
        let config = self.known.lock().config.clone();
        let mut addresses = config.iter().flat_map(|config| config.members()).flat_map(|member| &member.addresses);
        addresses.any(|address| is(address.host.as_str()))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::thread;

    use super::*;
    use crate::config::Runtime;

    #[test]
    fn all_tasks_wait_for_the_same_lookup() {
        static LOOKUPS: AtomicUsize = AtomicUsize::new(0);
        static WAITING: AtomicUsize = AtomicUsize::new(0);
        fn resolve(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
            ringkeeper_testkit::wait_for("all tasks", || (WAITING.load(Ordering::Relaxed) == 3).then_some(()));
            match LOOKUPS.fetch_add(1, Ordering::Relaxed) {
                0 => Err(io::Error::new(io::ErrorKind::TimedOut, format!("{host} is unknown"))),
                _ => Ok(vec![SocketAddr::from(([127, 0, 0, 77], port))]),
            }
        }
        for runtime in runtime::available() {
            runtime::choose(runtime);
            LOOKUPS.store(0, Ordering::Relaxed);
            runtime::run(async {
                let names = Rc::new(Resolver { resolve, ..Resolver::new(1) });
                let look_up_together = async || {
                    WAITING.store(0, Ordering::Relaxed);
                    let tasks: Vec<_> = (1..=3)
                        .map(|port| {
                            let names = Rc::clone(&names);
                            let address = HostPort { host: Host::new("a.invalid"), port };
                            runtime::spawn(async move {
                                let count = async { WAITING.fetch_add(1, Ordering::Relaxed) };
                                future::zip(names.look_up(&address), count).await.0
                            })
                        })
                        .collect();
                    let mut found = Vec::new();
                    for task in tasks {
                        let result = task.await.expect("it runs to its end");
                        found.push(result.map_or_else(|error| error.to_string(), |found| found[0].to_string()));
                    }
                    // Tasks with a known address do not wait for a slow lookup.
                    while !names.pending.borrow().is_empty() {
                        runtime::sleep(Duration::from_millis(1)).await;
                    }
                    found
                };
                assert_eq!(look_up_together().await, ["a.invalid is unknown"; 3]);
                let found = ["127.0.0.77:1", "127.0.0.77:2", "127.0.0.77:3"];
                assert_eq!(look_up_together().await, found);
                assert_eq!(look_up_together().await, found);
                assert_eq!(LOOKUPS.load(Ordering::Relaxed), 3);
            });
        }
    }

    #[test]
    fn lookups_leave_threads_to_other_work() {
        static RUNNING: AtomicUsize = AtomicUsize::new(0);
        static RUNNING_MAX: AtomicUsize = AtomicUsize::new(0);
        fn resolve(_: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
            RUNNING_MAX.fetch_max(RUNNING.fetch_add(1, Ordering::Relaxed) + 1, Ordering::Relaxed);
            thread::sleep(Duration::from_millis(20));
            RUNNING.fetch_sub(1, Ordering::Relaxed);
            Ok(vec![SocketAddr::from(([127, 0, 0, 77], port))])
        }
        // On epoll, tests have many helper threads.
        runtime::choose(Runtime::Epoll);
        runtime::run(async {
            let names = Rc::new(Resolver { resolve, ..Resolver::new(2) });
            let look_up = |number: usize| {
                let address = HostPort { host: Host::new(&format!("{number}.invalid")), port: 1 };
                let names = Rc::clone(&names);
                runtime::spawn(async move { names.look_up(&address).await })
            };
            for task in (0..6).map(look_up).collect::<Vec<_>>() {
                assert!(task.await.expect("it runs to its end").is_ok());
            }
        });
        assert!(RUNNING_MAX.load(Ordering::Relaxed) <= 2, "{RUNNING_MAX:?} lookups ran at the same time");
    }
}
