//! Decides which requests a node refuses under overload. It has no clock and no I/O.
//!
//! ```text
//!   keeps a lock? ─ no ─▶ its queue is too long, and its connection is busy? ─ yes ─▶ refuse
//!        │ yes                         │ no
//!        └──────────▶ a shared slot is free, or one in a reserve that it may use? ─ no ─▶ refuse
//! ```
//!
//! Nothing waits here: requests queue in their ranges, and this rule observes how long they took. As in CoDel, only
//! a delay that persists counts as overload. A burst, an election or a pause delays just the requests in flight.
//!
//! A reserve admits a request if its connection, user or queue has fewer requests in flight than the reserve has free
//! slots. So the busy ones cannot empty it, and one with less load still finds room.

use std::collections::BTreeMap;
use std::time::Duration;

use latitude_rpc::OperationClass;
use latitude_types::RangeId;

use crate::host::metrics::shedding::Cause;

/// The queueing delay that is always acceptable.
const DELAY_TARGET: Duration = Duration::from_millis(500);
/// A shorter delay shows that a queue has drained. It is below the target, at which shedding holds the delay.
pub(super) const DELAY_DRAINED: Duration = Duration::from_millis(250);
/// A delay persists if it affects a request that began this long after the first delayed one ended.
const PERSISTS_AFTER: Duration = Duration::from_secs(1);
/// A delay persists without that wait if its queue has grown by this factor. After a burst or a pause, a queue shrinks.
/// A growing one would reach several seconds during the wait, and locks would expire behind it.
const PERSISTS_AT_GROWTH: usize = 2;
/// A queue without a success or a timeout for this long is stuck, and its earlier delay says nothing.
const STUCK_AFTER: Duration = Duration::from_secs(3);
/// A connection or queue with fewer requests in flight is never refused because of a delay.
const LIGHT_REQUESTS: usize = 32;
/// With fewer requests in flight, the node is slow rather than overloaded, and refusals would only shrink its log
/// entries. A request may then queue for half of its timeout. One SDK connection stays below this.
const BUSY_REQUESTS: usize = 1024;
/// The renewals and releases of locks that are admitted beyond the shared slots.
const LOCK_RESERVE: usize = 1024;
/// Each other reserve has one slot for this many shared ones.
const SHARED_PER_RESERVED: usize = 8;
/// A connection's requests count this many times against its reserve, which many connections share.
const CONNECTION_WEIGHT: usize = 4;
const RETRY_AFTER_MIN: Duration = Duration::from_millis(50);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(1);

/// The requests that wait for the same thing, and so have a similar delay.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct QueueId {
    /// `None` if the request names no known keyspace or no key.
    pub(super) range: Option<RangeId>,
    pub(super) wire_level: i32,
    pub(super) class: Option<OperationClass>,
}

/// The properties of a request that decide its admission.
#[derive(Clone, Copy, Debug)]
pub(super) struct Arrival {
    pub(super) connection: u32,
    pub(super) user: u32,
    pub(super) queue: QueueId,
    pub(super) keeps_or_frees_lock: bool,
    pub(super) timeout: Duration,
}

/// An admitted request. Pass it to [`Rule::finish`] once.
#[derive(Debug)]
pub(super) struct Ticket {
    arrival: Arrival,
    pool: Pool,
    pub(super) began: Duration,
    /// The length of its queue, including itself.
    position: usize,
}

/// How a request ended, which decides what its delay says about its queue.
#[derive(Clone, Copy, Debug)]
pub(super) enum End {
    Served,
    /// It confirms a delay that successes have shown. On its own, it may be due to a stuck range.
    TimedOut,
    /// It may have waited for something else, such as an election or a quorum.
    Other,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Refusal {
    pub(super) cause: Cause,
    pub(super) retry_after: Duration,
}

/// The requests in flight on one node. Times count from any fixed moment.
#[derive(Default)]
pub(super) struct Rule {
    shared_slots: usize,
    /// The slots in use, indexed by [`Pool`].
    used: [usize; 5],
    /// The three maps have entries only while requests are in flight.
    connections: BTreeMap<u32, usize>,
    users: BTreeMap<u32, usize>,
    queues: BTreeMap<QueueId, Queue>,
}

/// The shared slots, and the reserves beyond them.
#[derive(Clone, Copy, Debug)]
enum Pool {
    Shared,
    Locks,
    Queues,
    Users,
    Connections,
}

#[derive(Default)]
struct Queue {
    len: usize,
    delayed: Option<Delayed>,
}

/// An unbroken series of delayed requests. It begins with a success.
#[derive(Clone, Copy)]
struct Delayed {
    first: Duration,
    /// The length of the queue at `first`.
    first_len: usize,
    last: Duration,
    /// The delay for each request in the queue, by Little's law. `None` until the delay persists.
    per_request: Option<Duration>,
}

impl Rule {
    pub(super) fn new(shared_slots: usize) -> Self {
        Self { shared_slots, ..Self::default() }
    }

