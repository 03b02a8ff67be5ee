//! What an operator asks: keyspaces, nodes, ranges.

pub(crate) mod audit;
pub(crate) mod deltas;
pub(crate) mod explain;
pub(crate) mod forward;
pub(crate) mod keyspaces;
pub(crate) mod load;
pub(crate) mod locate;
pub(crate) mod moves;
pub(crate) mod nodes;
pub(crate) mod origins;
pub(crate) mod ranges;
pub(crate) mod rebalancer;
pub(crate) mod status;
pub(crate) mod users;

use latitude_directory::Directory;
use latitude_types::{Error, RangeId, Reason};

fn invalid(message: String) -> Error {
    Error::new(Reason::ArgumentInvalid, message)
}

/// The name of a range's keyspace, for a person.
pub(crate) fn name_of_keyspace(directory: &Directory, range: RangeId) -> String {
    let keyspace = directory.range(range).map(|record| record.keyspace);
    let found = directory.keyspaces().find(|of| Some(of.id) == keyspace);
    found.map_or_else(|| "(meta)".into(), |of| of.name.clone())
}
