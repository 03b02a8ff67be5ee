//! The client, its builder, and the state that all its handles share.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::atomic::AtomicU32;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use latitude_rpc::Credentials;
use latitude_rpc::net::{Net, Tcp};
use latitude_rpc::pb::v1;
use latitude_tls::Tls;
use latitude_types::{
    ClientId, ClusterId, ClusterIdentity, Error, NodeId, Reason, Result, Timestamp,
};
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::api::admin::Admin;
use crate::api::keyspace::Keyspace;
use crate::api::refresh::NodePoller;
use crate::api::run::{Budget, RetryBudget};
use crate::model::session::Session;
use crate::net::addresses::Addresses;
use crate::net::connection::OwnCluster;
use crate::net::distance::Distance;
use crate::net::ids::{Ids, system_rng};
use crate::net::link::{Link, attempt_timeout, opening_timeout};
use crate::net::race::race;
use crate::net::routes::Routes;
use crate::net::stopwatch::Stopwatch;
use crate::net::transport::{Transport, may_hold_password};

/// The default timeout of an operation, including retries.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(10);
/// A node runs this many commands of a stream at once, so more would only wait there.
const IN_FLIGHT_DEFAULT: usize = 1024;

/// A client of one cluster. Create it with [`Client::builder`].
///
/// A program needs only one client, however many tasks use it. Clones are cheap and share the connections,
/// the route cache and the client id. Concurrent commands to a node are batched automatically.
///
/// By default, a client and its clones form one [`Session`]: each operation sees the writes and reads of
/// earlier ones, even across consistency levels. Only eventual reads are exempt. A program that serves many
/// users should give each user a session ([`Client::with_session`]), so that no user waits for another's
/// writes. A program that needs no such ordering can use [`Client::without_session`].
///
/// ```no_run
/// # async fn example(client: latitude_client::Client) -> latitude_client::Result<()> {
/// use latitude_client::{Level, Session};
///
/// let posts = client.keyspace("posts");
/// posts.clone().with_level(Level::Causal).put("1", "hello").await?;
/// // Always sees the put, although it used another level.
/// assert!(posts.with_level(Level::Strict).get("1").await?.value.is_some());
///
/// let of_a_user = client.with_session(Session::new());
/// let of_nobody = client.without_session();
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct Client {
    pub(crate) inner: Arc<Inner>,
    /// The session of all operations. `None`: operations are independent.
    session: Option<Session>,
}

impl Client {
    /// Returns a builder with the default settings.
    pub fn builder() -> Builder {
        Builder {
            seeds: Vec::new(),
            region: String::new(),
            timeout: TIMEOUT_DEFAULT,
            net: Arc::new(Tcp),
            credentials: None,
            random_seed: None,
            hedged_reads: true,
            in_flight_max: IN_FLIGHT_DEFAULT,
        }
    }

    /// Returns a handle to a keyspace. Sends no request, and does not check that the keyspace exists. The
    /// keyspace `default` always exists.
    pub fn keyspace(&self, name: impl Into<String>) -> Keyspace {
        Keyspace::new(self.clone(), name.into())
    }

    /// Returns a clone whose operations belong to `session`. It shares this client's connections.
    #[must_use]
    pub fn with_session(&self, session: Session) -> Self {
        Self { inner: Arc::clone(&self.inner), session: Some(session) }
    }

    /// Returns a clone whose operations belong to no session. It shares this client's connections.
    #[must_use]
    pub fn without_session(&self) -> Self {
        Self { inner: Arc::clone(&self.inner), session: None }
    }

    /// Returns the client's session, for example to pass its token to another process. `None` after
    /// [`Client::without_session`].
    pub fn session(&self) -> Option<&Session> {
        self.session.as_ref()
    }

    /// Returns a client of the admin API.
    pub fn admin(&self) -> Admin {
        Admin::new(self.clone())
    }

    /// Returns the client id, which is part of the id of every write. The child process of a fork gets a new
    /// one, and so does a client whose ids were rejected as reused or as ahead of the cluster's clock.
    pub fn id(&self) -> ClientId {
        self.inner.ids.client()
    }

