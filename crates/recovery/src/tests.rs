//! Plans for surveys that real processes rarely produce on demand.

use latitude_directory::{
    Address, Change, Counter, Directory, KeyspaceRecord, KeyspaceState, NodeRecord, NodeState,
    RangeRecord, key,
};
use latitude_range::{LOCKS_RULES, Origin, OriginState, RangeMeta};
use latitude_types::{
    ClusterId, ClusterIdentity, CommitTimestamp, Epoch, Generation, Key, KeySpan, KeyspaceId,
    Level, NodeId, RangeId, ReplicaId, StoreId, Timestamp,
};

use super::*;
use crate::check::check_ranges;

const DATA: RangeId = RangeId(2);
const ORDERS: KeyspaceId = KeyspaceId(16);

fn id(node: u32) -> ReplicaId {
    ReplicaId { node: NodeId(node), generation: Generation(1) }
}

fn entry(term: u64, index: u64) -> EntryId {
    EntryId { term, leader: id(9), index }
}

fn span(start: &str, end: &str) -> KeySpan {
    KeySpan::new(start.as_bytes(), Some(end.as_bytes()).filter(|end| !end.is_empty())).unwrap()
}

fn node(number: u32) -> NodeRecord {
    let (region, zone, address) = ("eu".into(), "a".into(), Address::default());
    NodeRecord {
        id: NodeId(number),
        store: StoreId([number as u8; 16]),
        region,
        zone,
        address,
        state: NodeState::Up,
    }
}

/// The metadata of a range of `default` with the origins n1 to n3, whose last entry has this time.
fn meta(range: u64, keys: KeySpan, time: u64) -> RangeMeta {
    let origin = |node| Origin {
        node: NodeId(node),
        state: OriginState::Active,
        admitted: CommitTimestamp::ZERO,
        folded: Timestamp(time),
        last: None,
    };
    RangeMeta {
        epoch: Epoch(if keys == KeySpan::all() { 1 } else { 2 }),
        last_commit_ts: CommitTimestamp { time: Timestamp(time), node: NodeId(1) },
        origins: (1..=3).map(origin).collect(),
        ..RangeMeta::new(RangeId(range), KeyspaceId::DEFAULT, keys, 1 << 20, false)
    }
}

/// A replica of a range with the voters n1 to n3, which has applied its whole log.
fn replica(node: u32, meta: RangeMeta) -> Replica {
    Replica {
        id: id(node),
        applied: entry(1, meta.last_commit_ts.time.0),
        tail: Vec::new(),
        is_whole: true,
        term: 1,
        replayed: meta.clone(),
        base: meta,
        members: Members { voters: vec![(1..=3).map(id).collect()], learners: [].into() },
        split_off: Vec::new(),
        held: Vec::new(),
        transactions: Vec::new(),
    }
}

fn record(meta: &RangeMeta) -> RangeRecord {
    RangeRecord {
        id: meta.id,
        epoch: meta.epoch,
        keyspace: meta.keyspace,
        span: meta.span.clone(),
        voters: (1..=3).map(id).collect(),
        learners: Vec::new(),
        value_type: meta.value_type,
        value_len_max: meta.value_len_max,
        log_only: false,
        change: Change::default(),
    }
}

/// A store of a cluster of n1 to n3. Its meta range has applied entry 50, and lists one range of `default`.
pub(crate) fn survey(number: u32, replicas: impl IntoIterator<Item = Replica>) -> Survey {
    let data = meta(DATA.0, KeySpan::all(), 0);
    let default = KeyspaceRecord { ranges: vec![DATA], ..unnamed_keyspace(&data) };
    let nodes = (1..=3).map(node).map(|node| (key::node(node.id), node.encode()));
    let rows = nodes.chain([
        (key::keyspace("default"), default.encode()),
        (key::range(DATA), record(&data).encode()),
        (key::next(Counter::Range), "3".into()),
    ]);
    let meta_range = RangeMeta {
        keyspace: KeyspaceId::META,
        origins: Vec::new(),
        ..meta(1, KeySpan::all(), 50)
    };
    Survey {
        cluster: ClusterIdentity { id: ClusterId([7; 16]), incarnation: 1 },
        node: node(number),
        known_nodes: (1..=3).map(node).collect(),
        is_suspect: false,
        directory_version: 40,
        meta_rows: rows.map(|(key, value)| (key.as_bytes().to_vec(), value)).collect(),
        replicas: [replica(number, meta_range)].into_iter().chain(replicas).collect(),
        unreadable: Vec::new(),
        gaps: Vec::new(),
        deltas: 0,
        admitted: Default::default(),
    }
}

