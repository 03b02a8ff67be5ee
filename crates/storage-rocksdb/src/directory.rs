//! The store's directory: its identity, its format, and its lock.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use latitude_storage::{Error, Kind, Result};
use latitude_types::StoreId;

use crate::marker::Marker;

/// The format this version writes. Raised when an older version could not read the store.
///
/// 1: RocksDB with its write-ahead log. 2: RocksDB and the journal. 3: the journal may have packed values.
pub const FORMAT: u32 = 3;

pub(crate) const IDENTITY: &str = "LATITUDE";
/// The temporary name of the identity file. A crash may leave it behind.
pub(crate) const IDENTITY_NEW: &str = "LATITUDE.new";
const FIRST_LINE: &str = "Latitude store";
/// A directory that file systems create on an empty volume.
pub(crate) const LOST_AND_FOUND: &str = "lost+found";
pub(crate) const DATABASE: &str = "db";
pub(crate) const JOURNAL: &str = "journal";

/// A store's directory, locked until this is dropped.
pub(crate) struct Directory {
    path: PathBuf,
    /// Holds the lock.
    handle: File,
    store: StoreId,
}

impl Directory {
    /// Locks the store at `path`, which must exist.
    pub(crate) fn open(path: &Path) -> Result<Self> {
        if !path.exists() {
            return Err(no_store(path, "the directory does not exist"));
        }
        let handle = lock(path)?;
        match read_identity(path)? {
            Some(store) => Ok(Self { path: path.into(), handle, store }),
            None => Err(no_store(path, "it has no file LATITUDE")),
        }
    }

    /// Locks the store at `path`. If there is none and the directory is missing or empty, creates one.
    pub(crate) fn open_or_create(path: &Path, new: StoreId) -> Result<Self> {
        if !path.exists() {
            create_directory(path).map_err(|e| io_error(path, "cannot be created", &e))?;
        }
        let handle = lock(path)?;
        if let Some(store) = read_identity(path)? {
            return Ok(Self { path: path.into(), handle, store });
        }
        if let Some(name) = foreign_entry(path).map_err(|e| io_error(path, "cannot be read", &e))? {
            let why = format!("it has no file LATITUDE, but holds {name:?}");
            return Err(no_store(path, &why));
        }
        let directory = Self { path: path.into(), handle, store: new };
        directory.fill().map_err(|e| io_error(path, "cannot be initialized", &e))?;
        Ok(directory)
    }

    /// The store's id.
    pub(crate) fn store(&self) -> StoreId {
        self.store
    }

    /// The store's directory.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// The directory of RocksDB.
    pub(crate) fn database(&self) -> PathBuf {
        self.path.join(DATABASE)
    }

    /// The directory of the journal.
    pub(crate) fn journal(&self) -> PathBuf {
        self.path.join(JOURNAL)
    }

    /// Durably upgrades the store to the current format, with a journal. Older versions cannot open it
    /// afterwards. Returns whether it had an older format.
    pub(crate) fn upgrade(&self) -> Result<bool> {
        let upgrade = || {
            DirBuilder::new().recursive(true).mode(0o700).create(self.journal())?;
            // Overwrite in place, because a new file would make the store look like a copy. The text fits in
            // one sector.
            let (path, text) = (self.path.join(IDENTITY), identity(FORMAT, self.store));
            let is_old = fs::read(&path)? != text.as_bytes();
            if is_old {
                File::options().write(true).open(&path)?.write_all(text.as_bytes())?;
            }
            File::open(path)?.sync_data()?;
            self.handle.sync_all().map(|()| is_old)
        };
        upgrade().map_err(|error| {
            io_error(&self.path, "cannot be upgraded to a store with a journal", &error)
        })
    }

    /// The creation time of the identity file, in nanoseconds since the Unix epoch, if the file system
    /// records it. Moving the directory preserves this time, but copying it does not.
    pub(crate) fn created_at(&self) -> Option<u64> {
        let made = fs::metadata(self.path.join(IDENTITY)).ok()?.created().ok()?;
        let since = made.duration_since(std::time::UNIX_EPOCH).ok()?;
        u64::try_from(since.as_nanos()).ok()
    }

    /// The free bytes of the file system that are available to an unprivileged user.
    pub(crate) fn free_space(&self) -> Result<u64> {
        let stat = self.file_system()?;
        Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
    }

    /// The capacity of the file system for an unprivileged user, used and free, in bytes.
    pub(crate) fn total_space(&self) -> Result<u64> {
        let stat = self.file_system()?;
        let used = stat.f_blocks.saturating_sub(stat.f_bfree);
        Ok((used + stat.f_bavail).saturating_mul(stat.f_frsize))
    }

    /// The free inodes of the file system, if it reports them.
    pub(crate) fn free_inodes(&self) -> Result<Option<u64>> {
        self.file_system().map(|stat| free_inodes(stat.f_files, stat.f_favail))
    }

