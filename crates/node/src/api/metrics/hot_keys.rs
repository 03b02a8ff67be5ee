//! The hottest keys of this node.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::label;
use crate::admin::name_of_keyspace;
use crate::auth::access::{Principal, may_see};
use crate::kv::Kv;

/// Each key is a series of its own, so only a few are named, by their first bytes.
const KEYS_MAX: usize = 3;

#[derive(Clone, Debug, Default, Hash, PartialEq, Eq, EncodeLabelSet)]
struct KeyLabels {
    keyspace: String,
    range: String,
    key: String,
}

pub(super) struct HotKeys(Family<KeyLabels, Gauge>);

impl HotKeys {
    pub(super) fn register(registry: &mut Registry) -> Self {
        let keys = Family::default();
        registry.register(
            "hot_key_rate",
            "Operations per second on this node's hottest keys",
            keys.clone(),
        );
        Self(keys)
    }

    /// `kv` is `None` until the node has joined.
    pub(super) fn refresh(&self, kv: Option<&Kv>, principal: Option<&Principal>) {
        self.0.clear();
        let hot = kv.map(|kv| kv.meters.hot_keys(&kv.host.config.thresholds, KEYS_MAX));
        let Some((kv, hot)) = kv.zip(hot).filter(|(_, hot)| !hot.is_empty()) else {
            self.0.get_or_create(&KeyLabels::default()).set(0);
            return;
        };
        let directory = kv.cluster.catalog.current();
        // Among keys with equal labels, the hottest is set last.
        for (range, key, rate) in hot.iter().rev() {
            let (keyspace, key) = (name_of_keyspace(&directory, *range), key.as_bytes());
            let key = match principal
                .is_some_and(|principal| may_see(principal, &keyspace, key, &directory))
            {
                true => label(key),
                false => "(hidden)".into(),
            };
            let labels = KeyLabels { keyspace, range: range.to_string(), key };
            self.0.get_or_create(&labels).set(*rate as i64);
        }
    }
}
