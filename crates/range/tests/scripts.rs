//! Runs the scripts under `tests/scripts`: log entries in; replies, values and remembered ids out.
//!
//! ```text
//! range span=a..m floor=5        a range that has applied nothing; id=, keyspace=, epoch=, type= have defaults
//!       neighbours="b 15/c"      keys of other ranges in the same store, of this keyspace or of another
//! entry 10 "put a=1" "delete b"  applies one entry of two operations, at 10 ms by node 1 (10@2: node 2)
//!       epoch= keyspace= range=  the values it was proposed with, if not the range's
//! local 2 10 "put a=1"           a local write that node 2 accepted at origin timestamp 10 ms
//! fold 20 2 from=5 to=15         an entry that folds node 2's local writes in (5, 15]
//! admit 10 2                     an entry that admits node 2 as an origin
//! admit 40 2 again               the same for a sealed origin; at=10 refers to an earlier admission
//! seal 20 2                      an entry that makes node 2 stop; at=10 as above
//! sealed 30 2 25                 an entry that records that node 2 accepted nothing above 25; at=10 as above
//! members 1 3                    from here on these nodes have a replica
//! sweep 30m a..c work=2 from=1m stable="2=10"
//!                                a sweep entry; prints the dropped and trimmed rows
//! audit 10                       an audit entry; the audit of the base right after it
//! rows                           the values and ids in the base, and the metadata of dropped tombstones
//! origins                        the origins, and how far each is folded
//! get a                          the key's row
//! scan span=b..d reverse limit=2 bytes=9 keys
//! ids                            the stored ids of log writes, by client
//! meta                           the range's metadata
//! reopen                         opens the range from its store: must equal the range in memory
//! replay batch=2 reopen          applies all entries so far on a new replica: must give the same base
//! ```
//!
//! An operation is `[id] put key=value`, `[id] delete key`, `add key=5` for a counter, or `insert key=x` or
//! `remove key=x` for a set. These options follow in any order:
//!
//! - `removes=c1/7,c2/1`: the ids of local writes that it removes.
//! - `if absent`, `if value=1`, `if version=10@1#0`: a condition.
//! - `must_fold=2:40`: the writes of node 2 up to 40 must be folded first.
//! - `birth=`: the id's birth; by default the commit timestamp's time.
//! - `fingerprint=7`: the hash of the command; by default none.
//! - `claim=7`: the tag of a request that claims the client id.
//! - `below=`: the client has its replies to all sequences below this; by default 0.
//!
//! An id is `c1/7`: client and sequence. An operation without one gets an id that is never retried, and whose
//! client is not printed.
//!
//! A time is `7` (ms), `7s`, `7m`, and `7m.1` is the next instant after `7m`. A version is the commit
//! timestamp and the index in the entry: `10@1#0`.
//!
//! At the end of every script its entries are applied again in batches of every size, each on a new
//! replica: base and replies must be the same (INV-9).
//!
//! `UPDATE_GOLDENFILES=1 cargo test -p latitude-range scripts` rewrites the outputs.

#[allow(dead_code, reason = "each test binary uses its part of it")]
use std::error::Error;
use std::fmt::Write as _;

use bytes::Bytes;
use goldenscript::{ArgumentConsumer, Command, Context};
use latitude_range::{
    AUDIT_FORMAT, Admission, Applied, Audit, Audited, Body, Content, Delta, Entry, Expected,
    Extension, Op, Operation, Origin, OriginState, RangeMeta, Reply, ScanRequest, Segment,
    SegmentDelta, Sweep, Value, ValueRow, ValueType, Write, WriteResult,
};
use latitude_storage::key::base::{Row, RowKind, decode};
use latitude_types::{
    ClientId, CommitTimestamp, Dependencies, Epoch, Key, KeySpan, KeyspaceId, Level, NodeId,
    OperationId, OperationKind, OriginTimestamps, RangeId, Timestamp, WriteTime, Writer,
};

