//! Schedules the sweeps of a range's leader.
//!
//! ```text
//!   pass ─▶ scan, scan, scan … (some thousand rows each; an entry only if rows change) ─▶ pass is complete
//!     ▲                                                                                            │
//!     └── more can be dropped: time has passed, origins are folded further, more is stable ◀ idle ─┘
//!                                     ▲
//!             idle origins folded ────┘  only if nothing else delays the sweep
//! ```
//!
//! A pass covers only the span of the range's [`Garbage`]. After a pass that finds none, a closing entry
//! empties that span on every replica, and the range is not read again until an entry writes garbage.
//!
//! A few scattered deletes can stretch the span over a large range. So the more a pass has read for each row of
//! garbage, the longer the next one waits.

use latitude_types::{
    CommitTimestamp, KeySpan, NodeId, OPERATION_ID_LIFETIME, OriginTimestamps, Timestamp,
};

use crate::command::Sweep;
use crate::garbage::Garbage;
use crate::meta::{Origin, OriginState};
use crate::sweep::{Remaining, SweepPlan};

/// The shortest time between the starts of two passes, and between two forced folds of the same origin.
const EVERY_MS: u64 = 120_000;
/// The number of rows in one step of a pass.
const WORK_MAX: u32 = 2048;
/// A pass with at most this much wasted work does not postpone the next one.
const CHEAP_WORK: u64 = 8 * WORK_MAX as u64;
/// The time between two larger passes, for each unit of wasted work per row of garbage: ten minutes for 16.
const WAIT_PER_WORK_MS: u64 = 600_000 / 16;
/// The longest such time, so that all garbage goes in the end.
const WAIT_MAX_MS: u64 = 24 * 3_600_000;
/// The pause after a failed step.
const RETRY_MS: u64 = 30_000;

/// The next step.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SweepStep {
    /// There is nothing to do yet.
    Idle,
    /// Fold these origins up to here, even without deltas: only they delay the sweep.
    Fold(OriginTimestamps),
    /// Scan this part of the base, propose it as an entry if any row changes, and call
    /// [`SweepCursor::complete_step`] once that entry is applied.
    Scan(Sweep),
    /// Propose this entry without a scan: it reports that the garbage is gone.
    Close(Sweep),
}

/// The progress of one leadership in sweeping its range.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SweepCursor {
    /// The start time of the last pass, or of the leadership.
    began: Option<Timestamp>,
    last_forced_fold: Timestamp,
    /// When a failed step is repeated.
    retry_at: Option<Timestamp>,
    in_progress: Option<Pass>,
    /// The last pass that was completed.
    completed: Option<CompletedPass>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct Pass {
    /// The last commit timestamp when the pass began. The pass may have missed later entries.
    start_ts: CommitTimestamp,
    remaining: Remaining,
    has_changes: bool,
    tally: Tally,
    rest: KeySpan,
    ids_from: Option<Timestamp>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct CompletedPass {
    start_ts: CommitTimestamp,
    remaining: Remaining,
    /// An entry may drop less than its plan, because newer rows use up its work. So only a pass without
    /// changes proves that the garbage is gone.
    has_changes: bool,
    tally: Tally,
}

/// The counts of a pass, which predict the cost and the gain of the next one.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct Tally {
    /// [`Garbage::count`] when the pass began.
    count_at_start: u64,
    /// The units of work that changed no row.
    wasted_work: u64,
    rows_left: u64,
}

impl Tally {
    /// The time from the start of this pass until the garbage is worth another one.
    fn wait_ms(&self, garbage: &Garbage) -> u64 {
        if self.wasted_work <= CHEAP_WORK {
            return 0;
        }
        let rows = self.rows_left + garbage.count.saturating_sub(self.count_at_start);
        (self.wasted_work.saturating_mul(WAIT_PER_WORK_MS) / rows.max(1)).min(WAIT_MAX_MS)
    }
}

