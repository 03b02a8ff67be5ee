//! Creates a replica of an existing range: the node expects it, and the range's leader sends a snapshot.
//!
//! ```text
//!   expected ── snapshot complete ──▶ one batch: marker, vote, the node's replica row ── synced ──▶ installed
//!       └── cancelled: accepts no snapshot                                                  └ crash: resumed at startup
//! ```
//!
//! The replica starts with the vote of the leader that created it, and with a log that ends at the snapshot.
//! So it can never act as a replica that has forgotten its promises.

use std::io;
use std::sync::Arc;

use latitude_range::{RangeMeta, Reader};
use latitude_storage::{Batch, Column, key};
use latitude_types::{Generation, RangeId, ReplicaId};
use tokio::sync::Mutex;

use crate::apply::spans;
use crate::group::GroupContext;
use crate::snapshot::install::{self, ReplicaStore};
use crate::snapshot::receive::Receiver;
use crate::snapshot::{Header, StagedSet};
use crate::types::Vote;
use crate::wire::{self, Request, Response};

/// The end of the refusal by a node that has not applied a split yet. Senders recognize it.
pub(super) const HOLDS_KEYS: &str = "still holds keys of the snapshot";

/// A replica that this node expects a snapshot to create. Cheap to clone; clones share the state.
#[derive(Clone)]
pub struct Creation {
    inner: Arc<Inner>,
    replaces: Option<Generation>,
}

struct Inner {
    replica: ReplicaId,
    receiver: Receiver,
    store: ReplicaStore,
    /// The parts of the range's metadata that its record provides.
    meta: RangeMeta,
    stage_row: Box<dyn Fn(&mut Batch) + Send + Sync>,
    on_created: Box<dyn Fn() + Send + Sync>,
    /// Locked while the replica is installed.
    state: Mutex<State>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Expected,
    Created,
    Cancelled,
}

impl Creation {
    /// Expects a replica of the range that `meta` describes: its id, keyspace, span and epoch.
    ///
    /// - `stage_row` adds the node's row for the replica to the batch that creates the replica.
    /// - `on_created` is called once the replica can be opened.
    pub fn new(
        context: &GroupContext,
        replica: ReplicaId,
        meta: RangeMeta,
        stage_row: impl Fn(&mut Batch) + Send + Sync + 'static,
        on_created: impl Fn() + Send + Sync + 'static,
    ) -> Self {
        let store = ReplicaStore {
            engine: Arc::clone(&context.engine),
            committer: context.committer.clone(),
            range: meta.id,
            generation: replica.generation,
            snapshots: context.snapshots.clone(),
            shared: context.shared.clone(),
        };
        let inner = Inner {
            replica,
            receiver: Receiver::new(store.clone()),
            store,
            meta,
            stage_row: Box::new(stage_row),
            on_created: Box::new(on_created),
            state: Mutex::new(State::Expected),
        };
        Self { inner: Arc::new(inner), replaces: None }
    }

    /// Lets the snapshot replace the store's replica of the range, which has generation `old` and must not be open.
    /// The old replica is deleted only when the whole snapshot is durable.
    pub fn replacing(self, old: Generation) -> Self {
        Self { replaces: Some(old), ..self }
    }

    /// The generation of the replica that the snapshot replaces, if any.
    pub fn replaces(&self) -> Option<Generation> {
        self.replaces
    }

    /// The range.
    pub fn range(&self) -> RangeId {
        self.inner.meta.id
    }

    /// The replica.
    pub fn replica(&self) -> ReplicaId {
        self.inner.replica
    }

    /// Whether the replica exists and can be opened.
    pub fn is_created(&self) -> bool {
        self.inner.state.try_lock().is_ok_and(|state| *state == State::Created)
    }

    /// Stops accepting snapshots. If one is being installed, waits for it, and the replica then exists.
    pub async fn cancel(&self) {
        let mut state = self.inner.state.lock().await;
        if *state == State::Expected {
            *state = State::Cancelled;
        }
    }