use crate::replica::{Logged, Replica};

type Result<T, E = Box<dyn Error>> = std::result::Result<T, E>;

#[test]
fn golden_scripts_match() {
    latitude_kit::scripts::run(env!("CARGO_MANIFEST_DIR"), |_| Runner::default());
}

/// The client of operations without an id.
const NO_CLIENT: ClientId = ClientId([0xff; 16]);

#[derive(Default)]
struct Runner {
    range: Option<Script>,
}

/// A range and its history.
struct Script {
    /// The metadata it was created with.
    meta: RangeMeta,
    neighbours: Vec<(KeyspaceId, Key)>,
    replica: Replica,
    log: Vec<Logged>,
    applied: Vec<Applied>,
    /// The number of operations without an id.
    anonymous_ops: u64,
    /// The local writes that nodes accepted, in any order.
    locals: Vec<Delta>,
}

impl goldenscript::Runner for Runner {
    type Command = Command;

    fn run(&mut self, command: &Command, _: &Context) -> Result<String> {
        let mut args = command.consume_args();
        let output = match command.name.as_str() {
            "range" => {
                self.range = Some(Script::create(&mut args)?);
                String::new()
            }
            name => {
                let script = self.range.as_mut().ok_or("there is no range yet")?;
                match name {
                    "entry" => script.entry(&mut args)?,
                    "admit" => script.admit(&mut args)?,
                    "seal" => script.seal(&mut args)?,
                    "sealed" => script.sealed(&mut args)?,
                    "members" => script.members(&mut args)?,
                    "local" => script.local(&mut args)?,
                    "fold" => script.fold(&mut args)?,
                    "sweep" => script.sweep(&mut args)?,
                    "audit" => script.audit(&mut args)?,
                    "rows" => script.rows()?,
                    "origins" => script.origins(),
                    "get" => script.get(args.next_pos().ok_or("missing key")?)?,
                    "scan" => script.scan(&mut args)?,
                    "ids" => script.ids()?,
                    "meta" => script.meta()?,
                    "reopen" => script.reopen()?,
                    "replay" => {
                        let batch = args.take_key("batch").ok_or("missing batch=")?.parse()?;
                        let reopen = args.next_pos().map(|flag| flag == "reopen");
                        script.replay(batch, reopen.unwrap_or(false))?
                    }
                    name => return Err(format!("unknown command {name}").into()),
                }
            }
        };
        args.reject_next()?;
        Ok(output)
    }

    fn end_script(&mut self) -> Result<()> {
        let Some(script) = &self.range else { return Ok(()) };
        for batch in 1..=script.log.len() {
            script.replay(batch, false)?;
            script.replay(batch, true)?;
        }
        Ok(())
    }
}

impl Script {
    fn create(args: &mut ArgumentConsumer<'_>) -> Result<Self> {
        let id = RangeId(args.take_key("id").map_or(Ok(4), str::parse)?);
        let keyspace = KeyspaceId(args.take_key("keyspace").map_or(Ok(16), str::parse)?);
        let span = args.take_key("span").map_or(Ok(KeySpan::all()), parse_span)?;
        let mut meta = RangeMeta::new(id, keyspace, span, 1024, false);
        meta.epoch = Epoch(args.take_key("epoch").map_or(Ok(1), str::parse)?);
        if let Some(name) = args.take_key("type") {
            let of_name = |value_type: &ValueType| value_type.to_string() == name;
            meta.value_type = ValueType::ALL.into_iter().find(of_name).ok_or("unknown type")?;
        }
        meta.floor = args.take_key("floor").map_or(Ok(CommitTimestamp::ZERO), parse_commit_ts)?;
        let neighbours = args.take_key("neighbours").unwrap_or_default().split_whitespace();
        let neighbours = neighbours
            .map(|word| match word.split_once('/') {
                Some((keyspace, key)) => {
                    Ok((KeyspaceId(keyspace.parse()?), Key::new(key.as_bytes())?))
                }
                None => Ok((meta.keyspace, Key::new(word.as_bytes())?)),
            })
            .collect::<Result<Vec<_>>>()?;
        let replica = Replica::create(&meta, &neighbours)?;
        let (log, applied, locals) = Default::default();
        Ok(Self { meta, neighbours, replica, log, applied, anonymous_ops: 0, locals })
    }

