//! The events of a run and their fingerprint: two runs are the same if their fingerprints are.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use std::{fmt, io};

use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use crate::clock::SimClock;

/// A kind of event.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    /// A connection was attempted.
    Dialled,
    /// A connection was accepted.
    Accepted,
    /// Bytes were sent.
    Sent,
    /// A batch was written to a store.
    Wrote,
    /// A store was synced.
    Synced,
    /// A sweep, an audit or a snapshot read a store in bulk.
    Scanned,
    /// A store was notified of deleted rows.
    Released,
    /// A fault was injected or healed.
    Fault,
    /// A client sent a request or received a reply.
    Client,
}

#[derive(Clone, PartialEq, Eq)]
struct Event {
    at_us: u64,
    kind: Kind,
    from: Arc<str>,
    to: Arc<str>,
    len: usize,
    hash: u64,
    /// A readable description, if there is one.
    text: Option<Arc<str>>,
}

/// The events of a run so far. Clones share them.
#[derive(Clone)]
pub struct Trace {
    clock: SimClock,
    inner: Arc<Mutex<Inner>>,
}

#[derive(Default)]
struct Inner {
    digest: Xxh3,
    events: Vec<Event>,
}

impl Trace {
    pub(crate) fn new(clock: SimClock) -> Self {
        Self { clock, inner: Arc::default() }
    }

    pub(crate) fn record(&self, kind: Kind, from: &Arc<str>, to: &Arc<str>, bytes: &[u8]) {
        self.push(kind, from, to, bytes, None);
    }

    /// Records an event with a readable description.
    pub(crate) fn log(&self, kind: Kind, from: &Arc<str>, to: &Arc<str>, bytes: &str) {
        self.push(kind, from, to, bytes.as_bytes(), Some(bytes.into()));
    }

    fn push(
        &self,
        kind: Kind,
        from: &Arc<str>,
        to: &Arc<str>,
        bytes: &[u8],
        text: Option<Arc<str>>,
    ) {
        let (from, to) = (Arc::clone(from), Arc::clone(to));
        let event = Event {
            at_us: self.clock.elapsed_us(),
            kind,
            from,
            to,
            len: bytes.len(),
            hash: xxh3_64(bytes),
            text,
        };
        let mut inner = self.lock();
        inner.digest.update(&event.at_us.to_le_bytes());
        inner.digest.update(&[event.kind as u8]);
        for name in [&event.from, &event.to] {
            inner.digest.update(name.as_bytes());
            inner.digest.update(&[0]);
        }
        inner.digest.update(&event.hash.to_le_bytes());
        inner.events.push(event);
    }

    /// The fingerprint of everything so far, in its order.
    pub fn hash(&self) -> u64 {
        self.lock().digest.digest()
    }

    /// How long the run has lasted, in simulated time.
    pub fn lasted(&self) -> Duration {
        Duration::from_micros(self.clock.elapsed_us())
    }

    /// The number of events.
    pub fn len(&self) -> usize {
        self.lock().events.len()
    }

    /// How often a sweep, an audit or a snapshot has read a store in bulk.
    pub fn bulk_reads(&self) -> usize {
        self.count(Kind::Scanned)
    }

    /// How often a store was notified of deleted rows.
    pub fn releases(&self) -> usize {
        self.count(Kind::Released)
    }

    fn count(&self, kind: Kind) -> usize {
        self.lock().events.iter().filter(|event| event.kind == kind).count()
    }

    /// Whether there are no events.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Writes all events as text, one per line. Bytes are shown as their length and hash.
    pub fn write(&self, mut output: impl io::Write) -> io::Result<()> {
        self.lock().events.iter().try_for_each(|event| writeln!(output, "{event}"))
    }

    /// Describes the first event in which two runs differ, after the few events before it; `None` if the runs
    /// are identical. Start here to find a source of nondeterminism.
    pub fn first_difference(&self, other: &Self) -> Option<String> {
        // Take the locks one at a time, because both may be the same trace.
        let ours = self.lock().events.clone();
        let theirs = other.lock().events.clone();
        let same = ours.iter().zip(&theirs).take_while(|(a, b)| a == b).count();
        if same == ours.len() && same == theirs.len() {
            return None;
        }
        let show = |event: Option<&Event>| event.map_or("nothing".into(), ToString::to_string);
        let mut text = format!("the first {same} events are the same; the last of them:\n");
        for event in &ours[same.saturating_sub(5)..same] {
            text.push_str(&format!("    {event}\n"));
        }
        text.push_str(&format!("  one: {}\n", show(ours.get(same))));
        text.push_str(&format!("other: {}", show(theirs.get(same))));
        Some(text)
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().expect("no thread panics while holding the trace")
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { at_us, kind, from, to, len, hash, text } = self;
        write!(f, "{at_us:>10} us {kind:?} {from} -> {to}: ")?;
        match text {
            Some(text) => f.write_str(text),
            None => write!(f, "{len} bytes, {hash:016x}"),
        }
    }
}

impl fmt::Debug for Trace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Trace").field("events", &self.len()).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn trace(events: &[(&str, &str, &[u8])]) -> Trace {
        let trace = Trace::new(SimClock::default());
        for (from, to, bytes) in events {
            trace.record(Kind::Sent, &(*from).into(), &(*to).into(), bytes);
        }
        trace
    }

    #[test]
    fn the_same_events_have_the_same_hash_and_others_or_another_order_do_not() {
        let run = trace(&[("a", "b", b"1"), ("b", "a", b"2")]);
        assert_eq!(run.hash(), trace(&[("a", "b", b"1"), ("b", "a", b"2")]).hash());
        assert_ne!(run.hash(), trace(&[("b", "a", b"2"), ("a", "b", b"1")]).hash());
        assert_ne!(run.hash(), trace(&[("a", "b", b"1"), ("b", "a", b"3")]).hash());
        assert_ne!(run.hash(), trace(&[("a", "b", b"1"), ("ba", "", b"2")]).hash());
    }

    #[test]
    fn a_text_event_is_printed_and_hashes_like_its_bytes() {
        let logged = Trace::new(SimClock::default());
        logged.log(Kind::Sent, &"a".into(), &"b".into(), "hello");
        assert_eq!(logged.hash(), trace(&[("a", "b", b"hello")]).hash());
        let mut text = Vec::new();
        logged.write(&mut text).unwrap();
        assert_eq!(String::from_utf8_lossy(&text), "         0 us Sent a -> b: hello\n");
    }

    #[test]
    fn the_first_difference_is_named() {
        let run = trace(&[("a", "b", b"1"), ("b", "a", b"2")]);
        assert_eq!(run.first_difference(&run), None);
        let shorter = trace(&[("a", "b", b"1")]);
        let difference = run.first_difference(&shorter).unwrap();
        assert!(difference.contains("the first 1 events are the same"), "{difference}");
        assert!(difference.contains("other: nothing"), "{difference}");
    }
}
