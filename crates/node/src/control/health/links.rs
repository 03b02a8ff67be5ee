//! Finds the broken links and their detours in the reports of the nodes, and describes them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use latitude_rpc::pb::peer::HealthReport;
use latitude_rpc::pb::peer::peer_path::NoDetour;
use latitude_rpc::pb::v1::LinkStatus;
use latitude_types::NodeId;

use crate::cluster::lost::reaches;

type Reports = BTreeMap<NodeId, HealthReport>;

/// The links that are broken or use a detour.
#[derive(Clone, Default, PartialEq, Debug)]
pub(super) struct Links {
    /// The lower id is first.
    by_ends: BTreeMap<(NodeId, NodeId), Link>,
}

/// Both directions of a link.
#[derive(Clone, Default, PartialEq, Debug)]
struct Link {
    is_broken: bool,
    relays: BTreeSet<NodeId>,
    no_detour: Option<NoDetour>,
    /// An end that does not reach the other.
    cut_end: NodeId,
    round_trip_us: u64,
}

impl Links {
    /// The reports must have been requested together, or a node that has died between two would look like a link.
    pub(super) fn find(reports: &Reports) -> Self {
        let mut links = Self::default();
        for (node, report) in reports {
            links.add_detours(*node, report);
            if should_connect(report) {
                links.add_unreachable(*node, report, reports);
            }
        }
        links
    }

    fn add_detours(&mut self, node: NodeId, report: &HealthReport) {
        for path in &report.paths {
            let Some(relay) = path.relay else { continue };
            let link = self.by_ends.entry(ends(node, NodeId(path.peer))).or_default();
            link.is_broken |= path.probes_fail;
            link.relays.insert(NodeId(relay));
            link.round_trip_us = link.round_trip_us.max(path.round_trip_us);
        }
    }

    /// Adds the links to the peers that `node` does not reach, although they run.
    fn add_unreachable(&mut self, node: NodeId, report: &HealthReport, reports: &Reports) {
        // A link that drops only large packets still carries the pings.
        let failing = report
            .paths
            .iter()
            .filter(|path| path.probes_fail && path.no_detour() != NoDetour::Searching);
        let peers = report.unreachable.iter().copied().chain(failing.map(|path| path.peer));
        for peer in peers.map(NodeId) {
            let path = report.paths.iter().find(|path| path.peer == peer.0);
            let is_running = match reports.get(&peer) {
                Some(peer_report) => should_connect(peer_report),
                // At one end of the link, only a witness shows that the other end runs.
                None => {
                    path.is_some_and(|path| path.long_silent)
                        && reports.values().any(|witness| reaches(witness, peer))
                }
            };
            if !is_running {
                continue;
            }
            let reason = path.map_or(NoDetour::Searching, |path| path.no_detour());
            let link = self.by_ends.entry(ends(node, peer)).or_default();
            (link.is_broken, link.cut_end) = (true, node);
            link.no_detour = link.no_detour.max(Some(reason));
        }
    }

    pub(super) fn is_broken(&self, from: NodeId, to: NodeId) -> bool {
        self.by_ends.get(&ends(from, to)).is_some_and(|link| link.is_broken)
    }

    /// Whether `node` is an end of a link without a detour. It is then known to run.
    pub(super) fn is_cut_end(&self, node: NodeId) -> bool {
        self.by_ends
            .iter()
            .any(|((low, high), link)| link.no_detour.is_some() && [*low, *high].contains(&node))
    }

    /// The relays of broken links. The relay of a working link may stop: the traffic then returns at once.
    pub(super) fn needed_relays(&self) -> BTreeSet<NodeId> {
        let broken = self.by_ends.values().filter(|link| link.is_broken);
        broken.flat_map(|link| link.relays.iter().copied()).collect()
    }

    /// The links without a detour come first, and the working ones last.
    pub(super) fn statuses(&self) -> Vec<LinkStatus> {
        let statuses = self.by_ends.iter().map(|((low, high), link)| LinkStatus {
            low_node: low.0,
            high_node: high.0,
            broken: link.is_broken,
            relays: link.relays.iter().map(|relay| relay.0).collect(),
            no_detour: link.no_detour.map(|reason| name_and_phrase(reason).0.to_owned()),
            round_trip_us: link.round_trip_us,
            description: format!("the link {low}-{high} {}", link.predicate()),
        });
        let mut statuses: Vec<_> = statuses.collect();
        statuses.sort_by_key(|status| Reverse((status.no_detour.is_some(), status.broken)));
        statuses
    }
}

impl Link {
    fn predicate(&self) -> String {
        let relays: Vec<_> = self.relays.iter().map(NodeId::to_string).collect();
        let verb = if relays.len() == 1 { "carries" } else { "carry" };
        let detour = format!("{} {verb} its traffic", relays.join(" and "));
        match self.no_detour.map(|reason| name_and_phrase(reason).1) {
            Some(reason) if relays.is_empty() => format!("is broken, and has no detour: {reason}"),
            Some(reason) => format!(
                "is broken; {detour}, but not the connections that {} opens: {reason}",
                self.cut_end
            ),
            None if self.is_broken => format!("is broken; {detour}"),
            None => format!("works again; {detour} until the link is stable"),
        }
    }
}

fn name_and_phrase(reason: NoDetour) -> (&'static str, &'static str) {
    match reason {
        NoDetour::Searching => ("searching", "the search for a relay has not finished"),
        NoDetour::NoRelay => ("no_relay", "no permitted node reaches both ends"),
        NoDetour::Full => ("full", "the possible relays have no memory for more links"),
        NoDetour::Forbidden => {
            ("forbidden", "regions, placements or --detours forbid every possible relay")
        }
        NoDetour::Off => ("off", "--detours is off"),
    }
}

/// These faults also end a node's connections, and have their own findings.
fn should_connect(report: &HealthReport) -> bool {
    report.quarantine.is_empty()
        && !report.stopping
        && !report.clock_unsynced
        && report.stalled_percent == 0
}

fn ends(from: NodeId, to: NodeId) -> (NodeId, NodeId) {
    (from.min(to), from.max(to))
}

/// A warning if a peer reports another `--detours` than this node's.
pub(super) fn unequal_setting(own_setting: &str, reports: &Reports) -> Option<String> {
    let (node, report) = reports.iter().find(|(_, report)| report.detours != own_setting)?;
    Some(format!(
        "this node runs with --detours {own_setting}, but {node} with --detours {}: give all nodes the same value",
        report.detours
    ))
}