    fn entry(&mut self, args: &mut ArgumentConsumer<'_>) -> Result<String> {
        let meta = self.replica.range().meta();
        let range = args.take_key("range").map_or(Ok(meta.id), |id| id.parse().map(RangeId))?;
        let epoch = args.take_key("epoch").map_or(Ok(meta.epoch), |e| e.parse().map(Epoch))?;
        let keyspace =
            args.take_key("keyspace").map_or(Ok(meta.keyspace), |k| k.parse().map(KeyspaceId))?;
        let commit_ts = parse_commit_ts(args.next_pos().ok_or("missing commit timestamp")?)?;
        let mut operations = Vec::new();
        while let Some(text) = args.next_pos() {
            operations.push(self.parse_operation(text, commit_ts)?);
        }
        let body = Body::Write(Write { segments: Vec::new(), operations });
        let entry = Entry { commit_ts, range, epoch, keyspace, body };
        self.apply(entry)
    }

    fn apply(&mut self, entry: Entry) -> Result<String> {
        let applied = self.replica.apply(std::slice::from_ref(&entry))?.remove(0);
        let mut out = String::new();
        if let Body::Write(Write { operations, .. }) = &entry.body {
            for (operation, reply) in operations.iter().zip(&applied.replies) {
                writeln!(out, "{} → {}", show_operation(operation), show_reply(reply))?;
            }
        }
        self.log.push(entry.into());
        self.applied.push(applied);
        Ok(out)
    }

    /// An entry for the current state of the range.
    fn entry_of(&self, commit_ts: &str, body: Body) -> Result<Entry> {
        let RangeMeta { id: range, epoch, keyspace, .. } = *self.replica.range().meta();
        Ok(Entry { commit_ts: parse_commit_ts(commit_ts)?, range, epoch, keyspace, body })
    }

    fn admit(&mut self, args: &mut ArgumentConsumer<'_>) -> Result<String> {
        let commit_ts = args.next_pos().ok_or("missing commit timestamp")?;
        let node = NodeId(args.next_pos().ok_or("missing node")?.parse()?);
        let body = match args.next_pos() {
            Some("again") => Body::AdmitAgain(self.admission(node, args)?),
            Some(word) => return Err(format!("unknown argument {word}").into()),
            None => Body::Admit(node),
        };
        self.apply(self.entry_of(commit_ts, body)?)
    }

    fn seal(&mut self, args: &mut ArgumentConsumer<'_>) -> Result<String> {
        let commit_ts = args.next_pos().ok_or("missing commit timestamp")?;
        let node = NodeId(args.next_pos().ok_or("missing node")?.parse()?);
        let body = Body::Seal(self.admission(node, args)?);
        self.apply(self.entry_of(commit_ts, body)?)?;
        Ok(self.origins())
    }

    fn sealed(&mut self, args: &mut ArgumentConsumer<'_>) -> Result<String> {
        let commit_ts = args.next_pos().ok_or("missing commit timestamp")?;
        let node = NodeId(args.next_pos().ok_or("missing node")?.parse()?);
        let last = parse_time(args.next_pos().ok_or("missing origin timestamp")?)?;
        let body = Body::Sealed(self.admission(node, args)?, last);
        self.apply(self.entry_of(commit_ts, body)?)?;
        Ok(self.origins())
    }