impl SweepCursor {
    /// Whether a pass is in progress, so that the next step should follow soon.
    pub fn is_in_pass(&self) -> bool {
        self.in_progress.is_some() && self.retry_at.is_none()
    }

    /// Returns the next step.
    ///
    /// - `now`: a reading of this leader's clock. Its later entries have commit timestamps above it.
    /// - `last_commit_ts`, `garbage`, `origins`: from the base, as applied here. The first two must be from
    ///   the same log position.
    /// - `stable`: the stable timestamp of each origin's stream.
    pub fn next(
        &mut self,
        now: Timestamp,
        last_commit_ts: CommitTimestamp,
        garbage: &Garbage,
        origins: &[Origin],
        stable: &OriginTimestamps,
    ) -> SweepStep {
        let Some(span) = &garbage.span else {
            *self = Self::default();
            return SweepStep::Idle;
        };
        self.retry_at = self.retry_at.filter(|retry_at| now < *retry_at);
        if self.retry_at.is_some() {
            return SweepStep::Idle;
        }
        if self.in_progress.is_none() {
            if let Some(CompletedPass { start_ts, remaining, has_changes: false, .. }) =
                &self.completed
                && *remaining == Remaining::default()
                && garbage.written <= start_ts.time
            {
                return SweepStep::Close(Sweep::closing(start_ts.time, stable));
            }
            let began = *self.began.get_or_insert(now);
            let wait_ms = self.completed.as_ref().map_or(0, |pass| pass.tally.wait_ms(garbage));
            if now < began.plus_ms(wait_ms.max(EVERY_MS)) {
                return SweepStep::Idle;
            }
            if !self.is_worth_a_pass(now, garbage, origins, stable) {
                return self.force_folds(now, origins);
            }
            self.began = Some(now);
            self.in_progress = Some(Pass {
                start_ts: last_commit_ts,
                remaining: Remaining::default(),
                has_changes: false,
                tally: Tally { count_at_start: garbage.count, ..Tally::default() },
                rest: span.clone(),
                ids_from: None,
            });
        }
        match &self.in_progress {
            None => SweepStep::Idle,
            Some(pass) => SweepStep::Scan(Sweep {
                keep_deletes_ms: 0,
                span: pass.rest.clone(),
                ids_from: pass.ids_from,
                work_max: WORK_MAX,
                stable: stable.clone(),
            }),
        }
    }

    /// Completes a [`SweepStep::Scan`] step, after its entry is applied if there was one.
    pub fn complete_step(&mut self, plan: &SweepPlan) {
        let Some(pass) = &mut self.in_progress else { return };
        pass.remaining.join(plan.remaining());
        pass.has_changes |= plan.changes() > 0;
        pass.tally.wasted_work += plan.work.saturating_sub(plan.changes()) as u64;
        pass.tally.rows_left += plan.rows_left;
        let end = pass.rest.end();
        let rest = plan.next().map(|(key, birth)| (KeySpan::new(key.as_bytes(), end), *birth));
        if let Some((Some(rest), birth)) = rest {
            (pass.rest, pass.ids_from) = (rest, birth);
        } else if let Some(Pass { start_ts, remaining, has_changes, tally, .. }) =
            self.in_progress.take()
        {
            self.completed = Some(CompletedPass { start_ts, remaining, has_changes, tally });
        }
    }

    /// Reports that the last step has failed. It is repeated after a pause, which is safe even if its entry was applied.
    pub fn failed(&mut self, now: Timestamp) {
        self.retry_at = Some(now.plus_ms(RETRY_MS));
    }

