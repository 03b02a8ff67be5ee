//! `latitude session`: shows and joins session tokens, without a cluster.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use clap::{Args, Subcommand};
use latitude_client::Session;
use latitude_consistency::Token;
use latitude_types::{CommitTimestamp, Error, OriginTimestamps, Reason, Timestamp};
use serde_json::{Value as Json, json};

use crate::exit::Exit;
use crate::failure::Failure;
use crate::flags::OutputArgs;
use crate::output::{Format, Output};
use crate::session_file::session_of;
use crate::text::date;

pub(super) const EXAMPLES: &str = "\
In a session, each command sees the effects of earlier reads and writes, whichever node serves it. The state of a \
session is a token. `--session FILE` stores the token in a file, which several commands can share, even concurrently.

Examples:
  latitude put greeting hello --session mine
  latitude get greeting --level sequential --session mine
  latitude session show mine
  latitude session join mine yours > ours";

/// The arguments of `latitude session`.
#[derive(Args, Debug)]
pub struct SessionArgs {
    #[command(subcommand)]
    command: SessionCommand,
    #[command(flatten)]
    pub(super) output: OutputArgs,
}

/// The subcommands of `latitude session`. None of them contacts a cluster.
#[derive(Subcommand, Debug)]
enum SessionCommand {
    /// Decode a session token and print its timestamps and dependencies
    #[command(after_help = SHOW_EXAMPLES)]
    Show {
        /// A session file or a token
        #[arg(value_name = "FILE|TOKEN", allow_hyphen_values = true)]
        session: String,
    },
    /// Merge sessions, and print a token that covers all their reads and writes
    #[command(after_help = JOIN_EXAMPLES)]
    Join {
        /// Session files or tokens
        #[arg(value_name = "FILE|TOKEN", required = true, allow_hyphen_values = true)]
        sessions: Vec<String>,
    },
}

const SHOW_EXAMPLES: &str = "\
The output has these lines:
  clock              the highest node clock that the session has observed
  session timestamp  its position in the order of strict and sequential operations
  log                the last Raft log entry that it depends on, per range
  commits            the last transaction that it has seen before its keys were unlocked, per node
  seen               the last local (causal or eventual) write that it depends on, per node
  own writes         its own last local write, per node
  read               the last local write that it has read before its fold, per node
  ..., others        a bound that covers all ranges or nodes that are not listed

Examples:
  latitude session show mine
  latitude session show mine --output json";

const JOIN_EXAMPLES: &str = "\
Examples:
  latitude session join mine yours > ours";

pub(super) fn run(args: &SessionArgs, output: &mut Output<'_>) -> Result<Exit, Failure> {
    match &args.command {
        SessionCommand::Show { session } => {
            let token = decode(&session_of(session)?)?;
            match (output.format(), token) {
                (Format::Text, Some(token)) => output.line(&session_text(&token))?,
                (Format::Text, None) => output.note("the session is empty")?,
                (Format::Json, token) => {
                    output.json(&token.as_ref().map(session_json))?;
                }
            }
        }
        SessionCommand::Join { sessions } => {
            let joined = Session::new();
            for session in sessions {
                joined.join(&session_of(session)?)?;
            }
            match (output.format(), joined.token()) {
                (Format::Text, Some(token)) => output.line(&token)?,
                (Format::Text, None) => output.note("the sessions are empty")?,
                (Format::Json, token) => output.json(&json!({ "token": token }))?,
            }
        }
    }
    Ok(Exit::Success)
}

/// Decodes the session's token. Returns `None` for an empty session.
fn decode(session: &Session) -> Result<Option<Token>, Failure> {
    let Some(text) = session.token() else { return Ok(None) };
    let bytes = BASE64
        .decode(text)
        .map_err(|_| Error::new(Reason::Internal, "the session token is not base64"))?;
    Ok(Some(Token::decode(&bytes)?))
}

/// A token as an aligned block of text.
fn session_text(token: &Token) -> String {
    let deps = token.deps();
    let mut block = String::new();
    let mut add_line = |label: &str, text: String| block += &format!("{label:<18} {text}\n");
    add_line("cluster", token.cluster.id.to_string());
    add_line("incarnation", token.cluster.incarnation.to_string());
    add_line("clock", time(token.clock()));
    add_line("session timestamp", stamp(token.session_ts()));
    for entry in &deps.log {
        add_line("log", format!("{}{} {}", entry.range, entry.epoch, stamp(entry.commit_ts)));
    }
    for (keyspace, floor) in deps.floors.by_keyspace() {
        add_line("log, keyspace", format!("{keyspace} {}", stamp(*floor)));
    }
    add_line("log, others", stamp(deps.floors.common()));
    let (seen, commits) = writes_and_commits(&deps.seen);
    for (node, position) in &commits.by_node {
        add_line("commits", format!("{node} {}", time(*position)));
    }
    for (label, positions) in [("seen", &seen), ("own writes", token.own()), ("read", token.read())]
    {
        for (node, position) in &positions.by_node {
            add_line(label, format!("{node} {}", time(*position)));
        }
        add_line(&format!("{label}, others"), time(positions.floor));
    }
    block.truncate(block.trim_end().len());
    block
}

