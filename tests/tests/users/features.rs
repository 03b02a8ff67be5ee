//! The rights and rate limits of locks, watches and calls on several keys.

use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use latitude_client::Reason::{PermissionDenied, RateLimited, Unauthenticated};
use latitude_client::{Commit, Level, Operation, Scan, Transaction, wire as v1};
use latitude_rpc::net;
use latitude_tests::fixture::TIMEOUT;
use latitude_tests::{eventually, raw};

use crate::calls::{
    LOCK_TTL_MS, Node, Watch, check_span, ensure_refused, execute, get_many, lock, on_lock, renew,
    span, transact, unlock,
};
use crate::users::Secured;

#[tokio::test(flavor = "multi_thread")]
async fn locks_watches_and_several_keys_obey_rights_and_limits() -> Result<()> {
    let it = Secured::start("features", &[]).await?;
    it.root("admin role create reader --allow read --prefix g/r", "")?;
    it.root("admin role create writer --allow write --prefix g/w", "")?;
    it.root("admin user create ada --role app --role reader --role writer", "")?;
    let connect = |name| -> Result<Node> {
        Ok(Node::new(net::channel(Arc::new(it.tls(name)?), &it.address(0), TIMEOUT)?))
    };
    let (ada, root) = (connect(Some("ada"))?, connect(Some("root"))?);
    let anonymous = Watch::open(&connect(None)?, span("k", "l")).await;
    ensure_refused("a watch without a login", anonymous, Unauthenticated)?;
    each_key_needs_its_right(&it, &ada).await?;
    a_report_needs_the_right_to_read(&it, &ada).await?;
    a_commit_needs_rights_in_each_keyspace(&it).await?;
    a_scan_needs_rights_only_in_the_ranges_that_it_reaches(&it).await?;
    let fence = only_an_allowed_lock_creates_the_keyspace(&it, &ada).await?;
    a_cache_ends_with_its_right(&it, &root).await?;
    a_watch_ends_with_its_right(&it, &ada, &root).await?;
    a_watch_waits_for_bandwidth(&it, &ada, &root).await?;
    a_query_needs_its_span_and_pays_for_the_rows_that_it_reads(&it, &ada).await?;
    keys_use_up_the_rate_and_renewals_pass(&it, &ada, fence).await?;
    it.fixture.passed();
    Ok(())
}

async fn each_key_needs_its_right(it: &Secured, ada: &Node) -> Result<()> {
    let grouped = v1::CreateKeyspaceRequest {
        name: "grouped".into(),
        group_separator: "/".into(),
        ..Default::default()
    };
    it.at(0, Some("root"))?.build().admin().create_keyspace(grouped).await?;
    eventually("the node knows the keyspace", async || {
        Ok(execute(ada, "grouped", get_many(&["k", "g/r"])).await?)
    })
    .await?;
    let persist =
        |key: &'static str| v1::command::Operation::Persist(v1::Persist { key: key.into() });
    for (what, operation) in [
        ("a persist without `read`", persist("g/w")),
        ("a persist without `write`", persist("g/r")),
        ("a read of a key that is not the first", get_many(&["k", "g/w"])),
        ("a condition without `read`", transact(&["g/r", "g/w"], &["g/w"])),
        ("a write without `write`", transact(&["g/r"], &["g/w", "g/r"])),
    ] {
        ensure_refused(what, execute(ada, "grouped", operation).await, PermissionDenied)?;
    }
    execute(ada, "grouped", transact(&["g/r"], &["g/w"])).await?;
    let wide = execute(ada, "", check_span("g/r", "g/t")).await;
    ensure_refused("a span that leaves its prefix", wide, PermissionDenied)?;
    execute(ada, "", check_span("g/r", "g/s")).await?;
    Ok(())
}

async fn a_commit_needs_rights_in_each_keyspace(cluster: &Secured) -> Result<()> {
    cluster.root("admin keyspace create sums --type counter", "")?;
    let client = cluster.at(0, Some("ada"))?.build();
    let (grouped, sums) = (client.keyspace("grouped"), client.keyspace("sums"));
    let first =
        Commit::new().on(&grouped, Transaction::new().if_absent("k-order").put("k-order", "v"));
    let add = |key: &str| Transaction::new().write(Operation::add(key, 1));
    let bounded = Transaction::new().write(Operation::add_within("g/w", 1, Some(0), None));
    for denied in [add("g/r"), bounded, Transaction::new().if_absent("g/w")] {
        let result = client.commit(first.clone().on(&sums, denied)).await;
        ensure!(result.as_ref().is_err_and(|error| error.reason == PermissionDenied), "{result:?}");
    }
    // The error of an add to a register reveals whether it holds an integer.
    let result = client.commit(Commit::new().on(&grouped, add("g/w"))).await;
    ensure!(result.as_ref().is_err_and(|error| error.reason == PermissionDenied), "{result:?}");
    ensure!(client.commit(first.on(&sums, add("g/w").if_absent("g/r"))).await?.value.is_applied());
    Ok(())
}

