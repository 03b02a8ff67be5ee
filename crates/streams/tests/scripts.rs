//! Runs the scripts under `tests/scripts`, which step through the frontiers, watermarks and visible deltas of
//! a few nodes.
//!
//! A command's prefix is the node, a letter. Origin timestamps and log times are bare numbers.
//!
//! ```text
//! x: assign 100 r1 after="y@90 r3@50"  timestamps a write in r1; it depends on y up to 90, and on r3's log
//! x: synced 100                        every write up to 100 is on disk
//! x: advance 110                       promises that nothing at or below 110 will be assigned
//! z: base r1 x=40 y=40                 z's base of r1 has folded this far; adds the range and its origins to z
//! z: log r3 50                         z has applied r3's log up to 50
//! z: receive x from=40 to=100          stores and syncs a stretch of x's stream; by default from z's stored part to D
//!       ranges="r1 r2" dropped=r1@80   the stretch covers these ranges; x has dropped r1's deltas up to 80
//! z: receive x via=y                   the same, relayed by y; if y lacks the beginning, z skips ahead if it can
//! z: stored r1 x                       prints the completely stored part of x's stream in r1, and W
//! z: drop r1 x=80                      drops folded deltas up to 80 from the store
//! z: leave r1                          removes z's replica of r1
//! z: read r1 seen="x@100"              a causal read by a session with these dependencies
//! z: write seen="x@100"                a causal write: every range here must have the dependencies
//! z: overlay r1                        prints the visible and the invisible deltas of r1
//! ```
//!
//! The runner prints each change of an origin's V, with the dependencies that block it. It refuses a stretch
//! beyond D, which no node would send.
//!
//! `UPDATE_GOLDENFILES=1 cargo test -p latitude-streams scripts` rewrites the outputs.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::fmt::Write as _;

use goldenscript::{ArgumentConsumer, Command, Context};
use latitude_streams::{Frontier, Visible, Watermarks};
use latitude_types::{CommitTimestamp, Dependencies, Epoch, NodeId, RangeId, Timestamp};

type Result<T, E = Box<dyn Error>> = std::result::Result<T, E>;

#[test]
fn golden_scripts_match() {
    latitude_kit::scripts::run(env!("CARGO_MANIFEST_DIR"), |_| Runner::default());
}

/// The range, origin and origin timestamp of a delta.
type Place = (RangeId, NodeId, Timestamp);

#[derive(Default)]
struct Runner {
    nodes: BTreeMap<NodeId, Node>,
}

/// A node, and the local writes that it has accepted.
#[derive(Default)]
struct Node {
    frontier: Frontier,
    watermarks: Watermarks,
    visible: Visible,
    /// The applied commit timestamp of each range.
    logs: BTreeMap<RangeId, Timestamp>,
    /// Its own stream: the range of each write, and its dependencies.
    accepted: BTreeMap<Timestamp, (RangeId, Dependencies)>,
    /// The unfolded deltas that it holds of other origins.
    overlay: BTreeSet<Place>,
    /// The deltas of other origins in its store, folded or not.
    stored: BTreeMap<Place, Dependencies>,
    /// The last printed V of each origin.
    printed_v: BTreeMap<NodeId, Timestamp>,
}

/// A piece of an origin's stream.
struct Stretch {
    from: Timestamp,
    to: Timestamp,
    ranges: Vec<RangeId>,
    dropped: BTreeMap<RangeId, Timestamp>,
    deltas: Vec<(Place, Dependencies)>,
}

impl goldenscript::Runner for Runner {
    type Command = Command;

    fn run(&mut self, command: &Command, context: &Context) -> Result<String> {
        let here = node(context.prefix.as_deref().ok_or("missing node prefix")?)?;
        let mut args = command.consume_args();
        let mut out = String::new();
        if command.name == "receive" {
            let origin = node(args.next_pos().ok_or("missing origin")?)?;
            let stretch = match args.take_key("via").map(node).transpose()? {
                Some(relay) => self.relayed(here, origin, relay, &mut out)?,
                None => Some(self.stretch(here, origin, &mut args)?),
            };
            if let Some(stretch) = stretch {
                self.at(here).receive(origin, &stretch, &mut out)?;
            }
        } else {
            self.at(here).run(here, &command.name, &mut args, &mut out)?;
        }
        args.reject_next()?;
        self.at(here).advance_visible(here, &mut out)?;
        Ok(out)
    }
}

