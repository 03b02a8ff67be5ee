//! Generates the command reference from the help, and checks that the page is current.

use std::collections::BTreeMap;
use std::path::Path;
use std::{env, fs};

use clap::builder::PossibleValue;
use clap::{Arg, Command, Subcommand};

use super::groups::GROUPS;

const PAGE: &str = "docs/reference/commands.md";
const UPDATE: &str = "UPDATE_GOLDENFILES=1 cargo xtask test grammar::reference";

const INTRODUCTION: &str = "\
This page has the client commands of `latitude`. Other pages describe [`start`](configuration.md),
[`salvage`](../operating/recovery.md), and [`demo`, `playground` and `version`](../operating/install.md).
`latitude help COMMAND` prints the help of any command.";

/// Shared flags that have no heading in the help.
const KEY_FLAGS: [&str; 3] = ["keyspace", "level", "hex"];
/// Most commands take all of these, so the page names them together.
const CONNECTION_FLAGS: [&str; 7] = ["to", "url", "region", "ca", "cert", "key", "user"];
/// Most commands on keys take all of these, and the connection flags.
const DATA_FLAGS: [&str; 9] =
    ["keyspace", "level", "hex", "receipt", "session", "token", "accept", "output", "timeout"];
const SHARED: &str = "[Shared flags](#shared-flags)";

/// For each argument's row and each block of examples that is on the page, a link to its section.
type Described = BTreeMap<String, String>;

fn page() -> String {
    // The grammar of `Cli` would depend on the environment, because it drops empty variables.
    let root = Command::new("latitude").disable_help_subcommand(true);
    let mut root = crate::Command::augment_subcommands(root);
    root.build();
    let get = root.find_subcommand("get").unwrap();
    let shared: Vec<_> = arguments(get)
        .filter(|argument| argument.get_long().is_some_and(|long| KEY_FLAGS.contains(&long)))
        .chain(arguments(get).filter(|argument| argument.get_help_heading().is_some()))
        .map(argument_row)
        .collect();
    let mut blocks = vec![
        "# Commands".to_owned(),
        format!("<!-- Generated from the help by `{UPDATE}`. -->"),
        INTRODUCTION.to_owned(),
        index(&root),
        "## Shared flags".to_owned(),
        table("flag", &shared),
        format!("The *connection flags* are `--{}`.", CONNECTION_FLAGS.join("`, `--")),
        format!("The *data flags* are the connection flags and `--{}`.", DATA_FLAGS.join("`, `--")),
        "A subcommand also takes the shared flags of its parent command.".to_owned(),
    ];
    let mut described: Described = shared.into_iter().map(|row| (row, SHARED.to_owned())).collect();
    for command in subcommands(&root) {
        blocks.extend(section(command, &root, command.get_name(), &mut described));
    }
    blocks.join("\n\n") + "\n"
}

/// The Markdown blocks of a command and its subcommands. Text that is already on the page gets a link.
fn section(
    command: &Command,
    parent: &Command,
    name: &str,
    described: &mut Described,
) -> Vec<String> {
    let level = if name.contains(' ') { "###" } else { "##" };
    let about = command.get_long_about().or(command.get_about()).unwrap().to_string();
    let is_preformatted = about.contains("\n  ");
    let about = if is_preformatted { code_block(&about) } else { sentences(&about) };
    let mut blocks = vec![format!("{level} {name}"), about];
    let usage = command.clone().render_usage().to_string();
    // Without operands, the usage would only repeat the heading.
    if usage.trim_end_matches(" <COMMAND>") != format!("Usage: latitude {name} [OPTIONS]") {
        blocks.push(code_block(&usage));
    }
    let here = format!("As in {}", section_link(name));
    blocks.extend(argument_blocks(command, parent, &here, described));
    if let Some(text) = command.get_after_long_help().or(command.get_after_help()) {
        let examples = code_block(&text.to_string());
        let link = described.entry(examples.clone()).or_insert_with(|| here.clone());
        blocks.push(if *link == here { examples } else { format!("{link}: notes and examples.") });
    }
    for child in subcommands(command) {
        blocks.extend(section(child, command, &format!("{name} {}", child.get_name()), described));
    }
    blocks
}

