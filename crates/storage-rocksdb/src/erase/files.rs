//! The files of a store, as an erasure sees them.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use latitude_storage::{Error, Kind, Result};

use crate::directory::{
    DATABASE, Directory, IDENTITY, IDENTITY_NEW, JOURNAL, LOST_AND_FOUND, io_error,
};
use crate::excision::Copies;
use crate::marker::Marker;
use crate::staging::StagingArea;
use crate::{freed, reserve, scrub};

const INFO_LOG: &str = "LOG";
const OLD_INFO_LOG: &str = "LOG.old.";

/// Fails if the store has a file that no step rewrites. An erasure never deletes one: it may be the last copy of some rows.
pub(super) fn check_all_known(directory: &Directory) -> Result<()> {
    let mut unknown = list(directory.path(), |name, _| !is_in_store(name))?;
    unknown.extend(list(&directory.journal(), |name, _| !is_segment(name))?);
    unknown.extend(list(&directory.database(), |name, path| !is_in_database(name, path))?);
    unknown.retain(|path| {
        !path.ends_with(LOST_AND_FOUND) || path.read_dir().is_ok_and(|mut it| it.next().is_some())
    });
    let message = match unknown.first() {
        None => return Ok(()),
        Some(path) if path == Copies::of(directory.path()).path() => {
            format!(
                "{} has copies from a repair: delete it once `latitude admin status` allows that",
                path.display()
            )
        }
        Some(path) => format!("{} may have deleted data: move it out of the store", path.display()),
    };
    Err(Error::new(Kind::Io, message))
}

fn is_in_store(name: &str) -> bool {
    let known =
        [IDENTITY, IDENTITY_NEW, Marker::NAME, freed::NAME, reserve::NAME, StagingArea::NAME];
    known.contains(&name)
        || [DATABASE, JOURNAL].contains(&name)
        || name.trim_end_matches(".new") == scrub::NAME
}

fn is_segment(name: &str) -> bool {
    is_numbered(name.strip_suffix(".seg"))
}

fn is_table_or_manifest(name: &str) -> bool {
    is_numbered(name.strip_suffix(".sst").or_else(|| name.strip_prefix("MANIFEST-")))
}

fn is_in_database(name: &str, path: &Path) -> bool {
    // RocksDB creates a write-ahead log, but never writes to it.
    let is_empty_log =
        || name.ends_with(".log") && !path.metadata().is_ok_and(|file| file.len() > 0);
    is_table_or_manifest(name)
        || ["CURRENT", "IDENTITY", "LOCK", INFO_LOG].contains(&name)
        || name.starts_with(OLD_INFO_LOG)
        || name.starts_with("OPTIONS-")
        || name.ends_with(".dbtmp")
        || is_empty_log()
}

fn is_numbered(digits: Option<&str>) -> bool {
    digits.is_some_and(|digits| digits.parse::<u64>().is_ok())
}

pub(super) fn segments(directory: &Directory) -> Result<Vec<PathBuf>> {
    list(&directory.journal(), |name, _| is_segment(name))
}

pub(super) fn tables_and_manifests(directory: &Directory) -> Result<Vec<PathBuf>> {
    list(&directory.database(), |name, _| is_table_or_manifest(name))
}

/// RocksDB's warnings can quote keys. It keeps the current log open, so that one is only truncated.
pub(super) fn clear_info_logs(directory: &Directory) -> Result<()> {
    for path in
        list(&directory.database(), |name, _| name == INFO_LOG || name.starts_with(OLD_INFO_LOG))?
    {
        let cleared = match path.ends_with(INFO_LOG) {
            true => File::create(&path).and_then(|file| file.sync_all()),
            false => fs::remove_file(&path),
        };
        cleared.map_err(|error| io_error(&path, "cannot be cleared", &error))?;
    }
    Ok(())
}

/// Makes the deletions durable, so that no crash brings a file back.
pub(super) fn sync(directory: &Directory) -> Result<()> {
    let store = directory.path();
    let mut paths = list(store, |_, path| path.is_dir() && !path.ends_with(LOST_AND_FOUND))?;
    paths.extend([store.join(freed::NAME), store.join(scrub::NAME), store.into()]);
    paths.iter().try_for_each(|path| {
        let synced = File::open(path).and_then(|file| file.sync_all());
        synced.map_err(|error| io_error(path, "cannot be synced", &error))
    })
}

fn list(directory: &Path, is_wanted: impl Fn(&str, &Path) -> bool) -> Result<Vec<PathBuf>> {
    let unreadable = |error| io_error(directory, "cannot be read", &error);
    let mut paths = Vec::new();
    for entry in directory.read_dir().map_err(unreadable)? {
        let entry = entry.map_err(unreadable)?;
        if is_wanted(&entry.file_name().to_string_lossy(), &entry.path()) {
            paths.push(entry.path());
        }
    }
    Ok(paths)
}
