//! Checks this host's wall clock against the peers, and decides which time the node follows.
//!
//! ```text
//!   start ──▶ read peer clocks ─▶ a majority agrees ─▶ near the durable bound? ─▶ serve
//!               ▲                   │ it disagrees: log, retry     └ wait for the wall clock
//!               └───────────────────┘
//!   later ──▶ the wall clock jumps, or the majority disagrees ─▶ read peer clocks ─▶ follow the jump, or not
//! ```
//!
//! A starting node issues no timestamp before this check, so a wrong clock leaves no trace. A running node
//! follows the monotonic clock, so a brief jump of the wall clock has no effect. A single node has no clock
//! to compare with. It follows a jump that has lasted for [`ALONE_AFTER`], and continues from its last
//! timestamp, however far ahead that is.
//!
//! Each reply with a peer's clocks also has the [`Jumps`] that the peer has noted.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use latitude_clock::{
    BOUND_RESERVE, Jumps, PeerClocks, WallVerdict, check_wall_clock, majority_time,
    time_without_jump,
};
use latitude_directory::NodeRecord;
use latitude_probe::InjectedBug;
use latitude_rpc::pb::peer::{IdentifyReply, IdentifyRequest};
use latitude_types::Timestamp;
use tokio::time::{Instant, sleep, timeout};

use super::Cluster;
use crate::cluster::catalog;
use crate::cluster::discovery::unary_peer;
use crate::cluster::liveness::round_trip_planned;
use crate::cluster::startup::StartupPhase;
use crate::host::Host;
use crate::host::clock::stored_jumps;

/// How often the wall clock is checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// A request may take this long, or this many planned round trips: TCP and TLS need one each before it.
const REQUEST_TIMEOUT: (Duration, u32) = (Duration::from_secs(1), 4);
/// How long a starting node waits for the clocks of a majority. After that it serves as far as it can without
/// one.
const MAJORITY_TIMEOUT: Duration = Duration::from_secs(3);
/// A single node follows a jump of its wall clock that has lasted this long.
const ALONE_AFTER: Duration = Duration::from_secs(60);
/// After a normal restart, the clock is less than this ahead of the wall clock.
const AHEAD_MAX: Duration = BOUND_RESERVE.saturating_add(Duration::from_secs(2));

/// The replies of the peers.
struct Replies {
    clocks: Vec<PeerClocks>,
    /// The peers that note jumps. A starting node does not, nor one below release 0.7.
    witnesses: Vec<(PeerClocks, Jumps)>,
}

/// Waits until this node may issue timestamps.
pub(crate) async fn settle(cluster: &Cluster) {
    wait_for_right_time(cluster).await;
    // A full disk may have room at the next attempt. Any other failure of the store stops the node.
    while !cluster.host.clock.begin().await {
        let why = "the node is starting, but cannot write to its disk: free some space".to_string();
        wait(cluster, why, CHECK_INTERVAL).await;
    }
}