    pub(super) fn in_flight(&self) -> usize {
        self.used.iter().sum()
    }

    pub(super) fn admit(&mut self, arrival: Arrival, now: Duration) -> Result<Ticket, Refusal> {
        if let Some(excess) = self.excess_delay(&arrival, now) {
            let retry_after = excess.clamp(RETRY_AFTER_MIN, RETRY_AFTER_MAX);
            return Err(Refusal { cause: Cause::QueueDelay, retry_after });
        }
        let full = Refusal { cause: Cause::InFlight, retry_after: RETRY_AFTER_MIN };
        let pool = self.pool_with_room(&arrival).ok_or(full)?;
        self.used[pool as usize] += 1;
        *self.connections.entry(arrival.connection).or_default() += 1;
        *self.users.entry(arrival.user).or_default() += 1;
        let queue = self.queues.entry(arrival.queue).or_default();
        queue.len += 1;
        Ok(Ticket { arrival, pool, began: now, position: queue.len })
    }

    /// Frees a request's slot. `delay` is the time that it spent in queues.
    pub(super) fn finish(&mut self, ticket: &Ticket, end: End, delay: Duration, now: Duration) {
        self.used[ticket.pool as usize] -= 1;
        count_down(&mut self.connections, ticket.arrival.connection);
        count_down(&mut self.users, ticket.arrival.user);
        let queue = self.queues.get_mut(&ticket.arrival.queue).expect("a ticket has a queue");
        let shows_delay = match end {
            End::Served => true,
            End::TimedOut => delay >= DELAY_DRAINED && queue.recent_delay(now).is_some(),
            End::Other => false,
        };
        if shows_delay {
            queue.observe(ticket, delay, now);
        }
        queue.len -= 1;
        if queue.len == 0 {
            self.queues.remove(&ticket.arrival.queue);
        }
    }

    /// By how much the request would wait too long. `None` if it may queue.
    fn excess_delay(&self, arrival: &Arrival, now: Duration) -> Option<Duration> {
        let queue = self.queues.get(&arrival.queue)?;
        let expected = queue.recent_delay(now)?.per_request? * queue.len as u32;
        let is_light = count(&self.connections, arrival.connection).min(queue.len) < LIGHT_REQUESTS;
        if is_light || arrival.keeps_or_frees_lock {
            return None;
        }
        let acceptable = match self.in_flight() < BUSY_REQUESTS {
            true => DELAY_TARGET.max(arrival.timeout / 2),
            false => DELAY_TARGET,
        };
        expected.checked_sub(acceptable)
    }

    fn pool_with_room(&self, arrival: &Arrival) -> Option<Pool> {
        let reserve = self.shared_slots / SHARED_PER_RESERVED;
        let has_room = |pool: &Pool| {
            let (slots, own_load) = match pool {
                Pool::Shared => (self.shared_slots, 0),
                Pool::Locks if arrival.keeps_or_frees_lock => (LOCK_RESERVE, 0),
                Pool::Locks => return false,
                Pool::Queues => {
                    (reserve, self.queues.get(&arrival.queue).map_or(0, |queue| queue.len))
                }
                Pool::Users => (reserve, count(&self.users, arrival.user)),
                Pool::Connections => {
                    (reserve, CONNECTION_WEIGHT * count(&self.connections, arrival.connection))
                }
            };
            own_load < slots - self.used[*pool as usize]
        };
        [Pool::Shared, Pool::Locks, Pool::Queues, Pool::Users, Pool::Connections]
            .into_iter()
            .find(has_room)
    }
}

impl Queue {
    fn recent_delay(&self, now: Duration) -> Option<Delayed> {
        self.delayed.filter(|delayed| now < delayed.last + STUCK_AFTER)
    }

    fn observe(&mut self, ticket: &Ticket, delay: Duration, now: Duration) {
        self.delayed = (delay >= DELAY_DRAINED).then(|| {
            let begins = Delayed { first: now, first_len: self.len, last: now, per_request: None };
            let mut delayed = Delayed { last: now, ..self.recent_delay(now).unwrap_or(begins) };
            let has_grown = self.len >= PERSISTS_AT_GROWTH * delayed.first_len;
            let wait = if has_grown { Duration::ZERO } else { PERSISTS_AFTER };
            if ticket.began >= delayed.first + wait {
                // A request also waits for those behind it that share its log entry.
                delayed.per_request = Some(delay / ticket.position.max(self.len) as u32);
            }
            delayed
        });
    }
}

fn count(counts: &BTreeMap<u32, usize>, owner: u32) -> usize {
    counts.get(&owner).copied().unwrap_or(0)
}

fn count_down(counts: &mut BTreeMap<u32, usize>, owner: u32) {
    let count = counts.get_mut(&owner).expect("a ticket is counted");
    *count -= 1;
    if *count == 0 {
        counts.remove(&owner);
    }
}

#[cfg(test)]
mod tests;
