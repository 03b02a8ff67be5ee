//! Prints once, on stderr, why a slow command is waiting.

use std::io::Write;
use std::time::Duration;

use tokio::time::sleep;

use crate::context::Context;
use crate::message::printable;
use crate::output::Format;

/// The delay before the notice. A request to a closed port has failed with its own error by then.
const UNTOLD: Duration = Duration::from_millis(1500);

/// Runs a command. If it is slow, calls `notify` once, as soon as the reason is known.
pub(crate) async fn told<T>(
    command: impl Future<Output = T>,
    why: impl Future<Output = String>,
    say: impl FnOnce(&str),
) -> T {
    tokio::pin!(command);
    let reason = async {
        sleep(UNTOLD).await;
        why.await
    };
    tokio::select! {
        biased;
        done = &mut command => return done,
        reason = reason => say(&reason),
    }
    command.await
}

/// The reason why a command is slow: `known`, or else the error that makes its requests retry.
pub(crate) async fn why(known: Option<&'static str>, context: &Context) -> String {
    match known {
        Some(known) => known.to_string(),
        None => context.hindered().await.to_string(),
    }
}

/// Prints the notice, except with JSON output. It writes directly to stderr, because the command has borrowed
/// the `Output`.
pub(crate) fn say(why: &str, format: Format) {
    if format == Format::Text {
        // A failure to write to stderr cannot be reported.
        let _ = writeln!(std::io::stderr(), "waiting: {}", printable(why));
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    async fn said(takes_ms: u64, why: impl Future<Output = String>) -> Vec<String> {
        let mut said = Vec::new();
        let command = sleep(Duration::from_millis(takes_ms));
        told(command, why, |why| said.push(why.to_string())).await;
        said
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_command_that_takes_long_says_why_and_only_once() {
        let why = || ready("no leader".to_string());
        assert!(said(1_400, why()).await.is_empty());
        assert_eq!(said(5_000, why()).await, ["no leader"]);
        assert!(said(5_000, pending()).await.is_empty());
    }
}
