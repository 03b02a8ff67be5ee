//! A last round, in which a keyspace is dropped and a node leaves while long sessions depend on both.
//!
//! ```text
//!   sessions pass through the keyspace ─▶ drop, decommission ─▶ a link lags ─▶ crash or cut ─▶ both are retired
//! ```

use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use futures::future::{AbortHandle, Abortable};
use latitude_client::{NodeId, RangeId, wire};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::plan::{Fault, RoundPlan};
use super::{Findings, PROBED, SHARED, directories_agree};
use crate::chains::{self, Chains};
use crate::cluster::Cluster;
use crate::scenario::SERVED_WITHIN;
use crate::seeds::derive;
use crate::violation::Check;

/// The time for which the clients run before the drop, in the fault, and after the retirement.
const PHASE: Duration = Duration::from_secs(5);
const RETIRED_WITHIN: Duration = Duration::from_secs(180);

/// Plays the round with the shape, the lag and the kind of fault of an earlier one.
pub(super) fn play(cluster: &mut Cluster, plan: &RoundPlan, findings: &mut Findings) -> Result<()> {
    let mut random = SmallRng::seed_from_u64(derive(cluster.layout().seed, "retirement"));
    let origins = recreate(cluster, chains::keyspace(plan.shape))?;
    let (leaver, relay) = (origins[random.random_range(0..3)], PROBED.keyspace_of(SHARED));
    let mut chains = Chains::new(plan.shape, origins.clone(), origins[0]);
    chains.relay = Some(relay.clone());
    let (chains, (workload, registration)) = (Rc::new(chains), AbortHandle::new_pair());
    let of_client = Rc::clone(&chains);
    let client = cluster.start_client(PHASE, move |host| async move {
        let ended = Abortable::new(Box::pin(of_client.run(&host)), registration).await;
        // The connections close only while the host runs.
        tokio::time::sleep(PHASE / 10).await;
        ended.unwrap_or(Ok(()))
    });
    cluster.place_near_all_nodes(client.host());
    cluster.run_for(PHASE)?;

    let dropped = drop_keyspace(cluster, relay)?;
    cluster.run_client(SERVED_WITHIN, move |host| async move {
        host.client.admin().set_node(NodeId(leaver), wire::NodeState::Leaving).await
    })??;
    plan.origin_lag.begin(cluster, origins[1], origins[0]);
    cluster.run_for(Duration::from_millis(random.random_range(0..10_000)))?;
    let victim = random.random_range(1..=cluster.layout().nodes);
    match plan.fault {
        Fault::Crash(how) => cluster.crash(victim, how),
        Fault::Cut => cluster.isolate(victim),
    }
    cluster.run_for(PHASE)?;
    cluster.heal();
    cluster.remove_all_delays();
    cluster.restart(victim);
    findings.note(until_retired(cluster, dropped, leaver));

    let staying: Vec<u32> = origins.into_iter().filter(|node| *node != leaver).collect();
    plan.origin_lag.begin(cluster, staying[1], staying[0]);
    chains.lagging.set(staying[0]);
    chains.nodes.replace(staying);
    cluster.run_for(PHASE)?;
    workload.abort();
    cluster.run_for(PHASE / 5)?;
    findings.violations.extend(chains.judge(&mut findings.judged));
    client.take().context("the client has no result")?
}

/// Replaces a keyspace with an empty one of the same name. Returns the voters of its first range.
fn recreate(cluster: &mut Cluster, request: wire::CreateKeyspaceRequest) -> Result<Vec<u32>> {
    let name = request.name.clone();
    drop_keyspace(cluster, name.clone())?;
    directories_agree(cluster)?;
    cluster.run_client(SERVED_WITHIN, |host| async move {
        host.client.admin().create_keyspace(request).await
    })??;
    directories_agree(cluster)?;
    let range = cluster.first_range(1, &name).context("the new keyspace is missing")?;
    cluster.voters(range).context("the new range has no replica")
}

/// Returns the keyspace's first range.
fn drop_keyspace(cluster: &mut Cluster, name: String) -> Result<RangeId> {
    let ranges = cluster.expect_drop(1, &name).context("a keyspace is missing")?;
    cluster.run_client(SERVED_WITHIN, |host| async move {
        host.client.admin().drop_keyspace(&name).await
    })??;
    Ok(ranges[0])
}

fn until_retired(cluster: &mut Cluster, range: RangeId, leaver: u32) -> Result<()> {
    let deadline = cluster.now() + RETIRED_WITHIN;
    for node in cluster.nodes().into_iter().filter(|node| *node != leaver) {
        while !cluster.has_retired(node, range, leaver) {
            if cluster.now() > deadline {
                bail!(
                    Check::Directories
                        .found(format!("n{node} does not retire {range} and n{leaver}"))
                );
            }
            cluster.step()?;
        }
    }
    Ok(())
}
