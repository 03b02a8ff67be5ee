//! Lets the caught-up watches of the same keys share their polls and the encoding of their events.
//!
//! ```text
//!                                                ┌─▶ watch: skips the events up to its marks ─▶ frame
//!   polls ─▶ one task ─▶ recent batches, encoded ┼─▶ watch ─▶ frame
//!                                                └─▷ a slow watch misses a batch, and polls alone
//! ```
//!
//! Each watch keeps its own position and session, so it can leave at any time. The task waits for no watch.
//!
//! Only strict and sequential watches share. Their events are log entries, which are the same for all sessions. At the
//! other levels an event is a read, so a shared one could be older than the state that a watch has just reported.

use std::collections::BTreeMap;
use std::mem;
use std::sync::{Arc, Weak};
use std::time::Duration;

use latitude_consistency::Token;
use latitude_types::{KeySpan, KeyspaceId};
use parking_lot::Mutex;
use tokio::sync::watch::{Receiver, Sender};
use tokio::time::{Instant, sleep_until};

use super::Watch;
use super::cursor::Cursor;
use super::frame::SharedEvent;
use super::pace::{Pace, SMALL_FRAME_LEN};
use super::recent::{Batch, Recent};

/// A watch polls alone for this long after it has left, or could not join. Each change restarts all its polls.
const JOIN_INTERVAL: Duration = Duration::from_secs(1);

type Keys = (KeyspaceId, KeySpan);

/// The state that the watches of a node share.
#[derive(Default)]
pub(crate) struct SharedWatches {
    groups: Mutex<BTreeMap<Keys, Group>>,
    pub(super) pace: Pace,
}

/// The caught-up watches of some keys.
#[derive(Default)]
struct Group {
    watches: usize,
    /// Owned by the task that polls.
    recent: Weak<Sender<Recent>>,
}

/// Counts a watch in its group, whether or not it reads the shared polls.
pub(super) struct Member {
    shared: Arc<SharedWatches>,
    keys: Keys,
    joins_at: Instant,
}

impl Member {
    fn new(shared: &Arc<SharedWatches>, keys: Keys) -> Self {
        shared.groups.lock().entry(keys.clone()).or_default().watches += 1;
        Self { shared: Arc::clone(shared), keys, joins_at: Instant::now() }
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        let mut groups = self.shared.groups.lock();
        match groups.get_mut(&self.keys) {
            Some(group) if group.watches > 1 => group.watches -= 1,
            _ => drop(groups.remove(&self.keys)),
        }
    }
}

/// The progress of a watch that has no polls of its own.
pub(super) struct Reader {
    recent: Receiver<Recent>,
    next_batch: usize,
}

impl Watch {
    /// Waits until the shared polls have a new batch, without taking it. That takes at most a second. Returns at once if
    /// the watch polls alone. Cancel-safe.
    pub(crate) async fn shared_batch(&mut self) {
        if let Some(reader) = &mut self.reader
            && reader.recent.changed().await.is_ok()
        {
            reader.recent.mark_changed();
        }
    }

    /// Whether the shared batches that this watch has not taken make a large frame, or it has missed one.
    pub(crate) fn has_large_backlog(&self) -> bool {
        self.reader.as_ref().is_some_and(|reader| {
            let len = reader.recent.borrow().encoded_len_from(reader.next_batch);
            len.is_none_or(|len| len > SMALL_FRAME_LEN)
        })
    }

    /// Fills the next frame from the shared polls. Returns `false` if the watch must poll alone. Cancel-safe.
    pub(super) async fn collect_shared(&mut self) -> bool {
        if self.reader.is_none() {
            self.reader = self.join();
        }
        while let Some(reader) = &mut self.reader {
            // The task adds a batch at least once a second, so heartbeats need no timer here.
            let is_open = reader.recent.changed().await.is_ok();
            match is_open.then(|| self.add_batches()).flatten() {
                Some(0) => {}
                Some(_) => return true,
                None => self.leave(),
            }
        }
        false
    }

    fn keys(&self) -> Keys {
        (self.keyspace.id, self.span().clone())
    }

