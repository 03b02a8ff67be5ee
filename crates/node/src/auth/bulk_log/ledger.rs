//! Joins the requests of each user, keyspace and operation into few lines.
//!
//! ```text
//!   request ─▶ continues a job? ─▶ starts a job, within the limit? ─▶ otherwise: the summary
//!                    └──────────────────────┴─▶ one line when the job ends        └─▶ one line for many keys
//! ```
//!
//! A *job* is one export, one initial content of a watch, or one deletion of a prefix. A *summary* has all other
//! requests. It keeps its count until it is logged, so small pages and new connections only delay its line.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use latitude_types::{KEY_LEN_MAX, KeySpan, Kind, Reason};
use tokio::time::Instant;

/// A line is due after this time without a request.
const IDLE: Duration = Duration::from_secs(5);
/// The longest delay of a job's line. A longer job gets several.
const JOB_AGE_MAX: Duration = Duration::from_secs(600);
/// The period of [`JOBS_MAX`], the longest delay of a summary that has enough keys, and the longest pause between two
/// pages of a connected client.
const MINUTE: Duration = Duration::from_secs(60);
/// The most jobs that an account starts in a minute, or has open. Further ones go into the summary.
const JOBS_MAX: usize = 30;
/// An unused account is dropped after this time.
const ACCOUNT_LIFETIME: Duration = Duration::from_secs(86_400);
/// A span is widened until its bounds have at most this many bytes.
const BOUND_LEN_MAX: usize = 256;
/// A summary shows only this much of the common prefix of its keys, because a key can be a secret, such as a session id.
const SUMMARY_PREFIX_LEN_MAX: usize = 16;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Operation {
    Get,
    Scan,
    Watch,
    Delete,
}

impl Operation {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Get => "get",
            Self::Scan => "scan",
            Self::Watch => "watch",
            Self::Delete => "delete",
        }
    }

    /// The number of keys for which a summary is logged.
    fn bulk_keys(self) -> u64 {
        match self {
            Self::Get | Self::Watch => 1000,
            Self::Scan | Self::Delete => 100,
        }
    }
}

/// The keys of a request. A single key allocates no span.
#[derive(Clone, Copy)]
pub(crate) enum Keys<'a> {
    One(&'a [u8]),
    Span(&'a KeySpan),
}

/// The relation of a request to a job.
#[derive(Clone, Copy)]
pub(crate) enum Part<'a> {
    /// It belongs to no job.
    Ordinary,
    /// A page of a scan. It may continue a job, and starts one if it `is_bulk`.
    Page { resume: Option<&'a [u8]>, is_bulk: bool },
    /// A scan for one key without its value. It belongs to no job, but shows that a scan which continues there is alive.
    Probe,
    /// A request of the deletion of a prefix. Its keys are that prefix. Only a served scan knows `has_more`.
    OfDeletion { has_more: Option<bool> },
    /// A job that has ended.
    Whole { is_complete: bool },
}

/// A request that has ended.
pub(crate) struct Served<'a> {
    pub(crate) operation: Operation,
    pub(crate) keyspace: &'a str,
    pub(crate) keys: Keys<'a>,
    pub(crate) part: Part<'a>,
    pub(crate) read: u64,
    /// It includes a delete with an unknown outcome.
    pub(crate) deleted: u64,
    pub(crate) error: Option<Reason>,
}

/// A line of the access log.
#[derive(Debug)]
pub(crate) struct Line {
    pub(crate) user: String,
    /// The client's address, or `several` if the requests came from different hosts.
    pub(crate) from: String,
    pub(crate) keyspace: String,
    pub(crate) operation: Operation,
    /// It covers the keys of all requests.
    pub(crate) span: KeySpan,
    pub(crate) read: u64,
    pub(crate) deleted: u64,
    pub(crate) is_summary: bool,
    /// The time from the end of the first request to the end of the last.
    pub(crate) took: Duration,
    error: Option<Reason>,
    /// Whether this node has not sent the last rows, or not deleted all that it has listed.
    is_partial: bool,
    began: Instant,
}

