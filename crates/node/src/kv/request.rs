//! A client's command, parsed, validated and planned once.

mod collections;
mod fingerprint;
#[cfg(test)]
mod fuzz;
mod moment;
#[cfg(test)]
mod tests;
pub(super) mod transaction;
mod write;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use latitude_consistency as levels;
use latitude_consistency::{Moment, Plan, Token};
use latitude_directory::KeyspaceRecord;
use latitude_range::{Extension, Op, Query, Reduction, Transaction, ValueType};
use latitude_rpc::pb::v1;
use latitude_rpc::{FromWire, KEYS_MAX};
use latitude_types::{
    ClusterIdentity, Epoch, Error, Key, KeySpan, Level, OperationId, OperationKind, RangeId,
    Reason, RoutingKey,
};
use tokio::time::Instant;

use self::fingerprint::fingerprint;
use self::write::parse_write;
use crate::host::priority::Priority;
use crate::kv::lookup::{DEFAULT, LOCKS};
use crate::kv::query::{PAGE_BYTES, PAGE_ROWS};

/// The maximum and the default number of rows in a scan's reply.
const SCAN_ROWS: (usize, usize) = (10_000, 1_000);
/// The maximum and the default number of bytes in a scan's reply.
const SCAN_BYTES: (usize, usize) = (8 << 20, 1 << 20);
/// The longest timeout that a client may set.
pub(super) const TIMEOUT_MAX: Duration = Duration::from_secs(300);
const REQUEST_ID_LEN_MAX: usize = 64;
/// The longest TTL.
const TTL_MAX_DAYS: u64 = 3650;

/// The read or write that a request performs.
#[derive(Clone, Debug)]
pub(crate) enum Operation {
    Get {
        key: Key,
    },
    /// At least one key.
    GetMany {
        keys: Vec<Key>,
    },
    Scan(Scan),
    /// A write that the keyspace's type supports.
    Write {
        key: Key,
        op: Op,
        /// The siblings that the client has read. Empty for other types.
        context: Vec<OperationId>,
        ttl: Option<Duration>,
        /// The content of an [`Op::Transact`], whose first key is `key`.
        transaction: Option<Arc<Transaction>>,
    },
}

#[derive(Clone, Debug)]
pub(crate) struct Scan {
    pub(crate) span: KeySpan,
    pub(crate) limit: usize,
    /// The most rows and bytes to read.
    pub(crate) rows_max: usize,
    pub(crate) bytes_max: usize,
    pub(crate) reverse: bool,
    pub(crate) keys_only: bool,
    pub(crate) report_folded: bool,
    /// With a query, `limit` and `keys_only` apply to its result, and not to the rows that are read.
    pub(crate) query: Option<Arc<Query>>,
    pub(crate) paging: Paging,
}

/// The kind of page that a scan requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Paging {
    /// It may end at the bound of any range.
    Ordinary,
    /// An ordinary page with the marks of its ranges.
    Marked,
    /// At strict, it continues over the bounds of ranges if it can.
    Full,
    /// This many rows, or the whole span, at one moment.
    Snapshot { rows: Option<usize> },
}

impl Scan {
    pub(crate) fn is_snapshot(&self) -> bool {
        matches!(self.paging, Paging::Snapshot { .. })
    }

    /// Rejects a level that cannot serve the kind of page.
    fn check_level(&self, level: Level) -> Result<(), Error> {
        let needs = match self.paging {
            Paging::Marked if level != Level::Strict => "a scan with marks needs the level strict",
            Paging::Snapshot { .. } if !level.writes_through_log() => {
                "a snapshot needs the level strict or sequential"
            }
            _ => return Ok(()),
        };
        Err(Error::new(Reason::ArgumentInvalid, format!("{needs}, but the request is {level}")))
    }
}

/// A write's id, and the sequence number below which the client has received all replies.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WriteId {
    pub(crate) id: OperationId,
    pub(crate) answered_below: u64,
}

/// The keys that a poll reads, and the level whose local writes it must see.
#[derive(Clone, Debug)]
pub(crate) struct PolledKeys {
    pub(crate) level: Level,
    pub(crate) spans: Vec<KeySpan>,
}

