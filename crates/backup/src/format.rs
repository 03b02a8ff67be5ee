//! The bytes of manifests and data files. `docs/reference/backup-format.md` describes them.
//!
//! Every later release must read this format. Never change or reuse the number of a field.

use bytes::Bytes;
use latitude_client::{EntryValue, Event, Timestamp, TypedValue, wire};
use prost::Message;
use sha2::{Digest as _, Sha256};

use crate::Keys;

const MAGIC: &[u8] = b"latitude backup\n";
const VERSION: u8 = 1;
/// The format of an encrypted chain's manifests. A release that cannot decrypt must not continue that chain.
const ENCRYPTED_VERSION: u8 = 2;

/// The longest file, also after decompression.
pub(crate) const FILE_LEN_MAX: usize = 64 << 20;
/// The most records, and the most parts of values, in a data file. They bound the memory of a restore.
const RECORDS_MAX: usize = 1 << 19;
const PARTS_MAX: usize = 1 << 23;
const COMPRESSION_LEVEL: i32 = 1;

/// A SHA-256.
pub(crate) type Digest = [u8; 32];

/// One step of a backup: its new data files, and the state that the next step continues from.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Manifest {
    #[prost(uint64, tag = "1")]
    pub(crate) number: u64,
    /// The number of the chain's first manifest.
    #[prost(uint64, tag = "2")]
    pub(crate) chain: u64,
    /// The checksum of the previous manifest. Empty in the first of a chain.
    #[prost(bytes = "vec", tag = "3")]
    pub(crate) previous: Vec<u8>,
    #[prost(bytes = "bytes", tag = "4")]
    pub(crate) cluster_id: Bytes,
    #[prost(uint32, tag = "5")]
    pub(crate) cluster_incarnation: u32,
    #[prost(message, repeated, tag = "6")]
    pub(crate) keyspaces: Vec<KeyspaceStep>,
    /// Absent if the step only saves progress.
    #[prost(message, optional, tag = "7")]
    pub(crate) moments: Option<Moments>,
    /// The moments of a later step begin here at the earliest.
    #[prost(fixed64, tag = "8")]
    pub(crate) exact_from: u64,
    /// The highest commit timestamp in the chain's records.
    #[prost(fixed64, tag = "9")]
    pub(crate) newest_change: u64,
    #[prost(message, optional, tag = "10")]
    pub(crate) users: Option<wire::Accounts>,
    /// The names of the keyspaces that exist, and are not in `keyspaces`.
    #[prost(string, repeated, tag = "11")]
    pub(crate) omitted: Vec<String>,
    /// The public keys of the chain. Empty if it is not encrypted.
    #[prost(string, repeated, tag = "12")]
    pub(crate) recipients: Vec<String>,
    /// Replaces `users` in an encrypted chain.
    #[prost(bytes = "vec", optional, tag = "13")]
    pub(crate) encrypted_users: Option<Vec<u8>>,
    /// The transactions that the moments of this step lack.
    #[prost(message, repeated, tag = "14")]
    pub(crate) undecided: Vec<Undecided>,
    /// One sentence for each other reason why the moments of this step may lack data.
    #[prost(string, repeated, tag = "15")]
    pub(crate) gaps: Vec<String>,
}

/// A transaction that was waiting for a keyspace outside of the backup.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Undecided {
    #[prost(string, tag = "1")]
    pub(crate) id: String,
    /// The ids of the saved keyspaces that it writes to.
    #[prost(uint32, repeated, tag = "2")]
    pub(crate) keyspaces: Vec<u32>,
}

impl Manifest {
    /// Returns the file and its checksum.
    pub(crate) fn seal(mut self, keys: &Keys) -> crate::Result<(Bytes, Digest)> {
        if !keys.encrypts() {
            return Ok(seal(&self));
        }
        self.recipients.clone_from(&keys.recipients);
        self.encrypted_users =
            self.users.take().map(|users| keys.encrypt(&users.encode_to_vec())).transpose()?;
        Ok(seal_as(ENCRYPTED_VERSION, &self))
    }

    /// An error is the rest of a sentence about the file.
    pub(crate) fn into_users(self, keys: &Keys) -> Result<Option<wire::Accounts>, String> {
        let Some(encrypted) = self.encrypted_users else { return Ok(self.users) };
        wire::Accounts::decode(&keys.decrypt(&encrypted)?[..]).map(Some).map_err(malformed)
    }
}

/// The part of a step for one keyspace.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct KeyspaceStep {
    #[prost(uint32, tag = "1")]
    pub(crate) id: u32,
    #[prost(message, required, tag = "2")]
    pub(crate) settings: wire::CreateKeyspaceRequest,
    /// The position of its watch. Empty if the watch has not started.
    #[prost(bytes = "vec", tag = "3")]
    pub(crate) position: Vec<u8>,
    #[prost(message, optional, tag = "4")]
    pub(crate) file: Option<DataFile>,
    /// Whether it was dropped since the last save. Its watch may have missed its last changes.
    #[prost(bool, tag = "5")]
    pub(crate) dropped: bool,
}

