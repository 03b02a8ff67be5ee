//! A file as UTF-8, as programs of all kinds save it, in bounded memory.
//!
//! A byte-order mark says UTF-8 or UTF-16 and is no part of the text. Without one it is UTF-8, unless every
//! other byte at the beginning is zero, as in UTF-16, or the caller knows better. Code pages cannot be told
//! from each other, so none is guessed: the line with the first byte that is no UTF-8 is refused where it is
//! read.

use std::io;

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8, UTF_16BE, UTF_16LE};
use tokio::io::{AsyncRead, AsyncReadExt};

/// How much of a file is read at once.
const READ_BYTES: usize = 256 << 10;

/// The longest beginning of a file that is looked at before any of it is read.
pub(super) const HEAD_BYTES: usize = 64 << 10;

/// Stands in the text for what is no character in the file's encoding. No UTF-8 has it, so the reader of the
/// line there refuses it.
const NO_CHARACTER: u8 = 0xff;

/// Reads a file as UTF-8.
pub(crate) struct Source<R> {
    file: R,
    /// What is read at once.
    raw: Vec<u8>,
    /// Read and decoded. What is before `at` is used up.
    text: Vec<u8>,
    at: usize,
    /// `None`: the file is UTF-8.
    decoder: Option<Decoder>,
    /// How much of the file has been read, in bytes.
    read: u64,
    ended: bool,
}

impl<R: AsyncRead + Unpin> Source<R> {
    /// Looks how the file begins. `encoding` is what it is in, if that is known.
    ///
    /// # Errors
    /// If the file cannot be read, or is no text but an archive or a workbook.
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
        if let Some(why) = no_text(start) {
            return Err(io::Error::new(io::ErrorKind::InvalidData, why));
        }
        let (found, mark) = match Encoding::for_bom(start) {
            Some((found, mark)) => (Some(found), mark),
            None => (encoding.or_else(|| utf16_without_mark(start)), 0),
        };
        source.decoder =
            found.filter(|found| *found != UTF_8).map(Encoding::new_decoder_without_bom_handling);
        source.decode(mark, length);
        Ok(source)
    }

    /// How much of the file has been read, in bytes.
    pub(crate) fn bytes_read(&self) -> u64 {
        self.read
    }

    /// What comes next; empty when the file has ended. May be dropped and called again: nothing is lost.
    pub(crate) async fn fill(&mut self) -> io::Result<&[u8]> {
        while self.at == self.text.len() && !self.ended {
            self.more().await?;
        }
        Ok(&self.text[self.at..])
    }

    /// So many bytes are used up.
    pub(crate) fn consume(&mut self, bytes: usize) {
        self.at += bytes;
    }

    /// Reads on until `find` finds something in what comes next, or is told that there is no more of it: the
    /// file has ended, or this is all that is looked at. Uses nothing up.
    pub(super) async fn look<T>(
        &mut self,
        mut find: impl FnMut(&[u8], bool) -> Option<T>,
    ) -> io::Result<Option<T>> {
        loop {
            let head = &self.text[self.at..];
            let is_all = self.ended || head.len() >= HEAD_BYTES;
            let found = find(head, is_all);
            if found.is_some() || is_all {
                return Ok(found);
            }
            self.more().await?;
        }
    }

    /// The byte that ends lines: a line feed, or a carriage return if the start of the file has only those.
    pub(super) async fn line_end(&mut self) -> io::Result<u8> {
        let found = self.look(|head, is_all| match head.contains(&b'\n') {
            true => Some(b'\n'),
            false => (is_all && head.contains(&b'\r')).then_some(b'\r'),
        });
        Ok(found.await?.unwrap_or(b'\n'))
    }

    /// Reads some more behind what is there.
    async fn more(&mut self) -> io::Result<()> {
        let length = self.file.read(&mut self.raw).await?;
        self.ended = length == 0;
        self.read += length as u64;
        self.text.drain(..self.at);
        self.at = 0;
        self.decode(0, length);
        Ok(())
    }

    /// Appends to the text what a part of `raw` says.
    fn decode(&mut self, mut from: usize, to: usize) {
        let Some(decoder) = &mut self.decoder else {
            self.text.extend_from_slice(&self.raw[from..to]);
            return;
        };
        // Made once: what is no character may come very often.
        let room = decoder.max_utf8_buffer_length_without_replacement(to - from);
        // Only a length near the end of the address space has no such bound.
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

/// What a file is that holds no text, and what to do.
fn no_text(start: &[u8]) -> Option<&'static str> {
    let kinds: [(&[u8], &str); 5] = [
        (b"PK\x03\x04", "it is a workbook or a ZIP archive: save the sheet as CSV, or unpack it"),
        (b"\xd0\xcf\x11\xe0", "it is an old workbook: save the sheet as CSV"),
        (b"\x1f\x8b", "it is compressed: `zcat FILE | latitude import - --format FORMAT`"),
        (
            b"\x28\xb5\x2f\xfd",
            "it is compressed: `zstdcat FILE | latitude import - --format FORMAT`",
        ),
        (b"\xff\xfe\0\0", "it is UTF-32: save it as UTF-8"),
    ];
    kinds.iter().find(|(mark, _)| start.starts_with(mark)).map(|(_, why)| *why)
}

