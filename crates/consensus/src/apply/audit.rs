//! Audits of one replica: the checksum of its base at one log index.
//!
//! ```text
//!   apply: ..., entry 7 [Audit] │ written ─▶ snapshot taken ─▶ [ queued ] ─▶ read in slices ─▶ outcome kept
//!                               │                              at most one                     the last few
//!          entry 8, ...         ▼ continues at once
//! ```
//!
//! The snapshot is taken while the entry is applied, before the next one, so all replicas are audited at exactly the
//! same index, however far each has applied. The rows are read later, outside of apply, by [`Audits::run`].
//!
//! A snapshot pins the rows that it shows. So at most one audit is queued while another one runs, and a newer
//! audit replaces the queued one. A replica that restarts, or catches up with a long log, applies old audit
//! entries again and skips most of them.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::FutureExt;
use futures::future::BoxFuture;
use latitude_range::{AUDIT_FORMAT, Audit, Audited, Auditor, Reader, image_spans};
use latitude_storage::{Column, Engine, Lane, Tier, offload};
use latitude_types::RangeId;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use crate::background::{BackgroundBudget, Work};
use crate::snapshot::Pace;

/// The rows and the bytes that an audit reads in one job of the engine.
const SLICE: (usize, usize) = (1024, 256 << 10);
/// The number of outcomes kept.
const OUTCOMES_KEPT: usize = 8;

/// The outcome of an audit at one replica.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum AuditOutcome {
    /// The audit is queued or running.
    InProgress,
    /// The checksum of the base.
    Done(Audited),
    /// The base cannot be read: it is damaged.
    Unreadable(String),
    /// The audit was skipped, for this reason.
    Skipped(String),
}

/// The audits of one replica. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Audits(Arc<Inner>);

struct Inner {
    pace: Arc<Pace>,
    budget: Arc<BackgroundBudget>,
    state: Mutex<State>,
    waiting: Notify,
}

#[derive(Default)]
struct State {
    /// The outcomes, by log index.
    outcomes: BTreeMap<u64, AuditOutcome>,
    /// The queued audit, with its log index.
    next: Option<(u64, BoxFuture<'static, AuditOutcome>)>,
}

impl Audits {
    /// `pace` and `budget` limit the rate at which audits read rows.
    pub(crate) fn new(pace: Arc<Pace>, budget: Arc<BackgroundBudget>) -> Self {
        Self(Arc::new(Inner { pace, budget, state: Mutex::default(), waiting: Notify::new() }))
    }

    /// Starts an audit of the current base in `engine`. Call it right after the entry at `index` is applied.
    pub(crate) fn begin(&self, engine: &Arc<dyn Engine>, range: RangeId, index: u64, audit: Audit) {
        let Audit { format } = audit;
        let mut state = self.state();
        if format != AUDIT_FORMAT {
            let why = format!(
                "this replica computes checksums in format {AUDIT_FORMAT}, but the audit needs format {format}"
            );
            state.record(index, AuditOutcome::Skipped(why));
            return;
        }
        let (pace, budget) = (Arc::clone(&self.0.pace), Arc::clone(&self.0.budget));
        let mut checksum = checksum_base(Arc::clone(engine), range, pace, budget).boxed();
        // The first poll only takes the snapshot.
        if let Some(outcome) = (&mut checksum).now_or_never() {
            state.record(index, outcome);
            return;
        }
        state.record(index, AuditOutcome::InProgress);
        if let Some((older, _)) = state.next.replace((index, checksum)) {
            let why = format!("replaced by the audit at index {index}");
            state.record(older, AuditOutcome::Skipped(why));
        }
        drop(state);
        self.0.waiting.notify_one();
    }

    /// The outcome of the audit at `index`; `None` if this replica has not applied it since it was started.
    pub(crate) fn outcome(&self, index: u64) -> Option<AuditOutcome> {
        self.state().outcomes.get(&index).cloned()
    }

