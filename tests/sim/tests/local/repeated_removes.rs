//! Pitfall B20: a session removes its own element at a node where another client has already removed it. The session
//! then reads in a view that lacks the other client's remove, and must not see the element.

use std::time::Duration;

use bytes::Bytes;
use latitude_client::wire::command::Operation;
use latitude_client::{Error, Level, Reason, wire};
use latitude_consistency::Token;
use latitude_sim::{Cluster, Layout};
use latitude_types::{CommitTimestamp, NodeId, RangeId};

use crate::common::run_near;
use crate::local::helpers::{cluster_of, command, create, leader_of, new_id, others};

const SETS: &str = "sets";
const ELEMENT: Bytes = Bytes::from_static(b"element");
/// Long enough for a write to cross a healthy link.
const DELIVERY: Duration = Duration::from_millis(250);

/// A session on one set. Each of its requests goes to one node.
#[derive(Clone)]
struct Caller {
    key: Bytes,
    token: Bytes,
    /// The id of its writes. If `None`, each gets a new one.
    id: Option<wire::OperationId>,
}

impl Caller {
    fn new(key: &str) -> Self {
        Self { key: key.to_owned().into(), token: Bytes::new(), id: None }
    }

    fn send(
        &mut self,
        cluster: &mut Cluster,
        node: u32,
        level: Level,
        operation: Operation,
    ) -> Result<wire::Reply, Error> {
        let is_write = !matches!(operation, Operation::Get(_));
        let command =
            wire::Command { token: self.token.clone(), ..command(SETS, level, operation) };
        let id = self.id.clone();
        let reply = run_near(cluster, node, move |host| {
            let id = is_write.then(|| id.clone().unwrap_or_else(|| new_id(&host, 1)));
            let command = wire::Command { id, ..command.clone() };
            async move { Ok(host.send(node, command).await) }
        })?;
        self.token = reply.token.clone();
        Ok(reply)
    }

    fn add(&mut self, cluster: &mut Cluster, node: u32, level: Level) {
        let add = wire::SetAdd { key: self.key.clone(), element: ELEMENT };
        self.send(cluster, node, level, Operation::SetAdd(add)).unwrap();
    }

    fn remove(&mut self, cluster: &mut Cluster, node: u32, level: Level) {
        let remove = wire::SetRemove { key: self.key.clone(), element: ELEMENT };
        self.send(cluster, node, level, Operation::SetRemove(remove)).unwrap();
    }

    fn sees(&mut self, cluster: &mut Cluster, node: u32, level: Level) -> Result<bool, Reason> {
        let get = Operation::Get(wire::Get { key: self.key.clone() });
        let reply = self.send(cluster, node, level, get).map_err(|error| error.reason)?;
        let Some(wire::reply::Result::Get(got)) = reply.result else { panic!("{reply:?}") };
        Ok(match got.typed.and_then(|typed| typed.value) {
            Some(wire::typed_value::Value::Set(set)) => set.elements.contains(&ELEMENT),
            _ => false,
        })
    }
}

/// Returns a cluster, its leader and two followers, and a session whose element is in every base.
fn after_an_add(seed: u64) -> (Cluster, [u32; 3], Caller) {
    let mut cluster = cluster_of(Layout::coarse(seed));
    create(&mut cluster, SETS, wire::ValueType::Set);
    let leader = leader_of(&mut cluster, SETS, "k");
    let [near, far] = others(leader);
    let mut owner = Caller::new("k");
    owner.add(&mut cluster, near, Level::Causal);
    cluster.run_for(Duration::from_secs(2)).unwrap();
    (cluster, [leader, near, far], owner)
}

/// Like [`after_an_add`], but the log has removed the element, and the second follower gets no more entries.
fn after_a_missed_remove() -> (Cluster, [u32; 2], Caller) {
    let (mut cluster, [leader, near, far], owner) = after_an_add(83);
    cluster.partition(leader, far);
    Caller::new("k").remove(&mut cluster, leader, Level::Strict);
    cluster.run_for(DELIVERY).unwrap();
    assert!(!stranger_sees(&mut cluster, near, Level::Causal));
    (cluster, [near, far], owner)
}

fn stranger_sees(cluster: &mut Cluster, node: u32, level: Level) -> bool {
    Caller::new("k").sees(cluster, node, level).unwrap()
}

#[test]
fn a_remove_holds_while_an_earlier_one_lacks_its_cause() {
    let (mut cluster, [leader, near, far], mut owner) = after_an_add(81);
    cluster.partition(leader, near);
    let mut cause = Caller::new("cause");
    cause.add(&mut cluster, leader, Level::Strict);
    Caller { token: cause.token, ..Caller::new("k") }.remove(&mut cluster, far, Level::Causal);
    cluster.run_for(DELIVERY).unwrap();
    assert!(!stranger_sees(&mut cluster, near, Level::Eventual));
    assert!(stranger_sees(&mut cluster, near, Level::Causal));

    owner.remove(&mut cluster, near, Level::Eventual);
    assert_eq!(owner.sees(&mut cluster, near, Level::Causal), Ok(false));
}

