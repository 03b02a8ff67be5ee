//! The round trips by which a node classifies its peers.
//!
//! A *region* is a label that the operator sets, and no distance: two regions can be [`NEAR`].

use std::time::Duration;

/// Below this, nodes share a site. A slow commit between them shows load, and not distance.
pub(crate) const SAME_SITE: Duration = Duration::from_millis(2);
/// Up to this, nodes are near. A frame can then wait for the reply to the previous one, and a write for a cut.
pub(crate) const NEAR: Duration = Duration::from_millis(5);
/// From this on, a node is distant. It is then worth further messages to save a round trip.
pub(crate) const DISTANT: Duration = Duration::from_millis(10);
