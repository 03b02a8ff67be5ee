//! Gathers the appends for a *spare* follower: one whose answers the commits of a busy range do not wait for.
//!
//! ```text
//!   follower in the quorum   │1│2│3│4│5│6│7│8│9│…     a message and a sync for each entry
//!   spare follower           │1│2│3 4 5 6 7 8 9│…     one for all entries of 30 ms
//! ```
//!
//! The stream needs no knowledge of the configuration. A follower is spare while its answers arrive after their entries
//! were committed. If the quorum loses a member, the commit index stands still. Then the gathered entries leave early,
//! their answer commits them, and the follower is no longer spare. To Raft a gathered append is a delayed message.
//!
//! A follower in the quorum gets every entry at once, but its commit index in [steps](crate::replication::commit_steps). Its commit
//! notices wait here for the next entry.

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

/// How long an append waits while the commit index stands still. A range is busy while its entries follow each other
/// sooner.
const GATHER: Duration = Duration::from_millis(10);
/// How long an append waits at most.
const GATHER_MAX: Duration = Duration::from_millis(30);
/// A follower is spare once so many answers in a row came after the commit.
const LATE_MIN: u32 = 2;
/// After so long it gets single entries again: it may have become the faster one.
const SPARE_FOR: Duration = Duration::from_secs(1);
/// No append waits for so long after a request needed one. Replicas that are read ask for closed timestamps more often.
const AWAITED_FOR: Duration = Duration::from_millis(400);
/// The size of a gathered append, unless one request is larger.
const BYTES_MAX: usize = REQUEST_BYTES_MAX / 2;

/// What the replication streams of one replica share with its group. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Spares(watch::Sender<Shared>);

#[derive(Default)]
struct Shared {
    awaited_until: Option<Instant>,
    /// For each follower with a gathered append: the index of the entry before it.
    gathered_after: BTreeMap<ReplicaId, u64>,
}

impl Spares {
    /// A request waits for followers outside the quorum: gathered appends leave now, and none waits for a while.
    pub(crate) fn hurry(&self) {
        let now = Instant::now();
        self.0.send_if_modified(|shared| {
            shared.awaited_until.replace(now + AWAITED_FOR).is_none_or(|until| until <= now)
        });
    }

    /// Whether a follower whose log matches up to this index lacks only what is gathered for it.
    pub(crate) fn lacks_only_gathered(&self, follower: ReplicaId, matched: u64) -> bool {
        self.0.borrow().gathered_after.get(&follower) == Some(&matched)
    }