fn whole(node: u32, time: u64) -> Replica {
    replica(node, meta(DATA.0, KeySpan::all(), time))
}

/// A replica of a range with the voters n1 to n5.
fn of_five(replica: Replica) -> Replica {
    Replica {
        members: Members { voters: vec![(1..=5).map(id).collect()], learners: [].into() },
        ..replica
    }
}

pub(crate) fn losing(nodes: &[u32]) -> Request {
    Request {
        lost: nodes.iter().copied().map(NodeId).collect(),
        now_s: 1_000,
        ..Request::default()
    }
}

/// The plan, and the directory after it.
fn planned(surveys: Vec<Survey>, request: &Request) -> (Plan, Directory) {
    let plan = plan(surveys.clone(), request).unwrap();
    let host = plan.stores.iter().position(|store| !store.meta_edits.is_empty()).unwrap();
    let mut rows: std::collections::BTreeMap<_, _> =
        surveys[host].meta_rows.iter().cloned().collect();
    for (key, value) in plan.stores[host].meta_edits.clone() {
        match value {
            Some(value) => rows.insert(key, value),
            None => rows.remove(&key),
        };
    }
    let meta = RangeRecord::decode(&plan.stores[host].meta_record).unwrap();
    let rows = rows.iter().map(|(key, value)| (&key[..], &value[..]));
    (plan, Directory::from_rows(1, meta, rows).unwrap())
}

/// The restarts of `default` in key order: keys, node and source. The directory must have the same ranges.
fn restarts((plan, directory): &(Plan, Directory)) -> Vec<(KeySpan, u32, Source)> {
    let all = KeySpan::all();
    let restart = |record: &RangeRecord| {
        let mut restarts = plan.stores.iter().flat_map(|store| &store.restarts);
        let restart = restarts.find(|restart| restart.meta.id == record.id).unwrap();
        assert_eq!((&restart.meta.span, restart.meta.epoch), (&record.span, record.epoch));
        assert_eq!(record.voters[0], restart.at.leader);
        (record.span.clone(), restart.at.leader.node.0, restart.source)
    };
    directory.ranges_in(KeyspaceId::DEFAULT, &all).map(|record| restart(record)).collect()
}

fn counter(directory: &Directory, counter: Counter) -> String {
    let row = directory.rows().into_iter().find(|(name, _)| name == key::next(counter).as_bytes());
    String::from_utf8(row.unwrap().1).unwrap()
}

#[test]
fn a_range_with_an_undisturbed_quorum_is_kept_and_loses_nothing() {
    let (plan, directory) =
        planned(vec![survey(1, [whole(1, 10)]), survey(2, [whole(2, 8)])], &losing(&[3]));
    assert!(plan.stores.iter().all(|store| store.kept == [DATA]));
    assert_eq!(**directory.range(DATA).unwrap(), record(&whole(1, 0).base));
    assert_eq!(
        (plan.preview.intact, plan.preview.losses, plan.preview.meta),
        (1, vec![], MetaLoss::None)
    );
    assert!(directory.is_gone(NodeId(3)));
    assert_eq!(plan.cluster.incarnation, 1_000);
}

#[test]
fn a_replica_that_may_have_lost_entries_does_not_count_for_a_quorum() {
    let suspect = Survey { is_suspect: true, ..survey(2, [whole(2, 8)]) };
    for second in [suspect, survey(2, [Replica { is_whole: false, ..whole(2, 8) }])] {
        let (plan, _) = planned(vec![survey(1, [whole(1, 10)]), second], &losing(&[3]));
        assert_eq!(plan.preview.losses[0].copy, Some((NodeId(1), Timestamp(10))));
    }
}

