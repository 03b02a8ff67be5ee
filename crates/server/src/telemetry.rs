//! The log of the process: lines on stderr, as text or as JSON.

mod log_writer;

use std::backtrace::{Backtrace, BacktraceStatus};
use std::fmt;
use std::io::{self, IsTerminal};
use std::str::FromStr;
use std::sync::OnceLock;

use anyhow::anyhow;
use serde::{Deserialize, Serialize};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Registry, reload};

use self::log_writer::LogWriter;

/// The writer for this process's log lines.
static WRITER: OnceLock<LogWriter> = OnceLock::new();
/// Replaces the filter of the installed logger.
static FILTER: OnceLock<reload::Handle<EnvFilter, Registry>> = OnceLock::new();

/// The format of log lines.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize, Serialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum LogFormat {
    /// Plain text, in color on a terminal.
    Text,
    /// One JSON object per line.
    Json,
}

impl fmt::Display for LogFormat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Text => "text",
            Self::Json => "json",
        })
    }
}

/// The log filter: a level, and levels for single modules (`info,latitude_node=debug`).
///
/// A level alone applies to Latitude's crates. Libraries log at `warn`, and openraft at `error`: a node has thousands
/// of Raft groups, and each would log every failed message to a dead peer. The access log stays at `info`
/// unless the filter names it.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct LogFilter(String);

impl LogFilter {
    const LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];

    /// These modules log an error for each message to a group that has stopped, even after a clean stop. Their callers
    /// receive that error, and other modules log the cause of a failure.
    const SILENCED: &str = "openraft::raft::raft_inner=off,openraft::raft::stream_append=off,openraft::core::heartbeat=off";

    /// The target of the access log.
    const ACCESS: &str = "latitude_access";

    fn env_filter(&self) -> Result<EnvFilter, tracing_subscriber::filter::ParseError> {
        let directives = match self.0.as_str() {
            level @ ("info" | "debug" | "trace") => {
                format!("warn,openraft=error,latitude={level},{}", Self::SILENCED)
            }
            level @ ("error" | "warn") => format!("{level},{}", Self::SILENCED),
            directives => directives.to_owned(),
        };
        let names_access = |directive: &str| directive.split('=').next() == Some(Self::ACCESS);
        match self.0.split(',').any(names_access) {
            true => EnvFilter::try_new(directives),
            false => EnvFilter::try_new(format!("{directives},{}=info", Self::ACCESS)),
        }
    }
}

impl Default for LogFilter {
    fn default() -> Self {
        Self("info".to_string())
    }
}

impl fmt::Display for LogFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The error for an invalid log filter.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is not a log level: use off, error, warn, info, debug or trace, or levels per module, like info,latitude_node=debug"
)]
pub(crate) struct ParseLogFilterError(String);

impl FromStr for LogFilter {
    type Err = ParseLogFilterError;

    fn from_str(text: &str) -> Result<Self, ParseLogFilterError> {
        // `EnvFilter` would read a misspelt level as a module name. It also panics on some non-ASCII letters, which no
        // module name has.
        let spelt = text.is_ascii()
            && text.split(',').all(|directive| {
                let level = directive.rsplit_once('=').map_or(directive, |(_, level)| level);
                Self::LEVELS.contains(&level)
            });
        let filter = Self(text.to_string());
        if spelt && filter.env_filter().is_ok() {
            Ok(filter)
        } else {
            Err(ParseLogFilterError(filter.0))
        }
    }
}

impl TryFrom<String> for LogFilter {
    type Error = ParseLogFilterError;

    fn try_from(text: String) -> Result<Self, ParseLogFilterError> {
        text.parse()
    }
}

impl From<LogFilter> for String {
    fn from(filter: LogFilter) -> Self {
        filter.0
    }
}

/// Installs the global logger, which writes to stderr. Fails if one is installed already.
pub(crate) fn init(format: LogFormat, filter: &LogFilter) -> anyhow::Result<()> {
    let writer = WRITER.get_or_init(|| LogWriter::start(io::stderr()));
    let (filter, handle) = reload::Layer::new(filter.env_filter()?);
    FILTER.get_or_init(|| handle);
    let filtered = tracing_subscriber::registry().with(filter);
    let lines = tracing_subscriber::fmt::layer()
        .with_writer(|| writer.clone())
        .with_ansi(io::stderr().is_terminal());
    let installed = match format {
        LogFormat::Text => filtered.with(lines).try_init(),
        LogFormat::Json => filtered.with(lines.json().flatten_event(true)).try_init(),
    };
    installed.map_err(|error| anyhow!("the log cannot be set up: {error}"))
}

