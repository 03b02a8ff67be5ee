//! The events of a watch, as text and as JSON.

use anyhow::anyhow;
use bytes::Bytes;
use latitude_client::{Entry, Event};
use serde_json::{Map, Value as Json, json};

use crate::failure::Failure;
use crate::output::entry::{entry_json, entry_line, with_expiry};
use crate::output::value::KeyForm;

pub(super) fn event_line(form: KeyForm, event: &Event, show_ttl: bool) -> Result<String, Failure> {
    let (detail, show) = (event.detail(), |entry: &Entry| entry_line(form, entry, true));
    let old = detail.and_then(|detail| detail.old.as_ref());
    let old = old.map(|old| format!("old\t{}\n", show(old))).unwrap_or_default();
    Ok(match event {
        Event::Put { entry, .. } => {
            let kind = if detail.is_some_and(|detail| detail.partial) { "edit" } else { "put" };
            with_expiry(format!("{old}{kind}\t{}", show(entry)), entry.expiry.as_ref(), show_ttl)
        }
        Event::Delete { key, expired, .. } => {
            format!("{old}{}\t{}", removal(*expired), form.line(key))
        }
        Event::Reset { start, end, .. } => {
            format!(
                "reset\t{}\t{}",
                form.line(start),
                form.line(end.as_deref().unwrap_or_default())
            )
        }
        _ => return Err(unknown(event)),
    })
}

pub(crate) fn event_json(form: KeyForm, event: &Event) -> Result<Json, Failure> {
    let mut object = Map::new();
    let (changed, merged) = match event {
        Event::Put { entry, merged, .. } => {
            object.insert("event".to_string(), json!("put"));
            if let Json::Object(fields) = entry_json(form, entry, true) {
                object.extend(fields.into_iter().filter(|(name, _)| name != "found"));
            }
            (entry.changed, merged)
        }
        Event::Delete { key, version, changed, expired, merged, .. } => {
            object.insert("event".to_string(), json!(removal(*expired)));
            form.put_into(&mut object, key);
            object.insert("version".to_string(), json!(version.to_string()));
            (*changed, merged)
        }
        Event::Reset { start, end, .. } => {
            object.insert("event".to_string(), json!("reset"));
            form.put_as(&mut object, "start", start);
            if let Some(end) = end {
                form.put_as(&mut object, "end", end);
            }
            return Ok(object.into());
        }
        _ => return Err(unknown(event)),
    };
    object.insert("changed".to_string(), json!(changed.to_string()));
    object.insert("merged".to_string(), json!(merged));
    if let Some(detail) = event.detail() {
        if let Some(Json::Object(old)) = detail.old.as_ref().map(|old| entry_json(form, old, true))
        {
            let fields =
                old.into_iter().filter(|(name, _)| name != "found" && !name.starts_with("key"));
            object.insert("old".to_string(), Json::Object(fields.collect()));
        }
        object.insert("partial".to_string(), json!(detail.partial));
        object.insert("index".to_string(), json!(detail.index));
    }
    Ok(object.into())
}

/// The note for a new list of stalled spans.
pub(super) fn stalled_note(form: KeyForm, stalled: &[(Bytes, Option<Bytes>)]) -> String {
    if stalled.is_empty() {
        return "resumed: all keys are watched again".to_string();
    }
    let span = |(start, end): &(Bytes, Option<Bytes>)| {
        let end = end.as_ref().map_or("∞".to_string(), |end| form.line(end));
        format!("[{}, {end})", form.line(start))
    };
    let spans: Vec<String> = stalled.iter().map(span).collect();
    format!(
        "stalled: no leader is reachable for {}, or a causal value there lacks a cause; changes follow later",
        spans.join(", ")
    )
}

fn removal(expired: bool) -> &'static str {
    if expired { "expire" } else { "delete" }
}

/// Skipping an event would leave the reader with wrong data.
fn unknown(event: &Event) -> Failure {
    anyhow!("this version cannot print the event {event:?}").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stalled_keys_are_named_as_escaped_spans() {
        let stalled = [("a\x1b".into(), Some("m".into())), ("t".into(), None)];
        assert_eq!(
            stalled_note(KeyForm::Text, &stalled),
            "stalled: no leader is reachable for [a\\x1b, m), [t, ∞), or a causal value there lacks a cause; changes follow later"
        );
    }
}
