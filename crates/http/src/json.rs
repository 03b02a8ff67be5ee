//! Values, pages and receipts as JSON, in the notation of `latitude export`. Timestamps and fences are strings,
//! because JavaScript rounds large numbers.

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use bytes::Bytes;
use latitude_rpc::FromWire;
use latitude_rpc::pb::v1::{self, number, typed_value::Value};
use latitude_types::{Timestamp, WriteTime};
use serde_json::{Value as Json, json};

pub(crate) use crate::notation::{date, object};
use crate::notation::{element, field};

/// JavaScript reads integers exactly up to this size.
const SAFE_INTEGER_MAX: u64 = (1 << 53) - 1;

/// Adds a field, if it has a value.
pub(crate) fn with(mut object: Json, name: &str, value: Option<impl Into<Json>>) -> Json {
    if let Some(value) = value {
        object[name] = value.into();
    }
    object
}

/// Like [`with`]. An integer that JavaScript would round is repeated as a string, in `NAME_text`.
pub(crate) fn with_exact(object: Json, name: &str, value: Option<impl Into<Json>>) -> Json {
    let mut object = with(object, name, value);
    if let Some(large) =
        object[name].as_i64().filter(|number| number.unsigned_abs() > SAFE_INTEGER_MAX)
    {
        object[format!("{name}_text")] = large.to_string().into();
    }
    object
}

pub(crate) fn with_version(object: Json, wire: Option<&v1::Version>) -> Json {
    with(object, "version", version(wire))
}

pub(crate) fn version(wire: Option<&v1::Version>) -> Option<String> {
    Some(WriteTime::from_wire(wire?).ok()?.to_string())
}

pub(crate) fn timestamp(time: u64) -> String {
    Timestamp(time).to_string()
}

/// A key with its value. `typed` replaces `value`.
pub(crate) fn entry(
    key: Option<&Bytes>,
    value: Option<&Bytes>,
    typed: Option<&v1::TypedValue>,
    version: Option<&v1::Version>,
    expiry: Option<&v1::Expiry>,
) -> Json {
    let mut entry = object(&[("key", key), ("value", value.filter(|_| typed.is_none()))]);
    if let Some(v1::TypedValue { value: Some(typed), exact_counter }) = typed {
        let (name, value) = typed_value(typed);
        entry["type"] = name.into();
        entry = with_exact(entry, "value", Some(value));
        if !exact_counter.is_empty() {
            for name in ["value", "value_text"] {
                entry[name] = exact_counter.as_str().into();
            }
        }
        if let Value::Siblings(siblings) = typed {
            entry["context"] = STANDARD.encode(&siblings.context).into();
        }
    }
    if let Some(expiry) = expiry {
        entry["expires_at"] = date(expiry.at_unix_ms).into();
        entry["ttl_ms"] = expiry.remaining_ms.into();
    }
    with_version(entry, version)
}

fn typed_value(value: &Value) -> (&'static str, Json) {
    let sibling = |sibling: &v1::Sibling| {
        with_version(object(&[("value", Some(&sibling.value))]), sibling.version.as_ref())
    };
    match value {
        Value::Counter(sum) => ("counter", json!(sum)),
        Value::Flag(is_on) => ("flag", json!(is_on)),
        Value::Set(set) => ("set", set.elements.iter().map(element).collect()),
        Value::Map(map) => {
            ("map", map.fields.iter().map(|pair| field(&pair.field, &pair.value)).collect())
        }
        Value::Siblings(all) => ("siblings", all.siblings.iter().map(sibling).collect()),
    }
}

pub(crate) fn got(key: Option<&Bytes>, got: &v1::GetResult) -> Json {
    let v1::GetResult { value, typed, version, expiry, .. } = got;
    let entry = entry(key, value.as_ref(), typed.as_ref(), version.as_ref(), expiry.as_ref());
    with(entry, "found", Some(version.is_some()))
}

