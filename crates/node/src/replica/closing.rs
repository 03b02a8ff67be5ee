//! The one job that closes timestamps before a read needs them.
//!
//! | replicas | proof | purpose |
//! | --- | --- | --- |
//! | read recently | a request to the leader | Reads can prove a staleness bound. |
//! | behind the newest commit | [`idle`](super::idle) | A session can read them after it has written elsewhere. |
//! | below a [floor](super::floors) | a request to the leader | Rows stay readable in a partition. |
//!
//! Each kind has a limit in one pass. Beyond it, a [`RoundRobin`] visits the replicas, and a read that cannot wait makes
//! its own request. The requests of a pass leave together, in one frame for each node.

use std::sync::Arc;
use std::time::Duration;

use latitude_types::RangeId;

use super::handle::Replica;
use super::{Replicas, floors, idle};

/// The time between two passes.
pub(super) const PASS_EVERY: Duration = Duration::from_millis(150);
/// The most requests for recently read ranges in one pass.
const READ_MAX: usize = 32;
/// Floors get one of this many passes, because their requests wake quiet ranges: about one a second.
const PASSES_PER_FLOOR_PASS: u32 = 7;

/// Runs one pass in each call.
pub(super) fn job(replicas: Arc<Replicas>) -> impl FnMut() {
    let mut close_idle = idle::closer(Arc::clone(&replicas));
    let mut close_below_floors = floors::closer(Arc::clone(&replicas));
    let (mut read, mut pass) = (RoundRobin::default(), 0);
    move || {
        let was_read = |handle: &Replica| handle.closed_timestamps.was_read_recently();
        for handle in read.next(replicas.awake(), READ_MAX, Replica::id, was_read) {
            handle.closed_timestamps.nudge();
        }
        close_idle();
        pass = (pass + 1) % PASSES_PER_FLOOR_PASS;
        if pass == 0 {
            close_below_floors();
        }
    }
}

/// Remembers the last range that was visited, so that the next pass goes on behind it.
#[derive(Default)]
pub(super) struct RoundRobin {
    last: RangeId,
}

impl RoundRobin {
    /// Takes the next due items, wrapping around. The items must be ordered by range.
    pub(super) fn next<T>(
        &mut self,
        mut items: Vec<T>,
        count_max: usize,
        id: impl Fn(&T) -> RangeId,
        is_due: impl FnMut(&T) -> bool,
    ) -> Vec<T> {
        let done = items.partition_point(|item| id(item) <= self.last);
        items.rotate_left(done);
        let taken: Vec<T> = items.into_iter().filter(is_due).take(count_max).collect();
        self.last = taken.last().map_or(self.last, id);
        taken
    }
}