    /// Returns the regions of the cluster's nodes in alphabetical order, from the route cache. Sends no
    /// request. The list is empty until a data request has located a range.
    pub fn known_regions(&self) -> Vec<String> {
        let routes = self.inner.routes.lock();
        let regions: BTreeSet<_> = routes.places().map(|place| place.region.clone()).collect();
        regions.into_iter().collect()
    }

    /// Returns the identity of the cluster, from the first node that replies within the timeout.
    pub async fn cluster(&self) -> Result<Cluster> {
        let links = self.inner.candidate_links()?;
        let mut hellos = Vec::new();
        for link in &links {
            hellos.push(link.hello(attempt_timeout(link, 0).max(self.inner.timeout)));
        }
        match race(hellos).await {
            Ok(reply) => Cluster::from_hello(reply),
            Err(failures) => {
                let last = failures.into_iter().next_back();
                Err(last.expect("at least one node was tried").into_read())
            }
        }
    }

    /// Whether both clients are known to use the same cluster.
    pub(crate) fn shares_cluster(&self, other: &Self) -> bool {
        let own = self.inner.transport.cluster.id();
        Arc::ptr_eq(&self.inner, &other.inner)
            || own.is_some() && own == other.inner.transport.cluster.id()
    }

    /// Fails if the client of a transaction's keyspace handle uses another cluster. It connects if necessary.
    pub(crate) async fn check_same_cluster(&self, other: &Self) -> Result<()> {
        for client in [self, other] {
            if !self.shares_cluster(other) && !client.inner.transport.cluster.is_known() {
                Box::pin(client.cluster()).await?;
            }
        }
        if self.shares_cluster(other) {
            return Ok(());
        }
        let message = "a keyspace handle belongs to another cluster: use handles of the client that runs the transaction";
        Err(Error::new(Reason::ArgumentInvalid, message))
    }

    /// Waits until an operation of this client backs off before a retry, and returns the error that caused
    /// it. Use it to show the user why an operation is slow.
    pub async fn hindered(&self) -> Error {
        let mut backoff_cause = self.inner.backoff_cause.subscribe();
        let found = backoff_cause.wait_for(Option::is_some).await.map(|found| found.clone());
        found.ok().flatten().expect("the client owns the sender, and the value is an error")
    }

    /// Returns the status of the node at `address` (`host:port`).
    pub async fn status_of(&self, address: &str) -> Result<v1::StatusReply> {
        let link = self.inner.link(address)?;
        self.inner.transport.wait_for_dns(address).await;
        link.status(opening_timeout(&link)).await.map_err(IntoRead::into_read)
    }

    /// Lists the local writes that the node at `address` holds and that are not in its Raft logs yet. An
    /// empty keyspace name selects all keyspaces.
    pub async fn deltas_at(&self, address: &str, keyspace: &str) -> Result<v1::ListDeltasReply> {
        let link = self.inner.checked_link(address).await?;
        let mut admin = link.admin();
        let request = v1::ListDeltasRequest { keyspace: keyspace.to_string(), all_nodes: false };
        let reply = link.unary(attempt_timeout(&link, 0), admin.list_deltas(request)).await;
        reply.map_err(IntoRead::into_read)
    }

    /// Lists the origins (the nodes that accept local writes) of the ranges that have a replica on the node
    /// at `address`. An empty keyspace name selects all keyspaces.
    pub async fn origins_at(&self, address: &str, keyspace: &str) -> Result<v1::ListOriginsReply> {
        let link = self.inner.checked_link(address).await?;
        let mut admin = link.admin();
        let request = v1::ListOriginsRequest { keyspace: keyspace.to_string() };
        let reply = link.unary(attempt_timeout(&link, 0), admin.list_origins(request)).await;
        reply.map_err(IntoRead::into_read)
    }

    /// Describes the store of a node in recovery mode. Only `latitude recover` can use the result.
    #[doc(hidden)]
    pub async fn survey_store(&self, address: &str) -> Result<Bytes> {
        let link = self.inner.checked_link(address).await?;
        let reply = link
            .unary(self.inner.timeout, link.admin().survey_store(v1::SurveyStoreRequest {}))
            .await;
        Ok(reply.map_err(IntoRead::into_read)?.survey)
    }

