//! Runs commands as processes, against real nodes.

mod backups;
mod consumers;
mod dumps;
mod everyday;
mod expiry;
mod explain;
mod filters;
mod fixture;
mod homes;
mod incidents;
mod init;
mod keyspaces;
mod locks;
mod merges;
mod numbers;
mod pauses;
mod playground;
mod purges;
mod recovery;
mod registers;
mod shell;
mod supervision;
mod txn;
mod watches;

use anyhow::Result;
use latitude_tests::cli::{Cli, Running, next_line};
use latitude_tests::fixture::{RunDir, turn};
use latitude_tests::single::Single;

/// Runs a test with a node of its own. The directory is kept if the test fails.
async fn with_node(
    name: &str,
    test: impl AsyncFnOnce(&Cli, &mut Single) -> Result<()>,
) -> Result<()> {
    let _turn = turn().await;
    let dir = RunDir::new(name)?;
    let mut node = Single::start(&dir.path().join("store"), Single::free_address()?, &[])?;
    node.serves().await?;
    test(&Cli::new(&[node.address()], dir.path()), &mut node).await?;
    drop(node);
    dir.discard();
    Ok(())
}
