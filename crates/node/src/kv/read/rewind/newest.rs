//! The first read of a range for a single sequential request.
//!
//! It advances the moment only to the newest row or tombstone that it reads. The range's last entry may be far ahead of
//! another, idle range, which could reach that time only with its leader's help.
//!
//! The reply's `closed` is the time up to which the rows stay the same. If that covers the rows of all other ranges, the
//! request needs no second run.

use std::sync::Arc;

use latitude_consistency::Moment;
use latitude_rpc::pb::v1;
use latitude_types::{Error, Timestamp};

use super::{Prepared, Rewound, Rows};
use crate::kv::read::locks::oldest_lock;
use crate::kv::read::page::ends_at_bound;
use crate::kv::serve::{Answer, Serving};

impl Serving<'_> {
    pub(super) async fn read_newest(&self, mut moment: Moment) -> Result<Answer, Error> {
        let handle = self.handle;
        self.prepare(&moment).await?;

        // In this order, each lock up to `complete` either is open or has its outcome in the snapshot.
        let complete = handle.complete_up_to().time;
        let open = Arc::clone(&handle.group.locks().borrow());
        let read = self.read_base(|serving, pass| serving.rewind(pass, Timestamp::MAX, false));
        let Rewound::Rows(rows) = read.await? else { unreachable!("no row is later than MAX") };
        moment.list(handle.id(), self.needed_for(&rows, &moment));

        let holds_to = complete.min(oldest_lock(&open, &rows.spans));
        if moment.time() <= holds_to {
            let mut answer = self.answer_at(&moment, Some(*rows))?;
            answer.receipt.closed = holds_to.0;
            return Ok(answer);
        }
        let needed = self.prepare(&moment).await?;
        let rows = self.read_prepared(&mut moment, Prepared::Needs(needed)).await?;
        self.answer_at(&moment, rows)
    }

    /// The time at which to list the range.
    fn needed_for(&self, rows: &Rows, moment: &Moment) -> Timestamp {
        let ends_early = match (self.request.scan(), &rows.result) {
            (Some(scan), v1::reply::Result::Scan(page)) => {
                page.resume.is_some() && !ends_at_bound(scan, page, &self.handle.group.span())
            }
            _ => false,
        };
        // A second run may get further, to a row that the session has written.
        match ends_early && moment.session().requires_folds() {
            true => rows.observed.stamps.time.max(self.handle.group.feed().last_fold()),
            false => rows.observed.stamps.time,
        }
    }
}
