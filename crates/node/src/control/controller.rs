//! Changes the members of the ranges that this node leads to match their records.
//!
//! ```text
//!   record, configuration, origins, statuses of the replicas ▶ next steps (rule) ─▶ log │ record │ snapshot │ transfer
//!        ▲                                                                            │
//!        └────────────────────────────────────────────────────────────────────────────┘
//! ```
//!
//! No step is persisted: this leader or the next one retries a failed step. A range that matches its record
//! is compared again when the directory changes, or its leader, members or origins do.

mod progress;
mod returns;
mod steps;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use latitude_consensus::{Configuration, LeaderToken, Origins};
use latitude_directory::{Directory, RangeRecord};
use latitude_placement::{Actual, Desired, OriginState, Peer, Replicas, Step, next_steps};
use latitude_rpc::pb::peer::{MemberAnswer, MemberQuestion};
use latitude_types::{CommitTimestamp, Generation, RangeId, ReplicaId, Timestamp};
use tokio::time::{Instant, sleep, timeout};

use super::Control;
use crate::cluster::Cluster;
use crate::control::members;
use crate::control::records::to_replicas;
use crate::host::Host;
use crate::kv::Kv;
use crate::replica::candidates;
use crate::replica::handle::Replica;

/// How often the ranges that have changed, or are changing, are compared with their records.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// The pause before a failed step is retried.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Clients learn of a new origin within this time.
const SETTLED_AFTER: Duration = Duration::from_secs(2);
/// The timeout for a replica's status.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// A kind of work. A range has at most one of each in flight.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Work {
    /// Refresh the directory.
    Refresh,
    /// Append to the log.
    Log,
    /// Change the record.
    Record,
    /// Transfer the leadership.
    Transfer,
    /// Create this replica.
    Create(ReplicaId),
    /// Request this replica's status.
    Poll(ReplicaId),
}

/// The result of a [`Work`].
enum Outcome {
    Done,
    Status(MemberAnswer),
    Failed(String),
}

type WorkFuture = BoxFuture<'static, (RangeId, LeaderToken, Work, Outcome)>;

/// The state of a range that this node leads, and whose members differ from its record.
struct ChangeState {
    token: LeaderToken,
    /// The directory was refreshed during this leadership.
    is_current: bool,
    in_flight: BTreeSet<Work>,
    /// The earliest time at which each kind of work may start again.
    backoffs: BTreeMap<Work, Instant>,
    answers: BTreeMap<ReplicaId, MemberAnswer>,
    /// The last log index at the previous check.
    last_index: u64,
    /// The latest admission of an origin, and when this task first saw it.
    admitted: (CommitTimestamp, Instant),
    /// For each sealed origin, by admission: a log index at or after its seal.
    sealed: BTreeMap<CommitTimestamp, u64>,
    absences: returns::Absences,
}

/// Drives membership changes until the node stops.
pub(crate) async fn run(control: Arc<Control>) {
    let mut changed = control.replicas.changes.subscribe();
    // The ranges that this node leads, and that differed from their records in the last pass.
    let mut led = BTreeSet::new();
    let mut ranges: BTreeMap<RangeId, ChangeState> = BTreeMap::new();
    let mut working: FuturesUnordered<WorkFuture> = FuturesUnordered::new();
    loop {
        tokio::select! {
            biased;
            Some((range, token, work, outcome)) = working.next(), if !working.is_empty() => {
                if let Some(changing) = ranges.get_mut(&range).filter(|of| of.token == token) {
                    changing.ended(range, work, outcome);
                }
                continue;
            }
            () = sleep(CHECK_INTERVAL) => {}
        }
        if control.host.is_draining() {
            continue;
        }
        // Select the replicas first: the directory below must not be older than the one that selected them.
        let mut due = changed.take_or_all(&control.replicas);
        due.append(&mut led);
        let directory = control.cluster.catalog.current();
        for handle in due.into_iter().filter_map(|range| control.replicas.get(range)) {
            let Some(record) = directory.range(handle.id()) else { continue };
            let Some(token) = handle.group.leadership().token else { continue };
            if is_at_rest(record, &handle) && !has_lost_origin(&directory, &handle) {
                continue;
            }
            handle.group.wake();
            // Each step waits for members to store or apply the log.
            handle.group.prevent_rest(2 * CHECK_INTERVAL);
            led.insert(handle.id());
            let changing = ranges.entry(handle.id()).or_insert_with(|| ChangeState::new(token));
            if changing.token != token {
                *changing = ChangeState::new(token);
            }
            working.extend(changing.step(&control, &handle, &directory, record));
        }
        ranges.retain(|range, changing| led.contains(range) || !changing.in_flight.is_empty());
        control.progress.lock().retain(|range, _| led.contains(range));
    }
}

