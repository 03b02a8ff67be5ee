//! Suggests a corrected command line for a file that needs other options.

use crate::message::command_line;
use crate::rows::{Columns, Layout, Sample, Shape, Unnamed};

/// Common names of key columns.
const KEY_NAMES: [&str; 5] = ["id", "key", "uuid", "code", "email"];

/// The hint if no specific command can be suggested.
const GENERIC_HINT: &str = "select the key column with --key-column and the value column with --value; if the listed \
    columns look wrong, set --separator";

/// The hint for a table that has the columns `names` but not `wanted`. If possible, it is a corrected form of
/// the command line `typed`.
pub(super) fn advice(wanted: &str, names: &[String], typed: &[String]) -> String {
    if wanted.ends_with(".key") || wanted.ends_with(".pem") {
        return format!(
            "{wanted} contains no private key, so --key treated it as a column: pass a TLS key with --tls-key"
        );
    }
    let names: Vec<String> = names.iter().filter(|name| !name.is_empty()).cloned().collect();
    command(wanted, &names, typed).unwrap_or_else(|| GENERIC_HINT.to_string())
}

/// The hint for a table whose first line, with these `cells`, may be a row. Only the user knows, so it has both commands.
/// `key` is the column to suggest for the first case, from 0.
pub(super) fn for_missing_header(
    wanted: &str,
    cells: &[String],
    key: usize,
    typed: &[String],
) -> Option<String> {
    let is_header = cells.iter().any(|cell| is_key_name(cell) && !cell.contains('@'));
    if is_header || !(2..=100).contains(&cells.len()) {
        return None;
    }
    let names: Vec<String> = (1..=cells.len()).map(|number| format!("c{number}")).collect();
    let words = with_flags(&with_key(typed, wanted, &names[key]), &["--columns", &names.join(",")]);
    let (without, with) = (command_line(&words), advice(wanted, cells, typed));
    Some(format!("if that line is a row: {without}\nif it is the header, {with}"))
}

/// The hint for a file that starts with `head`, if it seems to be one JSON object, or to have comments or short rows.
pub(super) fn for_sample(head: &[u8], layout: &Layout, typed: &[String]) -> Option<String> {
    let Sample { flags, description, unnamed } = Sample::of(head, layout)?;
    let typed = with_flags(typed, &flags);
    let Some(Unnamed { first_row, key }) = unnamed else {
        return Some(format!("if the file {description}: {}", command_line(&typed)));
    };
    let wanted = layout.columns.clone().unwrap_or_default().key;
    let commands = for_missing_header(&wanted, &first_row, key, &typed)
        .or_else(|| command(&wanted, &first_row, &typed))
        .unwrap_or_else(|| format!("import it with: {}", command_line(&typed)));
    Some(format!(
        "the file {description}; look at its first line that is not a comment\n{commands}"
    ))
}

/// The hint for the dump of another database. `has_key`: the user has selected the key.
pub(super) fn for_dump(shape: &Shape, has_key: bool, typed: &[String]) -> String {
    let names = &shape.key_candidates;
    let named = |wanted: &str| names.iter().find(|name| name.eq_ignore_ascii_case(wanted));
    // These are the usual names of a partition key and a sort key.
    let key = match (named("pk"), named("sk")) {
        (Some(partition), Some(sort)) => Some(format!("{partition},{sort}")),
        (partition, _) => partition.or_else(|| guess_key_column(names)).cloned(),
    };
    let mut words = with_flags(typed, &shape.flags);
    let mut label = "import it with";
    if let Some(key) = key.filter(|_| !has_key) {
        words = with_key(&words, "key", &key);
        if names.len() > 1 {
            label = "check the key column, and import it with";
        }
    }
    format!("{label}: {}", command_line(&words))
}

/// The command line with more flags.
pub(super) fn with_flags(typed: &[String], flags: &[impl ToString]) -> Vec<String> {
    let end = typed.iter().position(|word| word == "--").unwrap_or(typed.len());
    let mut words = typed.to_vec();
    words.splice(end..end, flags.iter().map(ToString::to_string));
    words
}

fn command(wanted: &str, names: &[String], typed: &[String]) -> Option<String> {
    let default = Columns::default();
    let named = |flag: &str| {
        let assigned = format!("{flag}=");
        typed.iter().any(|word| word == flag || word.starts_with(&assigned))
    };
    // A single column usually means an unusual separator. And only the user knows which column a wrong
    // `--value` was meant to name.
    if names.len() < 2
        || named("--value") && (named("--key") || named("--key-column") || wanted != default.key)
    {
        return None;
    }
    let (column, label) = match names.iter().find(|name| name.to_lowercase() == default.key) {
        Some(key) => (key, "store whole rows"),
        None => (guess_key_column(names)?, "select the key column"),
    };
    // A name that the message would escape or truncate cannot be copied from it.
    let can_be_typed = column.len() <= 100 && !column.contains(char::is_control);
    can_be_typed.then(|| format!("{label}: {}", command_line(&with_key(typed, wanted, column))))
}

