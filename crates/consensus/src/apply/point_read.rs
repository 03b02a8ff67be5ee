//! Reads one register without a snapshot of the store.
//!
//! ```text
//!   state machine:  announce a change ─▶ write the base ─▶ publish metadata and applied position
//!   reader:         load the published state ─▶ read the row ─▶ still published? ─ no ─▶ snapshot
//! ```
//!
//! The range's base does not change between a publication and the next announcement. So a row that was read
//! in that interval is consistent with the published metadata, as if both came from one snapshot.

use std::sync::Arc;

use bytes::Bytes;
use latitude_range::{
    ApplyError, Decoder, Garbage, Locks, RangeMeta, Reader, ValueType, VersionBounds,
};
use latitude_storage::{Column, Engine, Error, Kind, Rows, Scan, Tier, View, key};
use latitude_types::{Key, RangeId};
use parking_lot::{Mutex, MutexGuard};

/// The facts about a replica's base that are available without a read of the store.
#[derive(Clone)]
pub struct Summary {
    /// The range's metadata.
    pub meta: Arc<RangeMeta>,
    /// Upper bounds on the versions of its registers.
    pub versions: VersionBounds,
    /// The garbage that the base may have.
    pub garbage: Garbage,
    /// The records of transactions, and their locks.
    pub locks: Arc<Locks>,
}

/// The range's metadata and applied row, valid between two changes of its base.
struct Head {
    summary: Summary,
    applied_row: Bytes,
}

#[derive(Default)]
struct State {
    head: Option<Arc<Head>>,
    is_changing: bool,
}

/// The state that a state machine publishes for readers. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Published(Arc<Mutex<State>>);

impl Published {
    /// Publishes the current rows. The base must not change before [`Self::announce_change`] or
    /// [`Self::withdraw`].
    pub(crate) fn publish(&self, summary: Summary, applied_row: Bytes) {
        let head = Some(Arc::new(Head { summary, applied_row }));
        *self.state() = State { head, is_changing: false };
    }

    /// Must be called before entries change any row of the range's base. The summary stays.
    pub(crate) fn announce_change(&self) {
        self.state().is_changing = true;
    }

    /// Must be called before the base is replaced or deleted.
    pub(crate) fn withdraw(&self) {
        self.state().head = None;
    }

    pub(crate) fn summary(&self) -> Option<Summary> {
        self.state().head.as_ref().map(|head| head.summary.clone())
    }

    pub(crate) fn base<'a>(
        &self,
        engine: &'a dyn Engine,
        range: RangeId,
        key: Option<&Key>,
    ) -> Base<'a> {
        let source = match key
            .and_then(|key| self.register(|row| engine.get_cached(Column::Base, row), key))
        {
            Some(register) => Source::Register(register),
            None => Source::Snapshot(engine.snapshot_in(Tier::Cache)),
        };
        Base { engine, range, source, tier: Tier::Cache, decoder: Decoder::Unlimited }
    }

    /// Reads a register's row. `None` if the read needs a snapshot, as for other value types, which also have
    /// id rows.
    fn register(
        &self,
        get: impl FnOnce(&[u8]) -> Result<Option<Bytes>, Error>,
        key: &Key,
    ) -> Option<Register> {
        let head = self.head().filter(|it| it.summary.meta.value_type == ValueType::Register)?;
        let row_key = key::base::value_key(head.summary.meta.keyspace, key);
        let row = get(&row_key);
        let is_unchanged = self.head().is_some_and(|now| Arc::ptr_eq(&now, &head));
        is_unchanged.then_some(Register { head, row_key, row })
    }

    /// `None` while the base changes.
    fn head(&self) -> Option<Arc<Head>> {
        let state = self.state();
        state.head.clone().filter(|_| !state.is_changing)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }
}

/// A range's base at one log position: see [`Group::base`](crate::Group::base).
///
/// Its reads use only the cache, and fail with [`Kind::Miss`] if they need the disk.
pub struct Base<'a> {
    engine: &'a dyn Engine,
    range: RangeId,
    source: Source<'a>,
    tier: Tier,
    decoder: Decoder<'a>,
}

enum Source<'a> {
    Register(Register),
    Snapshot(Box<dyn View + 'a>),
}

impl<'a> Base<'a> {
    /// Returns the current base, whose reads use this tier.
    pub fn in_tier(self, tier: Tier) -> Self {
        Self { source: Source::Snapshot(self.engine.snapshot_in(tier)), tier, ..self }
    }

    /// Sets how its reader decodes collections.
    pub fn decoding(self, decoder: Decoder<'a>) -> Self {
        Self { decoder, ..self }
    }

    /// Returns a reader of the base.
    ///
    /// # Errors
    /// The range's metadata is missing or cannot be read.
    pub fn reader(&self) -> Result<Reader<'_>, ApplyError> {
        match &self.source {
            Source::Register(register) => {
                Ok(Reader::with_meta(Arc::clone(&register.head.summary.meta), register))
            }
            Source::Snapshot(snapshot) => {
                Ok(Reader::new(self.range, &**snapshot)?.in_tier(self.tier).decoding(self.decoder))
            }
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
            Column::Base if key == key::local::applied(self.head.summary.meta.id) => {
                Ok(Some(self.head.applied_row.clone()))
            }
            _ => Err(not_read()),
        }
    }

    fn scan(&self, _: Column, _: Scan) -> Rows<'_> {
        Box::new(std::iter::once(Err(not_read())))
    }
}

/// A miss, because a snapshot in the next tier has every row.
fn not_read() -> Error {
    Error::new(Kind::Miss, "a view of one register cannot read other rows")
}

#[cfg(test)]
mod tests {
    use latitude_types::{KeySpan, KeyspaceId};

    use super::*;

    /// A read of an empty store that runs a callback.
    fn during(callback: impl FnOnce()) -> impl FnOnce(&[u8]) -> Result<Option<Bytes>, Error> {
        move |_| {
            callback();
            Ok(None)
        }
    }

    #[test]
    fn a_row_counts_only_if_the_base_did_not_change_while_it_was_read() {
        let (published, key) = (Published::default(), Key::new(b"k").unwrap());
        let meta = RangeMeta::new(RangeId(4), KeyspaceId(16), KeySpan::all(), 1024, false);
        let summary = |meta| Summary {
            versions: VersionBounds::new(&Arc::default(), &meta),
            meta: Arc::new(meta),
            garbage: Garbage::default(),
            locks: Arc::default(),
        };
        let publish = || published.publish(summary(meta.clone()), Bytes::new());
        publish();
        let register = published.register(during(|| ()), &key).unwrap();
        assert!(register.get(Column::Base, b"another").is_err(), "it must not seem to be missing");
        assert!(published.register(during(publish), &key).is_none(), "a whole change");
        assert!(published.register(during(|| published.withdraw()), &key).is_none(), "its start");
        assert!(published.register(during(publish), &key).is_none(), "its end");
        let announce = || published.announce_change();
        publish();
        assert!(published.register(during(announce), &key).is_none(), "the start of an apply");
        assert!(published.summary().is_some(), "local writes do not wait for an apply");
        assert!(published.register(during(publish), &key).is_none(), "its end");
        published.publish(summary(RangeMeta { value_type: ValueType::Set, ..meta }), Bytes::new());
        assert!(published.register(during(|| ()), &key).is_none(), "a set has more rows");
    }
}