    /// Runs the queued audits, one at a time. Never returns.
    pub(crate) async fn run(self) {
        loop {
            let next = self.state().next.take();
            match next {
                Some((index, checksum)) => {
                    let outcome = checksum.await;
                    self.state().record(index, outcome);
                }
                None => self.0.waiting.notified().await,
            }
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock()
    }
}

impl State {
    fn record(&mut self, index: u64, outcome: AuditOutcome) {
        self.outcomes.insert(index, outcome);
        while self.outcomes.len() > OUTCOMES_KEPT {
            self.outcomes.pop_first();
        }
    }
}

/// Computes the checksum of a range's base, from a snapshot that the first poll takes.
async fn checksum_base(
    engine: Arc<dyn Engine>,
    range: RangeId,
    pace: Arc<Pace>,
    budget: Arc<BackgroundBudget>,
) -> AuditOutcome {
    let bytes = Arc::new(AtomicUsize::new(0));
    let mut slices = read_slices(Arc::clone(&engine), range, Arc::clone(&bytes)).boxed();
    let mut outcome = (&mut slices).now_or_never();
    futures::pending!();
    loop {
        if let Some(outcome) = outcome {
            return outcome;
        }
        let slice = move || ((&mut slices).now_or_never(), slices);
        (outcome, slices) = offload(&*engine, Lane::Background, slice).await;
        if outcome.is_none() {
            let bytes = bytes.load(Ordering::Relaxed);
            pace.pass(bytes).await;
            budget.spend(Work::Audit, bytes).await;
            tokio::task::yield_now().await;
        }
    }
}

/// The first poll takes a snapshot. Each later poll reads one slice, and stores its size in `bytes`. This is a
/// future so that it can own both the engine and a snapshot that borrows it. It never wakes its caller.
async fn read_slices(
    engine: Arc<dyn Engine>,
    range: RangeId,
    bytes: Arc<AtomicUsize>,
) -> AuditOutcome {
    let view = engine.snapshot_in(Tier::Bulk);
    futures::pending!();
    let read = async {
        let meta = Reader::new(range, &*view).map_err(io::Error::other)?.meta().clone();
        let mut auditor = Auditor::new(range);
        let spans = image_spans(&meta);
        let rows = spans.into_iter().flat_map(|span| view.scan(Column::Base, span.scan()));
        let mut slice = (0, 0);
        for row in rows {
            let (key, value) = row.map_err(io::Error::other)?;
            auditor.add(&key, &value).map_err(io::Error::other)?;
            slice = (slice.0 + 1, slice.1 + key.len() + value.len());
            if slice.0 >= SLICE.0 || slice.1 >= SLICE.1 {
                bytes.store(slice.1, Ordering::Relaxed);
                futures::pending!();
                slice = (0, 0);
            }
        }
        Ok::<_, io::Error>(auditor.finish())
    };
    match read.await {
        Ok(audited) => AuditOutcome::Done(audited),
        Err(error) => AuditOutcome::Unreadable(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use latitude_range::{Range, RangeMeta, Staged};
    use latitude_storage::memory::{MemoryDisk, MemoryEngine};
    use latitude_storage::{Batch, key};
    use latitude_types::{ClientId, KeySpan, KeyspaceId};

    use super::*;

    const RANGE: RangeId = RangeId(4);
    const AUDIT: Audit = Audit { format: AUDIT_FORMAT };

    fn store() -> Arc<dyn Engine> {
        let engine = MemoryEngine::open(&MemoryDisk::new()).expect("a store in memory opens");
        let meta = RangeMeta::new(RANGE, KeyspaceId(16), KeySpan::all(), 1024, false);
        let mut staged = Staged::new(&engine);
        Range::create(&meta, &mut staged);
        engine.write(staged.into_batch()).expect("the disk has space");
        Arc::new(engine)
    }

    fn put(engine: &Arc<dyn Engine>, row_key: Vec<u8>, row: &[u8]) {
        let mut batch = Batch::new();
        batch.put(Column::Base, row_key, row.to_vec());
        engine.write(batch).expect("the disk has space");
    }

    fn id_window_key(client: u16) -> Vec<u8> {
        let mut id = [0; 16];
        id[..2].copy_from_slice(&client.to_be_bytes());
        key::local::id_window(RANGE, ClientId(id))
    }

    /// Runs all queued audits.
    async fn run_queued(audits: &Audits) {
        let run = audits.clone().run();
        assert!(tokio::time::timeout(std::time::Duration::from_secs(60), run).await.is_err());
    }

    fn done(audits: &Audits, index: u64) -> Audited {
        match audits.outcome(index) {
            Some(AuditOutcome::Done(audited)) => audited,
            other => panic!("{index}: {other:?}"),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_audit_reads_the_base_as_of_its_entry() {
        let (engine, audits) = (store(), Audits::new(Arc::new(Pace::new(1 << 20)), Arc::default()));
        audits.begin(&engine, RANGE, 7, AUDIT);
        put(&engine, id_window_key(1), b"later");
        assert_eq!(audits.outcome(7), Some(AuditOutcome::InProgress));
        run_queued(&audits).await;
        assert_eq!(done(&audits, 7).rows, 1);
        audits.begin(&engine, RANGE, 9, AUDIT);
        run_queued(&audits).await;
        assert_eq!(done(&audits, 9).rows, 2);
        assert_ne!(done(&audits, 9).checksum, done(&audits, 7).checksum);
        assert_eq!(audits.outcome(8), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_long_audit_yields_to_other_tasks() {
        let (engine, audits) = (store(), Audits::new(Arc::new(Pace::new(1 << 20)), Arc::default()));
        let rows = 5 * SLICE.0 as u16;
        (0..rows).for_each(|client| put(&engine, id_window_key(client), &[1; 64]));
        audits.begin(&engine, RANGE, 7, AUDIT);
        let mut run = audits.clone().run().boxed();
        for _ in 0..5 {
            assert_eq!((&mut run).now_or_never(), None);
            assert_eq!(audits.outcome(7), Some(AuditOutcome::InProgress));
            tokio::time::advance(std::time::Duration::from_secs(1)).await;
        }
        drop(tokio::time::timeout(std::time::Duration::from_secs(60), run).await);
        assert_eq!(done(&audits, 7).rows, u64::from(rows) + 1);
        assert!(audits.0.budget.spent(Work::Audit) > u64::from(rows) * 64);
    }

    #[tokio::test(start_paused = true)]
    async fn a_newer_audit_replaces_the_queued_one_and_old_outcomes_are_dropped() {
        let (engine, audits) = (store(), Audits::new(Arc::new(Pace::new(1 << 20)), Arc::default()));
        (1..=3).for_each(|index| audits.begin(&engine, RANGE, index, AUDIT));
        run_queued(&audits).await;
        let replaced = AuditOutcome::Skipped("replaced by the audit at index 2".into());
        assert_eq!(audits.outcome(1), Some(replaced));
        done(&audits, 3);
        for index in 4..=20 {
            audits.begin(&engine, RANGE, index, AUDIT);
            run_queued(&audits).await;
        }
        assert_eq!(audits.outcome(3), None);
        assert_eq!(audits.state().outcomes.len(), OUTCOMES_KEPT);
        done(&audits, 20);
    }

    #[tokio::test(start_paused = true)]
    async fn an_unknown_format_and_an_unreadable_base_are_reported() {
        let (engine, audits) = (store(), Audits::new(Arc::new(Pace::new(1 << 20)), Arc::default()));
        audits.begin(&engine, RANGE, 1, Audit { format: AUDIT_FORMAT + 1 });
        assert!(matches!(audits.outcome(1), Some(AuditOutcome::Skipped(_))));
        put(&engine, key::local::meta(RANGE), b"garbage");
        audits.begin(&engine, RANGE, 2, AUDIT);
        run_queued(&audits).await;
        assert!(matches!(audits.outcome(2), Some(AuditOutcome::Unreadable(_))));
    }
}
