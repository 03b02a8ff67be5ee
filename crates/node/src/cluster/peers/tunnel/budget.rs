//! Divides an eighth of a relay's memory among its tunnels.
//!
//! The relay admits whole directions, each from one node to another. If it admitted single tunnels, pings could pass
//! while the log cannot. Every tunnel has a small window, and busy ones borrow the memory that no direction can claim.

use std::collections::BTreeMap;
use std::sync::Arc;

use latitude_types::NodeId;
use parking_lot::Mutex;
use tokio_util::sync::{CancellationToken, DropGuard};

/// The window of a new tunnel. It is part of the protocol: the caller uses it before the relay has answered.
pub(super) const WINDOW_MIN: usize = 64 << 10;
pub(super) const WINDOW_MAX: usize = 2 << 20;
/// The estimated buffers of a tunnel besides its window: the peer's replies, gRPC, HTTP/2 and TLS.
const BUFFER_BYTES: usize = 320 << 10;
/// The connections from one node to another: nine lanes, the unary channel and a probe.
const TUNNELS_USUAL: usize = 11;
/// The limit for one direction. A replaced lane finishes its calls beside its successor.
const TUNNELS_MAX: usize = 20;
const DIRECTION_BYTES: usize = TUNNELS_MAX * (WINDOW_MIN + BUFFER_BYTES);
/// Beyond one link, a relay admits one direction for this much of the node's memory.
const MEMORY_PER_DIRECTION: usize = 160 << 20;

/// The node that opens tunnels, and their target.
type Direction = (NodeId, NodeId);

/// The tunnels of a relay. Clones share them.
#[derive(Clone)]
pub(crate) struct Budget(Arc<Mutex<Ledger>>);

struct Ledger {
    directions_max: usize,
    /// The bytes that windows can still borrow.
    spare: usize,
    directions: BTreeMap<Direction, BTreeMap<u64, Entry>>,
    /// A logical clock, which numbers the tunnels and orders their uses.
    clock: u64,
}

struct Entry {
    last_used: u64,
    _evict: DropGuard,
}

impl Budget {
    /// The budget of a node with these limits.
    pub(crate) fn new(memory_bytes: u64, connections_max: usize) -> Self {
        let memory = usize::try_from(memory_bytes).unwrap_or(usize::MAX);
        let whole_links = (2 + memory / MEMORY_PER_DIRECTION).next_multiple_of(2);
        let by_memory = whole_links.min(memory / 8 / DIRECTION_BYTES);
        // A tunnel has two sockets, and tunnels get a quarter of all connections.
        let by_sockets = connections_max / 4 / (2 * TUNNELS_USUAL);
        let directions_max = by_memory.min(by_sockets).max(2);
        let spare = (memory / 8).saturating_sub(directions_max * DIRECTION_BYTES);
        Self(Arc::new(Mutex::new(Ledger {
            directions_max,
            spare,
            directions: BTreeMap::new(),
            clock: 0,
        })))
    }

    /// Adds a tunnel. It always succeeds in a direction that already has one.
    pub(super) fn reserve(&self, direction: Direction) -> Option<Reservation> {
        let mut ledger = self.0.lock();
        if !ledger.admits(direction) {
            return None;
        }
        let (number, evicted) = (ledger.tick(), CancellationToken::new());
        let tunnels = ledger.directions.entry(direction).or_default();
        // A caller that has lost power leaves tunnels behind. They must not keep out those of its next start.
        if tunnels.len() == TUNNELS_MAX
            && let Some((&idlest, _)) = tunnels.iter().min_by_key(|(_, entry)| entry.last_used)
        {
            tunnels.remove(&idlest);
        }
        tunnels.insert(number, Entry { last_used: number, _evict: evicted.clone().drop_guard() });
        Some(Reservation { budget: self.clone(), direction, number, borrowed: 0, evicted })
    }

    pub(super) fn directions(&self) -> Vec<Direction> {
        self.0.lock().directions.keys().copied().collect()
    }
}

impl Ledger {
    fn admits(&self, direction: Direction) -> bool {
        let has_reverse = |&(from, to): &Direction| self.directions.contains_key(&(to, from));
        match self.directions_max - self.directions.len() {
            _ if self.directions.contains_key(&direction) => true,
            0 => false,
            // A relay must not fill up with halves of links.
            1 => has_reverse(&direction) || self.directions.keys().any(has_reverse),
            _ => true,
        }
    }

    fn tick(&mut self) -> u64 {
        self.clock += 1;
        self.clock
    }
}

/// The memory of one tunnel. A direction is free again when its last reservation is dropped.
pub(crate) struct Reservation {
    budget: Budget,
    direction: Direction,
    number: u64,
    borrowed: usize,
    evicted: CancellationToken,
}

