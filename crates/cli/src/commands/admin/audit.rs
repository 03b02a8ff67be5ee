//! `latitude admin audit`: compares the replicas of each range.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use futures::StreamExt;
use latitude_client::Admin;
use latitude_client::wire::{AuditReply, AuditVerdict, RangeStatus, ReplicaAudit, Role};
use latitude_types::{Epoch, Generation, NodeId, RangeId, ReplicaId};
use serde_json::{Value as Json, json};

use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::table::table;
use crate::output::{Format, Output};
use crate::text::parse_range;
use crate::units::duration;

/// The arguments of `latitude admin audit`.
#[derive(Args, Debug)]
pub(crate) struct AuditArgs {
    /// Audit only the ranges of this keyspace
    #[arg(long, short, value_name = "NAME", conflicts_with = "range")]
    keyspace: Option<String>,
    /// Audit only this range, such as r7
    #[arg(long, value_name = "RANGE", value_parser = parse_range)]
    range: Option<RangeId>,
    /// How long to wait for the replicas of each range
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = duration)]
    wait: Duration,
}

/// The number of ranges that are audited concurrently.
const AUDITS_IN_FLIGHT: usize = 4;

/// Audits ranges concurrently, and prints the results in order.
pub(super) async fn run(
    args: AuditArgs,
    admin: &Admin,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    let AuditArgs { keyspace, range: only, wait } = args;
    let ranges = match only {
        Some(range) => vec![RangeStatus { range_id: range.0, ..RangeStatus::default() }],
        None => admin.ranges(keyspace.as_deref().unwrap_or_default()).await?,
    };
    let audits = ranges.into_iter().map(|listed| async move {
        let range = RangeId(listed.range_id);
        match only {
            Some(_) => (range, admin.audit(range, Some(wait)).await),
            None => (range, admin.audit_listed(&listed, Some(wait)).await),
        }
    });
    let mut audits = futures::stream::iter(audits).buffered(AUDITS_IN_FLIGHT);
    let (mut exit, mut shown) = (Exit::Success, BTreeSet::new());
    while let Some((range, found)) = audits.next().await {
        match found {
            // Both halves of a merge lead to one range.
            Ok(found) if !shown.insert((found.range_id, found.verdict)) => {}
            Ok(found) => {
                exit = worse(exit, of_verdict(found.verdict()));
                match output.format() {
                    Format::Text => output.line(&audit_text(&found))?,
                    Format::Json => output.json(&audit_json(&found))?,
                }
            }
            Err(error) if only.is_some() => return Err(error.into()),
            Err(error) => {
                // The results of the other ranges are still useful.
                exit = worse(exit, Exit::of(&error));
                output.error_line(&format!("{range} could not be audited: {error}"))?;
            }
        }
    }
    Ok(exit)
}

/// The exit code for a verdict.
fn of_verdict(verdict: AuditVerdict) -> Exit {
    match verdict {
        AuditVerdict::Equal => Exit::Success,
        AuditVerdict::Differs => Exit::No,
        AuditVerdict::Incomplete | AuditVerdict::Unspecified => Exit::Unavailable,
    }
}

/// The more serious of two exit codes. Differing replicas outrank an incomplete audit.
fn worse(one: Exit, other: Exit) -> Exit {
    match (one, other) {
        (Exit::No, _) | (_, Exit::No) => Exit::No,
        (Exit::Success, other) => other,
        (one, _) => one,
    }
}

/// The audit of one range as text: a summary line and a table of the replicas.
fn audit_text(found: &AuditReply) -> String {
    let range = format!("{}{}", RangeId(found.range_id), Epoch(found.epoch));
    let replicas = found.replicas.iter();
    let named = |which: fn(&ReplicaAudit) -> bool| {
        let nodes = replicas.clone().filter(|replica| which(replica));
        nodes.map(|replica| NodeId(replica.node).to_string()).collect::<Vec<_>>().join(", ")
    };
    let missing = named(|replica| replica.checksum.is_none() && !replica.differs);
    let mut verdict = match found.verdict() {
        AuditVerdict::Equal => "equal".to_string(),
        AuditVerdict::Differs => format!("DIFFERS: {}", named(|replica| replica.differs)),
        AuditVerdict::Incomplete | AuditVerdict::Unspecified => "incomplete".into(),
    };
    if !missing.is_empty() {
        verdict += &format!("; not compared: {missing}");
    }
    let first = format!("{range} of {} at index {}: {verdict}", found.keyspace, found.index);
    let header = ["NODE", "REGION", "ROLE", "KEYS", "ROWS", "CHECKSUM", ""];
    let row = |replica: &ReplicaAudit| {
        let (node, generation) = (NodeId(replica.node), Generation(replica.generation));
        let count = |count: u64| replica.checksum.map_or("-".to_string(), |_| count.to_string());
        let remark = match (replica.differs, replica.checksum) {
            (true, Some(_)) => "DIFFERS".to_string(),
            (true, None) => format!("CANNOT BE READ: {}", replica.why),
            (false, Some(_)) => String::new(),
            (false, None) => format!("not compared: {}", replica.why),
        };
        [
            ReplicaId { node, generation }.to_string(),
            replica.region.clone(),
            role(replica).unwrap_or("-").to_string(),
            count(replica.keys),
            count(replica.rows),
            replica.checksum.map_or("-".to_string(), |checksum| format!("{checksum:016x}")),
            remark,
        ]
    };
    format!("{first}\n{}", table(header, found.replicas.iter().map(row)))
}

