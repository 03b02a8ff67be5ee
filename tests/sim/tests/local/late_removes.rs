//! Pitfall B21: a late copy of a local remove must not take an add that followed an earlier copy. The first copy must
//! still take the adds that are younger than its birth. Also tests the ids that a write with a context repeats.

use std::time::Duration;

use bytes::Bytes;
use latitude_client::wire::command::Operation;
use latitude_client::wire::typed_value::Value;
use latitude_client::wire::{self, ValueType};
use latitude_client::{Level, NodeId};
use latitude_sim::cluster::Crash;
use latitude_sim::{Cluster, Layout};
use latitude_types::RangeId;

use crate::common::{WITHIN, run_near};
use crate::local::helpers::{ONE_WAY, cluster_of, command, create, leader_of, new_id, others};

const KEYSPACE: &str = "things";
const NAME: Bytes = Bytes::from_static(b"name");
const LEVELS: [Level; 2] = [Level::Causal, Level::Eventual];
/// Long enough for a write to cross a healthy link.
const DELIVERY: Duration = Duration::from_millis(250);
/// Longer than a remove waits for a stream.
const LAG: Duration = Duration::from_secs(4);

/// A session on one key. Each of its requests goes to one node.
#[derive(Clone)]
struct Caller {
    key: Bytes,
    token: Bytes,
    /// The id of its writes. If `None`, the node creates one.
    id: Option<wire::OperationId>,
    timeout_ms: u32,
}

/// The receipt of a write, and the time until its reply.
struct Written {
    receipt: wire::Receipt,
    took: Duration,
}

impl Caller {
    fn new(key: impl ToString) -> Self {
        Self { key: key.to_string().into(), token: Bytes::new(), id: None, timeout_ms: 3_000 }
    }

    /// The same session, whose writes get an id that is born now.
    fn with_new_id(&self, cluster: &mut Cluster) -> Self {
        cluster.run_for(DELIVERY).unwrap();
        let id = run_near(cluster, 1, |host| async move { Ok(new_id(&host, 1)) });
        cluster.run_for(DELIVERY).unwrap();
        Self { id: Some(id), ..self.clone() }
    }

    fn send(
        &mut self,
        cluster: &mut Cluster,
        node: u32,
        level: Level,
        operation: Operation,
    ) -> (wire::Reply, Duration) {
        let id = self.id.clone().filter(|_| !matches!(operation, Operation::Get(_)));
        let (token, timeout_ms) = (self.token.clone(), self.timeout_ms);
        let command =
            wire::Command { id, token, timeout_ms, ..command(KEYSPACE, level, operation) };
        let (reply, took) = run_near(cluster, node, move |host| {
            let command = command.clone();
            async move {
                let sent = host.now();
                Ok((host.send(node, command).await?, host.now() - sent))
            }
        });
        self.token = reply.token.clone();
        (reply, took)
    }

    fn write(
        &mut self,
        cluster: &mut Cluster,
        node: u32,
        level: Level,
        operation: impl Fn(Bytes) -> Operation,
    ) -> Written {
        let (reply, took) = self.send(cluster, node, level, operation(self.key.clone()));
        Written { receipt: reply.receipt.unwrap(), took }
    }

    fn get(&mut self, cluster: &mut Cluster, node: u32, level: Level) -> Option<Value> {
        let get = Operation::Get(wire::Get { key: self.key.clone() });
        let (reply, _) = self.send(cluster, node, level, get);
        let Some(wire::reply::Result::Get(got)) = reply.result else { panic!("{reply:?}") };
        got.typed?.value
    }

    fn sees(&mut self, cluster: &mut Cluster, node: u32, level: Level) -> bool {
        match self.get(cluster, node, level) {
            Some(Value::Set(set)) => !set.elements.is_empty(),
            Some(Value::Map(map)) => !map.fields.is_empty(),
            Some(Value::Siblings(siblings)) => !siblings.siblings.is_empty(),
            Some(Value::Flag(is_on)) => is_on,
            Some(Value::Counter(_)) | None => false,
        }
    }

    fn siblings(&mut self, cluster: &mut Cluster, node: u32, level: Level) -> (Vec<Bytes>, Bytes) {
        match self.get(cluster, node, level) {
            Some(Value::Siblings(found)) => {
                (found.siblings.into_iter().map(|sibling| sibling.value).collect(), found.context)
            }
            _ => Default::default(),
        }
    }
}

fn add(key: Bytes) -> Operation {
    Operation::SetAdd(wire::SetAdd { key, element: NAME })
}

fn remove(key: Bytes) -> Operation {
    Operation::SetRemove(wire::SetRemove { key, element: NAME })
}

fn delete(key: Bytes) -> Operation {
    Operation::Delete(wire::Delete { key, context: Bytes::new() })
}

