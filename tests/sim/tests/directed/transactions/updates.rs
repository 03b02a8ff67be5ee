//! Adds to registers, and writes that keep the expiry. The model of values checks each entry too.

use latitude_client::{Commit, CommitOutcome, Keyspace, Transaction};
use latitude_sim::workload::KEYSPACE;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::*;

const HOUR: Duration = Duration::from_secs(3600);
const ACCOUNTS: [&str; 4] = ["a", "b", "x", "y"];

async fn integer(keyspace: &Keyspace, key: &str) -> Result<i64> {
    Ok(keyspace.get_entry(key).await?.value.context("the key is absent")?.json()?)
}

#[test]
fn both_need_a_finished_upgrade() {
    play(Layout { founding_level: Some(9), ..layout(1, 3) }, split_at(&["m"]), async |script| {
        let put = wire::Put { key: "a".into(), ..Default::default() };
        for write in [increment("a"), Operation::PutKeepingExpiry(put)] {
            ensure_refused(&script.send(1, Level::Strict, write).await, Reason::NotEnabled)?;
        }
        let transfer = commit(vec![add("a", 1), add("x", 1)]);
        ensure_refused(&script.host.send(1, transfer).await, Reason::NotEnabled)
    });
}

#[test]
fn both_see_the_value_and_the_ttl_of_a_causal_put_of_their_session() {
    play(regions(2), split_at(&["m"]), async |script| {
        let own = script.host.client.keyspace(KEYSPACE);
        let (causal, strict) =
            (own.clone().with_level(Level::Causal), own.with_level(Level::Strict));
        for key in ["a", "x"] {
            causal.clone().with_ttl(HOUR).put(key, "41").await?;
        }
        ensure!(strict.add("a", 1).await?.value.sum == Some(42));
        strict.clone().keeping_expiry().put("x", "42").await?;
        for key in ["a", "x"] {
            let entry = strict.get_entry(key).await?.value.context("the key is absent")?;
            ensure!(entry.json::<i64>()? == 42 && entry.expiry.is_some(), "{entry:?}");
        }
        let refused = causal.keeping_expiry().put("x", "0").await;
        ensure!(refused.is_err_and(|error| error.reason == Reason::LevelNotForCondition));
        Ok(())
    });
}

#[test]
fn a_put_keeps_the_expiry_that_its_own_transaction_has_set() {
    play(layout(7, 3), split_at(&["m"]), async |script| {
        let keyspace = &script.strict();
        let (expiring, keeping) =
            (&keyspace.clone().with_ttl(HOUR), &keyspace.clone().keeping_expiry());
        expiring.put("x", "old").await?;
        let function = |tx: latitude_client::Tx| async move {
            tx.put(expiring, "a", "first");
            tx.delete(keyspace, "x");
            for key in ["a", "x"] {
                tx.put(keeping, key, "second");
            }
            Ok(())
        };
        keyspace.transaction(function).await?;
        for (key, expires) in [("a", true), ("x", false)] {
            let entry = keyspace.get_entry(key).await?.value.context("the key is absent")?;
            ensure!(entry.expiry.is_some() == expires, "{entry:?}");
        }
        let refused = keeping.clone().with_ttl(HOUR).add("b", 1).await;
        ensure!(refused.is_err_and(|error| error.reason == Reason::ArgumentInvalid));
        Ok(())
    });
}

/// Moves amounts between random accounts, and counts each transfer in the key `count`. Returns their number.
async fn transfer_at_random(script: &Script, seed: u64) -> Result<i64> {
    let (keyspace, mut random) =
        (script.strict().with_timeout(60 * SECOND), SmallRng::seed_from_u64(seed));
    let mut applied = 0;
    for _ in 0..15 {
        let from = random.random_range(0..4);
        let (to, amount) = ((from + random.random_range(1..4)) % 4, random.random_range(1..15));
        let writes = Transaction::new()
            .write(latitude_client::Operation::add_within(ACCOUNTS[from], -amount, Some(0), None))
            .write(latitude_client::Operation::add(ACCOUNTS[to], amount));
        let outcome = keyspace.commit(Commit::new().on(&keyspace, writes)).await?.value;
        if let CommitOutcome::Applied { .. } = outcome {
            keyspace.add("count", 1).await?;
            applied += 1;
        }
        // These race with the expiry of their key, and with folds.
        let brief = keyspace.clone().with_ttl(ms(random.random_range(1..300)));
        match random.random_range(0..4) {
            0 => drop(brief.with_level(Level::Causal).put("brief", "7").await?),
            1 => drop(brief.keeping_expiry().put("brief", "8").await?),
            2 => drop(brief.add("brief", 1).await?),
            _ => drop(keyspace.add("brief", 1).await?),
        }
    }
    Ok(applied)
}

#[test]
fn transfers_keep_their_total_and_the_expiries_through_a_split_and_a_cut() {
    for seed in 3..6 {
        play(layout(seed, 3), split_at(&["m"]), async move |script| {
            let keyspace = script.strict();
            for key in ACCOUNTS {
                keyspace.clone().with_ttl(HOUR).put(key, "10").await?;
            }
            let clients =
                join_all((0..3).map(|client| transfer_at_random(script, 10 * seed + client)));
            let faults = async {
                script.split("b").await?;
                script.lead("x", 3).await?;
                script.on(|cluster| cluster.isolate(3)).await;
                sleep(3 * SECOND).await;
                script.on(Cluster::heal).await;
                anyhow::Ok(())
            };
            let (applied, faults) = join!(clients, faults);
            faults?;
            let applied = applied.into_iter().sum::<Result<i64>>()?;
            ensure!(applied > 0 && integer(&keyspace, "count").await? == applied);
            let mut total = 0;
            for key in ACCOUNTS {
                let entry = keyspace.get_entry(key).await?.value.context("an account is absent")?;
                let balance: i64 = entry.json()?;
                ensure!(balance >= 0 && entry.expiry.is_some(), "{entry:?}");
                total += balance;
            }
            ensure!(total == 40, "the total is {total}");
            Ok(())
        });
    }
}
