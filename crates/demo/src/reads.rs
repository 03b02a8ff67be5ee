//! Measures the latency and staleness of reads, from each region and at each level, while another client
//! writes the same keys.

use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use latitude_client::{Keyspace, Level, NodeId, Receipt, ReceiptDetail, Role, Session, Timestamp};
use tokio::time::{Instant, sleep};

use crate::latencies::{Latencies, text};
use crate::ledger::Write;
use crate::live::LiveKeys;
use crate::screen::table;
use crate::world::{Range, World};

/// The number of tasks in each region. Each has one read in flight.
const TASKS: usize = 4;

/// Reads per task. `TASKS` times this is a multiple of the number of ranges, so every range gets the same
/// number.
const READS_PER_TASK: usize = 27;

/// A task's pause between two reads. The measurement must last long enough for the keys to change.
const PAUSE: Duration = Duration::from_millis(40);

/// The kind of a read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ReadMode {
    pub(crate) level: Level,
    /// Whether the reads of a task share a session.
    pub(crate) in_session: bool,
}

impl fmt::Display for ReadMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.level, if self.in_session { " in a session" } else { "" })
    }
}

/// Reads of one kind from one region.
#[derive(Clone, Debug)]
pub(crate) struct Row {
    mode: ReadMode,
    /// The region of the client.
    from: String,
    latencies: Latencies,
    /// The number of reads served by the node of each site, by the site's index.
    by_site: BTreeMap<usize, usize>,
    /// The number of reads served by followers.
    by_followers: usize,
    /// The staleness bounds in the receipts.
    ages: Latencies,
    /// The lag of the closed timestamps in the receipts. The demo can measure it because all nodes share one
    /// clock.
    lags: Latencies,
}

/// Measures every kind of read, from all regions at once. The last write of each key is recorded in `ledger`.
///
/// # Errors
/// If a reply violates its consistency level or its receipt.
pub(crate) async fn measure(
    world: &World,
    ranges: &[Range],
    ledger: &mut Vec<Write>,
    progress: impl FnMut(&str) -> std::io::Result<()>,
) -> Result<Vec<Row>> {
    let live = LiveKeys::new(ranges);
    let read = async {
        let rows = read_all(world, &live, progress).await;
        live.stop();
        rows
    };
    let (written, rows) = tokio::join!(live.write(world), read);
    ledger.extend(written?);
    rows
}

async fn read_all(
    world: &World,
    live: &LiveKeys,
    mut progress: impl FnMut(&str) -> std::io::Result<()>,
) -> Result<Vec<Row>> {
    live.all_written().await;
    let mut rows = Vec::new();
    for level in Level::ALL {
        // A strict read sees the latest state even without a session.
        let sessions = if level == Level::Strict { &[false][..] } else { &[false, true] };
        for in_session in sessions {
            let mode = ReadMode { level, in_session: *in_session };
            progress(&format!("{mode} get"))?;
            // Warm up: open the connections, and make the replicas refresh.
            let (sites, once) = (|| 0..world.sites.len(), live.len().div_ceil(TASKS));
            try_join_all(sites().map(|site| read_from(world, live, mode, site, once))).await?;
            let measured = sites().map(|site| read_from(world, live, mode, site, READS_PER_TASK));
            rows.extend(try_join_all(measured).await?);
        }
    }
    Ok(rows)
}

