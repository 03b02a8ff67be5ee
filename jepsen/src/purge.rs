//! Runs a purge beside the load and the faults, and searches the files of all stores for the data that it must erase.
//!
//! ```text
//!   write markers ─▶ find them ─▶ remove them ─▶ purge, polled between faults ─▶ find only the live one
//! ```

use std::fs;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use latitude_client::{Admin, Level, Reason, Session, wire};
use latitude_types::OPERATION_ID_LIFETIME;

use crate::bed::Bed;
use crate::bounds::Pause;
use crate::judge::Finding;
use crate::nemesis::files_in;
use crate::target::eventually;

const KEYSPACE: &str = "purge";
const DROPPED_KEYSPACE: &str = "purge-dropped";
/// Only the purge removes a kept change during a run.
const KEEP_CHANGES_MS: u64 = 30 * 86_400_000;
/// The timeout of each step before and after the purge.
const STEP_TIMEOUT: Duration = Duration::from_secs(120);
/// The step of a purge that looks for range bounds.
const BOUNDS_STEP: u32 = 2;

/// A text that appears nowhere else. LZ4 replaces only repeats, so its first copy in each block of a table is plain.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Marker {
    name: &'static str,
    text: &'static str,
}

/// It stays. So a search that misses it cannot read the rewritten tables.
const LIVE: Marker =
    Marker { name: "the live value", text: "HXbLYElKSDa7rPJaR5vAprGwNVE0IlkUwxKoMVIq" };
const OVERWRITTEN: Marker =
    Marker { name: "an overwritten value", text: "EIEqErAkH2oZxWcQMJFI8OKCbgbsbuKOJ1ND6zzx" };
const CAUSAL: Marker = Marker {
    name: "an overwritten causal value",
    text: "lKDSyHmre1Ecvuea0rRNQPbuqvoMaSacLTeEhBIH",
};
const DROPPED: Marker = Marker {
    name: "a value of a dropped keyspace",
    text: "GlxJOisSk9O5ym0W6L03OlvTt59UxlrlS3tW8lML",
};
const DELETED_KEY: Marker =
    Marker { name: "a deleted key", text: "kfRtMqfCJUXld893nzDX8vbSb7Nyq6Iaq1taiAqu" };
const DELETED_VALUE: Marker =
    Marker { name: "a deleted value", text: "C5mtcz2BFR9VIZQozakFeqIkdE80VtVtOfvqPTIK" };

impl Marker {
    /// Looks for the middle of the text, because compression can take its ends.
    fn is_in(self, bytes: &[u8]) -> bool {
        let middle = &self.text.as_bytes()[10..30];
        let len = middle.len();
        // Each copy covers a multiple of its length. So an unoptimized build skips the zeros of a journal quickly.
        (0..bytes.len()).step_by(len).any(|at| {
            bytes[at].is_ascii_alphanumeric()
                && bytes[at.saturating_sub(len - 1)..bytes.len().min(at + len)]
                    .windows(len)
                    .any(|window| window == middle)
        })
    }
}

/// The first purge of a cluster.
pub(crate) struct Purge {
    /// Empty: all.
    keyspace: &'static str,
    markers: Vec<Marker>,
    /// A manual split before the end of [`BOUNDS_STEP`] would leave a bound that only an operator removes.
    pause: Option<Pause>,
    step: u32,
    obstacles: Vec<String>,
    /// `None` until the purge has ended.
    result: Option<Finding>,
}

impl Purge {
    /// The time limit after the last fault. A tombstone stays for 10 minutes, and a failed rewrite pauses for 5.
    pub(crate) const TIMEOUT: Duration = Duration::from_secs(20 * 60);

    /// Writes the markers, finds each in a file, and removes them. A deletion delays a purge by ten minutes. So a run
    /// with less `time` deletes no marker, and spares the keyspaces of its workloads.
    pub(crate) async fn prepare(bed: &Bed, time: Duration, pause: Pause) -> Result<Self> {
        let is_long = time >= OPERATION_ID_LIFETIME;
        let (client, session) = (bed.target().any(), Session::new());
        let admin = client.admin();
        create_keyspace(&admin, KEYSPACE).await?;
        create_keyspace(&admin, DROPPED_KEYSPACE).await?;
        let open = |name: &str, level: Level| {
            client
                .keyspace(name)
                .with_level(level)
                .with_session(session.clone())
                .with_timeout(STEP_TIMEOUT)
        };
        let strict = open(KEYSPACE, Level::Strict);
        let mut markers = vec![LIVE, OVERWRITTEN, CAUSAL, DROPPED];
        strict.put("live", LIVE.text).await?;
        strict.put("overwritten", OVERWRITTEN.text).await?;
        open(KEYSPACE, Level::Causal).put("causal", CAUSAL.text).await?;
        open(DROPPED_KEYSPACE, Level::Strict).put("dropped", DROPPED.text).await?;
        if is_long {
            markers.extend([DELETED_KEY, DELETED_VALUE]);
            strict.put(DELETED_KEY.text, DELETED_VALUE.text).await?;
        }
        find(bed, &markers, &markers).await.context("before the purge")?;

        strict.put("overwritten", "new").await?;
        strict.put("causal", "new").await?;
        if is_long {
            strict.delete(DELETED_KEY.text).await?;
        }
        bed.target().drop_keyspace(DROPPED_KEYSPACE, STEP_TIMEOUT).await?;
        let keyspace = if is_long { "" } else { KEYSPACE };
        Ok(Self {
            keyspace,
            markers,
            pause: Some(pause),
            step: 0,
            obstacles: Vec::new(),
            result: None,
        })
    }

