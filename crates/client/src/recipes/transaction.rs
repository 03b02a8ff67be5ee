//! Transactions as functions, with optimistic concurrency control.
//!
//! The function takes no locks. Each key that it reads becomes a condition on that key's last change, and its writes
//! are buffered. One [`Commit`] then sends both. The function runs again only after a failed condition, which proves
//! that nothing was written.
//!
//! The first run reads keys without a round, so their values may be stale. Nothing leaves that run until a commit has
//! checked them: no result, no error, no panic, and no write of a nested transaction.
//!
//! After a conflict, a function without writes runs at one [`Moment`]. If all replies are exact, they show one range
//! at one log position, and the transaction needs no commit. The run abandons the moment when it reads a key that its
//! session has written meanwhile.

mod read;
mod scan;

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::try_join_all;
use latitude_rpc::ITEMS_MAX;
use latitude_types::{Error, Level, Outcome, Reason, Result};
use parking_lot::Mutex;
use tokio::task::futures::TaskLocalFuture;
use tokio::time::Instant;
use tracing::Instrument;

pub use self::read::View;
use self::scan::Scanned;
use crate::api::client::Client;
use crate::api::commit::{Commit, CommitOutcome};
use crate::api::keyspace::Keyspace;
use crate::api::moment::Moment;
use crate::api::trace::{FunctionTrace, OTHER_ERROR};
use crate::api::transaction::{Transaction, check_count};
use crate::api::warnings::log_once;
use crate::model::edit::Edit;
use crate::model::entry::KEYS_MAX;
use crate::model::operation::Operation;
use crate::model::typed::{TypedValue, wrong_type};

const USED_LATE: &str =
    "the transaction is used after its function has returned: await each read and each task";

/// The refusals of a commit that depend on its writes, and so on the values that the function has read.
const REFUSED_WRITES: [Reason; 9] = [
    Reason::ArgumentInvalid,
    Reason::BatchTooLarge,
    Reason::KeyEmpty,
    Reason::KeyTooLong,
    Reason::KeyspaceUnknown,
    Reason::Overflow,
    Reason::PermissionDenied,
    Reason::TypeMismatch,
    Reason::ValueTooLarge,
];

tokio::task_local! {
    /// The transactions whose functions are running, from the outermost one.
    static RUNNING: Vec<Tx>;
}

/// The reads and writes of one run of a [transaction](Client::transaction). The transaction fails if its function
/// returns while a read is in flight. Once the commit is sent, a read fails, and a write only logs a warning.
///
/// Writes are buffered, and get the TTL of their keyspace handle. A put or a delete replaces an earlier put or delete
/// of its key. The transaction fails if a key is written twice in any other way, or if an argument is invalid.
#[derive(Debug, Clone)]
pub struct Tx {
    /// Supplies the session and the timeout for the reads and the commit.
    handle: Keyspace,
    moment: Option<Arc<Moment>>,
    buffer: Arc<Mutex<Buffer>>,
}

#[derive(Debug, Default)]
struct Buffer {
    reads: BTreeMap<Address, TypedValue>,
    /// One for each key that was read, unless a scan has returned it.
    conditions: Commit,
    /// The key of each condition.
    checked: Vec<Address>,
    /// In a commit, their conditions follow those of the keys.
    spans: Vec<Scanned>,
    writes: BTreeMap<Address, Write>,
    written_twice: Option<Address>,
    reads_in_flight: usize,
    /// Whether its reads of keys need no round.
    may_be_stale: bool,
    /// Whether a read was answered from `reads`. The commit must then check even the session's latest writes.
    has_reused_read: bool,
    /// Whether the function has returned.
    is_closed: bool,
    /// Whether a part of the function was still running then.
    is_unfinished: bool,
    /// Whether a transaction inside the function has sent writes that are not safe to repeat.
    has_nested_writes: bool,
}

/// Counts a read as in flight, until it ends or is cancelled.
struct Reading<'a>(&'a Mutex<Buffer>);

/// A key in a keyspace.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Address {
    keyspace: String,
    key: Bytes,
}

