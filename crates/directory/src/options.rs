//! The settings of a keyspace for expiry, groups, watches, links and size. Each is a row of its own, because the layout
//! of a keyspace's record is fixed.

use std::time::Duration;

/// The settings of a keyspace that are not in its record. The default has none of them.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct KeyspaceOptions {
    /// The TTL of writes that have none.
    pub default_ttl: Option<Duration>,
    /// Keys that are equal up to their first separator form a group. Empty: each key is a group of its own.
    pub group_separator: Vec<u8>,
    /// How long tombstones stay, if that is longer than late writes require.
    pub keep_deletes: Option<Duration>,
    /// How long each change stays with its old value.
    pub keep_changes: Option<Duration>,
    /// Nodes send the keyspace's data to each other without compression.
    pub uncompressed: bool,
    /// The size in bytes above which nodes reject writes that add data.
    pub max_size: Option<u64>,
}

impl KeyspaceOptions {
    /// The group of a key: its bytes up to and including the first separator, or else the whole key.
    ///
    /// The result is also the first possible key of the group. So a range that splits at the group of a key
    /// divides no group.
    pub fn group_of<'k>(&self, key: &'k [u8]) -> &'k [u8] {
        let separator = &self.group_separator[..];
        if separator.is_empty() {
            return key;
        }
        let found = key.windows(separator.len()).position(|window| window == separator);
        found.map_or(key, |at| &key[..at + separator.len()])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn separated_by(separator: &str) -> KeyspaceOptions {
        KeyspaceOptions { group_separator: separator.into(), ..KeyspaceOptions::default() }
    }

    #[test]
    fn a_group_ends_with_the_first_separator() {
        assert_eq!(separated_by("/").group_of(b"7/seat/12"), b"7/");
        assert_eq!(separated_by("::").group_of(b"a:b:::c"), b"a:b::");
        assert_eq!(separated_by("/").group_of(b"7"), b"7");
        assert_eq!(separated_by("").group_of(b"7/seat"), b"7/seat");
    }

    #[test]
    fn a_split_at_the_group_of_any_key_divides_no_group() {
        let options = separated_by("/a");
        let mut keys = vec![Vec::new()];
        for at in 0..40 {
            let longer = b"/ab".map(|byte| [&keys[at][..], &[byte]].concat());
            keys.extend(longer);
        }
        for at in keys.iter().map(|key| options.group_of(key)) {
            for key in &keys {
                assert_eq!(&key[..] < at, options.group_of(key) < at, "{key:?} at {at:?}");
            }
        }
    }
}
