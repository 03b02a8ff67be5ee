//! The faults of the links between hosts: cuts, holds, delays and resets.
//!
//! Faults overlap, so they are reference-counted: a direction works again when its last cut ends.
//!
//! | fault | effect on the data that is sent during it |
//! | --- | --- |
//! | cut (one direction) | lost, and the connection stays broken: nothing is retransmitted |
//! | firewall (one direction) | none, but that host's attempts to connect hang |
//! | refusal (one direction) | none, but that host's new connections are reset, as by a proxy |
//! | dropped large packets (both directions) | lost from the first write above [`PACKET_MAX`] on, for each connection |
//! | hold (both directions) | delivered all at once when the last hold ends |
//! | delay (one direction, of all lanes or one) | delivered later, in order |
//! | throttle (one direction) | buffered without limit, and delivered at a fixed rate for each connection |
//! | reset | the connection breaks at one end; the other end receives the data in flight, then the reset |
//!
//! A held link buffers messages. They are lost if their direction is still cut when the hold ends.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use latitude_rpc::pb::peer::Class;

/// The largest write that passes a link which drops large packets, in bytes.
pub(crate) const PACKET_MAX: usize = 1_400;

/// A host's name.
pub(crate) type Host = Arc<str>;
/// One direction of a link: sender and receiver.
pub(crate) type Direction = (Host, Host);

/// The links between all hosts of a cluster. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Links(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    /// The number of cuts of each direction.
    cuts: BTreeMap<Direction, u32>,
    /// The directions in which no connection can be opened.
    firewalls: BTreeSet<Direction>,
    /// The directions in which new connections are reset, and the time until the reset arrives.
    refusals: BTreeMap<Direction, Duration>,
    /// The links that drop large packets, by their ends in order.
    small_packets_only: BTreeSet<Direction>,
    /// The number of holds of each link, by its ends in order.
    holds: BTreeMap<Direction, u32>,
    /// The total additional latency of each direction.
    delays: BTreeMap<Direction, Duration>,
    /// The further latency of single lanes.
    lane_delays: BTreeMap<Direction, BTreeMap<Class, Duration>>,
    /// The time that a byte takes in each throttled direction.
    byte_times: BTreeMap<Direction, Duration>,
    /// The bytes that nodes have sent to each other.
    node_bytes: u64,
    /// Bytes to look for in the traffic between nodes, and how often they were sent.
    search: Option<(Vec<u8>, usize)>,
    /// Open connections, by local host and remote host.
    connections: BTreeMap<Direction, Vec<Weak<Breaker>>>,
}

impl Links {
    pub(crate) fn search(&self, bytes: &[u8]) {
        self.lock().search = Some((bytes.to_vec(), 0));
    }

    /// Applies the search to bytes that one node has sent to another.
    pub(crate) fn inspect(&self, sent: &[u8]) {
        if let Some((wanted, matches)) = &mut self.lock().search {
            *matches +=
                sent.windows(wanted.len()).filter(|window| *window == wanted.as_slice()).count();
        }
    }

    pub(crate) fn matches(&self) -> usize {
        self.lock().search.as_ref().map_or(0, |(_, matches)| *matches)
    }

    /// Adds a cut. Returns whether it is the first.
    pub(crate) fn cut(&self, from: &Host, to: &Host) -> bool {
        count(&mut self.lock().cuts, (Arc::clone(from), Arc::clone(to)))
    }

    /// Removes a cut. Returns whether it was the last.
    pub(crate) fn heal(&self, from: &Host, to: &Host) -> bool {
        discount(&mut self.lock().cuts, &(Arc::clone(from), Arc::clone(to)))
    }

    /// Removes every cut. Returns the directions that had one.
    pub(crate) fn heal_all(&self) -> Vec<Direction> {
        std::mem::take(&mut self.lock().cuts).into_keys().collect()
    }

    pub(crate) fn add_firewall(&self, from: &Host, to: &Host) {
        self.lock().firewalls.insert((Arc::clone(from), Arc::clone(to)));
    }

    pub(crate) fn remove_firewalls(&self) {
        let mut state = self.lock();
        state.firewalls.clear();
        state.refusals.clear();
    }

    pub(crate) fn has_firewall(&self, from: &Host, to: &str) -> bool {
        self.lock().firewalls.contains(&(Arc::clone(from), to.into()))
    }

    pub(crate) fn add_refusal(&self, from: &Host, to: &Host, after: Duration) {
        self.lock().refusals.insert((Arc::clone(from), Arc::clone(to)), after);
    }

    pub(crate) fn remove_refusals(&self, host: &Host) {
        self.lock().refusals.retain(|(_, to), _| to != host);
    }

