//! What is wrong with a node's machine: its disk and its clock. The library `latitude-preload` makes it so.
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

/// The places of the numbers in the control file. The library describes them.
const SYNCS: u64 = 0;
const SYNC_DELAY_MS: u64 = 1;
const DRIFT_PPM: u64 = 2;
const DRIFT_SINCE_NS: u64 = 3;
const LOADED: u64 = 4;
const OFFSET_MS: u64 = 5;
const FIELDS: u64 = 6;

/// What happens to the syncs of a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Syncs {
    /// They are made.
    Made = 0,
    /// They are not made, and fail with an I/O error.
    Fail = 1,
    /// They are not made, and succeed.
    Skipped = 2,
}

/// The defects of a node's machine. They outlast restarts of the node.
#[derive(Debug)]
pub struct Defects {
    control: File,
    path: PathBuf,
}

impl Defects {
    /// A machine without defects.
    pub(crate) fn none(path: &Path) -> Result<Self> {
        let control = File::options().read(true).write(true).create_new(true).open(path);
        let control = control.with_context(|| format!("cannot make {}", path.display()))?;
        control.set_len(FIELDS * 8)?;
        Ok(Self { control, path: path.to_owned() })
    }

    /// The environment of a process on this machine.
    pub(crate) fn env(&self, library: &Path) -> [(OsString, OsString); 2] {
        [("LD_PRELOAD".into(), library.into()), (VARIABLE.into(), self.path.clone().into())]
    }

    /// Checks that the library works in a program. Makes a file in the directory `dir`.
    ///
    /// # Errors
    /// If there is no library, or the program does not load it.
    pub async fn probe(library: &Path, program: &Path, dir: &Path) -> Result<()> {
        ensure!(library.is_file(), "there is no {}", library.display());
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

    /// Sets what happens to syncs from now on.
    ///
    /// # Errors
    /// If the control file cannot be written.
    pub fn set_syncs(&self, syncs: Syncs) -> Result<()> {
        self.set(SYNCS, syncs as i64)
    }

    /// Sets the time that each sync takes at least.
    ///
    /// # Errors
    /// The same as [`set_syncs`](Self::set_syncs).
    pub fn set_sync_time(&self, time: Duration) -> Result<()> {
        self.set(SYNC_DELAY_MS, time.as_millis() as i64)
    }

    /// Makes the wall clock run fast by so many microseconds per second from now on, or slow if negative. Zero makes
    /// it right again, at once.
    ///
    /// # Errors
    /// The same as [`set_syncs`](Self::set_syncs).
    pub fn set_drift(&self, ppm: i64) -> Result<()> {
        #[expect(clippy::disallowed_methods, reason = "this is the clock that will be wrong")]
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH)?;
        // The clock must never drift since the moment of another drift.
        self.set(DRIFT_PPM, 0)?;
        self.set(DRIFT_SINCE_NS, now.as_nanos() as i64)?;
        self.set(DRIFT_PPM, ppm)
    }

    /// Sets the wall clock ahead of the true time by so many milliseconds, or behind it if negative.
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