impl Runner {
    fn at(&mut self, node: NodeId) -> &mut Node {
        self.nodes.entry(node).or_default()
    }

    fn stretch(
        &mut self,
        here: NodeId,
        origin: NodeId,
        args: &mut ArgumentConsumer<'_>,
    ) -> Result<Stretch> {
        let durable = self.at(origin).frontier.durable();
        let watermarks = &self.at(here).watermarks;
        let known = (1..=9).map(RangeId).filter(|range| watermarks.of(*range, origin).is_some());
        let ranges: Vec<_> = match args.take_key("ranges") {
            Some(ranges) => ranges.split(' ').map(range).collect::<Result<_>>()?,
            None => known.collect(),
        };
        let streamed =
            ranges.iter().filter_map(|range| Some(watermarks.stored(*range, origin)?.1)).min();
        let from =
            args.take_key("from").map(time).transpose()?.or(streamed).ok_or("missing from=")?;
        let to = args.take_key("to").map(time).transpose()?.unwrap_or(durable);
        if to > durable {
            return Err(format!("D of {} is {} only", name(origin), durable.0).into());
        }
        let dropped: BTreeMap<_, _> = pairs(args.take_key("dropped").unwrap_or_default())
            .map(|(of, up_to)| Ok((range(of)?, time(up_to)?)))
            .collect::<Result<_>>()?;
        let stream = self.at(origin).accepted.range(from.next()..=to.max(from));
        let deltas = stream
            .filter(|(_, (of, _))| ranges.contains(of))
            .filter(|(at, (of, _))| dropped.get(of).is_none_or(|up_to| *at > up_to))
            .map(|(at, (of, deps))| ((*of, origin, *at), deps.clone()))
            .collect();
        Ok(Stretch { from, to, ranges, dropped, deltas })
    }

    /// The stretch that a relay sends, or `None` if it refuses a part of the request.
    fn relayed(
        &mut self,
        here: NodeId,
        origin: NodeId,
        relay: NodeId,
        out: &mut String,
    ) -> Result<Option<Stretch>> {
        let after: BTreeMap<_, _> = (1..=9)
            .filter_map(|range| {
                let range = RangeId(range);
                Some((range, self.at(here).watermarks.stored(range, origin)?.1))
            })
            .collect();
        let from = *after.values().min().ok_or("no range here has this origin")?;
        let of_relay = self.at(relay);
        let mut to = None::<Timestamp>;
        let mut refused = BTreeMap::new();
        for (range, after) in &after {
            match of_relay.watermarks.stored(*range, origin) {
                Some((above, streamed)) if from.max(*after) >= above => {
                    to = Some(to.map_or(streamed, |to| to.min(streamed)));
                }
                kept => drop(refused.insert(*range, kept.map(|(above, _)| above))),
            }
        }
        if !refused.is_empty() {
            for (range, above) in refused {
                let above = above.unwrap_or_default();
                write!(out, "{} stores nothing of r{} up to {}: ", name(relay), range.0, above.0)?;
                let skips = self.at(here).watermarks.skip_to(range, origin, above);
                writeln!(out, "{}", if skips { "skipped ahead" } else { "refused" })?;
            }
            return Ok(None);
        }
        let to = to.unwrap_or(from).max(from);
        let is_sent = |of: RangeId, at: Timestamp| after.contains_key(&of) && at > from && at <= to;
        let deltas = of_relay
            .stored
            .iter()
            .filter(|((of, from, at), _)| *from == origin && is_sent(*of, *at))
            .map(|(place, deps)| (*place, deps.clone()))
            .collect();
        let ranges = after.into_keys().collect();
        Ok(Some(Stretch { from, to, ranges, dropped: BTreeMap::new(), deltas }))
    }
}

