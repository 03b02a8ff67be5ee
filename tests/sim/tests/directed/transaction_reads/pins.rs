//! A long read that begins beside an open transaction.

use anyhow::Result;
use latitude_client::{Keyspace, Level, Scan};
use latitude_sim::workload::KEYSPACE;

use super::super::script::layout;
use super::{TRANSFER, half_finished, with_slow_link};

/// Reads one row at a time, so that the first page ends before the locked key.
async fn export(keys: Keyspace) -> Result<String> {
    let (mut values, mut next) = (Vec::new(), Some(Scan::all().at_one_moment().limit(1)));
    while let Some(scan) = next {
        let page = Box::pin(keys.scan(scan)).await?.value;
        values.extend(page.rows.iter().map(|row| row.value.escape_ascii().to_string()));
        next = page.next;
    }
    Ok(values.join(" "))
}

#[test]
fn a_pin_waits_for_the_rest_of_a_transaction() {
    for level in [Level::Strict, Level::Sequential] {
        with_slow_link(layout(41, 3), async move |script, nodes| {
            // Any other node would wait for the slow link, and begin the read after the transaction's end.
            let keys = script.host.client_behind(nodes.a).keyspace(KEYSPACE).without_session();
            for key in ["b", "c"] {
                keys.clone().with_level(Level::Strict).put(key, "-").await?;
            }
            let check = async || {
                assert_eq!(export(keys.clone().with_level(level)).await?, "new - - new", "{level}");
                Ok(())
            };
            half_finished(script, nodes, TRANSFER, check).await
        });
    }
}
