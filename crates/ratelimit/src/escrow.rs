//! One node's state for one limit: its share of the tokens, and the bucket if the node is the home.

use std::mem::take;
use std::time::Duration;

use latitude_types::{Allowance, Rate};

use crate::Bucket;

/// A share holds at most the tokens that accrue in this time. It is refilled when half is left, which lasts
/// for an intercontinental round trip. Limits below 2 tokens a second have no shares, and are exact.
const SHARE_LASTS: Duration = Duration::from_millis(500);
/// Demand is counted in windows of this length.
const WINDOW: Duration = Duration::from_secs(1);
/// How long a node may cache a refusal from the home.
const REFUSAL_LASTS: Duration = Duration::from_secs(1);
/// A share that is not used for this long is dropped.
const IDLE: Duration = Duration::from_secs(60);

/// A node's request to the home.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Fetch {
    /// Tokens that are spent already.
    pub owed: u64,
    /// Tokens for a waiting request: all or none.
    pub need: u64,
    /// Tokens for the node's share: as many as the home can spare.
    pub want: u64,
}

/// The home's reply.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Grant {
    /// The decision on [`Fetch::need`].
    pub allowance: Allowance,
    /// The granted part of [`Fetch::want`].
    pub share: u64,
}

/// The result of [`Escrow::take`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Step {
    /// The request was decided locally.
    Done(Allowance),
    /// Send this to the home, and pass its reply to [`Escrow::on_grant`].
    Fetch(Fetch),
}

/// One node's state for one limit.
#[derive(Clone, Debug)]
pub struct Escrow {
    rate: Rate,
    /// Used while this node is the home.
    bucket: Bucket,
    /// Used while no home is reachable.
    alone: Option<Bucket>,
    share: u64,
    owed: u64,
    is_refilling: bool,
    /// The start of the current window. `demand` has the demand in this window and the previous one.
    window: Duration,
    demand: [u64; 2],
    /// The last reply from the home: its arrival time, the tokens requested, and the decision.
    last_reply: Option<(Duration, u64, Allowance)>,
}

impl Escrow {
    /// Creates the state of a node that has not used the limit yet.
    pub fn new(rate: Rate) -> Self {
        Self {
            rate,
            bucket: Bucket::new(rate),
            alone: None,
            share: 0,
            owed: 0,
            is_refilling: false,
            window: Duration::ZERO,
            demand: [0; 2],
            last_reply: None,
        }
    }

    /// Takes tokens for a request.
    pub fn take(&mut self, now: Duration, tokens: u64) -> Step {
        self.count(now, tokens);
        if tokens <= self.share {
            self.share -= tokens;
            return Step::Done(self.estimate(now));
        }
        match self.refused(now, tokens) {
            Some(wait) => Step::Done(Allowance { retry_after: Some(wait), ..self.estimate(now) }),
            None => Step::Fetch(Fetch { owed: take(&mut self.owed), need: tokens, want: 0 }),
        }
    }

    /// Records the home's reply to a [`Step::ConfirmApplied`], and returns the decision on the request.
    pub fn on_grant(&mut self, now: Duration, fetch: Fetch, grant: Grant) -> Allowance {
        self.last_reply = Some((now, fetch.need, grant.allowance));
        Allowance { retry_after: grant.allowance.retry_after, ..self.estimate(now) }
    }

    /// Counts tokens whose number is known only after the request was served.
    pub fn charge(&mut self, now: Duration, tokens: u64) {
        self.count(now, tokens);
        self.owed = self.owed.saturating_add(tokens);
        self.settle();
    }

    /// Returns a background request for the home, if the share is low or tokens are owed. The caller must
    /// pass the reply to [`Escrow::refilled`].
    pub fn refill(&mut self, now: Duration) -> Option<Fetch> {
        let most = (self.rate.burst() / 2).min(self.rate.tokens_in(SHARE_LASTS));
        let target = most.min(self.demand[0].saturating_add(self.demand[1]));
        let is_low = self.share.saturating_mul(2) < target && self.refused(now, u64::MAX).is_none();
        if self.is_refilling || !(is_low || self.owes()) {
            return None;
        }
        self.is_refilling = true;
        Some(Fetch { owed: take(&mut self.owed), need: 0, want: target.saturating_sub(self.share) })
    }