#[derive(Debug)]
struct Write {
    keyspace: Keyspace,
    part: Transaction,
    /// For a put or a delete: the value that a register has afterwards.
    register: Option<TypedValue>,
}

impl Client {
    /// Runs a function as one strictly serializable transaction, and returns its result.
    ///
    /// If another client changes a key that the function has read or a span that it has scanned, the function runs
    /// again, until the timeout. Its first run may also read stale values. So it must have no other effects. It never
    /// runs again after an unknown outcome. If it fails, nothing is written.
    ///
    /// An error or a panic reaches the caller only if the run's reads were current. The panic hook still sees every
    /// panic, and `panic = "abort"` ends the process.
    ///
    /// A transaction inside the function commits separately, and cannot write a key that the function has read.
    /// After its writes, a conflict is an error instead of another run, unless it is
    /// [repeatable](Keyspace::repeatable).
    ///
    /// For a function that never writes, use [`Client::read`].
    ///
    /// ```no_run
    /// # async fn example(client: latitude_client::Client) -> latitude_client::Result<()> {
    /// let (orders, stock) = (&client.keyspace("orders"), &client.keyspace("stock"));
    /// client.transaction(|tx| async move {
    ///     if tx.get(orders, "o-17").await?.is_none() {
    ///         tx.put(orders, "o-17", "bike");
    ///         tx.add_within(stock, "bike", -1, Some(0), None);
    ///     }
    ///     Ok(())
    /// }).await?;
    /// # Ok(()) }
    /// ```
    pub async fn transaction<T, F: Future<Output = Result<T>>>(
        &self,
        function: impl FnMut(Tx) -> F,
    ) -> Result<T> {
        self.keyspace("default").transaction(function).await
    }

    /// Like [`Client::transaction`], for a function with its own error type.
    pub async fn try_transaction<T, E: From<Error>, F: Future<Output = Result<T, E>>>(
        &self,
        function: impl FnMut(Tx) -> F,
    ) -> Result<T, E> {
        self.keyspace("default").try_transaction(function).await
    }
}

impl Keyspace {
    /// Like [`Client::transaction`], with the session, the timeout and the `traceparent` of this handle.
    pub async fn transaction<T, F: Future<Output = Result<T>>>(
        &self,
        function: impl FnMut(Tx) -> F,
    ) -> Result<T> {
        let mut trace = FunctionTrace::start("transaction", self);
        let result = self.run_transaction(function, &mut trace).await;
        trace.end(result, |error| error.reason.name())
    }

    /// Like [`Keyspace::transaction`], for a function with its own error type.
    pub async fn try_transaction<T, E: From<Error>, F: Future<Output = Result<T, E>>>(
        &self,
        function: impl FnMut(Tx) -> F,
    ) -> Result<T, E> {
        let mut trace = FunctionTrace::start("transaction", self);
        let result = self.run_transaction(function, &mut trace).await;
        trace.end(result, |_| OTHER_ERROR)
    }

