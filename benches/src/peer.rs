//! Runs other databases under the same load, so that one run gives comparable figures.
//!
//! ```text
//!   program ─▶ Peer ── start ─▶ Running (its processes) ── connect ─▶ a client of its own protocol
//! ```
//!
//! Like Latitude, each peer syncs a write to disk before it replies. All other settings keep their defaults.

mod etcd;
mod redis;

use std::fs;
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use latitude_testbed::{Binary, Process};
use tokio::time::{Instant, sleep};

use crate::connection::Connection;

pub(crate) use etcd::{DistantEtcd, Etcd, EtcdWatch};
pub(crate) use redis::Redis;

/// The timeout for a peer to start serving.
const START_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How many bytes from the end of a log an error includes.
const LOG_BYTES: usize = 2_000;

/// A database to compare with.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Peer {
    /// An etcd cluster, which writes through a Raft log as Latitude does at level strict.
    Etcd,
    /// A single Redis server, which serves reads from the memory of one process.
    Redis,
}

impl Peer {
    /// Recognizes a peer by the file name of its binary.
    pub(crate) fn of(program: &Path) -> Option<Self> {
        match program.file_name()?.to_str()? {
            "etcd" => Some(Self::Etcd),
            "redis-server" => Some(Self::Redis),
            _ => None,
        }
    }

    /// Its name in reports.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Etcd => "etcd",
            Self::Redis => "redis",
        }
    }

    /// Starts the peer on this machine, with its data and logs in `dir`, and waits until it serves requests.
    ///
    /// # Errors
    /// If it does not start. The error includes the end of a log.
    pub(crate) async fn start(self, program: &Path, dir: &Path, nodes: usize) -> Result<Running> {
        let commands = match self {
            Self::Etcd => etcd::commands(program, dir, nodes)?,
            Self::Redis => redis::commands(program, dir)?,
        };
        self.run(commands, dir).await
    }

    async fn run(self, (commands, addresses): Commands, dir: &Path) -> Result<Running> {
        let mut processes = Vec::new();
        for (at, command) in commands.iter().enumerate() {
            processes.push(Process::spawn(command, &dir.join(format!("{}.log", at + 1)))?);
        }
        let mut running = Running { peer: self, processes, addresses };
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            if running.leader().await.is_some() {
                return Ok(running);
            }
            running.check(Instant::now() >= deadline)?;
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// A peer's processes. Dropping them kills them.
#[derive(Debug)]
pub(crate) struct Running {
    peer: Peer,
    processes: Vec<Process>,
    /// The client address of each node.
    addresses: Vec<String>,
}

impl Running {
    pub(crate) fn pids(&self) -> Vec<u32> {
        self.processes.iter().map(Process::pid).collect()
    }

    pub(crate) fn addresses(&self) -> &[String] {
        &self.addresses
    }

    pub(crate) async fn kill9(&mut self, node: usize) -> Result<()> {
        self.processes[node].kill9().await.map(drop)
    }

    /// Sends SIGTERM to a node.
    pub(crate) fn terminate(&mut self, node: usize) -> Result<()> {
        self.processes[node].terminate()
    }

    /// Returns the address of the node that serves writes now, if there is one.
    pub(crate) async fn leader(&self) -> Option<String> {
        match self.peer {
            Peer::Etcd => etcd::leader(&self.addresses).await,
            Peer::Redis => redis::serving(&self.addresses).await,
        }
    }

    /// Opens a connection to the current leader. Several etcd clients can share one.
    pub(crate) async fn connect(&self) -> Result<Connection> {
        let address =
            self.leader().await.with_context(|| format!("{} has no leader", self.peer.name()))?;
        Ok(match self.peer {
            Peer::Etcd => Connection::Etcd(Etcd::connect(&address)?),
            Peer::Redis => Connection::Redis(Redis::new(&address)),
        })
    }

    /// Fails if a process has exited, or if `late` is set because the start timed out.
    fn check(&mut self, late: bool) -> Result<()> {
        let name = self.peer.name();
        for process in &mut self.processes {
            let ended = process.exit_status()?;
            if ended.is_some() || late {
                let log = fs::read(process.log()).unwrap_or_default();
                let end = String::from_utf8_lossy(&log[log.len().saturating_sub(LOG_BYTES)..]);
                match ended {
                    Some(status) => bail!("{name} exited ({status}). End of its log:\n{end}"),
                    None => {
                        bail!("{name} did not start within {START_TIMEOUT:?}. End of a log:\n{end}")
                    }
                }
            }
        }
        Ok(())
    }
}

/// Finds free loopback ports. If another process binds one before the peer does, the peer exits and logs the
/// reason.
fn free_ports(count: usize) -> Result<Vec<u16>> {
    let bind = |_| TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).context("no port is free");
    // Keep every listener open until the last is bound, so that the ports differ.
    let held = (0..count).map(bind).collect::<Result<Vec<_>>>()?;
    held.iter().map(|listener| Ok(listener.local_addr()?.port())).collect()
}

/// The command line of each node, and the address at which it will serve.
type Commands = (Vec<Binary>, Vec<String>);

fn data(dir: &Path, node: usize) -> Result<PathBuf> {
    let data = dir.join(format!("{node}"));
    fs::create_dir(&data).with_context(|| format!("cannot create {}", data.display()))?;
    Ok(data)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peers_are_recognized_by_binary_name() {
        assert_eq!(Peer::of(Path::new("/usr/bin/etcd")), Some(Peer::Etcd));
        assert_eq!(Peer::of(Path::new("redis-server")), Some(Peer::Redis));
        assert_eq!(Peer::of(Path::new("target/release/latitude")), None);
    }

    #[test]
    fn free_ports_differ() {
        let mut ports = free_ports(20).unwrap();
        ports.sort_unstable();
        ports.dedup();
        assert_eq!(ports.len(), 20);
    }
}
