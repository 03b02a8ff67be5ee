//! The clients of a bucket. They distinguish a slow link from a dead server.
//!
//! A download or a small request fails when no byte arrives for the timeout. The library does not report the progress
//! of an upload, so a large one has no such timeout. It fails in these cases:
//!
//! | failure | detected by |
//! | --- | --- |
//! | the connection stops moving bytes | the kernel: on Linux, the HTTP client sets `TCP_USER_TIMEOUT` to 30 s |
//! | the server stops replying | a small request beside the upload |
//! | the server ignores only this request | the time that the file would take at [`BYTES_PER_SECOND_MIN`] |

pub(crate) mod causes;
pub(crate) mod variables;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::client::{HttpError, HttpErrorKind};
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{
    ClientConfigKey, ObjectStore, ObjectStoreExt, PutMode, PutPayload, PutResult, RetryConfig,
};
use tokio::time::sleep;

use crate::{Error, Result};

/// A larger file needs the [`Uploader`].
pub(crate) const SMALL_FILE_LEN: usize = 64 << 10;
/// 64 kbit/s.
const BYTES_PER_SECOND_MIN: u64 = 8_000;
/// A silent or interrupted request is sent this many times, because the fault may be in its connection.
const ATTEMPTS: u32 = 3;
/// A timeout that never passes. The library cannot turn one off and keep the other settings from the environment.
const NEVER: Duration = Duration::from_secs(30 * 24 * 3600);

/// Writes large files to a bucket.
#[derive(Clone, Debug)]
pub(crate) struct Uploader {
    untimed: Arc<dyn ObjectStore>,
    timed: Arc<dyn ObjectStore>,
    timeout: Duration,
}

/// Opens `BUCKET/PREFIX`. Returns the client for all requests except large uploads, and the one for those.
pub(crate) fn open(
    builder: &AmazonS3Builder,
    path: &str,
    instance_credentials: bool,
    timeout: Duration,
) -> Result<(Arc<dyn ObjectStore>, Uploader)> {
    let refused = |why: &dyn fmt::Display| Error::Refused(format!("cannot use the bucket: {why}"));
    let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
    if bucket.is_empty() || !bucket.chars().all(is_allowed) {
        return Err(refused(&"write s3://BUCKET/PREFIX, and put the endpoint into AWS_ENDPOINT"));
    }
    if !instance_credentials && builder.get_config_value(&AmazonS3ConfigKey::AccessKeyId).is_none()
    {
        return Err(refused(
            &"there are no credentials. Set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or pass \
              --instance-credentials to use the role of this machine",
        ));
    }
    let prefix = Path::parse(prefix).map_err(|error| refused(&error))?;
    let client = |silence: Duration| -> Result<Arc<dyn ObjectStore>> {
        let retry = RetryConfig { retry_timeout: silence * ATTEMPTS, ..RetryConfig::default() };
        let mut builder = builder.clone().with_bucket_name(bucket).with_retry(retry);
        // Some servers cannot delete several files in one request.
        builder = builder.with_config(AmazonS3ConfigKey::DisableBulkDelete, "true");
        for (key, time) in
            [(ClientConfigKey::Timeout, NEVER), (ClientConfigKey::ReadTimeout, silence)]
        {
            builder = builder
                .with_config(AmazonS3ConfigKey::Client(key), format!("{}ms", time.as_millis()));
        }
        let store = builder.build().map_err(|error| refused(&causes::describe(&error)))?;
        Ok(Arc::new(PrefixStore::new(store, prefix.clone())))
    };
    let timed = client(timeout.min(NEVER))?;
    Ok((Arc::clone(&timed), Uploader { untimed: client(NEVER)?, timed, timeout }))
}

/// Sends a request again if it or its reply is lost. The library does not do that for a conditional write, a delete,
/// or the body of a listing. The caller must accept that the lost attempt has taken effect.
pub(crate) async fn repeated<T, F>(request: impl Fn() -> F) -> object_store::Result<T>
where
    F: Future<Output = object_store::Result<T>>,
{
    for _ in 1..ATTEMPTS {
        match request().await {
            Err(error) if causes::is_lost_once(&error) => {}
            result => return result,
        }
    }
    request().await
}

impl Uploader {
    /// Writes a file. `probe` is a small file that need not exist.
    pub(crate) async fn put(
        &self,
        path: &Path,
        content: PutPayload,
        mode: PutMode,
        probe: &Path,
    ) -> object_store::Result<PutResult> {
        let transfer = Duration::from_secs(content.content_length() as u64 / BYTES_PER_SECOND_MIN);
        let limit = self.timeout.saturating_add(transfer);
        tokio::select! {
            biased;
            written = self.untimed.put_opts(path, content, mode.into()) => written,
            error = self.failure(probe) => Err(error),
            () = sleep(limit) => {
                let cause = format!("the upload has not ended after {limit:?}").into();
                let source = HttpError::new_boxed(HttpErrorKind::Timeout, cause).into();
                Err(object_store::Error::Generic { store: "S3", source })
            }
        }
    }

    /// Resolves when the server no longer serves small requests.
    async fn failure(&self, probe: &Path) -> object_store::Error {
        loop {
            sleep(self.timeout).await;
            match self.timed.get(probe).await {
                Ok(_) | Err(object_store::Error::NotFound { .. }) => {}
                Err(error) => return error,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use object_store::memory::InMemory;
    use object_store::throttle::{ThrottleConfig, ThrottledStore};

    use super::*;

    #[test]
    fn a_bucket_without_credentials_is_refused_before_any_request() {
        let error = open(&AmazonS3Builder::new(), "backups/a", false, NEVER).unwrap_err();
        assert!(error.to_string().contains("--instance-credentials"), "{error}");
    }

    #[tokio::test]
    async fn an_upload_that_a_live_server_ignores_ends() {
        let ignores_puts = ThrottleConfig { wait_put_per_call: NEVER, ..ThrottleConfig::default() };
        let timed: Arc<dyn ObjectStore> =
            Arc::new(ThrottledStore::new(InMemory::new(), ignores_puts));
        let uploader =
            Uploader { untimed: Arc::clone(&timed), timed, timeout: Duration::from_millis(100) };
        let (path, content) = (Path::from("file"), vec![0u8; 8_000]);
        let error = uploader.put(&path, content.into(), PutMode::Create, &path).await.unwrap_err();
        assert!(error.to_string().contains("has not ended after 1.1s"), "{error}");
        assert!(causes::is_lost_once(&error), "the upload must be repeated");
    }
}
