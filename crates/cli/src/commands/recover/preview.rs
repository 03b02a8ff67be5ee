//! Shows what a recovery plan may lose.

use latitude_client::{NodeId, Timestamp};
use latitude_recovery::{Loss, MetaLoss, Plan, Preview};
use serde_json::{Value as Json, json};

use crate::message::printable;
use crate::output::human::count;
use crate::output::table::table;
use crate::text::{date, one_line};

pub(super) fn text(plan: &Plan) -> String {
    let Preview {
        intact,
        losses,
        meta,
        streams,
        renamed,
        unreadable,
        may_split_transactions,
        transactions,
    } = &plan.preview;
    let survivors = names(plan.stores.iter().map(|store| store.node));
    let lost = names(plan.lost.iter().map(|node| node.id));
    let lost = if lost.is_empty() { "none".into() } else { lost.join(", ") };
    let mut lines =
        vec![format!("Survivors: {}. Lost: {lost}.", survivors.join(", ")), String::new()];
    if !losses.is_empty() {
        lines.push("These ranges may lose writes of any level. The survivors have no record of which keys were written.".into());
        lines
            .push(table(["KEYSPACE", "RANGE", "KEYS", "COPY", "MAY LOSE"], losses.iter().map(row)));
        lines.push(String::new());
    }
    if *may_split_transactions {
        lines.push(
            "A transaction may lose its writes in these ranges, and keep those in others.".into(),
        );
    }
    for keys in transactions {
        let keys: Vec<_> = keys
            .iter()
            .map(|(keyspace, key)| {
                format!("{} in {}", one_line(key.as_bytes()), printable(keyspace))
            })
            .collect();
        lines.push(format!(
            "An open transaction may end partly applied. Check its keys afterwards: {}.",
            keys.join(", ")
        ));
    }
    if *intact > 0 {
        lines.push(format!(
            "With a quorum, and so with all strict and sequential writes: {}.",
            count(*intact, "range")
        ));
    }
    for (node, time) in streams {
        lines.push(format!(
            "Causal and eventual writes that {node} accepted after {} may be lost.",
            moment(*time)
        ));
    }
    match meta {
        MetaLoss::None => {}
        MetaLoss::After(time) => lines.push(format!(
            "Changes to keyspaces, users and roles after {} may be lost, so revoked rights may be back.",
            moment(*time)
        )),
        MetaLoss::All => lines.push("No survivor has the meta range: all users, roles and placements are lost.".into()),
    }
    if !renamed.is_empty() {
        lines.push(format!(
            "These keyspaces have lost their names and settings: {}. Plan with --backup to take them from a backup.",
            printable(&renamed.join(", "))
        ));
    }
    for (node, range, error) in unreadable {
        lines.push(format!(
            "The replica of {range} on {node} cannot be read, and is deleted: {}. `latitude salvage` may save its rows.",
            printable(error)
        ));
    }
    lines.join("\n").trim_end().into()
}

fn names(nodes: impl Iterator<Item = NodeId>) -> Vec<String> {
    nodes.map(|node| node.to_string()).collect()
}

fn moment(time: Timestamp) -> String {
    if time == Timestamp::ZERO { "the beginning".into() } else { date(time.unix_ms()) }
}

fn row(loss: &Loss) -> [String; 5] {
    let (copy, lost) = match loss.copy {
        Some((node, time)) => (node.to_string(), format!("writes after {}", moment(time))),
        None => ("none".into(), "everything".into()),
    };
    [printable(&loss.keyspace), loss.range.to_string(), loss.span.to_string(), copy, lost]
}

pub(super) fn json(plan: &Plan) -> Json {
    let Preview {
        intact,
        losses,
        meta,
        streams,
        renamed,
        unreadable,
        may_split_transactions,
        transactions,
    } = &plan.preview;
    let time = |time: &Timestamp| date(time.unix_ms());
    let loss = |loss: &Loss| {
        json!({
            "keyspace": loss.keyspace,
            "range": loss.range.to_string(),
            "start": one_line(loss.span.start()),
            "end": loss.span.end().map(one_line),
            "copy": loss.copy.map(|(node, _)| node.to_string()),
            "complete_to": loss.copy.map(|(_, complete_to)| time(&complete_to)),
        })
    };
    let stream =
        |(node, to): &(NodeId, _)| json!({ "node": node.to_string(), "complete_to": time(to) });
    let unreadable = unreadable.iter().map(|(node, range, error)| {
        json!({ "node": node.to_string(), "range": range.to_string(), "error": error })
    });
    let transactions = transactions.iter().map(|keys| {
        keys.iter()
            .map(|(keyspace, key)| json!({ "keyspace": keyspace, "key": one_line(key.as_bytes()) }))
            .collect::<Vec<_>>()
    });
    json!({
        "survivors": names(plan.stores.iter().map(|store| store.node)),
        "lost": names(plan.lost.iter().map(|node| node.id)),
        "intact_ranges": intact,
        "losses": losses.iter().map(loss).collect::<Vec<_>>(),
        "local_writes": streams.iter().map(stream).collect::<Vec<_>>(),
        "directory": match meta {
            MetaLoss::None => json!({ "state": "intact" }),
            MetaLoss::After(to) => json!({ "state": "partial", "complete_to": time(to) }),
            MetaLoss::All => json!({ "state": "lost" }),
        },
        "may_split_transactions": may_split_transactions,
        "open_transactions": transactions.collect::<Vec<_>>(),
        "renamed_keyspaces": renamed,
        "unreadable_replicas": unreadable.collect::<Vec<_>>(),
    })
}
