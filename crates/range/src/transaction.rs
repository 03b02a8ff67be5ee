//! Checks and applies conditions and writes on keys of one range.

use latitude_crdt::{Content, Op, Outcome, Returns, ValueType, Write, WritePosition};
use latitude_types::{CommitTimestamp, Dependencies, KeySpan, OperationId, OperationKind};

use crate::command::{Condition, Precondition, Transaction, TransactionWrite};
use crate::entry::Operation;
use crate::merge::{Logged, MergeContext};
use crate::result::{ApplyError, Refusal, WriteResult};
use crate::row::ValueRow;
use crate::span_check::SpanCheck;
use crate::span_report::SpanReport;
use crate::staged::Staged;
use crate::step::Abort;

/// The result of checking a transaction.
#[derive(Default)]
pub(crate) struct Checked {
    /// The reason why it cannot be applied.
    pub(crate) abort: Option<Abort>,
    /// The dependencies of the rows that its conditions and bounds have read.
    pub(crate) deps: Dependencies,
    /// The latest entry that changed one of these rows.
    pub(crate) last_change: CommitTimestamp,
    /// See [`Reader::may_show_swept`](crate::Reader::may_show_swept).
    pub(crate) may_show_swept: bool,
}

impl Checked {
    fn depend_on(&mut self, row: Option<&ValueRow>, value_type: ValueType) {
        self.may_show_swept |= row.is_none() || value_type != ValueType::Register;
        if let Some(row) = row {
            self.deps.join(&row.deps);
            self.last_change = self.last_change.max(row.commit_ts);
        }
    }

    fn aborted(self, abort: Abort) -> Self {
        Self { abort: Some(abort), ..self }
    }
}

impl Precondition {
    /// Whether the condition names an earlier change than the row's, so that it can never hold again.
    pub fn is_outdated(&self, row: &ValueRow) -> bool {
        matches!(self, Self::Changed(time) if *time < row.changed())
    }

    pub(crate) fn holds(&self, row: Option<&ValueRow>) -> bool {
        let Some(row) = row.filter(|row| row.exists()) else { return *self == Self::Exists(false) };
        match self {
            Self::Exists(exists) => *exists,
            Self::Value(value) => row.value() == Some(value),
            Self::Version(version) => row.version == *version,
            Self::Changed(time) => row.changed() == *time,
            // One row cannot prove it.
            Self::Unchanged { .. } => false,
        }
    }
}

impl Transaction {
    /// Applies the group transaction of `operation` in a range with these keys.
    pub(crate) fn apply(
        &self,
        operation: &Operation,
        span: &KeySpan,
        context: MergeContext,
        staged: &mut Staged<'_>,
    ) -> Result<Logged, ApplyError> {
        if !self.keys().all(|key| span.contains(key.as_bytes())) {
            return Ok(Err(Refusal::Moved));
        }
        if !self.writes.iter().all(|write| TransactionWrite::allows(&write.op))
            || !self.spans().is_empty()
        {
            return Ok(Err(Refusal::InvalidOp));
        }
        let Checked { abort, mut deps, .. } = self.check(context, None, staged)?;
        match abort {
            None => {}
            Some(Abort::Condition(condition)) => {
                return Ok(Ok((WriteResult::Failed { condition }, deps)));
            }
            Some(Abort::Overflow(write)) => return Ok(Ok((WriteResult::Overflow { write }, deps))),
            Some(Abort::NotInteger(write)) => {
                return Ok(Ok((WriteResult::NotInteger { write }, deps)));
            }
            Some(Abort::Full(_)) => return Ok(Err(Refusal::Full)),
            Some(Abort::TooManyChanges) => return Ok(Err(Refusal::TooManyChanges)),
            Some(_) => return Ok(Err(Refusal::InvalidOp)),
        }
        let mut existed = Vec::new();
        for write in &self.writes {
            existed.extend(context.report(&write.key, &write.op, &mut deps, staged)?);
        }
        // A reader of a written key depends on the values that the conditions have read.
        let mut written_deps = operation.deps.clone();
        written_deps.join(&deps);
        context.write_all(&operation.id, &self.writes, context.at, &written_deps, staged)?;
        let version = context.at.time();
        let result = match existed.is_empty() {
            true => WriteResult::Written { version },
            false => WriteResult::Edited { version, existed },
        };
        Ok(Ok((result, deps)))
    }

