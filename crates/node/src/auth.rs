//! Authentication, permissions and rate limits.

pub(crate) mod access;
pub(crate) mod access_log;
pub(crate) mod limiter;
pub(crate) mod login;
pub(crate) mod quota;
