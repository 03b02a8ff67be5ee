//! The incarnations of stores, and what nodes remember of each other's.
//!
//! A store that is put back from a copy lacks what its node acknowledged after the copy was made. Of two
//! copies that run, each lacks what the other acknowledges. The store itself does not show it. So each
//! start is a *incarnation* with a number drawn at random, durable before another node hears of it, and the other
//! nodes remember the last incarnation they heard:
//!
//! ```text
//!   n3's store:   1:a7 ── 2:3c ── 3:f0 ──▶         n1 remembers: start 3 of n3 was f0, and how much was durable
//!                    └─ a copy: 2:91 ── 3:5e ──▶   n1 hears that start 3 was 5e, and refuses it
//! ```
//!
//! A node names its last incarnations on every connection, with how much the store held when each began. A node
//! that remembers an incarnation that is not among them, or one that had more durable than the next began with,
//! refuses the connection and says why. The refused node stops voting and serving for good. Each frame
//! names the incarnation that speaks and how much of its store is durable. So an acknowledgement comes with what
//! it rests on, and an older incarnation that still runs is turned away as soon as a newer one was heard.
//!
//! An incarnation that was heard is noted durably. How far it was durable is kept in memory, and noted when the
//! node that remembers it stops.
//!
//! If all nodes that heard an incarnation are away, the file system mostly tells: files that are copied are made at
//! another time. After that a node opens a replica only once so many others have let it in that one of them
//! belongs to every quorum the node may have been part of.
//!
//! HAZARD: A snapshot of a whole disk that is put back does not show in the file system. Its node votes and
//! serves until it has heard a node that remembers.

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

/// So many incarnations are kept and told. A node that was away for more starts takes the last incarnation's word.
const INCARNATIONS_MAX: usize = 64;
/// Sets these random numbers apart from others of the same seed.
const SEED_SALT: u64 = 0x006c_6976_6573;
/// How the refusal of a store begins that lacks what others know it had.
const STORE_REFUSED: &str = "store refused: ";

/// The remedy for a store that is damaged as a whole. Its stream may have gaps, so the node cannot keep its id.
pub(crate) const REPLACE_STORE: &str = "Stop the node, move its store away, and start it at the same address with an \
    empty store and --join. Keep the old store until `latitude admin status` reports healthy: it may hold the last \
    copy of a range";

/// Between the node that refuses a store and its reason.
const REASON_SEPARATOR: &str = " reports: ";

/// The reason for which a node refuses a store, without that node.
fn without_peer(reason: &str) -> &str {
    reason.split_once(REASON_SEPARATOR).map_or(reason, |(_, why)| why)
}

/// What is said to a node that has left the cluster for ever, and comes back.
pub(crate) fn has_left(node: NodeId) -> String {
    format!(
        "{STORE_REFUSED}{node} has left the cluster for ever: to join again it needs an empty store"
    )
}

/// One start of a node on its store.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct Incarnation {
    /// Drawn at random. 0: the incarnation of a version that drew none.
    id: u64,
    /// How many writes the store held when it began, all of them durable.
    held: u64,
}

/// The incarnations of this node's store, the present one first.
#[derive(Clone, Debug)]
pub(crate) struct History {
    starts: u32,
    incarnations: Vec<Incarnation>,
    /// When the store's files were made, as they are now.
    made_at: Option<u64>,
    /// The files were copied since the last incarnation that was let in.
    copied: bool,
}

impl History {
    /// Begins the incarnation of that number.
    pub(crate) fn begin(
        engine: &dyn Engine,
        starts: u32,
        seed: u64,
    ) -> Result<Self, IdentityError> {
        let id = SmallRng::seed_from_u64(seed ^ SEED_SALT).next_u64().max(1);
        let mut incarnations = vec![Incarnation { id, held: engine.durable() }];
        for number in (1..starts).rev().take(INCARNATIONS_MAX - 1) {
            // Those of a version that drew none have left no row.
            let row = engine.get(Column::Node, &key::node::life(number))?;
            let entry = row
                .map(|row| decode_incarnation(&row).ok_or_else(|| damaged("an incarnation")))
                .transpose()?;
            incarnations.push(entry.unwrap_or_default());
        }
        let made_at = engine.made_at();
        let known = match engine.get(Column::Node, &key::node::made_at())? {
            Some(row) => {
                Some(number(&row).ok_or_else(|| damaged("the creation time of the files"))?)
            }
            None => None,
        };
        let copied = known.is_some() && made_at.is_some() && known != made_at;
        Ok(Self { starts, incarnations, made_at, copied })
    }

