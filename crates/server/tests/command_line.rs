//! Tests the binary as a script uses it: stdout, stderr and exit codes.

use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

/// Nothing listens on port 1 of a machine that runs tests.
const NO_NODE: &str = "127.0.0.1:1";

/// Runs the binary. Returns the exit code, stdout and stderr.
fn latitude(arguments: &[&str]) -> (i32, String, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_latitude"));
    for name in ["LATITUDE_TO", "LATITUDE_LOG", "LATITUDE_REGION", "LATITUDE_KEYSPACE"] {
        command.env_remove(name);
    }
    let output = command.args(arguments).output().expect("the binary runs");
    let text = |bytes| String::from_utf8(bytes).expect("the binary prints UTF-8");
    let code = output.status.code().expect("the binary exits");
    (code, text(output.stdout), text(output.stderr))
}

fn start_with(config: &str, path: &Path) -> (i32, String, String) {
    std::fs::write(path, config).expect("the file can be written");
    let path = path.to_str().expect("the path is UTF-8");
    latitude(&["start", "--print-config", "--config", path])
}

#[test]
fn only_a_build_with_injected_bugs_refuses_to_start_if_one_is_selected() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_latitude"));
    command.args(["start", "--help"]).env("PLANT", "ack-before-sync");
    let output = command.output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    let expected = if latitude_probe::PLANTED { (Some(2), true) } else { (Some(0), false) };
    assert_eq!((output.status.code(), error.contains("Unset PLANT")), expected, "{error}");
}

#[test]
fn help_about_exit_codes_lists_them() {
    let (code, out, _) = latitude(&["help", "exit-codes"]);
    assert_eq!(code, 0);
    assert!(out.contains("  4  The outcome of a write is unknown"), "{out}");
    assert_eq!(latitude(&["exit-codes"]).0, 0);
}

#[test]
fn version_shows_the_commit_the_store_format_and_the_feature_level() {
    let (code, out, _) = latitude(&["version"]);
    let commit = option_env!("LATITUDE_COMMIT").unwrap_or("unknown");
    let first = latitude(&["--version"]).1;
    assert_eq!(first, concat!("latitude ", env!("CARGO_PKG_VERSION"), "\n"));
    let expected = format!("{first}commit         {commit}\nstore format   3\nfeature level  10\n");
    assert_eq!((code, out), (0, expected));
}

#[test]
fn the_help_lists_the_commands_in_groups() {
    for help in [latitude(&["--help"]).1, latitude(&["help"]).1, latitude(&[]).2] {
        assert!(help.contains("\n\nKeys:\n  get ") && help.contains("Options:\n  -h"), "{help}");
        let others = help.split("\n\n").find_map(|section| section.strip_prefix("Other:\n"));
        let lines = others.expect(&help).lines().filter(|line| !line.starts_with("   "));
        let names: Vec<_> = lines.filter_map(|line| line.split_whitespace().next()).collect();
        assert_eq!(names, ["completions", "exit-codes", "version"], "a command lacks a group");
    }
}

#[test]
fn start_is_in_the_help_in_completions_and_in_tips() {
    let (_, help, _) = latitude(&["--help"]);
    assert!(help.contains("Operating:\n  start "), "{help}");
    let (_, script, _) = latitude(&["completions", "bash"]);
    assert!(script.contains("--round-trip-max") && script.contains("--max-staleness"));
    let (_, _, err) = latitude(&["strat"]);
    assert!(err.contains("exists: 'start'"), "{err}");
}

#[test]
fn an_invalid_command_line_exits_with_2_and_leaves_stdout_empty() {
    for arguments in [
        &["put", "k"][..],
        &["get"],
        &["no-such-command"],
        &["get", ""],
        &["add", "k", "many"],
        &["set", "add", "k"],
        &["set", "empty", "k"],
        &["map", "put", "k", "f"],
        &["map", "remove", "k", "f", "v"],
        &["flag", "enable"],
        &["put", "k", "v", "--context", "no context"],
        &["delete", "k", "l", "--context", "AQ=="],
    ] {
        let (code, out, err) = latitude(arguments);
        assert_eq!((code, out.as_str()), (2, ""), "{arguments:?}");
        assert!(err.starts_with("error: "), "{err}");
    }
}

#[test]
fn a_wrong_variable_of_the_environment_is_named() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_latitude"));
    let output = command.args(["get", "k"]).env("LATITUDE_TO", "nowhere").output();
    let output = output.expect("the binary runs");
    assert_eq!(output.status.code(), Some(2));
    let err = String::from_utf8_lossy(&output.stderr);
    assert!(err.contains("environment variable LATITUDE_TO"), "{err}");
}

