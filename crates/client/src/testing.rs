//! A real node for the tests of an application.
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let node = latitude_client::testing::node().await?;
//! node.client().keyspace("default").put("greeting", "hello").await?;
//! # Ok(()) }
//! ```

use std::ffi::OsStr;
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use std::{env, io};

use rand::RngExt;
use tokio::time::{Instant, sleep};

use crate::api::client::Client;
use crate::net::ids::system_rng;

const START_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A cluster of one node on a free loopback port. Dropping it kills the node and removes its files.
#[derive(Debug)]
pub struct Node {
    process: Child,
    directory: Directory,
    address: String,
}

/// A directory that is removed when it is dropped.
#[derive(Debug)]
struct Directory(PathBuf);

/// Starts the program in `LATITUDE_BIN`, or else `latitude`, and waits until it serves requests.
pub async fn node() -> io::Result<Node> {
    Node::start(env::var_os("LATITUDE_BIN").unwrap_or_else(|| "latitude".into())).await
}

impl Node {
    /// Like [`node`], with the path of the program.
    pub async fn start(program: impl AsRef<OsStr>) -> io::Result<Self> {
        let mut node = Self::spawn(program.as_ref())?;
        node.address = node.logged_address().await?;
        let keys = node.client().keyspace("default").with_timeout(START_TIMEOUT);
        Box::pin(keys.get("ready")).await.map_err(io::Error::other)?;
        Ok(node)
    }

    /// Returns the node's `host:port`.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Returns a new client of the node.
    pub fn client(&self) -> Client {
        Client::builder().seeds([self.address()]).build()
    }

    fn spawn(program: &OsStr) -> io::Result<Self> {
        let path = env::temp_dir().join(format!("latitude-{:016x}", system_rng().random::<u64>()));
        fs::create_dir(&path)?;
        let directory = Directory(path);
        // A setting such as `LATITUDE_JOIN` could make the node a member of a real cluster.
        let variables =
            env::vars_os().filter(|(name, _)| !name.to_string_lossy().starts_with("LATITUDE_"));
        let process = Command::new(program)
            .args(["start", "--listen=127.0.0.1:0", "--log-format=json", "--store"])
            .arg(directory.0.join("store"))
            .env_clear()
            .envs(variables)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(File::create(directory.0.join("log"))?)
            .spawn()
            .map_err(|error| {
                let message = format!("cannot run {program:?}: {error}: set LATITUDE_BIN");
                io::Error::new(error.kind(), message)
            })?;
        Ok(Self { process, directory, address: String::new() })
    }

    async fn logged_address(&mut self) -> io::Result<String> {
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            let has_ended = self.process.try_wait()?.is_some();
            let log = fs::read(self.directory.0.join("log"))?;
            let log = String::from_utf8_lossy(&log);
            if has_ended || Instant::now() >= deadline {
                return Err(io::Error::other(format!("the node did not start:\n{log}")));
            }
            if let Some(address) = log.lines().find_map(listening_address) {
                return Ok(address);
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

fn listening_address(line: &str) -> Option<String> {
    let event: serde_json::Value = serde_json::from_str(line).ok()?;
    event["address"].as_str().filter(|_| event["message"] == "listening").map(str::to_owned)
}

impl Drop for Node {
    fn drop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        drop(fs::remove_dir_all(&self.0));
    }
}