    fn members(&mut self, args: &mut ArgumentConsumer<'_>) -> Result<String> {
        let members = std::iter::from_fn(|| args.next_pos());
        let members = members.map(|node| Ok(NodeId(node.parse()?))).collect::<Result<_>>()?;
        let logged = Logged::Members(members);
        self.applied.extend(self.replica.apply(std::slice::from_ref(&logged))?);
        self.log.push(logged);
        Ok(self.origins())
    }

    /// The admission that an entry refers to: the current one by default.
    fn admission(&self, node: NodeId, args: &mut ArgumentConsumer<'_>) -> Result<Admission> {
        let mut origins = self.replica.range().meta().origins.iter();
        let holds = origins.find(|origin| origin.node == node).map(|origin| origin.admitted);
        let given = args.take_key("at").map(parse_commit_ts).transpose()?;
        Ok(Admission { node, commit_ts: given.or(holds).unwrap_or(CommitTimestamp::ZERO) })
    }

    fn local(&mut self, args: &mut ArgumentConsumer<'_>) -> Result<String> {
        let origin = NodeId(args.next_pos().ok_or("missing node")?.parse()?);
        let origin_ts = parse_time(args.next_pos().ok_or("missing origin timestamp")?)?;
        let commit_ts = CommitTimestamp { time: origin_ts, node: origin };
        let parsed =
            self.parse_operation(args.next_pos().ok_or("missing operation")?, commit_ts)?;
        let mut deps = Dependencies::default();
        // Its session has seen a write that another node accepted a millisecond before.
        deps.seen.advance(NodeId(9), Timestamp::from_ms(origin_ts.ms().saturating_sub(1)));
        self.locals.push(Delta {
            origin,
            origin_ts,
            range: self.meta.id,
            admitted: CommitTimestamp::ZERO,
            keyspace: self.meta.keyspace,
            key: parsed.key,
            op: parsed.op,
            id: OperationId { kind: OperationKind::Local, ..parsed.id },
            level: Level::Causal,
            removed_ids: parsed.removed_ids,
            extensions: Vec::new(),
            deps,
        });
        Ok(String::new())
    }

    fn fold(&mut self, args: &mut ArgumentConsumer<'_>) -> Result<String> {
        let commit_ts = args.next_pos().ok_or("missing commit timestamp")?;
        let origin = NodeId(args.next_pos().ok_or("missing node")?.parse()?);
        let from = parse_time(args.take_key("from").ok_or("missing from=")?)?;
        let to = parse_time(args.take_key("to").ok_or("missing to=")?)?;
        let span = args.take_key("span").map_or(Ok(KeySpan::all()), parse_span)?;
        let is_in = |delta: &&Delta| {
            delta.origin == origin && delta.origin_ts > from && delta.origin_ts <= to
        };
        let mut deltas: Vec<_> = self.locals.iter().filter(is_in).collect();
        deltas.sort_by_key(|delta| delta.origin_ts);
        let deltas = deltas.into_iter().map(|delta| SegmentDelta::Whole(delta.encode())).collect();
        let segments = vec![Segment { origin, from, to, span, deltas }];
        let body = Body::Write(Write { segments, operations: Vec::new() });
        self.apply(self.entry_of(commit_ts, body)?)?;
        Ok(self.origins())
    }

