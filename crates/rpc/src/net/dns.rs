//! Resolves host names, so that a slow or failing name server does not prevent a reconnection.
//!
//! Each connection starts a lookup, or shares the one in flight. The lookup outlives a caller that times out, so its
//! answer serves the next attempt.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// Once a lookup is this old, connections use the last answer.
const LATE_AFTER: Duration = Duration::from_millis(200);
/// A lookup that takes this long causes a warning.
const SLOW_AFTER: Duration = Duration::from_secs(1);
/// The lifetime of a warning. No later lookup may come to refute it.
const WARN_FOR: Duration = Duration::from_secs(60);
/// The most names in the cache, and so the most lookups in flight.
const NAMES_MAX: usize = 1024;

static SYSTEM: LazyLock<Resolver> =
    LazyLock::new(|| Resolver::new(|host| Ok((host, 0).to_socket_addrs()?.collect())));

/// The addresses of `host:port`. Never empty.
pub(super) async fn resolve(address: &str) -> io::Result<Vec<SocketAddr>> {
    SYSTEM.resolve(address).await
}

/// A warning if this process's latest lookup of `host:port` is slow or has failed.
pub fn warning(address: &str) -> Option<String> {
    let (host, _) = address.rsplit_once(':')?;
    SYSTEM.names().get(host)?.warning(host)
}

/// The [`warning`] of every name.
pub fn warnings() -> Vec<String> {
    SYSTEM.warnings()
}

/// A blocking query for the addresses of a host.
type Query = dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync;

struct Resolver {
    query: Arc<Query>,
    /// The latest lookup of each name.
    names: Mutex<BTreeMap<String, Lookup>>,
}

#[derive(Clone)]
struct Lookup {
    began: Instant,
    /// The process that runs the thread. The child of a fork would wait for it forever.
    process: u32,
    /// `None` while the lookup is in flight.
    outcome: watch::Receiver<Option<Outcome>>,
    /// The last answer before this lookup.
    previous: Option<Vec<SocketAddr>>,
}

struct Outcome {
    answer: Result<Vec<SocketAddr>, String>,
    ended: Instant,
}

impl Resolver {
    fn new(query: impl Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync + 'static) -> Self {
        Self { query: Arc::new(query), names: Mutex::default() }
    }

    async fn resolve(&self, address: &str) -> io::Result<Vec<SocketAddr>> {
        if let Ok(numeric) = address.parse() {
            return Ok(vec![numeric]);
        }
        let (host, port) = address
            .rsplit_once(':')
            .and_then(|(host, port)| Some((host, port.parse::<u16>().ok()?)))
            .ok_or_else(|| {
                io::Error::new(io::ErrorKind::InvalidInput, "the address is not host:port")
            })?;
        let mut lookup = self.lookup(host)?;
        lookup.wait().await;
        let mut addresses =
            lookup.last_answer().ok_or_else(|| io::Error::other(lookup.problem(host)))?;
        addresses.iter_mut().for_each(|address| address.set_port(port));
        Ok(addresses)
    }

    /// Returns the lookup of `host` that is in flight, or starts one.
    fn lookup(&self, host: &str) -> io::Result<Lookup> {
        let mut names = self.names();
        let previous = match names.get(host) {
            Some(lookup) if lookup.is_in_flight() => return Ok(lookup.clone()),
            Some(lookup) => lookup.last_answer(),
            None => {
                make_room(&mut names)?;
                None
            }
        };
        let (sender, outcome) = watch::channel(None);
        let lookup =
            Lookup { began: Instant::now(), process: std::process::id(), outcome, previous };
        let (query, name) = (Arc::clone(&self.query), host.to_owned());
        // The thread is detached, because a runtime waits for its blocking tasks when the program ends.
        std::thread::Builder::new().name("dns".into()).spawn(move || {
            let answer = match query(&name) {
                Ok(addresses) if addresses.is_empty() => Err("the name has no address".to_owned()),
                answer => answer.map_err(|error| error.to_string()),
            };
            sender.send_replace(Some(Outcome { answer, ended: Instant::now() }));
        })?;
        names.insert(host.to_owned(), lookup.clone());
        Ok(lookup)
    }

    fn warnings(&self) -> Vec<String> {
        self.names().iter().filter_map(|(host, lookup)| lookup.warning(host)).collect()
    }

    fn names(&self) -> MutexGuard<'_, BTreeMap<String, Lookup>> {
        self.names.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Evicts the oldest finished lookup from a full cache.
fn make_room(names: &mut BTreeMap<String, Lookup>) -> io::Result<()> {
    if names.len() >= NAMES_MAX {
        let finished = names.iter().filter(|(_, lookup)| !lookup.is_in_flight());
        let oldest = finished.min_by_key(|(_, lookup)| lookup.began).map(|(host, _)| host.clone());
        names
            .remove(&oldest.ok_or_else(|| io::Error::other("too many DNS lookups are in flight"))?);
    }
    Ok(())
}

impl Lookup {
    fn is_in_flight(&self) -> bool {
        self.outcome.borrow().is_none() && self.process == std::process::id()
    }