/// Waits until this node's clock is near real time, or near that of most nodes.
async fn wait_for_right_time(cluster: &Cluster) {
    let others = others_in_store(cluster);
    let (clock, size) = (cluster.host.clock.hybrid(), others.len() + 1);
    let began = Instant::now();
    let mut last = LastVerdict::default();
    loop {
        let Replies { clocks: reported, witnesses } =
            read_peer_clocks(&cluster.host, &others).await;
        // This incarnation has issued no timestamp yet, so it can start from the current wall clock.
        clock.set_physical_us(clock.wall_us());
        let limit = clock.max_offset() / 2;
        let wall_at_start_us = clock.wall_us() as i64 - began.elapsed().as_micros() as i64;
        match last.update(check_wall_clock(&reported, size, limit), wall_at_start_us, limit) {
            WallVerdict::Wrong { ahead_us } => {
                let why = format!(
                    "this host's clock is {} those of most nodes",
                    describe_offset(ahead_us)
                );
                wait(cluster, why, CHECK_INTERVAL).await;
                continue;
            }
            WallVerdict::Undecided if began.elapsed() < MAJORITY_TIMEOUT => {
                sleep(CHECK_INTERVAL / 5).await;
                continue;
            }
            WallVerdict::Undecided | WallVerdict::Right => {}
        }
        let own = clock.ahead_us();
        if let Some(ahead_us) = majority_time(&reported, Some(own), size)
            && ahead_us > AHEAD_MAX.as_micros() as i64
        {
            tracing::warn!(
                "the cluster's time is {} the wall clock: this node uses the cluster's time",
                describe_offset(ahead_us)
            );
            clock.set_physical_us(clock.wall_us().saturating_add_signed(ahead_us));
        }
        // A restarted clock resumes at its durable bound. Peers would refuse it until real time is close to
        // that.
        let settles = clock.settles_in();
        if settles <= AHEAD_MAX {
            resume_jumps(cluster, &witnesses, size);
            let why = "the node is starting: it is waiting for the wall clock to reach its last timestamp".to_string();
            wait(cluster, why, settles).await;
            return;
        }
        let why = format!(
            "this node issued timestamps that are {settles:.0?} ahead of this host's clock: it waits until the \
             clock catches up"
        );
        wait(cluster, why, CHECK_INTERVAL).await;
    }
}

/// Loads the stored jumps, and adds those of the node's downtime.
fn resume_jumps(cluster: &Cluster, witnesses: &[(PeerClocks, Jumps)], size: usize) {
    let host = &cluster.host;
    let clock = host.clock.hybrid();
    let stored = stored_jumps::read(&*host.engine);
    // Any other store has no lock with a time of renewal.
    let may_have_locks = stored.is_some() && cluster.identity.lock().membership.is_some();
    let (anchor, mut jumps) = stored.unwrap_or_default();
    // Read first, so that a pause of the process does not look like a jump.
    let now_us = clock.physical_us();
    let anchored_us = anchor.and_then(|anchor| anchor.physical_us_at(clock.uptime()?));
    let time_us = |peer: &PeerClocks| clock.wall_us().saturating_add_signed(peer.time_ahead_us);
    let peers_us: Vec<_> = witnesses.iter().map(|(peer, _)| time_us(peer)).collect();
    // Without an uptime or a witness, the whole downtime counts as a jump. It began at most a reserve below the bound.
    let stopped_us =
        (clock.bound().unix_ms() * 1000).saturating_sub(BOUND_RESERVE.as_micros() as u64);
    let steady_us = time_without_jump(anchored_us, &peers_us, size);
    let counts_downtime = may_have_locks && !InjectedBug::DowntimeTrusted.is_on();
    if let Some(steady_us) = steady_us.or(counts_downtime.then_some(stopped_us)) {
        jumps.note(timestamp(steady_us), timestamp(now_us), clock.max_offset() / 2);
    }
    clock.start_jumps(jumps);
    witnesses.iter().for_each(|(_, jumps)| learn_jumps(host, jumps, now_us));
}

/// `now_us` is the time that this node has, or is about to adopt.
fn learn_jumps(host: &Host, peer: &Jumps, now_us: u64) {
    let clock = host.clock.hybrid();
    let latest_us = now_us.saturating_add(clock.max_offset().as_micros() as u64);
    clock.learn_jumps(peer, timestamp(latest_us));
}

fn timestamp(unix_us: u64) -> Timestamp {
    Timestamp::from_unix_ms(unix_us / 1000)
}

/// Remembers that a majority had another time, because a lost reply does not make a wrong clock right.
#[derive(Default)]
struct LastVerdict {
    /// The time at which the check began, according to that majority.
    majority_at_start_us: Option<i64>,
}

impl LastVerdict {
    /// `wall_at_start_us` is the wall clock less the time since the check began. It changes only if the clock is set.
    fn update(
        &mut self,
        verdict: WallVerdict,
        wall_at_start_us: i64,
        limit: Duration,
    ) -> WallVerdict {
        match verdict {
            WallVerdict::Right => self.majority_at_start_us = None,
            WallVerdict::Wrong { ahead_us } => {
                self.majority_at_start_us = Some(wall_at_start_us.saturating_sub(ahead_us));
            }
            WallVerdict::Undecided => {}
        }
        self.majority_at_start_us
            .map(|majority_us| wall_at_start_us.saturating_sub(majority_us))
            .filter(|ahead_us| Duration::from_micros(ahead_us.unsigned_abs()) > limit)
            .map_or(verdict, |ahead_us| WallVerdict::Wrong { ahead_us })
    }
}

