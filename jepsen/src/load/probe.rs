//! Sends every node a read and a write for every range at every level.
//!
//! One success per level and node proves little: the node may serve the ranges that it leads, but fail to
//! forward requests for the others.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Result;
use latitude_checker::history::{MicroOp, Value};
use latitude_client::{Session, wire};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

use super::Workload;
use super::keys::LETTERS;
use super::transport::{Completion, Seen, Transport, read};
use crate::raw::Raw;
use crate::target::Target;

/// A part of every key that the probe uses.
pub(super) const PROBE: &str = "-probe-";
/// The timeout of one attempt.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
/// The time between two attempts.
const PAUSE: Duration = Duration::from_millis(250);

/// Returns the kinds of request that did not succeed `within` this time in a workload's keyspace, such as
/// `strict writes at n2`. The probe's keys end with `tag`, and appear in no history.
///
/// # Errors
/// If an address is invalid, or a node gives a reply that no correct database gives.
pub async fn unserved(
    target: &Target,
    workload: Workload,
    tag: usize,
    within: Duration,
) -> Result<BTreeSet<String>> {
    let deadline = Instant::now() + within;
    let mut probes = JoinSet::new();
    for (name, address) in target.nodes() {
        let transport = Transport::Node(Raw::over(target.net(), address)?, ATTEMPT_TIMEOUT);
        for &level in workload.levels() {
            for (kind, op) in LETTERS.iter().flat_map(|first| operations(workload, *first, tag)) {
                let (transport, what) =
                    (transport.clone(), format!("{} {kind} at {name}", level.name()));
                let served = async move {
                    let (mut session, seen) = (Session::new(), Seen::default());
                    while let Completion::Failed(_) =
                        transport.execute(workload, level, &mut session, &op, &seen).await?
                    {
                        sleep(PAUSE).await;
                    }
                    anyhow::Ok(None)
                };
                let served = timeout_at(deadline, Box::pin(served));
                probes.spawn(async move { served.await.unwrap_or(Ok(Some(what))) });
            }
        }
    }
    probes.join_all().await.into_iter().filter_map(Result::transpose).collect()
}

fn operations(workload: Workload, first: u8, tag: usize) -> [(&'static str, MicroOp); 2] {
    let key = format!("{}{PROBE}{tag}", char::from(first));
    let read = read(&key, Value::Absent);
    let write = match workload.value_type() {
        wire::ValueType::Register => MicroOp::Write { key, value: 1 },
        wire::ValueType::Flag => MicroOp::Enable { key },
        _ => MicroOp::Add { key, amount: 1 },
    };
    [("reads", read), ("writes", write)]
}
