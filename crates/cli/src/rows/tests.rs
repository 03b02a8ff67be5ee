//! Writes rows in every format, and reads them back.

use proptest::prelude::*;

use super::*;

const FORMATS: [RowFormat; 3] = [RowFormat::Tsv, RowFormat::Jsonl, RowFormat::Csv];

/// Parses a file that has no expiries, as [`whole_rows`] does.
pub(super) async fn rows(
    file: &[u8],
    format: RowFormat,
    columns: Option<(&str, Option<&str>)>,
    value_type: ValueType,
) -> Result<Vec<(Bytes, Value)>, String> {
    let rows = whole_rows(file, format, columns, value_type).await?;
    assert!(rows.iter().all(|row| row.expires_at.is_none()), "{rows:?}");
    Ok(rows.into_iter().map(|row| (row.key, row.value)).collect())
}

/// Parses a file. Returns its rows, or the line number and the error of the first malformed row.
async fn whole_rows(
    file: &[u8],
    format: RowFormat,
    columns: Option<(&str, Option<&str>)>,
    value_type: ValueType,
) -> Result<Vec<Row>, String> {
    let columns = columns
        .map(|(key, value)| Columns { key: key.into(), value: value.map(ToString::to_string) });
    let layout = Layout::plain(format, columns);
    // A tiny buffer makes reads end in the middle of rows.
    let file = tokio::io::BufReader::with_capacity(7, file);
    let source = Source::open(file, None).await.map_err(|error| error.to_string())?;
    let opened = Parser::open(source, layout).await;
    let (parser, mut pieces) = opened.map_err(|error| error.to_string())?;
    let mut parser = parser.of(value_type);
    let mut rows = Vec::new();
    while let Some(piece) = pieces.next().await.unwrap() {
        match parser.read(&piece) {
            Ok(row) => rows.extend(row),
            Err(error) => return Err(format!("{} {}: {error}", piece.number, error.name())),
        }
    }
    Ok(rows)
}

fn file(format: RowFormat, key: &[u8], value: &Value) -> Result<Vec<u8>, RowError> {
    let mut file = format.header(false).to_vec();
    let row = Row { key: Bytes::copy_from_slice(key), value: value.clone(), expires_at: None };
    format.write(&row, false, &mut file)?;
    assert_eq!(file.last(), Some(&b'\n'), "a row ends with a newline");
    Ok(file)
}

#[test]
fn the_extension_selects_the_format() {
    for (path, format) in [
        ("a/b.tsv", Some(RowFormat::Tsv)),
        ("A/B.TSV", Some(RowFormat::Tsv)),
        ("b.jsonl", Some(RowFormat::Jsonl)),
        ("b.ndjson", Some(RowFormat::Jsonl)),
        ("b.Json", Some(RowFormat::Jsonl)),
        ("b.csv", Some(RowFormat::Csv)),
        ("b.txt", None),
        ("tsv", None),
        ("-", None),
    ] {
        assert_eq!(RowFormat::of_path(Path::new(path)), format, "{path}");
    }
}

#[test]
fn the_longest_row_fits_a_line() {
    let value = Value::Register(vec![0; VALUE_LEN_MAX].into());
    let row = file(RowFormat::Jsonl, &[0; KEY_LEN_MAX], &value).unwrap();
    assert!(row.len() <= LINE_LEN_MAX, "{}", row.len());
}

#[test]
fn csv_rejects_invalid_utf8() {
    let value = Value::Register(Bytes::from_static(b"\xff"));
    let refused = file(RowFormat::Csv, b"k", &value).unwrap_err();
    assert_eq!(refused.name(), "LINE_NOT_UTF8");
}

#[test]
fn no_row_is_read_back_as_a_blank_line_or_a_header() {
    for (key, value) in
        [(&b" "[..], &b""[..]), (b" ", b" "), (b"\t", b""), (b"key", b"value"), (b"Value", b"KEY")]
    {
        for format in FORMATS {
            let value = Value::Register(Bytes::from_static(value));
            let file = file(format, key, &value).unwrap();
            let rows = wait(rows(&file, format, None, ValueType::Register));
            assert_eq!(rows, Ok(vec![(Bytes::from_static(key), value)]), "{format:?} {key:?}");
        }
    }
}

#[test]
fn an_expiry_is_a_third_cell_a_field_or_a_column() {
    for (format, text) in [
        (RowFormat::Tsv, "a\t1\texpires_at=1970-01-01T00:00:01.500Z\nb\t1\n"),
        (
            RowFormat::Jsonl,
            "{\"key\":\"a\",\"value\":\"1\",\"expires_at\":\"1970-01-01T00:00:01.500Z\"}\n\
             {\"key\":\"b\",\"value\":\"1\"}\n",
        ),
        (RowFormat::Csv, "key,\"value\",expires_at\na,1,1970-01-01T00:00:01.500Z\nb,1,\n"),
    ] {
        let mut file = format.header(true).to_vec();
        for (key, expires_at) in [("a", Some(1500)), ("b", None)] {
            let row = Row { key: key.into(), value: Value::Register("1".into()), expires_at };
            format.write(&row, true, &mut file).unwrap();
        }
        assert_eq!(String::from_utf8(file).unwrap(), text);
    }
}

