//! Fuzzes the parsing and completion of shell lines.

use clap::Parser;
use latitude_kit::fuzz::fuzz;

use super::completion::completion_at;
use super::line::{Parsed, grammar, parse};
use super::state::State;
use crate::commands::Command;
use crate::failure::Failure;
use crate::grammar::Cli;

const LINES: [&str; 10] = [
    r#"get 'a b' "c d" e\ f "" # and a comment"#,
    "put k v --level causal --receipt=full --timeout 1s",
    "scan --prefix user/ --limit 10 -k users",
    "map put alice city Lima -k people",
    "level default",
    "session save file",
    "admin keyspace create k --type counter",
    "add stock -1 --min 0",
    "txn --if-absent a/1 --put a/1=x --ttl 30m",
    "lock job --wait 5s -- sleep 1",
];

fn state() -> State {
    match Cli::try_parse_from(["latitude", "shell"]).unwrap().command {
        Command::Shell(args) => State::of(args),
        other => panic!("{other:?} is not a shell"),
    }
}

#[test]
fn lines() {
    let state = state();
    fuzz(LINES, |bytes| {
        let Ok(line) = std::str::from_utf8(bytes) else { return false };
        match parse(line, &state, &mut None) {
            Ok(parsed) => matches!(parsed, Parsed::Line(_)),
            Err(Failure::Usage(message)) => {
                assert!(!message.is_empty() && !message.starts_with("error"), "{message}");
                false
            }
            Err(other) => panic!("{other:?}"),
        }
    });
}

/// The replaced word must start at a character boundary.
#[test]
fn lines_to_complete() {
    let grammar = grammar(&state());
    fuzz(LINES, |bytes| {
        let Ok(line) = std::str::from_utf8(bytes) else { return false };
        let completion = completion_at(&grammar, line);
        assert!(line.is_char_boundary(completion.start), "{completion:?}");
        true
    });
}
