//! Renders `/metrics`: the counters of the host layer, and gauges that are read from all layers for each scrape.

mod background;
mod certificates;
pub(crate) mod format;
mod gauges;
mod hot_keys;
mod lag;
mod process;
mod ranges;

use latitude_rpc::pb::v1;
use parking_lot::Mutex;
use percent_encoding::{AsciiSet, CONTROLS, percent_encode};
use prometheus_client::encoding::text::{encode, encode_registry};
use prometheus_client::registry::Registry;

use self::certificates::Certificates;
use self::gauges::Readings;
use self::hot_keys::HotKeys;
use self::lag::LagGauges;
use self::process::Process;
use self::ranges::Ranges;
use crate::api::service::Services;
use crate::auth::access::Principal;
use crate::host::metrics::Metrics;

/// The bytes that are percent-encoded in a label.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'"').add(b'\\').add(b'%');

/// The Prometheus registry of one node.
pub(crate) struct Exporter {
    /// Locked during a scrape, so that two scrapes do not mix their readings.
    registry: Mutex<Registry>,
    readings: Readings,
    certificates: Certificates,
    hot_keys: HotKeys,
    lag: LagGauges,
    ranges: Ranges,
}

impl Exporter {
    pub(crate) fn new(metrics: &Metrics) -> Self {
        let mut registry = Registry::with_prefix("latitude");
        let readings = Readings::register(&mut registry);
        let certificates = Certificates::register(&mut registry);
        let hot_keys = HotKeys::register(&mut registry);
        let ranges = Ranges::register(&mut registry);
        let lag = LagGauges::register(&mut registry);
        metrics.register(&mut registry);
        Self { registry: Mutex::new(registry), lag, ranges, readings, certificates, hot_keys }
    }

    /// All metrics as OpenMetrics text. Hot keys are named only if the principal may read them.
    pub(crate) fn render(
        &self,
        services: &Services,
        principal: Option<&Principal>,
        health: Option<&v1::ClusterHealth>,
    ) -> String {
        let kv = services.control.get().ok().map(|control| &*control.kv);
        let registry = self.registry.lock();
        self.readings.refresh(services, kv, health);
        self.certificates.refresh(&services.host);
        self.hot_keys.refresh(kv, principal);
        self.lag.refresh(kv);
        self.ranges.refresh(kv);
        // The names of the process metrics have no prefix.
        let mut process = Registry::default();
        process.register_collector(Box::new(Process));
        let mut text = String::new();
        let encoded =
            encode_registry(&mut text, &process).and_then(|()| encode(&mut text, &registry));
        encoded.expect("writing to a string cannot fail");
        text
    }
}

/// The first 64 bytes of a user's text as a label value. Bytes that would end a label or its line are percent-encoded.
fn label(text: &[u8]) -> String {
    percent_encode(&text[..text.len().min(64)], ESCAPED).to_string()
}
