//! A single node, with any flags and any store.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use latitude_client::{Client, Level};
use latitude_testbed::{Binary, Port, Process};

use crate::fixture::{TIMEOUT, binary, eventually};

/// A process of the program under test.
pub struct Single {
    process: Process,
    address: SocketAddr,
    log: PathBuf,
}

impl Single {
    /// An address for a node. No other test gets it while this process runs.
    ///
    /// # Errors
    /// If there is none.
    pub fn free_address() -> Result<SocketAddr> {
        Ok(Box::leak(Box::new(Port::draw()?)).address())
    }

    /// Starts a node with a store and an address. Its output is written next to the store.
    ///
    /// # Errors
    /// If the program cannot be started.
    pub fn start(store: &Path, address: SocketAddr, flags: &[&str]) -> Result<Self> {
        let log = store.with_extension(format!("{}.log", address.port()));
        let start = Binary::new(binary()?)
            .args(["start".into(), "--store".into(), store.as_os_str().to_owned()])
            .args(["--listen".to_owned(), address.to_string()])
            .args(flags.iter().copied());
        Ok(Self { process: Process::spawn(&start, &log)?, address, log })
    }

    /// Starts a node with only itself in `--join`, and initializes a cluster that other nodes can join.
    ///
    /// # Errors
    /// If the program cannot be started, or the initialization fails.
    pub async fn found(store: &Path, address: SocketAddr, flags: &[&str]) -> Result<Self> {
        let join = format!("--join={address}");
        let node = Self::start(store, address, &[flags, &[&join]].concat())?;
        let admin = node.client().admin();
        eventually("the cluster is initialized", async || Ok(admin.init(None).await?)).await?;
        Ok(node)
    }

    /// The node's address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// A client of the node.
    pub fn client(&self) -> Client {
        Client::builder().seeds([self.address.to_string()]).timeout(TIMEOUT).build()
    }

    /// The node's whole output.
    ///
    /// # Errors
    /// If it cannot be read.
    pub fn output(&self) -> Result<String> {
        Ok(std::fs::read_to_string(&self.log)?)
    }

    /// Waits until the node serves requests, as a cluster of one node.
    ///
    /// # Errors
    /// If that does not happen in time.
    pub async fn serves(&self) -> Result<()> {
        let keyspace = self.client().keyspace("default").with_level(Level::Strict);
        let serves = eventually("the node serves", async || {
            keyspace.get("k").await?;
            Ok(())
        });
        serves.await.with_context(|| self.output().unwrap_or_default())
    }

    /// The node's process, for signals.
    pub fn process(&mut self) -> &mut Process {
        &mut self.process
    }

    /// Sends SIGTERM and waits until the node has exited.
    ///
    /// # Errors
    /// If it does not exit, or fails.
    pub async fn stop(mut self) -> Result<()> {
        self.process.terminate()?;
        let ended = tokio::time::timeout(TIMEOUT, self.process.wait()).await;
        let status = ended.context("the node does not exit")??;
        ensure!(status.success(), "it ended with {status}: {}", self.output()?);
        Ok(())
    }

    /// Waits until the node exits with an error. Returns its output.
    ///
    /// # Errors
    /// If it keeps running, or exits successfully.
    pub async fn refused(mut self) -> Result<String> {
        match tokio::time::timeout(TIMEOUT, self.process.wait()).await {
            Ok(status) if !status.as_ref().is_ok_and(|status| status.success()) => self.output(),
            Ok(status) => bail!("it ended with {status:?}: {}", self.output()?),
            Err(_) => bail!("the node keeps running: {}", self.output()?),
        }
    }
}
