//! The rows of the columns `Log` and `Stream` in RocksDB: a value, or a pointer to one in the journal.
//!
//! ```text
//!   MARK 1 [segment u64][offset u64][length u32][XXH3 u64]     a pointer
//!   MARK 3 [segment u64][offset u64][length u32][XXH3 u64]     a pointer to a packed value
//!   MARK 2                                                     a value that was found damaged
//!   MARK 0 value                                               a value that begins with MARK
//!   value                                                      any other, as in format 1
//! ```

use std::borrow::Cow;

use bytes::{Buf, BufMut};
use latitude_storage::{Error, Kind, Result};
use xxhash_rust::xxh3::xxh3_64;

use super::Location;

const MARK: &[u8] = b"\xffjournal";
const ESCAPED: u8 = 0;
const POINTER: u8 = 1;
const LOST: u8 = 2;
const PACKED: u8 = 3;
const FIELDS_LEN: usize = 8 + 8 + 4 + 8;

/// The location and the checksum of a value in the journal.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Pointer {
    pub(crate) location: Location,
    pub(crate) len: u32,
    checksum: u64,
    pub(crate) is_packed: bool,
}

impl Pointer {
    pub(crate) const LEN: usize = MARK.len() + 1 + FIELDS_LEN;

    pub(super) fn new(location: Location, value: &[u8], is_packed: bool) -> Self {
        Self { location, len: value.len() as u32, checksum: xxh3_64(value), is_packed }
    }

    pub(super) fn matches(&self, value: &[u8]) -> bool {
        xxh3_64(value) == self.checksum
    }

    pub(crate) fn encode(&self) -> [u8; Self::LEN] {
        let mut row = [0; _];
        let mut rest = &mut row[..];
        rest.put_slice(MARK);
        rest.put_u8(if self.is_packed { PACKED } else { POINTER });
        rest.put_u64(self.location.segment);
        rest.put_u64(self.location.offset);
        rest.put_u32(self.len);
        rest.put_u64(self.checksum);
        row
    }
}

/// The decoded content of a row.
#[derive(PartialEq, Eq, Debug)]
pub(crate) enum Stored<'a> {
    Value(&'a [u8]),
    Pointer(Pointer),
    Lost,
}

impl<'a> Stored<'a> {
    /// Encodes a row that holds the value inline.
    pub(crate) fn inline(value: &[u8]) -> Cow<'_, [u8]> {
        match value.starts_with(MARK) {
            true => [MARK, &[ESCAPED], value].concat().into(),
            false => value.into(),
        }
    }

    /// The row of a value that was found damaged.
    pub(crate) fn lost() -> Vec<u8> {
        [MARK, &[LOST]].concat()
    }

    pub(crate) fn decode(row: &'a [u8]) -> Result<Self> {
        let Some(marked) = row.strip_prefix(MARK) else { return Ok(Self::Value(row)) };
        match marked.split_first() {
            Some((&ESCAPED, value)) => Ok(Self::Value(value)),
            Some((&LOST, [])) => Ok(Self::Lost),
            Some((kind @ (&POINTER | &PACKED), mut fields)) if fields.len() == FIELDS_LEN => {
                Ok(Self::Pointer(Pointer {
                    location: Location { segment: fields.get_u64(), offset: fields.get_u64() },
                    len: fields.get_u32(),
                    checksum: fields.get_u64(),
                    is_packed: *kind == PACKED,
                }))
            }
            _ => Err(Error::new(Kind::Corrupt, "a pointer into the journal is damaged")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_that_looks_like_a_pointer_stays_a_value() {
        let pointer = Pointer::new(Location { segment: 1, offset: 2 }, b"abc", true);
        let row = pointer.encode();
        assert_eq!(Stored::decode(&row), Ok(Stored::Pointer(pointer)));
        assert!(Stored::decode(&row[..row.len() - 1]).is_err());
        for len in 0..=row.len() {
            assert_eq!(
                Stored::decode(&Stored::inline(&row[..len])),
                Ok(Stored::Value(&row[..len]))
            );
        }
    }
}
