//! Finds the control groups that limit this process.

use std::fs;
use std::path::{Path, PathBuf};

/// A control group in the hierarchy of one controller.
pub(crate) struct Cgroup {
    /// Whether the hierarchy is that of cgroups v2.
    pub(crate) is_v2: bool,
    mounts: PathBuf,
    path: PathBuf,
}

impl Cgroup {
    /// The group of this process and its ancestors, in cgroups v2 and in the v1 hierarchy of `controller`. A
    /// container may see its own group at the root of the mount, which is the last ancestor.
    pub(crate) fn all(root: &Path, controller: &str) -> Vec<Self> {
        let lines = fs::read_to_string(root.join("proc/self/cgroup")).unwrap_or_default();
        let mut groups = Vec::new();
        for (controllers, own) in
            lines.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'))
        {
            let is_v2 = controllers.is_empty();
            if is_v2 || controllers.split(',').any(|name| name == controller) {
                let group = |path: &Path| Self {
                    is_v2,
                    mounts: root.join("sys/fs/cgroup"),
                    path: path.into(),
                };
                groups.extend(Path::new(own.trim_start_matches('/')).ancestors().map(group));
            }
        }
        groups
    }

    /// Reads a file of the group. In cgroups v1, the file's name begins with the name of its mount.
    pub(crate) fn read(&self, file: &str) -> Option<String> {
        let mount = if self.is_v2 { "" } else { file.split_once('.')?.0 };
        let text = fs::read_to_string(self.mounts.join(mount).join(&self.path).join(file)).ok()?;
        Some(text.trim().into())
    }
}
