//! Reads a page from a pin.
//!
//! ```text
//!   the nearest node that has pinned the first key ─▶ rewind its snapshot ─▶ omit expired keys ─▶ filter or aggregate
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use latitude_consistency::Token;
use latitude_probe::InjectedBug;
use latitude_range::{Reader, Rewind};
use latitude_rpc::ToWire;
use latitude_rpc::pb::v1;
use latitude_rpc::pb::v1::command::Operation as Wire;
use latitude_storage::Tier;
use latitude_types::RoutingKey::{At, Below, Last};
use latitude_types::{Error, Key, KeySpan, Kind, Level, NodeId, Reason};
use prost::Message as _;
use tokio::time::Instant;

use super::held::{Pinned, PinnedRange};
use super::message::{Pin, Step, call, scan_of};
use super::{LongRead, page_of, reply_with};
use crate::cluster::replica_choice::Distances;
use crate::kv::read::{Observed, read_scan, rest_of_span};
use crate::kv::request::Scan;
use crate::kv::serve::internal;
use crate::kv::{Kv, query, quorum, router};

/// The most ranges in one page.
const RANGES_MAX: usize = 64;

impl LongRead<'_> {
    /// Tries the nodes of a pin in turn. The range's current replicas come first, because they probably have the keys.
    pub(super) async fn page(&self, pin: &Pin) -> Result<v1::Reply, Error> {
        let (kv, cluster) = (self.kv, &self.kv.cluster);
        let range = router::find_range(
            &cluster.catalog.current(),
            self.keyspace,
            self.request.routing_key(),
        )?;
        let mut nodes: Vec<NodeId> =
            pin.nodes.iter().copied().filter(|node| cluster.is_live(*node)).collect();
        nodes.sort_by_key(|node| {
            let distance = cluster.distance(*node);
            (
                distance.is_none(),
                range.replica_on(*node).is_none(),
                distance.unwrap_or(Duration::MAX),
            )
        });
        // From a minority, the other nodes only seem to be gone.
        let mut temporary =
            quorum::check_meta(cluster).err().filter(|_| nodes.len() < pin.nodes.len());
        for node in nodes {
            let command = pin.command(Step::PageHere, self.command);
            match call(kv, node, command, self.keyspace, self.request.deadline).await {
                Err(error) if error.reason == Reason::PinLost => {}
                Err(error) if matches!(error.kind(), Kind::Unavailable | Kind::Exhausted) => {
                    temporary = Some(error);
                }
                result => return result,
            }
        }
        Err(temporary.unwrap_or_else(lost))
    }

    pub(super) async fn page_here(&self, pin: &Pin) -> Result<v1::Reply, Error> {
        let Self { kv, request, keyspace, .. } = *self;
        let found = kv.pins.for_page(pin.id).filter(|(pinned, _)| pinned.keyspace == keyspace.id);
        let (pinned, must_renew) = found.ok_or_else(lost)?;
        if self.scan().span.without(&pinned.span).next().is_some() {
            let message =
                "the page has keys outside the span of its pin: give the first page the whole span";
            return Err(Error::new(Reason::ArgumentInvalid, message));
        }
        if must_renew {
            pin.announce(Step::Renew, kv, keyspace);
        }
        let (scan, of_thread, rows) = (self.scan().clone(), kv.clone(), Arc::clone(&pinned));
        let read = move || read_ranges(&of_thread, &rows, scan);
        let (mut page, observed) =
            query::in_background(kv, keyspace.id, self.give_up_at(), read).await??;
        if pinned.level == Level::Strict {
            self.omit_expired(&mut page, pinned.due_by.unix_ms()).await?;
        }
        query::apply(kv, keyspace.id, self.give_up_at(), self.scan(), &mut page).await?;
        if page.resume.is_none() && !scan_of(self.command).is_some_and(|scan| scan.keep_pin) {
            pin.announce(Step::Release, kv, keyspace);
        }
        (page.pin, page.snapshot) = (pin.encode(Step::Page), true);

        let receipt = self.receipt(&pinned, observed.first());
        let cluster = kv.cluster.id().ok_or_else(|| kv.cluster.not_joined())?;
        let mut session = request.session.clone().unwrap_or_else(|| Token::new(cluster));
        observed.into_iter().for_each(|observed| observed.add_to(&mut session));
        kv.forget_stable(&mut session);
        let wants_token = receipt.is_some() || request.session.is_some();
        let token = if wants_token { session.encode().into() } else { Bytes::new() };
        Ok(v1::Reply { token, receipt, ..reply_with(page) })
    }

    /// Omits the keys that were due when the read began, unless they have been renewed.
    ///
    /// Only the log may remove a key, or a later read at a node with a slower clock would return it. An ordinary strict
    /// scan does that, and returns the renewed keys with their old versions.
    async fn omit_expired(&self, page: &mut v1::ScanResult, due_by_ms: u64) -> Result<(), Error> {
        let is_due =
            |row: &v1::Row| row.expiry.is_some_and(|expiry| expiry.at_unix_ms <= due_by_ms);
        let due: BTreeSet<Bytes> =
            page.rows.iter().filter(|row| is_due(row)).map(|row| row.key.clone()).collect();
        let Some(last) = due.last() else { return Ok(()) };
        let end = Bytes::from([&last[..], &[0]].concat());
        let (mut next, mut present) = (due.first().cloned(), BTreeMap::new());
        while let Some(start) = next {
            let reply = self.strict_keys(start, end.clone()).await?;
            let current = page_of(&reply)
                .ok_or_else(|| Error::new(Reason::Internal, "a scan has no page"))?;
            let rows = current.rows.iter().filter(|row| due.contains(&row.key));
            present.extend(rows.map(|row| (row.key.clone(), row.clone())));
            next = current.resume.clone().and_then(|resume| due.range(resume..).next().cloned());
        }
        page.rows.retain_mut(|row| match present.get(&row.key) {
            Some(renewed) if renewed.version == row.version => {
                row.expiry = renewed.expiry;
                true
            }
            _ => !is_due(row),
        });
        Ok(())
    }

    async fn strict_keys(&self, start: Bytes, end: Bytes) -> Result<v1::Reply, Error> {
        let Self { kv, keyspace, .. } = *self;
        let scan = v1::Scan { start, end: Some(end), keys_only: true, ..v1::Scan::default() };
        let command = v1::Command {
            keyspace: keyspace.name.clone(),
            keyspace_id: keyspace.id.0,
            level: Level::Strict.to_wire(),
            operation: Some(Wire::Scan(scan)),
            ..v1::Command::default()
        };
        let now = Instant::now();
        let mut request = router::parse(&kv.cluster, command.clone(), keyspace, now)?;
        request.deadline = self.request.deadline;
        router::route_boxed(kv, &command, &request, keyspace, now).await
    }

    fn receipt(&self, pinned: &Pinned, first: Option<&Observed>) -> Option<v1::Receipt> {
        let Self { kv, request, .. } = *self;
        let first = first.filter(|_| request.receipt != v1::ReceiptDetail::None)?;
        let mut receipt = v1::Receipt {
            level_asked: request.level_asked.to_wire(),
            // A staleness bound gets a strict moment, and a first page may have fallen back.
            level_given: pinned.level.max(request.plan.level).to_wire(),
            node: kv.cluster.node().map_or(0, |node| node.0),
            region: kv.host.config.region.clone(),
            range_id: first.range.0,
            range_epoch: first.epoch.0,
            keyspace_id: pinned.keyspace.0,
            ..v1::Receipt::default()
        };
        kv.replicas.get(first.range).iter().for_each(|handle| receipt.set_role(handle.role()));
        if request.receipt == v1::ReceiptDetail::Full {
            receipt.as_of = pinned.time.0;
            receipt.set_proof(v1::Proof::ClosedTime);
            receipt.server_us = self.started.elapsed().as_micros() as u64;
        }
        Some(receipt)
    }
}

