//! Violations, and the checks that find them.

use std::cell::RefCell;
use std::fmt;
use std::panic::{self, AssertUnwindSafe};
use std::sync::Once;

/// A check of a run. Its name is stable: tables of injected bugs and old reports name checks by it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Check {
    /// No clock is above its durable bound.
    Bound,
    /// A request's clock is merged before it has an effect, and a reply's is read after everything that it reports.
    Merged,
    /// Applied commit timestamps increase.
    Stamps,
    /// No entry commits below a closed timestamp.
    Closed,
    /// Reported and acknowledged local writes are durable.
    Frontier,
    /// Watermarks cover only stored deltas.
    Held,
    /// A delta is visible only with its dependencies.
    Shown,
    /// Each id takes effect once.
    Ids,
    /// The base is a function of the log alone.
    Replicas,
    /// Applied entries are durable on a quorum.
    Committed,
    /// A leadership and an index identify one entry in all logs of a range.
    LogMatching,
    /// A leader has every entry that was applied before.
    Leader,
    /// A leader never truncates its log.
    AppendOnly,
    /// An entry that was applied anywhere stays in every log until it is applied there.
    Kept,
    /// A vote never regresses.
    Vote,
    /// All replicas apply the same entry at an index.
    StateMachine,
    /// An acknowledged write was applied, and is not lost.
    Durability,
    /// A node whose clock is far ahead is fenced.
    Clocks,
    /// Strict operations are linearizable, key by key.
    Linearizable,
    /// All operations fit into one total order across keys.
    Sequential,
    /// No effect is visible without its causes, across keys and sessions.
    Causal,
    /// One causal reply holds its own causes.
    Causes,
    /// A session reads its own writes, and its reads are monotonic.
    Sessions,
    /// A read sees every write that was acknowledged before its staleness bound.
    Staleness,
    /// Every reply is well-formed and possible, and a fault explains every error.
    Answers,
    /// Reads use only the configured read mode.
    Proofs,
    /// After the faults, every range serves requests in time.
    Served,
    /// In a cut, each node serves the requests that the contract promises.
    Available,
    /// An operation ends by its deadline.
    Deadline,
    /// After the faults, replicas converge.
    ReplicasEqual,
    /// After the faults, every node gets the newest directory.
    Directories,
    /// Local reads at every node end up equal to strict ones, and nothing is left unfolded.
    Convergence,
    /// A counter is the sum of its adds.
    Counter,
    /// A set has exactly the elements that were added and not removed.
    Set,
    /// No value vanishes before its expiry, stays too long, or returns.
    Expiry,
    /// A lock has one holder at a time, and fences rise.
    Locks,
    /// A watcher's state equals the base at each mark, and no event repeats or goes back.
    Watches,
    /// Transactions are atomic, and a read of several keys has one moment.
    Moments,
    /// A node raised an alarm: it detected a violation of its own invariants.
    Alarm,
    /// A node stopped with a fatal error that no fault explains.
    Stopped,
    /// Something panicked.
    Panic,
    /// The same seed gives the same run.
    Determinism,
    /// An error of the simulation itself, which proves nothing about the database.
    Simulation,
}

