//! Executes the steps of a membership change.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use latitude_consensus::{Configuration, LeaderToken, Origins};
use latitude_directory::{ChangeError, Directory, Members, RangeRecord};
use latitude_placement::Step;
use latitude_probe::InjectedBug;
use latitude_range::{Body, Origin, OriginState};
use latitude_rpc::pb::peer::MemberAnswer;
use latitude_types::{NodeId, OriginTimestamps, RangeId, ReplicaId, Timestamp};
use tokio::time::{Instant, timeout};

use super::{Outcome, Work};
use crate::kv::{Kv, meta};
use crate::replica::handle::Replica;
use crate::streams::Streams;

/// How long an admission waits for the origins to be folded. The step is then retried.
const FOLD_TIMEOUT: Duration = Duration::from_secs(10);
/// A proposed fold that is not applied within this time is proposed again.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The inputs of a step.
pub(super) struct Context<'a> {
    pub(super) kv: &'a Arc<Kv>,
    pub(super) handle: &'a Replica,
    pub(super) directory: &'a Directory,
    pub(super) record: &'a Arc<RangeRecord>,
    pub(super) configuration: &'a Arc<Configuration>,
    /// The statuses that the replicas have reported to this leader.
    pub(super) answers: &'a BTreeMap<ReplicaId, MemberAnswer>,
}

impl Context<'_> {
    /// The work for a step. `None` if there is nothing to start: for example, replicas are polled anyway.
    ///
    /// `clock` is above every timestamp that a member has reported as held by all members.
    pub(super) fn begin(
        &self,
        token: LeaderToken,
        origins: &Origins,
        clock: Timestamp,
        step: Step,
    ) -> Option<(Work, BoxFuture<'static, Outcome>)> {
        let (kv, handle) = (Arc::clone(self.kv), self.handle.clone());
        Some(match step {
            Step::ConfirmApplied { .. } => return None,
            Step::Configure { voters, learners } => {
                let seen = Arc::clone(self.configuration);
                let change = async move {
                    tracing::debug!(range = %handle.id(), ?voters, ?learners, "changing the members");
                    outcome(handle.group.change_members(token, &seen, voters, &learners).await)
                };
                (Work::Log, change.boxed())
            }
            Step::Transfer(to) => {
                let transfer = async move { outcome(handle.group.start_transfer(to).await) };
                (Work::Transfer, transfer.boxed())
            }
            Step::SendSnapshot(replica) => {
                // A transfer for a cancelled move would wait in the queue, or try to resume for minutes.
                let make = async move {
                    tokio::select! {
                        biased;
                        sent = handle.group.create_replica(token, replica) => outcome(sent),
                        () = until_unlisted(&kv, handle.id(), replica) => {
                            Outcome::Failed("the record has dropped the replica".into())
                        }
                    }
                };
                (Work::Create(replica), make.boxed())
            }
            Step::Admit(node) => {
                let admit = async move { outcome(admit(&kv.streams, &handle, node, clock).await) };
                (Work::Log, admit.boxed())
            }
            Step::Seal(node) => {
                let origin = origins.iter().find(|origin| origin.node == node)?;
                if origin.state == OriginState::Sealing {
                    // The origin has left the cluster. The folding task completes the seal.
                    let at = self.held_by_any(origin)?;
                    // It may have lost a decision. A seal would tell the session of that commit that the base has it.
                    if handle.group.locks().borrow().has_unfinished(node, Timestamp::MAX)
                        && !InjectedBug::OpenCoordinatorSealed.is_on()
                    {
                        return None;
                    }
                    kv.streams.stop_on_behalf(handle.id(), origin.admission(), at);
                    return None;
                }
                let sealed = handle.proposer.propose_entry(Body::Seal(origin.admission()));
                (Work::Log, async move { outcome(sealed.await) }.boxed())
            }
            Step::Finish => (Work::Record, self.write(|record, members| record.finish(members))),
            Step::Drop(replica) => {
                let drop = |record: &RangeRecord, members: Members<'_>| {
                    record.drop_leaving(replica, members)
                };
                (Work::Record, self.write(drop))
            }
        })
    }

    /// The highest origin timestamp that any member holds of an origin that has left. `None` until all have
    /// reported.
    fn held_by_any(&self, origin: &Origin) -> Option<Timestamp> {
        let members = self.configuration.members().into_iter();
        let members = members.filter(|member| !self.directory.is_gone(member.node));
        let held = members.map(|member| {
            let held = &self.answers.get(&member)?.held;
            let held = held.iter().find(|held| held.origin == origin.node.0)?;
            Some(Timestamp(held.up_to))
        });
        held.collect::<Option<Vec<_>>>()?.into_iter().max()
    }

    /// Applies `change` to the record, given the committed members, and writes the result.
    fn write(
        &self,
        change: impl FnOnce(&RangeRecord, Members<'_>) -> Result<RangeRecord, ChangeError>,
    ) -> BoxFuture<'static, Outcome> {
        let Configuration { voters, learners, .. } = &**self.configuration;
        let changed = change(self.record, Members { voters, learners });
        let (kv, record) = (Arc::clone(self.kv), Arc::clone(self.record));
        async move {
            let changed = match changed {
                Ok(changed) => changed,
                Err(error) => return Outcome::Failed(error.to_string()),
            };
            replace_record(kv, record, changed).await
        }
        .boxed()
    }
}

/// Writes a range's record, unless it has changed since `old`.
pub(super) async fn replace_record(
    kv: Arc<Kv>,
    old: Arc<RangeRecord>,
    new: RangeRecord,
) -> Outcome {
    outcome(meta::replace_range(&kv, &old, &new).await)
}

/// Resolves when the range's record does not list the replica.
async fn until_unlisted(kv: &Kv, range: RangeId, replica: ReplicaId) {
    let is_listed = |record: &Arc<RangeRecord>| record.held().any(|held| held == replica);
    let mut directories = kv.cluster.catalog.watch();
    drop(directories.wait_for(|directory| !directory.range(range).is_some_and(is_listed)).await);
}

fn outcome<T, E: std::fmt::Display>(result: Result<T, E>) -> Outcome {
    match result {
        Ok(_) => Outcome::Done,
        Err(error) => Outcome::Failed(error.to_string()),
    }
}

/// Folds every origin up to `clock`, and then admits `node` as an origin.
async fn admit(
    streams: &Streams,
    handle: &Replica,
    node: NodeId,
    clock: Timestamp,
) -> Result<(), String> {
    let mut origins = handle.group.origins();
    let give_up = Instant::now() + FOLD_TIMEOUT;
    loop {
        let mut missing = OriginTimestamps::default();
        for origin in origins.borrow_and_update().iter() {
            if origin.state < OriginState::Sealed && origin.folded < clock {
                missing.advance(origin.node, clock);
            }
        }
        if missing == OriginTimestamps::default() {
            break;
        }
        if Instant::now() > give_up {
            return Err("timed out waiting to fold the local writes of the other origins".into());
        }
        let folded = async {
            streams.propose_fold(handle.id(), missing).await?;
            drop(timeout(RETRY_INTERVAL, origins.changed()).await);
            Ok::<(), latitude_types::Error>(())
        };
        if let Ok(Err(error)) = timeout(2 * RETRY_INTERVAL, folded).await {
            return Err(error.to_string());
        }
    }
    handle
        .proposer
        .propose_entry(Body::Admit(node))
        .await
        .map(drop)
        .map_err(|error| error.to_string())
}