#[test]
fn a_remove_holds_when_it_is_folded_before_an_earlier_one() {
    for level in [Level::Causal, Level::Eventual] {
        let (mut cluster, [leader, near, far], mut owner) = after_an_add(82);
        cluster.delay(far, leader, Duration::from_millis(900));
        Caller::new("k").remove(&mut cluster, far, Level::Eventual);
        cluster.run_for(DELIVERY).unwrap();
        assert!(!stranger_sees(&mut cluster, near, level));
        assert!(stranger_sees(&mut cluster, leader, Level::Eventual));

        owner.remove(&mut cluster, near, level);
        assert_eq!(owner.sees(&mut cluster, leader, Level::Strict), Ok(false), "{level}");
    }
}

#[test]
fn a_remove_holds_at_a_node_whose_log_lacks_an_earlier_one() {
    for level in [Level::Causal, Level::Eventual] {
        let (mut cluster, [near, far], mut owner) = after_a_missed_remove();
        owner.remove(&mut cluster, near, level);
        let behind = Err(Reason::ReplicaBehind);
        assert_eq!(owner.sees(&mut cluster, far, Level::Causal), behind, "{level}");
        // Other sessions continue at that node, and this one at its own, even when that is cut off.
        assert!(stranger_sees(&mut cluster, far, Level::Causal));
        cluster.isolate(near);
        owner.remove(&mut cluster, near, level);
        assert_eq!(owner.sees(&mut cluster, near, Level::Causal), Ok(false), "{level}");

        cluster.heal();
        cluster.run_for(Duration::from_secs(5)).unwrap();
        assert_eq!(owner.sees(&mut cluster, far, Level::Causal), Ok(false), "{level}");
    }
}

#[test]
fn a_remove_holds_after_a_retry_at_a_node_whose_log_lacks_an_earlier_one() {
    for level in [Level::Causal, Level::Eventual] {
        let (mut cluster, [near, far], mut owner) = after_a_missed_remove();
        owner.id = Some(run_near(&mut cluster, near, |host| async move { Ok(new_id(&host, 1)) }));
        // The reply is lost, and so is its token.
        owner.clone().remove(&mut cluster, near, level);
        cluster.run_for(DELIVERY).unwrap();
        owner.remove(&mut cluster, far, level);
        let behind = Err(Reason::ReplicaBehind);
        assert_eq!(owner.sees(&mut cluster, far, Level::Causal), behind, "{level}");

        cluster.heal();
        cluster.run_for(Duration::from_secs(5)).unwrap();
        assert_eq!(owner.sees(&mut cluster, far, Level::Causal), Ok(false), "{level}");
    }
}

#[test]
fn a_remove_holds_after_a_retry_at_a_node_that_has_missed_a_split() {
    for level in [Level::Causal, Level::Eventual] {
        let (mut cluster, [leader, near, far], mut owner) = after_an_add(85);
        cluster.partition(leader, far);
        let parent = run_near(&mut cluster, leader, move |host| async move {
            let admin = host.client_of(leader).admin();
            let parent = RangeId(admin.ranges(SETS).await?[0].range_id);
            admin.split_range(SETS, "f").await?;
            Ok(parent)
        });
        Caller::new("k").remove(&mut cluster, leader, Level::Strict);
        cluster.run_for(DELIVERY).unwrap();
        owner.id = Some(run_near(&mut cluster, near, |host| async move { Ok(new_id(&host, 1)) }));
        owner.clone().remove(&mut cluster, near, level);
        cluster.run_for(DELIVERY).unwrap();
        owner.remove(&mut cluster, far, level);
        let common_floor = Token::decode(&owner.token).unwrap().deps().floors.common();
        assert_eq!(common_floor, CommitTimestamp::ZERO, "{level} depends on other keyspaces");

        // The parent catches up under a new leader. The child has the key, and stays behind.
        run_near(&mut cluster, leader, move |host| async move {
            Ok(host.client_of(leader).admin().transfer_leader(parent, NodeId(near)).await?)
        });
        cluster.run_for(DELIVERY).unwrap();
        Caller::new("a").add(&mut cluster, near, Level::Strict);
        cluster.run_for(Duration::from_secs(1)).unwrap();
        assert_eq!(Caller::new("a").sees(&mut cluster, far, Level::Eventual), Ok(true));
        let behind = Err(Reason::ReplicaBehind);
        assert_eq!(owner.sees(&mut cluster, far, Level::Causal), behind, "{level}");
        // A node that has both logs serves the session, although the child is idle.
        assert_eq!(owner.clone().sees(&mut cluster, near, Level::Causal), Ok(false), "{level}");

        cluster.heal();
        cluster.run_for(Duration::from_secs(5)).unwrap();
        assert_eq!(owner.sees(&mut cluster, far, Level::Causal), Ok(false), "{level}");
    }
}

#[test]
fn a_remove_holds_as_the_first_request_of_a_session() {
    let (mut cluster, [near, far], _) = after_a_missed_remove();
    for level in [Level::Eventual, Level::Causal] {
        let mut newcomer = Caller::new("k");
        newcomer.remove(&mut cluster, near, level);
        let behind = Err(Reason::ReplicaBehind);
        assert_eq!(newcomer.sees(&mut cluster, far, Level::Causal), behind, "{level}");
    }
}

#[test]
fn an_eventual_remove_hides_no_later_write_from_a_node_whose_log_is_behind() {
    let (mut cluster, [near, far], mut owner) = after_a_missed_remove();
    owner.remove(&mut cluster, near, Level::Eventual);
    let mut unrelated = Caller::new("unrelated");
    unrelated.add(&mut cluster, near, Level::Causal);
    assert_eq!(unrelated.sees(&mut cluster, far, Level::Causal), Ok(true));
}