#[test]
fn a_restarted_range_keeps_its_rule_for_folds_which_causes_no_warning_of_transactions() {
    let mut data = meta(DATA.0, KeySpan::all(), 10);
    data.rules.folds_replace_deps = true;
    let stored = Survey::decode(&survey(1, [replica(1, data.clone())]).encode()).unwrap();
    let plan = Plan::decode(&planned(vec![stored], &losing(&[2, 3])).0.encode()).unwrap();
    let restart = plan.stores[0].restarts.iter().find(|restart| restart.meta.id == DATA);
    assert_eq!(restart.unwrap().meta.rules, data.rules);
    assert!(!plan.preview.may_split_transactions);
}

#[test]
fn the_preview_lists_the_open_transactions_of_a_range_that_may_lose_writes() {
    let key = Key::new(b"k").unwrap();
    let with_record = |node| {
        let mut locked = meta(DATA.0, KeySpan::all(), 10);
        locked.rules.version = LOCKS_RULES;
        let transactions = vec![vec![(KeyspaceId::DEFAULT, key.clone())]];
        survey(node, [Replica { transactions, ..replica(node, locked) }])
    };
    let alone = planned(vec![with_record(1)], &losing(&[2, 3])).0.preview;
    assert!(alone.may_split_transactions);
    assert_eq!(alone.transactions, [[("default".to_owned(), key.clone())]]);
    let quorum = planned(vec![with_record(1), with_record(2)], &losing(&[3])).0.preview;
    assert!(!quorum.may_split_transactions && quorum.transactions.is_empty());
}

#[test]
fn a_joint_configuration_needs_a_quorum_in_both_sets() {
    let voters = vec![[1, 2, 3].map(id).into(), [1, 3, 4].map(id).into()];
    let joint = |node| Replica {
        members: Members { voters: voters.clone(), learners: [].into() },
        ..whole(node, 10)
    };
    let (plan, _) = planned(vec![survey(1, [joint(1)]), survey(2, [joint(2)])], &losing(&[3]));
    assert_eq!(plan.preview.losses.len(), 1);
}

#[test]
fn the_whole_log_counts_and_the_preview_names_only_the_committed_part() {
    let longer = Replica { tail: vec![entry(1, 14)], ..of_five(whole(2, 8)) };
    let planned =
        planned(vec![survey(1, [of_five(whole(1, 10))]), survey(2, [longer])], &losing(&[3]));
    assert_eq!(restarts(&planned), [(KeySpan::all(), 2, Source::Log(DATA))]);
    assert_eq!(planned.0.preview.losses[0].copy, Some((NodeId(2), Timestamp(10))));
}

#[test]
fn a_later_log_that_lacks_an_applied_entry_is_not_chosen() {
    let deposed =
        Replica { tail: vec![entry(1, 9), entry(2, 14)], term: 7, ..of_five(whole(2, 8)) };
    let planned =
        planned(vec![survey(1, [of_five(whole(1, 10))]), survey(2, [deposed])], &losing(&[3]));
    assert_eq!(restarts(&planned), [(KeySpan::all(), 1, Source::Log(DATA))]);
    assert_eq!(planned.0.stores[0].restarts[0].at, EntryId { term: 8, leader: id(1), index: 15 });
}

#[test]
fn the_other_survivors_and_the_lost_origins_stay_members_under_new_ids() {
    let held = Replica { held: vec![(NodeId(3), Timestamp(12))], ..of_five(whole(2, 8)) };
    let (plan, directory) =
        planned(vec![survey(1, [of_five(whole(1, 10))]), survey(2, [held])], &losing(&[3]));
    let new = |node| ReplicaId { generation: Generation(3), ..id(node) };
    assert_eq!(plan.stores[0].restarts[0].learners, [new(2), new(3)]);
    let record = directory.range(DATA).unwrap();
    assert_eq!((&record.voters, record.next_generation()), (&vec![id(1), new(2)], Generation(4)));
    assert_eq!(plan.preview.streams, [(NodeId(3), Timestamp(12))]);
}

#[test]
fn a_survivor_that_was_leaving_accepts_local_writes_again() {
    for (state, expected) in
        [(OriginState::Sealing, Some(OriginState::Active)), (OriginState::Sealed, None)]
    {
        let mut leaving = whole(1, 10);
        leaving.replayed.origins[0].state = state;
        let (plan, _) = planned(vec![survey(1, [leaving])], &losing(&[2, 3]));
        let own =
            plan.stores[0].restarts[0].meta.origins.iter().find(|origin| origin.node == NodeId(1));
        assert_eq!(own.map(|origin| origin.state), expected);
    }
}