/// Replaces the filter of the logger.
pub(crate) fn set_filter(filter: &LogFilter) -> anyhow::Result<()> {
    let handle = FILTER.get().ok_or_else(|| anyhow!("the log is not set up"))?;
    Ok(handle.reload(filter.env_filter()?)?)
}

/// Waits until the queued lines are written, or for a short timeout.
pub(crate) fn flush() {
    if let Some(writer) = WRITER.get() {
        writer.flush_lines();
    }
}

/// Makes a panic on any thread log its message and abort the process. Otherwise tokio would end only the
/// task, and the node would continue without it. The store recovers as after any crash.
pub(crate) fn abort_on_panic() {
    std::panic::set_hook(Box::new(|panic| {
        let reason = panic.payload_as_str().unwrap_or("no message");
        let at = panic.location().map(ToString::to_string);
        let backtrace = Backtrace::capture();
        let backtrace = (backtrace.status() == BacktraceStatus::Captured).then_some(backtrace);
        let backtrace = backtrace.map(tracing::field::display);
        let task = latitude_node::current_task_name();
        tracing::error!(
            reason,
            task,
            at,
            backtrace,
            "the node stops: a task panicked, which is a bug"
        );
        flush();
        std::process::abort();
    }));
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;
    use std::process::Command;

    use super::*;

    /// The test runs itself in a second process, which panics.
    #[tokio::test]
    async fn a_background_task_that_panics_kills_the_process_with_its_reason() {
        const IS_CHILD: &str = "LATITUDE_TEST_PANICS";
        if std::env::var_os(IS_CHILD).is_some() {
            init(LogFormat::Text, &LogFilter::default()).unwrap();
            abort_on_panic();
            let _ = tokio::spawn(async { panic!("the planner gave up") }).await;
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        let mut child = Command::new(std::env::current_exe().unwrap());
        child.arg("a_background_task_that_panics").env(IS_CHILD, "1").current_dir(&dir);
        let ended = child.output().unwrap();
        let log = String::from_utf8_lossy(&ended.stderr);
        assert_eq!(ended.status.signal(), Some(rustix::process::Signal::ABORT.as_raw()), "{log}");
        assert!(log.contains("the planner gave up") && log.contains("telemetry.rs"), "{log}");
    }

    #[test]
    fn levels_and_module_levels_are_filters() {
        for text in ["off", "info", "trace", "info,latitude_node=debug", "warn,openraft::core=info"]
        {
            assert_eq!(text.parse(), Ok(LogFilter(text.into())), "{text}");
        }
    }

    /// `EnvFilter` panics on this input.
    #[test]
    fn non_ascii_filters_are_rejected() {
        let text = "\u{2028}in1Fo.laTi0ud\u{1f}née=debug";
        assert_eq!(text.parse::<LogFilter>(), Err(ParseLogFilterError(text.into())));
    }

    #[test]
    fn a_misspelt_level_is_refused() {
        for text in ["", "inof", "INFO ", "info,", "latitude_node=loud", "latitude_node"] {
            assert_eq!(text.parse::<LogFilter>(), Err(ParseLogFilterError(text.into())), "{text}");
        }
    }

    #[test]
    fn a_failed_group_is_logged_but_a_message_to_a_stopped_one_is_not() {
        use tracing::{Level, enabled};
        for level in ["error", "warn", "info"] {
            let filter = LogFilter(level.into()).env_filter().unwrap();
            tracing::subscriber::with_default(tracing_subscriber::registry().with(filter), || {
                assert!(enabled!(target: "openraft::core::raft_core", Level::ERROR));
                assert!(!enabled!(target: "openraft::raft::raft_inner", Level::ERROR));
                assert!(!enabled!(target: "openraft::raft::stream_append", Level::ERROR));
            });
        }
    }

    #[test]
    fn only_a_filter_that_names_the_access_log_changes_its_level() {
        use tracing::{Level, enabled};
        for (text, levels) in [
            ("off", (true, false)),
            ("warn", (true, false)),
            ("debug", (true, false)),
            ("info,latitude=error", (true, false)),
            ("info,latitude_access=off", (false, false)),
            ("warn,latitude_access=debug", (true, true)),
        ] {
            let filter = LogFilter(text.into()).env_filter().unwrap();
            tracing::subscriber::with_default(tracing_subscriber::registry().with(filter), || {
                let info = enabled!(target: LogFilter::ACCESS, Level::INFO);
                let debug = enabled!(target: LogFilter::ACCESS, Level::DEBUG);
                assert_eq!((info, debug), levels, "{text}");
            });
        }
    }

    #[test]
    fn a_level_alone_leaves_the_libraries_at_warn() {
        let printed = LogFilter("debug".into()).env_filter().unwrap().to_string();
        assert!(printed.contains("latitude=debug") && printed.contains("warn"), "{printed}");
    }
}
