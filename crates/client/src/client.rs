//! The client: what all its keyspaces share.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use latitude_rpc::Credentials;
use latitude_rpc::net::{Net, Tcp};
use latitude_rpc::pb::v1;
use latitude_tls::Tls;
use latitude_types::{
    ClientId, ClusterId, ClusterIdentity, Error, NodeId, Reason, Result, Timestamp,
};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::admin::Admin;
use crate::connection::OwnCluster;
use crate::ids::{Ids, system_rng};
use crate::keyspace::Keyspace;
use crate::link::Link;
use crate::lock;
use crate::race::race;
use crate::routes::Routes;
use crate::run::patience;
use crate::session::Session;
use crate::transport::{Transport, may_hold_password};

/// How long an operation may take, all attempts included, unless set otherwise.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(10);

/// A client of one cluster. Cheap to clone; all clones share connections, cache and ids.
///
/// A program needs one client, however many tasks use it: commands that are ready at the same time
/// share a frame.
///
/// A client and its clones are one session: each operation takes into account what earlier ones have written and
/// read, at any level. A program that works for many users gives each a session of its own
/// ([`Client::with_session`]), so that none waits for what another one has done; one that needs no such order does
/// without ([`Client::without_session`]).
///
/// ```no_run
/// # async fn example(client: latitude_client::Client) -> latitude_client::Result<()> {
/// use latitude_client::{Level, Session};
///
/// let posts = client.keyspace("posts");
/// posts.clone().with_level(Level::Causal).put("1", "hello").await?;
/// // Never misses it, though the put was at another level.
/// assert!(posts.with_level(Level::Strict).get("1").await?.value.is_some());
///
/// let of_a_user = client.with_session(Session::new());
/// let of_nobody = client.without_session();
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct Client {
    pub(crate) inner: Arc<Inner>,
    /// What its operations are part of; `None`: each is a session of its own.
    session: Option<Session>,
}

impl Client {
    /// Settings of a new client.
    pub fn builder() -> Builder {
        Builder {
            seeds: Vec::new(),
            region: String::new(),
            timeout: TIMEOUT_DEFAULT,
            net: Arc::new(Tcp),
            credentials: None,
            random_seed: None,
        }
    }

    /// A keyspace by its name; `default` always exists. Does not ask the cluster.
    pub fn keyspace(&self, name: impl Into<String>) -> Keyspace {
        Keyspace::new(self.clone(), name.into())
    }

    /// The same client, its operations part of another session. Connections stay shared.
    #[must_use]
    pub fn with_session(&self, session: Session) -> Self {
        Self { inner: Arc::clone(&self.inner), session: Some(session) }
    }

    /// The same client, each of its operations a session of its own. Connections stay shared.
    #[must_use]
    pub fn without_session(&self) -> Self {
        Self { inner: Arc::clone(&self.inner), session: None }
    }

    /// The session that the client's operations are part of, to hand its token on; `None` after
    /// [`Client::without_session`].
    pub fn session(&self) -> Option<&Session> {
        self.session.as_ref()
    }

    /// The administration of the cluster.
    pub fn admin(&self) -> Admin {
        Admin::new(self.clone())
    }

    /// The id of this client, part of the id of each of its writes. It changes in the child process of a fork.
    pub fn id(&self) -> ClientId {
        self.inner.ids.client()
    }

    /// The regions of the cluster's nodes, in alphabetical order, from the routing cache. Sends no request, and is
    /// empty until a data request has located a range.
    pub fn known_regions(&self) -> Vec<String> {
        let routes = lock(&self.inner.routes);
        let regions: BTreeSet<_> = routes.places().map(|place| place.region.clone()).collect();
        regions.into_iter().collect()
    }

    /// Which cluster this is, as the first node that answers says.
    pub async fn cluster(&self) -> Result<Cluster> {
        let links = self.inner.links_to_ask()?;
        let greeted = race(links.iter().map(|link| link.hello(patience(link, 0))).collect()).await;
        match greeted {
            Ok(reply) => Cluster::from_hello(reply),
            Err(failures) => {
                let last = failures.into_iter().next_back();
                Err(last.expect("there is at least one node to ask").into_read())
            }
        }
    }

    /// Waits until an operation of this client has to wait before it is tried again, and says why: for a program that
    /// tells a person what takes so long.
    pub async fn hindered(&self) -> Error {
        let mut hindrance = self.inner.hindrance.subscribe();
        let found = hindrance.wait_for(Option::is_some).await.map(|found| found.clone());
        found.ok().flatten().expect("the sender is the client's, and it waits for an error")
    }

