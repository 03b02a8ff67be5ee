//! The playground's commands, and the links that they have cut.

use std::collections::BTreeSet;

use anyhow::{Result, bail, ensure};
use latitude_testbed::{AP, EU, US, Wan};

pub(crate) const USAGE: &str =
    "`cut REGION`, `cut REGION REGION` for one link, or `heal` with the same regions or none";

type Link = [&'static str; 2];

const LINKS: [Link; 3] = [[EU, US], [US, AP], [EU, AP]];

/// The links that have each of these regions as an end.
fn links_of(regions: &[&str]) -> impl Iterator<Item = Link> {
    LINKS
        .into_iter()
        .filter(move |link| regions.iter().all(|region| link.iter().any(|end| end == region)))
}

/// The links that are cut.
#[derive(Default)]
pub(crate) struct Cuts(BTreeSet<Link>);

impl Cuts {
    /// Records a command, and returns its confirmation. An invalid command changes nothing.
    pub(crate) fn record(&mut self, command: &str) -> Result<String> {
        let words: Vec<_> = command.split_whitespace().collect();
        let confirmation = match words[..] {
            ["cut", region] => format!("Region {region} is cut off."),
            ["cut", from, to] if from != to => format!("The link between {from} and {to} is cut."),
            ["heal"] => "All regions are connected.".to_owned(),
            ["heal", region] => format!("Region {region} is connected again."),
            ["heal", from, to] if from != to => {
                format!("The link between {from} and {to} works again.")
            }
            _ => bail!("invalid command {command:?}: type {USAGE}"),
        };
        let regions = &words[1..];
        for region in regions {
            ensure!([EU, US, AP].contains(region), "unknown region {region:?}: use eu, us or ap");
        }
        for link in links_of(regions) {
            match words[0] {
                "cut" => self.0.insert(link),
                _ => self.0.remove(&link),
            };
        }
        Ok(confirmation)
    }

    /// Cuts these links in the network, and heals the others.
    pub(crate) fn apply(&self, wan: &Wan) {
        for [from, to] in LINKS {
            match self.is_cut(&[from, to]) {
                true => wan.partition(&[from], &[to]),
                false => wan.heal(from, to),
            }
        }
    }

    /// Whether one region is cut off, or the link between two is cut.
    pub(crate) fn is_cut(&self, regions: &[&str]) -> bool {
        links_of(regions).all(|link| self.0.contains(&link))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_cut_and_heal_regions_and_links() {
        let mut cuts = Cuts::default();
        for (command, expected) in [
            ("cut ap", [false, true, true]),
            ("heal ap us", [false, false, true]),
            (" cut  us eu", [true, false, true]),
            ("heal ap", [true, false, false]),
            ("heal", [false; 3]),
        ] {
            cuts.record(command).unwrap();
            assert_eq!(LINKS.map(|link| cuts.is_cut(&link)), expected, "{command}");
        }
    }

    #[test]
    fn an_invalid_command_changes_nothing() {
        let mut cuts = Cuts::default();
        for command in ["", "cut", "cut mars", "cut eu mars", "cut eu eu", "cut eu us ap", "stop"] {
            assert!(cuts.record(command).is_err() && cuts.is_empty(), "{command}");
        }
    }
}
