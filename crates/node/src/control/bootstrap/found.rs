//! Founds a cluster.
//!
//! ```text
//!   init ─▶ identify the join list ─▶ persist a plan ─▶ every founder adopts it ─▶ the meta range elects a leader
//!                                                                                    └─▶ node records, `default`
//! ```
//!
//! Every step is idempotent. A founder that crashes finds its plan in the store and resumes.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use latitude_directory::{
    Change, Counter, KeyspaceRecord, KeyspaceState, LEVEL_MIN, NodeRecord, RangeRecord,
    key as directory_key,
};
use latitude_placement::{PerRegion, Policy, place};
use latitude_range::ValueType;
use latitude_rpc::error_from_status;
use latitude_rpc::pb::{peer as pb, v1};
use latitude_types::{
    ClusterId, ClusterIdentity, Epoch, Error, KeySpan, KeyspaceId, Level, NodeId, RangeId, Reason,
    StoreId,
};
use rand::Rng;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::callers::CALLED_WITHIN;
use super::{Bootstrap, RETRY_INTERVAL, decode_node, decode_range, parse_id, record_of};
use crate::cluster::discovery::{self, cause_of, identify};
use crate::cluster::identity::{Membership, Plan};
use crate::cluster::join_list::{self, Seed};
use crate::cluster::startup::StartupPhase;
use crate::cluster::{Cluster, outdated, status};
use crate::control::{records, upgrade};
use crate::host::Host;
use crate::kv::{Kv, meta, probe};

const RESUME_TIMEOUT: Duration = Duration::from_secs(30);
const ADOPTION_TIMEOUT: Duration = Duration::from_secs(5);

/// The default value size limit of a keyspace.
const VALUE_LEN_MAX: u32 = 1 << 20;

/// Founds a cluster of this node and its join list, or resumes an interrupted founding. If the cluster
/// exists, the reply has `created` unset.
pub(crate) async fn init(
    bootstrap: &Bootstrap,
    time_limit: Duration,
) -> Result<v1::InitReply, Error> {
    let deadline = Instant::now() + time_limit;
    let _ = timeout_at(deadline, bootstrap.started.wait()).await;
    check_started(bootstrap)?;
    // `latitude init` may arrive while a single node is founding its own cluster.
    let alone = timeout_at(deadline, bootstrap.founding.lock()).await;
    let _alone = alone.map_err(|_| StartupPhase::Founding.error())?;
    let planned = bootstrap.cluster.identity.lock().plan.clone();
    if let (Some(membership), None) = (bootstrap.membership.get(), &planned) {
        return init_as_member(bootstrap, membership, deadline).await;
    }
    let plan = match planned {
        Some(plan) => plan,
        None => {
            let plan = match make_plan(bootstrap, deadline).await? {
                Founder::Here(plan) => *plan,
                Founder::Adopter(membership) => {
                    return init_as_member(bootstrap, membership, deadline).await;
                }
                Founder::Elsewhere(address) => {
                    return init_elsewhere(&bootstrap.host, &address, deadline).await;
                }
            };
            let mut identity = bootstrap.cluster.identity.lock().clone();
            identity.plan = Some(plan.clone());
            bootstrap.cluster.save_identity(identity).await?;
            plan
        }
    };
    for founder in
        plan.founders.iter().filter(|founder| founder.store != bootstrap.host.config.store)
    {
        adopt_elsewhere(&bootstrap.host, &plan, founder, deadline).await?;
    }
    let own = plan.founders.iter().find(|founder| founder.store == bootstrap.host.config.store);
    let own = own.ok_or_else(|| {
        Error::new(Reason::Internal, "this node is not among the founders in its own plan")
    })?;
    let membership = Membership {
        cluster: plan.cluster,
        node: own.id,
        meta: plan.meta.clone(),
        founders: plan.founders.clone(),
    };
    let kv = bootstrap.become_member(membership.clone()).await?;
    write_first_records(kv, &plan, deadline).await?;
    let mut identity = bootstrap.cluster.identity.lock().clone();
    identity.plan = None;
    bootstrap.cluster.save_identity(identity).await?;
    init_reply(&bootstrap.cluster, &membership, true)
}

/// Another node may still be founding. The cluster is complete once it serves.
async fn init_as_member(
    bootstrap: &Bootstrap,
    membership: &Membership,
    deadline: Instant,
) -> Result<v1::InitReply, Error> {
    wait_until_founded(bootstrap.serving().await?, deadline).await?;
    init_reply(&bootstrap.cluster, membership, false)
}