    /// Whether a pass may find something to drop.
    fn is_worth_a_pass(
        &self,
        now: Timestamp,
        garbage: &Garbage,
        origins: &[Origin],
        stable: &OriginTimestamps,
    ) -> bool {
        let Some(completed) = &self.completed else { return true };
        let folded = unsealed(origins).map(|origin| origin.folded).fold(now, Timestamp::min);
        let is_due = completed.remaining.due.is_some_and(|due| due <= folded);
        let is_stable = |(node, origin_ts): (&NodeId, &Timestamp)| *origin_ts <= stable.of(*node);
        // The garbage of later writes can hardly be dropped until ten minutes have passed.
        let age = self.began.unwrap_or_default().plus_ms(OPERATION_ID_LIFETIME.as_millis() as u64);
        let is_written = garbage.written > completed.start_ts.time;
        let may_be_clean =
            completed.has_changes && completed.remaining == Remaining::default() && !is_written;
        is_due
            || may_be_clean
            || is_written && now >= age
            || completed.remaining.seen.iter().any(is_stable)
    }

    /// Requests folds of origins that are not folded far enough, if nothing else delays a sweep.
    fn force_folds(&mut self, now: Timestamp, origins: &[Origin]) -> SweepStep {
        let due = self.completed.as_ref().and_then(|completed| completed.remaining.due);
        let Some(due) = due.filter(|due| *due <= now) else { return SweepStep::Idle };
        if now < self.last_forced_fold.plus_ms(EVERY_MS) {
            return SweepStep::Idle;
        }
        let mut must_fold = OriginTimestamps::default();
        for origin in unsealed(origins).filter(|origin| origin.folded < due) {
            // No more deltas of a lost origin can be folded.
            if origin.state != OriginState::Lost {
                must_fold.advance(origin.node, now);
            }
        }
        if must_fold == OriginTimestamps::default() {
            return SweepStep::Idle;
        }
        self.last_forced_fold = now;
        SweepStep::Fold(must_fold)
    }
}

