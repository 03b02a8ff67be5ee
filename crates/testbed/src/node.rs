//! A node of a cluster: its command line, its store, and its process if it is running.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

use anyhow::{Error, Result, anyhow, bail, ensure};
use tokio::net::TcpStream;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout, timeout_at};

use crate::defects::Defects;
use crate::disk::Disk;
use crate::ports::Port;
use crate::process::{Binary, Process, tail};

/// The time between two polls.
pub(crate) const POLL: Duration = Duration::from_millis(50);

/// The number of log lines in an error: enough to show a panic above its backtrace.
const LOG_LINES: usize = 80;

/// A node, with its current process if it is running.
#[derive(Debug)]
pub struct Node {
    config: NodeConfig,
    start: Binary,
    log: PathBuf,
    /// `None` if not started, or exited and reaped.
    process: Mutex<Option<Process>>,
    /// `None`: the store is on the disk of its directory.
    disk: Option<Disk>,
    /// `None` if the node does not load the fault library.
    defects: Option<Defects>,
    _reservation: Reservation,
}

impl Node {
    pub(crate) fn new(
        config: NodeConfig,
        start: Binary,
        log: PathBuf,
        disk: Option<Disk>,
        defects: Option<Defects>,
        reservation: Reservation,
    ) -> Self {
        Self {
            config,
            start,
            log,
            process: Mutex::new(None),
            disk,
            defects,
            _reservation: reservation,
        }
    }

    /// The node's name: `n1`, `n2`, …
    pub fn name(&self) -> &str {
        &self.config.name
    }

    /// The node's region.
    pub fn region(&self) -> &str {
        &self.config.region
    }

    /// The address that the node listens on, and that its own region connects to.
    pub fn address(&self) -> SocketAddr {
        self.config.listen
    }

    /// The directory of the node's store.
    pub fn store(&self) -> &Path {
        &self.config.store
    }

    /// The store's own disk. `None` if the store is a plain directory.
    pub fn disk(&self) -> Option<&Disk> {
        self.disk.as_ref()
    }

    /// The defects of the node's machine. `None` if the cluster was built without
    /// [the library for them](crate::ClusterBuilder::preload).
    pub fn defects(&self) -> Option<&Defects> {
        self.defects.as_ref()
    }

    /// The file with the node's output, over all restarts.
    pub fn log(&self) -> &Path {
        &self.log
    }

    /// The last `lines` lines of the output.
    pub fn log_tail(&self, lines: usize) -> String {
        tail(&self.log, lines)
    }

    /// The node's pid. `None` if it is not running.
    pub async fn pid(&self) -> Option<u32> {
        let mut process = self.process.lock().await;
        let process = process.as_mut()?;
        process.exit_status().ok()?.is_none().then(|| process.pid())
    }

    /// Starts the node. It may not be listening yet when this returns.
    ///
    /// # Errors
    /// If the node is running, or cannot be started.
    pub async fn start(&self) -> Result<()> {
        self.spawn(&self.start).await
    }

    async fn spawn(&self, start: &Binary) -> Result<()> {
        let mut process = self.process.lock().await;
        if let Some(process) = process.as_mut() {
            ensure!(process.exit_status()?.is_some(), "{} is running", self.name());
        }
        *process = Some(Process::spawn(start, &self.log)?);
        Ok(())
    }

    /// Starts the node with an additional environment variable, until the next restart.
    ///
    /// # Errors
    /// If the node is running, or cannot be started.
    pub async fn start_with(&self, name: &str, value: &str) -> Result<()> {
        let mut process = self.process.lock().await;
        if let Some(process) = process.as_mut() {
            ensure!(process.exit_status()?.is_some(), "{} is running", self.name());
        }
        let start = self.start.clone().env(name, value);
        *process = Some(Process::spawn(&start, &self.log)?);
        Ok(())
    }

    /// Waits until the node exits, without sending it a signal.
    ///
    /// # Errors
    /// If the node is not running, or does not exit within `limit`.
    pub async fn ended(&self, limit: Duration) -> Result<ExitStatus> {
        let mut slot = self.process.lock().await;
        let Some(process) = slot.as_mut() else { bail!("{} is not running", self.name()) };
        match timeout(limit, process.wait()).await {
            Ok(ended) => {
                let ended = ended?;
                *slot = None;
                Ok(ended)
            }
            Err(_) => Err(self.with_log_tail(anyhow!("the process did not exit within {limit:?}"))),
        }
    }

    /// Kills the node (SIGKILL) and waits until it is gone. Does nothing if it is not running.
    ///
    /// # Errors
    /// If the system call fails.
    pub async fn kill9(&self) -> Result<()> {
        if let Some(mut process) = self.process.lock().await.take() {
            process.kill9().await?;
        }
        Ok(())
    }

    /// Stops all threads of the node (SIGSTOP), and returns once they have stopped.
    ///
    /// # Errors
    /// If the node is not running.
    pub async fn pause(&self) -> Result<()> {
        match self.process.lock().await.as_mut() {
            Some(process) => process.pause().await,
            None => bail!("{} is not running", self.name()),
        }
    }

    /// Resumes the node after a pause (SIGCONT).
    ///
    /// # Errors
    /// If the node is not running.
    pub async fn resume(&self) -> Result<()> {
        match self.process.lock().await.as_mut() {
            Some(process) => process.resume(),
            None => bail!("{} is not running", self.name()),
        }
    }

