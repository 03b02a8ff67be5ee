//! Reads one range at a moment, from any replica. See `docs/internals/moments.md`.
//!
//! ```text
//!   keep replaced rows ─▶ confirm the cut, or catch up ─▶ reach the moment ─▶ rewind a snapshot
//!        ─┬─ a row is missing ─────────────▶ raise the moment: run again
//!         ├─ a key has an earlier lock ────▶ wait, and rewind a new snapshot
//!         ├─ a key is due ─▶ remove it ─▶ raise the moment: run again
//!         ├─ the range or an open transaction is outside the cut ─▶ run again
//!         └─ result
//! ```

pub(super) mod first_run;
mod newest;

use std::sync::Arc;

use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use latitude_consistency::{Caller, Moment, Token};
use latitude_probe::InjectedBug;
use latitude_range::{Cause, Change, EXPIRE_KEYS_MAX, Reader, Refusal, Rewind, ValueRow};
use latitude_rpc::pb::v1;
use latitude_types::{
    CommitTimestamp, Error, Key, KeySpan, Level, NodeId, Outcome, RangeId, Reason, Timestamp,
};
use prost::Message as _;
use tokio::time::{Instant, timeout_at};

use super::entries::{applied_up_to, behind, last_entry};
use super::locks::{self, oldest_lock};
use super::page::SHORT_ROWS_MAX;
use super::{Observed, capped_to_wire, marks_of_page, read_scan, span_of_page};
use crate::kv::at_moment::empty_result;
use crate::kv::disk::Pass;
use crate::kv::get_many::check_size;
use crate::kv::request::Operation;
use crate::kv::serve::{Answer, Serving, internal};
use crate::kv::{expiry, quorum, values};
use crate::replica::closed_timestamps::gone;
use crate::replica::errors::not_leader;

/// The rows of one snapshot at a moment.
struct Rows {
    result: v1::reply::Result,
    /// The keys that the result covers, present or not.
    spans: Vec<KeySpan>,
    /// The rows that expire, with their times in Unix milliseconds.
    expiries: Vec<(Bytes, u64)>,
    observed: Observed,
    has_met_finish: bool,
    /// The snapshot's last entry.
    applied: Timestamp,
}

/// The result of preparing a range.
#[derive(Clone, Copy)]
enum Prepared {
    /// By this time, the range has all writes that the reads must include.
    Needs(Timestamp),
    /// The cut lacks this leader of the range.
    Outside(NodeId),
}

enum Rewound {
    Rows(Box<Rows>),
    /// The replica can serve the read only at this later time.
    Later(Timestamp),
}

