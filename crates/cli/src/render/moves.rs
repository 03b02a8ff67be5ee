//! Replicas that move, that have moved, and that would.

use latitude_client::wire::{
    BlockedMove, ListMovesReply, MoveState, MoveStatus, PlanReply, PlannedMove,
};
use latitude_types::{NodeId, RangeId};
use serde_json::{Value as Json, json};

use super::admin::table;

/// A number of things: `1 replica`, `2 replicas`.
pub fn count(number: u64, of: &str) -> String {
    if number == 1 { format!("1 {of}") } else { format!("{number} {of}s") }
}

pub(super) fn node(id: u32) -> String {
    if id == 0 { "-".into() } else { NodeId(id).to_string() }
}

/// A size for people: `-` if it is not known.
pub(super) fn size(bytes: u64) -> String {
    match bytes {
        0 => "-".into(),
        bytes if bytes < 1 << 20 => format!("{} KiB", bytes.div_ceil(1 << 10)),
        bytes if bytes < 10 << 30 => format!("{} MiB", bytes >> 20),
        bytes => format!("{} GiB", bytes >> 30),
    }
}

/// A time for people: `12 s`, `3 min`, `5 h`.
pub(super) fn span(ms: u64) -> String {
    match ms / 1000 {
        0..10 => format!("{:.1} s", ms as f64 / 1000.0),
        seconds @ 10..120 => format!("{seconds} s"),
        seconds @ 120..7200 => format!("{} min", seconds / 60),
        seconds => format!("{} h", seconds / 3600),
    }
}

/// Moves as a table.
pub fn moves(reply: &ListMovesReply) -> String {
    let header = ["RANGE", "KEYSPACE", "REASON", "FROM", "TO", "SIZE", "BEGAN", "TOOK", "STATE"];
    let row = |of: &MoveStatus| {
        let state = match of.state() {
            MoveState::Done => "done",
            MoveState::Cancelled => "taken back",
            MoveState::Dropped => "the keyspace was dropped",
            _ => of.progress.as_str(),
        };
        let took = match of.ended_unix_ms {
            0 => "-".into(),
            ended => span(ended.saturating_sub(of.began_unix_ms)),
        };
        [
            RangeId(of.range_id).to_string(),
            of.keyspace.clone(),
            of.reason.clone(),
            node(of.from_node),
            node(of.to_node),
            size(of.bytes),
            format!("{} ago", span(reply.now_unix_ms.saturating_sub(of.began_unix_ms))),
            took,
            state.to_string(),
        ]
    };
    table(header, reply.moves.iter().map(row))
}

/// A move as JSON.
pub fn move_json(of: &MoveStatus) -> Json {
    let known = |number: u64| (number != 0).then_some(number);
    json!({
        "range": of.range_id,
        "keyspace": of.keyspace,
        "reason": of.reason,
        "from_node": known(of.from_node.into()),
        "to_node": known(of.to_node.into()),
        "bytes": known(of.bytes),
        "began_unix_ms": of.began_unix_ms,
        "ended_unix_ms": known(of.ended_unix_ms),
        "state": of.state().as_str_name(),
        "progress": (!of.progress.is_empty()).then_some(&of.progress),
    })
}

/// What keeps replicas from moving: a line for each reason, with the ranges that it concerns.
pub fn blocked_lines(all: &[BlockedMove]) -> Vec<String> {
    let mut reasons: Vec<(&BlockedMove, Vec<String>)> = Vec::new();
    for of in all {
        let range = format!("{} of {}", RangeId(of.range_id), of.keyspace);
        let same =
            reasons.iter_mut().find(|(one, _)| (&one.reason, &one.why) == (&of.reason, &of.why));
        match same {
            Some((_, ranges)) => ranges.push(range),
            None => reasons.push((of, vec![range])),
        }
    }
    let line = |(of, ranges): (&BlockedMove, Vec<String>)| {
        let which = match &ranges[..] {
            [one] => one.clone(),
            [first, others @ ..] => {
                format!("{first} and {}", count(others.len() as u64, "other range"))
            }
            [] => String::new(),
        };
        format!("{which} ({}): {}", of.reason, of.why)
    };
    reasons.into_iter().map(line).collect()
}