    /// Asks in the background where the ranges of a keyspace are, if that was last asked a while ago.
    pub(crate) fn refresh_routes(&self, keyspace: &str) {
        if !lock(&self.inner.routes).is_due(keyspace) {
            return;
        }
        let (client, keyspace) = (Arc::downgrade(&self.inner), keyspace.to_string());
        tokio::spawn(async move {
            let Some(client) = client.upgrade() else { return };
            let Some(link) = client.links_to_ask().ok().and_then(|links| links.into_iter().next())
            else {
                return;
            };
            let request = v1::LocateRequest {
                keyspace: keyspace.clone(),
                region: client.region.clone(),
                ..v1::LocateRequest::default()
            };
            // Without an answer what is known serves on, until an error says better.
            if let Ok(reply) = link.locate(request, patience(&link, 0)).await {
                let _ = lock(&client.routes).refresh(&keyspace, reply);
            }
        });
    }

    /// The status of the node at `host:port`.
    pub async fn status_of(&self, address: &str) -> Result<v1::StatusReply> {
        let link = self.inner.link(address)?;
        link.status(patience(&link, 0)).await.map_err(IntoRead::into_read)
    }

    /// The local writes that one node holds and that are not in the log there yet; of all keyspaces if the name is
    /// empty.
    pub async fn deltas_at(&self, address: &str, keyspace: &str) -> Result<v1::ListDeltasReply> {
        let link = self.inner.checked_link(address).await?;
        let mut admin = link.admin();
        let request = v1::ListDeltasRequest { keyspace: keyspace.to_string() };
        let reply = link.unary(patience(&link, 0), admin.list_deltas(request)).await;
        reply.map_err(IntoRead::into_read)
    }

    /// Who takes local writes of the ranges that one node has replicas of; of all keyspaces if the name is empty.
    pub async fn origins_at(&self, address: &str, keyspace: &str) -> Result<v1::ListOriginsReply> {
        let link = self.inner.checked_link(address).await?;
        let mut admin = link.admin();
        let request = v1::ListOriginsRequest { keyspace: keyspace.to_string() };
        let reply = link.unary(patience(&link, 0), admin.list_origins(request)).await;
        reply.map_err(IntoRead::into_read)
    }
}

/// A cluster, and the node that spoke for it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cluster {
    /// The cluster and its incarnation; `None` if the node belongs to none yet.
    pub identity: Option<ClusterIdentity>,
    /// The node that answered.
    pub node: NodeId,
    /// Its region.
    pub region: String,
    /// Its zone.
    pub zone: String,
    /// Its version of Latitude.
    pub version: String,
    /// Its clock when it answered.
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
                return Err(Error::new(Reason::Internal, "a cluster's id has 16 bytes: report it"));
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

/// Settings of a [`Client`].
#[derive(Clone)]
pub struct Builder {
    seeds: Vec<String>,
    region: String,
    timeout: Duration,
    net: Arc<dyn Net>,
    credentials: Option<Credentials>,
    random_seed: Option<u64>,
}

impl Builder {
    /// Some nodes of the cluster, as `host:port`. One that answers is enough: it names the others, and forwards
    /// commands if the client cannot reach them. The client stays with the cluster of the first seed that answers.
    #[must_use]
    pub fn seeds<S: Into<String>>(mut self, seeds: impl IntoIterator<Item = S>) -> Self {
        self.seeds.extend(seeds.into_iter().map(Into::into));
        self
    }

    /// The region the client is in: decides which of a node's addresses it uses and which nodes it takes
    /// for near before it has measured.
    #[must_use]
    pub fn region(self, region: impl Into<String>) -> Self {
        Self { region: region.into(), ..self }
    }

    /// How long an operation may take, all attempts included. 10 s unless set.
    #[must_use]
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Encrypts connections, and shows nodes the client's certificate if it has one.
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

    /// Logs in with a password or a token. Needs [`Builder::tls`]: without it every operation is refused, and the
    /// secret is not sent.
    #[must_use]
    pub fn credentials(self, credentials: Credentials) -> Self {
        Self { credentials: Some(credentials), ..self }
    }

    /// The network; TCP unless set.
    #[must_use]
    pub fn net(self, net: Arc<dyn Net>) -> Self {
        Self { net, ..self }
    }

    /// Makes the client's randomness (its id, its waits) repeatable, for simulations.
    ///
    /// HAZARD: two clients of one cluster with the same seed have the same id, and the cluster takes
    /// the writes of one for repetitions of the other's.
    #[must_use]
    pub fn random_seed(self, seed: u64) -> Self {
        Self { random_seed: Some(seed), ..self }
    }