    /// Waits for the outcome. With a previous answer, it waits only until the lookup is late.
    async fn wait(&mut self) {
        let ended = self.outcome.wait_for(Option::is_some);
        if self.previous.is_some() {
            drop(timeout_at(self.began + LATE_AFTER, ended).await);
        } else {
            drop(ended.await);
        }
    }

    fn last_answer(&self) -> Option<Vec<SocketAddr>> {
        match &*self.outcome.borrow() {
            Some(Outcome { answer: Ok(addresses), .. }) => Some(addresses.clone()),
            _ => self.previous.clone(),
        }
    }

    fn warning(&self, host: &str) -> Option<String> {
        let has_problem = match &*self.outcome.borrow() {
            None => self.began.elapsed() >= SLOW_AFTER,
            Some(Outcome { answer, ended }) => {
                ended.elapsed() < WARN_FOR && (answer.is_err() || *ended >= self.began + SLOW_AFTER)
            }
        };
        has_problem.then(|| self.problem(host))
    }

    /// Describes a lookup that has failed or is slow.
    fn problem(&self, host: &str) -> String {
        match &*self.outcome.borrow() {
            Some(Outcome { answer: Err(error), .. }) => {
                format!("DNS cannot resolve {host}: {error}")
            }
            _ => format!("DNS takes over {SLOW_AFTER:?} to resolve {host}: check the name servers"),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use futures::FutureExt;
    use tokio::time::{advance, pause};

    use super::*;

    type Answers = mpsc::Sender<io::Result<Vec<SocketAddr>>>;

    /// A resolver whose queries each block until the test sends an answer.
    fn scripted() -> (Resolver, Answers) {
        let (answers, queue) = mpsc::channel();
        let queue = Mutex::new(queue);
        (Resolver::new(move |_| queue.lock().unwrap().recv().unwrap_or(Ok(Vec::new()))), answers)
    }

    fn machine(number: u8, port: u16) -> Vec<SocketAddr> {
        vec![SocketAddr::from(([127, 0, 0, number], port))]
    }

    /// Ends the lookup of `db` that is in flight.
    async fn finish(resolver: &Resolver, answers: &Answers, answer: io::Result<Vec<SocketAddr>>) {
        let mut lookup = resolver.names()["db"].clone();
        assert!(lookup.is_in_flight());
        answers.send(answer).unwrap();
        lookup.outcome.wait_for(Option::is_some).await.unwrap();
    }

    #[tokio::test]
    async fn a_lookup_outlives_its_callers_and_serves_while_the_next_is_late() {
        let (resolver, answers) = scripted();
        for address in ["db:1", "db:2", "db:1"] {
            assert!(resolver.resolve(address).now_or_never().is_none());
        }
        assert_eq!(Arc::strong_count(&resolver.query), 2, "one thread serves all callers");
        finish(&resolver, &answers, Ok(machine(1, 0))).await;
        assert_eq!(resolver.resolve("db:7").await.unwrap(), machine(1, 7));
        pause();
        advance(SLOW_AFTER).await;
        assert_eq!(
            resolver.warnings(),
            ["DNS takes over 1s to resolve db: check the name servers"]
        );
    }

    #[tokio::test]
    async fn a_new_answer_replaces_the_last_one_and_a_failure_does_not() {
        let (resolver, answers) = scripted();
        let failure = || Err(io::Error::other("no server"));
        let steps = [
            (failure(), None),
            (Ok(machine(1, 0)), Some(1)),
            (Ok(machine(2, 0)), Some(2)),
            (Ok(Vec::new()), Some(2)),
            (failure(), Some(2)),
        ];
        for (answer, expected) in steps {
            let mut resolved = Box::pin(resolver.resolve("db:7"));
            assert!(futures::poll!(&mut resolved).is_pending());
            finish(&resolver, &answers, answer).await;
            assert_eq!(resolved.await.ok(), expected.map(|number| machine(number, 7)));
        }
        assert_eq!(resolver.warnings(), ["DNS cannot resolve db: no server"]);
        pause();
        advance(2 * WARN_FOR).await;
        assert!(resolver.warnings().is_empty());
    }

    #[test]
    fn a_runtime_ends_during_a_lookup() {
        let (resolver, _answers) = scripted();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        runtime.block_on(async { assert!(resolver.resolve("db:1").now_or_never().is_none()) });
        drop(runtime);
        assert!(resolver.names()["db"].is_in_flight());
    }

    #[tokio::test]
    async fn the_cache_keeps_only_the_latest_names() {
        let resolver = Resolver::new(|_| Ok(machine(1, 0)));
        assert_eq!(resolver.resolve("127.0.0.2:7").await.unwrap(), machine(2, 7));
        resolver.resolve("db:port").await.unwrap_err();
        assert!(resolver.names().is_empty());
        for number in 0..=NAMES_MAX {
            resolver.resolve(&format!("db{number}:7")).await.unwrap();
        }
        assert_eq!(resolver.names().len(), NAMES_MAX);
        assert!(!resolver.names().contains_key("db0"));
    }
}
