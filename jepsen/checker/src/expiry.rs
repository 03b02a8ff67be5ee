//! Checks registers that expire: no value vanishes early, stays too long, or returns.
//!
//! ```text
//!   put ├──┤ ─────── TTL ───────▶
//!                    ◀─ early ─┤  ├─ late ─▶
//!   must be there ───┤    either way        ├─── must be gone
//! ```
//!
//! The keys get only puts, so only an expiry can remove a value. The time to check a key is quadratic in the
//! number of its operations: use many keys.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::history::Version;
use crate::problem::{exercised, violation};
use crate::{Level, Problem};

/// The tolerances of the contract.
#[derive(Clone, Debug)]
pub struct Bounds {
    /// How long before the end of its TTL a value may vanish.
    pub early: Duration,
    /// How long after the end of its TTL a read of each level may return a value. Other levels have no bound.
    pub late: BTreeMap<Level, Duration>,
}

/// The circumstances of an operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Call {
    /// The session.
    pub session: u64,
    /// The level.
    pub level: Level,
    /// When the client first sent the request.
    pub start: Duration,
    /// When the reply or the error arrived.
    pub end: Duration,
}

/// A put that was acknowledged, or whose outcome is unknown.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Put {
    /// The key.
    pub key: String,
    /// A value that no other put of this key has.
    pub value: i64,
    /// `None`: the value does not expire.
    pub ttl: Option<Duration>,
    /// `None`: the outcome is unknown.
    pub version: Option<Version>,
    /// Session, level and times.
    pub call: Call,
}

/// A successful read.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Read {
    /// The key.
    pub key: String,
    /// `None`: the key was absent.
    pub value: Option<i64>,
    /// Whether the read's replica had all acknowledged puts, including local ones.
    pub is_final: bool,
    /// Session, level and times.
    pub call: Call,
}

impl Call {
    /// Whether `later` must observe the state that this operation wrote or read, or a newer one.
    pub(crate) fn precedes(&self, later: &Self) -> bool {
        let is_same_session = self.session == later.session;
        self.end < later.start
            && match later.level {
                Level::Strict => self.level.is_log(),
                Level::Sequential => self.level.is_log() && is_same_session,
                Level::Causal => self.level >= Level::Causal && is_same_session,
                Level::Eventual => false,
            }
    }
}

/// Checks puts and reads, in any order. Returns the number of keys that a read found expired.
pub fn check(puts: &[Put], reads: &[Read], bounds: &Bounds) -> Result<usize, Problem> {
    let mut keys: BTreeMap<&str, (Vec<&Put>, Vec<&Read>)> = BTreeMap::new();
    puts.iter().for_each(|put| keys.entry(&put.key).or_default().0.push(put));
    reads.iter().for_each(|read| keys.entry(&read.key).or_default().1.push(read));
    let mut expired = 0;
    for (puts, reads) in keys.values() {
        expired += usize::from(check_key(puts, reads, bounds)?);
    }
    let found = reads.iter().filter(|read| read.value.is_some()).count();
    exercised(found, "no read returned a value")?;
    exercised(expired, "no read found a key expired")
}

/// Returns whether a read found the key expired.
fn check_key(puts: &[&Put], reads: &[&Read], bounds: &Bounds) -> Result<bool, Problem> {
    let mut found: Vec<(&Read, &Put)> = Vec::new();
    for &read in reads.iter().filter(|read| read.value.is_some()) {
        let wrote = |put: &&&Put| Some(put.value) == read.value && put.call.start <= read.call.end;
        match puts.iter().find(wrote) {
            Some(put) => found.push((read, put)),
            None => return violation("a read returned a value that was not written", &[read]),
        }
    }
    // An acknowledgement or a read proves that a put had taken effect by then.
    let acknowledged = puts.iter().filter(|put| put.version.is_some()).map(|put| (put.call, *put));
    let proofs: Vec<(Call, &Put)> =
        acknowledged.chain(found.iter().map(|(read, put)| (read.call, *put))).collect();

    for &(read, put) in &found {
        let Some((ttl, late)) = put.ttl.zip(bounds.late.get(&read.call.level)) else { continue };
        let is_overdue = |call: &Call| call.end + ttl + *late < read.call.start;
        if proofs.iter().any(|(call, proven)| proven.value == put.value && is_overdue(call)) {
            return violation("a value was read too long after its expiry", &[put, read]);
        }
    }

    let mut has_expired = false;
    for &absent in reads.iter().filter(|read| read.value.is_none()) {
        let observed = proofs.iter().filter(|(call, put)| {
            call.precedes(&absent.call) || (absent.is_final && put.version.is_some())
        });
        let Some(&(_, gone)) = observed.max_by_key(|(_, put)| &put.version) else { continue };
        // The key is absent if the winning put has expired. That may be a newer one than `gone`.
        let explains = |put: &&Put| {
            let is_due = |ttl| put.call.start + ttl <= absent.call.end + bounds.early;
            !is_older(put, gone) && put.call.start <= absent.call.end && put.ttl.is_some_and(is_due)
        };
        if !puts.iter().any(explains) {
            return violation("a value vanished before its expiry", &[gone, absent]);
        }
        let returned = found.iter().find(|(read, put)| {
            absent.call.precedes(&read.call) && (put.value == gone.value || is_older(put, gone))
        });
        if let Some(&(read, _)) = returned {
            return violation("a value returned after the key had expired", &[gone, absent, read]);
        }
        has_expired = true;
    }
    Ok(has_expired)
}

