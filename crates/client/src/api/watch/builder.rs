//! Selects the keys and the start of a watch.

use futures::future::BoxFuture;
use latitude_types::{Error, Key, KeySpan, Reason, Result};

use super::position::Cursor;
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
    initial: bool,
    has_barrier: bool,
    passes_stuck: bool,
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
            initial: false,
            has_barrier: false,
            passes_stuck: false,
            from: None,
        }
    }
}

impl WatchBuilder {
    /// First reports every existing key as a put. [`Changes::caught_up`](super::Changes::caught_up) is true
    /// after the last one. It has no effect together with [`WatchBuilder::from`].
    pub fn initial(self) -> Self {
        Self { initial: true, ..self }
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
        Self { passes_stuck: true, ..self }
    }

    /// Starts the watch without waiting for a node.
    pub(crate) fn start(self) -> Result<Watch> {
        self.keyspace.check()?;
        // A position without marks is from a watch that has not returned its first initial content yet.
        let initial = self.initial || self.from.is_some();
        let mut cursor = self.from.as_ref().map(Cursor::at).unwrap_or_default();
        let keyspace = self.keyspace.for_call();
        if let Some(session) = &keyspace.options().session {
            let both = session.fork()?;
            // A position from before a recovery has a foreign token. The node decides whether it can go on.
            let _ = both.observe(&Sent::default(), &cursor.token, None);
            cursor.token = both.to_send().token;
        }
        let mut watch = Watch::start(keyspace, self.span?, cursor, initial, self.passes_stuck);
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
            let (initial, resumes) = (self.initial, self.from.is_some());
            let mut watch = self.start()?;
            let Err(error) = watch.establish(!initial && !resumes).await else { return Ok(watch) };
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
