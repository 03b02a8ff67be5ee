//! `latitude admin`: the list of its subcommands, and the dispatch to their modules.

mod audit;
mod confirm;
mod debug_bundle;
pub(crate) mod deltas;
pub(crate) mod events;
pub(crate) mod explain_range;
mod hot;
pub(crate) mod keyspace;
mod merge;
pub(crate) mod moves;
mod node;
pub(crate) mod nodes;
mod origins;
pub(crate) mod plan;
mod purge;
mod range;
pub(crate) mod ranges;
mod rebalancer;
pub(crate) mod role;
mod settings;
pub(crate) mod status;
mod transactions;
mod upgrade;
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
  latitude admin purge --keyspace users
  latitude admin origins --keyspace users
  latitude admin seal n2 --wait 5m
  latitude admin hot
  latitude admin explain-range r7
  latitude admin events --since 1h
  latitude admin settings --log-level debug --node n2
  latitude admin moves
  latitude admin plan --join eu:2
  latitude admin range move r7 --from-node n1 --to-node n4
  latitude admin node decommission n3";

/// The arguments of `latitude admin`.
#[derive(Args, Debug)]
pub struct AdminArgs {
    #[command(subcommand)]
    pub(crate) command: AdminCommand,
    #[command(flatten)]
    pub(crate) output: OutputArgs,
    #[command(flatten)]
    pub(crate) connect: ConnectArgs,
}

/// The subcommands of `latitude admin`.
#[derive(Subcommand, Debug)]
pub(crate) enum AdminCommand {
    /// Show cluster health and the details of one node
    ///
    /// The cluster is healthy if no node or link has a fault, and every range has a stable leader and its full
    /// number of live, caught-up and undamaged replicas. Otherwise the command exits with 1. If --to lists
    /// several nodes, the details are those of the first reachable one or, with --region, of a node in that
    /// region.
    Status(status::StatusArgs),
    /// List the nodes of the cluster, as seen by the contacted node
    Nodes,
    /// List the ranges with their key spans, replicas and leaders
    ///
    /// r7e2 is range 7 at epoch 2. n1g3 is the replica on node 1, of generation 3.
    Ranges(ranges::RangesArgs),
    /// List the local writes that are not in the Raft log yet, and the reason
    ///
    /// Local writes are causal and eventual writes. One node, their origin, accepts them, and the range's
    /// leader later folds them into the Raft log.
    Deltas(deltas::DeltasArgs),
    /// List the open transactions, their locked keys, and the ranges that they wait for
    ///
    /// A transaction ends automatically once all its ranges have a quorum. A key is shown only to users who may
    /// read it.
    Transactions,
    /// Compare the replicas of each range by checksum, at the same log index
    ///
    /// Exits with 1 if replicas differ, and with 3 if some could not be compared.
    Audit(audit::AuditArgs),
    /// Erase deleted data from the files of all nodes
    ///
    /// Exits with 0 once no store has a key or value that was deleted, overwritten, expired or dropped before the
    /// call, with --keyspace only in that keyspace. A deleted key delays it by up to ten minutes. It drops all earlier kept changes, also those of keys that exist. Exits with 1 if places remain that only you can clear,
    /// and with 3 if --wait ends first: the purge then continues. It does not change backups, exports or logs.
    Purge(purge::PurgeArgs),
    /// List the nodes that accept local (causal and eventual) writes, and how far these are folded into the
    /// Raft log
    Origins(origins::OriginsArgs),
    /// Stop a node from accepting local writes, and wait until its writes are in the Raft log
    ///
    /// Seal a node before you take it offline: no request waits for a sealed node, and its clients send their
    /// local (causal and eventual) writes to the nearest other node. The command is safe to repeat. If it
    /// times out, sealing continues in the background. `latitude admin admit` reverses it.
    Seal(origins::SetOriginArgs),
    /// Let a sealed node accept local writes again
    Admit(origins::SetOriginArgs),
    /// Create, change, list and drop keyspaces
    #[command(subcommand)]
    Keyspace(keyspace::KeyspaceCommand),
    /// Create, change, list and drop users
    #[command(subcommand)]
    User(user::UserCommand),
    /// Create, list and drop roles, which grant permissions to users
    #[command(subcommand)]
    Role(role::RoleCommand),
    /// List the busiest ranges and the hot keys
    ///
    /// A key is shown only to users who may read it.
    Hot(hot::HotArgs),
    /// Explain the placement of a range, and how to improve it
    ExplainRange(explain_range::ExplainRangeArgs),
    /// List recent elections, moves, splits, merges, changes of health and slow requests, from all nodes
    ///
    /// Each node keeps its last 500 events of each kind in memory, until it restarts. The command needs no quorum.
    Events(events::EventsArgs),
    /// Save the status, metrics, settings and events of all nodes in one archive
    ///
    /// The archive has no values, credentials or hot keys. It has addresses, names of keyspaces, and the first
    /// key of each range. The command needs no quorum, and lists the reports that are missing from the archive.
    DebugBundle(debug_bundle::DebugBundleArgs),
    /// Show or change the log level and other settings of running nodes
    ///
    /// A change lasts until the node restarts, and needs no quorum. Exits with 1 if some nodes did not reply; the
    /// others have the change.
    Settings(settings::SettingsArgs),
    /// List current and recent replica moves
    Moves,
    /// Preview replica moves, now or after adding or removing nodes
    ///
    /// This is a dry run: it changes nothing.
    Plan(plan::PlanArgs),
    /// Split or merge a range, or move its replicas and its leader
    #[command(subcommand)]
    Range(range::RangeCommand),
    /// Remove a node from the cluster, or check whether it can be stopped
    #[command(subcommand)]
    Node(node::NodeCommand),
    /// Pause or resume automatic replica moves, splits and merges
    #[command(subcommand)]
    Rebalancer(rebalancer::RebalancerCommand),
    /// Finish an upgrade, after every node runs the new version
    #[command(subcommand)]
    Upgrade(upgrade::UpgradeCommand),
}

