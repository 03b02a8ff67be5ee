//! The task that fills a cache, and obtains its complete time.
//!
//! 1. Each range reports the time up to which the local writes of the prefix are in its log.
//! 2. A barrier of the watch then delivers the whole log, including the folds of those writes.
//!
//! The complete time is the least of the reported times and that of the barrier.

use std::sync::Arc;
use std::time::Duration;

use latitude_rpc::pb::v1;
use latitude_types::{Error, Level, Reason, Result, Timestamp};
use parking_lot::Mutex;
use tokio::task::AbortHandle;
use tokio::time::{Instant, timeout, timeout_at};

use crate::api::cache::{CacheStats, Complete, Content};
use crate::api::keyspace::Keyspace;
use crate::api::run::Call;
use crate::api::scan::Scan;
use crate::api::watch::{Changes, Event, Watch};
use crate::model::entry::Entry;

/// The complete time is renewed at this interval, while the last read is recent. Otherwise the ranges stay quiet.
const RENEW_EVERY: Duration = Duration::from_millis(150);
const RECENT: Duration = Duration::from_secs(10);
/// A range gets this long to report its time.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// The memory of a row in addition to its key and value.
const ROW_BYTES: usize = 256;

struct Feed {
    /// For the reports of ranges.
    causal: Keyspace,
    keys: Scan,
    watch: Watch,
    bytes_max: usize,
    content: Arc<Mutex<Content>>,
}

/// Loads the content, and starts the task.
pub(super) async fn start(
    keyspace: Keyspace,
    prefix: &[u8],
    bytes_max: usize,
    content: Arc<Mutex<Content>>,
) -> Result<AbortHandle> {
    let patience = keyspace.options().timeout;
    let keyspace = keyspace.with_accept([]);
    let log = keyspace.clone().with_level(Level::Sequential).without_session();
    let watch = log.watch(prefix).initial().await?;
    let causal = keyspace.with_level(Level::Causal).without_session().with_timeout(REPORT_TIMEOUT);
    let causal = causal.without_max_staleness();
    let mut feed = Feed { causal, keys: Scan::prefix(prefix), watch, bytes_max, content };
    let late = || {
        Error::new(
            Reason::DeadlineExceeded,
            format!("the cache has received nothing for {patience:?}"),
        )
    };
    while !timeout(patience, feed.next()).await.map_err(|_| feed.watch.explain(late()))??.caught_up
    {
    }
    Ok(tokio::spawn(async move {
        let Err(error) = feed.follow().await;
        let mut content = feed.content.lock();
        let stats = CacheStats { bytes: 0, ended: Some(error), ..content.stats.clone() };
        *content = Content { stats, ..Content::default() };
    })
    .abort_handle())
}

impl Feed {
    async fn follow(&mut self) -> Result<std::convert::Infallible> {
        let mut read_at = Instant::now();
        loop {
            let began = Instant::now();
            if std::mem::take(&mut self.content.lock().is_read) {
                read_at = began;
            }
            if began - read_at < RECENT {
                self.renew().await?;
            }
            let until = began + RENEW_EVERY;
            // A busy watch is always ready, so the timeout alone would never end this loop.
            while let Ok(changes) = timeout_at(until, self.next()).await {
                changes?;
                if Instant::now() >= until {
                    break;
                }
            }
        }
    }

    async fn renew(&mut self) -> Result<()> {
        let asked = self.causal.client().inner.stopwatch();
        if let Ok(route) = self.keys.first_route(&self.causal).await {
            self.content.lock().default_level = route.default_level;
        }
        // Without a report the complete time grows old, and reads miss. The watch reports permanent errors.
        let Ok(folded) = folded_to(&self.causal, self.keys.clone()).await else { return Ok(()) };
        self.watch.start_barrier();
        loop {
            if let Some(clock) = self.next().await?.complete_to {
                self.content.lock().complete =
                    Some(Complete { to: folded.min(clock), asked, clock });
                return Ok(());
            }
        }
    }

    /// Applies the next events, and returns the rest of their frame. Cancel-safe.
    async fn next(&mut self) -> Result<Changes> {
        let mut changes = self.watch.next().await?;
        let (token, content) = (self.watch.token().map(Arc::new), &mut *self.content.lock());
        let size = |entry: &Entry| entry.size() + ROW_BYTES;
        // The initial content omits deleted keys, but its token covers them.
        let mut has_deletions = content.complete.is_none();
        for event in std::mem::take(&mut changes.events) {
            has_deletions |= !matches!(event, Event::Put { .. });
            let mut removed = Vec::new();
            match event {
                Event::Put { entry, .. } => {
                    content.stats.bytes += size(&entry);
                    let entry = entry.detached();
                    removed.extend(content.rows.insert(entry.key.clone(), (entry, token.clone())));
                }
                Event::Delete { key, .. } => removed.extend(content.rows.remove(&key)),
                Event::Reset { start, end } => {
                    content.complete = None;
                    let is_reset = |key: &_, _: &mut _| end.as_ref().is_none_or(|end| key < end);
                    removed.extend(content.rows.extract_if(start.., is_reset).map(|(_, row)| row));
                }
            }
            content.stats.bytes -= removed.iter().map(|(entry, _)| size(entry)).sum::<usize>();
        }
        if has_deletions {
            content.deletions.clone_from(&token);
        }
        content.latest = token;
        if content.stats.bytes > self.bytes_max {
            let message = format!(
                "the keys of the prefix exceed the cache's limit of {} bytes: raise it, or cache a longer prefix",
                self.bytes_max
            );
            return Err(Error::new(Reason::ValueTooLarge, message));
        }
        Ok(changes)
    }
}

/// The time up to which all local writes to the keys are in the logs of their ranges.
async fn folded_to(keyspace: &Keyspace, keys: Scan) -> Result<Timestamp> {
    let report = async |piece: Scan| {
        let (start, end) = piece.bounds();
        let scan = v1::Scan {
            start: start.clone(),
            end,
            limit: 1,
            keys_only: true,
            max_bytes: 1,
            report_folded: true,
            ..v1::Scan::default()
        };
        let operation = |_: &_| v1::command::Operation::Scan(scan.clone());
        let answer = keyspace.send(&Call::read("scan", keyspace, &start, &operation)).await?;
        let Some(v1::reply::Result::Scan(page)) = answer.value else { return Ok(Timestamp::ZERO) };
        Ok::<_, Error>(Timestamp(page.folded_to))
    };
    let mut reports = Vec::new();
    for piece in keys.by_range(keyspace).await? {
        reports.push(report(piece));
    }
    Ok(futures::future::try_join_all(reports).await?.into_iter().min().unwrap_or_default())
}