async fn wait(cluster: &Cluster, why: String, time: Duration) {
    if time.is_zero() {
        return;
    }
    let phase = Some(StartupPhase::WaitingForClock(why));
    cluster.phase.send_if_modified(|now| {
        let changed = *now != phase;
        if changed {
            tracing::info!(why = phase.as_ref().map(StartupPhase::why), "not serving yet");
            *now = phase;
        }
        changed
    });
    sleep(time).await;
}

/// Watches for jumps of the wall clock until the node stops, and follows those that the majority confirms.
pub(crate) async fn run(cluster: Arc<Cluster>) {
    let mut jumped: Option<(i64, Instant)> = None;
    loop {
        sleep(CHECK_INTERVAL).await;
        let clock = cluster.host.clock.hybrid();
        let (jump, is_unsynced) = (clock.wall_jump_us(), cluster.peers.is_unsynced());
        let limit = clock.max_offset() / 2;
        match (jump, jumped) {
            (None, _) => jumped = None,
            (Some(jump), Some((before, _)))
                if jump.abs_diff(before) <= limit.as_micros() as u64 => {}
            (Some(jump), _) => {
                tracing::warn!(
                    "the wall clock has jumped: it is {} the monotonic clock; this node ignores the jump until \
                     most nodes confirm it",
                    describe_offset(jump)
                );
                jumped = Some((jump, Instant::now()));
            }
        }
        if jump.is_none() && !is_unsynced {
            continue;
        }
        let directory = cluster.catalog.current();
        let own = cluster.node().ok();
        let others: Vec<_> =
            directory.nodes().filter(|node| Some(node.id) != own).cloned().collect();
        let Replies { clocks: reported, witnesses } =
            read_peer_clocks(&cluster.host, &others).await;
        let size = others.len() + 1;
        let time_us = |ahead_us: i64| clock.wall_us().saturating_add_signed(ahead_us);
        let majority_ahead_us = majority_time(&reported, None, size);
        let now_us = time_us(majority_ahead_us.unwrap_or(0).max(0)).max(clock.physical_us());
        witnesses.iter().for_each(|(_, jumps)| learn_jumps(&cluster.host, jumps, now_us));
        let lasts = jumped.is_some_and(|(_, since)| since.elapsed() >= ALONE_AFTER);
        if check_wall_clock(&reported, size, limit) != WallVerdict::Right
            || others.is_empty() && !lasts
        {
            continue;
        }
        let witnesses: Vec<_> = witnesses.into_iter().map(|(peer, _)| peer).collect();
        if let Some(reached_us) = majority_time(&witnesses, None, size).map(time_us)
            && reached_us.saturating_sub(clock.physical_us()) > limit.as_micros() as u64
        {
            clock.catch_up(reached_us);
        }
        if let Some(ahead_us) = majority_ahead_us.filter(|_| is_unsynced) {
            // Adopt the time of the majority that disagrees with this node.
            clock.set_physical_us(time_us(ahead_us));
        } else if jump.is_some() {
            tracing::info!("the jump of the wall clock is confirmed: the node follows it");
            clock.follow_wall();
        }
    }
}

/// Describes the problem, if this node's clock disagrees with the majority.
pub(crate) fn problem(cluster: &Cluster) -> Option<String> {
    if cluster.peers.is_unsynced() {
        return Some(match cluster.host.clock.hybrid().wall_jump_us() {
            Some(jump) => format!(
                "the node's clock differs from those of most nodes; its wall clock has jumped, and is {} the \
                 monotonic clock",
                describe_offset(jump)
            ),
            None => "the node's clock differs from those of most nodes".to_string(),
        });
    }
    None
}

