//! Writes registers at all levels, while watchers of all levels follow them.
//!
//! Every few seconds a watcher calls a barrier, stops reading, or resumes from its position in another region.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use latitude_checker::history::{MicroOp, Value};
use latitude_checker::watch::{self as checker, Span, Step, Write};
use latitude_client::{Event, Level, Reason, Watch, wire};
use rand::RngExt;
use rand::seq::IteratorRandom;
use tokio::time::{Instant, sleep, timeout_at};

use super::actor::{Actor, checked, may_apply};
use super::{Content, number_of, workload_key};
use crate::load::transport::{read, version};
use crate::load::values::bytes_of;
use crate::record::Record;

/// Each level has one watcher of all keys with the initial content, and one of some keys without it. Strict and sequential
/// have a third, which asks for every change.
pub(super) const WATCHERS: usize = 10;
/// No jump of the clocks comes near this time.
const KEEP_CHANGES_MS: u64 = 30 * 86_400_000;
/// The start and the end of the latter's keys. They lie inside ranges.
const SOME_KEYS: (&str, &str) = ("B1", "m2");
/// The time for a watcher to open its watch, or to get the last changes without a barrier.
const PATIENCE: Duration = Duration::from_secs(60);

pub(super) async fn write(mut actor: Actor) -> Result<()> {
    while actor.turn().await {
        let key = actor.shared.keys.at(actor.random.random_range(0..actor.shared.keys.len()));
        let (level, drawn) = (actor.random_level(), actor.random.random_range(0..10));
        let (value, expires) = ((drawn >= 2).then(|| actor.unique_value()), drawn >= 8);
        let mut keyspace = actor.at(level);
        if expires {
            keyspace =
                keyspace.with_ttl(Duration::from_millis(actor.random.random_range(1..1_000)));
        }
        let start = actor.now();
        let result = match value {
            Some(value) => {
                actor.begin(level, MicroOp::Write { key: key.clone(), value })?;
                keyspace.put(&key, bytes_of(value)).await
            }
            None => {
                actor.begin(level, MicroOp::Delete { key: key.clone() })?;
                keyspace.delete(&key).await
            }
        };
        let version = result.as_ref().ok().and_then(|answer| version(&answer.value));
        let (level, end) = (checked(level), actor.now());
        let write = Record::Write(Write { key, value, expires, level, version, start, end });
        actor.end(result.as_ref().err(), may_apply(&result).then_some(write).as_slice())?;
    }
    Ok(())
}

/// Makes the keyspace keep its changes. Returns `false` if the cluster is too old for that.
async fn keep_changes(actor: &Actor) -> Result<bool> {
    let (name, keep_changes_ms) = (actor.shared.workload.name().into(), Some(KEEP_CHANGES_MS));
    let request = wire::AlterKeyspaceRequest { name, keep_changes_ms, ..Default::default() };
    let admin = actor.shared.target.any().admin();
    let deadline = Instant::now() + PATIENCE;
    loop {
        match admin.alter_keyspace(request.clone()).await {
            Err(error) if error.reason == Reason::NotEnabled => return Ok(false),
            Err(_) if Instant::now() < deadline => sleep(Duration::from_millis(200)).await,
            status => return Ok(status.context("cannot keep the changes")?.keep_changes_ms > 0),
        }
    }
}

/// A client that follows one watch.
pub(in crate::load) struct Watcher {
    actor: Actor,
    level: Level,
    watch: Watch,
    /// Its steps are those that the history does not have yet.
    record: checker::Watcher,
    /// The last reported value of each key.
    state: BTreeMap<String, Option<i64>>,
    /// Whether it got a reset in a run with a purge. It is then checked like an ordinary watcher (spec 1.14).
    is_purged: bool,
}

impl Watcher {
    /// Follows the keys until the load stops.
    pub(super) async fn follow(actor: Actor) -> Result<Self> {
        let mut watcher = Box::pin(Self::open(actor)).await?;
        while !watcher.actor.is_stopped() {
            let time = Duration::from_millis(watcher.actor.random.random_range(100..4_000));
            watcher.receive_until(Instant::now() + time, |_, _| false).await?;
            match watcher.actor.random.random_range(0..4) {
                0 => sleep(time / 2).await,
                1 => Box::pin(watcher.resume_elsewhere()).await?,
                _ => _ = Box::pin(watcher.barrier()).await?,
            }
        }
        Ok(watcher)
    }

    async fn open(actor: Actor) -> Result<Self> {
        let levels = actor.shared.workload.levels();
        let (level, initial) = (levels[actor.id % levels.len()], actor.id < levels.len());
        let span = match initial {
            true => Span::default(),
            false => Span { start: SOME_KEYS.0.to_owned(), end: Some(SOME_KEYS.1.to_owned()) },
        };
        // Begin after the first writes, so that there is an initial content.
        sleep(Duration::from_millis(500) * (actor.id % 3 + 1) as u32).await;
        let keyspace = actor.at(level).with_timeout(PATIENCE);
        let builder = keyspace.watch_span(&span.start, span.end.as_ref());
        let builder = if initial { builder.initial() } else { builder };
        let every_change = actor.id >= 2 * levels.len() && keep_changes(&actor).await?;
        let builder = if every_change { builder.every_change() } else { builder };
        let watch = builder.await.context("cannot open a watch")?;
        let (name, since, steps) = (format!("w{}", actor.id), actor.now(), Vec::new());
        let record = checker::Watcher {
            name,
            level: checked(level),
            span,
            initial,
            every_change,
            since,
            steps,
        };
        let mut watcher =
            Self { actor, level, watch, record, state: BTreeMap::new(), is_purged: false };
        if initial {
            if !watcher.receive_until(Instant::now() + PATIENCE, |_, caught_up| caught_up).await? {
                bail!("{} did not get its initial content in {PATIENCE:?}", watcher.record.name);
            }
            watcher.record.since = watcher.actor.now();
        }
        Ok(watcher)
    }