    /// What must be durable before another node hears of this incarnation.
    pub(crate) fn stage(&self, batch: &mut Batch) {
        let Incarnation { id, held } = self.incarnations[0];
        batch.put(
            Column::Node,
            key::node::life(self.starts),
            [id.to_be_bytes(), held.to_be_bytes()].concat(),
        );
        if let Some(old) = self.starts.checked_sub(INCARNATIONS_MAX as u32) {
            batch.delete(Column::Node, key::node::life(old));
        }
        if !self.copied {
            self.stage_made_at(batch);
        }
    }

    fn stage_made_at(&self, batch: &mut Batch) {
        if let Some(made_at) = self.made_at {
            batch.put(Column::Node, key::node::made_at(), made_at.to_be_bytes().to_vec());
        }
    }
}

/// What is remembered of another node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct PeerIncarnation {
    store: StoreId,
    starts: u32,
    id: u64,
    /// So many writes it had durable.
    durable: u64,
}

impl PeerIncarnation {
    /// Whether a node that names these lives, the one of number `starts` first, can be the one that is
    /// remembered; else why not.
    fn check_successor(&self, starts: u32, incarnations: &[Incarnation]) -> Result<(), String> {
        let Some(since) = starts.checked_sub(self.starts) else {
            return Err(format!(
                "this is its start {starts}, but its start {} has already connected",
                self.starts
            ));
        };
        let since = since as usize;
        let Some(same) = incarnations.get(since) else {
            // An older version names none: its start is not the one that drew this incarnation.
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

/// This node's incarnation, and what it remembers of others. Cheap to clone; all clones are the same.
#[derive(Clone)]
pub(crate) struct Incarnations {
    inner: Arc<Inner>,
}

struct Inner {
    engine: Arc<dyn Engine>,
    committer: Committer,
    history: History,
    /// The store's files were copied, and not enough others have answered yet.
    is_unconfirmed: AtomicBool,
    known: Mutex<BTreeMap<NodeId, PeerIncarnation>>,
    /// Held while a node is met, until that is noted.
    greeting_lock: tokio::sync::Mutex<()>,
    /// The nodes that are refused, and why: said once.
    refused: Mutex<BTreeMap<NodeId, String>>,
    /// The nodes that have let this incarnation in.
    accepted_by: watch::Sender<BTreeSet<NodeId>>,
    /// Why this incarnation must end, once another node has said so.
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

    /// How often a node was started on this store, this start included.
    pub(crate) fn starts(&self) -> u32 {
        self.inner.history.starts
    }

    /// This node's last incarnations, as it names them on each connection.
    pub(crate) fn to_wire(&self) -> Vec<pb::Life> {
        let incarnations = self.inner.history.incarnations.iter();
        incarnations.map(|Incarnation { id, held }| pb::Life { id: *id, held: *held }).collect()
    }

    /// Signs a frame that is about to leave. What it acknowledges is durable.
    pub(crate) fn sign(&self, frame: Frame) -> Frame {
        let id = self.inner.history.incarnations[0].id;
        Frame { life: id, durable: self.inner.engine.durable(), ..frame }
    }

    /// Takes in which incarnation speaks on a new connection, before anything it says counts; or refuses it.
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

    /// Takes in which incarnation has sent a frame and how far it is durable; or refuses it, if a later one was
    /// heard.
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

    /// A node has let this incarnation in, as far as it remembers.
    pub(crate) fn on_accepted(&self, by: NodeId) {
        self.inner.accepted_by.send_if_modified(|nodes| nodes.insert(by));
    }

    /// A node has turned this one away.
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

    /// Resolves once another node has let this incarnation in.
    pub(crate) async fn wait_until_accepted(&self) {
        // This end holds the other.
        let _ = self.inner.accepted_by.subscribe().wait_for(|nodes| !nodes.is_empty()).await;
    }

    /// Why replicas are not opened yet, if they are not.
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

    /// Every replica may be opened: from now on the store is where it is.
    pub(crate) fn confirm(&self) -> Batch {
        self.inner.is_unconfirmed.store(false, Ordering::Relaxed);
        let mut batch = Batch::new();
        self.inner.history.stage_made_at(&mut batch);
        batch
    }

    /// Notes how far the others were durable, before this node stops.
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
            // It is known in memory. A store that cannot be synced stops the node elsewhere.
            tracing::warn!(error, "cannot persist the incarnations of peers");
        }
    }
}

/// How many of the `others` among a range's voters must have confirmed a node for one of them to be in each
/// quorum that the node completed; of a learner, a quorum.
fn confirmations_needed(voters: usize, others: usize) -> usize {
    let quorum = voters / 2 + 1;
    let is_voter = others < voters;
    if is_voter { (others + 2 - quorum).min(others) } else { quorum.min(others) }
}

/// Ends this node's part in everything once another one says that its store is left behind; and opens what
/// waits as others let it in.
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
                // An operator wanted that.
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
