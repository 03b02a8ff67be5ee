//! Fuzzes the parsers with valid and corrupted files.

use encoding_rs::Encoding;
use latitude_kit::fuzz::fuzz;
use tokio::io::BufReader;

use super::*;

/// The result of parsing a file: for each row, its line number and the row or its error.
type ParsedRows = Vec<(u64, Result<Option<Row>, RowError>)>;

const LEN_MAX: usize = 2048;
/// The number of rows per file that get a round trip, which is slower than parsing.
const ROWS_WRITTEN: usize = 20;

/// Parses a file that arrives in chunks of `chunk_len` bytes.
fn read(
    file: &[u8],
    layout: &Layout,
    value_type: ValueType,
    encoding: Option<&'static Encoding>,
    chunk_len: usize,
) -> Result<ParsedRows, String> {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.build().expect("a runtime without drivers always builds").block_on(async {
        let file = BufReader::with_capacity(chunk_len, file);
        let source = Source::open(file, encoding).await.map_err(|error| error.to_string())?;
        let opened = Parser::open(source, layout.clone()).await;
        let (parser, mut pieces) = opened.map_err(|error| error.to_string())?;
        let mut parser = parser.of(value_type);
        let mut parsed = ParsedRows::new();
        while let Some(piece) = pieces.next().await.map_err(|error| error.to_string())? {
            parsed.push((piece.number, parser.read(&piece)));
        }
        Ok(parsed)
    })
}

/// Parses a file with several option sets, and checks the results. Returns whether it contains a row.
fn check(file: &[u8], format: RowFormat) -> bool {
    let named = |value: Option<&str>| {
        Some(Columns { key: "key".into(), value: value.map(ToString::to_string) })
    };
    // Each file is parsed at least eight times, so shorter files cover more cases in the same time.
    if file.len() > LEN_MAX {
        return false;
    }
    // The length selects the type, so that all are covered. Only registers and maps can store whole rows.
    let value_type = ["register", "siblings", "counter", "set", "map", "flag"][file.len() % 6];
    let value_type = ValueType::from_name(value_type).expect("the name is a type");
    let of_whole_rows = [ValueType::Register, ValueType::Map][file.len() % 2];
    let mut holds_rows = false;
    for (columns, value_type, encoding) in [
        (None, ValueType::Register, None),
        (None, value_type, None),
        (named(Some("value")), value_type, Some(encoding_rs::WINDOWS_1252)),
        (named(None), of_whole_rows, Some(encoding_rs::SHIFT_JIS)),
    ] {
        let layout = Layout::plain(format, columns);
        let parsed = read(file, &layout, value_type, encoding, 64 << 10);
        let in_parts = read(file, &layout, value_type, encoding, 7);
        assert_eq!(parsed, in_parts, "the result depends on the chunk size");
        let Ok(parsed) = parsed else { continue };
        assert!(parsed.is_sorted_by_key(|(line, _)| *line), "{parsed:?}");
        for row in parsed.into_iter().filter_map(|(_, row)| row.transpose()).take(ROWS_WRITTEN) {
            let Ok(row) = row else { continue };
            holds_rows = true;
            // Every accepted row survives a round trip.
            let has_expiry = row.expires_at.is_some();
            let mut again = format.header(has_expiry).to_vec();
            if row.key.is_empty() || format.write(&row, has_expiry, &mut again).is_err() {
                continue;
            }
            let layout = Layout::plain(format, None);
            let again = read(&again, &layout, value_type, None, 64 << 10).expect("it was written");
            let rows: Vec<_> = again.into_iter().map(|(_, row)| row).collect();
            assert_eq!(rows, [Ok(Some(row))]);
        }
    }
    holds_rows
}

#[test]
fn files_with_tabs() {
    let seeds = [
        "key\tvalue\nuser/1\tZoë\n\nuser/2\t42\n\t\n",
        "\\x61\t\\xFF\\t\\\\\r\nb\t[\"x\"]\t\n",
        "a\t1\texpires_at=2030-01-31T12:00:00.070Z\nb\t\texpires_at=2030-01-31 12:00:00+01:00\t\n",
    ];
    fuzz(seeds, |file| check(file, RowFormat::Tsv));
}

#[test]
fn files_of_objects() {
    let seeds = [
        "{\"key\":\"a\",\"value\":\"Zoë\"}\n\n{\"key\":\"b\",\"value_base64\":\"/w==\"}\n",
        "[{\"key\":\"a\",\n\"value\":{\"x\":[1,\"}\"]}},\n{\"value\":42,\"key\":\"b\"}]\n",
        "{\"key\":\"k\",\"type\":\"map\",\"value\":[{\"field\":\"city\",\"value\":\"Lima\"}]}",
        "{\"key\":\"k\",\"value\":[{\"value\":\"one\"},{\"value_base64\":\"/w==\"}]}",
        "{\"key\":\"a\",\"value\":1,\"expires_at\":\"2030-01-31T12:00:00.070Z\"}\n",
    ];
    fuzz(seeds, |file| check(file, RowFormat::Jsonl));
}

