//! The keyspace handle: request options and register operations.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use latitude_rpc::FromWire;
use latitude_rpc::pb::v1;
use latitude_rpc::pb::v1::command::Operation as Wire;
use latitude_types::{Error, KeyspaceId, Level, Reason, Result, WriteTime};
use tokio::time::Instant;

use crate::api::cache::Cache;
use crate::api::client::Client;
use crate::api::moment::Moment;
use crate::api::run::Call;
use crate::api::scan::{self, Page, Scan};
use crate::api::warnings::log_once;
use crate::model::answer::{Answer, CasOutcome, Outcome, Value, unexpected_reply};
use crate::model::entry::{Entry, ttl_ms};
use crate::model::operation::{Expected, Operation};
use crate::model::receipt::{Receipt, ReceiptDetail};
use crate::model::session::Session;
use crate::model::stages::Stages;
use crate::model::typed::wrong_type;

/// The longest timeout. Longer ones are capped.
const TIMEOUT_MAX: Duration = Duration::from_secs(86_400);

/// A handle for reading and writing one keyspace. Get one from [`Client::keyspace`].
///
/// A handle carries the options of its requests, such as the consistency level and the timeout. It is cheap
/// to clone. Each `with_` method consumes the handle and returns a changed one; clones are not affected.
///
/// Operations are retried automatically until they succeed, fail permanently or time out. If you drop the
/// future of a write, the write may still take effect, at most once.
#[derive(Debug, Clone)]
pub struct Keyspace {
    client: Client,
    name: Arc<str>,
    options: Options,
}

/// The options of a handle's requests.
#[derive(Debug, Clone)]
pub(crate) struct Options {
    /// `None`: the keyspace's default.
    pub(crate) level: Option<Level>,
    pub(crate) receipt: ReceiptDetail,
    pub(crate) timeout: Duration,
    pub(crate) request_id: Option<Arc<str>>,
    pub(crate) traceparent: Option<Arc<str>>,
    pub(crate) stages: Option<Stages>,
    pub(crate) session: Option<Session>,
    pub(crate) staleness_max: Option<Duration>,
    /// The fallback levels, in order of preference.
    pub(crate) accept: Arc<[Level]>,
    /// The levels of `with_accept`, including those that a later `with_level` has made useless.
    accept_given: Arc<[Level]>,
    /// The number of replicas that must persist a write before it is acknowledged. 0: the level's minimum.
    pub(crate) ack_replicas: u32,
    /// Set for a pinned handle: the keyspace that served its first request.
    pub(crate) pin: Option<Arc<OnceLock<KeyspaceId>>>,
    /// `None`: the keyspace's default TTL, if it has one.
    ttl: Option<Duration>,
    pub(crate) keeps_expiry: bool,
    pub(crate) cache: Option<Arc<Cache>>,
    /// Whether the conditions of a write check the strict reads of the same call.
    pub(crate) checks_reads: bool,
    /// Whether a commit will check its reads of keys, which then need no round.
    pub(crate) may_be_stale: bool,
    /// The id of a call that runs again after a conflict, or 0.
    pub(crate) contended_call: u64,
    /// Set for the reads of a function that runs at one moment.
    pub(crate) moment: Option<Arc<Moment>>,
    pub(crate) is_repeatable: bool,
    /// For the access log: the length of the prefix that the handle is deleting, or 0.
    pub(crate) deleted_prefix_len: u32,
}

impl Options {
    /// # Errors
    /// [`Reason::ArgumentInvalid`] if a fallback level is not weaker than the requested one. If the handle
    /// sets no level, only the server can check this.
    fn check(&self) -> Result<()> {
        let Some(level) = self.level else { return Ok(()) };
        match self.accept.iter().find(|accepted| **accepted <= level) {
            Some(accepted) => {
                let message = format!(
                    "the level {accepted} is not weaker than {level} and cannot be its fallback: \
                     accept only weaker levels"
                );
                Err(Error::new(Reason::ArgumentInvalid, message))
            }
            None => Ok(()),
        }
    }
}

