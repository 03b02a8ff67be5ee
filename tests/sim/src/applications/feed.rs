//! A change feed: puts, deletes and expiries at every level, and watchers that pause and resume.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use latitude_checker::watch::{self, Span, Step, Watcher, Write};
use latitude_client::{Event, Keyspace, Level, Position, Session, Watch};
use latitude_range::{Since, ValueRow};
use latitude_types::{KeySpan, KeyspaceId, Timestamp};
use rand::RngExt;
use tokio::time::{sleep, timeout};

use super::{Actor, Phase, checked_level, number, verdict};
use crate::cluster::ClientHost;
use crate::invariants::KeyHistory;
use crate::violation::Check;
use crate::workload::version;

pub(super) const KEYSPACE: &str = "feed";
const KEYS: u32 = 8;
/// How long a watcher waits for changes before it checks whether the run is over.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The writes and watchers of all clients.
#[derive(Default)]
pub(super) struct Feed {
    writes: RefCell<Vec<Write>>,
    watchers: RefCell<Vec<Observed>>,
}

/// The steps of a watcher, and the marks that it had after some of them.
struct Observed {
    /// The content of each [`Step::Base`] is missing: the applied logs give it at the end of the run.
    watcher: Watcher,
    /// The mark of each [`Step::Base`], in order.
    marks: Vec<Timestamp>,
}

impl Feed {
    pub(super) async fn write(&self, mut actor: Actor<'_>) -> Result<()> {
        let session = Session::new();
        while actor.goes_on().await {
            let (key, level) =
                (format!("f{}", actor.random.random_range(0..KEYS)), actor.one_of(&Level::ALL));
            let mut keyspace = actor.keyspace(KEYSPACE, level).with_session(session.clone());
            let value = actor.random.random_ratio(4, 5).then(|| actor.new_value());
            let expires = value.is_some() && actor.random.random_ratio(1, 3);
            if expires {
                keyspace = keyspace.with_ttl(actor.duration(50..1_500));
            }
            let start = actor.host.now();
            let written = match value {
                Some(value) => keyspace.put(&key, value.to_string()).await,
                None => keyspace.delete(&key).await,
            };
            let version = match written {
                Ok(written) => version(&written.value),
                Err(error) if error.may_have_applied() => None,
                Err(_) => continue,
            };
            let (level, end) = (checked_level(level), actor.host.now());
            self.writes.borrow_mut().push(Write {
                key,
                value,
                expires,
                level,
                version,
                start,
                end,
            });
        }
        Ok(())
    }

    /// Watches at one of these levels until the bases have settled.
    pub(super) async fn watch(&self, mut actor: Actor<'_>, levels: &[Level]) -> Result<()> {
        let (host, level, initial) = (actor.host, actor.one_of(levels), actor.random.random());
        let span = match actor.random.random() {
            true => Span::default(),
            false => Span { start: "f1".into(), end: Some("f7".into()) },
        };
        let keyspace = actor.keyspace(KEYSPACE, level);
        sleep(actor.duration(0..3_000)).await;
        let mut watch = open(&keyspace, &span, initial, None).await;
        let since = if initial { Duration::MAX } else { host.now() };
        let (name, level) = (host.name().to_string(), checked_level(level));
        let watcher = Watcher {
            name,
            level,
            span: span.clone(),
            initial,
            every_change: false,
            since,
            steps: Vec::new(),
        };
        let mut observed = Observed { watcher, marks: Vec::new() };
        while actor.shared.phase.get() != Phase::Settled {
            match actor.random.random_range(0..40) {
                0 => {
                    let position = watch.position();
                    drop(watch);
                    sleep(actor.duration(0..2_000)).await;
                    watch = open(&keyspace, &span, false, Some(position)).await;
                }
                1 => _ = observed.barrier(host, &mut watch).await?,
                _ => {
                    let Ok(changes) = timeout(POLL_INTERVAL, watch.next()).await else { continue };
                    let ended = |error| Check::Watches.found(format!("a watch has ended: {error}"));
                    let changes = changes.map_err(ended)?;
                    observed.receive(host, changes.events, changes.caught_up, &watch)?;
                }
            }
        }
        if !observed.barrier(host, &mut watch).await? {
            bail!(Check::Served.found("a barrier fails in a healthy cluster"));
        }
        observed.compare(span, Timestamp::MAX);
        self.watchers.borrow_mut().push(observed);
        Ok(())
    }

    pub(super) fn judge(&self, history: &KeyHistory) -> Result<()> {
        for (key, rows) in history {
            let last = rows.values().next_back().and_then(Option::as_ref);
            if let Some(expires) = last.and_then(ValueRow::expires) {
                bail!(
                    Check::Expiry.found(format!("{key} has not expired, but was due at {expires}"))
                );
            }
        }
        let mut watchers = Vec::new();
        for Observed { mut watcher, marks } in self.watchers.take() {
            let bases = watcher.steps.iter_mut().filter_map(|step| match step {
                Step::Base { content, .. } => Some(content),
                _ => None,
            });
            for (content, mark) in bases.zip(marks) {
                *content = base_at(history, mark)?;
            }
            watchers.push(watcher);
        }
        verdict(Check::Watches, watch::check(&self.writes.borrow(), &watchers))
    }
}

