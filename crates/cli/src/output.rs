//! The output of commands: results on stdout, notes and errors on stderr, as text or JSON. The writers are
//! passed in, so that tests can capture them.

pub(crate) mod entry;
pub(crate) mod grid;
pub(crate) mod history;
pub(crate) mod human;
pub(crate) mod load;
pub(crate) mod progress;
pub(crate) mod receipt;
pub(crate) mod sink;
pub(crate) mod table;
pub(crate) mod value;

use std::fmt;
use std::io::{self, Write};

use serde::Serialize;

use self::receipt::ReceiptStages;
use crate::message::{hide_passwords, printable};

/// The format of results and errors.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, clap::ValueEnum)]
pub enum Format {
    /// Plain text.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

/// The writers for stdout and stderr, and the output format.
pub struct Output<'a> {
    format: Format,
    out: &'a mut dyn Write,
    err: &'a mut dyn Write,
    pub(crate) stages: ReceiptStages,
    /// Whether to discard the output after its reader has closed the pipe. Otherwise the command ends there with code 0,
    /// which is right only if the output is its whole result.
    pub(crate) outlives_reader: bool,
}

impl fmt::Debug for Output<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Output").field("format", &self.format).finish_non_exhaustive()
    }
}

impl<'a> Output<'a> {
    /// Creates an output that prints results to `out` and everything else to `err`.
    pub fn new(format: Format, out: &'a mut dyn Write, err: &'a mut dyn Write) -> Self {
        Self { format, out, err, stages: ReceiptStages::default(), outlives_reader: false }
    }

    /// Borrows the same writers with another format.
    pub fn of(&mut self, format: Format) -> Output<'_> {
        Output {
            stages: self.stages.clone(),
            ..Output::new(format, &mut *self.out, &mut *self.err)
        }
    }

    /// The output format.
    pub fn format(&self) -> Format {
        self.format
    }

    /// Prints bytes unchanged on stdout.
    pub fn raw(&mut self, bytes: &[u8]) -> io::Result<()> {
        let written = self.out.write_all(bytes);
        self.checked(written)
    }

    /// Prints a line on stdout.
    pub fn line(&mut self, line: &str) -> io::Result<()> {
        let written = writeln!(self.out, "{line}");
        self.checked(written)
    }

    /// Prints one line of JSON on stdout.
    pub fn json(&mut self, value: &impl Serialize) -> io::Result<()> {
        let written = serde_json::to_writer(&mut *self.out, value).map_err(io::Error::from);
        self.checked(written)?;
        self.line("")
    }

    /// Prints a note on stderr.
    pub fn note(&mut self, note: &str) -> io::Result<()> {
        match self.format {
            Format::Text => self.error_line(note),
            Format::Json => {
                self.error_line(&serde_json::json!({ "note": hide_passwords(note) }).to_string())
            }
        }
    }

    /// Prints a line on stderr, in every format. Text is made [`printable`].
    pub fn error_line(&mut self, line: &str) -> io::Result<()> {
        // Flush stdout first, to keep the order on a terminal. A failure must not suppress the error; the
        // next flush reports it.
        let _ = self.out.flush();
        let written = match self.format {
            Format::Text => writeln!(self.err, "{}", printable(line)),
            Format::Json => writeln!(self.err, "{line}"),
        };
        self.checked(written)
    }

    /// Flushes both writers.
    pub fn flush(&mut self) -> io::Result<()> {
        let flushed = self.out.flush().and_then(|()| self.err.flush());
        self.checked(flushed)
    }

    fn checked(&self, result: io::Result<()>) -> io::Result<()> {
        match result {
            Err(error) if self.outlives_reader && error.kind() == io::ErrorKind::BrokenPipe => {
                Ok(())
            }
            result => result,
        }
    }
}
