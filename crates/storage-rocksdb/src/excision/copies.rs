//! Keeps the state of a store from before the repair of a table, or the replay of a damaged journal. It may be the last copy of a range.
//!
//! ```text
//!   damaged/
//!   ├── KEEP        from the release 2ac5bc2b: as KEEP in every copy
//!   ├── new/        a copy that is being made or deleted, or the remains of a crash
//!   ├── rewritten/  the copy from before a rewrite, until the node runs again
//!   └── 1/          the copy from before a removal or a replay: db/, journal/ and SYNCED as in a store, mostly hard links
//!       ├── LOST    the column and the span of the table, until the replicas in it are disabled
//!       ├── RANGES  the ranges that have lost rows; absent after a replay, and 2ac5bc2b did not write it
//!       └── KEEP    only an operator deletes this copy; optional
//! ```

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use bytes::{Buf, BufMut};
use latitude_storage::key::Span;
use latitude_storage::{Column, Error, Kind, Result};
use latitude_types::RangeId;

use crate::directory::{DATABASE, JOURNAL, io_error};
use crate::journal::Segment;
use crate::marker::Marker;

const NAME: &str = "damaged";
const KEEP: &str = "KEEP";
const LOST: &str = "LOST";
const RANGES: &str = "RANGES";
const NEW: &str = "new";
const REWRITTEN: &str = "rewritten";
/// A disk that damages more tables than this before their rebuilds end must be replaced.
const COPIES_MAX: u32 = 4;

/// A copy from before the removal of a table, or the replay of a damaged journal.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StoreCopy {
    /// Its directory.
    pub path: PathBuf,
    /// The ranges that have lost rows. `None`: any range may have.
    pub ranges: Option<Vec<RangeId>>,
    /// Whether only an operator may delete it.
    pub is_kept: bool,
}

/// The copies that repairs have left in a store.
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
    /// `disable` also gets [`StoreCopy::ranges`], and must make its changes durable.
    pub fn settle(
        &self,
        mut disable: impl FnMut(Column, &Span, Option<&[RangeId]>) -> Result<()>,
    ) -> Result<()> {
        for copy in self.slots() {
            let path = copy.join(LOST);
            let file = match fs::read(&path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                file => file.map_err(|error| io_error(&path, "cannot be read", &error))?,
            };
            let damaged = || Error::new(Kind::Corrupt, format!("{} is damaged", path.display()));
            let (column, span) = decode(&file).ok_or_else(damaged)?;
            disable(column, &span, read_ranges(&copy).as_deref())?;
            let removed = fs::remove_file(&path).and_then(|()| sync(&copy));
            removed.map_err(|error| io_error(&path, "cannot be removed", &error))?;
        }
        Ok(())
    }

    /// The copies from before removals and replays.
    pub fn list(&self) -> Vec<StoreCopy> {
        let has_mark = |directory: &Path| directory.join(KEEP).try_exists().unwrap_or(true);
        let describe = |path: PathBuf| StoreCopy {
            ranges: read_ranges(&path),
            is_kept: has_mark(&path) || has_mark(&self.path),
            path,
        };
        self.slots().filter(|slot| slot.exists()).map(describe).collect()
    }

    /// Leaves the deletion of the present copies to an operator.
    pub fn keep(&self) -> Result<()> {
        self.list().iter().try_for_each(|copy| keep(&copy.path))
    }

    /// Deletes the copy of a rewrite, and every other one that is obsolete and not left to an operator. Call it only
    /// while the node runs.
    pub fn prune(&self, is_obsolete: impl Fn(&StoreCopy) -> bool) -> Result<()> {
        let obsolete = self.list().into_iter().filter(|copy| !copy.is_kept && is_obsolete(copy));
        let paths = obsolete.map(|copy| copy.path).chain([self.path.join(REWRITTEN)]);
        let new = self.path.join(NEW);
        let delete = || -> io::Result<()> {
            remove_if_present(&new)?;
            for path in paths.filter(|path| path.exists()) {
                // A crash must not leave a part of a copy under its name.
                fs::rename(path, &new)?;
                fs::remove_dir_all(&new)?;
            }
            Ok(())
        };
        delete()
            .map_err(|error| io_error(&self.path, "has a copy that cannot be removed", &error))?;
        // This fails while a copy remains.
        let _ = fs::remove_dir(&self.path);
        Ok(())
    }

    /// Adds the copy for a rewrite. Rewrites in a row share the first one.
    pub(super) fn add_before_rewrite(&self, segment: u64) -> Result<()> {
        let slot = self.path.join(REWRITTEN);
        if slot.exists() { Ok(()) } else { self.create(&slot, segment, &[]) }
    }

    /// Adds the copy for the replay of a damaged journal. The whole store is then quarantined, so only an operator deletes it.
    pub(crate) fn add_before_replay(&self, segment: u64) -> Result<()> {
        // The store has synced nothing since a copy with the same marker was made.
        let synced = Marker::read(&self.store);
        if let Some(slot) =
            self.slots().find(|slot| synced.is_some() && Marker::read(slot) == synced)
        {
            return keep(&slot);
        }
        let added =
            self.free_slot().and_then(|slot| self.create(&slot, segment, &[(KEEP, Vec::new())]));
        added.map_err(|error| {
            // A partial copy would keep the disk full.
            let _ = remove_if_present(&self.path.join(NEW));
            let message = format!(
                "the journal is damaged, and a start without a copy of the store would destroy the writes after the \
                 damage: {}. Make room for the copy, or run `latitude salvage` and replace the store",
                error.message
            );
            Error::new(error.kind, message)
        })
    }

    /// Adds the copy for a removal.
    pub(super) fn add(
        &self,
        segment: u64,
        column: Column,
        span: &Span,
        ranges: &[RangeId],
        is_kept: bool,
    ) -> Result<()> {
        let lost = encode(column, span);
        // No node has run since a copy with LOST was made, so that copy has every row that the store has.
        let is_same = |slot: &PathBuf| fs::read(slot.join(LOST)).is_ok_and(|file| file == lost);
        if let Some(slot) = self.slots().find(is_same) {
            return if is_kept { keep(&slot) } else { Ok(()) };
        }
        let mut files = vec![(LOST, lost), (RANGES, encode_ranges(ranges))];
        files.extend(is_kept.then(|| (KEEP, Vec::new())));
        self.create(&self.free_slot()?, segment, &files)
    }

    fn free_slot(&self) -> Result<PathBuf> {
        self.slots().find(|slot| !slot.exists()).ok_or_else(|| {
            let path = self.path.display();
            Error::new(
                Kind::Corrupt,
                format!("{path} already has {COPIES_MAX} copies: replace the disk"),
            )
        })
    }

    /// Creates a copy with further files, atomically and durably. `segment` is the journal's segment with the checkpoint.
    fn create(&self, slot: &Path, segment: u64, files: &[(&str, Vec<u8>)]) -> Result<()> {
        let (new, journal) = (self.path.join(NEW), self.store.join(JOURNAL));
        let add = || {
            remove_if_present(&new)?;
            let is_table = |file: &Path| file.extension() == Some("sst".as_ref());
            copy_directory(&self.store.join(DATABASE), &new.join(DATABASE), is_table)?;
            // The store overwrites the segments that it reuses, so those with the newest writes are real copies.
            // A value in an older segment has a checksum in its pointer.
            let first_copied = Segment::new(&journal, segment.saturating_sub(1)).path;
            copy_directory(&journal, &new.join(JOURNAL), |file| file < first_copied.as_path())?;
            fs::copy(self.store.join(Marker::NAME), new.join(Marker::NAME))?;
            sync(&new.join(Marker::NAME))?;
            for (name, content) in files {
                fs::write(new.join(name), content)?;
                sync(&new.join(name))?;
            }
            sync(&new)?;
            fs::rename(&new, slot)?;
            sync(&self.path)?;
            sync(&self.store)
        };
        add().map_err(|error| io_error(slot, "cannot be created", &error))
    }

    fn slots(&self) -> impl Iterator<Item = PathBuf> {
        (1..=COPIES_MAX).map(|number| self.path.join(number.to_string()))
    }
}

