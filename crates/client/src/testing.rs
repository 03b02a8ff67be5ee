//! Real nodes for the tests of an application.
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use latitude_client::{Level, testing};
//!
//! let node = testing::node().await?;
//! node.client().keyspace("default").put("greeting", "hello").await?;
//!
//! let mut cluster = testing::cluster().await?;
//! let carts = cluster.client("ap").keyspace("default").with_level(Level::Causal);
//! cluster.cut("ap").await?;
//! carts.put("ada", "book").await?;
//! cluster.heal().await?;
//! # Ok(()) }
//! ```
//!
//! A fixture ends with the test's process, even after `kill -9`. It uses no timer of the test's runtime. A [`Client`]
//! does, and a paused runtime skips to its timeouts, so call `tokio::time::resume` before a request.

mod process;

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::time::Duration;
use std::{env, io, thread};

use tokio::sync::oneshot;

use self::process::Process;
use crate::api::client::Client;

const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Starts the program in `LATITUDE_BIN`, or else `latitude`, and waits until it serves requests.
pub async fn node() -> io::Result<Node> {
    Node::start(default_program()).await
}

/// Like [`node`], but starts a [`Cluster`] of three regions, with the adversary.
pub async fn cluster() -> io::Result<Cluster> {
    Cluster::builder().start().await
}

fn default_program() -> OsString {
    env::var_os("LATITUDE_BIN").filter(|path| !path.is_empty()).unwrap_or_else(|| "latitude".into())
}

/// A cluster of one node on a free loopback port. Dropping it stops the node and removes its files.
#[derive(Debug)]
pub struct Node {
    _process: Process,
    address: String,
}

impl Node {
    /// Like [`node`], with the path of the program.
    pub async fn start(program: impl AsRef<OsStr>) -> io::Result<Self> {
        let args = ["start", "--fixture", "--listen=127.0.0.1:0", "--log-level=off"];
        let mut process = Process::spawn(program.as_ref(), &args)?;
        let address: String = serde_json::from_value(process.reply().await?["address"].take())?;
        process.register(&address);
        let (sender, served) = oneshot::channel();
        let seed = address.clone();
        thread::Builder::new().spawn(move || drop(sender.send(wait_until_served(&seed))))?;
        served.await.map_err(io::Error::other)??;
        Ok(Self { _process: process, address })
    }

    /// Returns the node's `host:port`.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Returns a new client of the node.
    pub fn client(&self) -> Client {
        Client::builder().seeds([self.address()]).build()
    }
}

/// Blocks on a runtime of its own, because the test's runtime may be paused.
fn wait_until_served(address: &str) -> io::Result<()> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let client = Client::builder().seeds([address]).timeout(START_TIMEOUT).build();
        let keys = client.keyspace("default");
        Box::pin(keys.get("ready")).await.map(drop).map_err(io::Error::other)
    })
}

/// One node in each of the regions `eu`, `us` and `ap`. Dropping it stops the nodes and removes their files.
///
/// The leaders are in `us`. To expose a level that is too weak, write in `eu` and read in `ap`.
#[derive(Debug)]
pub struct Cluster {
    process: Process,
    addresses: BTreeMap<String, String>,
    urls: BTreeMap<String, String>,
}

impl Cluster {
    /// Returns the settings that [`cluster`] uses.
    pub fn builder() -> ClusterBuilder {
        ClusterBuilder { program: default_program(), adversary: true }
    }

    /// Returns the [`Url`](crate::Url) for a client in a region. Panics if the region is unknown.
    pub fn url(&self, region: &str) -> &str {
        in_region(&self.urls, region).unwrap_or_else(|error| panic!("{error}"))
    }

    /// Returns a new client in a region, with its own session. Panics if the region is unknown.
    pub fn client(&self, region: &str) -> Client {
        let address = in_region(&self.addresses, region).unwrap_or_else(|error| panic!("{error}"));
        Client::builder().seeds([address]).region(region).build()
    }

    /// Cuts off a region with its clients, and waits until the nodes have detected that.
    pub async fn cut(&mut self, region: &str) -> io::Result<()> {
        in_region(&self.urls, region)?;
        self.process.execute(&format!("cut {region}")).await
    }

    /// Reconnects all regions, and waits until the leaders have returned.
    pub async fn heal(&mut self) -> io::Result<()> {
        self.process.execute("heal").await
    }
}

fn in_region<'a>(by_region: &'a BTreeMap<String, String>, region: &str) -> io::Result<&'a str> {
    by_region.get(region).map(String::as_str).ok_or_else(|| {
        let message = format!("unknown region {region:?}: use eu, us or ap");
        io::Error::new(io::ErrorKind::InvalidInput, message)
    })
}

/// The settings of a [`Cluster`].
#[derive(Clone, Debug)]
#[must_use]
pub struct ClusterBuilder {
    program: OsString,
    adversary: bool,
}

impl ClusterBuilder {
    /// Sets the path of the program.
    pub fn program(self, program: impl AsRef<OsStr>) -> Self {
        Self { program: program.as_ref().to_owned(), ..self }
    }

    /// Sets whether the nodes delay replication by up to a second and drop some replies. By default, they do.
    pub fn adversary(self, adversary: bool) -> Self {
        Self { adversary, ..self }
    }

    /// Starts the cluster, and waits until each region serves requests.
    pub async fn start(self) -> io::Result<Cluster> {
        let mut args = vec!["playground", "--fixture"];
        args.extend(self.adversary.then_some("--adversary"));
        let mut process = Process::spawn(&self.program, &args)?;
        let mut ready = process.reply().await?;
        let addresses: BTreeMap<String, String> =
            serde_json::from_value(ready["addresses"].take())?;
        addresses.values().for_each(|address| process.register(address));
        Ok(Cluster { process, addresses, urls: serde_json::from_value(ready["urls"].take())? })
    }
}
