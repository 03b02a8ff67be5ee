//! The input and the result of one step of a scrub, which verifies the checksums of a store's tables.

use std::collections::BTreeMap;
use std::time::Duration;

use latitude_types::{Generation, RangeId};

use crate::key::Span;
use crate::{Column, Error};

/// Some replicas of one node.
pub type Replicas = BTreeMap<RangeId, Generation>;

/// The input of [`Engine::scrub`](crate::Engine::scrub).
pub struct Step<'a> {
    /// The time since the Unix epoch.
    pub now: Duration,
    /// The time for one pass over all tables.
    pub interval: Duration,
    /// Returns the replicas that have rows in a span.
    pub replicas_in: &'a dyn Fn(Column, &Span) -> Replicas,
}

/// The state of a scrub after a step.
#[derive(Clone, Default, Debug)]
pub struct Report {
    /// The bytes that the step has read. `None` if nothing was due, or the step failed.
    pub bytes: Option<usize>,
    /// Why the step failed. It is no sign of damage, and a later step repeats the work.
    pub failure: Option<Error>,
    /// How far the pass is behind its schedule.
    pub delay: Duration,
    /// The damaged tables that the store still has, by name. Each has the replicas that owned the damaged rows when
    /// they were found. A later generation has been rebuilt.
    pub damaged: BTreeMap<String, Replicas>,
}
