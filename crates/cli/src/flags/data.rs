//! The flags of every command that reads or writes keys, and the keys, values and spans that they name.

use std::ffi::OsStr;
use std::fmt::Display;
use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use bytes::Bytes;
use clap::Args;
use latitude_client::{Keyspace, ReceiptDetail, Scan};
use latitude_types::{Error, KEY_LEN_MAX, Reason};

use super::receipt::ReceiptArg;
use super::session::SessionFlags;
use super::{ConnectArgs, KeyspaceArgs, OutputArgs};
use crate::context::Context;
use crate::failure::Failure;
use crate::output::Format;
use crate::output::value::KeyForm;
use crate::rows::VALUE_LEN_MAX;
use crate::{input, text};

/// The flags of every command that reads or writes keys.
#[derive(Args, Debug)]
pub(crate) struct DataArgs {
    #[command(flatten)]
    pub at: KeyspaceArgs,
    /// Read and print keys as hexadecimal
    #[arg(long)]
    pub hex: bool,
    /// Print a receipt on stderr that shows how the request was served: level, node, staleness and version
    #[arg(
        long,
        value_name = "DETAIL",
        num_args = 0..=1,
        require_equals = true,
        default_value = "none",
        default_missing_value = "full",
        hide_default_value = true,
        help_heading = "Output"
    )]
    pub receipt: ReceiptArg,
    #[command(flatten)]
    pub session: Box<SessionFlags>,
    #[command(flatten)]
    pub output: OutputArgs,
    #[command(flatten)]
    pub connect: ConnectArgs,
}

pub(crate) fn keyspace(args: &DataArgs, context: &Context) -> Result<Keyspace, Failure> {
    let receipt = match (args.receipt, args.output.output) {
        // The one-line form shows the staleness, which only a full receipt contains.
        (ReceiptArg::Short, Format::Text) => ReceiptDetail::Full,
        (receipt, _) => receipt.detail(),
    };
    let keyspace = context.keyspace(&args.at, &args.connect)?.with_receipt(receipt);
    Ok(if args.receipt == ReceiptArg::Full {
        keyspace.with_stages(&context.stages)
    } else {
        keyspace
    })
}

pub(crate) fn key_form(args: &DataArgs) -> KeyForm {
    if args.hex { KeyForm::Hex } else { KeyForm::Text }
}

/// Parses all keys, so that an invalid key fails the command before any request is sent.
pub(crate) fn keys(texts: &[String], args: &DataArgs) -> Result<Vec<Bytes>, Failure> {
    Ok(texts.iter().map(|text| text::key(text, args.hex)).collect::<Result<_, _>>()?)
}

/// Reads a value from an argument (which need not be UTF-8), from stdin (`-`) or from a file. Returns `None`
/// if none is given.
pub(crate) fn value(
    text: Option<&OsStr>,
    file: Option<&Path>,
    context: &Context,
) -> Result<Option<Bytes>, Failure> {
    let value = |name: &dyn Display, read: io::Result<Vec<u8>>| match read {
        Ok(bytes) => Ok(Some(Bytes::from(bytes))),
        Err(error) if error.kind() == io::ErrorKind::FileTooLarge => {
            let message =
                format!("{name} has more than {VALUE_LEN_MAX} bytes, the largest possible value");
            Err(Failure::Request(Error::new(Reason::ValueTooLarge, message)))
        }
        Err(error) => Err(Failure::Usage(format!("{name} cannot be read: {error}"))),
    };
    match (text, file) {
        (_, Some(path)) => value(
            &path.display(),
            File::open(path).and_then(|file| input::bytes(file, VALUE_LEN_MAX)),
        ),
        (Some(text), None) if text == "-" => {
            context.take_stdin()?;
            value(&"stdin", input::bytes(io::stdin(), VALUE_LEN_MAX))
        }
        (Some(text), None) => Ok(Some(Bytes::copy_from_slice(text.as_bytes()))),
        (None, None) => Ok(None),
    }
}

/// Builds a scan of a prefix, or between two optional bounds.
pub(crate) fn span_of(
    prefix: Option<&str>,
    start: Option<&str>,
    end: Option<&str>,
    hex: bool,
) -> Result<Scan, Failure> {
    let bound = |text: Option<&str>| text.map(|text| text::bytes(text, hex)).transpose();
    Ok(match (bound(prefix)?, bound(start)?, bound(end)?) {
        (Some(prefix), ..) => Scan::prefix(prefix),
        (None, None, None) => Scan::all(),
        // This bound is longer than any key, so it sorts after all keys.
        (None, Some(start), None) => Scan::span(start, [0xff; KEY_LEN_MAX + 1]),
        (None, start, Some(end)) => Scan::span(start.unwrap_or_default(), end),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exit::Exit;

    #[test]
    fn a_value_comes_from_the_command_line_or_a_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), b"\x00from a file").unwrap();
        let context = Context::default();
        let read =
            |text: Option<&[u8]>, file| value(text.map(OsStr::from_bytes), file, &context).unwrap();
        assert_eq!(read(Some(b"v\xff"), None).as_deref(), Some(&b"v\xff"[..]));
        assert_eq!(read(None, Some(file.path())).as_deref(), Some(&b"\x00from a file"[..]));
        assert_eq!(read(None, None), None);
        let missing = value(None, Some(Path::new("no/such/file")), &context).unwrap_err();
        assert_eq!(missing.exit(), Exit::Refused);
    }
}
