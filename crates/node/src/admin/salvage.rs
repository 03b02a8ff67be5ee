//! Reads the keyspaces of a store that no node runs on. It skips damage, and writes nothing.
//!
//! The result includes all that the store knows: its bases, the rest of its Raft logs, and its unfolded local writes.

use std::collections::BTreeMap;

use latitude_consensus::{Bases, offline};
use latitude_directory::{Change, Directory, KeyspaceRecord, RangeRecord};
use latitude_range::{
    Content, Delta, Range, RangeMeta, Record, Staged, ValueRow, ValueType, settle_outside_log,
};
use latitude_recovery::unnamed_keyspace;
use latitude_rpc::pb::v1;
use latitude_storage::{Column, Layered, View, key};
use latitude_types::{ClusterId, Epoch, Key, KeySpan, KeyspaceId, NodeId, RangeId, Timestamp};

use super::backup::{accounts, settings};
use crate::cluster::catalog;
use crate::cluster::identity::Identity;
use crate::replica::stored::StoredReplicas;

/// The size limit of values in a keyspace whose settings are lost.
const VALUE_LEN_MAX: u32 = 8 << 20;

/// The readable content of a store.
pub struct Salvage<'a> {
    view: Layered<&'a dyn View>,
    /// The store's cluster, if that can be read.
    pub cluster: Option<ClusterId>,
    /// The keyspaces of which the store has keys.
    pub keyspaces: Vec<SalvagedKeyspace>,
    /// The names of the other keyspaces of the cluster.
    pub elsewhere: Vec<String>,
    /// The roles and users, if the store has a replica of the meta range.
    pub accounts: Option<v1::Accounts>,
    /// The time of the newest write.
    pub newest: Timestamp,
    /// The damage that was found so far.
    pub problems: Vec<String>,
}

/// A keyspace in a store.
#[derive(Clone, Debug)]
pub struct SalvagedKeyspace {
    /// Its id.
    pub id: KeyspaceId,
    /// The type of its values.
    pub value_type: ValueType,
    /// Its name, settings and range bounds.
    pub settings: v1::CreateKeyspaceRequest,
    /// Its keys that have no replica in this store.
    pub absent: Vec<KeySpan>,
}

impl<'a> Salvage<'a> {
    /// Reads everything except the rows of keys.
    pub fn read(store: &'a dyn View) -> Self {
        let (mut view, mut problems) = (Layered::new(store), Vec::new());
        let mut ranges = replay_logs(&mut view, &mut problems);
        ranges.extend(Bases::gaps(store).unwrap_or_default());
        let newest = ranges.iter().map(|meta| meta.last_commit_ts.time);
        let newest = newest.fold(fold_deltas(&mut view, &ranges, &mut problems), Ord::max);
        let directory = ranges.iter().find(|meta| meta.id == RangeId::META).and_then(|meta| {
            let directory = read_directory(&view, meta);
            directory
                .map_err(|error| problems.push(format!("the directory cannot be read: {error}")))
                .ok()
        });

        let mut records: BTreeMap<_, _> =
            ranges.iter().map(|of| (of.keyspace, unnamed_keyspace(of))).collect();
        if directory.is_none() {
            let orphans = orphans(&view, |id| records.contains_key(&id));
            records.extend(orphans.iter().map(|of| (of.keyspace, unnamed_keyspace(of))));
        }
        let named = directory.iter().flat_map(Directory::keyspaces);
        records.extend(named.map(|record| (record.id, KeyspaceRecord::clone(record))));
        let (unknown, mut keyspaces, mut elsewhere) =
            (Directory::default(), Vec::new(), Vec::new());
        let known = directory.as_ref().unwrap_or(&unknown);
        for record in
            records.values().filter(|of| of.id != KeyspaceId::META && !known.was_dropped(of.id))
        {
            let mut absent = vec![KeySpan::all()];
            for range in ranges.iter().filter(|range| range.keyspace == record.id) {
                absent = absent.iter().flat_map(|span| span.without(&range.span)).collect();
            }
            // A range whose metadata is damaged still has rows.
            let all = key::base::value_span(record.id, &KeySpan::all());
            if absent == [KeySpan::all()] && view.scan(Column::Base, all.scan()).next().is_none() {
                elsewhere.push(record.name.clone());
                continue;
            }
            let (id, value_type) = (record.id, record.value_type);
            keyspaces.push(SalvagedKeyspace {
                id,
                value_type,
                settings: settings(known, record),
                absent,
            });
        }
        let membership =
            Identity::read(store).ok().flatten().and_then(|identity| identity.membership);
        let (cluster, accounts) =
            (membership.map(|of| of.cluster.id), directory.as_ref().map(accounts));
        Self { view, cluster, keyspaces, elsewhere, accounts, newest, problems }
    }

