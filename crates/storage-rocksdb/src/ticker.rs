//! A thread that works at intervals.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

use latitude_storage::{Error, Kind, Result};

use crate::status::Status;

/// The thread has ended when this is dropped.
pub(crate) struct Ticker {
    /// Dropped to end the ticks.
    end: Option<mpsc::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Ticker {
    /// Starts a thread with an iterator that waits for `interval` before each item. If it panics, the store fails.
    pub(crate) fn start(
        name: &'static str,
        interval: Duration,
        status: Arc<Status>,
        run: impl FnOnce(&mut dyn Iterator<Item = ()>) + Send + 'static,
    ) -> Result<Self> {
        let (end, ended) = mpsc::channel();
        let tick =
            move || (ended.recv_timeout(interval) == Err(RecvTimeoutError::Timeout)).then_some(());
        let thread = Builder::new().name(name.into()).spawn(move || {
            if catch_unwind(AssertUnwindSafe(|| run(&mut std::iter::from_fn(tick)))).is_err() {
                status.fail(Error::new(Kind::Fatal, format!("the thread {name} panicked")));
            }
        });
        let thread = thread.map_err(|error| {
            Error::new(Kind::Io, format!("the thread {name} does not start: {error}"))
        })?;
        Ok(Self { end: Some(end), thread: Some(thread) })
    }
}

impl Drop for Ticker {
    fn drop(&mut self) {
        self.end = None;
        if let Some(thread) = self.thread.take() {
            // A panic of the thread was already reported.
            let _ = thread.join();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_that_panics_fails_the_store() {
        let status = Arc::new(Status::default());
        drop(Ticker::start("doomed", Duration::ZERO, Arc::clone(&status), |_| panic!("a bug")));
        assert!(status.check().unwrap_err().message.contains("the thread doomed panicked"));
    }
}
