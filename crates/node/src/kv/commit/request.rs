//! Parses a transaction on any keys, and divides it among ranges.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use latitude_consistency::{Plan, Route, Token};
use latitude_directory::{Directory, KeyspaceRecord};
use latitude_range::{
    Attempt, Condition, Extension, Op, Precondition, Prepare, Step, Transaction, TransactionWrite,
    first_key, span_of_keys,
};
use latitude_rpc::ITEMS_MAX;
use latitude_rpc::pb::v1;
use latitude_types::{Error, Key, KeySpan, KeyspaceId, Reason, Timestamp};
use prost::Message;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::message::{Call, Room};
use super::part::Part;
use crate::host::priority::Priority;
use crate::kv::deadlines::give_up_at;
use crate::kv::demand::{covers, is_conditional, keys_of};
use crate::kv::request::{
    Operation, Request, TIMEOUT_MAX, WriteId, keyspace_of, timeout_of, transaction, ttl_of,
};
use crate::kv::{Kv, lookup, router};

/// The most bytes in the keys and span bounds of a transaction. The record in each of its ranges has them all.
const KEY_BYTES_MAX: usize = 256 << 10;

/// A valid transaction.
pub(crate) struct Commit {
    /// Its options. The operation has only the first key.
    pub(crate) request: Request,
    pub(crate) conditions: Vec<(Arc<KeyspaceRecord>, Condition)>,
    pub(crate) writes: Vec<(Arc<KeyspaceRecord>, TransactionWrite)>,
    first_keyspace: Arc<KeyspaceRecord>,
    /// The client's indexes of the marks whose spans can hold no key. They always hold, so `conditions` omits them.
    keyless: Vec<u32>,
}

impl Kv {
    /// Finds the keyspaces of a command's transaction, and checks each condition and write against its own.
    pub(crate) async fn parse_commit(
        &self,
        command: &v1::Command,
        wire: &v1::Commit,
        started: Instant,
    ) -> Result<Commit, Error> {
        let (count, bytes) = (wire.conditions.len() + wire.writes.len(), wire.encoded_len());
        transaction::check_size(count, bytes, wire.edit_changes())?;
        let missing = |part| {
            Error::new(Reason::Malformed, format!("an item of the transaction has no {part}"))
        };
        let (mut conditions, mut writes) = (Vec::new(), Vec::new());
        let (mut keyless, mut keyless_start) = (Vec::new(), None);
        for (index, item) in (0u32..).zip(&wire.conditions) {
            let condition = item.condition.as_ref().ok_or_else(|| missing("condition"))?;
            if let Some(v1::condition::Expected::Span(mark)) = &condition.expected {
                let condition = span_condition(&condition.key, mark)?;
                // A recreated keyspace is empty, so it would pass the check.
                let keyspace = self
                    .keyspace_of_item(command, &item.keyspace, mark.keyspace_id, started)
                    .await
                    .map_err(|error| self.explain_mark(mark, error))?;
                if let Some(condition) = condition {
                    conditions.push((keyspace, condition));
                } else {
                    keyless.push(index);
                    keyless_start.get_or_insert((keyspace, first_key(&KeySpan::all())));
                }
                continue;
            }
            let keyspace =
                self.keyspace_of_item(command, &item.keyspace, item.keyspace_id, started).await?;
            let condition = transaction::condition(condition, keyspace.value_type)
                .map_err(|error| with_key(error, wire, index as usize, &keyspace))?;
            conditions.push((keyspace, condition));
        }
        let (ttl, mut written) = (command.ttl_ms.map(ttl_of).transpose()?, BTreeSet::new());
        for item in &wire.writes {
            let keyspace =
                self.keyspace_of_item(command, &item.keyspace, item.keyspace_id, started).await?;
            let write = item.write.as_ref().ok_or_else(|| missing("write"))?;
            let write = transaction::write(write, ttl, &keyspace).map_err(|error| {
                with_key(error, wire, wire.conditions.len() + writes.len(), &keyspace)
            })?;
            router::check_enabled(&self.cluster, &write.op)?;
            if matches!(&write.op, Op::Edit(edit) if edit.report) {
                let message = "an edit in this transaction cannot have a report: read the key in the transaction";
                return Err(Error::new(Reason::ArgumentInvalid, message));
            }
            if !written.insert((keyspace.id, write.key.clone())) {
                return Err(transaction::written_twice(&write.key));
            }
            writes.push((keyspace, write));
        }
        let first = items(&conditions, &writes)
            .next()
            .map(|(keyspace, key)| (Arc::clone(keyspace), key.clone()));
        let (first_keyspace, key) = first.or(keyless_start).ok_or_else(transaction::empty)?;
        let cluster = self.cluster.id().ok_or_else(|| self.cluster.not_joined())?;
        let (operation, timeout) = (write_at(&key, None), self.host.config.limits.default_timeout);
        let mut request = Request::with_operation(
            operation,
            command.clone(),
            &first_keyspace,
            cluster,
            started,
            timeout,
        )?;
        // The command has only names. In a recreated keyspace, a retry is another transaction.
        let ids: Vec<u8> = items(&conditions, &writes)
            .flat_map(|(keyspace, _)| keyspace.id.0.to_be_bytes())
            .collect();
        request.fingerprint = Some(xxh3_64_with_seed(&ids, request.fingerprint.unwrap_or(0)));
        let commit = Commit { request, conditions, writes, first_keyspace, keyless };
        commit.check_spans(&self.cluster.catalog.current())?;
        if bytes > KEY_BYTES_MAX {
            transaction::check_limit(commit.key_bytes(), KEY_BYTES_MAX, "bytes of keys")?;
        }
        Ok(commit)
    }

