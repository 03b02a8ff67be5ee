//! Finds the settings of keyspaces that name a region without nodes.

use std::collections::{BTreeMap, BTreeSet};

use latitude_directory::{Directory, Home, RegionReplicas};

use crate::control::planner::view::FOLLOW_LOAD;

/// The settings of a keyspace that name regions.
struct Settings<'a> {
    keyspace: &'a str,
    prefer: Option<&'a str>,
    place: &'a [RegionReplicas],
    learners: &'a [RegionReplicas],
    homes: &'a [Home],
}

/// A warning for each such setting. The homes of a keyspace in one region share a warning.
pub(super) fn warnings(directory: &Directory) -> Vec<String> {
    let regions = directory.nodes().map(|node| node.region.as_str()).collect();
    let keyspaces = directory.keyspaces().map(|keyspace| Settings {
        keyspace: &keyspace.name,
        prefer: directory.prefer(keyspace.id),
        place: &keyspace.place,
        learners: &keyspace.learners,
        homes: directory.homes(keyspace.id),
    });
    keyspaces.flat_map(|settings| settings.warnings(&regions)).collect()
}

impl Settings<'_> {
    fn warnings(&self, regions: &BTreeSet<&str>) -> Vec<String> {
        let (name, mut warnings) = (self.keyspace, Vec::new());
        let mut check = |region: &str, setting: &str, command: &str| {
            if !regions.contains(region) {
                warnings.push(format!(
                    "the keyspace {name:?} names the region {region} in {setting}, but that region has no nodes: \
                     change it with `latitude admin keyspace {command} {name}`"
                ));
            }
        };
        if let Some(region) = self.prefer.filter(|prefer| *prefer != FOLLOW_LOAD) {
            check(region, "--prefer", "set");
        }
        self.place.iter().for_each(|voters| check(&voters.region, "--place", "set"));
        self.learners.iter().for_each(|learners| check(&learners.region, "--learners", "set"));
        let mut homes: BTreeMap<&str, Vec<&Home>> = BTreeMap::new();
        for home in self.homes {
            homes.entry(&home.region).or_default().push(home);
        }
        for (region, homes) in homes {
            let first = homes[0].prefix.escape_ascii();
            let setting = match homes.len() - 1 {
                0 => format!("the home of \"{first}\""),
                more => format!("the homes of \"{first}\" and {more} more"),
            };
            check(region, &setting, "home");
        }
        warnings
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_setting_with_an_empty_region_is_named() {
        let replicas =
            ["eu", "ap"].map(|region| RegionReplicas { region: region.into(), replicas: 1 });
        let homes = [("a/", "eu"), ("b/", "ap"), ("c/", "ap")].map(|(prefix, region)| Home {
            prefix: prefix.into(),
            region: region.into(),
            survives_region: true,
        });
        let settings = Settings {
            keyspace: "orders",
            prefer: Some("ap"),
            place: &replicas,
            learners: &replicas,
            homes: &homes,
        };
        let warnings = settings.warnings(&["eu"].into());
        let named = ["--prefer", "--place", "--learners", "the homes of \"b/\" and 1 more"];
        assert_eq!(warnings.len(), named.len());
        for (warning, setting) in warnings.iter().zip(named) {
            assert!(warning.contains(&format!("ap in {setting},")), "{warning}");
        }
        let following = Settings { prefer: Some(FOLLOW_LOAD), ..settings };
        assert!(following.warnings(&["eu", "ap"].into()).is_empty());
    }
}
