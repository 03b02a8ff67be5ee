//! The budget that all background work of a node shares.
//!
//! ```text
//!   spend(kind, bytes) ─▶ wait until that kind has no debt ─▶ the bytes become its debt
//!                                      ▲
//!   the node's rate pays all debts at once, in proportion to the weights of their kinds
//! ```
//!
//! This is generalized processor sharing. A kind gets at least its share, and the whole rate while the others are
//! idle. It waits only for its own debt, so a small job never queues behind a large job of another kind. Idle time
//! earns no burst.
//!
//! Work that a request waits for must not use the budget.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

const KINDS: usize = Work::ALL.len();

/// A kind of background work.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Work {
    /// Sending snapshots.
    Snapshot,
    /// Finding and removing due keys.
    Expiry,
    /// Finding and removing garbage.
    Sweep,
    /// Computing the checksums of replicas.
    Audit,
    /// Verifying the store's tables.
    Scrub,
}

impl Work {
    /// All kinds, in the order of their declaration.
    pub const ALL: [Self; 5] =
        [Self::Snapshot, Self::Expiry, Self::Sweep, Self::Audit, Self::Scrub];

    /// The label in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Snapshot => "snapshot",
            Self::Expiry => "expiry",
            Self::Sweep => "sweep",
            Self::Audit => "audit",
            Self::Scrub => "scrub",
        }
    }

    /// The share while all kinds are busy, in sixteenths. Snapshots get half, because they restore redundancy.
    fn weight(self) -> u32 {
        match self {
            Self::Snapshot => 8,
            Self::Expiry => 4,
            Self::Sweep => 2,
            Self::Audit | Self::Scrub => 1,
        }
    }
}

/// Limits the bytes per second of a node's background work.
#[derive(Debug)]
pub struct BackgroundBudget {
    bytes_per_second: AtomicU64,
    /// Serves the callers of each kind in order.
    queues: [tokio::sync::Mutex<()>; KINDS],
    accounts: Mutex<Accounts>,
}

#[derive(Debug, Default)]
struct Accounts {
    /// Each debt is the time that the whole rate needs to pay it, divided by the kind's weight. In that unit, all
    /// debts shrink equally fast.
    debts: [Duration; KINDS],
    /// The time of `debts`. `None` before the first use.
    paid_at: Option<Instant>,
    spent: [u64; KINDS],
    waited: [Duration; KINDS],
}

impl Default for BackgroundBudget {
    fn default() -> Self {
        Self::new(Self::DEFAULT_BYTES_PER_SECOND)
    }
}

impl BackgroundBudget {
    /// The default rate.
    pub const DEFAULT_BYTES_PER_SECOND: u64 = 64 << 20;

    /// A budget with this rate.
    pub fn new(bytes_per_second: u64) -> Self {
        Self {
            bytes_per_second: bytes_per_second.max(1).into(),
            queues: Default::default(),
            accounts: Mutex::default(),
        }
    }

    /// The limit in bytes per second.
    pub fn rate(&self) -> u64 {
        self.bytes_per_second.load(Ordering::Relaxed)
    }

    /// Changes the limit for all further bytes.
    pub fn set_rate(&self, bytes_per_second: u64) {
        self.bytes_per_second.store(bytes_per_second.max(1), Ordering::Relaxed);
    }

    /// Waits until the earlier bytes of this kind are paid, and then charges these. A cancelled call charges nothing.
    pub async fn spend(&self, work: Work, bytes: usize) {
        let _first = self.queues[work as usize].lock().await;
        while let Some(pause) = self.next_pause(work) {
            sleep(pause).await;
            self.accounts.lock().waited[work as usize] += pause;
        }
        self.charge(work, bytes);
    }

    /// Charges bytes without waiting. The next [`Self::spend`] of this kind waits for them.
    pub fn charge(&self, work: Work, bytes: usize) {
        let cost = Duration::from_secs_f64(bytes as f64 / self.rate() as f64);
        let mut accounts = self.accounts.lock();
        accounts.pay_until(Instant::now());
        accounts.debts[work as usize] += cost / work.weight();
        accounts.spent[work as usize] += bytes as u64;
    }