    /// Applies a plan of `latitude recover` to one node, or only checks it.
    #[doc(hidden)]
    pub async fn apply_recovery(&self, address: &str, plan: Bytes, check: bool) -> Result<()> {
        let link = self.inner.checked_link(address).await?;
        let request = v1::ApplyRecoveryRequest { plan, check };
        link.unary(self.inner.timeout, link.admin().apply_recovery(request)).await.map(drop)
    }
}

/// The identity of a cluster, and the node that reported it. Returned by [`Client::cluster`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cluster {
    /// The cluster's id and incarnation. `None` if the node has not joined a cluster yet.
    pub identity: Option<ClusterIdentity>,
    /// The node that replied.
    pub node: NodeId,
    /// The node's region.
    pub region: String,
    /// The node's zone.
    pub zone: String,
    /// The version of Latitude that the node runs.
    pub version: String,
    /// The node's clock at the time of the reply.
    pub clock: Timestamp,
}

impl Cluster {
    fn from_hello(reply: v1::HelloReply) -> Result<Self> {
        let identity = match <[u8; 16]>::try_from(reply.cluster_id.as_ref()) {
            Ok(id) => {
                Some(ClusterIdentity { id: ClusterId(id), incarnation: reply.cluster_incarnation })
            }
            Err(_) if reply.cluster_id.is_empty() => None,
            Err(_) => {
                return Err(Error::new(
                    Reason::Internal,
                    "the cluster id is not 16 bytes: report this bug",
                ));
            }
        };
        Ok(Self {
            identity,
            node: NodeId(reply.node),
            region: reply.region,
            zone: reply.zone,
            version: reply.version,
            clock: Timestamp(reply.clock),
        })
    }
}

/// Configures and creates a [`Client`].
#[derive(Clone)]
pub struct Builder {
    seeds: Vec<String>,
    region: String,
    timeout: Duration,
    net: Arc<dyn Net>,
    credentials: Option<Credentials>,
    random_seed: Option<u64>,
    hedged_reads: bool,
    in_flight_max: usize,
}

impl Builder {
    /// Adds seed nodes, as `host:port`.
    ///
    /// One reachable seed is enough: the client discovers the other nodes through it, and the seed forwards
    /// commands if they are unreachable. The client binds to the cluster of the first seed that replies.
    #[must_use]
    pub fn seeds<S: Into<String>>(mut self, seeds: impl IntoIterator<Item = S>) -> Self {
        self.seeds.extend(seeds.into_iter().map(Into::into));
        self
    }

    /// Sets the client's region. The client prefers replicas in this region, and uses the addresses that
    /// nodes advertise for it.
    #[must_use]
    pub fn region(self, region: impl Into<String>) -> Self {
        Self { region: region.into(), ..self }
    }

    /// Sets the timeout of an operation, including retries. The default is 10 s.
    #[must_use]
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Sets how many requests may be in flight to each node: at least 1, and 1,024 by default. Further requests
    /// wait in the client, and fail with [`Reason::TooManyRequests`] if their turn comes too late.
    #[must_use]
    pub fn max_in_flight(self, requests: usize) -> Self {
        Self { in_flight_max: requests, ..self }
    }

    /// Turns hedged reads on or off. They are on by default: a read below level strict also goes to a second
    /// replica once it has taken three times as long as usual. That adds at most 5 % of requests.
    #[must_use]
    pub fn hedged_reads(self, on: bool) -> Self {
        Self { hedged_reads: on, ..self }
    }

    /// Encrypts connections with TLS, and presents the client certificate if `tls` has one.
    ///
    /// ```no_run
    /// # use latitude_client::{Client, Tls};
    /// # fn main() -> Result<(), latitude_client::FileError> {
    /// let own = Some(("certs/client.ada.crt".into(), "certs/client.ada.key".into()));
    /// let client = Client::builder().seeds(["eu1:7400"]).tls(Tls::client("certs/ca.crt", own)?).build();
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn tls(self, tls: Tls) -> Self {
        self.net(Arc::new(tls))
    }