async fn a_report_needs_the_right_to_read(cluster: &Secured, ada: &Node) -> Result<()> {
    cluster.root("admin keyspace create sets --type set", "")?;
    let alone_and_in_transaction = |report: bool| {
        let edit =
            v1::Edit { key: "g/w".into(), add: vec!["a".into()], report, ..Default::default() };
        let operation = Some(v1::transact_write::Operation::Edit(edit.clone()));
        let writes = vec![v1::TransactWrite { ttl_ms: None, operation }];
        let transaction = v1::Transact { conditions: Vec::new(), writes };
        [v1::command::Operation::Edit(edit), v1::command::Operation::Transact(transaction)]
    };
    for operation in alone_and_in_transaction(false) {
        eventually("an edit needs only `write`", async || {
            Ok(execute(ada, "sets", operation.clone()).await?)
        })
        .await?;
    }
    for operation in alone_and_in_transaction(true) {
        ensure_refused(
            "a report without `read`",
            execute(ada, "sets", operation).await,
            PermissionDenied,
        )?;
    }
    Ok(())
}

async fn a_scan_needs_rights_only_in_the_ranges_that_it_reaches(cluster: &Secured) -> Result<()> {
    cluster.root("admin keyspace create halves", "")?;
    cluster.root("admin range split l --keyspace halves", "")?;
    cluster.root("put k1 v --keyspace halves", "")?;
    eventually("the first page is served", async || {
        let keys = cluster.at(0, Some("ada"))?.build().keyspace("halves");
        ensure!(keys.scan(Scan::span("k", "z").limit(1)).await?.value.rows.len() == 1);
        let all = keys.scan(Scan::span("k", "z")).await;
        ensure!(
            all.is_err_and(|error| error.reason == PermissionDenied),
            "the second range was read"
        );
        Ok(())
    })
    .await
}

/// Returns the fence of the lock `k`.
async fn only_an_allowed_lock_creates_the_keyspace(it: &Secured, ada: &Node) -> Result<u64> {
    for key in ["g/r", "g/w"] {
        let taken = execute(ada, "", lock(key, LOCK_TTL_MS)).await;
        ensure_refused("a lock with one of its two rights", taken, PermissionDenied)?;
    }
    ensure!(!it.root("admin keyspace list", "")?.contains("locks"));
    let taken = on_lock(ada, lock("k", LOCK_TTL_MS)).await?;
    ensure!(taken.applied && it.root("admin keyspace list", "")?.contains("locks"));
    let released = execute(ada, "", unlock("g/w", taken.fence)).await;
    ensure_refused("a release without `read`", released, PermissionDenied)?;
    Ok(taken.fence)
}

async fn a_cache_ends_with_its_right(it: &Secured, root: &Node) -> Result<()> {
    execute(root, "default", raw::put("g/r9", "secret")).await?;
    let keys = it.at(0, Some("ada"))?.build().keyspace("default").with_level(Level::Eventual);
    let cached = keys.cached("g/r9").await?;
    eventually("the cache serves the key", async || {
        let answer = cached.get("g/r9").await?;
        ensure!(answer.value.is_some() && answer.receipt.is_some_and(|it| it.is_cached()));
        Ok(())
    })
    .await?;
    it.root("admin user revoke ada reader", "")?;
    let ended = eventually("the cache ends", async || {
        cached.cache_stats().and_then(|it| it.ended).context("it runs")
    })
    .await?;
    ensure!(ended.reason == PermissionDenied, "{ended:?}");
    ensure!(cached.get("g/r9").await.is_err_and(|error| error.reason == PermissionDenied));
    it.root("admin user grant ada reader", "")?;
    eventually("the right is back", async || Ok(keys.get("g/r9").await?)).await.map(drop)
}