    /// A mark whose keyspace still exists was sent with the wrong name.
    fn explain_mark(&self, mark: &v1::SpanMark, error: Error) -> Error {
        let directory = self.cluster.catalog.current();
        let exists = directory.keyspaces().any(|keyspace| keyspace.id.0 == mark.keyspace_id);
        if error.reason != Reason::KeyspaceChanged || !exists {
            return error;
        }
        let message =
            "a condition on a span has the mark of another keyspace: name the keyspace of its scan";
        Error::new(Reason::ArgumentInvalid, message)
    }

    async fn keyspace_of_item(
        &self,
        command: &v1::Command,
        name: &str,
        id: u32,
        started: Instant,
    ) -> Result<Arc<KeyspaceRecord>, Error> {
        let name = if name.is_empty() { keyspace_of(command) } else { name };
        let id = if id == 0 && name == keyspace_of(command) { command.keyspace_id } else { id };
        let deadline = started + timeout_of(command, self.host.config.limits.default_timeout);
        let until = || give_up_at(&self.cluster, deadline, started);
        lookup::keyspace_until(&self.replicas, name, (id != 0).then_some(KeyspaceId(id)), until)
            .await
    }
}

impl Commit {
    pub(crate) fn first_keyspace(&self) -> &KeyspaceRecord {
        &self.first_keyspace
    }

    /// Whether it has only marks whose spans can hold no key.
    pub(super) fn is_keyless(&self) -> bool {
        self.conditions.is_empty() && self.writes.is_empty()
    }

    pub(super) fn has_one_keyspace(&self) -> bool {
        let mut all = items(&self.conditions, &self.writes);
        all.all(|(keyspace, _)| keyspace.id == self.first_keyspace.id)
    }

    /// Converts an index in `conditions` to the one in the client's request.
    pub(super) fn requested_index(&self, index: u32) -> u32 {
        self.keyless.iter().fold(index, |index, omitted| index + u32::from(*omitted <= index))
    }

