//! A keyspace's default TTL, group separator, times to keep deletes and changes, compression and size limit. They are separate rows.

use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use latitude_directory::{Directory, KeyspaceOptions, RELEASE_0_7_LEVEL, key};
use latitude_rpc::pb::v1;
use latitude_types::{Error, Key, KeyspaceId, Reason};

use crate::admin::invalid;
use crate::kv::request::ttl_of;
use crate::kv::{Kv, meta};

const SEPARATOR_LEN_MAX: usize = 16;
const KEEP_DELETES: RangeInclusive<Duration> =
    Duration::from_secs(10 * 60)..=Duration::from_secs(30 * 24 * 3600);
const KEEP_CHANGES: RangeInclusive<Duration> = Duration::from_secs(60)..=*KEEP_DELETES.end();

/// Validates the options of a new keyspace.
pub(super) fn of_new(request: &v1::CreateKeyspaceRequest) -> Result<KeyspaceOptions, Error> {
    let separator = &request.group_separator;
    if separator.len() > SEPARATOR_LEN_MAX {
        return Err(invalid(format!(
            "the group separator has {} bytes: use 1 to {SEPARATOR_LEN_MAX}",
            separator.len()
        )));
    }
    Ok(KeyspaceOptions {
        default_ttl: default_ttl(request.default_ttl_ms)?,
        group_separator: separator.to_vec(),
        keep_deletes: keep_deletes(request.keep_deletes_ms)?,
        keep_changes: keep_changes(request.keep_changes_ms)?,
        uncompressed: request.compress == Some(false),
        max_size: max_size(request.max_size_bytes),
    })
}

/// Validates the changes of a request, and applies them to the known options.
pub(super) fn altered(
    known: &KeyspaceOptions,
    request: &v1::AlterKeyspaceRequest,
) -> Result<KeyspaceOptions, Error> {
    Ok(KeyspaceOptions {
        default_ttl: request.default_ttl_ms.map_or(Ok(known.default_ttl), default_ttl)?,
        group_separator: known.group_separator.clone(),
        keep_deletes: request.keep_deletes_ms.map_or(Ok(known.keep_deletes), keep_deletes)?,
        keep_changes: request.keep_changes_ms.map_or(Ok(known.keep_changes), keep_changes)?,
        uncompressed: request.compress.map_or(known.uncompressed, |compress| !compress),
        max_size: request.max_size_bytes.map_or(known.max_size, max_size),
    })
}

fn max_size(bytes: u64) -> Option<u64> {
    (bytes != 0).then_some(bytes)
}

fn default_ttl(ms: u64) -> Result<Option<Duration>, Error> {
    (ms != 0).then(|| ttl_of(ms)).transpose()
}

fn keep_deletes(ms: u64) -> Result<Option<Duration>, Error> {
    match Duration::from_millis(ms) {
        Duration::ZERO => Ok(None),
        time if KEEP_DELETES.contains(&time) => Ok(Some(time)),
        time => {
            Err(invalid(format!("cannot keep deletes for {time:?}: use 10 minutes to 30 days")))
        }
    }
}

fn keep_changes(ms: u64) -> Result<Option<Duration>, Error> {
    match Duration::from_millis(ms) {
        Duration::ZERO => Ok(None),
        time if KEEP_CHANGES.contains(&time) => Ok(Some(time)),
        _ => Err(invalid("changes can be kept for 1 minute to 30 days".into())),
    }
}

/// Rejects options that some nodes may be too old for.
pub(super) fn check_level(options: &KeyspaceOptions, directory: &Directory) -> Result<(), Error> {
    if options.keep_changes.is_some() && directory.enabled_level() < RELEASE_0_7_LEVEL {
        let message = "a keyspace can keep its changes only after `latitude admin upgrade finish`";
        return Err(Error::new(Reason::NotEnabled, message).with_remedy());
    }
    Ok(())
}

/// Writes the rows in which `options` differ from the `known` ones.
pub(super) async fn write(
    kv: &Kv,
    keyspace: KeyspaceId,
    known: &KeyspaceOptions,
    options: &KeyspaceOptions,
) -> Result<(), Error> {
    for ((_, old), (key, new)) in rows(keyspace, known).into_iter().zip(rows(keyspace, options)) {
        match new {
            _ if new == old => {}
            Some(value) => meta::put(kv, &key, value).await?,
            None => meta::delete(kv, &key).await?,
        }
    }
    Ok(())
}

/// The key of each option, and its value if it is set.
fn rows(keyspace: KeyspaceId, options: &KeyspaceOptions) -> [(Key, Option<Bytes>); 6] {
    let decimal = |time: Option<Duration>| time.map(|time| time.as_millis().to_string().into());
    let separator = Bytes::copy_from_slice(&options.group_separator);
    [
        (key::default_ttl(keyspace), decimal(options.default_ttl)),
        (key::group_separator(keyspace), (!separator.is_empty()).then_some(separator)),
        (key::keep_deletes(keyspace), decimal(options.keep_deletes)),
        (key::keep_changes(keyspace), decimal(options.keep_changes)),
        (key::uncompressed(keyspace), options.uncompressed.then(|| "true".into())),
        (key::max_size(keyspace), options.max_size.map(|bytes| bytes.to_string().into())),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_limit_keeps_its_stored_form() {
        let options = KeyspaceOptions { max_size: Some(1 << 30), ..KeyspaceOptions::default() };
        let [.., (key, value)] = rows(KeyspaceId(16), &options);
        assert_eq!(key.as_bytes(), b"next/max-size/0000000016");
        assert_eq!(value, Some(Bytes::from("1073741824")));
    }
}
