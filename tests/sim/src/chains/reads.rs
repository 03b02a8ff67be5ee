//! Reads chains through every path that returns causal data.

use std::ops::Range;
use std::time::Duration;

use anyhow::{Result, bail};
use bytes::Bytes;
use futures::StreamExt;
use latitude_checker::causes::{self, Reply, STEPS_MAX, Shape, Steps};
use latitude_client::wire::command::Operation;
use latitude_client::wire::reply::Result as Returned;
use latitude_client::{Entry, EntryValue, Held, Level, Scan, Session, TypedValue, wire};
use latitude_rpc::{FromWire, ToWire};
use rand::RngExt;
use tokio::time::timeout;

use super::{Actor, SECOND_RANGE, chain_name, keyspace};
use crate::violation::Check;

/// The share of reads that go to the lagging node.
const LAGGING_SHARE: f64 = 0.75;
/// An edit ends its chain, so it waits for this many steps.
const STEPS_BEFORE_EDIT: u32 = 16;

/// A way to get causal data.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ReadPath {
    /// A get of a set, a map or a counter.
    Get,
    /// A read of some elements or fields.
    Part,
    /// An edit's report of the names that existed.
    EditReport,
    /// A read of several keys.
    GetMany,
    /// A page of a scan.
    Scan,
    /// A page of a query that returns rows.
    Query,
    /// A sum.
    Aggregate,
    /// The initial content of a watch, or its catch-up after a resume.
    WatchStart,
    /// A later event of a watch.
    WatchEvent,
    /// A get that a near cache serves.
    CachedGet,
    /// A scan that a near cache serves.
    CachedScan,
}

impl ReadPath {
    /// All paths.
    pub const ALL: [Self; 11] = [
        Self::Get,
        Self::Part,
        Self::EditReport,
        Self::GetMany,
        Self::Scan,
        Self::Query,
        Self::Aggregate,
        Self::WatchStart,
        Self::WatchEvent,
        Self::CachedGet,
        Self::CachedScan,
    ];

    /// Whether the contract lets `not_closed` excuse a reply.
    fn may_be_flagged(self) -> bool {
        matches!(self, Self::GetMany | Self::Scan | Self::Query | Self::Aggregate)
    }
}

/// A read of one chain.
#[derive(Clone, Copy)]
struct Read {
    path: ReadPath,
    chain: usize,
    requested: Steps,
}

