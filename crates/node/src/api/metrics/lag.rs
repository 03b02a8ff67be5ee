//! The age of each backup, and the lag of each consumer.

use latitude_rpc::pb::v1;
use percent_encoding::utf8_percent_encode;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::ESCAPED;
use crate::admin::lag::Lag;
use crate::kv::Kv;

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct BackupLabels {
    place: String,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct ConsumerLabels {
    consumer: String,
}

/// The name of a gauge, its help text, and its value.
type Reading<T> = (&'static str, &'static str, fn(&T) -> u64);

const BACKUP: [Reading<v1::BackupStatus>; 3] = [
    ("backup_age_seconds", "Time since the last complete save of a backup", |backup| {
        backup.age_ms / 1000
    }),
    ("backup_overdue", "Whether the next save of a backup is late", |backup| backup.overdue.into()),
    (
        "backup_hold_left_seconds",
        "How much longer the deletions are kept that a backup needs",
        |backup| backup.hold_left_ms / 1000,
    ),
];
const CONSUMER: [Reading<v1::ConsumerLag>; 4] = [
    ("consumer_lag_seconds", "How far a consumer is behind", |consumer| consumer.lag_ms / 1000),
    ("consumer_running", "Whether a consumer has a runner", |consumer| consumer.running.into()),
    ("consumer_failing", "Whether a consumer has an error", |consumer| consumer.failing.into()),
    (
        "consumer_hold_left_seconds",
        "How much longer the deletions are kept that a consumer needs",
        |consumer| consumer.hold_left_ms / 1000,
    ),
];

#[derive(Default)]
pub(super) struct LagGauges {
    backups: [Family<BackupLabels, Gauge>; BACKUP.len()],
    consumers: [Family<ConsumerLabels, Gauge>; CONSUMER.len()],
}

impl LagGauges {
    pub(super) fn register(registry: &mut Registry) -> Self {
        let gauges = Self::default();
        for (family, (name, help, _)) in gauges.backups.iter().zip(BACKUP) {
            registry.register(name, help, family.clone());
        }
        for (family, (name, help, _)) in gauges.consumers.iter().zip(CONSUMER) {
            registry.register(name, help, family.clone());
        }
        gauges
    }

    /// `kv` is `None` until the node has joined.
    pub(super) fn refresh(&self, kv: Option<&Kv>) {
        let lag = kv.map(Lag::read).unwrap_or_default();
        for (family, (.., value)) in self.backups.iter().zip(BACKUP) {
            family.clear();
            for backup in &lag.backups {
                let place = utf8_percent_encode(&backup.place, ESCAPED).to_string();
                family.get_or_create(&BackupLabels { place }).set(value(backup) as i64);
            }
        }
        for (family, (.., value)) in self.consumers.iter().zip(CONSUMER) {
            family.clear();
            for consumer in &lag.consumers {
                let labels = ConsumerLabels { consumer: consumer.name.clone() };
                family.get_or_create(&labels).set(value(consumer) as i64);
            }
        }
    }
}
