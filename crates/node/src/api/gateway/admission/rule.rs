//! Decides which requests a node refuses under overload. It has no clock and no I/O.
//!
//! ```text
//!   keeps a lock? ─ no ─▶ a queue is too long, and its connection is busy? ─ yes ─▶ refuse
//!        │ yes                       │ no
//!        └──────────▶ a shared slot is free, or one in a reserve that it may use? ─ no ─▶ refuse
//! ```
//!
//! Nothing waits here: requests queue in their ranges, and this rule observes how long they took. As in CoDel, only
//! a delay that persists counts as overload. A burst, an election or a pause delays just the requests in flight.
//!
//! Ranges also share the node's CPU, links and disk. So each request is in two queues: that of its range, and a *joint*
//! one of all ranges. One prompt reply ends a queue's delay, so the joint queue refuses only while all ranges are slow.
//!
//! A reserve admits a request if its connection, user or queue has fewer requests in flight than the reserve has free
//! slots. So the busy ones cannot empty it, and one with less load still finds room.

use std::collections::BTreeMap;
use std::time::Duration;

use latitude_rpc::OperationClass;
use latitude_types::RangeId;

use crate::host::metrics::shedding::Cause;
use crate::host::priority::Priority;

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
/// A request may wait in its joint queue for one part in this many of its timeout.
const TIMEOUT_PER_JOINT_DELAY: u32 = 4;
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
    /// `None` for a joint queue, and if the request names no known keyspace or no key.
    pub(super) range: Option<RangeId>,
    pub(super) wire_level: i32,
    pub(super) class: Option<OperationClass>,
}

impl QueueId {
    /// The id of the joint queue, which has the same kind of request for all ranges.
    fn joint(self) -> Self {
        Self { range: None, ..self }
    }
}

/// The properties of a request that decide its admission.
#[derive(Clone, Copy, Debug)]
pub(super) struct Arrival {
    pub(super) connection: u32,
    pub(super) user: u32,
    pub(super) queue: QueueId,
    pub(super) priority: Priority,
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
    /// The same for its joint queue.
    joint_position: usize,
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
    /// The four maps have entries only while requests are in flight.
    connections: BTreeMap<u32, usize>,
    users: BTreeMap<u32, usize>,
    queues: Queues,
    joint_queues: Queues,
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
struct Queues(BTreeMap<QueueId, Queue>);

#[derive(Default)]
struct Queue {
    len: usize,
    delayed: Option<Delayed>,
}

/// A finished request's measurement of the delay in one of its queues.
#[derive(Clone, Copy)]
struct Sample {
    range: Option<RangeId>,
    began: Duration,
    /// The length of the queue at `began`, including the request.
    position: usize,
    end: End,
    delay: Duration,
}

/// An unbroken series of delayed requests. It begins with a success.
#[derive(Clone, Copy)]
struct Delayed {
    first: Duration,
    /// The length of the queue at `first`.
    first_len: usize,
    last: Duration,
    /// The range of all its successes. `None` if they were in several ranges.
    only_range: Option<RangeId>,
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
        let position = self.queues.enter(arrival.queue);
        let joint_position = self.joint_queues.enter(arrival.queue.joint());
        Ok(Ticket { arrival, pool, began: now, position, joint_position })
    }

    /// Frees a request's slot. `delay` is the time that it spent in queues.
    pub(super) fn finish(&mut self, ticket: &Ticket, end: End, delay: Duration, now: Duration) {
        self.used[ticket.pool as usize] -= 1;
        count_down(&mut self.connections, ticket.arrival.connection);
        count_down(&mut self.users, ticket.arrival.user);
        let Arrival { queue, priority, .. } = ticket.arrival;
        let (range, began, position) = (queue.range, ticket.began, ticket.position);
        let sample = Sample { range, began, position, end, delay };
        self.queues.leave(queue, sample, now);
        // Renewals pass the requests that wait, so a prompt one says nothing about those.
        let end = if priority == Priority::HeldLock { End::Other } else { end };
        let sample = Sample { position: ticket.joint_position, end, ..sample };
        self.joint_queues.leave(queue.joint(), sample, now);
    }

