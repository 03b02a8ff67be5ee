//! Read-modify-write of a register.

use std::time::Duration;

use bytes::Bytes;
use latitude_types::{Error, Level, Reason, Result};
use tokio::time::{Instant, sleep};

use crate::api::keyspace::Keyspace;
use crate::model::answer::Answer;
use crate::model::operation::Expected;

/// The first and the longest pause after a conflict.
const PAUSE: (Duration, Duration) = (Duration::from_millis(2), Duration::from_millis(100));

impl Keyspace {
    /// Replaces the value of a register with the result of `change`, and returns it. `None` stands for a key
    /// that does not exist.
    ///
    /// It reads and writes at level strict. After a concurrent write, it calls `change` again with the new value,
    /// until the handle's timeout. The key gets the TTL of the handle, unless the handle
    /// [keeps its expiry](Keyspace::keeping_expiry).
    ///
    /// ```no_run
    /// # async fn example(notes: latitude_client::Keyspace) -> latitude_client::Result<()> {
    /// notes.update("log", |old| Some([old.unwrap_or_default(), b"a line\n"].concat().into())).await?;
    /// # Ok(()) }
    /// ```
    pub async fn update(
        &self,
        key: impl AsRef<[u8]>,
        mut change: impl FnMut(Option<&[u8]>) -> Option<Bytes>,
    ) -> Result<Answer<Option<Bytes>>> {
        self.try_update(key, |old| std::future::ready(Ok(change(old.as_deref())))).await
    }

    /// Like [`Keyspace::update`], with an asynchronous function. If that fails, nothing is written.
    pub async fn try_update<E: From<Error>, F: Future<Output = Result<Option<Bytes>, E>>>(
        &self,
        key: impl AsRef<[u8]>,
        mut change: impl FnMut(Option<Bytes>) -> F,
    ) -> Result<Answer<Option<Bytes>>, E> {
        let mut strict = self.for_checked_call().with_level(Level::Strict).with_accept([]);
        let (key, deadline, mut pause) = (key.as_ref(), self.deadline(Instant::now()), PAUSE.0);
        loop {
            let old = strict.get(key).await?.value;
            let expected =
                old.as_ref().map_or(Expected::Absent, |old| Expected::Version(old.version));
            let new = change(old.map(|old| old.bytes)).await?;
            let answer = strict.compare_and_set(key, expected, new.clone()).await?;
            if answer.value.is_applied() {
                return Ok(answer.map(|_| new));
            }
            if Instant::now() >= deadline {
                let message = "other writes changed the key during every attempt of the update: retry, or use a \
                               counter, a set or a map";
                return Err(Error::new(Reason::DeadlineExceeded, message).into());
            }
            strict.note_conflict();
            sleep(self.client().inner.jittered(pause, PAUSE.1)).await;
            pause = PAUSE.1.min(pause * 2);
        }
    }
}
