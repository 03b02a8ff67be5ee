//! The size of a keyspace reveals the lengths of its rows, so it needs the right to read all of them, or to monitor.

use anyhow::{Context, Result, ensure};
use latitude_client::Reason;
use latitude_tests::eventually;

use crate::users::{Secured, keyspace};

#[tokio::test(flavor = "multi_thread")]
async fn only_a_user_who_may_read_or_monitor_a_keyspace_sees_its_size() -> Result<()> {
    let it = Secured::start_in("sizes", &["eu"], &[]).await?;
    keyspace(it.at(0, Some("root"))?).put("k", vec![0; 7776]).await?;
    for line in [
        "admin keyspace set default --max-size 1KiB",
        "admin role create other --allow write",
        "admin user create ada --role app --role other",
    ] {
        it.root(line, "")?;
    }
    let ada = it.at(0, Some("ada"))?.build();
    let error = eventually("the keyspace is full", async || {
        let root = it.at(0, Some("root"))?.build().admin().keyspaces().await?;
        ensure!(root.iter().any(|keyspace| keyspace.size_bytes == Some(7777)));
        ada.keyspace("default").put("key", "v").await.err().context("it was accepted")
    })
    .await?;
    ensure!(error.reason == Reason::ValueTooLarge && !error.message.contains("7777"), "{error}");
    ensure!(error.is_keyspace_full, "{error:?}");
    // With `app`, she may always read a prefix.
    for (rights, expected) in [
        ("write", None),
        ("monitor", Some(7777)),
        ("read -k other", None),
        ("read -k default", Some(7777)),
    ] {
        it.root(&format!("admin role create other --replace --allow {rights}"), "")?;
        eventually("the new role applies", async || {
            let size =
                ada.admin().keyspaces().await?.iter().find_map(|keyspace| keyspace.size_bytes);
            ensure!(size == expected, "{rights}: {size:?}");
            Ok(())
        })
        .await?;
    }
    it.fixture.passed();
    Ok(())
}
