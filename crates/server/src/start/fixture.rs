//! The defaults and the output of `latitude start --fixture`, on which the SDKs build `testing.node()`.

use std::io::{self, Write};

use anyhow::Context;
use latitude_cli::units::ByteCount;
use tempfile::TempDir;

use crate::settings::StartOptions;

/// The usual floor exceeds the temporary directory of many containers.
const FREE_SPACE_FLOOR: ByteCount = ByteCount::mib(16);

/// Changes the settings that the user has not set. Returns the directory of a temporary store.
pub(super) fn apply_defaults(options: &mut StartOptions) -> anyhow::Result<Option<TempDir>> {
    if !options.explicit.contains("free_space_floor") {
        options.settings.free_space_floor = FREE_SPACE_FLOOR;
    }
    if options.explicit.contains("store") {
        return Ok(None);
    }
    let directory =
        TempDir::with_prefix("latitude-").context("cannot create a temporary directory")?;
    options.settings.store = directory.path().join("store");
    Ok(Some(directory))
}

pub(super) fn announce(address: &str) -> io::Result<()> {
    writeln!(io::stdout(), "{}", serde_json::json!({ "address": address }))
}
