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
}

impl fmt::Debug for Output<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Output").field("format", &self.format).finish_non_exhaustive()
    }
}

impl<'a> Output<'a> {
    /// Creates an output that prints results to `out` and everything else to `err`.
    pub fn new(format: Format, out: &'a mut dyn Write, err: &'a mut dyn Write) -> Self {
        Self { format, out, err, stages: ReceiptStages::default() }
    }

    /// Borrows the same writers with another format.
    pub fn of(&mut self, format: Format) -> Output<'_> {
        Output { format, out: &mut *self.out, err: &mut *self.err, stages: self.stages.clone() }
    }

    /// The output format.
    pub fn format(&self) -> Format {
        self.format
    }

    /// Prints bytes unchanged on stdout.
    pub fn raw(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.out.write_all(bytes)
    }

    /// Prints a line on stdout.
    pub fn line(&mut self, line: &str) -> io::Result<()> {
        writeln!(self.out, "{line}")
    }

    /// Prints one line of JSON on stdout.
    pub fn json(&mut self, value: &impl Serialize) -> io::Result<()> {
        serde_json::to_writer(&mut *self.out, value)?;
        writeln!(self.out)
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
        match self.format {
            Format::Text => writeln!(self.err, "{}", printable(line)),
            Format::Json => writeln!(self.err, "{line}"),
        }
    }

    /// Flushes both writers.
    pub fn flush(&mut self) -> io::Result<()> {
        self.out.flush()?;
        self.err.flush()
    }
}
