//! Reads one chain from one region, on a random causal path each time.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use latitude_checker::causes::{Chain, Reply, Shape, Steps, name, register_key};
use latitude_checker::history::Value;
use latitude_client::{
    Answer, Entry, EntryValue, Error, Event, Keyspace, Level, Position, Receipt, ReceiptDetail,
    Reduce, Scan, TypedValue, Watch,
};
use rand::RngExt;
use tokio::sync::watch::Receiver;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::STEPS;
use crate::load::features::actor::Actor;
use crate::load::transport::read;
use crate::load::workload::keyspace_of;
use crate::record::Record;

/// The time between two reads, in which the reader follows its watch.
const PAUSE: Duration = Duration::from_millis(150);
/// The rows in a page of [`Path::Pages`].
const PAGE_ROWS: usize = 4;

#[derive(Clone, Copy, Debug)]
enum Path {
    Get,
    Part,
    Many,
    Scan,
    Pages,
    Query,
    Sum,
    /// Replaces the watch by one with initial content.
    Watch,
    /// Replaces the watch by one that catches up from the last position.
    Resume,
}

impl Path {
    fn all_for(shape: Shape, is_cached: bool) -> &'static [Self] {
        use Path::{Get, Many, Pages, Part, Query, Resume, Scan, Sum, Watch};
        match shape {
            Shape::Registers if is_cached => &[Scan, Pages],
            _ if is_cached => &[Get, Get, Scan],
            Shape::Registers => &[Many, Scan, Pages, Query, Sum],
            Shape::Counter => &[Get, Many, Scan, Query, Sum, Watch, Resume],
            Shape::Set | Shape::Map => &[Get, Part, Many, Scan, Watch, Resume],
        }
    }
}

struct Reader {
    actor: Actor,
    chain: Chain,
    keyspace: Keyspace,
    watch: Option<Watch>,
    position: Option<Position>,
    /// The replies that the history does not have yet.
    replies: Vec<Record>,
}

/// Reads until the chain is written. Returns the number of reads.
pub(super) async fn follow(
    mut actor: Actor,
    chain: Chain,
    is_written: Receiver<bool>,
) -> Result<u32> {
    let mut keyspace = actor.keyspace(keyspace_of(chain.shape).0, Level::Causal);
    if actor.random.random() {
        keyspace = keyspace.without_session();
    }
    // During a fault, a cache may fail to load.
    if actor.random.random_ratio(1, 4)
        && let Ok(cached) = Box::pin(keyspace.cached(&chain.name)).await
    {
        keyspace = cached;
    }
    let paths = Path::all_for(chain.shape, keyspace.cache_stats().is_some());
    let mut reader =
        Reader { actor, chain, keyspace, watch: None, position: None, replies: Vec::new() };
    let mut reads = 0;
    loop {
        let is_last = *is_written.borrow();
        let path = paths[reader.actor.random.random_range(0..paths.len())];
        reader.actor.begin(Level::Causal, read(&reader.chain.name, Value::Absent))?;
        // Only a request may fail. A reply that cannot be decoded ends the run.
        let error = Box::pin(reader.read(path))
            .await
            .err()
            .map(|error| error.downcast::<Error>())
            .transpose()?;
        reader.actor.end(error.as_ref(), &std::mem::take(&mut reader.replies))?;
        reads += 1;
        if is_last {
            return Ok(reads);
        }
        Box::pin(reader.receive_events()).await?;
    }
}

/// Checks that a session reads the step that it has just committed, unless the read fails.
pub(super) async fn ensure_step(actor: &Actor, chain: &Chain, step: u32) -> Result<()> {
    let key = match chain.shape {
        Shape::Registers => register_key(&chain.name, step),
        Shape::Set | Shape::Map | Shape::Counter => chain.name.clone(),
    };
    let keyspace = actor.keyspace(keyspace_of(chain.shape).0, Level::Causal);
    if let Ok(answer) = keyspace.get_entry(&key).await {
        let shown = steps_in(&answer.value)?;
        ensure!(
            shown.contains(step),
            "a causal get of {key} shows {shown:?}, without the session's commit of step {step}"
        );
    }
    Ok(())
}

