//! `latitude recover`: makes the survivors serve again after a majority of a range's replicas is lost for good.

mod preview;

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use clap::{Args, Subcommand};
use futures::future::{join_all, try_join_all};
use latitude_backup::{Catalog, Place};
use latitude_client::{Client, Error, Level, NodeId, wire};
use latitude_directory::KeyspaceOptions;
use latitude_recovery::{MetaLoss, Plan, Request, SavedKeyspace, StorePlan, Survey};
use latitude_rpc::FromWire;
use latitude_types::{ClusterId, KeyspaceId};
use serde_json::json;

use crate::address::Address;
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::flags::{ConnectArgs, OutputArgs, long_timeout};
use crate::input;
use crate::message::printable;
use crate::output::sink::Sink;
use crate::output::{Format, Output};
use crate::patience::while_silent;
use crate::text::parse_node;

/// The size limit of a plan file.
const PLAN_LEN_MAX: usize = 16 << 20;

pub(super) const EXAMPLES: &str = "\
Use it only if the lost nodes can never return, because it may lose acknowledged writes. First restart every other node \
with `latitude start --recover` and its usual flags. Until `apply`, a restart without that flag is the way back.

Examples:
  latitude recover plan --to 10.0.0.1:7400 --lost n2,n3 --out plan
  latitude recover apply plan --to 10.0.0.1:7400 --accept-loss";

/// The arguments of `latitude recover`.
#[derive(Args, Debug)]
pub struct RecoverArgs {
    #[command(subcommand)]
    command: RecoverCommand,
    #[command(flatten)]
    pub(super) output: OutputArgs,
}

#[derive(Subcommand, Debug)]
enum RecoverCommand {
    /// Show what a recovery may lose, and write its plan. It changes no store
    #[command(mut_arg("timeout", long_timeout), mut_arg("to", all_survivors))]
    Plan(PlanArgs),
    /// Apply a plan, after which the survivors serve. If it is interrupted, run it again
    #[command(mut_arg("timeout", long_timeout), mut_arg("to", all_survivors))]
    Apply(ApplyArgs),
}

fn all_survivors(to: clap::Arg) -> clap::Arg {
    to.help("All surviving nodes; comma-separated or repeated")
}

#[derive(Args, Debug)]
struct PlanArgs {
    /// The nodes that will never return, such as n2,n3
    #[arg(long, value_name = "NODE", value_delimiter = ',', value_parser = parse_node)]
    lost: Vec<NodeId>,
    /// Write the plan to this file. Only an older plan is replaced
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
    /// Read missing names and settings of keyspaces from this backup
    #[arg(long, value_name = "PLACE")]
    backup: Option<String>,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Args, Debug)]