async fn read_from(
    world: &World,
    live: &LiveKeys,
    mode: ReadMode,
    site: usize,
    reads: usize,
) -> Result<Row> {
    let region = &world.sites[site].region;
    let keyspace = world.sites[site].keyspace(mode.level).with_receipt(ReceiptDetail::Full);
    let task = async |task: usize| -> Result<Vec<Read>> {
        let mut reader = Reader::new(live, keyspace.clone(), mode);
        let mut all = Vec::new();
        for read in 0..reads {
            let key = (task * reads + read) % live.len();
            let read = reader.read(key).await;
            all.push(read.with_context(|| format!("a {mode} get from {region}"))?);
            sleep(PAUSE).await;
        }
        Ok(all)
    };
    let mut row = Row {
        mode,
        from: region.clone(),
        latencies: Latencies::default(),
        by_site: BTreeMap::new(),
        by_followers: 0,
        ages: Latencies::default(),
        lags: Latencies::default(),
    };
    for read in try_join_all((0..TASKS).map(task)).await?.into_iter().flatten() {
        row.latencies.add(read.latency);
        *row.by_site.entry(world.site_of(read.node)?).or_default() += 1;
        row.by_followers += usize::from(read.role != Some(Role::Leader));
        read.age.into_iter().for_each(|age| row.ages.add(age));
        read.lag.into_iter().for_each(|lag| row.lags.add(lag));
    }
    Ok(row)
}

/// A read that passed the checks.
struct Read {
    latency: Duration,
    node: NodeId,
    role: Option<Role>,
    age: Option<Duration>,
    lag: Option<Duration>,
}

/// Reads one key at a time and checks each reply.
struct Reader<'a> {
    live: &'a LiveKeys,
    keyspace: Keyspace,
    mode: ReadMode,
    /// For each key, the newest number that the session has read.
    seen: Vec<u64>,
}

impl<'a> Reader<'a> {
    fn new(live: &'a LiveKeys, keyspace: Keyspace, mode: ReadMode) -> Self {
        let keyspace =
            if mode.in_session { keyspace.with_session(Session::new()) } else { keyspace };
        Self { live, keyspace, mode, seen: vec![0; live.len()] }
    }

    async fn read(&mut self, key: usize) -> Result<Read> {
        let started = Instant::now();
        let answer = self.keyspace.get(self.live.name(key)).await?;
        let receipt = answer.receipt.context("the reply has no receipt")?;
        ensure!(
            receipt.level_given == Some(self.mode.level),
            "the receipt reports level {:?}",
            receipt.level_given
        );
        let found = answer.value.as_ref().map(|value| &value.bytes[..]);
        let number = self.live.check(key, found, started, receipt.staleness)?;
        if self.mode.level == Level::Strict {
            ensure!(receipt.staleness == Some(Duration::ZERO), "the staleness bound is not zero");
        }
        let seen = &mut self.seen[key];
        if self.mode.in_session {
            ensure!(
                number >= *seen,
                "{} went back to {number} after {} in the same session",
                self.live.name(key),
                *seen
            );
            *seen = number;
        }
        let Receipt { node, role, staleness, closed, .. } = receipt;
        let lag = closed.map(lag);
        Ok(Read { latency: answer.latency, node, role, age: staleness, lag })
    }
}

/// How far a closed timestamp is behind the wall clock.
#[expect(clippy::disallowed_methods, reason = "only measures a lag for display")]
fn lag(closed: Timestamp) -> Duration {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    now.saturating_sub(Duration::from_millis(closed.unix_ms()))
}

/// Renders the table. `nodes` are the names of the nodes, in the order of the sites.
pub(crate) fn render(rows: &[Row], nodes: &[String]) -> String {
    let header = ["get", "from", "p50", "p99"].map(str::to_string).into_iter();
    let age = ["followers", "lag p99", "age p50", "age max"].map(str::to_string);
    let header: Vec<String> = header.chain(nodes.iter().cloned()).chain(age).collect();
    let mut lines = Vec::new();
    for (index, row) in rows.iter().enumerate() {
        let first = index == 0 || rows[index - 1].mode != row.mode;
        if first && index > 0 {
            lines.push(Vec::new());
        }
        let percentile =
            |samples: &Latencies, percent| samples.percentile(percent).map_or("–".into(), text);
        let mut line = vec![
            // Only the first row of a group has its name.
            if !first {
                String::new()
            } else if row.mode.in_session {
                "  in a session".to_string()
            } else {
                row.mode.to_string()
            },
            row.from.clone(),
            percentile(&row.latencies, 50),
            percentile(&row.latencies, 99),
        ];
        line.extend((0..nodes.len()).map(|site| match row.by_site.get(&site) {
            Some(count) => count.to_string(),
            None => "–".to_string(),
        }));
        line.push(format!("{} %", row.by_followers * 100 / row.latencies.count().max(1)));
        line.push(percentile(&row.lags, 99));
        line.extend([percentile(&row.ages, 50), percentile(&row.ages, 100)]);
        lines.push(line);
    }
    let right = 2..header.len();
    table(header, right, lines)
}