/// Whether a range's committed members and origins match its record, with no change in progress.
pub(crate) fn is_at_rest(record: &RangeRecord, handle: &Replica) -> bool {
    if record.next().is_some() || !record.leaving().is_empty() {
        return false;
    }
    let configuration = Arc::clone(&handle.group.configuration().borrow());
    if configuration.at() == 0 {
        // These are the initial replicas, which the folding task admits.
        return true;
    }
    let set = |replicas: &[ReplicaId]| replicas.iter().copied().collect::<BTreeSet<_>>();
    let origins = Arc::clone(&handle.group.origins().borrow());
    let serves = |replica: ReplicaId| origins.iter().any(|origin| origin.node == replica.node);
    configuration.voters == [set(&record.voters)]
        && configuration.learners == set(&record.learners)
        && (!handle.has_streams() || record.replicas().all(serves))
}

/// Whether an origin has left the cluster and is not sealed yet. Its replica stays in the record while no
/// node can replace it.
fn has_lost_origin(directory: &Directory, handle: &Replica) -> bool {
    let origins = Arc::clone(&handle.group.origins().borrow());
    origins.iter().any(|origin| {
        origin.state < latitude_range::OriginState::Sealed && directory.is_gone(origin.node)
    })
}

impl ChangeState {
    fn new(token: LeaderToken) -> Self {
        Self {
            token,
            is_current: false,
            in_flight: BTreeSet::new(),
            backoffs: BTreeMap::new(),
            answers: BTreeMap::new(),
            last_index: u64::MAX,
            admitted: (CommitTimestamp::ZERO, Instant::now()),
            sealed: BTreeMap::new(),
            absences: returns::Absences::default(),
        }
    }

    fn ended(&mut self, range: RangeId, work: Work, outcome: Outcome) {
        self.in_flight.remove(&work);
        match (work, outcome) {
            (Work::Poll(replica), Outcome::Status(answer)) => {
                self.answers.insert(replica, answer);
            }
            (Work::Refresh, Outcome::Done) => self.is_current = true,
            // A successful transfer ends this leadership. If it continues, the transfer has failed.
            (Work::Transfer, Outcome::Done) => self.back_off(work, 10 * RETRY_INTERVAL),
            // Until a newer status arrives, the replica seems to be missing, and would get a second snapshot.
            (Work::Create(_), Outcome::Done) => self.back_off(work, 2 * STATUS_TIMEOUT),
            (_, Outcome::Done | Outcome::Status(_)) => {}
            (work, Outcome::Failed(why)) => {
                if !matches!(work, Work::Poll(_)) {
                    tracing::debug!(%range, ?work, %why, "a step of a membership change failed");
                }
                self.back_off(work, RETRY_INTERVAL);
            }
        }
    }

    fn back_off(&mut self, work: Work, pause: Duration) {
        self.backoffs.insert(work, Instant::now() + pause);
    }

