//! How far backups and consumers are behind, for the status and the metrics.

use std::cmp::Reverse;

use latitude_directory::{BackupRecord, KeyspaceRecord};
use latitude_rpc::pb::v1;

use crate::kv::Kv;
use crate::kv::consumers::Consumer;
use crate::replica::holds::{HOLD_MAX_MS, are_suspended};

const CONSUMERS_MAX: usize = 1000;
const CONSUMER_WARNINGS_MAX: usize = 10;
/// A running consumer with more lag causes a warning.
const LAG_MAX_MS: u64 = 600_000;
/// A hold causes a warning this long before its end.
const NOTICE_MS: u64 = 86_400_000;

#[derive(Default)]
pub(crate) struct Lag {
    pub(crate) backups: Vec<v1::BackupStatus>,
    pub(crate) consumers: Vec<v1::ConsumerLag>,
    is_short_of_disk: bool,
}

impl Lag {
    pub(crate) fn read(kv: &Kv) -> Self {
        let (backups, consumers) = (backups(kv), consumers(kv));
        let has_holds = !backups.is_empty() || !consumers.is_empty();
        Self { backups, consumers, is_short_of_disk: has_holds && are_suspended(&kv.replicas) }
    }

    pub(super) fn warnings(&self) -> Vec<String> {
        let disk = self.is_short_of_disk.then(|| {
            "deletions are not kept for backups and consumers, because a disk is nearly full"
                .to_owned()
        });
        let consumers =
            self.consumers.iter().filter_map(consumer_warning).take(CONSUMER_WARNINGS_MAX);
        self.backups.iter().filter_map(backup_warning).chain(consumers).chain(disk).collect()
    }
}

/// The backups from which another save is expected.
fn backups(kv: &Kv) -> Vec<v1::BackupStatus> {
    let (directory, now) = (kv.cluster.catalog.current(), kv.host.clock.estimate());
    let all: Vec<_> = directory.backups().collect();
    let exists = |id| directory.keyspaces().any(|keyspace| keyspace.id == id);
    let status = |backup: &BackupRecord| {
        let age_ms = now.ms().saturating_sub(backup.since().ms());
        let saved =
            directory.keyspaces().filter(|keyspace| backup.keyspaces.contains(&keyspace.id));
        let left_ms = saved.map(|keyspace| hold_left_ms(keyspace, age_ms)).min();
        v1::BackupStatus {
            place: backup.place.clone(),
            moment: backup.moment.unwrap_or_default().0,
            age_ms,
            overdue: backup.is_overdue(now),
            // If all saved keyspaces were dropped, the backup has missed no deletion in an existing one.
            hold_left_ms: left_ms.unwrap_or_else(|| HOLD_MAX_MS.saturating_sub(age_ms)),
        }
    };
    let expected =
        all.iter().filter(|backup| !all.iter().any(|other| backup.is_replaced_by(other, exists)));
    expected.map(status).collect()
}

fn consumers(kv: &Kv) -> Vec<v1::ConsumerLag> {
    let (directory, now) = (kv.cluster.catalog.current(), kv.host.clock.estimate());
    let status = |consumer: &Consumer| {
        let lag_ms = consumer.behind_since.map_or(0, |since| now.ms().saturating_sub(since.ms()));
        let keyspace = directory
            .keyspace(&consumer.keyspace, None)
            .ok()
            .filter(|_| !consumer.marks.is_empty());
        let kept_for = keyspace
            .and_then(|keyspace| keyspace.options.keep_changes)
            .filter(|_| consumer.every_change);
        let kept_ms = kept_for.map(|time| time.as_millis() as u64).filter(|ms| lag_ms >= ms / 2);
        let hold_left_ms = keyspace.map_or(0, |keyspace| hold_left_ms(keyspace, lag_ms));
        v1::ConsumerLag {
            name: consumer.name.clone(),
            keyspace: consumer.keyspace.clone(),
            lag_ms,
            running: consumer.is_running,
            failing: consumer.is_failing,
            hold_left_ms: kept_ms.map_or(hold_left_ms, |ms| ms.saturating_sub(lag_ms)),
            needs_old_changes: kept_ms.is_some(),
        }
    };
    let mut all: Vec<_> = kv.consumers.lock().iter().map(status).collect();
    all.sort_by_key(|consumer| Reverse((consumer.failing, consumer.lag_ms)));
    all.truncate(CONSUMERS_MAX);
    all
}

fn hold_left_ms(keyspace: &KeyspaceRecord, age_ms: u64) -> u64 {
    let setting = keyspace.options.keep_deletes.max(keyspace.options.keep_changes);
    let setting_ms = setting.unwrap_or_default().as_millis() as u64;
    setting_ms.max(HOLD_MAX_MS).saturating_sub(age_ms)
}

fn backup_warning(backup: &v1::BackupStatus) -> Option<String> {
    let (place, age, hold) = (&backup.place, span(backup.age_ms), hold_notice(backup.hold_left_ms));
    let raise = if backup.overdue { "" } else { "raise --keep-deletes above its interval, " };
    (backup.overdue || !hold.is_empty()).then(|| {
        format!("the backup in {place} has had no complete save for {age}{hold}: run it, {raise}or remove its record with `latitude backup forget`")
    })
}

fn consumer_warning(consumer: &v1::ConsumerLag) -> Option<String> {
    let (name, lag) = (&consumer.name, span(consumer.lag_ms));
    let hold = match consumer.needs_old_changes {
        true => loss_notice("changes", consumer.hold_left_ms),
        false => hold_notice(consumer.hold_left_ms),
    };
    let state = match consumer.running {
        _ if consumer.failing => "fails and is",
        true if consumer.lag_ms > LAG_MAX_MS || consumer.needs_old_changes => "is",
        // Between two runs of a periodic job, this is normal.
        false if !hold.is_empty() => "has no runner and is",
        _ => return None,
    };
    Some(format!(
        "the consumer {name} {state} {lag} behind{hold}: see `latitude consumer list {name}`"
    ))
}

fn hold_notice(left_ms: u64) -> String {
    if left_ms < NOTICE_MS { loss_notice("deletions", left_ms) } else { String::new() }
}

fn loss_notice(what: &str, left_ms: u64) -> String {
    match left_ms {
        0 => format!(", and the {what} that it needs are no longer kept"),
        _ => format!(", and the {what} that it needs are kept for only {} more", span(left_ms)),
    }
}

fn span(ms: u64) -> String {
    match ms / 1000 {
        seconds @ 0..120 => format!("{seconds} s"),
        seconds @ 120..7200 => format!("{} min", seconds / 60),
        seconds => format!("{} h", seconds / 3600),
    }
}
