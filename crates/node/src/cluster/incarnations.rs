//! Detects stores that were restored from an old copy, or that run twice.
//!
//! A restored store lacks the writes that its node acknowledged after the copy was made. If two copies run,
//! each lacks the writes that the other acknowledges. The store itself shows neither. So each start is an
//! *incarnation* with a random id, which is durable before any peer learns it. Peers remember the last
//! incarnation that connected:
//!
//! ```text
//!   n3's store:   1:a7 ── 2:3c ── 3:f0 ──▶         n1 stores: start 3 of n3 was f0, and its durable writes
//!                    └─ a copy: 2:91 ── 3:5e ──▶   n1 receives 5e for start 3, and refuses it
//! ```
//!
//! A greeting lists the sender's recent incarnations, each with the number of writes that the store held when
//! it began. The peer refuses the connection if the incarnation that it remembers is missing, or had more
//! durable writes than the next one began with. The refused node permanently stops voting and serving.
//!
//! Each frame carries the sender's incarnation and its number of durable writes. So every acknowledgement
//! arrives with the count that covers it, and an older incarnation that still runs is refused as soon as a
//! newer one has connected.
//!
//! A peer's incarnation is persisted when it first connects. Its number of durable writes is kept in memory,
//! and persisted when this node stops.
//!
//! If all peers that know an incarnation are down, the file system usually reveals a copy: copied files have
//! a different creation time. The node then opens a replica only after enough peers have accepted it to
//! intersect every quorum that it may have been part of.
//!
//! HAZARD: The file system does not reveal a restored snapshot of a whole disk. Such a node votes and serves
//! until it reaches a peer that remembers a later state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use latitude_consensus::Committer;
use latitude_directory::RangeRecord;
use latitude_rpc::pb::peer::{self as pb, Frame, Greeting};
use latitude_storage::{Batch, Column, Engine, key};
use latitude_types::{NodeId, StoreId};
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::sync::watch;

use super::Cluster;
use crate::cluster::identity::IdentityError;

/// The number of incarnations that are stored and sent. A peer that missed more starts accepts the node
/// unchecked.
const INCARNATIONS_MAX: usize = 64;
/// Separates these random numbers from others with the same seed.
const SEED_SALT: u64 = 0x006c_6976_6573;
/// The prefix of every refusal of a store. Peers parse it.
const STORE_REFUSED: &str = "store refused: ";

/// The remedy for a store that is damaged as a whole. Its stream may have gaps, so the node cannot keep its id.
pub(crate) const REPLACE_STORE: &str = "Stop the node, move its store away, and start it with an empty store and \
    --join. Then run `latitude admin node forget` for the old node, which discards the causal and eventual writes that \
    only it has. Keep the old store until `latitude admin status` reports healthy: it may hold the last copy of a \
    range. If no other node has its ranges, use `latitude salvage` or `latitude recover`";

/// Separates the refusing peer from its reason.
const REASON_SEPARATOR: &str = " reports: ";

/// A refusal without the peer that sent it.
fn without_peer(reason: &str) -> &str {
    reason.split_once(REASON_SEPARATOR).map_or(reason, |(_, why)| why)
}

/// The refusal for a node that has left the cluster and reconnects. Peers of every release compare this text.
pub(crate) fn has_left(node: NodeId) -> String {
    format!(
        "{STORE_REFUSED}{node} has left the cluster for ever: to join again it needs an empty store"
    )
}

/// Whether the reason of a quarantine is the refusal [`has_left`].
pub(crate) fn is_refused_for_leaving(node: NodeId, quarantine: &str) -> bool {
    quarantine.contains(&has_left(node)[STORE_REFUSED.len()..])
}

/// One start of a node on its store.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct Incarnation {
    /// Random. 0 for a release that has no incarnation ids.
    id: u64,
    /// The number of writes in the store at the start, all durable.
    held: u64,
}

