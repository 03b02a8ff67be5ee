//! The directory or bucket that holds a backup, and the names of its files.

use std::collections::BTreeMap;
use std::fmt;
use std::io::ErrorKind;
use std::path::{Path as LocalPath, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, PutMode};

use crate::bucket::{self, SMALL_FILE_LEN, Uploader, causes, repeated, variables};
use crate::format::{DataFile, Digest, FILE_LEN_MAX, Record};
use crate::{Damage, Error, Keys, Result, directory};

pub(crate) const MANIFESTS: &str = "manifests";
pub(crate) const DATA: &str = "data";
/// The file that stores the number of the first manifest that was not pruned.
pub(crate) const FIRST: &str = "manifests/first";
/// The file that stores the number of the newest restorable manifest, so that a reader notices if that manifest is lost.
pub(crate) const LATEST: &str = "manifests/latest";
/// The file with which a writer tests whether a bucket honours conditional writes.
const PROBE: &str = "probe";
/// The number of files that are deleted at the same time.
const DELETES: usize = 20;

pub(crate) fn manifest_name(number: u64) -> String {
    format!("{MANIFESTS}/{number:010}")
}

/// The name includes the checksum, so two writers never overwrite each other's data.
pub(crate) fn data_name(manifest: u64, keyspace: u32, digest: &Digest) -> String {
    format!("{DATA}/{manifest:010}-{keyspace}-{}.zst", hex::encode(&digest[..8]))
}

/// The number of the manifest that a file is or belongs to. `None` for any other file.
pub(crate) fn number_of(name: &str) -> Option<u64> {
    let (digits, rest) = name.split_once('/')?.1.split_at_checked(10)?;
    let number = digits.parse().ok()?;
    let is_data = name.starts_with(&format!("{DATA}/{number:010}-"))
        && (rest.ends_with(".zst") || rest.ends_with(".zst.age"));
    (is_data || name == manifest_name(number)).then_some(number)
}

/// A directory or an S3-compatible bucket.
#[derive(Clone, Debug)]
pub struct Place {
    store: Arc<dyn ObjectStore>,
    writer: Writer,
    /// Whether the place itself rejects a new file whose name is taken.
    is_conditional: bool,
    name: Arc<str>,
    pub(crate) keys: Arc<Keys>,
}

#[derive(Clone, Debug)]
enum Writer {
    Directory(PathBuf),
    Bucket(Uploader),
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

impl Place {
    /// The timeout for a command that has no setting for it.
    pub const TIMEOUT: Duration = Duration::from_secs(60);

    /// Opens a path, `file://PATH` or `s3://BUCKET/PREFIX`. `creates` allows a directory that does not exist yet.
    ///
    /// A bucket gets its settings from the `AWS_` variables. Only with `instance_credentials` may it request
    /// credentials from the cloud's metadata service. `timeout` is how long one of its requests may be silent.
    pub fn open(
        name: &str,
        creates: bool,
        instance_credentials: bool,
        timeout: Duration,
    ) -> Result<Self> {
        let (store, writer) = match name.split_once("://") {
            None => open_directory(name, creates)?,
            Some(("file", path)) => open_directory(path, creates)?,
            Some(("s3", path)) => {
                let (store, uploader) = bucket::open(
                    &variables::from_environment().map_err(Error::Refused)?,
                    path,
                    instance_credentials,
                    timeout,
                )?;
                (store, Writer::Bucket(uploader))
            }
            Some((scheme, _)) => {
                let message =
                    format!("{scheme}:// is not supported: use a directory or s3://BUCKET");
                return Err(Error::Refused(message));
            }
        };
        Ok(Self { store, writer, is_conditional: true, name: name.into(), keys: Arc::default() })
    }

    /// Sets the keys that encrypt and decrypt its files.
    #[must_use]
    pub fn with_keys(self, keys: Keys) -> Self {
        Self { keys: Arc::new(keys), ..self }
    }

    /// Returns whether the place honours conditional writes. If not, later writes look for their file first.
    pub async fn probe(&mut self) -> Result<bool> {
        if matches!(self.writer, Writer::Directory(_)) {
            return Ok(true);
        }
        for _ in 0..2 {
            match self.put(PROBE, Bytes::from_static(b"latitude\n"), PutMode::Create).await {
                Ok(()) => {}
                Err(object_store::Error::AlreadyExists { .. }) => return Ok(true),
                Err(error) if causes::is_unsupported(&error) => break,
                Err(error) => return Err(self.failed("write", PROBE, &error)),
            }
        }
        self.is_conditional = false;
        Ok(false)
    }

    /// Reads a data file, and checks it against its description.
    pub async fn records(&self, file: &DataFile) -> Result<Vec<Record>> {
        let records = file.decode(&self.checked(file).await?, &self.keys);
        Ok(records.map_err(|problem| Damage::new(&file.name, problem))?)
    }

    /// Checks a data file as far as the keys allow.
    pub(crate) async fn verify(&self, file: &DataFile) -> Result<()> {
        match file.encrypted && !self.keys.decrypts() {
            true => self.checked(file).await.map(drop),
            false => self.records(file).await.map(drop),
        }
    }