/// Founds a cluster of this node alone.
pub(super) async fn alone(bootstrap: Arc<Bootstrap>) {
    if let Err(error) = init(&bootstrap, Duration::from_secs(60)).await {
        bootstrap.host.tasks.fail(format!("cannot create a single-node cluster: {error}"));
    }
}

/// Resumes a founding that an earlier incarnation began.
pub(super) async fn resume(bootstrap: Arc<Bootstrap>) {
    while let Err(error) = init(&bootstrap, RESUME_TIMEOUT).await {
        tracing::warn!(%error, "cannot finish initializing the cluster: retrying");
        sleep(RETRY_INTERVAL).await;
    }
}

/// Becomes a founder at the request of the founding node.
pub(crate) async fn adopt(bootstrap: &Bootstrap, request: &pb::AdoptRequest) -> Result<(), Error> {
    check_started(bootstrap)?;
    if StoreId(parse_id(&request.store_id, "a store id")?) != bootstrap.host.config.store {
        return Err(Error::new(
            Reason::AlreadyInitialized,
            "the node at this address has a different store than when `latitude init` began",
        ));
    }
    let id = ClusterId(parse_id(&request.cluster_id, "a cluster id")?);
    if let Some(caller) = bootstrap.callers.recent().filter(|caller| caller.cluster != id) {
        return Err(caller.refusal());
    }
    let membership = Membership {
        cluster: ClusterIdentity { id, incarnation: request.cluster_incarnation },
        node: NodeId(request.node),
        meta: decode_range(&request.meta_descriptor)?,
        founders: request.nodes.iter().map(|node| decode_node(node)).collect::<Result<_, _>>()?,
    };
    bootstrap.become_member(membership).await.map(drop)
}

/// A node joins no cluster before its clock has settled. Until then it does not publish a stored membership
/// either.
fn check_started(bootstrap: &Bootstrap) -> Result<(), Error> {
    if bootstrap.started.initialized() { Ok(()) } else { Err(bootstrap.cluster.not_joined()) }
}

fn init_reply(
    cluster: &Cluster,
    membership: &Membership,
    created: bool,
) -> Result<v1::InitReply, Error> {
    Ok(v1::InitReply {
        cluster_id: Bytes::copy_from_slice(&membership.cluster.id.0),
        nodes: status::node_statuses(cluster),
        created,
    })
}

/// The node that founds the cluster.
enum Founder<'a> {
    /// This node.
    Here(Box<Plan>),
    /// The node at this address, which is the lowest. So concurrent `init` calls on different nodes found
    /// only one cluster.
    Elsewhere(Seed),
    /// Another node, which has just made this one a member.
    Adopter(&'a Membership),
}