/// The incarnations of this node's store, newest first.
#[derive(Clone, Debug)]
pub(crate) struct History {
    starts: u32,
    incarnations: Vec<Incarnation>,
    /// The current creation time of the store's files.
    created_at: Option<u64>,
    /// The files were copied after the last confirmed incarnation.
    copied: bool,
}

impl History {
    /// Begins the incarnation for start number `starts`.
    pub(crate) fn begin(
        engine: &dyn Engine,
        starts: u32,
        seed: u64,
    ) -> Result<Self, IdentityError> {
        let id = SmallRng::seed_from_u64(seed ^ SEED_SALT).next_u64().max(1);
        let mut incarnations = vec![Incarnation { id, held: engine.durable() }];
        for number in (1..starts).rev().take(INCARNATIONS_MAX - 1) {
            // Releases without incarnation ids left no row.
            let row = engine.get(Column::Node, &key::node::incarnation(number))?;
            let entry = row
                .map(|row| decode_incarnation(&row).ok_or_else(|| damaged("an incarnation")))
                .transpose()?;
            incarnations.push(entry.unwrap_or_default());
        }
        let created_at = engine.created_at();
        let known = match engine.get(Column::Node, &key::node::created_at())? {
            Some(row) => {
                Some(number(&row).ok_or_else(|| damaged("the creation time of the files"))?)
            }
            None => None,
        };
        let copied = known.is_some() && created_at.is_some() && known != created_at;
        Ok(Self { starts, incarnations, created_at, copied })
    }

    /// Stages the rows that must be durable before a peer learns of this incarnation.
    pub(crate) fn stage(&self, batch: &mut Batch) {
        let Incarnation { id, held } = self.incarnations[0];
        batch.put(
            Column::Node,
            key::node::incarnation(self.starts),
            [id.to_be_bytes(), held.to_be_bytes()].concat(),
        );
        if let Some(old) = self.starts.checked_sub(INCARNATIONS_MAX as u32) {
            batch.delete(Column::Node, key::node::incarnation(old));
        }
        if !self.copied {
            self.stage_made_at(batch);
        }
    }

    fn stage_made_at(&self, batch: &mut Batch) {
        if let Some(created_at) = self.created_at {
            batch.put(Column::Node, key::node::created_at(), created_at.to_be_bytes().to_vec());
        }
    }
}

/// The last known incarnation of a peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct PeerIncarnation {
    store: StoreId,
    starts: u32,
    id: u64,
    /// The highest number of durable writes that it has reported.
    durable: u64,
}

impl PeerIncarnation {
    /// Checks that a peer's history continues this incarnation. The first of `incarnations` is start number
    /// `starts`.
    fn check_successor(&self, starts: u32, incarnations: &[Incarnation]) -> Result<(), String> {
        let Some(since) = starts.checked_sub(self.starts) else {
            return Err(format!(
                "this is its start {starts}, but its start {} has already connected",
                self.starts
            ));
        };
        let since = since as usize;
        let Some(same) = incarnations.get(since) else {
            // An older release sends no ids, so it cannot be the start that drew this one.
            return match since == 0 && self.id != 0 {
                true => Err(format!("its start {starts} was a different incarnation")),
                false => Ok(()),
            };
        };
        if self.id != 0 && same.id != self.id {
            return Err(format!("its start {} was a different incarnation", self.starts));
        }
        match since.checked_sub(1).and_then(|next| incarnations.get(next)) {
            Some(next) if next.id != 0 && next.held < self.durable => Err(format!(
                "it had {} writes durable at its start {}, but only {} when it started again",
                self.durable, self.starts, next.held
            )),
            _ => Ok(()),
        }
    }

    fn encode(&self) -> Vec<u8> {
        let Self { store, starts, id, durable } = self;
        let mut row = store.0.to_vec();
        row.extend(starts.to_be_bytes());
        row.extend(id.to_be_bytes());
        row.extend(durable.to_be_bytes());
        row
    }

