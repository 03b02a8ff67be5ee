//! Measures the node's CPU once per load period.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::Host;
use super::ports::CpuMeter;

/// Updates [`Host::cpu`] until the node stops.
pub(super) fn watch(host: &Arc<Host>, mut meter: Box<dyn CpuMeter>) {
    // The first period begins here.
    meter.measure(Duration::ZERO);
    let (watched, mut began) = (Arc::clone(host), Instant::now());
    host.tasks.every("cpu watch", host.config.thresholds.period(), move || {
        let elapsed = std::mem::replace(&mut began, Instant::now()).elapsed();
        let measured = meter.measure(elapsed);
        watched.cpu.lock().end_period(measured);
    });
}
