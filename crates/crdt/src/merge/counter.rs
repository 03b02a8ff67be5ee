//! Counters: every add counts exactly once. The folded adds are stored as one number. The ids of late adds
//! are kept only as long as copies of them can arrive.

use super::{MergeError, Outcome, State, Write, spend, takes_effect};
use crate::{Content, Ids, Op, ValueType};

pub(super) fn merge<I: Ids>(
    state: &mut State,
    write: &Write<'_>,
    ids: &mut I,
) -> Result<Outcome, MergeError<I::Error>> {
    let sum = match state.content {
        Content::Deleted => 0,
        Content::Counter(sum) => sum,
        Content::Plain(_) | Content::Live(_) => {
            return Err(MergeError::Content(ValueType::Counter));
        }
    };
    if state.content.violates_bounds(write.op) {
        return Ok(Outcome::OutOfBounds { found: sum });
    }
    // An add removes no ids: counted adds cannot be subtracted, so adds that removed other adds would not
    // commute. A reset or a delete has a log position. If it lists adds that are not folded yet, they never
    // count.
    if write.op.traits().removes_observed.contains(&ValueType::Counter) {
        write.removed_ids.iter().try_for_each(|id| spend(id, ids))?;
    }
    state.raise_version(write.time());
    if !takes_effect(write, ids)? {
        return Ok(Outcome::Duplicate);
    }
    state.content = match write.op {
        // Wraps only after 2^64 adds of the largest amount. Unlike saturation, wrapping still commutes.
        Op::Add { amount } | Op::AddWithin { amount, .. } => {
            Content::Counter(sum.wrapping_add(i128::from(*amount)))
        }
        Op::Reset => Content::Counter(0),
        Op::Delete => Content::Deleted,
        Op::Put { .. }
        | Op::CompareAndSet { .. }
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
        | Op::Update(_)
        | Op::Edit(_) => return Err(write.unsupported_by(ValueType::Counter)),
    };
    Ok(Outcome::Applied { superseded: false })
}
