//! Routes and serves reads and writes.

pub(crate) mod lookup;
pub(crate) mod meta;
pub(crate) mod meters;
pub(crate) mod own_writes;
pub(crate) mod probe;
pub(crate) mod quorum;
pub(crate) mod read;
pub(crate) mod request;
pub(crate) mod router;
pub(crate) mod serve;
pub(crate) mod values;
pub(crate) mod write;
pub(crate) mod write_ids;
