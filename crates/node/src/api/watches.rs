//! The open watches of a node: the limits on their number, and the memory of their unsent frames.
//!
//! A watch has at most one unsent frame, which counts as an unsent reply. All watches together get half of the
//! reply budget, so they cannot delay the replies to commands.
//!
//! ```text
//!   unsent frames   0 ───────────── a quarter of the budget ───────────── half of it ─────────▶
//!                                   busy watches wait, and connections    a large frame
//!                                   with an unread frame are closed       ends its watch
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use latitude_rpc::net::KEEPALIVE_INTERVAL;
use latitude_types::{Error, Reason};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::api::backpressure::{Held, ReplyBudget, Unsent};
use crate::api::connections::{Connection, STUCK_INTERVAL};
use crate::kv::watch::pace::SMALL_FRAME_LEN;

const NODE_WATCHES_MAX: usize = 10_000;
const USER_WATCHES_MAX: usize = 1_000;
/// The limit for a user, including the watches of silent connections.
const USER_WATCHES_WITH_SILENT_MAX: usize = 2 * 1_000;
/// A live HTTP/2 client has answered a ping by then, unless its link is slow. So it counts as silent, but stays open.
const SILENT_AFTER: Duration = Duration::from_secs(13);
const _: () = assert!(SILENT_AFTER.as_secs() > KEEPALIVE_INTERVAL.as_secs());
/// A watch takes memory for each of its ranges. For the limits above, it counts once for this many.
const RANGES_PER_WATCH: usize = 64;
/// Each watch takes an HTTP/2 stream. Without this limit, the connection's other calls would wait for one forever.
pub(crate) const CONNECTION_WATCHES_MAX: usize = 1_024;
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The open watches of this node.
pub(crate) struct Watches {
    frames: Arc<Unsent>,
    /// The soft limit for unsent frames, in bytes. The hard limit is twice as high.
    bytes_max: usize,
    open: Mutex<Open>,
}

#[derive(Default)]
struct Open {
    next: u64,
    by_number: BTreeMap<u64, Arc<Outbox>>,
    /// The sum of the weights of all watches.
    weight: usize,
    of_user: BTreeMap<String, UserWatches>,
}

/// The weight of one user's watches on each of its connections, by the connection's number.
#[derive(Default)]
struct UserWatches(BTreeMap<u64, (Connection, usize)>);

impl UserWatches {
    /// Checks that a further watch fits. A dead connection can stay open for minutes, and its client must be able to
    /// resume its watches on a new one meanwhile.
    fn check_room(&self, user: &str, weight: usize) -> Result<(), Error> {
        let total = weight + self.0.values().map(|(_, weight)| weight).sum::<usize>();
        if total > USER_WATCHES_MAX && total - self.silent_weight() > USER_WATCHES_MAX {
            return Err(too_many(format!(
                "user {user:?} has reached its limit of {USER_WATCHES_MAX} watches on this node: close some, or \
                 watch a common prefix"
            )));
        }
        if total > USER_WATCHES_WITH_SILENT_MAX {
            return Err(too_many(format!(
                "user {user:?} has reached its limit of {USER_WATCHES_WITH_SILENT_MAX} watches on this node, \
                 including those of silent connections: retry when they have timed out, or try another node"
            )));
        }
        Ok(())
    }

    fn silent_weight(&self) -> usize {
        let silent =
            self.0.values().filter(|(connection, _)| connection.is_silent_for(SILENT_AFTER));
        silent.map(|(_, weight)| weight).sum()
    }

    fn add(&mut self, connection: &Connection, weight: usize) {
        self.0.entry(connection.number()).or_insert_with(|| (connection.clone(), 0)).1 += weight;
    }

    fn remove(&mut self, connection: &Connection, weight: usize) {
        match self.0.get_mut(&connection.number()) {
            Some((_, sum)) if *sum > weight => *sum -= weight,
            _ => drop(self.0.remove(&connection.number())),
        }
    }
}

/// The unsent frame of one watch.
struct Outbox {
    connection: Connection,
    /// When the connection received the frame, and the frame's length.
    unsent: Mutex<Option<(Instant, usize)>>,
    sent: Notify,
}

impl Watches {
    pub(crate) fn new(budget: &Arc<ReplyBudget>) -> Self {
        let frames = Arc::new(Unsent::new(Arc::clone(budget)));
        Self { frames, bytes_max: budget.max() / 4, open: Mutex::default() }
    }

    /// The number of open watches.
    pub(crate) fn count(&self) -> usize {
        self.open.lock().by_number.len()
    }

