//! The counters and histograms of nodes, from `/metrics` and the load report.

use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use latitude_client::Client;
use latitude_client::wire::Latencies;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

const TIMEOUT: Duration = Duration::from_secs(10);
/// Part of the response that a node with TLS gives to plain HTTP.
const TLS_NOTICE: &str = "This node speaks TLS";
/// The layout of [`Latencies`]. The bound is in seconds, and doubles after four buckets.
const REPORT_BUCKETS: usize = 80;
const REPORT_FIRST_BOUND: f64 = 25e-6;

/// A node's counters since it started.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) struct Counts {
    /// Syncs of the store.
    pub(crate) syncs: f64,
    /// Writes that those syncs made durable.
    pub(crate) sync_completions: f64,
    /// Log entries that the node proposed, and the operations in them.
    pub(crate) entries: f64,
    pub(crate) entry_operations: f64,
    /// Sequential reads that had to wait; `None` if the node does not count them.
    pub(crate) waits: Option<f64>,
    /// Requests and frames that the node sent to other nodes; `None` if it does not count them.
    pub(crate) peer_requests: Option<f64>,
    pub(crate) peer_frames: Option<f64>,
}

impl Counts {
    /// Reads the counters of the node at `address` (`host:port`); `None` if it requires TLS.
    ///
    /// # Errors
    /// If the request fails, or the response lacks Latitude's metrics.
    pub(crate) async fn of(address: &str) -> Result<Option<Self>> {
        timeout(TIMEOUT, fetch(address))
            .await
            .map_err(|_| anyhow!("the request timed out"))
            .and_then(|response| response)
            .and_then(|response| match response.contains(TLS_NOTICE) {
                true => Ok(None),
                false => {
                    parse(&response).map(Some).context("the response lacks Latitude's metrics")
                }
            })
            .with_context(|| format!("http://{address}/metrics"))
    }

    /// Returns the increase since `before`.
    pub(crate) fn since(self, before: Self) -> Self {
        let increase = |after: Option<f64>, before: Option<f64>| Some(after? - before?);
        Self {
            syncs: self.syncs - before.syncs,
            sync_completions: self.sync_completions - before.sync_completions,
            entries: self.entries - before.entries,
            entry_operations: self.entry_operations - before.entry_operations,
            waits: increase(self.waits, before.waits),
            peer_requests: increase(self.peer_requests, before.peer_requests),
            peer_frames: increase(self.peer_frames, before.peer_frames),
        }
    }
}

