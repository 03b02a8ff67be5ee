//! Rows of a file as they stand there, in bounded memory.

use std::io;

use tokio::io::AsyncRead;

use super::cut::{Cut, EndedBy};
use super::source::Source;

/// How a piece of a file ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Ending {
    /// As a row does.
    Whole,
    /// With the file, where a line end would be.
    FileEnd,
    /// With the file, and something that was opened is not closed.
    Open,
    /// Where a row became too long; the next piece is the rest of it.
    Limit,
}

/// A row as it stands in the file, or a part of one that is too long.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Piece {
    /// The line it begins on, from 1.
    pub number: u64,
    /// The line it ends on.
    pub last: u64,
    /// Without the line end.
    pub bytes: Vec<u8>,
    /// Whether this is the beginning of its row.
    pub begins: bool,
    /// How it ended.
    pub ending: Ending,
}

/// Reads a file row by row.
pub(crate) struct Pieces<R> {
    source: Source<R>,
    cut: Cut,
    /// What has been read of the current piece.
    piece: Vec<u8>,
    /// The longest piece.
    limit: usize,
    /// The line the current piece begins on, and the one that is read, from 1.
    number: u64,
    line: u64,
    /// Whether the current piece is the beginning of its row.
    begins: bool,
}

impl<R: AsyncRead + Unpin> Pieces<R> {
    /// The rows of a source, whose next line is `line`; those longer than `limit` come in pieces.
    pub(crate) fn new(source: Source<R>, cut: Cut, line: u64, limit: usize) -> Self {
        Self { source, cut, piece: Vec::new(), limit, number: line, line, begins: true }
    }

    /// The lines of a source.
    pub(crate) async fn lines(mut source: Source<R>, limit: usize) -> io::Result<Self> {
        let cut = Cut::lines(source.line_end().await?);
        Ok(Self::new(source, cut, 1, limit))
    }

    /// The same, with another longest piece.
    #[cfg(test)]
    pub(crate) fn limit(self, limit: usize) -> Self {
        Self { limit, ..self }
    }

    /// How many bytes of the file have been read.
    pub(crate) fn bytes_read(&self) -> u64 {
        self.source.bytes_read()
    }

    /// The next piece; `None` when the file has ended. May be dropped and called again: nothing is lost.
    pub(crate) async fn next(&mut self) -> io::Result<Option<Piece>> {
        loop {
            let chunk = self.source.fill().await?;
            if chunk.is_empty() {
                let open = self.cut.ends_open();
                if self.piece.is_empty() && self.begins && !open {
                    return Ok(None);
                }
                if self.piece.is_empty() {
                    self.number = self.line;
                }
                let ending = if open { Ending::Open } else { Ending::FileEnd };
                return Ok(Some(self.take(ending, self.line)));
            }
            // One more than the limit shows that it is passed.
            let room = self.limit + 1 - self.piece.len();
            let chunk = &chunk[..chunk.len().min(room)];
            let step = self.cut.step(chunk);
            self.piece.extend_from_slice(&chunk[step.skipped..step.skipped + step.taken]);
            let line_end = usize::from(step.ends == Some(EndedBy::LineEnd));
            self.source.consume(step.skipped + step.taken + line_end);
            self.line += step.skipped_lines;
            if self.begins && self.piece.len() == step.taken {
                self.number = self.line;
            }
            self.line += step.taken_lines;
            if step.ends.is_some() {
                let last = self.line;
                self.line += line_end as u64;
                return Ok(Some(self.take(Ending::Whole, last)));
            }
            if self.piece.len() > self.limit {
                let piece = self.take(Ending::Limit, self.line);
                self.begins = false;
                return Ok(Some(piece));
            }
        }
    }

