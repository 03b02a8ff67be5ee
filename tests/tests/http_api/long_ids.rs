//! The event ids of a watch over many ranges.

use anyhow::{Result, ensure};
use futures::future::try_join_all;
use latitude_client::wire::CreateKeyspaceRequest;
use latitude_tests::fixture::RunDir;

use super::single;

/// The default limit of nginx for a header line.
const HEADER_LEN_MAX: usize = 8_000;

#[tokio::test(flavor = "multi_thread")]
async fn the_id_of_a_queue_with_300_ranges_fits_in_a_header_and_resumes() -> Result<()> {
    let dir = RunDir::new("http-long-ids")?;
    let (node, api) = single(&dir, &[]).await?;
    let bound = |range: u32| format!("job/2026-12-30T10:{range:06}");
    let split_at = (1..300).map(|range| bound(range).into()).collect();
    let client = node.client();
    client
        .admin()
        .create_keyspace(CreateKeyspaceRequest {
            name: "jobs".into(),
            split_at,
            ..Default::default()
        })
        .await?;
    let jobs = client.keyspace("jobs").without_session();
    try_join_all((1..300).map(|range| jobs.delete(bound(range)))).await?;
    jobs.put("job/2027-1", "first").await?;

    let line = "GET /watch/jobs?initial=true";
    let (_, id) = api.watch(line, "", r#""caught_up":true"#).await?;
    ensure!(id.len() < HEADER_LEN_MAX, "the id has {} bytes", id.len());
    jobs.put("job/2027-2", "second").await?;
    let (text, _) = api.watch(line, &id, "second").await?;
    ensure!(!text.contains("first"), "{text}");

    // An SDK continues from the id. Its own positions have the older format, and are ids too.
    let mut watch = jobs.watch("").from(id.parse()?).await?;
    let batch = loop {
        let batch = watch.next().await?;
        if !batch.events.is_empty() {
            break batch;
        }
    };
    ensure!(batch.events.len() == 1, "{batch:?}");
    let long_id = watch.position().to_string();
    ensure!(long_id.len() > HEADER_LEN_MAX, "the position has {} bytes", long_id.len());
    jobs.put("job/2027-3", "third").await?;
    let (text, _) = api.watch(line, &long_id, "third").await?;
    ensure!(!text.contains("second"), "{text}");
    dir.discard();
    Ok(())
}