#[test]
fn a_write_to_an_unreachable_node_exits_with_3() {
    let (code, out, err) = latitude(&["put", "k", "v", "--to", NO_NODE, "--timeout", "200ms"]);
    assert_eq!((code, out.as_str()), (3, ""), "{err}");
    assert!(err.starts_with("error: ") && err.contains("\nhint: "), "{err}");
}

#[test]
fn with_json_an_error_is_one_object_on_stderr() {
    let arguments = ["get", "k", "--output", "json", "--to", NO_NODE, "--timeout", "200ms"];
    let (code, out, err) = latitude(&arguments);
    assert_eq!((code, out.as_str()), (3, ""), "{err}");
    let error: serde_json::Value = serde_json::from_str(&err).expect("stderr is one JSON object");
    assert_eq!(error["error"]["outcome"], "not_applied");
    assert_eq!(error["error"]["exit_code"], 3);
}

#[test]
fn start_accepts_its_printed_configuration() {
    let dir = tempfile::tempdir().expect("a directory can be created");
    let path = dir.path().join("node.toml");
    let (code, first, err) = start_with("[node]\nregion = \"eu\"\njoin = [\"a:1\"]\n", &path);
    assert_eq!((code, err.as_str()), (0, ""));
    assert!(first.contains("round_trip_max = \"300ms\""), "{first}");
    assert_eq!(start_with(&first, &path), (0, first, String::new()));
}

#[test]
fn a_configuration_that_cannot_be_used_exits_with_2_and_names_file_and_line() {
    let dir = tempfile::tempdir().expect("a directory can be created");
    let path = dir.path().join("node.toml");
    let (code, out, err) = start_with("[raft]\n\nheartbeat_interval = 5\n", &path);
    assert_eq!((code, out.as_str()), (2, ""));
    assert!(err.contains("node.toml, line 3: heartbeat_interval is 5ms"), "{err}");
}

#[test]
fn an_import_that_cannot_start_exits_with_2_and_the_reason() {
    let dir = tempfile::tempdir().expect("a directory can be created");
    let file = dir.path().join("rows.csv");
    std::fs::write(&file, "a,b\n").expect("the file can be written");
    let file = file.to_str().expect("the path is UTF-8");
    for (arguments, why) in [
        (&["import", "rows.txt"][..], "use --format csv, --format tsv or --format jsonl"),
        (
            &["import", file],
            "rows.csv: line 1: no column is named \"key\"; the columns are: \"a\", \"b\"",
        ),
        (&["import", file, "--format", "xml"], "[possible values: tsv, jsonl, csv]"),
        (&["import", "no/such/file.tsv"], "no/such/file.tsv cannot be read: No such file"),
        (&["import", "/", "--format", "tsv"], "/ cannot be read: is a directory"),
        (&["import", file, "--format", "tsv", "--rejects", file], "name another --rejects"),
        (&["export", "--out", file, "--ca", file], "name another --out"),
        (&["get", "k", "--out", file, "--session", file], "name another --out"),
        (&["import", file, "--format", "tsv", "--concurrency", "0"], "--concurrency"),
        (&["export", "--out", "rows.txt"], "use --format csv, --format tsv or --format jsonl"),
        (&["export", "--out", "no/such/rows.tsv"], "no/such/rows.tsv cannot be written"),
        (&["export", "--prefix", "zz", "--hex"], "hexadecimal"),
    ] {
        let (code, out, err) = latitude(arguments);
        assert_eq!((code, out.as_str()), (2, ""), "{arguments:?}: {err}");
        assert!(err.starts_with("error: ") && err.contains(why), "{arguments:?}: {err}");
    }
}

#[test]
fn a_malformed_line_is_counted_with_its_number_and_reason() {
    let dir = tempfile::tempdir().expect("a directory can be created");
    let file = dir.path().join("rows.jsonl");
    std::fs::write(&file, "{\"key\":\"a\"}\n").expect("the file can be written");
    let file = file.to_str().expect("the path is UTF-8");
    let (code, out, _) = latitude(&["import", file, "--to", NO_NODE]);
    assert_eq!(code, 2);
    assert!(
        out.contains("LINE_FIELDS, first at line 1: the row needs exactly one of \"value\""),
        "{out}"
    );
}

