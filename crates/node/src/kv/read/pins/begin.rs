//! Begins a long read: chooses a moment, and pins it on all reachable replicas of the span.
//!
//! ```text
//!   all nodes prepare ─▶ choose the time ─▶ all nodes take a pin ─▶ has some node pinned each key?
//!          ▲                                                          │ no
//!          └──────────────────────── release ◀────────────────────────┘
//! ```

use std::time::Duration;

use bytes::Bytes;
use latitude_consistency::{Moment, Token};
use latitude_rpc::ToWire;
use latitude_rpc::pb::v1;
use latitude_rpc::pb::v1::command::Operation as Wire;
use latitude_types::{Error, Kind, Level, Reason, RoutingKey, Timestamp};
use rand::RngExt as _;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout_at};

use super::LongRead;
use super::message::{Pin, Report, Step, call};
use crate::kv::deadlines::Wait;
use crate::kv::read::cut::{self, Reach};
use crate::kv::request::Request;
use crate::kv::sessions::admit_session;
use crate::kv::{at_moment, quorum, router};

/// Once each key has one replica, a step waits this long for the other nodes. They continue afterwards.
const OTHER_NODES: Wait = Wait { fixed: Duration::from_millis(200), round_trips: 2 };
/// The pause before the third and all later attempts.
const PAUSE: Duration = Duration::from_millis(50);

