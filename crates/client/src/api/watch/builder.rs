//! Selects the keys and the start of a watch.

use std::time::Duration;

use futures::future::BoxFuture;
use latitude_types::{Error, Key, KeySpan, Reason, Result, Timestamp};

use super::position::Cursor;
use super::reader::Options;
use super::{Position, Watch};
use crate::api::keyspace::Keyspace;
use crate::api::scan::empty_span;
use crate::model::session::{Sent, is_token_rejection};

/// The options of a watch. Await it to get the [`Watch`].
///
/// By default the watch begins now: it reports every write that starts after the await has returned. The await
/// fails if no node accepts the watch within the timeout of the handle.
#[derive(Debug)]
#[must_use = "a watch starts only when it is awaited"]
pub struct WatchBuilder {
    keyspace: Keyspace,
    span: Result<KeySpan>,
    options: Options,
    has_barrier: bool,
    from: Option<Position>,
}

/// Watches, in a keyspace of any type.
///
/// At strict and sequential, a watch reports the changes of the Raft log, in order within each range. At causal
/// and eventual, it also reports local writes that are not in the log yet, and may report a state twice.
impl Keyspace {
    /// Watches the keys that start with `prefix`.
    ///
    /// ```no_run
    /// # async fn example(settings: latitude_client::Keyspace) -> latitude_client::Result<()> {
    /// use latitude_client::Event;
    ///
    /// let mut cache = std::collections::BTreeMap::new();
    /// let mut watch = settings.watch("web/").initial().await?;
    /// loop {
    ///     for event in watch.next().await?.events {
    ///         match event {
    ///             Event::Put { entry, .. } => drop(cache.insert(entry.key, entry.value)),
    ///             Event::Delete { key, .. } => drop(cache.remove(&key)),
    ///             Event::Reset { start, end } => {
    ///                 cache.retain(|key, _| *key < start || end.as_ref().is_some_and(|end| key >= end));
    ///             }
    ///             _ => {}
    ///         }
    ///     }
    /// }
    /// # }
    /// ```
    pub fn watch(&self, prefix: impl AsRef<[u8]>) -> WatchBuilder {
        self.watch_keys(Ok(KeySpan::prefix(prefix.as_ref())))
    }

    /// Watches one key.
    pub fn watch_key(&self, key: impl AsRef<[u8]>) -> WatchBuilder {
        self.watch_keys(Key::new(key.as_ref()).map(|key| KeySpan::of_key(&key)))
    }

    /// Watches the keys from `start` (inclusive) to `end` (exclusive). Without `end`, the span has no upper
    /// bound.
    pub fn watch_span<K: AsRef<[u8]>>(&self, start: K, end: Option<K>) -> WatchBuilder {
        let (start, end) = (start.as_ref(), end.as_ref().map(AsRef::as_ref));
        let span = KeySpan::new(start, end);
        self.watch_keys(span.ok_or_else(|| empty_span(start, end.unwrap_or_default())))
    }

    fn watch_keys(&self, span: Result<KeySpan>) -> WatchBuilder {
        WatchBuilder {
            keyspace: self.clone(),
            span,
            options: Options::default(),
            has_barrier: false,
            from: None,
        }
    }
}

impl WatchBuilder {
    /// First reports every existing key as a put. [`Changes::caught_up`](super::Changes::caught_up) is true
    /// after the last one. It has no effect together with [`WatchBuilder::from`].
    pub fn initial(self) -> Self {
        Self { options: Options { initial: true, ..self.options }, ..self }
    }

    /// Reports every change with its [old value](super::Event::detail), also after a pause, or else an
    /// [`Event::Reset`](super::Event::Reset). Call it again for a watch that resumes.
    ///
    /// The keyspace must keep its changes, and the level must be strict or sequential.
    pub fn every_change(self) -> Self {
        Self { options: Options { every_change: true, ..self.options }, ..self }
    }

    /// Reports [every change](WatchBuilder::every_change), beginning this long ago. It excludes [`WatchBuilder::initial`].
    /// A watch that resumes begins at its position instead.
    pub fn since(self, age: Duration) -> Self {
        Self { options: Options { since: Some(age), every_change: true, ..self.options }, ..self }
    }

    /// Resumes after the [position](Watch::position) of an earlier watch of the same keys. A position never
    /// gets too old, but an old one may cause an [`Event::Reset`](super::Event::Reset).
    pub fn from(self, position: Position) -> Self {
        Self { from: Some(position), ..self }
    }

    /// Begins the initial content or a resumed watch with [`Watch::start_barrier`]. A later barrier opens the call
    /// again, so the frames in flight cross the network twice.
    #[doc(hidden)]
    pub fn with_barrier(self) -> Self {
        Self { has_barrier: true, ..self }
    }

    /// Lets barriers pass stuck transactions, and list them in [`Changes::passed`](super::Changes::passed).
    #[doc(hidden)]
    pub fn passing_stuck_transactions(self) -> Self {
        Self { options: Options { passes_stuck: true, ..self.options }, ..self }
    }

    /// Makes the initial content report the keys that were deleted after this time. An earlier watch may have delivered them.
    pub(crate) fn deleted_after(self, time: Timestamp) -> Self {
        Self { options: Options { deleted_after: time, ..self.options }, ..self }
    }

    /// Starts the watch without waiting for a node.
    pub(crate) fn start(self) -> Result<Watch> {
        self.keyspace.check()?;
        // A position without marks is from a watch that has not returned its first initial content yet.
        let initial = self.options.initial || self.from.is_some() && self.options.since.is_none();
        if self.options.since.is_some_and(|since| since.is_zero() || initial) {
            let message = "`since` must be above zero, and excludes the initial content";
            return Err(Error::new(Reason::ArgumentInvalid, message));
        }
        let mut cursor = self.from.as_ref().map(Cursor::at).unwrap_or_default();
        let keyspace = self.keyspace.for_call();
        if let Some(session) = &keyspace.options().session {
            let both = session.fork()?;
            // A position from before a recovery has a foreign token. The node decides whether it can go on.
            let _ = both.observe(&Sent::default(), &cursor.token, None);
            cursor.token = both.to_send().token;
        }
        let mut watch =
            Watch::start(keyspace, self.span?, cursor, Options { initial, ..self.options });
        if self.has_barrier {
            watch.start_barrier();
        }
        Ok(watch)
    }
}

impl IntoFuture for WatchBuilder {
    type Output = Result<Watch>;
    type IntoFuture = BoxFuture<'static, Result<Watch>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let (Options { initial, since, .. }, resumes) = (self.options, self.from.is_some());
            let mut watch = self.start()?;
            let Err(error) = watch.establish(!initial && since.is_none() && !resumes).await else {
                return Ok(watch);
            };
            if let Some(session) = &watch.keyspace.options().session {
                if is_token_rejection(error.reason) && !resumes {
                    session.refused(&error);
                }
                session.check()?;
            }
            Err(if resumes { foreign(error) } else { error })
        })
    }
}

/// Blames the position for a foreign token, because the token came from it.
fn foreign(error: Error) -> Error {
    if error.reason != Reason::TokenForeign {
        return error;
    }
    let message = "the position belongs to another cluster: watch again with the initial content";
    Error::new(Reason::PositionForeign, message)
}