    /// All single keys, sorted and distinct.
    pub(crate) fn keys(&self) -> Vec<(KeyspaceId, Key)> {
        let checked = self.conditions.iter().filter(|(_, condition)| condition.span().is_none());
        let checked = checked.map(|(keyspace, condition)| (keyspace.id, condition.key.clone()));
        let written = self.writes.iter().map(|(keyspace, write)| (keyspace.id, write.key.clone()));
        checked.chain(written).collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// The spans of the conditions.
    pub(super) fn spans(&self) -> Vec<(KeyspaceId, KeySpan)> {
        let conditions = self.conditions.iter();
        conditions
            .filter_map(|(keyspace, condition)| Some((keyspace.id, condition.span()?.clone())))
            .collect()
    }

    /// The keys and spans of the conditions.
    pub(super) fn checked(&self) -> impl Iterator<Item = (KeyspaceId, KeySpan)> {
        self.conditions.iter().map(|(keyspace, condition)| (keyspace.id, keys_of(condition)))
    }

    /// The keys and spans in which it must see the local writes of the node that has received it.
    pub(super) fn keys_with_node_writes(&self) -> impl Iterator<Item = (KeyspaceId, KeySpan)> {
        let Request { checks_reads, session, session_is_implicit, .. } = &self.request;
        let has_session = session.is_some() && !session_is_implicit;
        let written = self.writes.iter().filter(move |(keyspace, write)| {
            let has_read = |(of, condition): &(Arc<KeyspaceRecord>, Condition)| {
                of.id == keyspace.id && covers(condition, &write.key)
            };
            (!has_session || is_conditional(&write.op, &write.removed_ids))
                && !(*checks_reads && self.conditions.iter().any(has_read))
        });
        let written = written.map(|(keyspace, write)| (keyspace.id, KeySpan::of_key(&write.key)));
        self.checked().filter(move |_| !*checks_reads).chain(written)
    }

    fn key_bytes(&self) -> usize {
        let keys = self.keys().into_iter().map(|(_, key)| key.as_bytes().len());
        let bounds = |span: KeySpan| span.start().len() + span.end().map_or(0, <[u8]>::len);
        keys.chain(self.spans().into_iter().map(|(_, span)| bounds(span))).sum()
    }

    /// Limits the number of pieces of the spans. A scan returns a span for each
    /// range, but a client can send wider ones.
    fn check_spans(&self, directory: &Directory) -> Result<(), Error> {
        let mut pieces = 0;
        for (keyspace, span) in self.spans() {
            pieces += directory.ranges_in(keyspace, &span).count();
            transaction::check_limit(pieces, ITEMS_MAX, "or more ranges in its scans")?;
        }
        Ok(())
    }

    /// The transaction for a range that has all keys.
    pub(crate) fn whole(&self) -> Transaction {
        Transaction {
            conditions: self.conditions.iter().map(|(_, condition)| condition.clone()).collect(),
            writes: self.writes.iter().map(|(_, write)| write.clone()).collect(),
        }
    }

    /// The Prepare for one range.
    pub(super) fn prepare(
        &self,
        Part { keyspace, keys, spans }: &Part,
        attempt: &Attempt,
    ) -> Prepare {
        let has = |key: &Key| keys.binary_search(key).is_ok();
        let (condition_indexes, conditions) = select(&self.conditions, *keyspace, |condition| {
            let Precondition::Unchanged { span, mark } = &condition.expected else {
                return has(&condition.key).then(|| condition.clone());
            };
            // The spans of a part are merged, so one of them has the whole piece.
            let piece = spans.iter().find_map(|merged| merged.intersection(span))?;
            Some(Condition::unchanged(piece, *mark))
        });
        let (write_indexes, writes) =
            select(&self.writes, *keyspace, |write| has(&write.key).then(|| write.clone()));
        let part = Transaction { conditions, writes };
        Prepare { part, condition_indexes, write_indexes, attempt: attempt.clone(), dropped: 0 }
    }
}

impl Request {
    /// The request with which a leader serves a step, given one of its keys and its encoding.
    pub(crate) fn of_step(
        call: &Call,
        key: &Key,
        encoded: &Extension,
        now: Instant,
    ) -> Result<Self, Error> {
        let header = &call.header;
        let part = match &call.step {
            Step::Commit(whole) => Some(whole),
            Step::Prepare(prepare) => Some(&prepare.part),
            Step::Ask { .. }
            | Step::Finish { .. }
            | Step::EarlyFinish { .. }
            | Step::Forget { .. } => None,
        };
        Ok(Self {
            operation: write_at(key, part),
            part: None,
            plan: Plan { level: header.level, route: Route::ThroughLog },
            level_asked: header.level,
            id: Some(WriteId { id: header.id, answered_below: header.answered_below }),
            // The proposer joins attempts by id and fingerprint, but different steps must not share a result.
            fingerprint: Some(xxh3_64_with_seed(&encoded.body, header.fingerprint.unwrap_or(0))),
            deadline: now + call.timeout.min(TIMEOUT_MAX),
            receipt: v1::ReceiptDetail::None,
            routed_by: None,
            id_replaceable: false,
            no_forward: true,
            relay: false,
            region: header.region.clone(),
            session: call.token.as_deref().map(Token::decode).transpose()?,
            session_is_implicit: false,
            priority: Priority::Normal,
            checks_reads: call.checks_reads,
            contended_call: None,
            poll: None,
            moment: None,
            staleness_max: None,
            ack_replicas: header.ack_replicas,
            granted_bytes: match call.room {
                Room::Granted(bytes) => Some(bytes),
                Room::Own | Room::Measure => None,
            },
            accept: VecDeque::new(),
            fallback: None,
        })
    }
}

/// `None` if the span can hold no key, like the range before a split at the key `00`.
fn span_condition(key: &[u8], mark: &v1::SpanMark) -> Result<Option<Condition>, Error> {
    let invalid = |fault: &str| {
        let message =
            format!("a condition on a span {fault}: send only a mark that a scan has returned");
        Error::new(Reason::ArgumentInvalid, message)
    };
    if !key.is_empty() {
        return Err(invalid("also has a key"));
    }
    if mark.keyspace_id == 0 {
        return Err(invalid("has no keyspace id"));
    }
    if mark.end.as_ref().is_some_and(|end| *end <= mark.start) {
        return Err(invalid("covers no key, because its end is not above its start"));
    }
    let span = span_of_keys(&mark.start, mark.end.as_deref());
    Ok(span.map(|span| Condition::unchanged(span, Timestamp(mark.mark))))
}

/// Names the key and the keyspace in the error of an item. `index` counts the conditions, then the writes.
fn with_key(mut error: Error, wire: &v1::Commit, index: usize, keyspace: &KeyspaceRecord) -> Error {
    // A malformed item may have no key.
    if let Some((_, key)) = wire.keys().nth(index).filter(|_| error.reason != Reason::Malformed) {
        let key = key[..key.len().min(64)].escape_ascii();
        error.message = format!("\"{key}\" in keyspace {:?}: {}", keyspace.name, error.message);
    }
    error
}

/// The keys of the conditions, then those of the writes.
fn items<'a>(
    conditions: &'a [(Arc<KeyspaceRecord>, Condition)],
    writes: &'a [(Arc<KeyspaceRecord>, TransactionWrite)],
) -> impl Iterator<Item = (&'a Arc<KeyspaceRecord>, &'a Key)> {
    let checked = conditions.iter().map(|(keyspace, condition)| (keyspace, &condition.key));
    checked.chain(writes.iter().map(|(keyspace, write)| (keyspace, &write.key)))
}

/// A range's parts of the items of a keyspace, and their indexes.
fn select<T>(
    items: &[(Arc<KeyspaceRecord>, T)],
    keyspace: KeyspaceId,
    part_of: impl Fn(&T) -> Option<T>,
) -> (Vec<u32>, Vec<T>) {
    let in_keyspace = (0u32..).zip(items).filter(|(_, (record, _))| record.id == keyspace);
    in_keyspace.filter_map(|(index, (_, item))| Some((index, part_of(item)?))).unzip()
}

fn write_at(key: &Key, part: Option<&Transaction>) -> Operation {
    let transaction = part.cloned().map(Arc::new);
    Operation::Write {
        key: key.clone(),
        op: Op::Transact,
        context: Vec::new(),
        ttl: None,
        transaction,
    }
}
