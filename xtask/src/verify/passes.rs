//! The file that has the last pass of each check.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

pub(super) const FILE: &str = "tests/verified.txt";
const HEADER: &str = "\
# The last pass of each slow check: its name, the key of its inputs, the commit and the seconds.
# `cargo xtask verify` writes this file. Delete a line to repeat its check.
";

#[derive(Debug)]
pub(super) struct Pass {
    pub(super) key: String,
    pub(super) commit: String,
    pub(super) took: Duration,
}

#[derive(Debug)]
pub(super) struct Passes {
    file: PathBuf,
    by_name: BTreeMap<String, Pass>,
}

impl Passes {
    pub(super) fn load(root: &Path) -> Result<Self> {
        let file = root.join(FILE);
        let text =
            if file.exists() { fs::read_to_string(&file).context(FILE)? } else { String::new() };
        let mut by_name = BTreeMap::new();
        for (line, number) in text.trim_start_matches('\u{feff}').lines().zip(1..) {
            if line.trim().is_empty() || line.starts_with('#') {
                continue;
            }
            let (name, pass) = parse(line).with_context(|| {
                format!("{FILE}:{number}: expected `NAME KEY COMMIT SECONDS`; delete the line")
            })?;
            let is_new = by_name.insert(name.to_owned(), pass).is_none();
            ensure!(is_new, "{FILE}:{number}: {name} has two lines; delete the older one");
        }
        Ok(Self { file, by_name })
    }

    pub(super) fn get(&self, name: &str) -> Option<&Pass> {
        self.by_name.get(name)
    }

    /// Forgets the passes of checks that no longer exist.
    pub(super) fn retain(&mut self, exists: impl Fn(&str) -> bool) {
        self.by_name.retain(|name, _| exists(name));
    }

    /// Replaces the file at once and in one step, so that an interruption or a full disk loses only this pass.
    pub(super) fn record(&mut self, name: &str, pass: Pass) -> Result<()> {
        self.by_name.insert(name.to_owned(), pass);
        let lines = self.by_name.iter().map(|(name, Pass { key, commit, took })| {
            format!("{name} {key} {commit} {}\n", took.as_secs())
        });
        let partial = self.file.with_extension("partial");
        fs::write(&partial, [HEADER.to_owned(), lines.collect()].concat())
            .and_then(|()| fs::rename(&partial, &self.file))
            .with_context(|| format!("cannot write {FILE}"))
    }
}

fn parse(line: &str) -> Option<(&str, Pass)> {
    let [name, key, commit, seconds] =
        line.split_whitespace().collect::<Vec<_>>().try_into().ok()?;
    let took = Duration::from_secs(seconds.parse::<u32>().ok()?.into());
    Some((name, Pass { key: key.to_owned(), commit: commit.to_owned(), took }))
}
