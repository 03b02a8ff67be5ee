//! Finds the damaged table when RocksDB's error names only the manifest, as after damage to a table's properties.

use std::fs;
use std::path::{Path, PathBuf};

use latitude_storage::{Error, Kind};
use rocksdb::DB;

use crate::database::convert;

/// Converts the error of an opening. If it names no table, adds the one that fails with the same error on its own.
pub(crate) fn convert_opening(database: &Path, error: &rocksdb::Error) -> Error {
    let mut error = convert(error);
    if error.kind == Kind::Corrupt && !error.message.contains(".sst") {
        let scratch = database.join("scratch");
        if let Some(table) = table_with_failure(database, &scratch, &error.message) {
            error = Error::new(
                Kind::Corrupt,
                format!("{} The damaged table is {}", error.message, table.display()),
            );
        }
        // RocksDB ignores a directory that remains.
        let _ = fs::remove_dir_all(scratch);
    }
    error
}

/// Only an ingestion opens a single table. Its second file does not exist, so it fails before it copies anything.
fn table_with_failure(database: &Path, scratch: &Path, failure: &str) -> Option<PathBuf> {
    let (empty, missing) = (DB::open_default(scratch).ok()?, scratch.join("missing"));
    let files = database.read_dir().ok()?.flatten().map(|file| file.path());
    files.filter(|file| file.extension() == Some("sst".as_ref())).find(|table| {
        let ingested = empty.ingest_external_file(vec![table, &missing]);
        ingested.is_err_and(|error| failure.contains(error.as_ref()))
    })
}
