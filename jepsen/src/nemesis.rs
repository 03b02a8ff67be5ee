//! The faults. Each is injected, sustained for a while, and then undone.
//!
//! ```text
//!   begin ─▶ sustain ─▶ end ─▶ every node is live
//! ```

mod cluster;
mod copies;
mod defects;
mod leaders;
mod members;
mod network;
mod processes;
mod stores;
mod tables;

use std::time::Duration;

use anyhow::Result;
use clap::ValueEnum;
use latitude_testbed::Wan;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;

use crate::bed::Bed;
use crate::handover;
pub(crate) use stores::files_in;

/// A kind of fault.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, ValueEnum)]
pub enum Fault {
    /// Kill a node (SIGKILL), and restart it later
    Kill,
    /// Kill all nodes at once
    KillAll,
    /// Suspend a node (SIGSTOP), and resume it later
    Pause,
    /// Partition a minority of nodes from the others: packets are dropped, connections stay open
    Partition,
    /// Partition for 15 times as long as other faults: two minutes by default
    LongPartition,
    /// Partition the cluster into two halves, with one node that reaches both
    Bridge,
    /// Let each node reach only its neighbours in a ring, so that each sees a different majority
    Ring,
    /// Drop all outgoing or all incoming packets of one node
    OneWay,
    /// Slow down the network of a node
    Slow,
    /// Drop a tenth of the packets to and from a node
    Lossy,
    /// Drop replies to the SDK, so that it retries writes that were already applied
    LostReplies,
    /// Restart a node with a clock that is off by up to 30 seconds
    Clock,
    /// Make the clock of a running node jump by up to 30 seconds, and jump back later
    Jump,
    /// Make a node's clock run fast or slow, by up to five percent
    Drift,
    /// Transfer the leadership of ranges twice a second
    Leaders,
    /// Move replicas between nodes
    Move,
    /// Add a node at a new address, and decommission it later
    Join,
    /// Decommission a node, then let it rejoin with an empty store
    Decommission,
    /// Restart the nodes one at a time, as in an upgrade
    Rolling,
    /// Upgrade from the `--old` release to the release under test, node by node
    Upgrade,
    /// Delete a node's store, and restart the node with an empty one
    Wipe,
    /// Cut the power of all nodes: unsynced data is lost
    Power,
    /// Fill the disk of a node
    Full,
    /// Make the syncs of a node fail: it must stop, and its unsynced data is lost
    Sync,
    /// Make each sync of a node take two seconds
    SlowDisk,
    /// Flip bits in a file of a store: the cluster must recover fully
    Flip,
    /// Truncate a file of a store: the cluster must recover fully
    Truncate,
    /// Copy a node's store, and restore the stale copy later
    OldCopy,
    /// Limit the bandwidth between all regions to 256 kbit/s
    ThinLink,
    /// Delay the link between two regions by up to 2 seconds, so that writes overtake their causes
    Lag,
    /// Make each sync of a leader take a second: after 20 seconds, the other nodes must serve as usual
    SlowDiskLeader,
    /// Let a leader run for only 0.1 s in every 0.7 s, with the same check
    StarvedLeader,
    /// Restart a leader with less free space than its floor, with the same check
    FullLeader,
    /// Flip one bit in a Bloom filter on every node: each must repair its table
    FlipFilters,
    /// Flip one bit that makes a table unreadable: the node must recover with the same store
    FlipFooter,
    /// Cut one link, while a third node reaches both ends
    CutLink,
    /// Cut one direction of one link
    OneWayLink,
    /// Keep one region from connecting to another, which can still connect back
    Firewall,
    /// Cut one link for 3 seconds in every 4
    Flapping,
    /// Drop the packets above 1,400 bytes on the link between two regions
    LargePackets,
}

impl Fault {
    /// All faults.
    pub const ALL: [Self; 40] = [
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
        Self::LargePackets,
        Self::Flapping,
        Self::Firewall,
        Self::OneWayLink,
        Self::CutLink,
        Self::FlipFooter,
        Self::FlipFilters,
        Self::FullLeader,
        Self::StarvedLeader,
        Self::SlowDiskLeader,
        Self::ThinLink,
        Self::Lag,
    ];

    /// The faults that a seed draws and shuffles. With one more, every recorded seed would give another run.
    pub const SEEDED: &[Self] = Self::ALL.split_at(28).0;

