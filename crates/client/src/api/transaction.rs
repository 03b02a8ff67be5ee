//! Conditions and writes in one keyspace, and their request for the keys of one group.

use std::time::Duration;

use bytes::Bytes;
use latitude_rpc::pb::v1;
use latitude_rpc::pb::v1::command::Operation as Wire;
use latitude_rpc::pb::v1::condition::Expected;
use latitude_rpc::{FromWire, ITEMS_MAX, ToWire};
use latitude_types::{Error, Reason, Result, Timestamp, WriteTime};

use crate::api::keyspace::Keyspace;
use crate::api::run::Call;
use crate::api::warnings::log_once;
use crate::model::answer::{Answer, unexpected_reply};
use crate::model::edit::Edit;
use crate::model::entry::{Entry, checked_key, ttl_ms};
use crate::model::operation::Operation;

/// Conditions, and writes that are applied together if all conditions hold. Add it to a
/// [`Commit`](crate::Commit), or run it with [`Keyspace::transact`] if its keys are in one group.
///
/// A transaction has at most 1,024 conditions and writes together, and at most one write for each key. The
/// conditions see the state before the writes. An invalid argument makes [`Keyspace::transact`] fail.
#[derive(Debug, Clone, Default)]
#[must_use]
pub struct Transaction {
    wire: v1::Transact,
    /// The key that selects the range.
    first_key: Option<Bytes>,
    /// The error of the first invalid argument.
    invalid: Option<Error>,
}

/// The result of a transaction. A condition that does not hold is a result, not an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum TransactOutcome {
    /// All conditions held, and the writes were applied.
    Applied {
        /// The version of all written keys.
        version: WriteTime,
    },
    /// Nothing was written.
    Failed {
        /// The index of the first condition that did not hold, in the order in which they were added.
        condition: usize,
    },
}

impl TransactOutcome {
    /// Whether the writes were applied.
    pub fn is_applied(&self) -> bool {
        matches!(self, Self::Applied { .. })
    }

    /// `None` if the result does not fit a transaction with this many conditions.
    pub(crate) fn from_wire(result: &v1::TransactResult, conditions: usize) -> Option<Self> {
        if result.applied {
            let version = WriteTime::from_wire(result.version.as_ref()?).ok()?;
            return Some(Self::Applied { version });
        }
        let condition = result.failed_condition as usize;
        (condition < conditions).then_some(Self::Failed { condition })
    }
}

impl Transaction {
    /// Creates a transaction without conditions and writes.
    pub fn new() -> Self {
        Self::default()
    }

    /// Requires that the key does not exist.
    pub fn if_absent(self, key: impl AsRef<[u8]>) -> Self {
        self.require(key, Expected::Exists(false))
    }

    /// Requires that the key exists.
    pub fn if_exists(self, key: impl AsRef<[u8]>) -> Self {
        self.require(key, Expected::Exists(true))
    }

