//! Detects a node that has ignored the options of a scan.

use latitude_types::{Error, Reason};

use crate::pb::v1::ScanResult;

impl ScanResult {
    /// Checks that the page has the guarantees that its request needs.
    ///
    /// HAZARD: an older node ignores unknown fields, also in a request that a newer one has forwarded.
    ///
    /// # Errors
    /// [`Reason::NotEnabled`] if it lacks one.
    pub fn check_support(&self, needs_snapshot: bool, needs_marks: bool) -> Result<(), Error> {
        let feature = if needs_snapshot && !self.snapshot {
            "snapshots of scans"
        } else if needs_marks && self.marks.is_empty() {
            "scans in transactions"
        } else {
            return Ok(());
        };
        let message =
            format!("a node runs a version without {feature}: upgrade all nodes of the cluster");
        Err(Error::new(Reason::NotEnabled, message))
    }
}