impl Node {
    fn run(
        &mut self,
        here: NodeId,
        command: &str,
        args: &mut ArgumentConsumer<'_>,
        out: &mut String,
    ) -> Result<()> {
        match command {
            "assign" => {
                let (origin_ts, of) = (next_time(args)?, next_range(args)?);
                let deps = deps(args.take_key("after").unwrap_or_default())?;
                if self.frontier.assign(origin_ts) {
                    self.accepted.insert(origin_ts, (of, deps));
                    writeln!(out, "D={}", self.frontier.durable().0)?;
                } else {
                    writeln!(out, "not assigned: it is not above the last origin timestamp")?;
                }
            }
            "synced" => {
                self.frontier.synced(next_time(args)?);
                writeln!(out, "D={}", self.frontier.durable().0)?;
            }
            "advance" => {
                let durable = self.frontier.advance(next_time(args)?);
                writeln!(out, "D={}", durable.0)?;
            }
            "base" => {
                let of = next_range(args)?;
                while let Some((origin, up_to)) = args.next_key() {
                    let (origin, up_to) = (node(origin)?, time(up_to)?);
                    self.watermarks.folded(of, origin, up_to);
                    self.visible.folded(of, origin, up_to);
                    self.overlay
                        .retain(|(range, from, at)| (*range, *from) != (of, origin) || *at > up_to);
                }
            }
            "stored" => {
                let (of, origin) =
                    (next_range(args)?, node(args.next_pos().ok_or("missing origin")?)?);
                let (above, streamed) = self
                    .watermarks
                    .stored(of, origin)
                    .ok_or("the range does not have this origin")?;
                let held = self.watermarks.of(of, origin).unwrap_or_default();
                writeln!(out, "({}, {}], W={}", above.0, streamed.0, held.0)?;
            }
            "drop" => {
                let of = next_range(args)?;
                while let Some((origin, up_to)) = args.next_key() {
                    let (origin, up_to) = (node(origin)?, time(up_to)?);
                    self.watermarks.dropped(of, origin, up_to);
                    self.stored.retain(|(range, from, at), _| {
                        (*range, *from) != (of, origin) || *at > up_to
                    });
                }
            }
            "log" => {
                let of = next_range(args)?;
                self.logs.insert(of, next_time(args)?);
            }
            "leave" => {
                let of = next_range(args)?;
                self.watermarks.forget(of);
                self.visible.forget(of);
                self.overlay.retain(|(range, ..)| *range != of);
            }
            "read" => {
                let of = next_range(args)?;
                self.check_deps(here, Some(of), args, out)?;
            }
            "write" => self.check_deps(here, None, args, out)?,
            "overlay" => {
                let of = next_range(args)?;
                let held = self.overlay.iter().copied().filter(|(range, ..)| *range == of);
                let (visible_now, hidden): (Vec<_>, Vec<_>) =
                    held.partition(|(_, origin, at)| *at <= self.visible.of(*origin));
                writeln!(out, "visible: {}; not visible: {}", listed(visible_now), listed(hidden))?;
            }
            other => return Err(format!("unknown command {other}").into()),
        }
        Ok(())
    }

    /// A node processes a stretch, after its deltas are stored and synced.
    fn receive(&mut self, origin: NodeId, stretch: &Stretch, out: &mut String) -> Result<()> {
        let Stretch { from, to, ranges, dropped, deltas } = stretch;
        let places = deltas.iter().map(|(place, _)| *place);
        writeln!(out, "({}, {}]: {}", from.0, to.0, listed(places))?;
        for (place @ (of, _, at), deps) in deltas {
            if self.watermarks.stored(*of, origin).is_some_and(|(_, streamed)| *at > streamed) {
                self.stored.insert(*place, deps.clone());
            }
            if self.watermarks.of(*of, origin).is_some_and(|watermark| *at > watermark) {
                self.visible.hold(*of, origin, *at, deps.clone());
                self.overlay.insert(*place);
            }
        }
        for range in ranges {
            let begins = dropped.get(range).map_or(*from, |up_to| *up_to.max(from));
            let advanced = self.watermarks.advance(*range, origin, begins, *to);
            let (of, at) = (range.0, name(origin));
            match self.watermarks.of(*range, origin) {
                None => writeln!(out, "r{of} does not know {at}")?,
                Some(watermark) if advanced => writeln!(out, "r{of}: W[{at}]={}", watermark.0)?,
                Some(watermark) => {
                    writeln!(
                        out,
                        "r{of}: W[{at}]={}, behind a gap up to {}",
                        watermark.0, begins.0
                    )?;
                }
            }
        }
        Ok(())
    }