    fn sweep(&mut self, args: &mut ArgumentConsumer<'_>) -> Result<String> {
        let commit_ts = args.next_pos().ok_or("missing commit timestamp")?;
        let mut stable = OriginTimestamps::default();
        for word in args.take_key("stable").unwrap_or_default().split_whitespace() {
            let (node, origin_ts) = word.split_once('=').ok_or("stable is like 2=10")?;
            stable.advance(NodeId(node.parse()?), parse_time(origin_ts)?);
        }
        let sweep = Sweep {
            keep_deletes_ms: 0,
            span: args.next_pos().map_or(Ok(KeySpan::all()), parse_span)?,
            ids_from: args.take_key("from").map(parse_time).transpose()?,
            work_max: args.take_key("work").map_or(Ok(1_000), str::parse)?,
            stable,
        };
        let before = self.rows()?;
        let plan = self.replica.reader()?.plan_sweep(parse_commit_ts(commit_ts)?.time, &sweep)?;
        self.apply(self.entry_of(commit_ts, Body::Sweep(sweep))?)?;
        let after = self.rows()?;
        let mut out = String::new();
        for line in before.lines().filter(|line| !after.contains(*line)) {
            writeln!(out, "- {line}")?;
        }
        for line in after.lines().filter(|line| !before.contains(*line)) {
            writeln!(out, "+ {line}")?;
        }
        if out.is_empty() {
            writeln!(out, "nothing dropped")?;
        }
        if let Some((key, birth)) = plan.next() {
            let birth = birth.map(|birth| format!(", ids from {}", show_time(birth)));
            writeln!(out, "there is more: {key}{}", birth.unwrap_or_default())?;
        }
        if let Some(due) = plan.remaining().due {
            writeln!(out, "more is due at {}", show_time(due))?;
        }
        Ok(out)
    }

    fn audit(&mut self, args: &mut ArgumentConsumer<'_>) -> Result<String> {
        let commit_ts = args.next_pos().ok_or("missing commit timestamp")?;
        self.apply(self.entry_of(commit_ts, Body::Audit(Audit { format: AUDIT_FORMAT }))?)?;
        let Audited { checksum, rows, keys } = self.replica.audited()?;
        Ok(format!("{checksum:016x} of {rows} rows, {keys} keys"))
    }

    fn rows(&self) -> Result<String> {
        let mut out = String::new();
        for (row_key, row) in self.replica.base()? {
            let Some(Row { key, kind, .. }) = decode(&row_key) else { continue };
            match kind {
                RowKind::Id(OperationId { birth, client, sequence, .. }) => {
                    let id = format!("{}/{sequence}", show_client(client));
                    writeln!(out, "{key} id {id} born {}", show_time(birth))?;
                }
                RowKind::Change(_) => unreachable!("no script keeps changes"),
                RowKind::Value => {
                    let row = ValueRow::decode(&row)?;
                    let what = if row.exists() { "value" } else { "deleted" };
                    let commit_ts = show_commit_ts(row.commit_ts);
                    writeln!(out, "{key} {what} {commit_ts} depends on {}", show_deps(&row.deps))?;
                }
            }
        }
        let RangeMeta { gc_commit_ts, gc_deps, .. } = self.replica.range().meta();
        if *gc_commit_ts > CommitTimestamp::ZERO {
            writeln!(
                out,
                "dropped up to {} depends on {}",
                show_commit_ts(*gc_commit_ts),
                show_deps(gc_deps)
            )?;
        }
        if out.is_empty() {
            out.push_str("nothing");
        }
        Ok(out)
    }

    fn origins(&self) -> String {
        let origins = self.replica.range().meta().origins.iter();
        let origins = origins.map(|Origin { node, state, folded, last, .. }| {
            let state_name = match state {
                OriginState::Active => "".into(),
                _ => format!(" {state:?}").to_lowercase(),
            };
            let last = last.map(|last| format!(" at {}", show_time(last))).unwrap_or_default();
            format!("{node}≤{}{state_name}{last}", show_time(*folded))
        });
        origins.collect::<Vec<_>>().join(" ")
    }

