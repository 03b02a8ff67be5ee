//! A background thread that runs at a fixed interval.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

use latitude_storage::{Error, Kind, Result};

/// A handle to the thread. Dropping it stops the thread and waits for it.
pub(crate) struct Ticker {
    /// Dropped to end the ticks.
    end: Option<mpsc::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Ticker {
    /// Starts a thread with an iterator that waits for `interval` before each item.
    pub(crate) fn start(
        name: &'static str,
        interval: Duration,
        run: impl FnOnce(&mut dyn Iterator<Item = ()>) + Send + 'static,
    ) -> Result<Self> {
        let (end, ended) = mpsc::channel();
        let tick =
            move || (ended.recv_timeout(interval) == Err(RecvTimeoutError::Timeout)).then_some(());
        let thread =
            Builder::new().name(name.into()).spawn(move || run(&mut std::iter::from_fn(tick)));
        let thread = thread.map_err(|error| {
            Error::new(Kind::Io, format!("cannot start the thread {name}: {error}"))
        })?;
        Ok(Self { end: Some(end), thread: Some(thread) })
    }
}

impl Drop for Ticker {
    fn drop(&mut self) {
        self.end = None;
        if let Some(thread) = self.thread.take()
            && let Err(panic) = thread.join()
            && !std::thread::panicking()
        {
            // Only tests get here: a node aborts on the panic itself.
            std::panic::resume_unwind(panic);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "a bug")]
    fn a_panic_of_the_thread_reaches_its_owner() {
        drop(Ticker::start("doomed", Duration::ZERO, |_| panic!("a bug")));
    }
}
