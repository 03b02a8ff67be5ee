//! Gives a strict moment its time T from a *cut*: an instant before which the leaders have proposed only below T, and after
//! which they propose only above it. No clock is trusted. See `docs/internals/cuts.md`.
//!
//! ```text
//!   reader: choose the keyspaces and the leaders (here) ─▶ driver.rs: pause them (member.rs), choose T, resume them
//!        ─▶ each range that is read, and those of its open transactions (check.rs), must be in the cut (confirm.rs)
//! ```
//!
//! The choice of the leaders is only a guess. A wrong one costs another run, with a cut that has the missing leader.

mod check;
mod confirm;
mod driver;
mod member;
mod message;
pub(crate) mod whole;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use latitude_consensus::Transport;
use latitude_consistency::{Cut, Moment};
use latitude_directory::{Directory, RELEASE_0_7_LEVEL, RangeRecord};
use latitude_types::{Error, KeySpan, KeyspaceId, NodeId, Reason};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};

pub(in crate::kv) use self::confirm::leader_of;
pub(crate) use self::message::on_message;
use self::message::{Call, Question, Take, Taken};
use crate::host::clock::with_deadline;
use crate::host::stages::Stage;
use crate::kv::Kv;
use crate::kv::deadlines::Wait;
use crate::kv::sessions::admit_session;

/// The most ranges that are confirmed together with a cut.
pub(in crate::kv) const AHEAD_MAX: usize = 128;
/// How long a driver waits for a required leader. Each further attempt doubles that.
const PATIENCE: Wait = Wait { fixed: Duration::from_millis(250), round_trips: 2 };
/// The attempts at a cut with all required leaders. After them, the reads find out what has become of their ranges.
const ATTEMPTS: u32 = 3;
/// A driver may take this many times its patience: for the cut before, for two exchanges, and for a repetition.
const DRIVER_FACTOR: u32 = 4;
/// How long a node relies on its list of a keyspace's leaders.
const LEADERS_FOR: Duration = Duration::from_secs(1);
/// How long the cuts of a keyspace also cover the keyspaces that a read has needed with it.
const COMPANIONS_FOR: Duration = Duration::from_secs(60);

/// The state of this node as a reader and as a driver.
#[derive(Default)]
pub(crate) struct Cuts {
    queues: driver::Queues,
    leaders: Recent<NodeId>,
    companions: Recent<KeyspaceId>,
}

/// A set for each keyspace, and the time until which it is valid.
type Recent<T> = Mutex<BTreeMap<KeyspaceId, (Instant, BTreeSet<T>)>>;

/// What a read knows about its ranges before it has read any.
pub(in crate::kv) struct Reach {
    pub(in crate::kv) keyspace: KeyspaceId,
    /// It needs these ranges. Only the regions of their leaders take part in the cut.
    pub(in crate::kv) needed: Vec<Arc<RangeRecord>>,
    /// It probably needs these too.
    pub(in crate::kv) likely: Vec<Arc<RangeRecord>>,
    /// Whether it reads no other range.
    pub(in crate::kv) is_complete: bool,
}

/// Whether all nodes take part in cuts.
pub(in crate::kv) fn is_enabled(kv: &Kv) -> bool {
    kv.cluster.catalog.current().enabled_level() >= RELEASE_0_7_LEVEL
}

/// Moves a strict moment to a new cut. That includes the participants of its last cut, and the leaders that it lacked.
pub(in crate::kv) async fn take(
    kv: &Kv,
    moment: &mut Moment,
    reach: &Reach,
    until: Instant,
) -> Result<(), Error> {
    // The driver's clock passes this node's, and so the session and all entries that the moment lists.
    admit_session(kv, moment.session(), until).await?;
    let _waiting = Stage::Quorum.begin();
    let last = moment.cut().cloned().unwrap_or_default();
    let (mut take, questions) = plan(kv, reach, &last);
    let taken = timeout_at(until, request(kv, &mut take, questions)).await.map_err(|_| {
        let message = "the deadline passed before the leaders of the ranges agreed on a moment";
        Error::new(Reason::DeadlineExceeded, message)
    })?;
    match taken {
        Some(Taken { time, named, confirmed }) => {
            moment.set_cut(time, take.keyspaces, named);
            confirmed.iter().for_each(|(question, _)| moment.confirm(question.range));
        }
        None => {
            let now = with_deadline(until, kv.host.clock.now()).await?;
            moment.set_cut(now, take.keyspaces, BTreeSet::new());
        }
    }
    Ok(())
}

