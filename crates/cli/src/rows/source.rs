//! Decodes a file to UTF-8, in bounded memory.
//!
//! A byte-order mark selects UTF-8 or UTF-16, and is removed. Without one, the encoding is the one that the
//! caller gives, or else UTF-8. None is guessed. UTF-8 passes unchanged, so that a rejected line keeps its bytes.

use std::io;

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8};
use tokio::io::{AsyncRead, AsyncReadExt};

/// The size of one read.
const READ_BYTES: usize = 256 << 10;

/// The usual lookahead for detecting the layout of a file.
pub(super) const HEAD_BYTES: usize = 64 << 10;

/// Replaces bytes that are invalid in the file's encoding. It is invalid in UTF-8 too, so the parser rejects
/// the line.
const NO_CHARACTER: u8 = 0xff;

/// Reads a file as UTF-8.
pub(crate) struct Source<R> {
    file: R,
    /// The read buffer.
    raw: Vec<u8>,
    /// The decoded text. The bytes before `at` are consumed.
    text: Vec<u8>,
    at: usize,
    /// `None`: the file is UTF-8.
    decoder: Option<Decoder>,
    /// The number of bytes read from the file.
    read: u64,
    ended: bool,
}

impl<R: AsyncRead + Unpin> Source<R> {
    /// Reads the start of the file, and chooses its decoder. A byte-order mark overrides `encoding`.
    ///
    /// # Errors
    /// If the file cannot be read, or is not text in that encoding, like an archive or a workbook.
    pub(crate) async fn open(file: R, encoding: Option<&'static Encoding>) -> io::Result<Self> {
        let mut source = Self {
            file,
            raw: vec![0; READ_BYTES],
            text: Vec::new(),
            at: 0,
            decoder: None,
            read: 0,
            ended: false,
        };
        let mut length = 0;
        while length < 4 && !source.ended {
            let read = source.file.read(&mut source.raw[length..]).await?;
            source.ended = read == 0;
            length += read;
        }
        source.read = length as u64;
        let start = &source.raw[..length];
        let (encoding, mark) = Encoding::for_bom(start).unwrap_or((encoding.unwrap_or(UTF_8), 0));
        if let Some(why) = unsupported_format(start, encoding) {
            return Err(io::Error::new(io::ErrorKind::InvalidData, why));
        }
        source.decoder = (encoding != UTF_8).then(|| encoding.new_decoder_without_bom_handling());
        source.decode(mark, length);
        Ok(source)
    }

    /// The number of bytes read from the file.
    pub(crate) fn bytes_read(&self) -> u64 {
        self.read
    }

    /// Returns the next decoded bytes; empty at the end of the file. Cancel-safe.
    pub(crate) async fn fill(&mut self) -> io::Result<&[u8]> {
        while self.at == self.text.len() && !self.ended {
            self.more().await?;
        }
        Ok(&self.text[self.at..])
    }

    /// Marks bytes as consumed.
    pub(crate) fn consume(&mut self, bytes: usize) {
        self.at += bytes;
    }

    /// Reads ahead until `find` returns a value, without consuming anything. The second argument of `find` is
    /// true on the last call: at the end of the file, or at [`HEAD_BYTES`].
    pub(super) async fn peek<T>(
        &mut self,
        find: impl FnMut(&[u8], bool) -> Option<T>,
    ) -> io::Result<Option<T>> {
        self.peek_up_to(HEAD_BYTES, find).await
    }

    /// Like [`Self::peek`], with a lookahead of `limit` bytes.
    pub(super) async fn peek_up_to<T>(
        &mut self,
        limit: usize,
        mut find: impl FnMut(&[u8], bool) -> Option<T>,
    ) -> io::Result<Option<T>> {
        loop {
            let head = &self.text[self.at..];
            let is_all = self.ended || head.len() >= limit;
            let found = find(head, is_all);
            if found.is_some() || is_all {
                return Ok(found);
            }
            self.more().await?;
        }
    }

    /// A copy of the bytes that have been read ahead, up to [`HEAD_BYTES`].
    pub(crate) fn head(&self) -> Vec<u8> {
        let head = &self.text[self.at..];
        head[..head.len().min(HEAD_BYTES)].to_vec()
    }

    /// Whether the start of the file has only white space. Consumes nothing.
    pub(crate) async fn is_blank(&mut self) -> io::Result<bool> {
        let text = self.peek(|head, _| (!head.trim_ascii_start().is_empty()).then_some(()));
        Ok(text.await?.is_none())
    }

    /// The byte that ends lines: a line feed, or a carriage return if the start of the file has only those.
    pub(super) async fn line_end(&mut self) -> io::Result<u8> {
        let found = self.peek(|head, is_all| match head.contains(&b'\n') {
            true => Some(b'\n'),
            false => (is_all && head.contains(&b'\r')).then_some(b'\r'),
        });
        Ok(found.await?.unwrap_or(b'\n'))
    }

    /// Reads and decodes another chunk.
    async fn more(&mut self) -> io::Result<()> {
        let length = self.file.read(&mut self.raw).await?;
        self.ended = length == 0;
        self.read += length as u64;
        self.text.drain(..self.at);
        self.at = 0;
        self.decode(0, length);
        Ok(())
    }

