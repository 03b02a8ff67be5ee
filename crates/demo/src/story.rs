//! The steps of the demo, in order. Each step prints its results when it finishes.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use latitude_testbed::{AP, EU, US};
use tokio::time::Instant;

use crate::crash::{self, Crash};
use crate::handover::{self, Handovers, Step};
use crate::latencies::{Latencies, text};
use crate::ledger::{Outcome, Write};
use crate::screen::{Screen, count, table};
use crate::world::{Range, WAIT_MAX, World};
use crate::zones::Zone;
use crate::{broken_link, cost, cut_off, cuts, import, join, reads, takeover, verify};

/// Runs all steps after the start of the cluster.
///
/// # Errors
/// If any result is wrong.
pub(crate) async fn run(world: &mut World, zones: &[Zone], screen: &mut Screen) -> Result<()> {
    let mut ledger = import(world, zones, screen).await?;
    let ranges = show_leaders(world, zones, screen).await?;
    cut_off(world, &ranges, &mut ledger, screen).await?;
    break_link(world, &ranges, &mut ledger, screen).await?;
    let ranges = world.centred_ranges(zones).await?;
    show_cost(world, &ranges, &mut ledger, screen).await?;
    hand_over(world, &ranges, &mut ledger, screen).await?;
    kill_and_restart(world, zones, &mut ledger, screen).await?;
    grow(world, zones, &mut ledger, screen).await?;
    take_over(world, screen).await?;
    verify_all(world, &ledger, screen).await
}

/// Lists the nodes with their processes.
pub(crate) async fn show_nodes(world: &World, took: Duration, screen: &mut Screen) -> Result<()> {
    let mut rows = Vec::new();
    for (index, site) in world.sites.iter().enumerate() {
        let node = world.process(index);
        let pid = node.pid().await.map_or("–".to_string(), |pid| pid.to_string());
        rows.push([
            site.node.to_string(),
            site.region.clone(),
            node.address().to_string(),
            pid,
            node.log().file_name().unwrap_or_default().display().to_string(),
        ]);
    }
    screen.text(table(["node", "region", "address", "pid", "log"], [3], rows))?;
    screen.space()?;
    screen.text(format!(
        "round trips      eu–us 80 ms, us–ap 150 ms, eu–ap 220 ms, added by a proxy\n\
         stores and logs  {}\n\
         ready after      {}",
        world.cluster.dir().display(),
        seconds(took)
    ))?;
    Ok(())
}

async fn import(world: &World, zones: &[Zone], screen: &mut Screen) -> Result<Vec<Write>> {
    screen.heading("Import the world's time zones, from eu")?;
    screen.progress("creating the keyspace")?;
    world.create_keyspace().await?;
    let ranges = world.settled_ranges(zones).await?;
    let started = Instant::now();
    let writes = import::import(world, 0, zones, |done| {
        screen.progress(format!("{done} of {} zones", zones.len()))
    })
    .await?;
    let took = started.elapsed();
    screen.text(format!(
        "Imported {} from zone1970.tab in {}. Each of the {} has a replica in every region.",
        count(writes.len(), "zone"),
        seconds(took),
        count(ranges.len(), "range"),
    ))?;
    Ok(writes)
}

async fn show_leaders(world: &World, zones: &[Zone], screen: &mut Screen) -> Result<Vec<Range>> {
    screen.space()?;
    screen.progress("the leaders are moving to the central region")?;
    let ranges = world.centred_ranges(zones).await?;
    let rows = ranges.iter().map(|range| {
        let leader = world.site_of(range.leader).map_or("–".into(), |site| world.name(site));
        [range.id.to_string(), range.label(), range.zones.len().to_string(), leader]
    });
    screen.text(table(["range", "keys", "zones", "leader"], [2], rows))?;
    screen.space()?;
    screen.text(
        "Leaders move to us automatically, because it is the nearest neighbour of eu and of ap.",
    )?;
    Ok(ranges)
}

