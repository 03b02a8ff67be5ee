//! Pauses the proposals of a keyspace on this node for a cut. See `docs/internals/cuts.md`.
//!
//! ```text
//!   pause ─▶ read the clock ─ … ─▶ merge T ─▶ resume ─▶ true: no timestamp has passed the gate meanwhile
//!     └─ the limit passes, and a proposal takes a timestamp ─▶ resume ─▶ false
//! ```
//!
//! A proposal takes its timestamp first, and then compares it with the *fence*. A pause raises the fence first, and then
//! reads the clock. So a timestamp either is below that reading, or meets the fence.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use latitude_consensus::{Group, LeaderToken};
use latitude_probe::InjectedBug;
use latitude_types::{Error, KeyspaceId, NodeId, Timestamp};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use crate::host::clock::Clock;

/// A pause that its driver has not ended is forgotten this long after its limit.
const ABANDONED_AFTER: Duration = Duration::from_secs(10);

/// The driver of a cut, and its clock at the start.
pub(crate) type CutId = (NodeId, Timestamp);

/// The gate of each keyspace.
#[derive(Default)]
pub(crate) struct Gates(Mutex<BTreeMap<KeyspaceId, Arc<Gate>>>);

impl Gates {
    pub(crate) fn of(&self, keyspace: KeyspaceId) -> Arc<Gate> {
        Arc::clone(self.0.lock().entry(keyspace).or_default())
    }
}

/// All entries of a keyspace get their timestamps here.
#[derive(Default)]
pub(crate) struct Gate {
    /// [`Timestamp::MAX`] while there is a pause, and otherwise the time of the last cut.
    fence: AtomicU64,
    state: Mutex<State>,
    resumed: Notify,
}

#[derive(Default)]
struct State {
    /// The pauses that no timestamp has passed. Their limits may be over.
    pauses: BTreeMap<CutId, Pause>,
    last_cut: Timestamp,
}

/// One cut's pause.
#[derive(Clone, Copy)]
pub(crate) struct Pause {
    pub(crate) began: Instant,
    pub(crate) until: Instant,
    /// Whether a proposal has waited for it.
    pub(crate) has_held: bool,
}

impl Gate {
    /// Holds proposals until [`Self::resume`], for at most `limit`. Read the clock afterwards.
    pub(crate) fn pause(&self, cut: CutId, limit: Duration) {
        let began = Instant::now();
        self.edit(|state| {
            state.pauses.retain(|_, pause| began < pause.until + ABANDONED_AFTER);
            state.pauses.insert(cut, Pause { began, until: began + limit, has_held: false });
        });
    }

    /// Ends a pause, once the clock has merged the cut's time. `None` if a timestamp has passed it.
    pub(crate) fn resume(&self, cut: CutId, time: Timestamp) -> Option<Pause> {
        let pause = self.edit(|state| {
            state.last_cut = state.last_cut.max(time);
            state.pauses.remove(&cut)
        });
        self.resumed.notify_waiters();
        pause
    }

    /// A cut may include any entry in flight up to this time, although the entry is not committed yet.
    pub(crate) fn fence(&self) -> Timestamp {
        Timestamp(self.fence.load(Ordering::SeqCst))
    }

    /// Whether a proposal would have to wait.
    pub(crate) fn is_paused(&self) -> bool {
        self.fence() == Timestamp::MAX && self.hold().is_some()
    }

    /// Resolves once no pause is within its limit.
    pub(crate) async fn opened(&self) {
        loop {
            let resumed = self.resumed.notified();
            let Some(until) = self.hold() else { return };
            let _ = timeout_at(until, resumed).await;
        }
    }

    /// Takes a timestamp that is on a known side of every cut which names this node.
    pub(crate) async fn stamp(&self, clock: &Clock) -> Result<Timestamp, Error> {
        loop {
            let time = clock.now().await?;
            if time > self.fence() || InjectedBug::CutWithoutPause.is_on() {
                return Ok(time);
            }
            Box::pin(self.opened()).await;
            self.break_expired();
        }
    }

