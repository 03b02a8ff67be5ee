//! Keeps TTLs, locks, watches, transactions and later operations off until every node supports them.
//!
//! This concerns only a cluster whose upgrade is not finished: `init` and `admin upgrade finish` enable them all.

use latitude_directory::{EXPIRY_LEVEL, REGIONS_LEVEL, RELEASE_0_5_LEVEL, SCANS_LEVEL, key};
use latitude_rpc::pb::v1;
use latitude_types::{Error, Outcome, Reason};
use tokio::time::{Instant, timeout_at};

use super::{Kv, meta, quorum};
use crate::cluster::{Cluster, liveness};

/// Checks that every node supports the features. That is enough for reads and watches, which store nothing.
pub(crate) fn check(cluster: &Cluster) -> Result<(), Error> {
    let directory = cluster.catalog.current();
    if directory.has_expiry() {
        return Ok(());
    }
    let why = match cluster.peers.lowest_level(cluster.node()?) {
        (EXPIRY_LEVEL.., _) => return Ok(()),
        // As after a restart of all nodes. No node is known to be old, so a retry may succeed.
        (0, node) => return Err(liveness::version_unknown(node)),
        (_, node) if cluster.peers.state(node).level == 0 => {
            format!(
                "the version of {node} is unknown because it has been unreachable: start or reconnect it"
            )
        }
        (_, node) => format!("{node} runs an older version: upgrade it first"),
    };
    let message = format!(
        "TTLs, locks, watches, transactions and reads of several keys need every node's support, but {why}"
    );
    Err(Error::new(Reason::NotEnabled, message))
}

/// Like [`check`], for a feature with stored forms that older versions cannot read. Its first use writes a
/// marker into the directory, which keeps those versions from running in the cluster.
pub(crate) async fn enable(kv: &Kv, deadline: Instant) -> Result<(), Error> {
    let catalog = &kv.cluster.catalog;
    if catalog.current().has_expiry() {
        return Ok(());
    }
    check(&kv.cluster)?;
    let enabled = async {
        quorum::check_meta(&kv.cluster)?;
        meta::put(kv, &key::expiry(), "true".into()).await?;
        catalog.wait_for(|directory| directory.has_expiry().then_some(())).await;
        Ok(())
    };
    let late = |_| Err(Error::new(Reason::DeadlineExceeded, "the deadline passed"));
    // Boxed, so that this rare path does not enlarge the future of every command.
    timeout_at(deadline, Box::pin(enabled)).await.unwrap_or_else(late).map_err(|error| {
        let message = format!(
            "until `latitude admin upgrade finish` has run, the cluster's first TTL, lock or transaction needs a \
             quorum of the meta range: {}",
            error.message
        );
        Error { message, outcome: Outcome::NotApplied, ..error }
    })
}

/// Rejects an operation until its feature level is enabled. An older node could neither apply it nor serve it.
pub(crate) fn check_operation(cluster: &Cluster, command: &v1::Command) -> Result<(), Error> {
    let of_moment = command.moment.as_ref().map(|_| ("reads at a moment", RELEASE_0_5_LEVEL));
    match of_moment.or_else(|| command.operation.as_ref().and_then(needed_level)) {
        Some((feature, level)) => check_level(cluster, feature, level),
        None => Ok(()),
    }
}

/// Rejects a feature, which is named in the plural, until its level is enabled.
pub(crate) fn check_level(cluster: &Cluster, feature: &str, level: u32) -> Result<(), Error> {
    if cluster.catalog.current().enabled_level() >= level {
        return Ok(());
    }
    let message = format!(
        "{feature} need feature level {level}: upgrade all nodes, and run `latitude admin upgrade finish`"
    );
    Err(Error::new(Reason::NotEnabled, message))
}

/// The newest feature that an operation uses, with its level.
fn needed_level(operation: &v1::command::Operation) -> Option<(&'static str, u32)> {
    let scan = match operation {
        v1::command::Operation::Scan(scan) => Some(scan),
        v1::command::Operation::Query(query) => query.scan.as_ref(),
        _ => None,
    };
    match scan {
        Some(scan) if scan.snapshot => Some(("snapshots of spans", SCANS_LEVEL)),
        Some(scan) if scan.report_marks => Some(("scans in transactions", SCANS_LEVEL)),
        _ => operation.feature_of_level_6().map(|feature| (feature, REGIONS_LEVEL)),
    }
}

#[cfg(test)]
mod tests {
    use v1::command::Operation;

    use super::*;

    #[test]
    fn snapshots_and_marks_need_their_level_but_full_pages_do_not() {
        let snapshot = v1::Scan { snapshot: true, ..Default::default() };
        let operations = [
            Operation::Query(v1::Query { scan: Some(snapshot.clone()), ..Default::default() }),
            Operation::Scan(snapshot),
            Operation::Scan(v1::Scan { report_marks: true, ..Default::default() }),
            Operation::Scan(v1::Scan { full_page: true, ..Default::default() }),
        ];
        let levels = operations.map(|operation| needed_level(&operation).map(|(_, level)| level));
        assert_eq!(levels, [Some(SCANS_LEVEL), Some(SCANS_LEVEL), Some(SCANS_LEVEL), None]);
    }
}
