//! Histograms of latencies.

use hdrhistogram::Histogram;
use serde_json::{Value as Json, json};

/// An empty histogram of microseconds, up to ten minutes.
pub(crate) fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, 600_000_000, 3).expect("the bounds and the precision are valid")
}

/// A quantile in milliseconds.
pub(crate) fn ms(took: &Histogram<u64>, quantile: f64) -> f64 {
    took.value_at_quantile(quantile) as f64 / 1_000.0
}

/// The median and the 99th percentile in milliseconds.
pub(crate) fn percentiles(took: &Histogram<u64>) -> Json {
    json!({ "p50": ms(took, 0.5), "p99": ms(took, 0.99) })
}