/// Chooses the participants of a cut, and the ranges that are worth confirming with it.
fn plan(kv: &Kv, reach: &Reach, last: &Cut) -> (Take, Vec<Question>) {
    let directory = kv.cluster.catalog.current();
    let keyspaces = kv.cuts.keyspaces(&directory, reach.keyspace, last);
    let is_reachable = |node: &NodeId| kv.cluster.is_reachable(*node);
    let missing = last.missing().iter().map(|(_, node)| *node).filter(is_reachable);
    // The next run reads the ranges of the last one again. If their leaders were optional, a slow one would cost another.
    let earlier = || last.confirmed().iter().filter_map(|range| directory.range(*range));
    let leaders = reach.needed.iter().chain(earlier()).filter_map(|range| leader_of(kv, range));
    let required: BTreeSet<_> = leaders.chain(missing).collect();
    let mut members = required.clone();
    // Other leaders matter only for a key that is locked at the cut. That is rarely worth messages at the first attempt.
    if !(reach.is_complete && required.len() == 1 && last.keyspaces().is_empty()) {
        members.extend(last.nodes().iter().copied().filter(is_reachable));
        let regions = regions_of(&directory, &members);
        let leaders = keyspaces.iter().flat_map(|id| kv.cuts.leaders(kv, &directory, *id));
        members.extend(
            leaders.filter(|node| is_reachable(node) && is_in(&directory, *node, &regions)),
        );
    }

    // Within a region, each range confirms the cut when it is read. Between regions they share one round trip.
    let ranges = reach.needed.iter().chain(&reach.likely).chain(earlier());
    let ranges = ranges.filter(|range| crosses_regions(kv, range)).take(AHEAD_MAX);
    let ranges: BTreeMap<_, _> = ranges.map(|range| (range.id, range)).collect();
    let question = |range| Some(confirm::question(kv, range, leader_of(kv, range)?));
    let questions = ranges.values().filter_map(|range| question(range)).collect();
    let take = Take { keyspaces, members, required, patience: Duration::ZERO, ranges: Vec::new() };
    (take, questions)
}

/// Requests a cut from the lowest member, or from other nodes if that fails. `None` if no node has made one.
async fn request(kv: &Kv, take: &mut Take, questions: Vec<Question>) -> Option<Taken> {
    let (mut avoided, mut best) = (BTreeSet::new(), None);
    for attempt in 0..ATTEMPTS {
        take.patience = PATIENCE.duration(&kv.cluster.peers) * 2u32.pow(attempt);
        let driver = driver(kv, &take.members, &avoided)?;
        if let Some(taken) = request_from(kv, driver, take, &questions).await {
            if taken.named.is_superset(&take.required) {
                return Some(taken);
            }
            // Another driver may reach them.
            avoided.extend(take.required.difference(&taken.named));
            best = Some(taken);
        }
        avoided.insert(driver);
        take.required.retain(|node| kv.cluster.is_reachable(*node));
    }
    best
}

