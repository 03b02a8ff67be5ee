//! `latitude admin moves`: lists current and recent replica moves.

use latitude_client::Admin;
use latitude_client::wire::{ListMovesReply, MoveState, MoveStatus};
use latitude_types::RangeId;
use serde_json::{Value as Json, json};

use super::rebalancer::PAUSED;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::human::{node, size, span};
use crate::output::table::table;
use crate::output::{Format, Output};

pub(super) async fn run(admin: &Admin, output: &mut Output<'_>) -> Result<Exit, Failure> {
    let reply = admin.moves().await?;
    if output.format() == Format::Text && reply.paused {
        output.note(PAUSED)?;
    }
    if output.format() == Format::Text && reply.moves.is_empty() {
        output.note("no replica has moved yet")?;
        return Ok(Exit::Success);
    }
    match output.format() {
        Format::Text => output.line(&moves_table(&reply))?,
        Format::Json => {
            reply.moves.iter().try_for_each(|of| output.json(&move_json(of)))?;
        }
    }
    Ok(Exit::Success)
}

/// Moves as a table.
fn moves_table(reply: &ListMovesReply) -> String {
    let header = ["RANGE", "KEYSPACE", "REASON", "FROM", "TO", "SIZE", "STARTED", "TOOK", "STATE"];
    let row = |of: &MoveStatus| {
        let state = match of.state() {
            MoveState::Done => "done",
            MoveState::Cancelled => "cancelled",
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moves_show_reason_duration_and_progress() {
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
            moves_table(&reply),
            "\
RANGE  KEYSPACE  REASON   FROM  TO  SIZE    STARTED    TOOK   STATE
r7     users     balance  n1    n4  12 MiB  3 min ago  5.2 s  done
r7     users     balance  n1    n4  12 MiB  3 min ago  -      n4 gets a snapshot"
        );
        assert_eq!(move_json(&all[1])["ended_unix_ms"], Json::Null);
    }
}
