//! Load shedding and its reports.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use latitude_client::wire::command::Operation;
use latitude_client::{Level, wire};
use latitude_sim::Layout;
use tokio::time::{sleep, timeout};

use super::script::{SECOND, Script, command, get, layout, play, put, regions, split_at};

/// The one-way latency between distant nodes. A write takes one round trip, which must exceed the acceptable delay.
const FAR: Duration = Duration::from_millis(350);

type Frames = BoxStream<'static, latitude_client::Result<wire::ReplyFrame>>;

fn puts(key: &'static str, count: usize) -> wire::CommandFrame {
    vec![command(Level::Strict, put(key, "v")); count].into()
}

/// Sends the frames on a new connection, and ends the stream.
async fn send(script: &Script, node: u32, frames: Vec<wire::CommandFrame>) -> Result<Frames> {
    Ok(script.host.stream(node, stream::iter(frames).boxed()).await?)
}

async fn replies(frames: Frames) -> Result<Vec<wire::Reply>> {
    Ok(frames.map_ok(|frame| frame.replies).try_concat().await?)
}

fn error(reply: &wire::Reply) -> Option<&wire::Error> {
    match &reply.result {
        Some(wire::reply::Result::Error(error)) => Some(error),
        _ => None,
    }
}

/// The number of writes in each log entry of one leader, in the order of the entries.
fn entry_sizes(replies: &[wire::Reply]) -> Result<Vec<usize>> {
    let mut sizes = BTreeMap::new();
    for reply in replies {
        let version = reply.receipt.as_ref().and_then(|receipt| receipt.version.as_ref());
        let version = version.with_context(|| format!("a write has failed: {reply:?}"))?;
        *sizes.entry(version.time).or_default() += 1;
    }
    Ok(sizes.into_values().collect())
}

/// The nodes that shed load and their causes, according to n1.
async fn shedding(script: &Script) -> Result<Vec<String>> {
    let health = script.host.client.status_of("node-1:7400").await?.health.context("no health")?;
    Ok(health.shedding.iter().map(|shed| format!("n{} {}", shed.node, shed.cause)).collect())
}

fn with_64_slots(mut layout: Layout) -> Layout {
    layout.limits.requests_in_flight_max = 64;
    layout
}

#[test]
fn a_light_client_passes_a_busy_one_also_when_both_are_forwarded() {
    play(with_64_slots(layout(1, 3)), split_at(&[]), async |script| {
        script.lead("k", 2).await?;
        script.send(3, Level::Strict, put("k", "v")).await?;
        for node in [1, 3] {
            script.on(move |cluster| cluster.delay(2, node, SECOND / 5)).await;
        }
        let busy = send(script, 3, vec![puts("k", 100)]).await?;
        script.send(3, Level::Strict, put("k", "light")).await?;

        let replies = replies(busy).await?;
        let errors: Vec<_> = replies.iter().filter_map(error).collect();
        ensure!(errors.len() == 36, "{errors:?}");
        ensure!(errors[0].reason == "TOO_MANY_REQUESTS" && errors[0].retry_after_ms > 0);
        ensure!(errors[0].outcome() == wire::Outcome::NotApplied);
        ensure!(shedding(script).await? == ["n3 in_flight"]);
        sleep(10 * SECOND).await;
        ensure!(shedding(script).await?.is_empty());
        Ok(())
    });
}

#[test]
fn a_range_that_takes_all_slots_sheds_no_request_of_another() {
    play(with_64_slots(regions(2)), split_at(&["m"]), async |script| {
        let (frame, other) = (puts("a", 100), command(Level::Strict, put("z", "v")));
        let later = stream::once(async move {
            sleep(SECOND / 50).await;
            vec![wire::Command { tag: 1, ..other }].into()
        });
        let frames = stream::iter([frame]).chain(later).boxed();
        let replies = replies(script.host.stream(1, frames).await?).await?;
        let refused: Vec<_> = replies.iter().filter(|reply| error(reply).is_some()).collect();
        ensure!(!refused.is_empty() && refused.iter().all(|reply| reply.tag == 0), "{refused:?}");
        Ok(())
    });
}

