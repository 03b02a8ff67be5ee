//! Whether this host's wall clock is right, and by which time the node goes: the other nodes know.
//!
//! ```text
//!   start ──▶ ask who is there ─▶ a majority has our time ─▶ near the durable bound? ─▶ serve
//!               ▲                  │ another time: say so, and ask again      └ wait for real time
//!               └──────────────────┘
//!   later ──▶ the wall clock jumps, or the node is at odds with most ─▶ ask ─▶ follow it, or not
//! ```
//!
//! A node that starts gives no time before, so a clock that is wrong leaves nothing behind it. While it runs it goes by
//! the time that has passed, and a wall clock that is an hour ahead for a moment changes nothing. A node alone has
//! no other clock to compare: it follows a jump that has lasted for [`ALONE_AFTER`], and goes on from what it has
//! given, however far ahead that is.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use latitude_clock::{BOUND_RESERVE, OtherClocks, WallVerdict, judge_wall, majority_time};
use latitude_directory::NodeRecord;
use latitude_rpc::pb::peer::{IdentifyReply, IdentifyRequest};
use tokio::time::{Instant, sleep, timeout};

use super::Cluster;
use crate::cluster::catalog;
use crate::cluster::discovery::unary_peer;
use crate::cluster::startup::StartupPhase;
use crate::host::Host;

/// How often a clock that is in doubt is looked at.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// A node that starts waits so long for a majority to speak: it must serve what it can without one.
const MAJORITY_TIMEOUT: Duration = Duration::from_secs(3);
/// A node without others follows a jump of its wall clock that has lasted for so long.
const ALONE_AFTER: Duration = Duration::from_secs(60);
/// An ordinary life leaves a clock less far ahead of real time than this.
const AHEAD_MAX: Duration = BOUND_RESERVE.saturating_add(Duration::from_secs(2));

/// Returns once this node may give times: its clock is near real time, or near that of most nodes.
pub(crate) async fn settle(cluster: &Cluster) {
    let others = others_in_store(cluster);
    let (clock, size) = (cluster.host.clock.hybrid(), others.len() + 1);
    let began = Instant::now();
    loop {
        let reported = read_peer_clocks(&cluster.host, &others).await;
        // No time of this incarnation has been given: it begins where the wall clock is now.
        clock.go_by(clock.wall_us());
        match judge_wall(&reported, size, clock.max_offset() / 2) {
            WallVerdict::Wrong { ahead_us } => {
                let why = format!(
                    "this host's clock is {} those of most nodes",
                    describe_offset(ahead_us)
                );
                wait(cluster, why, CHECK_INTERVAL).await;
                continue;
            }
            WallVerdict::Open if began.elapsed() < MAJORITY_TIMEOUT => {
                sleep(CHECK_INTERVAL / 5).await;
                continue;
            }
            WallVerdict::Open | WallVerdict::Right => {}
        }
        let own = clock.ahead_us();
        if let Some(ahead_us) = majority_time(&reported, Some(own), size)
            && ahead_us > AHEAD_MAX.as_micros() as i64
        {
            tracing::warn!(
                "the cluster's time is {} the wall clock: this node uses the cluster's time",
                describe_offset(ahead_us)
            );
            clock.go_by(clock.wall_us().saturating_add_signed(ahead_us));
        }
        // A restarted clock stands at its old bound; until real time is near, peers would refuse it.
        let settles = clock.settles_in();
        if settles <= AHEAD_MAX {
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

/// Has the node follow its wall clock, or not, for as long as it runs in a cluster.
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
        let reported = read_peer_clocks(&cluster.host, &others).await;
        let size = others.len() + 1;
        let lasts = jumped.is_some_and(|(_, since)| since.elapsed() >= ALONE_AFTER);
        if judge_wall(&reported, size, limit) != WallVerdict::Right || others.is_empty() && !lasts {
            continue;
        }
        if let Some(ahead_us) = majority_time(&reported, None, size).filter(|_| is_unsynced) {
            // Those it is at odds with go by this time.
            clock.go_by(clock.wall_us().saturating_add_signed(ahead_us));
        } else if jump.is_some() {
            tracing::info!("the jump of the wall clock is confirmed: the node follows it");
            clock.follow_wall();
        }
    }
}

/// Why this node gives no times, or goes by others than its wall clock's.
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

/// Adds what this node's clocks show to what it says of itself.
pub(crate) fn add_clocks(host: &Host, reply: &mut IdentifyReply) {
    let clock = host.clock.hybrid();
    let wall_us = clock.wall_us();
    reply.wall_us = wall_us;
    // One that has not begun stands where it has been, and will go on from there if most do.
    reply.time_us = match host.clock.is_settled() {
        true => clock.physical_us(),
        false => wall_us.saturating_add_signed(clock.ahead_us().max(0)),
    };
}

/// Goes by the time of a cluster that this node is about to join, if that keeps another one than the wall clocks.
pub(crate) fn join(host: &Host, member: &IdentifyReply) {
    let ahead_us = member.time_us.saturating_sub(member.wall_us);
    let clock = host.clock.hybrid();
    let limit_us = (clock.max_offset() / 2).as_micros() as u64;
    // Where the wall clocks differ one of them is wrong, and that is for a majority to say.
    if ahead_us > limit_us && member.wall_us.abs_diff(clock.wall_us()) <= 2 * limit_us {
        clock.go_by(clock.wall_us().saturating_add(ahead_us));
    }
}

async fn read_peer_clocks(host: &Host, others: &[NodeRecord]) -> Vec<OtherClocks> {
    let sent = others.iter().map(|node| timeout(REQUEST_TIMEOUT, read_peer_clock(host, node)));
    join_all(sent).await.into_iter().filter_map(|reported| reported.ok()?).collect()
}

async fn read_peer_clock(host: &Host, node: &NodeRecord) -> Option<OtherClocks> {
    let mut client = unary_peer(host, node.address.seen_from(&host.config.region)).ok()?;
    // The first answer comes when there is a connection: only the second tells how long the way is.
    client.identify(IdentifyRequest {}).await.ok()?;
    let sent = Instant::now();
    let reported = client.identify(IdentifyRequest {}).await.ok()?.into_inner();
    let uncertainty_us = sent.elapsed().as_micros() as u64 / 2;
    if reported.wall_us == 0 || reported.store_id != node.store.0.as_slice() {
        return None;
    }
    let then_us = host.clock.hybrid().wall_us().saturating_sub(uncertainty_us);
    let ahead = |of: u64| of.wrapping_sub(then_us) as i64;
    Some(OtherClocks {
        wall_ahead_us: ahead(reported.wall_us),
        time_ahead_us: ahead(reported.time_us),
        uncertainty_us,
    })
}

/// The other nodes of this one's cluster, as its store knows them.
fn others_in_store(cluster: &Cluster) -> Vec<NodeRecord> {
    let identity = cluster.identity.lock().clone();
    let Some(membership) = identity.membership else { return Vec::new() };
    let mut nodes = catalog::stored_nodes(&*cluster.host.engine, &membership);
    nodes.retain(|node| node.id != membership.node);
    nodes
}

/// How far a clock is from something, for a person.
fn describe_offset(ahead_us: i64) -> String {
    let by = Duration::from_millis(ahead_us.unsigned_abs() / 1_000);
    if ahead_us < 0 { format!("{by:?} behind") } else { format!("{by:?} ahead of") }
}
