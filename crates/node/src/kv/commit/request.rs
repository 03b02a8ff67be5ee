//! Parses a transaction on any keys, and divides it among ranges.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use latitude_consistency::{Plan, Route, Token};
use latitude_directory::KeyspaceRecord;
use latitude_range::{
    Attempt, Condition, Extension, Op, Prepare, Step, Transaction, TransactionWrite,
};
use latitude_rpc::pb::v1;
use latitude_types::{Error, Key, KeyspaceId, Reason};
use prost::Message;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::message::Call;
use crate::kv::deadlines::give_up_at;
use crate::kv::request::{
    Operation, Request, TIMEOUT_MAX, WriteId, keyspace_of, timeout_of, transaction, ttl_of,
};
use crate::kv::{Kv, features, lookup};

/// The most bytes in the keys of a transaction. The record in each of its ranges has them all.
const KEY_BYTES_MAX: usize = 64 << 10;

/// A valid transaction.
pub(crate) struct Commit {
    /// Its options. The operation has only the first key.
    pub(crate) request: Request,
    pub(crate) conditions: Vec<(Arc<KeyspaceRecord>, Condition)>,
    pub(crate) writes: Vec<(Arc<KeyspaceRecord>, TransactionWrite)>,
}

impl Kv {
    /// Finds the keyspaces of a command's transaction, and checks each condition and write against its own.
    pub(crate) async fn parse_commit(
        &self,
        command: &v1::Command,
        wire: &v1::Commit,
        started: Instant,
    ) -> Result<Commit, Error> {
        check_size(wire)?;
        let missing = |part| {
            Error::new(Reason::Malformed, format!("an item of the transaction has no {part}"))
        };
        let (mut conditions, mut writes) = (Vec::new(), Vec::new());
        for item in &wire.conditions {
            let keyspace =
                self.keyspace_of_item(command, &item.keyspace, item.keyspace_id, started).await?;
            let condition = item.condition.as_ref().ok_or_else(|| missing("condition"))?;
            let condition = transaction::condition(condition, keyspace.value_type)
                .map_err(|error| with_key(error, wire, conditions.len(), &keyspace))?;
            conditions.push((keyspace, condition));
        }
        let (ttl, mut written) = (command.ttl_ms.map(ttl_of).transpose()?, BTreeSet::new());
        for item in &wire.writes {
            let keyspace =
                self.keyspace_of_item(command, &item.keyspace, item.keyspace_id, started).await?;
            let write = item.write.as_ref().ok_or_else(|| missing("write"))?;
            let write = transaction::write(write, ttl, &keyspace).map_err(|error| {
                with_key(error, wire, conditions.len() + writes.len(), &keyspace)
            })?;
            if matches!(&write.op, Op::Edit(edit) if edit.report) {
                let message = "an edit in this transaction cannot have a report: read the key in the transaction";
                return Err(Error::new(Reason::ArgumentInvalid, message));
            }
            if !written.insert((keyspace.id, write.key.clone())) {
                return Err(transaction::written_twice(&write.key));
            }
            writes.push((keyspace, write));
        }
        let (keyspace, key) = items(&conditions, &writes).next().ok_or_else(transaction::empty)?;
        // Only now is the directory known to be loaded.
        features::check_operation(&self.cluster, command)?;
        let cluster = self.cluster.id().ok_or_else(|| self.cluster.not_joined())?;
        let (operation, timeout) = (write_at(key, None), self.host.config.limits.default_timeout);
        let mut request = Request::with_operation(
            operation,
            command.clone(),
            keyspace,
            cluster,
            started,
            timeout,
        )?;
        // The command has only names. In a recreated keyspace, a retry is another transaction.
        let ids: Vec<u8> = items(&conditions, &writes)
            .flat_map(|(keyspace, _)| keyspace.id.0.to_be_bytes())
            .collect();
        request.fingerprint = Some(xxh3_64_with_seed(&ids, request.fingerprint.unwrap_or(0)));
        Ok(Commit { request, conditions, writes })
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
        items(&self.conditions, &self.writes).next().expect("a transaction has a key").0
    }

    /// All keys, sorted and distinct.
    pub(crate) fn keys(&self) -> Vec<(KeyspaceId, Key)> {
        let keys =
            items(&self.conditions, &self.writes).map(|(keyspace, key)| (keyspace.id, key.clone()));
        keys.collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// The transaction for a range that has all keys.
    pub(crate) fn whole(&self) -> Transaction {
        Transaction {
            conditions: self.conditions.iter().map(|(_, condition)| condition.clone()).collect(),
            writes: self.writes.iter().map(|(_, write)| write.clone()).collect(),
        }
    }

    /// The Prepare for a range with these sorted keys.
    pub(crate) fn prepare(&self, keyspace: KeyspaceId, keys: &[Key], attempt: &Attempt) -> Prepare {
        let has = |key: &Key| keys.binary_search(key).is_ok();
        let (condition_indexes, conditions) =
            select(&self.conditions, keyspace, |condition| has(&condition.key));
        let (write_indexes, writes) = select(&self.writes, keyspace, |write| has(&write.key));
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
            Step::Ask { .. } | Step::Finish { .. } | Step::Forget { .. } => None,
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
            no_forward: true,
            relay: false,
            region: header.region.clone(),
            session: call.token.as_deref().map(Token::decode).transpose()?,
            session_is_implicit: false,
            staleness_max: None,
            ack_replicas: header.ack_replicas,
            accept: VecDeque::new(),
            fallback: None,
        })
    }
}

fn check_size(wire: &v1::Commit) -> Result<(), Error> {
    transaction::check_size(
        wire.conditions.len() + wire.writes.len(),
        wire.encoded_len(),
        wire.edit_changes(),
    )?;
    let lengths: BTreeMap<_, _> =
        wire.keys().map(|(keyspace, key)| ((keyspace, &key[..]), key.len())).collect();
    if lengths.values().sum::<usize>() > KEY_BYTES_MAX {
        let message =
            format!("the keys of the transaction have more than {KEY_BYTES_MAX} bytes: split it");
        return Err(Error::new(Reason::BatchTooLarge, message));
    }
    Ok(())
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
) -> impl Iterator<Item = (&'a KeyspaceRecord, &'a Key)> {
    let checked = conditions.iter().map(|(keyspace, condition)| (&**keyspace, &condition.key));
    checked.chain(writes.iter().map(|(keyspace, write)| (&**keyspace, &write.key)))
}

/// The wanted items of a keyspace, and their indexes.
fn select<T: Clone>(
    items: &[(Arc<KeyspaceRecord>, T)],
    keyspace: KeyspaceId,
    is_wanted: impl Fn(&T) -> bool,
) -> (Vec<u32>, Vec<T>) {
    let wanted =
        (0u32..).zip(items).filter(|(_, (record, item))| record.id == keyspace && is_wanted(item));
    wanted.map(|(index, (_, item))| (index, item.clone())).unzip()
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
