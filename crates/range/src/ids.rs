//! Deduplicates log writes: stores the ids that have taken effect, with their results.
//!
//! ```text
//!   client ─▶ window:   answered_below = 4        5 ─▶ Written      7 ─▶ Mismatch
//!                       (below: dropped,          (kept, for a retry to find)
//!                        a late copy is refused)
//! ```
//!
//! There is one window per client, in one row of the base, so that an entry with many operations of one
//! client writes one row. A window is dropped once the range's last commit timestamp is ten minutes after the
//! newest birth in it: from then on apply refuses every id it could hold. The window of a client that keeps
//! writing stays, but each write drops the results of expired ids. So a client that never confirms its
//! replies costs only ten minutes of results. Dropping depends only on the base and the entry, so all
//! replicas drop the same results (INV-9).
//!
//! Copies may arrive in any order. A sequence below `answered_below` is refused even if no copy of it was
//! seen before. Its client has confirmed that it will not send it again, so this is a late copy of a write
//! that failed elsewhere or was abandoned.
//!
//! Forked processes may share a client id and its sequences. So a write counts as a retry only if it also has
//! the birth and the fingerprint of the stored one.
//!
//! An HTTP request *claims* its client id. Its first write in a range stores the request's tag as the fingerprint of
//! sequence 1, and the range then refuses the new writes of any other request with that client id. So a write cannot
//! return in another batch under another sequence. An untagged request begins with sequence 1, and so collides too.

use std::collections::{BTreeMap, BTreeSet};

use latitude_types::{ClientId, OPERATION_ID_LIFETIME, OperationId, Timestamp};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

use crate::codec::{self, DecodeError};
use crate::result::WriteResult;
use crate::step::{Abort, Outcome, Vote};

/// A window without fingerprints. Every version writes it alike, so their replicas stay equal (INV-9).
const VERSION: u8 = 1;
/// A window, followed by the fingerprints of its results.
const VERSION_WITH_FINGERPRINTS: u8 = 2;

/// The ids of log writes of one range.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct IdTable {
    windows: BTreeMap<ClientId, Window>,
    /// The same clients, by the time at which their window expires.
    by_expiry: BTreeSet<(Timestamp, ClientId)>,
    /// Windows that differ from their rows.
    dirty: BTreeSet<ClientId>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
struct Window {
    answered_below: u64,
    newest_birth: Timestamp,
    /// By sequence.
    answers: BTreeMap<u64, Stored>,
}

impl Window {
    fn expires_at(&self) -> Timestamp {
        expires_at(self.newest_birth)
    }

    /// Adds the results of the same client in a neighbouring range. `None` if one of them differs.
    fn join(&mut self, mut other: Self, now: Timestamp) -> Option<()> {
        self.newest_birth = self.newest_birth.max(other.newest_birth);
        self.answered_below = self.answered_below.max(other.answered_below);
        let answered_below = self.answered_below;
        for answers in [&mut self.answers, &mut other.answers] {
            answers.retain(|sequence, stored| {
                *sequence >= answered_below && now <= expires_at(stored.birth)
            });
        }
        for (sequence, stored) in other.answers {
            let joined = match self.answers.remove(&sequence) {
                Some(own) => own.join(stored)?,
                None => stored,
            };
            self.answers.insert(sequence, joined);
        }
        Some(())
    }

    fn encode(&self) -> Vec<u8> {
        let fingerprints =
            || self.answers.values().map(|stored| stored.fingerprint.map(u64::to_be_bytes));
        if fingerprints().all(|fingerprint| fingerprint.is_none()) {
            return codec::encode(VERSION, self);
        }
        codec::encode(VERSION_WITH_FINGERPRINTS, &(self, fingerprints().collect::<Vec<_>>()))
    }

