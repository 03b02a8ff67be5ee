//! A thread that works at intervals.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

use latitude_storage::{Error, Kind, Result};

/// The thread has ended when this is dropped.
pub(crate) struct Ticker {
    /// Dropped to end the ticks.
    end: Option<mpsc::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Ticker {
    /// Starts a thread with an iterator that waits for `interval` before each item.
    pub(crate) fn start(
        name: &str,
        interval: Duration,
        run: impl FnOnce(&mut dyn Iterator<Item = ()>) + Send + 'static,
    ) -> Result<Self> {
        let (end, ended) = mpsc::channel();
        let tick =
            move || (ended.recv_timeout(interval) == Err(RecvTimeoutError::Timeout)).then_some(());
        let thread = Builder::new().name(name.into()).spawn(|| run(&mut std::iter::from_fn(tick)));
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