/// Returns a cluster with one range of this type, its leader and its two followers.
fn cluster_with(value_type: ValueType, seed: u64) -> (Cluster, [u32; 3]) {
    let mut cluster = cluster_of(Layout::coarse(seed));
    create(&mut cluster, KEYSPACE, value_type);
    let leader = leader_of(&mut cluster, KEYSPACE, "k");
    let [near, far] = others(leader);
    (cluster, [leader, near, far])
}

/// A session removes at one follower, and adds again at the other. A copy of the remove then reaches the leader, which has
/// the add but not the remove.
fn a_late_copy_keeps_a_later_add(
    value_type: ValueType,
    add: fn(Bytes) -> Operation,
    remove: fn(Bytes) -> Operation,
) {
    let (mut cluster, [leader, near, far]) = cluster_with(value_type, 91);
    let cluster = &mut cluster;
    for level in LEVELS {
        let mut owner = Caller::new(level);
        let mut copy = owner.with_new_id(cluster);
        cluster.delay(near, leader, LAG);
        let mut first = copy.clone();
        first.write(cluster, near, level, remove);
        owner.token = first.token;
        owner.write(cluster, far, Level::Causal, add);
        cluster.run_for(DELIVERY).unwrap();
        assert!(Caller::new(level).sees(cluster, leader, Level::Strict), "{level}");

        // The other follower would soon relay the first copy.
        cluster.delay(far, leader, LAG);
        copy.timeout_ms = 400;
        let Written { receipt, .. } = copy.write(cluster, leader, level, remove);
        cluster.remove_all_delays();
        cluster.run_for(LAG + LAG / 2).unwrap();
        for read in [Level::Strict, Level::Causal] {
            assert!(owner.sees(cluster, leader, read), "{level}, read at {read}");
        }
        assert!(receipt.superseded, "{level}");
        assert_eq!(receipt.duplicate(), wire::Duplicate::Unknown, "{level}");
    }
}

#[test]
fn a_late_copy_keeps_a_later_element() {
    a_late_copy_keeps_a_later_add(ValueType::Set, add, remove);
}

#[test]
fn a_late_copy_of_an_edit_keeps_a_later_element() {
    a_late_copy_keeps_a_later_add(
        ValueType::Set,
        |key| Operation::Edit(wire::Edit { key, add: vec![NAME], ..Default::default() }),
        |key| Operation::Edit(wire::Edit { key, remove: vec![NAME], ..Default::default() }),
    );
}

#[test]
fn a_late_copy_keeps_a_later_field() {
    a_late_copy_keeps_a_later_add(
        ValueType::Map,
        |key| Operation::MapPut(wire::MapPut { key, field: NAME, value: NAME }),
        |key| Operation::MapRemove(wire::MapRemove { key, field: NAME }),
    );
}

#[test]
fn a_late_copy_keeps_a_flag_that_was_enabled_later() {
    a_late_copy_keeps_a_later_add(
        ValueType::Flag,
        |key| Operation::FlagEnable(wire::FlagEnable { key }),
        |key| Operation::FlagDisable(wire::FlagDisable { key }),
    );
}

#[test]
fn a_late_copy_keeps_a_later_sibling() {
    a_late_copy_keeps_a_later_add(
        ValueType::Siblings,
        |key| Operation::Put(wire::Put { key, value: NAME, context: Bytes::new() }),
        delete,
    );
}

#[test]
fn a_late_copy_that_waits_for_the_first_one_is_a_duplicate() {
    let (mut cluster, [leader, near, far]) = cluster_with(ValueType::Set, 92);
    let cluster = &mut cluster;
    let mut copy = Caller::new("k").with_new_id(cluster);
    cluster.delay(near, leader, Duration::from_millis(400));
    copy.clone().write(cluster, near, Level::Eventual, remove);
    Caller::new("k").write(cluster, leader, Level::Eventual, add);
    let Written { receipt, .. } = copy.write(cluster, leader, Level::Eventual, remove);
    assert_eq!((receipt.duplicate(), receipt.superseded), (wire::Duplicate::Yes, true));
    cluster.run_for(Duration::from_secs(2)).unwrap();
    assert!(Caller::new("k").sees(cluster, far, Level::Causal));
}

#[test]
fn a_remove_takes_a_younger_add_after_one_round_trip() {
    let (mut cluster, [leader, near, _]) = cluster_with(ValueType::Set, 93);
    let cluster = &mut cluster;
    for level in LEVELS {
        for (at, added) in [(near, Level::Causal), (leader, Level::Strict)] {
            let mut worker = Caller::new("k").with_new_id(cluster);
            Caller::new("k").write(cluster, at, added, add);
            let Written { receipt, took } = worker.write(cluster, at, level, remove);
            assert!(!receipt.superseded && took < 4 * ONE_WAY, "{level}, {added}: {took:?}");
            assert!(!worker.sees(cluster, at, Level::Causal), "{level}, {added}");
        }
    }
}

