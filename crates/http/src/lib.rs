//! The HTTP API below `/v1`, as a translation to and from the messages of the gRPC API.
//!
//! ```text
//!   request ─▶ check_head ─▶ Call::parse ─┬─▶ commands ─▶ (the node) ─▶ replies ─▶ Format::response
//!                                         └─▶ a watch ──▶ (the node) ─▶ frames ──▶ EventStream::message
//! ```
//!
//! Nothing here does I/O, reads a clock or knows how a command is served. `openapi.json` describes the routes.

mod chunks;
mod etags;
mod events;
mod fields;
#[cfg(test)]
mod fuzz;
mod guard;
mod ids;
mod json;
pub mod notation;
mod operation;
mod request;
mod response;
#[cfg(test)]
mod tests;

pub use chunks::Chunks;
pub use events::EventStream;
pub use guard::{HEAD_LEN_MAX, check_head, check_local};
pub use ids::{RecentKeys, issue_key, keep_rows_whole};
pub use json::receipt;
use latitude_types::{Error, Reason};
pub use request::Call;
pub use response::{Format, Refusal, Response, openapi};

/// The path above all routes.
pub const ROOT: &str = "/v1";
/// The path of the API's description, which needs no credentials.
pub const OPENAPI_PATH: &str = "/v1/openapi.json";

/// The header that makes the retry of a write safe.
pub const IDEMPOTENCY_KEY: &str = "idempotency-key";
/// The header with the session token, in requests and responses.
const SESSION: &str = "latitude-session";

/// Whether a path is [`ROOT`] or below it.
pub fn owns(path: &str) -> bool {
    path.strip_prefix(ROOT).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

fn invalid(message: impl Into<String>) -> Error {
    Error::new(Reason::ArgumentInvalid, message)
}
