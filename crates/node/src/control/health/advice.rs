//! Turns findings into problems and advice for an operator.

use std::fmt::Display;

use latitude_placement::slowness::Slowness;
use latitude_rpc::pb::v1::{ClusterHealth, LinkStatus, NeededNode, Shedding};
use latitude_types::{NodeId, RangeId};

use super::rule::Findings;

/// How many nodes or ranges a phrase names.
const NAMED_MAX: usize = 5;

pub(super) fn explain(findings: Findings) -> ClusterHealth {
    let ids = |ranges: &[RangeId]| ranges.iter().map(|range| range.0).collect();
    let problems = problems(&findings);
    let needed = findings.needed.iter();
    let shedding = findings.shedding.iter().map(|(node, shed)| Shedding {
        node: node.0,
        cause: shed.cause.clone(),
        description: shed.description.clone(),
        requests: shed.requests,
        delayed: shed.delayed,
    });
    ClusterHealth {
        nodes: findings.nodes as u32,
        ranges: findings.ranges as u32,
        silent_nodes: findings.unreachable.iter().map(|node| node.0).collect(),
        under_replicated: ids(&findings.under_replicated),
        without_quorum: ids(&findings.without_quorum),
        without_leader: ids(&findings.without_leader),
        unstable: ids(&findings.unstable),
        needed: needed.map(|(node, of)| NeededNode { node: node.0, ranges: ids(of) }).collect(),
        shedding: shedding.collect(),
        healthy: Some(problems.is_empty()),
        advice: advice(&findings),
        problems,
        links: findings.links.statuses(),
        snapshots: findings.snapshots,
    }
}

fn problems(found: &Findings) -> Vec<String> {
    let quarantined: Vec<_> = found.quarantined.iter().map(|(node, _)| node).collect();
    let lagging: Vec<_> = found.lagging.iter().collect();
    let awaited: Vec<_> = found.awaited.iter().collect();
    let lacking = found.under_replicated.len() - found.only_on_full_disks;
    // At one end of a broken link, a range may have a leader and a quorum at the other end.
    let from_here = if found.reached_by.is_empty() { "" } else { " that this node reaches" };
    let silent: Vec<_> = found
        .unreachable
        .iter()
        .filter(|node| !found.outdated.contains(node) && !found.with_empty_store.contains(node))
        .collect();
    let problems = [
        phrase(&found.outdated, "runs an earlier release", "run an earlier release"),
        phrase(&silent, "is unreachable", "are unreachable"),
        phrase(&found.with_empty_store, "runs with an empty store", "run with empty stores"),
        phrase(&quarantined, "is quarantined", "are quarantined"),
        phrase(&found.damaged, "has quarantined replicas", "have quarantined replicas"),
        phrase(&found.short_of_space, "is short of disk space", "are short of disk space"),
        phrase(&found.short_of_inodes, "is short of inodes", "are short of inodes"),
        phrase(&found.stopping, "is stopping", "are stopping"),
        phrase(&found.clock_unsynced, "has a wrong clock", "have wrong clocks"),
        phrase(&lagging, "is behind", "are behind"),
        (lacking > 0).then(|| {
            let ranges = if found.ranges == 1 { "range" } else { "ranges" };
            let lack = if lacking == 1 { "lacks" } else { "lack" };
            format!("{lacking} of {} {ranges} {lack} replicas", found.ranges)
        }),
        phrase(&found.without_quorum, "has no quorum", "have no quorum")
            .map(|text| text + from_here),
        phrase(&found.without_leader, "has no leader", "have no leader")
            .map(|text| text + from_here),
        phrase(&found.unstable, "keeps losing its leader", "keep losing their leaders"),
        phrase(&awaited, "blocks a transaction", "block transactions"),
        phrase(&found.with_old_directory, "has an old directory", "have old directories"),
        found.is_stale.then(|| "this node's list of ranges is out of date".into()),
    ];
    let slow = found.slow.iter().map(|(node, cause)| format!("{node} is slow: {cause}"));
    slow.chain(link_problems(found)).chain(problems.into_iter().flatten()).collect()
}

