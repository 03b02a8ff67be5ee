//! `latitude recover`.

mod interrupted;
mod load;

use anyhow::{Context, Result, ensure};
use latitude_client::wire::OriginState;
use latitude_client::{Event, Level, NodeId, RangeId, Reason, Session};
use latitude_testbed::{EU, Node};
use latitude_tests::fixture::TIMEOUT;
use latitude_tests::{Fixture, eventually};
use serde_json::Value;

use super::Cli;

/// A cluster in one region, whose nodes the tests name by their ids.
struct Site {
    fixture: Fixture,
    /// The id of each node.
    ids: Vec<u32>,
}

impl Site {
    async fn start(name: &str, nodes: usize) -> Result<Self> {
        let fixture = Fixture::start(name, |builder| {
            builder.nodes_in(&vec![EU; nodes]).without_wan().flags(["--round-trip-max", "20ms"])
        })
        .await?;
        let mut ids = Vec::new();
        for index in 0..nodes {
            ids.push(fixture.number(index).await?);
        }
        Ok(Self { fixture, ids })
    }

    fn node(&self, id: u32) -> &Node {
        self.fixture
            .cluster()
            .node(self.ids.iter().position(|other| *other == id).expect("the node exists"))
    }

    fn cli(&self, ids: &[u32]) -> Cli {
        Cli::new(
            &ids.iter().map(|id| self.node(*id).address()).collect::<Vec<_>>(),
            self.fixture.dir(),
        )
    }

    async fn kill(&self, ids: &[u32]) -> Result<()> {
        for id in ids {
            self.node(*id).kill9().await?;
        }
        Ok(())
    }

    async fn restart(&self, ids: &[u32], flags: &[&str]) -> Result<()> {
        self.kill(ids).await?;
        for id in ids {
            self.node(*id).restart_with(flags, TIMEOUT).await?;
        }
        Ok(())
    }

    /// Restarts the survivors for a recovery from the loss of all other nodes. Returns the preview.
    async fn plan(&self, survivors: &[u32], flags: &str) -> Result<Value> {
        self.restart(survivors, &["--recover"]).await?;
        let lost = self.ids.iter().filter(|id| !survivors.contains(id)).map(|id| format!("n{id}"));
        let lost = lost.collect::<Vec<_>>().join(",");
        self.cli(survivors).json(&format!("recover plan --lost {lost} --out plan{flags}")).await
    }

    /// Applies the plan, and waits until the survivors have folded all local writes.
    async fn apply(&self, survivors: &[u32], flags: &str) -> Result<()> {
        let cli = self.cli(survivors);
        cli.ok(&format!("recover apply plan --accept-loss{flags}")).await?;
        eventually("the lost nodes are sealed and all local writes are folded", async || {
            let client = self.fixture.client(EU);
            for id in survivors {
                let address = self.node(*id).address().to_string();
                let origins = client.origins_at(&address, "").await?;
                let mut origins = origins.origins.iter();
                ensure!(origins.all(|of| survivors.contains(&of.node) || of.state() == OriginState::Sealed));
                let deltas = client.deltas_at(&address, "").await?;
                ensure!(deltas.deltas.iter().all(|of| of.count == 0), "{deltas:?}");
            }
            Ok(())
        })
        .await
    }

    /// Waits until all replicas are compared, and are equal.
    async fn audit(&self, survivors: &[u32], flags: &str) -> Result<()> {
        let (cli, line) = (self.cli(survivors), format!("admin audit{flags}"));
        eventually("the replicas are equal", async || cli.ok(&line).await).await.map(drop)
    }

