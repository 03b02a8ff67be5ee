//! Gets the consent of the other nodes before a damaged table is removed. [`rule`] decides.
//!
//! This runs while the store is closed, so the node sends no health report. After the removal, its replicas in the table
//! do not open. So two damaged nodes never count each other.

mod rule;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use latitude_consensus::Bases;
use latitude_directory::Directory;
use latitude_range::Reader;
use latitude_rpc::MESSAGE_LEN_MAX;
use latitude_rpc::net::{self, Net};
use latitude_rpc::pb::peer::DirectoryRequest;
use latitude_rpc::pb::peer::peer_client::PeerClient;
use latitude_rpc::pb::v1::admin_client::AdminClient;
use latitude_rpc::pb::v1::{StatusReply, StatusRequest};
use latitude_storage::key::Span;
use latitude_storage::{Column, Error, Kind, Result, View};
use latitude_types::{RangeId, ReplicaId};
use tokio::time::{sleep, timeout};

use self::rule::{Evidence, Loss, LostReplica, Verdict};
use crate::cluster::catalog::from_wire;
use crate::cluster::identity::{Identity, Membership};
use crate::cluster::stored_directory;
use crate::replica::lost_rows;

/// The timeout of all calls to one peer. No evidence is older than this.
const PEER_TIMEOUT: Duration = Duration::from_secs(20);
/// The pause between two rounds, for each peer. Every call makes a peer survey the whole cluster.
const PAUSE_PER_PEER: Duration = Duration::from_millis(300);

/// The planned removal of a damaged table.
pub struct TableRemoval {
    loss: Loss,
    membership: Membership,
    is_quarantined: bool,
    /// The directory in the store. It may have only the nodes and the meta range.
    stored_directory: Directory,
}

/// The replies of one peer.
struct Reply {
    status: StatusReply,
    directory: Option<Directory>,
    is_strict: bool,
}

impl TableRemoval {
    /// Reads from a store which replicas would lose rows with a span.
    pub fn plan(view: &dyn View, column: Column, span: Span) -> Result<Self> {
        let unusable = |message: String| Error::new(Kind::Corrupt, message);
        let identity = Identity::read(view).map_err(|error| unusable(error.to_string()))?;
        let Some(Identity { membership: Some(membership), quarantine, .. }) = identity else {
            return Err(unusable("the store belongs to no cluster".into()));
        };
        let describe = |(range, replica): (RangeId, ReplicaId)| LostReplica {
            range,
            generation: replica.generation,
            keyspace: Reader::new(range, view).ok().map(|base| base.meta().keyspace),
            votes_alone: Bases::read(view, range).is_ok_and(|(_, members)| {
                members.voters.iter().flatten().map(|voter| voter.node).eq([membership.node])
            }),
        };
        // An earlier copy has the rows of a disabled replica.
        let replicas = lost_rows::replicas_in(view, column, &span, None)?
            .into_iter()
            .filter(|(range, _)| lost_rows::is_disabled(view, *range) != Ok(true));
        let stored = lost_rows::stored(view)?;
        let loss = Loss {
            node: membership.node,
            replicas: replicas.map(describe).collect(),
            base_rows: (column == Column::Base).then_some(span),
            stored: stored.iter().map(|(range, _)| range).collect(),
            directory_version: stored.version(),
        };
        let stored_directory = stored_directory::load(view, &membership).map_err(unusable)?;
        Ok(Self { loss, membership, is_quarantined: quarantine.is_some(), stored_directory })
    }

    /// The ranges whose replicas would lose rows.
    pub fn ranges(&self) -> Vec<RangeId> {
        self.loss.replicas.iter().map(|replica| replica.range).collect()
    }

    /// Whether the store may take part in its cluster, and the meta range has enough voters for a quorum without it.
    /// Every rebuild needs that.
    pub fn can_rebuild(&self) -> bool {
        let Some(meta) = self.stored_directory.range(RangeId::META) else { return false };
        let others = meta.voters.iter().filter(|voter| voter.node != self.loss.node);
        !self.is_quarantined && others.count() * 2 > meta.voters.len()
    }

