//! The settings of a node: from flags, environment variables, the file and defaults to [`StartOptions`].
//!
//! ```text
//!   table ─▶ flags ─┐
//!         ─▶ file ──┴─▶ load: flag > variable > file > default, bounds, rules ─▶ StartOptions ─▶ start, print
//!         ─▶ reference (the page in docs/)
//! ```
//!
//! To add a setting, add a row to `table.rs` and read its field in `start.rs`.

mod file;
mod flags;
#[cfg(test)]
mod fuzz;
mod memory;
mod paths;
mod print;
#[cfg(test)]
mod reference;
mod rules;
mod schema;
mod sources;
pub(crate) mod storage;
mod table;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use latitude_node::Thresholds;

use self::file::ConfigError;
pub(crate) use self::file::ConfigFile;
pub(crate) use self::flags::StartFlags;
pub(crate) use self::memory::Shares;
pub(crate) use self::print::to_toml;
use self::sources::Sources;
pub(crate) use self::table::Settings;

/// The complete and validated input of `latitude start`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct StartOptions {
    pub(crate) settings: Settings,
    /// Whether a node that is already in a cluster keeps its region, whatever `settings.region` is.
    pub(crate) keeps_region: bool,
    /// The flag `--adversary`.
    pub(crate) adversary: bool,
    /// The flag `--fixture`.
    pub(crate) fixture: bool,
    /// The flag `--recover`.
    pub(crate) recover: bool,
    /// The flag `--remove-damaged-table`. A store never reuses a table's name, so the flag takes effect once.
    pub(crate) removable_tables: Vec<String>,
    /// For tests: added to the physical clock, in milliseconds.
    pub(crate) clock_skew_ms: i64,
    /// The names of the settings that a flag, a variable or the file has set.
    pub(crate) explicit: BTreeSet<&'static str>,
    /// Warnings about the settings, for the log.
    pub(crate) warnings: Vec<String>,
}

impl StartOptions {
    /// The thresholds for large and hot ranges. Only the default size limit grows with a keyspace.
    pub(crate) fn thresholds(&self) -> Thresholds {
        Thresholds {
            bytes: self.settings.split_size.0,
            grows: !self.explicit.contains("split_size"),
            hot: self.settings.hot_rate.into(),
            window: self.settings.load_window.0,
        }
    }
}

/// Merges flags, file and defaults, in that order of precedence, and validates the result.
pub(crate) fn load(
    flags: StartFlags,
    mut file: Option<ConfigFile>,
) -> Result<StartOptions, ConfigError> {
    let sections = file.as_mut().map(|file| std::mem::take(&mut file.sections)).unwrap_or_default();
    let mut sources = Sources::new(file.as_ref());
    let mut settings = Settings::resolve(flags.settings, sections, &mut sources)?;
    rules::check(&settings, &sources)?;
    let mut warnings = rules::warnings(&settings);

    let mut seen = BTreeSet::new();
    settings.join.retain(|address| seen.insert(address.clone()));
    warnings.extend(resolve_directory("store", &mut settings.store, "LATITUDE", &sources)?);
    if let Some(certs) = &mut settings.certs {
        warnings.extend(resolve_directory("certs", certs, "ca.crt", &sources)?);
    }

    let (mut explicit, keeps_region) = (sources.names(), !sources.is_set("region"));
    if keeps_region && let Some(region) = flags.first_region {
        settings.region = region;
        explicit.insert("region");
    }
    Ok(StartOptions {
        settings,
        keeps_region,
        adversary: flags.adversary,
        fixture: flags.fixture,
        recover: flags.recover,
        removable_tables: flags.remove_damaged_table,
        clock_skew_ms: flags.clock_skew_ms.unwrap_or(0),
        explicit,
        warnings,
    })
}

/// Resolves a directory as [`paths`] describes, if it comes from the configuration file. `content` is a file that the
/// directory contains. Returns a warning if the path is ambiguous.
fn resolve_directory(
    name: &str,
    path: &mut PathBuf,
    content: &str,
    sources: &Sources<'_>,
) -> Result<Option<String>, ConfigError> {
    let Some(file) = sources.file_of(name) else { return Ok(None) };
    if path.as_os_str().is_empty() {
        return Err(sources.error(name, "is empty: name a directory"));
    }
    let named = paths::Named { setting: name, path, content };
    let (resolved, warning) = named.resolve(file.path(), Path::new("."));
    *path = resolved;
    Ok(warning)
}