    fn decode(row: &[u8]) -> Option<Self> {
        let (store, row) = row.split_first_chunk()?;
        let (starts, row) = row.split_first_chunk()?;
        let (id, row) = row.split_first_chunk()?;
        Some(Self {
            store: StoreId(*store),
            starts: u32::from_be_bytes(*starts),
            id: u64::from_be_bytes(*id),
            durable: number(row)?,
        })
    }
}

fn number(row: &[u8]) -> Option<u64> {
    row.try_into().ok().map(u64::from_be_bytes)
}

fn decode_incarnation(row: &[u8]) -> Option<Incarnation> {
    let (id, held) = row.split_first_chunk()?;
    Some(Incarnation { id: u64::from_be_bytes(*id), held: number(held)? })
}

fn damaged(what: &str) -> IdentityError {
    IdentityError::Damaged(format!("the record of {what} is damaged"))
}

/// This node's incarnation, and the last known one of each peer. Clones share their state.
#[derive(Clone)]
pub(crate) struct Incarnations {
    inner: Arc<Inner>,
}

struct Inner {
    engine: Arc<dyn Engine>,
    committer: Committer,
    history: History,
    /// The store's files were copied, and too few peers have accepted this incarnation.
    is_unconfirmed: AtomicBool,
    known: Mutex<BTreeMap<NodeId, PeerIncarnation>>,
    /// Held from the check of a greeting until its incarnation is persisted.
    greeting_lock: tokio::sync::Mutex<()>,
    /// The last logged refusal of each peer, so that each is logged once.
    refused: Mutex<BTreeMap<NodeId, String>>,
    /// The peers that have accepted this incarnation.
    accepted_by: watch::Sender<BTreeSet<NodeId>>,
    /// The first refusal of this store by a peer.
    refusal: watch::Sender<Option<String>>,
}

impl Incarnations {
    pub(crate) fn new(
        history: History,
        engine: Arc<dyn Engine>,
        committer: Committer,
    ) -> Result<Self, IdentityError> {
        let mut known = BTreeMap::new();
        for row in engine.scan(Column::Node, key::node::peers().into()) {
            let (key, row) = row?;
            let peer = key::node::decode_peer(&key).zip(PeerIncarnation::decode(&row));
            let (node, peer) = peer.ok_or_else(|| damaged("another node"))?;
            known.insert(node, peer);
        }
        let inner = Inner {
            engine,
            committer,
            is_unconfirmed: AtomicBool::new(history.copied),
            history,
            known: Mutex::new(known),
            greeting_lock: tokio::sync::Mutex::default(),
            refused: Mutex::default(),
            accepted_by: watch::Sender::default(),
            refusal: watch::Sender::default(),
        };
        Ok(Self { inner: Arc::new(inner) })
    }

    /// The number of starts on this store, including this one.
    pub(crate) fn starts(&self) -> u32 {
        self.inner.history.starts
    }

    /// This node's recent incarnations, for a greeting.
    pub(crate) fn to_wire(&self) -> Vec<pb::Life> {
        let incarnations = self.inner.history.incarnations.iter();
        incarnations.map(|Incarnation { id, held }| pb::Life { id: *id, held: *held }).collect()
    }

    /// Adds the incarnation and the number of durable writes to an outgoing frame. That number covers every
    /// acknowledgement in the frame.
    pub(crate) fn sign(&self, frame: Frame) -> Frame {
        let id = self.inner.history.incarnations[0].id;
        Frame { life: id, durable: self.inner.engine.durable(), ..frame }
    }