struct ApplyArgs {
    /// The file that `latitude recover plan` has written
    #[arg(value_name = "PLAN")]
    plan: PathBuf,
    /// Confirm that the lost nodes never return, and that the writes in the plan's preview may be lost
    #[arg(long)]
    accept_loss: bool,
    /// Confirm that keys of which no survivor has a copy become empty
    #[arg(long)]
    accept_empty: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

pub(super) async fn run(args: RecoverArgs, output: &mut Output<'_>) -> Result<Exit, Failure> {
    match args.command {
        RecoverCommand::Plan(args) => Box::pin(plan(args, output)).await,
        RecoverCommand::Apply(args) => Box::pin(apply(args, output)).await,
    }
}

async fn plan(args: PlanArgs, output: &mut Output<'_>) -> Result<Exit, Failure> {
    if args.out.metadata().is_ok_and(|file| file.len() > 0) && read_plan(&args.out).is_err() {
        let file = args.out.display();
        return Err(Failure::Usage(format!(
            "{file} exists and is not a plan: choose another --out"
        )));
    }
    let mut sink = Sink::create(&args.out)?;
    if matches!(sink, Sink::Stdout) {
        return Err(Failure::Usage(
            "--out must name a file, because the preview goes to stdout".into(),
        ));
    }
    let client = Context::of_command_line().client(&args.connect)?;
    let surveys = try_join_all(
        args.connect.to.iter().map(|address| survey(&client, address, args.connect.timeout)),
    );
    let surveys = surveys.await.inspect_err(|failure| {
        if failure.exit() == Exit::Unavailable && args.connect.to.len() > 1 {
            // The error matters more than a closed stderr.
            let _ = output.note("--to must list only the survivors");
        }
    })?;
    let saved = match (&args.backup, surveys.first()) {
        (Some(place), Some(survey)) => saved_keyspaces(place, survey.cluster.id).await?,
        _ => BTreeMap::new(),
    };
    let request = Request { lost: args.lost.iter().copied().collect(), now_s: now_s(), saved };
    let plan = latitude_recovery::plan(surveys, &request);
    let plan = plan.map_err(|refusal| Failure::Usage(refusal.to_string()))?;
    check_lost(&client, &plan).await?;
    let copies = store_copies(&client, &args.connect).await?;
    sink.write(&plan.encode(), output)?;
    sink.finish()?;
    match output.format() {
        Format::Json => {
            let mut preview = preview::json(&plan);
            preview["store_copies"] = json!(copies);
            output.json(&preview)?;
        }
        Format::Text => {
            output.line(&preview::text(&plan))?;
            for copy in &copies {
                output.line(&format!("{}.", printable(copy)))?;
            }
            let to: Vec<_> = args.connect.to.iter().map(Address::as_str).collect();
            let empty = if plan.preview.empties_keys() { " --accept-empty" } else { "" };
            let file = args.out.to_string_lossy();
            let file = shlex::try_quote(&file).unwrap_or_default();
            if plan.preview.losses.is_empty() && plan.preview.meta == MetaLoss::None {
                output.note(
                    "every range has a quorum, so a restart without --recover and `latitude admin node forget` suffice",
                )?;
            }
            output.note(&format!(
                "nothing was changed. To continue: latitude recover apply {file} --to {} --accept-loss{empty}",
                to.join(",")
            ))?;
        }
    }
    Ok(Exit::Success)
}

#[expect(
    clippy::disallowed_methods,
    reason = "the incarnation is the time at which an operator plans"
)]
fn now_s() -> u32 {
    let since_epoch = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u32::try_from(since_epoch.as_secs()).unwrap_or_default()
}

async fn survey(client: &Client, address: &Address, timeout: Duration) -> Result<Survey, Failure> {
    let bytes = while_silent(timeout, || client.survey_store(address.as_str())).await;
    let bytes = bytes.map_err(|error| at(address, error))?;
    Survey::decode(&bytes).map_err(|_| {
        Failure::Usage(format!(
            "{address} runs another version than this command: use the same one"
        ))
    })
}

/// The survivors' warnings about copies of their stores. A recovery neither uses nor deletes those.
async fn store_copies(client: &Client, connect: &ConnectArgs) -> Result<Vec<String>, Failure> {
    let warnings = statuses(client, connect).await?.into_iter().flat_map(|status| status.warnings);
    Ok(warnings.filter(|warning| warning.contains(latitude_recovery::STORE_COPY)).collect())
}

/// The status of each node in `--to`.
async fn statuses(client: &Client, connect: &ConnectArgs) -> Result<Vec<wire::StatusReply>, Error> {
    let status = async |address: &Address| {
        let status = while_silent(connect.timeout, || client.status_of(address.as_str())).await;
        status.map_err(|error| at(address, error))
    };
    try_join_all(connect.to.iter().map(status)).await
}

/// Names the node in its error.
fn at(address: &Address, error: Error) -> Error {
    match error.message.contains(address.as_str()) {
        true => error,
        false => Error { message: format!("{address}: {}", error.message), ..error },
    }
}

async fn saved_keyspaces(
    place: &str,
    cluster: ClusterId,
) -> Result<BTreeMap<KeyspaceId, SavedKeyspace>, Failure> {
    let catalog = Catalog::read(&Place::open(place, false, false, Place::TIMEOUT)?).await?;
    let saved = |(id, settings): (u32, wire::CreateKeyspaceRequest)| {
        let time = |ms| Some(Duration::from_millis(ms)).filter(|time| !time.is_zero());
        let options = KeyspaceOptions {
            default_ttl: time(settings.default_ttl_ms),
            group_separator: settings.group_separator.into(),
            keep_deletes: time(settings.keep_deletes_ms),
            keep_changes: time(settings.keep_changes_ms),
            uncompressed: settings.compress == Some(false),
            max_size: Some(settings.max_size_bytes).filter(|bytes| *bytes != 0),
        };
        let level = Option::<Level>::from_wire(settings.default_level).ok().flatten();
        let default_level = level.unwrap_or(Level::DEFAULT);
        (KeyspaceId(id), SavedKeyspace { name: settings.name, default_level, options })
    };
    Ok(catalog.settings_by_id(&cluster.0).await?.into_iter().map(saved).collect())
}

