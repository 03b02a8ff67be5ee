//! Hosts of their own on one machine: network namespaces that a bridge joins.
//!
//! ```text
//!   this program ── bridge ─┬─ n1  10.77.0.11
//!   10.77.0.254             ├─ n2  10.77.0.12
//!                           └─ n3  10.77.0.13
//! ```
//!
//! A cut drops all packets that one host sends to another, in one direction. Neither end is told, and
//! connections stay open, as when a cable breaks somewhere on the way. The sender's neighbour entry then names
//! a hardware address that no host has. This needs no firewall, and works on connections that exist.
//!
//! The program itself lives in the namespace of the bridge, so the machine's network is not touched. All of it
//! disappears with the last process inside.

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

/// Set for the program that was started again inside.
const INSIDE: &str = "LATITUDE_TESTBED_INSIDE";

/// Where `ip` keeps the names of namespaces.
const NETNS_DIR: &str = "/run/netns";

/// The port of every node: each has an address of its own.
const PORT: u16 = 7400;

/// The last part of the first host's address. All have two digits, so that addresses sort as numbers and as text.
const FIRST: u8 = 11;
/// The same of the last host.
const LAST: u8 = 99;

/// A hardware address that no host has.
const UNUSED_MAC: &str = "02:00:00:00:00:ff";

/// Moves this program into namespaces of its own: it starts again from the beginning, with the same arguments and
/// the same process id. Returns without an error if it is there already.
///
/// # Errors
/// If this user or this machine does not allow it. The program is then where it was.
pub fn enter_own_network() -> Result<()> {
    if env::var_os(INSIDE).is_some() {
        return Ok(());
    }
    ensure!(rustix::process::geteuid().is_root(), "only root may make network namespaces");
    let unshare = || {
        let mut command = std::process::Command::new("unshare");
        command.args(["--net", "--mount", "--"]);
        command
    };
    // Tried first, because a program that has been replaced cannot go back.
    let trial = unshare().args(["ip", "link", "show"]).output().context("cannot run unshare")?;
    ensure!(
        trial.status.success(),
        "no network namespace can be made: {}",
        String::from_utf8_lossy(&trial.stderr).trim()
    );
    let program = env::current_exe().context("this program has no path")?;
    let error = unshare().arg(program).args(env::args_os().skip(1)).env(INSIDE, "1").exec();
    Err(error).context("cannot run unshare")
}

/// Hosts on one bridge. Clones are the same hosts.
#[derive(Clone, Debug)]
pub struct Hosts(Arc<Mutex<Vec<String>>>);

/// The number of a host: its place, counted from 0.
fn address_of(number: usize) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, 0, FIRST + number as u8)
}

fn mac_of(number: usize) -> String {
    format!("02:00:00:00:00:{number:02x}")
}

impl Hosts {
    /// Makes the bridge. The program must be in a network of its own ([`enter_own_network`]), with no other hosts.
    ///
    /// # Errors
    /// If it is not, or if a command fails.
    pub async fn open() -> Result<Self> {
        ensure!(env::var_os(INSIDE).is_some(), "the program is in the machine's network");
        ip(None, "link set lo up").await?;
        fs::create_dir_all(NETNS_DIR).with_context(|| format!("cannot make {NETNS_DIR}"))?;
        run("mount", &["-t", "tmpfs", "latitude-testbed", NETNS_DIR], "").await?;
        let bridge =
            "link add br0 type bridge\nlink set br0 up\naddress add 10.77.0.254/24 dev br0";
        ip(None, bridge).await?;
        Ok(Self(Arc::default()))
    }

    /// Adds a host, if there is none of this name. Returns the address for a node on it.
    ///
    /// # Errors
    /// If a command fails, or there are too many hosts.
    pub async fn add(&self, name: &str) -> Result<SocketAddr> {
        if let Ok(number) = self.number(name) {
            return Ok((address_of(number), PORT).into());
        }
        let number = self.lock().len();
        ensure!(number <= usize::from(LAST - FIRST), "there are too many hosts");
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

    /// Drops all packets from the first to the second host of each pair, until they are healed.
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

    /// Sends packets to other hardware addresses, given by the number of the receiver.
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

    /// Limits what a host sends to so many kilobits per second. `None`: no limit.
    ///
    /// # Errors
    /// If there is no such host, or the kernel cannot do it.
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

    /// Drops so many percent of the packets to and from a host, at random. `None` ends that.
    ///
    /// # Errors
    /// If there is no such host, or the kernel cannot do it.
    pub async fn lose(&self, host: &str, percent: Option<u8>) -> Result<()> {
        // Packets are dropped where they arrive: a sender would be told of its own drops.
        let lines = |device: &str| match percent {
            Some(percent) => {
                // Classic BPF, since small kernels lack netem: load a random number; below the bound drop, else pass.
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

    /// Tries on a host whether [`lose`](Self::lose) works, and drops nothing.
    pub async fn can_lose(&self, host: &str) -> bool {
        let trial = self.lose(host, Some(0)).await;
        self.lose(host, None).await.and(trial).is_ok()
    }

    /// The same program, on a host. It is killed when this program ends, however that happens.
    pub(crate) fn program_on(&self, host: &str, program: Binary) -> Binary {
        let namespace = format!("--net={NETNS_DIR}/{host}");
        let before = [&namespace[..], "--", "setpriv", "--pdeathsig", "KILL", "--"];
        let args = before.map(OsString::from).into_iter().chain([program.path.into()]);
        Binary {
            path: "nsenter".into(),
            args: args.chain(program.args).collect(),
            env: program.env,
        }
    }

    fn number(&self, name: &str) -> Result<usize> {
        let number = self.lock().iter().position(|host| host == name);
        number.with_context(|| format!("there is no host {name}"))
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Vec<String>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Runs lines of `ip` in a namespace, or in that of this program.
async fn ip(namespace: Option<&str>, lines: &str) -> Result<()> {
    let mut args = vec!["-batch", "-"];
    if let Some(namespace) = namespace {
        args.splice(0..0, ["-netns", namespace]);
    }
    run("ip", &args, lines).await
}
