//! Watches of every change. Each SDK's own fixture starts the node. `slips::go_reports_slips` runs the cases for Go.

use anyhow::Result;

use super::install;
use super::slips::passes;

#[tokio::test(flavor = "multi_thread")]
async fn python_watches_every_change() -> Result<()> {
    latitude_tests::needs!(SDKS);
    passes(install::python().await?, "bin/python source/tests/every_change.py").await
}

#[tokio::test(flavor = "multi_thread")]
async fn typescript_watches_every_change() -> Result<()> {
    latitude_tests::needs!(SDKS);
    passes(install::typescript().await?, "node source/test/every-change.mjs").await
}
