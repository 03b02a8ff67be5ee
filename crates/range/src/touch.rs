//! Touches: writes that set or remove the expiry of a key, and keep its value.
//!
//! A local touch of a register writes the value again under its old version. Rows compare by their version, and then
//! by the time of their touch. So the latest touch wins, and a write that beats a value beats all its touches.
//!
//! | execution | prevented by |
//! | --- | --- |
//! | A touch undoes a concurrent delete. | It keeps the version. |
//! | A touch is folded before its put or after the expiry, and is lost. | It carries the value. |
//! | A lagging replica touches a value whose tombstone is swept. | Without a row, a touch of so old a version is ignored. |

use std::borrow::Cow;

use latitude_crdt::{Content, Op, ValueType};
use latitude_types::{CommitTimestamp, Timestamp};

use crate::changes::Cause;
use crate::delta::Delta;
use crate::entry::Operation;
use crate::merge::{Logged, MergeContext};
use crate::result::{ApplyError, WriteResult};
use crate::row::{NEVER, ValueRow};
use crate::staged::Staged;

impl MergeContext {
    /// Applies a touch from the log. Its time is above that of all writes and touches in the base.
    pub(crate) fn touch(
        &self,
        operation: &Operation,
        staged: &mut Staged<'_>,
    ) -> Result<Logged, ApplyError> {
        let (key, now) = (&operation.key, self.at.time());
        let row = self.peek(key, staged)?.map(Cow::into_owned);
        let read_deps = row.as_ref().map(|row| row.deps.clone()).unwrap_or_default();
        let Some(mut row) = row.filter(|row| row.exists() && !row.is_due(now.time)) else {
            return Ok(Ok((WriteResult::Mismatch { found: None }, read_deps)));
        };
        let old_expiry = row.expires();
        let expires = operation.ttl_ms().map(|ttl_ms| now.time.plus_ms(ttl_ms));
        row.deps.join(&operation.deps);
        let row = match self.value_type {
            ValueType::Register => row.expiring(expires).touched_at(Some(now)),
            // The new version marks earlier writes as late, so that they can only extend the expiry.
            _ => ValueRow { version: now, ..row }.expiring(expires.or(Some(NEVER))),
        };
        let version = row.version;
        self.store_touched(key, row, old_expiry, Cause::Written, staged)?;
        Ok(Ok((WriteResult::Written { version }, read_deps)))
    }

    /// Folds a local touch. One that loses leaves the row as it is.
    pub(crate) fn fold_touch(
        &self,
        delta: &Delta,
        staged: &mut Staged<'_>,
    ) -> Result<(), ApplyError> {
        let old = self.stored(&delta.key, staged)?;
        if let Some(row) = delta.touch(old.as_ref(), self.swept) {
            let cause = Cause::Folded(delta.origin, delta.origin_ts);
            self.store_touched(&delta.key, row, old.and_then(|old| old.expires()), cause, staged)?;
        }
        Ok(())
    }
}

impl Delta {
    /// The register's row after this delta, if it is a touch that wins. `swept` is the time of the latest tombstone that
    /// the range has dropped.
    pub(crate) fn touch(&self, old: Option<&ValueRow>, swept: Timestamp) -> Option<ValueRow> {
        let Op::Touch(Some(touched)) = &self.op else { return None };
        let (version, time) = (touched.version, Some(self.time()));
        let wins = match old {
            Some(old) => (version, time) > (old.version, old.touched()),
            // Every write up to `swept` is folded. So a value of that age is deleted if it has no row.
            None => version.time > swept,
        };
        if !wins {
            return None;
        }
        let mut deps = self.deps.clone();
        if let Some(same_value) = old.filter(|old| old.version == version) {
            deps.join(&same_value.deps);
        }
        let (commit_ts, ordinal) =
            old.map_or((CommitTimestamp::ZERO, 0), |old| (old.commit_ts, old.ordinal));
        let content = Content::Plain(touched.value.clone());
        let row = ValueRow { commit_ts, ordinal, version, content, extensions: Vec::new(), deps };
        Some(
            row.expiring(self.ttl_ms().map(|ttl_ms| self.id.birth.plus_ms(ttl_ms)))
                .touched_at(time),
        )
    }
}
