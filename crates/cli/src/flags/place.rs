//! The directory or bucket of a backup.

use std::time::Duration;

use clap::Args;
use latitude_backup::Place;
use rustix::fs::Mode;

use crate::failure::Failure;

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
    pub(crate) fn open(&self, creates: bool, timeout: Duration) -> Result<Place, Failure> {
        // The library has no setting for permissions. A backup has all data, and perhaps password hashes.
        rustix::process::umask(Mode::RWXG | Mode::RWXO);
        Ok(Place::open(&self.name, creates, self.instance_credentials, timeout)?)
    }
}
