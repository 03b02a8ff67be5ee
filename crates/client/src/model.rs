//! The values that callers pass and receive, and their wire forms. This layer does no I/O.

pub(crate) mod answer;
pub(crate) mod edit;
pub(crate) mod entry;
pub(crate) mod operation;
pub(crate) mod receipt;
pub(crate) mod session;
pub(crate) mod stages;
pub(crate) mod typed;
pub(crate) mod write_order;
pub(crate) mod written_keys;