    pub(crate) fn is_running(&self) -> bool {
        self.result.is_none()
    }

    /// Starts or polls the purge, and searches the stores once it has ended. Returns its new state, if it has one.
    /// No fault may be active, so that every disk is mounted.
    pub(crate) async fn follow(&mut self, bed: &Bed) -> Option<String> {
        if !self.is_running() {
            return None;
        }
        let reply = match start_or_poll(&bed.target().any().admin(), self.keyspace).await {
            Ok(reply) => reply,
            Err(error) => {
                self.obstacles = vec![error.to_string()];
                return None;
            }
        };
        if reply.step > BOUNDS_STEP || reply.finished.is_some() {
            drop(self.pause.take());
        }
        if let Some(finished) = reply.finished {
            self.result = Some(match find(bed, &self.markers, &[LIVE]).await {
                Ok(found) => conclude(&found, &finished.remains),
                Err(error) => Finding::Unknown(format!("{error:#}")),
            });
            return Some(format!("{} stores were rewritten", finished.stores));
        }
        self.obstacles = reply.waits_for;
        let is_new = std::mem::replace(&mut self.step, reply.step) != reply.step;
        is_new.then(|| format!("step {} of 5", self.step))
    }

    pub(crate) fn finding(self) -> Finding {
        let Self { step, obstacles, result, .. } = self;
        result.unwrap_or_else(|| {
            Finding::Broken(format!("the purge is still at step {step}: {}", obstacles.join("; ")))
        })
    }
}

async fn create_keyspace(admin: &Admin, name: &str) -> Result<()> {
    let request = wire::CreateKeyspaceRequest {
        name: name.to_owned(),
        keep_changes_ms: KEEP_CHANGES_MS,
        ..wire::CreateKeyspaceRequest::default()
    };
    let create = async || match admin.create_keyspace(request.clone()).await {
        Err(error) if error.reason != Reason::KeyspaceExists => Err(error.into()),
        _ => Ok(()),
    };
    eventually("the keyspace is created", STEP_TIMEOUT, create).await
}

/// Reads the status first, because a failed call may have started the purge, and another call would queue a second one.
async fn start_or_poll(admin: &Admin, keyspace: &str) -> latitude_client::Result<wire::PurgeReply> {
    let status =
        admin.purge(wire::PurgeRequest { keyspace: String::new(), status_only: true }).await?;
    if status.number > 0 {
        return Ok(status);
    }
    admin.purge(wire::PurgeRequest { keyspace: keyspace.to_owned(), status_only: false }).await
}

/// Returns the files of all stores that have a marker. It searches again until it has found the `expected` ones,
/// because a node may move them to a new file meanwhile.
async fn find(
    bed: &Bed,
    markers: &[Marker],
    expected: &[Marker],
) -> Result<Vec<(Marker, PathBuf)>> {
    let search = async || {
        let mut found: Vec<(Marker, PathBuf)> = Vec::new();
        for node in bed.cluster.nodes() {
            for (path, _) in files_in(node.store())? {
                let bytes = match fs::read(&path) {
                    Err(error) if error.kind() == ErrorKind::NotFound => continue,
                    bytes => bytes?,
                };
                let inside = markers.iter().filter(|marker| marker.is_in(&bytes));
                found.extend(inside.map(|marker| (*marker, path.clone())));
            }
        }
        for marker in expected {
            ensure!(found.iter().any(|(of, _)| of == marker), "no file has {}", marker.name);
        }
        anyhow::Ok(found)
    };
    eventually("the search finds its markers", STEP_TIMEOUT, search).await
}

/// Judges the search after a purge. The places that it has listed as `remains` have no marker.
fn conclude(found: &[(Marker, PathBuf)], remains: &[String]) -> Finding {
    let kept = found.iter().filter(|(marker, _)| *marker != LIVE);
    let kept: Vec<String> =
        kept.map(|(marker, path)| format!("{} has {}", path.display(), marker.name)).collect();
    if !kept.is_empty() {
        return Finding::Broken(kept.join("\n"));
    }
    match remains {
        [] => Finding::Holds,
        _ => Finding::Unknown(format!("the purge has left: {}", remains.join("; "))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_middle_of_a_marker_is_found_at_every_offset() {
        let middle = &LIVE.text.as_bytes()[10..30];
        for offset in 0..50 {
            let mut bytes = vec![0_u8; offset];
            bytes.extend_from_slice(middle);
            assert!(LIVE.is_in(&bytes) && !DROPPED.is_in(&bytes), "{offset}");
            assert!(!LIVE.is_in(&bytes[..bytes.len() - 1]), "{offset}");
        }
    }

    #[test]
    fn only_the_live_marker_may_outlast_a_purge() {
        let found = [(LIVE, PathBuf::from("1.sst")), (DELETED_KEY, PathBuf::from("2.seg"))];
        assert_eq!(conclude(&found[..1], &[]), Finding::Holds);
        assert_eq!(conclude(&found, &[]), Finding::Broken("2.seg has a deleted key".to_owned()));
        assert!(matches!(conclude(&found[..1], &["a bound".to_owned()]), Finding::Unknown(_)));
    }
}
