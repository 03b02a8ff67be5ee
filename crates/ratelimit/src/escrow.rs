//! One node's part of one limit: its share of the tokens, and the bucket if it is the home.

use std::mem::take;
use std::time::Duration;

use latitude_types::{Allowance, Rate};

use crate::Bucket;

/// A share is at most the tokens of this time. It is refilled when half is left, which lasts for a round trip between
/// continents. Limits below 2 tokens a second have no shares, and are exact.
const SHARE_LASTS: Duration = Duration::from_millis(500);
/// Demand is counted in windows of this length.
const WINDOW: Duration = Duration::from_secs(1);
/// A node repeats the home's refusal for at most this long without asking again.
const REFUSAL_LASTS: Duration = Duration::from_secs(1);
/// A share that is not used for this long is dropped.
const IDLE: Duration = Duration::from_secs(60);

/// A node's request to the home.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Fetch {
    /// Tokens that are spent already.
    pub owed: u64,
    /// Tokens for a request that waits: all or none.
    pub need: u64,
    /// Tokens for the node's share: as many as the home can spare.
    pub want: u64,
}

/// The home's answer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Grant {
    /// The answer to [`Fetch::need`].
    pub allowance: Allowance,
    /// The part of [`Fetch::want`] that is given.
    pub share: u64,
}

/// What a request for tokens leads to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Step {
    /// This node knows the answer.
    Done(Allowance),
    /// Send this to the home, and pass its answer to [`Escrow::answered`].
    Ask(Fetch),
}

/// One node's part of one limit.
#[derive(Clone, Debug)]
pub struct Escrow {
    rate: Rate,
    /// Used while this node is the home.
    bucket: Bucket,
    /// Used while this node reaches no home.
    alone: Option<Bucket>,
    share: u64,
    owed: u64,
    is_refilling: bool,
    /// When the current window began, and the demand in it and in the one before.
    window: Duration,
    demand: [u64; 2],
    /// The last answer of the home: when it came, and for how many tokens.
    heard: Option<(Duration, u64, Allowance)>,
}

impl Escrow {
    /// The part of a node that has not used the limit yet.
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
            heard: None,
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
            None => Step::Ask(Fetch { owed: take(&mut self.owed), need: tokens, want: 0 }),
        }
    }

    /// Takes in the answer to a [`Step::Ask`], and returns the answer to the request.
    pub fn answered(&mut self, now: Duration, fetch: Fetch, grant: Grant) -> Allowance {
        self.heard = Some((now, fetch.need, grant.allowance));
        Allowance { retry_after: grant.allowance.retry_after, ..self.estimate(now) }
    }

    /// Counts tokens whose number is known only after the request was served.
    pub fn charge(&mut self, now: Duration, tokens: u64) {
        self.count(now, tokens);
        self.owed = self.owed.saturating_add(tokens);
        self.settle();
    }

    /// What to send to the home in the background, if the share runs low or tokens are owed. Its answer must reach
    /// [`Escrow::refilled`].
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

    /// Takes in the answer to [`Escrow::refill`].
    pub fn refilled(&mut self, now: Duration, grant: Grant) {
        self.is_refilling = false;
        self.share = self.share.saturating_add(grant.share);
        self.settle();
        if self.refused(now, u64::MAX).is_none() {
            self.heard = Some((now, 0, grant.allowance));
        }
    }

    /// Whether tokens were spent that the home has not been told of.
    pub fn owes(&self) -> bool {
        self.owed > 0
    }

    /// Answers as the home.
    pub fn grant(&mut self, now: Duration, fetch: Fetch) -> Grant {
        grant(&mut self.bucket, now, fetch)
    }

    /// Answers in the place of a home that is not reached, from this node's part of the rate.
    pub fn grant_alone(&mut self, now: Duration, fetch: Fetch, nodes: usize) -> Grant {
        let parts = nodes.try_into().unwrap_or(u16::MAX);
        // The number of nodes may have changed since the last time.
        self.alone.take_if(|bucket| bucket.full_after(now).is_zero());
        let bucket = self.alone.get_or_insert_with(|| Bucket::part(self.rate, parts));
        grant(bucket, now, Fetch { want: 0, ..fetch })
    }

    /// What is left, as far as this node knows.
    pub fn estimate(&self, now: Duration) -> Allowance {
        let burst = self.rate.burst();
        let (remaining, reset_after) =
            self.heard.map_or((burst, Duration::ZERO), |(at, _, told)| {
                let passed = now.saturating_sub(at);
                let refilled = if told.is_allowed() { self.rate.tokens_in(passed) } else { 0 };
                (told.remaining.saturating_add(refilled), told.reset_after.saturating_sub(passed))
            });
        let remaining = burst.min(remaining.saturating_add(self.share));
        Allowance { retry_after: None, remaining, reset_after }
    }

    /// Whether it can be dropped: a new one would allow no more.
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

    /// The time to wait, if the home has just refused so many tokens or fewer.
    fn refused(&self, now: Duration, tokens: u64) -> Option<Duration> {
        let (at, need, told) = self.heard?;
        let (passed, wait) = (now.saturating_sub(at), told.retry_after?);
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
    // The last tokens are for requests that wait, at any node.
    let share = fetch.want.min(bucket.remaining(now) / 2);
    bucket.charge(now, share);
    let (remaining, reset_after) = (bucket.remaining(now), bucket.full_after(now));
    Grant { allowance: Allowance { retry_after, remaining, reset_after }, share }
}
