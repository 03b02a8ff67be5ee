//! Deletes the keys of a prefix, page by page.

use bytes::Bytes;
use futures::future::OptionFuture;
use latitude_rpc::pb::v1 as wire;
use latitude_rpc::pb::v1::command::Operation as Wire;
use latitude_types::{Error, Level, Outcome, Reason, Result};

use crate::api::keyspace::Keyspace;
use crate::api::run::Call;
use crate::api::scan::Scan;
use crate::model::answer::unexpected_reply;
use crate::model::entry::Row;
use crate::model::operation::Operation;
use crate::model::typed::TypedValue;

/// The most single deletes that are in flight together.
const PAGE_KEYS: usize = 256;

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
        let prefix = Bytes::copy_from_slice(prefix.as_ref());
        if prefix.is_empty() {
            let message = "the prefix is empty, so it would match every key: name a prefix, or drop the keyspace";
            return Err(Error::new(Reason::ArgumentInvalid, message));
        }
        let keyspace = self.for_call().pinned();
        if self.options().accept.is_empty() {
            match keyspace.delete_pages(&prefix, deleted).await {
                // The level is causal or eventual, or the node runs 0.6.0.
                Err(error)
                    if matches!(error.reason, Reason::LevelNotForCondition | Reason::Malformed)
                        && !error.may_have_applied() => {}
                result => return result,
            }
        }
        keyspace.deleting(&prefix).delete_each(&prefix, deleted).await
    }

    /// Has the nodes delete the keys. The first command only reads.
    async fn delete_pages(&self, prefix: &Bytes, deleted: &mut u64) -> Result<()> {
        let mut page = Bytes::new();
        loop {
            let (wire, is_write) = (
                wire::DeletePrefix { prefix: prefix.clone(), page: page.clone() },
                !page.is_empty(),
            );
            let operation = |_: &_| Wire::DeletePrefix(wire.clone());
            let call = match is_write {
                true => Call::log_write("delete_prefix", self, prefix, &operation),
                false => Call::read("delete_prefix", self, prefix, &operation),
            };
            let Some(wire::reply::Result::DeletePrefix(result)) = self.send(&call).await?.value
            else {
                return Err(unexpected_reply("delete_prefix", is_write));
            };
            *deleted += result.deleted;
            if result.next_page.is_empty() {
                return Ok(());
            }
            page = result.next_page;
        }
    }

    /// Sends a delete for each key, because only single writes can be local.
    async fn delete_each(&self, prefix: &Bytes, deleted: &mut u64) -> Result<()> {
        let mut page = self.scan(Scan::prefix(prefix).keys_only().limit(PAGE_KEYS)).await?.value;
        let mut is_flag = None;
        loop {
            // The next page is read during the deletes, so a page costs one round trip.
            let ahead = OptionFuture::from(page.next.map(|scan| self.scan(scan)));
            let (next, done) =
                futures::join!(ahead, self.delete_rows(&page.rows, &mut is_flag, deleted));
            done?;
            let Some(next) = next else { return Ok(()) };
            page = next?.value;
        }
    }

    /// Deletes the keys of a page. The first page with a key sets `is_flag`, which holds for the whole keyspace.
    async fn delete_rows(
        &self,
        rows: &[Row],
        is_flag: &mut Option<bool>,
        deleted: &mut u64,
    ) -> Result<()> {
        if let (None, Some(first)) = (*is_flag, rows.first()) {
            let held = self.get_any(&first.key).await?.value;
            *is_flag = Some(matches!(held.value, TypedValue::Flag(_)));
        }
        // A flag has no delete: it is absent when it is off.
        let delete = |row: &Row| match *is_flag {
            Some(true) => Operation::disable(&row.key),
            _ => Operation::delete(&row.key),
        };
        let operations = rows.iter().map(delete).collect();
        let answers = self.batch(operations).await;
        let failures: Vec<Error> = answers.into_iter().filter_map(Result::err).collect();
        *deleted += (rows.len() - failures.len()) as u64;
        failures.into_iter().max_by_key(Error::may_have_applied).map_or(Ok(()), Err)
    }
}
