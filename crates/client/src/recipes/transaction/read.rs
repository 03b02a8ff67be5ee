//! Functions that only read. All their reads show one moment, so they need no commit.

use std::sync::Arc;

use bytes::Bytes;
use latitude_types::{Error, Level, Reason, Result};
use serde::de::DeserializeOwned;
use tokio::time::Instant;
use tracing::Instrument;

use super::{Reading, Tx};
use crate::api::client::Client;
use crate::api::keyspace::Keyspace;
use crate::api::moment::Moment;
use crate::api::scan::Scan;
use crate::api::trace::{FunctionTrace, OTHER_ERROR};
use crate::model::answer::Answer;
use crate::model::entry::{Entry, KeyState};
use crate::model::typed::TypedValue;

/// All keyspaces at one moment, for one run of the function of [`Client::read`].
#[derive(Debug, Clone)]
pub struct View(Tx);

impl Client {
    /// Runs a function whose reads all show one moment, and returns its result. Writers cause no conflict.
    ///
    /// The moment has all writes of a transaction or none, and every log write that was acknowledged before the call.
    /// A node can make the function run again at a later moment, so it must have no other effects.
    ///
    /// ```no_run
    /// # async fn example(client: latitude_client::Client) -> latitude_client::Result<()> {
    /// let (index, orders) = (&client.keyspace("index"), &client.keyspace("orders"));
    /// let open = client.read(|view| async move {
    ///     let entries = view.scan(index, latitude_client::Scan::prefix("open/")).await?;
    ///     let ids: Vec<_> = entries.iter().filter_map(|entry| entry.bytes()).collect();
    ///     view.get_many(orders, ids).await
    /// }).await?;
    /// # Ok(()) }
    /// ```
    pub async fn read<T, F: Future<Output = Result<T>>>(
        &self,
        function: impl FnMut(View) -> F,
    ) -> Result<T> {
        self.keyspace("default").read(function).await
    }

    /// Like [`Client::read`], for a function with its own error type.
    pub async fn try_read<T, E: From<Error>, F: Future<Output = Result<T, E>>>(
        &self,
        function: impl FnMut(View) -> F,
    ) -> Result<T, E> {
        self.keyspace("default").try_read(function).await
    }
}

impl Keyspace {
    /// Like [`Client::read`], with the session, the timeout and the level of this handle. The level must be strict
    /// (the default) or sequential. A handle with a maximum staleness reads at strict.
    pub async fn read<T, F: Future<Output = Result<T>>>(
        &self,
        function: impl FnMut(View) -> F,
    ) -> Result<T> {
        let mut trace = FunctionTrace::start("read", self);
        let result = self.run_read(function, &mut trace).await;
        trace.end(result, |error| error.reason.name())
    }

    /// Like [`Keyspace::read`], for a function with its own error type.
    pub async fn try_read<T, E: From<Error>, F: Future<Output = Result<T, E>>>(
        &self,
        function: impl FnMut(View) -> F,
    ) -> Result<T, E> {
        let mut trace = FunctionTrace::start("read", self);
        let result = self.run_read(function, &mut trace).await;
        trace.end(result, |_| OTHER_ERROR)
    }

    /// Returns the result of the function's last run.
    async fn run_read<T, E, F: Future<Output = Result<T, E>>>(
        &self,
        mut function: impl FnMut(View) -> F,
        trace: &mut FunctionTrace,
    ) -> Result<Result<T, E>> {
        let level = self.options().level.unwrap_or(Level::Strict);
        if !level.writes_through_log() {
            let message = format!("`read` needs the level strict or sequential, not {level}");
            return Err(Error::new(Reason::ArgumentInvalid, message));
        }
        let level = if self.options().staleness_max.is_some() { Level::Strict } else { level };
        let deadline = self.deadline(Instant::now());
        let (handle, mut moment) = (self.for_call(), Arc::new(Moment::required(level)));
        loop {
            let tx = Tx::new(&handle, Some(Arc::clone(&moment)));
            let result = tx.enclose(function(View(tx.clone()))).instrument(trace.next_run()).await;
            let buffer = tx.close().await;
            // The moment decides, because the function may have caught the error of a discarded run.
            let Some(successor) = moment.successor() else {
                if result.is_ok() {
                    buffer.check_finished()?;
                }
                return Ok(result);
            };
            buffer.check_repeatable("the moment")?;
            if Instant::now() >= deadline {
                let message = "no run of the function could finish at one moment: make it shorter, or raise the timeout";
                return Err(Error::new(Reason::DeadlineExceeded, message));
            }
            moment = Arc::new(successor);
        }
    }
}

impl View {
    /// Reads a register.
    pub async fn get(&self, keyspace: &Keyspace, key: impl AsRef<[u8]>) -> Result<Option<Bytes>> {
        self.0.get(keyspace, key).await
    }

    /// Like [`View::get`], and parses the value as [`Entry::json`] does.
    pub async fn get_json<T: DeserializeOwned>(
        &self,
        keyspace: &Keyspace,
        key: impl AsRef<[u8]>,
    ) -> Result<Option<T>> {
        self.0.get_json(keyspace, key).await
    }

    /// Reads a counter.
    pub async fn counter(&self, keyspace: &Keyspace, key: impl AsRef<[u8]>) -> Result<i64> {
        self.0.counter(keyspace, key).await
    }

    /// Reads any number of keys of any type, 1,024 at a time.
    pub async fn get_many(
        &self,
        keyspace: &Keyspace,
        keys: impl IntoIterator<Item: AsRef<[u8]>>,
    ) -> Result<Vec<TypedValue>> {
        self.0.get_many(keyspace, keys).await
    }

    /// Like [`Keyspace::get_states`]: one request for up to 128 keys, with their versions and expiries.
    pub async fn get_states(
        &self,
        keyspace: &Keyspace,
        keys: impl IntoIterator<Item: AsRef<[u8]>>,
    ) -> Result<Answer<Vec<KeyState>>> {
        let _reading = Reading::begin(&self.0.buffer)?;
        self.0.handle.client().check_same_cluster(keyspace.client()).await?;
        self.0.reader(keyspace).get_states(keys).await
    }

    /// Reads all keys of a scan without a filter, or the first ones up to its [limit](Scan::limit). It fails beyond
    /// 10,000 rows or 4 MiB: set a limit, and continue with [`Scan::after`].
    pub async fn scan(&self, keyspace: &Keyspace, scan: Scan) -> Result<Vec<Entry>> {
        self.0.scan(keyspace, scan).await
    }
}
