//! The routes for keys and values. A value is cut to a length that a page can show.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use latitude_cli::shown::{full_receipt, one_line, value_lines};
use latitude_client::{Answer, Held, Receipt, Row, Sibling, TypedValue};
use latitude_rpc::pb::v1;
use latitude_rpc::pb::v1::command::Operation;
use latitude_rpc::{FromWire, ToWire};
use latitude_types::{Error, KeySpan, Level, Reason};
use prost::Message;
use serde_json::{Value as Json, json};
use tokio::time::Instant;

use crate::call::{Call, invalid, reply};

/// A read without a quorum fails after this time, so that its column shows why.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The most characters of one value, and of a value in a list.
const VALUE_CHARS: usize = 4096;
const PREVIEW_CHARS: usize = 120;
const PAGE_ROWS: usize = 50;
/// A page ends early once it has read this much.
const PAGE_BYTES: usize = 4 << 20;

/// Reads a key at a level, in a new session.
pub(crate) async fn get(call: &Call) -> Result<Json, Error> {
    let name = call.text("level");
    let level = Level::ALL.into_iter().find(|level| level.name() == name);
    let level =
        level.ok_or_else(|| invalid("the level must be strict, sequential, causal or eventual"))?;
    let (get, started) = (v1::Get { key: call.bytes("key")? }, Instant::now());
    let served = execute(call, level, Operation::Get(get)).await?;
    let answer = Answer {
        value: (),
        receipt: served.receipt.map(Receipt::from_wire).transpose()?,
        token: Bytes::new(),
        attempts: 1,
        latency: started.elapsed(),
    };
    let Some(v1::reply::Result::Get(got)) = served.result else { return Err(unexpected()) };
    let (ttl_ms, bytes) = (got.expiry.map(|expiry| expiry.remaining_ms), got.encoded_len());
    let Held { value, version } = Held::from_wire(got)?;
    let (digest, (shown, is_cut)) = (digest(&value), start_of(value, VALUE_CHARS));
    let unfolded = answer.receipt.iter().flat_map(|receipt| &receipt.unfolded);
    let mut receipt = full_receipt(&answer, &[]).1;
    receipt["unfolded_writes"] = unfolded.map(|of| of.count).sum::<u64>().into();
    Ok(json!({
        "found": version.is_some(),
        "value": shown,
        "cut": is_cut,
        "bytes": bytes,
        "digest": format!("{digest:016x}"),
        "version": version.map(|version| version.to_string()),
        "ttl_ms": ttl_ms,
        "receipt": receipt,
    }))
}

/// Lists the keys with a prefix, from the key `start` on. It reads at the eventual level, which needs no quorum.
pub(crate) async fn scan(call: &Call) -> Result<Json, Error> {
    let span = KeySpan::prefix(&call.bytes("prefix")?);
    let end = span.end().map(Bytes::copy_from_slice);
    let mut next = Some(call.bytes("start")?.max(Bytes::copy_from_slice(span.start())));
    let (mut rows, mut bytes, mut stopped_by, started) = (Vec::new(), 0, None, Instant::now());
    // One reply covers at most one range.
    let mut reads = 0;
    while let Some(start) = next.clone()
        && rows.len() < PAGE_ROWS
        && bytes < PAGE_BYTES
        && started.elapsed() < TIMEOUT
    {
        let limit = (PAGE_ROWS - rows.len()) as u32;
        let scan = v1::Scan { start, end: end.clone(), limit, ..v1::Scan::default() };
        let page = match execute(call, Level::Eventual, Operation::Scan(scan)).await {
            Ok(v1::Reply { result: Some(v1::reply::Result::Scan(page)), .. }) => page,
            Ok(_) => return Err(unexpected()),
            Err(error) if rows.is_empty() => return Err(error),
            Err(error) => {
                stopped_by = Some(error.message);
                break;
            }
        };
        (reads, bytes) = (reads + 1, bytes + page.encoded_len());
        for row in page.rows {
            rows.push(row_json(Row::from_wire(row)?));
        }
        next = page.resume;
    }
    let next = next.map(|key| BASE64_STANDARD.encode(key));
    Ok(
        json!({ "rows": rows, "next": next, "stopped_by": stopped_by, "reads": reads, "bytes": bytes }),
    )
}

async fn execute(call: &Call, level: Level, operation: Operation) -> Result<v1::Reply, Error> {
    let command = v1::Command {
        keyspace: call.text("keyspace"),
        level: level.to_wire(),
        timeout_ms: TIMEOUT.as_millis() as u32,
        receipt: v1::ReceiptDetail::Full as i32,
        operation: Some(operation),
        ..v1::Command::default()
    };
    reply(call.data().execute(call.request(command)).await)
}

fn row_json(Row { key, value, typed, .. }: Row) -> Json {
    let (shown, is_cut) =
        start_of(typed.unwrap_or(TypedValue::Register(Some(value))), PREVIEW_CHARS);
    json!({ "key": one_line(&key), "value": shown, "cut": is_cut })
}

