//! Reads the TOML configuration file of a node. Its sections and keys come from the table of settings.
//!
//! ```toml
//! [node]
//! region = "eu"
//! zone = "a"
//! listen = "10.0.0.1:7400"
//! join = ["10.0.0.1:7400", "10.1.0.1:7400", "10.2.0.1:7400"]
//!
//! [security]
//! certs = "/etc/latitude/certs"
//!
//! [limits]
//! cache_size = "1GiB"
//!
//! [raft]
//! round_trip_max = "250ms"
//!
//! [log]
//! format = "json"
//! ```
//!
//! An error names the file, the line and the allowed values. Each value keeps its position ([`toml::Spanned`]), so an
//! error about a conflict between two settings has a line too.

use std::fmt;
use std::ops::Range;
use std::path::{Path, PathBuf};

use super::table::{ROWS, Sections};

/// The size limit of a configuration file.
const FILE_BYTES_MAX: usize = 1 << 20;

/// A configuration file, read and parsed.
#[derive(Debug)]
pub(crate) struct ConfigFile {
    path: PathBuf,
    text: String,
    /// The settings in the file.
    pub(super) sections: Sections,
}

impl ConfigFile {
    /// Reads and parses the file.
    pub(crate) fn read(path: &Path) -> Result<Self, ConfigError> {
        let text =
            latitude_cli::input::text_file(path, FILE_BYTES_MAX).map_err(|error| ConfigError {
                place: Some(path.display().to_string()),
                excerpt: None,
                message: format!("the file cannot be read: {error}"),
            })?;
        Self::parse(path, text)
    }

    /// Parses the text of the file; the path is for errors and for relative paths in the text.
    pub(crate) fn parse(path: &Path, text: String) -> Result<Self, ConfigError> {
        match toml::from_str(&text) {
            Ok(sections) => Ok(Self { path: path.to_path_buf(), text, sections }),
            Err(error) => {
                let mut message = error.message().to_string();
                if let Some(section) = section_of_unknown(&message) {
                    message += &format!(": it belongs in [{section}]");
                }
                Err(ConfigError::in_file(path, &text, error.span(), message))
            }
        }
    }

    /// The path of the file.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// An error about the text at `span`.
    pub(crate) fn error_at(&self, span: Range<usize>, message: String) -> ConfigError {
        ConfigError::in_file(&self.path, &self.text, Some(span), message)
    }
}

/// The section of the key in an "unknown field" error, if another section has that key.
fn section_of_unknown(message: &str) -> Option<&'static str> {
    let (name, _) = message.strip_prefix("unknown field `")?.split_once('`')?;
    ROWS.iter().find(|row| row.key() == name).map(|row| row.section)
}

/// Why a node cannot be started as configured.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ConfigError {
    /// `file, line n`; `None` for a flag, which the message names.
    place: Option<String>,
    /// The text of the line.
    excerpt: Option<String>,
    /// The problem, and the allowed values.
    message: String,
}

impl ConfigError {
    /// An error about a flag, which the message names.
    pub(crate) fn in_flag(message: String) -> Self {
        Self { place: None, excerpt: None, message }
    }

    fn in_file(path: &Path, text: &str, span: Option<Range<usize>>, message: String) -> Self {
        let Some(span) = span else {
            return Self { place: Some(path.display().to_string()), excerpt: None, message };
        };
        let before = text.get(..span.start).unwrap_or(text);
        let number = before.matches('\n').count() + 1;
        let line = text.lines().nth(number - 1).unwrap_or_default().trim();
        Self {
            place: Some(format!("{}, line {number}", path.display())),
            excerpt: Some(format!("{number} | {line}")),
            message,
        }
    }
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(place) = &self.place {
            write!(f, "{place}: ")?;
        }
        f.write_str(&self.message)?;
        if let Some(excerpt) = &self.excerpt {
            write!(f, "\n  {excerpt}")?;
        }
        Ok(())
    }
}

impl std::error::Error for ConfigError {}

#[cfg(test)]
mod tests {
    use latitude_cli::units::{ByteCount, Millis};

    use super::*;
    use crate::start::ReadMode;
    use crate::telemetry::LogFormat;

    fn error(text: &str) -> String {
        ConfigFile::parse(Path::new("node.toml"), text.to_string()).unwrap_err().to_string()
    }

