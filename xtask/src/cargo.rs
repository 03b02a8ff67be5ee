//! Runs cargo from a program started by cargo, and reads cargo's metadata of the workspace.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{env, fs};

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

/// The root of the workspace.
pub(crate) fn root() -> PathBuf {
    // Cargo also sets the variable when the program runs. The compiled-in value is only the fallback, because
    // several clones may share a target directory.
    let crate_dir = env::var_os("CARGO_MANIFEST_DIR")
        .map_or_else(|| PathBuf::from(env!("CARGO_MANIFEST_DIR")), PathBuf::from);
    crate_dir.parent().expect("this crate is in the root of the workspace").to_owned()
}

/// A cargo command in the root of the workspace, as if called from a shell.
///
/// `cargo run` sets variables that describe this crate, and those in the `[env]` section of the
/// configuration. They are removed here. Otherwise a build script that watches one would run again whenever
/// calls from a shell and from `cargo xtask` alternate.
pub(crate) fn cargo(args: &[&str]) -> Command {
    let mut command = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.current_dir(root()).args(args);
    for (name, _) in env::vars_os() {
        if is_set_by_cargo(&name.to_string_lossy()) {
            command.env_remove(name);
        }
    }
    command
}

fn is_set_by_cargo(name: &str) -> bool {
    matches!(name, "CARGO" | "CARGO_MANIFEST_DIR" | "CARGO_MANIFEST_PATH")
        || matches!(name, "ROCKSDB_LIB_DIR" | "ROCKSDB_STATIC")
        || name.starts_with("CARGO_PKG_")
}

/// Runs a command with our stdout and stderr, and waits until it exits.
pub(crate) fn run(command: &mut Command) -> Result<()> {
    let status =
        command.status().with_context(|| format!("cannot start {}", command_line(command)))?;
    ensure!(status.success(), "`{}` failed ({status})", command_line(command));
    Ok(())
}

/// Runs a command and returns its standard output.
pub(crate) fn output(command: &mut Command) -> Result<String> {
    let output = command
        .stderr(Stdio::inherit())
        .output()
        .with_context(|| format!("cannot start {}", command_line(command)))?;
    ensure!(output.status.success(), "`{}` failed ({})", command_line(command), output.status);
    String::from_utf8(output.stdout)
        .with_context(|| format!("the output of {} is not UTF-8", command_line(command)))
}

fn command_line(command: &Command) -> String {
    let program = Path::new(command.get_program()).file_name().unwrap_or(command.get_program());
    let words = std::iter::once(program).chain(command.get_args());
    words.map(|word| word.to_string_lossy()).collect::<Vec<_>>().join(" ")
}

/// The output of `cargo metadata`.
pub(crate) struct Metadata(Value);

/// A dependency of a package.
pub(crate) struct Dependency<'a> {
    /// The name of the dependency.
    pub(crate) name: &'a str,
    /// Whether only tests, examples and benchmarks use it.
    pub(crate) dev: bool,
    /// The requested features, including `default` unless it is disabled.
    pub(crate) features: Vec<&'a str>,
}

impl Metadata {
    /// Loads the metadata of our packages.
    pub(crate) fn load() -> Result<Self> {
        Self::parse(&output(&mut cargo(&["metadata", "--no-deps", "--format-version", "1"]))?)
    }

    /// Loads the metadata of all packages, including external ones.
    pub(crate) fn with_dependencies() -> Result<Self> {
        Self::parse(&output(&mut cargo(&["metadata", "--format-version", "1"]))?)
    }

    /// The directory of a package's source.
    pub(crate) fn source_of(&self, package: &str) -> Result<PathBuf> {
        let dir = Path::new(text(&self.package(package)?["manifest_path"])).parent();
        Ok(dir.with_context(|| format!("cargo metadata has no manifest of {package}"))?.to_owned())
    }

    /// The version of a package.
    pub(crate) fn version_of(&self, package: &str) -> Result<&str> {
        Ok(text(&self.package(package)?["version"]))
    }

