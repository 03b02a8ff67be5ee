//! The broken links and their detours in `latitude admin status`.

use latitude_client::wire::{ClusterHealth, LinkStatus};
use serde_json::{Value as Json, json};

use crate::output::human::count;

const LINES_MAX: usize = 20;

/// A line for each link that the problems do not name.
pub(super) fn text(health: &ClusterHealth) -> String {
    let descriptions = health.links.iter().map(|link| &link.description);
    let mut lines = descriptions.filter(|description| !health.problems.contains(description));
    let text: String =
        lines.by_ref().take(LINES_MAX).flat_map(|line| [line.as_str(), "\n"]).collect();
    match lines.count() {
        0 => text,
        omitted => format!("{text}`--output json` lists {}\n", count(omitted as u64, "more link")),
    }
}

pub(super) fn to_json(link: &LinkStatus) -> Json {
    json!({
        "nodes": [link.low_node, link.high_node],
        "broken": link.broken,
        "relays": link.relays,
        "no_detour": link.no_detour,
        "round_trip_us": (link.round_trip_us > 0).then_some(link.round_trip_us),
        "description": link.description,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_link_appears_once_up_to_a_limit() {
        let with_links = |last: usize| {
            let link =
                |index| LinkStatus { description: format!("link {index}"), ..Default::default() };
            let links = (0..=last).map(link).collect();
            text(&ClusterHealth { links, problems: vec!["link 0".into()], ..Default::default() })
        };
        assert_eq!(with_links(1), "link 1\n");
        assert!(
            with_links(LINES_MAX + 2).ends_with("link 20\n`--output json` lists 2 more links\n")
        );
    }
}
