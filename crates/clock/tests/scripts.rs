//! Runs the golden scripts, which step through the clocks of a few nodes.
//!
//! A command's prefix is the node. Times are timestamps as they print, `milliseconds.counter` since 2024, or
//! plain milliseconds. `UPDATE_GOLDENFILES=1 cargo test -p latitude-clock` writes the expected outputs.

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt::Write as _;
use std::sync::Arc;
use std::time::Duration;

use latitude_clock::{
    CheckedBy, HybridClock, MAX_CLOCK_OFFSET_DEFAULT, ManualClock, OffsetQuorum, Reading,
};
use latitude_types::{NodeId, Timestamp};

#[derive(goldenscript::Command)]
enum Command {
    /// Creates a node with this wall clock and this bound on disk.
    Node {
        #[arg(key)]
        wall: u64,
        #[arg(key)]
        bound: Option<String>,
    },
    /// Kills and restarts the node. Only the bound on disk and the wall clock survive.
    Restart,
    /// Persists a new bound, if the clock needs one.
    Persist,
    /// Writes a bound that covers a time.
    Cover { time: String },
    /// Takes a new timestamp.
    Now,
    /// Shows clock and bound.
    Show,
    /// Merges a time without checks.
    Merge { time: String },
    /// Receives a message with another node's current clocks.
    Receive { from: String },
    /// Checks a client's time.
    Admit { time: String },
    /// Advances time on all nodes.
    Pass { ms: u64 },
    /// Sets the node's wall clock.
    Wall { ms: u64 },
    /// Confirms a jump of the wall clock, as a majority with the same time would.
    Follow,
    /// Shows the physical reading, and any unconfirmed jump of the wall clock.
    Physical,
    /// Records the result of a check. `by` is `us` or `peer`.
    Verdict {
        peer: u32,
        #[arg(key)]
        by: String,
        #[arg(key)]
        refused: bool,
    },
    /// A peer leaves the cluster.
    Forget { peer: u32 },
    /// Shows whether the node is unsynced in a cluster of this size.
    Unsynced {
        #[arg(key)]
        of: usize,
    },
}

struct Node {
    physical: Arc<ManualClock>,
    clock: HybridClock,
    disk: Timestamp,
    quorum: OffsetQuorum,
}

#[derive(Default)]
struct Runner {
    nodes: BTreeMap<String, Node>,
}

fn wall_us(ms: u64) -> u64 {
    Timestamp::from_ms(ms).unix_ms() * 1000
}

fn time(text: &str) -> Result<Timestamp, Box<dyn Error>> {
    let (ms, counter) = text.split_once('.').unwrap_or((text, "0"));
    Ok(Timestamp(Timestamp::from_ms(ms.parse()?).0 + counter.parse::<u64>()?))
}

fn start(physical: &Arc<ManualClock>, disk: Timestamp) -> HybridClock {
    HybridClock::start(physical.clone(), disk, MAX_CLOCK_OFFSET_DEFAULT)
}

impl goldenscript::Runner for Runner {
    type Command = Command;

    fn run(
        &mut self,
        command: &Command,
        context: &goldenscript::Context,
    ) -> Result<String, Box<dyn Error>> {
        let name = context.prefix.clone().unwrap_or_default();
        if let Command::Node { wall, bound } = command {
            let disk = bound.as_deref().map(time).transpose()?.unwrap_or_default();
            let physical = Arc::new(ManualClock::new(wall_us(*wall)));
            let clock = start(&physical, disk);
            self.nodes
                .insert(name, Node { physical, clock, disk, quorum: OffsetQuorum::default() });
            return Ok(String::new());
        }
        if let Command::Pass { ms } = command {
            self.nodes.values().for_each(|node| node.physical.advance(Duration::from_millis(*ms)));
            return Ok(String::new());
        }
        let message = match command {
            Command::Receive { from } => {
                Some(self.nodes.get(from).ok_or("no such sender")?.clock.reading())
            }
            _ => None,
        };
        let node = self.nodes.get_mut(&name).ok_or("no such node")?;
        let mut out = String::new();
        match command {
            Command::Node { .. } | Command::Pass { .. } => unreachable!("handled above"),
            Command::Restart => {
                node.clock = start(&node.physical, node.disk);
                writeln!(
                    out,
                    "clock={} settles in {:?}",
                    node.clock.peek(),
                    node.clock.settles_in()
                )?;
            }
            Command::Persist => match node.clock.bound_to_persist() {
                Some(bound) => {
                    node.disk = bound;
                    node.clock.raise_bound(bound);
                    writeln!(out, "bound={bound} on disk")?;
                }
                None => writeln!(out, "bound={} is enough", node.clock.bound())?,
            },
            Command::Cover { time: needed } => {
                node.disk = node.clock.bound_covering(time(needed)?);
                node.clock.raise_bound(node.disk);
                writeln!(out, "bound={} on disk", node.disk)?;
            }
            Command::Now => match node.clock.now() {
                Ok(timestamp) => writeln!(out, "{timestamp}")?,
                Err(error) => writeln!(out, "{error}")?,
            },
            Command::Show => {
                writeln!(out, "clock={} bound={}", node.clock.peek(), node.clock.bound())?;
            }
            Command::Merge { time: remote } => match node.clock.merge(time(remote)?) {
                Ok(()) => writeln!(out, "clock={}", node.clock.peek())?,
                Err(error) => writeln!(out, "{error}")?,
            },
            Command::Receive { .. } => {
                let message: Reading = message.expect("the sender's clocks were read above");
                match node.clock.receive(message) {
                    Ok(()) => writeln!(out, "merged; clock={}", node.clock.peek())?,
                    Err(error) => writeln!(out, "{error}; clock={}", node.clock.peek())?,
                }
            }
            Command::Admit { time: client_time } => {
                writeln!(out, "{:?}", node.clock.admit(time(client_time)?))?;
            }
            Command::Follow => node.clock.follow_wall(),
            Command::Wall { ms } => node.physical.set_wall_us(wall_us(*ms)),
            Command::Physical => {
                let ms = (node.clock.physical_us() - wall_us(0)) / 1000;
                match node.clock.wall_jump_us() {
                    Some(jump) => writeln!(out, "physical={ms}, jumped by {} ms", jump / 1000)?,
                    None => writeln!(out, "physical={ms}")?,
                }
            }
            Command::Verdict { peer, by, refused } => {
                let judge = match by.as_str() {
                    "us" => CheckedBy::Us,
                    "peer" => CheckedBy::Peer,
                    other => return Err(format!("unknown side {other}: use us or peer").into()),
                };
                node.quorum.observe(NodeId(*peer), judge, *refused);
            }
            Command::Forget { peer } => node.quorum.forget(NodeId(*peer)),
            Command::Unsynced { of } => {
                let refused: Vec<_> = node.quorum.refused().collect();
                let verdict = if node.quorum.is_unsynced(*of) { "UNSYNCED" } else { "synced" };
                writeln!(out, "{verdict}, disagrees with {refused:?} of {of}")?;
            }
        }
        Ok(out)
    }
}

#[test]
fn golden_scripts_match() {
    latitude_kit::scripts::run(env!("CARGO_MANIFEST_DIR"), |_| Runner::default());
}
