//! Limits repeated events to one log line a minute.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

const INTERVAL: Duration = Duration::from_secs(60);

/// When each event was last logged.
#[derive(Debug)]
pub(crate) struct LogThrottle<T>(Mutex<BTreeMap<T, Instant>>);

impl<T> Default for LogThrottle<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T: Ord> LogThrottle<T> {
    /// Whether to log an event: true at most once a minute for each.
    pub(crate) fn should_log(&self, event: T) -> bool {
        let mut logged = self.0.lock();
        logged.retain(|_, at| at.elapsed() < INTERVAL);
        if logged.contains_key(&event) {
            return false;
        }
        logged.insert(event, Instant::now());
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_repeated_event_is_logged_once_a_minute() {
        let throttle = LogThrottle::default();
        assert!(throttle.should_log("a") && !throttle.should_log("a") && throttle.should_log("b"));
        tokio::time::advance(INTERVAL).await;
        assert!(throttle.should_log("a"));
    }
}
