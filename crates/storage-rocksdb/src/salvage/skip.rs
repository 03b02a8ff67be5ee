//! Finds the end of a damaged block. RocksDB reports only whether a seek fails, so this searches the keys.

/// Longer than the key of any row.
const KEY_LEN_MAX: usize = 9_000;

/// The lowest key after `damaged` from which a scan can be read. `None` if the damage reaches the end.
pub(crate) fn first_readable(
    damaged: &[u8],
    is_readable: impl Fn(&[u8]) -> bool,
) -> Option<Vec<u8>> {
    // Find the longest prefix that the end of the damage shares. Small steps come first, so that the search does not
    // land in another damaged block.
    let (mut prefix, mut least) = (damaged.to_vec(), 0);
    while after_all_with(&prefix).is_some_and(|key| !is_readable(&key)) {
        least = prefix.pop()?.saturating_add(1);
    }
    // Extend it to the last key of the damage, one byte at a time.
    while prefix.len() < KEY_LEN_MAX {
        let with = |byte: u8| [&prefix[..], &[byte]].concat();
        if is_readable(&with(least)) {
            return Some(with(least));
        }
        let bytes: Vec<u8> = (least..=u8::MAX).collect();
        let readable = bytes[1..].partition_point(|byte| !is_readable(&with(*byte)));
        prefix.push(bytes[readable]);
        least = 0;
    }
    after_all_with(&prefix)
}

/// The lowest key above all keys with a prefix.
fn after_all_with(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|byte| *byte != u8::MAX)?;
    Some([&prefix[..last], &[prefix[last] + 1]].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_search_ends_right_after_the_last_damaged_key() {
        let long = [b"user/".repeat(40), b"7".to_vec()].concat();
        let cases: [(&[u8], &[u8]); 5] = [
            (b"k100", b"k100"),
            (b"k199", b"k2"),
            (b"", &long),
            (b"a\xff\xff", b"b\x00"),
            (b"a", b"\xff\xff"),
        ];
        for (first, last) in cases {
            let found = first_readable(first, |key| key > last);
            assert_eq!(found, Some([last, &[0]].concat()), "{first:?}");
        }
    }

    #[test]
    fn the_rows_between_two_damaged_blocks_are_found() {
        let is_readable = |key: &[u8]| key > &b"k120"[..] && key < &b"k900"[..];
        assert_eq!(first_readable(b"k100", is_readable), Some(b"k120\0".to_vec()));
    }

    #[test]
    fn damage_up_to_the_end_ends_the_search() {
        assert_eq!(first_readable(b"k", |_| false), None);
    }
}