/// A command, parsed and planned.
#[derive(Clone, Debug)]
pub(crate) struct Request {
    pub(crate) operation: Operation,
    /// For a get of a part: the elements or fields to return, sorted and distinct.
    pub(crate) part: Option<Arc<[Bytes]>>,
    pub(crate) plan: Plan,
    pub(crate) level_asked: Level,
    /// `None` for a read, or if the client sent no id.
    pub(crate) id: Option<WriteId>,
    /// Whether no other attempt with that id can take effect, so that the client can replace it.
    pub(crate) id_replaceable: bool,
    /// The hash of a log write that arrived with an id.
    pub(crate) fingerprint: Option<u64>,
    pub(crate) deadline: Instant,
    pub(crate) priority: Priority,
    pub(crate) receipt: v1::ReceiptDetail,
    /// The range and epoch the client routed by.
    pub(crate) routed_by: Option<(RangeId, Epoch)>,
    pub(crate) no_forward: bool,
    /// Whether a voter makes one attempt with its distant leader, despite `no_forward`.
    pub(crate) relay: bool,
    /// The client's region, or empty.
    pub(crate) region: String,
    /// The session to continue. `None` starts a new one.
    pub(crate) session: Option<Token>,
    /// Whether this node created the session for a client that sent none.
    pub(crate) session_is_implicit: bool,
    /// Whether its conditions check the results of strict reads in the same call.
    pub(crate) checks_reads: bool,
    /// The id of its call, if that runs again after a conflict.
    pub(crate) contended_call: Option<u64>,
    /// Set if the read only makes a replica wait for the session of a poll.
    pub(crate) poll: Option<Box<PolledKeys>>,
    /// The moment that a read continues.
    pub(crate) moment: Option<Arc<Moment>>,
    /// The staleness bound that a read must prove.
    pub(crate) staleness_max: Option<Duration>,
    /// The number of replicas that must have a write on disk before the reply. 0 means the level's default.
    pub(crate) ack_replicas: usize,
    /// For a Prepare that a full keyspace has rejected: the bytes that it may add, because other ranges free them.
    pub(crate) granted_bytes: Option<u32>,
    /// Plans at weaker levels, used if the current level is unavailable.
    pub(super) accept: VecDeque<Plan>,
    /// The reason for a fallback to a weaker level.
    pub(crate) fallback: Option<Reason>,
}

impl Operation {
    pub(crate) fn is_write(&self) -> bool {
        matches!(self, Self::Write { .. })
    }

    /// Returns the key, operation and context of a write.
    pub(crate) fn as_write(&self) -> Option<(&Key, &Op, &[OperationId])> {
        match self {
            Self::Get { .. } | Self::GetMany { .. } | Self::Scan(_) => None,
            Self::Write { key, op, context, .. } => Some((key, op, context)),
        }
    }

    /// The TTL of a write.
    pub(crate) fn ttl(&self) -> Option<Duration> {
        if let Self::Write { ttl, .. } = self { *ttl } else { None }
    }

    /// The conditions and writes of a transaction.
    pub(crate) fn transaction(&self) -> Option<&Transaction> {
        if let Self::Write { transaction, .. } = self { transaction.as_deref() } else { None }
    }

    /// The key, operation and context of each single write. For a transaction, only its writes in this range count.
    pub(crate) fn writes(&self) -> impl Iterator<Item = (&Key, &Op, &[OperationId])> {
        let single = self.as_write().filter(|(_, op, _)| !matches!(op, Op::Transact));
        let of_transaction = self.transaction().map_or(&[][..], |part| &part.writes).iter();
        of_transaction.map(|write| (&write.key, &write.op, &write.removed_ids[..])).chain(single)
    }

    /// Whether it is a write of a kind that may add data.
    pub(crate) fn adds_data(&self) -> bool {
        self.writes().any(|(_, op, _)| !op.traits().frees_space)
    }

    /// The extensions with which a write is stored.
    pub(crate) fn extensions(&self) -> Vec<Extension> {
        let transaction = self.transaction().map(Extension::transaction);
        self.ttl().map(Extension::ttl).into_iter().chain(transaction).collect()
    }

