//! Backups. A backup is a watch of every keyspace that is written to files. The cluster records only its progress.
//!
//! ```text
//!   cluster ── watches ─▶ Backup ─▶ data files, then a manifest ─▶ Place ─▶ Catalog ─▶ restore, verify, prune
//! ```
//!
//! | module | content |
//! | --- | --- |
//! | `format` | manifests and data files as bytes |
//! | `keys` | encryption |
//! | `place` | a directory or a bucket, and the names of its files |
//! | `bucket`, `directory` | the settings, timeouts and writes of each kind of place |
//! | `create`, `folds` | follow a cluster and write its changes |
//! | `gaps` | the reasons why a moment is incomplete |
//! | `snapshot` | write the rows of a salvaged store |
//! | `catalog` | the manifests of a place, and the files that a moment needs |
//! | `upkeep` | verify and prune |
//!
//! `docs/internals/backups.md` explains which moments a backup can restore. `latitude-cli` writes the rows of a
//! restore, with the code of `import`.

mod bucket;
mod catalog;
mod create;
mod directory;
mod folds;
mod format;
#[cfg(test)]
mod fuzz;
mod gaps;
mod keys;
mod place;
mod selection;
mod snapshot;
#[cfg(test)]
mod tests;
mod upkeep;

pub use catalog::{Catalog, Chain, Moment, SavedKeyspace};
pub use create::report::recorded_name;
pub use create::{Backup, Options, Saved};
pub use format::{Change, DataFile, Moments, Record};
pub use keys::Keys;
pub use place::Place;
pub use selection::Selection;
pub use snapshot::Snapshot;
pub use upkeep::{Pruned, preview_prune, prune, verify};

/// The failure of a backup operation.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A request to the cluster failed.
    #[error(transparent)]
    Cluster(#[from] latitude_client::Error),
    /// The operation does not fit the place or its content. Repeating it does not help.
    #[error("{0}")]
    Refused(String),
    /// The directory or the bucket failed.
    #[error("{0}")]
    Storage(String),
    /// A file is missing, truncated or altered.
    #[error(transparent)]
    Damaged(#[from] Damage),
}

/// A file of a backup that cannot be used.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the backup file {file} {problem}")]
pub struct Damage {
    /// The file's path within its place.
    pub file: String,
    /// The rest of a sentence about the file, such as "is missing".
    pub problem: String,
}

impl Damage {
    fn new(file: &str, problem: impl Into<String>) -> Self {
        Self { file: file.into(), problem: problem.into() }
    }
}

/// The result of a backup operation.
pub type Result<T, E = Error> = std::result::Result<T, E>;
