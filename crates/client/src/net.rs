//! Links to nodes, routes, write ids and timing. This layer knows no client or keyspace handle.

pub(crate) mod addresses;
pub(crate) mod connection;
pub(crate) mod distance;
pub(crate) mod ids;
pub(crate) mod link;
pub(crate) mod pace;
pub(crate) mod parts;
pub(crate) mod race;
pub(crate) mod routes;
pub(crate) mod stopwatch;
pub(crate) mod transport;
pub(crate) mod version;
