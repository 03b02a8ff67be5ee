//! Keeps a counter's sum within the 64 bits that clients get, and fails a read of one that is beyond them.
//!
//! Apply checks a log write, and an origin checks a local add against the sum that it sees. Concurrent local adds can
//! still pass the limit. A watch then reports the exact sum, so that one counter stops no consumer or backup.

use latitude_directory::RELEASE_0_7_LEVEL;
use latitude_range::{Extension, Op, WriteResult};
use latitude_rpc::pb::v1;
use latitude_types::{Error, Key, Reason};

use crate::cluster::Cluster;
use crate::kv::request::Operation;
use crate::kv::serve::Serving;

/// Whether adds that overflow are rejected. A node of release 0.6 can apply no entry with that rule.
pub(super) fn is_refused(cluster: &Cluster) -> bool {
    cluster.catalog.current().enabled_level() >= RELEASE_0_7_LEVEL
}

/// The error for an add that was not applied.
pub(super) fn of_add(key: &Key) -> Error {
    let message = format!(
        "nothing was written, because the sum in \"{}\" would not fit into a signed 64-bit integer: \
         add an amount that brings it closer to zero, or delete the key",
        key.as_bytes().escape_ascii()
    );
    Error::new(Reason::Overflow, message)
}

/// The error for an add to a register that holds no integer.
pub(super) fn of_add_to_text(key: &Key) -> Error {
    let message = format!(
        "nothing was written, because the value of \"{}\" is not a 64-bit integer such as -42, without spaces, `+` \
         or leading zeros: put one first, or delete the key",
        key.as_bytes().escape_ascii()
    );
    Error::new(Reason::TypeMismatch, message).with_remedy()
}

/// Fails if the reply to a read has a counter beyond 64 bits.
pub(super) fn check_read(operation: &Operation, reply: &v1::Reply) -> Result<(), Error> {
    use v1::reply::Result as Wire;
    match (operation, &reply.result) {
        (Operation::Get { key }, Some(Wire::Get(got))) => {
            check_value(key.as_bytes(), got.typed.as_ref())
        }
        (Operation::GetMany { keys }, Some(Wire::GetMany(many))) => keys
            .iter()
            .zip(&many.results)
            .try_for_each(|(key, got)| check_value(key.as_bytes(), got.typed.as_ref())),
        (_, Some(Wire::Scan(page))) => {
            page.rows.iter().try_for_each(|row| check_value(&row.key, row.typed.as_ref()))
        }
        _ => Ok(()),
    }
}

fn check_value(key: &[u8], value: Option<&v1::TypedValue>) -> Result<(), Error> {
    let Some(sum) = value.map(|value| &value.exact_counter).filter(|sum| !sum.is_empty()) else {
        return Ok(());
    };
    let message = format!(
        "the sum {sum} of the counter \"{}\" does not fit into a signed 64-bit integer: add an amount that brings \
         it closer to zero, or reset it",
        key.escape_ascii()
    );
    Err(Error::new(Reason::Overflow, message))
}

impl Serving<'_> {
    /// The extension with which apply checks the request's adds, if it has any.
    pub(super) fn sum_limit(&self) -> Option<Extension> {
        let mut writes = self.request.operation.writes();
        let has_add = writes.any(|(_, op, _)| matches!(op, Op::Add { .. } | Op::AddWithin { .. }));
        (has_add && is_refused(&self.kv.cluster)).then(Extension::sum_limit)
    }

    /// Turns the result of a log write with an add that has failed into its error.
    pub(super) fn check_adds(&self, done: &WriteResult) -> Result<(), Error> {
        let (write, error): (_, fn(&Key) -> Error) = match *done {
            WriteResult::Overflow { write } => (write, of_add),
            WriteResult::NotInteger { write } => (write, of_add_to_text),
            _ => return Ok(()),
        };
        Err(match self.request.operation.writes().nth(write as usize) {
            Some((key, ..)) => error(key),
            None => latitude_range::Refusal::IdReused.into_error(),
        })
    }
}
