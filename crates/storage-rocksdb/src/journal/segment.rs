//! One file of the journal, and the keys that may point into it.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use latitude_storage::{Column, Error, Kind, Result, Scan};
use parking_lot::Mutex;

use crate::directory::io_error;

const EXTENSION: &str = "seg";
/// The keys of one log or stream differ only in this many trailing bytes: an index or a timestamp.
const COUNTER_LEN: usize = 8;

/// Segments by number. No file is reused or deleted while a reader holds this.
pub(crate) type Segments = Arc<BTreeMap<u64, Arc<Segment>>>;

/// The lowest and the highest key of each log or stream, by key prefix.
type Bounds = BTreeMap<Vec<u8>, (Vec<u8>, Vec<u8>)>;

pub(crate) struct Segment {
    pub(crate) path: PathBuf,
    /// Set by the first sync that writes to the segment.
    pub(crate) file: OnceLock<File>,
    keys: Mutex<BTreeMap<Column, Bounds>>,
}

impl Segment {
    pub(crate) fn new(directory: &Path, number: u64) -> Self {
        let path = directory.join(format!("{number:012}.{EXTENSION}"));
        Self { path, file: OnceLock::new(), keys: Mutex::default() }
    }

    /// Opens the segments in a directory. Other files are ignored.
    pub(crate) fn list(directory: &Path) -> Result<Segments> {
        let cannot = |path: &Path, error| io_error(path, "cannot be read", &error);
        let mut segments = BTreeMap::new();
        for entry in directory.read_dir().map_err(|error| cannot(directory, error))? {
            let path = entry.map_err(|error| cannot(directory, error))?.path();
            let number = path.file_stem().and_then(|stem| stem.to_str()?.parse().ok());
            let Some(number) = number else { continue };
            let mut segment = Self::new(directory, number);
            if segment.path == path {
                segment.file = File::open(&path).map_err(|error| cannot(&path, error))?.into();
                segments.insert(number, Arc::new(segment));
            }
        }
        Ok(Arc::new(segments))
    }

    /// Records that the row of `key` points into this segment.
    pub(crate) fn record(&self, column: Column, key: &[u8]) {
        let prefix = &key[..key.len().saturating_sub(COUNTER_LEN)];
        let mut keys = self.keys.lock();
        let bounds = keys.entry(column).or_default();
        match bounds.get_mut(prefix) {
            Some((_, last)) if key > &last[..] => key.clone_into(last),
            Some((first, _)) if key < &first[..] => key.clone_into(first),
            Some(_) => {}
            None => drop(bounds.insert(prefix.to_vec(), (key.to_vec(), key.to_vec()))),
        }
    }

    /// The recorded key spans of a column.
    pub(crate) fn spans(&self, column: Column) -> Vec<Scan> {
        let keys = self.keys.lock();
        let bounds = keys.get(&column).into_iter().flat_map(BTreeMap::values);
        bounds.map(|(first, last)| inclusive(first, last)).collect()
    }

    /// Drops recorded key spans while `is_clear` confirms that no row in them points here. Returns whether
    /// none is left.
    pub(crate) fn clear(
        &self,
        mut is_clear: impl FnMut(Column, Scan) -> Result<bool>,
    ) -> Result<bool> {
        for (column, bounds) in self.keys.lock().iter_mut() {
            while let Some(span) = bounds.first_entry() {
                let (first, last) = span.get();
                if !is_clear(*column, inclusive(first, last))? {
                    return Ok(false);
                }
                span.remove();
            }
        }
        Ok(true)
    }

    /// Reads bytes that a sync has written.
    pub(super) fn read(&self, offset: u64, len: u32) -> Result<Bytes> {
        let mut bytes = vec![0; len as usize];
        match self.file.get().map(|file| file.read_exact_at(&mut bytes, offset)) {
            Some(Ok(())) => Ok(bytes.into()),
            Some(Err(error)) if error.kind() != std::io::ErrorKind::UnexpectedEof => {
                Err(io_error(&self.path, "cannot be read", &error))
            }
            _ => Err(self.damaged(offset)),
        }
    }

    pub(super) fn damaged(&self, offset: u64) -> Error {
        Error::new(Kind::Corrupt, format!("{} is damaged at byte {offset}", self.path.display()))
    }
}

fn inclusive(first: &[u8], last: &[u8]) -> Scan {
    Scan::between(first, [last, &[0]].concat())
}