/// What would move: a table, its sum, and what cannot.
pub fn plan(plan: &PlanReply) -> String {
    let is_new = |id: u32| plan.new_nodes.iter().find(|new| new.node == id);
    let to = |of: &PlannedMove| match is_new(of.to_node) {
        Some(new) => format!("{} (new, {})", node(of.to_node), new.region),
        None => node(of.to_node),
    };
    let row = |of: &PlannedMove| {
        let what = if of.leader { "prefers to lead" } else { "replica" };
        [
            RangeId(of.range_id).to_string(),
            of.keyspace.clone(),
            of.reason.clone(),
            what.into(),
            node(of.from_node),
            to(of),
            size(of.bytes),
        ]
    };
    let header = ["RANGE", "KEYSPACE", "REASON", "WHAT", "FROM", "TO", "SIZE"];
    let replicas = plan.moves.iter().filter(|of| !of.leader);
    let bytes: u64 = replicas.clone().map(|of| of.bytes).sum();
    let mut text = match plan.moves.len() {
        0 => "Nothing would move.".to_string(),
        _ => format!("{}\n\n", table(header, plan.moves.iter().map(row))),
    };
    let replicas = replicas.count() as u64;
    if replicas > 0 {
        let sum = count(replicas, "replica");
        let verb = if replicas == 1 { "moves" } else { "move" };
        text += &format!("{sum} {verb}, {}, in about {}.", size(bytes), span(plan.takes_ms));
    }
    for blocked in blocked_lines(&plan.blocked) {
        text += &format!("\ncannot move: {blocked}");
    }
    text.trim_end().into()
}

/// What would move, as JSON.
pub fn plan_json(plan: &PlanReply) -> Json {
    let known = |number: u64| (number != 0).then_some(number);
    let one = |of: &PlannedMove| {
        json!({
            "range": of.range_id,
            "keyspace": of.keyspace,
            "reason": of.reason,
            "from_node": known(of.from_node.into()),
            "to_node": known(of.to_node.into()),
            "bytes": of.bytes,
            "leader": of.leader,
        })
    };
    let blocked = |of: &BlockedMove| {
        json!({
            "range": of.range_id,
            "keyspace": of.keyspace,
            "reason": of.reason,
            "why": of.why,
        })
    };
    let new = plan.new_nodes.iter().map(|of| json!({ "node": of.node, "region": of.region }));
    json!({
        "moves": plan.moves.iter().map(one).collect::<Vec<_>>(),
        "blocked": plan.blocked.iter().map(blocked).collect::<Vec<_>>(),
        "new_nodes": new.collect::<Vec<_>>(),
        "takes_ms": plan.takes_ms,
    })
}

#[cfg(test)]
mod tests {
    use latitude_client::wire::NewNode;

    use super::*;

    #[test]
    fn moves_say_why_how_long_and_what_they_wait_for() {
        let of = |state: MoveState, ended_unix_ms, progress: &str| MoveStatus {
            range_id: 7,
            keyspace: "users".into(),
            reason: "balance".into(),
            from_node: 1,
            to_node: 4,
            bytes: 12 << 20,
            began_unix_ms: 1_000_000,
            ended_unix_ms,
            state: state as i32,
            progress: progress.into(),
        };
        let all =
            [of(MoveState::Done, 1_005_200, ""), of(MoveState::Joining, 0, "n4 gets a snapshot")];
        let (listed, now_unix_ms) = (all.to_vec(), 1_200_000);
        let reply = ListMovesReply { moves: listed, paused: false, now_unix_ms };
        assert_eq!(
            moves(&reply),
            "\
RANGE  KEYSPACE  REASON   FROM  TO  SIZE    BEGAN      TOOK   STATE
r7     users     balance  n1    n4  12 MiB  3 min ago  5.2 s  done
r7     users     balance  n1    n4  12 MiB  3 min ago  -      n4 gets a snapshot"
        );
        assert_eq!(move_json(&all[1])["ended_unix_ms"], Json::Null);
    }

    #[test]
    fn a_plan_names_new_nodes_and_what_is_in_the_way() {
        assert_eq!(plan(&PlanReply::default()), "Nothing would move.");
        let one = PlannedMove {
            range_id: 7,
            keyspace: "users".into(),
            reason: "balance".into(),
            from_node: 1,
            to_node: 4,
            bytes: 3 << 20,
            leader: false,
        };
        let blocked = BlockedMove {
            range_id: 8,
            keyspace: "orders".into(),
            reason: "policy".into(),
            why: "there is no node in region mars: start one".into(),
        };
        let reply = PlanReply {
            moves: vec![one],
            blocked: vec![blocked],
            new_nodes: vec![NewNode { node: 4, region: "eu".into() }],
            takes_ms: 10_100,
        };
        assert_eq!(
            plan(&reply),
            "\
RANGE  KEYSPACE  REASON   WHAT     FROM  TO            SIZE
r7     users     balance  replica  n1    n4 (new, eu)  3 MiB

1 replica moves, 3 MiB, in about 10 s.
cannot move: r8 of orders (policy): there is no node in region mars: start one"
        );
    }
}
