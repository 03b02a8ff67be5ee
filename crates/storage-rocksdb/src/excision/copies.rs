//! Keeps the state of a store from before the removal of a table. It may be the last copy of a range.
//!
//! ```text
//!   damaged/
//!   ├── KEEP     only an operator deletes the copies; optional
//!   ├── new/     a copy that is being made, or the remains of a crash
//!   └── 1/       db/, journal/ and SYNCED as in a store, mostly hard links
//!       └── LOST the column and the span of the table, until the replicas in it are disabled
//! ```

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use bytes::{Buf, BufMut};
use latitude_storage::key::Span;
use latitude_storage::{Column, Error, Kind, Result};

use crate::directory::{DATABASE, JOURNAL, io_error};
use crate::journal::Segment;
use crate::marker::Marker;

const NAME: &str = "damaged";
const KEEP: &str = "KEEP";
const LOST: &str = "LOST";
/// A disk that damages more tables than this before their rebuilds end must be replaced.
const COPIES_MAX: u32 = 4;

/// The copies that [`excise_table`](super::excise_table) has left in a store.
pub struct Copies {
    store: PathBuf,
    path: PathBuf,
}

impl Copies {
    /// The copies in a store's directory. The caller has that store open or locked.
    pub fn of(store: &Path) -> Self {
        Self { store: store.into(), path: store.join(NAME) }
    }

    /// Their directory. It exists only while there are copies.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Calls `disable` for each span that has lost its rows, until one call for that span has succeeded.
    /// `disable` must make its changes durable.
    pub fn settle(&self, mut disable: impl FnMut(Column, &Span) -> Result<()>) -> Result<()> {
        for copy in self.slots() {
            let path = copy.join(LOST);
            let file = match fs::read(&path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                file => file.map_err(|error| io_error(&path, "cannot be read", &error))?,
            };
            let damaged = || Error::new(Kind::Corrupt, format!("{} is damaged", path.display()));
            let (column, span) = decode(&file).ok_or_else(damaged)?;
            disable(column, &span)?;
            let removed = fs::remove_file(&path).and_then(|()| sync(&copy));
            removed.map_err(|error| io_error(&path, "cannot be removed", &error))?;
        }
        Ok(())
    }

    /// Leaves the deletion of the copies to an operator.
    pub fn keep(&self) -> Result<()> {
        match File::create(self.path.join(KEEP)).and_then(|_| sync(&self.path)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            kept => kept.map_err(|error| io_error(&self.path, "cannot be written", &error)),
        }
    }

    /// Whether there are copies that are not left to an operator.
    pub fn are_temporary(&self) -> bool {
        self.path.exists() && !self.path.join(KEEP).exists()
    }

    /// Deletes all copies.
    pub fn delete(&self) -> Result<()> {
        fs::remove_dir_all(&self.path)
            .map_err(|error| io_error(&self.path, "cannot be removed", &error))
    }

    /// Adds a copy, atomically and durably. `segment` is the journal's segment with the checkpoint.
    pub(super) fn add(&self, segment: u64, column: Column, span: &Span) -> Result<()> {
        let slot = self.slots().find(|slot| !slot.exists()).ok_or_else(|| {
            let path = self.path.display();
            Error::new(
                Kind::Corrupt,
                format!("{path} already has {COPIES_MAX} copies: replace the disk"),
            )
        })?;
        let (new, journal) = (self.path.join("new"), self.store.join(JOURNAL));
        let add = || {
            if new.exists() {
                fs::remove_dir_all(&new)?;
            }
            let is_table = |file: &Path| file.extension() == Some("sst".as_ref());
            copy_directory(&self.store.join(DATABASE), &new.join(DATABASE), is_table)?;
            // The store overwrites the segments that it reuses, so those with the newest writes are real copies.
            // A value in an older segment has a checksum in its pointer.
            let first_copied = Segment::new(&journal, segment.saturating_sub(1)).path;
            copy_directory(&journal, &new.join(JOURNAL), |file| file < first_copied.as_path())?;
            fs::copy(self.store.join(Marker::NAME), new.join(Marker::NAME))?;
            fs::write(new.join(LOST), encode(column, span))?;
            sync(&new.join(Marker::NAME))?;
            sync(&new.join(LOST))?;
            sync(&new)?;
            fs::rename(&new, &slot)?;
            sync(&self.path)?;
            sync(&self.store)
        };
        add().map_err(|error| io_error(&slot, "cannot be created", &error))
    }

    fn slots(&self) -> impl Iterator<Item = PathBuf> {
        (1..=COPIES_MAX).map(|number| self.path.join(number.to_string()))
    }
}

fn copy_directory(from: &Path, to: &Path, may_link: impl Fn(&Path) -> bool) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(to)?;
    for entry in from.read_dir()? {
        let entry = entry?;
        let (file, copy) = (entry.path(), to.join(entry.file_name()));
        // A link fails if the directory is a mount point.
        if file.is_file() && !(may_link(&file) && fs::hard_link(&file, &copy).is_ok()) {
            fs::copy(&file, &copy)?;
            sync(&copy)?;
        }
    }
    sync(to)
}

fn sync(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

fn encode(column: Column, span: &Span) -> Vec<u8> {
    let mut file = vec![column as u8];
    file.put_u32(span.start.len() as u32);
    file.put_slice(&span.start);
    file.put_slice(&span.end);
    file.put_u32(crc32c::crc32c(&file));
    file
}

fn decode(file: &[u8]) -> Option<(Column, Span)> {
    let (mut rest, checksum) = file.split_last_chunk()?;
    if crc32c::crc32c(rest) != u32::from_be_bytes(*checksum) {
        return None;
    }
    let column = *Column::ALL.get(usize::from(rest.try_get_u8().ok()?))?;
    let start_len = rest.try_get_u32().ok()?;
    let (start, end) = rest.split_at_checked(start_len as usize)?;
    Some((column, Span { start: start.to_vec(), end: end.to_vec() }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_of_a_lost_span_keeps_its_format_and_shows_damage() {
        let span = Span { start: b"a".to_vec(), end: b"bc".to_vec() };
        let mut file = encode(Column::Base, &span);
        assert_eq!(&file[..8], b"\x01\0\0\0\x01abc");
        assert_eq!(decode(&file), Some((Column::Base, span)));
        file[6] ^= 1;
        assert_eq!(decode(&file), None);
    }
}
