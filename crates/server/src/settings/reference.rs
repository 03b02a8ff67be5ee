//! Generates `docs/reference/configuration.md` from the table of settings.
//!
//! `UPDATE_GOLDENFILES=1 cargo xtask test settings::reference` rewrites the page.

use std::path::Path;
use std::{env, fs};

use clap::{Arg, Args, Command};

use super::StartFlags;
use super::schema::Row;
use super::table::{ROWS, SECTIONS};

const PAGE: &str = "docs/reference/configuration.md";

const INTRODUCTION: &str = "\
# Configuration reference

<!-- Generated from crates/server/src/settings/table.rs. Do not edit: run
     UPDATE_GOLDENFILES=1 cargo xtask test settings::reference -->

This page lists every setting of `latitude start` with its flag, its environment variable and its key in the file of
`--config`. A flag overrides the variable, and the variable overrides the file.
[Configuration](../operating/configuration.md) explains the file, addresses, signals and the memory budget.

| value | form |
| --- | --- |
| `BYTES` | a whole number of bytes, or one with `KiB`, `MiB`, `GiB` or `TiB` |
| `DURATION`, `MS` | a whole number with `ms`, `s`, `m` or `h`, at most `24h`; without a unit, milliseconds |
| `PERIOD` | a whole number with `s`, `m`, `h` or `d` |
| `BOOL` | `true` or `false`; the flag alone means `true` |
| `ADDR` | `HOST:PORT`, like `10.0.0.1:7400` or `[::1]:7400` |
| `REGION`, `ZONE` | 1 to 64 letters, digits, `-`, `_` and `.` |
| a list | comma-separated in a flag or a variable; in the file, `join = [\"a:7400\"]` and `advertise_from = { us = \"b:7400\" }` |
";

fn page() -> String {
    let command = StartFlags::augment_args(Command::new("start"));
    let mut page = INTRODUCTION.to_string();
    for section in SECTIONS {
        page += &format!("\n## `[{section}]`\n\n");
        page +=
            "| flag, variable, key | default | bounds | description |\n| --- | --- | --- | --- |\n";
        for (row, flag) in command.get_arguments().filter_map(|flag| Some((row_of(flag)?, flag))) {
            if row.section == *section {
                page += &setting(row, flag);
            }
        }
    }
    page += "\n## Flags without a key\n\n| flag, variable | description |\n| --- | --- |\n";
    for flag in command.get_arguments().filter(|flag| row_of(flag).is_none() && !flag.is_hide_set())
    {
        let (variable, help) = (flag.get_env().unwrap().display(), flag.get_help().unwrap());
        page += &format!(
            "| `{}`<br>`{variable}` | {} |\n",
            usage(flag),
            sentences(&[help.to_string()])
        );
    }
    page
}

fn row_of(flag: &Arg) -> Option<&'static Row> {
    ROWS.iter().find(|row| flag.get_id() == row.name)
}

fn setting(row: &Row, flag: &Arg) -> String {
    let names = [vec![usage(flag)], row.variables(), vec![row.key().to_string()]].concat();
    let default = match row.default {
        "" => "none".to_string(),
        words if words.contains(' ') => with_code(words),
        value => format!("`{value}`"),
    };
    let choices: Vec<_> =
        flag.get_possible_values().iter().map(|value| format!("`{}`", value.get_name())).collect();
    let bounds = match row.bounds {
        Some([min, max]) => format!("`{min}` to `{max}`"),
        None if row.value_name == "BOOL" => String::new(),
        None => choices.join(", "),
    };
    format!(
        "| `{}` | {default} | {bounds} | {} |\n",
        names.join("`<br>`"),
        sentences(&row.paragraphs())
    )
}

fn usage(flag: &Arg) -> String {
    let long = flag.get_long().unwrap();
    match flag.get_value_names() {
        Some([value]) if flag.get_action().takes_values() => format!("--{long} {value}"),
        _ => format!("--{long}"),
    }
}

/// Joins paragraphs of help. A summary has no final period in `--help`.
fn sentences(paragraphs: &[String]) -> String {
    let paragraphs = paragraphs.iter().map(|text| format!("{}.", text.trim_end_matches('.')));
    with_code(&paragraphs.collect::<Vec<_>>().join(" "))
}

/// Marks flags and variables as code.
fn with_code(text: &str) -> String {
    let mark = |word: &str| {
        let name = word.trim_end_matches(['.', ',', ':', ';']);
        let is_code = name.starts_with("--") || name.starts_with("LATITUDE_");
        if is_code { format!("`{name}`{}", &word[name.len()..]) } else { word.to_string() }
    };
    text.split(' ').map(mark).collect::<Vec<_>>().join(" ")
}

#[test]
fn the_reference_page_matches_the_table() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(PAGE);
    if env::var_os("UPDATE_GOLDENFILES").is_some_and(|value| value == "1") {
        fs::write(&path, page()).unwrap();
    }
    assert!(
        fs::read_to_string(&path).is_ok_and(|text| text == page()),
        "{PAGE} is stale: run `UPDATE_GOLDENFILES=1 cargo xtask test settings::reference`"
    );
}