    /// The operation's name, for metrics and logs.
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::Get { .. } => "get",
            Self::GetMany { .. } => "get many",
            Self::Scan(_) => "scan",
            Self::Write { op, .. } => op.name(),
        }
    }

    /// Rewords an error of planning for a write whose caller has given no condition.
    fn explain(&self, mut error: Error) -> Error {
        let limit = match self.as_write() {
            Some((_, Op::Touch(_), _)) => "touch and persist work only on registers",
            Some((_, Op::Update(update), _)) if update.given().is_some() => {
                "a write cannot keep its key's expiry"
            }
            Some((_, Op::Update(_), _)) => "add works only on counters",
            _ => return error,
        };
        if error.reason == Reason::LevelNotForCondition {
            error.message = format!(
                "at causal and eventual, {limit}: use strict or sequential, or omit the level"
            );
        }
        error
    }

    fn level_class(&self, value_type: ValueType) -> levels::Operation {
        match self {
            Self::Get { .. } | Self::GetMany { .. } | Self::Scan(_) => levels::Operation::Read,
            Self::Write { op, .. } if op.traits().log_only.contains(&value_type) => {
                levels::Operation::ConditionalWrite
            }
            Self::Write { .. } => levels::Operation::Write,
        }
    }
}

impl Request {
    /// Parses and plans a command for a keyspace.
    pub(crate) fn parse(
        command: v1::Command,
        keyspace: &KeyspaceRecord,
        cluster: ClusterIdentity,
        now: Instant,
        default_timeout: Duration,
    ) -> Result<Self, Error> {
        let operation = parse_operation(&command, keyspace)?;
        Self::with_operation(operation, command, keyspace, cluster, now, default_timeout)
    }

    /// Plans a command whose operation is parsed.
    pub(super) fn with_operation(
        operation: Operation,
        command: v1::Command,
        keyspace: &KeyspaceRecord,
        cluster: ClusterIdentity,
        now: Instant,
        default_timeout: Duration,
    ) -> Result<Self, Error> {
        let part = collections::parse_part(&command, keyspace.value_type)?;
        let class = operation.level_class(keyspace.value_type);
        let level = Option::<Level>::from_wire(command.level)?;
        let keyspace_levels =
            levels::KeyspaceLevels::new(keyspace.default_level, keyspace.log_only);
        let planned =
            levels::plan(class, level, keyspace_levels).map_err(|error| operation.explain(error));
        // A conditional write without a level is strict, whatever the keyspace's default.
        let own_level = planned.as_ref().map(|plan| plan.level).ok().or(level);
        let mut accept = accepted(
            &command.accept,
            operation.is_write() && command.id.is_some(),
            own_level.unwrap_or(keyspace.default_level),
            |level| levels::plan(class, Some(level), keyspace_levels),
        )?;
        let mut fallback = None;
        let mut plan = match planned {
            Ok(plan) => plan,
            Err(error) => {
                fallback = Some(error.reason);
                accept.pop_front().ok_or(error)?
            }
        };
        if let Operation::Scan(scan) = &operation {
            scan.check_level(plan.level)?;
            accept.retain(|weaker| scan.check_level(weaker.level).is_ok());
        }
        let mut session = match &command.token[..] {
            [] => None,
            token => Some(Token::decode_for(token, cluster)?),
        };
        let moment = moment::parse(&command, cluster, &mut plan, &mut session)?;
        if command.request_id.len() > REQUEST_ID_LEN_MAX {
            let message = format!("the request id has more than {REQUEST_ID_LEN_MAX} bytes");
            return Err(Error::new(Reason::ArgumentInvalid, message));
        }
        let id = match &command.id {
            Some(id) if operation.is_write() => Some(WriteId {
                id: OperationId::from_wire((id, kind_at(&plan)))?,
                answered_below: id.answered_below,
            }),
            _ => None,
        };
        let fingerprint = (id.is_some() && plan.level.writes_through_log())
            .then(|| fingerprint(keyspace.id, &command));
        let timeout = timeout_of(&command, default_timeout);
        let receipt = match command.receipt() {
            v1::ReceiptDetail::Unspecified => v1::ReceiptDetail::Short,
            detail => detail,
        };
        Ok(Self {
            operation,
            part,
            plan,
            level_asked: level.unwrap_or(plan.level),
            id,
            id_replaceable: command.id_replaceable && id.is_some(),
            fingerprint,
            deadline: now + timeout,
            priority: Priority::of(&command),
            receipt,
            routed_by: (command.range_id != 0)
                .then_some((RangeId(command.range_id), Epoch(command.range_epoch))),
            no_forward: command.no_forward,
            relay: command.relay,
            region: command.region,
            session,
            session_is_implicit: false,
            checks_reads: command.checks_reads,
            contended_call: Some(command.contended_call).filter(|call| *call != 0),
            poll: None,
            moment,
            staleness_max: command.max_staleness_ms.map(|ms| Duration::from_millis(ms.into())),
            ack_replicas: command.ack_replicas as usize,
            granted_bytes: None,
            accept,
            fallback,
        })
    }

