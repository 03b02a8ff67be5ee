//! The open-file limit of this process, in which a link needs two sockets for each connection.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// `OPEN_MAX` of macOS. Some versions reject a higher limit.
const WANTED: u64 = 10_240;

/// Raises the limit on macOS, whose default is only 256. Does nothing on other systems.
pub fn raise_open_files_limit() {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let wanted = maximum.unwrap_or(WANTED).min(WANTED);
    if cfg!(target_os = "macos")
        && current.is_some_and(|current| current < wanted)
        && let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), maximum })
    {
        tracing::warn!(%error, "the limit of open files cannot be raised");
    }
}
