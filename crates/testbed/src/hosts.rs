//! Separate hosts on one machine: network namespaces that are connected by a bridge.
//!
//! ```text
//!   this program ── bridge ─┬─ n1  10.77.0.11
//!   10.77.0.254             ├─ n2  10.77.0.12
//!                           └─ n3  10.77.0.13
//! ```
//!
//! A cut drops all packets from one host to another, in one direction. Neither end gets an error and
//! connections stay open, as when a cable breaks between them. The cut points the sender's neighbour entry to
//! an unused MAC address. This needs no firewall, and also affects open connections.
//!
//! This program runs in the namespace of the bridge, so it does not change the machine's network. The
//! namespaces disappear when their last process exits.

use std::collections::BTreeMap;
use std::env;
use std::ffi::OsString;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::process::CommandExt;
use std::sync::{Arc, Mutex, PoisonError};

use anyhow::{Context, Result, ensure};

use crate::command::run;
use crate::process::Binary;

/// This environment variable is set after the program has restarted in its own namespaces.
const INSIDE: &str = "LATITUDE_TESTBED_INSIDE";

/// The directory in which `ip` stores named namespaces.
const NETNS_DIR: &str = "/run/netns";

/// The port of every node. Nodes can share it because each has its own IP address.
const PORT: u16 = 7400;

/// The last octet of the first host's address. All hosts have two digits there, so numeric order and text
/// order agree.
const FIRST: u8 = 11;
/// The last octet of the highest possible address.
const LAST: u8 = 99;

/// A MAC address that no host has.
const UNUSED_MAC: &str = "02:00:00:00:00:ff";

/// Restarts this program in its own network and mount namespaces, with the same arguments and process id.
/// Returns `Ok` if it already runs in them.
///
/// # Errors
/// If the user or the machine does not allow namespaces. The program then continues in its original
/// namespaces.
pub fn enter_own_network() -> Result<()> {
    if env::var_os(INSIDE).is_some() {
        return Ok(());
    }
    ensure!(rustix::process::geteuid().is_root(), "creating network namespaces requires root");
    let unshare = || {
        let mut command = std::process::Command::new("unshare");
        command.args(["--net", "--mount", "--"]);
        command
    };
    // Try a harmless command first, because `exec` cannot be undone.
    let trial = unshare().args(["ip", "link", "show"]).output().context("cannot run unshare")?;
    ensure!(
        trial.status.success(),
        "cannot create a network namespace: {}",
        String::from_utf8_lossy(&trial.stderr).trim()
    );
    let program = env::current_exe().context("cannot find the path of this program")?;
    let error = unshare().arg(program).args(env::args_os().skip(1)).env(INSIDE, "1").exec();
    Err(error).context("cannot run unshare")
}

/// The hosts on one bridge. Clones refer to the same hosts.
#[derive(Clone, Debug)]
pub struct Hosts(Arc<Mutex<Vec<String>>>);

/// The IP address of the host with this index, counted from 0.
fn address_of(number: usize) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, 0, FIRST + number as u8)
}

fn mac_of(number: usize) -> String {
    format!("02:00:00:00:00:{number:02x}")
}

impl Hosts {
    /// Creates the bridge. The program must run in its own network ([`enter_own_network`]), which must have
    /// no hosts yet.
    ///
    /// # Errors
    /// If the program is not in its own network, or a command fails.
    pub async fn open() -> Result<Self> {
        ensure!(
            env::var_os(INSIDE).is_some(),
            "the program is not in its own network: call enter_own_network first"
        );
        ip(None, "link set lo up").await?;
        fs::create_dir_all(NETNS_DIR).with_context(|| format!("cannot create {NETNS_DIR}"))?;
        run("mount", &["-t", "tmpfs", "latitude-testbed", NETNS_DIR], "").await?;
        let bridge =
            "link add br0 type bridge\nlink set br0 up\naddress add 10.77.0.254/24 dev br0";
        ip(None, bridge).await?;
        Ok(Self(Arc::default()))
    }

    /// Adds a host unless one with this name exists. Returns the address for a node on it.
    ///
    /// # Errors
    /// If a command fails, or too many hosts.
    pub async fn add(&self, name: &str) -> Result<SocketAddr> {
        if let Ok(number) = self.number(name) {
            return Ok((address_of(number), PORT).into());
        }
        let number = self.lock().len();
        ensure!(number <= usize::from(LAST - FIRST), "too many hosts");
        let (address, mac) = (address_of(number), mac_of(number));
        let outside = format!("v{number}");
        ip(
            None,
            &format!(
                "netns add {name}\n\
             link add {outside} type veth peer name e0 address {mac} netns {name}\n\
             link set {outside} master br0 up"
            ),
        )
        .await?;
        let inside = format!("address add {address}/24 dev e0\nlink set e0 up\nlink set lo up");
        ip(Some(name), &inside).await?;
        self.lock().push(name.to_owned());
        Ok((address, PORT).into())
    }

