use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use super::codec::STREAMS_MAX;
use super::pause::{FAILURES_MIN, JUDGED_LEN_MIN, SKIPPED_BYTES_MAX, SKIPPED_MAX};
use super::*;

fn noise(len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    SmallRng::seed_from_u64(len as u64).fill_bytes(&mut bytes);
    bytes
}

fn restore(decompressor: &mut Decompressor, sections: Vec<Section>) -> std::io::Result<Bytes> {
    let mut frame = [Message { sections, ..Message::default() }];
    decompressor.restore(&mut frame)?;
    Ok(frame[0].body.clone())
}

#[test]
fn bodies_of_every_suitable_length_are_restored_and_fit_into_a_frame() {
    let (mut compressor, mut decompressor) = (Compressor::for_requests(), Decompressor::default());
    for len in [LEN_MIN, (32 << 10) - 1, 32 << 10, 1_000, 100_000, LEN_MAX] {
        for body in [noise(len), vec![7; len]] {
            let section = compressor.compress(KeyspaceId(16), &body);
            assert!(section.encoded_len() < MESSAGE_LEN_MAX);
            assert!(restore(&mut decompressor, vec![section]).unwrap() == body, "{len} bytes");
        }
    }
    for len in [LEN_MIN - 1, LEN_MAX + 1] {
        assert!(!has_suitable_len(&Message { body: vec![0; len].into(), ..Message::default() }));
    }
}

#[test]
fn a_keyspace_gains_nothing_from_the_data_of_others_even_in_a_reused_stream() {
    let (mut compressor, mut decompressor) = (Compressor::for_requests(), Decompressor::default());
    let secret = noise(1_000);
    for keyspace in (0..3 * STREAMS_MAX).map(KeyspaceId) {
        let [first, repeated] = [(); 2].map(|()| compressor.compress(keyspace, &secret));
        assert!(first.data.len() > secret.len(), "{keyspace}: {}", first.data.len());
        assert!(repeated.data.len() < secret.len() / 2, "{keyspace}: {}", repeated.data.len());
        assert_eq!(restore(&mut decompressor, vec![first, repeated]).unwrap(), secret.repeat(2));
    }
}

#[test]
fn sections_that_are_damaged_or_need_too_much_memory_are_refused() {
    let zeros = |len| Compressor::for_requests().compress(KeyspaceId(16), &vec![0; len]);
    // A stream of unknown length asks for the full window of its level.
    let mut stream = zstd::stream::Encoder::new(Vec::new(), 1).unwrap();
    std::io::Write::write_all(&mut stream, &[0; 1_000]).unwrap();
    let large_window = stream.finish().unwrap().into();
    for (fault, sections) in [
        ("longer", vec![Section { plain_len: 999, ..zeros(1_000) }]),
        ("much longer", vec![Section { plain_len: 1, ..zeros(1 << 20) }]),
        ("shorter", vec![Section { plain_len: 1_001, ..zeros(1_000) }]),
        ("too long together", vec![zeros(1 << 20); (MESSAGE_LEN_MAX >> 20) + 1]),
        ("stream", vec![Section { stream: STREAMS_MAX + 1, ..zeros(1_000) }]),
        ("window", vec![Section { data: large_window, ..zeros(1_000) }]),
        ("noise", vec![Section { data: noise(100).into(), ..zeros(1_000) }]),
    ] {
        assert!(restore(&mut Decompressor::default(), sections).is_err(), "{fault}");
    }
}

/// Both ends of a connection.
struct Connection(Compressor, Decompressor, SmallRng);

impl Connection {
    fn new() -> Self {
        Self(Compressor::for_requests(), Decompressor::default(), SmallRng::seed_from_u64(1))
    }

    /// Returns whether the body was compressed.
    fn send(&mut self, keyspace: u32, body: &[u8]) -> bool {
        let Some(section) = self.0.compress_unless_paused(KeyspaceId(keyspace), body) else {
            return false;
        };
        assert!(restore(&mut self.1, vec![section]).unwrap() == body);
        true
    }

    /// Sends random bodies of keyspace 16, and returns the number that were compressed.
    fn send_images(&mut self, count: u32, len: usize) -> u32 {
        let mut image = vec![0; len];
        let send_image = |_| {
            self.2.fill_bytes(&mut image);
            u32::from(self.send(16, &image))
        };
        (0..count).map(send_image).sum()
    }
}

const TEXT: &[u8] = &[b'a'; 1_000];

#[test]
fn random_values_pause_only_their_keyspace_until_its_values_shrink_again() {
    let mut connection = Connection::new();
    assert_eq!(connection.send_images(FAILURES_MIN, 1_000), FAILURES_MIN);
    assert!(connection.send(17, TEXT));
    assert!(connection.send(16, &TEXT[..JUDGED_LEN_MIN - 1]));
    assert_eq!(connection.send_images(3 * (SKIPPED_MAX + 1), 1_000), 3);
    for number in 0..3 * SKIPPED_MAX {
        assert_eq!(connection.send(16, TEXT), number >= SKIPPED_MAX, "text {number}");
    }
}

#[test]
fn some_images_or_many_tiny_messages_do_not_pause_the_compression_of_text() {
    let mut connection = Connection::new();
    for (count, len) in [(1, 1 << 20), (FAILURES_MIN - 1, 1_000), (100, JUDGED_LEN_MIN - 1)] {
        assert_eq!(connection.send_images(count, len), count);
        assert!(connection.send(16, TEXT), "after {count} images of {len} bytes");
    }
}

#[test]
fn large_messages_end_a_pause_early() {
    let mut connection = Connection::new();
    connection.send_images(FAILURES_MIN, 1_000);
    let text = vec![b'a'; SKIPPED_BYTES_MAX / 2];
    assert_eq!([(); 4].map(|()| connection.send(16, &text)), [false, false, true, true]);
}
