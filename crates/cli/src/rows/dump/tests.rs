use clap::Parser as _;
use tokio::io::AsyncWriteExt;

use super::super::source::HEAD_BYTES;
use super::super::{Layout, Parser, Shape, Source};
use super::*;

const ETCD_ROW: &str = r#"{"key":"YQ==","create_revision":2,"mod_revision":2,"value":"MQ=="}"#;
const CONSUL: &str =
    "[\n\t{\n\t\t\"key\": \"a\",\n\t\t\"flags\": 0,\n\t\t\"value\": \"MQ==\"\n\t}\n]\n";

#[derive(clap::Parser)]
struct Flags {
    #[arg(long, default_value = "json")]
    format: RowFormat,
    #[arg(long, alias = "key-column")]
    key: Option<String>,
    #[arg(long)]
    value: Option<String>,
    #[command(flatten)]
    dump: Dump,
}

pub(super) fn layout(flags: &str) -> Layout {
    let Flags { format, key, value, dump } =
        Flags::parse_from(["import"].into_iter().chain(flags.split_whitespace()));
    Layout { format, columns: key.map(|key| Columns { key, value }), separator: None, dump }
}

/// Returns `key=value` for each row, and the name of each warning and error. The file arrives three bytes at a time.
pub(super) async fn read(file: &str, flags: &str) -> Vec<String> {
    let (mut writer, reader) = tokio::io::duplex(3);
    let file = file.to_string();
    tokio::spawn(async move { writer.write_all(file.as_bytes()).await });
    let source = Source::open(reader, None).await.unwrap();
    let (mut parser, mut pieces) = Parser::open(source, layout(flags)).await.unwrap();
    let mut found = Vec::new();
    while let Some(piece) = pieces.next().await.unwrap() {
        match parser.read(&piece) {
            Ok(None) => {}
            Ok(Some(row)) => {
                let text = [&row.key[..], &row.value.cell()[..]].join(&b'=');
                found.push(String::from_utf8(text).unwrap());
                found.extend(parser.warning().map(|warning| format!("{warning:?}")));
            }
            Err(error) => found.push(format!("{} {}", piece.number, error.name())),
        }
    }
    found.extend(pieces.is_partial().then(|| "partial".to_string()));
    found
}

async fn recognized(file: &str) -> Option<String> {
    let mut source = Source::open(file.as_bytes(), None).await.unwrap();
    Shape::recognize(&mut source, None).await.unwrap().map(|shape| shape.flags.join(" "))
}

#[tokio::test]
async fn only_the_rows_at_the_path_are_read() {
    let file = r#"{"b":[{}],"x":{"a":{"b":[{}]}},"t":"\"a\":{[","a":{"bb":[{}],"c":{"b":{}},
        "b":[{"key":1,"value":"]"},{"key":2,"value":2}],"n":{}},"y":{"b":[{}]}}
        {"a":{"b":{"key":3,"value":3}}} {"a":{"b":[]}}"#;
    assert_eq!(read(file, "--rows a.b").await, ["1=]", "2=2", "3=3"]);
}

#[tokio::test]
async fn a_document_without_rows_or_without_an_end_is_an_error() {
    let file = "{\"other\":[{}]}\n{\"a\":null,\"b\":[{}]}\nnoise\n{\"a\":[{\"key\":1,\"value\":1}]";
    let errors = ["1 LINE_FIELDS", "2 LINE_FIELDS", "3 LINE_FIELDS", "1=1", "4 LINE_CUT_OFF"];
    assert_eq!(read(file, "--rows a").await, errors);
}

#[tokio::test]
async fn an_etcd_dump_may_exceed_the_lookahead_and_the_row_limit() {
    let count = 8 * HEAD_BYTES / ETCD_ROW.len();
    let file = format!(r#"{{"header":{{}},"kvs":[{}]}}"#, vec![ETCD_ROW; count].join(","));
    let flags = recognized(&file).await.unwrap();
    let source = Source::open(file.as_bytes(), None).await.unwrap();
    let (mut parser, pieces) = Parser::open(source, layout(&flags)).await.unwrap();
    let mut pieces = pieces.limit(100);
    for _ in 0..count {
        let row = parser.read(&pieces.next().await.unwrap().unwrap()).unwrap().unwrap();
        assert_eq!((row.key, row.value), ("a".into(), Value::Register("1".into())));
    }
    assert_eq!(pieces.next().await.unwrap(), None);
}

#[tokio::test]
async fn only_etcd_may_omit_an_empty_value() {
    let file = r#"[{"key":"YQ==","create_revision":2,"mod_revision":2},{"key":"Yg=="},
        {"key":"Yw==","value":null},{"key":"ZA==","value":"?"}]"#;
    let found = ["a=", "1 LINE_FIELDS", "c=", "2 LINE_BASE64"];
    assert_eq!(read(file, "--base64 key,value").await, found);
}