/// Fetches `/metrics`. This needs no HTTP library: with HTTP/1.0 the body ends when the connection closes.
async fn fetch(address: &str) -> Result<String> {
    let mut stream = TcpStream::connect(address).await?;
    let request = format!("GET /metrics HTTP/1.0\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await?;
    let status = response.lines().next().unwrap_or_default();
    ensure!(
        status.split(' ').nth(1) == Some("200") || response.contains(TLS_NOTICE),
        "unexpected HTTP status {status:?}"
    );
    Ok(response)
}

/// Fetches `/metrics` with a timeout.
pub(crate) async fn metrics(address: &str) -> Result<String> {
    let response =
        timeout(TIMEOUT, fetch(address)).await.map_err(|_| anyhow!("the request timed out"));
    response.and_then(|response| response).with_context(|| format!("http://{address}/metrics"))
}

/// Sums each of these integer metrics over all nodes.
///
/// # Errors
/// If a request fails, or a response lacks a metric.
pub(crate) async fn totals<const N: usize>(
    addresses: &[String],
    names: [&str; N],
) -> Result<[u64; N]> {
    let mut totals = [0; N];
    for address in addresses {
        let text = metrics(address).await?;
        for (total, name) in totals.iter_mut().zip(names) {
            let value = sum(&text, name);
            *total += value
                .with_context(|| format!("the node at {address} does not report {name}"))?
                as u64;
        }
    }
    Ok(totals)
}

/// Sums a metric over its labels; `None` if it has no sample.
pub(crate) fn sum(text: &str, name: &str) -> Option<f64> {
    let sample = |line: &str| {
        let rest = line.strip_prefix(name)?;
        let rest = if rest.starts_with('{') { rest.rsplit_once('}')?.1 } else { rest };
        rest.strip_prefix(' ')?.split_ascii_whitespace().next()?.parse::<f64>().ok()
    };
    text.lines().filter_map(sample).reduce(|sum, value| sum + value)
}

fn parse(text: &str) -> Option<Counts> {
    let value = |name| sum(text, name);
    Some(Counts {
        syncs: value("latitude_syncs_total")?,
        sync_completions: value("latitude_synced_writes_total")?,
        entries: value("latitude_entry_operations_count")?,
        entry_operations: value("latitude_entry_operations_sum")?,
        waits: value("latitude_sequential_waits_total"),
        peer_requests: value("latitude_peer_requests_total"),
        peer_frames: value("latitude_peer_frames_total"),
    })
}

/// A cumulative histogram: the number of values up to each bound.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Buckets(Vec<(f64, u64)>);

impl Buckets {
    fn parse(text: &str, name: &str) -> Self {
        let bucket = |line: &str| {
            let rest = line.strip_prefix(name)?.strip_prefix("_bucket{le=\"")?;
            let (bound, rest) = rest.split_once('"')?;
            let count = rest.strip_prefix("} ")?;
            let bound = if bound == "+Inf" { f64::INFINITY } else { bound.parse().ok()? };
            Some((bound, count.trim().parse().ok()?))
        };
        Self(text.lines().filter_map(bucket).collect())
    }

    /// Sums histograms of the load report. Their bounds become seconds.
    fn of_report(histograms: &[&Latencies]) -> Self {
        let mut count = 0;
        let bucket = |at: usize| {
            count += histograms.iter().filter_map(|of| of.buckets.get(at)).sum::<u64>();
            (REPORT_FIRST_BOUND * (at as f64 / 4.0).exp2(), count)
        };
        Self((0..REPORT_BUCKETS).map(bucket).collect())
    }

    /// Returns the increase since `before`.
    pub(crate) fn since(&self, before: &Self) -> Self {
        let earlier = |at: usize| before.0.get(at).map_or(0, |(_, count)| *count);
        let now = self.0.iter().enumerate();
        Self(now.map(|(at, (bound, count))| (*bound, count - earlier(at))).collect())
    }

    /// The number of values.
    pub(crate) fn count(&self) -> u64 {
        self.0.last().map_or(0, |(_, count)| *count)
    }

    /// The bound of the bucket that contains this quantile.
    pub(crate) fn quantile(&self, share: f64) -> f64 {
        let needed = share * self.count() as f64;
        let found = self.0.iter().find(|(_, count)| *count as f64 >= needed);
        found.map_or(f64::NAN, |(bound, _)| *bound)
    }
}

/// Reads the histogram of the time, in seconds, that the node's local writes took to reach the log.
///
/// # Errors
/// If the request fails, or the response lacks this metric.
pub(crate) async fn folded(address: &str) -> Result<Buckets> {
    let buckets = Buckets::parse(&metrics(address).await?, "latitude_local_write_folded_seconds");
    ensure!(!buckets.0.is_empty(), "the node at {address} does not report the fold delay metric");
    Ok(buckets)
}

/// Reads the histogram of the time, in seconds, that successful writes have spent in the nodes.
///
/// # Errors
/// If the request fails, or a node does not respond.
pub(crate) async fn successful_writes(client: &Client) -> Result<Buckets> {
    // `latitude_operation_seconds` would include the refused ones.
    let report = timeout(TIMEOUT, client.admin().load("", 1)).await??;
    ensure!(report.nodes.iter().all(|node| node.answered), "a node did not report its load");
    let all = report.nodes.iter().flat_map(|node| &node.latencies);
    Ok(Buckets::of_report(&all.filter(|of| of.writes).collect::<Vec<_>>()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_are_bounds_of_buckets() {
        let text = "# TYPE x histogram\nx_sum 3.1\nx_count 4\nx_bucket{le=\"0.1\"} 1\n\
                    x_bucket{le=\"0.2\"} 3\nx_bucket{le=\"+Inf\"} 4\n";
        let buckets = Buckets::parse(text, "x");
        assert_eq!(buckets.count(), 4);
        assert_eq!([0.25, 0.5, 0.75].map(|share| buckets.quantile(share)), [0.1, 0.2, 0.2]);
        assert!(buckets.quantile(0.99).is_infinite());
        let earlier = Buckets(vec![(0.1, 1), (0.2, 1), (f64::INFINITY, 1)]);
        assert_eq!(buckets.since(&earlier).quantile(0.5), 0.2);
    }

    #[test]
    fn histograms_of_the_load_report_are_summed() {
        let of = |buckets: &[u64]| Latencies { buckets: buckets.into(), ..Default::default() };
        let (short, long) = (of(&[2]), of(&[1, 0, 0, 0, 1]));
        let both = Buckets::of_report(&[&short, &long]);
        assert_eq!([0.75, 1.0].map(|share| both.quantile(share)), [25e-6, 50e-6]);
        assert_eq!(both.since(&Buckets::of_report(&[&short])).count(), 2);
    }

    #[test]
    fn a_counter_is_summed_over_its_labels() {
        let text = "# TYPE x counter\nx{kind=\"a b\"} 2\nx{kind=\"c\"} 3\nx_bytes{kind=\"c\"} 9\n";
        assert_eq!((sum(text, "x"), sum(text, "y")), (Some(5.0), None));
    }

    #[test]
    fn counters_are_matched_by_full_name() {
        let text = "HTTP/1.0 200 OK\r\n\r\n# TYPE latitude_syncs counter\n\
                    latitude_syncs_total 5\nlatitude_synced_writes_total 9\n\
                    latitude_entry_operations_sum 12.0\nlatitude_entry_operations_count 3\n\
                    latitude_entry_operations_bucket{le=\"1.0\"} 0\n";
        let counts = |waits| Counts {
            syncs: 5.0,
            sync_completions: 9.0,
            entries: 3.0,
            entry_operations: 12.0,
            waits,
            peer_requests: None,
            peer_frames: None,
        };
        assert_eq!(parse(text), Some(counts(None)));
        let more = format!("{text}latitude_sequential_waits_total 7\n");
        let all = parse(&more).unwrap();
        assert_eq!(all, counts(Some(7.0)));
        let since = all.since(all);
        assert_eq!((since.syncs, since.waits), (0.0, Some(0.0)));
        assert_eq!(parse("latitude_syncs_total 5\n"), None);
    }
}