#[test]
fn an_import_to_an_unreachable_node_exits_with_3() {
    let dir = tempfile::tempdir().expect("a directory can be created");
    let file = dir.path().join("rows.tsv");
    std::fs::write(&file, "a\t1\nb\t2\n").expect("the file can be written");
    let file = file.to_str().expect("the path is UTF-8");
    let arguments = ["import", file, "--to", NO_NODE, "--timeout", "200ms", "--output", "json"];
    let (code, out, err) = latitude(&arguments);
    assert_eq!((code, err.as_str()), (3, ""), "{out}");
    let report: serde_json::Value = serde_json::from_str(&out).expect("a report in JSON");
    assert_eq!((&report["written"], &report["not_applied"]), (&0.into(), &2.into()));
}

#[test]
fn an_export_that_fails_leaves_no_file() {
    let dir = tempfile::tempdir().expect("a directory can be created");
    let file = dir.path().join("rows.tsv");
    let file = file.to_str().expect("the path is UTF-8");
    let (code, ..) = latitude(&["export", "--out", file, "--to", NO_NODE, "--timeout", "200ms"]);
    assert_eq!(code, 3);
    let left = std::fs::read_dir(dir.path()).expect("the directory is there").count();
    assert_eq!(left, 0);
}

#[test]
fn a_killed_export_leaves_no_file() {
    let dir = tempfile::tempdir().expect("a directory can be created");
    // The listener accepts the connection and never replies, so the export waits with its file open.
    let silent = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let to = silent.local_addr().expect("it has an address").to_string();
    let mut command = Command::new(env!("CARGO_BIN_EXE_latitude"));
    command.env_clear().current_dir(dir.path()).args(["export", "--out", "rows.tsv", "--to", &to]);
    let mut export = command.spawn().expect("the binary runs");
    let connection = silent.accept();
    export.kill().expect("it can be killed");
    assert_eq!(export.wait().expect("it ends").code(), None);
    assert!(connection.is_ok());
    assert_eq!(std::fs::read_dir(dir.path()).expect("the directory is there").count(), 0);
}

#[test]
fn endless_input_is_refused_with_a_short_message() {
    for (line, why) in [
        ("shell", "line 1 is longer than"),
        ("put k -", "VALUE_TOO_LARGE"),
        ("put k --file /dev/zero", "VALUE_TOO_LARGE"),
        ("admin user create ada --password", "line 1 is longer than"),
        ("get k --ca /dev/zero", "larger than 16 MiB"),
        ("import - --format csv", "not a header"),
        ("import - --format tsv", "LINE_TOO_LONG"),
        ("import - --format jsonl", "LINE_TOO_LONG"),
    ] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_latitude"));
        command.env_clear().args(line.split(' ')).args(["--to", NO_NODE, "--timeout", "100ms"]);
        let zeros = std::fs::File::open("/dev/zero").expect("the device exists");
        let output = command.stdin(zeros).output().expect("the binary runs");
        let printed =
            String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(printed.len() < 1000, "{line}: {} bytes", printed.len());
        assert!(output.status.code() == Some(2) && printed.contains(why), "{line}: {printed}");
    }
}

#[test]
fn no_message_shows_the_password_of_a_url() {
    for url in ["latitude://ada:secret@127.0.0.1:1", "latitude://ada:secret,secret@127.0.0.1:1"] {
        for line in [
            "URL",
            "shell URL",
            "get k --to URL",
            "get k --to 127.0.0.1:1 --timeout URL",
            "get k --to 127.0.0.1:1 --level URL",
            "start --print-config --join URL",
            "import URL",
            "import URL --output json",
            "session show URL",
        ] {
            let line = line.replace("URL", url);
            let (code, out, err) = latitude(&line.split(' ').collect::<Vec<_>>());
            assert_eq!((code, out.as_str()), (2, ""), "{line}: {err}");
            assert!(err.contains("latitude://") && !err.contains("secret"), "{line}: {err}");
        }
        for argument in ["k", "--help"] {
            let mut command = Command::new(env!("CARGO_BIN_EXE_latitude"));
            let output = command.args(["get", argument]).env("LATITUDE_TO", url).output();
            let output = format!("{:?}", output.expect("the binary runs"));
            assert!(output.contains("LATITUDE_TO") && !output.contains("secret"), "{output}");
        }
    }
}