    fn decode(row: &[u8]) -> Result<Self, DecodeError> {
        let what = "id window";
        if row.first() == Some(&VERSION) {
            return codec::decode(what, VERSION, row);
        }
        let (mut window, fingerprints): (Self, Vec<Option<[u8; 8]>>) =
            codec::decode(what, VERSION_WITH_FINGERPRINTS, row)?;
        if fingerprints.len() != window.answers.len() {
            let message = "its numbers of results and fingerprints differ".into();
            return Err(DecodeError::Damaged { what, message });
        }
        for (stored, fingerprint) in window.answers.values_mut().zip(fingerprints) {
            stored.fingerprint = fingerprint.map(u64::from_be_bytes);
        }
        Ok(window)
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Stored {
    birth: Timestamp,
    answer: StoredResult,
    #[serde(skip)]
    fingerprint: Option<u64>,
}

impl Stored {
    /// One result for two under the same sequence. Two ranges may have aborted a transaction for different reasons.
    fn join(self, other: Self) -> Option<Self> {
        if !self.is_same_write(other.birth, other.fingerprint) {
            return None;
        }
        let done = match (self.answer.done, other.answer.done) {
            (own, other) if own == other => own,
            (
                WriteResult::Vote(own @ Vote::Decided(Outcome::Aborted(_))),
                WriteResult::Vote(other @ Vote::Decided(Outcome::Aborted(_))),
            ) => WriteResult::Vote(Vote::Decided(Outcome::decide([Some(own), Some(other)])?)),
            _ => return None,
        };
        let fingerprint = self.fingerprint.or(other.fingerprint);
        Some(Self { birth: self.birth, answer: StoredResult { done }, fingerprint })
    }

    /// A missing fingerprint matches any, because a retry may span the upgrade that enables them.
    fn is_same_write(&self, birth: Timestamp, fingerprint: Option<u64>) -> bool {
        self.birth == birth
            && self.fingerprint.zip(fingerprint).is_none_or(|(stored, sent)| stored == sent)
    }
}

fn expires_at(birth: Timestamp) -> Timestamp {
    birth.plus_ms(OPERATION_ID_LIFETIME.as_millis() as u64)
}

/// The id under which a transaction's outcome is stored if another write has its client and sequence.
fn substitute(id: &OperationId, fingerprint: Option<u64>) -> OperationId {
    let hash = xxh3_128(&codec::encode_between(&[], &(id, fingerprint), 0));
    OperationId { client: ClientId(hash.to_be_bytes()), ..*id }
}

/// The stored result of a write.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StoredResult {
    /// The result of the write.
    pub done: WriteResult,
}

/// The state of an id.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Lookup {
    /// It has not taken effect here.
    New,
    /// It has taken effect, with this result.
    Known(StoredResult),
    /// The client has confirmed its reply, so the result was dropped.
    Retired,
    /// Another write has taken effect with its client and sequence.
    Reused,
}

impl IdTable {
    /// Returns the state of `id`, for a write with this fingerprint.
    pub fn look_up(&self, id: &OperationId, fingerprint: Option<u64>) -> Lookup {
        match self.windows.get(&id.client) {
            Some(window) if id.sequence < window.answered_below => Lookup::Retired,
            Some(window) => match window.answers.get(&id.sequence) {
                Some(stored) if stored.is_same_write(id.birth, fingerprint) => {
                    Lookup::Known(stored.answer.clone())
                }
                Some(_) => Lookup::Reused,
                None => Lookup::New,
            },
            None => Lookup::New,
        }
    }

    /// Records that `id` has taken effect with this result, and that the client has its replies to every
    /// sequence below `answered_below`.
    pub fn record(
        &mut self,
        id: &OperationId,
        fingerprint: Option<u64>,
        answered_below: u64,
        answer: StoredResult,
    ) {
        let window = self.windows.entry(id.client).or_default();
        self.by_expiry.remove(&(window.expires_at(), id.client));
        window.newest_birth = window.newest_birth.max(id.birth);
        window.answers.insert(id.sequence, Stored { birth: id.birth, answer, fingerprint });
        // Never retire this operation itself: its client has no reply yet.
        window.answered_below = window.answered_below.max(answered_below.min(id.sequence));
        while let Some(first) = window.answers.first_entry()
            && *first.key() < window.answered_below
        {
            first.remove();
        }
        self.by_expiry.insert((window.expires_at(), id.client));
        self.dirty.insert(id.client);
    }

    /// Whether the client id of `id` is free, or belongs to the request with this tag.
    pub fn may_claim(&self, id: &OperationId, tag: u64) -> bool {
        matches!(
            self.look_up(&OperationId { sequence: 1, ..*id }, Some(tag)),
            Lookup::New | Lookup::Known(_)
        )
    }

    /// Reserves the client id of `id` for the request with this tag. [`Self::may_claim`] has allowed it.
    pub fn claim(&mut self, id: &OperationId, tag: u64) {
        let unwritten = StoredResult { done: WriteResult::Mismatch { found: None } };
        self.record(&OperationId { sequence: 1, ..*id }, Some(tag), 1, unwritten);
    }

    /// The outcome of a transaction without a record, at the commit timestamp `now`. An id that is no longer accepted
    /// counts as a no.
    pub(crate) fn outcome(
        &self,
        id: &OperationId,
        fingerprint: Option<u64>,
        now: Timestamp,
    ) -> Option<Outcome> {
        let found = match self.look_up(&substitute(id, fingerprint), fingerprint) {
            Lookup::New => self.look_up(id, fingerprint),
            found => found,
        };
        Some(Outcome::Aborted(match found {
            Lookup::Known(StoredResult { done: WriteResult::Vote(Vote::Decided(outcome)) }) => {
                return Some(outcome);
            }
            _ if now > id.expires_at() => Abort::IdExpired,
            Lookup::Known(_) | Lookup::Reused => Abort::IdReused,
            Lookup::Retired => Abort::IdRetired,
            Lookup::New => return None,
        }))
    }

