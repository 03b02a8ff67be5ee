//! A delayed snapshot may arrive after the entries that follow it.

use openraft::entry::RaftEntry;
use openraft::raft::AppendEntriesRequest;

use super::*;
use crate::replication::offers::Offer;
use crate::types::Entry;

#[tokio::test(start_paused = true)]
async fn a_snapshot_that_ends_inside_the_log_keeps_the_later_entries_and_their_offer() {
    let (group, _) = follower().await;
    let (header, _, parts) = stream();
    let last = LogId { leader_id: vote().leader_id, index: header.last.index + 1 };
    let ids = (1..last.index).map(|index| LogId { index, ..header.last }).chain([last]);
    let append = AppendEntriesRequest {
        vote: vote(),
        prev_log_id: group.log.vote_and_last().1,
        entries: ids.map(Entry::new_blank).collect(),
        leader_commit: None,
    };
    assert_eq!(group.raft.append_entries(append).await.unwrap(), Ok(Some(last)));

    let replies = deliver(&group, &parts).await;
    assert_eq!(replies.last(), Some(&SnapshotReply::Installed((&vote()).into())), "{replies:?}");
    assert_eq!(group.applied_position().0.index, header.last.index);
    assert!(group.complete(Offer { last, holders: vec![NodeId(2)] }).await, "it is still synced");
    let applied = tokio::time::timeout(Duration::from_secs(1), group.applied(last.index));
    assert_eq!(applied.await, Ok(Ok(())));
}
