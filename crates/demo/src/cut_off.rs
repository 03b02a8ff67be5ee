//! Cuts a region off. Its clients continue to write, and read their writes immediately. Other regions see
//! these writes after the partition heals.
//!
//! ```text
//!   ap   ─ gets ─ put (causal) ─ get ──────── healed ─────────▶ in the log
//!   eu         get: not found, at any level       │   get ──▶ the value
//!              ✂ no message gets in or out of ap ─┘
//! ```

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use latitude_client::wire::CreateKeyspaceRequest;
use latitude_client::{Keyspace, Level, NodeId, Operation, ReceiptDetail, Session};
use tokio::time::{Instant, sleep};

use crate::ledger::{Write, put};
use crate::world::{Range, WAIT_MAX, World};

/// The region that is cut off.
pub(crate) const REGION: &str = "ap";
/// The pause after the cut. Requests that were in flight have failed by its end.
const DRAIN_TIME: Duration = Duration::from_millis(500);
const POLL: Duration = Duration::from_millis(10);
/// A keyspace with one key and one range for each hour. That is more ranges than a row can list in its dependencies.
const HOURS: &str = "hours";
pub(crate) const HOUR_COUNT: usize = 24;

/// One row of the timeline.
pub(crate) struct Event {
    /// The time since the region was cut off.
    pub(crate) at: Duration,
    /// The client's region; `None` if no client was involved.
    pub(crate) region: Option<String>,
    /// The request or action.
    pub(crate) action: String,
    /// The result.
    pub(crate) answer: String,
    /// The latency.
    pub(crate) took: Option<Duration>,
}

/// Cuts the region off, lets clients write and read, and reconnects it.
///
/// # Errors
/// If a reply violates its consistency level, or the write does not reach the other regions in time.
pub(crate) async fn show(
    world: &World,
    ranges: &[Range],
    ledger: &mut Vec<Write>,
) -> Result<(String, Vec<Event>)> {
    let wan = world.cluster.wan().context("the cluster has no wide-area links")?;
    let site = |region: &str| {
        let found = world.sites.iter().position(|site| site.region == region);
        found.with_context(|| format!("no node is in {region}"))
    };
    let (cut, far) =
        (site(REGION)?, (0..world.sites.len()).find(|at| world.sites[*at].region != REGION));
    let far = far.context("the cluster has only one region")?;
    // Use a range whose leader is in another region, so that strict reads still work there.
    let outside = |range: &&Range| range.leader != world.sites[cut].node;
    let range = ranges.iter().find(outside).context("all leaders are in the region to cut off")?;
    let key = format!("{}#cut-off", range.zones[0].name);
    let value = format!("written in {REGION} while it was cut off");
    let session = Session::new();
    let keyspace = |site: usize, level: Level| -> Keyspace {
        let keyspace = world.sites[site].keyspace(level).with_receipt(ReceiptDetail::Full);
        if site == cut { keyspace.with_session(session.clone()) } else { keyspace }
    };
    write_hours(world, far).await?;
    let hours = world.sites[cut].client.keyspace(HOURS).with_level(Level::Causal);
    read_hours(&hours.with_session(session.clone()), world.sites[cut].node).await?;
    // Open connections and learn routes before the cut.
    for at in [cut, far] {
        for level in [Level::Causal, Level::Strict] {
            world.sites[at].keyspace(level).get(&key).await?;
        }
    }
    let mut timeline = Timeline { started: Instant::now(), events: Vec::new() };
    wan.isolate(REGION);
    timeline.record(None, format!("{REGION} is cut off"), String::new(), None);
    let result =
        run_during_cut(world, &mut timeline, &keyspace, (cut, far), &key, &value, ledger).await;
    wan.heal_all();
    result?;
    let healed = Instant::now();
    timeline.record(None, format!("{REGION} reconnects"), String::new(), None);
    for (at, level) in [(far, Level::Strict), (far, Level::Causal), (cut, Level::Strict)] {
        let (answer, took) = loop {
            let sent = Instant::now();
            let found = keyspace(at, level).get(&key).await.ok().and_then(|answer| {
                let receipt = answer.receipt.map(|receipt| receipt.to_string());
                answer.value.map(|value| (value.bytes, receipt))
            });
            match found {
                Some((bytes, receipt)) => {
                    ensure!(bytes == value.as_bytes(), "{key} has a value that no client wrote");
                    break (receipt.unwrap_or_default(), sent.elapsed());
                }
                None => ensure!(
                    healed.elapsed() < WAIT_MAX,
                    "a {level} get in {} misses {key} {WAIT_MAX:?} after {REGION} reconnected",
                    world.sites[at].region
                ),
            }
            sleep(POLL).await;
        };
        let region = world.sites[at].region.clone();
        timeline.record(
            Some(region),
            format!("get, {level}"),
            format!("found: {answer}"),
            Some(took),
        );
    }
    world.sites[far].client.admin().drop_keyspace(HOURS).await?;
    Ok((key, timeline.events))
}

