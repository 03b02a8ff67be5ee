//! The position and the findings of the scrub. The file `SCRUB` keeps them across restarts. It is optional and never
//! synced: without it, a new pass begins.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use bytes::{Buf, BufMut};
use latitude_storage::Column;
use latitude_storage::scrub::Replicas;
use latitude_types::{Generation, RangeId};

pub(crate) const NAME: &str = "SCRUB";

#[derive(Clone, PartialEq, Default, Debug)]
pub(super) struct Progress {
    /// The start of the pass, since the Unix epoch.
    began: Duration,
    /// The part of the tables that it has read, from 0 to 1.
    share: f64,
    /// An index into [`Column::ALL`], or its length once the pass is complete.
    pub(super) column: usize,
    /// The next key in that column.
    pub(super) key: Vec<u8>,
    pub(super) damaged: BTreeMap<String, Replicas>,
}

impl Progress {
    pub(super) fn new(now: Duration) -> Self {
        Self { began: now, ..Self::default() }
    }

    /// Begins the next pass if it is due.
    pub(super) fn set_time(&mut self, now: Duration, interval: Duration) {
        // A clock that was far ahead must not suspend the scrub.
        self.began = self.began.min(now);
        if self.is_complete() && now >= self.began + interval {
            (self.began, self.share, self.column) = (now, 0.0, 0);
        }
    }

    /// For how long the next slice has been due.
    pub(super) fn delay(&self, now: Duration, interval: Duration) -> Duration {
        match self.is_complete() {
            true => Duration::ZERO,
            false => now.saturating_sub(self.began + interval.mul_f64(self.share)),
        }
    }

    /// Moves past a share of the tables: to a key, or else to the next column.
    pub(super) fn advance(&mut self, next: Option<Vec<u8>>, share: f64) {
        self.column += usize::from(next.is_none());
        self.key = next.unwrap_or_default();
        self.share = (self.share + share).min(1.0);
    }

    /// `None` if the file is missing or damaged.
    pub(super) fn load(store: &Path) -> Option<Self> {
        let file = fs::read(store.join(NAME)).ok()?;
        let (mut rest, checksum) = file.split_last_chunk()?;
        if crc32c::crc32c(rest) != u32::from_be_bytes(*checksum) {
            return None;
        }
        let mut progress = Self {
            began: Duration::from_millis(rest.try_get_u64().ok()?),
            share: rest.try_get_f64().ok().filter(|share| (0.0..=1.0).contains(share))?,
            column: rest.try_get_u8().ok()?.into(),
            key: take_bytes(&mut rest)?,
            damaged: BTreeMap::new(),
        };
        while !rest.is_empty() {
            let name = String::from_utf8(take_bytes(&mut rest)?).ok()?;
            let replicas = progress.damaged.entry(name).or_default();
            for _ in 0..rest.try_get_u32().ok()? {
                let range = RangeId(rest.try_get_u64().ok()?);
                replicas.insert(range, Generation(rest.try_get_u32().ok()?));
            }
        }
        Some(progress)
    }

    pub(super) fn save(&self, store: &Path) -> io::Result<()> {
        let mut file = Vec::new();
        file.put_u64(self.began.as_millis() as u64);
        file.put_f64(self.share);
        file.put_u8(self.column as u8);
        put_bytes(&mut file, &self.key);
        for (name, replicas) in &self.damaged {
            put_bytes(&mut file, name.as_bytes());
            file.put_u32(replicas.len() as u32);
            for (range, generation) in replicas {
                file.put_u64(range.0);
                file.put_u32(generation.0);
            }
        }
        file.put_u32(crc32c::crc32c(&file));
        // A kill or a full disk leaves the previous position.
        let new = store.join(NAME).with_extension("new");
        fs::write(&new, file)?;
        fs::rename(new, store.join(NAME))
    }

    fn is_complete(&self) -> bool {
        self.column >= Column::ALL.len()
    }
}

fn put_bytes(file: &mut Vec<u8>, bytes: &[u8]) {
    file.put_u32(bytes.len() as u32);
    file.put_slice(bytes);
}

fn take_bytes(rest: &mut &[u8]) -> Option<Vec<u8>> {
    let len = rest.try_get_u32().ok()?;
    Some(rest.split_off(..len as usize)?.to_vec())
}