#[test]
fn in_a_full_stream_a_renewal_goes_first_and_an_expired_write_is_dropped() {
    play(regions(3), split_at(&[]), async |script| {
        script.lead("k", 1).await?;
        let late =
            wire::Command { tag: 1, timeout_ms: 20, ..command(Level::Strict, put("late", "v")) };
        // It is invalid, so its reply shows when it started.
        let renew = Operation::RenewLock(wire::RenewLock::default());
        let renewal = wire::Command { tag: 2, ..command(Level::Strict, renew) };
        let frames = vec![puts("k", 1024), vec![late].into(), vec![renewal].into()];
        let replies = replies(send(script, 1, frames).await?).await?;
        ensure!(replies[0].tag == 2, "{:?}", replies[0]);

        let late = replies.iter().find(|reply| reply.tag == 1).and_then(error);
        ensure!(late.is_some_and(|error| error.reason == "DEADLINE_EXCEEDED"), "{late:?}");
        let read = script.send(1, Level::Strict, get("late")).await?.result;
        ensure!(matches!(&read, Some(wire::reply::Result::Get(got)) if got.value.is_none()));
        ensure!(shedding(script).await? == ["n1 deadline"]);
        Ok(())
    });
}

/// A node that sheds load refuses most commands at once, as it does these invalid ones.
#[test]
fn a_renewal_does_not_wait_behind_many_small_frames_of_refused_commands() {
    play(regions(13), split_at(&[]), async |script| {
        script.lead("k", 1).await?;
        let refused = wire::Command { operation: None, ..command(Level::Strict, get("k")) };
        // It is invalid, so its reply shows when it started.
        let renew = Operation::RenewLock(wire::RenewLock::default());
        let renewal = wire::Command { tag: 2, ..command(Level::Strict, renew) };
        let frames =
            [vec![puts("k", 8)], vec![vec![refused].into(); 200], vec![vec![renewal].into()]];
        let frames: Vec<_> = send(script, 1, frames.concat()).await?.try_collect().await?;
        // While the puts are in flight, each small frame of replies waits for a round of the node's scheduler.
        let has_renewal =
            |frame: &wire::ReplyFrame| frame.replies.iter().any(|reply| reply.tag == 2);
        let frames_before = frames.iter().position(has_renewal).context("no reply")?;
        ensure!(frames_before < 10, "the renewal waited for {frames_before} frames");
        Ok(())
    });
}

/// Sends 100 writes a second to n1, for 10 s.
async fn steady_load(script: &Script, timeout_ms: u32) -> Result<Vec<wire::Reply>> {
    let frames = stream::iter(0..200).then(move |_| async move {
        sleep(SECOND / 20).await;
        vec![wire::Command { timeout_ms, ..command(Level::Strict, put("k", "v")) }; 5].into()
    });
    replies(script.host.stream(1, frames.boxed()).await?).await
}

#[test]
fn a_lasting_delay_from_the_disk_sheds_load() {
    play(layout(4, 1), split_at(&[]), async |script| {
        script.on(|cluster| cluster.slow_disk(1, SECOND / 2)).await;
        let failed = steady_load(script, 1_600).await?.iter().filter_map(error).count();
        let shedding = shedding(script).await?;
        ensure!(shedding == ["n1 queue_delay"], "{shedding:?} after {failed} failures");
        Ok(())
    });
}

#[test]
fn a_lasting_delay_from_distance_sheds_nothing() {
    play(Layout { far: (FAR, FAR), ..regions(5) }, split_at(&[]), async |script| {
        script.lead("k", 2).await?;
        let replies = steady_load(script, 1_100).await?;
        ensure!(replies.iter().filter_map(error).count() < replies.len() / 2);
        ensure!(shedding(script).await?.is_empty());
        Ok(())
    });
}

/// Makes the nodes near, and then as slow to reply as distant ones, as a busy CPU does.
async fn make_peers_busy(script: &Script) {
    // The second wait lets the round trip from which timeouts derive follow.
    for (one_way, wait) in [(Duration::ZERO, 2 * SECOND), (FAR, 60 * SECOND)] {
        for (a, b) in [(1, 2), (1, 3), (2, 3)] {
            script.on(move |cluster| cluster.set_latency(a, b, (one_way, one_way))).await;
        }
        sleep(wait).await;
    }
}

#[test]
fn a_lasting_delay_from_busy_peers_sheds_load() {
    play(Layout { far: (FAR, FAR), ..regions(5) }, split_at(&[]), async |script| {
        make_peers_busy(script).await;
        script.lead("k", 2).await?;
        // The load is far below the limit of requests in flight, so only its delay can cause a refusal.
        let replies = steady_load(script, 1_100).await?;
        ensure!(replies.iter().filter_map(error).any(|error| error.reason == "TOO_MANY_REQUESTS"));
        let shedding = shedding(script).await?;
        // n1 waits for the leader n2, which waits for its quorum. n3 has no requests.
        ensure!(shedding == ["n1 queue_delay", "n2 queue_delay"], "{shedding:?}");
        Ok(())
    });
}

