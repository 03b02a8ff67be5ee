//! Scans in transactions. Each range reports the span that it has read and a mark, which become a condition of the
//! commit. So the commit also fails if a key has appeared in the span.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use latitude_rpc::FromWire;
use latitude_rpc::pb::v1;
use latitude_types::{CommitTimestamp, Error, KeySpan, Reason, Result, Timestamp, WriteTime};
use tokio::time::Instant;

use super::{Address, Buffer, Reading, Tx};
use crate::api::commit::Commit;
use crate::api::keyspace::Keyspace;
use crate::api::scan::{PartKind, Scan, successor};
use crate::model::answer::unexpected_reply;
use crate::model::entry::{Entry, EntryValue, Row};
use crate::model::typed::TypedValue;

/// The most rows and bytes that one scan reads. A range checks no more than these at the commit.
const ROWS_MAX: usize = 10_000;
const BYTES_MAX: usize = 4 << 20;

/// The buffered puts and deletes in a span.
type OwnWrites = Vec<(Bytes, Option<Bytes>)>;

/// A span that a transaction has read from one range.
#[derive(Debug)]
pub(super) struct Scanned {
    keyspace: String,
    keyspace_id: u32,
    keys: KeySpan,
    mark: u64,
}

impl Tx {
    /// Reads all keys of a scan, or the first ones up to its [limit](Scan::limit). The function runs again if another
    /// client changes, adds or deletes a key among them.
    ///
    /// The result includes this transaction's earlier puts and deletes of registers. Their entries have a zero version
    /// and no expiry. The scan fails if its span has any other write of this transaction, if it has a filter, or if
    /// it reads more than 10,000 rows or 4 MiB.
    ///
    /// ```no_run
    /// # async fn example(rooms: &latitude_client::Keyspace) -> latitude_client::Result<()> {
    /// use latitude_client::{Scan, key};
    ///
    /// rooms.transaction(|tx| async move {
    ///     if tx.scan(rooms, Scan::prefix(key!(7, "05-01"))).await?.is_empty() {
    ///         tx.put(rooms, key!(7, "05-01", "ada"), "two beds");
    ///     }
    ///     Ok(())
    /// }).await?;
    /// # Ok(()) }
    /// ```
    pub async fn scan(&self, keyspace: &Keyspace, scan: Scan) -> Result<Vec<Entry>> {
        let _reading = Reading::begin(&self.buffer)?;
        if scan.has_filter() {
            let message = "a scan in a function cannot have a filter: filter its entries instead";
            return Err(Error::new(Reason::ArgumentInvalid, message));
        }
        let Some(scan) = scan.narrowed()? else { return Ok(Vec::new()) };
        let own = self.buffer.lock().writes_in(keyspace, &scan)?;
        self.handle.client().check_same_cluster(keyspace.client()).await?;
        if let Some(moment) = &self.moment {
            let keys = scan.key_span()?;
            moment.abandon_if(|written| written.has_key_in(keyspace.full_name(), &keys));
        }

        // Each buffered delete hides at most one stored row, so this many rows fill the limit.
        let limit = scan.row_limit().unwrap_or(usize::MAX);
        let wanted = limit.saturating_add(own.iter().filter(|(_, value)| value.is_none()).count());
        let reader = self.reader(keyspace).pinned();
        let kind = if self.has_commit() { PartKind::Marked } else { PartKind::Ordinary };
        let (stored, spans) = Box::pin(read_stored(&reader, &scan, kind, wanted)).await?;
        if let Some((key, _)) = own.first() {
            let sample = stored.first().filter(|_| scan.has_values());
            Box::pin(check_register(&reader, key, sample)).await?;
        }

        let mut entries = merge(stored, own, &scan);
        entries.truncate(limit);
        // Keys behind the last entry of a full result cannot change it.
        let decisive = match entries.get(limit - 1) {
            Some(last) => keys_up_to(&last.key, &scan),
            None => KeySpan::all(),
        };
        let mut buffer = self.buffer.lock();
        buffer.check_open()?;
        let narrow =
            |span: Scanned| Some(Scanned { keys: span.keys.intersection(&decisive)?, ..span });
        buffer.require(spans.into_iter().filter_map(narrow).collect());
        if scan.has_values() {
            buffer.remember(keyspace, &entries);
        }
        Ok(entries)
    }
}

/// Reads the first `wanted` rows, and the spans that the replies cover.
async fn read_stored(
    reader: &Keyspace,
    scan: &Scan,
    kind: PartKind,
    wanted: usize,
) -> Result<(Vec<Entry>, Vec<Scanned>)> {
    let (mut entries, mut spans, mut bytes) = (Vec::new(), Vec::new(), 0);
    let mut next = Some(scan.clone());
    while let Some(rest) = next.filter(|_| entries.len() < wanted) {
        let rows = wanted.min(ROWS_MAX + 1) - entries.len();
        let (_, page, following) = rest.read_part(reader, kind, rows, None, Instant::now()).await?;
        if following.as_ref() == Some(&rest) {
            return Err(unexpected_reply("scan", false));
        }
        for row in page.rows {
            let expiry = row.expiry;
            let entry = Entry::of_row(Row::from_wire(row)?, expiry)?;
            bytes += entry.size();
            entries.push(entry);
        }
        check_size(entries.len(), bytes)?;
        for v1::SpanMark { start, end, mark, keyspace_id } in page.marks {
            let keys = KeySpan::from_wire((&start, end.as_ref()))?;
            spans.push(Scanned { keyspace: reader.name().into(), keyspace_id, keys, mark });
        }
        next = following;
    }
    Ok((entries, spans))
}

