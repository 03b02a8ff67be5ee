//! A node stays within `--memory` while it accepts causal writes without a quorum.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use latitude_client::{Client, Error, Keyspace, Level, Reason, wire};
use latitude_testbed::Node;
use latitude_tests::fixture::TIMEOUT;
use latitude_tests::{Fixture, eventually};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

/// The writes in flight.
const CLIENTS: usize = 32;
/// The ranges of one keyspace. A busy machine cannot create many more in one call.
const KEYSPACE_RANGES: usize = 100;

/// A load on three nodes.
struct Load {
    memory_mib: usize,
    ranges: usize,
    /// The strict writes to each range before two nodes are killed.
    strict_writes: usize,
    value_len: usize,
    /// The timeout of a causal write. The SDK retries a refused write for this long.
    timeout_s: u64,
}

/// The results at the remaining node.
struct Outcome {
    /// The bytes of the causal writes that it accepted before the first refusal.
    accepted: usize,
    refusal: Error,
    /// Its peak resident memory.
    peak_mib: usize,
}

impl Load {
    async fn start(&self) -> Result<Fixture> {
        let memory = format!("{}MiB", self.memory_mib);
        let flags = ["--memory", &memory, "--auto-split", "false"];
        let fixture =
            Fixture::start("memory", |builder| builder.without_wan().flags(flags)).await?;
        for first in (0..self.ranges).step_by(KEYSPACE_RANGES) {
            let others = first + 1..self.ranges.min(first + KEYSPACE_RANGES);
            let request = wire::CreateKeyspaceRequest {
                name: format!("k{}", first / KEYSPACE_RANGES),
                split_at: others.map(|range| format!("{range:05}").into()).collect(),
                ..Default::default()
            };
            fixture.client("eu").admin().create_keyspace(request).await?;
        }
        Ok(fixture)
    }

    /// Makes the write with this number. Writes go to the ranges in turn, and have random values.
    async fn put(&self, keyspaces: &[Keyspace], write: usize) -> Result<(), Error> {
        let (range, mut value) = (write % self.ranges, vec![0; self.value_len]);
        SmallRng::seed_from_u64(write as u64).fill_bytes(&mut value);
        keyspaces[range / KEYSPACE_RANGES].put(format!("{range:05}/{write}"), value).await.map(drop)
    }

    fn keyspaces(&self, client: &Client, level: Level, timeout: Duration) -> Vec<Keyspace> {
        let keyspace = |number| {
            let keyspace = client.keyspace(format!("k{number}")).without_session();
            keyspace.with_level(level).with_timeout(timeout)
        };
        (0..self.ranges.div_ceil(KEYSPACE_RANGES)).map(keyspace).collect()
    }

    /// Waits until the first node accepts causal writes for every range. A new replica needs a quorum for that,
    /// and it serves causal reads from the same moment.
    async fn wait_until_admitted(&self, fixture: &Fixture) -> Result<()> {
        let first = fixture.number(0).await?;
        for range in 0..self.ranges {
            eventually("the first node serves causal reads", async || {
                // A new client, because a client avoids a replica that has refused it.
                let causal = self.keyspaces(&fixture.client("eu"), Level::Causal, TIMEOUT);
                let got = causal[range / KEYSPACE_RANGES].get(format!("{range:05}/")).await?;
                let node = got.receipt.context("the reply has no receipt")?.node;
                ensure!(node.0 == first, "served by {node}");
                Ok(())
            })
            .await?;
        }
        Ok(())
    }

    /// Writes every range, kills two nodes, and sends causal writes to the third until it refuses one.
    async fn run(&self, fixture: &Fixture) -> Result<Outcome> {
        let client = fixture.client("eu");
        let strict = self.keyspaces(&client, Level::Strict, TIMEOUT);
        let writes = stream::iter(0..self.ranges * self.strict_writes);
        writes
            .map(|write| self.put(&strict, write))
            .buffer_unordered(CLIENTS)
            .try_collect::<()>()
            .await?;

        self.wait_until_admitted(fixture).await?;
        fixture.cluster().node(1).kill9().await?;
        fixture.cluster().node(2).kill9().await?;
        let causal = self.keyspaces(&client, Level::Causal, Duration::from_secs(self.timeout_s));
        let writes = stream::iter(0..(self.memory_mib << 20) / self.value_len);
        let mut results = writes.map(|write| self.put(&causal, write)).buffer_unordered(CLIENTS);
        let (mut accepted, mut timed_out) = (0, None);
        while let Some(result) = results.next().await {
            match result {
                Ok(()) => accepted += self.value_len,
                // On a busy machine, the deadline can cut the last attempt of a write short.
                Err(error) if error.reason != Reason::UnfoldedQuota || error.may_have_applied() => {
                    timed_out = Some(error);
                }
                Err(refusal) => {
                    ensure!(refusal.message.contains("its limit for all ranges"), "{refusal}");
                    ensure!(refusal.retry_after.is_some(), "{refusal:?}");
                    let peak_mib = peak_mib(fixture.cluster().node(0)).await?;
                    return Ok(Outcome { accepted, refusal, peak_mib });
                }
            }
        }
        bail!("the node accepted {accepted} bytes and refused nothing; last error: {timed_out:?}")
    }
}

async fn peak_mib(node: &Node) -> Result<usize> {
    let pid = node.pid().await.context("the node has exited")?;
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).context("no VmHWM")?;
    Ok(peak.trim_end_matches("kB").trim().parse::<usize>()? >> 10)
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc")]
async fn unfolded_writes_of_all_ranges_share_one_limit_until_the_quorum_is_back() -> Result<()> {
    let load =
        Load { memory_mib: 128, ranges: 8, strict_writes: 1, value_len: 64 << 10, timeout_s: 4 };
    let fixture = load.start().await?;
    let Outcome { accepted, .. } = load.run(&fixture).await?;
    ensure!((15 << 20..=16 << 20).contains(&accepted), "{accepted} bytes, not an eighth");

    fixture.cluster().node(1).restart(TIMEOUT).await?;
    let client =
        Client::builder().seeds([fixture.cluster().node(0).address().to_string()]).region("eu");
    let causal = load.keyspaces(&client.build(), Level::Causal, TIMEOUT);
    eventually("writes are accepted again", async || Ok(load.put(&causal, 0).await?)).await?;
    fixture.passed();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a benchmark of several minutes; see docs/performance.md"]
async fn a_node_with_1000_written_ranges_and_no_quorum_stays_below_512_mib() -> Result<()> {
    let load = Load {
        memory_mib: 512,
        ranges: 1000,
        strict_writes: 8,
        value_len: 64 << 10,
        timeout_s: 30,
    };
    let fixture = load.start().await?;
    let Outcome { accepted, refusal, peak_mib } = load.run(&fixture).await?;
    println!("peak memory: {peak_mib} MiB\naccepted: {} MiB\nthen: {refusal}", accepted >> 20);
    ensure!(peak_mib < load.memory_mib, "the node exceeded its budget");
    fixture.passed();
    Ok(())
}
