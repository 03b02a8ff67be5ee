//! Chooses the home of a limit: the node that holds its bucket.

use latitude_types::NodeId;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Chooses the home of a limit among the `live` nodes. Returns `None` unless they are a majority of all
/// `nodes`, so that at most one side of a partition has a home.
///
/// It uses rendezvous hashing, so the loss of a node moves only that node's limits.
pub fn home(name: &[u8], live: &[NodeId], nodes: usize) -> Option<NodeId> {
    let weight = |node: &NodeId| xxh3_64_with_seed(name, node.0.into());
    live.iter().copied().max_by_key(weight).filter(|_| live.len() * 2 > nodes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_spread_and_only_those_of_a_lost_node_move() {
        let all = [1, 2, 3, 4].map(NodeId);
        let mut moved = 0;
        for name in (0..1000u32).map(u32::to_be_bytes) {
            let before = home(&name, &all, 4);
            if home(&name, &all[..3], 4) != before {
                assert_eq!(before, Some(NodeId(4)));
                moved += 1;
            }
            assert_eq!(home(&name, &all[..2], 4), None);
        }
        assert!((200..300).contains(&moved), "{moved}");
    }
}