    /// Finds a condition that fails whatever the holders of locks do. Changes no row.
    pub(crate) fn check_outdated(
        &self,
        context: MergeContext,
        staged: &Staged<'_>,
    ) -> Result<Option<Checked>, ApplyError> {
        for (index, Condition { key, expected }) in (0..).zip(&self.conditions) {
            if let Some(row) = context.stored(key, staged)?.filter(|row| expected.is_outdated(row))
            {
                let mut checked = Checked::default();
                checked.depend_on(Some(&row), context.value_type);
                return Ok(Some(checked.aborted(Abort::Condition(index))));
            }
        }
        Ok(None)
    }

    /// Checks types, conditions, bounds, sums and room. If they pass, no write can fail until its key changes.
    pub(crate) fn check(
        &self,
        context: MergeContext,
        report: Option<&SpanReport>,
        staged: &mut Staged<'_>,
    ) -> Result<Checked, ApplyError> {
        let (value_type, mut checked) = (context.value_type, Checked::default());
        let is_valid = |TransactionWrite { op, .. }: &TransactionWrite| {
            (TransactionWrite::allows(op) || op.traits().returns == Returns::Sum)
                && op.check(value_type, OperationKind::Log).is_ok()
        };
        if !self.writes.iter().all(is_valid) {
            return Ok(checked.aborted(Abort::InvalidOp));
        }
        if let Some(report) = report {
            (checked.deps, checked.last_change) = (report.deps.clone(), report.last_change);
        }
        let mut spans = SpanCheck::new(context, report);
        for (index, Condition { key, expected }) in (0..).zip(&self.conditions) {
            if let Precondition::Unchanged { span, mark } = expected {
                // The scan has also read the absent keys.
                checked.depend_on(None, value_type);
                let on_row = |row: &ValueRow| checked.depend_on(Some(row), value_type);
                match spans.run(index, span, *mark, staged, on_row)? {
                    Some(abort) => return Ok(checked.aborted(abort)),
                    None => continue,
                }
            }
            let row = context.peek(key, staged)?;
            checked.depend_on(row.as_deref(), value_type);
            if !expected.holds(row.as_deref()) {
                return Ok(checked.aborted(Abort::Condition(index)));
            }
        }
        for (index, write) in (0..).zip(&self.writes) {
            if let Some(abort) = write.check(index, context, &mut checked, staged)? {
                return Ok(checked.aborted(abort));
            }
        }
        if context.keeps_too_much(&self.writes, staged)? {
            return Ok(checked.aborted(Abort::TooManyChanges));
        }
        Ok(checked)
    }
}

impl TransactionWrite {
    /// Finds the reason why the write with this index would fail on the current row of its key.
    fn check(
        &self,
        index: u32,
        context: MergeContext,
        checked: &mut Checked,
        staged: &mut Staged<'_>,
    ) -> Result<Option<Abort>, ApplyError> {
        let (op, value_type) = (&self.op, context.value_type);
        // A plain write to a register never fails, so it reads no row.
        if value_type == ValueType::Register && !matches!(op, Op::Update(_)) {
            return Ok(None);
        }
        // This expires a due key, which a Finish would not do.
        let (row, absent) = (context.peek(&self.key, staged)?, Content::Deleted);
        let content = row.as_deref().map_or(&absent, |row| &row.content);
        if matches!(op, Op::AddWithin { .. } | Op::Update(_)) {
            checked.depend_on(row.as_deref(), value_type);
        }
        Ok(if let Op::Update(update) = op {
            let failure = update.value_after(row.as_deref().map(|row| row.version), content).err();
            failure.map(|outcome| match outcome {
                Outcome::Overflow => Abort::Overflow(index),
                Outcome::NotInteger => Abort::NotInteger(index),
                _ => Abort::Bound(index),
            })
        } else if content.violates_bounds(op) {
            Some(Abort::Bound(index))
        } else if context.limits_sums && content.overflows(op) {
            Some(Abort::Overflow(index))
        } else {
            (!content.has_room_for(value_type, op, &self.removed_ids)).then_some(Abort::Full(index))
        })
    }
}

impl MergeContext {
    /// Applies the checked writes of a transaction. `position` gives them their version, and starts their TTLs.
    pub(crate) fn write_all(
        &self,
        id: &OperationId,
        writes: &[TransactionWrite],
        position: WritePosition,
        deps: &Dependencies,
        staged: &mut Staged<'_>,
    ) -> Result<(), ApplyError> {
        for TransactionWrite { key, op, removed_ids, ttl_ms } in writes {
            let write = Write::log(id, position, op, removed_ids);
            drop(self.write(key, &write, *ttl_ms, deps, staged)?);
        }
        Ok(())
    }
}
