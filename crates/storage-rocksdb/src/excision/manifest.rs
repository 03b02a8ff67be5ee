//! Removes a table from RocksDB's manifest. RocksDB has no call for that: it deletes no table of level 0, and none
//! without its neighbours in other levels.
//!
//! The manifest is a log (`log_format.h`) of edits (`version_edit.h`). Every RocksDB version must read both formats.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use rocksdb::{ColumnFamily, LiveFile, WriteBatch};

const TAG_DELETED_FILE: u64 = 6;
const TAG_COLUMN_FAMILY: u64 = 200;
/// The header of a batch, and the type of its first write.
const BATCH_PREFIX_LEN: usize = 13;

/// No fragment of a record crosses a multiple of this offset.
const BLOCK_LEN: usize = 32 << 10;
/// A fragment's checksum, length and type.
const HEADER_LEN: usize = 7;
const CHECKSUM_MASK: u32 = 0xa282_ead8;
const WHOLE: u8 = 1;
const FIRST: u8 = 2;
const LAST: u8 = 4;

/// The edit that removes a table from its family, which is not the default one.
pub(super) fn removal(family: &ColumnFamily, table: &LiveFile) -> Option<Vec<u8>> {
    let number = table.name.strip_prefix('/')?.strip_suffix(".sst")?.parse().ok()?;
    let mut edit = Vec::new();
    for mut field in [TAG_DELETED_FILE, u64::try_from(table.level).ok()?, number, TAG_COLUMN_FAMILY]
    {
        while field >= 0x80 {
            edit.push(field as u8 | 0x80);
            field >>= 7;
        }
        edit.push(field as u8);
    }
    // The crate shows a family's id only in a batch, where the length of the key follows it.
    let mut batch = WriteBatch::default();
    batch.delete_cf(family, b"");
    edit.extend(batch.data().get(BATCH_PREFIX_LEN..)?.strip_suffix(&[0])?);
    Some(edit)
}

/// Appends an edit to the manifest of a closed database, atomically and durably.
pub(super) fn append(database: &Path, edit: &[u8]) -> io::Result<()> {
    let path = database.join(fs::read_to_string(database.join("CURRENT"))?.trim_end());
    let mut log = fs::read(&path)?;
    add_record(&mut log, edit);
    let new = database.join("edited.new");
    let mut file = File::create(&new)?;
    file.write_all(&log)?;
    file.sync_all()?;
    fs::rename(new, path)?;
    File::open(database)?.sync_all()
}

/// Adds a record that is shorter than a block.
fn add_record(log: &mut Vec<u8>, record: &[u8]) {
    if BLOCK_LEN - log.len() % BLOCK_LEN < HEADER_LEN {
        log.resize(log.len().next_multiple_of(BLOCK_LEN), 0);
    }
    let room = BLOCK_LEN - log.len() % BLOCK_LEN - HEADER_LEN;
    if record.len() <= room {
        add_fragment(log, WHOLE, record);
    } else {
        add_fragment(log, FIRST, &record[..room]);
        add_fragment(log, LAST, &record[room..]);
    }
}

fn add_fragment(log: &mut Vec<u8>, kind: u8, bytes: &[u8]) {
    let checksum = crc32c::crc32c_append(crc32c::crc32c(&[kind]), bytes);
    log.extend(checksum.rotate_right(15).wrapping_add(CHECKSUM_MASK).to_le_bytes());
    log.extend((bytes.len() as u16).to_le_bytes());
    log.push(kind);
    log.extend(bytes);
}

#[cfg(test)]
mod tests {
    use rocksdb::DB;

    use super::*;

    /// RocksDB's write-ahead log has the same format as its manifest.
    #[test]
    fn records_at_the_end_of_a_block_equal_those_of_rocksdb() {
        // The second record takes 24 bytes.
        for left in [0, 6, 7, 8, 23, 24] {
            let directory = tempfile::tempdir().unwrap();
            let (db, mut log) = (DB::open_default(directory.path()).unwrap(), Vec::new());
            for (sequence, value_len) in [(1, BLOCK_LEN - 25 - left), (2, 1)] {
                let mut batch = WriteBatch::default();
                batch.put("k", vec![7; value_len]);
                add_record(&mut log, &[&[sequence], &batch.data()[1..]].concat());
                assert!(sequence == 2 || log.len() == BLOCK_LEN - left);
                db.write(batch).unwrap();
            }
            let mut files = directory.path().read_dir().unwrap().map(|file| file.unwrap().path());
            let written = files.find(|path| path.extension() == Some("log".as_ref())).unwrap();
            assert!(fs::read(written).unwrap() == log, "{left} bytes left");
        }
    }
}
