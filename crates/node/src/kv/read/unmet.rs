//! Waits for the local writes and log entries that a session or a result depends on, and requests them.

use std::pin::pin;
use std::time::Duration;

use latitude_probe::{InjectedBug, Mark};
use latitude_types::{Dependencies, Error, NodeId, OriginTimestamps, Reason, Timestamp};
use tokio::time::{Instant, timeout_at};

use crate::host::stages::Stage;
use crate::kv::{Kv, quorum};
use crate::replica::handle::Replica;
use crate::streams::{unfinished, unmet_logs};

/// A dependency that this node lacks.
pub(crate) enum Unmet {
    /// Local writes of this origin.
    Stream(NodeId),
    /// Log entries of these ranges, or the proof that there are none.
    Logs(Vec<Replica>),
    /// The decisions of this coordinator up to this time, or else their Finishes in this replica.
    Commit(NodeId, Timestamp, Replica),
}

/// The subjects of [`Unmet::error`].
pub(crate) const SESSION: &str = "the session";
pub(super) const RESULT: &str = "the result of this read";

/// The most ranges that an error names.
const NAMED_RANGES_MAX: usize = 8;

impl Unmet {
    /// A dependency that is not visible on this node, or that one of these replicas does not hold.
    pub(crate) fn on_node(kv: &Kv, deps: &Dependencies, holders: &[Replica]) -> Option<Self> {
        // The logs come first, because they define the set of origins (pitfall 12).
        Self::of_logs(kv, deps).or_else(|| {
            for handle in deps.log.iter().filter_map(|entry| kv.replicas.get(entry.range)) {
                kv.sync_origins(&handle);
            }
            let mut places = [None].into_iter().chain(holders.iter().map(Some));
            places.find_map(|handle| Self::of_streams(kv, handle, &deps.seen))
        })
    }

    /// The replicas on this node that lack a log entry.
    pub(super) fn of_logs(kv: &Kv, deps: &Dependencies) -> Option<Self> {
        let logs = unmet_logs(&kv.replicas, deps);
        (!logs.is_empty()).then_some(Self::Logs(logs))
    }

    /// A local write or a decision that is not readable in a replica, or not visible on this node if that is `None`.
    pub(super) fn of_streams(
        kv: &Kv,
        handle: Option<&Replica>,
        seen: &OriginTimestamps,
    ) -> Option<Self> {
        let unseen = kv.streams.unreadable(handle.map(Replica::id), seen);
        unseen.map(|it| Self::Stream(it.origin)).or_else(|| Self::of_decisions(kv, handle, seen))
    }

    /// Like [`Self::of_streams`], for the decisions alone.
    pub(super) fn of_decisions(
        kv: &Kv,
        handle: Option<&Replica>,
        seen: &OriginTimestamps,
    ) -> Option<Self> {
        kv.streams.late_decisions(handle.map(Replica::id), seen).find_map(|(coordinator, time)| {
            // A range with a record is never quiet.
            let replicas = handle.map_or_else(|| kv.replicas.awake(), |it| vec![it.clone()]);
            Some(Self::Commit(coordinator, time, unfinished(&replicas, coordinator, time)?.clone()))
        })
    }

    /// Resolves once a missing Finish is applied, and otherwise never.
    async fn finished(&self) {
        if let Self::Commit(coordinator, time, handle) = self
            && !InjectedBug::DecisionNeedsStream.is_on()
        {
            let mut locks = handle.group.locks();
            if locks.wait_for(|locks| !locks.has_unfinished(*coordinator, *time)).await.is_ok() {
                return;
            }
        }
        std::future::pending().await
    }