fn check_size(rows: usize, bytes: usize) -> Result<()> {
    if rows <= ROWS_MAX && bytes <= BYTES_MAX {
        return Ok(());
    }
    let message = format!(
        "the transaction's scan has reached {rows} rows and {bytes} bytes, and the limits are {ROWS_MAX} and \
         {BYTES_MAX}: scan fewer keys"
    );
    Err(Error::new(Reason::BatchTooLarge, message))
}

/// Checks that a written key is a register, because other types have puts and deletes too. Any entry shows the type.
async fn check_register(reader: &Keyspace, key: &Bytes, sample: Option<&Entry>) -> Result<()> {
    let is_register = match sample {
        Some(entry) => entry.bytes().is_some(),
        None => {
            let states = reader.get_states([key.clone()]).await?.value;
            matches!(states[0].held.value, TypedValue::Register(_))
        }
    };
    if is_register { Ok(()) } else { Err(Address::new(reader, key).read_after_write()) }
}

/// Applies the buffered writes to the stored entries, and returns the result in the order of the scan.
fn merge(stored: Vec<Entry>, own: OwnWrites, scan: &Scan) -> Vec<Entry> {
    let mut by_key: BTreeMap<_, _> =
        stored.into_iter().map(|entry| (entry.key.to_vec(), entry)).collect();
    for (key, value) in own {
        let Some(value) = value else {
            by_key.remove(&key[..]);
            continue;
        };
        let value = EntryValue::Register(if scan.has_values() { value } else { Bytes::new() });
        let version = WriteTime::of_log_write(CommitTimestamp::ZERO, 0);
        by_key.insert(
            key.to_vec(),
            Entry {
                key,
                value,
                version,
                expiry: None,
                changed: Timestamp::ZERO,
                exact_counter: None,
            },
        );
    }
    let entries = by_key.into_values();
    if scan.is_reverse() { entries.rev().collect() } else { entries.collect() }
}

/// A key, and all keys before it in the order of the scan.
fn keys_up_to(key: &[u8], scan: &Scan) -> KeySpan {
    let keys = match scan.is_reverse() {
        true => KeySpan::new(key, None),
        false => KeySpan::new(b"", Some(&successor(key)[..])),
    };
    keys.expect("the span has the key")
}

impl Buffer {
    /// The writes that can affect the result of a scan. Once puts fill its limit, further ones cannot.
    fn writes_in(&self, keyspace: &Keyspace, scan: &Scan) -> Result<OwnWrites> {
        let (name, keys) = (keyspace.full_name(), scan.key_span()?);
        let mut inside = self
            .writes
            .iter()
            .filter(|(address, _)| address.keyspace == name && keys.contains(&address.key));
        let (mut own, mut puts) = (Vec::new(), 0);
        while Some(puts) != scan.row_limit() {
            let next = if scan.is_reverse() { inside.next_back() } else { inside.next() };
            let Some((address, write)) = next else { break };
            let Some(TypedValue::Register(value)) = &write.register else {
                return Err(address.read_after_write());
            };
            puts += usize::from(value.is_some());
            own.push((address.key.clone(), value.clone()));
        }
        Ok(own)
    }

    /// Keeps the values that a scan returns for later reads. The conditions on its spans protect them.
    fn remember(&mut self, keyspace: &Keyspace, entries: &[Entry]) {
        for entry in entries {
            let address = Address::new(keyspace, &entry.key);
            self.reads.entry(address).or_insert_with(|| match &entry.value {
                EntryValue::Register(bytes) => TypedValue::Register(Some(bytes.clone())),
                EntryValue::Typed(typed) => typed.clone(),
            });
        }
    }

    /// Adds the conditions of one scan, except those that an earlier scan implies. So a repeated scan does not count
    /// against the limits. The spans of one scan are disjoint, and are not compared with each other.
    fn require(&mut self, mut spans: Vec<Scanned>) {
        spans.retain(|span| !self.spans.iter().any(|earlier| earlier.implies(span)));
        self.spans.extend(spans);
    }
}

impl Scanned {
    pub(super) fn contains(&self, address: &Address) -> bool {
        self.keyspace == address.keyspace && self.keys.contains(&address.key)
    }

    pub(super) fn add_to(&self, commit: Commit) -> Commit {
        let mark = v1::SpanMark {
            start: Bytes::copy_from_slice(self.keys.start()),
            end: self.keys.end().map(Bytes::copy_from_slice),
            mark: self.mark,
            keyspace_id: self.keyspace_id,
        };
        commit.if_span_unchanged(&self.keyspace, mark)
    }

    fn implies(&self, other: &Self) -> bool {
        self.keyspace_id == other.keyspace_id
            && self.mark <= other.mark
            && other.keys.without(&self.keys).next().is_none()
    }
}

impl fmt::Display for Scanned {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let start = self.keys.start().escape_ascii();
        write!(f, "the span from \"{start}\" in keyspace {:?}", self.keyspace)
    }
}
