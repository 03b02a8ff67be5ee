//! The operations of a client. Each is recorded at its invocation and its completion, and checked immediately
//! where possible.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::Result;
use latitude_checker::history::{Extras, MicroOp, Value, Version};
use latitude_checker::mixed::Folded;
use latitude_client::{
    CasOutcome, Error, Expected, Keyspace, Level, Proof, Reason, Receipt, Role, Scan, WriteTime,
};
use latitude_probe::Mark;
use latitude_range::Content;
use latitude_types::{CommitTimestamp, Key, Writer};
use rand::seq::IndexedRandom;

use super::{Client, NO_PANIC, OpOutcome, Shared};
use crate::cluster::ClientHost;
use crate::violation::Check;

/// The largest number of keys in a scan.
const SCANNED_MAX: u32 = 4;

/// The number of times that a replica has lacked a cause whose origin was unreachable.
#[derive(Clone, Copy)]
struct Outages(u64);

impl Outages {
    fn now() -> Self {
        Self(Mark::CauseSurveyed.count())
    }

    /// The details of an operation that began at this count, and ends now.
    fn extras(self) -> Extras {
        Extras { in_outage: Self::now().0 > self.0, ..Extras::default() }
    }
}

impl Shared {
    /// Reads a key. The outer `None` means that the read failed.
    pub(super) async fn read(
        &self,
        host: &ClientHost,
        keyspace: &Keyspace,
        client: &mut Client,
        at: u32,
        level: Level,
        is_final: bool,
    ) -> Result<Option<Option<i64>>> {
        let key = self.workload.key(at);
        let read = |value| vec![MicroOp::Read { key: key.clone(), value }];
        let extras = Extras { is_final, ..client.extras(level) };
        let bound = self.bound(level);
        let keyspace = match bound {
            Some(bound) if level == Level::Sequential => {
                &keyspace.clone().with_max_staleness(bound)
            }
            _ => keyspace,
        };
        host.log(&format!("{} reads {key} {level}, no staler than {bound:?}", client.process));
        self.recorder.invoke(client.process, nanos(host), read(Value::Absent), extras)?;
        let (sent, outages) = (host.now(), Outages::now());
        match keyspace.get(&key).await {
            Ok(answer) => {
                if let Some(bound) = bound {
                    let seen = answer.value.as_ref().map(|value| &value.version);
                    self.freshness.seen(at, sent, bound, seen)?;
                }
                if let Some(value) = answer.value.as_ref().filter(|_| level == Level::Strict) {
                    // Strict reads never regress, regardless of when local writes are folded.
                    self.freshness.written(at, host.now(), &value.version);
                }
                if let Some(receipt) = &answer.receipt {
                    self.count_by_follower(receipt);
                    if receipt.proof == Some(Proof::Lease) {
                        self.by_lease.fetch_add(1, Ordering::Relaxed);
                    }
                    if let (Some((_, index)), Some(time)) = (receipt.log, receipt.as_of)
                        && is_log(level)
                    {
                        host.on_receipt(receipt.range, index, time);
                    }
                }
                let version = answer.value.as_ref().and_then(|value| version(&value.version));
                let value = answer.value.map(|value| decode(&value.bytes)).transpose()?;
                host.log(&format!("{} has read {key} = {value:?}", client.process));
                let seen = value.map_or(Value::Absent, Value::Integer);
                let extras = Extras { version, is_final, ..outages.extras() };
                self.recorder.ok(client.process, nanos(host), read(seen), extras)?;
                Ok(Some(value))
            }
            Err(error) => {
                host.log(&format!("{} could not read: {error}", client.process));
                expected(&error)?;
                self.recorder.fail(client.process, nanos(host), Extras::default())?;
                Ok(None)
            }
        }
    }

    fn count_by_follower(&self, receipt: &Receipt) {
        let [reads, writes] = &self.by_followers;
        let count = match (receipt.role, receipt.proof) {
            (Some(Role::Follower), Some(Proof::ReadIndex)) => reads,
            (Some(Role::Follower), Some(Proof::Committed)) => writes,
            _ => return,
        };
        count.fetch_add(1, Ordering::Relaxed);
    }