    /// The nodes with a replica of the range that has a key.
    async fn replicas(&self, keyspace: &str, key: &str) -> Result<(RangeId, Vec<u32>)> {
        let ranges = self.fixture.ranges(keyspace).await?;
        let range =
            ranges.iter().rfind(|range| range.start <= key).context("a range has the key")?;
        Ok((RangeId(range.range_id), range.replicas.iter().map(|replica| replica.node).collect()))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_go_on_with_the_survivor_and_the_old_nodes_are_refused() -> Result<()> {
    let site = Site::start("recover-clients", 3).await?;
    let (cli, client) = (site.cli(&[1]), site.fixture.client(EU));
    let (keys, session) = (client.keyspace("default").with_level(Level::Strict), Session::new());
    keys.clone().with_session(session.clone()).put("kept", "1").await?;
    cli.ok("backup create place").await?;
    cli.ok("admin status --wait 50s").await?;
    let mut watch = keys.watch("").await?;
    let cached = keys.clone().with_level(Level::Sequential).cached("").await?;
    // n1 misses this write, but the watch and the backup have it.
    site.kill(&[1]).await?;
    keys.put("lost", "2").await?;
    watch.barrier().await?;
    site.cli(&[2]).exits(1, "backup create place").await?;
    site.kill(&[2, 3]).await?;

    site.restart(&[1], &[]).await?;
    eventually("the status points to the recovery", async || {
        let (status, _) = cli.exits(1, "admin status").await?;
        ensure!(status.contains("latitude recover plan"), "{status}");
        Ok(())
    })
    .await?;
    let position = watch.position();
    let (_, error) = cli.exits(2, "recover plan --lost n2,n3 --out plan").await?;
    ensure!(error.contains("start it with --recover"), "{error}");
    site.plan(&[1], "").await?;
    std::fs::write(cli.dir.join("notes"), "mine")?;
    let (_, error) = cli.exits(2, "recover plan --lost n2,n3 --out notes").await?;
    ensure!(error.contains("is not a plan"), "{error}");
    // `backup follow` retries after this exit code.
    cli.exits(3, "backup create place").await?;
    let (_, error) = cli.exits(2, "recover plan --lost n2 --out other").await?;
    ensure!(error.contains("also has n3"), "{error}");
    let (preview, _) = cli.exits(2, "recover apply plan").await?;
    ensure!(preview.contains("writes after 2") && preview.contains("revoked rights"), "{preview}");
    site.restart(&[2], &["--recover"]).await?;
    let (_, error) = cli.exits(2, "recover apply plan --accept-loss").await?;
    ensure!(error.contains("n2 is named as lost, but it runs"), "{error}");
    site.kill(&[2]).await?;
    site.apply(&[1], "").await?;
    site.audit(&[1], "").await?;

    let error = keys.get("kept").await.err().context("the client's session has ended")?;
    ensure!(error.reason == Reason::SessionReset, "{error}");
    // The open watch and the cache go on, and bring no old token into the new session.
    let events = watch.barrier().await?;
    ensure!(matches!(&events[..], [Event::Reset { .. }, Event::Put { .. }]), "{events:?}");
    let of_hit = eventually("the cache serves the recovered rows", async || {
        let session = Session::new();
        let got = cached.clone().with_session(session.clone()).get("lost").await?;
        ensure!(got.attempts == 0 && got.value.is_none(), "{got:?}, {:?}", cached.cache_stats());
        Ok(session)
    })
    .await?;
    keys.clone().with_session(of_hit).get("kept").await?;
    ensure!(keys.get("kept").await?.value.is_some() && keys.get("lost").await?.value.is_none());
    let error =
        keys.clone().with_session(session).get("kept").await.err().context("the token is void")?;
    ensure!(error.reason == Reason::TokenForeign, "{error}");
    let events = keys.watch("").from(position).await?.barrier().await?;
    ensure!(matches!(&events[..], [Event::Reset { .. }, Event::Put { .. }]), "{events:?}");
    cli.ok("backup create place").await?;
    cli.ok("restore place -k default --as copy").await?;
    ensure!(cli.ok("export -k copy").await? == "kept\t1\n");

    // The two old nodes have a quorum of the old cluster, and read its directory before n1 refuses them.
    site.kill(&[1]).await?;
    site.restart(&[2, 3], &[]).await?;
    site.cli(&[2]).ok("get lost --timeout 50s").await?;
    site.restart(&[1], &[]).await?;
    for old in [2, 3] {
        let address = site.node(old).address().to_string();
        eventually("the old node quarantines itself", async || {
            ensure!(client.status_of(&address).await?.quarantine.contains("has left the cluster"));
            let (status, _) = site.cli(&[old]).exits(1, "admin status").await?;
            ensure!(
                status.lines().next().is_some_and(|line| line.contains("has left")),
                "{status}"
            );
            Ok(())
        })
        .await?;
    }
    ensure!(keys.get("lost").await?.value.is_none());
    site.kill(&[2, 3]).await?;
    cli.ok(&format!("salvage {} --out rescued", site.node(2).store().display())).await?;
    cli.ok("restore rescued -k default --as rescued").await?;
    ensure!(cli.ok("get lost -k rescued").await? == "2\n");
    site.fixture.passed();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_stops_after_a_recovery_unless_it_may_rescan() -> Result<()> {
    let site = Site::start("recover-consumer", 3).await?;
    let cli = site.cli(&[1]);
    let drain = |flags| format!("consume copy k/ --until-idle{flags} -- cat");
    cli.ok("put k/kept 1").await?;
    ensure!(cli.ok(&drain(" --from-start")).await?.contains("k/kept"));
    cli.ok("admin status --wait 50s").await?;
    site.audit(&[1], "").await?;
    site.kill(&[1]).await?;
    site.cli(&[2]).ok("put k/lost 2 --timeout 50s").await?;
    ensure!(site.cli(&[2]).ok(&drain(" --timeout 50s")).await?.contains("k/lost"));
    site.kill(&[2, 3]).await?;
    site.plan(&[1], "").await?;
    site.apply(&[1], "").await?;

    let (handled, error) = cli.exits(2, &drain("")).await?;
    ensure!(handled.is_empty() && error.contains("--on-reset rescan"), "{handled}{error}");
    ensure!(cli.exits(1, "consumer list").await?.0.contains("may have missed deletions"));
    let handled = cli.ok(&drain(" --on-reset rescan")).await?;
    let events = handled.lines().map(serde_json::from_str).collect::<Result<Vec<Value>, _>>()?;
    ensure!(
        matches!(&events[..], [reset, put] if reset["event"] == "reset" && put["key"] == "k/kept"),
        "{handled}"
    );
    ensure!(cli.ok(&drain("")).await?.is_empty());
    site.fixture.passed();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_parent_a_living_child_and_a_backup_make_a_cluster_without_the_meta_range()
-> Result<()> {
    let site = Site::start("recover-pieces", 7).await?;
    let (all, admin) = (site.cli(&site.ids), site.fixture.client(EU).admin());
    admin.pause_rebalancer(true).await?;
    // A move that began before the pause could bring r1 to a survivor.
    eventually("no replica moves", async || {
        ensure!(admin.moves().await?.moves.iter().all(|status| status.ended_unix_ms > 0));
        Ok(())
    })
    .await?;
    let ranges = admin.ranges("").await?;
    let meta =
        ranges.iter().find(|range| range.range_id == RangeId::META.0).context("r1 is listed")?;
    let mut others =
        site.ids.iter().filter(|id| meta.replicas.iter().all(|replica| replica.node != **id));
    let (old, new) =
        others.next().zip(others.next()).map(|(a, b)| (*a, *b)).context("two nodes lack r1")?;
    let place = async |keyspace: &str, key: &str, on: u32, not_on: u32| {
        eventually("the replica moves", async || {
            let (range, nodes) = site.replicas(keyspace, key).await?;
            if !nodes.contains(&on) {
                let from = nodes.iter().find(|node| **node == not_on).unwrap_or(&nodes[0]);
                admin.move_replica(range, NodeId(*from), NodeId(on), TIMEOUT).await?;
            } else if nodes.contains(&not_on) {
                let free =
                    site.ids.iter().find(|id| !nodes.contains(id)).context("a node is free")?;
                admin.move_replica(range, NodeId(not_on), NodeId(*free), TIMEOUT).await?;
            } else {
                return Ok(());
            }
            anyhow::bail!("{range} was on {nodes:?}")
        })
        .await
    };
    all.ok("admin keyspace create orders --default-level causal").await?;
    place("orders", "a", old, new).await?;
    for key in ["a", "h", "t"] {
        all.ok(&format!("put {key} old -k orders --level strict")).await?;
    }
    all.ok("admin user create ada").await?;
    all.ok("backup create place --users").await?;
    all.ok("admin status --wait 50s").await?;

    // One survivor misses both splits, and the other has only the middle range.
    site.kill(&[old]).await?;
    for key in ["g", "p"] {
        eventually("the range splits", async || Ok(admin.split_range("orders", key).await?))
            .await?;
    }
    for key in ["a", "h", "t"] {
        all.ok(&format!("put {key} new -k orders --level strict")).await?;
    }
    let (middle, nodes) = site.replicas("orders", "h").await?;
    ensure!(nodes.contains(&old));
    // The move cannot finish while the old replica is down.
    drop(
        admin
            .move_replica(middle, NodeId(old), NodeId(new), std::time::Duration::from_secs(1))
            .await,
    );
    eventually("the new replica serves", async || {
        ensure!(site.replicas("orders", "h").await?.1.contains(&new));
        Ok(())
    })
    .await?;
    site.node(new).terminate(TIMEOUT).await?;
    site.kill(&site.ids).await?;

    let survivors = [old, new];
    let nameless = site.plan(&survivors, "").await?;
    ensure!(
        nameless["renamed_keyspaces"][0] == "recovered-16"
            && nameless["directory"]["state"] == "lost",
        "{nameless}"
    );
    let plan = site.plan(&survivors, " --backup place").await?;
    let losses = plan["losses"].as_array().context("there are losses")?;
    let cli = site.cli(&survivors);
    // `default` may or may not have had a replica on a survivor.
    if losses.iter().any(|loss| loss["copy"].is_null()) {
        cli.exits(2, "recover apply plan --accept-loss").await?;
    }
    site.apply(&survivors, " --accept-empty").await?;
    site.audit(&survivors, "").await?;
    let rows = cli.ok("export -k orders --level strict").await?;
    ensure!(rows == "a\told\nh\tnew\nt\told\n", "{rows} after {plan}");
    for line in [
        "put t newer -k orders",
        "put k v",
        "admin range split x -k orders",
        "admin keyspace create more",
    ] {
        eventually(line, async || cli.ok(line).await).await?;
    }
    cli.ok("restore place --only-users").await?;
    ensure!(cli.ok("admin user list").await?.contains("ada"));
    cli.ok("admin status --wait 50s").await?;
    site.fixture.passed();
    Ok(())
}
