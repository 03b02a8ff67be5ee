//! The negative results of the checkers for availability, causes, removes, expiry, locks, watches, banks and transactions.

/// Why a checker did not accept its records.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Problem {
    /// No correct database could have produced the records.
    #[error("{rule}\n{evidence}")]
    Violation {
        /// A short name for the anomaly.
        rule: &'static str,
        /// The records that prove it, one on each line.
        evidence: String,
    },
    /// The records break no rule, but they do not exercise the guarantee either.
    #[error("the run proves nothing: {0}")]
    Unexercised(&'static str),
}

/// Returns a violation that cites records.
pub(crate) fn violation<T>(
    rule: &'static str,
    records: &[&dyn std::fmt::Debug],
) -> Result<T, Problem> {
    let lines: Vec<String> = records.iter().map(|record| format!("  {record:?}")).collect();
    Err(Problem::Violation { rule, evidence: lines.join("\n") })
}

/// Returns `count`, unless it is zero.
pub(crate) fn exercised(count: usize, missing: &'static str) -> Result<usize, Problem> {
    if count == 0 { Err(Problem::Unexercised(missing)) } else { Ok(count) }
}

/// Reduces a result to `valid`, `unexercised` or the broken rule.
#[cfg(test)]
pub(crate) fn rule_of(result: Result<usize, Problem>) -> &'static str {
    match result {
        Ok(_) => "valid",
        Err(Problem::Unexercised(_)) => "unexercised",
        Err(Problem::Violation { rule, .. }) => rule,
    }
}