#[test]
fn files_of_tables() {
    let seeds = [
        "key,value\nuser/1,Zoë\n\n\"user/2\",42\n,\n",
        "People\n\n# Today\nkey; name; value\n1; \"Zoë; the \"\"first\"\"\"; \"a\nb\"\n2; Li; Lima\n",
        "sep=|\r\nkey|value\r\n1|{\"x\":\"y\"}\r\n",
        "key,value,expires_at\n\"a\",\"'=1\",2030-01-31T12:00:00.070Z\nb,2,\n",
        "key,\"value\"\n'=a,x;'=1\nb,\"''-1\n'\"\"@\"\n",
    ];
    fuzz(seeds, |file| check(file, RowFormat::Csv));
}

#[test]
fn dumps_of_other_databases() {
    let nested =
        Dump { rows: Some("a.b".into()), untag: Some(tags::Tags::Dynamodb), ..Dump::default() };
    let columns = vec!["key".into(), "value".into()];
    let escaped = Dump { columns, backslash_escapes: true, ..Dump::default() };
    let layouts = [(RowFormat::Jsonl, nested), (RowFormat::Csv, escaped)]
        .map(|(format, dump)| Layout { dump, ..Layout::plain(format, None) });
    let seeds = [
        r#"{"n":"\"","a":{"b":[{"key":{"S":"k"},"value":{"L":[{"N":"1"}]}}]}}"#,
        "a,\\\"b\\\"\r\nc,\"d,\\\"\\\\\"\r\ne,f\r\n",
    ];
    fuzz(seeds, |file| {
        let mut holds_rows = false;
        for layout in layouts.iter().filter(|_| file.len() <= LEN_MAX) {
            let parsed =
                read(file, layout, ValueType::Register, None, 64 << 10).unwrap_or_default();
            assert!(parsed.is_sorted_by_key(|(line, _)| *line), "{parsed:?}");
            holds_rows |= parsed.iter().any(|(_, row)| matches!(row, Ok(Some(_))));
        }
        holds_rows
    });
}

#[test]
fn single_objects_and_tables_with_comments() {
    let object = Dump { object: true, ..Dump::default() };
    let table = Dump { comment: Some(b'#'), short_rows: true, ..Dump::default() };
    let layouts = [(RowFormat::Jsonl, object), (RowFormat::Csv, table)]
        .map(|(format, dump)| Layout { dump, ..Layout::plain(format, None) });
    let seeds = [
        "{\n\"a,\": {\"x\":[1,\"}\"]},\n\"b\\\"\":2}\n{\"c\":\"d\"}",
        "# \"a\nkey,value\na\n#,\"\nb,\"c\n#d\"\n",
    ];
    fuzz(seeds, |file| {
        let mut holds_rows = false;
        for layout in layouts.iter().filter(|_| file.len() <= LEN_MAX) {
            let parsed = read(file, layout, ValueType::Register, None, 64 << 10);
            assert_eq!(parsed, read(file, layout, ValueType::Register, None, 7));
            holds_rows |= parsed.iter().flatten().any(|(_, row)| matches!(row, Ok(Some(_))));
            let sample = Sample::of(file, &Layout::plain(layout.format, None));
            let unnamed = sample.and_then(|sample| sample.unnamed);
            assert!(unnamed.is_none_or(|table| table.key < table.first_row.len()));
        }
        holds_rows
    });
}

#[test]
fn tables_of_postgres() {
    let columns = Columns { key: "id".into(), value: None };
    let dump = Dump { postgres_text: true, ..Dump::default() };
    let layout = Layout { dump, ..Layout::plain(RowFormat::Tsv, Some(columns)) };
    let seeds = ["id\tnote\n1\t\\N\n2\t\"a\\n\\\\\n\\.\n", "id\r\n\\101\\x41\\\té\r\n"];
    fuzz(seeds, |file| {
        if file.len() > LEN_MAX {
            return false;
        }
        // Any text survives a round trip as a cell.
        let text = String::from_utf8_lossy(file).into_owned();
        let cell = text
            .replace('\\', r"\\")
            .replace('\t', r"\t")
            .replace('\n', r"\n")
            .replace('\r', r"\r");
        assert_eq!(postgres::cells(cell.as_bytes(), b'\t'), Ok(vec![Some(text)]));
        let value_type = [ValueType::Register, ValueType::Map][file.len() % 2];
        let parsed = read(file, &layout, value_type, None, 64 << 10);
        assert_eq!(parsed, read(file, &layout, value_type, None, 7));
        parsed.unwrap_or_default().iter().any(|(_, row)| matches!(row, Ok(Some(_))))
    });
}

#[test]
fn documents_of_mongodb() {
    let seeds = [
        r#"{"_id":{"$binary":{"base64":"ABEiM0RVRneImaq7zN3u/w==","subType":"04"}}}"#,
        r#"{"a":[{"$date":{"$numberLong":"-5"}},{"$date":"2030-01-31T12:00:00.07+0100"}]}"#,
    ];
    fuzz(seeds, |row| {
        let row = String::from_utf8_lossy(&row[..row.len().min(LEN_MAX)]);
        [tags::Tags::Mongodb, tags::Tags::MongodbText].into_iter().all(|tags| {
            let Ok((json, _)) = tags.remove(&row, "_id") else { return false };
            assert!(object::parse(&json).is_ok(), "{json}");
            true
        })
    });
}