#[test]
fn a_split_in_the_rest_of_a_log_makes_a_child_with_a_living_voter() {
    let splits = Replica {
        tail: vec![entry(1, 11)],
        replayed: meta(2, span("", "m"), 11),
        split_off: vec![meta(3, span("m", ""), 11)],
        ..whole(1, 10)
    };
    let expected = [(span("", "m"), 1, Source::Log(DATA)), (span("m", ""), 1, Source::Log(DATA))];
    assert_eq!(restarts(&planned(vec![survey(1, [splits.clone()])], &losing(&[2, 3]))), expected);
    // The split may or may not commit under a quorum, so such a range is not kept either.
    let with_quorum = planned(vec![survey(1, [splits]), survey(2, [whole(2, 10)])], &losing(&[3]));
    assert_eq!(restarts(&with_quorum), expected);
    assert_eq!(with_quorum.0.preview.losses, []);
}

/// The frozen halves of a merge at `m` on one node. They are r2 and r3, and would become r9.
fn frozen_halves(node: u32) -> [Replica; 2] {
    let (into, left, right) = (RangeId(9), DATA, RangeId(3));
    let freeze = latitude_range::Freeze {
        into,
        left,
        right,
        epoch: Epoch(2),
        members_at: 0,
        directory_version: 1,
    };
    [meta(2, span("", "m"), 11), meta(3, span("m", ""), 11)].map(|half| {
        replica(node, RangeMeta { merging: Some(latitude_range::Merging::Frozen(freeze)), ..half })
    })
}

#[test]
fn a_merged_range_wins_over_its_frozen_halves() {
    let merged = replica(2, RangeMeta { epoch: Epoch(3), ..meta(9, KeySpan::all(), 30) });
    let planned = planned(vec![survey(1, frozen_halves(1)), survey(2, [merged])], &losing(&[3]));
    assert_eq!(restarts(&planned), [(KeySpan::all(), 2, Source::Log(RangeId(9)))]);
}

#[test]
fn frozen_halves_without_their_merged_range_restart_unfrozen_even_with_a_quorum() {
    let planned =
        planned(vec![survey(1, frozen_halves(1)), survey(2, frozen_halves(2))], &losing(&[3]));
    assert_eq!(restarts(&planned).len(), 2);
    assert_eq!(planned.0.preview.losses, []);
    let mut restarted = planned.0.stores.iter().flat_map(|store| &store.restarts);
    assert!(restarted.all(|restart| restart.meta.merging.is_none()));
}

#[test]
fn an_old_parent_is_cut_at_a_living_child_and_keeps_the_keys_of_lost_ones() {
    let surveys =
        vec![survey(1, [whole(1, 10)]), survey(2, [replica(2, meta(7, span("g", "p"), 30))])];
    let planned = planned(surveys, &losing(&[3]));
    let (parent, child) = (Source::Log(DATA), Source::Log(RangeId(7)));
    assert_eq!(
        restarts(&planned),
        [(span("", "g"), 1, parent), (span("g", "p"), 2, child), (span("p", ""), 1, parent)]
    );
    let times = planned.0.preview.losses.iter().map(|loss| loss.copy.unwrap().1.0);
    assert_eq!(times.collect::<Vec<_>>(), [10, 30, 10]);
    assert_eq!(counter(&planned.1, Counter::Range), "9");
}

#[test]
fn a_child_that_a_survivor_has_created_may_have_lost_writes() {
    let parent = meta(2, span("", "m"), 11);
    let splits = Replica {
        tail: vec![entry(1, 11), entry(1, 12)],
        replayed: parent.clone(),
        split_off: vec![meta(3, span("m", ""), 11)],
        ..whole(1, 10)
    };
    let (plan, _) =
        planned(vec![survey(1, [splits]), survey(2, [replica(2, parent)])], &losing(&[3]));
    let lost: Vec<_> = plan.preview.losses.iter().map(|loss| loss.span.clone()).collect();
    assert_eq!(lost, [span("m", "")]);
}

