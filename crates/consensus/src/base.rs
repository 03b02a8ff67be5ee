//! Reads one register without a snapshot of the store.
//!
//! ```text
//!   state machine:  withdraw ─▶ write the base ─▶ publish metadata and applied position
//!   reader:         take what is published ─▶ read the row ─▶ still published? ─ no ─▶ snapshot
//! ```
//!
//! While something is published the range's base does not change. So a row that was read in that time and the
//! published metadata are what a snapshot would have shown.

use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use latitude_range::{ApplyError, RangeMeta, Reader, ValueType};
use latitude_storage::{Column, Engine, Error, Kind, Rows, Scan, View, key};
use latitude_types::{Key, RangeId};

/// A range's own rows between two changes of its base.
struct Head {
    meta: Arc<RangeMeta>,
    applied_row: Bytes,
}

/// What a state machine publishes for readers. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Published(Arc<Mutex<Option<Arc<Head>>>>);

impl Published {
    /// The base has these rows, and does not change before [`Published::withdraw`].
    pub(crate) fn publish(&self, meta: RangeMeta, applied_row: Bytes) {
        let head = Arc::new(Head { meta: Arc::new(meta), applied_row });
        *self.head() = Some(head);
    }

    /// Must be called before any row of the range's base changes.
    pub(crate) fn withdraw(&self) {
        *self.head() = None;
    }

    pub(crate) fn meta(&self) -> Option<Arc<RangeMeta>> {
        self.head().as_ref().map(|head| Arc::clone(&head.meta))
    }

    pub(crate) fn base<'a>(
        &self,
        engine: &'a dyn Engine,
        range: RangeId,
        key: Option<&Key>,
    ) -> Base<'a> {
        Base(match key.and_then(|key| self.register(engine, key)) {
            Some(register) => Source::Register(register),
            None => Source::Snapshot(range, engine.snapshot()),
        })
    }

    /// `None` if a snapshot is needed. Values of other types have rows of ids beside them.
    fn register(&self, store: &dyn View, key: &Key) -> Option<Register> {
        let head =
            self.head().clone().filter(|head| head.meta.value_type == ValueType::Register)?;
        let row_key = key::base::value_key(head.meta.keyspace, key);
        let row = store.get(Column::Base, &row_key);
        let is_unchanged = self.head().as_ref().is_some_and(|now| Arc::ptr_eq(now, &head));
        is_unchanged.then_some(Register { head, row_key, row })
    }

    fn head(&self) -> MutexGuard<'_, Option<Arc<Head>>> {
        self.0.lock().expect("nothing panics while it holds this")
    }
}

/// A range's base at one place in its log: see [`Group::base`](crate::Group::base).
pub struct Base<'a>(Source<'a>);

enum Source<'a> {
    Register(Register),
    Snapshot(RangeId, Box<dyn View + 'a>),
}

impl Base<'_> {
    /// A reader of it.
    ///
    /// # Errors
    /// The range's metadata is missing or cannot be read.
    pub fn reader(&self) -> Result<Reader<'_>, ApplyError> {
        match &self.0 {
            Source::Register(register) => {
                Ok(Reader::with_meta(Arc::clone(&register.head.meta), register))
            }
            Source::Snapshot(range, snapshot) => Reader::new(*range, &**snapshot),
        }
    }
}

/// A view of one register's row and of the applied position.
struct Register {
    head: Arc<Head>,
    row_key: Vec<u8>,
    row: Result<Option<Bytes>, Error>,
}

impl View for Register {
    fn get(&self, column: Column, key: &[u8]) -> Result<Option<Bytes>, Error> {
        match column {
            Column::Base if key == self.row_key => self.row.clone(),
            Column::Base if key == key::local::applied(self.head.meta.id) => {
                Ok(Some(self.head.applied_row.clone()))
            }
            _ => Err(not_read()),
        }
    }

    fn scan(&self, _: Column, _: Scan) -> Rows<'_> {
        Box::new(std::iter::once(Err(not_read())))
    }
}

fn not_read() -> Error {
    Error::new(Kind::Io, "a view of one register was asked for other rows")
}

#[cfg(test)]
mod tests {
    use latitude_types::{KeySpan, KeyspaceId};

    use super::*;

    /// An empty store, in which something happens during each read.
    struct During<F>(F);

    impl<F: Fn() + Send + Sync> View for During<F> {
        fn get(&self, _: Column, _: &[u8]) -> Result<Option<Bytes>, Error> {
            self.0();
            Ok(None)
        }

        fn scan(&self, _: Column, _: Scan) -> Rows<'_> {
            Box::new(std::iter::empty())
        }
    }

    #[test]
    fn a_row_counts_only_if_the_base_did_not_change_while_it_was_read() {
        let (published, key) = (Published::default(), Key::new(b"k").unwrap());
        let meta = RangeMeta::new(RangeId(4), KeyspaceId(16), KeySpan::all(), 1024, false);
        let publish = || published.publish(meta.clone(), Bytes::new());
        publish();
        let register = published.register(&During(|| ()), &key).unwrap();
        assert!(register.get(Column::Base, b"another").is_err(), "it must not seem to be missing");
        assert!(published.register(&During(publish), &key).is_none(), "a whole change");
        assert!(published.register(&During(|| published.withdraw()), &key).is_none(), "its start");
        assert!(published.register(&During(publish), &key).is_none(), "its end");
        published.publish(RangeMeta { value_type: ValueType::Set, ..meta }, Bytes::new());
        assert!(published.register(&During(|| ()), &key).is_none(), "a set has more rows");
    }
}
