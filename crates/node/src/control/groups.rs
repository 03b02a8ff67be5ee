//! Keeps each group of keys in one range.

use latitude_directory::{Directory, KeyspaceOptions, RangeRecord};
use latitude_types::Key;

/// The options of a range's keyspace, if the keyspace has groups.
pub(crate) fn of<'a>(directory: &'a Directory, range: &RangeRecord) -> Option<&'a KeyspaceOptions> {
    let keyspace = directory.keyspaces().find(|keyspace| keyspace.id == range.keyspace)?;
    (!keyspace.options.group_separator.is_empty()).then_some(&keyspace.options)
}

/// The first possible key of a key's group. A range may start there.
pub(crate) fn first_key(options: &KeyspaceOptions, key: &Key) -> Key {
    Key::new(options.group_of(key.as_bytes())).expect("a group has at least one byte of its key")
}