impl Actor<'_> {
    /// Sends reads with and without a token. A get without token and receipt takes a shorter path in the node.
    pub(super) async fn read(mut self) -> Result<()> {
        let mut last_token = Bytes::new();
        loop {
            self.pause(20..150).await;
            let (read, operation) = self.draw_read();
            let is_edit = read.path == ReadPath::EditReport;
            if is_edit && !self.shared.edited.borrow_mut().insert(read.chain) {
                continue;
            }
            let token = if self.random.random_ratio(1, 4) { last_token } else { Bytes::new() };
            let mut command = self.shared.command(Level::Causal, operation, token);
            command.no_forward = self.random.random_ratio(3, 4);
            if !read.path.may_be_flagged() && self.random.random() {
                command.set_receipt(wire::ReceiptDetail::None);
            }
            let node = self.node(LAGGING_SHARE);
            let reply = self.send(node, command).await.unwrap_or_default();
            last_token = reply.token;
            if let Some(returned) = reply.result {
                let flagged = reply.receipt.is_some_and(|receipt| receipt.not_closed);
                self.record(read, &format!("n{node}"), steps_of_result(returned)?, flagged);
            }
        }
    }

    /// Chooses a read that suits the shape.
    fn draw_read(&mut self) -> (Read, Operation) {
        loop {
            let (path, chain) = (self.one_of(&ReadPath::ALL), self.recent_chain());
            if let Some((requested, operation)) = self.request(path, chain) {
                return (Read { path, chain, requested }, operation);
            }
        }
    }

    /// The operation of a path, and the steps that it covers. `None` if no single command reads the chain that way.
    fn request(&mut self, path: ReadPath, chain: usize) -> Option<(Steps, Operation)> {
        let shared = self.shared;
        let (key, sent) = (shared.key(chain, 0), shared.chains.borrow()[chain].sent);
        let name = |step: u32| Bytes::from(causes::name(step));
        let scanned: Steps =
            (0..STEPS_MAX).filter(|step| !shared.is_in_second_range(*step)).collect();
        let scan = wire::Scan {
            start: chain_name(chain).into(),
            end: Some(chain_name(chain + 1).into()),
            reverse: path == ReadPath::Scan && self.random.random(),
            ..wire::Scan::default()
        };
        Some(match (path, shared.shape) {
            (ReadPath::Get, Shape::Set | Shape::Map | Shape::Counter) => {
                (Steps::ALL, Operation::Get(wire::Get { key }))
            }
            (ReadPath::Part, Shape::Set | Shape::Map) => {
                let some: Steps =
                    (0..STEPS_MAX).filter(|_| self.random.random_ratio(3, 4)).collect();
                (
                    some,
                    Operation::GetPart(wire::GetPart {
                        key,
                        names: some.iter().map(name).collect(),
                    }),
                )
            }
            (ReadPath::EditReport, Shape::Set | Shape::Map) if sent >= STEPS_BEFORE_EDIT => {
                let remove = (0..sent).map(name).collect();
                let edit = wire::Edit { key, remove, report: true, ..wire::Edit::default() };
                ((0..sent).collect(), Operation::Edit(edit))
            }
            (ReadPath::GetMany, _) => {
                let steps = 0..sent.max(1);
                let mut keys: Vec<Bytes> = steps.map(|step| shared.key(chain, step)).collect();
                keys.dedup();
                (Steps::ALL, Operation::GetMany(wire::GetMany { keys }))
            }
            (ReadPath::Scan, _) => (scanned, Operation::Scan(scan)),
            (ReadPath::Query | ReadPath::Aggregate, Shape::Counter | Shape::Registers) => {
                let sum =
                    wire::Reduction { sum: Some(String::new()), ..wire::Reduction::default() };
                let reduce = (path == ReadPath::Aggregate).then_some(sum);
                (
                    scanned,
                    Operation::Query(wire::Query {
                        scan: Some(scan),
                        filter: vec![">0".into()],
                        reduce,
                    }),
                )
            }
            _ => return None,
        })
    }

    /// Opens one watch after another, each for some milliseconds. Half of them resume the previous one.
    pub(super) async fn watch(mut self, open_ms: Range<u64>) -> Result<()> {
        if self.shared.shape == Shape::Registers {
            // An event has one write.
            return Ok(());
        }
        let mut request = wire::WatchRequest::default();
        loop {
            self.pause(20..200).await;
            if request.position.is_empty() || self.random.random() {
                request = wire::WatchRequest {
                    keyspace: keyspace(self.shared.shape).name,
                    level: Level::Causal.to_wire(),
                    ..wire::WatchRequest::default()
                };
            }
            request.initial = request.position.is_empty();
            let open_for = Duration::from_millis(self.random.random_range(open_ms.clone()));
            let node = self.node(LAGGING_SHARE);
            timeout(open_for, Box::pin(self.follow(node, &mut request))).await.unwrap_or(Ok(()))?;
        }
    }

    /// Records the events of a watch until it breaks, and keeps the request ready for a resume.
    async fn follow(&self, node: u32, request: &mut wire::WatchRequest) -> Result<()> {
        let Ok(mut frames) = self.host.watch(node, request.clone()).await else { return Ok(()) };
        let mut path = ReadPath::WatchStart;
        while let Some(Ok(frame)) = frames.next().await {
            for event in frame.events {
                let Some(typed) = event.typed else { continue };
                let read = Read { path, chain: chain_of(&event.key)?, requested: Steps::ALL };
                self.record(
                    read,
                    &format!("n{node}"),
                    steps_of(TypedValue::from_wire(typed)?)?,
                    false,
                );
            }
            if frame.caught_up {
                path = ReadPath::WatchEvent;
            }
            request.position = match frame.position_continues {
                true => [&request.position[..], &frame.position[..]].concat().into(),
                false => frame.position,
            };
            if !frame.token.is_empty() {
                request.token = frame.token;
            }
        }
        Ok(())
    }

    /// Reads through a near cache of the whole keyspace.
    pub(super) async fn read_cache(mut self) -> Result<()> {
        let plain = self.host.client.keyspace(keyspace(self.shared.shape).name);
        let plain = plain.with_level(Level::Causal).without_session();
        let cached = loop {
            match Box::pin(plain.cached("")).await {
                Ok(cached) => break cached,
                Err(_) => self.pause(100..200).await,
            }
        };
        let session = Session::new();
        loop {
            self.pause(20..150).await;
            let reader = match self.random.random_ratio(1, 4) {
                true => cached.clone().with_session(session.clone()),
                false => cached.clone(),
            };
            let chain = self.recent_chain();
            let (hit, miss, answer) =
                if self.shared.shape == Shape::Registers || self.random.random() {
                    let page = Box::pin(reader.scan_entries(Scan::all())).await;
                    (
                        ReadPath::CachedScan,
                        ReadPath::Scan,
                        page.map(|page| (page.value.entries, page.receipt, page.attempts)),
                    )
                } else {
                    let got = Box::pin(reader.get_entry(chain_name(chain))).await;
                    (
                        ReadPath::CachedGet,
                        ReadPath::Get,
                        got.map(|got| (Vec::from_iter(got.value), got.receipt, got.attempts)),
                    )
                };
            let Ok((entries, receipt, attempts)) = answer else { continue };
            let read =
                Read { path: if attempts == 0 { hit } else { miss }, chain, requested: Steps::ALL };
            let flagged = receipt.is_some_and(|receipt| receipt.not_closed);
            self.record(read, "the SDK", steps_of_entries(entries, chain)?, flagged);
        }
    }

    fn record(&self, read: Read, source: &str, shown: Steps, flagged: bool) {
        let Read { path, chain, requested } = read;
        if path != ReadPath::EditReport && self.shared.edited.borrow().contains(&chain) {
            return;
        }
        self.shared.replies.borrow_mut().entry(path).or_default().push(Reply {
            chain: chain_name(chain),
            path: format!("{path:?} from {source}"),
            at: self.host.now(),
            requested,
            shown,
            flagged: flagged && path.may_be_flagged(),
        });
    }
}