    /// Requires that a register has exactly this value.
    pub fn if_value(self, key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Self {
        self.require(key, Expected::Value(value.into()))
    }

    /// Requires that a register has exactly this version.
    pub fn if_version(self, key: impl AsRef<[u8]>, version: WriteTime) -> Self {
        self.require(key, Expected::Version(version.to_wire()))
    }

    /// Requires that the key's last change has this commit timestamp, from [`Entry::changed`].
    pub fn if_changed_at(self, key: impl AsRef<[u8]>, changed: Timestamp) -> Self {
        self.require(key, Expected::Changed(changed.0))
    }

    /// Requires that the key is still as an earlier read found it. `None` requires that it does not exist.
    ///
    /// For types other than register, the entry must come from [`Keyspace::get_many`] at strict or sequential,
    /// because their value can change while their version stays the same.
    pub fn if_unchanged(self, key: impl AsRef<[u8]>, read: Option<&Entry>) -> Self {
        match read {
            None => self.if_absent(key),
            Some(entry) if entry.changed != Timestamp::ZERO => {
                self.if_changed_at(key, entry.changed)
            }
            Some(entry) if entry.bytes().is_some() => self.if_version(key, entry.version),
            Some(_) => self.reject(Error::new(
                Reason::ArgumentInvalid,
                "the entry lacks the time of its last change: read it with `get_many` at strict or sequential",
            )),
        }
    }

    /// Writes a key.
    pub fn put(self, key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Self {
        self.write(Operation::put(key, value))
    }

    /// Deletes a key.
    pub fn delete(self, key: impl AsRef<[u8]>) -> Self {
        self.write(Operation::delete(key))
    }

    /// Adds a write of any value type. It must not have a condition of its own. An add may have bounds only in a
    /// [`Commit`](crate::Commit).
    pub fn write(self, operation: Operation) -> Self {
        self.add_write(&operation, None)
    }

    /// Like [`Transaction::write`], with a TTL that overrides the TTL of the handle.
    pub fn write_with_ttl(self, operation: Operation, ttl: Duration) -> Self {
        if !operation.takes_ttl() {
            log_once(format!(
                "the TTL of `write_with_ttl` has no effect on a {}",
                operation.name()
            ));
        }
        self.add_write(&operation, Some(ttl))
    }

    /// Changes several elements or fields of a key. All edits together may have 1024 changes.
    pub fn edit(mut self, key: impl AsRef<[u8]>, edit: Edit) -> Self {
        match checked_key(key) {
            Ok(key) => {
                self.first_key.get_or_insert_with(|| key.clone());
                let operation = Some(v1::transact_write::Operation::Edit(edit.into_wire(key)));
                self.wire.writes.push(v1::TransactWrite { ttl_ms: None, operation });
                self
            }
            Err(error) => self.reject(error),
        }
    }

    fn require(mut self, key: impl AsRef<[u8]>, expected: Expected) -> Self {
        match checked_key(key) {
            Ok(key) => {
                self.first_key.get_or_insert_with(|| key.clone());
                self.wire.conditions.push(v1::Condition { key, expected: Some(expected) });
                self
            }
            Err(error) => self.reject(error),
        }
    }

    fn add_write(mut self, operation: &Operation, ttl: Option<Duration>) -> Self {
        match operation.key().and_then(|key| Ok((key, to_write(operation, ttl)?))) {
            Ok((key, write)) => {
                self.first_key.get_or_insert_with(|| key.clone());
                self.wire.writes.push(write);
                self
            }
            Err(error) => self.reject(error),
        }
    }

    fn reject(mut self, error: Error) -> Self {
        self.invalid.get_or_insert(error);
        self
    }

    /// The message for a transaction on this handle.
    pub(super) fn into_wire(mut self, keyspace: &Keyspace) -> Result<v1::Transact> {
        use v1::transact_write::Operation as Write;
        for write in self.wire.writes.iter_mut().filter(|_| keyspace.options().keeps_expiry) {
            match &mut write.operation {
                Some(Write::Put(put)) => {
                    write.operation = Some(Write::PutKeepingExpiry(std::mem::take(put)));
                }
                Some(Write::Delete(_)) => {}
                _ => keyspace.check_sets_expiry(write.ttl_ms.is_some())?,
            }
        }
        self.invalid.map_or(Ok(self.wire), Err)
    }

    /// Returns the first key and the message of a transaction on one group.
    fn checked(mut self, keyspace: &Keyspace) -> Result<(Bytes, v1::Transact)> {
        let (first_key, wire) = (self.first_key.take(), self.into_wire(keyspace)?);
        if wire.writes.iter().any(has_bounds) {
            let message = "`transact` cannot contain the operation add_within: use `commit`";
            return Err(Error::new(Reason::ArgumentInvalid, message));
        }
        check_count(wire.conditions.len() + wire.writes.len())?;
        Ok((first_key.expect("the transaction is not empty"), wire))
    }
}

/// Checks the number of conditions and writes.
pub(crate) fn check_count(count: usize) -> Result<()> {
    if count == 0 {
        let message = "the transaction is empty: add a condition or a write";
        return Err(Error::new(Reason::ArgumentInvalid, message));
    }
    if count > ITEMS_MAX {
        let message = format!(
            "the transaction has {count} conditions and writes, and the limit is {ITEMS_MAX}: split it. \
             Each read or scan is a condition for each of its ranges, even an empty one, so give scans a lower bound"
        );
        return Err(Error::new(Reason::BatchTooLarge, message));
    }
    Ok(())
}

fn has_bounds(write: &v1::TransactWrite) -> bool {
    use v1::transact_write::Operation::CounterAdd;
    matches!(&write.operation, Some(CounterAdd(add)) if add.least.or(add.most).is_some())
}

fn to_write(operation: &Operation, ttl: Option<Duration>) -> Result<v1::TransactWrite> {
    use v1::transact_write::Operation as Write;
    let write = match operation.to_wire() {
        Wire::Put(put) => Write::Put(put),
        Wire::Delete(delete) => Write::Delete(delete),
        Wire::CounterAdd(add) => Write::CounterAdd(add),
        Wire::CounterReset(reset) => Write::CounterReset(reset),
        Wire::SetAdd(add) => Write::SetAdd(add),
        Wire::SetRemove(remove) => Write::SetRemove(remove),
        Wire::MapPut(put) => Write::MapPut(put),
        Wire::MapRemove(remove) => Write::MapRemove(remove),
        Wire::FlagEnable(enable) => Write::FlagEnable(enable),
        Wire::FlagDisable(disable) => Write::FlagDisable(disable),
        _ => {
            let message = format!(
                "a transaction cannot contain the operation {}: use a condition and a plain write",
                operation.name()
            );
            return Err(Error::new(Reason::ArgumentInvalid, message));
        }
    };
    Ok(v1::TransactWrite { ttl_ms: ttl.map(ttl_ms).transpose()?, operation: Some(write) })
}

impl Keyspace {
    /// Checks the conditions of a transaction and, if all hold, applies its writes atomically.
    ///
    /// All keys must be equal up to the keyspace's group separator. Otherwise the transaction fails with
    /// [`Reason::NotOneGroup`]. It goes through the Raft log, so it needs the level strict or sequential.
    /// [`Keyspace::commit`] takes any keys.
    ///
    /// ```no_run
    /// # async fn example(flights: latitude_client::Keyspace) -> latitude_client::Result<()> {
    /// use latitude_client::Transaction;
    ///
    /// let booking = Transaction::new().if_absent("7/seat-12").put("7/seat-12", "anna").put("7/last", "seat-12");
    /// if !flights.transact(booking).await?.value.is_applied() {
    ///     println!("the seat is taken");
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn transact(&self, transaction: Transaction) -> Result<Answer<TransactOutcome>> {
        Ok(self.transact_and_report(transaction).await?.map(|(outcome, _)| outcome))
    }

    /// Like [`Keyspace::transact`]. If the transaction is applied, it also returns the [reports](Edit::report) of its
    /// edits, joined in their order.
    pub async fn transact_and_report(
        &self,
        transaction: Transaction,
    ) -> Result<Answer<(TransactOutcome, Vec<bool>)>> {
        let (key, wire) = transaction.checked(self)?;
        let transact = |_: &_| Wire::Transact(wire.clone());
        let call = Call {
            ttl_ms: self.ttl_ms()?,
            ..Call::log_write("transaction", self, &key, &transact)
        };
        self.send(&call).await?.try_map(|result| {
            let outcome = match result {
                Some(v1::reply::Result::Transact(result)) => {
                    TransactOutcome::from_wire(&result, wire.conditions.len())
                        .zip(Some(result.existed))
                }
                _ => None,
            };
            outcome.ok_or_else(|| unexpected_reply("transaction", true))
        })
    }
}
