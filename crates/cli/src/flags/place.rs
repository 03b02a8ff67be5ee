//! The directory or bucket of a backup.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use latitude_backup::{Keys, Place};
use rustix::fs::Mode;

use crate::failure::Failure;
use crate::input::text_file;
use crate::output::Output;

/// The place of a backup.
#[derive(Args, Debug)]
pub(crate) struct PlaceArgs {
    /// A directory, or s3://BUCKET/PREFIX
    #[arg(id = "backup", value_name = "PLACE")]
    name: String,
    /// Request the bucket's credentials from the cloud's metadata service, if AWS_ACCESS_KEY_ID is not set
    #[arg(long)]
    instance_credentials: bool,
}

impl PlaceArgs {
    /// Opens the place. `creates` allows a directory that does not exist yet.
    pub(crate) fn open(
        &self,
        creates: bool,
        timeout: Duration,
        output: &mut Output<'_>,
    ) -> Result<Place, Failure> {
        let is_bucket = self.name.starts_with("s3://");
        if is_bucket && std::env::var_os("AWS_TIMEOUT").is_some_and(|value| !value.is_empty()) {
            output.note(
                "warning: AWS_TIMEOUT is ignored: --timeout limits the silence of a bucket",
            )?;
        }
        // The library has no setting for permissions. A backup has all data, and perhaps password hashes.
        rustix::process::umask(Mode::RWXG | Mode::RWXO);
        Ok(Place::open(&self.name, creates, self.instance_credentials, timeout)?)
    }
}

/// The private keys of an encrypted backup.
#[derive(Args, Debug)]
pub(crate) struct IdentityArgs {
    /// Decrypt with the private keys in this file from `age-keygen`. Repeat it for several files
    #[arg(long, value_name = "FILE")]
    pub(crate) identity: Vec<PathBuf>,
}

impl IdentityArgs {
    pub(crate) fn keys(&self) -> Result<Keys, Failure> {
        let mut keys = Keys::default();
        for path in &self.identity {
            let name = path.to_string_lossy();
            // The next error would print it.
            if name.contains("AGE-SECRET-KEY-") {
                return Err(Failure::Usage("--identity takes a file, not the key itself".into()));
            }
            let text = text_file(path, 1 << 20)
                .map_err(|error| Failure::Usage(format!("cannot read {name}: {error}")))?;
            keys.add_identities(&name, &text)?;
        }
        Ok(keys)
    }
}
