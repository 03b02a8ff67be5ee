//! The output that the web console shares with the commands, so that both show the same fields and words.

pub use crate::commands::admin::deltas::{deltas_json, why_unfolded};
pub use crate::commands::admin::events::event_json;
pub use crate::commands::admin::explain_range::explanation_json;
pub use crate::commands::admin::keyspace::keyspace_json;
pub use crate::commands::admin::moves::move_json;
pub use crate::commands::admin::plan::plan_json;
pub use crate::commands::admin::ranges::range_json;
pub use crate::commands::admin::status::status_json;
pub use crate::commands::explain::{predictions_json, round_trip_json};
pub use crate::output::history::{history_json, latencies_json};
pub use crate::output::load::load_json;
pub use crate::output::receipt::full_receipt;
pub use crate::output::value::value_lines;
pub use crate::text::one_line;
