//! Tells how far a replica has applied its log, by the timestamps of the entries.

use latitude_types::{Error, Reason, Timestamp};

use crate::replica::closed_timestamps::gone;
use crate::replica::handle::Replica;

/// The time of the replica's last entry. The applied position alone may lack a fold that the origins show.
pub(super) fn last_entry(handle: &Replica) -> Timestamp {
    let published = handle.group.summary().map(|summary| summary.meta.last_commit_ts);
    handle.group.applied_position().1.max(published.unwrap_or_default()).time
}

pub(super) async fn applied_up_to(handle: &Replica, entry: Timestamp) -> Result<(), Error> {
    loop {
        let (position, commit_ts) = handle.group.applied_position();
        if commit_ts.time >= entry {
            return Ok(());
        }
        handle.group.applied(position.index + 1).await.map_err(|_| gone())?;
    }
}

pub(super) fn behind() -> Error {
    Error::new(Reason::ReplicaBehind, "a replica did not catch up with its range in time")
}
