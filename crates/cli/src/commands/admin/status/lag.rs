//! The backups and consumers in `admin status`.

use latitude_client::wire::{BackupStatus, ConsumerLag, StatusReply};
use latitude_types::Timestamp;
use serde_json::{Value as Json, json};

use crate::output::human::span;
use crate::text::date;

/// A name and a value for each backup and each consumer.
pub(super) fn fields(status: &StatusReply) -> impl Iterator<Item = (&'static str, String)> {
    let backups = status.backups.iter().map(|backup| {
        let event = if backup.moment == 0 { "no complete save, began" } else { "saved" };
        ("backup", format!("{}: {event} {} ago", backup.place, span(backup.age_ms)))
    });
    backups.chain(status.consumers.iter().map(|consumer| {
        let runner = if consumer.running { "running" } else { "stopped" };
        let error = if consumer.failing { ", failing" } else { "" };
        (
            "consumer",
            format!("{}: {runner}{error}, {} behind", consumer.name, span(consumer.lag_ms)),
        )
    }))
}

pub(super) fn backup_json(backup: &BackupStatus) -> Json {
    json!({
        "place": backup.place,
        "moment": (backup.moment > 0).then(|| date(Timestamp(backup.moment).unix_ms())),
        "age_ms": backup.age_ms,
        "overdue": backup.overdue,
        "hold_left_ms": backup.hold_left_ms,
    })
}

pub(super) fn consumer_json(consumer: &ConsumerLag) -> Json {
    json!({
        "name": consumer.name,
        "keyspace": consumer.keyspace,
        "lag_ms": consumer.lag_ms,
        "running": consumer.running,
        "failing": consumer.failing,
        "hold_left_ms": consumer.hold_left_ms,
    })
}
