//! Long spans, which the leader walks before it proposes their step. Apply compares each yes with a whole walk.

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::spans::{commit_if, ensure_failed, scanned};
use super::*;

/// Every span with a row is long.
fn walking(mut layout: Layout) -> Layout {
    layout.limits.short_span_rows_max = 0;
    layout
}

#[test]
fn a_walk_misses_no_insert_that_is_in_flight_at_its_barrier_or_follows_it() {
    play(walking(regions(41)), led_by_n1(), async |script| {
        script.lead("c", 1).await?;
        warm_up(script).await?;
        let send = script.host.connect(1)?;
        send(command(Level::Strict, increment("c"))).await?;
        let after = async |pause_ms, command| {
            sleep(ms(pause_ms)).await;
            send(command).await
        };
        // The barrier waits for the first write, which takes 80 ms. The second is in flight during the walk.
        for (first, second, commits) in [("d", "g", false), ("g", "e", false), ("g", "h", true)] {
            for written in ["a", "x"] {
                let span = scanned(script, "c", "f").await?;
                let (first_sent, sent, second_sent) = join!(
                    after(0, command(Level::Strict, increment(first))),
                    after(20, commit_if(&[&span], vec![add(written, 1)])),
                    after(50, command(Level::Strict, increment(second))),
                );
                first_sent.and(second_sent)?;
                ensure!(result(sent)?.applied == commits, "{first} {second} {written}");
                until_settled(script).await?;
            }
        }
        ensure_sums(script, &[("a", 1), ("x", 1)]).await
    });
}

#[test]
fn overlapping_scans_commit_and_a_walk_ends_at_its_limit() {
    let mut layout = layout(42, 3);
    layout.limits.walked_rows_max = 100;
    play(layout, counters(), async |script| {
        let send = script.host.connect(1)?;
        result(send(commit((0..100).map(|row| add(&format!("c{row}"), 1)).collect())).await)?;
        let span = scanned(script, "c", "f").await?;
        ensure!(result(send(commit_if(&[&span; 101], vec![add("c", 1)])).await)?.applied);
        ensure_failed(send(commit_if(&[&span; 101], Vec::new())).await)?;

        let span = scanned(script, "c", "f").await?;
        ensure!(result(send(commit_if(&[&span; 19], Vec::new())).await)?.applied);
        for written in ["a", "x"] {
            let sent = send(commit_if(&[&span; 20], vec![add(written, 1)])).await;
            ensure_refused(&sent, Reason::BatchTooLarge)?;
            ensure!(sent.is_err_and(|error| error.message.contains("--keep-deletes")));
        }
        until_settled(script).await
    });
}

#[test]
fn walks_hide_no_change_among_random_writes_transfers_and_splits() {
    play(walking(layout(43, 3)), counters(), async |script| {
        separate_leaders(script).await?;
        script.strict().add("c", 1).await?;
        let client = |node: u32| async move {
            let (mut random, mut verdicts) = (SmallRng::seed_from_u64(node.into()), Vec::new());
            let send = script.host.connect(node)?;
            for _ in 0..60 {
                sleep(ms(random.random_range(0..60))).await;
                let [key, other] = [["c", "d", "e", "f"], ["a", "b", "x", "y"]]
                    .map(|keys| keys[random.random_range(0..4)]);
                let writes = vec![add(key, 1), add(other, 1)];
                match random.random_range(0..8) {
                    0 => _ = send(command(Level::Causal, increment(key))).await,
                    1 => _ = send(command(Level::Strict, increment(key))).await,
                    2 => _ = send(commit(writes)).await,
                    _ => {
                        let Ok(span) = scanned(script, "c", "f").await else { continue };
                        let sent = send(commit_if(&[&span], writes)).await;
                        verdicts.extend(result(sent).ok().map(|result| result.applied));
                    }
                }
            }
            anyhow::Ok(verdicts)
        };
        let faults = async {
            for (leader, split) in [(2, "k"), (1, "b"), (3, "g")] {
                sleep(SECOND).await;
                script.lead("c", leader).await?;
                script.split(split).await?;
            }
            anyhow::Ok(())
        };
        let (verdicts, injected) = join!(join_all([1, 2, 3].map(client)), faults);
        injected?;
        let verdicts = verdicts.into_iter().collect::<Result<Vec<_>>>()?.concat();
        ensure!(verdicts.contains(&true) && verdicts.contains(&false), "{verdicts:?}");
        until_settled(script).await
    });
}