#[test]
fn the_gap_of_an_unfinished_recovery_wins_over_an_older_replica() {
    let mut applied = survey(3, []);
    applied.gaps = vec![meta(2, KeySpan::all(), 20)];
    let planned = planned(vec![survey(1, [whole(1, 10)]), applied], &losing(&[2]));
    assert_eq!(restarts(&planned), [(KeySpan::all(), 3, Source::Gap)]);
}

#[test]
fn a_range_without_origins_restarts_without_its_learners() {
    let members = Members { voters: vec![[id(1), id(3)].into()], learners: [id(2)].into() };
    let log_only = RangeMeta { log_only: true, origins: Vec::new(), ..meta(2, KeySpan::all(), 10) };
    let of = |node| Replica { members: members.clone(), ..replica(node, log_only.clone()) };
    let (_, directory) = planned(vec![survey(1, [of(1)]), survey(2, [of(2)])], &losing(&[3]));
    assert_eq!(directory.range(DATA).unwrap().learners, []);
}

#[test]
fn a_range_restarts_after_the_admissions_that_stored_deltas_name() {
    let admitted = CommitTimestamp { time: Timestamp(70), node: NodeId(2) };
    let (plan, _) = planned(vec![Survey { admitted, ..survey(1, []) }], &losing(&[2, 3]));
    let empty = plan.stores[0].restarts.iter().find(|restart| restart.source == Source::Empty);
    assert_eq!(empty.unwrap().meta.last_commit_ts, admitted);
}

#[test]
fn keys_without_a_replica_come_from_the_newest_older_copy_or_become_empty() {
    let mut first = survey(1, [of_five(replica(1, meta(2, span("", "c"), 30)))]);
    first.gaps = vec![meta(2, span("g", "k"), 20)];
    let planned = planned(
        vec![first, survey(2, [of_five(replica(2, meta(2, span("", "p"), 10)))])],
        &losing(&[3]),
    );
    let expected = [
        (span("", "c"), 1, Source::Log(DATA)),
        (span("c", "g"), 2, Source::Base(DATA)),
        (span("g", "k"), 1, Source::Gap),
        (span("k", "p"), 2, Source::Base(DATA)),
        (span("p", ""), 1, Source::Empty),
    ];
    assert_eq!(restarts(&planned), expected);
    assert!(planned.0.preview.empties_keys());
}

fn with_orders(directory_version: u64) -> Survey {
    let orders = replica(1, RangeMeta { keyspace: ORDERS, ..meta(20, KeySpan::all(), 10) });
    Survey { directory_version, ..survey(1, [whole(1, 10), orders]) }
}

#[test]
fn a_directory_that_goes_back_gets_the_newer_keyspaces_ids_and_a_higher_version() {
    let (plan, directory) = planned(vec![with_orders(5_000_000)], &losing(&[2, 3]));
    assert_eq!(directory.keyspace("recovered-16", Some(ORDERS)).unwrap().ranges, [RangeId(20)]);
    assert_eq!(plan.preview.renamed, ["recovered-16"]);
    let counters =
        [Counter::Range, Counter::Keyspace, Counter::Node].map(|of| counter(&directory, of));
    assert_eq!(counters, ["21", "17", "4"]);
    let meta = plan.stores[0].restarts.iter().find(|restart| restart.meta.id == RangeId::META);
    assert!(meta.unwrap().at.index > 5_000_000);
    assert!(directory.has_level_marker() && directory.has_splits());
}

#[test]
fn a_dropped_keyspace_does_not_return() {
    let mut recorded = with_orders(60);
    let dropped = KeyspaceRecord {
        state: KeyspaceState::Dropped,
        ..unnamed_keyspace(&recorded.replicas[2].base)
    };
    recorded.meta_rows.push((key::keyspace(&dropped.name).as_bytes().to_vec(), dropped.encode()));
    for survey in [with_orders(50), recorded] {
        assert_eq!(planned(vec![survey], &losing(&[2, 3])).1.keyspaces().count(), 1);
    }
}

