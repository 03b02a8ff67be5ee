//! Counters and sets. Every acknowledged add counts exactly once, at every level, with and without bounds,
//! however often it was sent. An element is in a set if and only if it was added and not removed by a client
//! that had seen it.
//!
//! Clients record these operations in a separate history, which `latitude_checker` checks.
//! `invariants/values.rs` compares them with a model after each entry, which also covers counters that are
//! reset or deleted.

use std::io::{Sink, sink};
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use bytes::Bytes;
use futures::FutureExt;
use futures::future::LocalBoxFuture;
use latitude_checker::history::{Extras, MicroOp, Operation, Value};
use latitude_checker::{History, Level as Judged, Recorder, counter, promise, set};
use latitude_client::{
    AddOutcome, Answer, Error, Held, Keyspace, Level, Session, TypedValue, wire,
};
use rand::RngExt;
use rand::seq::IteratorRandom;

use super::operations::{expected, nanos};
use super::{TIMEOUT, Workload};
use crate::cluster::{ClientHost, Cluster};
use crate::violation::Check;

const COUNTERS: &str = "sim-counters";
const SETS: &str = "sim-sets";
/// Keys of either keyspace.
const KEYS: u32 = 2;
/// The counter that is reset and deleted. It is not in the history, because the counter checker supports only
/// sums.
const RESETTABLE: &str = "t1";
/// Elements that are added repeatedly, even while clients remove them. All others are added once.
const SHARED: std::ops::Range<i64> = -3..0;
/// The shared element of [`Workload::one_element`].
const CONTENDED: i64 = -1;

/// The counters and sets, and their history.
pub(super) struct Typed {
    next: AtomicI64,
    recorder: Recorder<Sink>,
}

/// A session on counters and sets, and its process in their history.
pub(super) struct TypedSession {
    pub(super) session: Session,
    process: u64,
    /// The process whose session it continues.
    token_from: Option<u64>,
}

/// The client, session and level of an operation.
struct Call<'a> {
    host: &'a mut ClientHost,
    typed_session: &'a mut TypedSession,
    level: Level,
}

impl Call<'_> {
    fn keyspace(&self, name: &str) -> Keyspace {
        let keyspace = self.host.client.keyspace(name).with_timeout(TIMEOUT);
        keyspace.with_level(self.level).with_session(self.typed_session.session.clone())
    }
}

/// An operation in flight.
type InFlight<'a, T> = LocalBoxFuture<'a, Result<Answer<T>, Error>>;

impl Default for Typed {
    fn default() -> Self {
        Self { next: AtomicI64::new(0), recorder: Recorder::new(sink()) }
    }
}

impl Workload {
    /// Creates the keyspaces of counters and sets.
    pub(super) fn prepare_typed(
        cluster: &mut Cluster,
        like: &wire::CreateKeyspaceRequest,
    ) -> Result<()> {
        create(cluster, like, COUNTERS, wire::ValueType::Counter)?;
        create(cluster, like, SETS, wire::ValueType::Set)
    }
}

/// Every key of a counter or set, with its keyspace.
pub(super) fn split_keys() -> impl Iterator<Item = (&'static str, String)> {
    [COUNTERS, SETS]
        .into_iter()
        .flat_map(|keyspace| (0..KEYS).map(move |at| (keyspace, format!("t{at}"))))
}

/// Creates a keyspace of this type with one range.
pub(super) fn create(
    cluster: &mut Cluster,
    like: &wire::CreateKeyspaceRequest,
    name: &str,
    of: wire::ValueType,
) -> Result<()> {
    let request = wire::CreateKeyspaceRequest {
        name: name.into(),
        r#type: of as i32,
        split_at: vec![],
        ..like.clone()
    };
    cluster
        .run_client(Duration::from_secs(30), |host| async move {
            host.client.admin().create_keyspace(request).await
        })?
        .map_err(|error| anyhow!("the keyspace was not created: {error}"))?;
    Ok(())
}

/// The keys, each with its keyspace.
pub(super) fn keys() -> impl Iterator<Item = (&'static str, String)> {
    let of = |keyspace| (0..KEYS).map(move |at| (keyspace, format!("t{at}")));
    of(COUNTERS).chain(of(SETS))
}

impl Typed {
    /// A session that has seen nothing yet.
    pub(super) fn typed_session(&self) -> TypedSession {
        TypedSession { session: Session::new(), process: self.recorder.process(), token_from: None }
    }

