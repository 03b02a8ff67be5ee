//! Resolves the directories that a configuration file names.

use std::path::{self, Path, PathBuf};

/// A directory as a configuration file names it.
pub(super) struct Named<'a> {
    /// The name of the setting.
    pub(super) setting: &'a str,
    pub(super) path: &'a Path,
    /// A file that the directory contains once it is in use.
    pub(super) content: &'a str,
}

impl Named<'_> {
    /// The absolute path, and a warning if it is ambiguous. A relative path starts at the directory of `file`, and `~`
    /// is the home directory.
    ///
    /// Earlier releases started at the working directory. If only that place is in use, it stays in use: a node must
    /// not come back from an upgrade with an empty store.
    pub(super) fn resolve(&self, file: &Path, working_dir: &Path) -> (PathBuf, Option<String>) {
        let Self { setting, path, content } = self;
        let in_home =
            path.strip_prefix("~").ok().and_then(|rest| Some(std::env::home_dir()?.join(rest)));
        let resolved =
            in_home.unwrap_or_else(|| working_dir.join(file).with_file_name("").join(path));
        let [resolved, former] =
            [resolved, working_dir.join(path)].map(|path| path::absolute(&path).unwrap_or(path));
        let in_use = |directory: &Path| directory.join(content).canonicalize().ok();
        let (used, ignored) = match (in_use(&resolved), in_use(&former)) {
            (None, Some(_)) => (former, resolved),
            (Some(one), Some(other)) if one != other => (resolved, former),
            _ => return (resolved, None),
        };
        let warning = format!(
            "{}: {setting} is a relative path, and the node uses {}, not {}: write an absolute path",
            file.display(),
            used.display(),
            ignored.display()
        );
        (used, Some(warning))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_path_starts_at_the_file_unless_only_the_working_directory_has_the_store() {
        let dir = tempfile::tempdir().unwrap();
        let resolve = |path: &str| {
            let named = Named { setting: "store", path: Path::new(path), content: "LATITUDE" };
            let (path, warning) = named.resolve(Path::new("etc/node.toml"), dir.path());
            (path, warning.is_some())
        };
        let create = |store: &Path| {
            fs::create_dir_all(store).unwrap();
            fs::write(store.join("LATITUDE"), "").unwrap();
        };
        let (beside, former) = (dir.path().join("etc/data"), dir.path().join("data"));
        assert_eq!(resolve("/var/data"), ("/var/data".into(), false));
        assert_eq!(resolve("~/data"), (std::env::home_dir().unwrap().join("data"), false));
        assert_eq!(resolve("./data"), (beside.clone(), false));
        create(&former);
        assert_eq!(resolve("data"), (former, true));
        create(&beside);
        assert_eq!(resolve("data"), (beside, true));
    }
}
