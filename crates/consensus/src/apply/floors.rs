//! Collects the floors among the dependencies of a node's rows.

use latitude_types::{CommitTimestamp, Floors};
use parking_lot::Mutex;

/// An upper bound on the floors that the rows and the sessions of a node have. The node closes timestamps up to it.
#[derive(Default, Debug)]
pub struct FloorsInUse(Mutex<Floors>);

impl FloorsInUse {
    /// Adds the floors of a row or a session.
    pub fn add(&self, floors: &Floors) {
        if !floors.is_empty() {
            self.0.lock().join(floors);
        }
    }

    /// Adds a floor that covers all keyspaces.
    pub fn add_common(&self, floor: CommitTimestamp) {
        self.0.lock().raise_common(floor);
    }

    /// All floors that were added.
    pub fn get(&self) -> Floors {
        self.0.lock().clone()
    }
}