pub(crate) fn page(page: &v1::ScanResult, keys_only: bool) -> Json {
    let row = |v1::Row { key, value, typed, version, expiry }: &v1::Row| {
        let value = (!keys_only).then_some(value);
        entry(Some(key), value, typed.as_ref(), version.as_ref(), expiry.as_ref())
    };
    let json = match &page.aggregate {
        Some(totals) => aggregate(totals),
        None => with(json!({}), "rows", Some(page.rows.iter().map(row).collect::<Json>())),
    };
    let json = with(json, "skipped", (page.skipped > 0).then_some(page.skipped));
    let json = with(json, "incomparable", (page.incomparable > 0).then_some(page.incomparable));
    let json = with(json, "warnings", (!page.warnings.is_empty()).then(|| page.warnings.clone()));
    let next = |key: &Bytes| match page.pin.is_empty() {
        true => URL_SAFE_NO_PAD.encode(key),
        false => format!("{}.{}", URL_SAFE_NO_PAD.encode(key), URL_SAFE_NO_PAD.encode(&page.pin)),
    };
    with(json, "next", page.resume.as_ref().map(next))
}

fn aggregate(totals: &v1::Aggregate) -> Json {
    let ranked = |ranked: &v1::Ranked| {
        with_exact(object(&[("key", Some(&ranked.key))]), "value", number(ranked.number.as_ref()))
    };
    let mut json = json!({ "count": totals.count });
    for (name, figure) in [("sum", &totals.sum), ("min", &totals.min), ("max", &totals.max)] {
        json = with_exact(json, name, number(figure.as_ref()));
    }
    let top: Vec<_> = totals.top.iter().map(ranked).collect();
    with(json, "top", (!top.is_empty()).then_some(top))
}

/// An integer beyond 64 bits becomes a string.
fn number(wire: Option<&v1::Number>) -> Option<Json> {
    Some(match wire?.kind.as_ref()? {
        number::Kind::Integer(text) => text.parse::<i64>().map_or_else(|_| json!(text), Json::from),
        number::Kind::Real(real) => json!(real),
    })
}

/// The JSON of the header `Latitude-Receipt`.
pub fn receipt(receipt: &v1::Receipt) -> Json {
    let mut json = json!({
        "level_asked": word(receipt.level_asked().as_str_name()),
        "level_given": word(receipt.level_given().as_str_name()),
        "node": receipt.node,
        "region": receipt.region,
        "role": word(receipt.role().as_str_name()),
        "range": receipt.range_id,
        "epoch": receipt.range_epoch,
        "keyspace": receipt.keyspace_id,
    });
    if !receipt.fallback_reason.is_empty() {
        json["fallback"] = json!(receipt.fallback_reason);
    }
    if receipt.duplicate() != v1::Duplicate::Unspecified {
        json["duplicate"] = word(receipt.duplicate().as_str_name()).into();
        json["retry_safe"] = receipt.retry_safe.into();
        json["durable_on"] = json!(receipt.durable_on);
    }
    if receipt.superseded || receipt.duplicate() != v1::Duplicate::Unspecified {
        json["superseded"] = receipt.superseded.into();
    }
    // Only a full receipt has a proof.
    if receipt.proof() != v1::Proof::Unspecified {
        json["proof"] = word(receipt.proof().as_str_name()).into();
        json["as_of"] = timestamp(receipt.as_of).into();
        json["covers_session"] = receipt.covers_session.into();
        json["not_closed"] = receipt.not_closed.into();
        json["server_us"] = receipt.server_us.into();
    } else if receipt.not_closed {
        json["not_closed"] = true.into();
    }
    if let Some(stages) = &receipt.stages {
        json["stages_us"] = stages.spent().collect();
    }
    if receipt.closed != 0 {
        json["closed"] = timestamp(receipt.closed).into();
    }
    if !receipt.unfolded.is_empty() {
        json["unfolded"] = receipt.unfolded.iter().map(unfolded).collect();
    }
    if !receipt.capped.is_empty() {
        json["capped"] = receipt.capped.iter().map(capped).collect();
    }
    let log = receipt.log.as_ref().map(|log| json!({ "term": log.term, "index": log.index }));
    let json = with(with(json, "log", log), "staleness_ms", receipt.staleness_ms);
    with_version(json, receipt.version.as_ref())
}

fn unfolded(origin: &v1::Unfolded) -> Json {
    json!({ "node": origin.node, "count": origin.count, "highest": timestamp(origin.highest) })
}

fn capped(origin: &v1::Capped) -> Json {
    json!({ "node": origin.node, "last": timestamp(origin.last) })
}

/// `PROOF_READ_INDEX` becomes `read index`.
fn word(constant: &str) -> String {
    constant.split_once('_').map_or(constant, |(_, rest)| rest).to_lowercase().replace('_', " ")
}
