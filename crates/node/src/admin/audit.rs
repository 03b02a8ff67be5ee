//! Audits: checks that the replicas of a range hold the same data.
//!
//! ```text
//!   operator ─▶ any node ── start ──▶ leader ─▶ a log entry at index i ─▶ each replica computes a checksum
//!                  │                                                      of its base right after i
//!                  └─ polls each replica for the result of i, until it has one or the deadline passes
//! ```
//!
//! [`latitude_range::Auditor`] defines the checksum, and [`latitude_range::differing`] decides which replicas
//! differ. A replica that differs is only reported. It keeps serving until an operator rebuilds it.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use latitude_consensus::AuditOutcome;
use latitude_directory::RangeRecord;
use latitude_range::{AUDIT_FORMAT, Audit, Audited, Body, differing};
use latitude_rpc::pb::peer::audit_answer::Outcome;
use latitude_rpc::pb::{peer as pb, v1};
use latitude_types::{Error, KeyspaceId, NodeId, RangeId, Reason, ReplicaId};
use prost::Message as _;
use tokio::time::{Instant, sleep, timeout_at};

use crate::cluster::Cluster;
use crate::host::Host;
use crate::replica::Replicas;

/// The timeout of an audit whose request sets none.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);
/// A replica that does not reply for this long is skipped.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// The first and the longest pause between polls of a replica. The pause doubles each time.
const POLL_BACKOFF: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(500));

/// One replica's checksum, or the reason why it has none.
struct ReplicaResult {
    replica: ReplicaId,
    role: i32,
    outcome: Result<Audited, Missing>,
}

enum Missing {
    /// Its base is damaged.
    Unreadable(String),
    NotCompared(String),
}

/// Compares the replicas of a range.
///
/// # Errors
/// Fails if the range does not exist, or if no leader starts the audit in time. Replicas that could not be
/// compared are listed in the reply.
pub(crate) async fn run(
    replicas: &Replicas,
    request: v1::AuditRequest,
) -> Result<v1::AuditReply, Error> {
    let range = RangeId(request.range_id);
    let (catalog, missing) = (&replicas.cluster.catalog, || {
        Error::new(Reason::ArgumentInvalid, format!("there is no range {range}"))
    });
    let record = catalog.current().range(range).cloned().ok_or_else(missing)?;
    let timeout = match request.timeout_ms {
        0 => DEFAULT_TIMEOUT,
        ms => Duration::from_millis(u64::from(ms)),
    };
    let deadline = Instant::now() + timeout;
    let compare = async {
        let index = begin(replicas, &record, deadline).await?;
        let poll = |replica| poll_replica(replicas, range, replica, index, deadline);
        let found = join_all(record.replicas().map(poll)).await;
        Ok::<_, Error>(reply(&replicas.cluster, &record, index, found))
    };
    // The range may merge meanwhile, or its keyspace may be dropped.
    let ended = catalog.wait_for(|directory| directory.range(range).is_none().then_some(()));
    let reply = tokio::select! {
        biased;
        reply = compare => reply?,
        () = ended => return Err(missing()),
    };
    record_verdict(&replicas.host, &reply);
    Ok(reply)
}

/// Handles a peer's request to start an audit or to report its local result.
pub(crate) async fn on_request(
    replicas: &Replicas,
    range: RangeId,
    question: Bytes,
) -> Result<pb::AuditAnswer, Error> {
    let malformed = |error: prost::DecodeError| Error::new(Reason::Malformed, error.to_string());
    let question = pb::AuditQuestion::decode(question).map_err(malformed)?;
    serve_locally(replicas, range, question).await
}

async fn serve_locally(
    replicas: &Replicas,
    range: RangeId,
    question: pb::AuditQuestion,
) -> Result<pb::AuditAnswer, Error> {
    let Some(handle) = replicas.get(range) else {
        let quarantined = replicas.quarantined.lock().get(&range).cloned();
        return Err(match quarantined {
            Some(why) => Error::new(Reason::ReplicaQuarantined, why),
            None => Error::new(Reason::RangeNotHere, format!("no replica of range {range} here")),
        });
    };
    let index = match question.index {
        Some(index) => index,
        None => {
            handle.proposer.propose_entry(Body::Audit(Audit { format: AUDIT_FORMAT })).await?.index
        }
    };
    // Read the index first: once the entry is applied, its audit is registered or never will be.
    let applied_index = handle.group.applied_position().0.index;
    let outcome = match handle.group.audit(index) {
        Some(AuditOutcome::Done(Audited { checksum, rows, keys })) => {
            Some(Outcome::Sum(pb::AuditSum { checksum, rows, keys }))
        }
        Some(AuditOutcome::Unreadable(why)) => {
            replicas.report_damage(&handle, &why);
            Some(Outcome::Unreadable(why))
        }
        Some(AuditOutcome::Skipped(why)) => Some(Outcome::NotMade(why)),
        None if applied_index >= index => Some(Outcome::NotMade(
            "it restarted during the audit, or installed a later snapshot".into(),
        )),
        Some(AuditOutcome::InProgress) | None => None,
    };
    Ok(pb::AuditAnswer { index, applied_index, role: handle.role() as i32, outcome })
}

async fn query(
    replicas: &Replicas,
    node: NodeId,
    range: RangeId,
    index: Option<u64>,
) -> Result<pb::AuditAnswer, String> {
    let question = pb::AuditQuestion { index };
    if replicas.cluster.node() == Ok(node) {
        serve_locally(replicas, range, question).await.map_err(|error| error.to_string())
    } else {
        replicas.cluster.peers.audit(node, range, question).await.map_err(|error| error.0)
    }
}