    fn parse_operation(&mut self, text: &str, commit_ts: CommitTimestamp) -> Result<Operation> {
        let mut words = text.split_whitespace().peekable();
        let mut id = OperationId {
            birth: commit_ts.time,
            client: NO_CLIENT,
            sequence: 0,
            kind: OperationKind::Log,
        };
        let mut answered_below = 0;
        if let Some((client, sequence)) = words.peek().and_then(|word| word.split_once('/')) {
            let client = client.strip_prefix('c').ok_or("an id is like c1/7")?.parse()?;
            id = OperationId { client: ClientId([client; 16]), sequence: sequence.parse()?, ..id };
            words.next();
        } else {
            self.anonymous_ops += 1;
            id.sequence = self.anonymous_ops;
            answered_below = self.anonymous_ops;
        }
        let verb = words.next().ok_or("an operation needs a verb")?;
        let target = words.next().ok_or("an operation needs a key")?;
        let bytes = |text: &str| Bytes::copy_from_slice(text.as_bytes());
        let mut typed = None;
        let (key, value) = match (verb, target.split_once('=')) {
            ("put", Some((key, value))) => (key, Some(bytes(value))),
            ("delete", None) => (target, None),
            ("add", Some((key, amount))) => {
                typed = Some(Op::Add { amount: amount.parse()? });
                (key, None)
            }
            ("insert", Some((key, element))) => {
                typed = Some(Op::SetAdd { element: bytes(element) });
                (key, None)
            }
            ("remove", Some((key, element))) => {
                typed = Some(Op::SetRemove { element: bytes(element) });
                (key, None)
            }
            _ => return Err(format!("{text}: unknown operation").into()),
        };
        let (mut expected, mut removed_ids, mut extensions) = (None, Vec::new(), Vec::new());
        let mut must_fold = OriginTimestamps::default();
        while let Some(word) = words.next() {
            match (word, word.split_once('=')) {
                ("if", _) => {
                    expected = Some(parse_expected(words.next().ok_or("missing condition")?)?)
                }
                (_, Some(("birth", time))) => id.birth = parse_time(time)?,
                (_, Some(("must_fold", origin_timestamps))) => {
                    for origin_ts in origin_timestamps.split(',') {
                        let (node, at) =
                            origin_ts.split_once(':').ok_or("must_fold is like 2:40")?;
                        must_fold.advance(NodeId(node.parse()?), parse_time(at)?);
                    }
                }
                (_, Some(("removes", ids))) => {
                    removed_ids =
                        ids.split(',').map(|id| self.local_id(id)).collect::<Result<_>>()?;
                }
                (_, Some(("fingerprint", hash))) => {
                    extensions.push(Extension::fingerprint(hash.parse()?))
                }
                (_, Some(("claim", tag))) => extensions.push(Extension::claim(tag.parse()?)),
                (_, Some(("below", sequence))) => answered_below = sequence.parse()?,
                _ => return Err(format!("{text}: unknown argument {word}").into()),
            }
        }
        let op = match (expected, value) {
            _ if typed.is_some() => typed.unwrap_or(Op::Delete),
            (Some(expected), new_value) => Op::CompareAndSet { expected, new_value },
            (None, Some(value)) => Op::Put { value },
            (None, None) => Op::Delete,
        };
        Ok(Operation {
            id,
            answered_below,
            level: Level::Strict,
            key: Key::new(key.as_bytes())?,
            op,
            removed_ids,
            must_fold,
            deps: Dependencies::default(),
            extensions,
        })
    }

    /// The id of a local write that some node accepted.
    fn local_id(&self, text: &str) -> Result<OperationId> {
        let is_it =
            |id: &OperationId| format!("{}/{}", show_client(id.client), id.sequence) == text;
        let found = self.locals.iter().map(|delta| delta.id).find(is_it);
        Ok(found.ok_or_else(|| format!("no node accepted {text}"))?)
    }

    fn get(&self, key: &str) -> Result<String> {
        let row = self.replica.reader()?.get(&Key::new(key.as_bytes())?)?;
        Ok(match row {
            None => format!("{key} was never written"),
            Some(row) => match row.content {
                Content::Plain(value) => {
                    format!("{key}={} {}", value.escape_ascii(), show_version(row.version))
                }
                Content::Deleted => format!("{key} deleted {}", show_version(row.version)),
                content => format!("{key}: {content:?} {}", show_version(row.version)),
            },
        })
    }