async fn show_cost(
    world: &World,
    ranges: &[Range],
    ledger: &mut Vec<Write>,
    screen: &mut Screen,
) -> Result<()> {
    screen.heading("Request latency from each region")?;
    let rows = cost::measure(world, ranges, ledger, |action| {
        screen.progress(format!("measuring {action}, from all regions at once"))
    })
    .await?;
    let nodes: Vec<String> = (0..world.sites.len()).map(|site| world.name(site)).collect();
    screen.text(cost::render(&rows, &nodes))?;
    screen.space()?;
    screen.text(
        "A write that survives the loss of a region must reach another one: 80 ms from eu and us, 150 ms\n\
         from ap. A strict or sequential write takes that one round trip, because the nearby follower\n\
         completes the quorum. A causal or eventual write is acknowledged in the client's own region.\n\
         \"108 × 81 ms\" means that this node served 108 writes, with a median latency of 81 ms.",
    )?;

    screen.space()?;
    let rows = reads::measure(world, ranges, ledger, |action| {
        screen.progress(format!("measuring {action}, from all regions at once"))
    })
    .await?;
    screen.text(reads::render(&rows, &nodes))?;
    screen.space()?;
    if let Some(summary) = reads::summary(&rows) {
        screen.text(summary)?;
    }
    screen.text(
        "The age of a read is the staleness bound in its receipt. A client in eu kept writing the same\n\
         keys, and no read missed a write older than its bound. A session never reads an older state\n\
         than it has seen elsewhere, so some of its reads wait for the leader.",
    )?;
    Ok(())
}

async fn hand_over(
    world: &World,
    ranges: &[Range],
    ledger: &mut Vec<Write>,
    screen: &mut Screen,
) -> Result<()> {
    screen.heading("Hand a session from eu to ap")?;
    let Handovers { first, token_len, count: handovers, reads, too_early } =
        handover::show(world, ranges, ledger, |action| screen.progress(action)).await?;
    let line = |client: &str, action: &str, step: &Step| {
        let role = step.role.map_or("–".to_string(), |role| role.to_string());
        [
            client.to_string(),
            format!("{action} {}", step.key),
            format!("range {}", step.range),
            format!("{}, {role}", world.name(step.by)),
            text(step.latency),
        ]
    };
    let [photo, album, seen_album, seen_photo] = &first;
    let rows = [
        line("writer in eu", "put", photo),
        line("", "put", album),
        line("reader in ap", "get", seen_album),
        line("", "get", seen_photo),
    ];
    screen.text(table(["", "sequential", "", "served by", "took"], [4], rows))?;
    screen.space()?;
    screen.text(format!(
        "The reader received the writer's session token ({token_len} characters) and saw both writes at once.\n\
         In {} across two ranges, no read missed a write or took over {}.\n\
         A reader in us without the token missed the album {}. Whenever it found the album,\n\
         it also found the photo.",
        count(handovers, "handover"),
        reads.percentile(100).map_or("–".into(), text),
        count(too_early, "time"),
    ))?;
    Ok(())
}

async fn cut_off(
    world: &World,
    ranges: &[Range],
    ledger: &mut Vec<Write>,
    screen: &mut Screen,
) -> Result<()> {
    screen.heading(&format!("{} is cut off and keeps serving", cut_off::REGION))?;
    screen.progress("reading many ranges, then blocking all traffic to and from the region")?;
    let (key, events) = cut_off::show(world, ranges, ledger).await?;
    let rows = events.into_iter().map(|event| {
        let cut_off::Event { at, region, action, answer, took } = event;
        [seconds(at), region.unwrap_or_default(), action, took.map_or(String::new(), text), answer]
    });
    screen.text(table(["time", "client", "", "took", ""], [0, 3], rows))?;
    screen.space()?;
    screen.text(format!(
        "The client's own region accepted the write of {key} and served it. After the\n\
         partition healed, the write entered the range's Raft log, and strict reads in all regions saw it.\n\
         The client used one session, which had read {} ranges before the cut.", cut_off::HOUR_COUNT
    ))?;
    Ok(())
}

async fn break_link(
    world: &World,
    ranges: &[Range],
    ledger: &mut Vec<Write>,
    screen: &mut Screen,
) -> Result<()> {
    screen.heading("The link eu–us fails, and strict writes continue in all regions")?;
    screen.progress("blocking all traffic between eu and us, and writing from every region")?;
    let broken_link::Detour { latencies, status } =
        broken_link::show(world, ranges, ledger).await?;
    let rows = world.sites.iter().zip(&latencies).map(|(site, puts)| {
        let within = |percent| puts.percentile(percent).map_or("–".into(), text);
        [site.region.clone(), puts.count().to_string(), within(50), within(100)]
    });
    screen.text(table(["client", "strict puts", "median", "longest"], [1, 2, 3], rows))?;
    screen.space()?;
    screen.text(format!("No put failed. `admin status` reported: {status}."))?;
    screen.progress("the link works again, and must stay stable for 10 s")?;
    let took = broken_link::await_return(world).await?;
    screen.text(format!("The traffic returned to the link {} after its repair.", seconds(took)))?;
    Ok(())
}

