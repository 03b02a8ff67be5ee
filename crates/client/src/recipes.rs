//! Features that combine requests and watches, such as the near cache, consumers, locks and transactions.

mod cache;
pub(crate) mod consumer;
mod delete_prefix;
mod homes;
mod json;
pub(crate) mod locks;
pub(crate) mod transaction;
mod update;
