//! Prints once, on stderr, why a slow command is waiting.

use std::io::Write;
use std::time::Duration;

use tokio::time::sleep;

use crate::context::Context;
use crate::message::printable;
use crate::output::Format;

/// The delay before the notice. A request to a closed port has failed with its own error by then.
const NOTICE_AFTER: Duration = Duration::from_millis(1500);

/// Runs a command. If it is slow, calls `notify` once, as soon as the reason is known.
pub(crate) async fn with_notice<T>(
    command: impl Future<Output = T>,
    why: impl Future<Output = String>,
    notify: impl FnOnce(&str),
) -> T {
    tokio::pin!(command);
    let reason = async {
        sleep(NOTICE_AFTER).await;
        why.await
    };
    tokio::select! {
        biased;
        done = &mut command => return done,
        reason = reason => notify(&reason),
    }
    command.await
}

/// The reason why a command is slow: `known`, or else the error that makes its requests retry.
pub(crate) async fn reason(known: Option<&'static str>, context: &Context) -> String {
    match known {
        Some(known) => known.to_string(),
        None => context.hindered().await.to_string(),
    }
}

/// Prints the notice, except with JSON output. It writes directly to stderr, because the command has borrowed
/// the `Output`.
pub(crate) fn print_notice(why: &str, format: Format) {
    if format == Format::Text {
        // A failure to write to stderr cannot be reported.
        let _ = writeln!(std::io::stderr(), "waiting: {}", printable(why));
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    async fn notices(takes_ms: u64, why: impl Future<Output = String>) -> Vec<String> {
        let mut notices = Vec::new();
        let command = sleep(Duration::from_millis(takes_ms));
        with_notice(command, why, |why| notices.push(why.to_string())).await;
        notices
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_slow_command_prints_a_notice_and_only_once() {
        let why = || ready("no leader".to_string());
        assert!(notices(1_400, why()).await.is_empty());
        assert_eq!(notices(5_000, why()).await, ["no leader"]);
        assert!(notices(5_000, pending()).await.is_empty());
    }
}
