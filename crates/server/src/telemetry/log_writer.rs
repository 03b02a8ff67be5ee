//! Writes log lines on a dedicated thread, and drops lines that cannot be written.
//!
//! ```text
//!   any thread ── line ─▶ queue, bounded ─▶ thread ─▶ stderr
//!                 └─ full: lost, and counted
//! ```
//!
//! The log of a node may be a file on a full disk, a terminal that was closed or stopped with Ctrl-S, or a
//! pipe that is not read. None of these may stop or block the node.

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::Duration;

/// The capacity of the queue. Further lines are dropped.
const LINES_MAX: usize = 4096;
/// How long an exiting process waits for its last lines.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// Queues log lines. It never fails and never blocks. Clones share the queue.
#[derive(Clone, Debug)]
pub(crate) struct LogWriter {
    queue: SyncSender<Item>,
    lost: Arc<AtomicU64>,
}

#[derive(Debug)]
enum Item {
    Line(Vec<u8>),
    /// Dropping this sender signals that all earlier lines were written or lost.
    Flush(SyncSender<()>),
}

impl LogWriter {
    /// Starts the writer thread, which ends when the last clone is dropped.
    #[expect(clippy::disallowed_methods, reason = "writing to the output may block")]
    pub(crate) fn start(out: impl Write + Send + 'static) -> Self {
        let (queue, lines) = sync_channel(LINES_MAX);
        let lost = Arc::new(AtomicU64::new(0));
        std::thread::spawn({
            let lost = Arc::clone(&lost);
            move || write_lines(out, &lines, &lost)
        });
        Self { queue, lost }
    }

    /// Waits until the queued lines are written, or for a short timeout.
    pub(crate) fn flush_lines(&self) {
        let (written, is_written) = sync_channel(0);
        if self.queue.try_send(Item::Flush(written)).is_ok() {
            // Both outcomes are errors: the sender was dropped, or the wait timed out.
            let _ = is_written.recv_timeout(FLUSH_TIMEOUT);
        }
    }
}

impl Write for LogWriter {
    /// Queues one line, or several that belong together.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if self.queue.try_send(Item::Line(line.to_vec())).is_err() {
            self.lost.fetch_add(1, Ordering::Relaxed);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn write_lines(mut out: impl Write, lines: &Receiver<Item>, lost: &AtomicU64) {
    while let Ok(item) = lines.recv() {
        let line = match item {
            Item::Line(line) => line,
            Item::Flush(written) => {
                drop(written);
                continue;
            }
        };
        let missing = lost.swap(0, Ordering::Relaxed);
        let reported = match missing {
            0 => Ok(()),
            missing => writeln!(out, "({missing} log lines could not be written)"),
        };
        if reported.and_then(|()| out.write_all(&line)).is_err() {
            lost.fetch_add(missing + 1, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;

    /// A disk that is full until the test sets `has_room`.
    #[derive(Clone, Default)]
    struct Disk {
        has_room: Arc<Mutex<bool>>,
        holds: Arc<Mutex<Vec<u8>>>,
    }

    impl Write for Disk {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            if !*self.has_room.lock().unwrap() {
                return Err(io::ErrorKind::StorageFull.into());
            }
            self.holds.lock().unwrap().write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn lines_that_cannot_be_written_are_lost_and_counted() {
        let disk = Disk::default();
        let mut log = LogWriter::start(disk.clone());
        log.write_all(b"one\n").unwrap();
        log.write_all(b"two\n").unwrap();
        log.flush_lines();
        *disk.has_room.lock().unwrap() = true;
        log.write_all(b"three\n").unwrap();
        log.flush_lines();
        let holds = String::from_utf8(disk.holds.lock().unwrap().clone()).unwrap();
        assert_eq!(holds, "(2 log lines could not be written)\nthree\n");
    }

    #[test]
    fn a_line_does_not_wait_for_those_before_it() {
        let disk = Disk { has_room: Arc::new(Mutex::new(true)), ..Disk::default() };
        let mut log = LogWriter::start(disk.clone());
        let stuck = disk.has_room.lock().unwrap();
        for _ in 0..2 * LINES_MAX {
            log.write_all(b"line\n").unwrap();
        }
        drop(stuck);
        // The lines that fit into the queue are written.
        while disk.holds.lock().unwrap().len() < LINES_MAX * b"line\n".len() {
            log.flush_lines();
        }
    }
}