/// Lets the page compare values. Their texts would not do: they are cut.
fn digest(value: &TypedValue) -> u64 {
    let hasher = &mut DefaultHasher::new();
    match value {
        TypedValue::Register(value) => value.hash(hasher),
        TypedValue::Counter(sum) => sum.hash(hasher),
        TypedValue::Flag(on) => on.hash(hasher),
        TypedValue::Set(elements) => elements.hash(hasher),
        TypedValue::Map(fields) => fields.hash(hasher),
        TypedValue::Siblings(all) => all.values.iter().for_each(|of| of.value.hash(hasher)),
    }
    hasher.finish()
}

/// The first characters of a value's text, and whether more follow.
fn start_of(value: TypedValue, chars: usize) -> (String, bool) {
    // A character has at most four bytes.
    let text = text_of(&truncate(value, 4 * (chars + 2)));
    let shown = cut(&text, chars);
    (shown.to_owned(), shown.len() < text.len())
}

/// Keeps about `room` bytes of a value. Escaping megabytes would block a thread of the runtime, and delay Raft.
fn truncate(value: TypedValue, mut room: usize) -> TypedValue {
    let mut take = |bytes: Bytes| {
        let starts_character = |at: &usize| bytes.get(*at).is_none_or(|byte| byte & 0xc0 != 0x80);
        let end = (room..room + 4).find(starts_character).unwrap_or(room).min(bytes.len());
        let part = (room > 0).then(|| bytes.slice(..end));
        room = room.saturating_sub(end + 1);
        part
    };
    match value {
        TypedValue::Register(value) => TypedValue::Register(value.and_then(take)),
        TypedValue::Set(all) => TypedValue::Set(all.into_iter().map_while(take).collect()),
        TypedValue::Map(all) => {
            let take = |(field, value)| Some((take(field)?, take(value).unwrap_or_default()));
            TypedValue::Map(all.into_iter().map_while(take).collect())
        }
        TypedValue::Siblings(mut all) => {
            let take = |of: Sibling| Some(Sibling { value: take(of.value)?, ..of });
            all.values = all.values.into_iter().map_while(take).collect();
            TypedValue::Siblings(all)
        }
        TypedValue::Counter(_) | TypedValue::Flag(_) => value,
    }
}

/// A register that is plain text stays as it is. Any other value has the lines and escapes of the command line.
fn text_of(value: &TypedValue) -> String {
    let is_plain = |text: &&str| {
        // Every escaped register has one of these, so plain text never looks like one.
        let looks_escaped = text.contains(r"\x") || text.contains(r"\r");
        !looks_escaped && !text.contains(|c: char| c.is_control() && !matches!(c, '\n' | '\t'))
    };
    if let TypedValue::Register(Some(bytes)) = value
        && let Some(text) = std::str::from_utf8(bytes).ok().filter(is_plain)
    {
        return text.to_owned();
    }
    value_lines(value).join("\n")
}

fn cut(text: &str, chars: usize) -> &str {
    text.char_indices().nth(chars).map_or(text, |(at, _)| &text[..at])
}

fn unexpected() -> Error {
    Error::new(Reason::Internal, "the reply does not match the request")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_values_that_are_not_plain_text_are_escaped() {
        let text = |bytes: &'static [u8]| text_of(&TypedValue::Register(Some(bytes.into())));
        assert_eq!(text(b"{\n\t\"a\\\"\": 1\n}"), "{\n\t\"a\\\"\": 1\n}");
        assert_eq!(text(b"a\\\n\xff"), r"a\\\n\xff");
        assert_eq!(text(b"a\0"), r"a\x00");
    }

    fn register(bytes: impl Into<Bytes>) -> TypedValue {
        TypedValue::Register(Some(bytes.into()))
    }

    #[test]
    fn text_that_looks_like_an_escape_differs_from_its_byte() {
        let (binary, text) = (register("a\0"), register(r"a\x00"));
        assert_eq!([text_of(&binary), text_of(&text)], [r"a\x00", r"a\\x00"]);
        assert_ne!(digest(&binary), digest(&text));
    }

    #[test]
    fn only_the_start_of_a_large_value_is_escaped() {
        let large = Bytes::from(vec![0xff; 1 << 20]);
        let values = [
            register(large.clone()),
            register("€\n".repeat(1000) + &"😀".repeat(1000)),
            register("\n".to_owned() + &"😀".repeat(1000)),
            TypedValue::Set((0..1000).map(|at| at.to_string().into()).collect()),
            TypedValue::Map(vec![("a".into(), "".into()), ("b".into(), large)]),
        ];
        for value in values {
            assert!(text_of(&truncate(value.clone(), 100)).len() < 500);
            let whole = text_of(&value);
            for chars in 0..20 {
                assert_eq!(start_of(value.clone(), chars), (cut(&whole, chars).to_owned(), true));
            }
        }
        assert_eq!(start_of(register("😀😀"), 2), ("😀😀".to_owned(), false));
    }

    #[test]
    fn a_text_is_cut_between_characters() {
        assert_eq!((cut("äöü", 2), cut("äöü", 3), cut("", 1)), ("äö", "äöü", ""));
    }
}