impl Keyspace {
    pub(crate) fn new(client: Client, name: String) -> Self {
        let timeout = client.inner.timeout;
        let options = Options {
            level: None,
            receipt: ReceiptDetail::default(),
            timeout,
            request_id: None,
            traceparent: None,
            stages: None,
            session: client.session().cloned(),
            staleness_max: None,
            accept: Arc::new([]),
            accept_given: Arc::new([]),
            ack_replicas: 0,
            pin: None,
            ttl: None,
            keeps_expiry: false,
            cache: None,
            checks_reads: false,
            may_be_stale: false,
            contended_call: 0,
            moment: None,
            is_repeatable: false,
            deleted_prefix_len: 0,
        };
        Self { client, name: name.into(), options }
    }

    /// Returns the name of the keyspace.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the client that created this handle.
    pub fn client(&self) -> &Client {
        &self.client
    }

    pub(crate) fn options(&self) -> &Options {
        &self.options
    }

    /// Marks the requests as those of the deletion of a prefix.
    pub(crate) fn deleting(mut self, prefix: &[u8]) -> Self {
        self.options.deleted_prefix_len = prefix.len() as u32;
        self
    }

    /// Sets the consistency level. Without it, requests use the keyspace's default level.
    ///
    /// An earlier [`Keyspace::with_accept`] keeps only its levels that are weaker than this one.
    #[must_use]
    pub fn with_level(mut self, level: Level) -> Self {
        self.options.level = Some(level);
        if !self.options.accept_given.is_empty() {
            let given = self.options.accept_given.iter().copied();
            self.options.accept = given.filter(|accepted| *accepted > level).collect();
        }
        self
    }

    /// Makes the keys that this handle writes expire `ttl` after the write. The TTL is rounded up to
    /// milliseconds. Writes fail with [`Reason::ArgumentInvalid`] if it is zero or above 3650 days.
    ///
    /// A register gets the expiry of its latest write, so a put without a TTL removes it. In other value types,
    /// a write without a TTL keeps the expiry. Locks have their own TTL.
    ///
    /// ```no_run
    /// # async fn example(carts: latitude_client::Keyspace) -> latitude_client::Result<()> {
    /// carts.with_ttl(std::time::Duration::from_secs(1800)).put("7", "milk").await?;
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn with_ttl(mut self, ttl: Duration) -> Self {
        self.options.ttl = Some(ttl);
        self
    }

    /// Makes this handle's puts, compare-and-sets and updates of registers keep the expiry of a key that exists, also in
    /// transactions. A TTL then applies only to a key that they create. They go through the Raft log, like conditional
    /// writes. Any other write of such a handle fails if it has a TTL.
    ///
    /// ```no_run
    /// # async fn example(carts: latitude_client::Keyspace) -> latitude_client::Result<()> {
    /// carts.keeping_expiry().put("7", "milk, tea").await?;
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn keeping_expiry(mut self) -> Self {
        self.options.keeps_expiry = true;
        self
    }

    /// Sets the detail of receipts. The default is [`ReceiptDetail::Short`].
    #[must_use]
    pub fn with_receipt(mut self, detail: ReceiptDetail) -> Self {
        self.options.receipt = detail;
        self
    }

    /// Sets the timeout of each operation, including retries. It is capped at one day.
    #[must_use]
    pub fn with_timeout(mut self, timeout: Duration) -> Self {
        self.options.timeout = timeout;
        self
    }

    /// Sets the W3C `traceparent` that a node logs if one of these operations is slow. Nodes ignore an invalid one.
    #[must_use]
    pub fn with_traceparent(mut self, traceparent: impl Into<String>) -> Self {
        self.options.traceparent = Some(traceparent.into().into());
        self
    }

    /// Adds the time that each request spends on the nodes to `stages`, with any detail of receipts.
    #[must_use]
    pub fn with_stages(mut self, stages: &Stages) -> Self {
        self.options.stages = Some(stages.clone());
        self
    }

    /// Sets an id of at most 64 bytes that servers include in their log lines about these operations.
    #[must_use]
    pub fn with_request_id(mut self, id: impl Into<String>) -> Self {
        self.options.request_id = Some(id.into().into());
        self
    }

    /// Runs operations in `session` instead of the client's session.
    #[must_use]
    pub fn with_session(mut self, session: Session) -> Self {
        self.options.session = Some(session);
        self
    }

