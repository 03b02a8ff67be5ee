//! Decides how a request is served, from its level.

use latitude_types::{Error, Level, Reason, Result};

/// The kind of a request, as far as levels depend on it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Operation {
    /// Get or scan.
    Read,
    /// An unconditional write.
    Write,
    /// A write that depends on the current value: compare-and-set, put-if-absent, add within bounds.
    ConditionalWrite,
}

/// The consistency settings of a keyspace. The default level can always be served.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct KeyspaceLevels {
    default: Level,
    log_only: bool,
}

/// The level and route that serve a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Plan {
    /// The level of the reply: the requested one, or the default.
    pub level: Level,
    /// The route.
    pub route: Route,
}

/// The path that a request takes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Route {
    /// Proposed to the range's log; acknowledged after commit and apply.
    ThroughLog,
    /// Waits for one read-index round that starts after the read's arrival, then until the replica has
    /// applied the resulting index.
    ReadIndex,
    /// Read from a nearby replica, once its closed timestamp has reached the session timestamp.
    ClosedTime,
    /// Accepted durably by the nearest origin, and folded into the log later. A causal write waits until its
    /// session's dependencies are visible.
    LocalWrite,
    /// Read from base and overlay of a nearby replica, once the session's dependencies are visible.
    CausalRead,
    /// Read from base and overlay of a nearby replica, without waiting.
    EventualRead,
}

impl KeyspaceLevels {
    /// Creates the settings.
    ///
    /// - `default`: the level of requests that specify none.
    /// - `log_only`: local writes are excluded, so none can bypass a lock or a bound.
    pub fn new(default: Level, log_only: bool) -> Self {
        Self { default, log_only }
    }

    /// The level of a request that specifies none.
    pub fn default_level(self) -> Level {
        self.default
    }
}

/// Plans `operation` at the requested `level`, or at the default if that is `None`.
///
/// A conditional write without a level is strict, independent of the keyspace's default, because a condition
/// is evaluated at one position in the log.
///
/// # Errors
///
/// - [`Reason::LevelNotForCondition`]: a condition at causal or eventual.
/// - [`Reason::ArgumentInvalid`]: a write at causal or eventual in a log-only keyspace.
pub fn plan(operation: Operation, level: Option<Level>, keyspace: KeyspaceLevels) -> Result<Plan> {
    let is_write = operation != Operation::Read;
    let level = match (level, operation) {
        (Some(level), _) => level,
        (None, Operation::ConditionalWrite) => Level::Strict,
        // The default for reads of a log-only keyspace may be a local level.
        (None, Operation::Write) if keyspace.log_only && !keyspace.default.writes_through_log() => {
            Level::Strict
        }
        (None, _) => keyspace.default,
    };
    if operation == Operation::ConditionalWrite && !level.writes_through_log() {
        return Err(Error::new(
            Reason::LevelNotForCondition,
            format!(
                "a conditional write must go through the Raft log and cannot be {level}: \
                 use strict or sequential, or omit the level"
            ),
        ));
    }
    if is_write && keyspace.log_only && !level.writes_through_log() {
        return Err(Error::new(
            Reason::ArgumentInvalid,
            format!(
                "the keyspace is log-only and accepts no {level} write: \
                 use strict or sequential, or omit the level"
            ),
        ));
    }
    let route = match level {
        Level::Strict | Level::Sequential if is_write => Route::ThroughLog,
        Level::Causal | Level::Eventual if is_write => Route::LocalWrite,
        Level::Strict => Route::ReadIndex,
        Level::Sequential => Route::ClosedTime,
        Level::Causal => Route::CausalRead,
        Level::Eventual => Route::EventualRead,
    };
    Ok(Plan { level, route })
}

#[cfg(test)]
mod tests {
    use super::*;

    const OPERATIONS: [Operation; 3] =
        [Operation::Read, Operation::Write, Operation::ConditionalWrite];

    #[test]
    fn a_request_gets_its_own_level_or_an_error() {
        for log_only in [false, true] {
            let keyspace = KeyspaceLevels::new(Level::Strict, log_only);
            for operation in OPERATIONS {
                for level in Level::ALL {
                    match plan(operation, Some(level), keyspace) {
                        Ok(plan) => assert_eq!(plan.level, level),
                        Err(error) => {
                            assert!(!error.may_have_applied() && !error.is_retryable());
                        }
                    }
                }
            }
        }
    }

    #[test]
    fn a_write_goes_through_the_log_exactly_if_its_level_does() {
        for default in Level::ALL {
            let keyspace = KeyspaceLevels::new(default, false);
            let write = plan(Operation::Write, None, keyspace).unwrap();
            assert_eq!(write.route == Route::ThroughLog, default.writes_through_log());
            let condition = plan(Operation::ConditionalWrite, None, keyspace).unwrap();
            assert_eq!((condition.level, condition.route), (Level::Strict, Route::ThroughLog));
        }
    }

    /// Pitfall 31: only in such a keyspace a bound or a lock holds against all clients.
    #[test]
    fn no_local_write_passes_into_a_log_only_keyspace() {
        let keyspace = KeyspaceLevels::new(Level::Strict, true);
        for level in [Level::Causal, Level::Eventual] {
            assert!(plan(Operation::Write, Some(level), keyspace).is_err());
            assert!(plan(Operation::Read, Some(level), keyspace).is_ok());
        }
        let keyspace = KeyspaceLevels::new(Level::Causal, true);
        assert_eq!(plan(Operation::Write, None, keyspace).unwrap().level, Level::Strict);
        assert_eq!(plan(Operation::Read, None, keyspace).unwrap().level, Level::Causal);
    }
}
