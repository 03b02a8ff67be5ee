//! Writes the rows of a file concurrently, in bounded memory.
//!
//! ```text
//!   pieces ─▶ a row waits ─▶ in flight: as the window allows, each key once ─▶ tally, rejects
//!             until there is room and its key is free
//! ```
//!
//! Invariant: rows with the same key are written sequentially in file order, so the last one wins.
//!
//! While the file looks like a dump of keys only, all its rows wait. They would otherwise empty the stored values.

use std::collections::{BTreeSet, VecDeque};
use std::future::Future;
use std::io::{self, Write};

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use latitude_types::{Error, Kind, Reason};
use tokio::io::AsyncRead;
use tokio::time::Instant;

use super::OnError;
use super::tally::Tally;
use super::window::Window;
use super::write::time_until;
use crate::output::progress::Progress;
use crate::rows::{Ending, Parser, Piece, Pieces, Row, VALUE_LEN_MAX, Value};

/// The most rows that wait for a row with a value, and their total size.
const HELD_ROWS_MAX: usize = 10_000;
const HELD_BYTES_MAX: usize = 128 << 20;

/// The options of an import.
pub(super) struct Options<'a> {
    pub(super) parser: Parser,
    pub(super) window: Window,
    pub(super) on_error: OnError,
    /// Whether to write the rows of a file that has no values.
    pub(super) empty_values: bool,
    /// The destination for lines that failed.
    pub(super) rejects: Option<&'a mut dyn Write>,
    pub(super) progress: &'a Progress,
}

/// The reason why an import ended before its input did.
#[derive(Debug)]
pub(super) enum Aborted {
    /// Reading the input failed.
    Source(io::Error),
    /// Writing the file for rejected lines failed.
    Rejects(io::Error),
    /// None of this many rows has a value. Nothing was written.
    OnlyKeys(usize),
    /// The user pressed Ctrl-C.
    Interrupted,
}

/// Writes all rows with `put`, and counts the outcomes in `tally`.
pub(super) async fn run<'a, R, P, F>(
    pieces: &mut Pieces<R>,
    options: Options<'a>,
    put: P,
    tally: &'a mut Tally,
) -> Result<(), Aborted>
where
    R: AsyncRead + Unpin,
    P: Fn(Row) -> F,
    F: Future<Output = Result<(), Error>>,
{
    let mut pipeline = Pipeline {
        options,
        tally,
        waiting: VecDeque::new(),
        held_bytes: 0,
        keys: BTreeSet::new(),
        bytes: 0,
        has_rejected: false,
        mid_line: false,
        ended: false,
        stopped: false,
        aborted: None,
    };
    let mut in_flight = FuturesUnordered::new();
    loop {
        while let Some(pending) = pipeline.next_to_send(in_flight.len()) {
            let answer = put(pending.row.clone());
            in_flight.push(async move { (pending, answer.await) });
        }
        tokio::select! {
            biased;
            Some((pending, answer)) = in_flight.next() => pipeline.on_reply(pending, answer),
            piece = pieces.next(), if pipeline.reads() => {
                pipeline.take(piece);
                pipeline.check_held();
            }
            else => break,
        }
        pipeline.options.progress.set(pipeline.tally.written, pieces.bytes_read());
    }
    pipeline.aborted.map_or(Ok(()), Err)
}

/// A row, and its place in the file.
struct Pending {
    /// The number of the row's first line.
    number: u64,
    row: Row,
    /// The original line; empty without `--rejects`.
    line: Bytes,
}

impl Pending {
    fn size(&self) -> usize {
        self.row.key.len() + self.row.value.size() + self.line.len()
    }
}

struct Pipeline<'a> {
    options: Options<'a>,
    tally: &'a mut Tally,
    /// The rows that have been parsed but not sent yet. There is at most one, unless rows were held back.
    waiting: VecDeque<Pending>,
    /// The total size of the rows that were held back.
    held_bytes: usize,
    /// The keys in flight.
    keys: BTreeSet<Bytes>,
    /// The total size of the rows in flight.
    bytes: usize,
    /// Whether any line has been written to the rejects.
    has_rejected: bool,
    /// Whether the last piece ended in the middle of its row.
    mid_line: bool,
    /// Whether the input has ended.
    ended: bool,
    stopped: bool,
    aborted: Option<Aborted>,
}