    /// Records the home's reply to [`Escrow::refill`].
    pub fn refilled(&mut self, now: Duration, grant: Grant) {
        self.is_refilling = false;
        self.share = self.share.saturating_add(grant.share);
        self.settle();
        if self.refused(now, u64::MAX).is_none() {
            self.last_reply = Some((now, 0, grant.allowance));
        }
    }

    /// Whether tokens were spent that are not reported to the home yet.
    pub fn owes(&self) -> bool {
        self.owed > 0
    }

    /// Serves a request as the home.
    pub fn grant(&mut self, now: Duration, fetch: Fetch) -> Grant {
        grant(&mut self.bucket, now, fetch)
    }

    /// Serves a request from this node's part of the rate, while the home is unreachable.
    pub fn grant_alone(&mut self, now: Duration, fetch: Fetch, nodes: usize) -> Grant {
        let parts = nodes.try_into().unwrap_or(u16::MAX);
        // The number of nodes may have changed since the last time.
        self.alone.take_if(|bucket| bucket.full_after(now).is_zero());
        let bucket = self.alone.get_or_insert_with(|| Bucket::part(self.rate, parts));
        grant(bucket, now, Fetch { want: 0, ..fetch })
    }

    /// Estimates the remaining tokens from the last reply and the local share.
    pub fn estimate(&self, now: Duration) -> Allowance {
        let burst = self.rate.burst();
        let (remaining, reset_after) =
            self.last_reply.map_or((burst, Duration::ZERO), |(at, _, reply)| {
                let passed = now.saturating_sub(at);
                let refilled = if reply.is_allowed() { self.rate.tokens_in(passed) } else { 0 };
                (reply.remaining.saturating_add(refilled), reply.reset_after.saturating_sub(passed))
            });
        let remaining = burst.min(remaining.saturating_add(self.share));
        Allowance { retry_after: None, remaining, reset_after }
    }

    /// Whether this state can be dropped, because a new one would not allow more.
    pub fn is_idle(&self, now: Duration) -> bool {
        let mut buckets = self.alone.iter().chain([&self.bucket]);
        buckets.all(|bucket| bucket.full_after(now).is_zero())
            && !(self.is_refilling || self.owes())
            && (self.share == 0 || now >= self.window + IDLE)
    }

    fn settle(&mut self) {
        let paid = self.share.min(self.owed);
        self.share -= paid;
        self.owed -= paid;
    }

    /// The time to wait, if the home recently refused this many tokens or fewer.
    fn refused(&self, now: Duration, tokens: u64) -> Option<Duration> {
        let (at, need, reply) = self.last_reply?;
        let (passed, wait) = (now.saturating_sub(at), reply.retry_after?);
        (tokens >= need && passed < wait.min(REFUSAL_LASTS)).then(|| wait - passed)
    }

    fn count(&mut self, now: Duration, tokens: u64) {
        let passed = now.saturating_sub(self.window);
        if passed >= WINDOW {
            self.demand = [0, if passed < 2 * WINDOW { self.demand[0] } else { 0 }];
            self.window = now;
        }
        self.demand[0] = self.demand[0].saturating_add(tokens);
    }
}

fn grant(bucket: &mut Bucket, now: Duration, fetch: Fetch) -> Grant {
    bucket.charge(now, fetch.owed);
    let retry_after = bucket.take(now, fetch.need).err();
    // Shares get at most half of the rest, which keeps tokens for waiting requests on all nodes.
    let share = fetch.want.min(bucket.remaining(now) / 2);
    bucket.charge(now, share);
    let (remaining, reset_after) = (bucket.remaining(now), bucket.full_after(now));
    Grant { allowance: Allowance { retry_after, remaining, reset_after }, share }
}
