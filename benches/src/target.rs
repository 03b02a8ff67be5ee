//! The clusters of a run: one that is already running, or one for each binary and number of ranges.

use std::path::PathBuf;

use anyhow::Result;
use latitude_client::Builder;

use crate::cluster::{Subject, Wiring};
use crate::peer::Peer;
use crate::run::Progress;

/// The cluster to measure.
#[derive(Clone, Debug)]
pub enum Target {
    /// A running cluster: its addresses (`host:port`), and a client builder with the credentials. The
    /// resource usage of its processes is not measured.
    Running(Vec<String>, Builder),
    /// Clusters that are started for the run and removed after it.
    Temporary(TemporaryClusters),
}

/// The clusters to start for a run.
#[derive(Clone, Debug)]
pub struct TemporaryClusters {
    /// The binaries to compare. Each gets one cluster for each number of ranges, and their rounds alternate.
    /// A binary named `etcd` or `redis-server` is a peer, which gets one cluster and the same load.
    pub binaries: Vec<PathBuf>,
    /// The parent directory of the stores; the system's temporary directory if `None`.
    pub dir: Option<PathBuf>,
    /// The number of nodes.
    pub nodes: usize,
    /// Whether to also measure each Latitude binary under load on a second cluster, with TLS.
    pub with_tls: bool,
}

impl Target {
    /// Checks that each number of ranges is at least 1, and can have a cluster of its own.
    ///
    /// # Errors
    /// If not. The message names the flags.
    pub fn check_ranges(&self, ranges: &[u32]) -> Result<(), String> {
        if ranges.contains(&0) {
            return Err("--ranges must be at least 1".into());
        }
        if matches!(self, Self::Running(..)) && ranges.len() > 1 {
            return Err(
                "each count of --ranges needs a cluster of its own: remove --to, or pass one count"
                    .into(),
            );
        }
        match (1..ranges.len()).find(|at| ranges[..*at].contains(&ranges[*at])) {
            Some(twice) => Err(format!("--ranges lists {} twice", ranges[twice])),
            None => Ok(()),
        }
    }

    /// Returns the clusters in the order of their turns, and starts them if they are temporary.
    pub(crate) async fn subjects(
        &self,
        ranges: &[u32],
        wiring: Wiring,
        progress: Progress<'_>,
    ) -> Result<Vec<Subject>> {
        let TemporaryClusters { binaries, dir, nodes, with_tls } = match self {
            Self::Running(addresses, client) => {
                return Ok(vec![Subject::running(addresses, client)]);
            }
            Self::Temporary(clusters) => clusters,
        };
        let wirings: &[_] = match with_tls {
            true => &[("plain", wiring), ("TLS", Wiring::Encrypted)],
            false => &[("", wiring)],
        };
        let mut subjects = Vec::new();
        for (at, binary) in binaries.iter().enumerate() {
            // Peers run only with direct connections. `Subject::start` rejects them.
            if let Some(peer) = Peer::of(binary).filter(|_| wiring == Wiring::Direct) {
                progress(&format!("starting {}", binary.display()));
                subjects.push(Subject::start_peer(peer, binary, dir.as_ref(), *nodes).await?);
                continue;
            }
            let number = if binaries.len() > 1 { format!("#{}", at + 1) } else { String::new() };
            for (name, wiring) in wirings {
                for count in ranges {
                    progress(&format!("starting {nodes} nodes of {}", binary.display()));
                    let label = format!("{number} {name}").trim().to_owned();
                    let mut subject =
                        Subject::start(binary, label, dir.as_ref(), *nodes, *wiring).await?;
                    subject.ranges = Some(*count);
                    subjects.push(subject);
                }
            }
        }
        Ok(subjects)
    }
}

/// The start of a title that names a cluster, such as `#2, 64 ranges: `. It is empty for the only program of a
/// run with one range.
pub(crate) fn title_prefix(label: &str, ranges: Option<u32>) -> String {
    match (label, ranges.filter(|ranges| *ranges > 1)) {
        ("", None) => String::new(),
        ("", Some(ranges)) => format!("{ranges} ranges: "),
        (label, None) => format!("{label}: "),
        (label, Some(ranges)) => format!("{label}, {ranges} ranges: "),
    }
}