    /// Returns the result of the function's last run.
    async fn run_transaction<T, E, F: Future<Output = Result<T, E>>>(
        &self,
        mut function: impl FnMut(Tx) -> F,
        trace: &mut FunctionTrace,
    ) -> Result<Result<T, E>> {
        // Each request has the whole timeout. A commit that is cut short would have an unknown outcome.
        let (deadline, mut conflicts) = (self.deadline(Instant::now()), 0);
        let enclosing = RUNNING.try_with(Vec::clone).unwrap_or_default();
        let mut moment: Option<Arc<Moment>> = None;
        let mut call = self.for_checked_call();
        loop {
            let handle = &call;
            let tx = Tx::new(handle, moment.clone());
            tx.buffer.lock().may_be_stale = conflicts == 0;
            let run = trace.next_run();
            // A stale value can cause a panic, which is therefore checked like an error.
            let running = AssertUnwindSafe(tx.enclose(function(tx.clone()))).catch_unwind();
            let result = running.instrument(run.clone()).await;
            let buffer = tx.close().await;
            let has_succeeded = matches!(result, Ok(Ok(_)));
            if has_succeeded {
                buffer.check_finished()?;
            }
            let only_reads = buffer.writes.is_empty();
            if only_reads && moment.as_ref().is_some_and(|moment| !moment.is_lost()) {
                return Ok(result.unwrap_or_else(|panic| resume_unwind(panic)));
            }
            let handle = &handle.clone().naming_call(!buffer.has_reused_read);
            let changed = match has_succeeded {
                true => buffer.commit(handle, &enclosing).instrument(run).await?,
                false => buffer.validate(handle).instrument(run).await?,
            };
            let Some(changed) = changed else {
                return Ok(result.unwrap_or_else(|panic| resume_unwind(panic)));
            };
            buffer.check_repeatable(&changed)?;
            if !self.client().pause_after(conflicts, Duration::ZERO, deadline).await {
                let advice = match only_reads {
                    true => "use `read`, which has no conflicts",
                    false => "retry, or use a bounded add, which needs no read",
                };
                let message = format!(
                    "other writes changed a key during every run of the transaction, last {changed}: {advice}"
                );
                return Err(Error::new(Reason::DeadlineExceeded, message));
            }
            conflicts += 1;
            call.note_conflict();
            // The rows of a moment are older, so they fail a check more often. Every other run reads current ones.
            moment = (only_reads && moment.is_none())
                .then(|| Arc::new(Moment::optional(self.recording_session())));
        }
    }
}

impl Tx {
    /// Reads a register, or returns the value that this transaction has written to it.
    pub async fn get(&self, keyspace: &Keyspace, key: impl AsRef<[u8]>) -> Result<Option<Bytes>> {
        match self.get_many(keyspace, [key]).await?.remove(0) {
            TypedValue::Register(value) => Ok(value),
            other => Err(wrong_type("register", &other)),
        }
    }

    /// Reads a counter. It fails if this transaction has written it.
    pub async fn counter(&self, keyspace: &Keyspace, key: impl AsRef<[u8]>) -> Result<i64> {
        match self.get_many(keyspace, [key]).await?.remove(0) {
            TypedValue::Counter(sum) => Ok(sum),
            other => Err(wrong_type("counter", &other)),
        }
    }

    /// Reads keys of any type in parallel. A value that an earlier read or scan has returned needs no request. Only a
    /// register can be read after this transaction has written it.
    pub async fn get_many(
        &self,
        keyspace: &Keyspace,
        keys: impl IntoIterator<Item: AsRef<[u8]>>,
    ) -> Result<Vec<TypedValue>> {
        let addresses: Vec<_> = keys.into_iter().map(|key| Address::new(keyspace, key)).collect();
        let _reading = Reading::begin(&self.buffer)?;
        self.handle.client().check_same_cluster(keyspace.client()).await?;
        if let Some(moment) = &self.moment {
            moment.abandon_if(|own| addresses.iter().any(|at| own.has_key(&at.keyspace, &at.key)));
        }
        let unread = self.buffer.lock().unread(&addresses);
        let reader = self.reader(keyspace).allowing_stale(self.buffer.lock().may_be_stale);
        let mut states = Vec::new();
        if !unread.is_empty() && self.has_commit() {
            check_count(unread.len())?;
        }
        for round in unread.chunks(ITEMS_MAX) {
            let reads: Vec<_> =
                round.chunks(KEYS_MAX).map(|keys| reader.get_states(keys.to_vec())).collect();
            let answers = try_join_all(reads).await?;
            states.extend(answers.into_iter().flat_map(|answer| answer.value));
        }
        let mut buffer = self.buffer.lock();
        buffer.check_open()?;
        buffer.has_reused_read |= unread.len() < addresses.len();
        for (key, state) in unread.iter().zip(states) {
            let address = Address::new(keyspace, key);
            // A concurrent read may have come first.
            if buffer.reads.contains_key(&address) {
                continue;
            }
            let unchanged = Transaction::new().if_changed_at(key, state.changed);
            buffer.conditions = std::mem::take(&mut buffer.conditions).on(keyspace, unchanged);
            buffer.checked.push(address.clone());
            buffer.reads.insert(address, state.held.value);
        }
        addresses.iter().map(|address| buffer.value(address)).collect()
    }