    pub(crate) fn scan(&self) -> Option<&Scan> {
        if let Operation::Scan(scan) = &self.operation { Some(scan) } else { None }
    }

    /// The request's session. If the client has sent none, this creates one.
    pub(crate) fn session_or_implicit(&mut self, cluster: ClusterIdentity) -> &mut Token {
        self.session_is_implicit |= self.session.is_none();
        self.session.get_or_insert_with(|| Token::new(cluster))
    }

    /// The kind of the write's id.
    pub(crate) fn id_kind(&self) -> OperationKind {
        kind_at(&self.plan)
    }

    /// Returns the request at the next level that the client accepts, and records `why`.
    pub(crate) fn fall_back(mut self, why: Reason) -> Option<Self> {
        self.plan = self.accept.pop_front()?;
        self.fallback = Some(why);
        if let Some(WriteId { id, .. }) = &mut self.id {
            id.kind = kind_at(&self.plan);
        }
        Some(self)
    }

    /// The levels that are left to fall back to.
    pub(crate) fn accepted_levels(&self) -> impl Iterator<Item = Level> {
        self.accept.iter().map(|plan| plan.level)
    }

    /// Whether there is another level to fall back to.
    pub(crate) fn may_fall_back(&self) -> bool {
        !self.accept.is_empty()
    }

    /// The smallest span with all keys that the request reads or writes.
    pub(crate) fn span(&self) -> KeySpan {
        match &self.operation {
            Operation::GetMany { keys } => span_of(keys.iter()),
            Operation::Write { transaction: Some(transaction), .. } => span_of(transaction.keys()),
            Operation::Get { key } | Operation::Write { key, .. } => KeySpan::of_key(key),
            Operation::Scan(scan) => scan.span.clone(),
        }
    }

    /// The key position that selects the range.
    pub(crate) fn routing_key(&self) -> RoutingKey<'_> {
        match &self.operation {
            Operation::Get { key } | Operation::Write { key, .. } => RoutingKey::At(key.as_bytes()),
            Operation::GetMany { keys } => RoutingKey::At(keys[0].as_bytes()),
            Operation::Scan(scan) if scan.reverse => match scan.span.end() {
                Some(end) => RoutingKey::Below(end),
                None => RoutingKey::Last,
            },
            Operation::Scan(scan) => RoutingKey::At(scan.span.start()),
        }
    }
}

fn span_of<'a>(keys: impl Iterator<Item = &'a Key>) -> KeySpan {
    let keys: std::collections::BTreeSet<_> = keys.collect();
    let span = keys.first().zip(keys.last());
    let span =
        span.and_then(|(first, last)| KeySpan::new(first.as_bytes(), KeySpan::of_key(last).end()));
    span.unwrap_or_else(KeySpan::all)
}

/// Validates a TTL in milliseconds.
pub(crate) fn ttl_of(ms: u64) -> Result<Duration, Error> {
    if (1..=TTL_MAX_DAYS * 86_400_000).contains(&ms) {
        return Ok(Duration::from_millis(ms));
    }
    let message = format!(
        "the TTL must be from 1 ms to {TTL_MAX_DAYS} days, but is {ms} ms: leave it out for a key that does not expire"
    );
    Err(Error::new(Reason::ArgumentInvalid, message))
}

/// The name of a command's keyspace.
pub(crate) fn keyspace_of(command: &v1::Command) -> &str {
    use v1::command::Operation as Wire;
    match (command.keyspace.as_str(), &command.operation) {
        ("", Some(Wire::Lock(_) | Wire::RenewLock(_) | Wire::Unlock(_))) => LOCKS,
        ("", _) => DEFAULT,
        (name, _) => name,
    }
}

/// The kind of id for a write with this plan.
fn kind_at(plan: &Plan) -> OperationKind {
    if plan.level.writes_through_log() { OperationKind::Log } else { OperationKind::Local }
}

/// Plans the request at each weaker level that the client accepts. Skips levels that cannot serve it.
fn accepted(
    wire: &[i32],
    has_client_id: bool,
    level: Level,
    plan: impl Fn(Level) -> Result<Plan, Error>,
) -> Result<VecDeque<Plan>, Error> {
    let most = Level::ALL.len();
    if wire.len() > most {
        let message = format!("`accept` lists {} levels, but only {most} exist", wire.len());
        return Err(Error::new(Reason::ArgumentInvalid, message));
    }
    let mut plans = VecDeque::new();
    for accept in wire {
        let accept = Option::<Level>::from_wire(*accept)?
            .filter(|accept| *accept > level)
            .ok_or_else(|| {
                let message =
                    format!("`accept` may list only levels that are weaker than the request's level, {level}");
                Error::new(Reason::ArgumentInvalid, message)
            })?;
        if has_client_id {
            // A write with a client's id never falls back. Through the log it would be the same write at the
            // same leader. At a local level it needs another id, so a retry after a lost reply could not be
            // deduplicated.
            continue;
        }
        plans.extend(plan(accept).ok());
    }
    Ok(plans)
}