    /// Authenticates with a password or a token. Requires [`Builder::tls`]: without TLS, every operation
    /// fails and the secret is never sent.
    #[must_use]
    pub fn credentials(self, credentials: Credentials) -> Self {
        Self { credentials: Some(credentials), ..self }
    }

    /// Replaces the network, for example with a simulated one. The default is [`Tcp`].
    #[must_use]
    pub fn net(self, net: Arc<dyn Net>) -> Self {
        Self { net, ..self }
    }

    /// Seeds the random number generator, so that the client id and the retry delays are reproducible. Meant
    /// for simulations. Lock guards then use only Tokio's clock, which stops while the machine sleeps.
    ///
    /// HAZARD: two clients with the same random seed have the same id. A cluster that serves both treats the
    /// writes of one as retries of the other's, and drops them.
    #[must_use]
    pub fn random_seed(self, seed: u64) -> Self {
        Self { random_seed: Some(seed), ..self }
    }

    /// Creates the client. It connects on first use.
    pub fn build(self) -> Client {
        let mut rng = match self.random_seed {
            Some(seed) => SmallRng::seed_from_u64(seed),
            None => system_rng(),
        };
        let ids = Arc::new(Ids::new(ClientId(rng.random()), self.random_seed.is_some()));
        let inner = Arc::new_cyclic(|inner| Inner {
            seeds: self.seeds,
            region: self.region,
            timeout: self.timeout,
            transport: Transport {
                net: self.net,
                credentials: self.credentials,
                cluster: OwnCluster::default(),
                distance: Distance::default(),
                addresses: Addresses::default(),
                timeout: self.timeout,
                in_flight_max: self.in_flight_max,
            },
            ids,
            is_simulated: self.random_seed.is_some(),
            hedges: self.hedged_reads.then(Budget::default),
            retries: RetryBudget::default(),
            rng: Mutex::new(rng),
            routes: Mutex::default(),
            links: Mutex::default(),
            locating: tokio::sync::Mutex::default(),
            lookup_timeouts: AtomicU32::new(0),
            sessionless: Session::new(),
            routes_updated: tokio::sync::Notify::new(),
            backoff_cause: tokio::sync::watch::Sender::new(None),
            node_poller: Mutex::new(NodePoller::new(Weak::clone(inner))),
        });
        Client { inner, session: Some(Session::client_default()) }
    }
}

impl fmt::Debug for Builder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Builder")
            .field("seeds", &redacted(&self.seeds))
            .field("region", &self.region)
            .field("timeout", &self.timeout)
            .finish_non_exhaustive()
    }
}

/// The state that all clones of a client share.
pub(crate) struct Inner {
    seeds: Vec<String>,
    pub(crate) region: String,
    pub(crate) timeout: Duration,
    pub(crate) transport: Transport,
    pub(crate) ids: Arc<Ids>,
    /// Whether the client must read no clock but Tokio's.
    pub(super) is_simulated: bool,
    /// `None` if reads are not hedged.
    pub(crate) hedges: Option<Budget>,
    pub(crate) retries: RetryBudget,
    rng: Mutex<SmallRng>,
    pub(crate) routes: Mutex<Routes>,
    /// By address. Lock order: routes before links.
    links: Mutex<BTreeMap<String, Arc<Link>>>,
    /// Held during a `Locate` request, so that only one runs at a time.
    pub(crate) locating: tokio::sync::Mutex<()>,
    /// How many lookups in a row got no reply in time.
    pub(crate) lookup_timeouts: AtomicU32,
    /// Wakes the operations that wait for `locating` when the route cache has new routes.
    pub(crate) routes_updated: tokio::sync::Notify,
    /// The error that caused the latest backoff.
    pub(crate) backoff_cause: tokio::sync::watch::Sender<Option<Error>>,
    pub(super) node_poller: Mutex<NodePoller>,
    /// Records the writes of handles without a session, for their order and their transactions. It never has a token.
    pub(super) sessionless: Session,
}

impl fmt::Debug for Inner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("seeds", &redacted(&self.seeds)).finish_non_exhaustive()
    }
}