    /// The names of all hosts.
    pub fn names(&self) -> Vec<String> {
        self.lock().clone()
    }

    /// Drops all packets from the first to the second host of each pair, until [`heal`](Self::heal) is
    /// called.
    ///
    /// # Errors
    /// If there is no such host, or a command fails.
    pub async fn cut(&self, pairs: &[(&str, &str)]) -> Result<()> {
        self.set_neighbours(pairs, |_| UNUSED_MAC.to_owned()).await
    }

    /// Ends all cuts.
    ///
    /// # Errors
    /// If a command fails.
    pub async fn heal(&self) -> Result<()> {
        let names = self.names();
        let pairs = names.iter().flat_map(|from| names.iter().map(move |to| (&from[..], &to[..])));
        let pairs: Vec<_> = pairs.filter(|(from, to)| from != to).collect();
        self.set_neighbours(&pairs, mac_of).await
    }

    /// For each pair, makes the first host address its packets for the second to the MAC address that `to`
    /// returns for the receiver's index.
    async fn set_neighbours(
        &self,
        pairs: &[(&str, &str)],
        to: impl Fn(usize) -> String,
    ) -> Result<()> {
        let mut entries: BTreeMap<&str, String> = BTreeMap::new();
        for &(from, receiver) in pairs {
            let number = self.number(receiver)?;
            let (address, mac) = (address_of(number), to(number));
            entries.entry(from).or_default().push_str(&format!(
                "neighbour replace {address} lladdr {mac} dev e0 nud permanent\n"
            ));
        }
        for (from, entries) in entries {
            ip(Some(from), &entries).await?;
        }
        Ok(())
    }

    /// Limits a host's outgoing bandwidth, in kilobits per second. `None` removes the limit.
    ///
    /// # Errors
    /// If there is no such host, or the kernel lacks the feature.
    pub async fn limit(&self, host: &str, kilobits: Option<u32>) -> Result<()> {
        let rate = kilobits.map(|kilobits| format!("{kilobits}kbit"));
        let mut args = vec!["-netns", host, "qdisc"];
        match &rate {
            Some(rate) => args.extend(
                "replace dev e0 root tbf burst 32kb latency 500ms rate"
                    .split(' ')
                    .chain([&rate[..]]),
            ),
            None => args.extend(["delete", "dev", "e0", "root"]),
        }
        run("tc", &args, "").await
    }

    /// Randomly drops this percentage of the packets to and from a host. `None` stops the loss.
    ///
    /// # Errors
    /// If there is no such host, or the kernel lacks the feature.
    pub async fn lose(&self, host: &str, percent: Option<u8>) -> Result<()> {
        // Drop packets on ingress, because a drop on egress would return an error to the sender.
        let lines = |device: &str| match percent {
            Some(percent) => {
                // Small kernels lack netem, so use classic BPF: load a random number, and drop the packet if
                // it is below the bound.
                let bound = u32::MAX / 100 * u32::from(percent.min(100));
                let program = format!("4,32 0 0 4294963256,53 1 0 {bound},6 0 0 2,6 0 0 0");
                let filter = format!("filter add dev {device} ingress bpf da bytecode '{program}'");
                format!("qdisc add dev {device} clsact\n{filter}\n")
            }
            None => format!("qdisc delete dev {device} clsact\n"),
        };
        run("tc", &["-batch", "-"], &lines(&format!("v{}", self.number(host)?))).await?;
        run("tc", &["-netns", host, "-batch", "-"], &lines("e0")).await
    }

    /// Tests whether [`lose`](Self::lose) works on a host, without dropping any packet.
    pub async fn can_lose(&self, host: &str) -> bool {
        let trial = self.lose(host, Some(0)).await;
        self.lose(host, None).await.and(trial).is_ok()
    }

    /// Wraps a program so that it runs on a host. The kernel kills it when this process exits for any reason.
    pub(crate) fn program_on(&self, host: &str, program: Binary) -> Binary {
        let namespace = format!("--net={NETNS_DIR}/{host}");
        let before = [&namespace[..], "--", "setpriv", "--pdeathsig", "KILL", "--"];
        let args = before.map(OsString::from).into_iter().chain([program.path.into()]);
        Binary { path: "nsenter".into(), args: args.chain(program.args).collect(), ..program }
    }

    fn number(&self, name: &str) -> Result<usize> {
        let number = self.lock().iter().position(|host| host == name);
        number.with_context(|| format!("unknown host {name}"))
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Vec<String>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Runs a batch of `ip` commands in a namespace, or in this program's namespace if `namespace` is `None`.
async fn ip(namespace: Option<&str>, lines: &str) -> Result<()> {
    let mut args = vec!["-batch", "-"];
    if let Some(namespace) = namespace {
        args.splice(0..0, ["-netns", namespace]);
    }
    run("ip", &args, lines).await
}