    /// The existing keys of a keyspace, in order. An error describes a row that cannot be read.
    pub fn rows(
        &self,
        keyspace: KeyspaceId,
    ) -> impl Iterator<Item = Result<(Key, ValueRow), String>> {
        let rows =
            self.view.scan(Column::Base, key::base::value_span(keyspace, &KeySpan::all()).scan());
        rows.filter_map(|row| {
            let (row_key, row) = match row {
                Ok(row) => row,
                Err(error) => return Some(Err(error.to_string())),
            };
            let (_, key) = key::base::key_of_value(&row_key)?;
            match ValueRow::decode(&row) {
                Ok(row) => row.exists().then_some(Ok((key, row))),
                Err(error) => Some(Err(format!("the key {key:?} cannot be read: {error}"))),
            }
        })
    }
}

/// Applies the rest of each replica's log, and ends open transactions. Returns the ranges that the store then has.
fn replay_logs(view: &mut Layered<&dyn View>, problems: &mut Vec<String>) -> Vec<RangeMeta> {
    let (store, mut children) = (*view.below(), Vec::new());
    let stored = StoredReplicas::load(store, NodeId::default());
    let stored = stored.map_err(|error| problems.push(error.to_string())).ok();
    for (range, replica) in stored.iter().flat_map(StoredReplicas::iter) {
        let mut staged = Staged::new(store);
        let damage = match offline::replay(store, range, replica.generation, &mut staged) {
            Ok(replayed) => {
                let ranges = replayed.ranges.into_iter();
                children.extend(ranges.filter(|child| child.meta().id != range));
                replayed.damage
            }
            Err(error) => Some(error.to_string()),
        };
        problems.extend(
            damage.map(|cause| format!("the newest writes to {range} may be missing: {cause}")),
        );
        view.write(staged.into_batch());
    }
    // The bases name their ranges even if the list of replicas is damaged.
    let own_rows = view.scan(Column::Base, key::local::all().scan()).flatten();
    let metas = own_rows.filter_map(|(row_key, row)| {
        RangeMeta::decode(&row).ok().filter(|meta| key::local::meta(meta.id) == row_key)
    });
    let mut metas: Vec<_> = metas.collect();
    let split_off: Vec<_> = children.iter().map(Range::meta).cloned().collect();
    settle(view, &metas, children, problems);
    metas.extend(split_off);
    metas
}

/// Applies the open transactions that the store knows to be committed. `ranges` are those without rows of their own.
fn settle(
    view: &mut Layered<&dyn View>,
    stored: &[RangeMeta],
    mut ranges: Vec<Range>,
    problems: &mut Vec<String>,
) {
    for meta in stored {
        match Range::open(meta.id, view) {
            Ok(range) => ranges.push(range),
            Err(error) if meta.has_had_locks() => {
                problems
                    .push(format!("the open transactions of {} cannot be read: {error}", meta.id));
            }
            Err(_) => {}
        }
    }
    // `fold_deltas` reports the deltas that cannot be read.
    let rows = view.scan(Column::Stream, key::stream::everything().scan()).flatten();
    let deltas = rows.filter_map(|(_, row)| Delta::decode(&row).ok());
    let decisions: Vec<_> =
        deltas.filter_map(|delta| Some((delta.id, delta.decision()?))).collect();
    let mut staged = Staged::new(view);
    match settle_outside_log(&ranges, &decisions, &mut staged) {
        Ok(unknown) => problems.extend(unknown.iter().map(|record| describe_unknown(record))),
        Err(error) => problems.push(format!("open transactions may be partly applied: {error}")),
    }
    let batch = staged.into_batch();
    view.write(batch);
}

