//! Batches the appends to a *spare* follower: one that a busy range does not need for its commits.
//!
//! ```text
//!   follower in the quorum   │1│2│3│4│5│6│7│8│9│…     a message and a sync for each entry
//!   spare follower           │1│2│3 4 5 6 7 8 9│…     one for all entries of 30 ms
//! ```
//!
//! The stream does not need to know the configuration. A follower is spare while its replies arrive after
//! their entries were committed. If the quorum loses a member, the commit index stops advancing. The batch is
//! then sent early, its reply commits the entries, and the follower is no longer spare. Raft treats a batched
//! append as a delayed message.
//!
//! A follower in the quorum receives every entry at once, but the commit index in
//! [steps](crate::replication::commit_steps). Its commit notices wait here for the next entry.

use std::collections::BTreeMap;
use std::time::Duration;

use latitude_probe::Mark;
use latitude_types::ReplicaId;
use openraft::raft::AppendEntriesRequest;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::log::{REQUEST_BYTES_MAX, payload_len};
use crate::replication::commit_steps::CommitSteps;
use crate::types::TypeConfig;

type Append = AppendEntriesRequest<TypeConfig>;

/// How long a batch waits while the commit index does not advance. A range is busy while its entries are at
/// most this far apart.
const GATHER: Duration = Duration::from_millis(10);
/// The longest time that a batch waits.
const GATHER_MAX: Duration = Duration::from_millis(30);
/// A follower becomes spare after this many replies in a row arrived after the commit.
const LATE_MIN: u32 = 2;
/// After this time a spare follower receives single entries again, because it may have become the faster one.
const SPARE_FOR: Duration = Duration::from_secs(1);
/// Batching pauses for this long after a request has waited for a follower. A follower that serves reads
/// requests closed timestamps more often than this.
const AWAITED_FOR: Duration = Duration::from_millis(400);
/// The size limit of a batch, unless a single request is larger.
const BYTES_MAX: usize = REQUEST_BYTES_MAX / 2;

/// The state that the replication streams of one replica share with its group. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Spares(watch::Sender<Shared>);

#[derive(Default)]
struct Shared {
    awaited_until: Option<Instant>,
    /// For each follower with a pending batch: the index of the entry before the batch.
    gathered_after: BTreeMap<ReplicaId, u64>,
}

impl Spares {
    /// Sends the pending batches at once and pauses batching, because a request waits for followers outside
    /// the quorum.
    pub(crate) fn hurry(&self) {
        let now = Instant::now();
        self.0.send_if_modified(|shared| {
            shared.awaited_until.replace(now + AWAITED_FOR).is_none_or(|until| until <= now)
        });
    }

    /// Whether a follower whose log matches up to this index lacks only its pending batch.
    pub(crate) fn lacks_only_gathered(&self, follower: ReplicaId, matched: u64) -> bool {
        self.0.borrow().gathered_after.get(&follower) == Some(&matched)
    }

    fn set_gathered_after(&self, follower: ReplicaId, after: Option<u64>) {
        self.0.send_if_modified(|shared| {
            match after {
                Some(after) => shared.gathered_after.insert(follower, after),
                None => shared.gathered_after.remove(&follower),
            };
            false
        });
    }
}

struct Gathered {
    append: Append,
    bytes: usize,
    began: Instant,
    due: Instant,
}

/// The batching state of one replication stream.
pub(crate) struct Spare {
    follower: ReplicaId,
    spares: Spares,
    shared: watch::Receiver<Shared>,
    /// The commit index of the last request.
    committed: u64,
    /// When the last entries were offered.
    offered: Option<Instant>,
    /// The number of replies in a row that arrived after the commit.
    late: u32,
    /// The time at which the follower became spare.
    since: Option<Instant>,
    gathered: Option<Gathered>,
    steps: CommitSteps,
}

impl Spare {
    pub(crate) fn new(spares: &Spares, follower: ReplicaId) -> Self {
        Self {
            follower,
            spares: spares.clone(),
            shared: spares.0.subscribe(),
            committed: 0,
            offered: None,
            late: 0,
            since: None,
            gathered: None,
            steps: CommitSteps::default(),
        }
    }