    /// Receives changes until `is_done`, which also learns whether the watch has caught up. Returns `false` if
    /// the deadline comes first. A watch must survive every fault, so an error ends the run.
    async fn receive_until(
        &mut self,
        deadline: Instant,
        is_done: impl Fn(&Self, bool) -> bool,
    ) -> Result<bool> {
        let mut caught_up = false;
        while !is_done(self, caught_up) {
            let Ok(changes) = timeout_at(deadline, self.watch.next()).await else {
                return Ok(false);
            };
            let changes = changes.with_context(|| format!("{} failed", self.record.name))?;
            caught_up = changes.caught_up;
            self.apply(changes.events)?;
        }
        Ok(true)
    }

    /// Replaces the watch by one in any region. If that fails, the old watch continues.
    async fn resume_elsewhere(&mut self) -> Result<()> {
        let region = self.actor.shared.target.regions().choose(&mut self.actor.random);
        self.actor.region = region.unwrap_or_default().to_owned();
        let position = self.watch.position().to_string().parse()?;
        self.actor.begin(self.level, read(&self.record.name, Value::Absent))?;
        let Span { start, end } = &self.record.span;
        let builder = self.actor.at(self.level).watch_span(start, end.as_ref()).from(position);
        let resumed = if self.record.every_change { builder.every_change() } else { builder }.await;
        self.end(resumed.as_ref().err())?;
        if let Ok(watch) = resumed {
            self.watch = watch;
        }
        Ok(())
    }

    /// Returns `false` if the barrier failed, as it does without a quorum.
    async fn barrier(&mut self) -> Result<bool> {
        let called = self.actor.begin(self.level, read(&self.record.name, Value::Absent))?;
        match self.watch.barrier().await {
            Ok(events) => self.apply(events)?,
            Err(error) => return self.end(Some(&error)).map(|()| false),
        }
        self.record.steps.push(Step::Barrier { called });
        self.end(None).map(|()| true)
    }

    /// Records the comparison with the final content of the base.
    pub(super) async fn compare(mut self, base: &Content, time_limit: Duration) -> Result<()> {
        let comparison = Step::Base { span: self.record.span.clone(), content: base.clone() };
        // A barrier opens the watch again, and would repair a stream that is stuck. So first wait without one.
        let is_equal = |watcher: &Self, _| {
            let has_all = base.keys().all(|key| watcher.state.contains_key(key));
            let agrees = watcher.state.iter().all(|(key, value)| base.get(key) == value.as_ref());
            agrees && (has_all || !watcher.record.initial)
        };
        if self.receive_until(Instant::now() + PATIENCE.min(time_limit), is_equal).await? {
            let deadline = Instant::now() + time_limit;
            while !self.barrier().await? {
                if Instant::now() >= deadline {
                    bail!("{} passed no final barrier in {time_limit:?}", self.record.name);
                }
            }
        }
        self.actor.begin(self.level, read(&self.record.name, Value::Absent))?;
        self.record.steps.push(comparison);
        self.end(None)
    }

    /// Completes an operation in the history, with the steps since the previous one.
    fn end(&mut self, error: Option<&latitude_client::Error>) -> Result<()> {
        let steps = std::mem::take(&mut self.record.steps);
        let every_change = self.record.every_change && !self.is_purged;
        let record = checker::Watcher { every_change, steps, ..self.record.clone() };
        self.actor.end(error, &[Record::Watcher(record)])
    }

    fn apply(&mut self, events: Vec<Event>) -> Result<()> {
        let at = self.actor.now();
        for event in events {
            let old =
                event.detail().and_then(|detail| detail.old.as_ref()).map(number_of).transpose()?;
            let (key, value, written, changed, merged) = match event {
                Event::Put { entry, merged, .. } => {
                    let value = Some(number_of(&entry)?);
                    (entry.key, value, entry.version, entry.changed, merged)
                }
                Event::Delete { key, version, changed, merged, .. } => {
                    (key, None, version, changed, merged)
                }
                Event::Reset { start, end, .. } => {
                    let text = |key: &[u8]| String::from_utf8_lossy(key).into_owned();
                    let span = Span { start: text(&start), end: end.as_deref().map(text) };
                    self.state.retain(|key, _| !span.contains(key));
                    self.record.steps.push(Step::Reset { span, at });
                    self.is_purged |= self.actor.shared.has_purge.load(Ordering::SeqCst);
                    continue;
                }
                other => bail!("the load does not support the event {other:?}"),
            };
            let Some((key, version)) = workload_key(&key).zip(version(&written)) else { continue };
            self.state.insert(key.clone(), value);
            let event = checker::Event { key, value, version, changed: changed.0, merged, old, at };
            self.record.steps.push(Step::Event(event));
        }
        Ok(())
    }
}
