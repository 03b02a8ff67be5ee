//! The run of a seed with moves. It has four or six nodes, so that the meta range can move too.
//!
//! Each of its four rounds writes and reads [chains](crate::chains) of one shape, and moves one replica:
//!
//! ```text
//!   an origin lags ─▶ the move begins, and a member lags ─▶ crash or probed cut at one step ─▶ heal ─▶ all agree
//! ```
//!
//! An odd seed ends with a [`retirement`].
//!
//! The run continues after a violation where it can, and reports all violations together.

mod plan;
mod retirement;
mod round;

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use futures::future::try_join_all;
use latitude_client::wire;
use latitude_node::Detours;
use plan::Plan;
use round::Round;

use super::{Outcome, ProbedRanges, SERVED_WITHIN, converge};
use crate::chains::{self, ReadPath};
use crate::cluster::Cluster;
use crate::trace::{Kind, Trace};
use crate::violation::{Check, Violation};
use crate::workload::{Summary, everywhere};

const PROBED: ProbedRanges = ProbedRanges { ranges: 2, keyspaces: 2 };
/// The probed range that moves.
const MOVED: u32 = 0;
/// The probed range that is on every node. Through it, a node follows a new origin before its admission elsewhere.
const SHARED: u32 = 1;
/// The time limit for a healthy node to get a version of the directory.
const AGREED_WITHIN: Duration = Duration::from_secs(15);

/// The results of the rounds so far.
#[derive(Default)]
struct Findings {
    violations: Vec<Violation>,
    judged: BTreeMap<ReadPath, usize>,
    outcomes: [usize; 3],
}

impl Findings {
    fn note(&mut self, result: Result<()>) {
        self.violations.extend(result.err().as_ref().map(Violation::of));
    }
}

pub(super) fn play(seed: u64, detours: Detours, trace: &mut Option<Trace>) -> Result<Outcome> {
    let mut plan = Plan::of(seed);
    plan.layout.detours = detours;
    let mut cluster = Cluster::new(plan.layout.clone());
    *trace = Some(cluster.trace().clone());
    cluster.trace().log(Kind::Fault, &"plan".into(), &"cluster".into(), &format!("{plan:?}"));
    cluster.init()?;
    create_keyspaces(&mut cluster, &plan)?;
    let mut findings = Findings::default();
    let played = play_rounds(&mut cluster, &plan, &mut findings);
    findings.note(played);
    let Findings { violations, judged, outcomes } = findings;
    if let Some(first) = violations.first() {
        let all: Vec<String> = violations.iter().map(Violation::to_string).collect();
        bail!(first.check.found(all.join("\n  ")));
    }
    ensure!(!judged.is_empty(), "the run proves nothing: no reply had to show a cause");
    let summary = Summary { outcomes, by_lease: 0, causality_open: false };
    let faults = plan.rounds.iter().map(|round| round.fault.name()).collect();
    Ok(Outcome { judged, ..Outcome::of(&cluster, summary, faults) })
}

fn play_rounds(cluster: &mut Cluster, plan: &Plan, findings: &mut Findings) -> Result<()> {
    directories_agree(cluster)?;
    for round in &plan.rounds {
        let played = Round::new(cluster, round)?.play(findings);
        if let Some((node, why)) = cluster.failures().pop() {
            bail!(Check::Stopped.found(format!("node {node} stopped without a fault: {why}")));
        }
        played
            .and_then(|()| directories_agree(cluster))
            .with_context(|| format!("in {round:?}"))?;
    }
    converge(cluster)?;
    if plan.layout.seed.is_multiple_of(2) {
        return Ok(());
    }
    retirement::play(cluster, &plan.rounds[0], findings).context("in the retirement")
}

fn create_keyspaces(cluster: &mut Cluster, plan: &Plan) -> Result<()> {
    let probed = |range: u32| wire::CreateKeyspaceRequest {
        name: PROBED.keyspace_of(range),
        ..wire::CreateKeyspaceRequest::default()
    };
    let shared = wire::CreateKeyspaceRequest { place: everywhere(&plan.layout), ..probed(SHARED) };
    let mut requests = vec![probed(MOVED), shared];
    requests.extend(plan.rounds.iter().map(|round| chains::keyspace(round.shape)));
    cluster.run_client(4 * SERVED_WITHIN, |host| async move {
        let admin = host.client.admin();
        try_join_all(requests.into_iter().map(|request| admin.create_keyspace(request))).await?;
        Ok(())
    })?
}

/// Checks that every node gets the newest directory that any node has now.
fn directories_agree(cluster: &mut Cluster) -> Result<()> {
    let (nodes, deadline) = (cluster.nodes(), cluster.now() + AGREED_WITHIN);
    let newest = nodes.iter().filter_map(|node| cluster.directory_version(*node)).max();
    for node in nodes {
        while cluster.directory_version(node) < newest {
            if cluster.now() > deadline {
                let kept = cluster.directory_version(node);
                let message = format!(
                    "n{node} keeps version {kept:?} of the directory, and lacks {newest:?}"
                );
                bail!(Check::Directories.found(message));
            }
            cluster.step()?;
        }
    }
    Ok(())
}
