//! Admits or sheds each command before it is parsed. [`rule`] decides, and this module supplies its inputs.
//!
//! Raft, the meta range and the admin API do not pass through here, so they are never shed.
//! An admitted write may still wait for credit, in the [write queue](crate::host::write_queue).

mod rule;

use std::sync::Arc;
use std::time::Duration;

use latitude_rpc::OperationClass;
use latitude_rpc::pb::v1;
use latitude_rpc::pb::v1::command::Operation;
use latitude_types::{Error, RangeId, Reason};
use parking_lot::Mutex;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use self::rule::{Arrival, DELAY_DRAINED, End, QueueId, Refusal, Rule, Ticket};
use crate::auth::access::Principal;
use crate::cluster::Cluster;
use crate::host::metrics::shedding::Cause;
use crate::host::priority::Priority;
use crate::kv::request::{keyspace_of, timeout_of};

/// The round trips that a request may need on an idle cluster: to be forwarded, to wake its range, to fold and to
/// commit.
const ROUND_TRIPS_MAX: u32 = 4;

/// The requests in flight on this node.
pub(super) struct Admission {
    cluster: Arc<Cluster>,
    rule: Mutex<Rule>,
}

/// Counts a request as in flight until it is dropped.
pub(super) struct Permit<'a> {
    admission: &'a Admission,
    ticket: Ticket,
    end: End,
}

impl Admission {
    pub(super) fn new(cluster: &Arc<Cluster>) -> Self {
        let rule = Rule::new(cluster.host.config.limits.requests_in_flight_max);
        Self { cluster: Arc::clone(cluster), rule: Mutex::new(rule) }
    }

    pub(super) fn in_flight(&self) -> usize {
        self.rule.lock().in_flight()
    }

    /// Shortens a command's timeout by the time that it has waited on this node. Fails if none is left.
    pub(super) fn deduct_wait(
        &self,
        command: &mut v1::Command,
        waited: Duration,
    ) -> Result<(), Error> {
        let left_ms = self.timeout(command).as_millis().saturating_sub(waited.as_millis());
        if left_ms == 0 {
            self.cluster.host.metrics.shedding.count(Cause::Deadline);
            let message = "the deadline passed before the node could start the request: send fewer \
                requests at once, or use a longer timeout";
            // Not `DEADLINE_PAST`: the locks and aggregates of the SDK continue only after this reason.
            return Err(Error::new(Reason::DeadlineExceeded, message));
        }
        command.timeout_ms = left_ms as u32;
        Ok(())
    }

    /// Admits a command. Replaces its tag by the id of its sender, so that a node to which it is forwarded can tell
    /// this node's clients apart.
    pub(super) fn admit(
        &self,
        principal: &Principal,
        command: &mut v1::Command,
        now: Instant,
    ) -> Result<Permit<'_>, Error> {
        if !principal.is_node() {
            let hash = |text: &str| xxh3_64(text.as_bytes()) >> 32;
            command.tag = (principal.user().map_or(0, hash) << 32) | hash(principal.from());
        }
        let class = command.operation.as_ref().map(|operation| operation.traits().class);
        let arrival = Arrival {
            connection: command.tag as u32,
            user: (command.tag >> 32) as u32,
            queue: QueueId { range: self.range(command), wire_level: command.level, class },
            priority: Priority::of(command),
            timeout: self.timeout(command),
        };
        let admitted = self.rule.lock().admit(arrival, now - self.cluster.host.started);
        let ticket = admitted.map_err(|refusal| self.shed(refusal))?;
        Ok(Permit { admission: self, ticket, end: End::Other })
    }

    fn timeout(&self, command: &v1::Command) -> Duration {
        timeout_of(command, self.cluster.host.config.limits.default_timeout)
    }

    /// The range of a command's first key. The client's own route saves the lookup.
    fn range(&self, command: &v1::Command) -> Option<RangeId> {
        if command.range_id != 0 {
            return Some(RangeId(command.range_id));
        }
        let key = command.operation.as_ref()?.first_key()?;
        let directory = self.cluster.catalog.current();
        let keyspace = directory.keyspace(keyspace_of(command), None).ok()?;
        Some(directory.range_at(keyspace.id, key)?.id)
    }

    fn shed(&self, Refusal { cause, retry_after }: Refusal) -> Error {
        self.cluster.host.metrics.shedding.count(cause);
        let message =
            format!("the node sheds load, because {}: wait and retry", cause.description());
        Error::new(Reason::TooManyRequests, message).retry_after(retry_after)
    }

    /// The part of a request's duration that distance does not explain.
    fn queueing_delay(&self, took: Duration) -> Duration {
        // The rule treats all short delays alike, and reading the round trips takes a lock.
        if took < DELAY_DRAINED {
            return took;
        }
        took.saturating_sub(ROUND_TRIPS_MAX * self.cluster.peers.distance_max())
    }
}

impl Permit<'_> {
    /// Records the result of the command.
    pub(super) fn on_result(&mut self, command: &v1::Command, error: Option<&Error>) {
        let is_write = |operation: &Operation| operation.traits().class == OperationClass::Write;
        let is_throttled = self.admission.cluster.host.are_writes_throttled()
            && command.operation.as_ref().is_some_and(is_write);
        self.end = match error.map(|error| error.reason) {
            // It may have waited for a replica that is down.
            _ if command.ack_replicas > 1 => End::Other,
            // The throttle delays writes on purpose, and bounds its own queue.
            _ if is_throttled => End::Other,
            None => End::Served,
            Some(Reason::DeadlineExceeded) => End::TimedOut,
            Some(_) => End::Other,
        };
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        let now = self.admission.cluster.host.started.elapsed();
        let took = now.saturating_sub(self.ticket.began);
        let delay = self.admission.queueing_delay(took);
        self.admission.rule.lock().finish(&self.ticket, self.end, delay, now);
    }
}
