//! A leader whose disk is full gives its range to a voter with space, instead of rejecting writes.

use anyhow::ensure;
use latitude_client::{Level, Reason};
use tokio::time::sleep;

use super::super::super::script::{SECOND, layout, play, put, split_at};
use super::super::ensure_refused;

#[test]
fn a_full_leader_rejects_a_log_write_only_if_no_voter_takes_its_range() {
    play(layout(14, 3), split_at(&[]), async |script| {
        let [leader, second, third] = script.nodes_of("k").await?;
        script.on(move |cluster| cluster.set_free_space(leader, 1 << 20)).await;
        let began = script.host.now();
        while script.host.now() - began < 3 * SECOND {
            script.send(leader, Level::Strict, put("k", "v")).await?;
        }
        ensure!(script.nodes_of("k").await?[0] != leader);

        // Until their next reports, each of the other two takes the other one for a successor.
        script
            .on(move |cluster| {
                [second, third].into_iter().for_each(|node| cluster.set_free_space(node, 1 << 20))
            })
            .await;
        let began = script.host.now();
        let refused = loop {
            ensure!(script.host.now() - began < 6 * SECOND, "no write is rejected");
            let sent = script.send(leader, Level::Strict, put("k", "v")).await;
            if sent.is_err() {
                break sent;
            }
        };
        ensure_refused(&refused, Reason::DiskFull)?;
        sleep(3 * SECOND).await;
        let leader = script.nodes_of("k").await?[0];
        let sent = script.host.now();
        ensure_refused(&script.send(leader, Level::Strict, put("k", "v")).await, Reason::DiskFull)?;
        ensure!(script.host.now() - sent < SECOND / 5, "the write has waited for no successor");
        Ok(())
    });
}
