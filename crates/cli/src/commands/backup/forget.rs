//! `latitude backup forget`.

use clap::Args;
use latitude_backup::recorded_name;

use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::flags::ConnectArgs;
use crate::output::Output;

#[derive(Args, Debug)]
pub(super) struct ForgetArgs {
    /// The place, as `latitude admin status` shows it
    #[arg(id = "backup", value_name = "PLACE")]
    place: String,
    #[command(flatten)]
    connect: ConnectArgs,
}

pub(super) async fn run(args: ForgetArgs, output: &mut Output<'_>) -> Result<Exit, Failure> {
    let (client, place) =
        (Context::of_command_line().client(&args.connect)?, recorded_name(&args.place));
    if !client.admin().forget_backup(&place).await? {
        return Err(Failure::Usage(format!(
            "the cluster has no record of a backup in {place}: see `latitude admin status`"
        )));
    }
    output.note(&format!("removed the record of the backup in {place}"))?;
    Ok(Exit::Success)
}