/// Names only commands that work in this state: every change of the cluster needs a quorum of the meta range.
fn advice(found: &Findings) -> Vec<String> {
    let mut advice = advice_for_last_copies(found);
    if !found.outdated.is_empty() {
        advice.push(format!(
            "Restart {} with this version and the same store. Do not forget such a node: it may have the only copy \
             of some writes.",
            names(&found.outdated)
        ));
    }
    let is_running = |node: &NodeId| found.links.is_cut_end(*node) || found.outdated.contains(node);
    let maybe_down: Vec<_> = found.unreachable.iter().filter(|node| !is_running(node)).collect();
    let to_start: Vec<_> =
        maybe_down.iter().filter(|node| !found.with_empty_store.contains(node)).collect();
    let (unreachable, has_quorums) = (names(&to_start), found.without_quorum.is_empty());
    let can_change = !found.without_quorum.contains(&RangeId::META);
    if !found.with_empty_store.is_empty() {
        advice.push(format!(
            "Restart {} with the same store as before: check the mount and --store. An empty store does not join at the \
             address of a member.",
            names(&found.with_empty_store)
        ));
    }
    match has_quorums {
        _ if to_start.is_empty() => {}
        true => advice.push(format!("Start or reconnect {unreachable}.")),
        false => advice.push(format!(
            "Start {unreachable} with the same store, or restore the network: a range without a quorum serves \
             no strict requests and cannot be repaired. If such a node runs, read its /readyz."
        )),
    }
    // Beside a deleted store, an unreachable node may have the only intact one.
    let can_forget = has_quorums && !maybe_down.is_empty() && found.to_export.is_empty();
    if let Some(lost) = found.with_empty_store.first().or(found.lost.first()).filter(|_| can_forget)
    {
        advice.push(format!(
            "Only if the store of {lost} is lost for good, run `latitude admin node forget {lost}`: it discards the \
             causal and eventual writes that only {lost} has. A node with an empty store can then take its place."
        ));
    }
    advice.extend(advice_for_links(found));
    let are_all_running = maybe_down.is_empty() && !found.unreachable.is_empty();
    if !has_quorums && !are_all_running {
        advice.push(
            "If most replicas of a range are lost for good, restart every surviving node with --recover and \
             run `latitude recover plan`, or restore a backup into a new cluster."
                .into(),
        );
    }
    advice.extend(found.quarantined.iter().map(|(node, why)| format!("{node}: {why}")));
    if !found.damaged.is_empty() && has_quorums {
        advice.push(
            "The leader of r1 rebuilds quarantined replicas, unless it runs with `--rebalance false`: \
             `latitude admin moves` shows the progress."
                .into(),
        );
    }
    if !found.short_of_space.is_empty() {
        advice.push(format!("Free disk space on {}, or add a node.", names(&found.short_of_space)));
    }
    if !found.short_of_inodes.is_empty() {
        advice.push(format!(
            "Delete files of other programs from the disk of {}: `df -i` shows its inodes.",
            names(&found.short_of_inodes)
        ));
    }
    if !found.clock_unsynced.is_empty() {
        advice.push(format!("Check NTP on {}.", names(&found.clock_unsynced)));
    }
    advice.extend(found.slow.iter().map(|(node, cause)| {
        let suspects = match cause {
            Slowness::Syncs(_) => "the disk",
            Slowness::Starved(_) => "the CPU limit, swapping and the host",
        };
        format!("Check {suspects} of {node}. It transfers its leaders to faster voters.")
    }));
    if !found.unstable.is_empty() {
        advice.push(
            "Compare the round trips below with --round-trip-max, and look for stalled disks or CPUs."
                .into(),
        );
    }
    if !found.awaited.is_empty() {
        advice.push("`latitude admin transactions` shows the keys that stay locked.".into());
    }
    if advice.is_empty() && can_change && !found.under_replicated.is_empty() {
        advice.push(match found.lagging.is_empty() && found.stopping.is_empty() {
            true => "`latitude admin plan` shows the repair, or what blocks it.".into(),
            false => {
                "`latitude admin status --wait 5m` waits until replicas have caught up.".into()
            }
        });
    }
    if !found.with_old_directory.is_empty() {
        advice.push(format!(
            "Check that {} can connect to the other nodes: a node with an old directory may serve dropped keyspaces.",
            names(&found.with_old_directory)
        ));
    }
    advice
}

fn advice_for_last_copies(found: &Findings) -> Vec<String> {
    let exports = found.to_export.iter().map(|(node, keyspaces)| {
        format!(
            "Do not stop {node}: it may have the last rows of {}. Save each such keyspace with \
             `latitude export --keyspace NAME --out FILE`.",
            names(&Vec::from_iter(keyspaces))
        )
    });
    let salvages = found.to_salvage.iter().map(|(node, keyspaces)| {
        format!(
            "No other node can rebuild the damaged replicas of {} on {node}. Restore only that data, from a backup \
             or from `latitude salvage`.",
            names(&Vec::from_iter(keyspaces))
        )
    });
    exports.chain(salvages).collect()
}

fn broken_links(found: &Findings) -> Vec<LinkStatus> {
    found.links.statuses().into_iter().filter(|link| link.broken).collect()
}

fn link_problems(found: &Findings) -> Vec<String> {
    let links = broken_links(found);
    let total =
        (links.len() > NAMED_MAX).then(|| format!("{} links are broken in all", links.len()));
    links.into_iter().take(NAMED_MAX).map(|link| link.description).chain(total).collect()
}

fn advice_for_links(found: &Findings) -> Vec<String> {
    let mut advice = Vec::new();
    if let Some((silent, witness)) = found.reached_by.first_key_value() {
        advice.push(match found.links.is_cut_end(*silent) {
            true => format!("{witness} still reaches {silent}, so the status at {witness} is more complete."),
            false => format!(
                "{witness} does not report {silent} as unreachable, so only a link may be broken: check the status \
                 at {witness} first."
            ),
        });
    }
    let name = |link: &LinkStatus| {
        format!("the link {}-{}", NodeId(link.low_node), NodeId(link.high_node))
    };
    let links: Vec<_> = broken_links(found).iter().map(name).collect();
    if !links.is_empty() {
        advice.push(format!(
            "Check the routes, firewalls and advertised addresses of {}.",
            names(&links)
        ));
    }
    if !found.relays.is_empty() {
        advice.push(format!(
            "Keep {} running until the repair.",
            names(&Vec::from_iter(&found.relays))
        ));
    }
    advice
}

/// Subjects and their predicate; `None` if there is no subject.
fn phrase(subjects: &[impl Display], singular: &str, plural: &str) -> Option<String> {
    let predicate = if subjects.len() == 1 { singular } else { plural };
    (!subjects.is_empty()).then(|| format!("{} {predicate}", names(subjects)))
}

fn names(all: &[impl Display]) -> String {
    let first: Vec<_> = all.iter().take(NAMED_MAX).map(ToString::to_string).collect();
    match all.len() - first.len() {
        0 => first.join(", "),
        more => format!("{} and {more} more", first.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_nodes_are_one_phrase() {
        let found = Findings { unreachable: (1..=7).map(NodeId).collect(), ..Findings::default() };
        assert_eq!(problems(&found), ["n1, n2, n3, n4, n5 and 2 more are unreachable"]);
    }
}