/// UTF-16 whose first two characters are ASCII. No text in UTF-8 begins like that.
fn utf16_without_mark(start: &[u8]) -> Option<&'static Encoding> {
    match start {
        [1..=0x7f, 0, 1..=0x7f, 0, ..] => Some(UTF_16LE),
        [0, 1..=0x7f, 0, 1..=0x7f, ..] => Some(UTF_16BE),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::BufReader;

    use super::*;

    /// The text of a file that is read a few bytes at a time.
    async fn text(file: &[u8], at_once: usize, label: Option<&str>) -> io::Result<Vec<u8>> {
        let encoding = label.map(|label| Encoding::for_label(label.as_bytes()).unwrap());
        let mut source = Source::open(BufReader::with_capacity(at_once, file), encoding).await?;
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
        let said = "größe\t𝄞\r\n";
        let little = utf16(said, u16::to_le_bytes);
        for (file, label) in [
            (said.as_bytes().to_vec(), None),
            ([b"\xef\xbb\xbf", said.as_bytes()].concat(), None),
            ([&b"\xff\xfe"[..], &little].concat(), None),
            ([b"\xfe\xff".to_vec(), utf16(said, u16::to_be_bytes)].concat(), None),
            // What the file says counts, not what is said about it.
            ([&b"\xff\xfe"[..], &little].concat(), Some("windows-1252")),
            (little, Some("utf-16le")),
        ] {
            for at_once in [1, 2, 3, 7, 100] {
                let read = text(&file, at_once, label).await.unwrap();
                assert_eq!(read, said.as_bytes(), "{}", file.escape_ascii());
            }
        }
        let ascii = utf16("a\t1\n", u16::to_le_bytes);
        assert_eq!(text(&ascii, 1, None).await.unwrap(), b"a\t1\n");
        assert_eq!(text(b"Zo\xeb", 1, Some("windows-1252")).await.unwrap(), "Zoë".as_bytes());
        for short in [&b""[..], b"a", b"\xef\xbb\xbf"] {
            let said = short.strip_prefix(b"\xef\xbb\xbf").unwrap_or(short);
            assert_eq!(text(short, 1, None).await.unwrap(), said);
        }
    }

    #[tokio::test]
    async fn what_is_no_character_is_no_text_and_stays_in_its_place() {
        assert_eq!(text(b"a\xffb", 1, None).await.unwrap(), b"a\xffb");
        // Half of a pair, and half of a character at the end.
        let file = b"\xff\xfea\0\x00\xd8b\0c";
        assert_eq!(text(file, 3, None).await.unwrap(), b"a\xffb\xff");
    }

    #[tokio::test]
    async fn an_archive_is_refused_with_what_to_do() {
        for (file, word) in [(&b"PK\x03\x04..."[..], "CSV"), (b"\x1f\x8b\x08\0", "zcat")] {
            let refused = text(file, 1, None).await.unwrap_err();
            assert!(refused.to_string().contains(word), "{refused}");
        }
    }
    /// With work for all that follows at each of them, this would take minutes.
    #[tokio::test]
    async fn a_file_of_nothing_but_damage_is_read_as_fast_as_any() {
        let file = vec![0xff; 1 << 20];
        assert_eq!(text(&file, 1 << 20, Some("shift_jis")).await.unwrap(), file);
    }
}
