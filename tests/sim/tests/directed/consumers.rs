//! Consumers, and the deletions that the cluster keeps for them and for backups.

use std::cell::RefCell;
use std::future::pending;
use std::time::Duration;

use anyhow::Result;
use latitude_client::{Batch, Consumer, Event, HandlerError, Operation, Reason, wire};
use tokio::time::{Instant, sleep};

use super::script::{SECOND, Script, layout, play, split_at};

const HOUR: Duration = Duration::from_secs(3600);
/// Every node reads the consumers within this time.
const READ: Duration = Duration::from_secs(6);

fn mail(script: &Script) -> Consumer {
    script.strict().consumer("mail", "o/").initial()
}

async fn fill(script: &Script, keyspace: &str, prefix: &str, count: usize) {
    let puts = (0..count).map(|number| Operation::put(format!("{prefix}{number}"), "v")).collect();
    assert!(script.host.client.keyspace(keyspace).batch(puts).await.iter().all(Result::is_ok));
}

/// Runs a consumer whose handler takes `each` for an event, until it is idle or `stop` resolves.
pub(super) async fn drain(
    consumer: Consumer,
    each: Duration,
    stop: impl Future<Output = ()>,
) -> Result<Vec<Event>> {
    let events = &RefCell::new(Vec::new());
    let handler = |batch: Batch| async move {
        for event in batch.events {
            sleep(each).await;
            events.borrow_mut().push(event);
        }
        Ok(())
    };
    Box::pin(consumer.until_idle().run(handler, stop)).await?;
    Ok(events.take())
}

async fn record_backup(script: &Script, place: &str, every_ms: u64) -> latitude_client::Result<()> {
    let admin = script.host.client.admin();
    let keyspace_ids =
        admin.export_keyspaces().await?.iter().map(|keyspace| keyspace.keyspace_id).collect();
    let moment = admin.status().await?.clock;
    admin
        .record_backup(wire::RecordBackupRequest {
            place: place.into(),
            keyspace_ids,
            moment,
            every_ms,
        })
        .await
}

/// Deletes a key, and returns the number of tombstones long after their default lifetime.
async fn tombstones_after_deleting(script: &Script, key: &str) -> Result<usize> {
    script.strict().put(key, "v").await?;
    script.strict().delete(key).await?;
    sleep(READ).await;
    script.age(key).await?;
    Ok(script.rows(1).await.deleted)
}

async fn assert_warns(script: &Script, text: &str) -> Result<()> {
    let status = script.host.client.admin().status().await?;
    assert!(status.warnings.iter().any(|warning| warning.contains(text)), "{text}: {status:?}");
    Ok(())
}

#[test]
fn a_stopped_consumer_gets_its_deletions_although_the_leader_changes() {
    play(layout(1, 3), split_at(&[]), async |script| {
        script.strict().put("o/1", "v").await?;
        drain(mail(script), Duration::ZERO, pending()).await?;
        fill(script, "consumers", "mail/dead/", 300).await;
        script.lead("o/1", script.nodes_of("o/1").await?[1]).await?;
        tombstones_after_deleting(script, "o/1").await?;
        let events = drain(mail(script), Duration::ZERO, pending()).await?;
        assert!(matches!(events[..], [Event::Delete { .. }]), "{events:?}");
        Ok(())
    });
}

#[test]
fn an_abandoned_backup_causes_warnings_and_holds_deletions_for_three_days() {
    play(layout(2, 1), split_at(&[]), async |script| {
        record_backup(script, "nightly", 60_000).await?;
        assert_eq!(tombstones_after_deleting(script, "first").await?, 1);
        assert_warns(script, "the backup in nightly has had no complete save for 24 min:").await?;
        script.on(|cluster| cluster.skip(70 * HOUR)).await;
        script.age("first").await?;
        assert_eq!(script.rows(1).await.deleted, 1);
        assert_warns(script, "are kept for only").await?;
        script.on(|cluster| cluster.skip(2 * HOUR)).await;
        script.age("first").await?;
        assert_eq!(tombstones_after_deleting(script, "second").await?, 0);
        assert_warns(script, "are no longer kept").await
    });
}

#[test]
fn holds_end_before_the_disk_is_full() {
    let layout = layout(3, 1);
    let free = layout.limits.free_space_floor * 3 / 2;
    play(layout, split_at(&[]), async move |script| {
        record_backup(script, "nightly", 0).await?;
        script.on(|cluster| cluster.skip(5 * HOUR)).await;
        script.age("first").await?;
        assert_eq!(tombstones_after_deleting(script, "first").await?, 1);
        script.on(move |cluster| cluster.set_free_space(1, free)).await;
        script.age("first").await?;
        assert_eq!(script.rows(1).await.deleted, 0);
        assert_warns(script, "a disk is nearly full").await
    });
}

