//! The near cache: all keys of a prefix in memory, kept current by a watch of the Raft log.
//!
//! A hit needs a *complete time*: a timestamp up to which the cache has every write to the prefix. [`feed`] obtains
//! it. A read hits if the clock of its session is not beyond that time. The test uses the clock, and not the
//! dependencies, because tokens omit the writes that every replica has, and a cache is no replica.

mod feed;

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use latitude_consistency::Token;
use latitude_types::{Error, KeySpan, Level, Result, Timestamp};
use tokio::task::AbortHandle;
use tokio::time::Instant;

use crate::answer::Answer;
use crate::entry::{Entry, EntryValue, KeyState};
use crate::keyspace::Keyspace;
use crate::lock;
use crate::locks::stopwatch::Stopwatch;
use crate::receipt::{Receipt, ReceiptDetail};
use crate::scan::Scan;
use crate::typed::{Held, TypedValue};

const BYTES_DEFAULT: usize = 64 << 20;
/// The staleness bound of reads that have none.
const STALENESS_DEFAULT: Duration = Duration::from_secs(5);
/// A key misses from this long before its expiry, which covers the offsets between clocks.
const EXPIRY_MARGIN: Duration = Duration::from_secs(1);

/// The counters of a near cache. Returned by [`Keyspace::cache_stats`].
#[derive(Debug, Clone, Default, PartialEq)]
#[non_exhaustive]
pub struct CacheStats {
    /// The reads that were served from memory.
    pub hits: u64,
    /// The reads of the prefix, below level strict, that went to a node.
    pub misses: u64,
    /// The approximate memory of the keys and values.
    pub bytes: usize,
    /// The reason why the cache was emptied for good, such as its size limit or a revoked right.
    pub ended: Option<Error>,
}

/// The cache of a handle and its clones. Dropping it ends the watch.
#[derive(Debug)]
pub(crate) struct Cache {
    span: KeySpan,
    /// The value of a key that does not exist.
    absent: TypedValue,
    /// The receipt of a hit, without its level.
    receipt: Receipt,
    content: Arc<Mutex<Content>>,
    task: AbortHandle,
}

#[derive(Debug, Default)]
struct Content {
    /// Each entry with the token of the frame that brought it.
    rows: BTreeMap<Bytes, (Entry, Option<Arc<Token>>)>,
    /// A token that covers all deletions.
    deletions: Option<Arc<Token>>,
    /// A token that covers everything.
    latest: Option<Arc<Token>>,
    complete: Option<Complete>,
    default_level: Option<Level>,
    /// Whether a read has come since the feed last looked.
    is_read: bool,
    stats: CacheStats,
}

#[derive(Debug, Clone, Copy)]
struct Complete {
    /// The cache has every write up to this time.
    to: Timestamp,
    /// When the request for it began.
    asked: Stopwatch,
    /// The cluster's clock soon after `asked`.
    clock: Timestamp,
}

impl Drop for Cache {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Keyspace {
    /// Loads all keys with a prefix into memory, and returns a handle that reads them from there. The limit is
    /// 64 MiB.
    ///
    /// Gets and forward scans below level strict hit if that keeps the guarantees of their level, and if the cache
    /// is at most 5 s stale, or as set with [`Keyspace::with_max_staleness`]. All other operations go to a node.
    /// After a write, or a read of something newer, a session misses for a few hundred milliseconds. So give each
    /// user of a server a session of their own.
    ///
    /// ```no_run
    /// # async fn example(settings: latitude_client::Keyspace) -> latitude_client::Result<()> {
    /// let flags = settings.with_level(latitude_client::Level::Causal).cached("flags/").await?;
    /// let is_dark = flags.get("flags/dark-mode").await?.value.is_some();
    /// # Ok(()) }
    /// ```
    pub async fn cached(&self, prefix: impl AsRef<[u8]>) -> Result<Self> {
        self.cached_within(prefix, BYTES_DEFAULT).await
    }

    /// Like [`Keyspace::cached`], with another limit. A larger prefix fails with
    /// [`Reason::ValueTooLarge`](crate::Reason::ValueTooLarge). If it grows beyond the limit later, the cache ends,
    /// and all reads go to nodes.
    pub async fn cached_within(&self, prefix: impl AsRef<[u8]>, bytes_max: usize) -> Result<Self> {
        let (prefix, plain) = (prefix.as_ref(), self.clone().with_cache(None).pinned());
        let probe = plain
            .clone()
            .with_level(Level::Eventual)
            .with_accept([])
            .with_receipt(ReceiptDetail::Short);
        let absent = match probe.get_any([prefix, &[0]].concat()).await?.value.value {
            TypedValue::Register(_) => TypedValue::Register(None),
            TypedValue::Counter(_) => TypedValue::Counter(0),
            TypedValue::Set(_) => TypedValue::Set(Vec::new()),
            TypedValue::Map(_) => TypedValue::Map(Vec::new()),
            TypedValue::Flag(_) => TypedValue::Flag(false),
            TypedValue::Siblings(_) => TypedValue::Siblings(Default::default()),
        };
        let route = Scan::prefix(prefix).first_route(&plain).await?;
        let receipt = Receipt::of_cache(route.keyspace);
        let content = Arc::new(Mutex::new(Content {
            default_level: route.default_level,
            ..Content::default()
        }));
        let task = feed::start(plain, prefix, bytes_max, Arc::clone(&content)).await?;
        let cache = Cache { span: KeySpan::prefix(prefix), absent, receipt, content, task };
        Ok(self.clone().with_cache(Some(Arc::new(cache))))
    }