fn role(replica: &ReplicaAudit) -> Option<&'static str> {
    match replica.role() {
        Role::Unspecified => None,
        Role::Leader => Some("leader"),
        Role::Follower => Some("follower"),
        Role::Learner => Some("learner"),
    }
}

/// The audit of one range as JSON. Checksums are strings, because some JSON parsers cannot hold 64-bit
/// integers.
fn audit_json(found: &AuditReply) -> Json {
    let replica = |replica: &ReplicaAudit| {
        let counted = |count: u64| replica.checksum.map(|_| count);
        json!({
            "node": replica.node,
            "generation": replica.generation,
            "region": replica.region,
            "role": role(replica),
            "differs": replica.differs,
            "checksum": replica.checksum.map(|checksum| format!("{checksum:016x}")),
            "rows": counted(replica.rows),
            "keys": counted(replica.keys),
            "why": (!replica.why.is_empty()).then_some(&replica.why),
        })
    };
    json!({
        "range": found.range_id,
        "epoch": found.epoch,
        "keyspace": found.keyspace,
        "index": found.index,
        "verdict": match found.verdict() {
            AuditVerdict::Equal => "equal",
            AuditVerdict::Differs => "differs",
            AuditVerdict::Incomplete | AuditVerdict::Unspecified => "incomplete",
        },
        "replicas": found.replicas.iter().map(replica).collect::<Vec<_>>(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn differing_replicas_decide_the_exit_code() {
        let exits = |verdicts: &[AuditVerdict]| {
            verdicts.iter().map(|verdict| of_verdict(*verdict)).fold(Exit::Success, worse)
        };
        use AuditVerdict::{Differs, Equal, Incomplete};
        assert_eq!(exits(&[Equal, Equal]), Exit::Success);
        assert_eq!(exits(&[Equal, Incomplete, Equal]), Exit::Unavailable);
        assert_eq!(exits(&[Incomplete, Differs, Equal]), Exit::No);
        assert_eq!(exits(&[Differs, Incomplete]), Exit::No);
    }

    #[test]
    fn an_audit_lists_differing_and_uncompared_replicas() {
        let replica = |node, checksum| ReplicaAudit {
            node,
            generation: 1,
            region: "eu".into(),
            role: Role::Follower as i32,
            checksum,
            rows: 12,
            keys: 10,
            ..ReplicaAudit::default()
        };
        let gone = |node| ReplicaAudit { role: 0, why: "n4 is gone".into(), ..replica(node, None) };
        let malformed = ReplicaAudit { differs: true, ..gone(5) };
        let mut found = AuditReply {
            range_id: 7,
            epoch: 2,
            keyspace: "users".into(),
            index: 99,
            replicas: vec![replica(1, Some(0xab)), replica(2, Some(0xab)), gone(4)],
            verdict: AuditVerdict::Incomplete as i32,
        };
        assert_eq!(
            audit_text(&found),
            "\
r7e2 of users at index 99: incomplete; not compared: n4
NODE  REGION  ROLE      KEYS  ROWS  CHECKSUM
n1g1  eu      follower  10    12    00000000000000ab
n2g1  eu      follower  10    12    00000000000000ab
n4g1  eu      -         -     -     -                 not compared: n4 is gone"
        );
        found.replicas[1] = ReplicaAudit { differs: true, ..replica(2, Some(0xac)) };
        found.replicas.push(malformed);
        found.set_verdict(AuditVerdict::Differs);
        let text = audit_text(&found);
        assert!(
            text.starts_with("r7e2 of users at index 99: DIFFERS: n2, n5; not compared: n4"),
            "{text}"
        );
        assert!(text.contains("00000000000000ac  DIFFERS"), "{text}");
        assert!(text.ends_with("CANNOT BE READ: n4 is gone"), "{text}");
        let json = audit_json(&found);
        assert_eq!(json["verdict"], "differs");
        assert_eq!(json["replicas"][1]["checksum"], "00000000000000ac");
        assert_eq!(
            (&json["replicas"][2]["checksum"], &json["replicas"][2]["rows"]),
            (&Json::Null, &Json::Null)
        );
    }
}
