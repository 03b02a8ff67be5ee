//! Five small applications that use expiry, locks, watches and several keys at once.
//!
//! | application | guarantee |
//! | --- | --- |
//! | `sessions` | No value vanishes early, stays too long, or returns. |
//! | `carts` | A set or a counter has what was written since it last expired. |
//! | `jobs` | No two guards overlap in true time, and fences rise. |
//! | `feed` | At each mark, a watcher's state equals the base. |
//! | `bank` | Every sum is constant, and a read of several ranges has one moment. |
//!
//! Each client runs all five, beside the ordinary workload. The checkers are those of the fault harness.

mod bank;
mod carts;
mod feed;
mod jobs;
mod sessions;

use std::cell::Cell;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use latitude_checker::Problem;
use latitude_client::{Keyspace, Level, wire};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;

use self::sessions::Store;
use crate::cluster::{ClientHost, Cluster, Pending};
use crate::seeds::derive;
use crate::violation::Check;

/// The number of clients.
pub(crate) const CLIENTS: u32 = 3;
/// The timeout of an operation.
const TIMEOUT: Duration = Duration::from_secs(4);
/// How long it takes to fold every local write and to expire every key, once all nodes are healthy.
const SETTLED_WITHIN: Duration = Duration::from_secs(15);
/// The time limit for the clients' last operations.
const ENDED_WITHIN: Duration = Duration::from_secs(60);

/// The running applications.
pub(crate) struct Applications {
    shared: Rc<Shared>,
    clients: Vec<Pending<Result<()>>>,
}

#[derive(Default)]
struct Shared {
    phase: Cell<Phase>,
    /// The last value that any client has written. Values are unique in a run.
    last_value: Cell<i64>,
    sessions: sessions::Sessions,
    logins: sessions::Sessions,
    jobs: jobs::Jobs,
    feed: feed::Feed,
    bank: bank::Bank,
}

#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Phase {
    #[default]
    Working,
    /// Only watchers go on.
    Settling,
    /// The bases no longer change.
    Settled,
}

/// One activity of one client.
struct Actor<'a> {
    client: u64,
    host: &'a ClientHost,
    shared: &'a Shared,
    random: SmallRng,
}

/// The keyspaces and keys at which a split separates keys of the applications.
pub(crate) fn split_keys() -> impl Iterator<Item = (&'static str, String)> {
    let keys = [
        (Store::Registers.keyspace(), "s1"),
        (Store::Registers.keyspace(), "s2"),
        (Store::Maps.keyspace(), "s2"),
        (carts::SETS, "c2"),
        (carts::COUNTERS, "c2"),
        (jobs::KEYSPACE, "j1"),
        (feed::KEYSPACE, "f2"),
        (feed::KEYSPACE, "f3"),
        (feed::KEYSPACE, "f6"),
        (bank::KEYSPACE, "1/b"),
        (bank::KEYSPACE, "3/b"),
    ];
    keys.into_iter().map(|(keyspace, key)| (keyspace, key.into()))
}

impl Applications {
    /// Creates the keyspaces and starts the clients.
    ///
    /// - `clocks_agree`: whether all clocks stay within the maximum offset. Otherwise a causal or eventual read
    ///   may hide a key at the wrong time.
    pub(crate) fn start(cluster: &mut Cluster, clocks_agree: bool) -> Result<Self> {
        let prepared = cluster.run_client(ENDED_WITHIN, |host| async move { prepare(&host).await });
        prepared?.context("cannot prepare the applications")?;
        let (shared, seed) = (Rc::new(Shared::default()), cluster.layout().seed);
        let start = |client: u64| {
            let shared = Rc::clone(&shared);
            cluster.start_client(TIMEOUT, move |host| async move {
                let actor = |name: &str| {
                    let random = SmallRng::seed_from_u64(derive(seed, &format!("{name} {client}")));
                    Actor { client, host: &host, shared: &shared, random }
                };
                let Shared { sessions, logins, jobs, feed, bank, .. } = &*shared;
                let activities: [futures::future::LocalBoxFuture<'_, Result<()>>; 9] = [
                    Box::pin(sessions.run(actor("sessions"), Store::Registers, clocks_agree)),
                    Box::pin(logins.run(actor("logins"), Store::Maps, clocks_agree)),
                    Box::pin(carts::write(actor("carts"))),
                    Box::pin(jobs.run(actor("jobs"))),
                    Box::pin(feed.write(actor("writer"))),
                    Box::pin(feed.watch(actor("log watcher"), &[Level::Strict, Level::Sequential])),
                    Box::pin(feed.watch(actor("any watcher"), &Level::ALL)),
                    Box::pin(bank.transfer(actor("transfers"))),
                    Box::pin(bank.chain(actor("chain"))),
                ];
                futures::future::try_join_all(activities).await.map(drop)
            })
        };
        let clients = (0..u64::from(CLIENTS)).map(start).collect();
        Ok(Self { shared, clients })
    }