impl Line {
    fn new(user: &str, from: &str, served: &Served<'_>, is_summary: bool, now: Instant) -> Self {
        Self {
            user: user.to_owned(),
            from: from.to_owned(),
            keyspace: served.keyspace.to_owned(),
            operation: served.operation,
            span: served.keys.short_span(),
            read: 0,
            deleted: 0,
            is_summary,
            took: Duration::ZERO,
            error: None,
            is_partial: false,
            began: now,
        }
    }

    fn add(&mut self, from: &str, served: &Served<'_>, now: Instant) {
        if !matches!(served.keys, Keys::One(key) if self.span.contains(key)) {
            self.span = cover(&self.span, &served.keys.short_span());
        }
        if self.from != SEVERAL && host(&self.from) != host(from) {
            SEVERAL.clone_into(&mut self.from);
        }
        self.read += served.read;
        self.deleted += served.deleted;
        self.took = now - self.began;
        // The client repeats a request after a temporary error.
        if self.error.is_none_or(is_temporary) {
            self.error = served.error;
        }
    }

    pub(crate) fn outcome(&self) -> &'static str {
        self.error.map_or(if self.is_partial { "PARTIAL" } else { "OK" }, Reason::name)
    }

    fn idle_for(&self, now: Instant) -> Duration {
        now - (self.began + self.took)
    }
}

const SEVERAL: &str = "several";

struct Job {
    line: Line,
    /// The address of the last request. It is dropped with its connection.
    connection: Weak<str>,
    /// The bound at which a scan continues.
    resume: Option<Vec<u8>>,
    /// The start of the next request of a scan that has reached the end of a range, or has failed. A client repeats a
    /// denied scan with narrower bounds.
    next_start: Option<Vec<u8>>,
    /// Whether this node has served the last scan of a deletion.
    has_listed_all: bool,
}

impl Job {
    fn is_continued_by(&self, from: &Arc<str>, served: &Served<'_>) -> bool {
        let Keys::Span(span) = served.keys else { return false };
        let is_same_connection = self.connection.ptr_eq(&Arc::downgrade(from));
        match served.part {
            Part::Ordinary | Part::Probe | Part::Whole { .. } => false,
            Part::OfDeletion { .. } => {
                is_same_connection && self.line.span == served.keys.short_span()
            }
            Part::Page { is_bulk, .. } => {
                let resumes = |at: &[u8]| span.start() == at || span.end() == Some(at);
                let follows = self.next_start.as_deref() == Some(span.start());
                let has_failed = self.line.error.is_some_and(|reason| !is_temporary(reason));
                // A client of the HTTP API may connect again for each page.
                let is_same_host = host(&self.line.from) == host(from);
                // Other nodes may have served the pages in between. A scan leaves its known span only at the end of a range.
                let known = &self.line.span;
                let may_follow = self.next_start.is_some() || known.intersection(span).is_some();
                is_same_host && self.resume.as_deref().is_some_and(resumes)
                    || is_same_connection && (follows || is_bulk && may_follow && !has_failed)
            }
        }
    }

    /// Returns whether the job has certainly ended. A page that reaches its upper bound may only end a range.
    fn add(&mut self, from: &Arc<str>, served: &Served<'_>, now: Instant) -> bool {
        self.line.add(from, served, now);
        self.connection = Arc::downgrade(from);
        match (served.part, served.keys) {
            (Part::Whole { is_complete }, _) => {
                self.line.is_partial = !is_complete;
                true
            }
            (Part::Page { .. }, Keys::Span(span)) if served.error.is_some() => {
                // The bound of a failed request can have any length.
                let start = Some(span.start()).filter(|start| start.len() <= KEY_LEN_MAX + 1);
                (self.next_start, self.line.error) = (start.map(Vec::from), served.error);
                false
            }
            (Part::Page { resume, .. }, Keys::Span(span)) => {
                self.resume = resume.map(Vec::from);
                self.next_start = span.end().filter(|_| resume.is_none()).map(Vec::from);
                (self.line.error, self.line.is_partial) = (None, resume.is_some());
                resume.is_none() && span.end().is_none()
            }
            (Part::OfDeletion { has_more }, _) => {
                // The last page is listed before its keys are deleted.
                self.has_listed_all = has_more.map_or(self.has_listed_all, |has_more| !has_more);
                self.line.is_partial = !self.has_listed_all || self.line.deleted < self.line.read;
                false
            }
            _ => false,
        }
    }

