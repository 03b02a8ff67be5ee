//! One wrong bit in a RocksDB table, at a place that a start reads. The cluster must recover with the same stores.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use rand::rngs::SmallRng;

use super::processes::{START_TIMEOUT, random_node};
use super::stores::{REBUILD_TIMEOUT, files_in};
use crate::bed::Bed;
use crate::target::eventually;

/// The key in a table's meta index whose value starts with the offset of the filters' index.
const FILTER_KEY: &[u8] = b"partitionedfilter.rocksdb.BuiltinBloomFilter";
/// The end of the key `rocksdb.column.family.name` in a table's properties, and its value.
const BASE_PROPERTY: &[u8] = b"namebase";
/// The compression type and the checksum after each block.
const TRAILER_LEN: usize = 5;
/// A recent table overlaps all replicas of its node, which are rebuilt one at a time.
const REBUILD_TIME_PER_RANGE: Duration = Duration::from_secs(10);

#[derive(Clone, Copy)]
enum Part {
    Filter,
    Footer,
}

/// No replica is spared, so a node that gives up its intact rows loses acknowledged writes.
pub(super) async fn flip_filters(bed: &Bed) -> Result<()> {
    for node in bed.cluster.nodes() {
        // A clean stop writes the recent rows to a table.
        node.terminate(START_TIMEOUT).await?;
        flip_newest(node.store(), Part::Filter)?;
    }
    for node in bed.cluster.nodes() {
        node.start().await?;
    }
    Ok(())
}

/// The table is unreadable, so the node must remove it, and its peers must rebuild the replicas.
pub(super) async fn flip_footer(bed: &Bed, random: &mut SmallRng) -> Result<Vec<String>> {
    let node = random_node(bed, random);
    node.terminate(START_TIMEOUT).await?;
    flip_newest(node.store(), Part::Footer)?;
    node.start().await?;
    Ok(vec![node.name().to_owned()])
}

/// Ends [`flip_footer`].
pub(super) async fn await_rebuild(bed: &Bed) -> Result<()> {
    let list = async || Ok(bed.target().any().admin().ranges("").await?);
    let ranges = eventually("the ranges are listed", START_TIMEOUT, list).await?.len() as u32;
    bed.cluster.live_within(REBUILD_TIMEOUT + REBUILD_TIME_PER_RANGE * ranges).await
}

/// Damages the newest table of the column `base`, whose rows other replicas can restore.
fn flip_newest(store: &Path, part: Part) -> Result<()> {
    let mut files = files_in(&store.join("db"))?;
    files.retain(|(path, _)| path.extension() == Some("sst".as_ref()));
    for (path, _) in files.iter().rev() {
        let mut table = fs::read(path)?;
        let is_base = table.windows(BASE_PROPERTY.len()).any(|bytes| bytes == BASE_PROPERTY);
        let Some(in_filter) = last_filter_byte(&table).filter(|_| is_base) else { continue };
        let offset = match part {
            Part::Filter => in_filter,
            Part::Footer => table.len() - 1,
        };
        *table.get_mut(offset).context("the filter lies outside its table")? ^= 1;
        return Ok(fs::write(path, table)?);
    }
    bail!("{} has no base table with a Bloom filter", store.display())
}

/// The last filter of a table directly precedes the filters' index.
fn last_filter_byte(table: &[u8]) -> Option<usize> {
    let key = table.windows(FILTER_KEY.len()).rposition(|bytes| bytes == FILTER_KEY)?;
    let value = &table[key + FILTER_KEY.len()..];
    let varint = &value[..=value.iter().position(|byte| *byte < 0x80)?];
    let index = varint.iter().rfold(0_usize, |high, byte| (high << 7) | usize::from(byte & 0x7f));
    index.checked_sub(TRAILER_LEN + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_bit_changes_in_the_newest_base_table() {
        let store = tempfile::tempdir().unwrap();
        let path = |number: u32| store.path().join(format!("db/{number:06}.sst"));
        fs::create_dir(store.path().join("db")).unwrap();
        fs::write(path(11), [FILTER_KEY, &[9][..]].concat()).unwrap();
        assert!(flip_newest(store.path(), Part::Filter).is_err());
        // The filters' index is at offset 300.
        let mut table =
            [&[0_u8; 400][..], BASE_PROPERTY, FILTER_KEY, &[0xac, 0x02, 9, 0][..]].concat();
        fs::write(path(9), &table).unwrap();
        fs::write(path(10), &table).unwrap();
        for (part, offset) in [(Part::Filter, 294), (Part::Footer, table.len() - 1)] {
            flip_newest(store.path(), part).unwrap();
            table[offset] ^= 1;
            assert_eq!(fs::read(path(10)).unwrap(), table);
        }
    }
}
