//! `latitude admin origins`, `seal` and `admit`: list the nodes that accept local writes, and stop or resume one.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use latitude_client::Client;
use latitude_client::wire::{OriginState, OriginStatus};
use latitude_types::{NodeId, RangeId, Timestamp};
use serde_json::{Value as Json, json};

use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::table::{print_all, table};
use crate::output::{Format, Output};
use crate::text::{parse_node, parse_range};
use crate::units::duration;

/// The arguments of `latitude admin origins`.
#[derive(Args, Debug)]
pub(crate) struct OriginsArgs {
    /// Show only the ranges of this keyspace
    #[arg(long, short, value_name = "NAME")]
    keyspace: Option<String>,
}

/// The arguments of `latitude admin seal` and `latitude admin admit`.
#[derive(Args, Debug)]
pub(crate) struct SetOriginArgs {
    /// The node ID, such as n2; see `latitude admin nodes`
    #[arg(value_name = "NODE", value_parser = parse_node)]
    node: NodeId,
    /// Apply only to this range, such as r7 [default: all ranges]
    #[arg(long, value_name = "RANGE", value_parser = parse_range, conflicts_with = "keyspace")]
    range: Option<RangeId>,
    /// Apply only to the ranges of this keyspace
    #[arg(long, short, value_name = "NAME")]
    keyspace: Option<String>,
    /// How long to wait for the change to complete
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = duration)]
    wait: Duration,
}

pub(super) async fn run(
    OriginsArgs { keyspace }: OriginsArgs,
    client: &Client,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    let rows = list(client, &keyspace.unwrap_or_default(), output).await?;
    print_all(&rows, origins_table, origin_json, output)?;
    Ok(Exit::Success)
}

/// Returns the origins of each range, as reported by the node with the highest applied index. Prints an error
/// for each node that cannot be queried.
async fn list(
    client: &Client,
    keyspace: &str,
    output: &mut Output<'_>,
) -> Result<Vec<OriginStatus>, Failure> {
    let mut ranges: BTreeMap<u64, Vec<OriginStatus>> = BTreeMap::new();
    let (mut any_replied, mut last) = (false, None);
    for node in client.admin().nodes().await? {
        match client.origins_at(&node.address, keyspace).await {
            Ok(reply) => {
                any_replied = true;
                let mut of_node: BTreeMap<u64, Vec<OriginStatus>> = BTreeMap::new();
                for origin in reply.origins {
                    of_node.entry(origin.range_id).or_default().push(origin);
                }
                for (range, origins) in of_node {
                    let known = ranges.entry(range).or_default();
                    if applied(&origins) > applied(known) {
                        *known = origins;
                    }
                }
            }
            Err(error) => {
                output.error_line(&format!("{} cannot be queried: {error}", NodeId(node.node)))?;
                last = Some(error);
            }
        }
    }
    match last.filter(|_| !any_replied) {
        Some(error) => Err(error.into()),
        None => Ok(ranges.into_values().flatten().collect()),
    }
}

/// The highest log index that the reporting node has applied.
fn applied(origins: &[OriginStatus]) -> Option<u64> {
    origins.iter().map(|origin| origin.applied_index).max()
}

/// Seals or admits a node in all selected ranges concurrently, and prints each result as it arrives.
pub(super) async fn set(
    client: &Client,
    wanted: OriginState,
    args: SetOriginArgs,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    let SetOriginArgs { node, range, keyspace, wait } = args;
    let ranges: Vec<RangeId> = match range {
        Some(range) => vec![range],
        None => {
            let listed = list(client, &keyspace.unwrap_or_default(), output).await?;
            let of_node = listed.into_iter().filter(|origin| NodeId(origin.node) == node);
            of_node.map(|origin| RangeId(origin.range_id)).collect()
        }
    };
    if ranges.is_empty() {
        return Err(Failure::UsageWithHint {
            message: format!("{node} has never accepted local writes in these ranges"),
            hint: "`latitude admin origins` lists the nodes that do".to_string(),
        });
    }
    let admin = client.admin();
    let one = |range| {
        let admin = &admin;
        async move {
            let set = match wanted {
                OriginState::Sealed => admin.seal(range, node, wait).await,
                _ => admin.admit(range, node, wait).await,
            };
            set.map_err(|error| (range, error))
        }
    };
    let mut in_flight: FuturesUnordered<_> = ranges.into_iter().map(one).collect();
    let mut exit = Exit::Success;
    while let Some(set) = in_flight.next().await {
        match (set, output.format()) {
            (Ok(origin), Format::Text) => output.line(&origin_line(&origin))?,
            (Ok(origin), Format::Json) => output.json(&origin_json(&origin))?,
            (Err((range, error)), _) => {
                output.error_line(&format!("{range}: {error}"))?;
                exit = Exit::of(&error);
            }
        }
    }
    Ok(exit)
}