    fn is_due(&self, now: Instant) -> bool {
        let pause_max = match self.connection.strong_count() > 0 {
            // The client may be writing the last page to a slow pipe.
            true if self.line.is_partial && self.line.error.is_none() => MINUTE,
            false if self.resume.is_none() => Duration::ZERO,
            _ => IDLE,
        };
        self.line.idle_for(now) >= pause_max || now - self.line.began >= JOB_AGE_MAX
    }
}

/// The requests of one user and operation in one keyspace.
#[derive(Default)]
struct Account {
    jobs: Vec<Job>,
    /// The start of the current minute, and the jobs that began in it.
    started: Option<(Instant, usize)>,
    summary: Option<Line>,
    /// The time since which the summary deserves a line.
    is_bulk_since: Option<Instant>,
}

impl Account {
    fn count(
        &mut self,
        user: &str,
        from: &Arc<str>,
        served: &Served<'_>,
        now: Instant,
    ) -> Option<Line> {
        if let (Part::Probe, Keys::Span(span)) = (served.part, served.keys) {
            let waits_there = |job: &&mut Job| job.resume.as_deref() == Some(span.start());
            for job in self.jobs.iter_mut().filter(waits_there) {
                job.line.took = now - job.line.began;
            }
        }
        let starts_job = match served.part {
            Part::Ordinary | Part::Probe => false,
            Part::Page { is_bulk, .. } => is_bulk,
            Part::OfDeletion { .. } | Part::Whole { .. } => true,
        };
        let mut job = self.jobs.iter().position(|job| job.is_continued_by(from, served));
        if job.is_none() && starts_job && self.admit_job(now) {
            job = Some(self.jobs.len());
            let line = Line::new(user, from, served, false, now);
            self.jobs.push(Job {
                line,
                connection: Arc::downgrade(from),
                resume: None,
                next_start: None,
                has_listed_all: false,
            });
        }
        if let Some(at) = job {
            return self.jobs[at].add(from, served, now).then(|| self.jobs.remove(at).line);
        }
        if starts_job || served.read + served.deleted > 0 {
            let summary =
                self.summary.get_or_insert_with(|| Line::new(user, from, served, true, now));
            summary.add(from, served, now);
            if starts_job || summary.read + summary.deleted >= served.operation.bulk_keys() {
                self.is_bulk_since.get_or_insert(now);
            }
        }
        None
    }

    fn admit_job(&mut self, now: Instant) -> bool {
        let current = self.started.filter(|(since, _)| now - *since < MINUTE);
        let (since, count) = current.unwrap_or((now, 0));
        self.started = Some((since, count + 1));
        count.max(self.jobs.len()) < JOBS_MAX
    }

    fn has_pending(&self) -> bool {
        !self.jobs.is_empty() || self.is_bulk_since.is_some()
    }

    fn take(&mut self, all: bool, now: Instant, lines: &mut Vec<Line>) {
        lines.extend(self.jobs.extract_if(.., |job| all || job.is_due(now)).map(|job| job.line));
        let idle_for = self.summary.as_ref().map_or(Duration::ZERO, |line| line.idle_for(now));
        match self.is_bulk_since {
            Some(since) if all || idle_for >= IDLE || now - since >= MINUTE => {
                self.is_bulk_since = None;
                let summary = self.summary.take();
                lines.extend(summary.map(|line| Line { span: common_prefix(&line.span), ..line }));
            }
            None if idle_for >= ACCOUNT_LIFETIME => self.summary = None,
            _ => {}
        }
    }

