//! Runs the golden scripts, which show the placement decisions for small clusters.
//!
//! `UPDATE_GOLDENFILES=1 cargo test -p latitude-placement` updates the expected output.

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt::Write as _;

use latitude_placement::{
    NodeInfo, PerRegion, Policy, RangeInfo, ReplicaInfo, founders, place, rebalance_leaders,
    split_points,
};
use latitude_types::{NodeId, RangeId};

#[derive(goldenscript::Command)]
enum Command {
    /// Adds nodes, or redefines existing ones.
    Nodes {
        ids: Vec<u32>,
        #[arg(key)]
        region: String,
        #[arg(key, optional)]
        zone: String,
        #[arg(key, optional)]
        replicas: usize,
        #[arg(key, optional)]
        leaders: usize,
    },
    /// Marks nodes as down.
    Down { ids: Vec<u32> },
    /// Marks nodes as live.
    Up { ids: Vec<u32> },
    /// Places new ranges.
    Place {
        ranges: usize,
        #[arg(key)]
        policy: Option<Policy>,
        #[arg(key)]
        learners: Option<PerRegion>,
    },
    /// Computes the split points of a new keyspace.
    Split { ranges: usize },
    /// Chooses the nodes of the meta range.
    Founders,
    /// Defines a range by its replicas, with the preferred leader first.
    Range {
        id: u64,
        replicas: Vec<u32>,
        #[arg(key)]
        leader: Option<u32>,
        #[arg(key)]
        behind: Option<u32>,
        #[arg(key)]
        learner: Option<u32>,
        #[arg(key, optional)]
        joint: bool,
        #[arg(key)]
        to: Option<u32>,
    },
    /// Proposes leadership transfers, and executes them unless `dry` is set.
    Rebalance {
        #[arg(key)]
        per_node: usize,
        #[arg(key, optional)]
        dry: bool,
    },
}

#[derive(Default)]
struct Runner {
    nodes: BTreeMap<u32, NodeInfo>,
    ranges: BTreeMap<u64, RangeInfo>,
}

impl Runner {
    fn set_live(&mut self, ids: &[u32], live: bool) -> Result<(), Box<dyn Error>> {
        for id in ids {
            self.nodes.get_mut(id).ok_or("no such node")?.live = live;
        }
        Ok(())
    }

    fn nodes(&self) -> Vec<NodeInfo> {
        self.nodes.values().cloned().collect()
    }
}

impl goldenscript::Runner for Runner {
    type Command = Command;

    fn run(
        &mut self,
        command: &Command,
        _: &goldenscript::Context,
    ) -> Result<String, Box<dyn Error>> {
        let mut out = String::new();
        match command {
            Command::Nodes { ids, region, zone, replicas, leaders } => {
                for id in ids {
                    let node = NodeInfo {
                        id: NodeId(*id),
                        region: region.clone(),
                        zone: zone.clone(),
                        live: true,
                        replicas: *replicas,
                        leaders: *leaders,
                    };
                    self.nodes.insert(*id, node);
                }
            }
            Command::Down { ids } => self.set_live(ids, false)?,
            Command::Up { ids } => self.set_live(ids, true)?,
            Command::Place { ranges, policy, learners } => {
                let policy = policy.clone().unwrap_or_default();
                let learners = learners.clone().unwrap_or_default();
                match place(&self.nodes(), &policy, &learners, *ranges) {
                    Ok(sets) => {
                        for set in sets {
                            write!(out, "{:?}", set.voters)?;
                            if !set.learners.is_empty() {
                                write!(out, " learners {:?}", set.learners)?;
                            }
                            writeln!(out)?;
                        }
                    }
                    Err(error) => writeln!(out, "{error}")?,
                }
            }
            Command::Split { ranges } => match split_points(*ranges) {
                Ok(points) => {
                    write!(out, "{} points", points.len())?;
                    for point in points {
                        write!(out, " {}", String::from_utf8_lossy(&point))?;
                    }
                    writeln!(out)?;
                }
                Err(error) => writeln!(out, "{error}")?,
            },
            Command::Founders => writeln!(out, "{:?}", founders(&self.nodes()))?,
            Command::Range { id, replicas, leader, behind, learner, joint, to } => {
                let replica = |node: &u32| ReplicaInfo {
                    node: NodeId(*node),
                    is_voter: *learner != Some(*node),
                    is_fit: *behind != Some(*node),
                };
                let range = RangeInfo {
                    id: RangeId(*id),
                    replicas: replicas.iter().map(replica).collect(),
                    leader: leader.map(NodeId),
                    is_changing: *joint,
                    is_urgent: false,
                    transferring_to: to.map(NodeId),
                };
                self.ranges.insert(*id, range);
            }
            Command::Rebalance { per_node, dry } => {
                let ranges: Vec<_> = self.ranges.values().cloned().collect();
                let transfers = rebalance_leaders(&self.nodes(), &ranges, [], *per_node);
                for transfer in &transfers {
                    writeln!(out, "{}: {} → {}", transfer.range, transfer.from, transfer.to)?;
                    if !dry {
                        let range =
                            self.ranges.get_mut(&transfer.range.0).ok_or("no such range")?;
                        range.leader = Some(transfer.to);
                    }
                }
                if transfers.is_empty() {
                    writeln!(out, "nothing to move")?;
                }
            }
        }
        Ok(out)
    }
}

#[test]
fn every_script_matches_its_expected_output() {
    latitude_kit::scripts::run(env!("CARGO_MANIFEST_DIR"), |_| Runner::default());
}