    fn file_system(&self) -> Result<rustix::fs::StatVfs> {
        rustix::fs::fstatvfs(&self.handle)
            .map_err(|e| io_error(&self.path, "cannot be checked for free space", &e.into()))
    }

    /// Turns an empty directory into a store. The identity is written last: if it exists, everything else does.
    fn fill(&self) -> io::Result<()> {
        let database = self.database();
        match DirBuilder::new().mode(0o700).create(&database) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
        Marker::create(&self.path)?;
        let new = self.path.join(IDENTITY_NEW);
        let mut file = File::create(&new)?;
        file.write_all(identity(FORMAT, self.store).as_bytes())?;
        file.sync_all()?;
        self.handle.sync_all()?;
        fs::rename(new, self.path.join(IDENTITY))?;
        self.handle.sync_all()
    }
}

/// Interprets the inode counts of a file system. One without a limit reports a total of 0, or -1 free inodes.
pub(crate) fn free_inodes(total: u64, free: u64) -> Option<u64> {
    (total > 0 && i64::try_from(free).is_ok()).then_some(free)
}

fn create_directory(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    // The directory's own entry must survive a crash too.
    let parent = path.canonicalize()?;
    File::open(parent.parent().unwrap_or(&parent))?.sync_all()
}

/// Locks a store whose identity file may be damaged or missing. The rows do not depend on that file.
pub(crate) fn lock_for_salvage(path: &Path) -> Result<File> {
    fs::read_dir(path).map_err(|error| io_error(path, "cannot be read", &error))?;
    if !path.join(DATABASE).is_dir() {
        return Err(no_store(path, "it has no directory `db`"));
    }
    let is_ours = |text: Vec<u8>| text.starts_with(format!("{FIRST_LINE}\n").as_bytes());
    match read_identity(path) {
        // A newer version has written the store.
        Err(error)
            if error.kind == Kind::Format && fs::read(path.join(IDENTITY)).is_ok_and(is_ours) =>
        {
            Err(error)
        }
        _ => lock(path),
    }
}

fn lock(path: &Path) -> Result<File> {
    let cannot = |e: &io::Error| io_error(path, "cannot be opened", e);
    let handle = File::open(path).map_err(|e| cannot(&e))?;
    match handle.try_lock() {
        Ok(()) => Ok(handle),
        Err(TryLockError::WouldBlock) => {
            let message = format!("another process has the store {} open", path.display());
            Err(Error::new(Kind::InUse, message))
        }
        Err(TryLockError::Error(error)) => Err(io_error(path, "cannot be locked", &error)),
    }
}

/// Finds a directory entry that neither the file system nor an interrupted [`Directory::fill`] has created.
fn foreign_entry(path: &Path) -> io::Result<Option<String>> {
    const OURS: [&str; 4] = [IDENTITY_NEW, Marker::NAME, DATABASE, LOST_AND_FOUND];
    for entry in fs::read_dir(path)? {
        let name = entry?.file_name();
        let ours = OURS.iter().any(|ours| name == *ours);
        let empty = name != DATABASE || fs::read_dir(path.join(&name))?.next().is_none();
        if !ours || !empty {
            return Ok(Some(name.to_string_lossy().into_owned()));
        }
    }
    Ok(None)
}

/// The identity file's text.
pub(crate) fn identity(format: u32, store: StoreId) -> String {
    let text = format!("{FIRST_LINE}\nformat {format}\nstore {store}\n");
    let checksum = crc32c::crc32c(text.as_bytes());
    format!("{text}crc32c {checksum:08x}\n")
}

/// The store's id; `None` without an identity file.
fn read_identity(path: &Path) -> Result<Option<StoreId>> {
    let text = match fs::read(path.join(IDENTITY)) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => {
            return Err(io_error(path, "has a file LATITUDE that cannot be read", &error));
        }
    };
    parse_identity(&String::from_utf8_lossy(&text))
        .map(Some)
        .map_err(|(kind, why)| Error::new(kind, format!("{}/{IDENTITY}: {why}", path.display())))
}

fn parse_identity(text: &str) -> Result<StoreId, (Kind, String)> {
    let mut lines = text.lines();
    if lines.next() != Some(FIRST_LINE) {
        return Err((Kind::Format, "not a Latitude store".into()));
    }
    // The format comes before the checksum, because a newer format may change everything after it.
    let damaged = || (Kind::Corrupt, "the file is damaged".to_string());
    let field = |line: Option<&str>, name: &str| -> Option<String> {
        line?.strip_prefix(name)?.strip_prefix(' ').map(str::to_string)
    };
    let format: u32 =
        field(lines.next(), "format").and_then(|n| n.parse().ok()).ok_or_else(damaged)?;
    if format > FORMAT {
        let why = format!("written by a newer Latitude (format {format}; this one knows {FORMAT})");
        return Err((Kind::Format, why));
    }
    let store: StoreId =
        field(lines.next(), "store").and_then(|id| id.parse().ok()).ok_or_else(damaged)?;
    if text != identity(format, store) { Err(damaged()) } else { Ok(store) }
}

