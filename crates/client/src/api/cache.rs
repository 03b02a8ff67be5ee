//! The near cache: all keys of a prefix in memory, kept current by a watch of the Raft log.
//!
//! A hit needs a *complete time*: a timestamp up to which the cache has every write to the prefix. The task in
//! `recipes::cache` obtains it. A read hits if the clock of its session is not beyond that time. The test uses the
//! clock, and not the dependencies, because tokens omit the writes that every replica has, and a cache is no replica.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use latitude_consistency::Token;
use latitude_types::{Error, KeySpan, Level, Timestamp};
use parking_lot::Mutex;
use tokio::task::AbortHandle;
use tokio::time::Instant;

use crate::api::keyspace::Keyspace;
use crate::model::answer::Answer;
use crate::model::entry::{Entry, EntryValue, KeyState};
use crate::model::receipt::{Receipt, ReceiptDetail};
use crate::model::typed::{Held, TypedValue};
use crate::net::stopwatch::Stopwatch;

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
    pub(crate) span: KeySpan,
    /// The value of a key that does not exist.
    pub(crate) absent: TypedValue,
    /// The receipt of a hit, without its level.
    pub(crate) receipt: Receipt,
    pub(crate) content: Arc<Mutex<Content>>,
    pub(crate) task: AbortHandle,
}

#[derive(Debug, Default)]
pub(crate) struct Content {
    /// Each entry with the token of the frame that brought it.
    pub(crate) rows: BTreeMap<Bytes, (Entry, Option<Arc<Token>>)>,
    /// A token that covers all deletions.
    pub(crate) deletions: Option<Arc<Token>>,
    /// A token that covers everything.
    pub(crate) latest: Option<Arc<Token>>,
    pub(crate) complete: Option<Complete>,
    pub(crate) default_level: Option<Level>,
    /// Whether a read has come since the feed last looked.
    pub(crate) is_read: bool,
    pub(crate) stats: CacheStats,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Complete {
    /// The cache has every write up to this time.
    pub(crate) to: Timestamp,
    /// When the request for it began.
    pub(crate) asked: Stopwatch,
    /// The cluster's clock soon after `asked`.
    pub(crate) clock: Timestamp,
}

impl Content {
    /// Whether the cache has the causes of all writes that a token covers. The log can hold an effect before its
    /// cause, but the cause has the lower timestamp (pitfall 35).
    fn has_causes(&self, token: Option<&Token>) -> bool {
        self.complete.is_some_and(|complete| token.is_none_or(|token| token.clock() <= complete.to))
    }
}

impl Drop for Cache {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Keyspace {
    /// Returns the counters of this handle's cache, if it has one.
    pub fn cache_stats(&self) -> Option<CacheStats> {
        Some(self.options().cache.as_ref()?.content.lock().stats.clone())
    }

    /// Reads a key from the cache. `None` is a miss.
    pub(crate) fn get_cached(&self, key: &[u8]) -> Option<Answer<KeyState>> {
        let cache = self.options().cache.as_ref().filter(|cache| cache.span.contains(key))?;
        cache.read(self, |content, level, now| {
            let row = content.rows.get(key);
            let token = row.map_or(&content.deletions, |(_, token)| token);
            // A register is one write. Any other value merges several, even if they leave it absent.
            let needs_causes =
                level == Level::Causal && !matches!(cache.absent, TypedValue::Register(_));
            if needs_causes && !content.has_causes(token.as_deref()) {
                return None;
            }
            let Some((entry, _)) = row else {
                let held = Held { value: cache.absent.clone(), version: None };
                let state = KeyState { held, expiry: None, changed: Timestamp::ZERO };
                return Some((state, token.clone()));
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

    /// Reads the first entries of a span from the cache, and returns them with their level. `None` is a miss.
    pub(crate) fn scan_cached(
        &self,
        span: &KeySpan,
        limit: usize,
    ) -> Option<Answer<(Vec<Entry>, Level)>> {
        let cache = self.options().cache.as_ref();
        let cache = cache.filter(|cache| span.without(&cache.span).next().is_none())?;
        cache.read(self, |content, level, now| {
            if !content.has_causes(content.latest.as_deref()) {
                return None;
            }
            let bounds = (
                Bound::Included(span.start()),
                span.end().map_or(Bound::Unbounded, Bound::Excluded),
            );
            let rows = content.rows.range::<[u8], _>(bounds).take(limit);
            let entries: Option<_> = rows.map(|(_, (entry, _))| current(entry, now)).collect();
            Some(((entries?, level), content.latest.clone()))
        })
    }
}

impl Cache {
    /// Runs `find` with the level and the cluster's Unix time in milliseconds, if the handle's level and session
    /// allow a hit. Adds the token that it returns to the session.
    fn read<T>(
        &self,
        keyspace: &Keyspace,
        find: impl FnOnce(&Content, Level, u64) -> Option<(T, Option<Arc<Token>>)>,
    ) -> Option<Answer<T>> {
        let (options, started) = (keyspace.options(), Instant::now());
        keyspace.check().ok()?;
        let (session, mut content) = (options.session.as_ref(), self.content.lock());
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
            let (value, token) = find(&content, level, clock.unix_ms() + age.as_millis() as u64)?;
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

/// The entry with its remaining time at this Unix time. `None` if it is about to expire, or if it is a
/// counter beyond 64 bits, whose read must fail.
fn current(entry: &Entry, now_ms: u64) -> Option<Entry> {
    if entry.exact_counter.is_some() {
        return None;
    }
    let mut entry = entry.clone();
    if let Some(expiry) = &mut entry.expiry {
        let now = std::time::UNIX_EPOCH + Duration::from_millis(now_ms);
        expiry.remaining =
            expiry.at.duration_since(now).ok().filter(|left| *left > EXPIRY_MARGIN)?;
    }
    Some(entry)
}
