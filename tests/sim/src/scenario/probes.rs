//! Sends the requests of the probes of [`latitude_checker::availability`].

use std::time::Duration;

use anyhow::Result;
use futures::future::try_join_all;
use latitude_checker::availability::{Failure, Probe, Promise, Reach};
use latitude_client::{Error, Level, Reason, wire};
use latitude_rpc::ToWire;
use latitude_rpc::pb::v1::command::Operation;
use tokio::time::{sleep, timeout};

use crate::cluster::{ClientHost, Cluster, Pending};
use crate::violation::Check;

/// The probes run this long in a cut, so that its nodes notice it.
const CUT_TIME: Duration = Duration::from_secs(2);
/// The timeout of a causal or eventual attempt in a cut.
const LOCAL_TIMEOUT: Duration = Duration::from_millis(400);
/// The timeout of any other attempt.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The time between two requests of a probe in a cut, and after a failure.
pub(super) const PAUSE: Duration = Duration::from_millis(50);

/// The ranges that the probes use. The caller creates them.
#[derive(Clone, Copy, Debug)]
pub struct ProbedRanges {
    /// The number of ranges.
    pub ranges: u32,
    /// The number of keyspaces, to which these ranges belong in turn.
    pub keyspaces: u32,
}

impl ProbedRanges {
    /// The name of a range's keyspace.
    pub fn keyspace_of(&self, range: u32) -> String {
        format!("probes-{}", range % self.keyspaces)
    }

    /// Runs the probes that have a promise, from clients beside their nodes, and returns them.
    pub fn probe(
        &self,
        cluster: &mut Cluster,
        mut probes: Vec<Probe>,
        promise_of: impl Fn(u32) -> Option<Promise>,
    ) -> Result<Vec<Probe>> {
        let mut clients = Vec::new();
        for node in cluster.nodes() {
            let Some(promise) = promise_of(node) else { continue };
            let here =
                probes.extract_if(.., |probe| probe.node == node && promise.covers(probe.level));
            let (here, probed) = (here.collect::<Vec<_>>(), *self);
            clients.push(cluster.start_client_beside(node, TIMEOUT, |host| async move {
                try_join_all(here.into_iter().map(|probe| probed.drive(&host, probe, promise)))
                    .await
            }));
        }
        while !clients.iter().all(Pending::is_ready) {
            cluster.step()?;
        }
        let probes = clients.iter().filter_map(Pending::take).collect::<Result<Vec<_>>>()?;
        Ok(probes.into_iter().flatten().collect())
    }

    async fn drive(&self, host: &ClientHost, mut probe: Probe, promise: Promise) -> Result<Probe> {
        let send = host.connect(probe.node)?;
        let (is_cut, is_local) = (promise.reach != Reach::All, !probe.level.is_log());
        let within = if is_cut && is_local { LOCAL_TIMEOUT } else { TIMEOUT };
        let until = host.now() + if is_cut { CUT_TIME } else { Duration::ZERO };
        // A new session visits every range. Before the cut, that also waits until its node is an origin of each.
        let visits = if is_local { self.ranges } else { 1 };
        while !probe.may_stop() || probe.visited() < visits || host.now() < until {
            let sent = host.now();
            let reply = timeout(2 * within, Box::pin(send(self.command(&probe, within)?))).await;
            let silent = |_| Err(Error::new(Reason::Unreachable, "the node did not reply"));
            let result = match reply.unwrap_or_else(silent) {
                Ok(reply) => Ok(reply.token.to_vec()),
                Err(error) => {
                    Err(Failure { reason: error.reason.name(), message: error.to_string() })
                }
            };
            if result.is_err() || (is_cut && probe.visited() >= visits) {
                sleep(PAUSE).await;
            }
            let checked = probe.record(&promise, sent, result);
            checked.map_err(|problem| Check::Available.found(problem.to_string()))?;
        }
        Ok(probe)
    }

    fn command(&self, probe: &Probe, within: Duration) -> Result<wire::Command> {
        let request = probe.request();
        let (key, value) = (request.key.into(), probe.value.clone().into());
        let operation = match request.is_write {
            true => Operation::Put(wire::Put { key, value, ..wire::Put::default() }),
            false => Operation::Get(wire::Get { key }),
        };
        Ok(wire::Command {
            keyspace: self.keyspace_of(request.range),
            level: probe.level.to_string().parse::<Level>()?.to_wire(),
            token: probe.token.clone().into(),
            timeout_ms: within.as_millis() as u32,
            receipt: wire::ReceiptDetail::Full as i32,
            // The token of another node would end the promise.
            no_forward: !probe.level.is_log(),
            operation: Some(operation),
            ..wire::Command::default()
        })
    }
}