    /// Records the follower's reply to a request.
    pub(crate) fn replied(&mut self, request: &Append) {
        // Check the last entry, not the first. Otherwise followers that take turns to commit the end of a
        // batch would all stay spare.
        if let Some(last) = request.entries.last() {
            let is_late = last.log_id.index <= self.committed;
            self.late = if is_late { self.late.saturating_add(1) } else { 0 };
        }
    }

    /// Takes the stream's next request. Returns the requests to send now, in order.
    pub(crate) fn offer(&mut self, mut request: Append, now: Instant) -> [Option<Append>; 2] {
        self.committed = request.leader_commit.map_or(0, |id| id.index);
        let is_busy = self.offered.is_some_and(|at| now <= at + GATHER);
        if !request.entries.is_empty() {
            self.offered = Some(now);
            self.steps.count(is_busy);
        }
        if !is_busy || self.since.is_some_and(|since| since + SPARE_FOR <= now) {
            self.late = 0;
        }
        let may_wait = is_busy && !self.is_awaited(now);
        if may_wait && self.late >= LATE_MIN {
            self.since.get_or_insert(now);
            return [self.gather(request, now), None];
        }
        self.since = None;
        let entries_wait = self.gathered.as_ref().is_some_and(|it| !it.append.entries.is_empty());
        if !may_wait || !self.steps.have_begun() || entries_wait {
            return [self.release(), Some(request)];
        }
        if request.entries.is_empty() {
            return [self.gather(request, now), None];
        }
        // The request replaces a waiting notice.
        self.release();
        self.steps.hold_back(&mut request, now);
        [None, Some(request)]
    }

    /// Adds a request to the pending batch. If it does not fit, starts a new batch and returns the previous
    /// one.
    fn gather(&mut self, mut request: Append, now: Instant) -> Option<Append> {
        let bytes = request.entries.iter().map(payload_len).sum();
        if let Some(gathered) = &mut self.gathered
            && continues(&gathered.append, &request)
            && gathered.bytes + bytes <= BYTES_MAX
        {
            if !gathered.append.entries.is_empty() && !request.entries.is_empty() {
                Mark::AppendsGathered.hit();
            }
            if request.leader_commit > gathered.append.leader_commit {
                gathered.due = (now + GATHER).min(gathered.began + GATHER_MAX);
            }
            gathered.append.entries.append(&mut request.entries);
            gathered.append.leader_commit = request.leader_commit;
            gathered.bytes += bytes;
            return None;
        }
        let before = self.release();
        self.spares.set_gathered_after(self.follower, request.prev_log_id.map(|id| id.index));
        self.gathered = Some(Gathered { append: request, bytes, began: now, due: now + GATHER });
        before
    }

    /// Whether a batch is pending.
    pub(crate) fn is_gathering(&self) -> bool {
        self.gathered.is_some()
    }

    /// Resolves with the pending batch, once it is due or a request waits for it. Cancel-safe.
    pub(crate) async fn due(&mut self) -> Option<Append> {
        let due = self.gathered.as_ref()?.due;
        while !self.is_awaited(Instant::now()) {
            if tokio::time::timeout_at(due, self.shared.changed()).await.is_err() {
                break;
            }
        }
        self.release()
    }

    fn is_awaited(&mut self, now: Instant) -> bool {
        self.shared.borrow_and_update().awaited_until.is_some_and(|until| now < until)
    }

    fn release(&mut self) -> Option<Append> {
        let gathered = self.gathered.take()?;
        self.spares.set_gathered_after(self.follower, None);
        Some(gathered.append)
    }
}

impl Drop for Spare {
    fn drop(&mut self) {
        self.release();
    }
}

/// Whether `next` begins where `append` ends, under the same vote.
fn continues(append: &Append, next: &Append) -> bool {
    let end = append.entries.last().map(|entry| entry.log_id).or(append.prev_log_id);
    append.vote == next.vote && end == next.prev_log_id
}

#[cfg(test)]
mod tests {
    use latitude_types::{Generation, NodeId};
    use openraft::entry::RaftEntry;

