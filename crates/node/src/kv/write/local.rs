//! Causal and eventual writes. This node accepts them as an origin of the range, and syncs them to its disk
//! before it replies. They are folded into the log later.

pub(super) mod order;

use std::time::Duration;

use latitude_consensus::Summary;
use latitude_consistency::Token;
use latitude_probe::{InjectedBug, Mark};
use latitude_range::{Listing, Op, Origin, OriginState, ValueRow, ValueType, WriteResult};
use latitude_rpc::ToWire;
use latitude_rpc::pb::v1;
use latitude_types::{
    CommitTimestamp, Dependencies, Epoch, Error, Key, KeySpan, Level, NodeId, OperationId,
    OperationKind, Reason, Timestamp, WriteTime,
};
use tokio::time::Instant;

use self::order::{Check, LocalWrite};
use super::{Accepted, result_of};
use crate::host::clock::with_deadline;
use crate::kv::disk::Pass;
use crate::kv::read::view::{Target, Unit, View};
use crate::kv::request::WriteId;
use crate::kv::serve::{Answer, Serving, internal};
use crate::kv::{expiry, overflow};
use crate::streams::{Accepted as Taken, Draft};

/// The most ids that a local write may remove. The write must fit in one message, at about 30 bytes per id.
const REMOVED_IDS_MAX: usize = 100_000;

/// The state of a local write's key in the base and the overlay.
struct Found {
    epoch: Epoch,
    /// The last commit timestamp of the base.
    base: CommitTimestamp,
    /// For a remove, the last entry that may have removed elements of the key. The remove cannot list their ids, so
    /// its session must not read at a replica that lacks this entry (pitfall B20).
    relies_on: Option<CommitTimestamp>,
    /// Likewise, the decided transactions that may have removed elements.
    decided: Dependencies,
    /// Whether a copy of this write is already folded.
    in_base: bool,
    /// The version of a register, if it was read.
    current_version: Option<WriteTime>,
    /// The ids that the write removes, and the elements that it leaves.
    listing: Listing,
    /// The time up to which this node needs all streams, to tell whether the write may remove those elements too.
    needs_streams_up_to: Option<Timestamp>,
}

impl Found {
    /// Skips the read where possible. A register write removes no ids and always fits. If its birth is above
    /// the version in the base, it beats that row, which is then no copy of it.
    fn without_reading(base: &Summary, key: &Key, birth: Timestamp) -> Option<Self> {
        let Summary { meta, versions, .. } = base;
        let is_new = meta.value_type == ValueType::Register
            && versions.is_older(meta, key, birth)
            && meta.span.contains(key.as_bytes());
        is_new.then(|| Self {
            epoch: meta.epoch,
            base: meta.last_commit_ts,
            relies_on: None,
            decided: Dependencies::default(),
            in_base: false,
            current_version: None,
            listing: Listing::default(),
            needs_streams_up_to: None,
        })
    }
}

