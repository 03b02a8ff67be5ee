//! The metrics that `/metrics` serves.

pub(crate) mod certificates;
pub(crate) mod format;
pub(crate) mod gauges;
pub(crate) mod hot_keys;
pub(crate) mod process;
