//! Checks that each layer uses only the layers below it.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

/// From the bottom up.
const LAYERS: [&str; 9] =
    ["host", "cluster", "auth", "replica", "streams", "kv", "control", "admin", "api"];
/// The top-level modules that may use every layer. No layer may use them.
const ABOVE: [&str; 4] = ["lib", "node", "fuzz", "layers"];

/// The violations in some source files, each given by its path below `src` and its text.
fn violations(files: &[(String, String)]) -> Vec<String> {
    let files: Vec<_> = files.iter().map(|(path, text)| Source::new(path, text)).collect();
    let rank = |name: &str| LAYERS.iter().position(|layer| *layer == name);
    let mut found = Vec::new();
    for file in files.iter().filter(|file| !ABOVE.contains(&file.module[0])) {
        let Source { path, module, .. } = file;
        let Some(own) = rank(module[0]) else {
            found.push(format!("{path} is in no layer"));
            continue;
        };
        // A name that is no layer is `node`, or a re-export of lib.rs, which could come from any layer.
        let above = file
            .top_level_names()
            .into_iter()
            .filter(|name| rank(name).is_none_or(|used| used > own));
        found.extend(above.map(|name| format!("{path} uses crate::{name}")));

        // Methods on a lower layer's type could be called from that layer without an import.
        let layer = files.iter().filter(|other| other.module[0] == module[0]);
        let defined: BTreeSet<_> = layer.flat_map(Source::defined_types).collect();
        let foreign = file.extended_types().filter(|name| !defined.contains(name));
        found.extend(foreign.map(|name| format!("{path} adds methods to {name} of another layer")));
    }
    found
}

struct Source<'a> {
    path: &'a str,
    module: Vec<&'a str>,
    /// Words and punctuation, without comments and literals.
    tokens: Vec<&'a str>,
}

impl<'a> Source<'a> {
    fn new(path: &'a str, mut text: &'a str) -> Self {
        let mut tokens = Vec::new();
        while let Some(first) = text.chars().next() {
            let is_word = |c: char| c.is_alphanumeric() || c == '_';
            let skipped = skipped_len(text);
            let len = skipped.unwrap_or_else(|| match first {
                _ if is_word(first) => text.find(|c| !is_word(c)).unwrap_or(text.len()),
                _ if text.starts_with("::") => 2,
                _ => first.len_utf8(),
            });
            if skipped.is_none() && !first.is_whitespace() {
                tokens.push(&text[..len]);
            }
            text = &text[len..];
        }
        Self { path, module: path.trim_end_matches(".rs").split('/').collect(), tokens }
    }

    /// The first segment below the crate's root of each path that starts with `crate`, `super` or `self`.
    fn top_level_names(&self) -> BTreeSet<&'a str> {
        let (mut names, mut module) = (BTreeSet::new(), self.module.clone());
        // For each open brace, whether it is that of an inline module.
        let mut braces = Vec::new();
        let mut rest = &self.tokens[..];
        while !rest.is_empty() {
            rest = match rest {
                ["crate" | "super" | "self", "::" | "as", ..] => {
                    resolve(rest, module.clone(), &mut names)
                }
                ["mod", name, "{", rest @ ..] => {
                    module.push(name);
                    braces.push(true);
                    rest
                }
                ["{", rest @ ..] => {
                    braces.push(false);
                    rest
                }
                ["}", rest @ ..] => {
                    module.pop_if(|_| braces.pop() == Some(true));
                    rest
                }
                _ => &rest[1..],
            };
        }
        names
    }

    fn defined_types(&self) -> impl Iterator<Item = &'a str> {
        self.tokens
            .windows(2)
            .filter(|pair| ["struct", "enum"].contains(&pair[0]))
            .map(|pair| pair[1])
    }

    /// The types of the inherent `impl` blocks.
    fn extended_types(&self) -> impl Iterator<Item = &'a str> {
        // Anywhere else, `impl` is part of a type.
        let starts_item =
            |at: usize| at == 0 || ["{", "}", ";", "]"].contains(&self.tokens[at - 1]);
        let blocks =
            (0..self.tokens.len()).filter(move |at| self.tokens[*at] == "impl" && starts_item(*at));
        blocks.filter_map(|at| {
            let (mut depth, mut name) = (0, None);
            for token in &self.tokens[at + 1..] {
                match *token {
                    "{" | "where" => break,
                    "<" => depth += 1,
                    ">" => depth -= 1,
                    "for" if depth == 0 => return None,
                    word if depth == 0 => name = Some(word),
                    _ => {}
                }
            }
            name
        })
    }
}