impl Serving<'_> {
    /// Accepts the write. `existed` is the report of an edit, and otherwise empty.
    pub(crate) async fn local_write(&self, existed: &[bool]) -> Result<Answer, Error> {
        let Self { kv, request, .. } = *self;
        let write = self.accept_write(OperationKind::Local).await?;
        let Accepted { key, op, context, id: WriteId { id, .. }, .. } = write;
        let origin = self.own_origin(self.short_deadline()).await?;
        // The origin timestamp must be above the write's birth and the origin's admission.
        let admitted = async {
            kv.host.clock.admit(write.latest_birth()).await?;
            kv.host.clock.merge(origin.admitted.time).await
        };
        with_deadline(self.give_up_at(), admitted).await?;
        let covers_session = self.wait_for_session(op, !context.is_empty()).await?;

        let mut found = self.find(key, op, context, &id).await?;
        if let Some(entry) = found.relies_on {
            // It must be above those too (INV-2).
            let time = entry.max(found.decided.decided_by()).time;
            with_deadline(self.give_up_at(), kv.host.clock.merge(time)).await?;
        }
        let draft = self.draft(&write, origin.admitted, &mut found)?;
        if request.ack_replicas > 1 {
            kv.streams.mark_awaited();
        }
        let taken = match found.in_base {
            // Folded already: every node with the base has it.
            true => None,
            // Boxed, so that this rare path does not enlarge the future of every command.
            false if self.needs_room() => Some(Box::pin(self.write_if_room(draft)).await?),
            false => Some(kv.streams.write(draft, self.end_of_queueing()).await?),
        };
        let durable_on = self.wait_for_acks(|| self.holders(key, taken, found.base)).await?;

        let version = WriteTime::of_local_write(&id);
        let receipt = self.local_receipt(version, &found, taken, durable_on, covers_session);
        let session = self.session().map(|session| self.after_write(session, key, &found, taken));
        // A retry may have read the effect of its first copy, so its report is unknown.
        let done = match existed.is_empty() || taken.is_none_or(|taken| taken.duplicate) {
            true => WriteResult::Written { version },
            false => WriteResult::Edited { version, existed: existed.to_vec() },
        };
        let result = result_of(op, &done, Duration::ZERO);
        Ok(Answer { result, receipt, session, extent: None, moment: None })
    }

    /// Waits until the replica has what the write needs of its session. Returns whether it has all dependencies.
    async fn wait_for_session(&self, op: &Op, has_context: bool) -> Result<bool, Error> {
        let request = self.request;
        if request.plan.level == Level::Causal {
            // Local reads of the write would block without its dependencies (pitfall B12).
            return self.wait_for_deps().await.map(|_| true);
        }
        // An eventual write has no dependencies, but it must remove or follow its session's earlier writes
        // (docs/spec.md, session rule 4).
        if self.removes_local_state(op, has_context)
            || Check::of(request) == Check::Row && !request.id_replaceable
        {
            self.wait_for_own_writes().await?;
        }
        Ok(self.wants_full_receipt() && self.deps_are_met())
    }

    /// Builds the delta, which takes the ids that were found.
    fn draft(
        &self,
        write: &Accepted<'_>,
        admitted: CommitTimestamp,
        found: &mut Found,
    ) -> Result<Draft, Error> {
        let Self { kv, handle, request, .. } = *self;
        if write.id.id.expires_at() < kv.host.clock.hybrid().peek() {
            return Err(latitude_range::Refusal::IdExpired.into_error());
        }
        Ok(Draft {
            range: handle.id(),
            admitted,
            keyspace: handle.record.keyspace,
            key: write.key.clone(),
            op: write.op.clone(),
            id: write.id.id,
            level: request.plan.level,
            removed_ids: std::mem::take(&mut found.listing.ids),
            extensions: request.operation.extensions(),
            deps: match request.plan.level {
                Level::Causal => self.causal_deps(found),
                _ => Dependencies::default(),
            },
        })
    }

    /// The nodes that have the write. Without a delta, those are all that have applied the log as far as this one.
    fn holders(&self, key: &Key, taken: Option<Taken>, base: CommitTimestamp) -> Vec<NodeId> {
        let Self { kv, handle, .. } = *self;
        match taken.map(|taken| taken.delta) {
            Some((node, origin_ts)) => {
                kv.streams.holders(handle.record.keyspace, key.as_bytes(), node, origin_ts)
            }
            None => kv.streams.nodes_applied(handle.id(), base),
        }
    }

    fn local_receipt(
        &self,
        version: WriteTime,
        found: &Found,
        taken: Option<Taken>,
        durable_on: Vec<NodeId>,
        covers_session: bool,
    ) -> v1::Receipt {
        let mut receipt = self.receipt();
        receipt.version = Some(version.to_wire());
        receipt.superseded = found.listing.is_superseded;
        if self.wants_full_receipt() {
            receipt.set_proof(v1::Proof::Durable);
            receipt.superseded |= found.current_version.is_some_and(|other| other > version);
            receipt.set_duplicate(match taken.is_none_or(|taken| taken.duplicate) {
                true => v1::Duplicate::Yes,
                // The base keeps only the winning write of a register. A remove may have a copy at another origin.
                false if receipt.superseded => v1::Duplicate::Unknown,
                false => v1::Duplicate::No,
            });
            receipt.retry_safe = self.request.id.is_some();
            receipt.durable_on = durable_on.into_iter().map(|node| node.0).collect();
            receipt.covers_session = covers_session;
            receipt.server_us = self.started.elapsed().as_micros() as u64;
            receipt.as_of = taken.map_or(found.base.time, |taken| taken.delta.1).0;
        }
        receipt
    }

    /// Adds the write, and the entries that it relies on, to its session.
    fn after_write(
        &self,
        mut session: Token,
        key: &Key,
        found: &Found,
        taken: Option<Taken>,
    ) -> Token {
        let (handle, epoch) = (self.handle, found.epoch);
        let Some(taken) = taken else {
            session.observe_entry(handle.id(), epoch, found.base);
            return session;
        };
        let (origin_node, origin_ts) = taken.delta;
        session.observe_own_write(origin_node, origin_ts);
        // A node that has applied the admission knows this origin.
        session.observe_entry(handle.id(), epoch, taken.admitted);
        // An eventual delta must not delay its stream, so only the session gets this dependency.
        if let Some(entry) = found.relies_on.filter(|_| self.request.plan.level != Level::Causal) {
            session.observe_entry(handle.id(), epoch, entry);
            session.observe_deps(&found.decided);
            if taken.removes_less {
                // The first copy may rely on any entry or decision below its origin timestamp.
                let bound = CommitTimestamp { time: origin_ts, node: origin_node };
                session.observe_deps(&self.floor_over(key, bound));
            }
        }
        session
    }

    /// A dependency on the entries and decisions up to `bound` in whichever range has the key. An entry of this range would not do:
    /// this replica may have missed a split, and the child does not inherit dependencies on its parent.
    fn floor_over(&self, key: &Key, bound: CommitTimestamp) -> Dependencies {
        let directory = self.kv.cluster.catalog.current();
        let floor_id = directory
            .range_of(self.handle.record.keyspace, key)
            .and_then(|range| directory.floor_id(range.id));
        let mut deps = Dependencies::default();
        match floor_id {
            Some(floor_id) => deps.floors.raise(floor_id, bound),
            None => deps.add_common_floor(bound),
        }
        if self.kv.has_new_tokens() {
            for origin in self.handle.group.origins().borrow().iter() {
                deps.seen.advance(origin.node.decisions(), bound.time);
            }
        }
        deps
    }

    /// The dependencies of a causal write: those of its session, and the removals that it relies on.
    fn causal_deps(&self, Found { epoch, relies_on, decided, .. }: &Found) -> Dependencies {
        let Some((entry, session)) = relies_on.and_then(|entry| Some((entry, self.session()?)))
        else {
            return self.session_deps();
        };
        let mut deps = session.deps().clone();
        deps.add_log(self.handle.id(), *epoch, entry);
        deps.join(decided);
        self.deps_to_store(deps)
    }

    /// Reads the state of the write's key on this replica.
    ///
    /// # Errors
    /// The key is outside the range, or the write would exceed a size limit.
    async fn find(
        &self,
        key: &Key,
        op: &Op,
        context: &[OperationId],
        id: &OperationId,
    ) -> Result<Found, Error> {
        // Only a full receipt reports whether another write wins.
        if !self.wants_full_receipt()
            && id.tag().is_none()
            // The overlay comes first: a delta that leaves it is in the base by then.
            && !self.may_meet_unfolded_rival(key, op, id)
            && let Some(base) = self.handle.group.summary()
            && let Some(found) = Found::without_reading(&base, key, id.birth)
        {
            return Ok(found);
        }
        let read = || {
            let (key, op, context, id) = (key.clone(), op.clone(), context.to_vec(), *id);
            self.read_base(move |serving, pass| serving.read_state(pass, &key, &op, &context, &id))
        };
        let found = read().await?;
        match found.needs_streams_up_to {
            // One wait is enough: an element that arrives during it is concurrent with this write.
            Some(time) if Box::pin(self.wait_for_copies(time)).await? => read().await,
            _ => Ok(found),
        }
    }

    /// Whether the write may be refused because of a write that the bounds of the base do not cover.
    fn may_meet_unfolded_rival(&self, key: &Key, op: &Op, id: &OperationId) -> bool {
        self.request.id_replaceable
            && self.handle.record.value_type == ValueType::Register
            // The bounds omit touches.
            && (matches!(op, Op::Touch(_))
                || self.kv.streams.youngest_write_since(self.handle.id(), key, id.birth).is_some())
    }

    fn read_state(
        &self,
        pass: Pass<'_>,
        key: &Key,
        op: &Op,
        context: &[OperationId],
        id: &OperationId,
    ) -> Result<Found, Error> {
        let Self { kv, handle, request, .. } = *self;
        let (level, spans) = (request.plan.level, &[KeySpan::of_key(key)]);
        // The write removes the state that a read at its level would return here.
        let target = Target { kv, handle, level, spans, unit: Unit::Nothing, now: Timestamp::ZERO };
        let view = View::open(&target);
        let is_remove = self.removes_local_state(op, !context.is_empty());
        // Read before the search for a copy, so that the search covers all of it.
        let held_up_to = if is_remove { self.copies_held_up_to() } else { Timestamp::ZERO };
        // Check the overlay before the base: a delta that leaves the overlay is in the base by then.
        let in_overlay = kv.streams.holds(handle.id(), id);
        let has_unfolded_rival = kv.streams.holds_rival(handle.id(), id);
        let check = Check::of(request);
        // Eventual reads show the deltas that a causal view omits.
        let unfolded = (check != Check::Nothing)
            .then(|| kv.streams.youngest_write_since(handle.id(), key, id.birth))
            .flatten();
        let snapshot = view.base(self, pass);
        let reader = snapshot.reader().map_err(internal)?;
        let (epoch, value_type) = (reader.meta().epoch, reader.meta().value_type);
        if !reader.meta().span.contains(key.as_bytes()) {
            return Err(latitude_range::Refusal::Moved.into_error());
        }
        let base = reader.meta().last_commit_ts;
        let in_base = reader.knows_id(key, id).map_err(internal)?;
        let is_reused = match in_base {
            true => reader.contradicts(key, id, op).map_err(internal)?,
            // The streams compare it with its copy.
            false if in_overlay => false,
            false => has_unfolded_rival || reader.knows_rival(key, id).map_err(internal)?,
        };
        if is_reused {
            return Err(latitude_range::Refusal::IdReused.into_error());
        }
        let context = if value_type == ValueType::Siblings { context } else { &[] };
        let swept = reader.meta().gc_commit_ts;
        // Either the range or the directory can be the first to show an upgrade.
        let has_lives = value_type != ValueType::Register
            && (reader.meta().rules.has_lives || expiry::applies_to_reads(kv, value_type));
        let read = view.read(kv, handle, reader, |reader| {
            let repeated = match is_remove || !context.is_empty() {
                true => {
                    let origin = kv.cluster.node()?;
                    reader.repeated_removals(key, op, context, origin).map_err(internal)?
                }
                false => Vec::new(),
            };
            let mut decided = Dependencies::default();
            let relies = is_remove && !InjectedBug::RemoveForgetsDecision.is_on();
            for delta in reader.decisions_of(key).filter(|_| relies) {
                decided.add_log(delta.range, epoch, delta.admitted);
                decided.seen.advance(delta.origin.decisions(), delta.usable_from());
            }
            Ok((reader.get_for_write(key, op).map_err(internal)?, repeated, decided))
        })?;
        let (seen, repeated, decided) = read.for_write();
        let changed = seen.as_ref().map_or(swept, |row| row.commit_ts.max(swept));
        let relies_on = is_remove.then_some(changed);
        let current_version = match value_type {
            ValueType::Register => seen.as_ref().map(|row| row.version),
            _ => None,
        };
        let is_known = in_base || in_overlay;
        // A retry of an accepted write must succeed like the original.
        let check = if is_known { Check::Nothing } else { check };
        let write = LocalWrite { id, op, value_type, has_ttl: request.operation.ttl().is_some() };
        check.against_row(write, seen.as_ref(), unfolded)?;
        let mortal = seen.as_ref().filter(|_| has_lives);
        check
            .against_expiry(id, mortal.and_then(|row| row.last_expiry(kv.host.clock.estimate())))?;
        let begins_life = mortal.is_some_and(|row| row.is_due(id.birth));
        let with_hidden =
            mortal.map(ValueRow::state_with_hidden).transpose().map_err(internal)?.flatten();
        let seen = seen.map(ValueRow::into_state).unwrap_or_default();
        // A fold may hide the known copy from the streams, which then store this list too.
        let no_copy_up_to = if is_known { Timestamp::ZERO } else { held_up_to };
        let listing = Listing::new(
            with_hidden.as_ref().unwrap_or(&seen),
            id,
            op,
            context,
            &repeated,
            no_copy_up_to,
        );
        check.against_listing(&listing)?;
        let needs_streams_up_to = listing.youngest_left.filter(|_| !is_known);
        let removed_ids = &listing.ids;
        if !is_known && removed_ids.len() > REMOVED_IDS_MAX {
            let message = format!(
                "the write would remove {} earlier writes to the key, but a causal or eventual \
                 write can remove at most {REMOVED_IDS_MAX}: use level strict, which has no such limit",
                removed_ids.len()
            );
            return Err(Error::new(Reason::ValueTooLarge, message));
        }
        let must_fit = !is_known && !begins_life;
        if must_fit && !seen.has_room_for(value_type, op, removed_ids) {
            return Err(latitude_range::Refusal::Full.into_error());
        }
        if must_fit && seen.content.overflows(op) && overflow::is_refused(&kv.cluster) {
            return Err(overflow::of_add(key));
        }
        Ok(Found {
            epoch,
            base,
            relies_on,
            decided,
            in_base,
            current_version,
            listing,
            needs_streams_up_to,
        })
    }

    /// Whether the write removes the state visible here. A write of siblings with a context removes only
    /// those that its client has read.
    fn removes_local_state(&self, op: &Op, has_context: bool) -> bool {
        let value_type = self.handle.record.value_type;
        let uses_context = value_type == ValueType::Siblings && has_context;
        !uses_context && op.traits().removes_observed.contains(&value_type)
    }

    /// Returns this node's origin in the range, if it is active. Waits for its admission until `deadline`.
    ///
    /// A new replica is normally admitted quickly. With an unreachable member that can take long, and clients
    /// use another origin.
    pub(crate) async fn own_origin(&self, deadline: Instant) -> Result<Origin, Error> {
        let node = self.kv.cluster.node()?;
        let mut origins = self.handle.group.origins();
        loop {
            let found =
                origins.borrow_and_update().iter().find(|origin| origin.node == node).cloned();
            match found {
                Some(origin)
                    if origin.state == OriginState::Active || InjectedBug::SealIgnored.is_on() =>
                {
                    // The streams assign origin timestamps, so they must know of the admission too.
                    self.kv.sync_origins(self.handle);
                    let (streams, replicas) = (&self.kv.streams, &self.kv.replicas);
                    if !streams.is_ready(self.handle.id()) {
                        let ready = streams.wait_until_ready(replicas, self.handle, deadline);
                        Box::pin(ready).await.map_err(|why| no_origin(&why))?;
                    }
                    return Ok(origin);
                }
                Some(origin) => {
                    Mark::SealedOriginRefuses.hit();
                    let state = format!("{:?}", origin.state).to_lowercase();
                    return Err(no_origin(&format!(
                        "{node} is {state} in range {} (see `latitude admin origins`); try \
                         another replica, or use level strict",
                        self.handle.id()
                    )));
                }
                None if self.another_is_active(&origins.borrow()) => {
                    return Err(no_origin(
                        "the range's leader has not admitted it yet; try another replica",
                    ));
                }
                None => {}
            }
            match tokio::time::timeout_at(deadline, origins.changed()).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) => return Err(no_origin("it was just removed from this node")),
                Err(_) => return Err(no_origin("the range's leader has not admitted it yet")),
            }
        }
    }

    /// Whether another reachable node accepts local writes for the range.
    fn another_is_active(&self, origins: &[Origin]) -> bool {
        let is_active = |origin: &Origin| origin.state == OriginState::Active;
        origins.iter().any(|origin| is_active(origin) && self.kv.cluster.is_live(origin.node))
    }
}