/// Summarises sequential reads in a sentence, for the region where strict reads take longest. `None` if there
/// are no sequential reads.
pub(crate) fn summary(rows: &[Row]) -> Option<String> {
    let of = |level| {
        let mode = ReadMode { level, in_session: false };
        rows.iter().filter(move |row| row.mode == mode)
    };
    let strict = of(Level::Strict).max_by_key(|row| row.latencies.percentile(50))?;
    let sequential = of(Level::Sequential).find(|row| row.from == strict.from)?;
    Some(format!(
        "Reads in {} took {} instead of {} and were at most {} old.",
        strict.from,
        text(sequential.latencies.percentile(50)?),
        text(strict.latencies.percentile(50)?),
        text(sequential.ages.percentile(100)?)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn latencies(values: &[u64]) -> Latencies {
        let mut samples = Latencies::default();
        values.iter().for_each(|ms| samples.add(Duration::from_millis(*ms)));
        samples
    }

    fn row(
        mode: (Level, bool),
        from: &str,
        took: &[u64],
        by_site: &[(usize, usize)],
        by_followers: usize,
        ages: &[u64],
        lags: &[u64],
    ) -> Row {
        Row {
            mode: ReadMode { level: mode.0, in_session: mode.1 },
            from: from.to_string(),
            latencies: latencies(took),
            by_site: by_site.iter().copied().collect(),
            by_followers,
            ages: latencies(ages),
            lags: latencies(lags),
        }
    }

    fn rows() -> Vec<Row> {
        let sequential = (Level::Sequential, false);
        vec![
            row((Level::Strict, false), "eu", &[81, 80, 84], &[(0, 2), (1, 1)], 0, &[0, 0, 0], &[]),
            row((Level::Strict, false), "ap", &[236, 238], &[(1, 2)], 0, &[0, 0], &[]),
            row(sequential, "eu", &[1, 2, 3], &[(0, 3)], 2, &[0, 90, 120], &[0, 60, 80]),
            row(sequential, "ap", &[2, 2], &[(1, 2)], 2, &[150, 310], &[70, 200]),
            row((Level::Sequential, true), "ap", &[150], &[(1, 1)], 1, &[9], &[9]),
        ]
    }

    #[test]
    fn a_row_shows_the_serving_nodes_and_the_staleness() {
        let expected = "\
get             from     p50     p99  n1 eu  n2 ap  followers  lag p99  age p50  age max
────────────────────────────────────────────────────────────────────────────────────────
strict          eu     81 ms   84 ms      2      1        0 %        –   0.0 ms   0.0 ms
                ap    236 ms  238 ms      –      2        0 %        –   0.0 ms   0.0 ms

sequential      eu    2.0 ms  3.0 ms      3      –       66 %    80 ms    90 ms   120 ms
                ap    2.0 ms  2.0 ms      –      2      100 %   200 ms   150 ms   310 ms

  in a session  ap    150 ms  150 ms      –      1      100 %   9.0 ms   9.0 ms   9.0 ms";
        assert_eq!(render(&rows(), &["n1 eu".to_string(), "n2 ap".to_string()]), expected);
    }

    #[test]
    fn the_summary_uses_the_region_with_the_slowest_strict_reads() {
        let expected = "Reads in ap took 2.0 ms instead of 236 ms and were at most 310 ms old.";
        assert_eq!(summary(&rows()).as_deref(), Some(expected));
        assert_eq!(summary(&rows()[..2]), None);
    }

    #[test]
    fn every_range_gets_the_same_number_of_reads() {
        assert_eq!((TASKS * READS_PER_TASK) % 9, 0);
    }
}
