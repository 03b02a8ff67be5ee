//! Counts the keys that each command or watch has read or deleted, for the access log.

use std::sync::Arc;

use latitude_rpc::pb::v1;
use latitude_rpc::pb::v1::command::Operation as Wire;
use latitude_rpc::pb::v1::reply::Result as Answer;
use latitude_types::{Error, KeySpan, Kind, Reason};

use crate::auth::Auth;
use crate::auth::access::Principal;
use crate::auth::bulk_log::{Keys, Operation, Part, Served};
use crate::kv::request::keyspace_of;
use crate::kv::watch::Watch;
use crate::kv::watch::frame::Frame;

/// The default size of a page. A scan is a job if it asks for more rows, or gets as many.
const PAGE_ROWS: u32 = 1000;
/// A scan is also a job if the values of a page have this many bytes.
const PAGE_BYTES: usize = 512 << 10;
/// A watch is a job if it catches up with this many events. Afterwards, its events are counted in groups of this size.
const WATCH_EVENTS: u64 = 100;

/// Counts a command of a client. Without a result, the client has cancelled it, and a write may still take effect.
pub(super) fn count_command(
    auth: &Auth,
    principal: &Principal,
    command: &v1::Command,
    result: Option<&Result<v1::Reply, Error>>,
) {
    let (answer, error) = match result {
        _ if principal.is_node() => return,
        Some(Err(error)) if error.kind() == Kind::Redirect && !error.may_have_applied() => return,
        Some(Err(error)) => (None, Some(error)),
        Some(Ok(reply)) => (reply.result.as_ref(), None),
        None => (None, None),
    };
    let ended = Ended { auth, principal, command, answer, error };
    match &command.operation {
        Some(Wire::Get(v1::Get { key }) | Wire::GetPart(v1::GetPart { key, .. })) => {
            ended.count_get(key);
        }
        Some(Wire::GetMany(many)) => many.keys.iter().for_each(|key| ended.count_get(key)),
        Some(Wire::Scan(scan)) => ended.count_scan(scan, false),
        Some(Wire::Query(query)) => {
            ended.count_scan(&query.scan.clone().unwrap_or_default(), query.reduce.is_some());
        }
        Some(
            Wire::Delete(v1::Delete { key, .. })
            | Wire::CompareAndSet(v1::CompareAndSet { key, new_value: None, .. })
            | Wire::CounterReset(v1::CounterReset { key })
            | Wire::FlagDisable(v1::FlagDisable { key }),
        ) => ended.count_delete("", key),
        Some(Wire::Transact(transact)) => {
            let keys = transact.writes.iter().filter_map(deleted_key);
            keys.for_each(|key| ended.count_delete("", key));
        }
        Some(Wire::Commit(commit)) => {
            for write in &commit.writes {
                if let Some(key) = write.write.as_ref().and_then(deleted_key) {
                    ended.count_delete(&write.keyspace, key);
                }
            }
        }
        _ => {}
    }
}

fn deleted_key(write: &v1::TransactWrite) -> Option<&[u8]> {
    use v1::transact_write::Operation as Write;
    match write.operation.as_ref()? {
        Write::Delete(v1::Delete { key, .. })
        | Write::CounterReset(v1::CounterReset { key })
        | Write::FlagDisable(v1::FlagDisable { key }) => Some(&key[..]),
        _ => None,
    }
}

/// A command that has ended. Nothing in it is validated, unless it has an answer.
struct Ended<'a> {
    auth: &'a Auth,
    principal: &'a Principal,
    command: &'a v1::Command,
    answer: Option<&'a Answer>,
    error: Option<&'a Error>,
}

