//! `latitude admin upgrade`: enables the features of a new version.

use clap::Subcommand;
use latitude_client::Admin;
use latitude_directory::LEVEL;
use latitude_types::{Error, Reason};
use serde_json::json;

use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::{Format, Output};

/// The subcommands of `latitude admin upgrade`.
#[derive(Subcommand, Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum UpgradeCommand {
    /// Enable the features of the new version. A rollback is impossible afterwards
    ///
    /// Every node must be reachable and run the new version. The command is safe to repeat.
    Finish,
}

pub(super) async fn finish(admin: &Admin, output: &mut Output<'_>) -> Result<Exit, Failure> {
    let level = admin.finish_upgrade().await?;
    // A node of the previous release reports its own level as a success.
    if level < LEVEL {
        let message = format!(
            "the cluster stays at feature level {level}, because the node that replied runs an older version: \
             upgrade it first"
        );
        return Err(Error::new(Reason::NotEnabled, message).into());
    }
    match output.format() {
        Format::Text => {
            output.line(&format!("Feature level {level} is enabled."))?;
            output.note(
                "Small ranges now merge automatically. To keep a manual split from before the upgrade, repeat \
                 `latitude admin range split` at its key.",
            )?;
        }
        Format::Json => output.json(&json!({ "feature_level": level }))?,
    }
    Ok(Exit::Success)
}
