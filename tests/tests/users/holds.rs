//! The state of a consumer makes the cluster keep deletions, so its writer must be allowed to read those keys.

use anyhow::{Result, ensure};
use latitude_client::{Commit, Level, Reason, Transaction};
use latitude_tests::eventually;

use super::{HOUR, Secured, refused};

/// The stored state of a consumer that has no position yet.
fn state(keyspace: &str, prefix: &str) -> Vec<u8> {
    let field = |tag: u8, text: &str| [&[tag, text.len() as u8], text.as_bytes()].concat();
    [field(0x0a, keyspace), field(0x12, prefix)].concat()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_state_of_a_consumer_needs_the_right_to_read_its_prefix() -> Result<()> {
    let cluster = Secured::start_in("holds", &["eu"], &[]).await?;
    for line in [
        "admin role create runner --allow read,write --keyspace consumers",
        "admin role create reader --allow read --keyspace default --prefix k --max-level causal",
        "admin role create operator --allow admin",
        "admin user create ada --role runner --role reader",
        "admin user create shop.example.com --role runner --role operator",
    ] {
        cluster.root(line, "")?;
    }
    let client = cluster.at(0, Some("ada"))?.build();
    let keys = client.keyspace("consumers").with_level(Level::Strict);
    ensure!(keys.try_campaign("mail/lock", "ada", HOUR).await?.is_some());

    for value in [state("default", ""), state("default", "j"), state("future", "k")] {
        let write = || Transaction::new().put("mail/note", "").put("mail/state", value.clone());
        for result in [
            keys.put("mail/state", value.clone()).await.map(drop),
            keys.put_if_absent("mail/state", value.clone()).await.map(drop),
            keys.try_campaign("mail/state", value.clone(), HOUR).await.map(drop),
            keys.transact(write()).await.map(drop),
            client.commit(Commit::new().on(&keys, write())).await.map(drop),
        ] {
            refused(result, Reason::PermissionDenied, "may not read")?;
        }
        keys.put("mail/note", value).await?;
    }
    keys.put("mail/state", state("default", "k1")).await?;

    // An operator restores the states of all consumers.
    let operator = cluster.at(0, Some("shop.example.com"))?.build();
    operator.keyspace("consumers").put("mail/state", state("default", "")).await?;
    keys.delete("mail/state").await?;
    a_position_holds_nothing_outside_the_prefix(&cluster).await?;
    cluster.fixture.passed();
    Ok(())
}

async fn a_position_holds_nothing_outside_the_prefix(cluster: &Secured) -> Result<()> {
    let root = cluster.at(0, Some("root"))?.build();
    let watch = root.keyspace("default").watch("j").await?;
    let position = watch.position().as_bytes().to_vec();
    let tag_and_length = vec![0x1a, position.len() as u8 | 0x80, (position.len() >> 7) as u8];
    for prefix in ["j", "k"] {
        let value = [state("default", prefix), tag_and_length.clone(), position.clone()].concat();
        root.keyspace("consumers").put(format!("{prefix}/state"), value).await?;
    }
    eventually("only the consumer of j has a hold", async || {
        let consumers = root.admin().status().await?.consumers;
        let holds = ["j", "k"].map(|name| {
            let consumer = consumers.iter().find(|consumer| consumer.name == name);
            consumer.map(|consumer| consumer.hold_left_ms > 0)
        });
        ensure!(holds == [Some(true), Some(false)], "{consumers:?}");
        Ok(())
    })
    .await
}