    /// Records that a proposal waits, and returns the last limit. `None` if it need not wait.
    fn hold(&self) -> Option<Instant> {
        let (now, mut state) = (Instant::now(), self.state.lock());
        let holding = state.pauses.values_mut().filter(|pause| now < pause.until);
        let limits = holding.map(|pause| {
            pause.has_held = true;
            pause.until
        });
        limits.max().filter(|_| !InjectedBug::CutWithoutPause.is_on())
    }

    /// Opens the gate for a timestamp. The cuts of the pauses that this ends cannot name the node.
    fn break_expired(&self) {
        let now = Instant::now();
        self.edit(|state| state.pauses.retain(|_, pause| now < pause.until));
    }

    fn edit<T>(&self, edit: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state.lock();
        let result = edit(&mut state);
        let fence = if state.pauses.is_empty() { state.last_cut } else { Timestamp::MAX };
        self.fence.store(fence.0, Ordering::SeqCst);
        result
    }
}

/// The last leadership of a replica, with a timestamp from after its election. That timestamp passes the gate like a
/// proposal. So if it is below the time of a cut that names this node, the election preceded the cut.
#[derive(Default)]
pub(crate) struct Tenure(Mutex<Option<(LeaderToken, Timestamp)>>);

impl Tenure {
    /// Returns the timestamp of a leadership. The first call takes it.
    pub(crate) async fn since(
        &self,
        token: LeaderToken,
        (group, gate, clock): (&Group, &Gate, &Clock),
    ) -> Result<Timestamp, Error> {
        let known = *self.0.lock();
        if let Some((_, since)) = known.filter(|(known, _)| *known == token) {
            return Ok(since);
        }
        // The entries of earlier leaders must be below the cut too.
        clock.merge(group.commit_ts_max().time).await?;
        let since = gate.stamp(clock).await?;
        let mut known = self.0.lock();
        if known.is_none_or(|(known, _)| known < token) {
            *known = Some((token, since));
        }
        Ok(since)
    }

    /// Takes the timestamp of each leadership at once. Otherwise the first read after each election would run twice.
    pub(super) async fn track(self: Arc<Self>, group: Group, gate: Arc<Gate>, clock: Clock) {
        let mut seen = group.leadership();
        loop {
            if let Some(token) = seen.token {
                drop(Box::pin(self.since(token, (&group, &gate, &clock))).await);
            }
            match group.leadership_changed(&seen).await {
                Ok(now) => seen = now,
                Err(_) => return,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    const LIMIT: Duration = Duration::from_millis(30);
    const FIRST: CutId = (NodeId(1), Timestamp(5));
    const SECOND: CutId = (NodeId(2), Timestamp(5));

    #[tokio::test(start_paused = true)]
    async fn a_proposal_waits_for_all_pauses_and_then_for_a_time_above_their_cuts() {
        let gate = Gate::default();
        gate.pause(FIRST, LIMIT);
        gate.pause(SECOND, LIMIT);
        let mut opened = Box::pin(gate.opened());
        assert!((&mut opened).now_or_never().is_none());
        assert!(gate.resume(SECOND, Timestamp(9)).is_some_and(|pause| pause.has_held));
        assert!((&mut opened).now_or_never().is_none() && gate.fence() == Timestamp::MAX);
        assert!(gate.resume(FIRST, Timestamp(7)).is_some());
        assert!(opened.now_or_never().is_some());
        assert_eq!(gate.fence(), Timestamp(9));
    }

    #[tokio::test(start_paused = true)]
    async fn a_pause_outlasts_its_limit_unless_a_timestamp_passes() {
        let (gate, began) = (Gate::default(), Instant::now());
        gate.pause(FIRST, LIMIT);
        gate.opened().await;
        assert_eq!(began.elapsed(), LIMIT);
        assert!(gate.resume(FIRST, Timestamp(7)).is_some());

        gate.pause(SECOND, LIMIT);
        gate.opened().await;
        gate.break_expired();
        assert_eq!(gate.fence(), Timestamp(7));
        assert!(gate.resume(SECOND, Timestamp(9)).is_none());
    }
}
