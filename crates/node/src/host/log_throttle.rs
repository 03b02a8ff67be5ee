//! What happens again and again, and is logged once a minute.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

const EVERY: Duration = Duration::from_secs(60);

/// When each thing was last logged.
#[derive(Debug)]
pub(crate) struct LogThrottle<T>(Mutex<BTreeMap<T, Instant>>);

impl<T> Default for LogThrottle<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T: Ord> LogThrottle<T> {
    /// Whether to log this now: it was not logged in the last minute.
    pub(crate) fn is_news(&self, what: T) -> bool {
        let mut logged = self.0.lock();
        logged.retain(|_, at| at.elapsed() < EVERY);
        if logged.contains_key(&what) {
            return false;
        }
        logged.insert(what, Instant::now());
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_same_is_logged_once_a_minute() {
        let repeated = LogThrottle::default();
        assert!(repeated.is_news("a") && !repeated.is_news("a") && repeated.is_news("b"));
        tokio::time::advance(EVERY).await;
        assert!(repeated.is_news("a"));
    }
}