    /// Checks and persists the incarnation in a peer's greeting. Call it before handling any message of the
    /// connection.
    pub(crate) async fn on_greeting(
        &self,
        node: NodeId,
        greeting: &Greeting,
    ) -> Result<(), String> {
        let _one_at_a_time = self.inner.greeting_lock.lock().await;
        let incarnations: Vec<_> = greeting
            .lives
            .iter()
            .map(|entry| Incarnation { id: entry.id, held: entry.held })
            .collect();
        let store = StoreId(greeting.store_id[..].try_into().unwrap_or_default());
        let new = PeerIncarnation {
            store,
            starts: greeting.store_starts,
            id: incarnations.first().map_or(0, |entry| entry.id),
            durable: incarnations.first().map_or(0, |entry| entry.held),
        };
        let is_new = {
            let mut known = self.inner.known.lock();
            let former = known.get(&node).filter(|former| former.store == store).copied();
            if let Some(former) = &former
                && let Err(why) = former.check_successor(new.starts, &incarnations)
            {
                drop(known);
                return Err(self.refuse(node, &why));
            }
            let is_new =
                former.is_none_or(|known| (known.starts, known.id) != (new.starts, new.id));
            if is_new {
                known.insert(node, new);
            }
            is_new
        };
        self.inner.refused.lock().remove(&node);
        if is_new {
            self.persist([(node, new)]).await;
        }
        Ok(())
    }

    /// Records the number of durable writes in a peer's frame. Fails if a later incarnation of the peer has
    /// connected.
    pub(crate) fn on_frame(&self, node: NodeId, frame: &Frame) -> Result<(), String> {
        let mut known = self.inner.known.lock();
        let Some(peer) = known.get_mut(&node).filter(|_| frame.life != 0) else { return Ok(()) };
        if peer.id == frame.life {
            peer.durable = peer.durable.max(frame.durable);
            return Ok(());
        }
        let why =
            format!("its later start {} has connected, so another copy is running", peer.starts);
        drop(known);
        Err(self.refuse(node, &why))
    }

    fn refuse(&self, node: NodeId, why: &str) -> String {
        let why = format!(
            "{STORE_REFUSED}{node}'s store lacks writes that {node} acknowledged, or is in use twice: {why}"
        );
        let mut refused = self.inner.refused.lock();
        if refused.get(&node) != Some(&why) {
            tracing::warn!(peer = %node, reason = why, "refused a peer");
            refused.insert(node, why.clone());
        }
        why
    }

    /// Records that a peer found no conflict with this incarnation.
    pub(crate) fn on_accepted(&self, by: NodeId) {
        self.inner.accepted_by.send_if_modified(|nodes| nodes.insert(by));
    }

    /// Handles a peer's refusal of a connection. Ignores refusals that are not about the store.
    pub(crate) fn on_refused(&self, by: NodeId, message: &str) {
        if let Some(why) = message.strip_prefix(STORE_REFUSED) {
            self.inner.refusal.send_if_modified(|reason| {
                let first = reason.is_none();
                if first {
                    *reason = Some(format!("{by}{REASON_SEPARATOR}{why}"));
                }
                first
            });
        }
    }

    /// Waits until any peer has accepted this incarnation.
    pub(crate) async fn wait_until_accepted(&self) {
        // Cannot fail: `self` holds the sender.
        let _ = self.inner.accepted_by.subscribe().wait_for(|nodes| !nodes.is_empty()).await;
    }

