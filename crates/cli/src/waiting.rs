//! What a command waits for, said once on stderr when it takes long.

use std::io::Write;
use std::time::Duration;

use tokio::time::sleep;

use crate::context::Context;
use crate::message::printable;
use crate::output::Format;

/// After so long a person wonders. A request to where nothing listens has failed by then, and says so itself.
const UNTOLD: Duration = Duration::from_millis(1500);

/// Runs a command. If it takes long, `say` is told once why, as soon as that is known.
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

/// Why a command takes long: what it is there to wait for, or else what stands in the way of its requests.
pub(crate) async fn why(known: Option<&'static str>, context: &Context) -> String {
    match known {
        Some(known) => known.to_string(),
        None => context.hindered().await.to_string(),
    }
}

/// Tells a person. Not through the command's output, which the command is using; and programs, which read JSON, do not
/// wonder.
pub(crate) fn say(why: &str, format: Format) {
    if format == Format::Text {
        // Nothing is left to be told that stderr is gone.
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
