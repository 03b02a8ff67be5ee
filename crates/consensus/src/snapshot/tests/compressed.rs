//! Compressed parts.

use super::*;
use crate::snapshot::compression::{PART_BYTES_MAX, compress, decompress};

pub(super) fn compress_rows(parts: Vec<Part>) -> Vec<Part> {
    let compress = |part: Part| if part.size() > 0 { compress(&part).unwrap() } else { part };
    parts.into_iter().map(compress).collect()
}

#[tokio::test(start_paused = true)]
async fn compressed_chunks_and_pieces_are_installed_even_if_some_are_repeated() {
    let (group, engine) = follower().await;
    let parts = compress_rows(in_pieces());
    deliver(&group, &[&parts[..5], &parts[2..]].concat()).await;
    assert_eq!(rows_of(&*engine, Column::Base), stream().1);
}

#[tokio::test(start_paused = true)]
async fn an_invalid_compressed_part_is_rejected_and_changes_nothing() {
    refused("it is no zstd frame", |parts| parts[2] = Part::Compressed("rows".into())).await;
    refused("it is compressed twice", |parts| *parts = compress_rows(compress_rows(stream().2)))
        .await;
}

#[test]
fn only_a_part_that_a_sender_can_produce_is_decompressed() {
    for (len, is_accepted) in [(2 * CHUNK_BYTES.1 as usize, true), (PART_BYTES_MAX, false)] {
        let part = Part::Chunk { seq: u32::MAX, crc: u32::MAX, rows: vec![0; len].into() };
        let Ok(Part::Compressed(frame)) = compress(&part) else { panic!("it compresses") };
        assert_eq!(decompress(&frame).is_ok(), is_accepted);
    }
}