    /// The hosts of the clients.
    pub(crate) fn hosts(&self) -> impl Iterator<Item = Arc<str>> {
        self.clients.iter().map(|client| Arc::clone(client.host()))
    }

    /// Stops the clients in a healthy cluster, and checks their records.
    pub(crate) fn finish(self, cluster: &mut Cluster, clocks_agree_within: Duration) -> Result<()> {
        self.shared.phase.set(Phase::Settling);
        cluster.run_for(TIMEOUT + clocks_agree_within + SETTLED_WITHIN)?;
        self.shared.phase.set(Phase::Settled);
        let deadline = cluster.now() + ENDED_WITHIN;
        for client in &self.clients {
            while !client.is_ready() {
                if cluster.now() > deadline {
                    let message = format!("the applications of {} do not end", client.host());
                    bail!(Check::Deadline.found(message));
                }
                cluster.step()?;
            }
            client.take().context("the client has no result")??;
        }
        let Shared { sessions, logins, jobs, feed, bank, .. } = &*self.shared;
        let id =
            cluster.run_client(ENDED_WITHIN, |host| async move { feed::id(&host).await })??;
        let history = cluster.history(id);
        sessions.judge()?;
        logins.judge()?;
        jobs.judge()?;
        feed.judge(&history)?;
        bank.judge()
    }
}

async fn prepare(host: &ClientHost) -> Result<()> {
    let keyspace = |name: &str, split_at: &[&'static str]| wire::CreateKeyspaceRequest {
        name: name.into(),
        split_at: split_at.iter().map(|key| key.as_bytes().into()).collect(),
        ..wire::CreateKeyspaceRequest::default()
    };
    let of_type = |name: &str, value_type: wire::ValueType| wire::CreateKeyspaceRequest {
        r#type: value_type as i32,
        ..keyspace(name, &[])
    };
    for request in [
        keyspace(Store::Registers.keyspace(), &[]),
        of_type(Store::Maps.keyspace(), wire::ValueType::Map),
        of_type(carts::SETS, wire::ValueType::Set),
        of_type(carts::COUNTERS, wire::ValueType::Counter),
        wire::CreateKeyspaceRequest { log_only: true, ..keyspace(jobs::KEYSPACE, &[]) },
        keyspace(feed::KEYSPACE, &["f4"]),
        wire::CreateKeyspaceRequest {
            group_separator: "/".into(),
            ..keyspace(bank::KEYSPACE, &["2/"])
        },
    ] {
        host.client.admin().create_keyspace(request).await?;
    }
    bank::open_accounts(host).await
}

impl Actor<'_> {
    fn keyspace(&self, name: &str, level: Level) -> Keyspace {
        self.host.client.keyspace(name).with_level(level).without_session()
    }

    fn duration(&mut self, ms: Range<u64>) -> Duration {
        Duration::from_millis(self.random.random_range(ms))
    }

    fn one_of(&mut self, levels: &[Level]) -> Level {
        *levels.choose(&mut self.random).unwrap_or(&Level::Strict)
    }

    /// Pauses between two operations. Returns whether to go on.
    async fn goes_on(&mut self) -> bool {
        sleep(self.duration(20..300)).await;
        self.shared.phase.get() == Phase::Working
    }

    fn new_value(&self) -> i64 {
        self.shared.last_value.update(|last| last + 1);
        self.shared.last_value.get()
    }
}

/// Parses a value that an application has written.
fn number(value: &[u8]) -> Result<i64> {
    let number = str::from_utf8(value).ok().and_then(|text| text.parse().ok());
    let message = || format!("no client has written `{}`", value.escape_ascii());
    Ok(number.ok_or_else(|| Check::Answers.found(message()))?)
}

fn checked_level(level: Level) -> latitude_checker::Level {
    match level {
        Level::Strict => latitude_checker::Level::Strict,
        Level::Sequential => latitude_checker::Level::Sequential,
        Level::Causal => latitude_checker::Level::Causal,
        Level::Eventual => latitude_checker::Level::Eventual,
    }
}

/// Converts the result of a checker. A run that did not exercise the guarantee is an error of the simulation.
fn verdict(check: Check, result: Result<usize, Problem>) -> Result<()> {
    match result {
        Ok(_) => Ok(()),
        Err(problem @ Problem::Violation { .. }) => bail!(check.found(problem.to_string())),
        Err(problem @ Problem::Unexercised(_)) => bail!("{check}: {problem}"),
    }
}
