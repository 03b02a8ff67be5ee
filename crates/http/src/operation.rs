//! Builds operations from JSON objects and queries. The node validates them, as it does for gRPC.

use bytes::Bytes;
use latitude_rpc::pb::v1::command::Operation;
use latitude_rpc::pb::v1::{self, compare_and_set, condition, transact_write};
use latitude_rpc::{ITEMS_MAX, ToWire};
use latitude_types::{Error, KeySpan, Reason, Result, Timestamp, WriteTime};

use crate::fields::{Fields, from_base64, into_text};
use crate::invalid;
use crate::response::PageOptions;

const AMOUNT: &str = "a 64-bit integer: for a set, use `insert`";

/// Reads an operation on one key, such as `{"add": 1}`. All other fields of the object must have been read.
pub(crate) fn on_key(fields: &mut Fields, key: Bytes, ttl_ms: Option<u64>) -> Result<Operation> {
    let lock_ttl_ms = || ttl_ms.ok_or_else(|| invalid("a lock needs a `ttl`"));
    let value = fields.bytes("put")?;
    let operation = if value.is_some() || fields.is_set("delete")? {
        let expected = fields.take("if", "an object", Fields::of_object)?;
        let expected = expected.map(|mut object| expectation(&mut object)).transpose()?;
        put_or_delete(fields, key, value, expected)?
    } else if let Some(amount) = fields.take("add", AMOUNT, |json| json.as_i64())? {
        let (least, most) = (fields.integer("least")?, fields.integer("most")?);
        Operation::CounterAdd(v1::CounterAdd { key, amount, least, most, must_exist: false })
    } else if fields.is_set("reset")? {
        Operation::CounterReset(v1::CounterReset { key })
    } else if let Some(is_on) = fields.boolean("flag")? {
        match is_on {
            true => Operation::FlagEnable(v1::FlagEnable { key }),
            false => Operation::FlagDisable(v1::FlagDisable { key }),
        }
    } else if let Some(ttl_ms) = fields.duration_ms("touch")? {
        Operation::Touch(v1::Touch { key, ttl_ms })
    } else if fields.is_set("persist")? {
        Operation::Persist(v1::Persist { key })
    } else if let Some(value) = fields.bytes("lock")? {
        Operation::Lock(v1::Lock { key, value, ttl_ms: lock_ttl_ms()? })
    } else if let Some(fence) = fence(fields, "renew")? {
        Operation::RenewLock(v1::RenewLock { key, fence, ttl_ms: lock_ttl_ms()? })
    } else if let Some(fence) = fence(fields, "unlock")? {
        Operation::Unlock(v1::Unlock { key, fence })
    } else if fields.is_set("get")? {
        Operation::Get(v1::Get { key })
    } else if let Some(edit) = edit(fields, key.clone())? {
        Operation::Edit(edit)
    } else if let Some(names) = fields.names("part")? {
        Operation::GetPart(v1::GetPart { key, names })
    } else {
        fields.finish()?;
        return Err(invalid(r#"the object has no operation: give one, such as {"add": 1}"#));
    };
    fields
        .finish()
        .map_err(|error| invalid(format!("{} (one operation in each object)", error.message)))?;
    Ok(operation)
}

fn fence(fields: &mut Fields, name: &'static str) -> Result<Option<u64>> {
    fields.parsed(name, "the lock's fence, as a string", |text| text.parse().ok())
}

fn edit(fields: &mut Fields, key: Bytes) -> Result<Option<v1::Edit>> {
    let edit = v1::Edit {
        key,
        add: fields.names("insert")?.unwrap_or_default(),
        put: fields.objects("fields", |item| {
            let (field, value) = (item.required_bytes("field")?, item.required_bytes("value")?);
            Ok(v1::Field { field, value })
        })?,
        remove: fields.names("remove")?.unwrap_or_default(),
        report: fields.is_set("report")?,
        ..v1::Edit::default()
    };
    Ok((edit.changes() > 0).then_some(edit))
}

/// A put, or a delete if there is no value. With `expected`, it is a compare-and-set.
pub(crate) fn put_or_delete(
    fields: &mut Fields,
    key: Bytes,
    value: Option<Bytes>,
    expected: Option<condition::Expected>,
) -> Result<Operation> {
    let keeps_expiry = value.is_some() && fields.is_set("keep_expiry")?;
    let finish = |write: Operation| Ok(if keeps_expiry { write.keeping_expiry() } else { write });
    let Some(expected) = expected else {
        let context = fields.parsed("context", "base64", from_base64)?.unwrap_or_default();
        return finish(match value {
            Some(value) => Operation::Put(v1::Put { key, value, context }),
            None => Operation::Delete(v1::Delete { key, context }),
        });
    };
    let expected = Some(match expected {
        condition::Expected::Exists(false) => compare_and_set::Expected::Absent(true),
        condition::Expected::Value(value) => compare_and_set::Expected::Value(value),
        condition::Expected::Version(version) => compare_and_set::Expected::Version(version),
        _ => return Err(invalid("only a transaction can have this condition: use /v1/commit")),
    });
    finish(Operation::CompareAndSet(v1::CompareAndSet { key, expected, new_value: value }))
}

/// A put or a delete of an existing key. Only a transaction can have that condition.
pub(crate) fn if_exists(
    fields: &mut Fields,
    key: Bytes,
    value: Option<Bytes>,
) -> Result<Operation> {
    let write =
        into_commit_write(put_or_delete(fields, key.clone(), value, None)?, String::new(), None)?;
    let condition = Some(v1::Condition { key, expected: Some(condition::Expected::Exists(true)) });
    let conditions = vec![v1::CommitCondition { condition, ..Default::default() }];
    Ok(Operation::Commit(v1::Commit { conditions, writes: vec![write] }))
}

fn expectation(fields: &mut Fields) -> Result<condition::Expected> {
    use condition::Expected::{Changed, Exists, Value, Version};
    let version = fields.parsed("version", "a version, such as 7.0@n1#0", WriteTime::parse)?;
    let changed = fields.parsed("changed", "a timestamp, such as \"7.0\"", Timestamp::parse)?;
    let given = [
        fields.boolean("exists")?.map(Exists),
        fields.bytes("value")?.map(Value),
        version.map(|version| Version(version.to_wire())),
        changed.map(|time| Changed(time.0)),
    ];
    fields.finish()?;
    let mut given = given.into_iter().flatten();
    match (given.next(), given.next()) {
        (Some(expected), None) => Ok(expected),
        _ => Err(invalid("a condition has one of `exists`, `value`, `version` and `changed`")),
    }
}

pub(crate) fn commit(body: &mut Fields) -> Result<Operation> {
    let conditions = body.objects("conditions", |item| {
        let keyspace = item.text("keyspace")?.unwrap_or_default();
        let (key, expected) =
            match item.take("span", "one of the `marks` of a scan", Fields::of_object)? {
                Some(mark) => (Bytes::new(), condition::Expected::Span(span_mark(mark)?)),
                None => (item.required_bytes("key")?, expectation(item)?),
            };
        let condition = Some(v1::Condition { key, expected: Some(expected) });
        Ok(v1::CommitCondition { keyspace, condition, keyspace_id: 0 })
    })?;
    let writes = body.objects("writes", commit_write)?;
    let count = conditions.len() + writes.len();
    if count > ITEMS_MAX {
        let message = format!(
            "the transaction has {count} conditions and writes, and the limit is {ITEMS_MAX}: split it"
        );
        return Err(Error::new(Reason::BatchTooLarge, message));
    }
    Ok(Operation::Commit(v1::Commit { conditions, writes }))
}

fn span_mark(mut fields: Fields) -> Result<v1::SpanMark> {
    let (start, end) = (fields.required_bytes("start")?, fields.bytes("end")?);
    let mark = fields.parsed("mark", "a timestamp, such as \"7.0\"", Timestamp::parse)?;
    let keyspace_id =
        fields.take("keyspace_id", "a 32-bit number", |json| u32::try_from(json.as_u64()?).ok())?;
    fields.finish()?;
    let (Some(Timestamp(mark)), Some(keyspace_id @ 1..)) = (mark, keyspace_id) else {
        return Err(invalid(
            "a span needs `mark` and `keyspace_id`: pass one of the `marks` of a scan unchanged",
        ));
    };
    Ok(v1::SpanMark { start, end, mark, keyspace_id })
}

fn commit_write(item: &mut Fields) -> Result<v1::CommitWrite> {
    let keyspace = item.text("keyspace")?.unwrap_or_default();
    let (key, ttl_ms) = (item.required_bytes("key")?, item.duration_ms("ttl")?);
    into_commit_write(on_key(item, key, ttl_ms)?, keyspace, ttl_ms)
}

fn into_commit_write(
    operation: Operation,
    keyspace: String,
    ttl_ms: Option<u64>,
) -> Result<v1::CommitWrite> {
    use transact_write::Operation as Write;
    let operation = Some(match operation {
        Operation::Put(put) => Write::Put(put),
        Operation::PutKeepingExpiry(put) => Write::PutKeepingExpiry(put),
        Operation::Delete(delete) => Write::Delete(delete),
        Operation::CounterAdd(add) => Write::CounterAdd(add),
        Operation::CounterReset(reset) => Write::CounterReset(reset),
        Operation::FlagEnable(enable) => Write::FlagEnable(enable),
        Operation::FlagDisable(disable) => Write::FlagDisable(disable),
        Operation::Edit(edit) => Write::Edit(edit),
        _ => return Err(invalid("a transaction's write cannot read, lock, touch or have `if`")),
    });
    let write = Some(v1::TransactWrite { ttl_ms, operation });
    Ok(v1::CommitWrite { keyspace, write, keyspace_id: 0 })
}

/// The start and the end of the keys that match `prefix`, `start` and `end`.
pub(crate) fn span(query: &mut Fields) -> Result<(Bytes, Option<Bytes>)> {
    let prefix = query.bytes("prefix")?.unwrap_or_default();
    let prefix_end = KeySpan::prefix(&prefix).end().map(Bytes::copy_from_slice);
    let start = query.bytes("start")?.unwrap_or_default().max(prefix);
    Ok((start, query.bytes("end")?.into_iter().chain(prefix_end).min()))
}

/// The key at which a page resumes, and the pin that may follow it after a dot.
fn parse_next(text: &str) -> Option<(Bytes, Option<Bytes>)> {
    match text.split_once('.') {
        Some((key, pin)) => {
            Some((from_base64(key)?, Some(from_base64(pin).filter(|pin| !pin.is_empty())?)))
        }
        None => Some((from_base64(text)?, None)),
    }
}

/// One page of a scan or an aggregate.
pub(crate) fn scan(query: &mut Fields, options: PageOptions) -> Result<Operation> {
    let (mut start, mut end) = span(query)?;
    let (limit, reverse) = (query.count("limit")?, query.is_set("reverse")?);
    let (next, pin) = query.parsed("next", "the `next` of the previous page", parse_next)?.unzip();
    let is_first = next.as_ref().is_none_or(Bytes::is_empty);
    match next.filter(|next| !next.is_empty()) {
        Some(next) if reverse => end = end.into_iter().chain([next]).min(),
        Some(next) => start = start.max(next),
        None => {}
    }
    let PageOptions { keys_only, snapshot, report_marks } = options;
    let full_page = !snapshot && !report_marks;
    let mut scan = v1::Scan {
        start,
        end,
        limit,
        reverse,
        keys_only,
        full_page,
        snapshot,
        report_marks,
        ..v1::Scan::default()
    };
    let filter = query.list("where", "a comparison", into_text)?.unwrap_or_default();
    let reduction = v1::Reduction {
        sum: query.text("sum")?,
        min: query.text("min")?,
        max: query.text("max")?,
        top: query.count("top")?,
        top_by: query.text("by")?.unwrap_or_default(),
    };
    let reduces = query.is_set("count")? || reduction != v1::Reduction::default();
    if reduces && full_page {
        scan.pin = if is_first { Some(Bytes::new()) } else { pin.flatten() };
    }
    if filter.is_empty() && !reduces {
        return Ok(Operation::Scan(scan));
    }
    let reduce = reduces.then_some(reduction);
    Ok(Operation::Query(v1::Query { scan: Some(scan), filter, reduce }))
}