    fn is_unused(&self, now: Instant) -> bool {
        let limits_jobs = self.started.is_some_and(|(since, _)| now - since < MINUTE);
        self.jobs.is_empty() && self.summary.is_none() && !limits_jobs
    }
}

/// The requests that are in no line yet.
#[derive(Default)]
pub(super) struct Ledger {
    /// By user, keyspace and operation.
    accounts: BTreeMap<String, BTreeMap<String, [Account; 4]>>,
    has_pending: bool,
}

impl Ledger {
    /// Returns the line of a job that ends with this request.
    pub(super) fn count(
        &mut self,
        user: &str,
        from: &Arc<str>,
        served: &Served<'_>,
        now: Instant,
    ) -> Option<Line> {
        let accounts = entry(entry(&mut self.accounts, user), served.keyspace);
        let account = &mut accounts[served.operation as usize];
        let line = account.count(user, from, served, now);
        self.has_pending |= account.has_pending();
        line
    }

    /// Whether a line may become due without another request.
    pub(super) fn has_pending(&self) -> bool {
        self.has_pending
    }

    pub(super) fn take_due(&mut self, now: Instant) -> Vec<Line> {
        self.take(false, now)
    }

    pub(super) fn take_all(&mut self, now: Instant) -> Vec<Line> {
        self.take(true, now)
    }

    fn take(&mut self, all: bool, now: Instant) -> Vec<Line> {
        let (mut lines, mut has_pending) = (Vec::new(), false);
        self.accounts.retain(|_, keyspaces| {
            keyspaces.retain(|_, accounts| {
                for account in accounts.iter_mut() {
                    account.take(all, now, &mut lines);
                    has_pending |= account.has_pending();
                }
                !accounts.iter().all(|account| account.is_unused(now))
            });
            !keyspaces.is_empty()
        });
        self.has_pending = has_pending;
        lines
    }
}

impl Keys<'_> {
    /// A span with these keys, whose bounds fit into a line.
    fn short_span(self) -> KeySpan {
        let span = match self {
            Self::One(key) => {
                let key = &key[..key.len().min(BOUND_LEN_MAX + 1)];
                KeySpan::new(key, Some(&[key, &[0]].concat())).expect("a longer key is greater")
            }
            Self::Span(span) => span.clone(),
        };
        let long_bounds = [Some(span.start()), span.end()].into_iter().flatten();
        let long_bounds = long_bounds.filter(|bound| bound.len() > BOUND_LEN_MAX);
        let prefixes = long_bounds.map(|bound| KeySpan::prefix(&bound[..BOUND_LEN_MAX]));
        prefixes.fold(span.clone(), |wider, prefix| cover(&wider, &prefix))
    }
}

/// The smallest span with the keys of both.
fn cover(a: &KeySpan, b: &KeySpan) -> KeySpan {
    let end = a.end().zip(b.end()).map(|(a, b)| a.max(b));
    KeySpan::new(a.start().min(b.start()), end).expect("both spans have keys")
}

/// The span of the longest prefix that all keys of a span have, up to [`SUMMARY_PREFIX_LEN_MAX`].
fn common_prefix(span: &KeySpan) -> KeySpan {
    let lengths = (1..=span.start().len().min(SUMMARY_PREFIX_LEN_MAX)).rev();
    let mut prefixes = lengths.map(|len| KeySpan::prefix(&span.start()[..len]));
    prefixes.find(|prefix| cover(prefix, span) == *prefix).unwrap_or_else(KeySpan::all)
}

/// Allocates the name only for a new entry.
fn entry<'a, T: Default>(map: &'a mut BTreeMap<String, T>, name: &str) -> &'a mut T {
    if !map.contains_key(name) {
        map.insert(name.to_owned(), T::default());
    }
    map.get_mut(name).expect("the entry exists")
}

fn host(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

fn is_temporary(reason: Reason) -> bool {
    matches!(reason.kind(), Kind::Redirect | Kind::Unavailable | Kind::Exhausted)
}

#[cfg(test)]
mod tests;