    fn scan(&self, args: &mut ArgumentConsumer<'_>) -> Result<String> {
        let mut request = ScanRequest {
            span: args.take_key("span").map_or(Ok(KeySpan::all()), parse_span)?,
            limit: args.take_key("limit").map_or(Ok(usize::MAX), str::parse)?,
            bytes_max: args.take_key("bytes").map_or(Ok(usize::MAX), str::parse)?,
            reverse: false,
            keys_only: false,
        };
        while let Some(flag) = args.next_pos() {
            match flag {
                "reverse" => request.reverse = true,
                "keys" => request.keys_only = true,
                flag => return Err(format!("unknown scan flag {flag}").into()),
            }
        }
        let page = self.replica.reader()?.scan(&request)?;
        let rows = page.rows.iter().map(|row| {
            let key = row.key.escape_ascii();
            if request.keys_only {
                assert_eq!(row.value, None);
                return key.to_string();
            }
            match &row.value {
                Some(Value::Register(Some(value))) => format!("{key}={}", value.escape_ascii()),
                other => format!("{key}: {other:?}"),
            }
        });
        let mut out = rows.collect::<Vec<_>>().join(" ");
        if out.is_empty() {
            out.push_str("nothing");
        }
        if page.more {
            out.push_str(" ...");
        }
        Ok(out)
    }

    fn ids(&self) -> Result<String> {
        let mut out = String::new();
        for (client, answered_below, sequences) in self.replica.range().ids().kept() {
            if client != NO_CLIENT {
                write!(out, "{} answered below {answered_below}; known:", show_client(client))?;
                for sequence in sequences {
                    write!(out, " {sequence}")?;
                }
                out.push('\n');
            }
        }
        if out.is_empty() {
            out.push_str("nothing is remembered");
        }
        Ok(out)
    }

    fn meta(&self) -> Result<String> {
        let meta = self.replica.range().meta();
        let (id, epoch, keyspace, span) = (meta.id, meta.epoch, meta.keyspace, &meta.span);
        let (last, floor) = (show_commit_ts(meta.last_commit_ts), show_commit_ts(meta.floor));
        Ok(format!("{id} {epoch} {keyspace} {span} last={last} floor={floor}"))
    }

    fn reopen(&self) -> Result<String> {
        let same = self.replica.reopened()? == *self.replica.range();
        if same { Ok("the same".into()) } else { Err("the reopened range differs".into()) }
    }

    fn replay(&self, batch_len: usize, reopen: bool) -> Result<String> {
        let (other, applied) =
            Replica::replay(&self.meta, &self.neighbours, &self.log, batch_len, reopen)?;
        if other.base()? != self.replica.base()? || other.range() != self.replica.range() {
            return Err(format!("batches of {batch_len}: the base differs").into());
        }
        if applied != self.applied {
            return Err(format!("batches of {batch_len}: the replies differ").into());
        }
        let batches = self.log.len().div_ceil(batch_len);
        let (entries, rows) = (self.log.len(), other.base()?.len());
        Ok(format!("{entries} entries in {batches} batches: the same {rows} rows and replies"))
    }
}

fn parse_span(text: &str) -> Result<KeySpan> {
    let (start, end) = text.split_once("..").ok_or("a span is like a..m")?;
    let end = (!end.is_empty()).then_some(end.as_bytes());
    Ok(KeySpan::new(start.as_bytes(), end).ok_or("the span is empty")?)
}

fn parse_time(text: &str) -> Result<Timestamp> {
    let (ms, counter) = text.split_once('.').unwrap_or((text, "0"));
    let (number, unit) = match (ms.strip_suffix('m'), ms.strip_suffix('s')) {
        (Some(minutes), _) => (minutes, 60_000),
        (None, Some(seconds)) => (seconds, 1_000),
        (None, None) => (ms, 1),
    };
    let ms = number.parse::<u64>()? * unit;
    Ok(Timestamp(Timestamp::from_ms(ms).0 + counter.parse::<u64>()?))
}