    /// Counts bytes of work that is too urgent for the budget. Nothing waits for them.
    pub fn record(&self, work: Work, bytes: usize) {
        self.accounts.lock().spent[work as usize] += bytes as u64;
    }

    /// The bytes that this kind has used since the node started.
    pub fn spent(&self, work: Work) -> u64 {
        self.accounts.lock().spent[work as usize]
    }

    /// How long this kind has waited since the node started.
    pub fn waited(&self, work: Work) -> Duration {
        self.accounts.lock().waited[work as usize]
    }

    /// The time until this kind has no debt, unless other kinds add some. `None`: it has none.
    fn next_pause(&self, work: Work) -> Option<Duration> {
        let mut accounts = self.accounts.lock();
        accounts.pay_until(Instant::now());
        let debt = accounts.debts[work as usize];
        let paid_meanwhile = |kind: Work| accounts.debts[kind as usize].min(debt) * kind.weight();
        (!debt.is_zero()).then(|| Work::ALL.into_iter().map(paid_meanwhile).sum())
    }
}

impl Accounts {
    fn pay_until(&mut self, now: Instant) {
        let mut elapsed = now - self.paid_at.replace(now).unwrap_or(now);
        // The shares change whenever a debt is paid off.
        while let Some(smallest) = self.debts.into_iter().filter(|debt| !debt.is_zero()).min() {
            let busy = Work::ALL.into_iter().filter(|work| !self.debts[*work as usize].is_zero());
            let weights: u32 = busy.map(Work::weight).sum();
            let paid = smallest.min(elapsed / weights);
            self.debts = self.debts.map(|debt| debt.saturating_sub(paid));
            if paid < smallest {
                return;
            }
            elapsed = elapsed.saturating_sub(paid * weights);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use futures::future::join_all;
    use tokio::time::timeout;

    use super::*;

    /// Runs a busy caller for each kind and job size. Returns the share of each kind, in sixteenths of the rate.
    async fn shares(callers: &[(Work, usize)]) -> [u64; KINDS] {
        let budget = &BackgroundBudget::new(16_000);
        let callers = callers.iter().map(|&(work, bytes)| async move {
            for _ in 0..10_000 {
                budget.spend(work, bytes).await;
            }
        });
        assert!(timeout(Duration::from_secs(100), join_all(callers)).await.is_err());
        Work::ALL.map(|work| (budget.spent(work) + 50_000) / 100_000)
    }

    #[tokio::test(start_paused = true)]
    async fn busy_kinds_share_the_rate_by_weight_whatever_their_jobs() {
        let mut callers = Work::ALL.map(|work| (work, 1_000)).to_vec();
        callers.extend([(Work::Sweep, 9_000); 20]);
        assert_eq!(shares(&callers).await, [8, 4, 2, 1, 1]);
    }

    #[tokio::test(start_paused = true)]
    async fn busy_kinds_get_the_shares_of_idle_kinds() {
        assert_eq!(shares(&[(Work::Scrub, 4_000)]).await, [0, 0, 0, 0, 16]);
        assert_eq!(shares(&[(Work::Scrub, 4_000), (Work::Audit, 1_000)]).await, [0, 0, 0, 8, 8]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_kind_waits_only_for_its_own_debt_and_idle_time_earns_no_burst() {
        let budget = BackgroundBudget::new(1_000);
        budget.spend(Work::Scrub, 1).await;
        sleep(Duration::from_secs(60)).await;
        budget.spend(Work::Scrub, 5_000).await;
        assert_eq!(budget.spend(Work::Expiry, 1_000).now_or_never(), Some(()));
        assert_eq!(budget.spend(Work::Scrub, 7).now_or_never(), None);
        budget.spend(Work::Scrub, 0).await;
        assert_eq!(budget.waited(Work::Scrub), Duration::from_secs(6));
        assert_eq!(budget.spent(Work::Scrub), 5_001, "the cancelled call is free");
    }
}