    /// Writes a key.
    pub fn put(&self, keyspace: &Keyspace, key: impl AsRef<[u8]>, value: impl Into<Bytes>) {
        self.write(keyspace, Operation::put(key, value));
    }

    /// Deletes a key.
    pub fn delete(&self, keyspace: &Keyspace, key: impl AsRef<[u8]>) {
        self.write(keyspace, Operation::delete(key));
    }

    /// Adds to a counter, or to the integer in a register. The transaction cannot read the key afterwards.
    pub fn add(&self, keyspace: &Keyspace, key: impl AsRef<[u8]>, amount: i64) {
        self.write(keyspace, Operation::add(key, amount));
    }

    /// Like [`Tx::add`]. The transaction fails with [`Reason::OutOfBounds`] unless the new sum is between `least` and
    /// `most`, inclusive.
    pub fn add_within(
        &self,
        keyspace: &Keyspace,
        key: impl AsRef<[u8]>,
        amount: i64,
        least: Option<i64>,
        most: Option<i64>,
    ) {
        self.write(keyspace, Operation::add_within(key, amount, least, most));
    }

    /// Adds a write of any value type.
    pub fn write(&self, keyspace: &Keyspace, operation: Operation) {
        let register = match &operation {
            Operation::Put { value, .. } => Some(TypedValue::Register(Some(value.clone()))),
            Operation::Delete { .. } => Some(TypedValue::Register(None)),
            _ => None,
        };
        // The part keeps the error of an invalid key.
        let key = operation.key().cloned().unwrap_or_default();
        let part = Transaction::new().write(operation);
        self.buffer.lock().insert(&key, Write { keyspace: keyspace.clone(), part, register });
    }

    /// Changes several elements or fields of a key.
    pub fn edit(&self, keyspace: &Keyspace, key: impl AsRef<[u8]>, edit: Edit) {
        let (key, keyspace) = (key.as_ref(), keyspace.clone());
        let part = Transaction::new().edit(key, edit);
        self.buffer.lock().insert(key, Write { keyspace, part, register: None });
    }

    fn new(handle: &Keyspace, moment: Option<Arc<Moment>>) -> Self {
        Self { handle: handle.clone(), moment, buffer: Arc::default() }
    }

    /// False inside a [`View`].
    fn has_commit(&self) -> bool {
        self.moment.as_ref().is_none_or(|moment| !moment.is_required)
    }

    /// The handle for this run's reads in a keyspace.
    fn reader(&self, keyspace: &Keyspace) -> Keyspace {
        let level = self.moment.as_ref().map_or(Level::Strict, |moment| moment.level);
        self.handle
            .strict_in(keyspace.full_name())
            .with_level(level)
            .with_moment(self.moment.clone())
    }

    /// Makes this run visible to the transactions that its function starts.
    fn enclose<F: Future>(&self, function: F) -> TaskLocalFuture<Vec<Self>, F> {
        let mut running = RUNNING.try_with(Vec::clone).unwrap_or_default();
        running.push(self.clone());
        RUNNING.scope(running, function)
    }

    /// Fails if the run has read a stale value. Otherwise its later reads are current too. The writes of a nested
    /// transaction stay, whatever becomes of this run.
    async fn require_current(&self) -> Result<()> {
        let conditions = {
            let buffer = self.buffer.lock();
            (buffer.may_be_stale && !buffer.checked.is_empty()).then(|| buffer.conditions.clone())
        };
        if let Some(conditions) = conditions
            && let CommitOutcome::Failed { .. } =
                Box::pin(check(&self.handle, conditions, true)).await?
        {
            let message =
                "a key that the outer transaction has read has changed, so it must run again";
            return Err(Error::new(Reason::Conflict, message));
        }
        self.buffer.lock().may_be_stale = false;
        Ok(())
    }

    /// Ends the run, and returns its reads and writes.
    async fn close(self) -> Buffer {
        self.buffer.lock().close();
        if Arc::strong_count(&self.buffer) > 1 {
            // A task that the function has only spawned can show itself before the commit.
            tokio::task::yield_now().await;
        }
        let closed = Buffer { is_closed: true, ..Buffer::default() };
        std::mem::replace(&mut *self.buffer.lock(), closed)
    }
}