    /// Starts `work`, unless it is in flight or backing off.
    fn begin(
        &mut self,
        range: RangeId,
        work: Work,
        future: impl Future<Output = Outcome> + Send + 'static,
    ) -> Option<WorkFuture> {
        let is_paused = self.backoffs.get(&work).is_some_and(|until| Instant::now() < *until);
        if is_paused || !self.in_flight.insert(work) {
            return None;
        }
        let token = self.token;
        Some(Box::pin(async move { (range, token, work, future.await) }))
    }

    /// Starts every step that is possible at this point.
    fn step(
        &mut self,
        control: &Arc<Control>,
        handle: &Replica,
        directory: &Directory,
        record: &Arc<RangeRecord>,
    ) -> Vec<WorkFuture> {
        let range = handle.id();
        // The entries of earlier leaders are known only once an entry of this term is applied.
        if handle.group.applied_position().0.term < self.token.term {
            return Vec::new();
        }
        if !self.is_current {
            let control = Arc::clone(control);
            let refresh = async move {
                match control.replicas.refresh_catalog().await {
                    true => Outcome::Done,
                    false => Outcome::Failed("cannot refresh the directory".into()),
                }
            };
            return self.begin(range, Work::Refresh, refresh).into_iter().collect();
        }
        let configuration = Arc::clone(&handle.group.configuration().borrow());
        let origins = Arc::clone(&handle.group.origins().borrow());
        if origins.epoch > record.epoch {
            // The directory lacks the last split. A node that left before it is recorded would conclude that
            // it has lost the child's keys too.
            return Vec::new();
        }
        let mut begun = self.poll(&control.kv, handle, record, &configuration);
        let (desired, actual) =
            self.compare(&control.cluster, handle, directory, record, &configuration, &origins);
        let mut steps = next_steps(&desired, &actual);
        for (old, new) in self.absences.worth_keeping(&control.cluster, directory, record, &actual)
        {
            steps.retain(|step| *step != Step::Seal(old.node));
            if !control.cluster.is_live(old.node) {
                // Only a status from after its return shows that it still has its data.
                self.answers.remove(&old);
            }
            let exists = self.answers.get(&old).map(|answer| answer.exists);
            // An entry in flight may be its seal.
            if exists.is_some_and(|exists| self.absences.is_back(old, exists))
                && !self.in_flight.contains(&Work::Log)
                && let Ok(reverted) = record.revert(old, new)
            {
                let write =
                    steps::replace_record(Arc::clone(&control.kv), Arc::clone(record), reverted);
                begun.extend(self.begin(range, Work::Record, write));
            }
        }
        if let Some(waits_for) = progress::describe(&control.cluster, &desired, &actual) {
            control.progress.lock().insert(range, waits_for);
        }
        // An initial replica that was never created needs a snapshot, like later ones.
        let missing = actual.peers.iter().filter(|(replica, peer)| {
            replica.generation == Generation(1)
                && peer.is_reachable
                && self.answers.get(replica).is_some_and(|answer| !answer.exists)
        });
        steps.extend(missing.map(|(replica, _)| Step::SendSnapshot(*replica)));
        // A learner may lack its data. A recovery adds such learners, and a damaged one must be rebuilt before it can
        // apply its seal and leave.
        let empty = configuration.learners.iter().filter(|learner| {
            record.replica_on(learner.node) == Some(**learner)
                && control.cluster.is_live(learner.node)
                && self.answers.get(*learner).is_some_and(|answer| !answer.exists)
        });
        steps.extend(empty.map(|replica| Step::SendSnapshot(*replica)));
        for step in steps {
            let clock = self.latest_clock(&control.host);
            let (configuration, answers) = (&configuration, &self.answers);
            let context = steps::Context {
                kv: &control.kv,
                handle,
                directory,
                record,
                configuration,
                answers,
            };
            if let Some((work, future)) = context.begin(self.token, &origins, clock, step) {
                begun.extend(self.begin(range, work, future));
            }
        }
        begun
    }

