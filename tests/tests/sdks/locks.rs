//! Waits for a lock. Each SDK's own fixture starts the node. `slips::go_reports_slips` runs the cases for Go.

use anyhow::Result;

use super::install;
use super::slips::passes;

#[tokio::test(flavor = "multi_thread")]
async fn python_waits_for_a_lock_with_a_watch() -> Result<()> {
    latitude_tests::needs!(SDKS);
    passes(install::python().await?, "bin/python source/tests/locks.py").await
}

#[tokio::test(flavor = "multi_thread")]
async fn typescript_waits_for_a_lock_with_a_watch() -> Result<()> {
    latitude_tests::needs!(SDKS);
    passes(install::typescript().await?, "node source/test/locks.mjs").await
}