impl Reader {
    async fn read(&mut self, path: Path) -> Result<()> {
        let (key, mut keyspace) = (self.chain.name.clone(), self.keyspace.clone());
        // Without session and receipt, a node returns no token. Two paths have their flag only in the receipt.
        if !matches!(path, Path::Many | Path::Sum) && self.actor.random.random() {
            keyspace = keyspace.with_receipt(ReceiptDetail::None);
        }
        let (span, hits) = (Scan::prefix(&key), cache_hits(&keyspace));
        let (shown, flagged) = match path {
            Path::Get => (steps_in(&keyspace.get_entry(&key).await?.value)?, false),
            Path::Part => {
                let part = keyspace.get_part(&key, (0..STEPS).map(name)).await?.value;
                (steps_of(&part.found)?, false)
            }
            Path::Many => {
                let keys = match self.chain.shape {
                    Shape::Registers => (0..STEPS).map(|step| register_key(&key, step)).collect(),
                    _ => vec![format!("{key}-absent"), key],
                };
                let answer = keyspace.get_many(keys).await?;
                (steps_in(answer.value.iter().flatten())?, is_flagged(&answer))
            }
            Path::Scan => scan(&keyspace, span).await?,
            Path::Pages => scan(&keyspace, span.limit(PAGE_ROWS)).await?,
            Path::Query => scan(&keyspace, span.filter(">0")).await?,
            Path::Sum => {
                let answer = Box::pin(keyspace.aggregate(span, Reduce::count().sum(""))).await?;
                (Steps::from_sum(answer.value.sum.as_f64() as i64)?, is_flagged(&answer))
            }
            Path::Watch | Path::Resume => {
                let builder = match (path, self.position.clone()) {
                    (Path::Resume, Some(position)) => keyspace.watch_key(&key).from(position),
                    _ => keyspace.watch_key(&key).initial(),
                };
                self.watch = Some(builder.await?);
                return Ok(());
            }
        };
        let source = if cache_hits(&keyspace) > hits { "cached " } else { "" };
        self.record(format!("{source}{path:?}").to_lowercase(), shown, flagged);
        Ok(())
    }

    /// Follows the watch, if there is one, for one pause.
    async fn receive_events(&mut self) -> Result<()> {
        let until = Instant::now() + PAUSE;
        while let Some(watch) = &mut self.watch
            && let Ok(changes) = timeout_at(until, watch.next()).await
        {
            self.position = Some(watch.position());
            // A watch must survive every fault.
            for event in changes?.events {
                if let Event::Put { entry, .. } = event {
                    self.record("watch".to_owned(), steps_in([&entry])?, false);
                }
            }
        }
        sleep_until(until).await;
        Ok(())
    }

    fn record(&mut self, path: String, shown: Steps, flagged: bool) {
        let (chain, at) = (self.chain.name.clone(), self.actor.now());
        self.replies.push(Record::Reply(Reply {
            chain,
            path,
            at,
            requested: Steps::ALL,
            shown,
            flagged,
        }));
    }
}

/// The steps in all pages, and whether any page has `not_closed`.
async fn scan(keyspace: &Keyspace, span: Scan) -> Result<(Steps, bool)> {
    let (mut shown, mut flagged, mut next) = (Steps::NONE, false, Some(span));
    while let Some(rest) = next {
        let page = Box::pin(keyspace.scan_entries(rest)).await?.value;
        shown = shown.union(steps_in(&page.entries)?);
        flagged |= page.not_closed;
        next = page.next;
    }
    Ok((shown, flagged))
}

fn is_flagged<T>(answer: &Answer<T>) -> bool {
    matches!(answer.receipt, Some(Receipt { not_closed: true, .. }))
}

fn cache_hits(keyspace: &Keyspace) -> u64 {
    keyspace.cache_stats().map_or(0, |stats| stats.hits)
}

fn steps_in<'a>(entries: impl IntoIterator<Item = &'a Entry>) -> Result<Steps> {
    entries.into_iter().try_fold(Steps::NONE, |shown, entry| {
        Ok(shown.union(match &entry.value {
            EntryValue::Typed(value) => steps_of(value)?,
            _ => Steps::from_names([&entry.key])?,
        }))
    })
}

fn steps_of(value: &TypedValue) -> Result<Steps> {
    Ok(match value {
        TypedValue::Counter(sum) => Steps::from_sum(*sum)?,
        TypedValue::Set(elements) => Steps::from_names(elements)?,
        TypedValue::Map(fields) => Steps::from_names(fields.iter().map(|(field, _)| field))?,
        other => bail!("a chain has a value of another type: {other:?}"),
    })
}