    /// Runs operations without a session. They never wait for earlier operations, and may miss a write that
    /// this program has just made at another level.
    #[must_use]
    pub fn without_session(mut self) -> Self {
        self.options.session = None;
        self
    }

    /// Limits the staleness of reads. The bound is rounded down to milliseconds, and does not affect writes.
    ///
    /// If a replica cannot prove that it is fresh enough, the client tries the next one. If none can, the
    /// read fails with [`Reason::StalenessUnproved`].
    #[must_use]
    pub fn with_max_staleness(mut self, staleness: Duration) -> Self {
        self.options.staleness_max = Some(staleness);
        self
    }

    /// Sets how many replicas (voters or learners) must persist a write before it is acknowledged.
    ///
    /// The level's own minimum always applies: one replica at causal and eventual, a quorum at strict and
    /// sequential. If too few replicas have the write at the deadline, it fails with
    /// [an unknown outcome](Error::may_have_applied), although it has taken effect.
    #[must_use]
    pub fn with_ack_replicas(mut self, replicas: u32) -> Self {
        self.options.ack_replicas = replicas;
        self
    }

    /// Allows operations to fall back to these weaker levels, in this order, if the requested level is
    /// unavailable. [`Receipt::level_given`] reports the level that was used.
    ///
    /// A write falls back only if it certainly had no effect at the previous level, and then gets a new id.
    /// Conditional writes need the Raft log and never fall back.
    ///
    /// Operations fail with [`Reason::ArgumentInvalid`] if a listed level is not weaker than the requested
    /// one.
    #[must_use]
    pub fn with_accept(mut self, levels: impl IntoIterator<Item = Level>) -> Self {
        self.options.accept = levels.into_iter().collect();
        self.options.accept_given = Arc::clone(&self.options.accept);
        self
    }

    /// Binds this handle and its clones to the keyspace that serves their first request.
    ///
    /// Use it for a job of many requests, such as an import. If the keyspace is dropped, the requests fail
    /// with [`Reason::KeyspaceUnknown`], or with [`Reason::KeyspaceChanged`] once a new keyspace has the same
    /// name. An unpinned handle would continue in the new keyspace.
    #[must_use]
    pub fn pinned(mut self) -> Self {
        self.options.pin.get_or_insert_default();
        self
    }

    /// Declares that this handle's [transactions](Keyspace::transaction) are safe to repeat, like one that takes the
    /// next number of a sequence. A function that nests one then runs again after a conflict, and commits it again.
    #[must_use]
    pub fn repeatable(mut self) -> Self {
        self.options.is_repeatable = true;
        self
    }

    /// A handle for one call of several requests. They fail after a reset of the client's session.
    pub(crate) fn for_call(&self) -> Self {
        let mut handle = self.clone();
        handle.options.session = self.options.session.as_ref().map(Session::bind);
        handle
    }

    /// The handle for a call that reads keys, and then writes on the condition that they are unchanged.
    pub(crate) fn for_checked_call(&self) -> Self {
        let mut handle = self.for_call();
        handle.options.checks_reads = true;
        handle
    }

    pub(crate) fn allowing_stale(mut self, may_be_stale: bool) -> Self {
        self.options.may_be_stale = may_be_stale;
        self
    }

    /// Names the call in its later requests, so that folds of local writes do not fail it again.
    pub(crate) fn note_conflict(&mut self) {
        if self.options.contended_call == 0 {
            self.options.contended_call = self.client.inner.random_id();
        }
    }

    pub(crate) fn naming_call(mut self, names_call: bool) -> Self {
        if !names_call {
            self.options.contended_call = 0;
        }
        self
    }

    pub(crate) fn with_moment(mut self, moment: Option<Arc<Moment>>) -> Self {
        self.options.moment = moment;
        self
    }

    /// The same handle, bound to the keyspace with this id.
    pub(crate) fn pinned_to(mut self, id: KeyspaceId) -> Self {
        self.options.pin = Some(Arc::new(OnceLock::from(id)));
        self
    }

    pub(crate) fn with_cache(mut self, cache: Option<Arc<Cache>>) -> Self {
        self.options.cache = cache;
        self
    }

    pub(crate) fn without_max_staleness(mut self) -> Self {
        self.options.staleness_max = None;
        self
    }

    /// A handle with the same options for another keyspace.
    pub(crate) fn renamed(self, name: &str) -> Self {
        Self { name: name.into(), ..self }
    }