    /// Records the outcome of a transaction. It never replaces the result of another write.
    pub(crate) fn record_outcome(
        &mut self,
        id: &OperationId,
        fingerprint: Option<u64>,
        answered_below: u64,
        outcome: Outcome,
    ) {
        let is_free = matches!(self.look_up(id, fingerprint), Lookup::New | Lookup::Retired);
        let id = match is_free && outcome != Outcome::Aborted(Abort::IdReused) {
            true => *id,
            false => substitute(id, fingerprint),
        };
        let done = WriteResult::Vote(Vote::Decided(outcome));
        self.record(&id, fingerprint, answered_below, StoredResult { done });
    }

    /// Drops the windows whose ids have all expired at the commit timestamp `now`.
    pub fn expire(&mut self, now: Timestamp) {
        while let Some((expires_at, client)) = self.by_expiry.first().copied() {
            if now <= expires_at {
                break;
            }
            self.by_expiry.pop_first();
            self.windows.remove(&client);
            self.dirty.insert(client);
        }
    }

    /// The rows that changed since the last call, without the results of ids that have expired at `now`.
    /// `None` means that the row is deleted.
    pub(crate) fn take_dirty(
        &mut self,
        now: Timestamp,
    ) -> impl Iterator<Item = (ClientId, Option<Vec<u8>>)> {
        std::mem::take(&mut self.dirty).into_iter().map(move |client| {
            let row = self.windows.get_mut(&client).map(|window| {
                window.answers.retain(|_, stored| now <= expires_at(stored.birth));
                window.encode()
            });
            (client, row)
        })
    }

    /// A copy for a new range, with every window marked as dirty.
    pub(crate) fn copied(&self) -> Self {
        Self { dirty: self.windows.keys().copied().collect(), ..self.clone() }
    }

    /// The ids of a merged range whose last commit timestamp is `now`. `None` if the two tables disagree about a result.
    pub(crate) fn join(mut self, other: Self, now: Timestamp) -> Option<Self> {
        for (client, window) in other.windows {
            self.windows.entry(client).or_default().join(window, now)?;
        }
        self.by_expiry =
            self.windows.iter().map(|(client, window)| (window.expires_at(), *client)).collect();
        self.expire(now);
        Some(self.copied())
    }

    /// Loads a row of the base.
    pub(crate) fn load(&mut self, client: ClientId, row: &[u8]) -> Result<(), DecodeError> {
        let window = Window::decode(row)?;
        self.by_expiry.insert((window.expires_at(), client));
        self.windows.insert(client, window);
        Ok(())
    }

    /// The windows: each client with its `answered_below` and the sequences whose results are stored.
    pub fn kept(&self) -> impl Iterator<Item = (ClientId, u64, impl Iterator<Item = u64>)> {
        self.windows.iter().map(|(client, window)| {
            (*client, window.answered_below, window.answers.keys().copied())
        })
    }

    /// The number of clients that have a window.
    pub fn clients(&self) -> usize {
        self.windows.len()
    }
}

#[cfg(test)]
mod tests {
    use latitude_types::{CommitTimestamp, NodeId, OperationKind, WriteTime};
    use proptest::prelude::*;

    use super::*;

    fn id(client: u8, sequence: u64, birth_ms: u64) -> OperationId {
        OperationId {
            birth: Timestamp::from_ms(birth_ms),
            client: ClientId([client; 16]),
            sequence,
            kind: OperationKind::Log,
        }
    }

    fn answer(ms: u64) -> StoredResult {
        let commit_ts = CommitTimestamp { time: Timestamp::from_ms(ms), node: NodeId(1) };
        StoredResult {
            done: WriteResult::Written { version: WriteTime::of_log_write(commit_ts, 0) },
        }
    }

    #[test]
    fn a_result_is_kept_until_the_client_confirms_it() {
        let mut ids = IdTable::default();
        ids.record(&id(1, 1, 10), None, 1, answer(10));
        ids.record(&id(1, 2, 11), None, 1, answer(11));
        assert_eq!(ids.look_up(&id(1, 1, 10), None), Lookup::Known(answer(10)));
        ids.record(&id(1, 3, 12), None, 2, answer(12));
        assert_eq!(ids.look_up(&id(1, 1, 10), None), Lookup::Retired);
        assert_eq!(ids.look_up(&id(1, 2, 11), None), Lookup::Known(answer(11)));
        assert_eq!(ids.look_up(&id(1, 4, 13), None), Lookup::New);
    }