impl Pipeline<'_> {
    /// Whether the pipeline is ready for the next piece.
    fn reads(&self) -> bool {
        (self.waiting.is_empty() || self.holds_back()) && !self.ended && !self.stopped
    }

    fn holds_back(&self) -> bool {
        !self.options.empty_values && self.options.parser.has_only_keys()
    }

    /// Ends the import if no value can be awaited any longer.
    fn check_held(&mut self) {
        let rows = self.waiting.len();
        let is_over = self.ended || rows >= HELD_ROWS_MAX || self.held_bytes > HELD_BYTES_MAX;
        if self.holds_back() && rows > 0 && is_over {
            self.aborted.get_or_insert(Aborted::OnlyKeys(rows));
            self.stop_if(true);
        }
    }

    /// Takes the first waiting row if the limits allow it and its key is not in flight.
    fn next_to_send(&mut self, in_flight: usize) -> Option<Pending> {
        let next = self.waiting.front().filter(|_| !self.holds_back())?;
        let has_room =
            self.options.window.allows(in_flight + 1, self.bytes + next.size(), Instant::now());
        if !has_room || self.keys.contains(&next.row.key) {
            return None;
        }
        let pending = self.waiting.pop_front()?;
        self.keys.insert(pending.row.key.clone());
        self.bytes += pending.size();
        Some(pending)
    }

    fn on_reply(&mut self, pending: Pending, answer: Result<(), Error>) {
        self.keys.remove(&pending.row.key);
        self.bytes -= pending.size();
        match answer {
            Ok(()) => {
                self.tally.written += 1;
                self.options.window.on_written(pending.size(), Instant::now());
            }
            Err(error) => self.failed(pending.number, &pending.line, &error),
        }
    }

    fn take(&mut self, piece: io::Result<Option<Piece>>) {
        let piece = match piece {
            Ok(Some(piece)) => piece,
            Ok(None) => {
                self.ended = true;
                return;
            }
            Err(error) => {
                self.ended = true;
                self.aborted.get_or_insert(Aborted::Source(error));
                return;
            }
        };
        self.mid_line = piece.ending == Ending::Limit;
        let Piece { number, last, begins, ending, .. } = piece;
        self.tally.lines = last;
        // These two endings occur only at the end of the file.
        let is_last = matches!(ending, Ending::FileEnd | Ending::Open);
        if !begins {
            self.reject_piece(piece);
            self.ended |= is_last;
            return;
        }
        match self.options.parser.read(&piece) {
            Ok(None) => {}
            Ok(Some(row)) => {
                let parser = &self.options.parser;
                self.tally.lacks_final_newline =
                    ending == Ending::FileEnd && parser.may_hide_truncation();
                if let Some(warning) = parser.warning() {
                    self.tally.warnings.entry(warning).or_insert(number);
                }
                let keeps_lines = self.options.rejects.is_some();
                let line = if keeps_lines { self.options.parser.copy(piece) } else { Bytes::new() };
                match &row.value {
                    _ if row.expires_at.is_some_and(|at| time_until(at).is_zero()) => {
                        self.tally.expired += 1;
                    }
                    Value::Register(bytes) if bytes.len() > VALUE_LEN_MAX => {
                        let message = format!(
                            "the value has {} bytes, but no keyspace accepts more than {VALUE_LEN_MAX}",
                            bytes.len()
                        );
                        self.failed(number, &line, &Error::new(Reason::ValueTooLarge, message));
                    }
                    _ => {
                        let pending = Pending { number, row, line };
                        self.held_bytes += if self.holds_back() { pending.size() } else { 0 };
                        self.waiting.push_back(pending);
                    }
                }
            }
            Err(error) => {
                self.tally.malformed(number, &error);
                self.reject_piece(piece);
                self.stop_if(self.options.on_error == OnError::Stop);
            }
        }
        self.ended |= is_last;
    }

    fn failed(&mut self, number: u64, line: &[u8], error: &Error) {
        self.tally.failed(number, error);
        self.reject(line);
        self.stop_if(self.options.on_error == OnError::Stop || affects_every_row(error));
    }

    fn reject_piece(&mut self, piece: Piece) {
        if self.options.rejects.is_some() {
            let line = self.options.parser.copy(piece);
            self.reject(&line);
        }
    }

    fn reject(&mut self, line: &[u8]) {
        let Some(rejects) = &mut self.options.rejects else { return };
        let header = if self.has_rejected { &[] } else { self.options.parser.header() };
        self.has_rejected = true;
        if let Err(error) = rejects.write_all(header).and_then(|()| rejects.write_all(line)) {
            self.aborted.get_or_insert(Aborted::Rejects(error));
            self.stop_if(true);
        }
    }

    fn stop_if(&mut self, stop: bool) {
        if !stop || self.stopped {
            return;
        }
        self.stopped = true;
        // The rest of an overlong line is not read, because it may never end.
        if self.mid_line {
            self.reject(b"\n");
        }
        match std::mem::take(&mut self.waiting).front() {
            Some(pending) => {
                // The waiting rows were read but will not be sent.
                self.tally.lines = pending.number - 1;
                self.tally.stopped_after = Some(pending.number - 1);
            }
            None if self.ended => {}
            None => self.tally.stopped_after = Some(self.tally.lines),
        }
    }
}