/// The first column whose name ends in a common key name, or else the first column.
fn guess_key_column(names: &[String]) -> Option<&String> {
    names.iter().find(|name| is_key_name(name)).or(names.first())
}

fn is_key_name(name: &str) -> bool {
    let name = name.to_lowercase();
    let last = name.rsplit(|letter: char| !letter.is_alphanumeric()).next();
    last.is_some_and(|last| KEY_NAMES.contains(&last))
}

/// The command line with `column` as the key column instead of `wrong`.
fn with_key(typed: &[String], wrong: &str, column: &str) -> Vec<String> {
    let mut words: Vec<String> = Vec::new();
    let mut typed = typed.iter().peekable();
    while let Some(word) = typed.next_if(|word| *word != "--") {
        // Any other value of `--key` is the TLS key.
        let is_replaced = |flag: &str, value: &str| {
            let is_column = value == wrong || value.eq_ignore_ascii_case(column);
            flag == "--key-column" || flag == "--key" && is_column
        };
        if !word.split_once('=').is_some_and(|(flag, value)| is_replaced(flag, value))
            && typed.next_if(|value| is_replaced(word, value)).is_none()
        {
            words.push(word.clone());
        }
    }
    words.extend(["--key-column".to_string(), column.to_string()]);
    words.extend(typed.cloned());
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    fn advised(line: &str, wanted: &str, names: &[&str]) -> String {
        let names: Vec<String> = names.iter().map(ToString::to_string).collect();
        advice(wanted, &names, &shlex::split(line).unwrap())
    }

    #[test]
    fn the_suggestion_picks_a_column_that_looks_like_a_key() {
        for (names, column) in [
            (&["name", "id", "city"][..], "id"),
            (&["name", "Customer ID"], "'Customer ID'"),
            (&["paid", "name"], "paid"),
        ] {
            let line = format!(
                "select the key column: latitude import 'my people.csv' -k users --key-column {column}"
            );
            let advised = advised("latitude import 'my people.csv' -k users", "key", names);
            assert_eq!(advised, line);
        }
    }

    #[test]
    fn a_key_that_was_named_wrongly_is_replaced() {
        for typed in [
            "import --key idd a.csv",
            "import --key=idd a.csv",
            "import --key-column idd a.csv",
            "import -- a.csv",
        ] {
            let advised = advised(typed, "idd", &["id", "name"]);
            let line = if typed.contains("--key") {
                "a.csv --key-column id"
            } else {
                "--key-column id -- a.csv"
            };
            assert_eq!(advised, format!("select the key column: import {line}"));
        }
    }

    #[test]
    fn rows_with_a_key_and_no_value_can_be_stored_whole() {
        let advised = |line| advised(line, "value", &["Key", "name"]);
        let whole = "store whole rows: latitude import a.csv --key-column Key";
        assert_eq!(advised("latitude import a.csv"), whole);
        assert_eq!(advised("latitude import a.csv --key key --value value"), GENERIC_HINT);
        assert_eq!(advised("latitude import a.csv --value value"), GENERIC_HINT);
    }

    #[test]
    fn a_tls_key_stays_and_a_password_is_hidden() {
        let line =
            advised("import a.csv --key k.pem --url latitude://a:secret@h", "key", &["id", "n"]);
        assert!(line.contains("--key k.pem") && !line.contains("secret"), "{line}");
        assert!(advised("import a.csv --key a.key", "a.key", &["id", "n"]).contains("--tls-key"));
    }

    #[test]
    fn a_first_line_of_data_is_not_taken_for_a_header() {
        let hint = |cells: [&str; 3]| {
            for_missing_header("key", &cells.map(String::from), 0, &["import".to_string()])
        };
        let both = "if that line is a row: import --key-column c1 --columns 'c1,c2,c3'\n\
                    if it is the header, select the key column: import --key-column ada";
        assert_eq!(hint(["ada", "", "Rome"]).unwrap(), both);
        assert_eq!(hint(["id", "2023", "2024"]), None);
    }

    #[test]
    fn a_single_column_gets_the_generic_hint() {
        assert_eq!(advised("latitude import a.csv", "key", &["id:name"]), GENERIC_HINT);
    }
}
