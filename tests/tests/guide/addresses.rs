//! Replaces the addresses on a page with free ones, so that a command reaches only the nodes of its page.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::Range;

use anyhow::{Context, Result, ensure};
use latitude_testbed::Port;

/// The default of `--listen` and `--to`.
pub(super) const DEFAULT: &str = "127.0.0.1:7400";

/// The ports that a page may use.
const PORTS: Range<u16> = 7400..7410;

/// The flags and variables whose value is a list of addresses.
const LISTS: [&str; 8] = [
    "--to",
    "--join",
    "--listen",
    "--advertise",
    "LATITUDE_TO",
    "LATITUDE_JOIN",
    "LATITUDE_LISTEN",
    "LATITUDE_ADVERTISE",
];

/// The free port for each of the addresses `127.0.0.1:7400` to `127.0.0.1:7409`.
pub(super) struct Addresses(BTreeMap<String, Port>);

impl Addresses {
    /// Reserves the ports. They keep the page's order, because `latitude init` numbers nodes by address.
    pub(super) fn draw() -> Result<Self> {
        let mut ports = PORTS.map(|_| Port::draw()).collect::<Result<Vec<_>, _>>()?;
        ports.sort_by_key(Port::address);
        Ok(Self(PORTS.map(|port| format!("127.0.0.1:{port}")).zip(ports).collect()))
    }

    /// The address that replaces one of the page.
    pub(super) fn real(&self, shown: &str) -> Result<SocketAddr> {
        let port = self.0.get(shown).with_context(|| {
            format!("{shown:?} is not 127.0.0.1:740N: move the command to an sh block")
        })?;
        Ok(port.address())
    }

    /// Replaces the addresses in a command. Fails if the command has an address that cannot be replaced.
    pub(super) fn substitute(&self, command: &str) -> Result<String> {
        ensure!(!command.contains("curl ") || command.contains("://"), "give curl a full URL");
        let words = words(command);
        let mut substituted = command.to_owned();
        for (index, word) in words.iter().enumerate() {
            let list = match word.split_once("://") {
                Some((_, url)) => url.split(['/', '?']).next().and_then(|at| at.rsplit('@').next()),
                None if LISTS.contains(word) => words.get(index + 1).copied().or(Some("")),
                None => None,
            };
            for shown in list.iter().flat_map(|list| list.split(',')) {
                if shown != "$LATITUDE_TO" {
                    substituted = substituted.replace(shown, &self.real(shown)?.to_string());
                }
            }
        }
        Ok(substituted)
    }

    /// The address at which the node of a `latitude start` command listens.
    pub(super) fn of_node(&self, command: &str) -> Result<SocketAddr> {
        let flag = words(command).into_iter().skip_while(|word| *word != "--listen").nth(1);
        self.real(flag.unwrap_or(DEFAULT))
    }

    /// Puts the page's addresses back into the output of a command.
    pub(super) fn restore(&self, printed: String) -> String {
        self.0
            .iter()
            .fold(printed, |text, (shown, port)| text.replace(&port.address().to_string(), shown))
    }
}

/// Splits a command into words. `NAME=VALUE` is two words.
fn words(command: &str) -> Vec<&str> {
    let words = command.split(|c: char| c.is_whitespace() || "='\";\\".contains(c));
    words.filter(|word| !word.is_empty()).collect()
}

#[test]
fn addresses_are_replaced_and_restored() -> Result<()> {
    let addresses = Addresses::draw()?;
    let command =
        "a --to=127.0.0.1:7401,127.0.0.1:7402 --url 'latitude://ada@127.0.0.1:7400/k?x=y'";
    let substituted = addresses.substitute(command)?;
    assert!(!substituted.contains(":740"), "{substituted}");
    assert_eq!(addresses.restore(substituted), command);
    Ok(())
}

#[test]
fn other_addresses_are_refused() -> Result<()> {
    let addresses = Addresses::draw()?;
    for command in [
        "latitude get k --to 127.0.0.1:7400,eu1:7400",
        "latitude get k --url latitude://127.0.0.1/orders",
        "latitude start --listen 0.0.0.0:7400",
        "export LATITUDE_TO=127.0.0.1:7500",
        "unset LATITUDE_TO",
        "curl 127.0.0.1:7400/readyz",
    ] {
        assert!(addresses.substitute(command).is_err(), "{command}");
    }
    Ok(())
}
