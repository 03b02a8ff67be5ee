//! Makes RocksDB begin a new manifest. The old one has the first and the last key of each table that it ever listed.

#![expect(
    unsafe_code,
    reason = "the crate has no call that changes the options of a whole database"
)]

use std::ffi::{CStr, c_char, c_int, c_void};

use latitude_storage::{Error, Kind, Result};
use rocksdb::{AsRawPtr, DB};

use crate::removal::current_manifest;
use crate::store::Store;

const LIMITS: [&CStr; 2] = [c"max_manifest_file_size", c"max_manifest_space_amp_pct"];
/// With these values, each entry begins a new manifest.
const SMALLEST: [&CStr; 2] = [c"1", c"0"];
const DEFAULTS: [&CStr; 2] = [c"1073741824", c"500"];

unsafe extern "C" {
    fn rocksdb_set_db_options(
        db: *mut c_void,
        count: c_int,
        names: *const *const c_char,
        values: *const *const c_char,
        error: *mut *mut c_char,
    );
    fn rocksdb_free(pointer: *mut c_void);
}

/// `flush` must add an entry to the manifest.
pub(super) fn replace(store: &Store, flush: impl Fn() -> Result<()>) -> Result<()> {
    let old = current_manifest(store)?;
    // The first entry may still use the previous limit.
    let flushed = set_limits(&store.db, SMALLEST).and_then(|()| flush()).and_then(|()| flush());
    flushed.and(set_limits(&store.db, DEFAULTS))?;
    match current_manifest(store)? == old {
        true => Err(Error::new(Kind::Io, format!("RocksDB has not replaced {}", old.display()))),
        false => Ok(()),
    }
}

fn set_limits(db: &DB, values: [&CStr; 2]) -> Result<()> {
    let (names, values) = (LIMITS.map(CStr::as_ptr), values.map(CStr::as_ptr));
    let mut error = std::ptr::null_mut();
    // SAFETY: the database is open, and both arrays have two C strings. RocksDB sets `error` to a C string or leaves it.
    unsafe {
        rocksdb_set_db_options(
            db.as_raw_ptr().cast(),
            2,
            names.as_ptr(),
            values.as_ptr(),
            &raw mut error,
        );
        if error.is_null() {
            return Ok(());
        }
        let message = format!("RocksDB: {}", CStr::from_ptr(error).to_string_lossy());
        rocksdb_free(error.cast());
        Err(Error::new(Kind::Io, message))
    }
}