#[test]
fn busy_peers_nearby_get_two_entries_in_each_round_trip() {
    let tick = Duration::from_millis(1);
    play(Layout { tick, far: (FAR, FAR), ..regions(7) }, split_at(&[]), async |script| {
        make_peers_busy(script).await;
        // The preferred leader. The balancer would take the range from any other during the load.
        script.lead("k", 2).await?;
        let entries = entry_sizes(&steady_load(script, 3_000).await?)?.len();
        // The load has 200 frames, and lasts for 16 round trips.
        ensure!(entries <= 32, "{entries} entries");
        Ok(())
    });
}

#[test]
fn a_stream_reports_progress_while_a_command_waits_and_is_silent_afterwards() {
    play(layout(6, 3), split_at(&[]), async |script| {
        script.lead("k", 1).await?;
        script.on(|cluster| cluster.isolate(1)).await;
        let first = wire::CommandFrame { report_progress: true, ..Default::default() };
        let frames = stream::iter([first, puts("k", 1)]).chain(stream::pending());
        let mut frames = script.host.stream(1, frames.boxed()).await?;
        let mut frames_read = Vec::new();
        loop {
            let frame = timeout(SECOND / 4, frames.try_next()).await??.context("it has ended")?;
            frames_read.push(frame.frames_read);
            if !frame.replies.is_empty() {
                break;
            }
        }
        ensure!(frames_read.starts_with(&[1, 2, 2]), "{frames_read:?}");
        ensure!(timeout(5 * SECOND, frames.next()).await.is_err());
        Ok(())
    });
}

#[test]
fn a_watch_of_paused_nodes_fails_as_not_applied() {
    play(layout(9, 3), split_at(&[]), async |script| {
        script.on(|cluster| (1..=3).for_each(|node| cluster.pause(node))).await;
        let error = script.strict().watch("").await.err().context("the watch started")?;
        script.on(|cluster| (1..=3).for_each(|node| cluster.resume(node))).await;
        ensure!(!error.may_have_applied(), "{error:?}");
        Ok(())
    });
}

#[test]
fn a_new_leader_with_distant_voters_does_not_wait_for_its_first_commit() {
    let far = Duration::from_millis(100);
    let mut layout = Layout { far: (far, far), ..regions(10) };
    layout.limits.leaders_kept_awake = 16;
    let keyspace = wire::CreateKeyspaceRequest { log_only: true, ..split_at(&[]) };
    play(layout, keyspace, async move |script| {
        let [_, follower, _] = script.nodes_of("k").await?;
        script.lead("k", follower).await?;
        sleep(4 * far).await;
        // All of them arrive within one round trip.
        let frames = stream::iter(0..6).then(move |_| async move {
            sleep(far / 5).await;
            puts("k", 1)
        });
        let replies = replies(script.host.stream(follower, frames.boxed()).await?).await?;
        let sizes = entry_sizes(&replies)?;
        ensure!(sizes == [1; 6], "{sizes:?}");
        Ok(())
    });
}

/// Each of them is the first key of a range.
const KEYS: [&str; 8] = ["a", "b", "c", "d", "e", "f", "g", "h"];

fn with_small_budget(mut layout: Layout) -> Layout {
    layout.limits.entry_budget_bytes = 128 << 10;
    layout
}