    use super::*;
    use crate::types::{Entry, LeaderId, LogId, Proposal, Vote};

    const FOLLOWER: ReplicaId = ReplicaId { node: NodeId(2), generation: Generation(1) };

    /// An append with one entry of this size. The previous entry is committed.
    fn append(index: u64, len: usize) -> Append {
        let leader_id = LeaderId { term: 1, node_id: ReplicaId::default() };
        let id = |index| LogId { leader_id, index };
        Append {
            vote: Vote { leader_id, committed: true },
            prev_log_id: Some(id(index - 1)),
            entries: vec![Entry::new_normal(id(index), Proposal(vec![0; len].into()))],
            leader_commit: Some(id(index - 1)),
        }
    }

    /// Offers a request. Returns the entry indexes of each request that is sent.
    fn offer(spare: &mut Spare, request: Append) -> Vec<Vec<u64>> {
        let sent = spare.offer(request, Instant::now()).into_iter().flatten();
        sent.map(|sent| sent.entries.iter().map(|entry| entry.log_id.index).collect()).collect()
    }

    /// A stream that has sent entries 1 to 3, and received two replies after their commits.
    fn spare(spares: &Spares) -> Spare {
        let mut spare = Spare::new(spares, FOLLOWER);
        (1..=3).for_each(|index| assert_eq!(offer(&mut spare, append(index, 1)), [[index]]));
        (1..=2).for_each(|index| spare.replied(&append(index, 1)));
        spare
    }

    /// Offers a request. Returns the commit index of each request that is sent.
    fn sent_commits(spare: &mut Spare, request: Append) -> Vec<u64> {
        let sent = spare.offer(request, Instant::now()).into_iter().flatten();
        sent.map(|sent| sent.leader_commit.unwrap().index).collect()
    }

    /// The notice that this entry is committed.
    fn notice(index: u64) -> Append {
        Append { entries: Vec::new(), ..append(index + 1, 1) }
    }

    /// The stream of a follower in the quorum, which has received entries 1 to 20 without delay.
    fn in_steps(spares: &Spares) -> Spare {
        let mut spare = Spare::new(spares, FOLLOWER);
        for index in 1..=20 {
            assert_eq!(sent_commits(&mut spare, append(index, 1)), [4.min(index - 1)]);
        }
        spare
    }

    #[tokio::test(start_paused = true)]
    async fn the_quorum_of_a_busy_range_gets_each_entry_and_the_commit_index_in_steps() {
        let mut spare = in_steps(&Spares::default());
        let mut steps = Vec::new();
        for index in 21..=32 {
            tokio::time::advance(Duration::from_millis(5)).await;
            assert!(sent_commits(&mut spare, notice(index - 1)).is_empty());
            steps.extend(sent_commits(&mut spare, append(index, 1)));
        }
        assert_eq!(steps, [4, 4, 4, 4, 4, 25, 25, 25, 25, 25, 25, 31]);
    }

    #[tokio::test(start_paused = true)]
    async fn the_last_commit_index_is_always_sent() {
        let spares = Spares::default();
        let (mut spare, began) = (in_steps(&spares), Instant::now());
        let committed = Append { leader_commit: notice(21).leader_commit, ..append(21, 1) };
        assert_eq!(sent_commits(&mut spare, committed), [21], "no notice would follow");

        sent_commits(&mut spare, append(22, 1));
        assert!(sent_commits(&mut spare, notice(22)).is_empty());
        let sent = spare.due().await.unwrap();
        assert_eq!((sent.leader_commit.unwrap().index, began.elapsed()), (22, GATHER));
    }

    #[tokio::test(start_paused = true)]
    async fn a_pause_ends_the_steps_and_so_does_a_request_that_waits() {
        let spares = Spares::default();
        let mut paused = in_steps(&spares);
        tokio::time::advance(2 * GATHER).await;
        assert_eq!(sent_commits(&mut paused, append(21, 1)), [20]);
        assert_eq!(sent_commits(&mut paused, notice(21)), [21]);

        let mut awaited = in_steps(&spares);
        spares.hurry();
        assert_eq!(sent_commits(&mut awaited, append(21, 1)), [20]);
        assert_eq!(sent_commits(&mut awaited, notice(21)), [21]);
    }

