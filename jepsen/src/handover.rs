//! Measures the service of the cluster while a leader is sick: slow, starved or short of disk space.
//!
//! ```text
//!   a keyspace prefers a region ─▶ baseline ─▶ its leader gets sick ─▶ 20 s ─▶ requests at the other nodes
//! ```

mod service;

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use latitude_client::{Reason, wire};
use latitude_rpc::pb::v1::admin_client::AdminClient;
use latitude_testbed::{Node, RoundTrips};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use self::service::Service;
use crate::bed::Bed;
use crate::judge::Finding;
use crate::nemesis::Fault;
use crate::raw::{self, Raw};
use crate::target::eventually;

const KEYSPACE: &str = "handover";
/// The time in which a sick node must hand over its leaders.
pub(crate) const GRACE: Duration = Duration::from_secs(20);
/// The shortest measurement. It spans a load period of 15 s, in which a preferred node could get leaders back.
pub(crate) const WINDOW_MIN: Duration = Duration::from_secs(16);
/// The length of the measurement before the fault.
const BASELINE: Duration = Duration::from_secs(4);
/// The time between two requests of one kind at one node.
const PAUSE: Duration = Duration::from_millis(200);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const SETUP_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone)]
struct Member {
    name: String,
    region: String,
    id: u32,
    raw: Raw,
}

/// The measurements around one fault.
pub(crate) struct Handover {
    members: Vec<Member>,
    round_trips: RoundTrips,
    baseline: Service,
}

impl Handover {
    /// Creates a keyspace that prefers a random region, and measures its service in the healthy cluster.
    pub(crate) async fn before_fault(bed: &Bed, random: &mut SmallRng) -> Result<Self> {
        let members = members(bed).await?;
        create_keyspace(bed, &members.choose(random).context("there is no node")?.region).await?;
        // Only the proxy on loopback adds delay.
        let round_trips = match bed.cluster.hosts() {
            Some(_) => RoundTrips::default(),
            None => RoundTrips::published(),
        };
        let baseline = measure(&members, &round_trips, BASELINE).await;
        Ok(Self { members, round_trips, baseline })
    }

    /// Judges a fault that has just begun and lasts for `time`. Returns the finding and its figures.
    pub(crate) async fn during(
        self,
        fault: Fault,
        hit: &[String],
        time: Duration,
    ) -> (Finding, String) {
        let (sick, others): (Vec<_>, Vec<_>) =
            self.members.iter().cloned().partition(|member| hit.contains(&member.name));
        // A full node is as fast as before, so it owes its own clients the same service.
        let gateways = if fault == Fault::FullLeader { &self.members } else { &others };
        sleep(GRACE).await;
        let (service, still_led) = tokio::join!(
            measure(gateways, &self.round_trips, time - GRACE),
            ranges_led_by(&sick, &others, time - GRACE)
        );
        let figures = format!("before: {}\nfrom {GRACE:?} on: {service}", self.baseline);
        (service.judge(&self.baseline, still_led.as_ref()), figures)
    }
}

/// The leader of the keyspace that [`Handover::before_fault`] has created.
pub(crate) async fn leader(bed: &Bed) -> Result<&Node> {
    let members = members(bed).await?;
    let position = eventually("the range has a leader", SETUP_TIMEOUT, async || {
        let leader = range(bed).await?.leader;
        members.iter().position(|member| member.id == leader).context("no node leads it")
    });
    Ok(bed.cluster.node(position.await?))
}

async fn members(bed: &Bed) -> Result<Vec<Member>> {
    let mut members = Vec::new();
    for node in bed.cluster.nodes() {
        let raw = Raw::over(bed.target().net(), node.address())?;
        let id = raw.client().hello(wire::HelloRequest::default()).await?.into_inner().node;
        members.push(Member { name: node.name().into(), region: node.region().into(), id, raw });
    }
    Ok(members)
}

/// Replaces the keyspace of an earlier fault, because a new range starts with its leader in place.
async fn create_keyspace(bed: &Bed, region: &str) -> Result<()> {
    let admin = bed.target().any().admin();
    eventually("the keyspace is created", SETUP_TIMEOUT, async || {
        if let Err(error) = admin.drop_keyspace(KEYSPACE).await {
            ensure!(error.reason == Reason::KeyspaceUnknown, "{error}");
        }
        let request = wire::CreateKeyspaceRequest {
            name: KEYSPACE.to_owned(),
            prefer: region.to_owned(),
            follow_readers: Some(false),
            ..wire::CreateKeyspaceRequest::default()
        };
        Ok(admin.create_keyspace(request).await?)
    })
    .await?;
    // After an earlier fault, the preferred node may decline for minutes. The fault then hits its substitute.
    _ = eventually("the preferred node leads", SETUP_TIMEOUT, async || {
        let leader = range(bed).await?.leader;
        let nodes = admin.nodes().await?;
        ensure!(nodes.iter().any(|node| node.node == leader && node.region == region));
        Ok(())
    })
    .await;
    Ok(())
}

async fn range(bed: &Bed) -> Result<wire::RangeStatus> {
    bed.target().any().admin().ranges(KEYSPACE).await?.pop().context("the keyspace has no range")
}

/// Sends strict puts and gets at a fixed rate. A client that waited for each reply would count a stall only once.
async fn measure(members: &[Member], round_trips: &RoundTrips, time: Duration) -> Service {
    let (until, mut requests) = (Instant::now() + time, JoinSet::new());
    while Instant::now() < until {
        for Member { name, raw: node, .. } in members {
            for (kind, operation) in [("puts", raw::put(name, "v")), ("gets", raw::get(name))] {
                let (node, series) = (node.clone(), format!("strict {kind} at {name}"));
                let command = raw::command(KEYSPACE, operation);
                requests.spawn(async move { (series, latency(&node, command).await) });
            }
        }
        sleep(PAUSE).await;
    }
    let links = members.iter().flat_map(|from| {
        members.iter().map(move |to| round_trips.between(&from.region, &to.region))
    });
    Service::new(links.max().unwrap_or_default(), requests.join_all().await)
}

async fn latency(node: &Raw, command: wire::Command) -> Result<Duration> {
    let sent = Instant::now();
    timeout(REQUEST_TIMEOUT, node.execute(command)).await.context("the node did not reply")??;
    Ok(sent.elapsed())
}

/// The ranges of all keyspaces that a sick node leads at some moment within `time`. `None` if no node replied.
async fn ranges_led_by(
    sick: &[Member],
    others: &[Member],
    time: Duration,
) -> Option<BTreeSet<u64>> {
    let (until, mut led) = (Instant::now() + time, None::<BTreeSet<u64>>);
    for observer in others.iter().cycle().take_while(|_| Instant::now() < until) {
        let mut admin = AdminClient::new(observer.raw.channel());
        let listed = admin.list_ranges(wire::ListRangesRequest::default());
        if let Ok(Ok(reply)) = timeout(REQUEST_TIMEOUT, listed).await {
            // A node without a replica may remember an earlier leader.
            let ranges = reply.into_inner().ranges.into_iter().filter(|range| {
                range.replicas.iter().any(|replica| replica.node == observer.id)
                    && sick.iter().any(|member| member.id == range.leader)
            });
            led.get_or_insert_default().extend(ranges.map(|range| range.range_id));
        }
        sleep(PAUSE).await;
    }
    led
}