fn keep(copy: &Path) -> Result<()> {
    let kept = File::create(copy.join(KEEP)).and_then(|_| sync(copy));
    kept.map_err(|error| io_error(copy, "cannot be written", &error))
}

fn read_ranges(copy: &Path) -> Option<Vec<RangeId>> {
    decode_ranges(&fs::read(copy.join(RANGES)).ok()?)
}

fn remove_if_present(directory: &Path) -> io::Result<()> {
    if directory.exists() { fs::remove_dir_all(directory) } else { Ok(()) }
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
    let mut rest = verified(file)?;
    let column = *Column::ALL.get(usize::from(rest.try_get_u8().ok()?))?;
    let start_len = rest.try_get_u32().ok()?;
    let (start, end) = rest.split_at_checked(start_len as usize)?;
    Some((column, Span { start: start.to_vec(), end: end.to_vec() }))
}

fn encode_ranges(ranges: &[RangeId]) -> Vec<u8> {
    let mut file: Vec<u8> = ranges.iter().flat_map(|range| range.0.to_be_bytes()).collect();
    file.put_u32(crc32c::crc32c(&file));
    file
}

fn decode_ranges(file: &[u8]) -> Option<Vec<RangeId>> {
    let mut rest = verified(file)?;
    Some(std::iter::from_fn(|| rest.try_get_u64().ok()).map(RangeId).collect())
}

/// The content of a file that ends with its checksum.
fn verified(file: &[u8]) -> Option<&[u8]> {
    let (content, checksum) = file.split_last_chunk()?;
    (crc32c::crc32c(content) == u32::from_be_bytes(*checksum)).then_some(content)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_of_ranges_keeps_its_format_and_shows_damage() {
        let ranges = vec![RangeId(1), RangeId(258)];
        let mut file = encode_ranges(&ranges);
        assert_eq!(file[..16], [0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 1, 2]);
        assert_eq!(decode_ranges(&file), Some(ranges));
        file[7] ^= 2;
        assert_eq!(decode_ranges(&file), None);
    }

    #[test]
    fn a_copy_that_the_last_release_has_kept_stays() {
        let store = tempfile::tempdir().unwrap();
        let (copies, path) = (Copies::of(store.path()), store.path().join("damaged/1"));
        fs::create_dir_all(&path).unwrap();
        fs::write(store.path().join("damaged/KEEP"), "").unwrap();
        copies.prune(|_| true).unwrap();
        assert_eq!(copies.list(), [StoreCopy { path, ranges: None, is_kept: true }]);
    }

    #[test]
    fn the_names_of_kept_and_rewritten_copies_never_change() {
        let store = tempfile::tempdir().unwrap();
        let copies = Copies::of(store.path());
        let paths = ["1", "2", "rewritten"].map(|name| store.path().join("damaged").join(name));
        for path in &paths {
            fs::create_dir_all(path).unwrap();
        }
        fs::write(paths[1].join("KEEP"), "").unwrap();
        copies.prune(|_| true).unwrap();
        assert_eq!(paths.map(|path| path.exists()), [false, true, false]);
    }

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