fn chain_of(key: &[u8]) -> Result<usize> {
    Ok(causes::chain_of(str::from_utf8(key)?).trim_start_matches(SECOND_RANGE).parse()?)
}

fn steps_of_entries(entries: Vec<Entry>, chain: usize) -> Result<Steps> {
    let of_chain = entries.into_iter().filter(|entry| chain_of(&entry.key).ok() == Some(chain));
    steps_of_all(of_chain.map(|entry| match entry.value {
        EntryValue::Typed(typed) => Ok(typed),
        _ => Ok(TypedValue::Register(entry.bytes().cloned())),
    }))
}

fn steps_of_result(returned: Returned) -> Result<Steps> {
    let value_of_get = |got: wire::GetResult| Held::from_wire(got).map(|held| held.value);
    let value_of_row = |row: wire::Row| match row.typed {
        Some(typed) => TypedValue::from_wire(typed),
        None => Ok(TypedValue::Register(Some(row.value))),
    };
    match returned {
        Returned::Get(got) => steps_of(value_of_get(got)?),
        Returned::GetPart(part) => steps_of(TypedValue::from_wire(part.found.unwrap_or_default())?),
        Returned::Edit(edit) => Ok((0..STEPS_MAX)
            .zip(edit.existed)
            .filter_map(|(step, existed)| existed.then_some(step))
            .collect()),
        Returned::GetMany(many) => steps_of_all(many.results.into_iter().map(value_of_get)),
        Returned::Scan(page) => match page.aggregate.and_then(|aggregate| aggregate.sum?.kind) {
            Some(wire::number::Kind::Integer(sum)) => steps_of(TypedValue::Counter(sum.parse()?)),
            _ => steps_of_all(page.rows.into_iter().map(value_of_row)),
        },
        other => bail!(Check::Answers.found(format!("a read returned {other:?}"))),
    }
}

fn steps_of_all(
    mut values: impl Iterator<Item = latitude_client::Result<TypedValue>>,
) -> Result<Steps> {
    values.try_fold(Steps::NONE, |steps, value| Ok(steps.union(steps_of(value?)?)))
}

fn steps_of(value: TypedValue) -> Result<Steps> {
    let steps = match value {
        TypedValue::Register(None) => Ok(Steps::NONE),
        TypedValue::Register(Some(amount)) => Steps::from_sum(str::from_utf8(&amount)?.parse()?),
        TypedValue::Counter(sum) => Steps::from_sum(sum),
        TypedValue::Set(elements) => Steps::from_names(elements),
        TypedValue::Map(fields) => Steps::from_names(fields.into_iter().map(|(field, _)| field)),
        other => bail!(Check::Answers.found(format!("a chain has the value {other:?}"))),
    };
    Ok(steps.map_err(|problem| Check::Causes.found(problem.to_string()))?)
}