/// Whether the error is permanent and independent of the row, so that every later row would fail too.
fn affects_every_row(error: &Error) -> bool {
    matches!(error.kind(), Kind::NotFound | Kind::Unimplemented)
        || error.is_keyspace_full
        || matches!(
            error.reason,
            Reason::KeyspaceChanged
                | Reason::TypeMismatch
                | Reason::NotInitialized
                | Reason::LevelUnknown
                | Reason::LevelNotForCondition
        )
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};
    use std::collections::BTreeMap;
    use std::num::NonZeroUsize;
    use std::time::Duration;

    use tokio::io::BufReader;
    use tokio::time::sleep_until;

    use super::*;
    use crate::exit::Exit;
    use crate::output::Format;
    use crate::rows::{Layout, RowFormat, RowWarning, Source, ValueType};

    /// An in-memory store. A value that is the name of a reason fails with that reason; a leading `?` makes
    /// the outcome unknown. A write yields N times if its value has `@N`, and otherwise five times.
    #[derive(Default)]
    struct Store {
        rows: RefCell<BTreeMap<Bytes, Bytes>>,
        /// The current and the peak number of writes in flight.
        busy: RefCell<(usize, usize)>,
    }

    impl Store {
        async fn put(&self, Row { key, value, .. }: Row) -> Result<(), Error> {
            let Value::Register(value) = value else { panic!("{value:?} is not a register") };
            {
                let mut busy = self.busy.borrow_mut();
                busy.0 += 1;
                busy.1 = busy.1.max(busy.0);
            }
            let text = String::from_utf8_lossy(&value).into_owned();
            let turns = text.split_once('@').map_or(5, |(_, turns)| turns.parse().unwrap());
            for _ in 0..turns {
                tokio::task::yield_now().await;
            }
            self.busy.borrow_mut().0 -= 1;
            if let Some(reason) = Reason::from_name(text.trim_start_matches('?')) {
                let error = if text.starts_with('?') { Error::unknown } else { Error::new };
                return Err(error(reason, &text));
            }
            self.rows.borrow_mut().insert(key, value);
            Ok(())
        }

        fn get(&self, key: &'static str) -> Option<String> {
            let rows = self.rows.borrow();
            rows.get(key.as_bytes()).map(|value| String::from_utf8_lossy(value).into_owned())
        }
    }

    async fn open(text: &str, format: RowFormat) -> (Parser, Pieces<BufReader<&[u8]>>) {
        let layout = Layout::plain(format, None);
        let file = BufReader::with_capacity(7, text.as_bytes());
        let source = Source::open(file, None).await.unwrap();
        let (parser, pieces) = Parser::open(source, layout).await.unwrap();
        (parser, pieces.limit(40))
    }

    fn fixed(rows: usize) -> Window {
        Window::new(NonZeroUsize::new(rows), ValueType::Register)
    }

    async fn import(
        text: &str,
        store: &Store,
        on_error: OnError,
        concurrency: usize,
    ) -> (Tally, String) {
        let (mut tally, mut rejects) = (Tally::default(), Vec::new());
        let (parser, mut pieces) = open(text, RowFormat::Tsv).await;
        let options = Options {
            parser,
            window: fixed(concurrency),
            on_error,
            empty_values: false,
            rejects: Some(&mut rejects),
            progress: &Progress::new(None, Format::Json),
        };
        let put = |row| store.put(row);
        run(&mut pieces, options, put, &mut tally).await.unwrap();
        (tally, String::from_utf8(rejects).unwrap())
    }

    #[tokio::test]
    async fn rows_are_written_concurrently_up_to_the_limit() {
        let text: String = (0..100).map(|n| format!("k{n}\tv{n}\n")).collect();
        let store = Store::default();
        let (tally, rejects) = import(&text, &store, OnError::Stop, 8).await;
        assert_eq!((tally.written, tally.lines, tally.exit()), (100, 100, Exit::Success));
        assert_eq!((store.busy.borrow().1, rejects.as_str()), (8, ""));
        assert_eq!(store.get("k99").as_deref(), Some("v99"));
    }

    /// Imports `rows` values of `size` bytes with the default window. The store starts one write per `interval`,
    /// and replies 10 ms later. Returns the peak number of rows in flight.
    async fn peak_by_default(rows: usize, size: usize, interval: Duration) -> usize {
        let value = "v".repeat(size);
        let text: String = (0..rows).map(|n| format!("k{n}\t{value}\n")).collect();
        let layout = Layout::plain(RowFormat::Tsv, None);
        let source = Source::open(text.as_bytes(), None).await.unwrap();
        let (parser, mut pieces) = Parser::open(source, layout).await.unwrap();
        let options = Options {
            parser,
            window: Window::new(None, ValueType::Register),
            on_error: OnError::Stop,
            empty_values: false,
            rejects: None,
            progress: &Progress::new(None, Format::Json),
        };
        let (turn, busy, peak) = (&Cell::new(Instant::now()), &Cell::new(0), &Cell::new(0));
        let put = |_| async move {
            busy.set(busy.get() + 1);
            peak.set(peak.get().max(busy.get()));
            turn.set(turn.get().max(Instant::now()) + interval);
            sleep_until(turn.get() + Duration::from_millis(10)).await;
            busy.set(busy.get() - 1);
            Ok(())
        };
        let mut tally = Tally::default();
        run(&mut pieces, options, put, &mut tally).await.unwrap();
        assert_eq!(tally.written, rows as u64);
        peak.get()
    }

    #[tokio::test(start_paused = true)]
    async fn by_default_a_fast_cluster_gets_many_rows_and_a_limited_one_few() {
        assert_eq!(peak_by_default(10_000, 1, Duration::ZERO).await, 2048);
        assert_eq!(peak_by_default(3_000, 1, Duration::from_millis(10)).await, 64);
    }

    #[tokio::test(start_paused = true)]
    async fn a_fast_cluster_gets_more_and_more_large_rows() {
        assert!(peak_by_default(20, 100_000, Duration::ZERO).await > 3);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_link_gets_only_the_bytes_of_one_second() {
        assert!(peak_by_default(20, 100_000, Duration::from_millis(400)).await <= 3);
        assert_eq!(peak_by_default(20, 100_000, Duration::from_secs(4)).await, 1);
    }

    #[tokio::test]
    async fn the_later_row_of_a_key_wins_even_if_the_first_is_slow() {
        let store = Store::default();
        let text = "a\tfirst@900\nb\tother\na\tsecond@1\nc\tother\n";
        let (tally, _) = import(text, &store, OnError::Stop, 64).await;
        assert_eq!(tally.written, 4);
        assert_eq!(store.get("a").as_deref(), Some("second@1"));
    }

    #[tokio::test]
    async fn with_continue_every_good_line_is_written_and_every_other_is_counted_and_rejected() {
        let store = Store::default();
        let bad = "b\tVALUE_TOO_LARGE\nno tab\n\tKEY_EMPTY\n";
        let long = format!("{}\n", "x".repeat(95));
        let text = format!("a\t1\n{bad}{long}c\t?NO_QUORUM\nd\t4\n\r\nno line end");
        let (tally, rejects) = import(&text, &store, OnError::Continue, 1).await;
        assert_eq!((tally.lines, tally.written, tally.exit()), (9, 2, Exit::OutcomeUnknown));
        assert_eq!(store.get("d").as_deref(), Some("4"));
        // Malformed lines are rejected immediately and other rows on their reply, so the order varies.
        let mut rejected: Vec<_> = rejects.split_inclusive('\n').collect();
        rejected.sort_unstable();
        let mut expected: Vec<_> = text.split_inclusive('\n').collect();
        expected.retain(|line| !["a\t1\n", "d\t4\n", "\r\n"].contains(line));
        expected.sort_unstable();
        assert_eq!(rejected, expected);
        let json = tally.json();
        let reasons: Vec<_> = json["reasons"].as_array().unwrap().iter().collect();
        let found: Vec<_> =
            reasons.iter().map(|r| format!("{} {}", r["reason"], r["first_line"])).collect();
        assert_eq!(
            found,
            [
                "\"NO_QUORUM\" 6",
                "\"KEY_EMPTY\" 4",
                "\"VALUE_TOO_LARGE\" 2",
                "\"LINE_TABS\" 3",
                "\"LINE_TOO_LONG\" 5",
            ]
        );
    }

    #[tokio::test]
    async fn rejected_table_rows_keep_the_header_and_can_be_imported() {
        let text = "id;n\na;1\nb\na;2\nc;KEY_TOO_LONG\n".replace("id;n", "key;value");
        let mut rejects = text.clone();
        for expected in ["key;value\nb\na;2\nc;KEY_TOO_LONG\n", "key;value\nb\nc;KEY_TOO_LONG\n"] {
            let (parser, mut pieces) = open(&rejects, RowFormat::Csv).await;
            let (store, mut tally, mut rejected) = (Store::default(), Tally::default(), Vec::new());
            let options = Options {
                parser,
                window: fixed(1),
                on_error: OnError::Continue,
                empty_values: false,
                rejects: Some(&mut rejected),
                progress: &Progress::new(None, Format::Json),
            };
            run(&mut pieces, options, |row| store.put(row), &mut tally).await.unwrap();
            rejects = String::from_utf8(rejected).unwrap();
            assert_eq!((tally.written, rejects.as_str()), (1, expected));
        }
    }

    #[tokio::test]
    async fn an_expired_row_is_counted_and_neither_written_nor_rejected() {
        let store = Store::default();
        let text = "a\t1\texpires_at=2001-01-01T00:00:00Z\nb\t2\texpires_at=9001-01-01T00:00:00Z\n";
        let (tally, rejects) = import(text, &store, OnError::Stop, 1).await;
        assert_eq!(tally.text("rows.tsv"), "1 row written, 1 skipped as expired");
        assert_eq!((tally.exit(), rejects.as_str()), (Exit::Success, ""));
        assert_eq!((store.get("a"), store.get("b").as_deref()), (None, Some("2")));
    }

    #[tokio::test]
    async fn rows_that_were_held_back_are_written_in_order_and_within_the_window() {
        let row = |key: usize, value| format!(r#"{{"key":"{}","value":{value}}}"#, key % 1000);
        let mut rows: Vec<_> = (1..HELD_ROWS_MAX).map(|key| row(key, "null")).collect();
        rows.push(row(7, r#""MQ==""#));
        let (text, mut layout) = (rows.join("\n"), Layout::plain(RowFormat::Jsonl, None));
        layout.dump.base64 = vec![clap::ValueEnum::from_str("value", false).unwrap()];
        let source = Source::open(text.as_bytes(), None).await.unwrap();
        let (parser, mut pieces) = Parser::open(source, layout).await.unwrap();
        let (store, mut tally) = (Store::default(), Tally::default());
        let options = Options {
            parser,
            window: fixed(8),
            on_error: OnError::Stop,
            empty_values: false,
            rejects: None,
            progress: &Progress::new(None, Format::Json),
        };
        run(&mut pieces, options, |row| store.put(row), &mut tally).await.unwrap();
        assert_eq!((tally.written, store.busy.borrow().1), (HELD_ROWS_MAX as u64, 8));
        assert_eq!((store.get("7").as_deref(), store.get("8").as_deref()), (Some("1"), Some("")));
    }

    #[tokio::test]
    async fn warnings_are_recorded_with_their_line() {
        let of = async |text| {
            let (tally, _) = import(text, &Store::default(), OnError::Stop, 1).await;
            (
                tally.written,
                tally.warnings.get(&RowWarning::Quoted).copied(),
                tally.lacks_final_newline,
            )
        };
        assert_eq!(of("a\t\"1\"\n\"b\"\t\"2\"\n").await, (2, Some(2), false));
        assert_eq!(of("a\t1\nb\t2").await, (2, None, true));
    }

    #[tokio::test]
    async fn with_stop_a_failure_ends_reading_and_rows_in_flight_finish() {
        let store = Store::default();
        let text = "a\tslow@900\nb\tKEY_TOO_LONG\nc\t3@900\nd\t4@900\n";
        let (tally, rejects) = import(text, &store, OnError::Stop, 2).await;
        assert_eq!((tally.lines, tally.written, tally.stopped_after), (2, 1, Some(2)));
        assert_eq!((store.get("a").is_some(), store.get("c")), (true, None));
        assert_eq!(rejects, "b\tKEY_TOO_LONG\n");
    }

    #[tokio::test]
    async fn with_stop_an_overlong_line_is_not_read_to_its_end() {
        let text = format!("{}\na\t1\n", "x".repeat(200));
        let (tally, rejects) = import(&text, &Store::default(), OnError::Stop, 1).await;
        assert_eq!((tally.stopped_after, tally.exit()), (Some(1), Exit::Refused));
        assert_eq!(rejects, format!("{}\n", "x".repeat(41)));
    }

    #[tokio::test]
    async fn an_error_that_affects_every_row_always_stops() {
        let store = Store::default();
        let text = "a\tKEYSPACE_UNKNOWN\n".repeat(10);
        let (tally, _) = import(&text, &store, OnError::Continue, 1).await;
        assert_eq!((tally.lines, tally.exit()), (1, Exit::Refused));
    }

    #[tokio::test]
    async fn a_file_for_rejects_that_is_full_stops_the_import() {
        struct Full;
        impl Write for Full {
            fn write(&mut self, _: &[u8]) -> io::Result<usize> {
                Err(io::ErrorKind::StorageFull.into())
            }
            fn flush(&mut self) -> io::Result<()> {
                Ok(())
            }
        }
        let (store, mut tally) = (Store::default(), Tally::default());
        let (parser, mut pieces) = open("damaged\na\t1\n", RowFormat::Tsv).await;
        let options = Options {
            parser,
            window: fixed(1),
            on_error: OnError::Continue,
            empty_values: false,
            rejects: Some(&mut Full),
            progress: &Progress::new(None, Format::Json),
        };
        let put = |row| store.put(row);
        let aborted = run(&mut pieces, options, put, &mut tally).await;
        assert!(matches!(aborted, Err(Aborted::Rejects(_))), "{aborted:?}");
        assert_eq!((tally.lines, tally.written), (1, 0));
    }
}
