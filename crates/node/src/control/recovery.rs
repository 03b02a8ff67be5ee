//! The state of a node that was started with `--recover`.
//!
//! Such a node opens no replica and does not join its cluster, so its store stands still. It reports the store
//! ([`survey`]), and starts to serve once it has applied a plan ([`apply`]). `latitude_recovery` makes the plan.

mod apply;
mod survey;

use std::sync::Arc;

use latitude_recovery::{StorePlan, Survey};
use latitude_storage::{Lane, offload};
use latitude_types::{Error, Reason};
use tokio::sync::{Mutex, SetOnce};

use crate::cluster::identity::{Identity, Membership};
use crate::cluster::startup::StartupPhase;
use crate::replica::Replicas;

/// The part of the control layer that runs before a node in recovery mode joins its cluster.
pub(crate) struct Recovery {
    replicas: Arc<Replicas>,
    /// Held while the store is read or changed.
    busy: Mutex<()>,
    is_over: SetOnce<()>,
}

impl Recovery {
    pub(crate) fn new(replicas: &Arc<Replicas>) -> Self {
        let is_over = SetOnce::new_with((!replicas.host.config.recover).then_some(()));
        Self { replicas: Arc::clone(replicas), busy: Mutex::default(), is_over }
    }

    /// Resolves when the node may join its cluster.
    pub(crate) async fn wait(&self) {
        if !self.is_over.initialized() {
            tracing::warn!("{}", StartupPhase::Recovering.why());
            self.replicas.cluster.phase.send_replace(Some(StartupPhase::Recovering));
            self.is_over.wait().await;
            self.replicas.cluster.phase.send_replace(Some(StartupPhase::Opening));
        }
    }

    /// Reports the store.
    pub(crate) async fn survey(&self) -> Result<Survey, Error> {
        let _busy = self.busy.lock().await;
        self.read_store().await
    }

    /// Applies a plan, unless the store has done so already, and lets the node serve. With `is_check`, it only
    /// verifies that the plan fits.
    pub(crate) async fn apply(&self, plan: StorePlan, is_check: bool) -> Result<(), Error> {
        let _busy = self.busy.lock().await;
        let (host, cluster) = (&self.replicas.host, &self.replicas.cluster);
        let membership = self.membership()?;
        if (plan.cluster.id, plan.store) != (membership.cluster.id, host.config.store) {
            return Err(refusal("the plan is for another store"));
        }
        if plan.cluster.incarnation < membership.cluster.incarnation {
            return Err(refusal(
                "the plan is older than the last recovery of this store: delete it",
            ));
        }
        let was_applied = membership.cluster == plan.cluster;
        if !was_applied && self.read_store().await?.fingerprint() != plan.fingerprint {
            return Err(refusal(
                "the store has changed since the plan was made: run `latitude recover plan` again",
            ));
        }
        if is_check {
            return Ok(());
        }
        if !was_applied {
            let identity = Identity {
                membership: Some(Membership { cluster: plan.cluster, ..membership }),
                plan: None,
                quarantine: None,
                ..cluster.identity.lock().clone()
            };
            let engine = Arc::clone(&host.engine);
            let stage = move || apply::stage(&*engine.snapshot(), &plan);
            let mut batch =
                offload(&*host.engine, Lane::Background, stage).await.map_err(failed)?;
            identity.stage(&mut batch);
            batch.append(cluster.incarnations.forget_all());
            // One batch, so that a crash leaves the store in the old incarnation or in the new one.
            host.engine.write(batch).map_err(failed)?;
            *cluster.identity.lock() = identity;
            tracing::warn!(
                "the recovery plan was applied: start this node without --recover from now on"
            );
        }
        host.committer.durable().await.map_err(failed)?;
        let _ = self.is_over.set(());
        Ok(())
    }

    fn membership(&self) -> Result<Membership, Error> {
        let membership = self.replicas.cluster.identity.lock().membership.clone();
        membership
            .ok_or_else(|| refusal("the node's store belongs to no cluster: check its --store"))
    }

    async fn read_store(&self) -> Result<Survey, Error> {
        if self.is_over.initialized() {
            return Err(refusal(
                "the node is not in recovery mode: stop it, and start it with --recover",
            ));
        }
        survey::survey(&self.replicas, self.membership()?).await.map_err(|error| {
            refusal(&format!(
                "the store cannot be read ({error}): stop the node, and run `latitude salvage`"
            ))
        })
    }
}

fn refusal(message: &str) -> Error {
    Error::new(Reason::ArgumentInvalid, message)
}

fn failed(error: impl std::fmt::Display) -> Error {
    Error::unknown(Reason::Internal, format!("cannot apply the recovery plan: {error}"))
}