/// How long a command may take.
pub(crate) fn timeout_of(command: &v1::Command, default: Duration) -> Duration {
    match command.timeout_ms {
        0 => default,
        ms => Duration::from_millis(u64::from(ms)).min(TIMEOUT_MAX),
    }
}

fn parse_paging(scan: &v1::Scan, is_query: bool) -> Result<Paging, Error> {
    if scan.report_marks && (scan.full_page || scan.snapshot || is_query) {
        let message = "a scan with marks cannot be a full page, a snapshot or a query: remove one of the options";
        return Err(Error::new(Reason::ArgumentInvalid, message));
    }
    Ok(match *scan {
        v1::Scan { snapshot: true, limit, .. } => {
            Paging::Snapshot { rows: (limit > 0).then_some(limit as usize) }
        }
        v1::Scan { full_page: true, .. } => Paging::Full,
        v1::Scan { report_marks: true, .. } => Paging::Marked,
        _ => Paging::Ordinary,
    })
}

fn parse_scan(scan: &v1::Scan, query: Option<Arc<Query>>) -> Result<Operation, Error> {
    let limited = |asked: u32, (most, default): (usize, usize)| match asked as usize {
        0 if scan.snapshot => most,
        0 => default,
        asked => asked.min(most),
    };
    let (limit, bytes_max) = (limited(scan.limit, SCAN_ROWS), limited(scan.max_bytes, SCAN_BYTES));
    let (rows_max, bytes_max) = match query {
        Some(_) if scan.snapshot => (SCAN_ROWS.0, bytes_max),
        Some(_) => (PAGE_ROWS, bytes_max.min(PAGE_BYTES)),
        None => (limit, bytes_max),
    };
    Ok(Operation::Scan(Scan {
        span: KeySpan::from_wire((&scan.start, scan.end.as_ref()))?,
        limit,
        rows_max,
        bytes_max,
        reverse: scan.reverse,
        keys_only: scan.keys_only,
        report_folded: scan.report_folded,
        paging: parse_paging(scan, query.is_some())?,
        query,
    }))
}

fn parse_operation(command: &v1::Command, keyspace: &KeyspaceRecord) -> Result<Operation, Error> {
    use v1::command::Operation as Wire;
    match &command.operation {
        None => Err(Error::new(
            Reason::Malformed,
            "the command has no operation: set one, such as get, put or delete",
        )),
        Some(Wire::Get(get)) => Ok(Operation::Get { key: Key::from_wire(&get.key)? }),
        Some(Wire::GetPart(get)) => Ok(Operation::Get { key: Key::from_wire(&get.key)? }),
        Some(Wire::Scan(scan)) => parse_scan(scan, None),
        Some(Wire::Query(query)) => {
            let reduction =
                query.reduce.clone().map(|v1::Reduction { sum, min, max, top, top_by }| {
                    Reduction { sum, min, max, top: (top > 0).then_some((top_by, top as usize)) }
                });
            let parsed = Query::new(&query.filter, reduction)?;
            parse_scan(&query.scan.clone().unwrap_or_default(), Some(Arc::new(parsed)))
        }
        Some(Wire::GetMany(many)) => match many.keys.len() {
            0 => {
                Err(Error::new(Reason::ArgumentInvalid, "the read has no keys: give at least one"))
            }
            1..=KEYS_MAX => {
                let keys = many.keys.iter().map(Key::from_wire).collect::<Result<_, _>>()?;
                Ok(Operation::GetMany { keys })
            }
            _ => Err(Error::new(
                Reason::BatchTooLarge,
                format!("the read has more than {KEYS_MAX} keys: split it, or scan them"),
            )),
        },
        Some(Wire::Transact(transact)) => {
            transaction::parse(transact, command.ttl_ms.map(ttl_of).transpose()?, keyspace)
        }
        Some(write) => parse_write(write, command.ttl_ms, keyspace),
    }
}
