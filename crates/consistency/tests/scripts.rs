//! Runs the golden scripts: levels, read-index rounds and ids, step by step.
//!
//! Times are plain milliseconds. `UPDATE_GOLDENFILES=1 cargo test -p latitude-consistency` rewrites the outputs.

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt::Write as _;
use std::time::Duration;

use latitude_consistency::{
    AppliedPosition, Closed, ClosedTimes, KeyspaceLevels, NextRound, Operation, Origin,
    OriginStatus, ROUNDS_IN_FLIGHT_MAX, ReplicaState, RoundId, Rounds, SequentialRead,
    check_id_age, local_id_may_be_dropped, log_id_may_be_dropped, plan, staleness,
};
use latitude_types::{CommitTimestamp, Level, NodeId, Timestamp};

#[derive(goldenscript::Command)]
enum Command {
    /// Creates the keyspace that later requests are for.
    Keyspace {
        #[arg(key)]
        default: Level,
        #[arg(key, optional)]
        log_only: bool,
    },
    /// Plans a read, at a level or none.
    Read { level: Option<Level> },
    /// Plans a write.
    Write { level: Option<Level> },
    /// Plans a conditional write.
    Condition { level: Option<Level> },
    /// Reads arrive.
    Join(Vec<String>),
    /// Starts a round if one may start.
    Start,
    /// Ends a round with an index, or fails it if there is none.
    End {
        round: u64,
        #[arg(key)]
        index: Option<u64>,
    },
    /// A replica applies its log up to an entry, as `term.index`, with this commit timestamp.
    Apply {
        entry: String,
        #[arg(key)]
        commit_ts: u64,
    },
    /// A leader sends a closed timestamp for the log position `term.index`.
    Receive {
        entry: String,
        #[arg(key)]
        closed: u64,
        #[arg(key, optional)]
        requested: u64,
    },

    /// Serves a sequential read with this session timestamp, at the monotonic time `now`.
    Serve {
        #[arg(key, optional)]
        session_ts: u64,
        #[arg(key, optional)]
        now: u64,
        #[arg(key)]
        max_staleness: Option<u64>,
    },
    /// A read's deadline passes while it waits.
    GiveUp { read: String },
    /// Checks an id's age.
    Age {
        #[arg(key)]
        birth: u64,
        #[arg(key)]
        at: u64,
    },
    /// Whether a log id may be dropped.
    DropLog {
        #[arg(key)]
        birth: u64,
        #[arg(key)]
        last_commit_ts: u64,
    },
    /// Whether a local id may be dropped; origins as `status=folded`.
    DropLocal {
        birth: u64,
        last_commit_ts: u64,
        #[arg(key, many, optional)]
        origins: Vec<(String, u64)>,
    },
}

#[derive(Default)]
struct Runner {
    keyspace: Option<KeyspaceLevels>,
    rounds: Rounds<String>,
    started: BTreeMap<u64, RoundId>,
    times: ClosedTimes,
    applied: AppliedPosition,
    last_commit_ts: CommitTimestamp,
}

fn position(entry: &str) -> Result<AppliedPosition, Box<dyn Error>> {
    let (term, index) = entry.split_once('.').ok_or("an entry is term.index")?;
    Ok(AppliedPosition { term: term.parse()?, index: index.parse()? })
}

/// A commit timestamp of node 1.
fn commit_ts(ms: u64) -> CommitTimestamp {
    if ms == 0 {
        CommitTimestamp::ZERO
    } else {
        CommitTimestamp { time: Timestamp::from_ms(ms), node: NodeId(1) }
    }
}

/// A commit timestamp as the scripts show it.
fn display(commit_ts: CommitTimestamp) -> String {
    let all = if commit_ts.node == NodeId(u32::MAX) { " of any node" } else { "" };
    format!("{}{all}", commit_ts.time.ms())
}

fn status(name: &str) -> Result<OriginStatus, Box<dyn Error>> {
    // A digit distinguishes origins of the same status.
    Ok(match name.trim_end_matches(|c: char| c.is_ascii_digit()) {
        "active" => OriginStatus::Active,
        "sealed" => OriginStatus::Sealed,
        "lost" => OriginStatus::Lost,
        "forgotten" => OriginStatus::Forgotten,
        other => return Err(format!("unknown status {other}").into()),
    })
}

impl Runner {
    fn plan(&self, operation: Operation, level: Option<Level>) -> Result<String, Box<dyn Error>> {
        let keyspace = self.keyspace.ok_or("no keyspace")?;
        Ok(match plan(operation, level, keyspace) {
            Ok(plan) => format!("{} {:?}", plan.level, plan.route),
            Err(error) => error.to_string(),
        })
    }
}