impl Check {
    /// Its short name.
    pub fn name(self) -> &'static str {
        match self {
            Self::Bound => "INV-1",
            Self::Merged => "INV-2",
            Self::Stamps => "INV-3",
            Self::Closed => "INV-4",
            Self::Frontier => "INV-5",
            Self::Held => "INV-6",
            Self::Shown => "INV-7",
            Self::Ids => "INV-8",
            Self::Replicas => "INV-9",
            Self::Committed => "committed",
            Self::LogMatching => "log matching",
            Self::Leader => "leader completeness",
            Self::AppendOnly => "leader append-only",
            Self::Kept => "committed stays",
            Self::Vote => "vote",
            Self::StateMachine => "state machine safety",
            Self::Durability => "durability",
            Self::Clocks => "clocks",
            Self::Linearizable => "linearizable",
            Self::Sequential => "sequential",
            Self::Causal => "causal",
            Self::Causes => "causes",
            Self::Sessions => "sessions",
            Self::Staleness => "staleness",
            Self::Answers => "answers",
            Self::Proofs => "proofs",
            Self::Served => "served",
            Self::Available => "available",
            Self::Deadline => "deadline",
            Self::ReplicasEqual => "replicas equal",
            Self::Directories => "directories",
            Self::Convergence => "convergence",
            Self::Counter => "counter",
            Self::Set => "set",
            Self::Expiry => "expiry",
            Self::Locks => "locks",
            Self::Watches => "watches",
            Self::Moments => "moments",
            Self::Alarm => "alarm",
            Self::Stopped => "stopped",
            Self::Panic => "panic",
            Self::Determinism => "determinism",
            Self::Simulation => "simulation",
        }
    }

    /// A violation that this check found.
    pub fn found(self, message: impl Into<String>) -> Violation {
        Violation { check: self, message: message.into() }
    }
}

impl fmt::Display for Check {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// A broken rule.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Violation {
    /// The check that found it.
    pub check: Check,
    /// The description.
    pub message: String,
}

impl Violation {
    /// Extracts the violation at the root of an error, with the error's context. Any other error becomes a
    /// [`Check::Simulation`].
    pub fn of(error: &anyhow::Error) -> Self {
        let mut check = Check::Simulation;
        let described = error.chain().map(|part| match part.downcast_ref::<Self>() {
            Some(found) => {
                check = found.check;
                found.message.clone()
            }
            None => part.to_string(),
        });
        let message = described.collect::<Vec<_>>().join(": ");
        check.found(message)
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.check, self.message)
    }
}

impl std::error::Error for Violation {}

thread_local! {
    /// The message of the first panic on this thread, while panics are caught.
    static PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Runs a closure, and reports the first panic as a violation, even one in a task of a simulated host.
pub(crate) fn catch<T>(run: impl FnOnce() -> Result<T, Violation>) -> Result<T, Violation> {
    static HOOKED: Once = Once::new();
    HOOKED.call_once(|| {
        let before = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            // A host that panics makes its runtime panic, which would hide the reason.
            PANIC.with_borrow_mut(|first| first.get_or_insert_with(|| info.to_string()).len());
            before(info);
        }));
    });
    PANIC.take();
    match panic::catch_unwind(AssertUnwindSafe(run)) {
        Ok(result) => result,
        Err(_) => Err(Check::Panic.found(PANIC.take().unwrap_or_default())),
    }
}

#[cfg(test)]
mod tests {
    use anyhow::{Context, anyhow};

    use super::*;

    #[test]
    fn an_error_keeps_the_check_it_is_about_under_any_context() {
        let found = Check::Stamps.found("r4 applies 3 after 5");
        let plain = anyhow::Error::new(found.clone());
        assert_eq!(Violation::of(&plain), found);
        let more = Err::<(), _>(plain).context("after 3 s").unwrap_err();
        let described = Violation::of(&more);
        assert_eq!(
            (described.check, &*described.message),
            (Check::Stamps, "after 3 s: r4 applies 3 after 5")
        );
        assert_eq!(described.to_string(), "INV-3: after 3 s: r4 applies 3 after 5");
        assert_eq!(Violation::of(&anyhow!("no host")).check, Check::Simulation);
    }

    #[test]
    fn a_panic_is_a_violation_with_the_first_panic_message() {
        let caught = catch::<()>(|| {
            let _ = panic::catch_unwind(|| panic!("the cause"));
            panic!("the consequence");
        });
        let found = caught.unwrap_err();
        assert_eq!(found.check, Check::Panic);
        assert!(found.message.contains("the cause"), "{found}");
        assert_eq!(catch(|| Ok(1)), Ok(1));
    }
}