fn redacted(seeds: &[String]) -> Vec<&str> {
    seeds
        .iter()
        .map(|seed| if may_hold_password(seed) { "(a URL)" } else { seed.as_str() })
        .collect()
}

impl Inner {
    pub(crate) fn stopwatch(&self) -> Stopwatch {
        Stopwatch::upper_bound(self.is_simulated)
    }

    /// Returns the link to an address, and starts it if necessary.
    pub(crate) fn link(&self, address: &str) -> Result<Arc<Link>> {
        let mut links = self.links.lock();
        if let Some(link) = links.get(address).filter(|link| !link.is_dead()) {
            return Ok(Arc::clone(link));
        }
        let seed = self.rng.lock().random();
        let (transport, ids) = (self.transport.clone(), Arc::clone(&self.ids));
        let is_seed = self.seeds.iter().any(|given| given == address);
        let link = Arc::new(Link::start(transport, address, is_seed, &self.region, ids, seed)?);
        links.insert(address.to_string(), Arc::clone(&link));
        Ok(link)
    }

    pub(crate) fn link_if_started(&self, address: &str) -> Option<Arc<Link>> {
        self.links.lock().get(address).cloned()
    }

    /// Drops the link to an address, with its measurements. Calls in flight keep it.
    pub(crate) fn forget_link(&self, address: &str) {
        self.links.lock().remove(address);
    }

    pub(crate) fn seed_links(&self) -> Vec<Arc<Link>> {
        self.seeds.iter().filter_map(|seed| self.link(seed).ok()).collect()
    }

    /// The link to the address that a node advertises.
    pub(crate) fn link_of(&self, node: NodeId) -> Result<Arc<Link>> {
        let address = self.routes.lock().place(node).map(|place| place.address.clone());
        let address = address.ok_or_else(|| {
            Error::new(Reason::RangeMoved, format!("the address of {node} is unknown"))
        })?;
        self.link(&address)
    }

    /// Returns the links to all known nodes and seeds: nearest first, suspect ones last. Never empty.
    pub(crate) fn candidate_links(&self) -> Result<Vec<Arc<Link>>> {
        let known: Vec<String> =
            self.routes.lock().places().map(|place| place.address.clone()).collect();
        let mut seen = BTreeSet::new();
        let mut links = Vec::new();
        for address in known.iter().chain(&self.seeds) {
            if seen.insert(address) {
                links.push(self.link(address)?);
            }
        }
        if links.is_empty() {
            return Err(Error::new(
                Reason::ArgumentInvalid,
                "the client has no seeds: add the address of a node",
            ));
        }
        links.sort_by_key(|link| {
            (link.is_suspect(), link.round_trip().unwrap_or(Duration::from_secs(1)))
        });
        Ok(links)
    }

    /// Whether every seed refuses connections and no node is known. Then the addresses are wrong or the
    /// cluster is down.
    pub(crate) fn nothing_listens(&self) -> bool {
        let refused =
            |seed: &String| self.link_if_started(seed).is_some_and(|link| link.is_refused());
        self.routes.lock().places().next().is_none() && self.seeds.iter().all(refused)
    }

    /// Caps `wait` at `max` and scales it randomly by 0.5 to 1, so that clients that failed together do not
    /// retry together.
    pub(crate) fn jittered(&self, wait: Duration, max: Duration) -> Duration {
        wait.min(max).mul_f64(self.rng.lock().random_range(0.5..1.0))
    }

    /// A random number other than 0.
    pub(crate) fn random_id(&self) -> u64 {
        self.rng.lock().random_range(1..=u64::MAX)
    }
}

/// Adapts an error to a read-only call.
pub(crate) trait IntoRead {
    /// Sets the outcome to `NotApplied`.
    fn into_read(self) -> Self;
}

impl IntoRead for Error {
    fn into_read(self) -> Self {
        Self { outcome: latitude_types::Outcome::NotApplied, ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_client_with_a_random_seed_is_simulated() {
        assert!(!Client::builder().build().inner.is_simulated);
        assert!(Client::builder().random_seed(1).build().inner.is_simulated);
    }
}