    /// One operation on a counter or a set.
    pub(super) async fn operate(
        &self,
        host: &mut ClientHost,
        typed_session: &mut TypedSession,
        level: Level,
        one_element: bool,
    ) -> Result<()> {
        let call = &mut Call { host, typed_session, level };
        let key = format!("t{}", call.host.random.random_range(0..KEYS));
        if one_element && call.host.random.random_ratio(4, 5) {
            return match call.host.random.random_range(0..6) {
                0..3 => self.add_element(call, "t0", CONTENDED).await,
                3 => self.remove_element(call, "t0").await,
                _ => self.remove_unread(call, "t0").await,
            };
        }
        match call.host.random.random_range(0..16) {
            0..4 => self.add(call, &key).await,
            4 => self.read_counter(call, &key).await,
            5 => self.end_or_bound(call, &key).await,
            6..12 => {
                let element = match call.host.random.random() {
                    true => call.host.random.random_range(SHARED),
                    false => self.next.fetch_add(1, Ordering::Relaxed),
                };
                self.add_element(call, &key, element).await
            }
            12..14 => self.remove_element(call, &key).await,
            _ => {
                let sets = call.keyspace(SETS);
                let delete = vec![MicroOp::Delete { key: of_set(&key) }];
                let deleting = sets.delete(&key).boxed_local();
                self.invoke(call, delete.clone(), deleting, |_| Ok(Some(delete))).await?;
                Ok(())
            }
        }
    }

    async fn add(&self, call: &mut Call<'_>, key: &str) -> Result<()> {
        let amount = call.host.random.random_range(1..=9);
        let add = MicroOp::Add { key: of_counter(key), amount };
        let counters = call.keyspace(COUNTERS);
        let adding = async {
            let answer = counters.add(key, amount).await?;
            Ok(answer.map(AddOutcome::Applied))
        };
        self.add_with(call, key, add, adding.boxed_local()).await
    }

    /// A counter operation that needs the log. The first counter is never reset or deleted, so its sum stays
    /// exact.
    async fn end_or_bound(&self, call: &mut Call<'_>, key: &str) -> Result<()> {
        if !call.level.writes_through_log() {
            call.level = Level::Strict;
        }
        let counters = call.keyspace(COUNTERS);
        if key == RESETTABLE && call.host.random.random() {
            let result = match call.host.random.random() {
                true => counters.reset(key).await,
                false => counters.delete(key).await,
            };
            call.host.log(&format!("ends {key}: {:?}", result.as_ref().map(drop)));
            return result.map_or_else(|error| expected(&error), |_| Ok(()));
        }
        let random = &mut call.host.random;
        let (amount, high) = (random.random_range(1..=9), random.random_range(0..100));
        let add = MicroOp::BoundedAdd { key: of_counter(key), amount, low: i64::MIN, high };
        let adding = counters.add_within(key, amount, None, Some(high)).boxed_local();
        self.add_with(call, key, add, adding).await
    }

    /// Adds to a counter. For a log write, also records the resulting sum.
    async fn add_with(
        &self,
        call: &mut Call<'_>,
        key: &str,
        add: MicroOp,
        adding: InFlight<'_, AddOutcome>,
    ) -> Result<()> {
        if key == RESETTABLE {
            call.host.log(&format!("adds to {key}"));
            let result = adding.await;
            call.host.log(&format!("adding to {key}: {:?}", result.as_ref().map(drop)));
            return result.map_or_else(|error| expected(&error), |_| Ok(()));
        }
        let by_log = call.level.writes_through_log();
        let read = |value| MicroOp::Read { key: of_counter(key), value };
        let with = |sum| [vec![add.clone()], vec![read(sum)]].concat();
        let invoked = if by_log { with(Value::Absent) } else { vec![add.clone()] };
        self.invoke(call, invoked.clone(), adding, |outcome| match outcome {
            AddOutcome::Applied(added) if by_log => match added.sum {
                Some(sum) => Ok(Some(with(Value::Integer(sum)))),
                None => bail!(Check::Answers.found("an add through the log returned no sum")),
            },
            AddOutcome::Applied(_) => Ok(Some(invoked)),
            AddOutcome::OutOfBounds { .. } => Ok(None),
        })
        .await?;
        Ok(())
    }

    async fn read_counter(&self, call: &mut Call<'_>, key: &str) -> Result<()> {
        let read = |value| vec![MicroOp::Read { key: of_counter(key), value }];
        let counters = call.keyspace(COUNTERS);
        let reading = counters.counter(key).boxed_local();
        if key == RESETTABLE {
            return reading.await.map_or_else(|error| expected(&error), |_| Ok(()));
        }
        let seen = |sum: &i64| Ok(Some(read(Value::Integer(*sum))));
        self.invoke(call, read(Value::Absent), reading, seen).await?;
        Ok(())
    }

    async fn add_element(&self, call: &mut Call<'_>, key: &str, element: i64) -> Result<()> {
        let sets = call.keyspace(SETS);
        let add = vec![MicroOp::Add { key: of_set(key), amount: element }];
        let adding = sets.set_add(key, element.to_string()).boxed_local();
        self.invoke(call, add.clone(), adding, |_| Ok(Some(add))).await?;
        Ok(())
    }

