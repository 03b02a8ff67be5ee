//! Features that combine requests and watches: the near cache, consumers, locks, transactions and updates.

mod cache;
pub(crate) mod consumer;
mod json;
pub(crate) mod locks;
pub(crate) mod transaction;
mod update;