/// Origins as a table.
fn origins_table(origins: &[OriginStatus]) -> String {
    let header = ["RANGE", "KEYSPACE", "NODE", "STATE", "FOLDED UP TO", "AGE", "LAST WRITE"];
    let row = |of: &OriginStatus| {
        [
            RangeId(of.range_id).to_string(),
            of.keyspace.clone(),
            NodeId(of.node).to_string(),
            origin_state(of),
            Timestamp(of.folded).to_string(),
            format!("{:.1} s", of.folded_age_ms as f64 / 1000.0),
            of.last.map_or("-".to_string(), |last| Timestamp(last).to_string()),
        ]
    };
    table(header, origins.iter().map(row))
}

/// The state of an origin and, while it is sealing, the pending step.
fn origin_state(of: &OriginStatus) -> String {
    match (of.state(), of.last) {
        (OriginState::Unspecified, _) => "-".into(),
        (OriginState::Active, _) => "active".into(),
        (OriginState::Sealing, Some(_)) => "sealing: being folded".into(),
        (OriginState::Sealing, None) if of.live => "sealing: still accepting writes".into(),
        (OriginState::Sealing, None) => format!("sealing: {} is unreachable", NodeId(of.node)),
        (OriginState::Sealed, _) => "sealed".into(),
        (OriginState::Lost, _) => "lost".into(),
    }
}

/// The result of a seal or an admit, as one line.
fn origin_line(of: &OriginStatus) -> String {
    let (node, range, keyspace) = (NodeId(of.node), RangeId(of.range_id), &of.keyspace);
    match (of.state(), of.last) {
        (OriginState::Sealed, Some(last)) => {
            let last = Timestamp(last);
            format!(
                "{node} is sealed in {range} of {keyspace}: all its local writes, up to {last}, are in the Raft log."
            )
        }
        _ => format!("{node} is {} in {range} of {keyspace}.", origin_state(of)),
    }
}

/// An origin as JSON.
fn origin_json(of: &OriginStatus) -> Json {
    json!({
        "range": of.range_id,
        "keyspace": of.keyspace,
        "node": of.node,
        "state": of.state().as_str_name(),
        "folded": of.folded,
        "folded_age_ms": of.folded_age_ms,
        "last": of.last,
        "live": of.live,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origins_show_the_pending_step_of_a_seal() {
        let of = |state: OriginState, last, live| OriginStatus {
            range_id: 7,
            keyspace: "carts".into(),
            node: 2,
            state: state as i32,
            folded: Timestamp::from_ms(5_000).0,
            folded_age_ms: 1_500,
            last,
            applied_index: 9,
            live,
        };
        let table = origins_table(&[
            of(OriginState::Sealing, None, false),
            of(OriginState::Sealed, Some(Timestamp::from_ms(4_000).0), true),
        ]);
        assert!(table.contains("sealing: n2 is unreachable"), "{table}");
        assert!(table.lines().any(|line| line.ends_with("1.5 s  4000.0")), "{table}");
        let sealed = of(OriginState::Sealed, Some(Timestamp::from_ms(4_000).0), true);
        assert_eq!(
            origin_line(&sealed),
            "n2 is sealed in r7 of carts: all its local writes, up to 4000.0, are in the Raft log."
        );
        let active = of(OriginState::Active, None, true);
        assert_eq!(origin_line(&active), "n2 is active in r7 of carts.");
        assert_eq!(origin_json(&sealed)["state"], "ORIGIN_STATE_SEALED");
    }
}