    /// Removes an element that was seen in the same session, at the same level.
    async fn remove_element(&self, call: &mut Call<'_>, key: &str) -> Result<()> {
        let sets = call.keyspace(SETS);
        let read = |value| vec![MicroOp::Read { key: of_set(key), value }];
        let reading = sets.members(key).boxed_local();
        let seen = |members: &Vec<Bytes>| Ok(Some(read(Value::List(elements(members)?))));
        let seen = self.invoke(call, read(Value::Absent), reading, seen).await?;
        let Some(members) = seen else { return Ok(()) };
        // A remove lists the adds that its client has seen. Other nodes may have other adds of a shared
        // element.
        let shared = call.host.random.random_ratio(2, 3);
        let wanted = elements(&members)?.into_iter();
        let wanted = wanted.filter(|element| !shared || SHARED.contains(element));
        let Some(element) = wanted.choose(&mut call.host.random) else { return Ok(()) };
        self.remove(call, &sets, key, element).await
    }

    /// Removes an element without a prior read or a session: the node that accepts it removes the adds that
    /// it has.
    async fn remove_unread(&self, call: &mut Call<'_>, key: &str) -> Result<()> {
        let Call { host, level, .. } = call;
        let sets = host.client.without_session().keyspace(SETS);
        let sets = sets.with_timeout(TIMEOUT).with_level(*level);
        let fresh = &mut Call { host, typed_session: &mut self.typed_session(), level: *level };
        self.remove(fresh, &sets, key, CONTENDED).await
    }

    async fn remove(
        &self,
        call: &mut Call<'_>,
        sets: &Keyspace,
        key: &str,
        element: i64,
    ) -> Result<()> {
        let remove = vec![MicroOp::Remove { key: of_set(key), element }];
        let removing = sets.set_remove(key, element.to_string()).boxed_local();
        self.invoke(call, remove.clone(), removing, |_| Ok(Some(remove))).await?;
        Ok(())
    }

    /// Records the invocation and the completion of an operation, and returns its result. `done` builds the
    /// completed operation, or returns `None` if an add was rejected as out of bounds.
    async fn invoke<T>(
        &self,
        call: &mut Call<'_>,
        invoked: Vec<MicroOp>,
        in_flight: InFlight<'_, T>,
        done: impl FnOnce(&T) -> Result<Option<Vec<MicroOp>>>,
    ) -> Result<Option<T>> {
        let Call { host, typed_session, level } = call;
        let shown = |operations: &[MicroOp]| {
            let of = operations.iter().map(|op| format!("{} {op}", op.key()));
            of.collect::<Vec<_>>().join(", ")
        };
        let token_from = typed_session.token_from.take();
        let extras = Extras { level: Some(level.to_string()), token_from, ..Extras::default() };
        host.log(&format!("typed {} asks {} {level}", typed_session.process, shown(&invoked)));
        self.recorder.invoke(typed_session.process, nanos(host), invoked, extras)?;
        match in_flight.await {
            Ok(answer) => {
                let done = done(&answer.value)?;
                let is = done.as_deref().map_or_else(|| "out of bounds".into(), shown);
                host.log(&format!("typed {}: {is}", typed_session.process));
                match done {
                    Some(done) => self.recorder.ok(
                        typed_session.process,
                        nanos(host),
                        done,
                        Extras::default(),
                    )?,
                    None => self.recorder.mismatch(
                        typed_session.process,
                        nanos(host),
                        Extras::default(),
                    )?,
                };
                Ok(Some(answer.value))
            }
            Err(error) => {
                host.log(&format!("typed {} failed: {error}", typed_session.process));
                expected(&error)?;
                if error.may_have_applied() {
                    let next = self.recorder.info(
                        typed_session.process,
                        nanos(host),
                        Extras::default(),
                    )?;
                    typed_session.token_from =
                        Some(std::mem::replace(&mut typed_session.process, next));
                } else {
                    self.recorder.fail(typed_session.process, nanos(host), Extras::default())?;
                }
                Ok(None)
            }
        }
    }

    /// Records the final value of a key, after everything is folded.
    pub(super) fn check_final(&self, host: &ClientHost, key: &str, held: &Held) -> Result<()> {
        let (key, value) = match &held.value {
            TypedValue::Counter(_) if key == RESETTABLE => return Ok(()),
            TypedValue::Counter(sum) => (of_counter(key), Value::Integer(*sum)),
            TypedValue::Set(members) => (of_set(key), Value::List(elements(members)?)),
            _ => bail!(Check::Answers.found(format!("{key} holds {held:?}"))),
        };
        let read = |value| vec![MicroOp::Read { key: key.clone(), value }];
        let (process, is_final) =
            (self.recorder.process(), Extras { is_final: true, ..Extras::default() });
        self.recorder.invoke(process, nanos(host), read(Value::Absent), is_final.clone())?;
        self.recorder.ok(process, nanos(host), read(value), is_final)?;
        Ok(())
    }

