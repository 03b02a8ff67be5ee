//! A real nginx from conda-forge.

use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use anyhow::{Context, Result};
use latitude_testbed::{Binary, Process};

use crate::tools;

/// The installed program.
pub struct Nginx(PathBuf);

impl Nginx {
    /// Installs the program. Without an installer, it reports the calling test as skipped.
    ///
    /// # Errors
    /// If the installation fails.
    pub fn install() -> Result<Option<Self>> {
        static INSTALLING: Mutex<()> = Mutex::new(());
        let _alone = INSTALLING.lock().unwrap_or_else(PoisonError::into_inner);
        Ok(tools::from_conda("nginx=1.31", "sbin/nginx")?.map(Self))
    }

    /// The first nginx configuration on a page of the manual.
    ///
    /// # Errors
    /// If the page has none.
    pub fn block_of(page: &str) -> Result<&str> {
        page.split("```")
            .find_map(|part| part.strip_prefix("nginx\n"))
            .context("the page has no nginx block")
    }

    /// Starts nginx with these directives in its `http` block. Its output is `nginx.log` in `dir`.
    ///
    /// # Errors
    /// If the program cannot be started.
    pub fn start(&self, dir: &Path, http: &str) -> Result<Process> {
        let paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
            .map(|name| format!("{name}_temp_path {name};"))
            .concat();
        // Only root reads `user`. Its default is a group that Debian lacks.
        let config = format!(
            "daemon off; user root; master_process off; pid nginx.pid; error_log stderr; events {{}}
             http {{ access_log off; {paths} {http} }}"
        );
        std::fs::write(dir.join("nginx.conf"), config)?;
        let program =
            Binary::new(&self.0).args(["-e", "stderr", "-c", "nginx.conf", "-p"]).args([dir]);
        Process::spawn(&program, &dir.join("nginx.log"))
    }
}
