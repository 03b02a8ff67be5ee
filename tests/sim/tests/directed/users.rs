//! A change of users or roles names the nodes that may still grant the old rights.

use anyhow::{Context, ensure};
use latitude_client::wire::set_user_request::Change;
use latitude_client::wire::{RoleGrant, SetRoleRequest, SetUserRequest};
use latitude_sim::Cluster;
use tokio::time::sleep;

use super::script::{SECOND, layout, play, split_at};

#[test]
fn a_node_that_replies_but_cannot_reach_the_meta_quorum_does_not_confirm_a_change() {
    play(layout(141, 4), split_at(&[]), async |script| {
        let ranges = script.host.client.admin().ranges("").await?;
        let meta = ranges.iter().find(|range| range.keyspace == "(meta)").context("no meta")?;
        let voters = [0, 1, 2].map(|at| meta.replicas[at].node);
        let gateway = (1..=4).find(|node| !voters.contains(node)).context("no other node")?;
        let admin = script.host.client_behind(gateway).admin();
        let role =
            RoleGrant { name: "app".into(), rights: vec!["read".into()], ..Default::default() };
        let role = |remove| SetRoleRequest { role: Some(role.clone()), remove, replace: false };
        let user = |change: Change| SetUserRequest {
            name: "ada".into(),
            change: change.into(),
            ..Default::default()
        };
        ensure!(admin.change_role(role(false)).await?.unconfirmed_nodes.is_empty());
        ensure!(admin.change_user(user(Change::Create)).await?.unconfirmed_nodes.is_empty());

        let [cut_off, others @ ..] = voters;
        for other in others {
            script.on(move |cluster| cluster.partition(cut_off, other)).await;
        }
        sleep(10 * SECOND).await;
        ensure!(admin.change_role(role(true)).await?.unconfirmed_nodes == [cut_off]);
        // Like a new password, this change leaves the listed user as it is.
        ensure!(admin.change_user(user(Change::Alter)).await?.unconfirmed_nodes == [cut_off]);
        let again = admin.change_role(role(true)).await.err().context("the role exists")?;
        ensure!(again.message.contains(&format!("(not confirmed by n{cut_off})")), "{again}");

        script.on(Cluster::heal).await;
        sleep(10 * SECOND).await;
        let again = admin.change_role(role(true)).await.err().context("the role exists")?;
        ensure!(again.message.contains("(confirmed by every node)"), "{again}");
        Ok(())
    });
}
