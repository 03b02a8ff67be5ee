//! Faults: each is made, lasts for a while, and is undone.
//!
//! ```text
//!   begin ─▶ last ─▶ end ─▶ every node is live
//! ```

mod cluster;
mod copies;
mod defects;
mod members;
mod network;
mod processes;
mod stores;

use std::time::Duration;

use anyhow::Result;
use clap::ValueEnum;
use rand::rngs::SmallRng;

use crate::bed::Bed;

/// A kind of fault.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, ValueEnum)]
pub enum Fault {
    /// Kill a node (SIGKILL), start it again later
    Kill,
    /// Kill all nodes at once
    KillAll,
    /// Stop a node's threads (SIGSTOP), resume them later
    Pause,
    /// Separate a minority of nodes from the others: packets are dropped, connections stay open
    Partition,
    /// The same for 15 times as long as other faults: two minutes
    LongPartition,
    /// Separate two halves that only one node still connects
    Bridge,
    /// Let each node reach only its neighbours in a ring, so that each sees another majority
    Ring,
    /// Drop what one node sends, or what it is sent
    OneWay,
    /// Make the network of a node slow
    Slow,
    /// Drop a tenth of the packets to and from a node
    Lossy,
    /// Lose replies to the SDK, which then sends writes again that were applied
    LostReplies,
    /// Start a node with a clock that is wrong, by up to half a minute
    Clock,
    /// Make the clock of a running node jump by up to half a minute, and back later
    Jump,
    /// Make a node's clock run fast or slow, by up to five percent
    Drift,
    /// Transfer the leadership of ranges twice a second
    Leaders,
    /// Move replicas from node to node
    Move,
    /// Add a node at a new address; later it leaves
    Join,
    /// Decommission a node; once it has left, it joins again with an empty store
    Decommission,
    /// Restart one node after the other, as for an upgrade
    Rolling,
    /// Replace the older release of `--old` by the present one, node by node
    Upgrade,
    /// Delete a node's store: it starts again with an empty one
    Wipe,
    /// Cut the power of all nodes: what was not synced is lost
    Power,
    /// Fill the disk of a node
    Full,
    /// Make the syncs of a node fail: it must stop, and what it has not synced is lost
    Sync,
    /// Make each sync of a node take two seconds
    SlowDisk,
    /// Flip bits in a file of a store: the cluster must become whole again
    Flip,
    /// Cut off the end of a file of a store: the cluster must become whole again
    Truncate,
    /// Copy a node's store, and put the old copy back later
    OldCopy,
}

impl Fault {
    /// All faults.
    pub const ALL: [Self; 28] = [
        Self::Kill,
        Self::KillAll,
        Self::Pause,
        Self::Partition,
        Self::LongPartition,
        Self::Bridge,
        Self::Ring,
        Self::OneWay,
        Self::Slow,
        Self::Lossy,
        Self::LostReplies,
        Self::Clock,
        Self::Jump,
        Self::Drift,
        Self::Leaders,
        Self::Move,
        Self::Join,
        Self::Decommission,
        Self::Rolling,
        Self::Upgrade,
        Self::Wipe,
        Self::Power,
        Self::Full,
        Self::Sync,
        Self::SlowDisk,
        Self::Flip,
        Self::Truncate,
        Self::OldCopy,
    ];

    /// The name on the command line and in histories.
    pub fn name(self) -> String {
        self.to_possible_value().map_or_else(String::new, |value| value.get_name().to_owned())
    }

    /// Whether the nodes must load the library of `latitude-preload` for it.
    pub fn needs_library(self) -> bool {
        matches!(self, Self::Sync | Self::SlowDisk | Self::Drift | Self::Jump)
    }

    /// Whether it separates nodes from each other.
    pub fn is_partition(self) -> bool {
        matches!(
            self,
            Self::Partition | Self::LongPartition | Self::Bridge | Self::Ring | Self::OneWay
        )
    }

    /// How long it lasts, if most faults last for the `usual` time.
    pub fn time(self, usual: Duration) -> Duration {
        if self == Self::LongPartition { usual * 15 } else { usual }
    }

