//! Waits for one particular node. The SDK gives up such a call after one silent attempt, which suits only a question
//! that other nodes can answer too.

use std::time::Duration;

use latitude_client::{Reason, Result};
use tokio::time::Instant;

/// An attempt that fails only after this time has timed out. An earlier failure is a refusal.
const SILENCE_MIN: Duration = Duration::from_secs(1);

/// Repeats a call for up to `timeout` while its node is silent, unless the call may have had an effect.
pub(crate) async fn while_silent<T, F>(timeout: Duration, call: impl Fn() -> F) -> Result<T>
where
    F: Future<Output = Result<T>>,
{
    let began = Instant::now();
    loop {
        let sent_at = Instant::now();
        let error = match Box::pin(call()).await {
            Err(error) if error.reason == Reason::Unreachable && !error.may_have_applied() => error,
            result => return result,
        };
        if sent_at.elapsed() < SILENCE_MIN || began.elapsed() >= timeout {
            return Err(error);
        }
    }
}

#[cfg(test)]
mod tests {
    use latitude_client::Error;
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_silent_attempt_without_effect_is_repeated_until_the_timeout() {
        for (error, attempt_ms, total_ms) in [
            (Error::new(Reason::Unreachable, "silent"), 1_000, 60_000),
            (Error::new(Reason::Unreachable, "nothing listens"), 5, 5),
            (Error::unknown(Reason::Unreachable, "the reply was lost"), 1_000, 1_000),
        ] {
            let began = Instant::now();
            let call = || async {
                sleep(Duration::from_millis(attempt_ms)).await;
                Err::<(), _>(error.clone())
            };
            while_silent(Duration::from_secs(60), call).await.unwrap_err();
            assert_eq!(began.elapsed().as_millis(), total_ms, "{error}");
        }
    }
}
