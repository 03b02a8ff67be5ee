//! The replies to a batch stay within `--memory`.

use anyhow::{Context, Result, ensure};
use latitude_tests::fixture::RunDir;
use latitude_tests::single::Single;
use serde_json::json;

use super::single;

const KEYS: usize = 64;

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc")]
async fn a_batch_of_large_reads_stays_within_the_memory_limit() -> Result<()> {
    let dir = RunDir::new("http-memory")?;
    let flags = ["--memory", "256MiB"];
    let (node, api) = single(&dir, &flags).await?;
    for key in 0..KEYS {
        api.json(&format!("PUT /kv/default/{key} {}", "v".repeat(500_000))).await?;
    }
    api.json("PUT /kv/default/small v").await?;
    // With an empty cache, the reads run in parallel.
    let address = node.address();
    node.stop().await?;
    let mut node = Single::start(&dir.path().join("store"), address, &flags)?;
    node.serves().await?;
    // The small values lower the connection's estimate first. They also fit after large ones that do not.
    for (large, fitting) in [(0, 1024), (1000, 41 + 24)] {
        let key =
            |read: usize| if read < large { (read % KEYS).to_string() } else { "small".into() };
        let reads: Vec<_> =
            (0..1024).map(|read| json!({ "key": key(read), "get": true })).collect();
        let statuses = api.batch("strict", &reads, "").await?;
        let count = |wanted| statuses.iter().filter(|status| **status == wanted).count();
        let status = std::fs::read_to_string(format!("/proc/{}/status", node.process().pid()))?;
        let peak =
            status.lines().find_map(|line| line.strip_prefix("VmHWM:")).context("no VmHWM")?;
        ensure!(peak.trim_end_matches("kB").trim().parse::<usize>()? < 256 << 10, "{peak}");
        ensure!((count(200), count(413)) == (fitting, 1024 - fitting), "{statuses:?}");
    }
    node.stop().await?;
    dir.discard();
    Ok(())
}