    fn note(&self, follower: ReplicaId, after: Option<u64>) {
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

/// The gathering of one replication stream.
pub(crate) struct Spare {
    follower: ReplicaId,
    spares: Spares,
    shared: watch::Receiver<Shared>,
    /// The commit index of the last request.
    committed: u64,
    /// When the last entries were offered.
    offered: Option<Instant>,
    /// The number of answers in a row that came after the commit.
    late: u32,
    /// Since when the follower is spare.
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

    /// The follower has answered a request.
    pub(crate) fn answered(&mut self, request: &Append) {
        // Not the first entry: followers that take turns at committing the end of a batch would all stay spare.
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
        // The request replaces a notice that waits.
        self.release();
        self.steps.hold_back(&mut request, now);
        [None, Some(request)]
    }

    /// Lets a request wait. Returns the append that waited, if the request cannot join it.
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
        self.spares.note(self.follower, request.prev_log_id.map(|id| id.index));
        self.gathered = Some(Gathered { append: request, bytes, began: now, due: now + GATHER });
        before
    }

    /// Whether an append waits.
    pub(crate) fn is_gathering(&self) -> bool {
        self.gathered.is_some()
    }

    /// Resolves with the gathered append, once it is due or a request waits for it. Cancel-safe.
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
        self.spares.note(self.follower, None);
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

    /// An entry of this size. The entry before it is committed.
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

    /// The indexes of the entries of each request that leaves.
    fn offer(spare: &mut Spare, request: Append) -> Vec<Vec<u64>> {
        let sent = spare.offer(request, Instant::now()).into_iter().flatten();
        sent.map(|sent| sent.entries.iter().map(|entry| entry.log_id.index).collect()).collect()
    }

    /// A stream that has sent the entries 1 to 3, and got two answers after their commits.
    fn spare(spares: &Spares) -> Spare {
        let mut spare = Spare::new(spares, FOLLOWER);
        (1..=3).for_each(|index| assert_eq!(offer(&mut spare, append(index, 1)), [[index]]));
        (1..=2).for_each(|index| spare.answered(&append(index, 1)));
        spare
    }

    /// The commit index of each request that leaves.
    fn told(spare: &mut Spare, request: Append) -> Vec<u64> {
        let sent = spare.offer(request, Instant::now()).into_iter().flatten();
        sent.map(|sent| sent.leader_commit.unwrap().index).collect()
    }

    /// The notice that this entry is committed.
    fn notice(index: u64) -> Append {
        Append { entries: Vec::new(), ..append(index + 1, 1) }
    }

    /// The stream of a follower in the quorum, which has got the entries 1 to 20 at once.
    fn in_steps(spares: &Spares) -> Spare {
        let mut spare = Spare::new(spares, FOLLOWER);
        for index in 1..=20 {
            assert_eq!(told(&mut spare, append(index, 1)), [4.min(index - 1)]);
        }
        spare
    }

    #[tokio::test(start_paused = true)]
    async fn the_quorum_of_a_busy_range_gets_each_entry_and_the_commit_index_in_steps() {
        let mut spare = in_steps(&Spares::default());
        let mut steps = Vec::new();
        for index in 21..=32 {
            tokio::time::advance(Duration::from_millis(5)).await;
            assert!(told(&mut spare, notice(index - 1)).is_empty());
            steps.extend(told(&mut spare, append(index, 1)));
        }
        assert_eq!(steps, [4, 4, 4, 4, 4, 25, 25, 25, 25, 25, 25, 31]);
    }

    #[tokio::test(start_paused = true)]
    async fn the_last_commit_index_is_always_told() {
        let spares = Spares::default();
        let (mut spare, began) = (in_steps(&spares), Instant::now());
        let committed = Append { leader_commit: notice(21).leader_commit, ..append(21, 1) };
        assert_eq!(told(&mut spare, committed), [21], "no notice would follow");

        told(&mut spare, append(22, 1));
        assert!(told(&mut spare, notice(22)).is_empty());
        let sent = spare.due().await.unwrap();
        assert_eq!((sent.leader_commit.unwrap().index, began.elapsed()), (22, GATHER));
    }

    #[tokio::test(start_paused = true)]
    async fn a_pause_ends_the_steps_and_so_does_a_request_that_waits() {
        let spares = Spares::default();
        let mut paused = in_steps(&spares);
        tokio::time::advance(2 * GATHER).await;
        assert_eq!(told(&mut paused, append(21, 1)), [20]);
        assert_eq!(told(&mut paused, notice(21)), [21]);

        let mut awaited = in_steps(&spares);
        spares.hurry();
        assert_eq!(told(&mut awaited, append(21, 1)), [20]);
        assert_eq!(told(&mut awaited, notice(21)), [21]);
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
    async fn an_answer_before_the_commit_ends_the_gathering_and_so_does_a_pause() {
        let spares = Spares::default();
        let mut needed = spare(&spares);
        assert!(offer(&mut needed, append(4, 1)).is_empty());
        needed.answered(&append(4, 1));
        assert_eq!(offer(&mut needed, append(5, 1)), [[4], [5]]);

        let mut idle = spare(&spares);
        tokio::time::advance(2 * GATHER).await;
        assert_eq!(offer(&mut idle, append(4, 1)), [[4]]);
    }

    #[tokio::test(start_paused = true)]
    async fn an_answer_that_commits_the_end_of_a_batch_ends_the_gathering() {
        let mut spare = spare(&Spares::default());
        offer(&mut spare, append(4, 1));
        offer(&mut spare, append(5, 1));
        let batch = spare.due().await.unwrap();
        spare.answered(&batch);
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
    async fn a_gathered_append_leaves_when_it_is_due_or_awaited() {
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
