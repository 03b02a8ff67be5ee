//! One key range as a state machine, replayed identically on every replica.
//!
//! ```text
//!   client ─▶ leader: Operation ─┐
//!                                ├─ Entry (commit_ts, body) ─▶ log ─▶ Range::apply ─▶ Batch, replies
//!                    Segment ────┘                                        │
//!                                                           Reader ◀── base rows
//! ```
//!
//! The invariants it keeps (`docs/spec.md`, section 2):
//!
//! * INV-3: applied commit timestamps strictly rise. Every replica refuses an entry whose commit timestamp
//!   does not, and that entry has no effect.
//! * INV-8: an operation id takes effect once, at one index.
//! * INV-9: the base is a function of the log alone: nothing here reads a clock, a random number or
//!   anything that is not in the log or in the base.
//!
//! | subject | modules |
//! | --- | --- |
//! | stored formats | `entry`, `thin`, `command`, `extension`, `delta`, `row`, `meta`, `codec` |
//! | applying an entry (start here) | `range`, `staged`, `open_rows`, `read_set`, `merge`, `split`, `result` |
//! | merges of ranges | `freeze`, `range::join`, `sweep_times` |
//! | retried writes | `ids`, `id_rows` |
//! | local writes | `overlay`, `fold`, `version_bounds` |
//! | transactions | `transaction`, `step`, `record`, `key_locks`, `decision`, `salvage` |
//! | scans in transactions | `span_set`, `span_check`, `span_rows`, `span_walk`, `span_notes`, `span_report` |
//! | TTLs and the locks of clients | `expiry`, `lives`, `touch`, `lock` |
//! | reads and watches | `reader`, `decoder`, `query`, `history`, `finishes`, `changes`, `feed`, `position` |
//! | garbage collection | `garbage`, `sweep`, `sweep_cursor` |
//! | the size limit of a keyspace | `growth` |
//! | copying and comparing replicas | `image`, `audit` |
//!
//! This crate knows nothing of Raft, RocksDB, leadership or the current time.

mod audit;
mod changes;
mod codec;
mod command;
mod decision;
mod decoder;
mod delta;
mod entry;
mod expiry;
mod extension;
mod feed;
mod finishes;
mod fold;
mod freeze;
#[cfg(test)]
mod fuzz;
mod garbage;
mod growth;
mod history;
mod id_rows;
mod ids;
mod image;
mod injected;
mod kept;
mod key_locks;
mod lives;
mod lock;
mod merge;
mod meta;
mod open_rows;
mod overlay;
mod position;
mod purge;
mod query;
mod range;
mod read_set;
mod reader;
mod record;
mod result;
mod row;
mod salvage;
mod span_check;
mod span_notes;
mod span_report;
mod span_rows;
mod span_set;
mod span_walk;
mod split;
mod staged;
mod step;
mod sweep;
mod sweep_cursor;
mod sweep_times;
mod thin;
mod touch;
mod transaction;
mod version_bounds;

pub use audit::{AUDIT_FORMAT, Audited, Auditor, differing};
pub use changes::{Budget, Buffered, Cause, Change, ChangeBuffer, ENTRY_CHANGES_MAX};
pub use codec::{DecodeError, PostcardError, encode_between};
pub use command::{
    Audit, Condition, Expire, Precondition, Split, Sweep, Transaction, TransactionWrite,
};
pub use decision::Decision;
pub use decoder::{Allowance, Decoder, SMALL_WORK_BYTES_MAX, SharedRows};
pub use delta::Delta;
pub use entry::{
    Accesses, Admission, Body, Entry, EntryKind, Operation, Segment, SegmentDelta, Write,
};
pub use expiry::{EXPIRE_KEYS_MAX, HIDDEN_HINT};
pub use extension::Extension;
pub use feed::ChangePage;
pub use finishes::{Finish, Finishes};
pub use fold::{FoldCursor, capped, has_folded};
pub use freeze::{Freeze, Merging};
pub use garbage::{Garbage, GarbageRow};
pub use growth::{Prospect, counted_bytes};
pub use history::{History, Replaced, Rewind};
pub use ids::{IdTable, Lookup, StoredResult};
pub use image::{ImageChecksum, image_spans};
pub use kept::page::KeptPage;
pub use kept::sources::KeepChanges;
pub use kept::{ChangeDetail, KeyState, TRANSACTION_KEPT_BYTES_MAX};
pub use key_locks::{KeyLock, Locks, RECORD_BYTES_MAX, RECORDS_MAX};
pub use latitude_crdt::{
    Content, Edit, Element, Expected, INTEGER_LEN_MAX, Listing, Load, LockOp, NewValue, Op,
    OpError, Returns, Sibling, Touched, Traits, Update, Value, ValueType, saturated,
};
pub use meta::{
    LIVES_RULES, LOCKS_RULES, LOSING_FOLDS_RULES, NEWEST_RULES, Origin, OriginState, RangeMeta,
    Rules,
};
pub use overlay::{Overlay, Unfolded, VisibleDeltas};
pub use position::{Position, Since};
pub use purge::{Purge, PurgePlan};
pub use query::{Query, Reduction};
pub use range::join::JoinError;
pub use range::{Applied, Range, Reply};
pub use read_set::ReadSet;
pub use reader::{Page, Reader, ScanRequest, ScanRow};
pub use record::Record;
pub use result::{ApplyError, Refusal, WriteResult};
pub use row::{FINISHED, FOLDED, ValueRow};
pub use salvage::settle_outside_log;
pub use span_notes::{NOTED_BYTES_MAX, NOTED_KEYS_MAX, SpanNotes};
pub use span_rows::{SPAN_BYTES_MAX, SPAN_ROWS_MAX};
pub use span_set::{SpanSet, first_key, pieces, span_of_keys};
pub use span_walk::{SHORT_SPAN_BYTES_MAX, Walked};
pub use staged::{Prefetched, Staged};
pub use step::{Abort, Attempt, Outcome, Prepare, Reads, Step, Vote};
pub use sweep::{Remaining, SweepPlan};
pub use sweep_cursor::{SweepCursor, SweepStep};
pub use thin::ThinEntry;
pub use version_bounds::{VersionBounds, VersionTable};