async fn a_watch_ends_with_its_right(it: &Secured, ada: &Node, root: &Node) -> Result<()> {
    ensure_refused("a wider span", Watch::open(ada, span("k", "m")).await, PermissionDenied)?;
    ensure_refused("`write` alone", Watch::open(ada, span("g/w", "g/x")).await, PermissionDenied)?;
    // The next three watches share their polls, which the second one starts.
    let _first = Watch::established(root, span("g/r1", "g/r2")).await?;
    let written = Watch::established(ada, span("g/r1", "g/r2")).await?;
    let mut of_root = Watch::established(root, span("g/r1", "g/r2")).await?;
    let idle = Watch::established(ada, span("g/r2", "g/r3")).await?;
    let mut kept = Watch::established(ada, span("k", "l")).await?;
    it.root("admin user revoke ada reader", "")?;
    for key in ["g/r1", "k"] {
        execute(root, "default", raw::put(key, "v")).await?;
    }
    for watch in [written, idle] {
        let error = watch.end().await?;
        ensure!(error.reason == PermissionDenied, "{error:?}");
    }
    of_root.until(|frame| !frame.events.is_empty()).await?;
    kept.until(|frame| !frame.events.is_empty()).await.map(drop)
}

async fn a_watch_waits_for_bandwidth(it: &Secured, ada: &Node, root: &Node) -> Result<()> {
    let has_event = |frame: &v1::WatchFrame| !frame.events.is_empty();
    // With this many watches, the shared polls have room for the large value.
    let mut unlimited = Vec::new();
    for _ in 0..8 {
        unlimited.push(Watch::established(root, span("k", "l")).await?);
    }
    let mut watch = Watch::established(ada, span("k", "l")).await?;
    it.root("admin user set ada --bandwidth 1000/600m", "")?;
    // The debt reaches the limit's home in the background, so a second large value may still pass.
    eventually("the watch sends only heartbeats", async || {
        execute(root, "default", raw::put("k", vec![7; 40_000])).await?;
        for _ in 0..2 {
            ensure!(!has_event(&watch.next().await?), "an event was sent");
        }
        Ok(())
    })
    .await?;
    execute(root, "default", raw::put("k0", "v")).await?;
    for watch in &mut unlimited {
        watch.until(|frame| frame.events.iter().any(|event| event.key == "k0")).await?;
    }
    it.root("admin user set ada --bandwidth none", "")?;
    watch.until(has_event).await.map(drop)
}

async fn a_query_needs_its_span_and_pays_for_the_rows_that_it_reads(
    it: &Secured,
    ada: &Node,
) -> Result<()> {
    let count = async |end: &'static str| {
        let scan = v1::Scan { start: "k".into(), end: Some(end.into()), ..Default::default() };
        let query =
            v1::Query { scan: Some(scan), filter: Vec::new(), reduce: Some(Default::default()) };
        execute(ada, "default", v1::command::Operation::Query(query)).await
    };
    ensure_refused("a wider span", count("m").await, PermissionDenied)?;
    count("l").await?;
    // The key `k` has 40,000 bytes. Without them, the limit would allow more counts than the test makes.
    it.root("admin user set ada --bandwidth 200000/600m", "")?;
    eventually("the bandwidth is used up", async || {
        ensure_refused("a count", count("l").await, RateLimited)
    })
    .await?;
    it.root("admin user set ada --bandwidth none", "").map(drop)
}

async fn keys_use_up_the_rate_and_renewals_pass(
    it: &Secured,
    ada: &Node,
    fence: u64,
) -> Result<()> {
    let mut minutes = 600;
    eventually("six keys are served", async || {
        minutes += 1;
        it.root(&format!("admin user set ada --rate 6/{minutes}m"), "")?;
        execute(ada, "grouped", get_many(&["k1", "k2", "k3"])).await?;
        execute(ada, "grouped", transact(&["k/1"], &["k/1", "k/2"])).await?;
        Watch::open(ada, span("k", "l")).await?;
        ensure_refused("a seventh", execute(ada, "", raw::get("k")).await, RateLimited)
    })
    .await?;
    ensure_refused("a watch", Watch::open(ada, span("k", "l")).await, RateLimited)?;
    ensure_refused("a lock", execute(ada, "", lock("k2", LOCK_TTL_MS)).await, RateLimited)?;
    ensure!(on_lock(ada, renew("k", fence)).await?.applied, "the renewal failed");
    ensure!(on_lock(ada, unlock("k", fence)).await?.applied, "the release failed");
    Ok(())
}
