//! `latitude-checker [--level LEVEL] [--check CHECK] FILE...` checks recorded histories.
//!
//! Without `--check`, it checks a history against a consistency level:
//! - `strict` (the default): every register, counter and list is linearizable, and its versions never
//!   decrease.
//! - `sequential`: the whole store is sequentially consistent.
//! - `causal`: the whole store is causally convergent, over operations of all levels.
//!
//! With `--check`, it checks one guarantee: `sessions` (the four session guarantees), `counter`, `set`,
//! `durability` (the final reads reflect every acknowledged write) or `convergence` (the final reads are the
//! same on all nodes). `--level` then sets the level of operations that have none, and may be `eventual`.
//!
//! The exit status is 0 if every file passes, and 1 if any file has a violation. Otherwise it is 2: a file
//! could not be read or checked, or the arguments are invalid.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::BufReader;
use std::process::ExitCode;

use latitude_checker::history::Operation;
use latitude_checker::linearizable::{self, Budget, monitor};
use latitude_checker::promise::{Report, Verdict};
use latitude_checker::{History, Level};
use latitude_checker::{causal, convergence, counter, durability, sequential, sessions, set};

const USAGE: &str = "\
usage: latitude-checker [--level strict|sequential|causal] FILE...
       latitude-checker [--level strict|sequential|causal|eventual]
                        --check sessions|counter|set|durability|convergence FILE...";

fn main() -> ExitCode {
    let Some((options, files)) = arguments(std::env::args_os().skip(1)) else {
        eprintln!("{USAGE}");
        return ExitCode::from(UNKNOWN);
    };
    let mut worst = HOLDS;
    for file in files {
        let (status, text) = verify(options, &file);
        print_verdict(&format!("{}: {text}", file.to_string_lossy()));
        // A violation takes precedence over a file that could not be checked.
        if worst != VIOLATION && status != HOLDS {
            worst = status;
        }
    }
    ExitCode::from(worst)
}

const HOLDS: u8 = 0;
const VIOLATION: u8 = 1;
const UNKNOWN: u8 = 2;

/// The command-line options.
#[derive(Clone, Copy)]
struct Options {
    /// `None` selects the check's default level.
    level: Option<Level>,
    /// `None` checks the consistency level instead of a single guarantee.
    check: Option<Check>,
}

/// A single guarantee to check.
#[derive(Clone, Copy)]
enum Check {
    Sessions,
    Counter,
    Set,
    Durability,
    Convergence,
}

impl Check {
    fn of(name: &str) -> Option<Self> {
        Some(match name {
            "sessions" => Self::Sessions,
            "counter" => Self::Counter,
            "set" => Self::Set,
            "durability" => Self::Durability,
            "convergence" => Self::Convergence,
            _ => return None,
        })
    }

    fn name(self) -> &'static str {
        match self {
            Self::Sessions => "sessions",
            Self::Counter => "counter",
            Self::Set => "set",
            Self::Durability => "durability",
            Self::Convergence => "convergence",
        }
    }
}

/// Parses the arguments into options and files. Returns `None` if they are invalid.
fn arguments(arguments: impl Iterator<Item = OsString>) -> Option<(Options, Vec<OsString>)> {
    let (mut options, mut files) = (Options { level: None, check: None }, Vec::new());
    let mut arguments = arguments;
    while let Some(argument) = arguments.next() {
        if argument == "--level" {
            options.level = Some(arguments.next()?.to_str()?.parse().ok()?);
        } else if argument == "--check" {
            options.check = Some(Check::of(arguments.next()?.to_str()?)?);
        } else if argument.to_string_lossy().starts_with("--") {
            return None;
        } else {
            files.push(argument);
        }
    }
    // The eventual level alone guarantees nothing that could be checked.
    let nothing = options.level == Some(Level::Eventual) && options.check.is_none();
    (!files.is_empty() && !nothing).then_some((options, files))
}

fn verify(options: Options, file: &OsStr) -> (u8, String) {
    let history = match File::open(file) {
        Ok(opened) => History::read(BufReader::new(opened)),
        Err(error) => return (UNKNOWN, format!("unreadable: {error}")),
    };
    let operations = match history {
        Ok(history) => history.operations(),
        Err(error) => return (UNKNOWN, format!("unreadable: {error}")),
    };
    let level = options.level.unwrap_or(Level::Strict);
    match (options.check, level) {
        (Some(check), _) => verify_promise(&operations, check, options.level),
        (None, Level::Strict) => verify_strict(&operations),
        (None, Level::Sequential) => verify_sequential(&operations),
        (None, Level::Causal | Level::Eventual) => verify_causal(&operations),
    }
}

fn verify_promise(operations: &[Operation], check: Check, level: Option<Level>) -> (u8, String) {
    let strict = level.unwrap_or(Level::Strict);
    let report: Report = match check {
        // The session guarantees are parts of causal consistency.
        Check::Sessions => sessions::check_operations(operations, level.unwrap_or(Level::Causal)),
        Check::Counter => counter::check_operations(operations, strict),
        Check::Set => set::check_operations(operations, strict),
        Check::Durability => durability::check_operations(operations, strict),
        Check::Convergence => convergence::check_operations(operations),
    };
    let status = match report.verdict {
        Verdict::Violation(_) => VIOLATION,
        Verdict::Kept => HOLDS,
        Verdict::Unknown(_) => UNKNOWN,
    };
    (status, format!("{}: {}: {}", report.counts, check.name(), report.verdict))
}

fn verify_causal(operations: &[Operation]) -> (u8, String) {
    use causal::{Budget, Verdict};
    let report = causal::check_operations(operations, Budget::default());
    let status = match report.verdict {
        Verdict::Violation(..) => VIOLATION,
        Verdict::Causal => HOLDS,
        Verdict::Unknown(_) => UNKNOWN,
    };
    (status, format!("{}: {}", report.counts, report.verdict))
}

fn verify_strict(operations: &[Operation]) -> (u8, String) {
    use linearizable::Verdict;
    let report = linearizable::check_operations(operations, Budget::default());
    let text = format!("{}: {}", report.counts, report.verdict);
    match (report.verdict, monitor::check(operations)) {
        (Verdict::Violation(_), _) => (VIOLATION, text),
        (_, Some(violation)) => (VIOLATION, format!("{text}, but\n{violation}")),
        (Verdict::Linearizable, None) => (HOLDS, text),
        (Verdict::Unknown { .. }, None) => (UNKNOWN, text),
    }
}

fn verify_sequential(operations: &[Operation]) -> (u8, String) {
    use sequential::Verdict;
    let report = sequential::check_operations(operations, Budget::default());
    let status = match report.verdict {
        Verdict::Violation(_) => VIOLATION,
        Verdict::Sequential => HOLDS,
        Verdict::Unknown(_) => UNKNOWN,
    };
    (status, format!("{}: {report}", report.counts))
}

#[expect(clippy::print_stdout, reason = "the verdict is this program's output")]
fn print_verdict(text: &str) {
    println!("{text}");
}
