//! One move, with its lags, its fault and its clients.

use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use futures::future::{AbortHandle, Abortable};
use latitude_checker::availability::{Probe, Promise, Reach, writes_in_faults};
use latitude_client::wire::command::Operation;
use latitude_client::{Level, NodeId, RangeId, wire};
use latitude_rpc::ToWire;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use tokio::time::sleep;

use super::plan::{Fault, Lag, Moved, Role, RoundPlan};
use super::{Findings, MOVED, PROBED, SHARED};
use crate::chains::{self, Chains};
use crate::cluster::{ClientHost, Cluster, Move, MoveStep, Pending};
use crate::scenario::SERVED_WITHIN;
use crate::seeds::derive;
use crate::trace::Kind;
use crate::violation::Check;

/// The clients connect, and load and read their cache, before the first lag.
const WARM_UP: Duration = Duration::from_secs(3);
/// The origin lags this long before the move.
const LAG_TIME: Duration = Duration::from_secs(3);
/// A lag can stall a move. The round then continues after this time.
const STEP_WITHIN: Duration = Duration::from_secs(10);
/// The length of a fault without probes.
const FAULT_TIME: Duration = Duration::from_secs(4);
/// The clients continue this long after the fault, while nodes catch up.
const CATCH_UP: Duration = Duration::from_secs(1);
/// The time between two requests for the move. The new origin writes half as often.
const PAUSE: Duration = Duration::from_millis(100);

/// A round whose roles have nodes.
pub(super) struct Round<'a> {
    cluster: &'a mut Cluster,
    plan: &'a RoundPlan,
    moving: Move,
    victim: u32,
    /// The senders and receivers of the two lags.
    origin_link: (u32, u32),
    member_link: (u32, u32),
    /// Whether the victim is cut off, has both probed ranges throughout, and gets no replica.
    is_probed: bool,
    chains: Rc<Chains>,
}

impl<'a> Round<'a> {
    pub(super) fn new(cluster: &'a mut Cluster, plan: &'a RoundPlan) -> Result<Self> {
        let keyspace = chains::keyspace(plan.shape).name;
        let mut nodes = cluster.nodes();
        nodes.shuffle(&mut SmallRng::seed_from_u64(derive(cluster.layout().seed, &keyspace)));
        let range_of =
            |keyspace: &str| cluster.first_range(1, keyspace).context("a keyspace is missing");
        let voters_of = |range: RangeId| -> Result<Vec<u32>> {
            let mut voters = cluster.voters(range).context("a range has no replica")?;
            voters[1..].sort_by_key(|voter| nodes.iter().position(|node| node == voter));
            Ok(voters)
        };
        let (chained, probed) = (range_of(&keyspace)?, range_of(&PROBED.keyspace_of(MOVED))?);
        let range = match plan.moved {
            Moved::Chains => chained,
            Moved::Probed => probed,
            Moved::Meta => RangeId::META,
        };
        let (voters, mut origins) = (voters_of(range)?, voters_of(chained)?);
        let (leader, bystander) = (voters[0], voters[1]);
        let old = if plan.moves_leader { leader } else { voters[2] };
        let new = *nodes.iter().find(|node| !voters.contains(node)).context("no node is spare")?;
        let victim = match plan.victim {
            Role::Leader => leader,
            Role::Old => old,
            Role::New => new,
            Role::Bystander => bystander,
        };
        let is_probed = plan.fault == Fault::Cut
            && voters_of(probed)?.contains(&victim)
            && victim != new
            && (victim, range) != (old, probed);
        let origin_link = (origins[1], origins[0]);
        let member_link = (leader, if victim == leader { bystander } else { victim });
        origins.extend((range == chained).then_some(new));
        let chains = Rc::new(Chains::new(plan.shape, origins, origin_link.1));
        let moving = Move { range, old, new };
        Ok(Self { cluster, plan, moving, victim, origin_link, member_link, is_probed, chains })
    }

    /// Plays the round until the move has ended in a healthy cluster.
    pub(super) fn play(mut self, findings: &mut Findings) -> Result<()> {
        let played = self.move_under_faults(findings);
        findings.violations.extend(self.chains.judge(&mut findings.judged));
        for (total, count) in findings.outcomes.iter_mut().zip(self.chains.outcomes.take()) {
            *total += count;
        }
        played
    }

    fn move_under_faults(&mut self, findings: &mut Findings) -> Result<()> {
        let (plan, nodes) = (self.plan, self.cluster.nodes());
        let sessions = self.probe(self.new_sessions(), Reach::All)?;
        let (client, workload) = self.start_client();
        self.cluster.run_for(WARM_UP)?;
        self.lag(self.origin_link, plan.origin_lag);
        self.cluster.run_for(LAG_TIME)?;
        if !plan.keeps_origin_lag {
            self.cluster.remove_all_delays();
        }
        self.run_until(plan.lags_from, &nodes)?;
        self.lag(self.member_link, plan.member_lag);
        let witnesses = if plan.awaits_victim { vec![self.victim] } else { nodes.clone() };
        self.run_until(plan.step, &witnesses)?;
        findings.note(self.inject_fault(sessions).with_context(|| format!("in {plan:?}")));

        self.cluster.heal();
        self.cluster.remove_all_delays();
        self.cluster.restart(self.victim);
        self.cluster.run_for(CATCH_UP)?;
        workload.abort();
        // The planner may also cancel the move, if the new node was unreachable.
        let deadline = self.cluster.now() + 2 * SERVED_WITHIN;
        while !client.is_ready() || !self.cluster.is_at_rest(self.moving) {
            if self.cluster.now() > deadline {
                bail!(Check::Served.found(format!("{:?} does not end", self.moving)));
            }
            self.cluster.step()?;
        }
        client.take().context("the client has no result")?
    }

