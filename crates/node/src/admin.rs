//! The calls of operators, one file for each subject.
//!
//! Each call is a function from a request message to a reply message. It takes the lowest layer that it needs, so it runs
//! only on a node that has joined; [`status`], [`incident`], [`settings`] and [`salvage`] are the exceptions.
//! A call that changes the cluster writes records of the meta
//! range, and the control layer acts on them. This layer has no state and no tasks.
//!
//! It does not serve gRPC and does not check whether a principal may make a call: the api layer does both.

pub(crate) mod audit;
pub(crate) mod backup;
pub(crate) mod backup_records;
pub(crate) mod deltas;
mod empty_regions;
pub(crate) mod explain;
pub(crate) mod explain_key;
pub(crate) mod forward;
pub(crate) mod incident;
pub(crate) mod keyspaces;
pub(crate) mod lag;
pub(crate) mod load;
pub(crate) mod locate;
pub(crate) mod merges;
pub(crate) mod moves;
pub(crate) mod nodes;
pub(crate) mod origins;
pub(crate) mod purges;
pub(crate) mod ranges;
pub(crate) mod rebalancer;
pub(crate) mod salvage;
pub(crate) mod settings;
pub(crate) mod status;
mod survival;
pub(crate) mod transactions;
pub(crate) mod users;

use latitude_directory::Directory;
use latitude_types::{Error, RangeId, Reason};

fn invalid(message: String) -> Error {
    Error::new(Reason::ArgumentInvalid, message)
}

/// The display name of a range's keyspace.
pub(crate) fn name_of_keyspace(directory: &Directory, range: RangeId) -> String {
    let keyspace = directory.range(range).map(|record| record.keyspace);
    let found = directory.keyspaces().find(|of| Some(of.id) == keyspace);
    let unnamed = if range == RangeId::META { "(meta)" } else { "(merged or dropped)" };
    found.map_or_else(|| unnamed.into(), |of| of.name.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_meta_range_is_called_meta() {
        let names =
            [RangeId::META, RangeId(7)].map(|range| name_of_keyspace(&Directory::default(), range));
        assert_eq!(names, ["(meta)", "(merged or dropped)"]);
    }
}