    #[tokio::test(start_paused = true)]
    async fn only_adjacent_requests_of_one_vote_are_joined_up_to_a_size() {
        let mut spare = spare(&Spares::default());
        assert!(offer(&mut spare, append(4, 1)).is_empty());
        assert!(offer(&mut spare, append(5, 1)).is_empty());
        assert_eq!(offer(&mut spare, append(7, 1)), [[4, 5]]);
        assert_eq!(offer(&mut spare, append(8, BYTES_MAX / 2)), [[0; 0]; 0]);
        assert_eq!(offer(&mut spare, append(9, BYTES_MAX / 2)), [[7, 8]]);
        let mut later = append(10, 1);
        later.vote.leader_id.term = 2;
        assert_eq!(offer(&mut spare, later), [[9]]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_reply_before_the_commit_or_a_pause_ends_batching() {
        let spares = Spares::default();
        let mut needed = spare(&spares);
        assert!(offer(&mut needed, append(4, 1)).is_empty());
        needed.replied(&append(4, 1));
        assert_eq!(offer(&mut needed, append(5, 1)), [[4], [5]]);

        let mut idle = spare(&spares);
        tokio::time::advance(2 * GATHER).await;
        assert_eq!(offer(&mut idle, append(4, 1)), [[4]]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_reply_that_commits_the_end_of_a_batch_ends_batching() {
        let mut spare = spare(&Spares::default());
        offer(&mut spare, append(4, 1));
        offer(&mut spare, append(5, 1));
        let batch = spare.due().await.unwrap();
        spare.replied(&batch);
        assert_eq!(offer(&mut spare, append(6, 1)), [[6]]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_spare_follower_competes_again_after_a_second() {
        let (mut spare, began) = (spare(&Spares::default()), Instant::now());
        let mut index = 4;
        while offer(&mut spare, append(index, 1)).is_empty() {
            assert!(began.elapsed() < SPARE_FOR);
            tokio::time::advance(GATHER).await;
            index += 1;
        }
        assert_eq!(began.elapsed(), SPARE_FOR);
        assert_eq!(offer(&mut spare, append(index + 1, 1)), [[index + 1]]);
    }

    #[tokio::test(start_paused = true)]
    async fn an_append_waits_longer_only_while_the_quorum_commits() {
        let step = Duration::from_millis(4);
        // The quorum commits the entries below `stalls_at`.
        for (stalls_at, waited) in [(4, GATHER), (6, 2 * step + GATHER), (99, GATHER_MAX)] {
            let (mut spare, began) = (spare(&Spares::default()), Instant::now());
            for index in 4..20 {
                let leader_commit = append(index.min(stalls_at), 1).leader_commit;
                assert!(offer(&mut spare, Append { leader_commit, ..append(index, 1) }).is_empty());
                if tokio::time::timeout(step, spare.due()).await.is_ok() {
                    break;
                }
            }
            assert_eq!(began.elapsed(), waited, "{stalls_at}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_batch_is_sent_when_it_is_due_or_awaited() {
        let spares = Spares::default();
        let (mut spare, began) = (spare(&spares), Instant::now());
        offer(&mut spare, append(4, 1));
        offer(&mut spare, append(5, 1));
        assert!(spares.lacks_only_gathered(FOLLOWER, 3));
        assert!(!spares.lacks_only_gathered(FOLLOWER, 2));
        let sent = spare.due().await.unwrap();
        assert_eq!((sent.leader_commit.unwrap().index, began.elapsed()), (4, GATHER));
        assert!(!spares.lacks_only_gathered(FOLLOWER, 3));

        offer(&mut spare, append(6, 1));
        let (sent, ()) = tokio::join!(biased; spare.due(), async { spares.hurry() });
        assert_eq!((sent.is_some(), began.elapsed()), (true, GATHER));
        assert_eq!(offer(&mut spare, append(7, 1)), [[7]]);
    }
}