/// The length of the comment, string or character literal at the start of a text.
fn skipped_len(text: &str) -> Option<usize> {
    let until = |from: usize, end: &str| {
        text[from..].find(end).map_or(text.len(), |at| from + at + end.len())
    };
    match text.as_bytes() {
        [b'/', b'/', ..] => Some(until(2, "\n")),
        [b'/', b'*', ..] => Some(until(2, "*/")),
        [b'r', b'"', ..] => Some(until(2, "\"")),
        [b'r', b'#', b'"', ..] => Some(until(3, "\"#")),
        [b'\'', b'\\', ..] => Some(until(3, "'")),
        [b'\'', _, b'\'', ..] => Some(3),
        [b'"', rest @ ..] => {
            let mut is_escaped = false;
            let end = rest.iter().position(|byte| {
                let is_end = *byte == b'"' && !is_escaped;
                is_escaped = *byte == b'\\' && !is_escaped;
                is_end
            });
            end.map(|at| at + 2)
        }
        _ => None,
    }
}

/// Follows a path or a `use` tree from a module, and adds the top-level name of each leaf. Returns the tokens after it.
fn resolve<'a, 'b>(
    mut tokens: &'b [&'a str],
    mut path: Vec<&'a str>,
    names: &mut BTreeSet<&'a str>,
) -> &'b [&'a str] {
    while let [segment, rest @ ..] = tokens {
        tokens = rest;
        match *segment {
            "{" => {
                while tokens[0] != "}" {
                    tokens = resolve(tokens, path.clone(), names);
                    tokens = tokens.strip_prefix(&[","]).unwrap_or(tokens);
                }
                return &tokens[1..];
            }
            "crate" => path.clear(),
            "super" => path.truncate(path.len().saturating_sub(1)),
            "self" => {}
            name => path.push(name),
        }
        let Some(rest) = tokens.strip_prefix(&["::"]) else { break };
        tokens = rest;
    }
    // An alias of the root reaches every layer.
    names.insert(path.first().copied().unwrap_or("self"));
    match tokens {
        ["as", _, rest @ ..] => rest,
        _ => tokens,
    }
}

fn read_sources(directory: &Path, prefix: &str, files: &mut Vec<(String, String)>) {
    for entry in fs::read_dir(directory).unwrap() {
        let entry = entry.unwrap();
        let path = format!("{prefix}{}", entry.file_name().display());
        if entry.path().is_dir() {
            read_sources(&entry.path(), &format!("{path}/"), files);
        } else if path.ends_with(".rs") {
            files.push((path, fs::read_to_string(entry.path()).unwrap()));
        }
    }
}

#[test]
fn no_layer_uses_a_higher_one() {
    let mut files = Vec::new();
    read_sources(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src"), "", &mut files);
    for layer in LAYERS {
        assert!(files.iter().any(|(path, _)| *path == format!("{layer}.rs")), "no layer {layer}");
    }
    assert_eq!(violations(&files), [""; 0]);
}

#[test]
fn each_way_to_reach_a_higher_layer_is_found() {
    for (path, text, expected) in [
        ("kv/a.rs", "use crate::api::Gateway;", "uses crate::api"),
        ("kv/a.rs", "fn f() { crate::admin::status::<u8>() }", "uses crate::admin"),
        ("kv/a.rs", "use crate::{host::{a, b as c}, {control::X},};", "uses crate::control"),
        ("kv/a.rs", "use super::{b, super::api};", "uses crate::api"),
        ("kv.rs", "use self::super::api;", "uses crate::api"),
        ("kv.rs", "mod tests { use super::super::api; }", "uses crate::api"),
        ("kv.rs", "mod tests { fn f() {} } use super::api;", "uses crate::api"),
        ("host.rs", "use crate::LocalWatermarks;", "uses crate::LocalWatermarks"),
        ("api.rs", "use crate::node::Node;", "uses crate::node"),
        ("kv.rs", "use crate::*;", "uses crate::*"),
        ("kv.rs", "use crate as root;", "uses crate::self"),
        ("kv.rs", r#"f('"', "\\"); crate::api::f("")"#, "uses crate::api"),
        (
            "kv.rs",
            "use crate::host::Host; impl<'a> Host<'a> {}",
            "adds methods to Host of another layer",
        ),
        ("shared.rs", "", "is in no layer"),
    ] {
        assert_eq!(
            violations(&[(path.into(), text.into())]),
            [format!("{path} {expected}")],
            "{text}"
        );
    }
}

#[test]
fn lower_layers_comments_and_strings_are_allowed() {
    let text = r#"
        use crate::{host::Host, kv::{self, Kv}};
        use super::api;
        /// See [`crate::api`].
        pub(crate) fn f(_: impl Into<Host>) -> impl Sized { "\"crate::api" }
        pub(super) struct Own<T>(T);
        impl<T> Own<T> {}
        impl Record for Host {}
        mod tests { use super::super::control; }
    "#;
    let files = [("kv/a.rs", text), ("node.rs", "use crate::api; impl Host {}")];
    assert_eq!(violations(&files.map(|(path, text)| (path.into(), text.into()))), [""; 0]);
}
