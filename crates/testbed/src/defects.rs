//! Disk and clock faults of a node's machine. The library `latitude-preload` injects them.
//!
//! ```text
//!   this program ── writes ─▶ control file ◀── reads ── library, in the process of the node
//! ```

use std::ffi::OsString;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};

use crate::process::Binary;

/// The variable that names the control file.
const VARIABLE: &str = "LATITUDE_PRELOAD";

/// The indexes of the 64-bit fields in the control file. The library documents them.
const SYNCS: u64 = 0;
const SYNC_DELAY_MS: u64 = 1;
const DRIFT_PPM: u64 = 2;
const DRIFT_SINCE_NS: u64 = 3;
const LOADED: u64 = 4;
const OFFSET_MS: u64 = 5;
const FIELDS: u64 = 6;

/// The behaviour of a node's sync calls.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Syncs {
    /// Syncs work normally.
    Made = 0,
    /// Syncs do nothing and return an I/O error.
    Fail = 1,
    /// Syncs do nothing and report success.
    Skipped = 2,
}

/// The disk and clock faults of a node's machine. They persist across restarts of the node.
#[derive(Debug)]
pub struct Defects {
    control: File,
    path: PathBuf,
}

impl Defects {
    /// Creates a control file with no active fault.
    pub(crate) fn none(path: &Path) -> Result<Self> {
        let control = File::options().read(true).write(true).create_new(true).open(path);
        let control = control.with_context(|| format!("cannot create {}", path.display()))?;
        control.set_len(FIELDS * 8)?;
        Ok(Self { control, path: path.to_owned() })
    }

    /// The environment variables that load the library into a process.
    pub(crate) fn env(&self, library: &Path) -> [(OsString, OsString); 2] {
        [("LD_PRELOAD".into(), library.into()), (VARIABLE.into(), self.path.clone().into())]
    }

    /// Checks that `program` loads the library. Creates a file in `dir`.
    ///
    /// # Errors
    /// If the library is missing, or the program does not load it.
    pub async fn probe(library: &Path, program: &Path, dir: &Path) -> Result<()> {
        ensure!(library.is_file(), "{} does not exist", library.display());
        let defects = Self::none(&dir.join("probe.defects"))?;
        let mut probe = Binary::new(program).args(["--version"]);
        probe.env.extend(defects.env(library));
        probe.command().output().await?;
        let mut loaded = [0; 8];
        defects.control.read_exact_at(&mut loaded, LOADED * 8)?;
        let is_loaded = i64::from_ne_bytes(loaded) == 1;
        ensure!(is_loaded, "{} does not load {}", program.display(), library.display());
        Ok(())
    }

    /// Sets the behaviour of all later syncs.
    ///
    /// # Errors
    /// If the control file cannot be written.
    pub fn set_syncs(&self, syncs: Syncs) -> Result<()> {
        self.set(SYNCS, syncs as i64)
    }

    /// Sets the minimum duration of each sync.
    ///
    /// # Errors
    /// The same as [`set_syncs`](Self::set_syncs).
    pub fn set_sync_time(&self, time: Duration) -> Result<()> {
        self.set(SYNC_DELAY_MS, time.as_millis() as i64)
    }

    /// Makes the wall clock gain `ppm` microseconds per second from now on, or lose them if `ppm` is
    /// negative. Zero removes the accumulated drift immediately.
    ///
    /// # Errors
    /// The same as [`set_syncs`](Self::set_syncs).
    pub fn set_drift(&self, ppm: i64) -> Result<()> {
        #[expect(
            clippy::disallowed_methods,
            reason = "the drift is relative to the real wall clock"
        )]
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH)?;
        // Clear the rate first, so that the node never combines a rate with the start time of another drift.
        self.set(DRIFT_PPM, 0)?;
        self.set(DRIFT_SINCE_NS, now.as_nanos() as i64)?;
        self.set(DRIFT_PPM, ppm)
    }

    /// Shifts the wall clock by `milliseconds`: ahead if positive, behind if negative.
    ///
    /// # Errors
    /// The same as [`set_syncs`](Self::set_syncs).
    pub fn set_clock_offset(&self, milliseconds: i64) -> Result<()> {
        self.set(OFFSET_MS, milliseconds)
    }

    fn set(&self, index: u64, number: i64) -> Result<()> {
        Ok(self.control.write_all_at(&number.to_ne_bytes(), index * 8)?)
    }
}
