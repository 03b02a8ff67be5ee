//! The names of the keyspaces in which restores record their progress. Such a keyspace exists only while its restore
//! is unfinished.

const PREFIX: &str = "restore.";

/// The name of the keyspace of the restore with this id.
pub fn restore_keyspace(id: u64) -> String {
    format!("{PREFIX}{id:016x}")
}

/// Whether [`restore_keyspace`] returns this name for some id.
pub fn is_restore_keyspace(name: &str) -> bool {
    let id = name.strip_prefix(PREFIX).and_then(|id| u64::from_str_radix(id, 16).ok());
    id.is_some_and(|id| restore_keyspace(id) == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_similar_name_of_a_user_is_not_taken_for_a_restore() {
        assert!(is_restore_keyspace(&restore_keyspace(7)));
        for name in ["restore", "restore.7", "restore.orders", "restore.00000000000000AB"] {
            assert!(!is_restore_keyspace(name), "{name}");
        }
    }
}