/// A table of the command's own arguments, and links to those that earlier sections describe.
fn argument_blocks(
    command: &Command,
    parent: &Command,
    here: &str,
    described: &mut Described,
) -> Vec<String> {
    let parent_rows: Vec<_> = arguments(parent).map(argument_row).collect();
    let mut rows = Vec::new();
    let mut repeated: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for argument in arguments(command) {
        let row = argument_row(argument);
        let link = described.entry(row.clone()).or_insert_with(|| here.to_owned());
        let is_inherited = *link == SHARED && parent_rows.contains(&row);
        if *link == here {
            rows.push(row);
        } else if !is_inherited {
            let name = argument.get_long().map_or_else(|| format!("`{argument}`"), flag_name);
            repeated.entry(link.clone()).or_default().push(name);
        }
    }
    let mut blocks = Vec::new();
    if !rows.is_empty() {
        blocks.push(table("argument", &rows));
    }
    blocks
        .extend(repeated.into_iter().map(|(link, names)| format!("{link}: {}.", name_list(names))));
    blocks
}

/// Lists arguments, with one name for a complete set of data flags or connection flags.
fn name_list(mut names: Vec<String>) -> String {
    let connection = CONNECTION_FLAGS.map(flag_name).to_vec();
    let data = [DATA_FLAGS.map(flag_name).to_vec(), connection.clone()].concat();
    names.sort();
    for (set, flags) in [("data flags", data), ("connection flags", connection)] {
        if flags.iter().all(|flag| names.contains(flag)) {
            names.retain(|name| !flags.contains(name));
            names.push(set.to_owned());
        }
    }
    names.join(", ")
}

fn flag_name(long: &str) -> String {
    format!("`--{long}`")
}

fn subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|child| !child.is_hide_set())
}

fn arguments(command: &Command) -> impl Iterator<Item = &Arg> {
    command
        .get_arguments()
        .filter(|argument| !argument.is_hide_set() && argument.get_long() != Some("help"))
}

/// Links to all commands, in the groups of `latitude --help`.
fn index(root: &Command) -> String {
    let mut groups: BTreeMap<usize, Vec<String>> = BTreeMap::new();
    for name in subcommands(root).map(Command::get_name) {
        let group =
            GROUPS.iter().position(|(_, members)| members.split(' ').any(|member| member == name));
        groups.entry(group.unwrap_or(GROUPS.len())).or_default().push(section_link(name));
    }
    let mut rows = vec![table_row("subject", "commands"), table_row("---", "---")];
    for (group, links) in groups {
        let heading = GROUPS.get(group).map_or("Other", |(heading, _)| *heading);
        rows.push(table_row(heading, &links.join(", ")));
    }
    rows.join("\n")
}

fn section_link(name: &str) -> String {
    format!("[`{name}`](#{})", name.replace(' ', "-"))
}

fn argument_row(argument: &Arg) -> String {
    let mut names = vec![format!("`{argument}`")];
    names.extend(argument.get_short().map(|short| format!("`-{short}`")));
    names.extend(argument.get_env().map(|variable| format!("`{}`", variable.display())));
    let help = argument.get_long_help().or(argument.get_help()).unwrap();
    let mut meaning = vec![sentences(&help.to_string())];
    if argument.get_action().takes_values() {
        let mut values = argument.get_possible_values();
        values.retain(|value| !value.is_hide_set());
        if !values.is_empty() {
            let values: Vec<_> = values.iter().map(PossibleValue::get_name).collect();
            meaning.push(format!("Values: `{}`.", values.join("`, `")));
        }
        let defaults: Vec<_> =
            argument.get_default_values().iter().map(|value| value.to_string_lossy()).collect();
        let default = defaults.join(",");
        if !default.is_empty() {
            meaning.push(format!("Default: `{default}`."));
        }
    }
    table_row(&names.join("<br>"), &meaning.join(" "))
}

fn table(subject: &str, rows: &[String]) -> String {
    format!("| {subject} | meaning |\n| --- | --- |\n{}", rows.join("\n"))
}

fn table_row(name: &str, meaning: &str) -> String {
    format!("| {} | {} |", name.replace('|', "\\|"), meaning.replace('|', "\\|"))
}

fn code_block(text: &str) -> String {
    format!("```text\n{}\n```", text.trim_end())
}

/// Joins paragraphs of help into one line. A summary has no final period in `--help`.
fn sentences(help: &str) -> String {
    let paragraphs = help.split("\n\n").map(|text| format!("{}.", text.trim_end_matches('.')));
    paragraphs.collect::<Vec<_>>().join(" ").replace('\n', " ")
}

#[test]
fn the_command_reference_matches_the_help() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(PAGE);
    if env::var_os("UPDATE_GOLDENFILES").is_some_and(|value| value == "1") {
        fs::write(&path, page()).unwrap();
    }
    let is_current = fs::read_to_string(&path).is_ok_and(|text| text == page());
    assert!(is_current, "{PAGE} is stale: run `{UPDATE}`");
}
