//! Bounded readers for input other than rows: values, scripts, passwords and small text files.
//!
//! Each reader fails with [`io::ErrorKind::FileTooLarge`] as soon as the input passes its limit. Text goes through the
//! decoder of `import`, so byte-order marks, UTF-16 and line ends have the same meaning everywhere.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::Path;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures::FutureExt;
use tokio::io::{AsyncRead, ReadBuf};

use crate::rows::{Ending, Pieces, Source};

/// Reads all of `reader`, up to `limit` bytes.
pub(crate) fn bytes(reader: impl Read, limit: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    reader.take(limit as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > limit {
        let message = format!("it is larger than the limit of {limit} bytes");
        return Err(io::Error::new(ErrorKind::FileTooLarge, message));
    }
    Ok(bytes)
}

/// Reads all of `reader` as text, up to `limit` bytes. Fails with [`ErrorKind::InvalidData`] if it is not text.
pub(crate) fn text(reader: impl Read, limit: usize) -> io::Result<String> {
    let raw = bytes(reader, limit)?;
    let mut source = decode(raw.as_slice())?;
    let mut text = Vec::new();
    loop {
        let chunk = ready(source.fill())?;
        if chunk.is_empty() {
            return String::from_utf8(text).map_err(|_| not_text());
        }
        text.extend_from_slice(chunk);
        let used = chunk.len();
        source.consume(used);
    }
}

/// Reads a text file of up to `limit` bytes.
pub fn text_file(path: &Path, limit: usize) -> io::Result<String> {
    text(File::open(path)?, limit)
}

/// Reads lines, and returns each as soon as it has ended.
pub(crate) struct Lines<R> {
    pieces: Pieces<Blocking<R>>,
    limit: usize,
}

impl<R: Read + Unpin> Lines<R> {
    /// Waits for the first line, to detect the encoding and the line ending. `limit` is the maximum line
    /// length in bytes.
    pub(crate) fn open(reader: R, limit: usize) -> io::Result<Self> {
        Ok(Self { pieces: ready(Pieces::lines(decode(reader)?, limit))?, limit })
    }

    /// Returns the next line without its line end, or `None` at the end of the input. The line may be invalid UTF-8.
    pub(crate) fn read(&mut self) -> io::Result<Option<Vec<u8>>> {
        let Some(mut piece) = ready(self.pieces.next())? else { return Ok(None) };
        if piece.ending == Ending::Limit {
            let message = format!("line {} is longer than {} bytes", piece.number, self.limit);
            return Err(io::Error::new(ErrorKind::FileTooLarge, message));
        }
        piece.bytes.pop_if(|byte| *byte == b'\r');
        Ok(Some(piece.bytes))
    }
}

fn decode<R: Read + Unpin>(reader: R) -> io::Result<Source<Blocking<R>>> {
    // The source's own message for an archive gives advice about `import`.
    ready(Source::open(Blocking(reader), None))
        .map_err(|error| if error.kind() == ErrorKind::InvalidData { not_text() } else { error })
}

fn not_text() -> io::Error {
    io::Error::new(
        ErrorKind::InvalidData,
        "it is not text in UTF-8, or in UTF-16 with a byte-order mark",
    )
}

fn ready<T>(future: impl Future<Output = T>) -> T {
    future.now_or_never().expect("a blocking reader is never pending")
}

/// Lets the asynchronous decoder read without a runtime: it blocks instead of yielding.
struct Blocking<R>(R);

impl<R: Read + Unpin> AsyncRead for Blocking<R> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            match self.0.read(buffer.initialize_unfilled()) {
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                read => return Poll::Ready(read.map(|length| buffer.advance(length))),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(input: &[u8]) -> Vec<Vec<u8>> {
        let mut lines = Lines::open(input, 100).unwrap();
        std::iter::from_fn(|| lines.read().unwrap()).collect()
    }

    #[test]
    fn lines_are_the_same_however_they_were_saved() {
        let utf16 = "\u{feff}put a 3\r\n\r\nZoë\r\n".encode_utf16().flat_map(u16::to_le_bytes);
        for input in [
            Vec::from("put a 3\n\nZoë"),
            Vec::from("put a 3\r\n\r\nZoë\r\n"),
            Vec::from("\u{feff}put a 3\r\rZoë\r"),
            utf16.collect(),
        ] {
            assert_eq!(lines(&input), ["put a 3", "", "Zoë"].map(str::as_bytes));
            assert!(text(input.as_slice(), 100).unwrap().starts_with("put a 3"));
        }
    }

    #[test]
    fn endless_input_is_refused_at_the_limit() {
        assert_eq!(bytes(&[7u8; 10][..], 10).unwrap().len(), 10);
        let endless = || io::repeat(b'x');
        for error in [
            bytes(endless(), 10).unwrap_err(),
            text(endless(), 10).unwrap_err(),
            Lines::open(endless(), 10).unwrap().read().unwrap_err(),
        ] {
            assert_eq!(error.kind(), ErrorKind::FileTooLarge, "{error}");
        }
    }
}