/// Identifies the nodes of the join list and assigns their ids.
async fn make_plan(bootstrap: &Bootstrap, deadline: Instant) -> Result<Founder<'_>, Error> {
    let cluster = &bootstrap.cluster;
    let mut found = vec![(Seed::default(), identify(cluster))];
    // The first lookups run together, because each may take seconds.
    let entries = &cluster.host.config.join;
    let lookups: Vec<_> = entries.iter().map(|entry| cluster.host.net.resolve(entry)).collect();
    drop(timeout_at(deadline, join_all(lookups)).await);
    for entry in entries {
        for (address, identity) in wait_for_founders(&cluster.host, entry, deadline).await? {
            // A member that is starting reports only the first, and one of 0.6.0 only the second.
            let ids = [&identity.stored_cluster_id, &identity.cluster_id];
            if let Some(id) = ids.into_iter().find(|id| !id.is_empty()) {
                // A concurrent `init` on another node may have adopted this peer, and adopts this node next.
                if let Some(membership) = adopted(bootstrap, id, deadline).await {
                    return Ok(Founder::Adopter(membership));
                }
                let message = format!(
                    "the node at {address} already belongs to a cluster, so this node creates none: \
                     `latitude admin status` against this node shows why it has not joined"
                );
                return Err(Error::new(Reason::AlreadyInitialized, message));
            }
            check_release(cluster, &address, &identity)
                .map_err(|message| Error::new(Reason::NotEnabled, message))?;
            if found.iter().all(|(_, other)| other.store_id != identity.store_id) {
                found.push((address, identity));
            }
        }
    }
    if found.len() == 1 && !entries.is_empty() {
        // The list names only this node, so only a call can reveal a cluster. A script may run `init` at every start.
        sleep_until(cluster.host.started + CALLED_WITHIN).await;
    }
    if let Some(caller) = bootstrap.callers.recent() {
        // The caller may be a founder of a concurrent `init`.
        let membership = adopted(bootstrap, &caller.cluster.0, deadline).await;
        return membership.map(Founder::Adopter).ok_or_else(|| caller.refusal());
    }
    // The order of the join list may differ between nodes. The order of addresses does not.
    found.sort_by(|(_, a), (_, b)| a.address.cmp(&b.address));
    if let Some((address, first)) = found.first()
        && first.store_id != cluster.host.config.store.0.as_slice()
    {
        return Ok(Founder::Elsewhere(address.clone()));
    }
    let founders = found
        .iter()
        .zip(1..)
        .map(|((_, identity), id)| record_of(NodeId(id), identity))
        .collect::<Result<Vec<_>, _>>()?;
    let nodes: Vec<_> = founders.iter().map(records::node_info).collect();
    let voters = records::first_generation(latitude_placement::founders(&nodes));
    let mut id = [0; 16];
    cluster.host.random.lock().fill_bytes(&mut id);
    Ok(Founder::Here(Box::new(Plan {
        cluster: ClusterIdentity { id: ClusterId(id), incarnation: 1 },
        founders,
        meta: RangeRecord {
            id: RangeId::META,
            epoch: Epoch(1),
            keyspace: KeyspaceId::META,
            span: KeySpan::all(),
            voters,
            learners: Vec::new(),
            value_type: ValueType::Register,
            value_len_max: 8 << 20,
            log_only: true,
            change: Change::default(),
        },
    })))
}

/// Rejects a node of the join list that this version cannot run beside.
pub(super) fn check_release(
    cluster: &Cluster,
    seed: &Seed,
    identity: &pb::IdentifyReply,
) -> Result<(), String> {
    let node = format!("the node at {seed}");
    outdated::check_level(&cluster.catalog.current(), &node, identity.feature_level)
}

/// Retries until enough nodes behind an entry of the join list have replied.
async fn wait_for_founders(
    host: &Host,
    entry: &str,
    deadline: Instant,
) -> Result<Vec<(Seed, pb::IdentifyReply)>, Error> {
    loop {
        match join_list::identify_founders(host, entry, deadline).await {
            Ok(found) => return Ok(found),
            Err(message) if Instant::now() + RETRY_INTERVAL >= deadline => {
                return Err(Error::new(Reason::Unreachable, message).with_remedy());
            }
            Err(_) => sleep(RETRY_INTERVAL).await,
        }
    }
}

/// Waits briefly for this node to become a member of that cluster.
async fn adopted<'a>(
    bootstrap: &'a Bootstrap,
    cluster_id: &[u8],
    deadline: Instant,
) -> Option<&'a Membership> {
    let deadline = deadline.min(Instant::now() + ADOPTION_TIMEOUT);
    while bootstrap.membership.get().is_none() && Instant::now() < deadline {
        sleep(RETRY_INTERVAL).await;
    }
    bootstrap.membership.get().filter(|own| own.cluster.id.0 == cluster_id)
}

/// Forwards `init` to the founding node.
async fn init_elsewhere(
    host: &Host,
    address: &Seed,
    deadline: Instant,
) -> Result<v1::InitReply, Error> {
    let unreachable =
        |message: String| Error::new(Reason::Unreachable, format!("{address}: {message}"));
    let channel = address.channel(host).map_err(unreachable)?;
    let left = deadline.saturating_duration_since(Instant::now());
    let request = v1::InitRequest { timeout_ms: (left.as_millis() as u32).max(1) };
    let mut admin = v1::admin_client::AdminClient::new(channel);
    let reply = timeout_at(deadline, admin.init(request)).await;
    let reply = reply.map_err(|_| unreachable("no reply before the deadline".into()))?;
    reply.map(tonic::Response::into_inner).map_err(|status| error_from_status(&status))
}

