//! The client and its handles: requests with their retries, scans, watches and administration.

pub(crate) mod admin;
pub(crate) mod aggregate;
pub(crate) mod cache;
pub(crate) mod client;
mod collections;
pub(crate) mod commit;
pub(crate) mod entries;
mod gateway;
pub(crate) mod keyspace;
mod limit;
mod locate;
pub(crate) mod moment;
mod refresh;
pub(crate) mod run;
pub(crate) mod scan;
mod touch;
pub(crate) mod trace;
pub(crate) mod transaction;
mod typed;
pub(crate) mod url;
pub(crate) mod warnings;
pub(crate) mod watch;
