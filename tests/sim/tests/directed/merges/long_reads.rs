//! Pins, moments and lives that begin before a merge and end after it.

use super::*;

const KEYS: [&str; 4] = ["a", "b", "x", "y"];

async fn put_all(script: &Script, value: &'static str) -> Result<()> {
    for key in KEYS {
        script.strict().put(key, value).await?;
    }
    // The followers apply the writes.
    sleep(SECOND).await;
    Ok(())
}

#[test]
fn the_pages_of_an_export_show_one_moment_across_a_merge() {
    for level in [Level::Strict, Level::Sequential] {
        play(layout(40, 3), split_at(&["m"]), async move |script| {
            put_all(script, "old").await?;
            let keys = script.strict().with_level(level);
            let first = Box::pin(keys.scan(Scan::all().at_one_moment().limit(1))).await?.value;
            script.merge("a").await?;
            put_all(script, "new").await?;
            // The halves retire.
            sleep(10 * SECOND).await;
            let (mut rows, mut next) = (first.rows, first.next);
            while let Some(scan) = next {
                let page = Box::pin(keys.scan(scan)).await?.value;
                rows.extend(page.rows);
                next = page.next;
            }
            ensure!(rows.len() == 4 && rows.iter().all(|row| row.value == "old"), "{rows:?}");
            Ok(())
        });
    }
}

#[test]
fn a_reading_function_sees_its_moment_after_a_merge_or_runs_again() {
    play(layout(41, 3), split_at(&["m"]), async |script| {
        put_all(script, "old").await?;
        let read = async |key: &'static str, moment| {
            let get = Operation::GetMany(wire::GetMany { keys: vec![key.into()] });
            let command = wire::Command { moment: Some(moment), ..command(Level::Strict, get) };
            let reply = script.host.send(1, command).await?;
            let value = match reply.result {
                Some(wire::reply::Result::GetMany(many)) => {
                    many.results.into_iter().find_map(|found| found.value)
                }
                _ => None,
            };
            anyhow::Ok((value, reply.moment.context("no moment")?))
        };
        let (_, begun) = read("a", bytes::Bytes::new()).await?;
        put_all(script, "before").await?;
        script.merge("a").await?;
        script.strict().put("b", "after").await?;
        for key in KEYS {
            let (value, moment) = read(key, begun.moment.clone()).await?;
            ensure!(moment.run_again || value.as_deref() == Some(b"old"), "{key} is {value:?}");
        }
        Ok(())
    });
}

#[test]
fn sets_that_expire_during_a_merge_end_and_leave_no_hidden_content() {
    let sets =
        wire::CreateKeyspaceRequest { r#type: wire::ValueType::Set as i32, ..split_at(&["m"]) };
    play(regions(42), sets, async |script| {
        let began = Instant::now();
        for index in 0..20 {
            let key = format!("{}{index}", KEYS[index as usize % 4]);
            let ttl = (8 * SECOND + ms(100 * index)).saturating_sub(began.elapsed());
            script.strict().with_ttl(ttl).set_add(key, "milk").await?;
        }
        sleep((8 * SECOND).saturating_sub(began.elapsed())).await;
        script.merge("a").await?;
        script.until_ranges(1).await?;
        sleep(3 * SECOND).await;
        let left = script.strict().scan_entries(Scan::all()).await?.value.entries;
        ensure!(left.is_empty(), "{left:?}");
        let keeps_none =
            |cluster: &mut Cluster| (1..=3).all(|node| cluster.rows_with_hidden_lives(node) == 0);
        script.until("the hidden content is dropped", keeps_none).await
    });
}