    /// Polls the peers until the table may be removed. Returns whether it may hold the last copy of a range.
    ///
    /// `on_wait` gets the unconfirmed ranges after each round.
    pub async fn await_consent(
        &self,
        net: &Arc<dyn Net>,
        join: &[String],
        on_wait: impl Fn(&[RangeId]),
    ) -> bool {
        let mut evidence = Evidence::default();
        loop {
            // Health counts only in its own round. Otherwise quorums of different times would add up.
            evidence = Evidence { directory: evidence.directory, ..Evidence::default() };
            let (addresses, known) =
                (self.addresses(&evidence.directory, join), evidence.directory.version());
            let mut replies: FuturesUnordered<_> = addresses
                .iter()
                .map(|address| timeout(PEER_TIMEOUT, Box::pin(self.call(net, address, known))))
                .collect();
            loop {
                let unconfirmed = match rule::decide(&self.loss, &evidence) {
                    Verdict::Remove { has_last_copy } => return has_last_copy,
                    Verdict::Wait(unconfirmed) => unconfirmed,
                };
                match replies.next().await {
                    Some(Ok(Some(reply))) => reply.add_to(&mut evidence),
                    Some(_) => {}
                    None => {
                        on_wait(&unconfirmed);
                        break;
                    }
                }
            }
            sleep(PAUSE_PER_PEER * addresses.len().max(1) as u32).await;
        }
    }

    fn addresses(&self, fetched: &Directory, join: &[String]) -> BTreeSet<String> {
        let own = self.stored_directory.node(self.loss.node);
        let region = own.map_or("", |own| own.region.as_str());
        let nodes = self.stored_directory.nodes().chain(fetched.nodes());
        let peers = nodes.filter(|node| node.id != self.loss.node);
        peers
            .map(|node| node.address.seen_from(region).to_string())
            .chain(join.iter().cloned())
            .collect()
    }

    /// Requests a peer's status, and its directory if that is newer than the version `known`.
    async fn call(&self, net: &Arc<dyn Net>, address: &str, known: u64) -> Option<Reply> {
        let Membership { cluster, founders, .. } = &self.membership;
        let channel = net::channel(Arc::clone(net), address, PEER_TIMEOUT).ok()?;
        let mut admin =
            AdminClient::new(channel.clone()).max_decoding_message_size(MESSAGE_LEN_MAX);
        let status = admin.status(StatusRequest {}).await;
        let status =
            status.inspect_err(|error| tracing::debug!(address, %error, "a peer sent no status"));
        let status = status.ok()?.into_inner();
        if status.cluster_id != cluster.id.0.as_slice()
            || status.cluster_incarnation != cluster.incarnation
        {
            return None;
        }
        let health = status.health.as_ref()?;
        let mut peer = PeerClient::new(channel).max_decoding_message_size(MESSAGE_LEN_MAX);
        let request = |strict| DirectoryRequest {
            version: known,
            strict,
            cluster_incarnation: cluster.incarnation,
            ..DirectoryRequest::default()
        };
        // Only the leader of the meta range serves a strict read.
        let strict = match rule::has_leader(health, RangeId::META) {
            true => peer.directory(request(true)).await.ok(),
            false => None,
        };
        let is_strict = strict.is_some();
        let reply = match strict {
            Some(reply) => reply.into_inner(),
            None => peer.directory(request(false)).await.ok()?.into_inner(),
        };
        let directory = reply.directory.map(|rows| from_wire(reply.version, &rows, founders));
        Some(Reply { status, directory: directory.transpose().ok()?, is_strict })
    }
}

impl Reply {
    fn add_to(self, evidence: &mut Evidence) {
        evidence.statuses.push(self.status);
        evidence.is_current |= self.is_strict;
        if let Some(directory) = self.directory
            && directory.version() > evidence.directory.version()
        {
            evidence.directory = directory;
        }
    }
}
