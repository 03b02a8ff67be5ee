//! Logs that are far longer than their usual limit.

use openraft::raft::AppendEntriesRequest;

use super::*;
use crate::types::StoredMembership;

const LEN: usize = 8 << 10;

#[tokio::test]
async fn opening_a_long_log_reads_all_unapplied_entries_and_few_applied_ones() {
    let disk = MemoryDisk::new();
    let mut log = open_whole(&disk);
    let (mut batch, members) = (Batch::new(), StoredMembership::default());
    let applied = wire::AppliedRow::new(Some(&id(1, 1_490)), &members);
    batch.put(Column::Base, key::local::applied(RANGE), wire::encode(&applied));
    log.write(batch).unwrap();
    append(&mut log, (0..1_500).map(|index| entry(1, index, LEN))).await;
    let damage = |index| disk.flip_bit(Column::Log, &key::log::entry(RANGE, GENERATION, index), 99);
    assert!(damage(1_003));
    let bytes = log.bytes();
    log = reopen(log, &disk);
    assert_eq!((log.first_index(), log.vote_and_last().1), (0, Some(id(1, 1_499))));
    assert_eq!(log.bytes(), bytes);
    for wanted in [495..515, 1_480..1_500] {
        assert_eq!(indexes(log.try_get_log_entries(wanted.clone()).await), Vec::from_iter(wanted));
    }
    assert!(log.try_get_log_entries(1_000..1_010).await.is_err());
    assert!(damage(1_495));
    drop(log);
    disk.crash(|_| 0);
    assert!(open(&disk).1.is_err());
}

#[tokio::test]
async fn requests_from_a_kept_log_start_small_after_each_retry() {
    let mut log = open_whole(&MemoryDisk::new());
    append(&mut log, (0..600).map(|index| entry(1, index, LEN))).await;
    log.state().is_kept = true;
    for _ in 0..2 {
        let mut next = 1;
        for count in [1, 3, 7, 15, 31, 63, 126, 126] {
            assert_eq!(indexes(log.limited_get_log_entries(next, 600).await).len() as u64, count);
            next += count;
        }
    }
}

#[test]
fn only_the_largest_kept_logs_lose_their_room() {
    let room = LogRoom::default();
    room.set(100);
    let reserve = || {
        [(1, 70), (2, 40), (3, 40), (4, 40)]
            .map(|(range, bytes)| room.reserve(RangeId(range), bytes))
    };
    reserve();
    assert_eq!(reserve(), [false, true, true, false]);
}

#[test]
fn kept_logs_share_the_memory_for_entries_in_flight() {
    let request = |committed| AppendEntriesRequest::<TypeConfig> {
        vote: Vote { leader_id: id(1, 0).leader_id, committed: true },
        prev_log_id: Some(id(1, 4)),
        entries: vec![entry(1, 5, LARGE)],
        leader_commit: Some(id(1, committed)),
    };
    let room = LogRoom::default();
    let admits = |count, committed| room.admits(std::iter::repeat_n(&request(committed), count));
    assert!(admits(31, 99));
    for range in 0..32 {
        room.reserve(RangeId(range), 1);
    }
    assert!(admits(0, 99) && admits(3, 99) && !admits(4, 99));
    assert!(admits(31, 4), "the commit waits for this stream");
}