/// Sends a commit without writes.
async fn check(handle: &Keyspace, conditions: Commit, may_be_stale: bool) -> Result<CommitOutcome> {
    match handle.commit(conditions).await {
        Ok(answer) => Ok(answer.value),
        // With current values, the function might have read fewer keys.
        Err(error) if may_be_stale && error.reason == Reason::BatchTooLarge => {
            Ok(CommitOutcome::Failed { condition: 0 })
        }
        Err(error) => Err(Error { outcome: Outcome::NotApplied, ..error }),
    }
}

impl<'a> Reading<'a> {
    fn begin(buffer: &'a Mutex<Buffer>) -> Result<Self> {
        let mut locked = buffer.lock();
        locked.check_open()?;
        locked.reads_in_flight += 1;
        Ok(Self(buffer))
    }
}

impl Drop for Reading<'_> {
    fn drop(&mut self) {
        let mut buffer = self.0.lock();
        if !buffer.is_closed {
            buffer.reads_in_flight -= 1;
        }
    }
}

impl Buffer {
    fn close(&mut self) {
        (self.is_closed, self.is_unfinished) = (true, self.reads_in_flight > 0);
    }

    fn check_open(&mut self) -> Result<()> {
        self.is_unfinished |= self.is_closed;
        if self.is_closed { Err(Error::new(Reason::ArgumentInvalid, USED_LATE)) } else { Ok(()) }
    }

    fn check_finished(&self) -> Result<()> {
        if self.is_unfinished {
            Err(Error::new(Reason::ArgumentInvalid, USED_LATE))
        } else {
            Ok(())
        }
    }

    fn check_repeatable(&self, changed: &str) -> Result<()> {
        if !self.has_nested_writes {
            return Ok(());
        }
        let message = format!(
            "{changed} has changed, and another run would repeat the writes of a nested transaction, which stay: pass \
             `tx` on instead of nesting, or nest on a `repeatable()` handle if repeating is safe"
        );
        Err(Error::new(Reason::ArgumentInvalid, message))
    }

    fn unread(&self, addresses: &[Address]) -> Vec<Bytes> {
        let unread = addresses.iter().filter(|address| !self.reads.contains_key(address));
        unread.map(|address| address.key.clone()).collect()
    }

    fn has_read(&self, address: &Address) -> bool {
        self.reads.contains_key(address) || self.spans.iter().any(|span| span.contains(address))
    }

    fn value(&self, address: &Address) -> Result<TypedValue> {
        match (self.reads.get(address), self.writes.get(address)) {
            (Some(value), None)
            | (Some(TypedValue::Register(_)), Some(Write { register: Some(value), .. })) => {
                Ok(value.clone())
            }
            _ => Err(address.read_after_write()),
        }
    }

    fn insert(&mut self, key: &[u8], mut write: Write) {
        if let Err(error) = self.check_open() {
            log_once(error.message);
            return;
        }
        let (address, replaces) = (Address::new(&write.keyspace, key), write.register.is_some());
        // A put that keeps the expiry keeps that of the transaction's own earlier write.
        if let Some(earlier) = self.writes.get(&address)
            && write.keyspace.options().keeps_expiry
        {
            write.keyspace = match earlier.register {
                Some(TypedValue::Register(Some(_))) => earlier.keyspace.clone(),
                _ => write.keyspace.for_new_key(),
            };
        }
        let earlier = self.writes.insert(address.clone(), write);
        if earlier.is_some_and(|earlier| !replaces || earlier.register.is_none()) {
            self.written_twice = Some(address);
        }
    }