    /// A handle for a transaction's requests in another keyspace. It keeps the options that belong to no keyspace.
    pub(crate) fn strict_in(&self, name: &str) -> Self {
        let options = Options { pin: None, ttl: None, cache: None, ..self.options.clone() };
        let handle = Self { client: self.client.clone(), name: name.into(), options };
        handle.with_level(Level::Strict).with_accept([]).without_max_staleness()
    }

    /// The range of a key, if its route is cached and this handle writes only through the log.
    #[doc(hidden)]
    pub fn range_of_log_write(&self, key: &Bytes) -> Option<latitude_types::RangeId> {
        let target = crate::net::routes::Target::At(key.clone());
        let route = self.client.inner.routes.lock().find(&self.name, &target)?;
        let level = self.options.level.or(route.default_level)?;
        (level.writes_through_log() && self.options.accept.is_empty()).then_some(route.range)
    }

    /// The name, with `default` in place of an empty one.
    pub(crate) fn full_name(&self) -> &str {
        if self.name.is_empty() { "default" } else { self.name() }
    }

    /// The session that records this handle's writes, for their order and for running transactions.
    pub(crate) fn recording_session(&self) -> &Session {
        self.options.session.as_ref().unwrap_or(&self.client.inner.sessionless)
    }

    /// Validates the options and the session before a request is sent.
    pub(crate) fn check(&self) -> Result<()> {
        self.options.check()?;
        self.options.session.as_ref().map_or(Ok(()), Session::check)
    }