/// An interval of commit timestamps, with both ends. The backup has the exact state at each of them.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Moments {
    #[prost(fixed64, tag = "1")]
    pub(crate) from: u64,
    #[prost(fixed64, tag = "2")]
    pub(crate) to: u64,
}

impl Moments {
    /// The first moment.
    pub fn first(self) -> Timestamp {
        Timestamp(self.from)
    }

    /// The last moment.
    pub fn last(self) -> Timestamp {
        Timestamp(self.to)
    }
}

/// The description of a data file in its manifest.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct DataFile {
    /// Its path within the place.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Its size in bytes.
    #[prost(uint64, tag = "2")]
    pub len: u64,
    #[prost(bytes = "vec", tag = "3")]
    pub(crate) sha256: Vec<u8>,
    /// The number of its records.
    #[prost(uint64, tag = "4")]
    pub records: u64,
    /// Whether a record has an expiry.
    #[prost(bool, tag = "5")]
    pub has_expiry: bool,
    #[prost(bool, tag = "6")]
    pub(crate) encrypted: bool,
}

/// A change in a data file.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Record {
    /// The key, or the inclusive start of the cleared keys.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// The commit timestamp. 0 for [`Change::Clear`].
    #[prost(fixed64, tag = "2")]
    pub changed: u64,
    /// A [`Change`].
    #[prost(enumeration = "Change", tag = "3")]
    pub change: i32,
    /// The value of a register, the siblings, the elements of a set, or each field of a map followed by its value.
    #[prost(bytes = "bytes", repeated, tag = "4")]
    pub parts: Vec<Bytes>,
    /// The sum of a counter, or the nearest limit of 64 bits.
    #[prost(sint64, tag = "5")]
    pub sum: i64,
    /// The key's expiry, in Unix milliseconds.
    #[prost(uint64, optional, tag = "6")]
    pub expires_at: Option<u64>,
    /// The exclusive end of the cleared keys. `None`: no upper bound.
    #[prost(bytes = "bytes", optional, tag = "7")]
    pub end: Option<Bytes>,
    /// The true sum in decimal, if `sum` is at a limit. `None` there: the saving program or a node could not tell.
    #[prost(string, optional, tag = "8")]
    pub exact_sum: Option<String>,
}

/// The effect of a [`Record`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, prost::Enumeration)]
#[repr(i32)]
pub enum Change {
    /// The key has this whole value now. A flag is on.
    Put = 0,
    /// The key does not exist any more.
    Delete = 1,
    /// No key of a span exists, except those of later records.
    Clear = 2,
}

impl Record {
    /// Sets the sum of a counter.
    #[must_use]
    pub fn with_sum(self, exact: i128) -> Self {
        let sum = i64::try_from(exact).unwrap_or(if exact < 0 { i64::MIN } else { i64::MAX });
        Self { sum, exact_sum: is_limit(sum).then(|| exact.to_string()), ..self }
    }

    /// Whether `sum` differs from the counter's true sum, or may do so.
    pub fn is_clamped(&self) -> bool {
        is_limit(self.sum) && self.exact_sum != Some(self.sum.to_string())
    }

    /// Returns `None` for an event that this version cannot store. `may_clamp`: a node may report a sum beyond 64 bits
    /// as the limit.
    pub(crate) fn of_event(event: Event, may_clamp: bool) -> Option<Self> {
        let (put, clear, delete) = (Self::default(), Change::Clear as i32, Change::Delete as i32);
        let entry = match event {
            Event::Put { entry, .. } => entry,
            Event::Delete { key, changed, .. } => {
                return Some(Self { key, changed: changed.0, change: delete, ..put });
            }
            Event::Reset { start, end } => {
                return Some(Self { key: start, end, change: clear, ..put });
            }
            _ => return None,
        };
        let (parts, sum) = match entry.value {
            EntryValue::Register(value) => (vec![value], 0),
            EntryValue::Typed(TypedValue::Counter(sum)) => (Vec::new(), sum),
            EntryValue::Typed(TypedValue::Flag(true)) => (Vec::new(), 0),
            EntryValue::Typed(TypedValue::Set(elements)) => (elements, 0),
            EntryValue::Typed(TypedValue::Map(fields)) => {
                (fields.into_iter().flat_map(<[Bytes; 2]>::from).collect(), 0)
            }
            EntryValue::Typed(TypedValue::Siblings(siblings)) => {
                (siblings.values.into_iter().map(|sibling| sibling.value).collect(), 0)
            }
            _ => return None,
        };
        let since_epoch = |expiry: latitude_client::Expiry| {
            expiry.at.duration_since(std::time::UNIX_EPOCH).unwrap_or_default().as_millis() as u64
        };
        let expires_at = entry.expiry.map(since_epoch);
        let record =
            Self { key: entry.key, changed: entry.changed.0, parts, sum, expires_at, ..put };
        Some(match entry.exact_counter {
            None if may_clamp => record,
            exact => record.with_sum(exact.unwrap_or(sum.into())),
        })
    }
}