/// Adds this node's clock readings to its identity.
pub(crate) fn add_clocks(host: &Host, reply: &mut IdentifyReply) {
    let clock = host.clock.hybrid();
    let wall_us = clock.wall_us();
    reply.wall_us = wall_us;
    // An unsettled clock reports its durable bound. It resumes from there if most nodes do.
    let is_settled = host.clock.is_settled();
    reply.time_us = match is_settled {
        true => clock.physical_us(),
        false => wall_us.saturating_add_signed(clock.ahead_us().max(0)),
    };
    // Read last, so that they include every jump up to the reported time.
    reply.clock_jumps = is_settled.then(|| clock.jumps().encode().into());
}

/// Adopts the time of the cluster that this node is about to join, if that is ahead of the wall clocks.
pub(crate) fn join(host: &Host, member: &IdentifyReply) {
    let ahead_us = member.time_us.saturating_sub(member.wall_us);
    let clock = host.clock.hybrid();
    let limit_us = (clock.max_offset() / 2).as_micros() as u64;
    // If the wall clocks differ, one of them is wrong, and only a majority can decide which.
    if ahead_us > limit_us && member.wall_us.abs_diff(clock.wall_us()) <= 2 * limit_us {
        clock.catch_up(clock.wall_us().saturating_add(ahead_us));
    }
    if let Some(jumps) = jumps_of(member) {
        learn_jumps(host, &jumps, clock.physical_us());
    }
}

fn jumps_of(reply: &IdentifyReply) -> Option<Jumps> {
    Jumps::decode(reply.clock_jumps.as_ref()?)
}

async fn read_peer_clocks(host: &Host, others: &[NodeRecord]) -> Replies {
    let sent = others.iter().map(|node| read_peer_clock(host, node));
    let replies: Vec<_> = join_all(sent).await.into_iter().flatten().collect();
    Replies {
        clocks: replies.iter().map(|(clocks, _)| *clocks).collect(),
        witnesses: replies
            .into_iter()
            .filter_map(|(clocks, jumps)| Some((clocks, jumps?)))
            .collect(),
    }
}

async fn read_peer_clock(host: &Host, node: &NodeRecord) -> Option<(PeerClocks, Option<Jumps>)> {
    let mut client = unary_peer(host, node.address.seen_from(&host.config.region)).ok()?;
    let limit = REQUEST_TIMEOUT.0.max(REQUEST_TIMEOUT.1 * round_trip_planned(host));
    // The first call includes the connection setup, so only the second measures the round trip.
    timeout(limit, client.identify(IdentifyRequest {})).await.ok()?.ok()?;
    let sent = Instant::now();
    let reported =
        timeout(limit, client.identify(IdentifyRequest {})).await.ok()?.ok()?.into_inner();
    let uncertainty_us = sent.elapsed().as_micros() as u64 / 2;
    if reported.wall_us == 0 || reported.store_id != node.store.0.as_slice() {
        return None;
    }
    let then_us = host.clock.hybrid().wall_us().saturating_sub(uncertainty_us);
    let ahead = |of: u64| of.wrapping_sub(then_us) as i64;
    let clocks = PeerClocks {
        wall_ahead_us: ahead(reported.wall_us),
        time_ahead_us: ahead(reported.time_us),
        uncertainty_us,
    };
    Some((clocks, jumps_of(&reported)))
}

/// The other nodes of the cluster, according to the store.
fn others_in_store(cluster: &Cluster) -> Vec<NodeRecord> {
    let identity = cluster.identity.lock().clone();
    let Some(membership) = identity.membership else { return Vec::new() };
    let mut nodes = catalog::stored_nodes(&*cluster.host.engine, &membership);
    nodes.retain(|node| node.id != membership.node);
    nodes
}

/// Formats a clock offset for a message.
fn describe_offset(ahead_us: i64) -> String {
    let by = Duration::from_millis(ahead_us.unsigned_abs() / 1_000);
    if ahead_us < 0 { format!("{by:?} behind") } else { format!("{by:?} ahead of") }
}