    fn take(&mut self, ending: Ending, last: u64) -> Piece {
        let bytes = std::mem::take(&mut self.piece);
        let piece = Piece { number: self.number, last, bytes, begins: self.begins, ending };
        self.number = self.line;
        self.begins = true;
        piece
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::BufReader;

    use super::super::cut::Separators;
    use super::*;

    /// Pieces as `number:bytes` and how they end: `.` whole, `$` file, `?` open, `…` limit; `+` continues a
    /// row. A row of several lines says the last one too.
    async fn pieces(text: &str, buffer: usize, cut: Cut, limit: usize) -> Vec<String> {
        let file = BufReader::with_capacity(buffer, text.as_bytes());
        let source = Source::open(file, None).await.unwrap();
        let mut rows = Pieces::new(source, cut, 1, limit);
        let mut pieces = Vec::new();
        while let Some(piece) = rows.next().await.unwrap() {
            let Piece { number, last, bytes, begins, ending } = piece;
            let bytes = String::from_utf8(bytes).unwrap();
            let end = match ending {
                Ending::Whole => '.',
                Ending::FileEnd => '$',
                Ending::Open => '?',
                Ending::Limit => '…',
            };
            let to = if last > number { format!("-{last}") } else { String::new() };
            pieces.push(format!("{number}{to}{}{bytes}{end}", if begins { ':' } else { '+' }));
        }
        assert_eq!(rows.bytes_read(), text.len() as u64);
        pieces
    }

    #[tokio::test]
    async fn a_file_is_its_lines_however_it_is_read() {
        for buffer in 1..9 {
            let pieces = async |text| pieces(text, buffer, Cut::lines(b'\n'), 4).await;
            assert_eq!(pieces("").await, [""; 0]);
            assert_eq!(pieces("\n").await, ["1:."]);
            assert_eq!(pieces("a\nbcde\n\nf").await, ["1:a.", "2:bcde.", "3:.", "4:f$"]);
        }
    }

    #[tokio::test]
    async fn a_line_too_long_comes_in_pieces_and_the_next_one_is_whole() {
        for buffer in 1..12 {
            let pieces = async |text| pieces(text, buffer, Cut::lines(b'\n'), 4).await;
            assert_eq!(pieces("abcdef\ng\n").await, ["1:abcde…", "1+f.", "2:g."]);
            assert_eq!(pieces("abcdefgh\n").await, ["1:abcde…", "1+fgh."]);
            assert_eq!(pieces("abcdefghijk").await, ["1:abcde…", "1+fghij…", "1+k$"]);
        }
    }

    #[tokio::test]
    async fn a_row_of_a_table_goes_on_through_line_ends_in_quotes() {
        let separators = Separators { separator: b';', is_spaced: false };
        for buffer in 1..12 {
            let cut = || Cut::table(separators, b'\n');
            let pieces = async |text| pieces(text, buffer, cut(), 99).await;
            let rows = pieces("a;\"b\n\"\"c\n\"\nd;5\"\n\n\"e\"").await;
            assert_eq!(rows, ["1-3:a;\"b\n\"\"c\n\".", "4:d;5\".", "5:.", "6:\"e\"$"]);
            assert_eq!(pieces("a\nb;\"c\nd;e\n").await, ["1:a.", "2-4:b;\"c\nd;e\n?"]);
        }
    }

    #[tokio::test]
    async fn objects_may_stand_in_an_array_over_as_many_lines_as_they_like() {
        for buffer in 1..12 {
            let pieces = async |text| pieces(text, buffer, Cut::items(b'\n'), 99).await;
            let text = "[\n {\"a\":\n  [\"}\\\"]\"]},\n7, {\"b\":{}}\n ]\n";
            let rows = ["2-3:{\"a\":\n  [\"}\\\"]\"]}.", "4:7.", "4:{\"b\":{}}."];
            assert_eq!(pieces(text).await, rows);
            assert_eq!(pieces("{\n}\n{\n}").await, ["1-2:{\n}.", "3-4:{\n}."]);
            // Without its end, an array may lack rows.
            assert_eq!(pieces("[{}\n").await, ["1:{}.", "2:?"]);
            assert_eq!(pieces("[{}, {\"a\"").await, ["1:{}.", "1:{\"a\"?"]);
        }
    }
}
