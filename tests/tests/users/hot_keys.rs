//! Keys are data: the right to monitor does not show them.

use anyhow::{Result, ensure};
use latitude_tests::eventually;

use crate::users::{Secured, keyspace};

#[tokio::test(flavor = "multi_thread")]
async fn a_hot_key_is_named_only_to_a_user_who_may_read_it() -> Result<()> {
    let it = Secured::start("hot-keys", &["--hot-rate", "10", "--load-window", "4s"]).await?;
    it.root("admin role create watcher --allow monitor", "")?;
    it.root("admin user create ada --role app --role watcher", "")?;
    let (root, ada) = (keyspace(it.at(0, Some("root"))?), it.at(0, Some("ada"))?.build().admin());
    eventually("one key is named and one is hidden", async || {
        for key in ["k", "secret"].repeat(20) {
            root.get(key).await?;
        }
        let mut keys: Vec<_> = ada.load("", 0).await?.keys.into_iter().map(|hot| hot.key).collect();
        keys.sort();
        ensure!(keys == [None, Some("k".into())], "{keys:?}");
        Ok(())
    })
    .await?;
    // Nor may such a user silence the alert for a backup.
    let keyspace_ids =
        ada.export_keyspaces().await?.iter().map(|keyspace| keyspace.keyspace_id).collect();
    let backup = latitude_client::wire::RecordBackupRequest {
        place: "b".into(),
        keyspace_ids,
        ..Default::default()
    };
    super::refused(
        ada.record_backup(backup).await,
        latitude_client::Reason::PermissionDenied,
        "`read`",
    )?;
    it.fixture.passed();
    Ok(())
}