    fn package(&self, name: &str) -> Result<&Value> {
        let found = elements(&self.0["packages"]).find(|found| text(&found["name"]) == name);
        found.with_context(|| format!("cargo metadata has no package {name}"))
    }

    /// The directory of the source of one version of a package.
    pub(crate) fn source_of_version(&self, package: &str, version: &str) -> Result<PathBuf> {
        let found = elements(&self.0["packages"])
            .find(|found| text(&found["name"]) == package && text(&found["version"]) == version);
        let dir = found.and_then(|found| Path::new(text(&found["manifest_path"])).parent());
        Ok(dir.with_context(|| format!("cargo metadata has no {package} {version}"))?.to_owned())
    }

    /// Parses cargo's output.
    pub(crate) fn parse(json: &str) -> Result<Self> {
        let metadata: Value = serde_json::from_str(json).context("cannot parse cargo metadata")?;
        ensure!(metadata["packages"].is_array(), "cargo metadata has no packages");
        Ok(Self(metadata))
    }

    /// The names and dependencies of our packages.
    pub(crate) fn packages(&self) -> impl Iterator<Item = (&str, Vec<Dependency<'_>>)> {
        elements(&self.0["packages"]).map(|package| {
            let dependencies = elements(&package["dependencies"]).map(Dependency::of);
            (text(&package["name"]), dependencies.collect())
        })
    }

    /// Cargo's target directory.
    pub(crate) fn target_dir(&self) -> Result<PathBuf> {
        match text(&self.0["target_directory"]) {
            "" => bail!("cargo metadata has no target directory"),
            dir => Ok(dir.into()),
        }
    }
}

impl<'a> Dependency<'a> {
    fn of(json: &'a Value) -> Self {
        let default = json["uses_default_features"].as_bool().unwrap_or(true).then_some("default");
        Self {
            name: text(&json["name"]),
            dev: text(&json["kind"]) == "dev",
            features: default.into_iter().chain(elements(&json["features"]).map(text)).collect(),
        }
    }
}

fn elements(json: &Value) -> impl Iterator<Item = &Value> {
    json.as_array().into_iter().flatten()
}

fn text(json: &Value) -> &str {
    json.as_str().unwrap_or_default()
}

/// Writes a file unless it already has this content, so that a new modification time causes no rebuild. Returns
/// whether it wrote.
pub(crate) fn write_if_different(path: &Path, content: &str) -> Result<bool> {
    if fs::read_to_string(path).is_ok_and(|old| old == content) {
        return Ok(false);
    }
    fs::write(path, content).with_context(|| format!("cannot write {}", path.display()))?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_with_the_same_content_is_not_written() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        assert!(write_if_different(&path, "a").unwrap());
        assert!(!write_if_different(&path, "a").unwrap());
        assert!(write_if_different(&path, "b").unwrap());
        assert_eq!(fs::read_to_string(&path).unwrap(), "b");
    }

    #[test]
    fn features_include_default_unless_it_is_disabled() {
        let json = r#"{"packages": [{"name": "a", "dependencies": [
            {"name": "b", "kind": null, "uses_default_features": true, "features": ["x"]},
            {"name": "c", "kind": "dev", "uses_default_features": false, "features": ["y"]}
        ]}]}"#;
        let metadata = Metadata::parse(json).unwrap();
        let (name, dependencies) = metadata.packages().next().unwrap();
        assert_eq!(name, "a");
        assert_eq!(
            (dependencies[0].dev, &dependencies[0].features[..]),
            (false, &["default", "x"][..])
        );
        assert_eq!((dependencies[1].dev, &dependencies[1].features[..]), (true, &["y"][..]));
    }

    #[test]
    fn the_error_of_a_command_has_its_command_line() {
        let error = run(Command::new("/bin/sh").args(["-c", "exit 3"])).unwrap_err();
        assert_eq!(error.to_string(), "`sh -c exit 3` failed (exit status: 3)");
    }
}
