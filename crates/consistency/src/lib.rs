//! The consistency levels: their meaning for a request, and the rules that keep their promises.
//!
//! ```text
//!   request ──▶ plan ──┬─ ThroughLog ── ids: each takes effect once, and is kept while a copy may arrive
//!      │               ├─ ReadIndex ─── rounds: many reads share one request to a quorum
//!    token             └─ ClosedTime ── closed: the time up to which a replica has every entry
//! ```
//!
//! The rules guarantee:
//!
//! - No request is served at a weaker level than requested: [`plan`] chooses a route, or refuses the request.
//! - A strict read sees every log write acknowledged before it arrived. It joins only a round that starts
//!   after its arrival ([`Rounds`]), or uses a lease that is valid after it ([`LeaseRule`]).
//! - INV-4: a replica relies only on times that a leader has closed ([`ClosedTimes`]).
//! - A session never goes back in the total order of log entries ([`Token::session_ts`]).
//! - INV-8 (each id takes effect once): an id is forgotten only when every later copy of it will be refused
//!   for its age ([`check_id_age`], [`log_id_may_be_dropped`], [`local_id_may_be_dropped`]).
//!
//! This crate does not know how a read is executed or where the log is.

mod closed;
mod deps;
#[cfg(test)]
mod fuzz;
mod ids;
mod lease;
mod level;
mod rounds;
mod serving;
mod token;

pub use closed::{AppliedPosition, Closed, ClosedTimes, closed_up_to, staleness};
pub use deps::{RequiredEntries, required_entries};
pub use ids::{Origin, OriginStatus, check_id_age, local_id_may_be_dropped, log_id_may_be_dropped};
pub use lease::{ClockReading, Grant, LeaseRule, lease_usable, silence_after_start};
pub use level::{KeyspaceLevels, Operation, Plan, Route, plan};
pub use rounds::{Completed, NextRound, ROUND_SPACING_MIN, ROUNDS_IN_FLIGHT_MAX, RoundId, Rounds};
pub use serving::{ReplicaState, SequentialRead};
pub use token::moment::cut::Cut;
pub use token::moment::{Caller, Moment};
pub use token::{TOKEN_LEN_MAX, Token};