#[test]
fn without_the_meta_range_names_come_from_a_backup() {
    let mut survey = with_orders(40);
    survey.replicas.remove(0);
    survey.meta_rows.clear();
    let options =
        latitude_directory::KeyspaceOptions { group_separator: b"/".into(), ..Default::default() };
    let saved = SavedKeyspace {
        name: "orders".into(),
        default_level: Level::Causal,
        options: options.clone(),
    };
    let (plan, directory) =
        planned(vec![survey], &Request { saved: [(ORDERS, saved)].into(), ..losing(&[2, 3]) });
    let orders = directory.keyspace("orders", Some(ORDERS)).unwrap();
    assert_eq!((orders.default_level, &orders.options), (Level::Causal, &options));
    assert_eq!((plan.preview.meta, plan.preview.renamed), (MetaLoss::All, vec![]));
    assert!(directory.keyspace("default", None).is_ok() && directory.is_gone(NodeId(2)));
}

#[test]
fn every_node_must_be_a_survivor_or_lost() {
    let one = || survey(1, [whole(1, 10)]);
    let refusal = |surveys, lost: &[u32]| plan(surveys, &losing(lost)).unwrap_err();
    assert_eq!(refusal(vec![one()], &[2]), Refusal::Missing("n3".into()));
    assert_eq!(refusal(vec![one()], &[1, 2, 3]), Refusal::NotLost(NodeId(1)));
    assert_eq!(refusal(vec![one()], &[2, 3, 4]), Refusal::Unknown(NodeId(4)));
    assert_eq!(refusal(vec![one(), one()], &[2, 3]), Refusal::Twice(NodeId(1)));
    assert_eq!(refusal(vec![], &[1]), Refusal::NoSurvivor);
    let other = Survey { cluster: ClusterIdentity::default(), ..survey(2, []) };
    assert_eq!(refusal(vec![one(), other], &[3]), Refusal::SeveralClusters);

    // Only a range knows this node: the directory has lost its record.
    let mut newer = one();
    newer.replicas[1].replayed.origins[2].node = NodeId(6);
    assert_eq!(refusal(vec![newer.clone()], &[2, 3]), Refusal::Missing("n6".into()));
    assert!(planned(vec![newer], &losing(&[2, 3, 6])).1.is_gone(NodeId(6)));
}

#[test]
fn the_check_accepts_only_ranges_that_cover_a_keyspace_exactly_once() {
    let check = |bounds: &[(&str, &str)]| {
        let spans = bounds.iter().map(|(start, end)| span(start, end));
        let ranges: Vec<_> =
            (2..).zip(spans).map(|(id, keys)| record(&meta(id, keys, 0))).collect();
        check_ranges([KeyspaceId::DEFAULT], &ranges)
    };
    assert_eq!(check(&[("", "")]), Ok(()));
    assert_eq!(check(&[("g", "p"), ("p", ""), ("", "g")]), Ok(()));
    assert!(check(&[]).is_err(), "no range");
    assert!(check(&[("g", "")]).is_err(), "the first keys are missing");
    assert!(check(&[("", "g")]).is_err(), "the last keys are missing");
    assert!(check(&[("", "g"), ("p", "")]).is_err(), "keys in the middle are missing");
    assert!(check(&[("", "p"), ("g", "")]).is_err(), "an overlap");
    assert!(check(&[("", ""), ("", "")]).is_err(), "all keys twice");
}

#[test]
fn the_check_refuses_a_repeated_id_and_an_unknown_keyspace() {
    let range = |id, keyspace| RangeRecord { keyspace, ..record(&meta(id, KeySpan::all(), 0)) };
    let check = |second: RangeRecord| {
        check_ranges([KeyspaceId::DEFAULT, ORDERS], &[range(2, KeyspaceId::DEFAULT), second])
    };
    assert_eq!(check(range(3, ORDERS)), Ok(()));
    assert_eq!(check(range(2, ORDERS)).unwrap_err(), "two ranges have the id r2");
    assert_eq!(check(range(3, KeyspaceId(17))).unwrap_err(), "r3 belongs to an unknown keyspace");
}

#[test]
fn a_plan_that_fails_the_check_is_refused() {
    let mut damaged = survey(1, [whole(1, 10)]);
    damaged.replicas[1].replayed.id = RangeId::META;
    let refusal = Refusal::Invalid("two ranges have the id r1".into());
    assert_eq!(plan(vec![damaged], &losing(&[2, 3])), Err(refusal));
}