async fn kill_and_restart(
    world: &World,
    zones: &[Zone],
    ledger: &mut Vec<Write>,
    screen: &mut Screen,
) -> Result<()> {
    let ranges = world.settled_ranges(zones).await?;
    let victim = crash::leads_most(world, &ranges);
    let pid = world.process(victim).pid().await.context("the node to kill is not running")?;
    let name = world.name(victim);
    screen.heading(&format!("kill -9 {pid}: {name}, which leads the most ranges"))?;
    screen.progress("writing to every range")?;
    let Crash { writer, recovered, others, writes, reads } =
        crash::kill(world, &ranges, victim, |action| screen.progress(action)).await?;
    let led = ranges.iter().filter(|range| recovered.contains_key(&range.id));
    let rows = led.map(|range| {
        let (after, by) = recovered[&range.id];
        [range.id.to_string(), range.label(), world.name(by), seconds(after)]
    });
    screen.text(table(["range", "keys", "new leader", "write outage"], [3], rows))?;
    screen.space()?;
    let after = recovered.values().map(|(after, _)| *after);
    if let (Some(first), Some(last)) = (after.clone().min(), after.max()) {
        screen.text(format!(
            "Writes from {} resumed after {} on the first range, and after {} on all. The other nodes\n\
             had to detect the failure and elect a leader, with round trips of up to 220 ms.",
            world.sites[writer].region,
            seconds(first),
            seconds(last)
        ))?;
    }
    for (site, outage) in &reads {
        let percentile =
            |samples: &Latencies, percent| samples.percentile(percent).map_or("–".into(), text);
        screen.text(format!(
            "During the outage, {} of these ranges succeeded in {}: median {},\n\
             maximum {}, and at most {} old.",
            count(outage.latencies.count(), "sequential read"),
            world.sites[*site].region,
            percentile(&outage.latencies, 50),
            percentile(&outage.latencies, 100),
            percentile(&outage.ages, 100),
        ))?;
    }
    if let (Some(p50), Some(max)) = (others.percentile(50), others.percentile(100)) {
        screen.text(format!(
            "The other ranges served {} during the failover: median {}, maximum {}.",
            count(others.count(), "write"),
            text(p50),
            text(max)
        ))?;
    }
    ledger.extend(writes);

    let started = Instant::now();
    screen.progress(format!("restarting {name}"))?;
    world.process(victim).restart(WAIT_MAX).await?;
    world.cluster.live_within(WAIT_MAX).await?;
    world.caught_up(victim, writer).await?;
    screen.text(format!(
        "{name} was restarted, and had caught up after {}.",
        seconds(started.elapsed())
    ))?;
    Ok(())
}

async fn grow(
    world: &mut World,
    zones: &[Zone],
    ledger: &mut Vec<Write>,
    screen: &mut Screen,
) -> Result<()> {
    // A range keeps its leader while it moves, so the leaders must return first.
    let ranges = world.centred_ranges(zones).await?;
    let region = world.sites[join::NEIGHBOUR].region.clone();
    screen.heading(&format!("Add a fourth node in {region}"))?;
    let joined = join::show(world, &ranges, |action| screen.progress(action)).await?;
    let rows = joined
        .replicas
        .iter()
        .map(|(site, before, after)| [world.name(*site), before.to_string(), after.to_string()]);
    screen.text(table(["node", "replicas before", "after"], [1, 2], rows))?;
    screen.space()?;
    let within = |percent| joined.latencies.percentile(percent).map_or("–".into(), text);
    screen.text(format!(
        "The new node automatically received its share of the replicas within {}. Meanwhile clients sent\n\
         {} to all ranges, and none failed: median {}, maximum {}.",
        seconds(joined.took),
        count(joined.writes.len(), "strict write"),
        within(50),
        within(100),
    ))?;
    ledger.extend(joined.writes);
    Ok(())
}

async fn take_over(world: &World, screen: &mut Screen) -> Result<()> {
    screen.heading("Kill the holder of a lock")?;
    let takeover::Takeover { events, took } =
        takeover::show(world, |action| screen.progress(action)).await?;
    let rows = events.into_iter().map(|(at, region, event)| [seconds(at), region, event]);
    screen.text(table(["time", "client", ""], [0], rows))?;
    screen.space()?;
    screen.text(format!(
        "Both processes ran `latitude elect {} REGION --ttl {}`. The watcher saw the new holder\n\
         {} after the kill. Its fence is higher, so a resource can reject late requests of the old one.",
        takeover::LOCK,
        takeover::TTL,
        seconds(took),
    ))?;
    Ok(())
}