/// Sends 1,000 puts at once, to these keys in turn. Returns the sizes of their entries, the smallest first.
async fn burst(script: &Script, node: u32, keys: &[&'static str]) -> Result<Vec<usize>> {
    let puts = keys.iter().cycle().map(|key| command(Level::Strict, put(key, "v")));
    let frame = puts.take(1_000).collect::<Vec<_>>().into();
    let mut sizes = entry_sizes(&replies(send(script, node, vec![frame]).await?).await?)?;
    sizes.sort_unstable();
    Ok(sizes)
}

#[test]
fn busy_ranges_divide_the_budget_and_one_range_alone_has_all_of_it() {
    play(with_small_budget(layout(11, 1)), split_at(&KEYS[1..]), async |script| {
        script.on(|cluster| cluster.slow_disk(1, SECOND / 50)).await;
        // Each range has 125 puts, which would otherwise fit into its first three entries.
        let shared = burst(script, 1, &KEYS).await?;
        ensure!(shared.len() >= 32 && (8..=32).contains(&shared[shared.len() / 2]), "{shared:?}");
        let alone = burst(script, 1, &KEYS[..1]).await?;
        ensure!((100..128).contains(&alone[alone.len() / 2]), "{alone:?}");
        Ok(())
    });
}

#[test]
fn a_range_with_distant_voters_gets_further_budgets_for_its_round_trip() {
    let far = Duration::from_millis(25);
    let layout = Layout { far: (far, far), ..regions(12) };
    play(with_small_budget(layout), split_at(&[]), async |script| {
        let [leader, ..] = script.nodes_of("a").await?;
        // One budget has room for fewer than 128 puts, and the round trip earns two more.
        let sizes = burst(script, leader, &KEYS[..1]).await?;
        ensure!((256..384).contains(sizes.last().unwrap()), "{sizes:?}");
        Ok(())
    });
}

/// Sends 16 puts at once to n1, in eight ranges. Returns the number of successes and of refusals.
async fn large_burst(script: &Script, len: usize, timeout_ms: u32) -> Result<[usize; 2]> {
    let puts = KEYS.iter().cycle().take(16).map(|&key| {
        let put = wire::Put { key: key.into(), value: vec![0; len].into(), ..Default::default() };
        wire::Command { timeout_ms, ..command(Level::Strict, Operation::Put(put)) }
    });
    let replies = replies(send(script, 1, vec![puts.collect::<Vec<_>>().into()]).await?).await?;
    let is_refusal = |error: &&wire::Error| {
        error.reason == "TOO_MANY_REQUESTS" && error.outcome() == wire::Outcome::NotApplied
    };
    let errors = || replies.iter().filter_map(error);
    Ok([replies.len() - errors().count(), errors().filter(is_refusal).count()])
}

#[test]
fn large_writes_return_their_credit_when_they_end_or_after_half_a_second() {
    play(with_small_budget(layout(14, 1)), split_at(&KEYS[1..]), async |script| {
        // Three of the first size use up the node's credit. One of the second size exceeds it.
        let (large, huge) = (128 << 10, 400 << 10);
        for (len, timeout_ms) in [(large, 1_200), (huge, 3_000)] {
            let counts = large_burst(script, len, timeout_ms).await?;
            ensure!(counts == [16, 0], "{len} bytes: {counts:?}");
        }
        script.on(|cluster| cluster.slow_disk(1, 100_000 * SECOND)).await;
        for (len, timeout_ms, refused) in [(large, 400, 13), (large, 1_200, 10), (64 << 10, 400, 0)]
        {
            let counts = large_burst(script, len, timeout_ms).await?;
            ensure!(counts == [0, refused], "{len} bytes in {timeout_ms} ms: {counts:?}");
        }
        Ok(())
    });
}

#[test]
fn large_writes_also_wait_for_credit_across_regions() {
    let far = Duration::from_millis(75);
    let layout = Layout { far: (far, far), ..regions(16) };
    let keyspace =
        wire::CreateKeyspaceRequest { prefer: layout.regions[0].clone(), ..split_at(&[]) };
    play(with_small_budget(layout), keyspace, async |script| {
        script.lead("a", 1).await?;
        // The round trip about halves their cost, so three of these use up the credit, instead of two. Their time in the
        // queue ends in the third round trip.
        let counts = large_burst(script, 310 << 10, 750).await?;
        ensure!(counts[0] >= 6 && counts[1] == 16 - 3 * 3, "{counts:?}");
        Ok(())
    });
}

#[test]
fn a_wait_for_compactions_shortens_the_wait_for_other_large_writes() {
    let mut layout = layout(15, 1);
    layout.limits.entry_budget_bytes = 64 << 10;
    play(layout, split_at(&KEYS[1..]), async |script| {
        // The throttle settles at 512 KiB/s, so it passes a write every 0.4 s.
        script.on(|cluster| cluster.set_level0_files(1, 48)).await;
        sleep(14 * SECOND).await;
        script.on(|cluster| cluster.slow_disk(1, 100_000 * SECOND)).await;
        // Each write takes the node's credit for 0.5 s. Seven begin within three quarters of the timeout.
        let counts = large_burst(script, 200 << 10, 4_400).await?;
        ensure!(counts == [0, 9], "{counts:?}");
        Ok(())
    });
}