    fn check_deps(
        &self,
        here: NodeId,
        of: Option<RangeId>,
        args: &mut ArgumentConsumer<'_>,
        out: &mut String,
    ) -> Result<()> {
        let seen = deps(args.take_key("seen").unwrap_or_default())?.seen;
        match self.visible.unreadable(here, of, &seen, &self.watermarks) {
            None => writeln!(out, "served")?,
            Some(unmet) => {
                writeln!(out, "waits for {} up to {}", name(unmet.origin), unmet.up_to.0)?;
            }
        }
        Ok(())
    }

    fn advance_visible(&mut self, here: NodeId, out: &mut String) -> Result<()> {
        let Self { frontier, watermarks, visible, logs, printed_v, .. } = self;
        visible.advance_own(here, frontier.durable());
        let applied = |range| logs.get(&range).copied().unwrap_or_default();
        visible.advance(
            here,
            watermarks,
            |deps| deps.log.iter().all(|entry| entry.commit_ts.time <= applied(entry.range)),
            |_, _| true,
        );
        for origin in watermarks.origins() {
            let now = visible.of(origin);
            if printed_v.insert(origin, now).unwrap_or_default() == now {
                continue;
            }
            let held = visible.blocked().find(|(blocked, at, _)| {
                *blocked == origin && watermarks.least(origin).is_some_and(|held| *at <= held)
            });
            let why =
                held.map(|(_, at, deps)| format!("; {} depends on {}", at.0, show_deps(deps)));
            writeln!(out, "V[{}]={}{}", name(origin), now.0, why.unwrap_or_default())?;
        }
        Ok(())
    }
}

fn next_time(args: &mut ArgumentConsumer<'_>) -> Result<Timestamp> {
    time(args.next_pos().ok_or("missing time")?)
}

fn next_range(args: &mut ArgumentConsumer<'_>) -> Result<RangeId> {
    range(args.next_pos().ok_or("missing range")?)
}

/// A node is named by a letter.
fn node(name: &str) -> Result<NodeId> {
    match name.as_bytes() {
        [letter @ b'a'..=b'z'] => Ok(NodeId(u32::from(*letter))),
        _ => Err(format!("{name:?} is not a node: use a letter").into()),
    }
}

fn name(node: NodeId) -> char {
    char::from_u32(node.0).unwrap_or('?')
}

fn range(name: &str) -> Result<RangeId> {
    let number = name
        .strip_prefix('r')
        .ok_or_else(|| format!("{name:?} is not a range: use a name like r1"))?;
    Ok(RangeId(number.parse()?))
}

fn time(text: &str) -> Result<Timestamp> {
    Ok(Timestamp(text.parse()?))
}

/// `a@1 b@2`
fn pairs(text: &str) -> impl Iterator<Item = (&str, &str)> {
    let parts = text.split(' ').filter(|part| !part.is_empty());
    parts.map(|part| part.split_once('@').unwrap_or((part, "")))
}

/// Origin timestamps of nodes, and log times of ranges.
fn deps(text: &str) -> Result<Dependencies> {
    let mut deps = Dependencies::default();
    for (of, at) in pairs(text) {
        match range(of) {
            Ok(range) => {
                deps.add_log(range, Epoch(1), CommitTimestamp { time: time(at)?, node: NodeId(1) });
            }
            Err(_) => deps.seen.advance(node(of)?, time(at)?),
        }
    }
    Ok(deps)
}

fn show_deps(deps: &Dependencies) -> String {
    let seen = deps.seen.by_node.iter().map(|(node, at)| format!("{}@{}", name(*node), at.0));
    let log = deps.log.iter().map(|entry| format!("r{}@{}", entry.range.0, entry.commit_ts.time.0));
    seen.chain(log).collect::<Vec<_>>().join(", ")
}

fn listed(places: impl IntoIterator<Item = Place>) -> String {
    let places = places.into_iter();
    let places: Vec<_> =
        places.map(|(of, origin, at)| format!("{}@{} in r{}", name(origin), at.0, of.0)).collect();
    if places.is_empty() { "nothing".into() } else { places.join(", ") }
}