/// Requests a cut from one driver. The result has only the confirmations that this node has accepted.
async fn request_from(
    kv: &Kv,
    driver: NodeId,
    take: &Take,
    questions: &[Question],
) -> Option<Taken> {
    let directory = kv.cluster.catalog.current();
    let (region, is_distant) =
        (regions_of(&directory, &[driver].into()), kv.cluster.peers.is_in_other_region(driver));
    let is_near_driver =
        |question: &Question| is_distant && is_in(&directory, question.leader, &region);
    let (ranges, others): (Vec<_>, Vec<_>) = questions.iter().copied().partition(is_near_driver);

    let (asked, call) = (kv.host.started.elapsed(), Call::Take(Take { ranges, ..take.clone() }));
    let until = Instant::now() + DRIVER_FACTOR * take.patience;
    let mut taken = tokio::select! {
        biased;
        taken = message::call::<Taken>(kv, driver, &call) => taken.ok()?,
        _ = timeout_at(until, kv.cluster.until_unreachable(driver)) => return None,
    };
    taken.confirmed.extend(confirm::ask_all(kv, others, taken.time, &taken.named).await);
    taken.confirmed.retain(|(question, it)| confirm::accept(kv, *question, *it, asked).is_ok());
    Some(taken)
}

/// The lowest member, so that the reads of all nodes share its cuts. After failures, another node in their regions.
fn driver(kv: &Kv, members: &BTreeSet<NodeId>, avoided: &BTreeSet<NodeId>) -> Option<NodeId> {
    let directory = kv.cluster.catalog.current();
    let regions = regions_of(&directory, members);
    let others =
        directory.nodes().map(|node| node.id).filter(|id| is_in(&directory, *id, &regions));
    let reachable = members.iter().copied().chain(others).filter(|id| kv.cluster.is_reachable(*id));
    let mut first = None;
    for node in reachable {
        if !avoided.contains(&node) {
            return Some(node);
        }
        first.get_or_insert(node);
    }
    first
}

fn regions_of<'a>(directory: &'a Directory, nodes: &BTreeSet<NodeId>) -> BTreeSet<&'a str> {
    nodes.iter().filter_map(|node| Some(directory.node(*node)?.region.as_str())).collect()
}

fn is_in(directory: &Directory, node: NodeId, regions: &BTreeSet<&str>) -> bool {
    directory.node(node).is_some_and(|node| regions.contains(node.region.as_str()))
}

/// Whether the range has a voter outside this node's region.
fn crosses_regions(kv: &Kv, range: &RangeRecord) -> bool {
    range.voters.iter().any(|voter| kv.cluster.peers.is_in_other_region(voter.node))
}

impl Cuts {
    /// The keyspaces of the next cut. If the last one lacked a keyspace, later reads include it from the start.
    fn keyspaces(
        &self,
        directory: &Directory,
        own: KeyspaceId,
        last: &Cut,
    ) -> BTreeSet<KeyspaceId> {
        let (now, mut companions) = (Instant::now(), self.companions.lock());
        let mut all = last.keyspaces().clone();
        all.insert(own);
        all.extend(last.missing().iter().map(|(keyspace, _)| *keyspace));
        if all.len() > 1 {
            // A client may have changed the moment.
            all.retain(|id| *id == own || directory.keyspaces().any(|known| known.id == *id));
        }
        companions.retain(|_, (until, _)| now < *until);
        if all.len() > last.keyspaces().len().max(1) {
            companions.extend(all.iter().map(|id| (*id, (now + COMPANIONS_FOR, all.clone()))));
        }
        all.extend(companions.get(&own).into_iter().flat_map(|(_, others)| others));
        all
    }

    /// The nodes that lead ranges of a keyspace. Without a replica, this node knows only the voters of a range.
    fn leaders(&self, kv: &Kv, directory: &Directory, keyspace: KeyspaceId) -> BTreeSet<NodeId> {
        let now = Instant::now();
        if let Some((_, nodes)) =
            self.leaders.lock().get(&keyspace).filter(|(until, _)| now < *until)
        {
            return nodes.clone();
        }
        let (all, mut nodes) = (KeySpan::all(), BTreeSet::new());
        for range in directory.ranges_in(keyspace, &all) {
            match kv.replicas.get(range.id).and_then(|handle| handle.group.leadership().leader) {
                Some(leader) => _ = nodes.insert(leader.node),
                None => nodes.extend(range.voters.iter().map(|voter| voter.node)),
            }
        }
        let mut known = self.leaders.lock();
        known.retain(|_, (until, _)| now < *until);
        known.insert(keyspace, (now + LEADERS_FOR, nodes.clone()));
        nodes
    }
}