async fn verify_all(world: &World, ledger: &[Write], screen: &mut Screen) -> Result<()> {
    screen.heading("Verify every write with a strict read from another region")?;
    let started = Instant::now();
    let differences = verify::verify(world, ledger, |done| {
        screen.progress(format!("{done} of {}", count(ledger.len(), "write")))
    })
    .await?;
    let count_with = |outcome| ledger.iter().filter(|write| write.outcome == outcome).count();
    screen.text(format!(
        "{} acknowledged, {} with an unknown outcome, {} rejected.",
        count(count_with(Outcome::Acknowledged), "write"),
        count_with(Outcome::Unknown),
        count_with(Outcome::NotApplied),
    ))?;
    if differences.is_empty() {
        screen.text(format!(
            "Read them all in {}: every acknowledged write is present, and no rejected write is.",
            seconds(started.elapsed())
        ))?;
        return Ok(());
    }
    screen.text(format!("Verification failed for {}:", count(differences.len(), "write")))?;
    screen.text(differences.join("\n"))?;
    bail!(
        "the stored data contradicts the reported outcome of {}",
        count(differences.len(), "write")
    )
}

/// Shows where the `latitude` program is, and how to start a node with it.
pub(crate) fn show_next_steps(latitude: &Path, screen: &mut Screen) -> Result<()> {
    let latitude = as_command(latitude)?;
    screen.text(format!(
        "`{latitude} playground` runs such a cluster until Ctrl-C. To run a single node:\n\n  \
         {latitude} start &\n  \
         {latitude} put greeting hello\n  \
         {latitude} get greeting"
    ))?;
    Ok(())
}

/// The path of a program, as typed in a shell in the current directory.
fn as_command(program: &Path) -> Result<String> {
    let dirs = std::env::var_os("PATH").unwrap_or_default();
    let mut found = std::env::split_paths(&dirs).map(|dir| dir.join("latitude").canonicalize());
    if found.find_map(Result::ok).is_some_and(|found| found == program) {
        return Ok("latitude".into());
    }
    Ok(match program.strip_prefix(std::env::current_dir()?) {
        Ok(relative) => format!("./{}", relative.display()),
        Err(_) => program.display().to_string(),
    })
}

/// Shows how to connect to the cluster from each region. `latitude` is the program's path.
pub(crate) fn show_connect_commands(
    world: &World,
    latitude: &Path,
    screen: &mut Screen,
) -> Result<()> {
    screen.heading("The cluster runs until Ctrl-C")?;
    let latitude = as_command(latitude)?;
    for (index, site) in world.sites.iter().enumerate() {
        let to = world.process(index).address();
        screen.text(format!(
            "{latitude} get Europe/Berlin -k zones --receipt --region {} --to {to}",
            site.region
        ))?;
    }
    screen.space()?;
    screen.text(format!("{latitude} admin ranges -k zones --to {}", world.process(0).address()))?;
    Ok(())
}

/// Shows how to use the playground from another terminal.
pub(crate) fn show_playground_commands(world: &World, screen: &mut Screen) -> Result<()> {
    screen.heading("The cluster runs until Ctrl-C, which deletes its data")?;
    let latitude = as_command(&world.program)?;
    let from = |region: &str| {
        let node = world.cluster.nodes().iter().find(|node| node.region() == region);
        node.map(|node| format!("--region {region} --to {}", node.address()))
            .context("a region has no node")
    };
    let (eu, us, ap) = (from(EU)?, from(US)?, from(AP)?);
    screen.text(format!(
        "In another terminal, write from one region and read from the others:\n\n  \
         {latitude} put greeting hello --level causal {eu}\n  \
         {latitude} get greeting --level causal --receipt short {us}\n  \
         {latitude} get greeting --level strict --receipt short {ap}\n  \
         {latitude} explain greeting {eu}\n  \
         {latitude} admin status {eu}\n\n\
         Each command is a new session, so a read may miss the causal write for a moment."
    ))?;
    screen.space()?;
    screen.text("Each node has a web console:")?;
    screen.space()?;
    for (index, site) in world.sites.iter().enumerate() {
        screen.text(format!(
            "  {}  http://{}/console",
            site.region,
            world.process(index).address()
        ))?;
    }
    screen.space()?;
    screen.text(format!(
        "To cut off region {}, and again to reconnect it:\n\n  kill -USR1 {}",
        cut_off::REGION,
        std::process::id()
    ))?;
    screen.space()?;
    screen.text(format!("Or type {}.", cuts::USAGE))?;
    Ok(())
}

/// Formats a duration in seconds: `2.3 s`.
fn seconds(span: Duration) -> String {
    format!("{:.1} s", span.as_secs_f64())
}
