//! The settings that make a keyspace's leaders and learners follow load. They are separate rows, which older
//! nodes ignore.

use latitude_directory::{Directory, KeyspaceRecord, key};
use latitude_placement::Policy;
use latitude_rpc::pb::v1;
use latitude_types::{Error, KeyspaceId, Reason};

use super::keyspace_status;
use crate::control::planner::view::FOLLOW_LOAD;
use crate::kv::{Kv, meta};

const NONE: &str = "none";

/// Rejects a preferred region that can have no voter.
pub(crate) fn check(prefer: &str, voters: &Policy, directory: &Directory) -> Result<(), Error> {
    let mut regions: Vec<&str> = match voters {
        Policy::Spread => directory.nodes().map(|node| node.region.as_str()).collect(),
        Policy::PerRegion(regions) => regions.iter().map(|(region, _)| region).collect(),
    };
    if ["", NONE, FOLLOW_LOAD].contains(&prefer) || regions.contains(&prefer) {
        return Ok(());
    }
    regions.sort_unstable();
    regions.dedup();
    let (named, regions) = (&prefer[..prefer.floor_char_boundary(64)], regions.join(", "));
    let message = format!(
        "the keyspace cannot have a leader in {named:?}: prefer {regions}, {FOLLOW_LOAD} or {NONE}"
    );
    Err(Error::new(Reason::ArgumentInvalid, message))
}

/// Writes the settings that a request specifies, and returns the updated status.
pub(crate) async fn set(
    kv: &Kv,
    record: &KeyspaceRecord,
    prefer: String,
    follow_readers: Option<bool>,
) -> Result<v1::KeyspaceStatus, Error> {
    let mut status = keyspace_status(&kv.cluster.catalog.current(), record);
    if prefer == NONE {
        meta::delete(kv, &key::prefer(record.id)).await?;
        status.prefer.clear();
    } else if !prefer.is_empty() {
        meta::put(kv, &key::prefer(record.id), prefer.clone().into()).await?;
        status.prefer = prefer;
    }
    if let Some(follows) = follow_readers {
        meta::put(kv, &key::readers(record.id), follows.to_string().into()).await?;
        status.follow_readers = follows;
    }
    Ok(status)
}

/// Removes the rows of a dropped keyspace. Rows that stay do no harm, because its number is never used again.
pub(crate) async fn forget(kv: &Kv, keyspace: KeyspaceId) {
    for row in [key::prefer(keyspace), key::readers(keyspace)] {
        if let Err(error) = meta::delete(kv, &row).await {
            tracing::debug!(?row, %error, "cannot delete a row of a dropped keyspace");
        }
    }
}