    #[test]
    fn a_whole_file_is_read() {
        let text = r#"
            [node]
            region = "eu"
            zone = "b"
            store = "/var/lib/latitude"
            listen = "0.0.0.0:7400"
            advertise = "10.0.0.1:7400"
            advertise_from = { us = "203.0.113.1:7400" }
            join = ["10.0.0.1:7400", "10.1.0.1:7400"]
            [limits]
            cache_size = "1GiB"
            free_space_floor = 0
            max_requests_in_flight = 100
            max_clock_offset = 250
            [raft]
            round_trip_max = "200ms"
            heartbeat_interval = "400ms"
            election_timeout_min = "2s"
            election_timeout_max = "3s"
            read_mode = "lease"
            [log]
            format = "json"
            level = "debug"
        "#;
        let file = ConfigFile::parse(Path::new("node.toml"), text.to_string()).unwrap();
        let sections = file.sections;
        assert_eq!(sections.node.join.unwrap().get_ref().len(), 2);
        assert_eq!(*sections.limits.cache_size.unwrap().get_ref(), ByteCount::mib(1024));
        assert_eq!(*sections.limits.max_clock_offset.unwrap().get_ref(), Millis::new(250));
        assert_eq!(*sections.raft.election_timeout_max.unwrap().get_ref(), Millis::new(3000));
        assert_eq!(*sections.raft.read_mode.unwrap().get_ref(), ReadMode::Lease);
        assert_eq!(*sections.log.log_format.unwrap().get_ref(), LogFormat::Json);
    }

    #[test]
    fn an_unknown_key_is_rejected_with_its_line_and_the_valid_keys() {
        let error = error("[node]\nregion = \"eu\"\nlisen = \"127.0.0.1:7400\"\n");
        assert!(error.starts_with("node.toml, line 3: unknown field `lisen`"), "{error}");
        assert!(error.contains("`listen`"), "{error}");
        assert!(error.ends_with("3 | lisen = \"127.0.0.1:7400\""), "{error}");
    }

    #[test]
    fn an_unknown_section_is_rejected_with_the_valid_sections() {
        let error = error("[node]\n\n[limit]\ncache_size = 1\n");
        assert!(error.starts_with("node.toml, line 3: unknown field `limit`"), "{error}");
        assert!(error.contains("`limits`"), "{error}");
    }

    #[test]
    fn a_wrong_type_is_rejected_with_its_line_and_the_expected_type() {
        for (text, line, expected) in [
            ("[node]\nregion = 7\n", 2, "expected a string"),
            ("[limits]\n\ncache_size = true\n", 3, "expected a size such as \"256MiB\""),
            ("[limits]\nmax_requests_in_flight = \"many\"\n", 2, "expected u32"),
            ("[raft]\nround_trip_max = []\n", 2, "expected a duration such as \"500ms\""),
            ("[node]\njoin = \"a:1\"\n", 2, "expected a sequence"),
        ] {
            let error = error(text);
            assert!(error.starts_with(&format!("node.toml, line {line}: ")), "{error}");
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn an_invalid_value_is_rejected_with_its_line_and_the_allowed_values() {
        for (text, line, allowed) in [
            ("[node]\n\nlisten = \"7400\"\n", 3, "write HOST:PORT"),
            ("[node]\nzone = \"a b\"\n", 2, "use 1 to 64 letters"),
            ("[limits]\ncache_size = \"256MB\"\n", 2, "KiB, MiB, GiB or TiB"),
            ("[limits]\ncache_size = -1\n", 2, "is not a size"),
            (
                "[raft]\nheartbeat_interval = \"fast\"\n",
                2,
                "write a whole number with ms, s, m or h",
            ),
            ("[log]\nlevel = \"loud\"\n", 2, "use off, error, warn"),
            ("[log]\nformat = \"xml\"\n", 2, "expected `text` or `json`"),
            ("[raft]\nread_mode = \"quorum\"\n", 2, "expected `read-index` or `lease`"),
        ] {
            let error = error(text);
            assert!(error.starts_with(&format!("node.toml, line {line}: ")), "{error}");
            assert!(error.contains(allowed), "{error}");
        }
    }

    #[test]
    fn broken_toml_is_refused_with_its_line() {
        let error = error("[node]\nregion = \"eu\nzone = \"a\"\n");
        assert!(error.starts_with("node.toml, line 2: "), "{error}");
    }

    #[test]
    fn a_missing_file_is_named() {
        let error = ConfigFile::read(Path::new("no/such.toml")).unwrap_err().to_string();
        assert!(error.starts_with("no/such.toml: the file cannot be read"), "{error}");
    }

    #[test]
    fn a_setting_in_the_wrong_place_is_refused_with_its_section() {
        assert!(error("memory = '1GiB'").contains("it belongs in [limits]"));
        assert!(error("[log]\nregion = 'eu'").contains("it belongs in [node]"));
        assert!(!error("[node]\nlisen = 'a:1'").contains("belongs"));
    }
}
