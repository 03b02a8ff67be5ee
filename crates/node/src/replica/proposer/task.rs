//! The loop of a proposer. It handles one event at a time, which orders its timestamps.
//!
//! ```text
//!   a proposal ─▶ admit: no room, or a pause? ─▶ gather ─▶ stamp ─▶ append ─▶ in flight ─▶ settle
//! ```
//!
//! Two proofs rest on these steps:
//!
//! 1. An entry counts as open from before its timestamp until it is settled. So an idle proposer gives each later entry
//!    a later timestamp ([`Proposer::is_idle`](super::Proposer::is_idle)).
//! 2. No barrier is taken between an entry's timestamp and its count. So the entries below a barrier are exactly the
//!    first `proposed` ones (INV-4).

use std::collections::BTreeSet;
use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use latitude_consensus::LeaderToken;
use latitude_range::Body;
use latitude_types::RangeId;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until};

use super::batch::{Batch, Proposal, gather};
use super::budget::ROOM_MIN;
use super::stamper::Stamper;
use super::{BarrierRequest, EntryBudget, Settled, travel_time};
use crate::cluster::peers::Peers;
use crate::host::Host;
use crate::host::distances::SAME_SITE;
use crate::replica::errors::into_error;
use crate::replica::prompt_commits::PromptCommits;

/// The limit of entries in flight if a commit takes less than [`FAST_COMMIT`], and if it takes longer.
const IN_FLIGHT: (usize, usize) = (2, 16);
/// The limit while an early Finish is in flight. Transactions on one key cannot share an entry.
const IN_FLIGHT_EARLY: usize = 64;
const FAST_COMMIT: Duration = Duration::from_millis(5);

pub(super) struct Task {
    pub(super) stamper: Stamper,
    pub(super) peers: Peers,
    pub(super) host: Arc<Host>,
    pub(super) prompt_commits: Arc<PromptCommits>,
    pub(super) budget: Arc<EntryBudget>,
    pub(super) waiting: mpsc::UnboundedReceiver<Proposal>,
    pub(super) barrier_requests: mpsc::UnboundedReceiver<BarrierRequest>,
    pub(super) settle: watch::Sender<Settled>,
    pub(super) open: Arc<AtomicUsize>,
    pub(super) in_flight: InFlight,
    /// The head of the queue, if it has been taken and must wait.
    pub(super) held: Option<Proposal>,
    /// Whether `held` waits for a cut. The task goes on replying and taking barriers meanwhile.
    pub(super) is_paused: bool,
}

/// The entries that Raft has, by their number.
pub(super) struct InFlight {
    entries: FuturesUnordered<BoxFuture<'static, Outcome>>,
    numbers: BTreeSet<u64>,
    /// A moving average. Until the first commit, the distance alone decides the limit.
    commit_takes: Duration,
    /// The last entry with an early Finish.
    last_early: Option<u64>,
    /// The time of the last progress, or of the last check for a stall.
    moved: Instant,
    /// Whether the entries have stalled, and Raft would reject new ones.
    refuses: bool,
}

/// The end of an entry in flight.
struct Outcome {
    number: u64,
    /// `None` if it has failed.
    took: Option<Duration>,
    /// Its leadership, if another leader may still commit it.
    lost_under: Option<LeaderToken>,
}

impl InFlight {
    pub(super) fn new() -> Self {
        Self {
            entries: FuturesUnordered::new(),
            numbers: BTreeSet::new(),
            commit_takes: FAST_COMMIT,
            last_early: None,
            moved: Instant::now(),
            refuses: false,
        }
    }

    fn is_full(&self, round_trip: Duration) -> bool {
        let limit = match self.last_early {
            Some(number) if self.numbers.contains(&number) => IN_FLIGHT_EARLY,
            _ => in_flight_max(self.commit_takes, round_trip),
        };
        self.entries.len() >= limit
    }
}

impl Task {
    /// Runs until all handles of the proposer are gone.
    pub(super) async fn run(mut self) {
        let stalls_after = self.stamper.group.settings().election_timeout_max;
        let gate = Arc::clone(&self.stamper.gate);
        loop {
            let InFlight { moved, refuses, .. } = self.in_flight;
            let (is_drained, has_deferred) =
                (self.in_flight.entries.is_empty(), self.stamper.deferred.is_some());
            let is_full = has_deferred || self.in_flight.is_full(self.peers.distance_max());
            let takes_proposal = !self.is_paused && (!is_full || refuses);
            let batch = tokio::select! {
                biased;
                Some(outcome) = self.in_flight.entries.next(), if !is_drained => {
                    self.settle(outcome);
                    None
                }
                Some((notes, answer)) = self.barrier_requests.recv() => {
                    if let Some(notes) = notes {
                        self.stamper.notes.open(&notes);
                    }
                    drop(answer.send(self.stamper.barrier().await));
                    None
                }
                () = ready(()), if has_deferred && is_drained => self.stamper.deferred.take(),
                () = gate.opened(), if self.is_paused => {
                    self.is_paused = false;
                    None
                }
                first = next(&mut self.held, &mut self.waiting), if takes_proposal => match first {
                    Some(first) => self.admit(first, is_full).and_then(|first| self.gather(first)),
                    None => return,
                },
                // Count from `moved`, not from now: barrier requests would otherwise postpone the check forever.
                () = sleep_until(moved + stalls_after), if is_full && !refuses => {
                    self.in_flight.refuses = self.stamper.refusal().is_some();
                    self.in_flight.moved = Instant::now();
                    None
                }
            };
            if let Some(batch) = batch {
                self.propose(batch).await;
            }
        }
    }

