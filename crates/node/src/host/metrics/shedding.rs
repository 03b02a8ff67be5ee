//! Counts the requests that the node sheds or delays, for `/metrics` and for `admin status`.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use latitude_rpc::pb::peer::ShedRequests;
use latitude_types::NodeId;
use parking_lot::Mutex;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;
use tokio::time::Instant;

/// An episode of shedding ends after this time without a shed request.
const EPISODE_GAP: Duration = Duration::from_secs(10);
/// A shorter wait for compactions begins no episode.
const DELAY_NOTICED: Duration = Duration::from_millis(50);

/// Why a request was shed. `docs/operating/overload.md` has the remedy for each cause.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Cause {
    QueueDelay,
    InFlight,
    Deadline,
    UnreadReplies,
    CompactionDebt,
}

impl Cause {
    const ALL: [Self; 5] = [
        Self::QueueDelay,
        Self::InFlight,
        Self::Deadline,
        Self::UnreadReplies,
        Self::CompactionDebt,
    ];

    /// A clause that follows "the node sheds load, because".
    pub(crate) fn description(self) -> &'static str {
        match self {
            Self::QueueDelay => "requests arrive faster than their range serves them",
            Self::InFlight => "it has reached its limit of requests in flight",
            Self::Deadline => "requests expire before it can start them",
            Self::UnreadReplies => "clients read their replies too slowly",
            Self::CompactionDebt => "compactions are behind",
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::QueueDelay => "queue_delay",
            Self::InFlight => "in_flight",
            Self::Deadline => "deadline",
            Self::UnreadReplies => "unread_replies",
            Self::CompactionDebt => "compaction_debt",
        }
    }
}

/// The shed requests of one node.
#[derive(Default)]
pub(crate) struct Shedding {
    totals: Family<CauseLabels, Counter>,
    episodes: Mutex<BTreeMap<Cause, Episode>>,
    write_delay_seconds: Counter<f64, AtomicU64>,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct CauseLabels {
    cause: &'static str,
}

struct Episode {
    requests: u64,
    /// The writes that waited for compactions.
    delayed: u64,
    /// The node whose compactions delayed the last of them.
    debtor: Option<NodeId>,
    ends: Instant,
}

impl Shedding {
    pub(super) fn register(&self, registry: &mut Registry) {
        // Every series exists from the start, so that a rate shows the first episode.
        for cause in Cause::ALL {
            self.totals.get_or_create(&CauseLabels { cause: cause.name() }).inc_by(0);
        }
        let help = "Requests that this node refused or dropped because of overload, by cause";
        registry.register("requests_shed", help, self.totals.clone());
        let help = "The time that writes have waited on this node because compactions were behind";
        registry.register("write_delay_seconds", help, self.write_delay_seconds.clone());
    }

    pub(crate) fn count(&self, cause: Cause) {
        self.totals.get_or_create(&CauseLabels { cause: cause.name() }).inc();
        self.extend_episode(cause, |episode| episode.requests += 1);
    }

    /// Records how long a write waited for the compactions of a node.
    pub(crate) fn observe_delay(&self, debtor: NodeId, delay: Duration) {
        self.write_delay_seconds.inc_by(delay.as_secs_f64());
        if delay >= DELAY_NOTICED {
            self.extend_episode(Cause::CompactionDebt, |episode| {
                episode.delayed += 1;
                episode.debtor = Some(debtor);
            });
        }
    }

    /// Whether writes have recently waited for compactions.
    pub(crate) fn delays_writes(&self) -> bool {
        let episodes = self.episodes.lock();
        episodes.get(&Cause::CompactionDebt).is_some_and(|episode| Instant::now() < episode.ends)
    }

    fn extend_episode(&self, cause: Cause, update: impl FnOnce(&mut Episode)) {
        let (now, mut episodes) = (Instant::now(), self.episodes.lock());
        let current = episodes.remove(&cause).filter(|episode| now < episode.ends);
        let mut episode =
            current.unwrap_or(Episode { requests: 0, delayed: 0, debtor: None, ends: now });
        update(&mut episode);
        episodes.insert(cause, Episode { ends: now + EPISODE_GAP, ..episode });
    }

    /// The episodes that have not ended.
    pub(crate) fn report(&self) -> Vec<ShedRequests> {
        let (now, episodes) = (Instant::now(), self.episodes.lock());
        let current = episodes.iter().filter(|(_, episode)| now < episode.ends);
        let reports = current.map(|(cause, episode)| ShedRequests {
            cause: cause.name().into(),
            description: match episode.debtor {
                Some(node) => format!("{} on {node}", cause.description()),
                None => cause.description().into(),
            },
            delayed: episode.delayed,
            requests: episode.requests,
        });
        reports.collect()
    }
}
