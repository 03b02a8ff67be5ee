//! Holds the current TLS configurations, and reloads them when the files change.
//!
//! Handshakes and traffic trigger a check of the files, at most once a second. The new files may be unusable,
//! for example when the certificate is written and its key is not yet. The previous configurations then stay
//! in use, and each check retries.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::time::Instant;

use crate::certificate::Certificate;
use crate::configs::Configs;
use crate::files::{FileError, Files};

pub(crate) const CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct Reloader {
    pub(crate) files: Files,
    pub(crate) node_name: String,
    current: Mutex<Current>,
}

struct Current {
    configs: Arc<Configs>,
    /// The versions of the files that `configs` were loaded from.
    versions: Vec<Option<Version>>,
    checked_at: Instant,
    /// Why the last reload failed, if it did.
    failure: Option<String>,
}

/// A file's inode, length and ctime. `cp -p` preserves the mtime, but not the ctime.
type Version = (u64, u64, i64, i64);

impl Reloader {
    pub(crate) fn open(files: Files, node_name: String) -> Result<Self, FileError> {
        let versions = versions(&files);
        let configs = Arc::new(Configs::load(&files, &node_name)?);
        let current = Current { configs, versions, checked_at: Instant::now(), failure: None };
        Ok(Self { files, node_name, current: Mutex::new(current) })
    }

    pub(crate) fn configs(&self) -> Arc<Configs> {
        let mut current = self.lock();
        if current.checked_at.elapsed() >= CHECK_INTERVAL {
            current.checked_at = Instant::now();
            let before = current.failure.clone();
            if (before.is_some() || versions(&self.files) != current.versions)
                && let Err(error) = self.load(&mut current)
                && before != current.failure
            {
                tracing::warn!(%error, "the changed certificates cannot be used: the previous ones stay in use");
            }
        }
        Arc::clone(&current.configs)
    }

    /// Loads the files now, whether or not they have changed.
    pub(crate) fn reload(&self) -> Result<(), FileError> {
        self.load(&mut self.lock())
    }

    /// The error of the last reload, if it failed.
    pub(crate) fn failure(&self) -> Option<String> {
        self.lock().failure.clone()
    }

    /// Checks that other nodes would accept this end's certificate as a node certificate.
    pub(crate) fn check_node(&self, configs: &Configs) -> Result<(), FileError> {
        match (&self.files.own, configs.chain.first()) {
            (Some((path, _)), Some(own)) => {
                own.check_node(&self.node_name).map_err(|why| FileError::new(path, why))
            }
            _ => Err(FileError::new(&self.files.authority, "a node needs its own certificate too")),
        }
    }

    fn load(&self, current: &mut Current) -> Result<(), FileError> {
        let versions = versions(&self.files);
        let loaded = Configs::load(&self.files, &self.node_name).and_then(|configs| {
            if current.configs.verifier.is_node {
                self.check_node(&configs)?;
            }
            Ok(configs)
        });
        current.failure = loaded.as_ref().err().map(ToString::to_string);
        current.configs = Arc::new(loaded?);
        current.versions = versions;
        let own = current.configs.chain.first();
        tracing::info!(
            authority = %self.files.authority.display(),
            serial = own.map(Certificate::serial_text),
            expires = own.map(|own| own.expires_text.as_str()),
            "certificates reloaded"
        );
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, Current> {
        self.current.lock().expect("nothing panics while it holds the lock")
    }
}

fn versions(files: &Files) -> Vec<Option<Version>> {
    let version = |path: &Path| {
        let known = fs::metadata(path).ok()?;
        Some((known.ino(), known.len(), known.ctime(), known.ctime_nsec()))
    };
    files.paths().map(version).chain([version(&files.revocations())]).collect()
}