    #[test]
    fn an_operation_never_retires_itself() {
        let mut ids = IdTable::default();
        ids.record(&id(1, 5, 10), None, u64::MAX, answer(10));
        assert_eq!(ids.look_up(&id(1, 5, 10), None), Lookup::Known(answer(10)));
    }

    #[test]
    fn a_window_expires_ten_minutes_after_its_newest_birth() {
        let mut ids = IdTable::default();
        ids.record(&id(1, 1, 10), None, 1, answer(10));
        ids.record(&id(2, 1, 1_000), None, 1, answer(1_000));
        ids.expire(Timestamp::from_ms(600_010));
        assert_eq!(ids.clients(), 2, "an id is accepted up to its last instant");
        ids.expire(Timestamp::from_ms(600_011));
        assert_eq!(ids.look_up(&id(1, 1, 10), None), Lookup::New);
        assert_eq!(ids.look_up(&id(2, 1, 1_000), None), Lookup::Known(answer(1_000)));
    }

    #[test]
    fn a_client_that_never_confirms_costs_ten_minutes_of_results() {
        let mut ids = IdTable::default();
        for minute in 0..60 {
            let now = Timestamp::from_ms(minute * 60_000);
            ids.expire(now);
            ids.record(&id(1, minute + 1, now.ms()), None, 0, answer(now.ms()));
            ids.take_dirty(now).for_each(drop);
        }
        let (_, _, sequences) = ids.kept().next().unwrap();
        // The one born exactly ten minutes ago is still accepted, hence still known.
        assert_eq!(sequences.collect::<Vec<_>>(), (50..=60).collect::<Vec<_>>());
    }

    #[test]
    fn a_late_first_copy_below_the_confirmed_sequence_is_refused() {
        let mut ids = IdTable::default();
        ids.record(&id(1, 5, 10), None, 4, answer(10));
        assert_eq!(ids.look_up(&id(1, 3, 9), None), Lookup::Retired);
        assert_eq!(
            ids.look_up(&id(1, 4, 9), None),
            Lookup::New,
            "late, but its client waits for it"
        );
    }

    /// The bytes on disk. If they change, [`VERSION`] must change.
    #[test]
    fn the_layout_of_version_1_never_changes() {
        let mut ids = IdTable::default();
        ids.record(&id(1, 3, 5), None, 2, answer(9));
        ids.record(
            &id(1, 4, 6),
            None,
            2,
            StoredResult { done: WriteResult::Mismatch { found: None } },
        );
        let (_, row) = ids.take_dirty(Timestamp::from_ms(9)).next().unwrap();
        let hex = hex::encode(row.unwrap());
        assert_eq!(hex, "01028080800c02038080800a0080808012010100048080800c0100");
    }

    #[test]
    fn the_layout_of_version_2_never_changes() {
        let mut ids = IdTable::default();
        ids.record(&id(1, 3, 5), None, 2, answer(9));
        let mismatch = StoredResult { done: WriteResult::Mismatch { found: None } };
        ids.record(&id(1, 4, 6), Some(0x1122_3344_5566_7788), 2, mismatch);
        let (client, row) = ids.take_dirty(Timestamp::from_ms(9)).next().unwrap();
        let window = "02028080800c02038080800a0080808012010100048080800c0100";
        assert_eq!(hex::encode(row.as_ref().unwrap()), format!("{window}0200011122334455667788"));
        let mut loaded = IdTable::default();
        loaded.load(client, &row.unwrap()).unwrap();
        assert_eq!(loaded, ids);
        assert!(loaded.load(client, &hex::decode(format!("{window}0100")).unwrap()).is_err());
    }

    proptest! {
        #[test]
        fn a_damaged_row_never_panics(row in prop::collection::vec(any::<u8>(), 0..100)) {
            let _ = IdTable::default().load(ClientId([1; 16]), &row);
            for version in [VERSION, VERSION_WITH_FINGERPRINTS] {
                let _ = IdTable::default().load(ClientId([1; 16]), &[&[version], &row[..]].concat());
            }
        }
    }

    #[test]
    fn a_table_loaded_from_its_rows_is_the_same_table() {
        let mut ids = IdTable::default();
        ids.record(&id(1, 1, 10), None, 1, answer(10));
        ids.record(&id(1, 2, 11), None, 2, answer(11));
        ids.record(&id(2, 9, 12), None, 9, answer(12));
        let mut loaded = IdTable::default();
        for (client, row) in ids.take_dirty(Timestamp::from_ms(12)) {
            loaded.load(client, &row.unwrap()).unwrap();
        }
        assert_eq!(loaded, ids);
    }
}
