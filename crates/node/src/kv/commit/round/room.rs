//! Lets the bytes that a transaction frees in some ranges of a full keyspace pay for those that it adds in others.
//!
//! ```text
//!   Prepare ─┬─ parts that add nothing: yes ─┬─▶ Measure ─▶ sum ≤ 0? ─▶ Prepare, with the bytes granted
//!            └─ other parts: no vote ────────┘
//! ```
//!
//! Only a part that has voted yes can pay. Its keys are locked, so no other write frees the same bytes, and it applies
//! its deletes if any range applies a put.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use latitude_range::{Attempt, Step};
use latitude_types::{Error, KeyspaceId};
use tokio::time::Instant;

use super::{Phase, Round};
use crate::kv::commit::delivery::deliver;
use crate::kv::commit::message::{Call, Room, Served};
use crate::kv::commit::part::Part;
use crate::kv::commit::request::Commit;

/// A grant is repeated if a range splits, or a row changes, before it is used.
const GRANTS_MAX: usize = 3;

impl Round<'_> {
    /// Sends the Prepares. Returns when the votes decide the outcome, or a part has failed, with the error for the client.
    ///
    /// A rejection by a full keyspace is provisional until a measurement has confirmed it: another part may pay.
    pub(in crate::kv::commit) async fn prepare(
        &mut self,
        commit: &Commit,
        attempt: &Attempt,
        until: Instant,
    ) -> Option<Error> {
        let phase = Phase::Prepare(commit, attempt);
        self.run(phase, until, |round| round.ends_prepares()).await;
        for _ in 0..GRANTS_MAX {
            if self.ends_prepares() || self.refused().next().is_none() {
                break;
            }
            let growths = match self.measure(commit, attempt, until).await {
                Ok(growths) => growths,
                // The transaction may well fit, so this is the error for the client.
                Err(error) => return Some(error),
            };
            let fits = self.grant(&growths);
            // Even without bytes, a part can report a condition that fails.
            if fits || !commit.conditions.is_empty() {
                self.run(phase, until, |round| round.ends_prepares()).await;
            }
            if !fits {
                return self.error();
            }
        }
        let mut errors = self.replies.values().filter_map(|reply| reply.as_ref()?.as_ref().err());
        errors.find(|error| !error.is_keyspace_full).cloned()
    }

    /// Whether no further vote is needed, or one will not come.
    fn ends_prepares(&self) -> bool {
        let failures = self.replies.values().flatten().filter(|reply| reply.is_err()).count();
        self.outcome().is_some() || failures > self.refused().count()
    }

    /// The parts that a full keyspace has rejected.
    fn refused(&self) -> impl Iterator<Item = &Part> {
        self.replies.iter().filter_map(|(part, reply)| {
            let error = reply.as_ref()?.as_ref().err()?;
            error.is_keyspace_full.then_some(part)
        })
    }

    /// The bytes that each part adds, in the keyspaces that have rejected one.
    async fn measure(
        &self,
        commit: &Commit,
        attempt: &Attempt,
        until: Instant,
    ) -> Result<BTreeMap<Part, i64>, Error> {
        let ask = |whole: &Part, piece: Part| {
            let call = Call {
                header: self.header.clone(),
                keyspace: piece.keyspace,
                step: Step::Prepare(Box::new(commit.prepare(&piece, attempt))),
                token: None,
                timeout: Duration::ZERO,
                room: Room::Measure,
                checks_reads: false,
            };
            let (whole, served) =
                (whole.clone(), deliver(self.kv, call, piece.keys[0].clone(), until));
            async move { (whole, piece, served.await) }
        };
        let full: BTreeSet<KeyspaceId> = self.refused().map(|part| part.keyspace).collect();
        let (mut running, mut growths) = (FuturesUnordered::new(), BTreeMap::new());
        for part in self.replies.keys() {
            if full.contains(&part.keyspace) {
                running.push(ask(part, part.clone()));
            }
        }
        while let Some((whole, piece, served)) = running.next().await {
            match served? {
                Served::Growth(bytes) => *growths.entry(whole).or_default() += bytes,
                Served::SplitAt(key) => {
                    for half in piece.split_at(&key) {
                        running.push(ask(&whole, half));
                    }
                }
                Served::Voted(_) | Served::Merged(_) => {
                    unreachable!("a measurement proposes nothing")
                }
            }
        }
        Ok(growths)
    }

    /// Grants each rejected part its bytes if its keyspace does not grow, and otherwise none. Returns whether all fit.
    fn grant(&mut self, growths: &BTreeMap<Part, i64>) -> bool {
        let refused: BTreeSet<Part> = self.refused().cloned().collect();
        let mut sums: BTreeMap<KeyspaceId, i64> = BTreeMap::new();
        for (part, bytes) in growths {
            let least = if refused.contains(part) { 0 } else { i64::MIN };
            *sums.entry(part.keyspace).or_default() += least.max(*bytes);
        }
        let fits = sums.values().all(|sum| *sum <= 0);
        let granted = refused.into_iter().map(|part| {
            let bytes = if fits { u32::try_from(growths[&part]).unwrap_or(0) } else { 0 };
            (part, bytes)
        });
        self.granted_bytes = granted.collect();
        fits
    }
}
