//! The open-file limit of the process, which covers connections and the store's files.

use std::sync::OnceLock;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::sysctl;

/// No node needs more open files than this.
const ENOUGH: u64 = 1 << 20;

/// The limit, raised as far as the system allows.
pub(crate) fn limit() -> u64 {
    static LIMIT: OnceLock<u64> = OnceLock::new();
    *LIMIT.get_or_init(|| {
        let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
        // On macOS this limit applies too, although the hard limit is usually infinite.
        let kernel_max = sysctl::number("kern.maxfilesperproc").unwrap_or(u64::MAX);
        let wanted = maximum.unwrap_or(ENOUGH).min(ENOUGH).min(kernel_max);
        let Some(current) = current.filter(|current| *current < wanted) else {
            return current.unwrap_or(ENOUGH).min(kernel_max);
        };
        match setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), maximum }) {
            Ok(()) => wanted,
            Err(error) => {
                tracing::warn!(%error, current, "the limit of open files cannot be raised");
                current
            }
        }
    })
}
