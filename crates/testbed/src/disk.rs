//! A separate disk for one store: a file system in an image file. It can fill up and lose power.
//!
//! ```text
//!   node ─▶ file system ── sync ─▶ image        only the image survives a power failure
//! ```
//!
//! The file system commits automatically only every ten minutes, so a power failure loses nearly all unsynced
//! data.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use rustix::fs::{FallocateFlags, fallocate, statvfs};

use crate::command::run;

/// The file that fills a disk.
const BALLAST: &str = "ballast";

/// The size of the disk that [`Disk::probe`] creates.
const PROBE_MEGABYTES: u64 = 8;

/// A mounted disk. It is unmounted when this is dropped.
#[derive(Debug)]
pub struct Disk {
    image: PathBuf,
    at: PathBuf,
}

impl Disk {
    /// Checks that this machine can mount a disk image. Creates the directory `dir` for the attempt.
    ///
    /// # Errors
    /// If the image cannot be created or mounted.
    pub async fn probe(dir: &Path) -> Result<()> {
        let at = dir.join("mounted");
        fs::create_dir_all(&at)?;
        Self::create(&dir.join("image"), &at, PROBE_MEGABYTES).await?;
        Ok(())
    }

    /// Creates an empty disk and mounts it at `at`. `image` is a sparse file.
    pub(crate) async fn create(image: &Path, at: &Path, megabytes: u64) -> Result<Self> {
        let file = File::create(image)?;
        file.set_len(megabytes << 20)?;
        run("mkfs.ext4", &["-q", "-F", "-m", "0", text(image)?], "").await?;
        mount(image, at).await?;
        let disk = Self { image: image.to_owned(), at: at.to_owned() };
        fs::remove_dir(at.join("lost+found"))?;
        Ok(disk)
    }

    /// Allocates all free space.
    ///
    /// # Errors
    /// If a file operation fails.
    pub fn fill(&self) -> Result<()> {
        let ballast = File::create(self.at.join(BALLAST))?;
        let mut taken = 0;
        // The file system needs some blocks for the file's metadata, so a large piece may not fit.
        for piece in [16 << 20, 1 << 20, 64 << 10, 4 << 10] {
            while statvfs(&self.at)?.f_bavail > 0
                && fallocate(&ballast, FallocateFlags::empty(), taken, piece).is_ok()
            {
                taken += piece;
            }
        }
        Ok(())
    }

    /// Frees the space that [`fill`](Self::fill) took.
    ///
    /// # Errors
    /// If a file operation fails.
    pub fn free(&self) -> Result<()> {
        fs::remove_file(self.at.join(BALLAST)).context("the disk was not filled")
    }

    /// Copies the image, which contains the synced data. The process must be paused, so that it writes
    /// nothing.
    pub(crate) async fn save_synced(&self) -> Result<()> {
        let copy = self.copy_path();
        run("cp", &["--sparse=always", text(&self.image)?, text(&copy)?], "").await
    }

    /// Restores the copy, which discards the unsynced data. No process may be using the disk.
    pub(crate) async fn restore_synced(&self) -> Result<()> {
        run("umount", &[text(&self.at)?], "").await?;
        fs::rename(self.copy_path(), &self.image)?;
        mount(&self.image, &self.at).await
    }

    fn copy_path(&self) -> PathBuf {
        self.image.with_extension("synced")
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // Unmount, so that the directory can be removed. The node's process has exited or is being killed.
        let unmounted = std::process::Command::new("umount").arg("--lazy").arg(&self.at).status();
        if !unmounted.is_ok_and(|status| status.success()) {
            tracing::warn!("cannot unmount {}", self.at.display());
        }
    }
}

async fn mount(image: &Path, at: &Path) -> Result<()> {
    let options = "loop,commit=600,noauto_da_alloc";
    run("mount", &["-o", options, text(image)?, text(at)?], "").await
}

fn text(path: &Path) -> Result<&str> {
    path.to_str().with_context(|| format!("{} is not UTF-8", path.display()))
}