    /// Requests the status of every replica.
    fn poll(
        &mut self,
        kv: &Arc<Kv>,
        handle: &Replica,
        record: &RangeRecord,
        configuration: &Configuration,
    ) -> Vec<WorkFuture> {
        let mut polled = configuration.members();
        polled.extend(record.held());
        self.answers.retain(|replica, _| polled.contains(replica));
        let range = handle.id();
        let poll = |replica: ReplicaId| {
            let kv = Arc::clone(kv);
            let answered = async move {
                let request =
                    members::request_status(&kv, range, replica, MemberQuestion::default());
                match timeout(STATUS_TIMEOUT, request).await {
                    Ok(Ok(answer)) => Outcome::Status(answer),
                    Ok(Err(why)) => Outcome::Failed(why),
                    Err(_) => Outcome::Failed("the status request timed out".into()),
                }
            };
            self.begin(range, Work::Poll(replica), answered)
        };
        polled.into_iter().filter_map(poll).collect()
    }

    /// An upper bound for this node's clock and the clocks in all statuses.
    fn latest_clock(&self, host: &Host) -> Timestamp {
        let answered = self.answers.values().map(|answer| Timestamp(answer.clock));
        answered.fold(host.clock.hybrid().peek(), Timestamp::max)
    }

    /// Builds the inputs of the rule.
    fn compare(
        &mut self,
        cluster: &Cluster,
        handle: &Replica,
        directory: &Directory,
        record: &RangeRecord,
        configuration: &Configuration,
        origins: &Origins,
    ) -> (Desired, Actual) {
        let desired = Desired {
            current: Replicas { voters: record.voters.clone(), learners: record.learners.clone() },
            next: record.next().map(to_replicas),
            leaving: record.leaving().to_vec(),
            log_only: !handle.has_streams(),
        };
        let status = handle.group.status();
        let leader = handle.group.replica();
        let mut others = configuration.members();
        others.extend(record.held());
        others.remove(&leader);
        let caught_up = self.last_index;
        self.last_index = status.last_index;
        let is_paused =
            |work| self.backoffs.get(&work).is_some_and(|until| Instant::now() < *until);
        let may_lead = !is_paused(Work::Transfer);
        let peer = |replica: ReplicaId| {
            let answer = self.answers.get(&replica);
            let matched = handle.group.matched(replica);
            let is_member = configuration.members().contains(&replica);
            let answers = match is_member {
                true => !status.unresponsive.contains(&replica),
                false => cluster.is_live(replica.node),
            };
            Peer {
                is_reachable: answers,
                has_data: answer.map_or(matched.is_some(), |answer| answer.exists),
                is_caught_up: matched.is_some_and(|matched| matched >= caught_up),
                may_lead,
                candidate: candidates::of_node(cluster, replica.node),
                applied: answer.map_or(0, |answer| answer.applied),
                is_gone: directory.is_gone(replica.node),
            }
        };
        let peers = others.into_iter().map(|replica| (replica, peer(replica))).collect();
        let newest = origins.iter().map(|origin| origin.admitted).max().unwrap_or_default();
        if newest > self.admitted.0 {
            self.admitted = (newest, Instant::now());
        }
        let at = handle.group.applied_position().0.index;
        let mut state = |origin: &latitude_range::Origin| match origin.state {
            latitude_range::OriginState::Active => OriginState::Active,
            latitude_range::OriginState::Sealing => OriginState::Sealing,
            latitude_range::OriginState::Sealed | latitude_range::OriginState::Lost => {
                // The exact index of the seal is unknown. A later one is also safe.
                OriginState::Sealed(*self.sealed.entry(origin.admitted).or_insert(at))
            }
        };
        let origins = origins.iter().map(|origin| (origin.node, state(origin))).collect();
        let actual = Actual {
            leader,
            voters: configuration.voters.clone(),
            learners: configuration.learners.clone(),
            config_index: configuration.at(),
            synced: self.answers.get(&leader).map_or(0, |answer| answer.applied),
            peers,
            origins,
            is_settled: self.admitted.1.elapsed() >= SETTLED_AFTER,
        };
        (desired, actual)
    }
}