/// Reads adjacent ranges until the page is full, or the pin lacks the next one.
fn read_ranges(
    kv: &Kv,
    pinned: &Pinned,
    mut rest: Scan,
) -> Result<(v1::ScanResult, Vec<Observed>), Error> {
    let (mut page, mut all_observed) = (v1::ScanResult::default(), Vec::<Observed>::new());
    while all_observed.len() < RANGES_MAX
        && let Some(range) = first_range(&pinned.ranges, &rest.span, rest.reverse)
        && all_observed.last().is_none_or(|last| last.range != range.meta.id)
    {
        let lookup = |key: &Key| range.replaced.replaced_after(key, pinned.time);
        let rewind = Rewind::new(&range.meta, pinned.time, &lookup);
        let reader =
            Reader::with_meta(Arc::clone(&range.meta), &**pinned.snapshot.borrow_dependent());
        let (mut reader, mut observed) = (reader.in_tier(Tier::Bulk), Observed::new(&range.meta));
        if !InjectedBug::PinNotRewound.is_on() {
            reader = reader.rewinding(&rewind);
        }
        let (part, _) = read_scan(&reader, &rest, &kv.host.clock, &mut observed)
            .map_err(internal)
            .inspect_err(|error| report_if_damage(kv, range, error))?;
        if rewind.lacks_row() {
            break;
        }
        let bytes: usize = part.rows.iter().map(v1::Row::encoded_len).sum();
        rest.rows_max = rest.rows_max.saturating_sub(part.rows.len());
        rest.bytes_max = rest.bytes_max.saturating_sub(bytes);
        page.rows.extend(part.rows);
        page.resume = part.resume;
        all_observed.push(observed);
        match page.resume.as_ref().and_then(|resume| rest_of_span(&rest.span, resume, rest.reverse))
        {
            Some(span) if rest.rows_max > 0 && rest.bytes_max > 0 => rest.span = span,
            _ => break,
        }
    }
    if all_observed.is_empty() { Err(lost()) } else { Ok((page, all_observed)) }
}

/// A pin shares the files of its replica, which therefore needs a rebuild too.
fn report_if_damage(kv: &Kv, range: &PinnedRange, error: &Error) {
    if error.reason == Reason::ReplicaQuarantined
        && let Some(handle) = kv.replicas.get(range.meta.id)
    {
        kv.replicas.report_damage(&handle, &error.message);
    }
}

/// The range in which a scan of a span begins.
fn first_range<'a>(
    ranges: &'a [PinnedRange],
    span: &KeySpan,
    reverse: bool,
) -> Option<&'a PinnedRange> {
    let at = if reverse { span.end().map_or(Last, Below) } else { At(span.start()) };
    let before = ranges.partition_point(|range| match at {
        At(key) => range.meta.span.start() <= key,
        Below(key) => range.meta.span.start() < key,
        Last => true,
    });
    ranges[..before].last().filter(|range| at.is_in(&range.meta.span))
}

fn lost() -> Error {
    let message = "no reachable node has kept the moment of this read, because nodes have restarted, purged, deleted \
                   replicas or filled their disks, or the read has paused for a minute: begin it again";
    Error::new(Reason::PinLost, message)
}