#[tokio::test]
async fn a_row_of_etcd_with_a_lease_is_invalid() {
    let leased = |id: &str| ETCD_ROW.replace('}', &format!(r#","lease":{id}}}"#));
    let file = ["0", "7", r#""0""#, r#""-7""#].map(leased).join("\n");
    assert_eq!(
        read(&file, "--base64 key,value").await,
        ["a=1", "2 LINE_EXPIRY", "a=1", "4 LINE_EXPIRY"]
    );
    assert!(read(&file, "").await.contains(&"4 LINE_EXPIRY".to_string()));
    assert_eq!(read(r#"{"key":"a","value":1,"lease":7}"#, "").await, ["a=1"]);
}

#[tokio::test]
async fn a_dump_that_is_read_without_its_flags_gets_a_warning() {
    assert_eq!(read(CONSUL, "").await, ["a=MQ==", "Base64"]);
    assert_eq!(read(ETCD_ROW, "--base64 value").await, ["YQ===1", "Base64"]);
    let mongo = r#"{"_id":{"$oid":"65"},"a":{"b":1}}"#;
    assert_eq!(read(mongo, "--key _id --value a.b").await, [r#"{"$oid":"65"}=1"#, "ObjectKey"]);
    assert_eq!(read(mongo, "--key _id.$oid --value a.b").await, ["65=1"]);
    assert_eq!(read(r#"{"_id":7,"key":"a","value":1}"#, "").await, ["a=1", "UnusedId"]);
    let table = "--format csv --columns key,value";
    assert_eq!(read(r#"a,5\" pipe"#, table).await, [r#"a=5\" pipe"#, "EscapedQuote"]);
}

#[tokio::test]
async fn the_suggested_flags_read_each_dump() {
    let item = r#"{"pk":{"S":"a"},"sk":{"N":"12345678901234567890.10"},"S":{"M":{"N":{"NULL":true}}},"l":{"L":[{"BOOL":true},{"NS":["1","-2"]}]}}"#;
    let plain = r#"a/12345678901234567890.10={"pk":"a","sk":12345678901234567890.10,"S":{"N":null},"l":[true,[1,-2]]}"#;
    let mongo = r#"{"_id":{"$oid":"65"},"a":[{"$numberDouble":"NaN"},{"S":1}],"t":{"$date":{"$numberLong":"-5"}}}"#;
    for (file, key, row) in [
        (CONSUL.to_string(), "", "a=1"),
        (r#"[{"LockIndex":0,"Key":"a","Value":"MQ==","ModifyIndex":7}]"#.to_string(), "", "a=1"),
        (format!("{{\n\"Items\": [{item}],\n\"Count\": 1\n}}"), "--key pk,sk", plain),
        (format!("{{\"Item\":{item}}}\n"), "--key pk,sk", plain),
        (
            mongo.to_string(),
            "--key _id",
            r#"65={"_id":"65","a":["NaN",{"S":1}],"t":"1969-12-31T23:59:59.995Z"}"#,
        ),
    ] {
        let flags = recognized(&file).await.expect(&file);
        assert_eq!(read(&file, &format!("{flags} {key}")).await, [row]);
    }
    for own in [r#"{"key":"a","value":"MQ==","_id":1}"#, r#"{"key":"a","flags":0,"value":"a b"}"#] {
        assert_eq!(recognized(own).await, None);
    }
}

#[tokio::test]
async fn the_array_of_a_single_document_is_suggested() {
    let row = r#"{"type":"Feature","properties":{"code":"IT","name":"Italy"},"geometry":null}"#;
    for array in ["features", "countries"] {
        for gap in ["", "\n", "\r\n"] {
            let file = format!(r#"{{"bbox":[1,2],"{array}":[{gap}{row}{gap}]}}{gap}"#);
            let mut source = Source::open(file.as_bytes(), None).await.unwrap();
            let shape = Shape::recognize(&mut source, None).await.unwrap().unwrap();
            assert_eq!(shape.flags, ["--rows", array]);
            assert_eq!(shape.key_candidates, ["properties.code", "properties.name"]);
            let flags = format!("--rows {array} --key properties.code --value properties.name");
            assert_eq!(read(&file, &flags).await, ["IT=Italy"]);
        }
    }
    for rows in ["{\"a\":[{}]}\n{\"key\":1}", r#"[{"a":[{}]}]"#, r#"{"a":[1]}"#] {
        assert_eq!(recognized(rows).await, None, "{rows}");
    }
}

#[tokio::test]
async fn deep_nesting_and_missing_tags_are_errors() {
    let deep = format!(r#"{{"key":1,"value":{}{}}}"#, "[".repeat(300), "]".repeat(300));
    assert_eq!(read(&deep, "--untag mongodb").await, ["1 LINE_JSON"]);
    assert_eq!(read(ETCD_ROW, "--untag dynamodb").await, ["1 LINE_JSON"]);
}

#[tokio::test]
async fn a_table_without_a_header_keeps_its_first_row() {
    let flags = "--format csv --columns id,day,note --key id,day --value note";
    assert_eq!(read("1;mo;a,b\r\n1;tu;c\r\n", flags).await, ["1/mo=a,b", "1/tu=c"]);
    assert_eq!(read("id,day,note\n1,mo\n", flags).await, ["1 LINE_HEADER", "2 LINE_CELLS"]);
    let file = [r#"1,a,\"x\""#, r#"2,a,"5\", long""#, r#"3,a,"c:\\""#, "4,a,"].join("\r\n");
    let found = [r#"1/a="x""#, r#"2/a=5", long"#, r"3/a=c:\", "Backslash", "4/a="];
    assert_eq!(read(&file, &format!("{flags} --backslash-escapes")).await, found);
}

#[test]
fn an_option_without_a_meaning_is_refused() {
    for flags in ["--format csv --rows a", "--columns a,b", "--base64 value"] {
        let layout = layout(flags);
        assert!(layout.dump.check(layout.format, true).is_err(), "{flags}");
    }
}

#[tokio::test]
async fn a_dump_that_lacks_its_last_page_is_partial() {
    for mark in [r#""more":true"#, r#""NextToken": "x""#, r#""LastEvaluatedKey":{"a":1}"#] {
        let page = format!(r#"{{"a":[],{mark},"count":9}}"#);
        assert_eq!(read(&page, "--rows a").await, ["partial"]);
        let last = r#"{"more":false,"NextToken":null,"note":"more","a":[]}"#;
        assert_eq!(read(&format!("{page}{last}"), "--rows a").await, [""; 0]);
    }
}

#[tokio::test]
async fn backslash_escapes_are_recognized() {
    for (file, count) in [(r#"1,"say \"hi\", ok",x"#, Some(3)), (r#"1,"c:\","a \""b"#, None)] {
        let mut source = Source::open(file.as_bytes(), None).await.unwrap();
        let cells = Shape::escaped_cells(&mut source).await.unwrap();
        assert_eq!(cells.map(|cells| cells.len()), count, "{file}");
    }
}

#[tokio::test]
async fn a_large_first_row_is_recognized_like_a_small_one() {
    for (file, is_dump) in [
        (r#"{"kvs":[{"key":"YQ==","create_revision":2,"mod_revision":2,"value":"TEXT"}]}"#, true),
        (r#"[{"key":"a","flags":0,"value":"TEXT"}]"#, true),
        (r#"{"Items":[{"text":{"S":"TEXT"},"pk":{"S":"a"}}]}"#, true),
        (r#"{"text":"TEXT","_id":1}"#, true),
        (r#"{"features":[{"geometry":null}],"text":"TEXT"}"#, true),
        (r#"{"features":[{"geometry":null}],"value":"TEXT","key":"a"}"#, false),
        (r#"{"_id":1,"value":"TEXT","key":"a"}"#, false),
    ] {
        let flags = recognized(&file.replace("TEXT", &"TEXT".repeat(3 * HEAD_BYTES))).await;
        assert_eq!(flags.is_some(), is_dump, "{file}");
        assert_eq!(flags, recognized(file).await);
    }
}

#[tokio::test]
async fn an_empty_etcd_dump_has_no_rows() {
    let header = r#""header":{"cluster_id":1,"member_id":2,"revision":1,"raft_term":2}"#;
    let empty = format!("{{{header}}}\n");
    assert_eq!(recognized(&empty).await, None);
    for flags in ["", "--rows kvs --base64 key,value"] {
        assert_eq!(read(&empty, flags).await, [""; 0]);
        for other in [&format!(r#"{{{header},"count":3}}"#), r#"{"header":{}}"#, "{}"] {
            assert_eq!(read(&format!("{empty}{other}\n{empty}"), flags).await, ["2 LINE_FIELDS"]);
        }
    }
    let full = format!(r#"{{{header},"kvs":[{ETCD_ROW}]}}"#);
    assert_eq!(read(&full, "--rows typo").await, ["1 LINE_FIELDS"]);
}

#[tokio::test]
async fn a_uuid_of_mongodb_is_text_in_the_key_and_elsewhere_on_request() {
    let (uuid, base64) = ("00112233-4455-4677-8899-aabbccddeeff", "ABEiM0RVRneImaq7zN3u/w==");
    let tagged = format!(r#"{{"$binary":{{"base64":"{base64}","subType":"04"}}}}"#);
    for id in [&tagged, &format!(r#"{{"$binary":"{base64}","$type":"4"}}"#)] {
        let file = format!(r#"{{"_id":{id},"owner":{id}}}"#);
        let row = format!(r#"{uuid}={{"_id":"{uuid}","owner":{id}}}"#);
        assert_eq!(read(&file, "--untag mongodb --key _id").await, [row.as_str(), "BinaryUuid"]);
        let found = read(&file, "--untag mongodb-text --key _id --value owner").await;
        assert_eq!(found, [format!("{uuid}={uuid}")]);
    }
    let file = format!(r#"{{"_id":{tagged},"n":1}}"#);
    let found = read(&file, "--untag mongodb --key _id.$binary.base64 --value n").await;
    assert_eq!(found[0], format!("{base64}=1"));
    for other in [file.replace("04", "03"), file.replace(base64, "YQ==")] {
        assert_eq!(read(&other, "--untag mongodb-text --key _id").await[1], "UntaggedObjectKey");
    }
}

#[tokio::test]
async fn the_dates_of_mongodb_have_one_form_on_request() {
    let file = |date: &str| format!(r#"{{"key":"a","value":{{"$date":{date}}}}}"#);
    for (date, text) in [
        (r#""1970-01-01T00:00:00Z""#, "1970-01-01T00:00:00.000Z"),
        (r#""1960-02-29T13:00:00.5+0100""#, "1960-02-29T12:00:00.500Z"),
        (r#"{"$numberLong":"-1"}"#, "1969-12-31T23:59:59.999Z"),
        ("-62135596800000", "0001-01-01T00:00:00.000Z"),
        ("253402300800000", "+010000-01-01T00:00:00.000Z"),
        ("-9223372036854775808", "-292275055-05-16T16:47:04.192Z"),
    ] {
        assert_eq!(read(&file(date), "--untag mongodb-text").await, [format!("a={text}")]);
    }
    assert_eq!(read(&file(r#""today""#), "--untag mongodb-text").await, ["1 LINE_JSON"]);
    let early = file(r#"{"$numberLong":"-1"}"#);
    assert_eq!(read(&early, "--untag mongodb").await, ["a=-1", "NumericDate"]);
    let late = file(r#""1970-01-01T00:00:00Z""#);
    assert_eq!(read(&late, "--untag mongodb").await, ["a=1970-01-01T00:00:00Z"]);
}

#[tokio::test]
async fn a_fully_quoted_table_warns_about_apostrophes_or_keeps_them() {
    let file = "key,value\n\"a\",\"1\"\n\"b\",\"'=1+2\"\n";
    assert_eq!(read(file, "--format csv").await, ["a=1", "b='=1+2"]);
    // An export of 0.6.0 can have exactly these bytes.
    let file = "key,value\n\"b\",\"'=1+2\"\n";
    assert_eq!(read(file, "--format csv").await, ["b==1+2", "Apostrophe"]);
    assert_eq!(read(file, "--format csv --keep-apostrophes").await, ["b='=1+2"]);
    let saved_again = "key,value\r\na,x;'=1\r\n";
    assert_eq!(read(saved_again, "--format csv").await, ["a=x;'=1", "KeptApostrophe"]);
    let export = "key,value\na,1\n\"b\",\"'=1+2\"\n";
    assert_eq!(read(export, "--format csv").await, ["a=1", "b==1+2"]);
    let export = "key,value\n\"b\",\"'=1+2\"\nc,1\n";
    assert_eq!(read(export, "--format csv").await, ["b==1+2", "c=1"]);
}

#[tokio::test]
async fn the_text_of_postgres_is_read_exactly() {
    for (cell, json) in [
        (r"\N", "null"),
        ("", r#""""#),
        (r"\\N", r#""\\N""#),
        (r"C:\\new\\", r#""C:\\new\\""#),
        (r"\b\f\n\r\t\v", r#""\b\f\n\r\t\u000b""#),
        (r"\1011\x411\x9\xz\303\251\501\é\N", r#""A1A1\txzéAéN""#),
        ("a\\\tb", r#""a\tb""#),
        (r#""open "#, r#""\"open ""#),
    ] {
        let row = format!(r#"1={{"note":{json},"id":"1"}}"#);
        for (header, flags) in [("note\tid\n", ""), ("", "--columns note,id")] {
            for line_end in ["\n", "\r\n", "\r"] {
                let file = format!("{header}{cell}\t1\n\\.\n\n").replace('\n', line_end);
                let flags = format!("--format tsv --postgres-text --key id {flags}");
                assert_eq!(read(&file, &flags).await, [row.as_str()], "{file:?}");
            }
        }
    }
}

#[tokio::test]
async fn a_bad_line_of_postgres_is_rejected() {
    for (lines, error) in [
        ("\\N\t1", "2 LINE_FIELDS"),
        ("a\t\\N", "2 LINE_FIELDS"),
        ("a", "2 LINE_CELLS"),
        ("a\t1\t", "2 LINE_CELLS"),
        ("a\t1\\", "2 LINE_ESCAPE"),
        ("a\t\\377", "2 LINE_NOT_UTF8"),
        ("a\t1\r2", "2 LINE_CARRIAGE_RETURN"),
        ("key\tvalue", "2 LINE_HEADER"),
        ("\\.\na\t1", "3 LINE_AFTER_END"),
    ] {
        let file = format!("key\tvalue\n{lines}\n");
        assert_eq!(read(&file, "--format tsv --postgres-text").await, [error], "{lines:?}");
    }
    let endless = "a".repeat(HEAD_BYTES);
    for (file, why) in [("", "empty"), ("--\n", "pg_dump"), (endless.as_str(), "does not end")] {
        let source = Source::open(file.as_bytes(), None).await.unwrap();
        let opened = Parser::open(source, layout("--format tsv --postgres-text")).await;
        assert!(opened.is_err_and(|error| error.to_string().contains(why)), "{why}");
    }
}

#[tokio::test]
async fn a_row_that_may_be_the_text_of_postgres_needs_a_flag() {
    let flags = "--format csv --columns key,value";
    for (line, error, row) in [
        ("a\t\\N", "1 LINE_ESCAPE", r"a=\N"),
        ("a\t1\\n2", "1 LINE_ESCAPE", r"a=1\n2"),
        ("a,\\N", "1 LINE_ESCAPE", r"a=\N"),
        ("a\t\"1\"", "1 LINE_QUOTE", "a=1"),
    ] {
        assert_eq!(read(line, flags).await, [error], "{line:?}");
        assert_eq!(read(line, &format!("{flags} --no-postgres-text")).await, [row], "{line:?}");
    }
    for (line, found) in [
        ("a\tC:\\temp\\docs", &[r"a=C:\temp\docs"][..]),
        ("a,1\\n2", &[r"a=1\n2"]),
        ("\"a\"\t\"1\"", &["a=1"]),
        ("a\t1\nb\t\"Rome, Italy\"", &["a=1", "b=Rome, Italy"]),
        ("a\t1\n\\.", &["a=1", "2 LINE_CELLS"]),
    ] {
        assert_eq!(read(line, flags).await, found, "{line:?}");
    }
    assert_eq!(read("key,\"value\"\na,\\N\n", "--format csv").await, [r"a=\N"]);
    let sheet = "\"key\"\t\"value\"\n\"a\"\t\"D:\\new\"\n";
    assert_eq!(read(sheet, "--format csv").await, [r"a=D:\new"]);
}