    /// Orders the faults of a round, which takes them from the end. Those that are not [seeded](Self::SEEDED)
    /// have their turn last.
    pub(crate) fn shuffle(faults: &mut [Self], random: &mut SmallRng) {
        faults.sort_by_key(|fault| Self::SEEDED.contains(fault));
        let first_seeded = faults.partition_point(|fault| !Self::SEEDED.contains(fault));
        faults[first_seeded..].shuffle(random);
    }

    /// The name on the command line and in histories.
    pub fn name(self) -> String {
        self.to_possible_value().map_or_else(String::new, |value| value.get_name().to_owned())
    }

    /// Whether this fault requires the nodes to load the `latitude-preload` library.
    pub fn needs_library(self) -> bool {
        matches!(
            self,
            Self::Sync | Self::SlowDisk | Self::SlowDiskLeader | Self::Drift | Self::Jump
        )
    }

    /// Whether it may restart or add a node.
    pub fn starts_process(self) -> bool {
        matches!(
            self,
            Self::Kill
                | Self::KillAll
                | Self::Clock
                | Self::Join
                | Self::Decommission
                | Self::Rolling
                | Self::Upgrade
                | Self::Wipe
                | Self::Power
                | Self::Full
                | Self::Sync
                | Self::Flip
                | Self::Truncate
                | Self::OldCopy
                | Self::FullLeader
                | Self::FlipFilters
                | Self::FlipFooter
        )
    }

    /// Whether it separates nodes from each other.
    pub fn is_partition(self) -> bool {
        matches!(
            self,
            Self::Partition
                | Self::LongPartition
                | Self::Bridge
                | Self::Ring
                | Self::OneWay
                | Self::CutLink
                | Self::OneWayLink
                | Self::Firewall
                | Self::Flapping
                | Self::LargePackets
        )
    }

    /// Whether it hits a leader, which must then hand over its ranges.
    pub(crate) fn needs_handover(self) -> bool {
        matches!(self, Self::SlowDiskLeader | Self::StarvedLeader | Self::FullLeader)
    }

    /// Whether it must wait for the end of a purge. A restored copy has the erased data again, and the check of a
    /// handover would blame the sick node for the latency of the purge.
    pub(crate) fn waits_for_purge(self) -> bool {
        self == Self::OldCopy || self.needs_handover()
    }

    /// Returns the duration of this fault, given the `usual` duration of faults.
    pub fn time(self, usual: Duration) -> Duration {
        match self {
            Self::LongPartition => usual * 15,
            _ if self.needs_handover() => handover::GRACE + usual.max(handover::WINDOW_MIN),
            _ => usual,
        }
    }