    pub(crate) fn refuses_after(&self, from: &Host, to: &str) -> Option<Duration> {
        self.lock().refusals.get(&(Arc::clone(from), to.into())).copied()
    }

    pub(crate) fn drop_large_packets(&self, a: &Host, b: &Host) {
        self.lock().small_packets_only.insert(link(a, b));
    }

    pub(crate) fn carry_large_packets(&self) {
        self.lock().small_packets_only.clear();
    }

    /// Whether a write of this length is too large for a link.
    pub(crate) fn drops(&self, (a, b): &Direction, len: usize) -> bool {
        len > PACKET_MAX && self.lock().small_packets_only.contains(&link(a, b))
    }

    /// Adds a hold. Returns whether it is the first.
    pub(crate) fn hold(&self, a: &Host, b: &Host) -> bool {
        count(&mut self.lock().holds, link(a, b))
    }

    /// Removes a hold. Returns whether it was the last.
    pub(crate) fn release(&self, a: &Host, b: &Host) -> bool {
        discount(&mut self.lock().holds, &link(a, b))
    }

    /// Removes every hold. Returns the links that had one.
    pub(crate) fn release_all(&self) -> Vec<Direction> {
        std::mem::take(&mut self.lock().holds).into_keys().collect()
    }

    /// Adds a delay to the direction from `from` to `to`.
    pub(crate) fn delay(&self, from: &Host, to: &Host, more: Duration) {
        *self.lock().delays.entry((Arc::clone(from), Arc::clone(to))).or_default() += more;
    }

    /// Reduces the delay by `less`.
    pub(crate) fn remove_delay(&self, from: &Host, to: &Host, less: Duration) {
        let (mut state, direction) = (self.lock(), (Arc::clone(from), Arc::clone(to)));
        if let Some(delay) = state.delays.get_mut(&direction) {
            *delay = delay.saturating_sub(less);
            if delay.is_zero() {
                state.delays.remove(&direction);
            }
        }
    }

    /// Removes every delay. Returns whether there was one.
    pub(crate) fn remove_all_delays(&self) -> bool {
        let mut state = self.lock();
        std::mem::take(&mut state.delays).len() + std::mem::take(&mut state.lane_delays).len() > 0
    }

    /// The additional latency of a direction.
    pub(crate) fn delay_of(&self, direction: &Direction) -> Duration {
        self.lock().delays.get(direction).copied().unwrap_or_default()
    }

    pub(crate) fn delay_lane(&self, direction: Direction, lane: Class, delay: Duration) {
        self.lock().lane_delays.entry(direction).or_default().insert(lane, delay);
    }

    /// The latency of a lane, in addition to that of its direction.
    pub(crate) fn lane_delay_of(&self, direction: &Direction, lane: Class) -> Option<Duration> {
        self.lock().lane_delays.get(direction)?.get(&lane).copied()
    }

    pub(crate) fn throttle(&self, direction: Direction, byte_time: Duration) {
        self.lock().byte_times.insert(direction, byte_time);
    }

    pub(crate) fn count_node_bytes(&self, bytes: usize) {
        self.lock().node_bytes += bytes as u64;
    }

    pub(crate) fn node_bytes(&self) -> u64 {
        self.lock().node_bytes
    }

    pub(crate) fn byte_time_of(&self, direction: &Direction) -> Duration {
        self.lock().byte_times.get(direction).copied().unwrap_or_default()
    }

    /// Whether the direction from `from` to `to` is cut.
    pub(crate) fn is_cut(&self, from: &str, to: &str) -> bool {
        self.lock().cuts.keys().any(|(cut_from, cut_to)| (&**cut_from, &**cut_to) == (from, to))
    }

    pub(crate) fn is_held(&self, a: &Host, b: &Host) -> bool {
        self.lock().holds.contains_key(&link(a, b))
    }

    /// Registers `host`'s end of a new connection.
    pub(crate) fn connected(&self, host: &Host, peer: &Host) -> Arc<Breaker> {
        let breaker = Arc::new(Breaker::default());
        let direction = (Arc::clone(host), Arc::clone(peer));
        let mut state = self.lock();
        let open = state.connections.entry(direction).or_default();
        open.retain(|breaker| breaker.strong_count() > 0);
        open.push(Arc::downgrade(&breaker));
        breaker
    }

    /// Resets `host`'s end of all its connections to `peer`. Returns their number.
    pub(crate) fn reset(&self, host: &Host, peer: &Host) -> usize {
        let broken = self.lock().connections.remove(&(Arc::clone(host), Arc::clone(peer)));
        let broken = broken.into_iter().flatten().filter_map(|breaker| breaker.upgrade());
        broken.map(|breaker| breaker.trip()).count()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("no thread panics while holding the links")
    }
}

