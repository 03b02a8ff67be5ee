//! The reads that return entries.

use bytes::Bytes;
use latitude_rpc::FromWire;
use latitude_rpc::pb::v1;
use latitude_rpc::pb::v1::command::Operation as Wire;
use latitude_types::{Aggregate, Error, Reason, Result};

use crate::api::keyspace::Keyspace;
use crate::api::run::Call;
use crate::api::scan::{self, Scan, Scanned};
use crate::model::answer::{Answer, unexpected_reply};
use crate::model::entry::{Entry, KEYS_MAX, KeyState, checked_key};

/// One page of [`Keyspace::scan_entries`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct EntryPage {
    /// The entries in scan order, up to [`Scan::limit`] and [`Scan::page_bytes`].
    pub entries: Vec<Entry>,
    /// The scan for the next page, or `None` if the scan is complete. The next page may be empty.
    pub next: Option<Scan>,
    /// The number of rows that lack a field of the scan's [filter](Scan::filter).
    pub skipped: u64,
    /// The number of rows in which a field has another type than the filter's constant.
    pub incomparable: u64,
    /// Likely mistakes in the filter.
    pub warnings: Vec<String>,
    /// Whether the entries of this page are known to be those of one moment. The next page has another moment,
    /// unless its scan [has this one](Scan::has_moment).
    pub snapshot: bool,
    /// Whether this causal scan may show a write without its dependencies. Unlike
    /// [`Receipt::not_closed`](crate::Receipt::not_closed), it needs no receipt.
    pub not_closed: bool,
}

impl EntryPage {
    fn new(Scanned { rows: entries, next, report, not_closed }: Scanned<Entry>) -> Self {
        let Aggregate { skipped, incomparable, warnings, snapshot, .. } = report;
        Self { entries, next, skipped, incomparable, warnings, snapshot, not_closed }
    }
}

/// Reads that return entries, in a keyspace of any type.
impl Keyspace {
    /// Reads a key with its expiry. The value is `None` if the key does not exist.
    ///
    /// ```no_run
    /// # async fn example(carts: latitude_client::Keyspace) -> latitude_client::Result<()> {
    /// if let Some(expiry) = carts.get_entry("7").await?.value.and_then(|cart| cart.expiry) {
    ///     println!("the cart expires in {:?}", expiry.remaining);
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn get_entry(&self, key: impl AsRef<[u8]>) -> Result<Answer<Option<Entry>>> {
        let key = checked_key(key)?;
        Ok(self.get_state(&key).await?.map(|state| state.into_entry(key)))
    }

    /// Like [`Keyspace::get_entry`], but also returns the empty value of a key that does not exist, such as a
    /// sum of 0.
    pub async fn get_state(&self, key: impl AsRef<[u8]>) -> Result<Answer<KeyState>> {
        let key = checked_key(key)?;
        if let Some(hit) = self.get_cached(&key) {
            return Ok(hit);
        }
        let get = |_: &_| Wire::Get(v1::Get { key: key.clone() });
        self.send(&Call::read("get", self, &key, &get)).await?.try_map(|result| match result {
            Some(v1::reply::Result::Get(result)) => KeyState::from_wire(result),
            _ => Err(unexpected_reply("get", false)),
        })
    }

    /// Like [`Keyspace::scan`], but also returns the expiry of each key, and whether the page is a snapshot.
    pub async fn scan_entries(&self, scan: Scan) -> Result<Answer<EntryPage>> {
        if let Some(hit) = scan.read_cached(self) {
            return Ok(hit.map(EntryPage::new));
        }
        Ok(scan::run(self, scan, Entry::of_row).await?.map(EntryPage::new))
    }

    /// Makes the nodes keep the [moment](Scan::at_one_moment) of an unfinished scan for another 60 s. `next` is the scan
    /// for its next page.
    pub async fn keep_moment(&self, next: &Scan) -> Result<()> {
        if next.has_moment() { next.touch_pin(self, true).await } else { Ok(()) }
    }

    /// Frees the [moment](Scan::at_one_moment) of a scan that stops early. `next` is the scan for its next page.
    pub async fn release_moment(&self, next: &Scan) -> Result<()> {
        if next.has_moment() { next.touch_pin(self, false).await } else { Ok(()) }
    }

    /// Reads up to 128 keys of any ranges, and returns one result for each key, in the same order.
    ///
    /// At strict and sequential, the results are those of one moment: they have all writes of a transaction
    /// or none. At causal, they include each other's dependencies unless the receipt has
    /// [`not_closed`](crate::Receipt::not_closed). At eventual, the keys are read independently.
    ///
    /// ```no_run
    /// # async fn example(accounts: latitude_client::Keyspace) -> latitude_client::Result<()> {
    /// for account in accounts.get_many(["ada/checking", "ada/savings"]).await?.value {
    ///     println!("{:?}", account.as_ref().and_then(|account| account.bytes()));
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn get_many(
        &self,
        keys: impl IntoIterator<Item: AsRef<[u8]>>,
    ) -> Result<Answer<Vec<Option<Entry>>>> {
        let keys = checked_keys(keys)?;
        Ok(self.read_many(&keys).await?.map(|states| {
            states.into_iter().zip(keys).map(|(state, key)| state.into_entry(key)).collect()
        }))
    }

    /// Like [`Keyspace::get_many`], but also returns the empty values of keys that do not exist.
    pub async fn get_states(
        &self,
        keys: impl IntoIterator<Item: AsRef<[u8]>>,
    ) -> Result<Answer<Vec<KeyState>>> {
        let keys = checked_keys(keys)?;
        self.read_many(&keys).await
    }

    async fn read_many(&self, keys: &[Bytes]) -> Result<Answer<Vec<KeyState>>> {
        let Some(first) = keys.first() else {
            return Ok(Answer::without_request(Vec::new()));
        };
        let get = |_: &_| Wire::GetMany(v1::GetMany { keys: keys.to_vec() });
        let answer = self.send(&Call::read("read of several keys", self, first, &get)).await?;
        answer.try_map(|result| match result {
            Some(v1::reply::Result::GetMany(many)) if many.results.len() == keys.len() => {
                many.results.into_iter().map(KeyState::from_wire).collect()
            }
            _ => Err(unexpected_reply("read of several keys", false)),
        })
    }
}

/// Copies the keys of one read.
fn checked_keys(keys: impl IntoIterator<Item: AsRef<[u8]>>) -> Result<Vec<Bytes>> {
    let keys = keys.into_iter().take(KEYS_MAX + 1).map(checked_key).collect::<Result<Vec<_>>>()?;
    if keys.len() > KEYS_MAX {
        let message = format!("the read has more than {KEYS_MAX} keys: split it, or use a scan");
        return Err(Error::new(Reason::BatchTooLarge, message));
    }
    Ok(keys)
}