impl Reservation {
    /// The most bytes that may wait at the relay for the target.
    pub(super) fn window(&self) -> usize {
        WINDOW_MIN + self.borrowed
    }

    /// Borrows up to a quarter of the spare memory, so that some always remains for the next tunnel.
    pub(super) fn widen(&mut self) {
        let mut ledger = self.budget.0.lock();
        let available = ledger.spare + self.borrowed;
        self.borrowed = (available / 4).clamp(self.borrowed, WINDOW_MAX - WINDOW_MIN);
        ledger.spare = available - self.borrowed;
    }

    /// Makes this tunnel the last of its direction to be evicted.
    pub(super) fn on_used(&self) {
        let mut ledger = self.budget.0.lock();
        let now = ledger.tick();
        let tunnels = ledger.directions.get_mut(&self.direction);
        if let Some(entry) = tunnels.and_then(|tunnels| tunnels.get_mut(&self.number)) {
            entry.last_used = now;
        }
    }

    /// Resolves when a newer tunnel has taken this one's place.
    pub(crate) fn evicted(&self) -> impl Future<Output = ()> + Send + use<> {
        self.evicted.clone().cancelled_owned()
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let mut ledger = self.budget.0.lock();
        ledger.spare += self.borrowed;
        if let Some(tunnels) = ledger.directions.get_mut(&self.direction) {
            tunnels.remove(&self.number);
            if tunnels.is_empty() {
                ledger.directions.remove(&self.direction);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn budget(mib: u64) -> Budget {
        Budget::new(mib << 20, 1 << 16)
    }

    fn reserve(budget: &Budget, from: u32, to: u32) -> Option<Reservation> {
        budget.reserve((NodeId(from), NodeId(to)))
    }

    /// Opens every tunnel that fits, with the widest window that it gets.
    fn fill(budget: &Budget) -> Vec<Reservation> {
        let directions = (2..100).flat_map(|node| [(1, node), (node, 1)]);
        let tunnels = directions.flat_map(|direction| [direction; TUNNELS_MAX]);
        let mut open: Vec<_> = tunnels.filter_map(|(from, to)| reserve(budget, from, to)).collect();
        open.iter_mut().for_each(Reservation::widen);
        open
    }

    #[test]
    fn whole_directions_fit_into_an_eighth_of_the_memory() {
        for (mib, directions) in [(128, 2), (160, 2), (256, 4), (1024, 8), (2048, 14), (8192, 54)] {
            let open = fill(&budget(mib));
            assert_eq!(open.len(), directions * TUNNELS_MAX, "{mib} MiB");
            let bytes: usize = open.iter().map(|tunnel| tunnel.window() + BUFFER_BYTES).sum();
            assert!(bytes as u64 <= (mib << 20) / 8, "{bytes} bytes of {mib} MiB");
        }
    }

    #[test]
    fn few_file_descriptors_allow_few_directions() {
        for (connections_max, directions) in [(96, 2), (384, 4), (1536, 14)] {
            assert_eq!(
                fill(&Budget::new(2 << 30, connections_max)).len(),
                directions * TUNNELS_MAX
            );
        }
    }

    #[test]
    fn three_relays_of_2_gib_connect_two_regions_of_four_nodes() {
        let relays = [budget(2048), budget(2048), budget(2048)];
        let forth = (1..=4).flat_map(|from| (5..=8).map(move |to| (from, to)));
        let directions = forth.clone().chain(forth.map(|(from, to)| (to, from)));
        let open: Option<Vec<_>> = directions
            .map(|(from, to)| relays.iter().find_map(|relay| reserve(relay, from, to)))
            .collect();
        assert!(open.is_some());
    }

    #[test]
    fn the_last_place_completes_a_link() {
        let budget = budget(128);
        let _forth = reserve(&budget, 1, 2).unwrap();
        assert!(reserve(&budget, 3, 2).is_none());
        assert!(reserve(&budget, 2, 1).is_some());
    }

    #[test]
    fn closed_tunnels_return_their_direction_and_their_window() {
        let budget = budget(512);
        drop(fill(&budget));
        assert!(budget.directions().is_empty());
        assert_eq!(fill(&budget)[0].window(), WINDOW_MAX);
    }

    #[test]
    fn one_tunnel_too_many_evicts_the_idlest_of_its_direction() {
        let budget = budget(256);
        let open = fill(&budget);
        open[0].on_used();
        let _newest = reserve(&budget, 1, 2).unwrap();
        let evicted = (0..open.len()).filter(|index| open[*index].evicted.is_cancelled());
        assert_eq!(evicted.collect::<Vec<_>>(), [1]);
    }
}
