//! Hot keys and automatic splits.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use crate::admin::name_of_keyspace;
use crate::auth::access::{Principal, may_see};
use crate::host::metrics::label;
use crate::shared::Shared;

/// Each key is a series of its own, so only a few are named, by their first bytes.
const KEYS_MAX: usize = 3;

#[derive(Clone, Debug, Default, Hash, PartialEq, Eq, EncodeLabelSet)]
struct KeyLabels {
    keyspace: String,
    range: String,
    key: String,
}

#[derive(Default)]
pub(crate) struct Heat {
    pub(crate) size_splits: Counter,
    pub(crate) load_splits: Counter,
    keys: Family<KeyLabels, Gauge>,
}

impl Heat {
    pub(crate) fn register(registry: &mut Registry) -> Self {
        let heat = Self::default();
        registry.register(
            "size_splits",
            "Large ranges that this node has split",
            heat.size_splits.clone(),
        );
        registry.register(
            "load_splits",
            "Hot ranges that this node has split",
            heat.load_splits.clone(),
        );
        registry.register(
            "hot_key_rate",
            "Operations a second on the hottest keys here",
            heat.keys.clone(),
        );
        heat
    }

    pub(crate) fn refresh(&self, shared: &Shared, principal: Option<&Principal>) {
        let directory = shared.catalog.current();
        let hot = shared.meters.hot_keys(&shared.config.thresholds, KEYS_MAX);
        self.keys.clear();
        if hot.is_empty() {
            self.keys.get_or_create(&KeyLabels::default()).set(0);
        }
        // Of keys with equal labels the hottest is set last.
        for (range, key, rate) in hot.iter().rev() {
            let (keyspace, key) = (name_of_keyspace(&directory, *range), key.as_bytes());
            let key = match principal
                .is_some_and(|principal| may_see(principal, &keyspace, key, &directory))
            {
                true => label(key),
                false => "(hidden)".into(),
            };
            let labels = KeyLabels { keyspace, range: range.to_string(), key };
            self.keys.get_or_create(&labels).set(*rate as i64);
        }
    }
}