fn hour_keys() -> impl Iterator<Item = String> {
    (0..HOUR_COUNT).map(|hour| format!("{hour:02}:00"))
}

/// Creates [`HOURS`], and writes each key twice in one session. The second writes depend on all ranges.
async fn write_hours(world: &World, site: usize) -> Result<()> {
    let client = &world.sites[site].client;
    let split_at = hour_keys().skip(1).map(Into::into).collect();
    let request =
        CreateKeyspaceRequest { name: HOURS.into(), split_at, ..CreateKeyspaceRequest::default() };
    client.admin().create_keyspace(request).await.context("cannot create the keyspace of hours")?;
    let hours = client.keyspace(HOURS).with_level(Level::Strict).with_session(Session::new());
    for state in ["planned", "open"] {
        for result in hours.batch(hour_keys().map(|key| Operation::put(key, state)).collect()).await
        {
            result?;
        }
    }
    Ok(())
}

/// Reads every range of [`HOURS`], until this node returns the second write.
async fn read_hours(hours: &Keyspace, node: NodeId) -> Result<()> {
    let started = Instant::now();
    for key in hour_keys() {
        loop {
            let answer = hours.clone().with_receipt(ReceiptDetail::Full).get(&key).await?;
            let is_local = answer.receipt.is_some_and(|receipt| receipt.node == node);
            if is_local && answer.value.is_some_and(|value| value.bytes == "open") {
                break;
            }
            ensure!(started.elapsed() < WAIT_MAX, "{node} misses {key} after {WAIT_MAX:?}");
            sleep(POLL).await;
        }
    }
    Ok(())
}

/// Runs the requests during the cut.
async fn run_during_cut(
    world: &World,
    timeline: &mut Timeline,
    keyspace: &impl Fn(usize, Level) -> Keyspace,
    (cut, far): (usize, usize),
    key: &str,
    value: &str,
    ledger: &mut Vec<Write>,
) -> Result<()> {
    sleep(DRAIN_TIME).await;
    let region = |at: usize| Some(world.sites[at].region.clone());
    let writer = keyspace(cut, Level::Causal);
    let (write, result) = put(&writer, Level::Causal, cut, key.into(), value.into()).await;
    ledger.push(write);
    let answer = result.context("a causal put failed in the isolated region")?;
    let receipt = answer.receipt.context("the reply has no receipt")?;
    let written = format!("written: {receipt}");
    timeline.record(region(cut), "put, causal".into(), written, Some(answer.latency));
    let answer = keyspace(cut, Level::Causal).get(key).await?;
    let found = answer.value.context("a causal get missed a put in its own region")?;
    ensure!(found.bytes == value.as_bytes(), "a causal get returned a wrong value");
    let receipt = answer.receipt.context("the reply has no receipt")?;
    let seen = format!("found: {receipt}");
    timeline.record(region(cut), "get, causal".into(), seen, Some(answer.latency));
    for level in [Level::Strict, Level::Causal] {
        let answer = keyspace(far, level).get(key).await?;
        ensure!(answer.value.is_none(), "a {level} get saw a write from across the partition");
        let receipt = answer.receipt.context("the reply has no receipt")?;
        let nothing = format!("not found: {receipt}");
        timeline.record(region(far), format!("get, {level}"), nothing, Some(answer.latency));
    }
    Ok(())
}

struct Timeline {
    started: Instant,
    events: Vec<Event>,
}

impl Timeline {
    fn record(
        &mut self,
        region: Option<String>,
        action: String,
        answer: String,
        took: Option<Duration>,
    ) {
        self.events.push(Event { at: self.started.elapsed(), region, action, answer, took });
    }
}
