//! Creates the certificates of a test cluster with `latitude certs`, as an operator does.

use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};

use crate::{Binary, ClusterBuilder};

/// A directory with a certificate authority, one certificate for all nodes, and client certificates.
#[derive(Debug)]
pub struct Certs(PathBuf);

impl Certs {
    /// Creates the certificates below `dir`, including client certificates for `root` and for each of
    /// `clients`.
    ///
    /// # Errors
    /// If the program fails.
    pub async fn make(binary: &Path, dir: &Path, clients: &[&str]) -> Result<Self> {
        let dir = dir.join("certs");
        let mut commands = vec![vec!["init"], vec!["node"], vec!["client", "root"]];
        commands.extend(clients.iter().map(|name| vec!["client", name]));
        for words in commands {
            let run = Binary::new(binary).args(["certs", "--certs"]).args([&dir]).args(&words);
            let output = run.command().output().await?;
            ensure!(
                output.status.success(),
                "{words:?}: {}",
                String::from_utf8_lossy(&output.stderr)
            );
        }
        Ok(Self(dir))
    }

    /// The directory, for `--certs`.
    pub fn dir(&self) -> &Path {
        &self.0
    }

    /// The certificate of the authority.
    pub fn authority(&self) -> PathBuf {
        self.0.join("ca.crt")
    }

    /// The certificate of a client, and its key.
    pub fn client(&self, name: &str) -> (PathBuf, PathBuf) {
        (self.0.join(format!("client.{name}.crt")), self.0.join(format!("client.{name}.key")))
    }
}

impl ClusterBuilder {
    /// Enables TLS on the nodes.
    #[must_use]
    pub fn certs(self, certs: &Certs) -> Self {
        self.flags([Path::new("--certs"), certs.dir()])
            .env("LATITUDE_CA", certs.authority())
            .env("LATITUDE_CERT", certs.client("root").0)
    }
}