fn link(a: &Host, b: &Host) -> Direction {
    let (a, b) = if a <= b { (a, b) } else { (b, a) };
    (Arc::clone(a), Arc::clone(b))
}

/// Adds one. Returns whether it is the first.
fn count(counts: &mut BTreeMap<Direction, u32>, direction: Direction) -> bool {
    let count = counts.entry(direction).or_default();
    *count += 1;
    *count == 1
}

/// Removes one. Returns whether it was the last.
fn discount(counts: &mut BTreeMap<Direction, u32>, direction: &Direction) -> bool {
    match counts.get_mut(direction) {
        Some(count) if *count > 1 => {
            *count -= 1;
            false
        }
        Some(_) => counts.remove(direction).is_some(),
        None => false,
    }
}

/// A handle that can break one end of a connection.
#[derive(Debug, Default)]
pub(crate) struct Breaker {
    broken: AtomicBool,
    /// The wakers of a pending read and a pending write.
    waiting: Mutex<[Option<Waker>; 2]>,
}

/// A half of a connection.
#[derive(Clone, Copy)]
pub(crate) enum Half {
    Read = 0,
    Write = 1,
}

impl Breaker {
    fn trip(&self) {
        self.broken.store(true, Ordering::Relaxed);
        let mut waiting = self.waiting.lock().expect("no thread panics while holding the wakers");
        waiting.iter_mut().filter_map(Option::take).for_each(Waker::wake);
    }

    /// Forwards a poll unless the connection is broken.
    pub(crate) fn guard<T>(
        &self,
        half: Half,
        cx: &mut Context<'_>,
        poll: impl FnOnce(&mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if self.broken.load(Ordering::Relaxed) {
            let reset = io::Error::new(io::ErrorKind::ConnectionReset, "the connection was reset");
            return Poll::Ready(Err(reset));
        }
        let polled = poll(cx);
        if polled.is_pending() {
            let mut waiting =
                self.waiting.lock().expect("no thread panics while holding the wakers");
            waiting[half as usize] = Some(cx.waker().clone());
        }
        polled
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_direction_works_again_when_its_last_cut_is_healed() {
        let (links, a, b): (_, Host, Host) = (Links::default(), "a".into(), "b".into());
        assert!(links.cut(&a, &b));
        assert!(!links.cut(&a, &b));
        assert!(links.is_cut("a", "b") && !links.is_cut("b", "a"));
        assert!(!links.heal(&a, &b));
        assert!(links.is_cut("a", "b"));
        assert!(links.heal(&a, &b));
        assert!(!links.is_cut("a", "b"));
        assert!(!links.heal(&a, &b), "it was not cut");
    }

    #[test]
    fn a_hold_applies_to_both_directions() {
        let (links, a, b): (_, Host, Host) = (Links::default(), "a".into(), "b".into());
        assert!(links.hold(&a, &b));
        assert!(!links.hold(&b, &a));
        assert!(links.is_held(&b, &a));
        assert!(!links.release(&a, &b));
        assert_eq!(links.release_all(), [(a, b)]);
    }

    #[test]
    fn delays_of_one_direction_add_up_and_are_removed_one_by_one() {
        let (links, a, b): (_, Host, Host) = (Links::default(), "a".into(), "b".into());
        let (ms, direction) = (Duration::from_millis, (Arc::clone(&a), Arc::clone(&b)));
        links.delay(&a, &b, ms(30));
        links.delay(&a, &b, ms(500));
        assert_eq!(links.delay_of(&direction), ms(530));
        assert_eq!(links.delay_of(&(Arc::clone(&b), Arc::clone(&a))), ms(0));
        links.remove_delay(&a, &b, ms(30));
        assert_eq!(links.delay_of(&direction), ms(500));
        assert!(links.remove_all_delays() && !links.remove_all_delays());
        links.remove_delay(&a, &b, ms(500));
        assert_eq!(links.delay_of(&direction), ms(0), "the delay was already removed");
    }

    #[test]
    fn a_reset_breaks_this_end_and_wakes_its_waiting_tasks() {
        let (links, a, b): (_, Host, Host) = (Links::default(), "a".into(), "b".into());
        let here = links.connected(&a, &b);
        let there = links.connected(&b, &a);
        let pending = |breaker: &Breaker| {
            let mut cx = Context::from_waker(Waker::noop());
            breaker.guard::<()>(Half::Read, &mut cx, |_| Poll::Pending).is_pending()
        };
        assert!(pending(&here) && pending(&there));
        assert_eq!(links.reset(&a, &b), 1);
        assert!(!pending(&here) && pending(&there));
        assert_eq!(links.reset(&a, &b), 0);
    }
}
