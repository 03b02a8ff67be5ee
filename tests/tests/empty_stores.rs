//! Nodes that start without their volume, or with another one. No second cluster arises, and no store is forgotten.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Result, ensure};
use latitude_tests::cli::Cli;
use latitude_tests::eventually;
use latitude_tests::fixture::{RunDir, turn};
use latitude_tests::single::Single;
use tokio::time::sleep;

const FLAGS: [&str; 4] = ["--round-trip-max", "20ms", "--replace-after", "1s"];
/// Longer than `--replace-after`, a poll of the peers and a round of the planner.
const REPLACED_WITHIN: Duration = Duration::from_secs(9);

/// The stores and addresses of three nodes.
struct Site {
    dir: RunDir,
    at: [SocketAddr; 3],
}

impl Site {
    fn new(name: &str) -> Result<Self> {
        let at = [Single::free_address()?, Single::free_address()?, Single::free_address()?];
        Ok(Self { dir: RunDir::new(name)?, at })
    }

    fn start(&self, store: &str, node: usize, flags: &[&str]) -> Result<Single> {
        Single::start(&self.dir.path().join(store), self.at[node], &[&FLAGS[..], flags].concat())
    }

    fn join(&self, nodes: usize) -> String {
        let addresses: Vec<_> = self.at[..nodes].iter().map(SocketAddr::to_string).collect();
        format!("--join={}", addresses.join(","))
    }

    fn cli(&self, node: usize) -> Cli {
        Cli::new(&self.at[node..=node], self.dir.path())
    }

    /// Starts n1, n2 and n3 in the order of their addresses, on stores with their names.
    async fn three(&self) -> Result<[Single; 3]> {
        let first = Single::found(&self.dir.path().join("n1"), self.at[0], &FLAGS).await?;
        let second = self.start("n2", 1, &[&self.join(3)])?;
        second.serves().await?;
        let third = self.start("n3", 2, &[&self.join(3)])?;
        self.reports(2, "healthy: 3 nodes").await?;
        Ok([first, second, third])
    }

    /// Waits until the status at a node contains `text`, and returns the status.
    async fn reports(&self, node: usize, text: &str) -> Result<String> {
        eventually(text, async || {
            let status = String::from_utf8(self.cli(node).run("admin status", b"").await?.stdout)?;
            ensure!(status.contains(text), "{status}");
            Ok(status)
        })
        .await
    }