fn no_store(path: &Path, why: &str) -> Error {
    Error::new(Kind::Format, format!("{} is not a Latitude store: {why}", path.display()))
}

pub(crate) fn io_error(path: &Path, problem: &str, error: &io::Error) -> Error {
    let kind = match error.kind() {
        io::ErrorKind::StorageFull => Kind::Full,
        _ => Kind::Io,
    };
    Error::new(kind, format!("{} {problem}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    const ID: StoreId = StoreId([0xab; 16]);

    fn kind(result: Result<Directory>) -> Option<Kind> {
        result.err().map(|error| error.kind)
    }

    #[test]
    fn a_store_keeps_the_id_it_was_made_with_and_is_private() {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path().join("a/b");
        assert_eq!(kind(Directory::open(&path)), Some(Kind::Format));
        assert_eq!(Directory::open_or_create(&path, ID).unwrap().store(), ID);
        assert_eq!(Directory::open(&path).unwrap().store(), ID);
        assert_eq!(Directory::open_or_create(&path, StoreId([1; 16])).unwrap().store(), ID);
        for private in [path.clone(), path.join(DATABASE)] {
            assert_eq!(fs::metadata(&private).unwrap().permissions().mode() & 0o777, 0o700);
        }
        let directory = Directory::open(&path).unwrap();
        let free = directory.free_space().unwrap();
        assert!(free > 0 && directory.total_space().unwrap() >= free);
    }

    #[test]
    fn a_file_system_without_a_limit_has_no_count_of_free_inodes() {
        assert_eq!(free_inodes(0, 0), None);
        assert_eq!(free_inodes(400, u64::MAX), None);
        assert_eq!(free_inodes(400, 0), Some(0));
        assert_eq!(free_inodes(1 << 40, 1 << 39), Some(1 << 39));
    }

    #[test]
    fn a_store_cannot_be_opened_twice_at_the_same_time() {
        let path = tempfile::tempdir().unwrap();
        let first = Directory::open_or_create(path.path(), ID).unwrap();
        let error = Directory::open(path.path()).err().unwrap();
        assert_eq!(error.kind, Kind::InUse);
        assert!(error.message.contains(&path.path().display().to_string()), "{error}");
        drop(first);
        assert!(Directory::open(path.path()).is_ok());
    }

    #[test]
    fn a_directory_with_something_else_in_it_is_left_alone() {
        let path = tempfile::tempdir().unwrap();
        fs::write(path.path().join("thesis.tex"), "").unwrap();
        assert_eq!(kind(Directory::open_or_create(path.path(), ID)), Some(Kind::Format));
        assert_eq!(fs::read_dir(path.path()).unwrap().count(), 1);

        let path = tempfile::tempdir().unwrap();
        fs::create_dir(path.path().join(DATABASE)).unwrap();
        fs::write(path.path().join(DATABASE).join("CURRENT"), "").unwrap();
        assert_eq!(
            kind(Directory::open_or_create(path.path(), ID)),
            Some(Kind::Format),
            "a database without its identity file is not reinitialized"
        );
    }

    #[test]
    fn an_interrupted_creation_is_completed() {
        let path = tempfile::tempdir().unwrap();
        fs::write(path.path().join(IDENTITY_NEW), "Lati").unwrap();
        fs::create_dir(path.path().join(DATABASE)).unwrap();
        fs::create_dir(path.path().join(LOST_AND_FOUND)).unwrap();
        assert_eq!(kind(Directory::open(path.path())), Some(Kind::Format));
        assert_eq!(Directory::open_or_create(path.path(), ID).unwrap().store(), ID);
    }

    #[test]
    fn salvage_refuses_only_the_identity_of_a_newer_format() {
        let path = tempfile::tempdir().unwrap();
        fs::create_dir(path.path().join(DATABASE)).unwrap();
        for (text, is_refused) in [(identity(FORMAT + 1, ID), true), ("damaged".into(), false)] {
            fs::write(path.path().join(IDENTITY), text).unwrap();
            assert_eq!(lock_for_salvage(path.path()).is_err(), is_refused);
        }
    }

    #[test]
    fn a_newer_format_and_a_damaged_identity_file_are_reported() {
        let text = identity(1, ID);
        assert_eq!(parse_identity(&text), Ok(ID));
        let newer = "Latitude store\nformat 4\nanything";
        let why = "written by a newer Latitude (format 4; this one knows 3)".to_string();
        assert_eq!(parse_identity(newer), Err((Kind::Format, why)));
        let kind = |text: &str| parse_identity(text).map_err(|(kind, _)| kind);
        assert_eq!(kind("something else\n"), Err(Kind::Format));
        assert_eq!(kind(&text.replace("abab", "abac")), Err(Kind::Corrupt));
        assert_eq!(kind(&text[..text.len() - 3]), Err(Kind::Corrupt));
        assert_eq!(kind(&text.replace("format 1", "format x")), Err(Kind::Corrupt));
    }
}