    pub(super) fn error(&self, dependent: &str) -> Error {
        let what = match self {
            Self::Stream(origin) => {
                format!("local writes from {origin} that have not reached this node")
            }
            Self::Commit(coordinator, _, handle) => format!(
                "a transaction of {coordinator} whose outcome has not reached range {} on this node",
                handle.id()
            ),
            Self::Logs(ranges) => {
                let named = ranges.iter().take(NAMED_RANGES_MAX);
                let mut names =
                    named.map(|handle| handle.id().to_string()).collect::<Vec<_>>().join(", ");
                if ranges.len() > NAMED_RANGES_MAX {
                    names += &format!(" and {} more", ranges.len() - NAMED_RANGES_MAX);
                }
                format!("log entries of range {names} that this node may not have applied yet")
            }
        };
        Error::new(
            Reason::ReplicaBehind,
            format!("{dependent} depends on {what}: try another replica"),
        )
    }
}

/// Waits until the ranges have reached new closed timestamps, or until `unmet` lacks no log any more. The missing entries
/// are usually in flight, and arrive a round trip before a closed timestamp. Returns false after a failure.
async fn advance_logs(ranges: &[Replica], unmet: &impl Fn() -> Option<Unmet>) -> bool {
    let mut closed = pin!(futures::future::join_all(
        ranges.iter().map(|handle| async move { handle.catch_up().await.ok().map(drop) })
    ));
    // All ranges must advance, so it is enough to watch one at a time.
    let mut watched = ranges[0].clone();
    loop {
        // Read before the check, so that no entry is missed.
        let next = watched.group.applied_position().0.index + 1;
        let Some(Unmet::Logs(mut left)) = unmet() else { return true };
        if left[0].id() != watched.id() {
            watched = left.swap_remove(0);
            continue;
        }
        tokio::select! {
            biased;
            closed = &mut closed => return closed.iter().all(Option::is_some),
            applied = watched.group.applied(next) => if applied.is_err() {
                return false;
            }
        }
    }
}

/// The limits of one wait.
#[derive(Clone, Copy)]
pub(crate) struct Waiter<'a> {
    pub(crate) kv: &'a Kv,
    pub(crate) give_up: Instant,
    /// Whether a wait for a log fails at once if its range has no quorum.
    pub(crate) needs_quorum: bool,
}

impl Waiter<'_> {
    /// Waits until `unmet` returns `None`. `dependent` is the subject of the error.
    pub(crate) async fn until_met(
        self,
        dependent: &str,
        unmet: impl Fn() -> Option<Unmet>,
    ) -> Result<(), Error> {
        let give_up = self.give_up;
        let mut nudged: Option<NodeId> = None;
        loop {
            // Subscribe before the check, so that no change is missed.
            let mut changes = self.kv.streams.changes();
            let Some(missing) = unmet() else { return Ok(()) };
            let _waiting = Stage::Dependency.begin();
            match &missing {
                Unmet::Stream(_) | Unmet::Commit(..) => Mark::WaitsForStream.hit(),
                Unmet::Logs(_) => Mark::WaitsForLogs.hit(),
            }
            match &missing {
                Unmet::Stream(origin) | Unmet::Commit(origin, ..) => {
                    if nudged != Some(*origin) {
                        self.kv.streams.nudge(&self.kv.cluster, *origin);
                        nudged = Some(*origin);
                    }
                    let changed = async {
                        tokio::select! {
                            biased;
                            _ = changes.changed() => {}
                            () = missing.finished() => {}
                        }
                    };
                    if timeout_at(give_up, changed).await.is_err() {
                        return Err(missing.error(dependent));
                    }
                    self.kv.streams.advance_visible(&self.kv.replicas);
                }
                Unmet::Logs(ranges) => {
                    let has_no_quorum =
                        |handle: &Replica| quorum::missing(&self.kv.cluster, handle).is_some();
                    if self.needs_quorum && ranges.iter().any(has_no_quorum) {
                        return Err(missing.error(dependent));
                    }
                    let advanced = Box::pin(advance_logs(ranges, &unmet));
                    let Ok(advanced) = timeout_at(give_up, advanced).await else {
                        return Err(missing.error(dependent));
                    };
                    if !advanced {
                        let pause = Instant::now() + Duration::from_millis(20);
                        if pause >= give_up {
                            return Err(missing.error(dependent));
                        }
                        tokio::time::sleep_until(pause).await;
                    }
                }
            }
        }
    }
}
