//! Writes an output file atomically. Only its owner can read a new file, because it has users' data.

use std::fs::{File, Metadata, Permissions};
use std::io::{self, BufWriter, Seek, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use rustix::fs::{AtFlags, CWD, linkat};

use super::Output;
use crate::failure::Failure;

/// The mode of a new file.
const PRIVATE: u32 = 0o600;

/// The destination of a command's data.
pub(crate) enum Sink {
    /// The command's stdout.
    Stdout,
    /// A file that has no name until it is complete, so that even `kill -9` leaves nothing behind.
    New { file: BufWriter<File>, path: PathBuf },
    /// A file that cannot be replaced, such as a device or a named pipe.
    Special { file: BufWriter<File>, path: PathBuf },
}

impl Sink {
    /// Opens the destination, so that a bad path fails before any request is sent. `-` is stdout.
    pub(crate) fn create(path: &Path) -> Result<Self, Failure> {
        let refused = |error: io::Error| {
            // Omit the temporary file's name, which means nothing to the user.
            let inner = error.get_ref().and_then(|inner| inner.source()).map(ToString::to_string);
            let why = inner.unwrap_or_else(|| error.to_string());
            Failure::Usage(format!("{}: {why}", cannot_be_written(path)))
        };
        if path == Path::new("-") {
            return Ok(Self::Stdout);
        }
        // Follow a symbolic link, so that its target is replaced and the link stays.
        let path = match path.canonicalize() {
            Ok(path) => path,
            Err(error) if error.kind() == io::ErrorKind::NotFound => path.to_path_buf(),
            Err(error) => return Err(refused(error)),
        };
        match path.metadata() {
            Ok(found) if found.is_dir() => {
                return Err(refused(io::ErrorKind::IsADirectory.into()));
            }
            Ok(found) if !found.is_file() => {
                let file = File::options().write(true).open(&path).map_err(refused)?;
                return Ok(Self::Special { file: BufWriter::new(file), path });
            }
            _ => {}
        }
        let file = tempfile::tempfile_in(directory(&path)).map_err(refused)?;
        Ok(Self::New { file: BufWriter::new(file), path })
    }

    /// Appends bytes.
    pub(crate) fn write(&mut self, bytes: &[u8], output: &mut Output<'_>) -> Result<(), Failure> {
        match self {
            Self::Stdout => Ok(output.raw(bytes)?),
            Self::New { file, path } | Self::Special { file, path } => {
                Ok(file.write_all(bytes).with_context(|| cannot_be_written(path))?)
            }
        }
    }

    /// Syncs the file, and then gives it its final name.
    pub(crate) fn finish(self) -> Result<(), Failure> {
        match self {
            Self::Stdout => Ok(()),
            Self::New { file, path } => {
                let named = || -> io::Result<()> {
                    let file = file.into_inner().map_err(io::IntoInnerError::into_error)?;
                    publish(file, &path)?;
                    File::open(directory(&path))?.sync_all()
                };
                Ok(named().with_context(|| cannot_be_written(&path))?)
            }
            Self::Special { mut file, path } => {
                Ok(file.flush().with_context(|| cannot_be_written(&path))?)
            }
        }
    }
}

/// Creates or truncates a file that is written in place. An existing file keeps its mode.
pub(crate) fn create_private(path: &Path) -> io::Result<File> {
    File::options().write(true).create(true).truncate(true).mode(PRIVATE).open(path)
}

/// Refuses an output file that is one of the command's inputs, under any name.
pub(crate) fn refuse_overwrite(
    flag: &str,
    output: &Path,
    inputs: impl IntoIterator<Item = PathBuf>,
) -> Result<(), Failure> {
    let identity = |path: &Path| {
        let file = path.metadata().ok().filter(Metadata::is_file)?;
        Some((file.dev(), file.ino()))
    };
    let Some(written) = identity(output) else { return Ok(()) };
    if inputs.into_iter().any(|input| identity(&input) == Some(written)) {
        let output = output.display();
        return Err(Failure::Usage(format!(
            "{output} is an input of this command: name another {flag}"
        )));
    }
    Ok(())
}

/// Gives an unnamed file its name, with the owner and permissions of the file that it replaces.
fn publish(mut file: File, path: &Path) -> io::Result<()> {
    let replaced = path.metadata().ok();
    let prepare = |file: &File| {
        match &replaced {
            Some(replaced) => inherit(file, replaced)?,
            None => make_private(file)?,
        }
        file.sync_all()
    };
    prepare(&file)?;
    // A link cannot replace a file, so it gets a temporary name first.
    let mut builder = tempfile::Builder::new();
    builder.prefix(".latitude-");
    let unnamed = format!("/proc/self/fd/{}", file.as_raw_fd());
    let link = |name: &Path| {
        linkat(CWD, unnamed.as_str(), CWD, name, AtFlags::SYMLINK_FOLLOW).map_err(io::Error::from)
    };
    let named = match builder.make_in(directory(path), link) {
        Ok(linked) => linked.into_temp_path(),
        // Only Linux can link an unnamed file, and not on every file system.
        Err(_) => {
            builder.permissions(Permissions::from_mode(PRIVATE));
            let mut copy = builder.tempfile_in(directory(path))?;
            file.rewind()?;
            io::copy(&mut file, copy.as_file_mut())?;
            prepare(copy.as_file())?;
            copy.into_temp_path()
        }
    };
    Ok(named.persist(path)?)
}

fn make_private(file: &File) -> io::Result<()> {
    use io::ErrorKind::{PermissionDenied, Unsupported};
    match file.set_permissions(Permissions::from_mode(file.metadata()?.mode() & PRIVATE)) {
        // Some file systems have one mode for all files.
        Err(error) if matches!(error.kind(), PermissionDenied | Unsupported) => Ok(()),
        changed => changed,
    }
}

/// Copies the owner, group and permissions of `replaced`, as far as this process may.
fn inherit(file: &File, replaced: &Metadata) -> io::Result<()> {
    let group = Some(replaced.gid());
    let owned = fchown(file, Some(replaced.uid()), group).or_else(|_| fchown(file, None, group));
    // Another group must not get the rights of the old one.
    let mode = replaced.mode() & if owned.is_ok() { 0o777 } else { 0o707 };
    if file.metadata()?.mode() & 0o777 == mode {
        // Some file systems have one mode for all files, and refuse to set it.
        return Ok(());
    }
    file.set_permissions(Permissions::from_mode(mode))
}

fn cannot_be_written(path: &Path) -> String {
    format!("{} cannot be written", path.display())
}

/// The parent directory of a file.
fn directory(path: &Path) -> &Path {
    path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exit::Exit;
    use crate::output::Format;

    fn output<T>(run: impl FnOnce(&mut Output<'_>) -> T) -> T {
        run(&mut Output::new(Format::Text, &mut Vec::new(), &mut Vec::new()))
    }

    fn names(dir: &Path) -> Vec<String> {
        let entries = std::fs::read_dir(dir).unwrap();
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
    }

    #[test]
    fn a_file_has_its_name_only_when_it_is_whole() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("rows.tsv");
        let mut sink = Sink::create(&path).unwrap();
        output(|output| sink.write(b"a\tb\n", output)).unwrap();
        assert_eq!(names(dir.path()), [""; 0]);
        sink.finish().unwrap();
        assert_eq!(std::fs::read(&path).unwrap(), b"a\tb\n");
        assert_eq!(names(dir.path()), ["rows.tsv"]);
    }

    #[test]
    fn an_abandoned_export_leaves_the_old_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("rows.tsv");
        std::fs::write(&path, "before").unwrap();
        let mut sink = Sink::create(&path).unwrap();
        output(|output| sink.write(b"a\tb\n", output)).unwrap();
        drop(sink);
        assert_eq!(std::fs::read(&path).unwrap(), b"before");
        assert_eq!(names(dir.path()), ["rows.tsv"]);
    }

    #[test]
    fn a_replaced_file_keeps_its_permissions_also_if_it_must_be_copied() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("rows.tsv");
        // A file that has been unlinked cannot be linked again.
        let unlinked = tempfile::NamedTempFile::new_in(dir.path()).unwrap().into_file();
        for (mut file, mode) in
            [(tempfile::tempfile_in(dir.path()).unwrap(), 0o600), (unlinked, 0o640)]
        {
            std::fs::write(&path, "before").unwrap();
            std::fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();
            file.write_all(b"after").unwrap();
            publish(file, &path).unwrap();
            assert_eq!(std::fs::read(&path).unwrap(), b"after");
            assert_eq!(path.metadata().unwrap().mode() & 0o777, mode);
            assert_eq!(names(dir.path()), ["rows.tsv"]);
        }
    }

    #[test]
    fn a_link_target_is_replaced_and_a_device_is_not() {
        let dir = tempfile::tempdir().unwrap();
        let (target, link) = (dir.path().join("rows.tsv"), dir.path().join("link"));
        std::fs::write(&target, "before").unwrap();
        std::os::unix::fs::symlink(&target, &link).unwrap();
        Sink::create(&link).unwrap().finish().unwrap();
        assert!(link.is_symlink());
        assert_eq!(std::fs::read(&target).unwrap(), b"");
        assert!(matches!(Sink::create(Path::new("/dev/null")), Ok(Sink::Special { .. })));
    }

    #[test]
    fn an_unwritable_path_fails_early() {
        for path in ["no/such/directory/rows.tsv", "/"] {
            let refused = Sink::create(Path::new(path)).err().expect("it cannot be written");
            assert_eq!(refused.exit(), Exit::Refused, "{refused}");
        }
    }
}
