//! The Rust SDK for Latitude, a geo-replicated key-value database.
//!
//! Create one [`Client`], get a [`Keyspace`] handle from it, and choose a consistency [`Level`] for each
//! handle. The SDK needs a Tokio runtime.
//!
//! ```no_run
//! # async fn example() -> latitude_client::Result<()> {
//! use latitude_client::{Client, Level};
//!
//! let client = Client::builder().seeds(["127.0.0.1:7400"]).build();
//! let zones = client.keyspace("default").with_level(Level::Strict);
//! zones.put("zone/berlin", "UTC+1").await?;
//! assert!(zones.get("zone/berlin").await?.value.is_some());
//! # Ok(()) }
//! ```
//!
//! [`Session`] orders operations across nodes and processes. [`Url`] configures a client from one string.
//! [`Admin`] manages the cluster. A [`Guard`] holds a lock, a [`Watch`] reports changes, and [`Client::transaction`]
//! reads and writes any keys atomically. [`Client::read`] reads any keys at one moment.
//!
//! Requests and transactions have `tracing` spans, which the filter `latitude::calls=debug` enables.
//!
//! # Guarantees
//!
//! - A write takes effect at most once, however often it is retried: all attempts that can take effect carry the same id.
//! - A causal or eventual write wins over the writes that its node had acknowledged before the call. Only a retry
//!   after an unknown outcome can lose to them.
//! - If [`Error::may_have_applied`] is false, the failed write had no effect and never will. It is true as
//!   soon as any attempt may have taken effect, even if later attempts were rejected.
//! - An operation ends by its deadline. A single unresponsive node does not use up the whole timeout.
//! - An operation uses a weaker level only if you allow it with [`Keyspace::with_accept`].
//! - The client avoids nodes that are older than 0.6.0. If all are, a request fails with [`Reason::NotEnabled`].
//! - A session keeps the dependencies of all its successful calls. The client never resets its default session without
//!   the error [`Reason::SessionReset`].
//! - A client binds to the cluster of the first seed that replies, and checks every connection against it.
//! - One reachable seed is enough: it forwards commands if the advertised addresses of the nodes are
//!   unreachable.
//!
//! # Design
//!
//! ```text
//!   Keyspace::put ─▶ run (one operation: attempts until a reply or the deadline)
//!                     │  ├─ ids     one id for all attempts of a write, with a birth from the cluster's clock
//!                     │  ├─ session the dependencies, merged from every reply
//!                     │  ├─ routes  the key's range, its leader, and the addresses of nodes
//!                     ▼  └─ retry   after an error: try another node │ back off │ fail
//!                   link (one per node) ══ one stream, many commands per frame ══▶ node
//! ```
//!
//! The modules form four layers. From the bottom, they are `model`, `net`, `api` and `recipes`. Each uses only the
//! layers below it.
//!
//! Connections come from the [`Net`] trait, time from Tokio's clock and randomness from one seed, so the SDK
//! runs unchanged in a simulation. It depends only on the protocol in `/proto` and the token format, not on
//! server internals.
//!
//! The stream follows the design of TiKV's `BatchCommands`. The ids that make retries safe follow Lee, Park,
//! Kejriwal, Matsushita, Ousterhout: *Implementing Linearizability at Large Scale and Low Latency* (SOSP
//! 2015).

mod api;
#[cfg(test)]
mod fuzz;
mod key_parts;
mod model;
mod net;
mod recipes;
pub mod testing;

pub use api::admin::Admin;
pub use api::aggregate::{Missing, Reduce};
pub use api::cache::CacheStats;
pub use api::client::{Builder, Client, Cluster};
pub use api::commit::{Commit, CommitOutcome};
pub use api::entries::EntryPage;
pub use api::keyspace::Keyspace;
pub use api::scan::{Page, Scan};
pub use api::transaction::{TransactOutcome, Transaction};
pub use api::url::Url;
pub use api::watch::{ChangeDetail, Changes, Event, Position, Watch, WatchBuilder};
pub use key_parts::{KeyPart, build_key, parse_key};
pub use latitude_rpc::Credentials;
pub use latitude_rpc::net::{Net, Tcp};
/// The protobuf messages that [`Admin`] accepts and returns.
pub use latitude_rpc::pb::v1 as wire;
pub use latitude_tls::{FileError, Tls};
pub use latitude_types::{
    Aggregate, Allowance, ClientId, ClusterIdentity, Error, Kind, Level, NodeId, Number, RangeId,
    Rate, Reason, Result, Timestamp, WriteTime, Writer,
};
pub use model::answer::{Answer, CasOutcome, Outcome, Value};
pub use model::edit::{Edit, Edited, Part};
pub use model::entry::{Entry, EntryValue, Expiry, KeyState, Row};
pub use model::operation::{Expected, Operation};
pub use model::receipt::{Duplicate, Proof, Receipt, ReceiptDetail, Role, Unfolded};
pub use model::session::Session;
pub use model::stages::Stages;
pub use model::typed::{AddOutcome, Added, Held, Sibling, Siblings, TypedValue};
pub use recipes::consumer::{Batch, Consumer, ConsumerStatus, Consumers, DeadLetter, HandlerError};
pub use recipes::locks::{Guard, Leader, Observer};
pub use recipes::transaction::{Tx, View};