    /// Applies the writes, or else names a key or a span that has changed since it was read.
    async fn commit(&self, handle: &Keyspace, enclosing: &[Tx]) -> Result<Option<String>> {
        if self.writes.is_empty() {
            return self.validate(handle).await;
        }
        let committed = async {
            self.announce_writes(handle, enclosing).await?;
            handle.commit(self.to_commit()?).await
        };
        let error = match committed.await.map(|answer| answer.value) {
            Ok(CommitOutcome::OutOfBounds { write }) => {
                // With current values, the function might not have made the add.
                return self.validate(handle).await?.map(Some).ok_or(self.out_of_bounds(write));
            }
            Ok(outcome) => return Ok(self.name_changed(outcome)),
            Err(error) => error,
        };
        if error.may_have_applied() || !REFUSED_WRITES.contains(&error.reason) {
            return Err(error);
        }
        // If the check fails too, the first refusal explains more.
        self.validate(handle).await.ok().flatten().map(Some).ok_or(error)
    }

    /// Keeps the enclosing functions from running again. Fails if these writes would make one of them conflict.
    async fn announce_writes(&self, handle: &Keyspace, enclosing: &[Tx]) -> Result<()> {
        let may_conflict = |outer: &&Tx| {
            outer.has_commit() && outer.handle.client().shares_cluster(handle.client())
        };
        for outer in enclosing.iter().filter(may_conflict) {
            let outer = outer.buffer.lock();
            if let Some(address) = self.writes.keys().find(|address| outer.has_read(address)) {
                let message = format!(
                    "a nested transaction writes {address}, which the outer one has read: pass `tx` on instead"
                );
                return Err(Error::new(Reason::ArgumentInvalid, message));
            }
        }
        try_join_all(enclosing.iter().map(Tx::require_current)).await?;
        for outer in enclosing {
            // The later reads of a transaction must see these writes.
            if let Some(moment) = &outer.moment {
                moment.abandon();
            }
            if handle.options().is_repeatable {
                continue;
            }
            log_once(
                "a nested transaction commits separately from the outer one: pass `tx` on instead",
            );
            outer.buffer.lock().has_nested_writes = true;
        }
        Ok(())
    }

    fn name_changed(&self, outcome: CommitOutcome) -> Option<String> {
        let CommitOutcome::Failed { condition } = outcome else { return None };
        Some(match self.checked.get(condition) {
            Some(address) => address.to_string(),
            None => self.spans[condition - self.checked.len()].to_string(),
        })
    }

    /// Names a key or a span that has changed since it was read. Without one, all reads agree with each other.
    async fn validate(&self, handle: &Keyspace) -> Result<Option<String>> {
        if self.reads.is_empty() && self.spans.is_empty() {
            return Ok(None);
        }
        let may_be_stale = self.may_be_stale && !self.checked.is_empty();
        Ok(self.name_changed(check(handle, self.all_conditions(), may_be_stale).await?))
    }

    fn all_conditions(&self) -> Commit {
        self.spans.iter().fold(self.conditions.clone(), |commit, span| span.add_to(commit))
    }

    fn to_commit(&self) -> Result<Commit> {
        let add = |commit: Commit, write: &Write| commit.on(&write.keyspace, write.part.clone());
        let commit = self.writes.values().fold(self.all_conditions(), add);
        commit.check()?;
        let Some(address) = &self.written_twice else { return Ok(commit) };
        let message = format!("the transaction writes {address} twice: use one add or one edit");
        Err(Error::new(Reason::ArgumentInvalid, message))
    }

    fn out_of_bounds(&self, write: usize) -> Error {
        let address = self.writes.keys().nth(write).expect("the outcome names a write");
        let message = format!("the add would take {address} out of bounds: nothing was written");
        Error::new(Reason::OutOfBounds, message)
    }
}

impl Address {
    fn new(keyspace: &Keyspace, key: impl AsRef<[u8]>) -> Self {
        Self { keyspace: keyspace.full_name().into(), key: Bytes::copy_from_slice(key.as_ref()) }
    }

    fn read_after_write(&self) -> Error {
        let message = format!(
            "the transaction reads {self} after writing it, which only the put or delete of a register allows: read it first"
        );
        Error::new(Reason::ArgumentInvalid, message)
    }
}

impl std::fmt::Display for Address {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "\"{}\" in keyspace {:?}", self.key.escape_ascii(), self.keyspace)
    }
}
