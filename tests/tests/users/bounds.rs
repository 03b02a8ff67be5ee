//! A range can begin at any stored key, so a user sees only the bounds within its prefixes.

use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use latitude_client::Reason::PermissionDenied;
use latitude_client::{Commit, Level, Scan, Transaction, wire as v1};
use latitude_rpc::net;
use latitude_tests::eventually;
use latitude_tests::fixture::TIMEOUT;

use crate::calls::{Node, Watch, execute, span};
use crate::users::{Secured, keyspace, refused};

#[tokio::test(flavor = "multi_thread")]
async fn a_user_sees_no_bound_outside_its_prefixes_and_still_has_all_routes() -> Result<()> {
    let it = Secured::start_in("bounds", &["eu"], &[]).await?;
    for line in [
        "admin role create more --allow read,write --prefix m",
        "admin role create nested --allow read --prefix k7",
        "admin role create elsewhere --allow read --keyspace other",
        "admin user create ada --role app --role more --role nested --role elsewhere",
        "admin range split b/secret",
        "admin range split k5",
        "admin range split x/secret",
    ] {
        it.root(line, "")?;
    }
    let ada = Node::new(net::channel(Arc::new(it.tls(Some("ada"))?), &it.address(0), TIMEOUT)?);
    let cut = ["", "k", "k5", "l", "m", "n"];
    expect_starts(&ada, "", 0, &cut).await?;
    // The reply is the same on both sides of a hidden bound, so a bisection finds nothing.
    ensure!(locate(&ada, "a", 1).await? == locate(&ada, "c", 1).await?);
    ensure!(locate(&ada, "w", 0).await? == locate(&ada, "y", 0).await?);
    expect_starts(&ada, "k6", 2, &["k5", "l"]).await?;

    let keys = keyspace(it.at(0, Some("ada"))?).with_level(Level::Strict);
    let writes = Transaction::new().put("k1", "v").put("k9", "v").put("m1", "v");
    keys.client().commit(Commit::new().on(&keys, writes)).await?;
    for level in Level::ALL {
        let keys = keys.clone().with_level(level);
        keys.put("k2", "v").await?;
        ensure!(keys.get_many(["k1", "k9", "m1"]).await?.value.iter().all(Option::is_some));
        for scan in [Scan::prefix("k"), Scan::prefix("k").reverse()] {
            ensure!(keys.scan(scan).await?.value.rows.len() == 3, "{level}");
        }
        for key in ["a", "c", "l", "y"] {
            refused(keys.get(key).await, PermissionDenied, "may not read")?;
        }
        refused(keys.scan(Scan::all().reverse()).await, PermissionDenied, "may not read")?;
    }

    let scan = v1::Scan {
        start: "k".into(),
        end: Some("l".into()),
        report_marks: true,
        ..Default::default()
    };
    let page = execute(&ada, "", v1::command::Operation::Scan(scan)).await?;
    let watch = Watch::established(&ada, span("k", "l")).await?;
    let shown = format!("{page:?} {}", watch.position.escape_ascii());
    ensure!(shown.contains("k5") && !shown.contains("secret"), "{shown}");

    // The client has cached the route of a gap, which names another range than that of this key.
    it.root("admin role create wider --allow read,write --prefix y", "")?;
    it.root("admin user grant ada wider", "")?;
    keys.put("y1", "v").await?;
    ensure!(it.root("get y1", "")? == "v");

    it.root("admin role create wider --replace --allow monitor", "")?;
    expect_starts(&ada, "", 0, &["", "b/secret", "k5", "x/secret"]).await?;
    it.fixture.passed();
    Ok(())
}

async fn locate(node: &Node, start: &'static str, limit: u32) -> Result<Vec<v1::RangeLocation>> {
    let request = v1::LocateRequest { start: start.into(), limit, ..Default::default() };
    Ok(node.clone().locate(request).await?.into_inner().ranges)
}

/// Also checks that the ranges are contiguous, and without a limit, that they reach the last key.
async fn expect_starts(node: &Node, from: &'static str, limit: u32, starts: &[&str]) -> Result<()> {
    eventually("the node has the ranges", async || {
        let ranges = locate(node, from, limit).await?;
        let found: Vec<_> = ranges.iter().map(|range| &range.start).collect();
        ensure!(found == starts, "{found:?}");
        ensure!(ranges.windows(2).all(|pair| pair[0].end.as_ref() == Some(&pair[1].start)));
        ensure!(limit > 0 || ranges.last().context("no range")?.end.is_none());
        Ok(())
    })
    .await
}
