//! Decides whether detours must mask a set of broken links (contract 1.13).

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// The time in which detours mask a broken link.
pub const MASKED_WITHIN: Duration = Duration::from_secs(6);
/// The same for a link that drops only large packets.
pub const LARGE_PACKETS_MASKED_WITHIN: Duration = Duration::from_secs(20);

/// The relays that `--detours` permits between two regions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Relays {
    /// All nodes.
    Any,
    /// The nodes of these two regions.
    SameRegions,
    /// No node, also within a region.
    Off,
}

impl Relays {
    /// Selects the setting of a run by a random number.
    pub fn draw(random: u64) -> Self {
        [Self::Any, Self::Any, Self::SameRegions, Self::Off, Self::Off][(random % 5) as usize]
    }
}

impl fmt::Display for Relays {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Any => "any",
            Self::SameRegions => "same-regions",
            Self::Off => "off",
        })
    }
}

impl FromStr for Relays {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut all = [Self::Any, Self::SameRegions, Self::Off].into_iter();
        all.find(|relays| relays.to_string() == text).ok_or("expected any, same-regions or off")
    }
}

/// The links between healthy nodes, which are counted from 1. No placement or home may exclude a region.
#[derive(Clone, Debug)]
pub struct Network {
    relays: Relays,
    regions: Vec<String>,
    /// The ends of each broken link, the lower one first.
    broken: BTreeSet<(u32, u32)>,
}

impl Network {
    /// An intact network with one node for each item of `regions`.
    pub fn new(relays: Relays, regions: Vec<String>) -> Self {
        Self { relays, regions, broken: BTreeSet::new() }
    }

    /// Records a fault between two nodes. Its direction does not matter, because a connection needs both.
    pub fn break_link(&mut self, a: u32, b: u32) {
        self.broken.insert((a.min(b), a.max(b)));
    }

    /// The number of broken links.
    pub fn broken_links(&self) -> usize {
        self.broken.len()
    }

    /// Whether each broken link has a relay. Every node then owes the service of a majority.
    pub fn is_masked(&self) -> bool {
        let nodes = 1..=self.regions.len() as u32;
        self.broken.iter().all(|&(a, b)| nodes.clone().any(|relay| self.can_relay(a, relay, b)))
    }

    fn can_relay(&self, a: u32, relay: u32, b: u32) -> bool {
        let region = |node: u32| &self.regions[node as usize - 1];
        let is_beside_an_end = [region(a), region(b)].contains(&region(relay));
        let is_permitted = match self.relays {
            Relays::Any => is_beside_an_end || region(a) != region(b),
            Relays::SameRegions => is_beside_an_end,
            Relays::Off => false,
        };
        let reaches = |end: u32| !self.broken.contains(&(end.min(relay), end.max(relay)));
        is_permitted && reaches(a) && reaches(b)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter of `regions` is the region of one node.
    fn is_masked(setting: &str, regions: &str, links: &[(u32, u32)]) -> bool {
        let regions = regions.chars().map(String::from).collect();
        let mut network = Network::new(setting.parse().unwrap(), regions);
        links.iter().for_each(|&(a, b)| network.break_link(a, b));
        network.is_masked()
    }

    #[test]
    fn a_bridge_and_a_ring_are_masked_but_an_isolated_node_and_a_chain_are_not() {
        assert!(is_masked("any", "aaaaa", &[(1, 4), (1, 5), (2, 4), (2, 5)]));
        assert!(is_masked("any", "aaaaa", &[(1, 3), (2, 4), (3, 5), (4, 1), (5, 2)]));
        assert!(!is_masked("any", "aaa", &[(2, 1), (2, 3)]));
        assert!(!is_masked("any", "aaaa", &[(1, 3), (1, 4), (2, 4)]));
    }

    #[test]
    fn only_a_permitted_relay_masks_a_link() {
        let cases = [
            ("abc", [true, false, false]),
            ("abb", [true, true, false]),
            ("aaa", [true, true, false]),
            ("aab", [false, false, false]),
        ];
        for (regions, expected) in cases {
            let masks = |setting| is_masked(setting, regions, &[(2, 1)]);
            assert_eq!(["any", "same-regions", "off"].map(masks), expected, "{regions}");
        }
    }
}