fn describe_unknown(record: &Record) -> String {
    let name = |(keyspace, key): &(KeyspaceId, Key)| format!("{key:?} in keyspace {}", keyspace.0);
    let keys: Vec<_> = record.attempt.keys.iter().map(name).collect();
    format!("a transaction with an unknown outcome is left out. Its keys are {}", keys.join(", "))
}

/// Merges the local writes that the logs lack. Returns the time of the newest one.
fn fold_deltas(
    view: &mut Layered<&dyn View>,
    ranges: &[RangeMeta],
    problems: &mut Vec<String>,
) -> Timestamp {
    let by_start: BTreeMap<_, _> =
        ranges.iter().map(|of| ((of.keyspace, of.span.start()), of)).collect();
    let (mut staged, mut newest, mut damaged) = (Staged::new(view), Timestamp::ZERO, 0);
    for row in view.scan(Column::Stream, key::stream::everything().scan()) {
        let Some(delta) = row.ok().and_then(|(_, row)| Delta::decode(&row).ok()) else {
            damaged += 1;
            continue;
        };
        let before = by_start.range(..=(delta.keyspace, delta.key.as_bytes())).next_back();
        if let Some((_, meta)) = before {
            newest = newest.max(delta.origin_ts);
            damaged += u64::from(delta.fold_outside_log(meta, &mut staged).is_err());
        }
    }
    problems.extend(
        (damaged > 0).then(|| format!("causal or eventual writes that cannot be read: {damaged}")),
    );
    let batch = staged.into_batch();
    view.write(batch);
    newest
}

/// Makes up a range for each keyspace of which only rows are left.
fn orphans(view: &dyn View, is_known: impl Fn(KeyspaceId) -> bool) -> Vec<RangeMeta> {
    let rows_of = |keyspace| key::base::value_span(keyspace, &KeySpan::all());
    let next = |after: &KeyspaceId| {
        let rest =
            key::Span { start: rows_of(*after).end, end: rows_of(KeyspaceId(u32::MAX)).start };
        let mut rows = view.scan(Column::Base, rest.scan()).flatten();
        rows.find_map(|(row_key, _)| Some(key::base::decode(&row_key)?.keyspace))
    };
    let keyspaces = std::iter::successors(next(&KeyspaceId::META), next);
    let range = |keyspace| {
        let rows = view.scan(Column::Base, rows_of(keyspace).scan()).flatten();
        let values = rows.filter(|(row_key, _)| key::base::key_of_value(row_key).is_some());
        let value_type = guess_type(values.filter_map(|(_, row)| ValueRow::decode(&row).ok()));
        let range = RangeMeta::new(RangeId(0), keyspace, KeySpan::all(), VALUE_LEN_MAX, false);
        RangeMeta { value_type, ..range }
    };
    keyspaces.filter(|id| !is_known(*id)).map(range).collect()
}

/// The simplest type that keeps all the content of these rows.
fn guess_type(rows: impl Iterator<Item = ValueRow>) -> ValueType {
    let (mut has_elements, mut has_names, mut has_values) = (false, false, false);
    for row in rows {
        match row.content {
            Content::Deleted => {}
            Content::Plain(_) => return ValueType::Register,
            Content::Counter(_) => return ValueType::Counter,
            Content::Live(elements) => {
                has_elements = true;
                has_names |= elements.iter().any(|element| !element.name.is_empty());
                has_values |= elements.iter().any(|element| !element.value.is_empty());
            }
        }
    }
    match (has_names, has_values) {
        (true, true) => ValueType::Map,
        (true, false) => ValueType::Set,
        (false, true) => ValueType::Siblings,
        (false, false) if has_elements => ValueType::Flag,
        (false, false) => ValueType::Register,
    }
}

fn read_directory(view: &dyn View, meta: &RangeMeta) -> Result<Directory, latitude_types::Error> {
    let record = RangeRecord {
        id: meta.id,
        epoch: Epoch(1),
        keyspace: meta.keyspace,
        span: KeySpan::all(),
        voters: Vec::new(),
        learners: Vec::new(),
        value_type: meta.value_type,
        value_len_max: meta.value_len_max,
        log_only: true,
        change: Change::default(),
    };
    catalog::assemble(0, record, &[], catalog::read_rows(view)?)
}