    /// Reads a register. The value is `None` if the key does not exist.
    ///
    /// For other value types, use [`Keyspace::counter`], [`Keyspace::members`], [`Keyspace::fields`],
    /// [`Keyspace::flag`] or [`Keyspace::siblings`]. [`Keyspace::get_any`] reads any type.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Answer<Option<Value>>> {
        self.operate(&Operation::get(key)).await?.try_map(|outcome| match outcome {
            Outcome::Got(value) => Ok(value),
            Outcome::GotTyped(held) => Err(wrong_type("register", &held.value)),
            _ => Err(unexpected_reply("get", false)),
        })
    }

    /// Writes a key unconditionally, and returns the new version.
    pub async fn put(
        &self,
        key: impl AsRef<[u8]>,
        value: impl Into<Bytes>,
    ) -> Result<Answer<WriteTime>> {
        self.operate(&Operation::put(key, value)).await?.try_map(written)
    }

    /// Deletes a key, and returns the version of the deletion. Succeeds even if the key does not exist.
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<Answer<WriteTime>> {
        self.operate(&Operation::delete(key)).await?.try_map(written)
    }

    /// Atomically writes a register if its current state matches `expected`. A `new_value` of `None` deletes
    /// the key.
    ///
    /// If the state does not match, the result is [`CasOutcome::Mismatch`], not an error.
    pub async fn compare_and_set(
        &self,
        key: impl AsRef<[u8]>,
        expected: Expected,
        new_value: Option<Bytes>,
    ) -> Result<Answer<CasOutcome>> {
        let operation = Operation::compare_and_set(key, expected, new_value);
        self.operate(&operation).await?.try_map(|outcome| match outcome {
            Outcome::Compared(compared) => Ok(compared),
            _ => Err(unexpected_reply("compare_and_set", true)),
        })
    }

    /// Writes a key if it does not exist.
    pub async fn put_if_absent(
        &self,
        key: impl AsRef<[u8]>,
        value: impl Into<Bytes>,
    ) -> Result<Answer<CasOutcome>> {
        self.compare_and_set(key, Expected::Absent, Some(value.into())).await
    }

    /// Reads one page of keys in order, across range boundaries. [`Page::next`] continues the scan.
    ///
    /// A strict page of up to 1 MiB is normally a snapshot. [`Keyspace::scan_entries`] reports whether it is, and
    /// [`Scan::snapshot`] requires it. Otherwise its ranges are read one after another.
    ///
    /// The receipt names the node and range
    /// of the last read, and the guarantees that hold for the whole page. If the keyspace is dropped during a
    /// scan or between its pages, the scan fails.
    pub async fn scan(&self, scan: Scan) -> Result<Answer<Page>> {
        if let Some(hit) = scan.read_cached(self) {
            return Ok(hit.map(|scan::Scanned { rows, next, .. }| Page {
                rows: rows.into_iter().map(Entry::into_row).collect(),
                next,
            }));
        }
        let answer = scan::run(self, scan, |row, _| Ok(row)).await?;
        Ok(answer.map(|scan::Scanned { rows, next, report, .. }| {
            report.warnings.iter().for_each(log_once);
            Page { rows, next }
        }))
    }

    /// Runs independent operations concurrently, and returns their results in the same order.
    ///
    /// A batch is not atomic: some operations may fail while others succeed. Each is retried separately.
    pub async fn batch(&self, operations: Vec<Operation>) -> Vec<Result<Answer<Outcome>>> {
        let keyspace = self.for_call();
        let running = operations.iter().map(|operation| keyspace.operate(operation));
        futures::future::join_all(running).await
    }

    /// The deadline of an operation that began at `started`.
    pub(crate) fn deadline(&self, started: Instant) -> Instant {
        // Callers may pass `Duration::MAX` for no timeout, which would overflow.
        started + self.options.timeout.min(TIMEOUT_MAX)
    }

    /// The TTL of the handle's writes, in milliseconds.
    pub(crate) fn ttl_ms(&self) -> Result<Option<u64>> {
        self.options.ttl.map(ttl_ms).transpose()
    }

    /// For a write whose TTL always sets the expiry: fails if it has one, although the handle promises to keep the expiry.
    pub(crate) fn check_sets_expiry(&self, has_own_ttl: bool) -> Result<()> {
        if self.options.keeps_expiry && (has_own_ttl || self.options.ttl.is_some()) {
            let message = "only a put or a compare-and-set can keep the expiry and have a TTL: send other writes \
                           without the TTL, or without keeping the expiry";
            return Err(Error::new(Reason::ArgumentInvalid, message));
        }
        Ok(())
    }

    /// The handle for a put that creates its key, so that it has no expiry to keep.
    pub(crate) fn for_new_key(mut self) -> Self {
        self.options.keeps_expiry = false;
        self
    }

    pub(crate) async fn operate(&self, operation: &Operation) -> Result<Answer<Outcome>> {
        if let Operation::Get { .. } = operation
            && let Some(hit) = self.get_cached(operation.key()?)
        {
            return Ok(hit.map(|state| Outcome::of_held(state.held)));
        }
        let wire = operation.to_wire();
        let wire = if self.options.keeps_expiry { wire.keeping_expiry() } else { wire };
        let keeps_expiry =
            matches!(wire, Wire::PutKeepingExpiry(_) | Wire::CompareAndSetKeepingExpiry(_));
        if operation.takes_ttl() && !keeps_expiry {
            self.check_sets_expiry(false)?;
        }
        let wire = |_: &_| wire.clone();
        let call = Call {
            write: operation.is_write(),
            conditional: operation.is_conditional() || keeps_expiry,
            ttl_ms: if operation.takes_ttl() { self.ttl_ms()? } else { None },
            ..Call::read(operation.name(), self, operation.key()?, &wire)
        };
        self.send(&call).await?.try_map(|result| Outcome::from_wire(operation, result))
    }

    /// Runs a call of this handle, and returns its unparsed result.
    pub(crate) async fn send(&self, call: &Call<'_>) -> Result<Answer<Option<v1::reply::Result>>> {
        let started = Instant::now();
        self.client.refresh_routes(&self.name);
        let served = self.client.inner.run(call, started, self.deadline(started)).await?;
        Ok(Answer {
            value: served.reply.result,
            receipt: receipt(served.reply.receipt),
            token: served.reply.token,
            attempts: served.attempts,
            latency: started.elapsed(),
        })
    }
}

pub(crate) fn written(outcome: Outcome) -> Result<WriteTime> {
    match outcome {
        Outcome::Written(version) => Ok(version),
        _ => Err(unexpected_reply("write", true)),
    }
}

/// Parses the receipt. An invalid one is dropped, because it must not turn a success into a failure.
pub(crate) fn receipt(wire: Option<v1::Receipt>) -> Option<Receipt> {
    wire.and_then(|wire| Receipt::from_wire(wire).ok())
}
