use super::*;

const FAST: Speed = syncs(2);
const SLOW: Speed = syncs(1_000);

const fn syncs(sync_ms: u32) -> Speed {
    Speed { sync_ms, stalled_percent: 0, written_kib_per_second: 0 }
}

fn stalls(stalled_percent: u32) -> Speed {
    Speed { stalled_percent, ..FAST }
}

fn verdict(own: Speed, peers: &[Speed]) -> Option<Slowness> {
    let mut detector = Detector::default();
    (0..2 * WINDOW).for_each(|_| detector.observe(own, peers));
    detector.slowness()
}

/// Repeats a sample beside a fast peer while a condition holds. Returns the number of samples.
fn repeat_while(detector: &mut Detector, sample: Speed, holds: fn(&Detector) -> bool) -> u32 {
    let mut count = 0;
    while holds(detector) && count < 1_000 {
        detector.observe(sample, &[FAST]);
        count += 1;
    }
    count
}

#[test]
fn a_delay_must_be_long_and_four_times_that_of_a_peer() {
    assert_eq!(verdict(syncs(249), &[FAST]), None);
    assert_eq!(verdict(syncs(250), &[FAST]), Some(Slowness::Syncs(250)));
    assert_eq!(verdict(SLOW, &[syncs(251)]), None);
    assert_eq!(verdict(SLOW, &[syncs(250)]), Some(Slowness::Syncs(1_000)));
    assert_eq!(verdict(stalls(29), &[FAST]), None);
    assert_eq!(verdict(stalls(30), &[FAST]), Some(Slowness::Starved(30)));
    assert_eq!(verdict(stalls(80), &[stalls(21)]), None);
    assert_eq!(
        verdict(Speed { sync_ms: 600, ..stalls(80) }, &[stalls(20)]),
        Some(Slowness::Starved(80))
    );
}

#[test]
fn half_of_the_peers_that_report_must_be_faster() {
    assert!(verdict(SLOW, &[]).is_none(), "it is alone, or has no reports of its peers");
    assert!(verdict(SLOW, &[FAST, SLOW, SLOW]).is_none());
    assert!(verdict(SLOW, &[FAST, SLOW]).is_some());
}

#[test]
fn a_disk_under_load_is_compared_only_with_disks_under_a_similar_load() {
    let writing = |written_kib_per_second, pace: Speed| Speed { written_kib_per_second, ..pace };
    assert!(verdict(writing(1_023, SLOW), &[FAST]).is_some());
    assert!(verdict(writing(1_024, SLOW), &[FAST]).is_none());
    assert!(verdict(writing(4_000, SLOW), &[writing(2_999, FAST)]).is_none());
    assert!(verdict(writing(4_000, SLOW), &[writing(3_000, FAST), FAST, FAST]).is_some());
    assert!(verdict(writing(4_000, SLOW), &[writing(4_000, SLOW), FAST, FAST]).is_none());
}

#[test]
fn seven_slow_samples_in_every_ten_are_noise() {
    let mut detector = Detector::default();
    for second in 0..100 {
        detector.observe(if second % 10 < 7 { SLOW } else { FAST }, &[FAST]);
        assert!(!detector.declines_leaders());
        assert_eq!(detector.report(), (second >= 9).then_some(SLOW));
    }
}

#[test]
fn a_shared_delay_makes_no_node_slow_unless_it_comes_five_seconds_apart() {
    for apart in 0..=5 {
        let mut nodes = [Detector::default(), Detector::default()];
        let mut was_slow = false;
        for second in 0..80 {
            let reports = [nodes[1].report(), nodes[0].report()];
            for ((node, peer), start) in nodes.iter_mut().zip(reports).zip([20, 20 + apart]) {
                let is_delayed = (start..start + 30).contains(&second);
                node.observe(if is_delayed { SLOW } else { FAST }, peer.as_slice());
                was_slow |= node.declines_leaders();
            }
        }
        assert_eq!(was_slow, apart == 5, "{apart} s");
    }
}

#[test]
fn each_relapse_doubles_the_probation_until_ten_minutes_pass_without_one() {
    let mut detector = Detector::default();
    // A probation, and the fast seconds after it. The next fault stays unnoticed for 7 s more.
    for (probation, rest) in
        [(15, 0), (30, 0), (60, 0), (120, 0), (240, 0), (480, 112), (480, 113), (15, 0)]
    {
        assert_eq!(repeat_while(&mut detector, SLOW, |node| !node.declines_leaders()), 8);
        assert_eq!(repeat_while(&mut detector, FAST, |node| node.slowness().is_some()), 6);
        assert_eq!(repeat_while(&mut detector, FAST, Detector::declines_leaders), probation);
        (0..rest).for_each(|_| detector.observe(FAST, &[FAST]));
    }
}