#[test]
fn an_expiry_needs_a_date_a_time_and_a_zone() {
    let read = |cell: &str, columns| {
        let file = format!("Key;Value;Expires At\na;1;{cell}\n");
        let rows = wait(whole_rows(file.as_bytes(), RowFormat::Csv, columns, ValueType::Register));
        rows.map(|rows| rows[0].expires_at)
    };
    for cell in [
        "1970-01-01T00:00:02Z",
        " 1970-01-01 01:00:02+01:00 ",
        "1970-01-01T01:00:02+0100",
        "1969-12-31 23:00:02-01",
    ] {
        assert_eq!(read(cell, None), Ok(Some(2000)), "{cell}");
    }
    assert_eq!(read(" ", None), Ok(None));
    for cell in ["1970-01-01T00:00:02", "01/02/2030 12:00", "2030-01-31", "1900000000", "30m"] {
        assert!(read(cell, None).unwrap_err().starts_with("2 LINE_EXPIRY"), "{cell}");
        // In a row of another program, the column is data.
        assert_eq!(read(cell, Some(("key", None))), Ok(None));
    }
}

/// Byte strings in which the characters that need escapes are frequent.
fn bytes() -> impl Strategy<Value = Bytes> {
    let odd = prop::sample::select(b"\\\t\n\r\0x4\"{},;'=- \x7f\x80\xc3\xa9\xff".to_vec());
    prop_oneof![
        prop::collection::vec(any::<u8>(), 0..64),
        prop::collection::vec(odd, 0..32),
        any::<String>().prop_map(String::into_bytes),
    ]
    .prop_map(Bytes::from)
}

/// Values of every type, as `export` receives them.
fn value() -> impl Strategy<Value = Value> {
    let some = || prop::collection::btree_set(bytes(), 1..4);
    prop_oneof![
        bytes().prop_map(Value::Register),
        any::<i64>().prop_map(Value::Counter),
        any::<bool>().prop_map(Value::Flag),
        some().prop_map(|elements| Value::Set(elements.into_iter().collect())),
        some().prop_map(|values| Value::Siblings(values.into_iter().collect())),
        prop::collection::btree_map(bytes(), bytes(), 1..4)
            .prop_map(|fields| Value::Map(fields.into_iter().collect())),
    ]
}

pub(super) fn wait<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(future)
}

proptest! {
    #[test]
    fn every_row_reads_back_as_it_was(key in bytes(), value in value()) {
        prop_assume!(!key.is_empty());
        for format in FORMATS {
            let Ok(file) = file(format, &key, &value) else {
                prop_assert_eq!(format, RowFormat::Csv);
                continue;
            };
            let lines = file.iter().filter(|byte| **byte == b'\n').count();
            prop_assert!(lines == 1 || format == RowFormat::Csv);
            let rows = wait(rows(&file, format, None, value.value_type()));
            prop_assert_eq!(rows, Ok(vec![(key.clone(), value.clone())]));
        }
    }

    #[test]
    fn every_expiry_reads_back_as_it_was(
        key in bytes(),
        value in value(),
        expires_at in prop::option::of(0..1u64 << 46),
    ) {
        prop_assume!(!key.is_empty());
        let row = Row { key, value, expires_at };
        for format in FORMATS {
            let mut file = format.header(true).to_vec();
            if format.write(&row, true, &mut file).is_ok() {
                let rows = wait(whole_rows(&file, format, None, row.value.value_type()));
                prop_assert_eq!(rows, Ok(vec![row.clone()]));
            }
        }
    }

    #[test]
    fn arbitrary_input_is_rejected_or_round_trips(file in bytes(), header in any::<bool>()) {
        for format in FORMATS {
            let input = [if header { format.header(false) } else { b"" }, &file].concat();
            for (key, value) in wait(rows(&input, format, None, ValueType::Register)).unwrap_or_default() {
                // Every accepted row survives a round trip.
                let again = self::file(format, &key, &value).unwrap();
                if !key.is_empty() {
                    let again = wait(rows(&again, format, None, ValueType::Register));
                    prop_assert_eq!(again, Ok(vec![(key, value)]));
                }
            }
        }
    }

    #[test]
    fn a_truncated_json_line_is_rejected(key in bytes(), value in bytes(), keep in 0.01..1.0f64) {
        let mut file = file(RowFormat::Jsonl, &key, &Value::Register(value)).unwrap();
        file.pop();
        file.truncate((file.len() as f64 * keep) as usize);
        let read = wait(rows(&file, RowFormat::Jsonl, None, ValueType::Register));
        prop_assert!(read.is_err() || file.is_empty());
    }
}