    /// Why this fault cannot be made here. `None`: it can.
    pub fn obstacle(self, bed: &Bed) -> Option<&'static str> {
        let node = bed.cluster.node(0);
        match self {
            Self::Power | Self::Full if node.disk().is_none() => {
                Some("it needs a disk for each store")
            }
            _ if self.needs_library() && node.defects().is_none() => {
                Some("it needs the library latitude-preload")
            }
            Self::Upgrade if !bed.is_old() => Some("it needs an older release: --old"),
            Self::Lossy if !bed.can_lose => {
                Some("it needs network namespaces, and a kernel with the tc filter bpf")
            }
            Self::Ring if bed.parts().len() < 4 => {
                Some("it needs network namespaces and at least 4 nodes")
            }
            Self::Move | Self::Decommission if bed.cluster.nodes().len() < 4 => {
                Some("it needs at least 4 nodes")
            }
            _ if bed.cluster.nodes().len() < 3 => Some("it needs at least 3 nodes"),
            _ if self.is_partition() && bed.parts().len() < 3 => {
                Some("on loopback it needs 3 regions")
            }
            _ => None,
        }
    }

    /// Makes the fault. Returns the names of the nodes that it affects.
    ///
    /// # Errors
    /// If it cannot be made.
    pub async fn begin(self, bed: &mut Bed, random: &mut SmallRng) -> Result<Vec<String>> {
        match self {
            Self::Kill => processes::kill(bed, random).await,
            Self::KillAll => processes::kill_all(bed).await,
            Self::Pause => processes::pause(bed, random).await,
            Self::Partition | Self::LongPartition => network::partition(bed, random).await,
            Self::Bridge => network::bridge(bed, random).await,
            Self::OneWay => network::one_way(bed, random).await,
            Self::Slow => network::slow(bed, random).await,
            Self::Ring => network::ring(bed, random).await,
            Self::Lossy => network::lose_packets(bed, random).await,
            Self::LostReplies => {
                bed.replies.lose_every(Some(network::REPLIES_PER_LOSS));
                Ok(all(bed))
            }
            Self::Join => members::join(bed, random).await,
            Self::Decommission => members::decommission(bed, random).await,
            Self::Jump => defects::jump(bed, random),
            Self::Clock => processes::set_clock(bed, random).await,
            Self::Drift => defects::drift(bed, random),
            Self::Leaders | Self::Move | Self::Rolling => Ok(all(bed)),
            Self::Upgrade => {
                bed.upgrade()?;
                Ok(all(bed))
            }
            Self::Wipe => stores::wipe(bed, random).await,
            Self::Power => stores::lose_power(bed).await,
            Self::Full => stores::fill(bed, random),
            Self::Sync => defects::fail_syncs(bed, random),
            Self::SlowDisk => defects::slow_syncs(bed, random),
            Self::Flip => stores::damage(bed, random, stores::flip).await,
            Self::Truncate => stores::damage(bed, random, stores::truncate).await,
            Self::OldCopy => copies::copy(bed, random).await,
        }
    }

    /// Lets the fault last for this time on these nodes.
    ///
    /// # Errors
    /// If the cluster refuses what is asked of it.
    pub async fn last(
        self,
        bed: &Bed,
        nodes: &[String],
        time: Duration,
        random: &mut SmallRng,
    ) -> Result<()> {
        match self {
            Self::Leaders => cluster::transfer_leaders(bed, time, random).await,
            Self::Move => cluster::move_replicas(bed, time, random).await,
            Self::Rolling => processes::restart_each(bed, Duration::ZERO).await,
            // Nodes of both releases form the cluster for a while.
            Self::Upgrade => processes::restart_each(bed, time / nodes.len() as u32).await,
            Self::OldCopy => copies::put_back(bed, nodes, time).await,
            _ => {
                tokio::time::sleep(time).await;
                Ok(())
            }
        }
    }

    /// Undoes the fault on these nodes.
    ///
    /// # Errors
    /// If a node does not start again.
    pub async fn end(self, bed: &mut Bed, nodes: &[String]) -> Result<()> {
        match self {
            Self::Kill | Self::KillAll | Self::Clock | Self::Power => {
                processes::restart(bed, nodes).await
            }
            Self::Pause => processes::resume(bed, nodes).await,
            Self::Partition | Self::LongPartition | Self::Bridge | Self::Ring | Self::OneWay => {
                bed.heal().await
            }
            Self::Lossy => network::keep_packets(bed, nodes).await,
            Self::LostReplies => {
                bed.replies.lose_every(None);
                Ok(())
            }
            Self::Join => members::remove_joined(bed).await,
            Self::Decommission => members::join_again(bed, nodes).await,
            Self::Slow => network::quicken(bed, nodes).await,
            Self::Drift | Self::Jump => defects::set_right(bed, nodes),
            Self::Full => stores::free(bed, nodes).await,
            Self::Sync => defects::replace_disks(bed, nodes).await,
            Self::SlowDisk => defects::quicken_syncs(bed, nodes),
            Self::Flip | Self::Truncate => stores::repair(bed, nodes).await,
            Self::OldCopy => copies::replace_refused(bed, nodes).await,
            Self::Leaders | Self::Move | Self::Rolling | Self::Upgrade | Self::Wipe => Ok(()),
        }
    }
}

/// The names of all nodes.
fn all(bed: &Bed) -> Vec<String> {
    bed.cluster.nodes().iter().map(|node| node.name().to_owned()).collect()
}