fn parse_commit_ts(text: &str) -> Result<CommitTimestamp> {
    let (time, node) = text.split_once('@').unwrap_or((text, "1"));
    Ok(CommitTimestamp { time: parse_time(time)?, node: NodeId(node.parse()?) })
}

fn parse_expected(text: &str) -> Result<Expected> {
    Ok(match text.split_once('=') {
        None if text == "absent" => Expected::Absent,
        Some(("value", value)) => Expected::Value(Bytes::copy_from_slice(value.as_bytes())),
        Some(("version", version)) => {
            let (commit_ts, ordinal) = version.split_once('#').ok_or("a version is like 10@1#0")?;
            Expected::Version(WriteTime::of_log_write(
                parse_commit_ts(commit_ts)?,
                ordinal.parse()?,
            ))
        }
        _ => return Err(format!("unknown condition {text}").into()),
    })
}

fn show_time(time: Timestamp) -> String {
    let ms = match time.ms() {
        ms if ms > 0 && ms % 60_000 == 0 => format!("{}m", ms / 60_000),
        ms if ms > 0 && ms % 1_000 == 0 => format!("{}s", ms / 1_000),
        ms => ms.to_string(),
    };
    if time.counter() == 0 { ms } else { format!("{ms}.{}", time.counter()) }
}

fn show_commit_ts(commit_ts: CommitTimestamp) -> String {
    format!("{}@{}", show_time(commit_ts.time), commit_ts.node.0)
}

fn show_version(version: WriteTime) -> String {
    let Writer::Node(node) = version.writer else { return version.to_string() };
    format!("{}#{}", show_commit_ts(CommitTimestamp { time: version.time, node }), version.sequence)
}

fn show_deps(deps: &Dependencies) -> String {
    let seen = deps.seen.by_node.iter();
    let seen = seen.map(|(node, at)| format!("{node}≤{}", show_time(*at)));
    let shown = seen.collect::<Vec<_>>().join(" ");
    if shown.is_empty() { "nothing".into() } else { shown }
}

fn show_client(client: ClientId) -> String {
    format!("c{}", client.0[0])
}

fn show_operation(operation: &Operation) -> String {
    let key = &operation.key;
    let what = match &operation.op {
        Op::Put { value } | Op::CompareAndSet { new_value: Some(value), .. } => {
            format!("put {key}={}", value.escape_ascii())
        }
        Op::Delete | Op::CompareAndSet { new_value: None, .. } => format!("delete {key}"),
        other => format!("{} {key}", other.name()),
    };
    match &operation.id {
        id if id.client == NO_CLIENT => what,
        id => format!("{}/{} {what}", show_client(id.client), id.sequence),
    }
}

fn show_reply(reply: &Reply) -> String {
    let result = match &reply.result {
        Ok(WriteResult::Written { version }) => format!("written {}", show_version(*version)),
        Ok(WriteResult::Mismatch { found: Some(version) }) => {
            format!("mismatch: found {}", show_version(*version))
        }
        Ok(WriteResult::Mismatch { found: None }) => "mismatch: found nothing".into(),
        Ok(WriteResult::OutOfBounds { found }) => format!("out of bounds: found {found}"),
        Ok(WriteResult::Added { version, sum }) => {
            format!("added {}: sum {sum}", show_version(*version))
        }
        Ok(WriteResult::Edited { existed, .. }) => format!("edited: found {existed:?}"),
        Ok(WriteResult::Failed { condition }) => format!("failed at condition {condition}"),
        Ok(WriteResult::Overflow { write }) => format!("overflow at write {write}"),
        Ok(WriteResult::NotInteger { write }) => format!("no integer at write {write}"),
        Ok(WriteResult::Vote(vote)) => format!("{vote:?}"),
        Err(refusal) => format!("refused: {refusal:?}"),
    };
    if reply.duplicate { format!("{result}, a duplicate") } else { result }
}
