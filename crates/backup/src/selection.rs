//! The keyspaces that a backup saves.

/// Names of keyspaces. The default selects all.
#[derive(Clone, Debug, Default)]
pub struct Selection {
    /// Selects only these, unless it is empty.
    pub only: Vec<String>,
    /// Omits these.
    pub excluded: Vec<String>,
}

impl Selection {
    pub(crate) fn contains(&self, keyspace: &str) -> bool {
        let is_in = |names: &[String]| names.iter().any(|name| name == keyspace);
        (self.only.is_empty() || is_in(&self.only)) && !is_in(&self.excluded)
    }
}
