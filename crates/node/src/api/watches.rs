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
use std::time::Duration;

use bytes::Bytes;
use latitude_types::{Error, Reason};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::api::backpressure::{Held, ReplyBudget, Unsent};
use crate::api::connections::{Connection, STUCK_INTERVAL};
use crate::kv::watch::pace::SMALL_FRAME_LEN;

const NODE_WATCHES_MAX: usize = 10_000;
const USER_WATCHES_MAX: usize = 1_000;
/// A watch takes memory for each of its ranges. For the two limits above, it counts once for this many.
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
    of_connection: Counts<u64>,
    of_user: Counts<String>,
}

/// A count for each owner of watches.
#[derive(Default)]
struct Counts<K>(BTreeMap<K, usize>);

impl<K: Ord + Clone> Counts<K> {
    fn of(&self, owner: &K) -> usize {
        self.0.get(owner).copied().unwrap_or(0)
    }

    fn add(&mut self, owner: &K, amount: usize) {
        *self.0.entry(owner.clone()).or_default() += amount;
    }

    fn remove(&mut self, owner: &K, amount: usize) {
        match self.0.get_mut(owner) {
            Some(count) if *count > amount => *count -= amount,
            _ => drop(self.0.remove(owner)),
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
            && open.of_user.of(user) + weight > USER_WATCHES_MAX
        {
            return Err(too_many(format!(
                "user {user:?} has reached its limit of {USER_WATCHES_MAX} watches on this node: close some, or \
                 watch a common prefix"
            )));
        }
        if open.of_connection.of(&connection.number()) >= CONNECTION_WATCHES_MAX {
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
        open.of_connection.add(&connection.number(), 1);
        if let Some(user) = &user {
            open.of_user.add(user, weight);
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

    /// Counts an encoded frame until the connection has sent it. The previous frame must be sent.
    pub(crate) fn hold(self: &Arc<Self>, bytes: Vec<u8>) -> Result<Bytes, Error> {
        let Watches { frames, bytes_max, .. } = &*self.watches;
        // Heartbeats and small events pass while the memory is short.
        if bytes.len() > SMALL_FRAME_LEN && frames.held() > 2 * bytes_max {
            let message =
                "the node holds too many unread events: resume the watch from its position";
            return Err(too_many(message.into()));
        }
        *self.outbox.unsent.lock() = Some((Instant::now(), bytes.len()));
        let _held = frames.hold(bytes.len());
        Ok(Bytes::from_owner(UnsentFrame { bytes, _held, slot: Arc::clone(self) }))
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut open = self.watches.open.lock();
        open.by_number.remove(&self.number);
        open.weight -= self.weight;
        open.of_connection.remove(&self.outbox.connection.number(), 1);
        if let Some(user) = &self.user {
            open.of_user.remove(user, self.weight);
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