    async fn members(&self) -> Result<Vec<u64>> {
        let status = self.cli(0).run("admin status --output json", b"").await?;
        let status: serde_json::Value = serde_json::from_slice(&status.stdout)?;
        let nodes = status["nodes"].as_array().into_iter().flatten();
        Ok(nodes.filter_map(|node| node["node"].as_u64()).collect())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_a_join_list_has_no_other_members() -> Result<()> {
    let _turn = turn().await;
    let site = Site::new("no-join-list")?;
    let first = site.start("n1", 0, &[])?;
    first.serves().await?;
    site.cli(0).ok("put seat anna").await?;
    let _second = site.start("n2", 1, &[&site.join(1)])?;
    let remedy = format!("`--join {},{}`", site.at[0], site.at[1]);
    site.reports(1, &remedy).await?;
    ensure!(site.members().await? == [1]);

    first.stop().await?;
    let first = site.start("n1", 0, &[&site.join(2)])?;
    site.reports(1, "healthy: 2 nodes").await?;
    ensure!(site.cli(1).ok("get seat").await? == "anna\n");

    first.stop().await?;
    let printed = site.start("n1", 0, &[])?.refused().await?;
    ensure!(printed.contains(&remedy), "{printed}");
    let first = site.start("n1", 0, &["--recover"])?;
    site.reports(0, "started with --recover").await?;
    first.stop().await?;

    // A cluster that has shrunk to one node needs no list.
    let first = site.start("n1", 0, &[&site.join(2)])?;
    site.cli(0).ok("admin status --wait 1m").await?;
    site.cli(0).ok("admin node decommission n2").await?;
    first.stop().await?;
    let first = site.start("n1", 0, &[])?;
    first.serves().await?;
    ensure!(site.cli(0).ok("get seat").await? == "anna\n");
    site.dir.discard();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn init_creates_no_cluster_at_the_address_of_a_member() -> Result<()> {
    let _turn = turn().await;
    let site = Site::new("init-again")?;
    let [first, _second, _third] = site.three().await?;
    site.cli(0).ok("put seat anna").await?;
    first.stop().await?;
    for (listed, cause) in [(3, "already belongs to a cluster"), (1, "belongs to n1 of cluster")] {
        let empty = site.start("empty", 0, &[&site.join(listed)])?;
        let init = site.cli(0).run("init --wait 30s", b"").await?;
        let error = String::from_utf8(init.stderr)?;
        ensure!(!init.status.success() && error.contains(cause), "{error}");
        let status = site.reports(0, "Mount the store of n1").await?;
        ensure!(!status.contains("latitude init"), "{status}");
        ensure!(Cli::new(&site.at, site.dir.path()).ok("get seat").await? == "anna\n");
        empty.stop().await?;
    }
    site.dir.discard();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn init_creates_no_cluster_beside_a_member_that_is_starting() -> Result<()> {
    let _turn = turn().await;
    let site = Site::new("init-beside-start")?;
    for node in site.three().await? {
        node.stop().await?;
    }
    let join = site.join(3);
    let _empty = [site.start("empty1", 0, &[&join])?, site.start("empty2", 1, &[&join])?];
    // With a clock that is behind its last timestamp, the member remains in its start.
    let _third = site.start("n3", 2, &[&join, "--clock-skew-ms=-600000"])?;
    site.reports(2, "waits until the clock catches up").await?;
    let init = site.cli(0).run("init --wait 30s", b"").await?;
    let error = String::from_utf8(init.stderr)?;
    ensure!(!init.status.success() && error.contains("already belongs to a cluster"), "{error}");
    for node in 0..2 {
        let status = site.reports(node, "looking for its cluster").await?;
        ensure!(!status.contains("latitude init"), "{status}");
    }
    site.dir.discard();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_cluster_stops_for_good_when_a_member_of_the_first_connects() -> Result<()> {
    let _turn = turn().await;
    let site = Site::new("second-called")?;
    for node in site.three().await? {
        node.stop().await?;
    }
    let stray = site.start("stray", 0, &[])?;
    stray.serves().await?;
    site.cli(0).ok("put seat ben").await?;
    let second = site.start("n2", 1, &[&site.join(3)])?;
    let printed = stray.refused().await?;
    ensure!(printed.contains("Mount the store of n1"), "{printed}");

    // The store remembers the claim while no member runs.
    second.stop().await?;
    site.start("stray", 0, &[])?.refused().await?;
    site.start("stray", 0, &[&site.join(3)])?.refused().await?;

    // Its data is available at another address, and it can return from there.
    for node in [2, 0] {
        let moved = site.start("stray", node, &[])?;
        moved.serves().await?;
        ensure!(site.cli(node).ok("get seat").await? == "ben\n");
        moved.stop().await?;
    }
    site.dir.discard();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_cluster_stops_when_its_join_list_leads_to_the_first() -> Result<()> {
    let _turn = turn().await;
    let site = Site::new("second-polls")?;
    // No member can connect to n1 at the address that it advertises, so only the join list reveals them.
    let advertise = format!("--advertise={}", site.at[0]);
    for node in site.three().await? {
        node.stop().await?;
    }
    let (store, listen) = (site.dir.path().join("stray"), Single::free_address()?);
    let stray = Single::start(&store, listen, &[&advertise])?;
    stray.serves().await?;
    stray.stop().await?;
    let stray = Single::start(&store, listen, &[&advertise, &site.join(3)])?;
    stray.serves().await?;
    let _second = site.start("n2", 1, &[&site.join(3)])?;
    let printed = stray.refused().await?;
    ensure!(printed.contains("Mount the store of n1"), "{printed}");
    site.dir.discard();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removal_that_waits_for_a_node_with_an_empty_store_asks_for_its_volume() -> Result<()> {
    let _turn = turn().await;
    let site = Site::new("empty-leaves")?;
    let [_first, _second, third] = site.three().await?;
    third.stop().await?;
    let _empty = site.start("empty", 2, &[&site.join(3)])?;
    site.reports(0, "n3 runs with an empty store").await?;
    let asks_for_volume = |text: &str| {
        ensure!(text.contains("mount its volume") && !text.contains("forget"), "{text}");
        Ok(())
    };
    asks_for_volume(&site.cli(0).exits(3, "admin node decommission n3").await?.1)?;

    // With a spare node the moves begin, and wait for the old replicas.
    let (store, join) = (site.dir.path().join("n4"), site.join(2));
    let _spare = Single::start(&store, Single::free_address()?, &[&FLAGS[..], &[&join]].concat())?;
    eventually("a move waits for n3", async || {
        asks_for_volume(&site.cli(0).ok("admin moves").await?)
    })
    .await?;
    site.dir.discard();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_store_waits_for_the_old_store_or_for_an_operator() -> Result<()> {
    let _turn = turn().await;
    let site = Site::new("empty-waits")?;
    let [_first, _second, third] = site.three().await?;
    third.stop().await?;
    let empty = site.start("empty", 2, &[&site.join(3)])?;
    for (node, problem) in [(2, "Mount the store of n3"), (0, "n3 runs with an empty store")] {
        let status = site.reports(node, problem).await?;
        ensure!(
            status.contains("discards the causal and eventual writes that only n3 has"),
            "{status}"
        );
    }
    sleep(REPLACED_WITHIN).await;
    ensure!(site.members().await? == [1, 2, 3]);

    empty.stop().await?;
    let third = site.start("n3", 2, &[&site.join(3)])?;
    site.reports(0, "healthy: 3 nodes").await?;

    third.stop().await?;
    let _empty = site.start("empty", 2, &[&site.join(3)])?;
    site.reports(2, "Mount the store of n3").await?;
    let waiting_first = Cli::new(&[site.at[2], site.at[0]], site.dir.path());
    waiting_first.ok("admin node forget n3 --yes").await?;
    site.reports(2, "healthy: 3 nodes").await?;
    ensure!(site.members().await? == [1, 2, 4]);
    site.dir.discard();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_store_of_another_member_replaces_no_node() -> Result<()> {
    let _turn = turn().await;
    let site = Site::new("wrong-volume")?;
    let [_first, second, third] = site.three().await?;
    second.stop().await?;
    third.stop().await?;
    let flags = [&site.join(3), "--replace-store"];
    let swapped = site.start("n3", 1, &flags)?;
    swapped.serves().await?;
    sleep(REPLACED_WITHIN).await;
    ensure!(site.members().await? == [1, 2, 3]);

    swapped.stop().await?;
    let _nodes = [site.start("n2", 1, &flags)?, site.start("n3", 2, &flags)?];
    site.reports(0, "healthy: 3 nodes").await?;
    site.dir.discard();
    Ok(())
}
