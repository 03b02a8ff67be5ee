//! Hedged reads: a read that takes unusually long also goes to the next replica, and the first success wins.
//!
//! After Dean and Barroso: *The Tail at Scale* (CACM 2013).

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use latitude_rpc::pb::v1;
use latitude_types::Result;
use tokio::time::{Instant, sleep};

use super::Run;
use super::attempt::Attempt;
use crate::net::link::{Flight, Reach, Unanswered, is_success};
use crate::net::pace::Median;
use crate::net::routes::Route;

/// A read is hedged after this multiple of its usual time, but not before the minimum.
const DELAY_FACTOR: u32 = 3;
const DELAY_MIN: Duration = Duration::from_millis(5);
const DOWNLOAD_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// This many reads pay for one hedge, so hedges add at most 5 % of requests.
const READS_PER_HEDGE: u32 = 20;
/// The most hedges that a client can save up.
const SAVED_MAX: u32 = 256;
/// These are kept for reads that have waited twice the delay. Otherwise jitter could use up the budget, and leave
/// none for a replica that stops.
const RESERVED: u32 = 64;

/// The reads that have not paid for a hedge yet.
#[derive(Debug, Default)]
pub(crate) struct Budget(AtomicU32);

impl Budget {
    fn earn(&self) {
        if self.0.load(Relaxed) < SAVED_MAX * READS_PER_HEDGE {
            self.0.fetch_add(1, Relaxed);
        }
    }

    /// Pays for a hedge, if `kept` more remain afterwards.
    fn spend(&self, kept: u32) -> bool {
        let pay = |reads: u32| {
            reads.checked_sub(READS_PER_HEDGE).filter(|left| *left >= kept * READS_PER_HEDGE)
        };
        self.0.try_update(Relaxed, Relaxed, pay).is_ok()
    }

    /// Hedges would deepen an overload, so a refusal for load forfeits them.
    pub(super) fn forfeit(&self) {
        self.0.store(0, Relaxed);
    }
}

impl Run<'_> {
    /// Whether this is the first attempt of a read that any replica can serve.
    pub(super) fn may_hedge(&self, route: &Route) -> bool {
        self.client.hedges.is_some()
            && self.attempts == 1
            && !self.call.write
            && !self.call.takes_pin
            && self.moment().is_none()
            && !self.wants_leader(route)
    }

    /// Waits for the reply to a read, and sends the read to the next replica if it takes longer than `usual`. Only
    /// the first node can make it fail.
    pub(super) async fn wait_hedged(
        &self,
        attempt: &Attempt,
        flight: &mut Flight,
        usual: &Median,
        timeout: Duration,
    ) -> Result<Result<v1::Reply>, Unanswered> {
        let (route, node, link) = (&*attempt.route, attempt.node, Arc::clone(flight.link()));
        let (began, frames) = (Instant::now(), link.frames_received());
        let hedge = async {
            let budget = self.client.hedges.as_ref()?;
            budget.earn();
            let delay = (usual.get()? * DELAY_FACTOR).max(DELAY_MIN);
            sleep(delay).await;
            // A second copy would compete for the bandwidth that delays the first.
            while link.is_downloading() {
                sleep(delay.max(DOWNLOAD_CHECK_INTERVAL)).await;
            }
            let others = self.untried(route).filter(|other| *other != node);
            let other = others.min_by_key(|other| self.rank(*other))?;
            let to =
                self.client.link_of(other).ok().filter(|to| to.reach(other) != Reach::Fails)?;
            if !budget.spend(RESERVED) {
                sleep(delay).await;
                budget.spend(0).then_some(())?;
            }
            // A hedge never queues.
            let permit = to.window.try_enter(attempt.data_len)?;
            let command = self.command(attempt, (self.call.operation)(route));
            let mut hedge = to.send(command, Some(permit), Some(other), self.deadline).ok()?;
            hedge.reply().await.ok().filter(is_success)
        };
        let reply = tokio::select! {
            biased;
            reply = self.wait(attempt, flight, timeout) => reply,
            Some(reply) = hedge => {
                link.pace.lost_after.store(frames + 1, Relaxed);
                Ok(Ok(reply))
            }
        };
        usual.observe(began.elapsed());
        reply
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hedges_are_at_most_a_twentieth_of_the_reads() {
        let budget = Budget::default();
        let read = |kept| {
            budget.earn();
            budget.spend(kept)
        };
        assert_eq!((0..10_000).filter(|_| read(RESERVED)).count(), 500 - RESERVED as usize);
        assert!(budget.spend(0));
        budget.forfeit();
        assert_eq!((0..1_000).filter(|_| read(0)).count(), 50);
    }
}
