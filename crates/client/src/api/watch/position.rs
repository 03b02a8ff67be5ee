//! The position of a watch: the server's opaque marks, and the session token of the watch.
//!
//! ```text
//!   version: u8 │ token length: u32 │ token │ marks │ CRC-32C of all bytes before it: u32
//! ```

use std::fmt;
use std::str::FromStr;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use bytes::Bytes;
use latitude_consistency::Token;
use latitude_rpc::MESSAGE_LEN_MAX;
use latitude_rpc::consumer::{POSITION_VERSION, position_parts};
use latitude_types::{Error, Reason, Result};

/// The longest position. It leaves room for the rest of a request.
const LEN_MAX: usize = MESSAGE_LEN_MAX - (1 << 20);

/// The point up to which a watch has reported its keys. It names no node and no range, so it stays valid
/// through failovers, splits and moves.
///
/// Store it as bytes, or as URL-safe text with [`Display`](fmt::Display) and [`FromStr`]. Its size grows with
/// the number of ranges in the watched span.
#[derive(Clone, PartialEq, Eq)]
pub struct Position(Bytes);

impl Position {
    /// Returns the bytes that [`Position::from_bytes`] accepts.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Parses the result of [`Position::as_bytes`].
    ///
    /// # Errors
    /// [`Reason::PositionInvalid`] if the bytes are corrupt or truncated.
    pub fn from_bytes(bytes: impl AsRef<[u8]>) -> Result<Self> {
        let bytes = bytes.as_ref();
        let is_token = |token: &[u8]| token.is_empty() || Token::decode(token).is_ok();
        match bytes.split_last_chunk() {
            Some((body, sum))
                if bytes.len() <= LEN_MAX
                    && crc32c::crc32c(body).to_le_bytes() == *sum
                    && position_parts(bytes).is_some_and(|(token, _)| is_token(token)) =>
            {
                Ok(Self(Bytes::copy_from_slice(bytes)))
            }
            _ => Err(invalid()),
        }
    }
}

fn invalid() -> Error {
    let message = "the position is corrupt, truncated or from a newer client: pass it unchanged";
    Error::new(Reason::PositionInvalid, message)
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&BASE64.encode(&self.0))
    }
}

impl fmt::Debug for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Position({self})")
    }
}

/// Ignores surrounding whitespace.
impl FromStr for Position {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        if text.len() > 2 * LEN_MAX {
            return Err(invalid());
        }
        Self::from_bytes(BASE64.decode(text.trim()).map_err(|_| invalid())?)
    }
}

/// A position in the form that frames change.
#[derive(Debug, Clone, Default)]
pub(crate) struct Cursor {
    /// Empty before the first frame.
    pub(crate) marks: Vec<u8>,
    pub(crate) token: Bytes,
}

/// The change that one frame makes to a position.
#[derive(Debug)]
pub(super) struct Step {
    /// Empty: unchanged.
    pub(super) marks: Bytes,
    /// Whether `marks` is appended. Otherwise it replaces the earlier marks.
    pub(super) continues: bool,
    /// Empty: unchanged.
    pub(super) token: Bytes,
}

impl Cursor {
    pub(crate) fn at(position: &Position) -> Self {
        let (token, marks) =
            position_parts(&position.0).expect("a position was checked when it was made");
        Self { marks: marks.to_vec(), token: Bytes::copy_from_slice(token) }
    }

    /// Whether the position after the step is still short enough to resume from.
    pub(super) fn has_room_for(&self, step: &Step) -> bool {
        let kept = if step.continues { self.marks.len() } else { 0 };
        kept + step.marks.len() + step.token.len().max(self.token.len()) < LEN_MAX - 16
    }

    pub(super) fn advance(&mut self, step: &Step) {
        if !step.continues && !step.marks.is_empty() {
            self.marks.clear();
        }
        self.marks.extend_from_slice(&step.marks);
        if !step.token.is_empty() {
            // A copy, because the token would keep the memory of its whole frame.
            self.token = Bytes::copy_from_slice(&step.token);
        }
    }

    pub(crate) fn position(&self) -> Position {
        let token_len = (self.token.len() as u32).to_le_bytes();
        let mut bytes = [&[POSITION_VERSION][..], &token_len, &self.token, &self.marks].concat();
        bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
        Position(bytes.into())
    }
}