    /// Why replicas stay closed, while a copied store is unconfirmed.
    pub(crate) fn unconfirmed_reason(&self) -> Option<&'static str> {
        self.inner.is_unconfirmed.load(Ordering::Relaxed).then_some(
            "the store's files were copied since it was last in use: its replicas neither vote nor serve \
             until enough other nodes have confirmed that it is not an old copy. Start the other nodes",
        )
    }

    /// Whether a replica of this node may be opened.
    pub(crate) fn may_open(&self, node: NodeId, record: &RangeRecord) -> bool {
        self.unconfirmed_reason().is_none() || {
            let accepted_by = self.inner.accepted_by.borrow();
            let others =
                record.voters.iter().map(|voter| voter.node).filter(|voter| *voter != node);
            let (confirmed, unconfirmed): (Vec<_>, Vec<_>) =
                others.partition(|voter| accepted_by.contains(voter));
            confirmed.len()
                >= confirmations_needed(record.voters.len(), confirmed.len() + unconfirmed.len())
        }
    }

    /// Confirms a copied store, so that every replica may open. The batch stores the new creation time of its
    /// files.
    pub(crate) fn confirm(&self) -> Batch {
        self.inner.is_unconfirmed.store(false, Ordering::Relaxed);
        let mut batch = Batch::new();
        self.inner.history.stage_made_at(&mut batch);
        batch
    }

    /// Confirms this store and forgets those of the peers, because a recovery accepts any copy of a store.
    pub(crate) fn forget_all(&self) -> Batch {
        self.inner.known.lock().clear();
        let (mut batch, peers) = (self.confirm(), key::node::peers());
        batch.delete_range(Column::Node, peers.start, peers.end);
        batch
    }

    /// Persists each peer's number of durable writes. Called before this node stops.
    pub(crate) async fn persist_all(&self) {
        let known = self.inner.known.lock().clone();
        self.persist(known).await;
    }

    async fn persist(&self, known: impl IntoIterator<Item = (NodeId, PeerIncarnation)>) {
        let mut batch = Batch::new();
        for (node, peer) in known {
            batch.put(Column::Node, key::node::peer(node), peer.encode());
        }
        let written = self.inner.engine.write(batch).map_err(|error| error.to_string());
        let durable = match written {
            Ok(()) => self.inner.committer.durable().await.map_err(|error| error.to_string()),
            Err(error) => Err(error),
        };
        if let Err(error) = durable {
            // The state remains in memory. A failed sync stops the node elsewhere.
            tracing::warn!(error, "cannot persist the incarnations of peers");
        }
    }
}

/// How many of a range's `others` voters must accept this node to intersect every quorum that it completed. A
/// learner needs a quorum.
fn confirmations_needed(voters: usize, others: usize) -> usize {
    let quorum = voters / 2 + 1;
    let is_voter = others < voters;
    if is_voter { (others + 2 - quorum).min(others) } else { quorum.min(others) }
}

/// Quarantines the store when a peer refuses it. Wakes the reconciler whenever a peer accepts this
/// incarnation.
pub(crate) async fn run(cluster: Arc<Cluster>) {
    let mut refusal = cluster.incarnations.inner.refusal.subscribe();
    let mut accepted_by = cluster.incarnations.inner.accepted_by.subscribe();
    loop {
        let reason = refusal.borrow_and_update().clone();
        if let Some(reason) = reason {
            let has_left =
                cluster.node().is_ok_and(|own| has_left(own).ends_with(without_peer(&reason)));
            let reason = match has_left {
                true => format!("{reason}; its replicas neither vote nor serve"),
                false => format!(
                    "{reason}; its replicas neither vote nor serve. If another copy of this store is running, stop \
                     this node and keep that one. Otherwise replace the store. {REPLACE_STORE}"
                ),
            };
            match has_left {
                // An operator removed the node, so this is not an error.
                true => tracing::info!("the node has left the cluster: it can be stopped"),
                false => tracing::error!(%reason, "the store is quarantined"),
            }
            let mut identity = cluster.identity.lock().clone();
            identity.quarantine.get_or_insert(reason);
            if let Err(error) = cluster.save_identity(identity).await {
                cluster
                    .host
                    .tasks
                    .fail(format!("cannot persist the quarantine of the store: {error}"));
            }
            cluster.quarantine_changed.notify_one();
            return;
        }
        tokio::select! {
            biased;
            changed = refusal.changed() => if changed.is_err() { return },
            changed = accepted_by.changed() => match changed {
                Ok(()) => cluster.quarantine_changed.notify_one(),
                Err(_) => return,
            },
        }
    }
}

#[cfg(test)]
mod tests;
