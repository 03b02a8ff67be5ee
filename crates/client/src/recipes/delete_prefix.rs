//! Deletes the keys of a prefix, page by page.

use bytes::Bytes;
use latitude_types::{Error, Level, Outcome, Reason, Result};

use crate::api::keyspace::Keyspace;
use crate::api::scan::Scan;
use crate::model::operation::Operation;
use crate::model::typed::TypedValue;

const DELETES_IN_FLIGHT: usize = 64;

impl Keyspace {
    /// Deletes all keys with a prefix at strict, and returns their number. Flags are disabled. An empty prefix is an
    /// error. Each request has the handle's timeout.
    ///
    /// The deletion is not atomic: concurrent writes, and the unfolded writes of other sessions, can survive. After a
    /// failure, call it again.
    pub async fn delete_prefix(&self, prefix: impl AsRef<[u8]>) -> Result<u64> {
        let strict = self.clone().with_level(Level::Strict).with_accept([]).without_max_staleness();
        let mut deleted = 0;
        match strict.delete_visible(prefix, &mut deleted).await {
            Err(error) if deleted > 0 => {
                let message = format!(
                    "{deleted} of the keys were deleted before this failure: {}",
                    error.message
                );
                Err(Error { outcome: Outcome::Unknown, message, ..error })
            }
            result => result.map(|()| deleted),
        }
    }

    /// Like [`Keyspace::delete_prefix`], at the level of this handle. So it misses the keys that a scan at that level
    /// does not see. It counts the keys in `deleted`, and an error describes only the request that failed.
    pub async fn delete_visible(&self, prefix: impl AsRef<[u8]>, deleted: &mut u64) -> Result<()> {
        if prefix.as_ref().is_empty() {
            let message = "the prefix is empty, so it would match every key: name a prefix, or drop the keyspace";
            return Err(Error::new(Reason::ArgumentInvalid, message));
        }
        let (keyspace, mut next) = (self.clone().pinned(), Some(Scan::prefix(prefix).keys_only()));
        while let Some(scan) = next {
            let page = keyspace.scan(scan).await?.value;
            next = page.next;
            let Some(first) = page.rows.first() else { continue };
            // A flag has no delete: it is absent when it is off.
            let is_flag =
                matches!(keyspace.get_any(&first.key).await?.value.value, TypedValue::Flag(_));
            let delete = |key: &Bytes| {
                if is_flag { Operation::disable(key) } else { Operation::delete(key) }
            };
            for rows in page.rows.chunks(DELETES_IN_FLIGHT) {
                let answers =
                    keyspace.batch(rows.iter().map(|row| delete(&row.key)).collect()).await;
                let failures: Vec<Error> = answers.into_iter().filter_map(Result::err).collect();
                *deleted += (rows.len() - failures.len()) as u64;
                if let Some(error) = failures.into_iter().max_by_key(Error::may_have_applied) {
                    return Err(error);
                }
            }
        }
        Ok(())
    }
}