impl AdminArgs {
    /// The work that this command waits for, if it is always slow.
    pub(super) fn waits_for(&self) -> Option<&'static str> {
        match &self.command {
            AdminCommand::Seal(_) => {
                Some("the node's local writes are being folded into the Raft log")
            }
            AdminCommand::Admit(_) => Some("the node is being admitted for local writes"),
            AdminCommand::Audit(_) => Some("the replicas are computing checksums of their data"),
            AdminCommand::Keyspace(keyspace::KeyspaceCommand::Create(_)) => {
                Some("the nodes are creating the replicas of the keyspace")
            }
            AdminCommand::Keyspace(keyspace::KeyspaceCommand::Home(home)) if home.sets() => {
                Some("the replicas are moving to their home: see `latitude admin moves`")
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
        AdminCommand::Deltas(deltas) => {
            deltas::run(deltas, &client, args.connect.timeout, output).await
        }
        AdminCommand::Transactions => transactions::run(&admin, output).await,
        AdminCommand::Audit(args) => audit::run(args, &admin, output).await,
        AdminCommand::Purge(args) => purge::run(args, &admin, output).await,
        AdminCommand::Origins(args) => origins::run(args, &client, output).await,
        AdminCommand::Seal(args) => origins::set(&client, OriginState::Sealed, args, output).await,
        AdminCommand::Admit(args) => origins::set(&client, OriginState::Active, args, output).await,
        AdminCommand::Keyspace(command) => keyspace::run(command, &admin, context, output).await,
        AdminCommand::User(command) => user::run(command, &admin, context, output).await,
        AdminCommand::Role(command) => role::run(command, &admin, output).await,
        AdminCommand::Hot(args) => hot::run(args, &admin, output).await,
        AdminCommand::ExplainRange(args) => explain_range::run(args, &admin, output).await,
        AdminCommand::Events(args) => events::run(args, &admin, output).await,
        AdminCommand::DebugBundle(args) => debug_bundle::run(args, &admin, output).await,
        AdminCommand::Settings(args) => settings::run(args, &admin, output).await,
        AdminCommand::Moves => moves::run(&admin, output).await,
        AdminCommand::Plan(args) => plan::run(args, &admin, output).await,
        AdminCommand::Range(command) => range::run(command, &admin, output).await,
        AdminCommand::Node(command) => {
            node::run(command, &client, &args.connect.to, context, output).await
        }
        AdminCommand::Rebalancer(command) => rebalancer::run(command, &admin, output).await,
        AdminCommand::Upgrade(upgrade::UpgradeCommand::Finish) => {
            upgrade::finish(&admin, output).await
        }
    }
}
