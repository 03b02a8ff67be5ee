//! Records where each setting was given, so that an error can name its flag or its line in the file.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::ops::Range;

use toml::Spanned;

use super::file::{ConfigError, ConfigFile};
use super::schema::Row;
use super::table::ROWS;

enum Source {
    /// A flag or its environment variable.
    Flag,
    /// These bytes of the file.
    File(Range<usize>),
}

/// The source of every setting that is not at its default. A `name` is that of a row in the table.
pub(super) struct Sources<'a> {
    file: Option<&'a ConfigFile>,
    given: BTreeMap<&'static str, Source>,
}

impl<'a> Sources<'a> {
    pub(super) fn new(file: Option<&'a ConfigFile>) -> Self {
        Self { file, given: BTreeMap::new() }
    }

    /// Returns the flag's value, or else the file's, and records the source.
    pub(super) fn pick<T>(
        &mut self,
        name: &'static str,
        flag: Option<T>,
        entry: Option<Spanned<T>>,
    ) -> Option<T> {
        let (source, value) = match (flag, entry) {
            (Some(value), _) => (Source::Flag, value),
            (None, Some(entry)) => (Source::File(entry.span()), entry.into_inner()),
            (None, None) => return None,
        };
        self.given.insert(name, source);
        Some(value)
    }

    pub(super) fn check_bounds<T: PartialOrd + Display>(
        &self,
        name: &str,
        value: &T,
        min: T,
        max: T,
    ) -> Result<(), ConfigError> {
        if *value < min || *value > max {
            return Err(self.error(name, format!("is {value}: it must be from {min} to {max}")));
        }
        Ok(())
    }

    pub(super) fn is_set(&self, name: &str) -> bool {
        self.given.contains_key(name)
    }

    /// The names of the settings that were given.
    pub(super) fn names(&self) -> BTreeSet<&'static str> {
        self.given.keys().copied().collect()
    }

    /// The configuration file, if the setting comes from it.
    pub(super) fn file_of(&self, name: &str) -> Option<&'a ConfigFile> {
        self.file.filter(|_| matches!(self.given.get(name), Some(Source::File(_))))
    }

    /// An error about a setting. `message` continues a sentence that starts with the flag or the key.
    pub(super) fn error(&self, name: &str, message: impl Display) -> ConfigError {
        match (self.given.get(name), self.file) {
            (Some(Source::File(span)), Some(file)) => {
                file.error_at(span.clone(), format!("{} {message}", row(name).key()))
            }
            _ => ConfigError::in_flag(format!("--{} {message}", row(name).flag())),
        }
    }
}

fn row(name: &str) -> &'static Row {
    ROWS.iter().find(|row| row.name == name).expect("the table has this setting")
}