    /// Sends the node SIGTERM and waits until it exits.
    ///
    /// # Errors
    /// If the node is not running, or does not exit within `limit`; it is then left running.
    pub async fn terminate(&self, limit: Duration) -> Result<ExitStatus> {
        let mut slot = self.process.lock().await;
        let Some(process) = slot.as_mut() else { bail!("{} is not running", self.name()) };
        process.terminate()?;
        match timeout(limit, process.wait()).await {
            Ok(ended) => {
                let ended = ended?;
                *slot = None;
                Ok(ended)
            }
            Err(_) => {
                Err(self
                    .with_log_tail(anyhow!("the process did not exit within {limit:?} of SIGTERM")))
            }
        }
    }

    /// Kills the node if it is running, starts it again with the same store and address, and waits until it listens.
    ///
    /// # Errors
    /// If the node cannot be started, exits again, or does not listen within `limit`.
    pub async fn restart(&self, limit: Duration) -> Result<()> {
        self.restart_with(&[], limit).await
    }

    /// The same as [`Node::restart`], with additional flags for `start`, until the next restart.
    ///
    /// # Errors
    /// The same as [`Node::restart`].
    pub async fn restart_with(&self, flags: &[&str], limit: Duration) -> Result<()> {
        self.kill9().await?;
        self.spawn(&self.start.clone().args(flags)).await?;
        self.await_listening(Instant::now() + limit).await
    }

    /// Waits until the node listens.
    ///
    /// # Errors
    /// If it exits, or does not listen within `limit`.
    pub async fn listening_within(&self, limit: Duration) -> Result<()> {
        self.await_listening(Instant::now() + limit).await
    }

    pub(crate) async fn await_listening(&self, deadline: Instant) -> Result<()> {
        loop {
            self.ensure_running().await?;
            match timeout_at(deadline, TcpStream::connect(self.address())).await {
                Ok(Ok(_)) => return Ok(()),
                Ok(Err(_)) if Instant::now() < deadline => tokio::time::sleep(POLL).await,
                _ => {
                    return Err(
                        self.with_log_tail(anyhow!("timed out waiting for the node to listen"))
                    );
                }
            }
        }
    }

    /// Checks that the node is running, unless it was stopped on purpose.
    ///
    /// # Errors
    /// If it has exited by itself. The error includes the end of its log.
    pub async fn ensure_not_crashed(&self) -> Result<()> {
        let was_stopped = self.process.lock().await.is_none();
        if was_stopped { Ok(()) } else { self.ensure_running().await }
    }

    pub(crate) async fn ensure_running(&self) -> Result<()> {
        let ended = match self.process.lock().await.as_mut() {
            Some(process) => process.exit_status()?,
            None => bail!("{} is not running", self.name()),
        };
        match ended {
            Some(status) => Err(self.with_log_tail(anyhow!("the process has exited ({status})"))),
            None => Ok(()),
        }
    }

    /// Adds the node's name and the end of its log to an error.
    pub(crate) fn with_log_tail(&self, error: Error) -> Error {
        let log = self.log.display();
        anyhow!("{}: {error:#}\n{log} ends with:\n{}", self.name(), self.log_tail(LOG_LINES))
    }
}

/// A node's address, which stays reserved across restarts.
#[derive(Debug)]
pub(crate) struct Reservation {
    pub address: SocketAddr,
    /// `None` if the node has its own host.
    pub _port: Option<Port>,
}

/// The configuration of a node.
#[derive(Debug)]
pub(crate) struct NodeConfig {
    pub name: String,
    pub region: String,
    pub zone: String,
    pub store: PathBuf,
    pub listen: SocketAddr,
    /// The address that each other region connects to.
    pub advertise_from: Vec<(String, SocketAddr)>,
    /// The addresses of all nodes as seen from this one, including its own.
    pub join: Vec<SocketAddr>,
}

impl NodeConfig {
    /// The arguments that start a node. This is the only place with the names of the flags.
    pub(crate) fn start_args(&self) -> Vec<OsString> {
        let mut args: Vec<OsString> = vec!["start".into()];
        let mut flag = |name: &str, value: OsString| args.extend([name.into(), value]);
        flag("--region", self.region.clone().into());
        flag("--zone", self.zone.clone().into());
        flag("--store", self.store.clone().into());
        flag("--listen", self.listen.to_string().into());
        flag("--advertise", self.listen.to_string().into());
        for (region, address) in &self.advertise_from {
            flag("--advertise-from", format!("{region}={address}").into());
        }
        let join: Vec<String> = self.join.iter().map(SocketAddr::to_string).collect();
        flag("--join", join.join(",").into());
        args
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_start_command_advertises_an_address_to_each_region() {
        let config = NodeConfig {
            name: "n1".to_owned(),
            region: "eu".to_owned(),
            zone: "a".to_owned(),
            store: "/tmp/n1".into(),
            listen: ([127, 0, 0, 1], 7001).into(),
            advertise_from: vec![
                ("ap".to_owned(), ([127, 0, 0, 1], 8003).into()),
                ("us".to_owned(), ([127, 0, 0, 1], 8002).into()),
            ],
            join: vec![([127, 0, 0, 1], 7001).into(), ([127, 0, 0, 1], 9002).into()],
        };
        let args: Vec<String> =
            config.start_args().into_iter().map(|arg| arg.into_string().unwrap()).collect();
        assert_eq!(
            args.join(" "),
            "start --region eu --zone a --store /tmp/n1 --listen 127.0.0.1:7001 \
             --advertise 127.0.0.1:7001 --advertise-from ap=127.0.0.1:8003 \
             --advertise-from us=127.0.0.1:8002 --join 127.0.0.1:7001,127.0.0.1:9002"
        );
    }
}