    pub(crate) fn meta(&self) -> &RangeMeta {
        &self.inner.meta
    }

    /// Handles a message to the replica. Until the replica exists, only snapshot parts are accepted.
    pub(crate) fn handle(
        &self,
        body: &[u8],
    ) -> io::Result<impl Future<Output = io::Result<Vec<u8>>> + Send + use<>> {
        let Request::Snapshot(part) = wire::decode::<Request>(body)? else {
            return Err(io::Error::other(
                "the replica does not exist yet: it is waiting for its first snapshot",
            ));
        };
        let creation = self.clone();
        Ok(async move {
            let reply = creation.inner.receiver.make(&creation, part).await?;
            Ok(wire::encode(&Response::Snapshot(reply)))
        })
    }

    /// Rejects a snapshot that would rebuild a voter under its old id, because it would forget its promises. The
    /// node expects that only with a stale directory.
    pub(crate) fn check_role(&self, header: &Header) -> io::Result<()> {
        let replica = self.replica();
        let votes = header.membership.voter_ids().any(|voter| voter == replica);
        if votes && self.replaces == Some(replica.generation) {
            return Err(io::Error::other(format!(
                "{replica} votes, so its rebuild needs a new id"
            )));
        }
        Ok(())
    }

    /// Rejects a snapshot whose keys another base in the store still holds (INV-10). The sender retries.
    pub(crate) fn check_keys(&self, header: &Header) -> io::Result<()> {
        match spans::holder(&*self.inner.store.engine.snapshot(), &header.meta)? {
            Some(other) if other == self.range() && self.replaces.is_some() => Ok(()),
            Some(other) => {
                Err(io::Error::other(format!("the replica of {other} on this node {HOLDS_KEYS}")))
            }
            None => Ok(()),
        }
    }

    /// Creates the replica from a complete snapshot.
    pub(crate) async fn install(
        &self,
        vote: Vote,
        header: &Header,
        set: StagedSet,
    ) -> io::Result<()> {
        let Inner { store, stage_row, on_created, state, .. } = &*self.inner;
        let mut state = state.lock().await;
        match *state {
            State::Expected => {}
            State::Created => return Ok(()),
            State::Cancelled => {
                return Err(io::Error::other("the creation of the replica was cancelled"));
            }
        }
        let _changing = store.snapshots.bases().lock().await;
        let (creation, checked) = (self.clone(), header.clone());
        store.read(move |_, _| creation.check_keys(&checked)).await?;
        let mut batch = Batch::new();
        if let Some(old) = self.replaces {
            stage_removal(store, old, &header.meta, &mut batch);
        }
        stage_row(&mut batch);
        spans::stage_filled(&*store.engine, &header.meta, &mut batch)?;
        // Term 0 means a child range that has had no leader yet, so there is no vote to store.
        if vote.leader_id.term > 0 {
            let vote_key = key::log::vote(store.range, store.generation);
            batch.put(Column::Log, vote_key, wire::encode(&wire::Vote::from(&vote)));
        }
        let set = set
            .take()
            .ok_or_else(|| io::Error::other("the staged rows of the snapshot were discarded"))?;
        install::install_with(store, header, set, batch).await?;
        *state = State::Created;
        on_created();
        Ok(())
    }
}

/// Deletes the log and the metadata of a replaced replica. The installation replaces its data rows, and keys that the
/// range has split off in the meantime become a gap.
fn stage_removal(store: &ReplicaStore, old: Generation, new: &RangeMeta, batch: &mut Batch) {
    if let Ok(base) = Reader::new(store.range, &*store.engine) {
        spans::stage_gaps(base.meta(), &new.span, batch);
    }
    let (own, log) = (key::local::span_of(store.range), key::log::span_of(store.range, old));
    batch.delete_range(Column::Base, own.start, own.end);
    batch.delete_range(Column::Log, log.start, log.end);
}
