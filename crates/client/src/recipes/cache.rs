//! Starts a [near cache](crate::api::cache), and keeps it current.

mod feed;

use std::sync::Arc;

use latitude_types::{KeySpan, Level, Result};
use parking_lot::Mutex;

use crate::api::cache::{Cache, Content};
use crate::api::keyspace::Keyspace;
use crate::api::scan::Scan;
use crate::model::receipt::{Receipt, ReceiptDetail};
use crate::model::typed::TypedValue;

const BYTES_DEFAULT: usize = 64 << 20;

impl Keyspace {
    /// Loads all keys with a prefix into memory, and returns a handle that reads them from there. The limit is
    /// 64 MiB.
    ///
    /// Gets and forward scans below level strict hit if that keeps the guarantees of their level, and if the cache
    /// is at most 5 s stale, or as set with [`Keyspace::with_max_staleness`]. All other operations go to a node.
    /// After a write, or a read of something newer, a session misses for a few hundred milliseconds. So give each
    /// user of a server a session of their own.
    ///
    /// ```no_run
    /// # async fn example(settings: latitude_client::Keyspace) -> latitude_client::Result<()> {
    /// let flags = settings.with_level(latitude_client::Level::Causal).cached("flags/").await?;
    /// let is_dark = flags.get("flags/dark-mode").await?.value.is_some();
    /// # Ok(()) }
    /// ```
    pub async fn cached(&self, prefix: impl AsRef<[u8]>) -> Result<Self> {
        self.cached_within(prefix, BYTES_DEFAULT).await
    }

    /// Like [`Keyspace::cached`], with another limit. A larger prefix fails with
    /// [`Reason::ValueTooLarge`](crate::Reason::ValueTooLarge). If it grows beyond the limit later, the cache ends,
    /// and all reads go to nodes.
    pub async fn cached_within(&self, prefix: impl AsRef<[u8]>, bytes_max: usize) -> Result<Self> {
        let (prefix, plain) = (prefix.as_ref(), self.clone().with_cache(None).pinned());
        let probe = plain
            .clone()
            .with_level(Level::Eventual)
            .with_accept([])
            .with_receipt(ReceiptDetail::Short);
        let absent = match probe.get_any([prefix, &[0]].concat()).await?.value.value {
            TypedValue::Register(_) => TypedValue::Register(None),
            TypedValue::Counter(_) => TypedValue::Counter(0),
            TypedValue::Set(_) => TypedValue::Set(Vec::new()),
            TypedValue::Map(_) => TypedValue::Map(Vec::new()),
            TypedValue::Flag(_) => TypedValue::Flag(false),
            TypedValue::Siblings(_) => TypedValue::Siblings(Default::default()),
        };
        let route = Scan::prefix(prefix).first_route(&plain).await?;
        let receipt = Receipt::of_cache(route.keyspace);
        let content = Arc::new(Mutex::new(Content {
            default_level: route.default_level,
            ..Content::default()
        }));
        let task = feed::start(plain, prefix, bytes_max, Arc::clone(&content)).await?;
        let cache = Cache { span: KeySpan::prefix(prefix), absent, receipt, content, task };
        Ok(self.clone().with_cache(Some(Arc::new(cache))))
    }
}
