//! Converts between the numbers in a history and the bytes that the database stores.

use anyhow::{Context, Result};
use bytes::Bytes;

/// Encodes a number as text.
pub(super) fn bytes_of(value: i64) -> Bytes {
    value.to_string().into()
}

/// Decodes a number that the load wrote.
pub(super) fn value_of(bytes: &[u8]) -> Result<i64> {
    let text = std::str::from_utf8(bytes).context("read a value that was never written")?;
    text.parse().with_context(|| format!("read a value that was never written: {text:?}"))
}

/// Encodes a list as numbers separated by spaces.
pub(super) fn bytes_of_list(list: &[i64]) -> Bytes {
    let numbers: Vec<String> = list.iter().map(i64::to_string).collect();
    numbers.join(" ").into()
}

/// Decodes a list that the load wrote.
pub(super) fn list_of(bytes: &[u8]) -> Result<Vec<i64>> {
    bytes.split(|byte| *byte == b' ').map(value_of).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_reads_back_as_written() {
        for list in [vec![7], vec![1, -2, 30]] {
            assert_eq!(list_of(&bytes_of_list(&list)).unwrap(), list);
        }
        assert!(list_of(b"1  2").is_err());
    }
}