fn is_limit(sum: i64) -> bool {
    matches!(sum, i64::MIN | i64::MAX)
}

/// The records of a data file that is not written yet.
#[derive(Default)]
pub(crate) struct Records {
    bytes: Vec<u8>,
    count: u64,
    has_expiry: bool,
}

impl Records {
    /// Appends a record, and returns the approximate memory that a restore needs for it.
    pub(crate) fn push(&mut self, record: &Record) -> usize {
        let before = self.bytes.len();
        record.encode_length_delimited(&mut self.bytes).expect("a vector grows");
        self.count += 1;
        self.has_expiry |= record.expires_at.is_some();
        self.bytes.len() - before + size_of::<Record>() + size_of_val(&record.parts[..])
    }

    /// Returns the description and the content of the file, unless it is empty. `name` gets the checksum.
    pub(crate) fn finish(
        self,
        keys: &Keys,
        name: impl FnOnce(&Digest) -> String,
    ) -> crate::Result<Option<(DataFile, Bytes)>> {
        let Self { bytes, count: records @ 1.., has_expiry } = self else { return Ok(None) };
        let content = zstd::bulk::compress(&bytes, COMPRESSION_LEVEL).expect("the level is valid");
        let encrypted = keys.encrypts();
        let (content, suffix) =
            if encrypted { (keys.encrypt(&content)?, ".age") } else { (content, "") };
        let (sha256, len): (Digest, _) = (Sha256::digest(&content).into(), content.len() as u64);
        let file = DataFile {
            name: name(&sha256) + suffix,
            len,
            sha256: sha256.into(),
            records,
            has_expiry,
            encrypted,
        };
        Ok(Some((file, content.into())))
    }
}

impl DataFile {
    /// Checks the size of the stored file. An error is the rest of a sentence about the file.
    pub(crate) fn check_len(&self, len: u64) -> Result<(), String> {
        match len == self.len {
            true => Ok(()),
            false => Err(format!("has {len} bytes instead of {}", self.len)),
        }
    }

    /// Checks the size and the checksum of the stored file.
    pub(crate) fn check(&self, content: &[u8]) -> Result<(), String> {
        self.check_len(content.len() as u64)?;
        if Sha256::digest(content)[..] != self.sha256 {
            return Err(ALTERED.into());
        }
        Ok(())
    }

    /// Decodes the checked content of this file.
    pub(crate) fn decode(&self, content: &[u8], keys: &Keys) -> Result<Vec<Record>, String> {
        let decrypted = self.encrypted.then(|| keys.decrypt(content)).transpose()?;
        let content = decrypted.as_deref().unwrap_or(content);
        let len = zstd::zstd_safe::get_frame_content_size(content).ok().flatten();
        let len = len.filter(|len| *len <= FILE_LEN_MAX as u64).ok_or("is too large")?;
        let bytes = zstd::bulk::decompress(content, len as usize).map_err(malformed)?;
        let records = decode_records(bytes.into())?;
        match records.len() as u64 == self.records {
            true => Ok(records),
            false => Err(format!("has {} records instead of {}", records.len(), self.records)),
        }
    }
}

pub(crate) fn decode_records(mut bytes: Bytes) -> Result<Vec<Record>, String> {
    let (mut records, mut parts) = (Vec::new(), 0);
    while !bytes.is_empty() {
        let record = Record::decode_length_delimited(&mut bytes).map_err(malformed)?;
        Change::try_from(record.change).map_err(malformed)?;
        parts += record.parts.len();
        if records.len() == RECORDS_MAX || parts > PARTS_MAX {
            return Err("has too many records".into());
        }
        records.push(record);
    }
    Ok(records)
}

const ALTERED: &str = "is truncated or altered: its checksum does not match";

fn malformed(error: impl std::fmt::Display) -> String {
    format!("is malformed: {error}")
}

/// Encodes a message between the header and the checksum. Returns the file and the checksum.
pub(crate) fn seal(message: &impl Message) -> (Bytes, Digest) {
    seal_as(VERSION, message)
}

fn seal_as(version: u8, message: &impl Message) -> (Bytes, Digest) {
    let mut file = [MAGIC, &[version], &message.encode_to_vec()].concat();
    let digest: Digest = Sha256::digest(&file).into();
    file.extend(digest);
    (file.into(), digest)
}

/// Reverses [`seal`]. An error is the rest of a sentence about the file.
pub(crate) fn unseal<M: Message + Default>(file: &[u8]) -> Result<(M, Digest), String> {
    let (sealed, digest) = file.split_last_chunk().ok_or(ALTERED)?;
    if Sha256::digest(sealed)[..] != digest[..] {
        return Err(ALTERED.into());
    }
    match sealed.strip_prefix(MAGIC) {
        Some([VERSION | ENCRYPTED_VERSION, body @ ..]) => {
            Ok((M::decode(body).map_err(malformed)?, *digest))
        }
        Some([version, ..]) => Err(format!(
            "has format {version}, and this program reads formats up to {ENCRYPTED_VERSION}: use a newer release"
        )),
        _ => Err("is not part of a Latitude backup".into()),
    }
}
