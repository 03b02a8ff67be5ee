//! Tests `--object`, `--comment` and `--short-rows`, and the guesses that suggest them.

use super::super::source::HEAD_BYTES;
use super::super::{Parser, Sample, Source};
use super::tests::{layout, read};
use super::*;

const ZONES: &str = "# Zones, \"by name\n#\tid\t\"zone\nXA\tNorth/One\n# More\nXA\tNorth/Two\tIslands\n#@XA\tNorth/";

#[tokio::test]
async fn each_member_of_an_object_is_a_row() {
    let text = "{\n \"a,}\": {\"x\": [1, \"]}\"]},\n \"\\u00e9\\\"\" : \"b\\n\",\n \"key\":1.10\n}\n{}{\"c\":[]}";
    for file in [text.to_string(), text.replace('\n', "\r\n"), text.replace('\n', "")] {
        let rows = ["a,}={\"x\":[1,\"]}\"]}", "é\"=b\n", "key=1.10", "c=[]"];
        assert_eq!(read(&file, "--object").await, rows);
    }
    let file = r#"{"n":{"z":0},"data":{"a":1,"b":"Mg=="},"more":true}"#;
    assert_eq!(read(file, "--object --rows data").await, ["a=1", "b=Mg==", "partial"]);
    assert_eq!(read(file, "--object --rows other").await[0], "1 LINE_FIELDS");
    assert_eq!(read(r#"{"b":"Mg=="}"#, "--object --base64 value").await, ["b=2"]);
    let file = "{\"a\":{\"x\":{\"y\":1}},\n\"b\":{},\n\"c\":3}";
    let rows = ["a=1", "2 LINE_FIELDS", "3 LINE_FIELDS"];
    assert_eq!(read(file, "--object --key key --value x.y").await, rows);
}

#[tokio::test]
async fn a_bad_member_has_its_line_and_reason() {
    for (file, rows) in [
        ("{\"a\":1,\n\"a\":2,\n\"b\":null}", &["a=1", "2 LINE_KEY_TWICE", "3 LINE_FIELDS"][..]),
        (
            "{\"a\":1 \"b\":2,\nc:3,\n\"d\":],\"e\":5}",
            &["1 LINE_JSON", "2 LINE_JSON", "3 LINE_JSON", "e=5"],
        ),
        ("{\"a\":1,\n\"b\":12", &["a=1", "2 LINE_CUT_OFF"]),
        ("{\"a\":1,", &["a=1", "1 LINE_CUT_OFF"]),
        ("{\"a\":1}\n\"b\":2", &["a=1", "2 LINE_JSON"]),
        ("[\n{\"key\":1,\"value\":2}\n]\n", &["1 LINE_JSON"]),
    ] {
        assert_eq!(read(file, "--object").await, rows, "{file}");
    }
}

#[tokio::test]
async fn an_object_may_exceed_the_row_limit_and_its_rejects_can_be_imported() {
    let members: Vec<String> = (0..50).map(|key| format!("\"{key}\": [\n{key}]\n")).collect();
    let file = format!("{{{},\"long\":\"{}\"}}", members.join(","), "x".repeat(30));
    let source = Source::open(file.as_bytes(), None).await.unwrap();
    let (mut parser, pieces) = Parser::open(source, layout("--object")).await.unwrap();
    let (mut pieces, mut rejects) = (pieces.limit(20), Vec::new());
    for _ in &members {
        let piece = pieces.next().await.unwrap().unwrap();
        assert!(parser.read(&piece).unwrap().is_some());
        rejects.extend(parser.copy(piece));
    }
    assert_eq!(parser.read(&pieces.next().await.unwrap().unwrap()), Err(RowError::TooLong));
    let rows: Vec<String> = (0..50).map(|key| format!("{key}=[{key}]")).collect();
    assert_eq!(read(std::str::from_utf8(&rejects).unwrap(), "--object").await, rows);
}

#[tokio::test]
async fn comments_are_skipped_and_missing_last_cells_are_empty() {
    let named = "--format tsv --columns id,zone,note --key zone --value note";
    for file in [ZONES.to_string(), ZONES.replace('\n', "\r\n"), ZONES.replace('\n', "\r")] {
        let rows = read(&file, &format!("{named} --comment # --short-rows")).await;
        assert_eq!(rows, ["North/One=", "North/Two=Islands"]);
        let rows = read(&file, &format!("{named} --comment #")).await;
        assert_eq!(rows, ["3 LINE_CELLS", "North/Two=Islands"]);
    }
    for (file, flags, rows) in [
        // The TSV format of `export` keeps its escapes.
        ("#\na\t\\x31\nb\n", "--format tsv", &["a=1", "b="][..]),
        // A line inside a quoted cell is data.
        ("\n#,\"\nkey,value\na,\"1\n#2\"\n\"#b\"\n", "--format csv", &["a=1\n#2", "#b="]),
        // The first row has no separator.
        ("1\n2;x\n", "--format csv --columns key,value", &["1=", "2=x"]),
        // A key is never filled in, and surplus cells are still an error.
        ("a,b\n1\n1,2,3\n", "--format csv --key a,b", &["2 LINE_CELLS", "3 LINE_CELLS"]),
    ] {
        assert_eq!(read(file, &format!("{flags} --comment # --short-rows")).await, rows, "{file}");
    }
}

#[tokio::test]
async fn comments_above_the_header_may_exceed_its_limit() {
    let file = format!("{}key,value\na,1\n", "#2345678\n".repeat(HEAD_BYTES / 8));
    let source = Source::open(file.as_bytes(), None).await.unwrap();
    let (_, mut pieces) = Parser::open(source, layout("--format csv --comment #")).await.unwrap();
    let piece = pieces.next().await.unwrap().unwrap();
    assert_eq!((piece.number, &piece.bytes[..]), (HEAD_BYTES as u64 / 8 + 2, &b"a,1"[..]));
}

#[tokio::test]
async fn without_the_flags_such_lines_are_data_or_errors() {
    assert_eq!(read("#a\t1\n# b\n", "--format tsv").await, ["#a=1", "2 LINE_TABS"]);
    assert_eq!(read("key,value\n#a,1\nb\n", "--format csv").await, ["#a=1", "3 LINE_CELLS"]);
    assert_eq!(read("{\"a\":1}", "").await, ["1 LINE_FIELDS"]);
}

#[test]
fn the_missing_flags_are_guessed_from_the_start_of_a_file() {
    let both = "--comment # --short-rows";
    for (file, flags, guess) in [
        ("{\n\"a\": 1\n}\n", "", Some(("--object", None))),
        ("{\"a\":{\"b\":", "", Some(("--object", None))),
        ("{\"a\":1}\n{\"a\":2}\n", "", None),
        ("{\"a\":1}", "--key id", None),
        ("{\"d\":{\"a\":1}}", "--rows d", Some(("--object", None))),
        ("{\"d\":[{\"a\":1}]}", "--rows d", None),
        (ZONES, "--format tsv", Some((both, Some(1)))),
        (ZONES, "--format tsv --comment #", Some(("--short-rows", Some(1)))),
        (ZONES, "--format tsv --columns a,b,c --key b", Some((both, None))),
        ("# Names\nXA\tNorth\n", "--format tsv", Some(("--comment #", None))),
        ("id;a;b\n1;2\n", "--format csv --key id", Some(("--short-rows", None))),
        ("#,name\n1,Ada\n", "--format csv", None),
        ("People\n# Today\nid,name\n1,Ada\n", "--format csv", None),
        ("a\t1\nb\t2\t3\n", "--format tsv", None),
    ] {
        let sample = Sample::of(file.as_bytes(), &layout(flags));
        let found = sample.map(|of| (of.flags.join(" "), of.unnamed.map(|table| table.key)));
        assert_eq!(found, guess.map(|(flags, key)| (flags.to_string(), key)), "{file} {flags}");
    }
}
