//! A watch as server-sent events: one message for each frame.
//!
//! The `id` of a message is a position in the format of the SDKs, in URL-safe base64:
//!
//! ```text
//!   version: u8 │ token length: u32 │ token │ marks │ CRC-32C of all bytes before it: u32
//! ```

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use http::StatusCode;
use latitude_rpc::error_to_pb;
use latitude_rpc::pb::v1::{self, EventKind};
use latitude_types::{Error, Reason, Result};
use serde_json::{Value as Json, json};

use crate::fields::from_base64;
use crate::json::{self, with};
use crate::{Response, response};

const ID_VERSION: u8 = 1;

/// Encodes the frames of one watch. A frame has only the changes of the position, and an `id` needs all of it.
#[derive(Clone, Debug)]
pub struct EventStream {
    marks: Vec<u8>,
    token: Bytes,
}

impl EventStream {
    /// Begins at the position of a request.
    pub fn new(request: &v1::WatchRequest) -> Self {
        Self { marks: request.position.to_vec(), token: request.token.clone() }
    }

    /// The status and the headers of the stream.
    pub fn head() -> Response {
        let mut head =
            response::new(StatusCode::OK, "text/event-stream; charset=utf-8", Bytes::new());
        // nginx would otherwise delay the messages.
        response::set(&mut head, "x-accel-buffering", "no");
        head
    }

    /// The message for a frame. It has no `id` if the previous one still holds.
    pub fn message(&mut self, frame: &v1::WatchFrame) -> Vec<u8> {
        if !frame.position_continues {
            self.marks.clear();
        }
        self.marks.extend_from_slice(&frame.position);
        if !frame.token.is_empty() {
            self.token = frame.token.clone();
        }
        let events: Json = frame.events.iter().map(event).collect();
        let mut data = with(json!({ "caught_up": frame.caught_up }), "events", Some(events));
        if !frame.stalled.is_empty() {
            let spans = frame.stalled.iter().map(|keys| span(&keys.start, keys.end.as_ref()));
            data["stalled"] = spans.collect();
        }
        let data = one_line(&data);
        if frame.position.is_empty() && frame.token.is_empty() && frame.events.is_empty() {
            return format!("data: {data}\n\n").into_bytes();
        }
        // The id comes last, so that a client that reads lines never has it before its events.
        format!("data: {data}\nid: {}\n\n", self.id()).into_bytes()
    }

    /// The message that ends a stream.
    pub fn last_message(error: &Error) -> Bytes {
        let (status, body) = response::failure(&error_to_pb(error));
        format!(
            "event: error\ndata: {}\n\n",
            one_line(&with(body, "status", Some(status.as_u16())))
        )
        .into()
    }

    fn id(&self) -> String {
        let token_len = (self.token.len() as u32).to_le_bytes();
        let mut id = [&[ID_VERSION][..], &token_len[..], &self.token[..], &self.marks[..]].concat();
        id.extend(crc32c::crc32c(&id).to_le_bytes());
        URL_SAFE_NO_PAD.encode(id)
    }
}

/// Also escapes the characters that JSON allows in a string, but at which Python splits lines.
fn one_line(data: &Json) -> String {
    let mut text = data.to_string();
    for (separator, escape) in
        [('\u{85}', r"\u0085"), ('\u{2028}', r"\u2028"), ('\u{2029}', r"\u2029")]
    {
        if text.contains(separator) {
            text = text.replace(separator, escape);
        }
    }
    text
}

/// Makes a watch continue after the message with this `id`.
pub(crate) fn resume(watch: &mut v1::WatchRequest, id: &str) -> Result<()> {
    let id = from_base64(id).unwrap_or_default();
    let (token, marks) = split_id(&id).ok_or_else(|| {
        Error::new(Reason::PositionInvalid, "the event id is corrupt: pass it unchanged")
    })?;
    watch.position = id.slice_ref(marks);
    watch.initial &= marks.is_empty();
    if !token.is_empty() {
        watch.token = Bytes::copy_from_slice(token);
    }
    Ok(())
}

fn split_id(id: &[u8]) -> Option<(&[u8], &[u8])> {
    let (content, sum) = id.split_last_chunk()?;
    let (token_len, rest) = content.strip_prefix(&[ID_VERSION])?.split_first_chunk()?;
    let parts = rest.split_at_checked(u32::from_le_bytes(*token_len) as usize);
    parts.filter(|_| crc32c::crc32c(content) == u32::from_le_bytes(*sum))
}

fn event(event: &v1::Event) -> Json {
    let v1::Event { key, end, typed, version, expiry, .. } = event;
    let (name, value) = match event.kind() {
        EventKind::Put => ("put", Some(&event.value)),
        EventKind::Delete => ("delete", None),
        EventKind::Expire => ("expire", None),
        EventKind::Reset | EventKind::Unspecified => {
            return with(span(key, end.as_ref()), "event", Some("reset"));
        }
    };
    let mut entry =
        json::entry(Some(key), value, typed.as_ref(), version.as_ref(), expiry.as_ref());
    entry["event"] = name.into();
    entry["changed"] = json::timestamp(event.changed).into();
    entry["merged"] = event.merged.into();
    if let Some(v1::ChangeDetail { old, partial, index }) =
        event.detail.as_deref().filter(|_| !event.merged)
    {
        if let Some(v1::OldValue { value, typed, version, expiry }) = old {
            entry["old"] =
                json::entry(None, Some(value), typed.as_ref(), version.as_ref(), expiry.as_ref());
        }
        entry["partial"] = (*partial).into();
        entry["index"] = (*index).into();
    }
    entry
}

fn span(start: &Bytes, end: Option<&Bytes>) -> Json {
    json::object(&[("start", Some(start)), ("end", end)])
}
