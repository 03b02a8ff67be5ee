//! The output of `--print-config`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use toml::Table;

use super::StartOptions;
use super::table::{ROWS, SECTIONS};

const HEADER: &str = "# A commented setting shows its default. Some defaults depend on other settings or on the machine.\n";

/// The options as a configuration file that gives the same options.
///
/// Defaults are comments, so they still follow a later edit: adding `join` raises `round_trip_max`.
pub(crate) fn to_toml(options: &StartOptions) -> String {
    let mut settings = options.settings.clone();
    settings.store = absolute(&settings.store);
    settings.certs = settings.certs.as_deref().map(absolute);
    let values = Table::try_from(settings).expect("every setting has a TOML form");
    let mut text = HEADER.to_string();
    for section in SECTIONS {
        text += &format!("\n[{section}]\n");
        let rows = ROWS.iter().filter(|row| row.section == *section);
        let names: BTreeMap<_, _> = rows.map(|row| (row.key(), row.name)).collect();
        for (key, name) in names {
            let Some(value) = values.get(name) else { continue };
            let comment = if options.explicit.contains(name) { "" } else { "# " };
            if name == "split_size" && !comment.is_empty() {
                // No value stands for this default.
                text += "# The default grows to 16GiB once every node has a replica of the keyspace. A value that you set is fixed.\n";
            }
            text += &format!("{comment}{key} = {value}\n");
        }
    }
    text
}

/// An absolute path, because the file may be saved in any directory.
fn absolute(path: &Path) -> PathBuf {
    let absolute = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    absolute.to_string_lossy().into_owned().into()
}
