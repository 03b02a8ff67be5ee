//! `latitude init`.

use anyhow::{Result, ensure};
use futures::future::try_join_all;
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

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_commands_on_all_nodes_succeed_and_form_one_cluster() -> Result<()> {
    let _turn = turn().await;
    let dir = RunDir::new("init-race")?;
    for round in 0..3 {
        let addresses = [Single::free_address()?, Single::free_address()?, Single::free_address()?];
        let join = addresses.map(|address| address.to_string()).join(",");
        let start = |node: usize| {
            let store = dir.path().join(format!("{round}-{node}"));
            Single::start(&store, addresses[node], &["--join", &join])
        };
        let _nodes = [start(0)?, start(1)?, start(2)?];
        let clis = addresses.map(|address| Cli::new(&[address], dir.path()));
        let replies = try_join_all(clis.iter().map(|cli| cli.json("init --wait 1m"))).await?;
        ensure!(
            replies.iter().all(|reply| reply["cluster"] == replies[0]["cluster"]),
            "{replies:?}"
        );
    }
    dir.discard();
    Ok(())
}