#[test]
fn the_key_of_an_import_is_a_column_or_a_tls_key() {
    let dir = tempfile::tempdir().expect("a directory can be created");
    let run = |line: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_latitude"));
        command.env_clear().current_dir(dir.path()).args(line.split(' '));
        let output = command.output().expect("the binary runs");
        (output.status.code(), format!("{output:?}"))
    };
    assert_eq!((run("certs init").0, run("certs client root").0), (Some(0), Some(0)));
    // Without the flag, the key would be found beside the certificate.
    let at = |name: &str| dir.path().join(name);
    std::fs::rename(at("certs/client.root.key"), at("moved")).expect("the key is there");
    std::fs::write(at("people.csv"), "id,city\n1,Rome\n").expect("the file can be written");
    std::fs::write(at("rows.tsv"), "a\t1\n").expect("the file can be written");
    let tls =
        format!("--to {NO_NODE} --timeout 100ms --ca certs/ca.crt --cert certs/client.root.crt");
    // Exit code 3: the file and the key were accepted, and the node was unreachable.
    for (line, code) in [
        ("import rows.tsv", 2),
        ("import rows.tsv --key moved", 3),
        ("import people.csv --key id --tls-key moved", 3),
        ("import people.csv --key-column id --key moved", 3),
        ("import people.csv --key-column id --tls-key moved", 3),
        ("get k --key moved", 3),
        ("get k --tls-key moved", 3),
    ] {
        let (found, printed) = run(&format!("{line} {tls}"));
        assert_eq!(found, Some(code), "{line}: {printed}");
    }
}

/// A session token of cluster 07…07 with its clock at 1300. The layout of version 1 never changes.
const TOKEN: &str =
    "AQcHBwcHBwcHBwcHBwcHBwcBFAUAAAAAAAAB6AcCAAABBAEB6AcCAAABAwGwCQAAq0fAxK7kxRLsCPJDn4gxdQ==";

#[test]
fn invalid_session_flags_exit_with_2_before_any_request() {
    let dir = tempfile::tempdir().expect("a directory can be created");
    let damaged = dir.path().join("damaged");
    std::fs::write(&damaged, &TOKEN[4..]).expect("the file can be written");
    let damaged = damaged.to_str().expect("the path is UTF-8");
    for (arguments, why) in [
        (&["--session", damaged][..], "does not contain a session token"),
        (&["--session", "/dev/null"], "not a regular file"),
        (&["--session", "/no/such/directory/mine"], "does not exist"),
        (&["--token", "bm8gdG9rZW4="], "TOKEN_INVALID"),
        (&["--token", TOKEN, "--session", damaged], "cannot be used with"),
        (&["--max-staleness", "-5ms"], "is not a duration"),
        (&["--max-staleness", "5"], "is not a duration"),
        (&["--accept", "strict"], "sequential, causal, eventual"),
        (&["--level", "causal", "--accept", "sequential"], "not weaker than causal"),
        (&["--level", "sequential", "--accept", "causal,sequential"], "not weaker"),
    ] {
        let (code, out, err) = latitude(&[&["get", "k", "--to", NO_NODE], arguments].concat());
        assert_eq!((code, out.as_str()), (2, ""), "{arguments:?}: {err}");
        assert!(err.contains(why), "{arguments:?}: {err}");
    }
    assert_eq!(std::fs::read_to_string(damaged).expect("the file exists"), TOKEN[4..]);
}

#[test]
fn a_failed_command_leaves_the_session_unchanged() {
    let dir = tempfile::tempdir().expect("a directory can be created");
    let (new, old) = (dir.path().join("new"), dir.path().join("old"));
    std::fs::write(&old, TOKEN).expect("the file can be written");
    for path in [&new, &old] {
        let path = path.to_str().expect("the path is UTF-8");
        let arguments = ["put", "k", "v", "--session", path, "--to", NO_NODE, "--timeout", "200ms"];
        assert_eq!(latitude(&arguments).0, 3);
    }
    assert!(!new.exists());
    assert_eq!(std::fs::read_to_string(&old).expect("the file exists"), TOKEN);
}

#[test]
fn session_tokens_can_be_shown_and_joined() {
    let (code, out, err) = latitude(&["session", "show", TOKEN]);
    assert_eq!((code, err.as_str()), (0, ""));
    for line in
        ["cluster            07070707070707070707070707070707", "log                r4e1 0.1000@n2"]
    {
        assert!(out.contains(line), "{out}");
    }
    let (code, out, _) = latitude(&["session", "show", TOKEN, "--output", "json"]);
    let shown: serde_json::Value = serde_json::from_str(&out).expect("stdout is one JSON object");
    assert_eq!((code, &shown["incarnation"]), (0, &serde_json::json!(1)));
    assert_eq!(
        latitude(&["session", "join", TOKEN, TOKEN]),
        (0, format!("{TOKEN}\n"), String::new())
    );
    let (code, out, err) = latitude(&["session", "show", "no-such-file"]);
    assert_eq!((code, out.as_str()), (2, ""));
    assert!(err.contains("TOKEN_INVALID") && err.contains("hint: "), "{err}");
}
