//! Runs the tests of the TypeScript SDK's adapters for express-session and Keyv.

use std::path::{Path, PathBuf};

use anyhow::Result;
use tokio::sync::OnceCell;

use super::install::{self, shell};
use super::slips::passes;

/// A project with the packed SDK, and with the frameworks in the versions of its lock file.
async fn project() -> Result<&'static Path> {
    static PROJECT: OnceCell<PathBuf> = OnceCell::const_new();
    let install = async || {
        let sdk = install::typescript().await?;
        shell(sdk, "sh source/test/frameworks/install.sh").await?;
        anyhow::Ok(sdk.join("frameworks"))
    };
    Ok(PROJECT.get_or_try_init(install).await?)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_login_follows_its_user_and_a_logout_holds_across_a_cut() -> Result<()> {
    latitude_tests::needs!(SDKS);
    passes(project().await?, "npm run --silent regions").await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_adapters_work_on_one_node_and_keyv_passes_its_own_suite() -> Result<()> {
    latitude_tests::needs!(SDKS);
    passes(project().await?, "npm run --silent one-node").await
}
