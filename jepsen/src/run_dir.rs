//! The temporary directory of a run, which is kept for debugging after a failure.

use std::path::Path;

use anyhow::Result;
use tempfile::TempDir;

/// A temporary directory that stays on disk unless [`RunDir::discard`] is called.
pub struct RunDir(Option<TempDir>);

impl RunDir {
    /// Creates a directory; `name` is part of its name.
    ///
    /// # Errors
    /// If it cannot be created.
    pub fn new(name: &str) -> Result<Self> {
        let dir = tempfile::Builder::new().prefix(&format!("latitude-{name}-")).tempdir()?;
        Ok(Self(Some(dir)))
    }

    /// The directory's path.
    pub fn path(&self) -> &Path {
        self.0.as_ref().expect("the directory exists until it is discarded").path()
    }

    /// Removes the directory. Call it after a successful run.
    pub fn discard(mut self) {
        drop(self.0.take());
    }
}

impl Drop for RunDir {
    fn drop(&mut self) {
        if let Some(dir) = self.0.take() {
            eprintln!("stores and logs are kept in {}", dir.keep().display());
        }
    }
}