    /// Decodes `raw[from..to]`, and appends it to the text.
    fn decode(&mut self, mut from: usize, to: usize) {
        let Some(decoder) = &mut self.decoder else {
            self.text.extend_from_slice(&self.raw[from..to]);
            return;
        };
        // Reserve the space once, because invalid bytes may be frequent.
        let room = decoder.max_utf8_buffer_length_without_replacement(to - from);
        // The bound is missing only if it overflows `usize`.
        let room = room.unwrap_or(READ_BYTES) + (to - from);
        let mut length = self.text.len();
        self.text.resize(length + room, 0);
        loop {
            let (result, used, written) = decoder.decode_to_utf8_without_replacement(
                &self.raw[from..to],
                &mut self.text[length..],
                self.ended,
            );
            from += used;
            length += written;
            match result {
                DecoderResult::InputEmpty => break,
                DecoderResult::OutputFull => self.text.resize(length + room, 0),
                DecoderResult::Malformed(..) => {
                    self.text.resize(self.text.len().max(length + 1), 0);
                    self.text[length] = NO_CHARACTER;
                    length += 1;
                }
            }
        }
        self.text.truncate(length);
    }
}

/// The error message for a file that is not text in this encoding.
fn unsupported_format(start: &[u8], encoding: &'static Encoding) -> Option<&'static str> {
    Some(match start {
        [b'P', b'K', 3, 4, ..] => {
            "it is a workbook or a ZIP archive: save the sheet as CSV, or unpack it"
        }
        [0xd0, 0xcf, 0x11, 0xe0, ..] => "it is an old workbook: save the sheet as CSV",
        [0x1f, 0x8b, ..] => "it is compressed: use `zcat FILE | latitude import - --format FORMAT`",
        [0x28, 0xb5, 0x2f, 0xfd, ..] => {
            "it is compressed: use `zstdcat FILE | latitude import - --format FORMAT`"
        }
        [0xff, 0xfe, 0, 0, ..] => "it is UTF-32: save it as UTF-8",
        // These zeros are valid UTF-8, and would become part of the keys.
        [1..=0x7f, 0, 1..=0x7f, 0, ..] if encoding == UTF_8 => {
            "it seems to be UTF-16 without a byte-order mark: pass --encoding utf-16le"
        }
        [0, 1..=0x7f, 0, 1..=0x7f, ..] if encoding == UTF_8 => {
            "it seems to be UTF-16 without a byte-order mark: pass --encoding utf-16be"
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use tokio::io::BufReader;

    use super::*;

    /// Decodes a file that is read a few bytes at a time.
    async fn text(file: &[u8], chunk_len: usize, label: Option<&str>) -> io::Result<Vec<u8>> {
        let encoding = label.map(|label| Encoding::for_label(label.as_bytes()).unwrap());
        let mut source = Source::open(BufReader::with_capacity(chunk_len, file), encoding).await?;
        let mut text = Vec::new();
        loop {
            let chunk = source.fill().await?;
            if chunk.is_empty() {
                assert_eq!(source.bytes_read(), file.len() as u64);
                return Ok(text);
            }
            text.extend_from_slice(chunk);
            let used = chunk.len();
            source.consume(used);
        }
    }

    fn utf16(text: &str, to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(to_bytes).collect()
    }

    #[tokio::test]
    async fn a_text_is_the_same_however_it_was_saved() {
        let content = "größe\t𝄞\r\n";
        let little = utf16(content, u16::to_le_bytes);
        for (file, label) in [
            (content.as_bytes().to_vec(), None),
            ([b"\xef\xbb\xbf", content.as_bytes()].concat(), None),
            ([&b"\xff\xfe"[..], &little].concat(), None),
            ([b"\xfe\xff".to_vec(), utf16(content, u16::to_be_bytes)].concat(), None),
            // The byte-order mark overrides the given encoding.
            ([&b"\xff\xfe"[..], &little].concat(), Some("windows-1252")),
            (little, Some("utf-16le")),
        ] {
            for chunk_len in [1, 2, 3, 7, 100] {
                let read = text(&file, chunk_len, label).await.unwrap();
                assert_eq!(read, content.as_bytes(), "{}", file.escape_ascii());
            }
        }
        let ascii = utf16("a\t1\n", u16::to_le_bytes);
        let unmarked = text(&ascii, 1, None).await.unwrap_err();
        assert!(unmarked.to_string().ends_with("--encoding utf-16le"), "{unmarked}");
        assert_eq!(text(b"Zo\xeb", 1, Some("windows-1252")).await.unwrap(), "Zoë".as_bytes());
        for short in [&b""[..], b"a", b"\xef\xbb\xbf"] {
            let content = short.strip_prefix(b"\xef\xbb\xbf").unwrap_or(short);
            assert_eq!(text(short, 1, None).await.unwrap(), content);
        }
    }

    #[tokio::test]
    async fn invalid_bytes_stay_invalid_and_in_place() {
        assert_eq!(text(b"a\xffb", 1, None).await.unwrap(), b"a\xffb");
        // An unpaired surrogate, and half of a code unit at the end.
        let file = b"\xff\xfea\0\x00\xd8b\0c";
        assert_eq!(text(file, 3, None).await.unwrap(), b"a\xffb\xff");
    }

    #[tokio::test]
    async fn an_archive_is_rejected_with_a_remedy() {
        for (file, word) in [(&b"PK\x03\x04..."[..], "CSV"), (b"\x1f\x8b\x08\0", "zcat")] {
            let refused = text(file, 1, None).await.unwrap_err();
            assert!(refused.to_string().contains(word), "{refused}");
        }
    }
    /// This would take minutes if each invalid byte cost time proportional to the rest of the chunk.
    #[tokio::test]
    async fn invalid_bytes_are_decoded_in_linear_time() {
        let file = vec![0xff; 1 << 20];
        assert_eq!(text(&file, 1 << 20, Some("shift_jis")).await.unwrap(), file);
    }
}
