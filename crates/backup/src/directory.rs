//! Writes files into a directory, atomically and durably.
//!
//! The library needs hard links and the sync of a directory. SMB, FAT and many FUSE mounts lack one of them.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

use bytes::Bytes;

/// Writes a file. With `only_new`, it fails with [`ErrorKind::AlreadyExists`] if the file exists.
#[expect(clippy::disallowed_methods, reason = "backups do not run in a simulation")]
pub(crate) async fn put(path: PathBuf, content: Bytes, only_new: bool) -> io::Result<()> {
    let link = |from: &Path, to: &Path| fs::hard_link(from, to);
    tokio::task::spawn_blocking(move || write(&path, &content, only_new, link)).await?
}

fn write(
    path: &Path,
    content: &[u8],
    only_new: bool,
    link: impl Fn(&Path, &Path) -> io::Result<()>,
) -> io::Result<()> {
    let folder = path.parent().expect("a file is in a folder");
    if !folder.is_dir() {
        fs::create_dir_all(folder)?;
        sync(folder.parent().expect("a folder is in its place"))?;
    }
    let (mut file, staged) = stage(path)?;
    let written = file.write_all(content).and_then(|()| file.sync_all());
    // Some mounts cannot rename an open file.
    drop(file);
    let published = written.and_then(|()| {
        if only_new && link(&staged, path).is_ok() {
            return fs::remove_file(&staged);
        }
        // HAZARD: without links, two writers can both find the name free. Their next manifests then show the damage.
        if only_new && path.try_exists()? {
            return Err(ErrorKind::AlreadyExists.into());
        }
        fs::rename(&staged, path)
    });
    published.inspect_err(|_| drop(fs::remove_file(&staged)))?;
    sync(folder)
}

/// Creates `PATH#NUMBER`. The library's listings omit such names.
fn stage(path: &Path) -> io::Result<(File, PathBuf)> {
    let mut number = 0u64;
    loop {
        number += 1;
        let mut staged = path.as_os_str().to_owned();
        staged.push(format!("#{number}"));
        match File::create_new(&staged) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            file => return Ok((file?, staged.into())),
        }
    }
}

fn sync(folder: &Path) -> io::Result<()> {
    match File::open(folder)?.sync_all() {
        Err(error) if matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::Unsupported) => {
            Ok(())
        }
        synced => synced,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mount_without_hard_links_takes_a_new_file_once() {
        let place = tempfile::tempdir().unwrap();
        let path = place.path().join("manifests/1");
        let no_link = |_: &Path, _: &Path| Err(io::Error::from(ErrorKind::PermissionDenied));
        write(&path, b"first", true, no_link).unwrap();
        assert_eq!(
            write(&path, b"second", true, no_link).unwrap_err().kind(),
            ErrorKind::AlreadyExists
        );
        assert_eq!(fs::read(&path).unwrap(), b"first");
        assert_eq!(fs::read_dir(place.path().join("manifests")).unwrap().count(), 1);
    }
}