impl Serving<'_> {
    /// Serves the part of a read that lies in this range. Boxed, so that the futures of other requests stay small.
    pub(crate) fn read_at_moment(&self) -> BoxFuture<'_, Result<Answer, Error>> {
        Box::pin(async move {
            let sent = self.request.moment.as_deref().expect("the request has a moment");
            let (range, mut moment) = (self.handle.id(), sent.clone());
            if sent.level() == Level::Sequential
                && sent.caller != Caller::Function
                && !sent.is_listed(range)
            {
                return Box::pin(self.read_newest(moment)).await;
            }
            let looks_ahead = self.saves_round_trips(sent);
            let ahead =
                async { Ok(if looks_ahead { self.prepare_ahead(sent).await } else { Vec::new() }) };
            let (prepared, mut ahead) = futures::future::try_join(self.enter(sent), ahead).await?;
            let rows = Box::pin(self.read_prepared(&mut moment, prepared)).await?;
            // The following ranges share this run, instead of costing one each.
            if rows.is_none() && !looks_ahead && !sent.is_listed(range) {
                ahead = Box::pin(self.prepare_ahead(sent)).await;
            }
            for (following, prepared) in ahead {
                // The scan may end before such a range, so it must not widen the cut.
                let Prepared::Needs(needed) = prepared else { continue };
                moment.confirm(following);
                match rows {
                    Some(_) => moment.list_if_covered(following, needed),
                    None => moment.list(following, needed),
                }
            }
            self.answer_at(&moment, rows)
        })
    }

    /// Reads the rows. Without a result, it has changed the moment for the next run.
    async fn read_prepared(
        &self,
        moment: &mut Moment,
        prepared: Prepared,
    ) -> Result<Option<Rows>, Error> {
        let range = self.handle.id();
        let needed = match prepared {
            Prepared::Needs(needed) => needed,
            Prepared::Outside(leader) => {
                moment.require_leader(self.handle.record.keyspace, leader);
                return Ok(None);
            }
        };
        moment.confirm(range);
        // A single request has no later read, so a later fold need not cost it another cut.
        let is_single_cut = moment.cut().is_some() && moment.caller != Caller::Function;
        match moment.listed().is_empty() && !is_single_cut {
            // No result depends on the time yet.
            true => moment.list(range, needed),
            false => moment.list_if_covered(range, needed),
        }
        if moment.needs_cut() {
            return Ok(None);
        }
        let rows = match self.rows_at(moment).await? {
            Rewound::Rows(rows) => *rows,
            Rewound::Later(time) => {
                moment.list(range, time.max(needed));
                return Ok(None);
            }
        };
        if rows.has_met_finish {
            Box::pin(self.check_open_transactions(moment, &rows.spans, rows.applied)).await;
        }
        Ok((!moment.needs_cut()).then_some(rows))
    }

    /// Prepares the range, unless it is outside the moment's cut.
    async fn enter(&self, moment: &Moment) -> Result<Prepared, Error> {
        self.handle.group.feed().keep_history();
        match Box::pin(self.outside_cut(moment)).await? {
            Some(leader) => Ok(Prepared::Outside(leader)),
            None => self.prepare(moment).await.map(Prepared::Needs),
        }
    }

    /// Brings the replica up to the moment. Returns a time by which it has all writes that the reads must include.
    pub(super) fn prepare<'a>(
        &'a self,
        moment: &'a Moment,
    ) -> BoxFuture<'a, Result<Timestamp, Error>> {
        Box::pin(async move {
            let handle = self.handle;
            // This comes first, so that the history has the rows of any time that the read may choose.
            // A history slows the range's writes, and a request of one range rarely needs it.
            let is_listed = moment.is_listed(handle.id());
            if is_listed || moment.caller != Caller::RequestOfOneRange {
                handle.group.feed().keep_history();
            }
            let reads_past = moment.caller == Caller::Function && self.enter_past(moment);
            if moment.level() == Level::Sequential {
                handle.closed_timestamps.record_read();
                handle.group.wake();
            } else if !is_listed && moment.cut().is_none() {
                let caught_up = async { futures::join!(handle.catch_up(), self.request_fold()).0 };
                self.wait_briefly(caught_up, behind).await?;
            }
            self.reach(moment.time()).await?;
            if is_listed {
                return Ok(moment.time());
            }
            if reads_past && let Some(time) = self.time_in_past(moment) {
                return Ok(time);
            }
            // The entries come first, because they may admit an origin at which the session has written.
            self.fold_session().await?;
            let needed = last_entry(handle);
            // Apply publishes its position after the locks.
            self.wait_briefly(applied_up_to(handle, needed), behind).await?;
            // A cut follows all acknowledged log writes, but it may precede a fold.
            Ok(if moment.cut().is_some() { handle.group.feed().last_fold() } else { needed })
        })
    }

    /// Whether this read must wait, although an earlier page could have spared it that by preparing the range. Only
    /// such a read prepares the following ranges. This is then false for them, so their pages do not repeat the work.
    fn saves_round_trips(&self, moment: &Moment) -> bool {
        if let Some(cut) = moment.cut() {
            return !cut.has(self.handle.id()) && cut.has_room();
        }
        let is_behind = !self.has_reached(moment.time());
        if moment.is_listed(self.handle.id()) {
            return is_behind;
        }
        // At strict, a range that stays unlisted catches up for each of its reads.
        moment.covers(last_entry(self.handle)) || (is_behind && moment.level() == Level::Sequential)
    }

    /// Prepares the following ranges of a long scan that has just crossed a bound. Otherwise each could cost a round
    /// trip and a run. Returns the results of those that were ready in time.
    async fn prepare_ahead(&self, moment: &Moment) -> Vec<(RangeId, Prepared)> {
        let range = self.handle.group.span();
        let continues = self.request.scan().is_some_and(|scan| {
            let is_at_bound = match scan.reverse {
                true => range.end().is_some() && scan.span.end() == range.end(),
                false => !range.start().is_empty() && scan.span.start() == range.start(),
            };
            is_at_bound && scan.rows_max > SHORT_ROWS_MAX && !moment.listed().is_empty()
        });
        // A single request reads several ranges at once.
        if !continues || moment.caller != Caller::Function {
            return Vec::new();
        }
        let (until, mut running) = (self.close_by(), Vec::new());
        for handle in self.following_replicas().0 {
            running.push(async move {
                let serving = Serving { handle: &handle, ..*self };
                let prepared = timeout_at(until, serving.enter(moment)).await.ok()?.ok()?;
                Some((handle.id(), prepared))
            });
        }
        join_all(running).await.into_iter().flatten().collect()
    }

    fn has_reached(&self, time: Timestamp) -> bool {
        self.handle.has_entries_up_to(CommitTimestamp { time, ..CommitTimestamp::ZERO })
    }

    /// Waits until no further entry can commit at or below `time`.
    pub(super) async fn reach(&self, time: Timestamp) -> Result<(), Error> {
        let until = self.short_deadline();
        while !self.has_reached(time) {
            if Instant::now() >= until {
                return Err(behind());
            }
            // In a busy range, a later entry arrives before the leader's reply.
            let reached = async {
                tokio::select! {
                    biased;
                    applied = applied_up_to(self.handle, time) => applied,
                    closed = self.close(time) => closed,
                }
            };
            self.wait_briefly(reached, behind).await?;
        }
        Ok(())
    }

    /// Applies the log up to a closed timestamp. The confirmation of a cut has already brought one above `time`.
    async fn close(&self, time: Timestamp) -> Result<(), Error> {
        let has_cut = self.request.moment.as_ref().is_some_and(|moment| moment.cut().is_some());
        match self.handle.closed_timestamps.position_of(time).filter(|_| has_cut) {
            Some(at) => self.handle.group.passed(at).await.map_err(|_| gone()),
            None => self.handle.catch_up().await.map(drop),
        }
    }

    /// Waits until the base has the local writes of the moment's session, or refers the read to the leader.
    async fn fold_session(&self) -> Result<(), Error> {
        if self.handle.leads() {
            return self.wait_until_folded().await;
        }
        self.request_fold().await;
        let Some(missing) = self.missing_folds() else { return Ok(()) };
        Err(Error { leader: self.redirect().leader, ..self.not_folded_error(&missing.all()) })
    }

    /// Reads from a replica that has reached the moment. No new lock can be older, so each wait is for other locks.
    async fn rows_at(&self, moment: &Moment) -> Result<Rewound, Error> {
        let (time, is_strict) = (moment.time(), moment.level() == Level::Strict);
        let is_listed = moment.is_listed(self.handle.id());
        // A transaction that locks at the moment takes effect later, but it decides whether a reply is exact.
        let locked_before = if is_strict { time.next() } else { time };
        loop {
            // Taken before the snapshot, which therefore has the outcome of each earlier lock that is missing here.
            let open = Arc::clone(&self.handle.group.locks().borrow());
            let read = self.read_base(move |serving, pass| serving.rewind(pass, time, is_listed));
            let rows = match read.await? {
                Rewound::Rows(rows) => rows,
                later @ Rewound::Later(_) => return Ok(later),
            };
            if oldest_lock(&open, &rows.spans) < locked_before
                && !InjectedBug::EarlierLockIgnored.is_on()
            {
                let spans: Vec<_> = rows.spans.iter().collect();
                let unlocked = locks::unlocked(self.handle, &spans, locked_before);
                self.wait_briefly(unlocked, || locks::still_locked(Reason::ReplicaBehind)).await?;
                continue;
            }
            let due = self.due_at_start(&rows, moment);
            if due.is_empty() {
                return Ok(Rewound::Rows(rows));
            }
            Box::pin(self.remove_due(&due)).await?;
            return Ok(Rewound::Later(last_entry(self.handle)));
        }
    }

    /// Reads one snapshot as it was at `time`.
    fn rewind(&self, pass: Pass<'_>, time: Timestamp, is_listed: bool) -> Result<Rewound, Error> {
        let base = self.base(pass);
        self.rewind_in(base.reader().map_err(internal)?, time, is_listed)
    }

    fn rewind_in(
        &self,
        reader: Reader<'_>,
        time: Timestamp,
        is_listed: bool,
    ) -> Result<Rewound, Error> {
        let feed = self.handle.group.feed();
        // In an unlisted range, a later row may be an acknowledged write from a leader with a fast clock.
        let lookup = |key: &Key| if is_listed { feed.replaced_after(key, time) } else { None };
        if !self.request.routing_key().is_in(&reader.meta().span) {
            return Err(Refusal::Moved.into_error());
        }
        let rewind = Rewind::new(reader.meta(), time, &lookup);
        let reader = reader.rewinding(&rewind);
        let rows = match &self.request.operation {
            Operation::GetMany { keys } => self.rows_of_keys(&reader, keys)?,
            _ => self.rows_of_page(&reader, time)?,
        };
        Ok(match rewind.lacks_row() {
            true => Rewound::Later(rows.applied),
            false => {
                Rewound::Rows(Box::new(Rows { has_met_finish: rewind.has_met_finish(), ..rows }))
            }
        })
    }

    /// Reads the leading keys that the range holds.
    fn rows_of_keys(&self, reader: &Reader<'_>, keys: &[Key]) -> Result<Rows, Error> {
        let (meta, now) = (reader.meta(), self.kv.host.clock.estimate());
        let (mut results, mut spans, mut expiries) = (Vec::new(), Vec::new(), Vec::new());
        let (mut observed, mut bytes) = (Observed::new(meta), 0);
        for key in keys.iter().take_while(|key| meta.span.contains(key.as_bytes())) {
            let row = reader.get(key).map_err(internal)?;
            row.iter().for_each(|row| observed.row(row));
            if reader.may_show_swept(row.as_ref()) {
                observed.deps.join(&meta.gc_deps);
            }
            let row = row.filter(ValueRow::exists);
            let change = row.map(|row| Change::of(key.clone(), row, Cause::Merged));
            let result = values::result_of_change(change.as_ref(), meta.value_type, now);
            bytes += result.encoded_len();
            check_size(bytes)?;
            if let Some(expiry) = result.expiry {
                expiries.push((Bytes::copy_from_slice(key.as_bytes()), expiry.at_unix_ms));
            }
            spans.push(KeySpan::of_key(key));
            results.push(result);
        }
        let result = v1::reply::Result::GetMany(v1::GetManyResult { results });
        Ok(Rows {
            result,
            spans,
            expiries,
            observed,
            has_met_finish: false,
            applied: meta.last_commit_ts.time,
        })
    }

    fn rows_of_page(&self, reader: &Reader<'_>, time: Timestamp) -> Result<Rows, Error> {
        let scan = self.request.scan().expect("only scans and reads of keys have a moment");
        let (meta, clock) = (reader.meta(), &self.kv.host.clock);
        let mut observed = Observed::new(meta);
        let (mut page, _) = read_scan(reader, scan, clock, &mut observed).map_err(internal)?;
        // A later mark would cover changes that the page hides, and a commit would miss the conflict.
        let mark = time.min(meta.last_commit_ts.time);
        page.marks = marks_of_page(scan, &page, meta.keyspace, mark);
        let expiry = |row: &v1::Row| row.expiry.map(|expiry| (row.key.clone(), expiry.at_unix_ms));
        Ok(Rows {
            spans: Vec::from_iter(span_of_page(scan, &page)),
            expiries: page.rows.iter().filter_map(expiry).collect(),
            result: v1::reply::Result::Scan(page),
            observed,
            has_met_finish: false,
            applied: meta.last_commit_ts.time,
        })
    }

    /// The keys that a strict read must not return.
    fn due_at_start(&self, rows: &Rows, moment: &Moment) -> Vec<Key> {
        if moment.level() != Level::Strict
            || !expiry::applies_to_reads(self.kv, self.handle.record.value_type)
        {
            return Vec::new();
        }
        let due = rows.expiries.iter().filter(|(_, at_ms)| *at_ms <= moment.due_by().unix_ms());
        due.filter_map(|(key, _)| Key::new(key).ok()).collect()
    }

    /// Only the log may remove a key. Otherwise a later read at a node with a slower clock would return it.
    async fn remove_due(&self, due: &[Key]) -> Result<(), Error> {
        if !self.handle.leads() {
            return Err(self.redirect());
        }
        for keys in due.chunks(EXPIRE_KEYS_MAX) {
            let expired = expiry::expire(self.kv, self.handle, keys.to_vec());
            let expired = timeout_at(self.give_up_at(), expired).await;
            let expired = expired.map_err(|_| self.timeout_error())?;
            expired.map_err(|error| Error { outcome: Outcome::NotApplied, ..error })?;
        }
        Ok(())
    }

    fn redirect(&self) -> Error {
        not_leader(self.handle.id(), self.handle.group.leadership().leader)
    }

    /// Limits a wait, so that the router can try another replica.
    pub(super) async fn wait_briefly<T>(
        &self,
        wait: impl Future<Output = Result<T, Error>>,
        timed_out: fn() -> Error,
    ) -> Result<T, Error> {
        tokio::select! {
            biased;
            result = wait => result,
            missing = quorum::lost(&self.kv.cluster, self.handle, self.short_deadline()) => {
                Err(missing.unwrap_or_else(timed_out))
            }
        }
    }

    /// The token has only the rows' dependencies. The rows are the same at all times from the newest of them to the
    /// moment, so the session need not advance further.
    fn answer_at(&self, moment: &Moment, rows: Option<Rows>) -> Result<Answer, Error> {
        let is_strict = moment.level() == Level::Strict;
        let is_log_position = rows.as_ref().is_some_and(|rows| !rows.has_met_finish);
        let reply = v1::MomentReply {
            moment: moment.encode()?.into(),
            run_again: rows.is_none(),
            exact: is_strict && is_log_position && moment.is_listed(self.handle.id()),
        };
        let mut session = Token::new(moment.session().cluster);
        let result = match rows {
            Some(Rows { result, observed, .. }) => {
                observed.add_to(&mut session);
                result
            }
            None => empty_result(self.request),
        };
        let mut receipt = self.receipt();
        if self.wants_full_receipt() {
            receipt.as_of = moment.time().0;
            receipt.set_proof(v1::Proof::ClosedTime);
            if moment.caller != Caller::Function {
                let (applied, _) = self.handle.group.applied_position();
                receipt.log = Some(v1::LogPosition { term: applied.term, index: applied.index });
                let origins = Arc::clone(&self.handle.group.origins().borrow());
                receipt.capped = capped_to_wire(&origins, moment.session().own());
            }
            receipt.server_us = self.started.elapsed().as_micros() as u64;
        }
        Ok(Answer {
            result,
            receipt,
            session: Some(session),
            extent: None,
            moment: Some(Box::new(reply)),
        })
    }
}
