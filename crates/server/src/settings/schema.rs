//! The form of the table of settings, and the macro that turns the table into types.
//!
//! A row is a doc comment, which is the help, then `name: Type { ... }` with these fields, in this order:
//!
//! | field | meaning |
//! | --- | --- |
//! | `value: "BYTES"` | The placeholder in `--help`. |
//! | `default: "64MiB"` | The default, as a user would write it. |
//! | `default: "text" => expression` | A computed default, and its description. It can use the settings above it. An empty text shows no default. |
//! | `bounds: "1MiB"..="1TiB"` | Optional: the smallest and the largest value. |
//! | `key: "level"` | Optional: the TOML key, if it is not the name. |
//! | `env: ["A", "B"]` | Optional: the variables, if not `LATITUDE_NAME`. The first one that is set wins. |
//!
//! The type implements [`FlagValue`](super::flags::FlagValue), `Serialize` and `Deserialize`.

use std::fmt::Debug;
use std::str::FromStr;

use clap::Arg;

/// One row of the table, as data.
#[derive(Debug)]
pub(super) struct Row {
    /// The field in `Settings`.
    pub(super) name: &'static str,
    /// The TOML section.
    pub(super) section: &'static str,
    /// The heading in `--help`.
    pub(super) heading: &'static str,
    /// The lines of the doc comment.
    pub(super) help: &'static [&'static str],
    pub(super) value_name: &'static str,
    pub(super) default: &'static str,
    #[cfg_attr(not(test), expect(dead_code, reason = "only the reference page reads it here"))]
    pub(super) bounds: Option<[&'static str; 2]>,
    pub(super) key: Option<&'static str>,
    pub(super) env: Option<&'static [&'static str]>,
    /// Gives a flag the parser for the setting's type.
    pub(super) with_parser: fn(Arg) -> Arg,
}

impl Row {
    /// The flag, without its leading dashes.
    pub(super) fn flag(&self) -> String {
        self.name.replace('_', "-")
    }

    pub(super) fn key(&self) -> &'static str {
        self.key.unwrap_or(self.name)
    }

    /// The environment variables, in order of precedence.
    pub(super) fn variables(&self) -> Vec<String> {
        match self.env {
            Some(names) => names.iter().map(ToString::to_string).collect(),
            None => vec![format!("LATITUDE_{}", self.name.to_uppercase())],
        }
    }

    /// The paragraphs of the help, each on one line. The first is the summary.
    pub(super) fn paragraphs(&self) -> Vec<String> {
        let lines: Vec<&str> = self.help.iter().map(|line| line.trim()).collect();
        lines.split(|line| line.is_empty()).map(|paragraph| paragraph.join(" ")).collect()
    }
}

/// Parses a default or a bound of the table.
pub(super) fn parse<T: FromStr<Err: Debug>>(text: &str) -> T {
    text.parse().expect("a default or a bound has the type of its setting")
}

/// Defines `ROWS`, and three structs with a field for each row: `Flags` (the command line), `Sections` (the file) and
/// `Settings` (the result).
macro_rules! settings {
    (@default $text:expr) => { schema::parse($text) };
    (@default $text:expr => $computed:expr) => { $computed };
    (@optional) => { None };
    (@optional $value:expr) => { Some($value) };
    ($(
        [$section:ident] $Section:ident {$(
            $(#[doc = $help:literal])+
            $name:ident: $ty:ty {
                value: $value_name:literal,
                default: $default:expr $(=> $computed:expr)?
                $(, bounds: $min:literal..=$max:literal)?
                $(, key: $key:literal)?
                $(, env: [$($env:literal),*])?
                $(,)?
            }
        )+}
    )+) => {
        /// The names of the sections, in the order of the table.
        pub(super) const SECTIONS: &[&str] = &[$(stringify!($section)),+];

        pub(super) const ROWS: &[schema::Row] = &[$($(schema::Row {
            name: stringify!($name),
            section: stringify!($section),
            heading: stringify!($Section),
            help: &[$($help),+],
            value_name: $value_name,
            default: $default,
            bounds: settings!(@optional $([$min, $max])?),
            key: settings!(@optional $($key)?),
            env: settings!(@optional $(&[$($env),*])?),
            with_parser: <$ty as super::flags::FlagValue>::with_parser,
        },)+)+];

        /// The settings that flags and environment variables give.
        #[derive(Clone, Default, Debug)]
        pub(super) struct Flags {
            $($(pub(super) $name: Option<$ty>,)+)+
        }

        impl Flags {
            pub(super) fn read(matches: &clap::ArgMatches) -> Self {
                Self { $($($name: super::flags::FlagValue::read(matches, stringify!($name)),)+)+ }
            }
        }

        /// The settings that the file gives, each with its position in the file.
        #[derive(Default, Debug, serde::Deserialize)]
        #[serde(deny_unknown_fields, default)]
        pub(super) struct Sections {
            $(pub(super) $section: $Section,)+
        }

        $(
            #[derive(Default, Debug, serde::Deserialize)]
            #[serde(deny_unknown_fields, default)]
            pub(super) struct $Section {
                $($(#[serde(rename = $key)])? pub(super) $name: Option<toml::Spanned<$ty>>,)+
            }
        )+

        /// The value of every setting.
        #[derive(Clone, PartialEq, Eq, Debug, serde::Serialize)]
        pub(crate) struct Settings {
            $($(pub(crate) $name: $ty,)+)+
        }

        impl Settings {
            /// Takes each setting from its flag, the file or its default, and checks its bounds.
            pub(super) fn resolve(
                flags: Flags,
                file: Sections,
                sources: &mut super::sources::Sources<'_>,
            ) -> Result<Self, super::file::ConfigError> {
                $($(
                    let $name: $ty = match sources.pick(stringify!($name), flags.$name, file.$section.$name) {
                        Some(value) => value,
                        None => settings!(@default $default $(=> $computed)?),
                    };
                    $(sources.check_bounds(stringify!($name), &$name, schema::parse($min), schema::parse($max))?;)?
                )+)+
                Ok(Self { $($($name,)+)+ })
            }
        }
    };
}

pub(super) use settings;
