//! Finds register values that are impossible in any order.

use super::register::{Register, show};
use crate::Violation;

/// Finds a step that read a value that was never written, or only by a failed write.
pub(crate) fn verify(register: &Register<'_>) -> Option<Violation> {
    let writers = register.writers();
    let certain = register.steps.iter().filter(|step| step.is_certain());
    let (reader, state) = certain
        .filter_map(|step| step.action.state_read().map(|state| (step, state)))
        .find(|(_, state)| !writers.contains_key(state))?;
    let value = show(state);
    let violation = match register.failed.get(&state) {
        Some(failed) => Violation {
            key: register.key.to_owned(),
            rule: "the value of a failed write was seen",
            operations: register.cite(&[failed, reader.source]),
            why: format!(
                "line {} saw {value}, but its only write (line {}) failed, and a failed write must never take \
                 effect",
                reader.ret, failed.invoke_line
            ),
        },
        None => Violation {
            key: register.key.to_owned(),
            rule: "a value from thin air",
            operations: register.cite(&[reader.source]),
            why: format!("line {} saw {value}, but no client ever wrote it", reader.ret),
        },
    };
    Some(violation)
}