fn is_older(put: &Put, other: &Put) -> bool {
    put.version.as_ref().zip(other.version.as_ref()).is_some_and(|(put, other)| put < other)
}

#[cfg(test)]
mod tests {
    use Level::{Causal, Eventual, Sequential, Strict};

    use super::*;
    use crate::problem::rule_of;

    const EARLY: &str = "a value vanished before its expiry";
    const LATE: &str = "a value was read too long after its expiry";
    const RETURNED: &str = "a value returned after the key had expired";

    fn call(level: Level, at: u64) -> Call {
        Call { session: 0, level, start: Duration::from_secs(at), end: Duration::from_secs(at) }
    }

    /// A put whose value and version are its time.
    fn put(level: Level, at: u64, ttl: Option<u64>) -> Put {
        let (ttl, version) = (ttl.map(Duration::from_secs), Some(at.into()));
        Put { key: "k".to_owned(), value: at as i64, ttl, version, call: call(level, at) }
    }

    fn read(level: Level, at: u64, value: Option<i64>) -> Read {
        Read { key: "k".to_owned(), value, is_final: false, call: call(level, at) }
    }

    fn rule(puts: &[Put], reads: &[Read]) -> &'static str {
        let early = Duration::from_secs(2);
        let late = [Strict, Causal, Eventual].map(|level| (level, early)).into();
        rule_of(check(puts, reads, &Bounds { early, late }))
    }

    #[test]
    fn a_value_goes_within_the_bounds() {
        let puts = [put(Strict, 1, Some(10))];
        let gone = |at| rule(&puts, &[read(Strict, 2, Some(1)), read(Strict, at, None)]);
        assert_eq!([gone(8), gone(9)], [EARLY, "valid"]);
        let seen = |level, at| rule(&puts, &[read(level, at, Some(1)), read(Strict, 30, None)]);
        assert_eq!([seen(Strict, 13), seen(Strict, 14), seen(Eventual, 14)], ["valid", LATE, LATE]);
        assert_eq!(seen(Sequential, 20), "valid");
    }

    #[test]
    fn a_read_dates_a_put_with_an_unknown_outcome() {
        let puts = [Put { version: None, ..put(Strict, 1, Some(10)) }];
        let then = |read_| rule(&puts, &[read(Strict, 50, Some(1)), read_]);
        assert_eq!(
            [then(read(Strict, 63, None)), then(read(Strict, 63, Some(1)))],
            ["valid", LATE]
        );
    }

    #[test]
    fn only_a_newer_put_can_shorten_the_life_of_a_key() {
        let reads = [read(Strict, 2, Some(1)), read(Strict, 9, None)];
        assert_eq!(rule(&[put(Strict, 1, None), put(Eventual, 3, Some(5))], &reads), "valid");
        assert_eq!(rule(&[put(Strict, 1, Some(5)), put(Strict, 3, None)], &reads), EARLY);
    }

    #[test]
    fn a_local_refresh_may_arrive_late_but_must_not_be_lost() {
        let puts = [put(Strict, 1, Some(5)), put(Causal, 3, None)];
        assert_eq!(rule(&puts, &[read(Strict, 9, None), read(Strict, 20, Some(3))]), "valid");
        assert_eq!(rule(&puts, &[Read { is_final: true, ..read(Strict, 20, None) }]), EARLY);
    }

    #[test]
    fn neither_an_expired_value_nor_an_older_one_returns() {
        let puts = [put(Eventual, 1, None), put(Strict, 2, Some(10))];
        let back =
            |gone, level, value| rule(&puts, &[read(gone, 11, None), read(level, 12, value)]);
        assert_eq!(back(Strict, Sequential, Some(2)), RETURNED);
        assert_eq!(back(Strict, Strict, Some(1)), RETURNED);
        assert_eq!(back(Causal, Causal, Some(2)), RETURNED);
        // The clock hides a value from causal reads before the log removes it.
        assert_eq!(back(Causal, Sequential, Some(2)), "valid");
        let mut other_session = read(Sequential, 12, Some(2));
        other_session.call.session = 1;
        assert_eq!(rule(&puts, &[read(Strict, 11, None), other_session]), "valid");
    }

    #[test]
    fn a_value_needs_an_earlier_put() {
        for read in [read(Strict, 9, Some(7)), read(Strict, 1, Some(5))] {
            let rule = rule(&[put(Strict, 5, None)], &[read]);
            assert_eq!(rule, "a read returned a value that was not written");
        }
    }

    #[test]
    fn a_run_without_a_value_or_without_an_expiry_proves_nothing() {
        for read in [read(Strict, 2, Some(1)), read(Strict, 20, None)] {
            assert_eq!(rule(&[put(Strict, 1, Some(10))], &[read]), "unexercised");
        }
    }
}
