//! Pauses the compression of a stream whose data does not shrink, such as images or encrypted values.

/// Shorter data is always compressed. It is mostly headers, so it reveals little about the values.
pub(super) const JUDGED_LEN_MIN: usize = 256;
/// A pause begins after this many sections in a row did not shrink by an eighth.
pub(super) const FAILURES_MIN: u32 = 16;
/// The most sections of a pause. Every 61st is then compressed: a prime, so no shorter pattern hides a kind of value.
pub(super) const SKIPPED_MAX: u32 = 60;
/// The most bytes of a pause. They bound the excess traffic when the data becomes compressible.
pub(super) const SKIPPED_BYTES_MAX: usize = 1 << 20;

/// The recent results of one stream.
#[derive(Default)]
pub(super) struct Pause {
    failures: u32,
    skipped: u32,
    skipped_bytes: usize,
}

impl Pause {
    /// Decides whether the next section stays uncompressed, and counts it if so.
    pub(super) fn skips(&mut self, len: usize) -> bool {
        let has_room = self.skipped < SKIPPED_MAX && self.skipped_bytes + len <= SKIPPED_BYTES_MAX;
        let skips = len >= JUDGED_LEN_MIN && self.failures >= FAILURES_MIN && has_room;
        if skips {
            self.skipped += 1;
            self.skipped_bytes += len;
        }
        skips
    }

    /// Records a result. After a pause, one failure begins the next pause.
    pub(super) fn on_compressed(&mut self, plain_len: usize, compressed_len: usize) {
        if plain_len >= JUDGED_LEN_MIN {
            let has_shrunk = compressed_len <= plain_len - plain_len / 8;
            let failures = if has_shrunk { 0 } else { self.failures.saturating_add(1) };
            *self = Self { failures, ..Self::default() };
        }
    }
}
