//! Lists homes, each with the step that it waits for.

use std::collections::BTreeMap;

use latitude_directory::{Directory, Home, KeyspaceRecord, RangeRecord};
use latitude_rpc::pb::v1;
use latitude_types::{Error, KeySpan, KeyspaceId, NodeId, RangeId};

use super::{bounds, to_wire};
use crate::admin::survival::unmet_goal;
use crate::control::loads::Loads;
use crate::kv::{Kv, meta, quorum};

pub(crate) async fn list(kv: &Kv, keyspace: &str) -> Result<v1::ListHomesReply, Error> {
    // A region that is cut off lists the homes that it knows.
    let directory = match quorum::check_meta(&kv.cluster) {
        Ok(()) => meta::newest_with_quorum(&kv.replicas).await?,
        Err(_) => kv.cluster.catalog.current(),
    };
    let keyspace = directory.keyspace(keyspace, None)?;
    let loads = Loads::collect_with_spans(kv, keyspace.id).await;
    let survey = Survey {
        leftovers: leftovers(&directory, keyspace.id, &loads),
        directory: &directory,
        loads,
    };
    let homes = directory.homes(keyspace.id).iter().map(|home| survey.status(keyspace, home));
    Ok(v1::ListHomesReply { homes: homes.collect() })
}

struct Survey<'a> {
    directory: &'a Directory,
    loads: Loads,
    leftovers: BTreeMap<RangeId, NodeId>,
}

impl Survey<'_> {
    fn status(&self, keyspace: &KeyspaceRecord, home: &Home) -> v1::HomeStatus {
        let (directory, span) = (self.directory, KeySpan::prefix(&home.prefix));
        let ranges = directory.ranges_in(keyspace.id, &span);
        let ranges: Vec<_> =
            ranges.filter(|range| directory.home_of(range) == Some(home)).collect();
        // Only a recovery can remove a bound.
        let unsplit = bounds(&home.prefix).into_iter().find_map(|bound| {
            let range = directory.range_at(keyspace.id, &bound)?;
            (range.span.start() != bound)
                .then(|| format!("{} also has other keys: set the home again", range.id))
        });
        let waits_for =
            unsplit.or_else(|| ranges.iter().find_map(|range| self.waits_for(range, home)));
        v1::HomeStatus {
            home: Some(to_wire(home)),
            ranges: ranges.len() as u32,
            waits_for: waits_for.unwrap_or_default(),
        }
    }

    fn waits_for(&self, range: &RangeRecord, home: &Home) -> Option<String> {
        let id = range.id;
        let leader = self.loads.ranges.get(&id).and_then(|load| load.leader);
        let leads_at_home =
            [leader.map(|(_, node, _)| node), range.voters.first().map(|first| first.node)]
                .into_iter()
                .all(|node| {
                    node.and_then(|node| self.directory.node(node))
                        .is_some_and(|node| node.region == home.region)
                });
        if range.next().is_some() || !range.leaving().is_empty() {
            Some(format!("the replicas of {id} are moving"))
        } else if let Some(why) = unmet_goal(self.directory, range, home) {
            Some(why)
        } else if let Some(node) = self.leftovers.get(&id) {
            Some(match self.loads.nodes.contains_key(node) {
                true => format!("{node} has not deleted its replica of {id} yet"),
                false => format!(
                    "{node} is unreachable, so the deletion of its former replica of {id} cannot be checked"
                ),
            })
        } else {
            (!leads_at_home).then(|| format!("{id} has no leader in {}", home.region))
        }
    }
}

/// For each range, a node that may still have a former replica: it reports one, or it had one and does not report.
fn leftovers(
    directory: &Directory,
    keyspace: KeyspaceId,
    loads: &Loads,
) -> BTreeMap<RangeId, NodeId> {
    let mut reported = Vec::new();
    for (node, report) in &loads.nodes {
        for stored in &report.stored_spans {
            let span =
                KeySpan::new(&stored.start, stored.end.as_deref()).unwrap_or_else(KeySpan::all);
            reported.extend(directory.ranges_in(keyspace, &span).map(|range| (range.id, *node)));
        }
    }
    let former = directory.moves().filter_map(|change| Some((change.range, change.from?)));
    let silent =
        former.filter(|(_, node)| !loads.nodes.contains_key(node) && !directory.is_gone(*node));
    let is_unlisted = |(range, node): &(RangeId, NodeId)| {
        directory.range(*range).is_some_and(|record| record.replica_on(*node).is_none())
    };
    silent.chain(reported).filter(is_unlisted).collect()
}
