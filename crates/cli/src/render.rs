//! Answers as text and as JSON: from values to what is printed, without printing it.

mod admin;
mod data;
mod grid;
mod load;
mod moves;
mod session;
mod top;
mod typed;
mod users;

pub use admin::{
    audit, audit_json, cluster_made, cluster_made_json, deltas, deltas_json, is_well,
    keyspace_json, keyspaces, node_json, nodes, origin_json, origin_line, origins, range_json,
    ranges, status, status_json, value_type,
};
pub use data::{KeyForm, cas_json, receipt, receipt_line, row_json, row_line, write_json};
pub use load::{explanation, explanation_json, hot, hot_json};
pub use moves::{blocked_lines, count, move_json, moves, plan, plan_json};
pub use session::{session, session_json};
pub use top::{Screen, top, top_json};
pub use typed::{add_json, value_json, value_lines, value_row};
pub use users::{role_json, roles, user_json, users};