    /// The client. Connects when it is first used.
    pub fn build(self) -> Client {
        let mut rng = match self.random_seed {
            Some(seed) => SmallRng::seed_from_u64(seed),
            None => system_rng(),
        };
        let ids = Arc::new(Ids::new(ClientId(rng.random())));
        let inner = Inner {
            seeds: self.seeds,
            region: self.region,
            timeout: self.timeout,
            transport: Transport {
                net: self.net,
                credentials: self.credentials,
                cluster: OwnCluster::default(),
            },
            ids,
            rng: Mutex::new(rng),
            routes: Mutex::default(),
            links: Mutex::default(),
            locating: tokio::sync::Mutex::default(),
            learnt: tokio::sync::Notify::new(),
            hindrance: tokio::sync::watch::Sender::new(None),
        };
        Client { inner: Arc::new(inner), session: Some(Session::of_client()) }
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

/// What all clones share.
pub(crate) struct Inner {
    seeds: Vec<String>,
    pub(crate) region: String,
    pub(crate) timeout: Duration,
    transport: Transport,
    pub(crate) ids: Arc<Ids>,
    rng: Mutex<SmallRng>,
    pub(crate) routes: Mutex<Routes>,
    /// By address. Lock order: routes before links.
    links: Mutex<BTreeMap<String, Arc<Link>>>,
    /// Held by the request that asks where ranges are.
    pub(crate) locating: tokio::sync::Mutex<()>,
    /// Tells those who wait to ask that something was learnt.
    pub(crate) learnt: tokio::sync::Notify,
    /// Why the operation that waited last has to.
    pub(crate) hindrance: tokio::sync::watch::Sender<Option<Error>>,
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
    /// The link to an address, started if need be.
    pub(crate) fn link(&self, address: &str) -> Result<Arc<Link>> {
        let mut links = lock(&self.links);
        if let Some(link) = links.get(address).filter(|link| !link.is_dead()) {
            return Ok(Arc::clone(link));
        }
        let seed = lock(&self.rng).random();
        let (transport, ids) = (self.transport.clone(), Arc::clone(&self.ids));
        let is_seed = self.seeds.iter().any(|given| given == address);
        let link = Arc::new(Link::start(transport, address, is_seed, &self.region, ids, seed)?);
        links.insert(address.to_string(), Arc::clone(&link));
        Ok(link)
    }

    pub(crate) fn link_if_started(&self, address: &str) -> Option<Arc<Link>> {
        lock(&self.links).get(address).cloned()
    }

    pub(crate) fn seed_links(&self) -> Vec<Arc<Link>> {
        self.seeds.iter().filter_map(|seed| self.link(seed).ok()).collect()
    }

    /// The link to the address that a node advertises.
    pub(crate) fn link_of(&self, node: NodeId) -> Result<Arc<Link>> {
        let address = lock(&self.routes).place(node).map(|place| place.address.clone());
        let address = address.ok_or_else(|| {
            Error::new(Reason::RangeMoved, format!("no node has said where {node} is"))
        })?;
        self.link(&address)
    }

    /// The links to ask about the cluster, best first: nodes already known, nearest first, then the
    /// seeds; doubtful ones last. Never empty.
    pub(crate) fn links_to_ask(&self) -> Result<Vec<Arc<Link>>> {
        let known: Vec<String> =
            lock(&self.routes).places().map(|place| place.address.clone()).collect();
        let mut seen = BTreeSet::new();
        let mut links = Vec::new();
        for address in known.iter().chain(&self.seeds) {
            if seen.insert(address) {
                links.push(self.link(address)?);
            }
        }
        if links.is_empty() {
            return Err(Error::new(Reason::ArgumentInvalid, "the client has no seeds: name one"));
        }
        links.sort_by_key(|link| {
            (link.is_doubtful(), link.round_trip().unwrap_or(Duration::from_secs(1)))
        });
        Ok(links)
    }

    /// Whether nothing listens at any seed, and no node was ever heard: then the addresses are wrong, or the
    /// cluster is not running.
    pub(crate) fn nothing_listens(&self) -> bool {
        let refused =
            |seed: &String| self.link_if_started(seed).is_some_and(|link| link.is_refused());
        lock(&self.routes).places().next().is_none() && self.seeds.iter().all(refused)
    }

    /// A time to wait: between half of `wait` and all of it, so that clients that failed together do not
    /// come back together; at most `max`.
    pub(crate) fn jittered(&self, wait: Duration, max: Duration) -> Duration {
        wait.min(max).mul_f64(lock(&self.rng).random_range(0.5..1.0))
    }
}

/// An error of a call that changes nothing.
pub(crate) trait IntoRead {
    /// The same error, certain to have had no effect.
    fn into_read(self) -> Self;
}

impl IntoRead for Error {
    fn into_read(self) -> Self {
        Self { outcome: latitude_types::Outcome::NotApplied, ..self }
    }
}
