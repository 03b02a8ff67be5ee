//! Neighbours that merge.

use super::*;

const MIB: u64 = 1 << 20;
const THREE: [(u32, &str); 3] = [(1, "eu"), (2, "us"), (3, "ap")];

/// Ranges of these sizes in MiB, on the nodes 1 to 3.
fn sized(cluster: Cluster, sizes: &[u64]) -> Cluster {
    let mut cluster = cluster.with_ranges(sizes.len() as u64, &[1, 2, 3]);
    for (range, size) in cluster.ranges.values_mut().zip(sizes) {
        (range.bytes, range.is_size_known) = (size * MIB, true);
    }
    cluster
}

fn pair(left: u64) -> Pair {
    Pair { left: RangeId(left), right: RangeId(left + 1), bound: Bound::Automatic }
}

fn pairs(cluster: &Cluster) -> Vec<Pair> {
    (1..cluster.ranges.len() as u64).map(pair).collect()
}

fn verdicts(cluster: &Cluster, pair: Pair) -> [Result<(), NoMerge>; 3] {
    [Demand::Automatic, Demand::Keyspace, Demand::Pair]
        .map(|demand| Judge::new(cluster).check(&pair, demand))
}

#[test]
fn the_size_limit_is_a_quarter_of_the_bytes_on_a_node_between_256_mib_and_8_gib() {
    for (rest, limit) in [(0, 256), (6_000, 2_000), (1_000_000, 8_192)] {
        let below = sized(nodes(&THREE), &[limit - 2, 0, rest]);
        assert_eq!(verdicts(&below, pair(1))[0], Ok(()), "{rest}");
        let above = Err(NoMerge::Large(limit * MIB));
        assert_eq!(
            verdicts(&sized(nodes(&THREE), &[limit - 1, 1, rest]), pair(1)),
            [above, above, Ok(())]
        );
    }
    let mut fixed = sized(nodes(&THREE), &[200, 56, 100_000]);
    fixed.thresholds.grows = false;
    assert_eq!(verdicts(&fixed, pair(1))[0], Err(NoMerge::Large(256 * MIB)));
}

#[test]
fn an_operator_overrides_load_and_kept_bounds_but_no_home() {
    let mut cluster = sized(nodes(&THREE), &[1, 1]);
    let with = |bound| Pair { bound, ..pair(1) };
    assert_eq!(verdicts(&cluster, with(Bound::Kept)), [Err(NoMerge::Kept), Ok(()), Ok(())]);
    assert_eq!(verdicts(&cluster, with(Bound::Home)), [Err(NoMerge::Home); 3]);
    cluster.range(1).traffic.add("eu", Kind::ALL[0], Rate::constant(1_249.0));
    assert_eq!(verdicts(&cluster, pair(1))[0], Ok(()));
    cluster.range(2).traffic.add("us", Kind::ALL[1], Rate::constant(1.0));
    assert_eq!(verdicts(&cluster, pair(1)), [Err(NoMerge::Busy(1_250.0)), Ok(()), Ok(())]);
    cluster.range(2).is_size_known = false;
    assert_eq!(verdicts(&cluster, pair(1))[1], Err(NoMerge::Unmeasured));
    cluster.node(3).health = Health::Unreachable;
    assert_eq!(verdicts(&cluster, pair(1)), [Err(NoMerge::Unhealthy); 3]);
}

#[test]
fn no_merge_makes_another_range_large() {
    let five = nodes(&[(1, "eu"), (2, "eu"), (3, "eu"), (4, "eu"), (5, "eu")]);
    let cluster = sized(five.clone(), &[0, 0, 0, 0, 0, 600]);
    assert_eq!(Judge::new(&cluster).choose(pairs(&cluster), Demand::Automatic), [pair(1)]);
    assert_eq!(verdicts(&sized(five, &[0, 0, 0, 0, 600]), pair(1))[0], Err(NoMerge::WouldSplit));
    assert_eq!(verdicts(&sized(nodes(&THREE), &[0, 0, 600]), pair(1))[0], Ok(()));
}

#[test]
fn the_smallest_pairs_merge_first_unless_a_repair_is_due() {
    let mut cluster = sized(nodes(&THREE), &[9, 5, 1, 7, 2, 9]);
    cluster.due_pairs = Judge::new(&cluster).choose(pairs(&cluster), Demand::Automatic);
    assert_eq!(plan(&cluster, &Limits::default()).merges, [pair(2), pair(4)]);
    cluster.range(6).damaged.insert(replica(1));
    assert_eq!(plan(&cluster, &Limits::default()).merges, []);
}

#[test]
fn the_smaller_range_moves_to_its_neighbour_within_its_regions_and_stays_there() {
    let six = nodes(&[(1, "eu"), (2, "us"), (3, "ap"), (4, "eu"), (5, "us"), (6, "ap")]);
    let mut cluster = sized(six, &[9, 1]);
    cluster.range(2).record.current.voters = [4, 5, 3].map(replica).into();
    cluster.due_pairs = vec![pair(1)];
    let moves = preview(cluster.clone(), &Limits::default()).next;
    let moved =
        moves.iter().map(|it| (it.range.0, it.reason, it.from.unwrap().0, it.to.unwrap().0));
    assert_eq!(Vec::from_iter(moved), [(2, Reason::Merge, 4, 1), (2, Reason::Merge, 5, 2)]);
    for proposal in &moves {
        assert_eq!(plan(&cluster, &Limits::default()).merges, []);
        cluster.apply(proposal);
        cluster.finish_changes();
    }
    assert_eq!(plan_merges(&cluster, &Limits::default()).merges, [pair(1)]);
    cluster.range(2).record.current.voters = [1, 4, 3].map(replica).into();
    assert_eq!(verdicts(&cluster, pair(1)), [Err(NoMerge::Regions); 3]);
}

#[test]
fn a_voter_and_a_learner_swap_their_roles_for_a_merge() {
    let mut cluster = sized(nodes(&[(1, "eu"), (2, "us"), (3, "ap"), (4, "eu")]), &[9, 1]);
    cluster.range(1).record.current.learners = vec![replica(4)];
    cluster.range(2).record.current.voters = [4, 2, 3].map(replica).into();
    cluster.range(2).record.current.learners = vec![replica(1)];
    cluster.due_pairs = vec![pair(1)];
    assert_eq!(describe_plan(&plan_merges(&cluster, &Limits::default())), ["r2 merge 1 2 3 +4"]);
}

#[test]
fn a_preview_ends_with_the_bounds_that_stay() {
    let cluster = sized(nodes(&THREE), &[0; 1_100]);
    let mut all = pairs(&cluster);
    all[500].bound = Bound::Home;
    let left = preview_merges(cluster, all, Demand::Keyspace);
    assert_eq!(
        left,
        [(Pair { left: RangeId(1), right: RangeId(502), bound: Bound::Home }, NoMerge::Home)]
    );
}