impl Ended<'_> {
    fn count_get(&self, key: &[u8]) {
        if self.answer.is_some() {
            self.count(&Served { read: 1, ..self.served(Operation::Get, Keys::One(key)) });
        }
    }

    fn count_scan(&self, scan: &v1::Scan, is_aggregate: bool) {
        let Some(span) = KeySpan::new(&scan.start, scan.end.as_deref()) else { return };
        let page = match self.answer {
            Some(Answer::Scan(page)) => Some(page),
            _ if self.error.is_some() => None,
            _ => return,
        };
        let ranked = page.and_then(|page| page.aggregate.as_ref()).map_or(0, |of| of.top.len());
        let read = (page.map_or(0, |page| page.rows.len()) + ranked) as u64;
        let prefix = self.deleted_prefix(&scan.start).filter(|prefix| {
            scan.keys_only && !is_aggregate && prefix.intersection(&span).as_ref() == Some(&span)
        });
        let resume = page.and_then(|page| page.resume.as_deref());
        if let Some(prefix) = &prefix {
            let has_more = page.map(|_| resume.is_some() || span.end() != prefix.end());
            let served = self.served(Operation::Delete, Keys::Span(prefix));
            return self.count(&Served { part: Part::OfDeletion { has_more }, read, ..served });
        }
        let asks_for_bulk = scan.limit > PAGE_ROWS || scan.snapshot && scan.limit == 0;
        // The first page of a whole keyspace may end at a range's bound, or at its limit of bytes.
        let is_below_limit = resume.is_none() || scan.limit == 0 || read < u64::from(scan.limit);
        let may_have_everything = read > 0 && span.start().is_empty() && is_below_limit;
        let bytes =
            page.iter().flat_map(|page| &page.rows).map(|row| row.value.len()).sum::<usize>();
        let is_large = read >= u64::from(PAGE_ROWS) || bytes >= PAGE_BYTES;
        let is_bulk = !is_aggregate && (asks_for_bulk || may_have_everything || is_large);
        let is_probe = scan.keys_only && scan.limit == 1;
        let part = if is_probe { Part::Probe } else { Part::Page { resume, is_bulk } };
        self.count(&Served { part, read, ..self.served(Operation::Scan, Keys::Span(&span)) });
    }

    /// An empty `keyspace` is that of the command.
    fn count_delete(&self, keyspace: &str, key: &[u8]) {
        let may_have_applied = match self.answer {
            Some(Answer::CompareAndSet(result)) => result.applied,
            Some(Answer::Transact(result)) => result.applied,
            Some(Answer::Commit(result)) => result.applied,
            _ => self.error.is_none_or(Error::may_have_applied),
        };
        let prefix = self.deleted_prefix(key);
        let (keys, part) = match &prefix {
            Some(prefix) => (Keys::Span(prefix), Part::OfDeletion { has_more: None }),
            None => (Keys::One(key), Part::Ordinary),
        };
        let served = self.served(Operation::Delete, keys);
        let keyspace = if keyspace.is_empty() { served.keyspace } else { keyspace };
        self.count(&Served { keyspace, part, deleted: may_have_applied.into(), ..served });
    }

    /// The prefix of a key that the client is deleting. It comes from the key, so it cannot name other keys.
    fn deleted_prefix(&self, key: &[u8]) -> Option<KeySpan> {
        let prefix = key.get(..self.command.deleted_prefix_len as usize);
        prefix.filter(|prefix| !prefix.is_empty()).map(KeySpan::prefix)
    }

    fn served<'a>(&'a self, operation: Operation, keys: Keys<'a>) -> Served<'a> {
        let (keyspace, error) = (keyspace_of(self.command), self.error.map(|error| error.reason));
        Served { operation, keyspace, keys, part: Part::Ordinary, read: 0, deleted: 0, error }
    }

    fn count(&self, served: &Served<'_>) {
        let exists = || self.auth.cluster.catalog.current().keyspace(served.keyspace, None).is_ok();
        if self.answer.is_some() || exists() {
            self.auth.bulk_log.count(self.principal, served);
        }
    }
}

/// The events of a watch that the access log has not counted yet. It counts them when it is dropped.
pub(super) struct WatchCount {
    auth: Arc<Auth>,
    principal: Principal,
    keyspace: String,
    span: KeySpan,
    /// Whether the watch reports the existing keys of more than one key. A position can ask for them too, so the
    /// number of events also counts.
    is_initial: bool,
    is_caught_up: bool,
    events: u64,
    error: Option<Reason>,
}

impl WatchCount {
    pub(super) fn new(
        auth: &Arc<Auth>,
        principal: &Principal,
        watch: &Watch,
        is_initial: bool,
    ) -> Self {
        let span = watch.span().clone();
        let is_one_key = span.end().and_then(|end| end.strip_suffix(&[0])) == Some(span.start());
        Self {
            auth: Arc::clone(auth),
            principal: principal.clone(),
            keyspace: watch.keyspace().name.clone(),
            span,
            is_initial: is_initial && !is_one_key,
            is_caught_up: false,
            events: 0,
            error: None,
        }
    }

    pub(super) fn on_frame(&mut self, frame: &Frame) {
        self.events += frame.events().count() as u64;
        let is_due = match self.is_caught_up {
            true => self.events >= WATCH_EVENTS,
            false => frame.own.caught_up,
        };
        if is_due {
            self.count(true);
            self.is_caught_up = true;
        }
    }

    pub(super) fn on_error(&mut self, error: &Error) {
        self.error = Some(error.reason);
    }

    fn count(&mut self, is_complete: bool) {
        let read = std::mem::take(&mut self.events);
        let has_begun = is_complete || read > 0 || self.error.is_some();
        let is_job = !self.is_caught_up && (self.is_initial && has_begun || read >= WATCH_EVENTS);
        if is_job || read > 0 {
            let served = Served {
                operation: Operation::Watch,
                keyspace: &self.keyspace,
                keys: Keys::Span(&self.span),
                part: if is_job { Part::Whole { is_complete } } else { Part::Ordinary },
                read,
                deleted: 0,
                error: self.error.filter(|_| is_job),
            };
            self.auth.bulk_log.count(&self.principal, &served);
        }
    }
}

impl Drop for WatchCount {
    fn drop(&mut self) {
        self.count(false);
    }
}