/// Fails if a lost node replies at its last address. It may only have been cut off.
async fn check_lost(client: &Client, plan: &Plan) -> Result<(), Failure> {
    let statuses =
        join_all(plan.lost.iter().map(|node| client.status_of(&node.address.default))).await;
    for (node, status) in plan.lost.iter().zip(statuses) {
        if status.is_ok_and(|status| status.store_id == node.store.0[..]) {
            return Err(Failure::UsageWithHint {
                message: format!(
                    "{} is named as lost, but it runs at {}",
                    node.id, node.address.default
                ),
                hint: "it is a survivor even with damaged replicas: plan again with it, or stop it"
                    .into(),
            });
        }
    }
    Ok(())
}

async fn apply(args: ApplyArgs, output: &mut Output<'_>) -> Result<Exit, Failure> {
    let plan = read_plan(&args.plan)?;
    let missing = match (args.accept_loss, args.accept_empty || !plan.preview.empties_keys()) {
        (true, true) => None,
        (false, _) => {
            Some("the recovery may lose acknowledged writes: confirm that with --accept-loss")
        }
        (_, false) => Some(
            "no survivor has a copy of some keys: confirm that they become empty with --accept-empty",
        ),
    };
    if let Some(message) = missing {
        if output.format() == Format::Text {
            output.line(&preview::text(&plan))?;
        }
        return Err(Failure::Usage(message.into()));
    }
    let client = Context::of_command_line().client(&args.connect)?;
    let stores = find_stores(&client, &args.connect, &plan).await?;
    check_lost(&client, &plan).await?;
    // No store changes unless the plan fits all of them.
    for is_check in [true, false] {
        let calls = stores.iter().map(|(address, store)| async {
            let apply = || client.apply_recovery(address.as_str(), store.encode().into(), is_check);
            while_silent(args.connect.timeout, apply).await.map_err(|error| at(address, error))
        });
        let results = join_all(calls).await;
        if !is_check && results.iter().any(Result::is_err) {
            output.note("the recovery is unfinished: start that node with --recover, and run this command again")?;
        }
        results.into_iter().collect::<Result<Vec<_>, _>>()?;
    }
    report(&plan, output)?;
    Ok(Exit::Success)
}

fn read_plan(path: &Path) -> Result<Plan, Failure> {
    let refused =
        |why: String| Failure::Usage(format!("{} cannot be used as a plan: {why}", path.display()));
    let bytes = File::open(path).and_then(|file| input::bytes(file, PLAN_LEN_MAX));
    Plan::decode(&bytes.map_err(|error| refused(error.to_string()))?)
        .map_err(|error| refused(format!("{error}: run `latitude recover plan` again")))
}

/// Finds the address of each store in the plan.
async fn find_stores<'a>(
    client: &Client,
    connect: &'a ConnectArgs,
    plan: &'a Plan,
) -> Result<Vec<(&'a Address, &'a StorePlan)>, Failure> {
    let statuses = statuses(client, connect).await?;
    let find = |store: &'a StorePlan| match statuses
        .iter()
        .position(|of| of.store_id == store.store.0[..])
    {
        Some(index) => Ok((&connect.to[index], store)),
        None => Err(Failure::Usage(format!(
            "the plan needs {}, but no node in --to has its store: add its address",
            store.node
        ))),
    };
    plan.stores.iter().map(find).collect()
}

fn report(plan: &Plan, output: &mut Output<'_>) -> std::io::Result<()> {
    let nodes: Vec<_> = plan.stores.iter().map(|store| store.node.to_string()).collect();
    if output.format() == Format::Json {
        return output.json(&json!({ "incarnation": plan.cluster.incarnation, "nodes": nodes }));
    }
    output.line(&format!("Recovered the cluster on {}. Next:", nodes.join(", ")))?;
    output
        .line("- Remove --recover from each node's command line, or its next start waits again.")?;
    output.line(
        "- Add empty nodes with --join until there are at least three. Never start a lost node's store again.",
    )?;
    match plan.preview.meta {
        MetaLoss::None => {}
        MetaLoss::After(_) => {
            output.line("- Check the users and roles: revoked rights may be back.")?
        }
        MetaLoss::All => output
            .line("- Create the users again, or run `latitude restore PLACE --only-users`.")?,
    }
    output.line("- Then run `latitude admin status --wait 5m` and `latitude admin audit`.")
}
