//! `latitude admin`: the list of its subcommands, and the dispatch to their modules.

mod audit;
mod confirm;
mod deltas;
mod explain_range;
mod hot;
pub(crate) mod keyspace;
pub(crate) mod moves;
mod node;
pub(crate) mod nodes;
mod origins;
mod plan;
mod range;
mod ranges;
mod rebalancer;
pub(crate) mod role;
pub(crate) mod status;
mod user;

use clap::{Args, Subcommand};
use latitude_client::wire::OriginState;

use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::flags::{ConnectArgs, OutputArgs};
use crate::output::Output;

pub(super) const EXAMPLES: &str = "\
Examples:
  latitude admin status --wait 5m
  latitude admin node can-stop n2
  latitude admin keyspace create users --place eu=1,us=1,ap=1
  latitude admin ranges --keyspace users
  latitude admin deltas
  latitude admin audit --keyspace users
  latitude admin origins --keyspace users
  latitude admin seal n2 --wait 5m
  latitude admin hot
  latitude admin explain-range r7
  latitude admin moves
  latitude admin plan --join eu:2
  latitude admin range move r7 --from-node n1 --to-node n4
  latitude admin node decommission n3";

/// The arguments of `latitude admin`.
#[derive(Args, Debug)]
pub struct AdminArgs {
    /// What to do.
    #[command(subcommand)]
    pub(crate) command: AdminCommand,
    /// How to print.
    #[command(flatten)]
    pub(crate) output: OutputArgs,
    /// Which nodes to ask.
    #[command(flatten)]
    pub(crate) connect: ConnectArgs,
}

/// What an operator does.
#[derive(Subcommand, Debug)]
pub(crate) enum AdminCommand {
    /// Show cluster health and the details of one node
    ///
    /// Healthy means that no node reports a fault, and every range has a steady leader and its full number of live,
    /// caught-up and undamaged replicas. Exits with 1 otherwise. Of several nodes named with --to it asks the first
    /// that answers or, with --region, one in that region.
    Status(status::StatusArgs),
    /// Every node of the cluster, as the one asked sees them
    Nodes,
    /// The ranges keys are cut into, with their replicas and leaders
    Ranges(ranges::RangesArgs),
    /// Local writes that are not in the log yet, at each node, and what holds them back
    Deltas(deltas::DeltasArgs),
    /// Compare what the replicas of each range hold, at one place in its log
    ///
    /// Exits with 1 if replicas differ, and with 3 if some could not be compared.
    Audit(audit::AuditArgs),
    /// The nodes that take local writes, range by range, and how far what they took is in the log
    Origins(origins::OriginsArgs),
    /// Have a node stop taking local writes, and wait until all it took is in the log
    ///
    /// Before a node is taken away: no request waits for a sealed node. Its clients' local
    /// writes go to the nearest other node. Safe to repeat; a seal that is not done in time goes on
    /// by itself, and `latitude admin admit` undoes it.
    Seal(origins::SetOriginArgs),
    /// Have a node that was sealed take local writes again
    Admit(origins::SetOriginArgs),
    /// Make, list and drop keyspaces
    #[command(subcommand)]
    Keyspace(keyspace::KeyspaceCommand),
    /// Make, change and drop users
    #[command(subcommand)]
    User(user::UserCommand),
    /// Make and drop roles: what users may do
    #[command(subcommand)]
    Role(role::RoleCommand),
    /// The busiest ranges, and hot keys
    ///
    /// A key is named only to a user who may read it.
    Hot(hot::HotArgs),
    /// Where a range is, why there, and what would improve it
    ExplainRange(explain_range::ExplainRangeArgs),
    /// Replicas that move, and those that have moved lately
    Moves,
    /// What would move now, or if nodes came or left
    ///
    /// Changes nothing.
    Plan(plan::PlanArgs),
    /// Split a range, or move its replicas and its leader
    #[command(subcommand)]
    Range(range::RangeCommand),
    /// Remove a node from the cluster, or check whether it can be stopped
    #[command(subcommand)]
    Node(node::NodeCommand),
    /// Pause or resume the moves and splits that the cluster makes by itself
    #[command(subcommand)]
    Rebalancer(rebalancer::RebalancerCommand),
    /// The same as `range transfer-leader`
    #[command(hide = true)]
    TransferLeader(range::TransferLeaderArgs),
    /// The same as `range move`
    #[command(hide = true)]
    MoveReplica(range::MoveReplicaArgs),
}

impl AdminArgs {
    /// The work that this command waits for, if it is always slow.
    pub(super) fn waits_for(&self) -> Option<&'static str> {
        match &self.command {
            AdminCommand::Seal(_) => {
                Some("the local writes that the node took are to enter the log")
            }
            AdminCommand::Admit(_) => Some("the node is to take local writes again"),
            AdminCommand::Audit(_) => Some("the replicas are to read all that they hold"),
            AdminCommand::Keyspace(keyspace::KeyspaceCommand::Create(_)) => {
                Some("the nodes are to make their replicas of the keyspace")
            }
            _ => None,
        }
    }
}

pub(super) async fn run(
    args: AdminArgs,
    context: &Context,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    let client = context.client(&args.connect)?;
    let admin = client.admin();
    match args.command {
        AdminCommand::Status(status) => status::run(status, &client, &args.connect, output).await,
        AdminCommand::Nodes => nodes::run(&admin, output).await,
        AdminCommand::Ranges(args) => ranges::run(args, &admin, output).await,
        AdminCommand::Deltas(args) => deltas::run(args, &client, output).await,
        AdminCommand::Audit(args) => audit::run(args, &admin, output).await,
        AdminCommand::Origins(args) => origins::run(args, &client, output).await,
        AdminCommand::Seal(args) => origins::set(&client, OriginState::Sealed, args, output).await,
        AdminCommand::Admit(args) => origins::set(&client, OriginState::Active, args, output).await,
        AdminCommand::Keyspace(command) => keyspace::run(command, &admin, output).await,
        AdminCommand::User(command) => user::run(command, &admin, context, output).await,
        AdminCommand::Role(command) => role::run(command, &admin, output).await,
        AdminCommand::Hot(args) => hot::run(args, &admin, output).await,
        AdminCommand::ExplainRange(args) => explain_range::run(args, &admin, output).await,
        AdminCommand::Moves => moves::run(&admin, output).await,
        AdminCommand::Plan(args) => plan::run(args, &admin, output).await,
        AdminCommand::Range(command) => range::run(command, &admin, output).await,
        AdminCommand::Node(command) => node::run(command, &client, output).await,
        AdminCommand::Rebalancer(command) => rebalancer::run(command, &admin, output).await,
        AdminCommand::TransferLeader(args) => range::transfer_leader(args, &admin, output).await,
        AdminCommand::MoveReplica(args) => range::move_replica(args, &admin, output).await,
    }
}