impl goldenscript::Runner for Runner {
    type Command = Command;

    fn run(
        &mut self,
        command: &Command,
        _: &goldenscript::Context,
    ) -> Result<String, Box<dyn Error>> {
        let ms = |ms: u64| Timestamp::from_ms(ms);
        let verdict = |may| if may { "may be dropped" } else { "stays" };
        let mut out = String::new();
        match command {
            Command::Keyspace { default, log_only } => {
                self.keyspace = Some(KeyspaceLevels::new(*default, *log_only));
            }
            Command::Read { level } => writeln!(out, "{}", self.plan(Operation::Read, *level)?)?,
            Command::Write { level } => writeln!(out, "{}", self.plan(Operation::Write, *level)?)?,
            Command::Condition { level } => {
                writeln!(out, "{}", self.plan(Operation::ConditionalWrite, *level)?)?;
            }
            Command::Join(reads) => reads.iter().for_each(|read| self.rounds.join(read.clone())),
            Command::Start => match self.rounds.next_round(Duration::ZERO) {
                NextRound::Starts(round) => {
                    self.started.insert(self.started.len() as u64 + 1, round);
                    writeln!(out, "{round} starts; {} wait", self.rounds.waiting())?;
                }
                NextRound::NotBefore(_) | NextRound::No => writeln!(
                    out,
                    "no round starts; {} wait, {} rounds in flight",
                    self.rounds.waiting(),
                    self.rounds.in_flight()
                )?,
            },
            Command::End { round, index } => {
                let round = *self.started.get(round).ok_or("no such round")?;
                let done = self.rounds.completed(round, index.ok_or("no quorum"), Duration::ZERO);
                match done.outcome {
                    Ok(index) => writeln!(out, "{:?} wait for index {index}", done.waiters)?,
                    Err(error) => writeln!(out, "{:?} fail: {error}", done.waiters)?,
                }
            }
            Command::Apply { entry, commit_ts: last } => {
                (self.applied, self.last_commit_ts) = (position(entry)?, commit_ts(*last));
            }
            Command::Receive { entry, closed, requested } => self.times.learn(Closed {
                at: position(entry)?,
                time: ms(*closed),
                requested_at: Duration::from_millis(*requested),
            }),

            Command::Serve { session_ts, now, max_staleness } => {
                let closed = self.times.reached(self.applied);
                let last_commit_ts = self.last_commit_ts;
                let now = Duration::from_millis(*now);
                let staleness = staleness(closed, now, last_commit_ts, 0, None);
                let known = ReplicaState { last_commit_ts, closed, staleness };
                let most = max_staleness.map(Duration::from_millis);
                match known.sequential_read(commit_ts(*session_ts), most) {
                    SequentialRead::Serve { session_ts: new_ts } => {
                        let age = staleness
                            .map_or("of unknown age".into(), |age| format!("{age:?} old at most"));
                        writeln!(out, "served, {age}; session_ts={}", display(new_ts))?;
                    }
                    SequentialRead::Behind { up_to } => {
                        writeln!(out, "waits: closed up to {}", display(up_to))?;
                    }
                    SequentialRead::Stale => {
                        let age = staleness.map_or("unknown".into(), |age| format!("{age:?}"));
                        writeln!(out, "waits: its age may be {age}")?;
                    }
                }
            }
            Command::GiveUp { read } => self.rounds.retain(|waiting| waiting != read),
            Command::Age { birth, at } => match check_id_age(ms(*birth), ms(*at)) {
                Ok(()) => writeln!(out, "accepted")?,
                Err(error) => writeln!(out, "{error}")?,
            },
            Command::DropLog { birth, last_commit_ts } => {
                writeln!(
                    out,
                    "{}",
                    verdict(log_id_may_be_dropped(ms(*birth), ms(*last_commit_ts)))
                )?;
            }
            Command::DropLocal { birth, last_commit_ts, origins } => {
                let origins = origins
                    .iter()
                    .map(|(name, folded)| Ok(Origin { status: status(name)?, folded: ms(*folded) }))
                    .collect::<Result<Vec<_>, Box<dyn Error>>>()?;
                let may = local_id_may_be_dropped(ms(*birth), ms(*last_commit_ts), origins);
                writeln!(out, "{}", verdict(may))?;
            }
        }
        Ok(out)
    }
}

#[test]
fn golden_scripts_match() {
    latitude_kit::scripts::run(env!("CARGO_MANIFEST_DIR"), |_| {
        let rounds = Rounds::new(ROUNDS_IN_FLIGHT_MAX, Duration::ZERO);
        Runner { rounds, ..Runner::default() }
    });
}