/// Separates the local writes from the transactions that were acknowledged before their Finish.
fn writes_and_commits(seen: &OriginTimestamps) -> (OriginTimestamps, OriginTimestamps) {
    let mut writes = seen.clone();
    writes.by_node.retain(|(node, _)| node.origin() == *node);
    (writes, OriginTimestamps { by_node: seen.decisions().collect(), floor: Timestamp::ZERO })
}

/// A token as JSON.
fn session_json(token: &Token) -> Json {
    let deps = token.deps();
    let (seen, commits) = writes_and_commits(&deps.seen);
    let log: Vec<_> = deps
        .log
        .iter()
        .map(|entry| {
            json!({ "range": entry.range.0, "epoch": entry.epoch.0, "stamp": stamp_json(entry.commit_ts) })
        })
        .collect();
    let floors = deps.floors.by_keyspace().iter();
    let floors: Vec<_> = floors
        .map(|(keyspace, floor)| json!({ "keyspace_id": keyspace.0, "stamp": stamp_json(*floor) }))
        .collect();
    json!({
        "cluster": token.cluster.id.to_string(),
        "incarnation": token.cluster.incarnation,
        "clock": time_json(token.clock()),
        "stands_at": stamp_json(token.session_ts()),
        "log": log,
        "log_keyspaces": floors,
        "log_others": stamp_json(deps.floors.common()),
        "seen": positions_json(&seen),
        "commits": positions_json(&commits),
        "own_writes": positions_json(token.own()),
        "read_unfolded": positions_json(token.read()),
    })
}

fn time(time: Timestamp) -> String {
    match time {
        Timestamp::ZERO => "none".to_string(),
        time => format!("{time} ({})", date(time.unix_ms())),
    }
}

fn stamp(stamp: CommitTimestamp) -> String {
    match stamp {
        CommitTimestamp::ZERO => "none".to_string(),
        stamp => format!("{stamp} ({})", date(stamp.time.unix_ms())),
    }
}

fn time_json(time: Timestamp) -> Json {
    match time {
        Timestamp::ZERO => Json::Null,
        time => json!({ "time": time.to_string(), "utc": date(time.unix_ms()) }),
    }
}

fn stamp_json(stamp: CommitTimestamp) -> Json {
    let mut object = time_json(stamp.time);
    if !object.is_null() {
        object["node"] = json!(stamp.node.0);
    }
    object
}

fn positions_json(positions: &OriginTimestamps) -> Json {
    let nodes: Vec<_> = positions
        .by_node
        .iter()
        .map(|(node, position)| json!({ "node": node.0, "position": time_json(*position) }))
        .collect();
    json!({ "nodes": nodes, "others": time_json(positions.floor) })
}

#[cfg(test)]
mod tests {
    use latitude_types::{ClusterId, ClusterIdentity, Dependencies, Epoch, NodeId, RangeId};

    use super::*;

    fn token() -> Token {
        let mut token = Token::new(ClusterIdentity { id: ClusterId([7; 16]), incarnation: 2 });
        let stamp = CommitTimestamp { time: Timestamp::from_ms(1000), node: NodeId(2) };
        token.observe_entry(RangeId(4), Epoch(1), stamp);
        let mut deps = Dependencies::default();
        deps.seen.advance(NodeId(3), Timestamp::from_ms(900));
        token.observe_deps(&deps);
        token.observe_clock(Timestamp::from_ms(1300));
        token
    }

    #[test]
    fn a_session_is_shown_with_dates_and_empty_fields() {
        assert_eq!(
            session_text(&token()),
            "\
cluster            07070707070707070707070707070707
incarnation        2
clock              1300.0 (2024-01-01T00:00:01.300Z)
session timestamp  1000.0@n2 (2024-01-01T00:00:01.000Z)
log                r4e1 1000.0@n2 (2024-01-01T00:00:01.000Z)
log, others        none
seen               n3 900.0 (2024-01-01T00:00:00.900Z)
seen, others       none
own writes, others none
read, others       none"
        );
    }

    #[test]
    fn json_has_the_same_fields() {
        let json = session_json(&token());
        assert_eq!(json["stands_at"]["node"], 2);
        assert_eq!(json["log"][0]["range"], 4);
        assert_eq!(json["clock"]["utc"], "2024-01-01T00:00:01.300Z");
        assert_eq!(json["seen"]["nodes"][0]["position"]["time"], "900.0");
        assert_eq!(json["own_writes"]["others"], Json::Null);
    }
}