/// The id of the keyspace.
pub(super) async fn id(host: &ClientHost) -> Result<KeyspaceId> {
    let mut keyspaces = host.client.admin().keyspaces().await?.into_iter();
    let found = keyspaces.find(|keyspace| keyspace.name == KEYSPACE);
    Ok(KeyspaceId(found.context("the keyspace of the feed is missing")?.keyspace_id))
}

/// Opens a watch, however many attempts that takes.
async fn open(keyspace: &Keyspace, span: &Span, initial: bool, from: Option<Position>) -> Watch {
    loop {
        let watch = keyspace.watch_span(&span.start, span.end.as_ref());
        let watch = match &from {
            Some(position) => watch.from(position.clone()),
            None if initial => watch.initial(),
            None => watch,
        };
        match watch.await {
            Ok(watch) => return watch,
            Err(_) => sleep(POLL_INTERVAL).await,
        }
    }
}

/// The values of the base after all entries up to a time.
fn base_at(history: &KeyHistory, time: Timestamp) -> Result<BTreeMap<String, i64>> {
    let values = history.iter().filter_map(|(key, rows)| {
        let value = rows.range(..=time).next_back()?.1.as_ref()?.value()?;
        Some(number(value).map(|value| (text(key.as_bytes()), value)))
    });
    values.collect()
}

impl Observed {
    /// Waits for a barrier. Returns whether it was passed.
    async fn barrier(&mut self, host: &ClientHost, watch: &mut Watch) -> Result<bool> {
        let called = host.now();
        let Ok(events) = watch.barrier().await else { return Ok(false) };
        self.receive(host, events, true, watch)?;
        self.watcher.steps.push(Step::Barrier { called });
        Ok(true)
    }

    /// Records events, and the watch's marks after them.
    fn receive(
        &mut self,
        host: &ClientHost,
        events: Vec<Event>,
        caught_up: bool,
        watch: &Watch,
    ) -> Result<()> {
        let at = host.now();
        for event in events {
            let step = step(event, at)?;
            host.log(&format!("{} watch: {step:?}", self.watcher.level));
            self.watcher.steps.push(step);
        }
        if caught_up {
            self.watcher.since = self.watcher.since.min(at);
        }
        // At the other levels, a watcher also has local writes that are not in the base.
        if self.watcher.level.is_log() {
            for (keys, since) in marks(&watch.position())? {
                let span = Span { start: text(keys.start()), end: keys.end().map(text) };
                if let Some(mark) = since.mark() {
                    self.compare(span, mark);
                }
            }
        }
        Ok(())
    }

    /// Demands that the watcher's current state of these keys equals the base at a mark.
    fn compare(&mut self, span: Span, mark: Timestamp) {
        self.watcher.steps.push(Step::Base { span, content: BTreeMap::new() });
        self.marks.push(mark);
    }
}

fn step(event: Event, at: Duration) -> Result<Step> {
    let (key, value, written, changed, merged) = match event {
        Event::Put { entry, merged, .. } => {
            let value = number(entry.bytes().context("a register's event has no bytes")?)?;
            (entry.key, Some(value), entry.version, entry.changed, merged)
        }
        Event::Delete { key, version, changed, merged, .. } => {
            (key, None, version, changed, merged)
        }
        Event::Reset { start, end, .. } => {
            let span = Span { start: text(&start), end: end.as_deref().map(text) };
            return Ok(Step::Reset { span, at });
        }
        other => bail!("unknown event {other:?}"),
    };
    let version = version(&written).context("an event has no version")?;
    Ok(Step::Event(watch::Event {
        old: None,
        key: text(&key),
        value,
        version,
        changed: changed.0,
        merged,
        at,
    }))
}

/// The server's marks in a position of the SDK, whose layout is in `crates/client/src/api/watch/position.rs`.
fn marks(position: &Position) -> Result<Vec<(KeySpan, Since)>> {
    let of_server = || {
        let (token_len, rest) = position.as_bytes().get(1..)?.split_first_chunk()?;
        Some(rest.get(u32::from_le_bytes(*token_len) as usize..)?.split_last_chunk::<4>()?.0)
    };
    match of_server().context("the position is truncated")? {
        [] => Ok(Vec::new()),
        marks => Ok(latitude_range::Position::decode(marks)?.within(&KeySpan::all())),
    }
}

fn text(key: &[u8]) -> String {
    String::from_utf8_lossy(key).into_owned()
}