    /// Assigns a slot to a new watch. Without TLS there is no `user`, and so no limit for one.
    pub(crate) fn assign_slot(
        self: &Arc<Self>,
        connection: &Connection,
        user: Option<&str>,
        ranges: usize,
    ) -> Result<Arc<Slot>, Error> {
        let user = user.map(str::to_owned);
        let weight = ranges.div_ceil(RANGES_PER_WATCH).clamp(1, USER_WATCHES_MAX);
        let mut open = self.open.lock();
        if let Some(user) = &user
            && let Some(of_user) = open.of_user.get(user)
        {
            of_user.check_room(user, weight)?;
        }
        if connection.watches().load(Ordering::Relaxed) >= CONNECTION_WATCHES_MAX {
            return Err(too_many(format!(
                "the connection has reached its limit of {CONNECTION_WATCHES_MAX} watches: close some, or open \
                 another connection"
            )));
        }
        if open.weight + weight > NODE_WATCHES_MAX {
            return Err(too_many(format!(
                "the node has reached its limit of {NODE_WATCHES_MAX} watches: try another node"
            )));
        }
        let outbox = Arc::new(Outbox {
            connection: connection.clone(),
            unsent: Mutex::default(),
            sent: Notify::new(),
        });
        let number = open.next;
        open.next += 1;
        open.by_number.insert(number, Arc::clone(&outbox));
        open.weight += weight;
        connection.watches().fetch_add(1, Ordering::Relaxed);
        if let Some(user) = &user {
            open.of_user.entry(user.clone()).or_default().add(connection, weight);
        }
        Ok(Arc::new(Slot { watches: Arc::clone(self), number, user, weight, outbox }))
    }

    /// Closes the connections that do not read a large frame, if the frames take too much memory.
    ///
    /// The HTTP/2 library holds the frame, and releases it only with its connection.
    pub(crate) fn close_stuck(&self) {
        if self.is_exceeded() {
            let watches = self.close_unread(STUCK_INTERVAL, |connection, len| {
                len > SMALL_FRAME_LEN && !connection.activity().is_draining()
            });
            if watches > 0 {
                tracing::warn!(watches, "closed connections that do not read their watches");
            }
        }
    }

    /// Closes the connections that do not read a watch, because a stopping server would wait for them.
    pub(crate) fn close_before_stop(&self) {
        self.close_unread(Duration::from_secs(1), |_, _| true);
    }

    /// Closes the connection of each unsent frame that is older than `age`, if `must_close` holds for the connection
    /// and the length of the frame. Returns their number.
    fn close_unread(&self, age: Duration, must_close: fn(&Connection, usize) -> bool) -> usize {
        let is_unread = |outbox: &&Arc<Outbox>| {
            outbox.unsent.lock().is_some_and(|(since, bytes)| {
                since.elapsed() > age && must_close(&outbox.connection, bytes)
            })
        };
        let open = self.open.lock();
        let unread = open.by_number.values().filter(is_unread);
        unread.inspect(|outbox| outbox.connection.close()).count()
    }

    fn is_exceeded(&self) -> bool {
        self.frames.held() > self.bytes_max
    }
}

/// Counts a watch against the limits, until both the watch and its last frame are dropped.
pub(crate) struct Slot {
    watches: Arc<Watches>,
    number: u64,
    user: Option<String>,
    weight: usize,
    outbox: Arc<Outbox>,
}

impl Slot {
    /// Whether there is memory for another large frame.
    pub(crate) fn has_room(&self) -> bool {
        !self.watches.is_exceeded()
    }

    /// Waits until the connection has sent the last frame.
    pub(crate) async fn sent(&self) {
        while self.outbox.unsent.lock().is_some() {
            self.outbox.sent.notified().await;
        }
    }

    /// Counts the memory of a frame, such as one that waits to be encoded.
    pub(crate) fn reserve(&self, len: usize) -> Result<Held, Error> {
        let Watches { frames, bytes_max, .. } = &*self.watches;
        // Heartbeats and small events pass while the memory is short.
        if len > SMALL_FRAME_LEN && frames.held() > 2 * bytes_max {
            let message =
                "the node holds too many unread events: resume the watch from its position";
            return Err(too_many(message.into()));
        }
        Ok(frames.hold(len))
    }

    /// Counts an encoded frame until the connection has sent it. The previous frame must be sent.
    pub(crate) fn hold(self: &Arc<Self>, bytes: Vec<u8>) -> Result<Bytes, Error> {
        let _held = self.reserve(bytes.len())?;
        *self.outbox.unsent.lock() = Some((Instant::now(), bytes.len()));
        Ok(Bytes::from_owner(UnsentFrame { bytes, _held, slot: Arc::clone(self) }))
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut open = self.watches.open.lock();
        open.by_number.remove(&self.number);
        open.weight -= self.weight;
        self.outbox.connection.watches().fetch_sub(1, Ordering::Relaxed);
        if let Some(user) = &self.user
            && let Some(of_user) = open.of_user.get_mut(user)
        {
            of_user.remove(&self.outbox.connection, self.weight);
            if of_user.0.is_empty() {
                open.of_user.remove(user);
            }
        }
    }
}

struct UnsentFrame {
    bytes: Vec<u8>,
    _held: Held,
    slot: Arc<Slot>,
}

impl AsRef<[u8]> for UnsentFrame {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for UnsentFrame {
    fn drop(&mut self) {
        *self.slot.outbox.unsent.lock() = None;
        self.slot.outbox.sent.notify_one();
    }
}

fn too_many(message: String) -> Error {
    Error::new(Reason::TooManyRequests, message).retry_after(RETRY_AFTER)
}

#[cfg(test)]
mod tests;
