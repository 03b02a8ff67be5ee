//! The progress of each backup, as its client last reported it.

use latitude_types::{KeyspaceId, Timestamp};
use serde::{Deserialize, Serialize};

const VERSION: u8 = 1;
const DAY_MS: u64 = 86_400_000;
/// A save may be late by half its interval and this time.
const SLACK_MS: u64 = 600_000;

/// The backup in one place.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct BackupRecord {
    /// Its directory or bucket.
    pub place: String,
    /// The keyspaces that it saves.
    pub keyspaces: Vec<KeyspaceId>,
    /// It has all changes up to this time. `None` until its first save is complete.
    pub moment: Option<Timestamp>,
    /// The first report since `moment` of a full backup that begins, or of an incomplete save.
    pub began: Option<Timestamp>,
    /// The expected time between two saves. `None`: it has run once, and may never run again.
    pub every_ms: Option<u64>,
}

impl BackupRecord {
    /// Records a complete save. Without a plan, the next one is expected after the same pause, and not before a day.
    pub fn saved(&mut self, moment: Timestamp, planned_ms: Option<u64>) {
        if self.moment >= Some(moment) {
            return;
        }
        let pause_ms = self.moment.map(|last| DAY_MS.max(moment.ms() - last.ms()));
        (self.moment, self.began, self.every_ms) = (Some(moment), None, planned_ms.or(pause_ms));
    }

    /// Records the start of a full backup, or an incomplete save. Neither resets its age.
    pub fn attempted(&mut self, now: Timestamp, planned_ms: Option<u64>) {
        (self.began, self.every_ms) = (self.began.or(Some(now)), planned_ms.or(self.every_ms));
    }

    /// The time from which its age counts.
    pub fn since(&self) -> Timestamp {
        self.moment.or(self.began).unwrap_or_default()
    }

    /// Whether no further save is expected: it has run once, and a newer backup has all its keyspaces that still exist.
    pub fn is_replaced_by(&self, other: &Self, exists: impl Fn(KeyspaceId) -> bool) -> bool {
        self.every_ms.is_none()
            && self.moment.is_some()
            && other.moment > Some(self.since())
            && self.keyspaces.iter().all(|id| other.keyspaces.contains(id) || !exists(*id))
    }

    /// Whether the next save is late.
    pub fn is_overdue(&self, now: Timestamp) -> bool {
        let every_ms = self.every_ms.unwrap_or(DAY_MS);
        now > self.since().plus_ms(every_ms).plus_ms(every_ms / 2 + SLACK_MS)
    }

    /// Encodes the record as a value of the meta range.
    pub fn encode(&self) -> Vec<u8> {
        postcard::serialize_with_flavor(self, vec![VERSION]).expect("our records serialize")
    }

    /// `None` for a record of a later version.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        postcard::from_bytes(bytes.strip_prefix(&[VERSION])?).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(hours: u64) -> Timestamp {
        Timestamp::from_ms(hours * 3_600_000)
    }

    fn saved_at(hours: &[u64], planned_ms: Option<u64>) -> BackupRecord {
        let mut record =
            BackupRecord { keyspaces: vec![KeyspaceId(16)], ..BackupRecord::default() };
        hours.iter().for_each(|hour| record.saved(at(*hour), planned_ms));
        record
    }

    #[test]
    fn a_backup_is_overdue_by_its_plan_or_by_its_last_pause() {
        let overdue_at = |record: BackupRecord| (0..1000).find(|hour| record.is_overdue(at(*hour)));
        assert_eq!(overdue_at(saved_at(&[0], Some(60_000))), Some(1));
        assert_eq!(overdue_at(saved_at(&[0], None)), Some(37));
        assert_eq!(overdue_at(saved_at(&[0, 1], None)), Some(38));
        assert_eq!(overdue_at(saved_at(&[0, 100, 100], None)), Some(251));
    }

    #[test]
    fn a_backup_with_only_incomplete_saves_is_overdue_by_its_plan() {
        for mut record in [saved_at(&[], None), saved_at(&[0], None)] {
            record.attempted(at(0), None);
            assert!(!record.is_overdue(at(1)));
            for planned_ms in [Some(60_000), None] {
                record.attempted(at(1), planned_ms);
                assert!(record.is_overdue(at(1)));
            }
        }
    }

    #[test]
    fn only_a_single_save_is_replaced_by_a_newer_backup_of_its_keyspaces() {
        let (single, newer) = (saved_at(&[1], None), saved_at(&[5], None));
        assert!(single.is_replaced_by(&newer, |_| true) && !newer.is_replaced_by(&newer, |_| true));
        assert!(!saved_at(&[], None).is_replaced_by(&newer, |_| true));
        assert!(!saved_at(&[1, 2], None).is_replaced_by(&newer, |_| true));
        assert!(!single.is_replaced_by(&BackupRecord { keyspaces: Vec::new(), ..newer }, |_| true));
    }

    #[test]
    fn the_stored_form_of_a_backup_does_not_change() {
        let record = BackupRecord {
            place: "b".into(),
            keyspaces: vec![KeyspaceId(16)],
            moment: Some(Timestamp(2)),
            began: Some(Timestamp(3)),
            every_ms: Some(4),
        };
        assert_eq!(hex::encode(record.encode()), "0101620110010201030104");
        assert_eq!(BackupRecord::decode(&record.encode()), Some(record));
    }
}