async fn adopt_elsewhere(
    host: &Host,
    plan: &Plan,
    founder: &NodeRecord,
    deadline: Instant,
) -> Result<(), Error> {
    let request = pb::AdoptRequest {
        cluster_id: Bytes::copy_from_slice(&plan.cluster.id.0),
        cluster_incarnation: plan.cluster.incarnation,
        node: founder.id.0,
        store_id: Bytes::copy_from_slice(&founder.store.0),
        meta_descriptor: plan.meta.encode().into(),
        nodes: plan.founders.iter().map(|founder| founder.encode().into()).collect(),
    };
    let address = founder.address.seen_from(&host.config.region);
    let mut last = "it is unreachable".to_owned();
    loop {
        let attempt = async {
            let mut client = discovery::unary_peer(host, address)?;
            client.adopt(request.clone()).await.map_err(|status| cause_of(&status))
        };
        match timeout_at(deadline, attempt).await {
            Ok(Ok(_)) => return Ok(()),
            Ok(Err(message)) => last = message,
            Err(_) => break,
        }
        if Instant::now() + RETRY_INTERVAL >= deadline {
            break;
        }
        sleep(RETRY_INTERVAL).await;
    }
    Err(Error::new(Reason::Unreachable, format!("cannot add {address} to the new cluster: {last}")))
}

/// Writes the first records of the meta range: the founders, the features, the counters and the keyspace `default`.
async fn write_first_records(kv: &Kv, plan: &Plan, deadline: Instant) -> Result<(), Error> {
    for founder in &plan.founders {
        meta::insert(kv, founder, deadline).await?;
    }
    // Before the counters and `default`, so before any node joins and any client is served.
    enable_features(kv, deadline).await?;
    let next_node = plan.founders.len() + 1;
    let counters = [
        (Counter::Node, next_node as u64),
        (Counter::Keyspace, u64::from(KeyspaceId::FIRST_USER.0)),
        (Counter::Range, RangeId::META.0 + 2),
    ];
    for (counter, next) in counters {
        meta::insert_number(kv, &directory_key::next(counter), next, deadline).await?;
    }
    let nodes: Vec<_> = plan.founders.iter().map(records::node_info).collect();
    let mut placed = place(&nodes, &Policy::default(), &PerRegion::default(), 1)?;
    let replicas = placed.remove(0);
    let range = RangeRecord {
        id: RangeId(RangeId::META.0 + 1),
        epoch: Epoch(1),
        keyspace: KeyspaceId::DEFAULT,
        span: KeySpan::all(),
        voters: records::first_generation(replicas.voters),
        learners: records::first_generation(replicas.learners),
        value_type: ValueType::Register,
        value_len_max: VALUE_LEN_MAX,
        log_only: false,
        change: Change::default(),
    };
    meta::insert_range(kv, &range, deadline).await?;
    let keyspace = KeyspaceRecord {
        id: KeyspaceId::DEFAULT,
        name: "default".into(),
        state: KeyspaceState::Active,
        ranges: vec![range.id],
        place: Vec::new(),
        learners: Vec::new(),
        value_type: ValueType::Register,
        default_level: Level::DEFAULT,
        log_only: false,
        value_len_max: VALUE_LEN_MAX,
        options: Default::default(),
    };
    meta::insert(kv, &keyspace, deadline).await?;
    wait_until_founded(kv, deadline).await
}

/// Enables the features that all nodes support, or those of the lowest level if a node has failed. `admin status`
/// reports that.
async fn enable_features(kv: &Kv, deadline: Instant) -> Result<(), Error> {
    // More nodes than the founders may have joined, if this founding is resumed.
    let nodes: Vec<_> = meta::newest(&kv.replicas, deadline).await?.nodes().cloned().collect();
    let give_up = Instant::now() + ADOPTION_TIMEOUT;
    let supported = loop {
        match upgrade::check_nodes(&kv.cluster, &nodes, LEVEL_MIN).await {
            Ok(supported) => break supported,
            Err(error) if Instant::now() >= give_up => {
                tracing::warn!(%error, "the cluster begins without the features of this version");
                break LEVEL_MIN;
            }
            Err(_) => sleep(RETRY_INTERVAL).await,
        }
    };
    let level = kv.host.config.founding_level.unwrap_or(supported).min(supported);
    upgrade::enable(kv, level, deadline).await
}

/// The last record of a founding is the keyspace `default`.
async fn wait_until_founded(kv: &Kv, deadline: Instant) -> Result<(), Error> {
    probe::wait_until_served(kv, "default", deadline).await
}