    /// Starts a client that is near every node. It requests the move after [`LAG_TIME`].
    fn start_client(&mut self) -> (Pending<Result<()>>, AbortHandle) {
        let (chains, moving) = (Rc::clone(&self.chains), self.moving);
        let (handle, registration) = AbortHandle::new_pair();
        let client = self.cluster.start_client(FAULT_TIME, move |host| async move {
            let workload = futures::future::try_join3(
                Box::pin(chains.run(&host)),
                Box::pin(write_at_new_origin(&host, moving.new, MOVED)),
                Box::pin(write_at_new_origin(&host, moving.new, SHARED)),
            );
            let (worked, requested) = futures::future::join(
                Abortable::new(workload, registration),
                Box::pin(request_move(&host, moving)),
            )
            .await;
            // The connections close only while the host runs.
            sleep(PAUSE).await;
            worked.map_or(requested, |ended| ended.map(drop))
        });
        self.cluster.place_near_all_nodes(client.host());
        (client, handle)
    }

    fn lag(&mut self, (from, to): (u32, u32), lag: Lag) {
        lag.begin(self.cluster, from, to);
        self.chains.lagging.set(to);
    }

    /// Runs until one of these nodes has reached a step, or for [`STEP_WITHIN`].
    fn run_until(&mut self, step: MoveStep, nodes: &[u32]) -> Result<()> {
        let (cluster, moving) = (&mut *self.cluster, self.moving);
        let deadline = cluster.now() + STEP_WITHIN;
        loop {
            let reached = nodes.iter().filter_map(|node| cluster.progress(*node, moving)).max();
            if reached >= Some(step) || cluster.now() > deadline {
                let text = format!("{moving:?} awaits {step:?}, and {nodes:?} have {reached:?}");
                cluster.trace().log(Kind::Fault, &"move".into(), &"cluster".into(), &text);
                return Ok(());
            }
            cluster.step()?;
        }
    }

    fn inject_fault(&mut self, sessions: Vec<Probe>) -> Result<()> {
        match self.plan.fault {
            Fault::Crash(how) => {
                self.cluster.crash(self.victim, how);
                self.chains.nodes.borrow_mut().retain(|node| *node != self.victim);
            }
            Fault::Cut => self.cluster.isolate(self.victim),
        }
        if !self.is_probed {
            return self.cluster.run_for(FAULT_TIME);
        }
        // Delayed bytes still arrive in the cut, so the new sessions may meet a later step.
        writes_in_faults(&self.probe(sessions, Reach::Minority)?)?;
        writes_in_faults(&self.probe(self.new_sessions(), Reach::Minority)?)?;
        Ok(())
    }

    /// A causal and an eventual session at the victim.
    fn new_sessions(&self) -> Vec<Probe> {
        let all = Probe::all_at(self.victim, self.cluster.layout().nodes, PROBED.ranges);
        all.into_iter().filter(|probe| !probe.level.is_log()).collect()
    }

    fn probe(&mut self, sessions: Vec<Probe>, reach: Reach) -> Result<Vec<Probe>> {
        let local_within = if reach == Reach::All { SERVED_WITHIN } else { Duration::ZERO };
        let promise = Promise { reach, local_within, log_within: SERVED_WITHIN, excused: &[] };
        let probed = self.is_probed.then_some(self.victim);
        PROBED.probe(self.cluster, sessions, |node| (Some(node) == probed).then_some(promise))
    }
}

async fn request_move(host: &ClientHost, Move { range, old, new }: Move) -> Result<()> {
    sleep(WARM_UP + LAG_TIME).await;
    let (admin, deadline) = (host.client.admin(), host.now() + 2 * SERVED_WITHIN);
    while let Err(error) = admin.move_replica(range, NodeId(old), NodeId(new), Duration::ZERO).await
    {
        host.log(&format!("{range} does not begin to move: {error}"));
        if host.now() > deadline {
            bail!(Check::Served.found(error.to_string()));
        }
        sleep(PAUSE).await;
    }
    Ok(())
}

/// Keeps sending causal puts to a probed range at the new node, which accepts one as soon as it is an origin.
async fn write_at_new_origin(host: &ClientHost, node: u32, range: u32) -> Result<()> {
    sleep(WARM_UP + LAG_TIME).await;
    let send = host.connect(node)?;
    let put = wire::Put { key: "new origin".into(), ..wire::Put::default() };
    let command = wire::Command {
        keyspace: PROBED.keyspace_of(range),
        level: Level::Causal.to_wire(),
        no_forward: true,
        operation: Some(Operation::Put(put)),
        ..wire::Command::default()
    };
    loop {
        drop(Box::pin(send(command.clone())).await);
        sleep(2 * PAUSE).await;
    }
}