    /// Scans some keys, beginning with `from`.
    ///
    /// A scan of several ranges is not one snapshot, so the history records a separate read of each key, each
    /// by a process that has taken over the client's token.
    pub(super) async fn scan(
        &self,
        host: &ClientHost,
        keyspace: &Keyspace,
        client: &mut Client,
        from: u32,
        level: Level,
    ) -> Result<()> {
        let until = (from + SCANNED_MAX).min(self.workload.keys);
        let (start, end) = (self.workload.key(from), self.workload.key(until));
        host.log(&format!("{} scans {start}..{end} {level}", client.process));
        let mut readers = Vec::new();
        for at in from..until {
            let (process, key) = (self.recorder.process(), self.workload.key(at));
            let token_from = client.token_from.or(Some(client.process));
            let level = Some(level.to_string());
            let extras = Extras { level, token_from, ..Extras::default() };
            let read = vec![MicroOp::Read { key: key.clone(), value: Value::Absent }];
            self.recorder.invoke(process, nanos(host), read, extras)?;
            readers.push((at, process, key));
        }
        let (sent, outages) = (host.now(), Outages::now());
        let page = match keyspace.scan(Scan::span(&start, &end)).await {
            Ok(answer) => answer.value,
            Err(error) => {
                host.log(&format!("{} could not scan: {error}", client.process));
                expected(&error)?;
                for (_, process, _) in readers {
                    self.recorder.fail(process, nanos(host), Extras::default())?;
                }
                return Ok(());
            }
        };
        let rows: BTreeMap<_, _> = page.rows.iter().map(|row| (&row.key[..], row)).collect();
        if page.next.is_some()
            || rows.len() < page.rows.len()
            || !page.rows.is_sorted_by_key(|row| &row.key)
        {
            let message = format!("a scan of {start}..{end} gave {:?}", page);
            return Err(Check::Answers.found(message).into());
        }
        for (at, process, key) in readers {
            let row = rows.get(key.as_bytes());
            if level == Level::Strict {
                self.freshness.seen(at, sent, Duration::ZERO, row.map(|row| &row.version))?;
            }
            let value = row.map(|row| decode(&row.value)).transpose()?;
            host.log(&format!("{process} has scanned {key} = {value:?}"));
            let version = row.and_then(|row| version(&row.version));
            let value = value.map_or(Value::Absent, Value::Integer);
            let extras = Extras { version, ..outages.extras() };
            self.recorder.ok(process, nanos(host), vec![MicroOp::Read { key, value }], extras)?;
        }
        Ok(())
    }

    /// The staleness bound of a read: zero if it is strict, otherwise often none.
    fn bound(&self, level: Level) -> Option<Duration> {
        match level {
            Level::Strict => return Some(Duration::ZERO),
            Level::Sequential => {}
            Level::Causal | Level::Eventual => return None,
        }
        let mut random = self.random.lock().expect(NO_PANIC);
        let bounds = [None, None, Some(0), Some(30), Some(300), Some(2_000)];
        bounds.choose(&mut *random).copied().flatten().map(Duration::from_millis)
    }

    pub(super) async fn write(
        &self,
        host: &ClientHost,
        keyspace: &Keyspace,
        client: &mut Client,
        at: u32,
        level: Level,
    ) -> Result<OpOutcome> {
        let key = self.workload.key(at);
        let value = self.next_value.fetch_add(1, Ordering::Relaxed);
        let write = vec![MicroOp::Write { key: key.clone(), value }];
        let extras = client.extras(level);
        self.record_sent(at, value);
        host.log(&format!("{} writes {key} = {value} {level}", client.process));
        self.recorder.invoke(client.process, nanos(host), write.clone(), extras)?;
        match keyspace.put(&key, self.workload.encode(value)).await {
            Ok(answer) => {
                host.acknowledged(&answer.value);
                answer.receipt.iter().for_each(|receipt| self.count_by_follower(receipt));
                // A local write enters the log later.
                if is_log(level) {
                    self.freshness.written(at, host.now(), &answer.value);
                }
                self.wrote(host, client, at, write, &answer.value, Extras::default())
            }
            Err(error) => self.failed(host, client, &error),
        }
    }

    pub(super) async fn delete(
        &self,
        host: &ClientHost,
        keyspace: &Keyspace,
        client: &mut Client,
        at: u32,
        level: Level,
    ) -> Result<OpOutcome> {
        let key = self.workload.key(at);
        let delete = vec![MicroOp::Delete { key: key.clone() }];
        let extras = client.extras(level);
        host.log(&format!("{} deletes {key} {level}", client.process));
        self.recorder.invoke(client.process, nanos(host), delete.clone(), extras)?;
        self.freshness.deletes(at);
        match keyspace.delete(&key).await {
            Ok(answer) => {
                host.acknowledged(&answer.value);
                // A local delete enters the log at an unknown later time, so it stays in flight.
                if is_log(level) {
                    self.freshness.deleted(at, host.now(), &answer.value);
                }
                self.wrote(host, client, at, delete, &answer.value, Extras::default())
            }
            Err(error) => {
                let result = self.failed(host, client, &error)?;
                if matches!(result, OpOutcome::Failed) {
                    self.freshness.not_deleted(at);
                }
                Ok(result)
            }
        }
    }