#[test]
fn in_a_cut_a_remove_takes_only_older_adds_and_does_not_wait() {
    let (mut cluster, [_, near, _]) = cluster_with(ValueType::Set, 94);
    let cluster = &mut cluster;
    cluster.isolate(near);
    cluster.run_for(Duration::from_secs(3)).unwrap();
    for level in LEVELS {
        let mut worker = Caller::new(level).with_new_id(cluster);
        Caller::new(level).write(cluster, near, Level::Causal, add);
        let Written { receipt, took } = worker.write(cluster, near, level, remove);
        assert!(receipt.superseded && took < 2 * ONE_WAY, "{level}: {took:?}");
        assert!(worker.sees(cluster, near, Level::Causal), "{level}");

        // The remedy is a new remove.
        let mut worker = worker.with_new_id(cluster);
        let Written { receipt, took } = worker.write(cluster, near, level, remove);
        assert!(!receipt.superseded && took < 2 * ONE_WAY, "{level}: {took:?}");
        assert!(!worker.sees(cluster, near, Level::Causal), "{level}");
    }
}

#[test]
fn a_remove_that_waits_in_vain_succeeds_within_a_short_timeout() {
    let (mut cluster, [_, near, far]) = cluster_with(ValueType::Set, 95);
    let cluster = &mut cluster;
    let mut worker = Caller { timeout_ms: 200, ..Caller::new("k").with_new_id(cluster) };
    // The node does not suspect this origin yet.
    cluster.delay(far, near, LAG);
    Caller::new("k").write(cluster, near, Level::Causal, add);
    let Written { receipt, took } = worker.write(cluster, near, Level::Causal, remove);
    assert!(receipt.superseded && took < Duration::from_millis(200), "{took:?}");
}

#[test]
fn a_dead_origin_that_is_sealed_does_not_protect_a_younger_add() {
    let (mut cluster, [leader, near, far]) = cluster_with(ValueType::Set, 96);
    let cluster = &mut cluster;
    run_near(cluster, leader, move |host| async move {
        let admin = host.client_of(leader).admin();
        let range = RangeId(admin.ranges(KEYSPACE).await?[0].range_id);
        Ok(admin.seal(range, NodeId(far), WITHIN / 2).await?)
    });
    cluster.crash(far, Crash::Killed);
    cluster.run_for(Duration::from_secs(3)).unwrap();
    let mut worker = Caller::new("k").with_new_id(cluster);
    Caller::new("k").write(cluster, near, Level::Causal, add);
    assert!(!worker.write(cluster, near, Level::Causal, remove).receipt.superseded);
    assert!(!worker.sees(cluster, near, Level::Causal));
}

#[test]
fn a_write_with_a_context_brings_back_no_replaced_sibling() {
    let (mut cluster, [leader, near, far]) = cluster_with(ValueType::Siblings, 97);
    let cluster = &mut cluster;
    let write = |value: Option<&'static str>, context: Bytes| {
        move |key| match (value, context.clone()) {
            (Some(value), context) => {
                Operation::Put(wire::Put { key, value: value.into(), context })
            }
            (None, context) => Operation::Delete(wire::Delete { key, context }),
        }
    };
    for last in [None, Some("last")] {
        let [mut bob, mut ada] = [(); 2].map(|()| Caller::new(format!("{last:?}")));
        bob.write(cluster, leader, Level::Strict, write(Some("old"), Bytes::new()));
        cluster.run_for(Duration::from_secs(2)).unwrap();
        cluster.delay(near, leader, LAG);
        for value in ["middle", "new"] {
            let (_, context) = bob.siblings(cluster, near, Level::Causal);
            bob.write(cluster, near, Level::Causal, write(Some(value), context));
        }
        cluster.run_for(DELIVERY).unwrap();
        let (values, context) = ada.siblings(cluster, far, Level::Causal);
        assert_eq!(values, ["new"]);

        ada.write(cluster, far, Level::Causal, write(last, context));
        // Ada's own strict read would wait for the writes that she has read.
        cluster.run_for(LAG / 2).unwrap();
        let mut other = Caller::new(format!("{last:?}"));
        assert_eq!(other.siblings(cluster, leader, Level::Strict).0, Vec::from_iter(last));
        cluster.remove_all_delays();
        cluster.run_for(2 * LAG).unwrap();
        assert_eq!(ada.siblings(cluster, leader, Level::Strict).0, Vec::from_iter(last));
    }
}