#[test]
fn a_single_save_makes_room_for_a_regular_backup() {
    play(layout(4, 1), split_at(&[]), async |script| {
        record_backup(script, "single", 0).await?;
        for number in 0..32 {
            record_backup(script, &number.to_string(), 60_000).await?;
        }
        for place in ["one too many", "", "a\nb", &"x".repeat(5000)] {
            assert_eq!(
                record_backup(script, place, 0).await.unwrap_err().reason,
                Reason::ArgumentInvalid
            );
        }
        let admin = script.host.client.admin();
        assert!(!admin.forget_backup("single").await? && admin.forget_backup("7").await?);
        assert_eq!(admin.status().await?.backups.len(), 31);
        Ok(())
    });
}

#[test]
fn a_slow_handler_clears_its_backlog_and_repeats_only_its_first_batch() {
    play(layout(5, 1), split_at(&[]), async |script| {
        fill(script, script.strict().name(), "o/", 100).await;
        let consumer = mail(script).handler_timeout(SECOND);
        let handled = drain(consumer, SECOND / 10, sleep(30 * SECOND)).await?.len();
        assert!((100..=110).contains(&handled), "{handled}");
        Ok(())
    });
}

#[test]
fn a_handler_is_cancelled_after_30_seconds_by_default() {
    play(layout(9, 1), split_at(&[]), async |script| {
        fill(script, script.strict().name(), "o/", 1).await;
        let mut calls = 0;
        let handler = |_: Batch| {
            calls += 1;
            let duration = if calls == 1 { 31 * SECOND } else { 29 * SECOND };
            async move {
                sleep(duration).await;
                Ok(())
            }
        };
        Box::pin(mail(script).until_idle().run(handler, sleep(90 * SECOND))).await?;
        assert_eq!(calls, 2);
        Ok(())
    });
}

#[test]
fn a_handler_with_a_slow_start_keeps_up_with_single_writes() {
    play(layout(8, 1), split_at(&[]), async |script| {
        let mut sizes = Vec::new();
        let handler = |batch: Batch| {
            sizes.push(batch.events.len());
            async {
                sleep(SECOND).await;
                Ok(())
            }
        };
        let write = async {
            for number in 0..50 {
                script.strict().put(format!("o/{number}"), "v").await.unwrap();
                sleep(SECOND / 10).await;
            }
            sleep(3 * SECOND).await;
        };
        Box::pin(mail(script).run(handler, Box::pin(write))).await?;
        assert_eq!(sizes.iter().sum::<usize>(), 50, "{sizes:?}");
        Ok(())
    });
}

#[test]
fn a_clean_stop_repeats_at_most_one_batch() {
    play(layout(6, 1), split_at(&[]), async |script| {
        fill(script, script.strict().name(), "o/", 100).await;
        let first = drain(mail(script).batch_size(5), SECOND / 10, sleep(7 * SECOND)).await?;
        assert!((10..100).contains(&first.len()), "{}", first.len());
        script.strict().put("o/0", "changed after it was handled").await?;
        let second = drain(mail(script), Duration::ZERO, pending()).await?;
        assert!(
            (101..=106).contains(&(first.len() + second.len())),
            "{} + {}",
            first.len(),
            second.len()
        );
        assert!(
            second
                .iter()
                .any(|event| matches!(event, Event::Put { entry, .. } if entry.key == "o/0"))
        );
        Ok(())
    });
}

#[test]
fn the_status_shows_a_failing_consumer_until_its_requested_retry_succeeds() {
    play(layout(7, 1), split_at(&[]), async |script| {
        script.strict().put("o/1", "v").await?;
        let mut calls = Vec::new();
        let handler = |batch: Batch| {
            calls.push(Instant::now());
            batch.retry_after(3 * READ);
            std::future::ready(if calls.len() == 1 {
                Err(HandlerError::Failed("busy".into()))
            } else {
                Ok(())
            })
        };
        let observe = async {
            let status =
                async || script.host.client.admin().status().await.unwrap().consumers.remove(0);
            sleep(3 * READ).await;
            assert_warns(script, "the consumer mail fails").await.unwrap();
            assert!(status().await.lag_ms > 10_000);
            sleep(2 * READ).await;
            let idle = status().await;
            assert!(idle.running && !idle.failing && idle.lag_ms == 0, "{idle:?}");
        };
        Box::pin(mail(script).run(handler, Box::pin(observe))).await?;
        assert!(calls.len() == 2 && calls[1] - calls[0] >= 3 * READ, "{calls:?}");
        Ok(())
    });
}