    pub(super) async fn compare(
        &self,
        host: &ClientHost,
        keyspace: &Keyspace,
        client: &mut Client,
        at: u32,
        from: Option<i64>,
        level: Level,
    ) -> Result<OpOutcome> {
        let key = self.workload.key(at);
        let to = self.next_value.fetch_add(1, Ordering::Relaxed);
        let compare = vec![MicroOp::CompareAndSet { key: key.clone(), from, to }];
        let extras = client.extras(level);
        self.record_sent(at, to);
        host.log(&format!("{} sets {key} from {from:?} to {to} {level}", client.process));
        self.recorder.invoke(client.process, nanos(host), compare.clone(), extras)?;
        let encode = |value| self.workload.encode(value);
        let condition = from.map_or(Expected::Absent, |from| Expected::Value(encode(from).into()));
        let outages = Outages::now();
        let answer = keyspace.compare_and_set(&key, condition, Some(encode(to).into())).await;
        match answer.map(|answer| answer.value) {
            Ok(CasOutcome::Applied { version: written }) => {
                host.acknowledged(&written);
                self.freshness.written(at, host.now(), &written);
                self.wrote(host, client, at, compare, &written, outages.extras())
            }
            Ok(CasOutcome::Mismatch { found }) => {
                let version = found.as_ref().and_then(version);
                let extras = Extras { version, ..Extras::default() };
                host.log(&format!("{} found another value in {key}", client.process));
                self.recorder.mismatch(client.process, nanos(host), extras)?;
                Ok(OpOutcome::Ok)
            }
            Err(error) => self.failed(host, client, &error),
        }
    }

    /// Records an acknowledged write with this version.
    fn wrote(
        &self,
        host: &ClientHost,
        client: &Client,
        at: u32,
        write: Vec<MicroOp>,
        written: &WriteTime,
        extras: Extras,
    ) -> Result<OpOutcome> {
        let extras = Extras { version: version(written), ..extras };
        let key = self.workload.key(at);
        host.wrote(client.seen, written);
        host.log(&format!("{} has changed {key} at {:?}", client.process, extras.version));
        self.record_written(at, client);
        self.recorder.ok(client.process, nanos(host), write, extras)?;
        Ok(OpOutcome::Ok)
    }

    /// Records a failure. After an unknown outcome the client continues as a new process, with the session
    /// state of the last reply.
    fn failed(&self, host: &ClientHost, client: &mut Client, error: &Error) -> Result<OpOutcome> {
        host.log(&format!("{} failed: {error}", client.process));
        expected(error)?;
        if error.may_have_applied() {
            let process = self.recorder.info(client.process, nanos(host), Extras::default())?;
            client.token_from = Some(std::mem::replace(&mut client.process, process));
            return Ok(OpOutcome::Unknown);
        }
        self.recorder.fail(client.process, nanos(host), Extras::default())?;
        Ok(OpOutcome::Failed)
    }
}

/// Converts a version for the history. Versions of log writes are comparable across keys.
pub(crate) fn version(version: &WriteTime) -> Option<Version> {
    let WriteTime { time, writer, sequence } = *version;
    Some(Version(match writer {
        // At equal timestamps a log write is above a local one. An entry's own writes are above the deltas
        // that it folds.
        Writer::Node(node) => vec![time.0, 1, u64::from(node.0), 1, sequence],
        Writer::Client(client) => {
            let client = u128::from_be_bytes(client.0);
            vec![time.0, 0, (client >> 64) as u64, client as u64, sequence]
        }
    }))
}

/// Converts the log positions of folded local writes for the history.
pub(super) fn folded(winners: Vec<(WriteTime, Key, Content, CommitTimestamp)>) -> Vec<Folded> {
    let of = |(at, (written, key, content, commit_ts)): (
        usize,
        (WriteTime, Key, Content, CommitTimestamp),
    )| {
        let value = match content {
            Content::Plain(bytes) => Some(decode(&bytes).ok()?),
            Content::Deleted => None,
            Content::Live(_) | Content::Counter(_) => return None,
        };
        let place = vec![commit_ts.time.0, 1, u64::from(commit_ts.node.0), 0, at as u64];
        let key = String::from_utf8_lossy(key.as_bytes()).into_owned();
        Some(Folded { key, value, version: version(&written)?, place: Version(place) })
    };
    // The applications have other keys.
    let winners = winners.into_iter().filter(|(_, key, ..)| key.as_bytes().starts_with(b"k"));
    winners.enumerate().filter_map(of).collect()
}

fn is_log(level: Level) -> bool {
    matches!(level, Level::Strict | Level::Sequential)
}

/// Fails for the errors that no fault can explain.
pub(super) fn expected(error: &Error) -> Result<()> {
    tracing::debug!(%error, "an operation failed");
    match error.reason {
        Reason::Internal | Reason::Malformed | Reason::ArgumentInvalid => {
            Err(Check::Answers.found(format!("no fault explains this error: {error}")).into())
        }
        _ => Ok(()),
    }
}

pub(super) fn nanos(host: &ClientHost) -> u64 {
    host.now().as_nanos() as u64
}

fn decode(bytes: &[u8]) -> Result<i64> {
    let text = String::from_utf8_lossy(bytes);
    text.trim_end()
        .parse()
        .map_err(|_| Check::Answers.found(format!("no client wrote {text:?}")).into())
}