impl LongRead<'_> {
    /// Without a session, a sequential read includes this node's local writes, unless they cannot be folded.
    pub(super) async fn begin(&self) -> Result<Pin, Error> {
        let Self { kv, request, .. } = *self;
        let is_implicit = request.session.is_none() && request.plan.level == Level::Sequential;
        if is_implicit && kv.streams.may_have_own_unfolded() {
            let mut own = Token::new(kv.cluster.id().ok_or_else(|| kv.cluster.not_joined())?);
            kv.require_own_writes(&mut own, kv.streams.last_own_write());
            let request =
                Request { session: Some(own), deadline: self.halfway(), ..request.clone() };
            let with_own = LongRead { request: &request, ..*self };
            match Box::pin(with_own.pin_moment()).await {
                Err(error) if matches!(error.kind(), Kind::Unavailable | Kind::Deadline) => {}
                result => return result,
            }
        }
        Box::pin(self.pin_moment()).await
    }

    async fn pin_moment(&self) -> Result<Pin, Error> {
        let Self { kv, keyspace, started, .. } = *self;
        let command = self.command_for_moment();
        let mut request = router::parse(&kv.cluster, command.clone(), keyspace, started)?;
        (request.deadline, request.session) = (self.request.deadline, self.request.session.clone());
        let mut earliest =
            at_moment::begin(kv, &command, &request, keyspace, self.give_up_at()).await?;
        earliest.is_for_one_range = true;
        let (mut pause, mut next) = (Duration::ZERO, None);
        loop {
            let pin = self.new_pin();
            let report = self.attempt(&pin, &command, &earliest, next.take()).await?;
            let Some(gap) = report.first_gap(&self.scan().span) else { return Ok(pin) };
            pin.announce(Step::Release, kv, keyspace);
            self.check_retry(gap, report.error.clone())?;
            next = report.next;
            sleep(std::mem::replace(&mut pause, PAUSE)).await;
        }
    }

    /// A plain scan of the span. Only a strict moment is known to meet a staleness bound.
    fn command_for_moment(&self) -> v1::Command {
        let (request, span) = (self.request, &self.scan().span);
        let level =
            if request.staleness_max.is_some() { Level::Strict } else { request.plan.level };
        let scan = v1::Scan {
            start: Bytes::copy_from_slice(span.start()),
            end: span.end().map(Bytes::copy_from_slice),
            ..v1::Scan::default()
        };
        v1::Command {
            level: level.to_wire(),
            request_id: self.command.request_id.clone(),
            traceparent: self.command.traceparent.clone(),
            operation: Some(Wire::Scan(scan)),
            ..v1::Command::default()
        }
    }

    fn new_pin(&self) -> Pin {
        let cluster = &self.kv.cluster;
        let directory = cluster.catalog.current();
        let ranges = directory.ranges_in(self.keyspace.id, &self.scan().span);
        let nodes = ranges.flat_map(|range| range.replicas()).map(|replica| replica.node);
        let nodes = nodes.filter(|node| cluster.is_reachable(*node)).collect();
        Pin { id: self.kv.host.random.lock().random(), nodes }
    }

    /// Tries to pin a moment. Returns the report of the last step that has run.
    async fn attempt(
        &self,
        pin: &Pin,
        command: &v1::Command,
        earliest: &Moment,
        next: Option<Moment>,
    ) -> Result<Report, Error> {
        let prepared = self.run_on_all(pin, Step::Prepare, command, earliest).await?;
        if prepared.first_gap(&self.scan().span).is_some() {
            return Ok(prepared);
        }
        let mut moment = self.choose_time(next.unwrap_or_else(|| earliest.clone()), &prepared)?;
        if moment.level() == Level::Strict {
            Box::pin(self.take_cut(&mut moment)).await?;
        }
        self.run_on_all(pin, Step::Take, command, &moment).await
    }

    /// Raises a moment to the latest time that a replica needs.
    fn choose_time(&self, mut moment: Moment, prepared: &Report) -> Result<Moment, Error> {
        let needed = prepared.marks.iter().map(|mark| mark.mark).fold(0, Ord::max);
        let directory = self.kv.cluster.catalog.current();
        let first = router::find_range(&directory, self.keyspace, self.request.routing_key())?;
        moment.list(first.id, Timestamp(needed));
        Ok(moment)
    }

    /// Moves the moment to a cut, which follows the start of the histories and the folds.
    async fn take_cut(&self, moment: &mut Moment) -> Result<(), Error> {
        let (directory, keyspace) = (self.kv.cluster.catalog.current(), self.keyspace.id);
        let needed = directory.ranges_in(keyspace, &self.scan().span).cloned().collect();
        let reach = Reach { keyspace, needed, likely: Vec::new(), is_complete: false };
        moment.require_cut();
        cut::take(self.kv, moment, &reach, self.give_up_at()).await
    }

    async fn run_on_all(
        &self,
        pin: &Pin,
        step: Step,
        command: &v1::Command,
        moment: &Moment,
    ) -> Result<Report, Error> {
        let (kv, mut until) = (self.kv, self.give_up_at());
        // Requests for closed timestamps carry this node's clock, which must have passed the moment.
        admit_session(kv, moment.session(), until).await?;
        let command =
            v1::Command { moment: Some(moment.encode()?.into()), ..pin.command(step, command) };
        let (sender, mut received) = mpsc::channel(pin.nodes.len().max(1));
        for node in &pin.nodes {
            let sent = call(kv, *node, command.clone(), self.keyspace, until);
            let sender = sender.clone();
            kv.host.tasks.spawn("pin", async move { drop(sender.try_send(sent.await)) });
        }
        drop(sender);
        let mut report = Report::default();
        while let Ok(Some(reply)) = timeout_at(until, received.recv()).await {
            report.add(reply);
            if report.first_gap(&self.scan().span).is_none() {
                until = until.min(OTHER_NODES.deadline(&kv.cluster.peers));
            }
        }
        Ok(report)
    }

    /// Fails if this node should make no further attempt to pin the key at `gap`.
    fn check_retry(&self, gap: &[u8], last: Option<Error>) -> Result<(), Error> {
        let cluster = &self.kv.cluster;
        cluster.catalog.request_refresh();
        let range =
            router::find_range(&cluster.catalog.current(), self.keyspace, RoutingKey::At(gap))?;
        if let Some(missing) = quorum::missing_by_record(cluster, &range) {
            return Err(missing);
        }
        match last {
            // Clients have their own rules for these.
            Some(error) if error.kind() == Kind::Exhausted || error.reason == Reason::NotFolded => {
                Err(error)
            }
            _ if Instant::now() + PAUSE < self.give_up_at() => Ok(()),
            last => {
                let why =
                    last.map_or("retry, or use a longer timeout".into(), |error| error.message);
                let message = format!(
                    "the deadline passed before range {} kept the moment of the read: {why}",
                    range.id
                );
                Err(Error::new(Reason::DeadlineExceeded, message))
            }
        }
    }
}
