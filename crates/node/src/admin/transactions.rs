//! Lists the open transactions from their records, with the ranges that they wait for.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use latitude_directory::Directory;
use latitude_range::{Locks, Record};
use latitude_rpc::pb::v1::{self, OpenTransaction};
use latitude_types::{KeySpan, Timestamp};

use crate::admin::forward::{broadcast, forwarded};
use crate::auth::access::{Principal, may_see};
use crate::kv::Kv;
use crate::replica::handle::Replica;

/// With 256 KiB of keys in each, this many transactions fit into a reply.
const LISTED_MAX: usize = 50;

/// The oldest transactions on this node and, unless another node has sent the call, on all reachable ones.
pub(crate) async fn list(
    kv: &Kv,
    principal: &Principal,
    is_forwarded: bool,
) -> v1::ListTransactionsReply {
    let mut others = Vec::new();
    if !is_forwarded {
        let request = || forwarded(v1::ListTransactionsRequest {});
        others =
            broadcast(
                &kv.cluster,
                |mut admin| async move { admin.list_transactions(request()).await },
            )
            .await;
    }
    let (directory, mut by_id) = (kv.cluster.catalog.current(), BTreeMap::new());
    for handle in kv.replicas.awake() {
        let locks = Arc::clone(&handle.group.locks().borrow());
        locks
            .records()
            .for_each(|record| add(&mut by_id, describe(kv, &directory, &handle, &locks, record)));
    }
    let has_more = others.iter().any(|reply| reply.has_more);
    others
        .into_iter()
        .flat_map(|reply| reply.transactions)
        .for_each(|found| add(&mut by_id, found));
    let has_more = has_more || by_id.len() > LISTED_MAX;
    let mut transactions: Vec<_> = by_id.into_values().collect();
    transactions.sort_by_key(|transaction| Reverse(transaction.age_ms));
    transactions.truncate(LISTED_MAX);
    for listed in transactions.iter_mut().flat_map(|transaction| &mut transaction.keys) {
        listed.key.take_if(|key| !may_see(principal, &listed.keyspace, key, &directory));
    }
    v1::ListTransactionsReply { transactions, has_more }
}

fn describe(
    kv: &Kv,
    directory: &Directory,
    handle: &Replica,
    locks: &Locks,
    record: &Record,
) -> OpenTransaction {
    let (mut keys, mut stopped_folds) = (Vec::new(), Vec::new());
    let attempt = &record.attempt;
    let singles =
        attempt.keys.iter().map(|(keyspace, key)| (keyspace, KeySpan::of_key(key), false));
    let scanned = attempt.reads.spans.iter().map(|(keyspace, span)| (keyspace, span.clone(), true));
    for (keyspace, span, starts_span) in singles.chain(scanned) {
        let locked = *keyspace == handle.record.keyspace
            && match starts_span {
                true => !record.spans.within(&span).is_empty(),
                false => locks.on(span.start()).any(|lock| lock.id == record.id),
            };
        if locked {
            let origins = kv.streams.last_unfolded(handle, &span, |_| Timestamp::MAX);
            let range_id = handle.id().0;
            stopped_folds.extend(
                origins.keys().map(|origin| v1::StoppedFold { range_id, origin: origin.0 }),
            );
        }
        let named = directory.keyspaces().find(|named| named.id == *keyspace);
        keys.push(v1::TransactionKey {
            keyspace: named.map(|named| named.name.clone()).unwrap_or_default(),
            key: Some(Bytes::copy_from_slice(span.start())),
            range_id: directory.range_at(*keyspace, span.start()).map_or(0, |range| range.id.0),
            locked,
            starts_span,
        });
    }
    let awaited = kv.transactions.awaited_ranges(&record.id).into_iter();
    OpenTransaction {
        id: record.id.to_string(),
        coordinator: record.attempt.coordinator.0,
        age_ms: kv.host.clock.estimate().ms().saturating_sub(record.voted.time.ms()),
        committed: record.committed.is_some(),
        keys,
        waits_for: awaited
            .map(|(range, error)| v1::AwaitedRange { range_id: range.0, error })
            .collect(),
        stopped_folds,
    }
}

/// Merges one replica's or node's view of a transaction with the earlier ones.
fn add(by_id: &mut BTreeMap<String, OpenTransaction>, found: OpenTransaction) {
    let known = by_id.entry(found.id.clone()).or_insert_with(|| found.clone());
    known.age_ms = known.age_ms.max(found.age_ms);
    known.committed |= found.committed;
    known.keys.iter_mut().zip(found.keys).for_each(|(known, found)| known.locked |= found.locked);
    known.waits_for.extend(found.waits_for);
    known.waits_for.sort_by_key(|awaited| awaited.range_id);
    known.waits_for.dedup_by_key(|awaited| awaited.range_id);
    known.stopped_folds.extend(found.stopped_folds);
    known.stopped_folds.sort_by_key(|fold| (fold.range_id, fold.origin));
    known.stopped_folds.dedup();
}