    /// By how much the request would wait too long. `None` if it may queue.
    fn excess_delay(&self, arrival: &Arrival, now: Duration) -> Option<Duration> {
        let is_light = count(&self.connections, arrival.connection) < LIGHT_REQUESTS;
        if is_light || arrival.priority == Priority::HeldLock {
            return None;
        }
        self.excess_in_range(arrival, now).or_else(|| self.excess_in_node(arrival, now))
    }

    fn excess_in_range(&self, arrival: &Arrival, now: Duration) -> Option<Duration> {
        let queue =
            self.queues.0.get(&arrival.queue).filter(|queue| queue.len >= LIGHT_REQUESTS)?;
        let acceptable = match self.in_flight() < BUSY_REQUESTS {
            true => DELAY_TARGET.max(arrival.timeout / 2),
            false => DELAY_TARGET,
        };
        queue.excess(arrival, acceptable, now)
    }

    fn excess_in_node(&self, arrival: &Arrival, now: Duration) -> Option<Duration> {
        let queue = self.joint_queues.0.get(&arrival.queue.joint())?;
        // The delay of one range says nothing about the others, even if it is the only one with requests.
        if queue.delayed?.only_range.is_some() {
            return None;
        }
        let acceptable = DELAY_TARGET.max(arrival.timeout / TIMEOUT_PER_JOINT_DELAY);
        queue.excess(arrival, acceptable, now)
    }

    fn pool_with_room(&self, arrival: &Arrival) -> Option<Pool> {
        let reserve = self.shared_slots / SHARED_PER_RESERVED;
        let has_room = |pool: &Pool| {
            let (slots, own_load) = match pool {
                Pool::Shared => (self.shared_slots, 0),
                Pool::Locks if arrival.priority == Priority::HeldLock => (LOCK_RESERVE, 0),
                Pool::Locks => return false,
                Pool::Queues => (reserve, self.queues.len_of(arrival.queue)),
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

impl Queues {
    fn len_of(&self, id: QueueId) -> usize {
        self.0.get(&id).map_or(0, |queue| queue.len)
    }

    /// Returns the length of the queue, including the new request.
    fn enter(&mut self, id: QueueId) -> usize {
        let queue = self.0.entry(id).or_default();
        queue.len += 1;
        queue.len
    }

    fn leave(&mut self, id: QueueId, sample: Sample, now: Duration) {
        let queue = self.0.get_mut(&id).expect("a ticket has a queue");
        let shows_delay = match sample.end {
            End::Served => true,
            End::TimedOut => sample.delay >= DELAY_DRAINED && queue.recent_delay(now).is_some(),
            End::Other => false,
        };
        if shows_delay {
            queue.observe(sample, now);
        }
        queue.len -= 1;
        if queue.len == 0 {
            self.0.remove(&id);
        }
    }
}

impl Queue {
    fn recent_delay(&self, now: Duration) -> Option<Delayed> {
        self.delayed.filter(|delayed| now < delayed.last + STUCK_AFTER)
    }

    /// By how much a new request would wait too long. `None` unless a delay persists.
    fn excess(&self, arrival: &Arrival, acceptable: Duration, now: Duration) -> Option<Duration> {
        let expected = self.recent_delay(now)?.per_request? * self.len as u32;
        // A request that would expire in the queue only wastes work.
        expected.checked_sub(acceptable.min(arrival.timeout))
    }

    fn observe(&mut self, Sample { range, began, position, end, delay }: Sample, now: Duration) {
        self.delayed = (delay >= DELAY_DRAINED).then(|| {
            let begins = Delayed {
                first: now,
                first_len: self.len,
                last: now,
                only_range: range,
                per_request: None,
            };
            let mut delayed = Delayed { last: now, ..self.recent_delay(now).unwrap_or(begins) };
            if matches!(end, End::Served) && delayed.only_range != range {
                delayed.only_range = None;
            }
            let has_grown = self.len >= PERSISTS_AT_GROWTH * delayed.first_len;
            let wait = if has_grown { Duration::ZERO } else { PERSISTS_AFTER };
            if began >= delayed.first + wait {
                // A request also waits for those behind it that share its log entry.
                let measured = Some(delay / position.max(self.len) as u32);
                // A timeout is only a lower bound. The calls in a client's backlog have little time left, and their
                // timeouts must not end the shedding just when that backlog arrives.
                let at_least = delayed.per_request.filter(|_| matches!(end, End::TimedOut));
                delayed.per_request = measured.max(at_least);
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
