//! Writes a whole set, map or list of siblings, of any size.
//!
//! Each write rewrites the key, so the writes double in size to keep the total work linear. They stay small on a slow
//! link, where a large one would time out.

use std::time::Duration;

use bytes::Bytes;
use latitude_client::{Edit, Error, Keyspace, wire};
use tokio::time::Instant;

use crate::commands::import::write::ttl_until;
use crate::rows::{Row, Value};

/// The size of the first write. A larger value takes several writes.
const FIRST_BYTES: usize = 128 << 10;
/// The size doubles after a write that has taken less.
const FAST: Duration = Duration::from_secs(1);

/// The names and values of a collection. Empty for other types.
pub(super) fn parts(value: &Value) -> Vec<(Bytes, Bytes)> {
    match value {
        Value::Set(elements) => {
            elements.iter().map(|element| (element.clone(), Bytes::new())).collect()
        }
        Value::Siblings(values) => {
            values.iter().map(|value| (Bytes::new(), value.clone())).collect()
        }
        Value::Map(fields) => fields.clone(),
        Value::Register(_) | Value::Counter(_) | Value::Flag(_) => Vec::new(),
    }
}

/// Replaces the value of the row's key with these parts.
pub(super) async fn write(
    keyspace: &Keyspace,
    row: &Row,
    mut rest: &[(Bytes, Bytes)],
) -> Result<(), Error> {
    let (mut bytes_max, mut appends) = (FIRST_BYTES, false);
    while !rest.is_empty() {
        let (next, later) = rest.split_at(fitting(rest, bytes_max));
        // With an earlier TTL, the key could expire between two writes.
        let keyspace = match row.expires_at.filter(|_| later.is_empty()) {
            Some(at) => keyspace.clone().with_ttl(ttl_until(at)),
            None => keyspace.clone(),
        };
        let began = Instant::now();
        keyspace.edit(&row.key, Edit::load(next, appends)).await?;
        if began.elapsed() < FAST {
            bytes_max = wire::Edit::LOAD_BYTES_MAX.min(2 * bytes_max);
        }
        (rest, appends) = (later, true);
    }
    Ok(())
}

/// The number of parts in the next write: at least one.
fn fitting(parts: &[(Bytes, Bytes)], bytes_max: usize) -> usize {
    let mut bytes = 0;
    let fitting = parts.iter().take(wire::Edit::LOAD_PARTS_MAX).take_while(|(name, value)| {
        bytes += name.len() + value.len();
        bytes <= bytes_max
    });
    fitting.count().max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_load_is_limited_by_count_and_by_bytes() {
        for (len, count) in [(1, 65_536), (FIRST_BYTES / 4, 4), (FIRST_BYTES + 1, 1)] {
            let parts = vec![(Bytes::new(), Bytes::from(vec![0u8; len])); 70_000];
            assert_eq!(fitting(&parts, FIRST_BYTES), count);
        }
    }
}