    pub(super) fn history(&self) -> History {
        self.recorder.history()
    }
}

/// Runs the checkers on a history of counters and sets.
///
/// # Errors
/// A reply that no correct database could have returned.
pub(super) fn judge(history: &History) -> Result<()> {
    let operations = history.operations();
    let kept = |report: promise::Report, check: Check| match report.verdict {
        promise::Verdict::Kept => Ok(()),
        verdict => Err(check.found(verdict.to_string())),
    };
    let of = |keyspace| of_keyspace(&operations, keyspace);
    kept(counter::check_operations(&of(COUNTERS), Judged::Strict), Check::Counter)?;
    kept(set::check_operations(&of(SETS), Judged::Strict), Check::Set)?;
    Ok(())
}

/// The operations of a keyspace. Those of other keyspaces still order sessions, so they become reads of a key
/// that is never written.
fn of_keyspace(operations: &[Operation], keyspace: &str) -> Vec<Operation> {
    let is_of = |operation: &Operation| operation.micro_ops[0].key().starts_with(keyspace);
    let beside = vec![MicroOp::Read { key: "beside".into(), value: Value::Absent }];
    let of = |operation: &Operation| match is_of(operation) {
        true => operation.clone(),
        false => Operation { micro_ops: beside.clone(), ..operation.clone() },
    };
    operations.iter().map(of).collect()
}

/// A key of a counter in the history.
fn of_counter(key: &str) -> String {
    format!("{COUNTERS} {key}")
}

/// A key of a set in the history.
fn of_set(key: &str) -> String {
    format!("{SETS} {key}")
}

fn elements(members: &[Bytes]) -> Result<Vec<i64>> {
    let decode = |element: &Bytes| {
        let text = String::from_utf8_lossy(element);
        text.parse().map_err(|_| Check::Set.found(format!("no client added {text:?}")).into())
    };
    members.iter().map(decode).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::violation::Violation;

    /// The verdict on operations of these processes at these levels, each completed immediately.
    fn judged(operations: Vec<(u64, Level, MicroOp)>) -> Option<Check> {
        let recorder = Recorder::new(sink());
        for (process, level, operation) in operations {
            let is_final = process == FINAL;
            let invoked = match operation.clone() {
                MicroOp::Read { key, .. } => MicroOp::Read { key, value: Value::Absent },
                operation => operation,
            };
            let extras = Extras { level: Some(level.to_string()), is_final, ..Extras::default() };
            recorder.invoke(process, 0, vec![invoked], extras).expect("it is a history");
            recorder.ok(process, 0, vec![operation], Extras::default()).expect("it is a history");
        }
        judge(&recorder.history()).err().map(|error| Violation::of(&error).check)
    }

    /// The process of final reads.
    const FINAL: u64 = 9;

    fn sum(value: i64) -> MicroOp {
        MicroOp::Read { key: of_counter("t0"), value: Value::Integer(value) }
    }

    fn members(list: &[i64]) -> MicroOp {
        MicroOp::Read { key: of_set("t1"), value: Value::List(list.to_vec()) }
    }

    #[test]
    fn counters_and_sets_of_one_history_each_get_their_own_checker() {
        let begun = [
            (0, Level::Causal, MicroOp::Add { key: of_counter("t0"), amount: 5 }),
            (0, Level::Causal, MicroOp::Add { key: of_set("t1"), amount: 7 }),
            (0, Level::Strict, MicroOp::Add { key: of_counter("t0"), amount: 2 }),
        ];
        let after = |more: &[(u64, Level, MicroOp)]| judged([&begun, more].concat());
        assert_eq!(after(&[(0, Level::Causal, sum(7)), (0, Level::Causal, members(&[7]))]), None);
        assert_eq!(after(&[(0, Level::Causal, sum(2))]), Some(Check::Counter), "its own is gone");
        assert_eq!(after(&[(1, Level::Strict, sum(2))]), None, "the other may not be folded");
        assert_eq!(after(&[(FINAL, Level::Strict, sum(2))]), Some(Check::Counter));
        assert_eq!(after(&[(FINAL, Level::Strict, sum(12))]), Some(Check::Counter), "twice");
        assert_eq!(after(&[(FINAL, Level::Strict, members(&[]))]), Some(Check::Set));
        assert_eq!(after(&[(1, Level::Eventual, members(&[7, 8]))]), Some(Check::Set), "a phantom");
    }
}
