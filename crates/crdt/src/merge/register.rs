//! Registers: the write with the larger time wins. Merging a write again changes nothing, so its id is not kept.

use crdts::LWWReg;

use super::{MergeError, Outcome, State, Write};
use crate::{Content, Op, ValueType};

pub(super) fn merge<E>(state: &mut State, write: &Write<'_>) -> Result<Outcome, MergeError<E>> {
    if !matches!(state.content, Content::Deleted | Content::Plain(_)) {
        return Err(MergeError::Content(ValueType::Register));
    }
    let content = match write.op {
        Op::Put { value } => Content::Plain(value.clone()),
        Op::CompareAndSet { expected, new_value } => {
            if let Err(mismatch) = expected.check(state.version, &state.content) {
                return Ok(mismatch);
            }
            new_value.clone().map_or(Content::Deleted, Content::Plain)
        }
        Op::Update(update) => match update.value_after(state.version, &state.content) {
            Ok(value) => Content::Plain(value),
            Err(outcome) => return Ok(outcome),
        },
        Op::Delete => Content::Deleted,
        Op::Add { .. }
        | Op::AddWithin { .. }
        | Op::Reset
        | Op::SetAdd { .. }
        | Op::SetRemove { .. }
        | Op::MapPut { .. }
        | Op::MapRemove { .. }
        | Op::Enable
        | Op::Disable
        | Op::Lock(_)
        | Op::Transact
        | Op::Touch(_)
        | Op::Load(_)
        | Op::Edit(_) => return Err(write.unsupported_by(ValueType::Register)),
    };
    let time = Some(write.time());
    if state.version == time {
        return Ok(Outcome::Duplicate);
    }
    let mut register = LWWReg { val: std::mem::take(&mut state.content), marker: state.version };
    register.update(content, time);
    *state = State { version: register.marker, content: register.val };
    Ok(Outcome::Applied { superseded: state.version != time })
}
