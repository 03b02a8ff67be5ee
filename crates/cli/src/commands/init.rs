//! `latitude init`: initializes a cluster.

use std::time::Duration;

use clap::Args;
use latitude_client::wire::InitReply;
use latitude_client::{Admin, Reason};
use serde_json::{Value as Json, json};
use tokio::time::{Instant, sleep};

use super::admin::nodes::{node_json, nodes_table};
use crate::address::Address;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::flags::tls::TlsArgs;
use crate::flags::url::UrlArg;
use crate::flags::{OutputArgs, seeds};
use crate::output::{Format, Output};
use crate::units::duration;
use crate::waiting;

const RETRY_INTERVAL: Duration = Duration::from_millis(250);

pub(super) const EXAMPLES: &str = "\
Examples:
  latitude init
  latitude init --to 10.0.0.1:7400 --wait 2m";

/// The arguments of `latitude init`.
#[derive(Args, Debug)]
pub struct InitArgs {
    /// The address of any node of the new cluster
    #[arg(long, value_name = "ADDR", env = "LATITUDE_TO", default_value = Address::DEFAULT, value_delimiter = ',')]
    to: Vec<Address>,
    #[command(flatten)]
    url: UrlArg,
    /// How long to wait for all nodes to start [default: 30s, and only a moment for the node of --to]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    wait: Option<Duration>,
    #[command(flatten)]
    tls: TlsArgs,
    #[command(flatten)]
    pub(super) output: OutputArgs,
}

pub(super) async fn run(args: InitArgs, output: &mut Output<'_>) -> Result<Exit, Failure> {
    let admin = args.tls.client()?.seeds(seeds(&args.to)).build().admin();
    let initialized = initialize(&admin, args.wait);
    let why = async { "all nodes in the --join list must be running".to_string() };
    let reply =
        waiting::with_notice(initialized, why, |why| waiting::print_notice(why, output.format()))
            .await?;
    match output.format() {
        Format::Text => output.line(&init_text(&reply))?,
        Format::Json => output.json(&init_json(&reply))?,
    }
    Ok(Exit::Success)
}

/// With `wait`, retries while the node is unreachable. In a container, its name may not even resolve yet.
async fn initialize(admin: &Admin, wait: Option<Duration>) -> latitude_client::Result<InitReply> {
    let (began, mut left) = (Instant::now(), wait);
    loop {
        let result = admin.init(left).await;
        left = wait.and_then(|wait| wait.checked_sub(began.elapsed() + RETRY_INTERVAL));
        match result {
            Err(error) if error.reason == Reason::Unreachable && left.is_some() => {
                sleep(RETRY_INTERVAL).await;
            }
            result => return result,
        }
    }
}

/// The result of `latitude init` as text.
fn init_text(reply: &InitReply) -> String {
    let id = hex::encode(&reply.cluster_id);
    let first = match (reply.created, reply.nodes.len()) {
        (true, 1) => format!("Initialized cluster {id} with 1 node."),
        (true, count) => format!("Initialized cluster {id} with {count} nodes."),
        (false, _) => format!("Cluster {id} is already initialized."),
    };
    format!("{first}\n{}", nodes_table(&reply.nodes))
}

/// The result of `latitude init` as JSON.
fn init_json(reply: &InitReply) -> Json {
    json!({
        "cluster": hex::encode(&reply.cluster_id),
        "created": reply.created,
        "nodes": reply.nodes.iter().map(node_json).collect::<Vec<_>>(),
    })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::commands::admin::nodes::tests::two_nodes;

    #[test]
    fn a_repeated_init_reports_the_existing_cluster() {
        let reply = InitReply {
            cluster_id: Bytes::from_static(&[1; 16]),
            nodes: two_nodes(),
            created: true,
        };
        let id = "01".repeat(16);
        assert!(
            init_text(&reply).starts_with(&format!("Initialized cluster {id} with 2 nodes.\nNODE"))
        );
        let again = InitReply { created: false, ..reply };
        assert!(init_text(&again).starts_with(&format!("Cluster {id} is already initialized.")));
        assert_eq!(init_json(&again)["created"], false);
    }
}