    /// Returns the reason why this fault cannot be injected into this cluster, if there is one.
    pub fn skip_reason(self, bed: &Bed) -> Option<&'static str> {
        let node = bed.cluster.node(0);
        match self {
            Self::Power | Self::Full if node.disk().is_none() => {
                Some("it needs a dedicated disk for each store")
            }
            _ if self.needs_library() && node.defects().is_none() => {
                Some("it needs the library latitude-preload")
            }
            Self::Upgrade if !bed.is_old() => Some("it needs the previous release: --old"),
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
            Self::Lag | Self::Firewall | Self::LargePackets
                if bed.cluster.hosts().is_some() || bed.parts().len() < 3 =>
            {
                Some("it needs --loopback and 3 regions")
            }
            Self::ThinLink if bed.parts().len() < 2 => Some("on loopback it needs 2 regions"),
            _ if self.is_partition() && bed.parts().len() < 3 => {
                Some("on loopback it needs 3 regions")
            }
            _ => None,
        }
    }

    /// Injects the fault. Returns the names of the affected nodes.
    ///
    /// # Errors
    /// If it cannot be injected.
    pub async fn begin(self, bed: &mut Bed, random: &mut SmallRng) -> Result<Vec<String>> {
        match self {
            Self::Kill => processes::kill(bed, random).await,
            Self::KillAll => processes::kill_all(bed).await,
            Self::Pause => processes::pause(bed, random).await,
            Self::Partition | Self::LongPartition => network::partition(bed, random).await,
            Self::Bridge => network::bridge(bed, random).await,
            Self::OneWay => network::one_way(bed, random).await,
            Self::CutLink | Self::Flapping => network::cut_link(bed, 2, random).await,
            Self::OneWayLink => network::cut_link(bed, 1, random).await,
            Self::Firewall => network::damage_link(bed, Wan::add_firewall, random),
            Self::LargePackets => network::damage_link(bed, Wan::drop_large_packets, random),
            Self::Slow => network::slow(bed, random).await,
            Self::ThinLink => {
                network::limit_links(bed, Some(network::THIN_KILOBITS)).await?;
                Ok(all(bed))
            }
            Self::Lag => network::lag(bed, random),
            Self::Ring => network::ring(bed, random).await,
            Self::Lossy => network::lose_packets(bed, random).await,
            Self::LostReplies => {
                bed.lossy_net.lose_every(Some(network::REPLIES_PER_LOSS));
                Ok(all(bed))
            }
            Self::Join => members::join(bed, random).await,
            Self::Decommission => members::decommission(bed, random).await,
            Self::Jump => defects::jump(bed, random),
            Self::Clock => processes::set_clock(bed, random).await,
            Self::Drift => defects::drift(bed, random),
            Self::Leaders | Self::Move | Self::Rolling | Self::FlipFilters => Ok(all(bed)),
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
            Self::SlowDiskLeader => leaders::slow_syncs(bed).await,
            Self::StarvedLeader => Ok(vec![handover::leader(bed).await?.name().to_owned()]),
            Self::FullLeader => leaders::raise_floor(bed).await,
            Self::FlipFooter => tables::flip_footer(bed, random).await,
        }
    }

    /// Sustains the fault on `nodes` for `time`.
    ///
    /// # Errors
    /// If the cluster rejects a request.
    pub async fn sustain(
        self,
        bed: &Bed,
        nodes: &[String],
        time: Duration,
        random: &mut SmallRng,
    ) -> Result<()> {
        match self {
            Self::Leaders => cluster::transfer_leaders(bed, time, random).await,
            Self::Flapping => network::flap(bed, time).await,
            Self::Move => cluster::move_replicas(bed, time, random).await,
            Self::Rolling => processes::restart_each(bed, Duration::ZERO).await,
            // Run a mixed-version cluster for a while.
            Self::Upgrade => processes::restart_each(bed, time / nodes.len() as u32).await,
            Self::OldCopy => copies::restore(bed, nodes, time).await,
            Self::StarvedLeader => leaders::starve(bed, &nodes[0], time).await,
            Self::FlipFilters => tables::flip_filters(bed).await,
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
            Self::Kill | Self::KillAll | Self::Clock | Self::Power | Self::FullLeader => {
                processes::restart(bed, nodes).await
            }
            Self::Pause | Self::StarvedLeader => processes::resume(bed, nodes).await,
            Self::Partition
            | Self::LongPartition
            | Self::Bridge
            | Self::Ring
            | Self::OneWay
            | Self::CutLink
            | Self::OneWayLink
            | Self::Firewall
            | Self::Flapping
            | Self::LargePackets => network::heal(bed).await,
            Self::Lossy => network::stop_losing_packets(bed, nodes).await,
            Self::LostReplies => {
                bed.lossy_net.lose_every(None);
                Ok(())
            }
            Self::Join => members::remove_joined(bed).await,
            Self::Decommission => members::join_again(bed, nodes).await,
            Self::Slow | Self::Lag => network::restore_speed(bed, nodes).await,
            Self::ThinLink => network::limit_links(bed, None).await,
            Self::Drift | Self::Jump => defects::reset_clocks(bed, nodes),
            Self::Full => stores::free(bed, nodes).await,
            Self::Sync => defects::replace_disks(bed, nodes).await,
            Self::SlowDisk | Self::SlowDiskLeader => defects::restore_sync_speed(bed, nodes),
            Self::Flip | Self::Truncate => stores::repair(bed, nodes).await,
            Self::FlipFooter => tables::await_rebuild(bed).await,
            Self::FlipFilters => bed.cluster.live_within(stores::REBUILD_TIMEOUT).await,
            Self::OldCopy => copies::replace_refused(bed, nodes).await,
            Self::Leaders | Self::Move | Self::Rolling | Self::Upgrade | Self::Wipe => Ok(()),
        }
    }
}

/// The names of all nodes.
fn all(bed: &Bed) -> Vec<String> {
    bed.cluster.nodes().iter().map(|node| node.name().to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    #[test]
    fn a_new_fault_does_not_change_the_order_that_a_seed_gives_the_others() {
        let (mut all, mut seeded) = (Fault::ALL, Fault::SEEDED.to_vec());
        Fault::shuffle(&mut all, &mut SmallRng::seed_from_u64(7));
        seeded.shuffle(&mut SmallRng::seed_from_u64(7));
        let earlier = [vec![Fault::ThinLink, Fault::Lag], seeded].concat();
        assert!(all.ends_with(&earlier), "{all:?}");
    }
}