    async fn checked(&self, file: &DataFile) -> Result<Bytes> {
        let content = self.read(&file.name).await?;
        let content = content.ok_or_else(|| Damage::new(&file.name, "is missing"))?;
        file.check(&content).map_err(|problem| Damage::new(&file.name, problem))?;
        Ok(content)
    }

    /// Returns `None` if the file does not exist.
    pub(crate) async fn read(&self, name: &str) -> Result<Option<Bytes>> {
        let download = || async {
            let file = self.store.get(&Path::from(name)).await?;
            if file.meta.size > FILE_LEN_MAX as u64 {
                return Ok(Err(Damage::new(name, format!("has more than {FILE_LEN_MAX} bytes"))));
            }
            file.bytes().await.map(Ok)
        };
        match repeated(download).await {
            Ok(content) => Ok(Some(content?)),
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(self.failed("read", name, &error)),
        }
    }

    /// Writes a file atomically and durably.
    pub(crate) async fn write(&self, name: &str, content: Bytes) -> Result<()> {
        let written = self.put(name, content, PutMode::Overwrite).await;
        written.map_err(|error| self.failed("write", name, &error))
    }

    /// Like [`Self::write`], but fails if the file exists with other content.
    pub(crate) async fn write_new(&self, name: &str, content: Bytes) -> Result<()> {
        if self.is_conditional {
            match self.put(name, content.clone(), PutMode::Create).await {
                Err(object_store::Error::AlreadyExists { .. }) => {}
                written => return written.map_err(|error| self.failed("write", name, &error)),
            }
        }
        match self.read(name).await? {
            // A retry finds the file of an attempt whose reply was lost.
            Some(stored) if stored == content => Ok(()),
            Some(_) => Err(Error::Refused(format!(
                "another backup has written {name} in {self}: run only one backup for each place"
            ))),
            None if self.is_conditional => Err(Error::Storage(format!(
                "cannot write {name} in {self}: the server reports a conflict, but has no such file"
            ))),
            None => self.write(name, content).await,
        }
    }

    /// The names and sizes of the files in a folder.
    pub(crate) async fn list(&self, folder: &str) -> Result<BTreeMap<String, u64>> {
        let list = || {
            let files = self.store.list(Some(&Path::from(folder)));
            files.map_ok(|file| (file.location.to_string(), file.size)).try_collect()
        };
        repeated(list).await.map_err(|error| self.failed("list", folder, &error))
    }

    pub(crate) async fn delete(&self, names: Vec<String>) -> Result<()> {
        let delete = |name: String| async move {
            let path = Path::from(name.as_str());
            match repeated(|| self.store.delete(&path)).await {
                Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
                Err(error) => Err(self.failed("delete", &name, &error)),
            }
        };
        futures::stream::iter(names).map(Ok).try_for_each_concurrent(DELETES, delete).await
    }

    async fn put(&self, name: &str, content: Bytes, mode: PutMode) -> object_store::Result<()> {
        repeated(|| self.put_once(name, content.clone(), mode.clone())).await
    }

    async fn put_once(
        &self,
        name: &str,
        content: Bytes,
        mode: PutMode,
    ) -> object_store::Result<()> {
        let path = Path::from(name);
        match &self.writer {
            Writer::Directory(root) => {
                let written =
                    directory::put(root.join(name), content, mode == PutMode::Create).await;
                written.map_err(|error| match error.kind() {
                    ErrorKind::AlreadyExists => object_store::Error::AlreadyExists {
                        path: name.into(),
                        source: error.into(),
                    },
                    _ => object_store::Error::Generic { store: "directory", source: error.into() },
                })
            }
            Writer::Bucket(uploader) if content.len() > SMALL_FILE_LEN => {
                uploader.put(&path, content.into(), mode, &Path::from(FIRST)).await.map(drop)
            }
            Writer::Bucket(_) => {
                self.store.put_opts(&path, content.into(), mode.into()).await.map(drop)
            }
        }
    }

    fn failed(&self, action: &str, name: &str, error: &object_store::Error) -> Error {
        Error::Storage(format!("cannot {action} {name} in {self}: {}", causes::describe(error)))
    }
}

fn open_directory(path: &str, creates: bool) -> Result<(Arc<dyn ObjectStore>, Writer)> {
    let refused = |why: &dyn fmt::Display| {
        Error::Refused(format!("cannot use the directory {path:?} for backups: {why}"))
    };
    if creates && !LocalPath::new(path).exists() {
        std::fs::create_dir_all(path).map_err(|error| refused(&error))?;
    }
    if !LocalPath::new(path).metadata().map_err(|error| refused(&error))?.is_dir() {
        return Err(refused(&"it is a file"));
    }
    let store = LocalFileSystem::new_with_prefix(path).map_err(|error| refused(&error))?;
    let root = std::fs::canonicalize(path).map_err(|error| refused(&error))?;
    Ok((Arc::new(store), Writer::Directory(root)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_our_own_names_have_a_number() {
        assert_eq!(number_of(&manifest_name(7)), Some(7));
        assert_eq!(number_of(&data_name(8, 16, &[0; 32])), Some(8));
        for other in
            [LATEST, "data/0000000001.txt", "data/+000000001-a.zst", "manifests/00000000012"]
        {
            assert_eq!(number_of(other), None, "{other}");
        }
    }
}