    /// Gives up the watch's own polls, if another watch has the same keys.
    fn join(&mut self) -> Option<Reader> {
        // The session, the barrier and the initial content affect only the polls before the watch has caught up.
        let reads_buffers = self.level.writes_through_log() && !self.every_change;
        if !reads_buffers || !self.sent.is_caught_up || !self.stalled.is_empty() {
            return None;
        }
        assert!(self.next.events.is_empty(), "a frame is taken as soon as it has an event");
        let keys = self.keys();
        let member = self.member.get_or_insert_with(|| Member::new(&self.kv.watches, keys));
        if Instant::now() < member.joins_at {
            return None;
        }
        member.joins_at = Instant::now() + JOIN_INTERVAL;

        let shared = Arc::clone(&self.kv.watches);
        let mut groups = shared.groups.lock();
        let group = groups.get_mut(&member.keys).filter(|group| group.watches > 1)?;
        let Some(sender) = group.recent.upgrade() else {
            let sender = Arc::new(Sender::new(Recent::new(self.position.clone())));
            group.recent = Arc::downgrade(&sender);
            drop(groups);
            let recent = sender.subscribe();
            let source = self.hand_over();
            self.kv.host.tasks.spawn("shared watch", source.poll_for_all(sender));
            return Some(Reader { recent, next_batch: 0 });
        };
        drop(groups);
        let mut recent = sender.subscribe();
        let next_batch = recent.borrow().first_for(&self.position)?;
        recent.mark_changed();
        // That loses nothing, because only the result of a poll changes the position.
        self.polls.clear();
        self.idle.clear();
        Some(Reader { recent, next_batch })
    }

    /// Moves the cursors to a watch without a client, so that it continues at the same replicas.
    fn hand_over(&mut self) -> Self {
        let mut source =
            Self::new(&self.kv, Arc::clone(&self.keyspace), self.level, self.position.clone());
        (source.idle, source.polls) = (mem::take(&mut self.idle), mem::take(&mut self.polls));
        mem::swap(&mut source.fetches, &mut self.fetches);
        (source.catching_up, source.sent.is_caught_up) = (0, true);
        source
    }

    /// Adds the new batches to the next frame, and returns their number. `None` if the watch has missed one.
    fn add_batches(&mut self) -> Option<usize> {
        let reader = self.reader.as_mut()?;
        let (recent, first) = (reader.recent.borrow_and_update(), reader.next_batch);
        for batch in recent.read_from(first)? {
            reader.next_batch += 1;
            // A watch that has just joined may be ahead. It repeats no event, and none of its marks goes back.
            let (position, before) = (&self.position, self.next.shared.len());
            let new =
                batch.events.iter().filter(|new| !position.has_sent(&new.event.key, new.entry));
            self.next.shared.extend(new.cloned());
            for (span, mark) in &batch.marks {
                self.position.raise(span, *mark);
                self.next.marked.insert(span.clone());
            }
            if self.next.shared.len() > before {
                self.session.join(&batch.seen).expect("a node belongs to one cluster");
                self.next.has_new_token = true;
            }
        }
        self.stalled.clone_from(&recent.stalled);
        Some(reader.next_batch - first)
    }

    /// Polls alone again, from the watch's own position.
    fn leave(&mut self) {
        self.reader = None;
        self.member.iter_mut().for_each(|member| member.joins_at = Instant::now() + JOIN_INTERVAL);
        // The client must not take this for the end of a stall. Each healthy range clears its part with its first poll.
        let (span, is_stalled) = (self.span().clone(), !self.stalled.is_empty());
        self.stalled = is_stalled.then(|| span.clone()).into_iter().collect();
        self.idle = vec![Cursor::caught_up(span, is_stalled)];
    }

    /// Polls until fewer than two watches remain, or none keeps up. It also ends at an error or a scan, because each
    /// watch must report the error itself, and pay for its scans.
    async fn poll_for_all(mut self, sender: Arc<Sender<Recent>>) {
        let (shared, keys) = (Arc::clone(&self.kv.watches), self.keys());
        let is_shared = || shared.groups.lock().get(&keys).is_some_and(|group| group.watches > 1);
        while self.collect().await.is_ok() && self.next.scanned == 0 && is_shared() {
            let (batch, readers, mut has_reader) =
                (self.take_batch(), sender.receiver_count(), false);
            let is_paced = (1..=SMALL_FRAME_LEN).contains(&batch.encoded_len());
            sender.send_modify(|recent| {
                recent.stalled.clone_from(&self.stalled);
                has_reader = recent.push(batch, readers, Instant::now());
            });
            if !has_reader {
                break;
            }
            if is_paced && let Some(due) = shared.pace.next_frame_at(readers) {
                sleep_until(due).await;
            }
        }
        sender.send_modify(Recent::clear);
    }

    fn take_batch(&mut self) -> Batch {
        let next = mem::take(&mut self.next);
        assert_eq!(next.events.len(), next.entries.len(), "only a scan resets keys of the log");
        self.sent.at = Instant::now();
        let events = next.events.into_iter().zip(next.entries);
        let marks = next.marked.iter().flat_map(|span| self.position.within(span));
        Batch {
            events: events.map(|(event, entry)| SharedEvent::new(event, entry)).collect(),
            marks: marks.filter_map(|(span, since)| Some((span, since.mark()?))).collect(),
            seen: mem::replace(&mut self.session, Token::new(self.position.cluster)),
        }
    }
}
