//! Counts the requests that the node sheds, for `/metrics` and for `admin status`.

use std::collections::BTreeMap;
use std::time::Duration;

use latitude_rpc::pb::peer::ShedRequests;
use parking_lot::Mutex;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;
use tokio::time::Instant;

/// An episode of shedding ends after this time without a shed request.
const EPISODE_GAP: Duration = Duration::from_secs(10);

/// Why a request was shed. `docs/operating/overload.md` has the remedy for each cause.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Cause {
    QueueDelay,
    InFlight,
    Deadline,
    UnreadReplies,
}

impl Cause {
    const ALL: [Self; 4] = [Self::QueueDelay, Self::InFlight, Self::Deadline, Self::UnreadReplies];

    /// A clause that follows "the node sheds load, because".
    pub(crate) fn description(self) -> &'static str {
        match self {
            Self::QueueDelay => "requests arrive faster than their range serves them",
            Self::InFlight => "it has reached its limit of requests in flight",
            Self::Deadline => "requests expire before it can start them",
            Self::UnreadReplies => "clients read their replies too slowly",
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::QueueDelay => "queue_delay",
            Self::InFlight => "in_flight",
            Self::Deadline => "deadline",
            Self::UnreadReplies => "unread_replies",
        }
    }
}

/// The shed requests of one node.
#[derive(Default)]
pub(crate) struct Shedding {
    totals: Family<CauseLabels, Counter>,
    episodes: Mutex<BTreeMap<Cause, Episode>>,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct CauseLabels {
    cause: &'static str,
}

struct Episode {
    requests: u64,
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
    }

    pub(crate) fn count(&self, cause: Cause) {
        self.totals.get_or_create(&CauseLabels { cause: cause.name() }).inc();
        let (now, mut episodes) = (Instant::now(), self.episodes.lock());
        let current = episodes.get(&cause).filter(|episode| now < episode.ends);
        let requests = current.map_or(0, |episode| episode.requests) + 1;
        episodes.insert(cause, Episode { requests, ends: now + EPISODE_GAP });
    }

    /// The episodes that have not ended.
    pub(crate) fn report(&self) -> Vec<ShedRequests> {
        let (now, episodes) = (Instant::now(), self.episodes.lock());
        let current = episodes.iter().filter(|(_, episode)| now < episode.ends);
        let reports = current.map(|(cause, episode)| ShedRequests {
            cause: cause.name().into(),
            description: cause.description().into(),
            requests: episode.requests,
        });
        reports.collect()
    }
}
