//! The commands that move replicas and leaders, and have nodes come and go.

use std::time::Duration;

use clap::{Args, Subcommand};
use latitude_types::{Level, NodeId, RangeId};

use super::admin::{MoveReplicaArgs, PlaceArg};
use super::level;
use crate::address::{PlaceName, by_region};
use crate::text::{parse_node, parse_range};
use crate::units::{ByteCount, duration};

/// What an operator does with one range.
#[derive(Subcommand, Debug)]
pub enum RangeCommand {
    /// Move a replica to another node, while clients go on
    ///
    /// Waits until the replica is there and the old one is gone. A move that is not done in time goes on
    /// by itself; `latitude admin moves` shows how far it is.
    Move(MoveReplicaArgs),
    /// Take back the move that is under way
    CancelMove {
        /// The range, as `latitude admin ranges` prints it
        #[arg(value_name = "RANGE", value_parser = parse_range)]
        range: RangeId,
    },
    /// Split the range that holds a key, while clients go on
    ///
    /// The new range begins at the key, on the same nodes. No data is copied. Ranges never merge again.
    Split {
        /// The first key of the new range
        #[arg(value_name = "KEY")]
        key: String,
        /// The keyspace the key is in
        #[arg(
            long,
            short,
            value_name = "NAME",
            env = "LATITUDE_KEYSPACE",
            default_value = "default"
        )]
        keyspace: String,
        /// The key is given in hexadecimal
        #[arg(long)]
        hex: bool,
    },
    /// Hand the leadership to another replica
    ///
    /// For the moment: by itself it returns to the replica that is printed first by `latitude admin ranges`.
    TransferLeader {
        /// The range, as `latitude admin ranges` prints it
        #[arg(value_name = "RANGE", value_parser = parse_range)]
        range: RangeId,
        /// The node that is to lead; it must hold a replica of the range
        #[arg(long, value_name = "NODE", value_parser = parse_node)]
        to_node: NodeId,
    },
}

/// What an operator does with one node.
#[derive(Subcommand, Debug)]
pub enum NodeCommand {
    /// Check whether every range keeps its quorum if a node stops now
    ///
    /// Exits with 0 if every range with a voter on the node has a majority of live, caught-up and undamaged voters on
    /// other nodes, and with 1 otherwise.
    CanStop {
        /// The node
        #[arg(value_name = "NODE", value_parser = parse_node)]
        node: NodeId,
        /// Wait this long until the node can be stopped
        #[arg(long, value_name = "DURATION", value_parser = duration)]
        wait: Option<Duration>,
    },
    /// Move every replica off a node, so that it can be stopped for good
    ///
    /// Ends when the node has left the cluster, or says what keeps it. If the command is stopped, or not done in
    /// time, the rest goes on by itself.
    Decommission {
        /// The node
        #[arg(value_name = "NODE", value_parser = parse_node)]
        node: NodeId,
        /// How long to wait
        #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = duration)]
        wait: Duration,
    },
    /// Keep a node that was to leave
    Recommission {
        /// The node
        #[arg(value_name = "NODE", value_parser = parse_node)]
        node: NodeId,
    },
    /// Give up a node that is lost with its store
    ///
    /// Other nodes replace its replicas at once. Causal and eventual writes that it had acknowledged and not passed
    /// on yet are lost. It must never run again on its store: the others refuse it.
    Forget {
        /// The node
        #[arg(value_name = "NODE", value_parser = parse_node)]
        node: NodeId,
        /// Do not ask
        #[arg(long)]
        yes: bool,
    },
}

/// What an operator does with the rebalancer.
#[derive(Subcommand, Clone, Copy, PartialEq, Eq, Debug)]
pub enum RebalancerCommand {
    /// Move no replicas, except off nodes that are to leave
    Pause,
    /// Move replicas again
    Resume,
}

/// The arguments of `latitude admin plan`.
#[derive(Args, Debug)]
pub struct PlanArgs {
    /// Suppose that so many nodes join in a region, by comma or repeated
    #[arg(long, value_name = "REGION:N", value_delimiter = ',', value_parser = joining)]
    pub join: Vec<PlaceArg>,
    /// Suppose that a node leaves; repeatable
    #[arg(long, value_name = "NODE", value_parser = parse_node)]
    pub decommission: Vec<NodeId>,
}

fn joining(text: &str) -> Result<PlaceArg, String> {
    by_region(&text.replacen(':', "=", 1))
        .map_err(|error| error.replace("REGION=VALUE", "REGION:N"))
}

/// The arguments of `latitude admin keyspace set`.
#[derive(Args, Debug)]
pub struct SetKeyspaceArgs {
    /// The keyspace
    #[arg(value_name = "NAME")]
    pub name: String,
    /// Replicas by region, the preferred leader's first; `spread`: three, spread over regions, then zones
    #[arg(long, value_name = "REGION=N")]
    pub place: Option<String>,
    /// Replicas without a vote, by region; `none`: no such replicas
    #[arg(long, value_name = "REGION=N")]
    pub learners: Option<String>,
    /// The level of requests that name none
    #[arg(long, value_name = "LEVEL", value_parser = level())]
    pub default_level: Option<Level>,
    /// The longest value, at most 8MiB; longer values that are there stay
    #[arg(long, value_name = "BYTES")]
    pub value_limit: Option<ByteCount>,
    /// Where leaders go: a region, `follow-load` for the region that sends most strict requests, or `none`
    #[arg(long, value_name = "REGION")]
    pub prefer: Option<PlaceName>,
    /// Give a range a learner in a region for as long as that reads it much
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    pub follow_readers: Option<bool>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_that_join_are_named_by_region_with_a_colon_or_an_equals_sign() {
        let eu = ("eu".parse().unwrap(), 2);
        assert_eq!((joining("eu:2"), joining("eu=2")), (Ok(eu.clone()), Ok(eu)));
        assert!(joining("eu").unwrap_err().contains("REGION:N"));
    }
}
