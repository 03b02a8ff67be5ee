//! Describes the progress of a membership change for an operator.

use latitude_placement::{Actual, Desired, OriginState, Replicas};
use latitude_types::{NodeId, ReplicaId};

use crate::cluster::Cluster;

/// The step that the change waits for. `None` if no change is needed.
pub(super) fn describe(cluster: &Cluster, desired: &Desired, actual: &Actual) -> Option<String> {
    let target = desired.next.as_ref().unwrap_or(&desired.current);
    let arrives = || target.iter().find_map(|replica| arrival(cluster, desired, actual, replica));
    let leaves =
        || desired.leaving.iter().find_map(|replica| leave(cluster, desired, actual, *replica));
    match desired.next {
        Some(_) => arrives().or_else(|| Some(voters(actual, target))),
        None => arrives().or_else(leaves),
    }
}

fn is_member(actual: &Actual, replica: ReplicaId) -> bool {
    actual.voters.iter().chain([&actual.learners]).any(|set| set.contains(&replica))
}

fn is_reachable(actual: &Actual, replica: ReplicaId) -> bool {
    replica == actual.leader || actual.peers.get(&replica).is_some_and(|peer| peer.is_reachable)
}

/// Why a new replica does not serve yet.
fn arrival(
    cluster: &Cluster,
    desired: &Desired,
    actual: &Actual,
    replica: ReplicaId,
) -> Option<String> {
    let node = replica.node;
    let peer = actual.peers.get(&replica);
    let serves = desired.log_only || actual.origins.contains_key(&node);
    let awaits_vote = actual.learners.contains(&replica)
        && desired.next.as_ref().is_some_and(|next| next.voters.contains(&replica));
    if replica == actual.leader || is_member(actual, replica) && serves && !awaits_vote {
        return None;
    }
    let Some(peer) = peer.filter(|peer| peer.is_reachable) else {
        return cluster.why_refused(node).or_else(|| Some(format!("{node} is unreachable")));
    };
    if !peer.has_data {
        Some(format!("{node} is receiving a snapshot"))
    } else if !peer.is_caught_up {
        Some(format!("{node} is catching up"))
    } else if desired.next.is_some() {
        None
    } else {
        // Every member must know the new replica before it is admitted.
        Some(
            unreachable(cluster, actual, node)
                .unwrap_or_else(|| format!("{node} is being admitted")),
        )
    }
}

/// Names the unreachable members, other than the one on `except`.
fn unreachable(cluster: &Cluster, actual: &Actual, except: NodeId) -> Option<String> {
    let members = actual.voters.iter().flatten().chain(&actual.learners);
    let is_gone = |replica| actual.peers.get(replica).is_some_and(|peer| peer.is_gone);
    let mut unreachable: Vec<_> = members
        .filter(|member| {
            member.node != except && !is_reachable(actual, **member) && !is_gone(member)
        })
        .map(|member| member.node)
        .collect();
    unreachable.dedup();
    if let Some(refused) = unreachable.iter().find_map(|node| cluster.why_refused(*node)) {
        return Some(refused);
    }
    let unreachable: Vec<_> = unreachable.iter().map(NodeId::to_string).collect();
    match &unreachable[..] {
        [] => None,
        [one] => {
            Some(format!("{one} is unreachable: restart it, or forget it if its store is lost"))
        }
        some => Some(format!(
            "{} are unreachable: restart them, or forget those whose stores are lost",
            some.join(", ")
        )),
    }
}

fn voters(actual: &Actual, target: &Replicas) -> String {
    let unreachable: Vec<_> = actual.voters[0]
        .iter()
        .chain(&target.voters)
        .filter(|voter| !is_reachable(actual, **voter))
        .map(|voter| voter.node.to_string())
        .collect();
    match unreachable.is_empty() {
        true => "the voters are changing".into(),
        false => format!("the voters cannot change safely without {}", unreachable.join(", ")),
    }
}

/// Why an old replica is not removed yet.
fn leave(
    cluster: &Cluster,
    desired: &Desired,
    actual: &Actual,
    replica: ReplicaId,
) -> Option<String> {
    let node = replica.node;
    let stays = desired.current.iter().any(|other| other.node == node);
    let state = actual.origins.get(&node).filter(|_| !stays && !desired.log_only);
    Some(match state {
        Some(OriginState::Active | OriginState::Sealing) if !is_reachable(actual, replica) => {
            cluster.why_refused(node).unwrap_or_else(|| {
                format!("the old replica on {node} is unreachable: restart {node}, or forget it if its store is lost")
            })
        }
        Some(OriginState::Active) => format!("clients are leaving the old replica on {node}"),
        Some(OriginState::Sealing) => {
            format!("the last local writes of {node} are being folded into the log")
        }
        Some(OriginState::Sealed(_)) if unreachable(cluster, actual, node).is_some() => {
            unreachable(cluster, actual, node)?
        }
        _ => format!("the old replica is being removed from {node}"),
    })
}
