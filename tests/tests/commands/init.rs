//! `latitude init`.

use anyhow::Result;
use latitude_tests::fixture::{RunDir, turn};
use latitude_tests::single::Single;

use super::Cli;

#[tokio::test(flavor = "multi_thread")]
async fn with_wait_it_outlasts_a_node_that_has_not_started() -> Result<()> {
    let _turn = turn().await;
    let (dir, address) = (RunDir::new("init-waits")?, Single::free_address()?);
    let cli = Cli::new(&[address], dir.path());
    let mut init = cli.spawn("init --wait 5m")?;
    cli.exits(3, "init").await?;
    cli.exits(3, "init --wait 2s").await?;
    let node = Single::start(&dir.path().join("store"), address, &[])?;
    init.exits(0).await?;
    drop(node);
    dir.discard();
    Ok(())
}
