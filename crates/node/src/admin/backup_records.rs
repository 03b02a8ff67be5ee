//! Writes and removes the records of backups.

use latitude_directory::{BackupRecord, Directory, Intent, Right, key};
use latitude_rpc::pb::v1;
use latitude_types::{Error, KeySpan, KeyspaceId, Level, Reason, Timestamp};

use super::invalid;
use crate::auth::access::Principal;
use crate::kv::{Kv, meta};

const PLACE_LEN_MAX: usize = 1024;
/// Every node keeps all records in memory, and exports metrics for each.
const RECORDS_MAX: usize = 32;
/// A moment may be this far ahead of the node's clock.
const AHEAD_MAX_MS: u64 = 60_000;

pub(crate) async fn record(
    kv: &Kv,
    principal: &Principal,
    request: v1::RecordBackupRequest,
) -> Result<v1::RecordBackupReply, Error> {
    let v1::RecordBackupRequest { place, mut keyspace_ids, moment, every_ms } = request;
    check_place(&place)?;
    let directory = meta::newest_with_quorum(&kv.replicas).await?;
    keyspace_ids.sort_unstable();
    let existing = directory.keyspaces().map(|keyspace| keyspace.id);
    let keyspaces: Vec<_> =
        existing.filter(|id| keyspace_ids.binary_search(&id.0).is_ok()).collect();
    let (now, moment) = (kv.host.clock.estimate(), Timestamp(moment));
    if keyspaces.is_empty() || moment > now.plus_ms(AHEAD_MAX_MS) {
        return Err(invalid(
            "a backup needs a keyspace that exists, and a moment in the past".into(),
        ));
    }
    let (mut known, others): (Vec<_>, Vec<_>) =
        directory.backups().partition(|backup| backup.place == place);
    let known = known.pop().unwrap_or_default();
    if !may_save(principal, &directory, &keyspaces)
        || !may_save(principal, &directory, &known.keyspaces)
    {
        let message = "the record of a backup needs the right `read` on all keys of its keyspaces";
        return Err(Error::new(Reason::PermissionDenied, message));
    }
    if others.len() >= RECORDS_MAX {
        // A job that saves to a new place each time leaves such records behind.
        let single = others.iter().filter(|other| {
            other.every_ms.is_none() && may_save(principal, &directory, &other.keyspaces)
        });
        let oldest = single.min_by_key(|other| other.since()).ok_or_else(|| {
            invalid(format!("the cluster has records of {RECORDS_MAX} backups: remove one with `latitude backup forget`"))
        })?;
        meta::delete(kv, &key::backup(&oldest.place)).await?;
    }
    // The keyspaces belong to the last complete save, if there is one.
    let is_restart = moment == Timestamp::ZERO && known.moment.is_some();
    let keyspaces = if is_restart { known.keyspaces.clone() } else { keyspaces };
    let mut backup = BackupRecord { place, keyspaces, ..known };
    let planned_ms = (every_ms > 0).then_some(every_ms);
    match moment {
        Timestamp::ZERO => backup.attempted(now, planned_ms),
        _ => backup.saved(moment, planned_ms),
    }
    meta::put(kv, &key::backup(&backup.place), backup.encode().into()).await?;
    kv.replicas.refresh_catalog().await;
    Ok(v1::RecordBackupReply {})
}

pub(crate) async fn forget(kv: &Kv, place: &str) -> Result<v1::ForgetBackupReply, Error> {
    check_place(place)?;
    let directory = meta::newest_with_quorum(&kv.replicas).await?;
    let found = directory.backups().any(|backup| backup.place == place);
    if found {
        meta::delete(kv, &key::backup(place)).await?;
        kv.replicas.refresh_catalog().await;
    }
    Ok(v1::ForgetBackupReply { found })
}

fn check_place(place: &str) -> Result<(), Error> {
    if (1..=PLACE_LEN_MAX).contains(&place.len()) && !place.contains(char::is_control) {
        return Ok(());
    }
    Err(invalid(format!(
        "the place of a backup must have 1 to {PLACE_LEN_MAX} bytes, and no control characters"
    )))
}

/// A user who cannot make a backup must not silence its alert.
pub(super) fn may_save(
    principal: &Principal,
    directory: &Directory,
    keyspaces: &[KeyspaceId],
) -> bool {
    let Some(user) = principal.user() else { return true };
    let (right, span, level) = (Right::Read, &KeySpan::all(), Level::Sequential);
    directory.keyspaces().filter(|record| keyspaces.contains(&record.id)).all(|record| {
        directory.users().allows(user, Intent::Data { right, keyspace: &record.name, span, level })
    })
}