fn no_origin(why: &str) -> Error {
    let message =
        format!("this replica cannot serve causal or eventual writes, or causal reads: {why}");
    Error::new(Reason::NotOrigin, message)
}

#[cfg(test)]
mod tests {
    use latitude_range::{RangeMeta, VersionBounds};
    use latitude_types::{KeyspaceId, RangeId};

    use super::*;

    #[test]
    fn only_a_register_write_that_beats_the_base_skips_the_read() {
        let span = KeySpan::new(b"a", Some(b"m")).unwrap();
        let mut meta = RangeMeta::new(RangeId(4), KeyspaceId(16), span, 1024, false);
        meta.last_commit_ts.time = Timestamp::from_ms(9);
        let versions = VersionBounds::new(&Default::default(), &meta);
        meta.last_commit_ts.time = Timestamp::from_ms(20);
        let reads = |meta: &RangeMeta, key: &[u8], birth| {
            let base = Summary {
                meta: meta.clone().into(),
                versions: versions.clone(),
                garbage: Default::default(),
                locks: Default::default(),
            };
            Found::without_reading(&base, &Key::new(key).unwrap(), Timestamp::from_ms(birth))
                .is_none()
        };
        assert!(!reads(&meta, b"k", 10));
        assert!(reads(&meta, b"k", 8), "it may be a retry across a fold");
        assert!(reads(&meta, b"z", 10), "the key is in another range");
        assert!(reads(&RangeMeta { value_type: ValueType::Set, ..meta }, b"k", 10));
    }
}
