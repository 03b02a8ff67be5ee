//! The opaque page of a `DeletePrefix`. One node encodes it, and the client may send it to any other.

use bytes::Bytes;
use latitude_rpc::ITEMS_MAX;
use latitude_rpc::pb::v1;
use latitude_types::{Error, RangeId, Reason};
use serde::{Deserialize, Serialize};

/// The limits of a page's scan.
pub(super) const KEYS_MAX: usize = 10_000;
pub(super) const KEY_BYTES_MAX: u32 = 512 << 10;
/// No scan within these limits gives a longer page.
const ENCODED_LEN_MAX: usize = 640 << 10;
/// The most bytes in the keys of a batch: half of a transaction's limit.
const BATCH_BYTES_MAX: usize = 128 << 10;

/// Keys without their prefix, so that no page can name a key outside it.
#[derive(PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(in crate::api::gateway) struct Page {
    /// The keys to delete. Each batch was in one range at the time of the scan.
    pub(super) batches: Vec<Vec<Bytes>>,
    /// The start of the next scan. `None` after the last one.
    pub(super) rest: Option<Bytes>,
}

impl Page {
    pub(super) fn of_scan(
        found: &v1::ScanResult,
        prefix_len: usize,
        range_of: impl Fn(&[u8]) -> Option<RangeId>,
    ) -> Self {
        let suffix = |key: &Bytes| key.slice(prefix_len.min(key.len())..);
        let (mut batches, mut range, mut bytes) = (Vec::<Vec<Bytes>>::new(), None, 0);
        for v1::Row { key, .. } in &found.rows {
            let is_same_range = std::mem::replace(&mut range, range_of(key)) == range;
            bytes += key.len();
            match batches.last_mut() {
                Some(last)
                    if is_same_range && last.len() < ITEMS_MAX && bytes <= BATCH_BYTES_MAX =>
                {
                    last.push(suffix(key));
                }
                _ => {
                    batches.push(vec![suffix(key)]);
                    bytes = key.len();
                }
            }
        }
        Self { batches, rest: found.resume.as_ref().map(suffix) }
    }

    /// Empty if nothing is left to do.
    pub(super) fn encode(&self) -> Bytes {
        match *self == Self::default() {
            true => Bytes::new(),
            false => postcard::to_vec(self).expect("bytes always serialize").into(),
        }
    }

    /// An empty page is the first one.
    pub(in crate::api::gateway) fn decode(encoded: &[u8]) -> Result<Self, Error> {
        if encoded.is_empty() {
            return Ok(Self { batches: Vec::new(), rest: Some(Bytes::new()) });
        }
        let page = (encoded.len() <= ENCODED_LEN_MAX).then(|| postcard::from_bytes(encoded).ok());
        let is_valid = |page: &Self| {
            page.key_count() <= KEYS_MAX && page.batches.iter().all(|batch| !batch.is_empty())
        };
        page.flatten().filter(is_valid).ok_or_else(|| {
            let message =
                "the page is damaged: send the `next_page` of the last reply, or none to begin again";
            Error::new(Reason::ArgumentInvalid, message)
        })
    }

    pub(in crate::api::gateway) fn key_count(&self) -> usize {
        self.batches.iter().map(Vec::len).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page_of(keys: impl Iterator<Item = String>, resume: Option<&'static str>) -> Page {
        let rows = keys.map(|key| v1::Row { key: key.into(), ..Default::default() }).collect();
        let found = v1::ScanResult { rows, resume: resume.map(Bytes::from), ..Default::default() };
        Page::of_scan(&found, 1, |key| Some(RangeId(u64::from(key >= b"p2000".as_slice()))))
    }

    #[test]
    fn a_batch_ends_at_a_range_and_at_the_limits_of_a_transaction() {
        let sizes = |page: Page| Vec::from_iter(page.batches.iter().map(Vec::len));
        let short = (0..3100).map(|number| format!("p{number:04}"));
        assert_eq!(sizes(page_of(short, None)), [1024, 976, 1024, 76]);
        let long = (0..40).map(|number| format!("p{number:04095}"));
        assert_eq!(sizes(page_of(long, None)), [32, 8]);
    }

    #[test]
    fn the_encoding_never_changes() {
        let page = page_of(["p", "p1", "p3"].map(String::from).into_iter(), Some("p4"));
        assert_eq!(page.encode(), b"\x02\x02\x00\x011\x01\x013\x01\x014".as_slice());
        assert_eq!(Page::decode(&page.encode()).unwrap(), page);
        assert!(page_of(std::iter::empty(), None).encode().is_empty());
        assert!(!page_of(std::iter::empty(), Some("p")).encode().is_empty());
    }

    #[test]
    fn a_damaged_or_oversized_page_is_refused() {
        let of = |batches| Page { batches, rest: None }.encode();
        for encoded in [
            Bytes::from_static(b"\x05\x01"),
            of(vec![Vec::new()]),
            of(vec![vec![Bytes::new(); KEYS_MAX + 1]]),
            of(vec![vec![vec![0; ENCODED_LEN_MAX].into()]]),
        ] {
            assert_eq!(Page::decode(&encoded).unwrap_err().reason, Reason::ArgumentInvalid);
        }
    }
}