    /// Returns the counters of this handle's cache, if it has one.
    pub fn cache_stats(&self) -> Option<CacheStats> {
        Some(lock(&self.options().cache.as_ref()?.content).stats.clone())
    }

    /// Reads a key from the cache. `None` is a miss.
    pub(crate) fn get_cached(&self, key: &[u8]) -> Option<Answer<KeyState>> {
        let cache = self.options().cache.as_ref().filter(|cache| cache.span.contains(key))?;
        cache.read(self, |content, now| {
            let Some((entry, token)) = content.rows.get(key) else {
                let held = Held { value: cache.absent.clone(), version: None };
                let state = KeyState { held, expiry: None, changed: Timestamp::ZERO };
                return Some((state, content.deletions.clone()));
            };
            let Entry { value, version, expiry, changed, .. } = current(entry, now)?;
            let value = match value {
                EntryValue::Register(bytes) => TypedValue::Register(Some(bytes)),
                EntryValue::Typed(typed) => typed,
            };
            let held = Held { value, version: Some(version) };
            Some((KeyState { held, expiry, changed }, token.clone()))
        })
    }

    /// Reads the first entries of a span from the cache. `None` is a miss.
    pub(crate) fn scan_cached(&self, span: &KeySpan, limit: usize) -> Option<Answer<Vec<Entry>>> {
        let cache = self.options().cache.as_ref();
        let cache = cache.filter(|cache| span.without(&cache.span).next().is_none())?;
        cache.read(self, |content, now| {
            // A newer row may depend on a write that the cache still lacks.
            let complete = content.complete?.to;
            if content.latest.as_ref().is_some_and(|token| token.clock() > complete) {
                return None;
            }
            let bounds = (
                Bound::Included(span.start()),
                span.end().map_or(Bound::Unbounded, Bound::Excluded),
            );
            let rows = content.rows.range::<[u8], _>(bounds).take(limit);
            let entries: Option<_> = rows.map(|(_, (entry, _))| current(entry, now)).collect();
            Some((entries?, content.latest.clone()))
        })
    }
}

impl Cache {
    /// Runs `find` with the cluster's Unix time in milliseconds, if the handle's level and session allow a hit.
    /// Adds the token that it returns to the session.
    fn read<T>(
        &self,
        keyspace: &Keyspace,
        find: impl FnOnce(&Content, u64) -> Option<(T, Option<Arc<Token>>)>,
    ) -> Option<Answer<T>> {
        let (options, started) = (keyspace.options(), Instant::now());
        keyspace.check().ok()?;
        let (session, mut content) = (options.session.as_ref(), lock(&self.content));
        let level =
            options.level.or(content.default_level).filter(|level| *level != Level::Strict)?;
        content.is_read = true;
        let hit = || {
            let Complete { to, asked, clock } = content.complete?;
            let age = asked.elapsed();
            let staleness = age + Duration::from_millis(clock.ms().saturating_sub(to.ms()));
            let is_ahead =
                level != Level::Eventual && session.is_some_and(|session| session.clock() > to);
            if is_ahead || staleness > options.staleness_max.unwrap_or(STALENESS_DEFAULT) {
                return None;
            }
            let (value, token) = find(&content, clock.unix_ms() + age.as_millis() as u64)?;
            if let Some((session, token)) = session.zip(token) {
                session.observe_cached(&token, level).ok()?;
            }
            Some((value, staleness))
        };
        let Some((value, staleness)) = hit() else {
            content.stats.misses += 1;
            return None;
        };
        content.stats.hits += 1;
        let receipt = (options.receipt != ReceiptDetail::None).then(|| Receipt {
            level_asked: Some(level),
            level_given: Some(level),
            staleness: Some(staleness),
            covers_session: level != Level::Eventual,
            ..self.receipt.clone()
        });
        Some(Answer {
            value,
            receipt,
            token: Bytes::new(),
            attempts: 0,
            latency: started.elapsed(),
        })
    }
}

/// The entry with its remaining time at this Unix time. `None` if it is about to expire.
fn current(entry: &Entry, now_ms: u64) -> Option<Entry> {
    let mut entry = entry.clone();
    if let Some(expiry) = &mut entry.expiry {
        let now = std::time::UNIX_EPOCH + Duration::from_millis(now_ms);
        expiry.remaining =
            expiry.at.duration_since(now).ok().filter(|left| *left > EXPIRY_MARGIN)?;
    }
    Some(entry)
}