    /// Returns a proposal if it can begin an entry now. Otherwise it waits at the head of the queue, or fails.
    fn admit(&mut self, first: Proposal, is_full: bool) -> Option<Proposal> {
        if is_full {
            // Raft rejects new proposals but keeps those in flight. Fail this one now. Otherwise it would
            // wait behind them and time out with an unknown outcome, although it was never proposed.
            match self.stamper.refusal() {
                Some(error) => first.fail(&error),
                None => (self.in_flight.refuses, self.held) = (false, Some(first)),
            }
            return None;
        }
        if self.stamper.gate.is_paused() {
            (self.is_paused, self.held) = (true, Some(first));
            return None;
        }
        Some(first)
    }

    /// Adds the queued proposals that fit into the range's share of the budget.
    fn gather(&mut self, first: Proposal) -> Option<Batch> {
        let group = &self.stamper.group;
        let room = || match group.range() {
            RangeId::META => usize::MAX,
            range => self.budget.room(range, travel_time(group, &self.peers), Instant::now()),
        };
        gather(first, &mut self.held, &mut self.waiting, room)
    }

    /// Stamps an entry, and hands it to Raft.
    async fn propose(&mut self, mut batch: Batch) {
        let range = self.stamper.group.range();
        let is_charged = batch.cost > ROOM_MIN && range != RangeId::META;
        let charge = is_charged.then(|| self.budget.charge(range, Instant::now()));
        self.pace_followers(&batch.body);
        let number = self.stamper.proposed;
        if batch.has_early_finish() {
            self.in_flight.last_early = Some(number);
        }

        self.open.fetch_add(1, Ordering::SeqCst);
        let stamp = self.stamper.stamp(&mut batch, self.in_flight.entries.is_empty()).await;
        let Batch { body, answers, walks, .. } = batch;
        let appended = match stamp {
            Ok(stamp) => self.stamper.append(body, walks, stamp).await,
            Err(error) => Err(error),
        };
        let (commit_ts, done) = match appended {
            Ok(appended) => appended,
            Err(error) => {
                self.open.fetch_sub(1, Ordering::SeqCst);
                return answers.fail(&error);
            }
        };
        self.stamper.proposed += 1;

        let (started, token) = (Instant::now(), self.stamper.stamped_under);
        let ended = async move {
            let (took, lost_under) = match done.await {
                Ok(appended) => {
                    answers.succeed(appended, commit_ts);
                    (Some(started.elapsed()), None)
                }
                Err(error) => {
                    let error = into_error(range, error);
                    answers.fail(&error);
                    (None, token.filter(|_| error.may_have_applied()))
                }
            };
            drop(charge);
            Outcome { number, took, lost_under }
        };
        self.in_flight.numbers.insert(number);
        self.in_flight.moved = started;
        self.in_flight.entries.push(ended.boxed());
    }

    /// Counts an entry, and sends it to all followers at once if a request is likely to wait for them.
    fn pace_followers(&self, body: &Body) {
        let group = &self.stamper.group;
        let is_awaited = match body {
            Body::Write(write) => {
                self.host.metrics.observe_entry(write.operations.len());
                self.prompt_commits.admits(group.range(), write.operations.len(), Instant::now())
            }
            Body::Sweep(_) | Body::Purge(_) => false,
            // Until followers apply it, the child of a split has no quorum.
            _ => true,
        };
        if is_awaited {
            group.pause_batching();
        }
    }

    /// Publishes the end of an entry to the barriers that wait for it.
    fn settle(&mut self, Outcome { number, took, lost_under }: Outcome) {
        let in_flight = &mut self.in_flight;
        (in_flight.refuses, in_flight.moved) = (false, Instant::now());
        in_flight.numbers.remove(&number);
        self.open.fetch_sub(1, Ordering::SeqCst);
        self.settle.send_modify(|settled| {
            settled.count = in_flight.numbers.first().copied().unwrap_or(self.stamper.proposed);
            settled.lost_under = settled.lost_under.max(lost_under);
        });
        if let Some(took) = took {
            // It follows a change, and forgets an outlier, within a few commits.
            in_flight.commit_takes = (in_flight.commit_takes * 3 + took) / 4;
        }
    }
}

async fn next(
    held: &mut Option<Proposal>,
    waiting: &mut mpsc::UnboundedReceiver<Proposal>,
) -> Option<Proposal> {
    match held.take() {
        Some(proposal) => Some(proposal),
        None => waiting.recv().await,
    }
}

/// The limit of entries in flight. Between nearby nodes a slow commit indicates load, which more and smaller
/// entries would only increase.
pub(super) fn in_flight_max(commit_takes: Duration, round_trip: Duration) -> usize {
    if commit_takes < FAST_COMMIT || round_trip < SAME_SITE { IN_FLIGHT.0 } else { IN_FLIGHT.1 }
}