/// The origins that may still send deltas.
fn unsealed(origins: &[Origin]) -> impl Iterator<Item = &Origin> {
    origins.iter().filter(|origin| origin.state != OriginState::Sealed)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use latitude_types::Key;

    use super::*;

    fn at(minutes: u64) -> Timestamp {
        Timestamp::from_ms(minutes * 60_000)
    }

    fn commit_ts(minutes: u64) -> CommitTimestamp {
        CommitTimestamp { time: at(minutes), node: NodeId(1) }
    }

    fn garbage(minutes: u64) -> Garbage {
        Garbage::unknown(commit_ts(minutes))
    }

    fn origin(node: u32, state: OriginState, folded: u64) -> Origin {
        Origin {
            node: NodeId(node),
            state,
            admitted: CommitTimestamp::ZERO,
            folded: at(folded),
            last: None,
        }
    }

    fn remaining(due: Option<u64>) -> Remaining {
        Remaining { due: due.map(at), seen: BTreeMap::new() }
    }

    /// The cursor of a leadership that began at 0 and completed a pass at 2 min.
    fn after_a_pass(remaining: Remaining) -> SweepCursor {
        let mut cursor = SweepCursor::default();
        assert_eq!(
            cursor.next(at(0), commit_ts(1), &garbage(1), &[], &OriginTimestamps::default()),
            SweepStep::Idle
        );
        assert_eq!(
            cursor.next(at(1), commit_ts(1), &garbage(1), &[], &OriginTimestamps::default()),
            SweepStep::Idle
        );
        let look = cursor.next(at(2), commit_ts(1), &garbage(1), &[], &OriginTimestamps::default());
        assert!(matches!(&look, SweepStep::Scan(sweep) if sweep.span == KeySpan::all()));
        assert_eq!(
            cursor.next(at(2), commit_ts(1), &garbage(1), &[], &OriginTimestamps::default()),
            look,
            "the step is not completed yet"
        );
        cursor.complete_step(&SweepPlan::for_tests(remaining, None));
        assert!(!cursor.is_in_pass());
        cursor
    }

    fn next(cursor: &mut SweepCursor, now: u64, last: u64, origins: &[Origin]) -> SweepStep {
        cursor.next(at(now), commit_ts(last), &garbage(last), origins, &OriginTimestamps::default())
    }

    #[test]
    fn a_range_without_garbage_is_not_swept_despite_writes() {
        let (mut cursor, stable) = (SweepCursor::default(), OriginTimestamps::default());
        for now in [3, 5, 12, 30, 1_000, 100_000] {
            let step = cursor.next(at(now), commit_ts(now), &Garbage::default(), &[], &stable);
            assert_eq!(step, SweepStep::Idle);
        }
    }

    #[test]
    fn passes_stay_in_the_span_of_the_garbage_and_close_after_one_without_changes() {
        let (mut cursor, stable) = (SweepCursor::default(), OriginTimestamps::default());
        let span = |start: &[u8]| KeySpan::new(start, Some(b"m")).unwrap();
        let garbage = Garbage { span: Some(span(b"c")), written: at(1), count: 0 };
        let next = |cursor: &mut SweepCursor, now| {
            cursor.next(at(now), commit_ts(5), &garbage, &[], &stable)
        };
        assert_eq!(next(&mut cursor, 10), SweepStep::Idle);
        assert!(matches!(next(&mut cursor, 12), SweepStep::Scan(it) if it.span == span(b"c")));
        cursor.complete_step(&SweepPlan::for_tests(
            remaining(None),
            Some((Key::new(b"f").unwrap(), None)),
        ));
        assert!(matches!(next(&mut cursor, 12), SweepStep::Scan(it) if it.span == span(b"f")));
        cursor.complete_step(&SweepPlan::of_one_change());
        assert_eq!(next(&mut cursor, 13), SweepStep::Idle);
        assert!(matches!(next(&mut cursor, 14), SweepStep::Scan(_)));
        cursor.complete_step(&SweepPlan::default());
        assert_eq!(next(&mut cursor, 14), SweepStep::Close(Sweep::closing(at(5), &stable)));
    }

    #[test]
    fn new_garbage_is_swept_ten_minutes_after_the_last_pass_began() {
        let mut cursor = after_a_pass(remaining(None));
        let origins = [origin(1, OriginState::Active, 3)];
        assert_eq!(next(&mut cursor, 11, 3, &origins), SweepStep::Idle);
        assert!(matches!(next(&mut cursor, 12, 3, &origins), SweepStep::Scan(_)));
    }

    #[test]
    fn a_pass_begins_once_remaining_garbage_is_due() {
        let mut cursor = after_a_pass(remaining(Some(11)));
        let origins = [origin(1, OriginState::Active, 11), origin(2, OriginState::Sealed, 1)];
        assert_eq!(next(&mut cursor, 10, 1, &origins), SweepStep::Idle);
        assert!(matches!(next(&mut cursor, 11, 1, &origins), SweepStep::Scan(_)));
    }

    #[test]
    fn a_pass_begins_once_a_dependency_is_stable() {
        let seen = BTreeMap::from([(NodeId(2), at(1))]);
        let mut cursor = after_a_pass(Remaining { due: None, seen });
        let mut stable = OriginTimestamps::default();
        stable.advance(NodeId(2), Timestamp(at(1).0 - 1));
        assert_eq!(cursor.next(at(9), commit_ts(1), &garbage(1), &[], &stable), SweepStep::Idle);
        stable.advance(NodeId(2), at(1));
        let next = cursor.next(at(9), commit_ts(1), &garbage(1), &[], &stable);
        assert!(matches!(next, SweepStep::Scan(sweep) if sweep.stable == stable));
    }

    /// Pitfall 16c: an idle origin would block all garbage collection.
    #[test]
    fn p16_idle_origins_that_block_a_sweep_are_folded_at_intervals() {
        let mut cursor = after_a_pass(remaining(Some(11)));
        let mut origins = vec![
            origin(1, OriginState::Active, 20),
            origin(2, OriginState::Active, 5),
            origin(3, OriginState::Lost, 5),
        ];
        assert_eq!(next(&mut cursor, 10, 1, &origins), SweepStep::Idle, "nothing is due yet");
        let mut must_fold = OriginTimestamps::default();
        must_fold.advance(NodeId(2), at(11));
        assert_eq!(next(&mut cursor, 11, 1, &origins), SweepStep::Fold(must_fold));
        assert_eq!(next(&mut cursor, 12, 1, &origins), SweepStep::Idle, "the fold is in flight");
        assert!(
            matches!(next(&mut cursor, 13, 1, &origins), SweepStep::Fold(_)),
            "the origin was unreachable"
        );
        origins[1].folded = at(13);
        // No more deltas of a lost origin can be folded: only forgetting it helps.
        assert_eq!(next(&mut cursor, 20, 1, &origins), SweepStep::Idle);
        origins.pop();
        assert!(matches!(next(&mut cursor, 21, 1, &origins), SweepStep::Scan(_)));
    }

    #[test]
    fn a_pass_resumes_where_it_stopped_and_tracks_remaining_garbage() {
        let mut cursor = after_a_pass(remaining(Some(3)));
        assert!(matches!(next(&mut cursor, 5, 1, &[]), SweepStep::Scan(_)));
        let key = Key::new(b"k").unwrap();
        cursor.complete_step(&SweepPlan::for_tests(
            remaining(Some(20)),
            Some((key.clone(), Some(at(4)))),
        ));
        let SweepStep::Scan(sweep) = next(&mut cursor, 5, 1, &[]) else {
            panic!("the pass is in progress")
        };
        assert_eq!((sweep.span.start(), sweep.ids_from), (&b"k"[..], Some(at(4))));
        cursor.complete_step(&SweepPlan::for_tests(remaining(Some(30)), None));
        assert_eq!(next(&mut cursor, 14, 1, &[]), SweepStep::Idle);
        assert!(matches!(next(&mut cursor, 20, 1, &[]), SweepStep::Scan(_)));
    }

    #[test]
    fn a_failed_step_is_repeated_after_a_pause() {
        let mut cursor = after_a_pass(remaining(Some(3)));
        let first = next(&mut cursor, 5, 1, &[]);
        let rest = Some((Key::new(b"k").unwrap(), None));
        cursor.complete_step(&SweepPlan::for_tests(remaining(None), rest));
        let second = next(&mut cursor, 5, 1, &[]);
        assert!(matches!(second, SweepStep::Scan(_)) && second != first);
        cursor.failed(at(5));
        assert_eq!(next(&mut cursor, 5, 1, &[]), SweepStep::Idle);
        assert_eq!(next(&mut cursor, 6, 1, &[]), second);
    }

    #[test]
    fn a_large_pass_waits_for_enough_garbage_but_at_most_a_day() {
        let minutes_between_passes = |work, rows_left, written: u64| {
            let mut cursor = after_a_pass(remaining(Some(3)));
            let scans = |cursor: &mut SweepCursor, now, count| {
                let (garbage, stable) =
                    (Garbage { count, ..garbage(1) }, OriginTimestamps::default());
                let step = cursor.next(at(now), commit_ts(1), &garbage, &[], &stable);
                matches!(step, SweepStep::Scan(_))
            };
            assert!(scans(&mut cursor, 5, 70_000));
            let mut plan = SweepPlan::for_tests(remaining(Some(6)), None);
            (plan.work, plan.rows_left) = (work, rows_left);
            cursor.complete_step(&plan);
            (0..2_000).find(|minutes| scans(&mut cursor, 5 + minutes, 70_000 + written))
        };
        assert_eq!(minutes_between_passes(16_384, 1, 0), Some(2));
        assert_eq!(minutes_between_passes(16_385, 1, 0), Some(24 * 60));
        assert_eq!(minutes_between_passes(160_000, 400, 600), Some(100));
        assert_eq!(minutes_between_passes(160_000, 0, 160_000), Some(2));
    }
}