/// Starts an audit on the range's leader. Returns the index of its log entry.
async fn begin(replicas: &Replicas, record: &RangeRecord, deadline: Instant) -> Result<u64, Error> {
    let mut refusals = BTreeMap::new();
    loop {
        for node in replicas.likely_leaders(record) {
            let until = deadline.min(Instant::now() + REPLY_TIMEOUT);
            let result = timeout_at(until, query(replicas, node, record.id, None)).await;
            match result.unwrap_or_else(|_| Err("timed out".into())) {
                Ok(answer) => return Ok(answer.index),
                Err(why) => refusals.insert(node, why),
            };
        }
        if Instant::now() + POLL_BACKOFF.1 >= deadline {
            let reasons: Vec<_> =
                refusals.iter().map(|(node, why)| format!("{node}: {why}")).collect();
            let message = format!(
                "timed out starting an audit of range {}: {}",
                record.id,
                reasons.join("; ")
            );
            return Err(Error::new(Reason::DeadlineExceeded, message));
        }
        sleep(POLL_BACKOFF.1).await;
    }
}

/// Polls one replica until it has a result or times out.
async fn poll_replica(
    replicas: &Replicas,
    range: RangeId,
    replica: ReplicaId,
    index: u64,
    deadline: Instant,
) -> ReplicaResult {
    let mut role = v1::Role::Unspecified as i32;
    let mut why = "it is unreachable".to_string();
    let (mut last_reply, mut pause) = (Instant::now(), POLL_BACKOFF.0);
    let outcome = loop {
        let until = deadline.min(last_reply + REPLY_TIMEOUT);
        match timeout_at(until, query(replicas, replica.node, range, Some(index))).await {
            Err(_) => break Err(Missing::NotCompared(why)),
            Ok(Err(refused)) => why = refused,
            Ok(Ok(answer)) => {
                (last_reply, role) = (Instant::now(), answer.role);
                match answer.outcome {
                    Some(Outcome::Sum(pb::AuditSum { checksum, rows, keys })) => {
                        break Ok(Audited { checksum, rows, keys });
                    }
                    Some(Outcome::Unreadable(why)) => break Err(Missing::Unreadable(why)),
                    Some(Outcome::NotMade(why)) => break Err(Missing::NotCompared(why)),
                    None if answer.applied_index < index => {
                        why = format!(
                            "it had applied its log only up to index {} at the deadline",
                            answer.applied_index
                        );
                    }
                    None => why = "it did not finish reading its rows in time".into(),
                }
            }
        }
        // The timeout above never fires for this node's own replica, which answers without waiting.
        if Instant::now() >= deadline.min(last_reply + REPLY_TIMEOUT) {
            break Err(Missing::NotCompared(why));
        }
        sleep(pause).await;
        pause = (pause * 2).min(POLL_BACKOFF.1);
    };
    ReplicaResult { replica, role, outcome }
}

fn reply(
    cluster: &Cluster,
    record: &RangeRecord,
    index: u64,
    found: Vec<ReplicaResult>,
) -> v1::AuditReply {
    let directory = cluster.catalog.current();
    let region = |node| directory.node(node).map_or_else(String::new, |node| node.region.clone());
    let keyspace = directory.keyspaces().find(|keyspace| keyspace.id == record.keyspace);
    let keyspace = match keyspace {
        Some(keyspace) => keyspace.name.clone(),
        None if record.keyspace == KeyspaceId::META => "(meta)".into(),
        None => String::new(),
    };
    let audited = found.iter().filter_map(|of| Some((of.replica, *of.outcome.as_ref().ok()?)));
    let differ = differing(&audited.collect());
    let replicas = found.into_iter().map(|ReplicaResult { replica, role, outcome }| {
        let mut audit = v1::ReplicaAudit {
            node: replica.node.0,
            generation: replica.generation.0,
            region: region(replica.node),
            role,
            differs: differ.contains(&replica),
            ..v1::ReplicaAudit::default()
        };
        match outcome {
            Ok(Audited { checksum, rows, keys }) => {
                (audit.checksum, audit.rows, audit.keys) = (Some(checksum), rows, keys);
            }
            Err(Missing::Unreadable(why)) => (audit.differs, audit.why) = (true, why),
            Err(Missing::NotCompared(why)) => audit.why = why,
        }
        audit
    });
    let mut reply = v1::AuditReply {
        range_id: record.id.0,
        epoch: record.epoch.0,
        keyspace,
        index,
        replicas: replicas.collect(),
        ..v1::AuditReply::default()
    };
    let verdict = if reply.replicas.iter().any(|replica| replica.differs) {
        v1::AuditVerdict::Differs
    } else if reply.replicas.iter().any(|replica| replica.checksum.is_none()) {
        v1::AuditVerdict::Incomplete
    } else {
        v1::AuditVerdict::Equal
    };
    reply.set_verdict(verdict);
    reply
}

/// Counts the verdict, and logs an alarm for each replica that differs.
fn record_verdict(host: &Host, reply: &v1::AuditReply) {
    host.metrics.observe_audit(match reply.verdict() {
        v1::AuditVerdict::Equal => "equal",
        v1::AuditVerdict::Differs => "differs",
        v1::AuditVerdict::Incomplete | v1::AuditVerdict::Unspecified => "incomplete",
    });
    for replica in reply.replicas.iter().filter(|replica| replica.differs) {
        tracing::error!(
            range = %RangeId(reply.range_id),
            node = %NodeId(replica.node),
            index = reply.index,
            checksum = ?replica.checksum,
            why = replica.why,
            "ALARM: an audit found a replica that differs from the others"
        );
    }
}
