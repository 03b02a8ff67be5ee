//! Serves the pages of a long read at one moment. See `docs/internals/pins.md`.
//!
//! ```text
//!   first page ─▶ does the span fit into one snapshot page? ─ yes ─▶ result
//!                  └─ no ─▶ choose a moment, and pin it on all replicas (begin.rs, take.rs) ─┐
//!   later page ──────────────────────────────────────────────────────────────────────────────┴─▶ a node with the pin (page.rs)
//! ```
//!
//! A *pin* is a snapshot of a node's store, with the rows that were replaced between the moment and that snapshot. It
//! needs no replica afterwards, so writes, elections and splits do not affect it.

mod begin;
mod held;
mod message;
mod page;
mod take;

use futures::future::BoxFuture;
use latitude_directory::{KeyspaceRecord, RELEASE_0_7_LEVEL};
use latitude_rpc::pb::v1;
use latitude_types::{Error, Reason};
use tokio::time::Instant;

pub(crate) use self::held::Pins;
use self::message::{Pin, Step, scan_of, with_scan};
use crate::kv::deadlines::give_up_at;
use crate::kv::query::PAGE_BYTES;
use crate::kv::request::{Request, Scan};
use crate::kv::{Kv, router};

/// Whether a command belongs to a long read.
pub(in crate::kv) fn has_pin(command: &v1::Command) -> bool {
    scan_of(command).is_some_and(|scan| scan.pin.is_some())
}

/// Serves a command that [has a pin](has_pin). Boxed, because it calls the router that calls it.
pub(in crate::kv) fn read<'a>(
    kv: &'a Kv,
    command: &'a v1::Command,
    request: &'a Request,
    keyspace: &'a KeyspaceRecord,
    started: Instant,
) -> BoxFuture<'a, Result<v1::Reply, Error>> {
    Box::pin(async move { LongRead { kv, command, request, keyspace, started }.serve().await })
}

/// One command of a long read.
#[derive(Clone, Copy)]
struct LongRead<'a> {
    kv: &'a Kv,
    command: &'a v1::Command,
    request: &'a Request,
    keyspace: &'a KeyspaceRecord,
    started: Instant,
}

impl LongRead<'_> {
    async fn serve(&self) -> Result<v1::Reply, Error> {
        let wire = scan_of(self.command).expect("only scans have a pin");
        let (step, pin) = match wire.pin.as_deref().unwrap_or_default() {
            [] => (Step::Page, None),
            bytes => Pin::decode(bytes).map(|(step, pin)| (step, Some(pin)))?,
        };
        let needs_moment = matches!(step, Step::Prepare | Step::Take);
        if wire.snapshot || wire.report_marks || self.command.moment.is_some() != needs_moment {
            let message = "a scan with a pin cannot have `snapshot`, marks or a moment: remove one of the options";
            return Err(Error::new(Reason::ArgumentInvalid, message));
        }
        let Some(pin) = pin else { return self.first_page().await };
        match step {
            Step::Page => self.page(&pin).await,
            Step::Prepare => self.prepare().await,
            Step::Take => self.take(pin.id).await,
            Step::PageHere => self.page_here(&pin).await,
            Step::Renew | Step::Release => {
                self.kv.pins.renew(pin.id, step == Step::Release);
                Ok(reply_with(v1::ScanResult::default()))
            }
        }
    }

    async fn first_page(&self) -> Result<v1::Reply, Error> {
        let Self { kv, command, request, keyspace, started } = *self;
        let is_enabled = kv.cluster.catalog.current().enabled_level() >= RELEASE_0_7_LEVEL;
        if !is_enabled || !request.plan.level.writes_through_log() {
            let ordinary = with_scan(command, |scan| scan.pin = None);
            return router::route_boxed(kv, &ordinary, request, keyspace, started).await;
        }
        match self.whole_span().await? {
            Some(whole) => Ok(whole),
            None => {
                let pin = self.begin().await?;
                // After an error, no client knows the pin.
                self.page(&pin).await.inspect_err(|_| pin.announce(Step::Release, kv, keyspace))
            }
        }
    }

    /// Reads a short span in one page, which needs no pin.
    async fn whole_span(&self) -> Result<Option<v1::Reply>, Error> {
        let Self { kv, command, request, keyspace, started } = *self;
        let max_bytes = self.scan().bytes_max.min(PAGE_BYTES) as u32;
        let limit = self.scan().limit as u32;
        let mut command = with_scan(command, |scan| {
            (scan.pin, scan.full_page, scan.snapshot) = (None, false, true);
            (scan.limit, scan.max_bytes) = (limit, max_bytes);
        });
        // Only the whole read may fall back to a weaker level.
        command.accept.clear();
        let operation = router::parse(&kv.cluster, command.clone(), keyspace, started)?.operation;
        // Steady changes can keep a snapshot from ending, but not a pin.
        let request = Request { operation, deadline: self.halfway(), ..request.clone() };
        match router::route_boxed(kv, &command, &request, keyspace, started).await {
            Ok(reply) => Ok(Some(reply)
                .filter(|reply| page_of(reply).is_some_and(|page| page.resume.is_none()))),
            Err(Error { reason: Reason::BatchTooLarge | Reason::DeadlineExceeded, .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn scan(&self) -> &Scan {
        self.request.scan().expect("only scans have a pin")
    }

    /// The deadline of a step that must leave time for another one.
    fn halfway(&self) -> Instant {
        let deadline = self.request.deadline;
        deadline - deadline.saturating_duration_since(Instant::now()) / 2
    }

    fn give_up_at(&self) -> Instant {
        give_up_at(&self.kv.cluster, self.request.deadline, self.started)
    }
}

fn page_of(reply: &v1::Reply) -> Option<&v1::ScanResult> {
    if let Some(v1::reply::Result::Scan(page)) = &reply.result { Some(page) } else { None }
}

fn reply_with(page: v1::ScanResult) -> v1::Reply {
    v1::Reply { result: Some(v1::reply::Result::Scan(page)), ..v1::Reply::default() }
}
