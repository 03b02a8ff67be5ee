//! The flushes and compactions that an engine still has to run.

/// The background work that a store owes, and the limits at which it stops all writes.
///
/// An engine does not slow writes before a limit, so its caller must. The default is an idle store.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Backlog {
    /// An estimate of the bytes that compactions must rewrite to catch up, in all columns.
    pub debt_bytes: u64,
    /// The target size of the first level below level 0; 0 if unknown. Each compaction of level 0 rewrites
    /// that level, so a healthy store's debt reaches a few times this size.
    pub first_level_bytes: u64,
    /// The number of files in level 0, in the column that has the most.
    pub level0_files: u64,
    /// The number of memtables that wait for their flush, in the column that has the most.
    pub full_memtables: u64,
    /// The number of write stalls since the store was opened.
    pub stalls: u64,
    /// Whether a write is stalled now.
    pub is_stalled: bool,
}

impl Backlog {
    /// Writes stop at this much debt.
    pub const DEBT_BYTES_STOP: u64 = 256 << 30;
    /// Writes stop at this many files in level 0.
    pub const LEVEL0_FILES_STOP: u64 = 64;
    /// Writes stop at this many full memtables.
    pub const FULL_MEMTABLES_STOP: u64 = 3;
}
