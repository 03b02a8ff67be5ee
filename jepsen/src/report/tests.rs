use std::time::Duration;

use latitude_checker::history::{Body, Event, Extras, MicroOp, Phase};
use latitude_checker::{History, Level};
use serde_json::json;

use super::{Effect, Figures, Outage, Recovery, Run, Verdict, figures, render};

const NODES: [&str; 3] = ["n1", "n2", "n3"];

/// A history in which each node gets a strict and a causal request every 50 ms, from 0 to `seconds`.
/// `outcome` decides an operation's outcome from its time in milliseconds, whether it is strict, and its node.
fn history(
    seconds: u64,
    nemesis: &[(u64, &str, serde_json::Value)],
    outcome: impl Fn(u64, bool, &str) -> Phase,
) -> History {
    let mut events = Vec::new();
    let mut add = |millis: u64, f: &str, body: Body| {
        events.push(Event {
            index: 0,
            time_nanos: (7_000 + millis) * 1_000_000,
            f: f.into(),
            body,
        });
    };
    for (millis, f, value) in nemesis {
        add(*millis, f, Body::Nemesis { value: value.clone() });
    }
    let mut process = 0;
    for millis in (0..seconds * 1_000).step_by(50) {
        for (is_strict, node) in
            [true, false].into_iter().flat_map(|of| NODES.map(|node| (of, node)))
        {
            let level = if is_strict { "strict" } else { "causal" };
            for (after, phase) in [(0, Phase::Invoke), (10, outcome(millis, is_strict, node))] {
                let extras = Extras {
                    node: Some(node.to_owned()),
                    level: Some(level.to_owned()),
                    ..Extras::default()
                };
                let micro_ops = vec![MicroOp::Write { key: "k".to_owned(), value: 1 }];
                add(millis + after, "txn", Body::Client { process, phase, micro_ops, extras });
            }
            process += 1;
        }
    }
    events.sort_by_key(|event| event.time_nanos);
    for (index, event) in (0..).zip(&mut events) {
        event.index = index;
    }
    History::new(events).unwrap()
}

fn start(nodes: &[&str]) -> serde_json::Value {
    json!({"at": "start", "nodes": nodes})
}

fn end() -> serde_json::Value {
    json!({"at": "end"})
}

/// From 4 s to 8 s: strict fails at n3 until 8.5 s, and everywhere between 5 s and 7 s.
fn partitioned() -> History {
    let nemesis = [(4_000, "partition", start(&["n3"])), (8_000, "partition", end())];
    history(12, &nemesis, |millis, is_strict, node| {
        let cut = is_strict && node == "n3" && (4_000..8_500).contains(&millis);
        let leaderless = is_strict && (5_000..7_000).contains(&millis);
        if cut || leaderless { Phase::Fail } else { Phase::Ok }
    })
}

fn only_fault(figures: &Figures) -> &super::FaultFigures {
    assert_eq!(figures.faults.len(), 1);
    &figures.faults[0]
}

#[test]
fn each_level_has_its_rates_and_its_longest_gap() {
    let figures = figures(partitioned().events());
    let fault = only_fault(&figures);
    let [strict, causal] = &fault.levels[..] else { panic!("two levels") };

    assert_eq!((strict.level, causal.level), (Some(Level::Strict), Some(Level::Causal)));
    assert_eq!(strict.before.per_second(), Some(60.0));
    assert_eq!((strict.before.ok, strict.during.ok), (240, 80));
    assert_eq!((causal.during.ok, causal.during.time), (240, Duration::from_secs(4)));
    assert_eq!(strict.gap, Duration::from_millis(2_050));
    let at_n3 = Outage { nodes: vec![(Duration::from_millis(4_510), "n3".to_owned())] };
    assert_eq!(strict.effect, Effect::Stopped { gap: strict.gap, longer: Some(at_n3) });
    assert_eq!((&*strict.nodes[0].node, strict.nodes[0].gap), ("n3", Duration::from_millis(4_510)));
    assert_eq!(causal.effect, Effect::None);
    assert_eq!(fault.recovery, Recovery::After(Duration::from_millis(510)));
}

#[test]
fn an_outage_at_one_node_is_not_a_full_outage() {
    let nemesis = [(4_000, "kill", start(&["n2"])), (8_000, "kill", end())];
    let history = history(12, &nemesis, |millis, _, node| {
        if node == "n2" && (4_000..8_000).contains(&millis) { Phase::Info } else { Phase::Ok }
    });
    let figures = figures(history.events());
    let gap = Duration::from_millis(4_010);
    let expected = Effect::StoppedAt(Outage { nodes: vec![(gap, "n2".to_owned())] });
    assert!(only_fault(&figures).levels.iter().all(|of| of.effect == expected));
    assert_eq!(expected.to_string(), "stopped at n2 for 4.0 s");
    let unknown: u64 = figures.counts.iter().map(|count| count.unknown).sum();
    assert_eq!(unknown, 160);
}

#[test]
fn a_level_that_never_recovers_at_a_node_is_reported() {
    let nemesis = [(4_000, "kill", start(&["n2"])), (8_000, "kill", end())];
    let history = history(12, &nemesis, |millis, is_strict, node| {
        if is_strict && node == "n2" && millis >= 4_000 { Phase::Fail } else { Phase::Ok }
    });
    let never = vec![(Some(Level::Strict), "n2".to_owned())];
    assert_eq!(only_fault(&figures(history.events())).recovery, Recovery::Never(never));
}

#[test]
fn a_fault_ends_at_the_next_end_event_of_its_name_and_other_events_are_notes() {
    let nemesis = [
        (1_000, "kill", start(&["n1"])),
        (2_000, "pause", start(&["n2", "n3"])),
        (3_000, "leader", json!("n2")),
        (4_000, "kill", end()),
    ];
    let figures = figures(history(6, &nemesis, |_, _, _| Phase::Ok).events());
    let faults = figures.faults.iter().map(|of| (of.fault.label(), of.fault.end));
    let faults: Vec<_> = faults.collect();
    let expected =
        [("kill n1".to_owned(), Some(Duration::from_secs(4))), ("pause n2, n3".to_owned(), None)];
    assert_eq!(faults, expected);
    assert_eq!(figures.notes[0].text, "leader \"n2\"");
    assert_eq!(figures.faults[1].overlaps(), ", together with kill");
    // The pause began during the kill: its last fault-free period is the one before both.
    assert_eq!(figures.faults[1].levels[0].before.time, Duration::from_secs(1));
    assert_eq!(figures.faults[1].levels[0].after.per_second(), None);
}

#[test]
fn an_empty_history_renders() {
    let run = Run { command: "run", verdict: Verdict::Unknown, reason: "" };
    assert!(render(&run, &[]).contains("No faults were injected in this run."));
    let nemesis = [(0, "kill", start(&[])), (0, "kill", end())];
    assert!(render(&run, history(0, &nemesis, |_, _, _| Phase::Ok).events()).contains("kill"));
}

#[test]
fn markup_in_names_is_escaped() {
    let evil = "<script>alert('1')</script>\" onload=\"x\u{0}";
    let nemesis = [(1_000, evil, start(&[evil])), (2_000, evil, json!(evil))];
    let history = history(3, &nemesis, |_, _, _| Phase::Ok);
    let mut events = history.events().to_vec();
    for event in &mut events {
        if let Body::Client { extras, .. } = &mut event.body {
            extras.node = Some(evil.to_owned());
            extras.level = Some(evil.to_owned());
        }
    }
    let reason = format!("{evil}\n{evil}");
    let page = render(&Run { command: evil, verdict: Verdict::Invalid, reason: &reason }, &events);
    assert!(page.contains("&lt;script&gt;alert('1')&lt;/script&gt;&quot; onload=&quot;x"));
    for forbidden in ["<script", "\" onload", "\u{0}", "http"] {
        assert!(!page.contains(forbidden), "{forbidden}");
    }
}

#[test]
fn a_page_does_not_grow_with_the_operations() {
    let run = Run { command: "run", verdict: Verdict::Valid, reason: "all kept" };
    let size = |seconds| render(&run, history(seconds, &[], |_, _, _| Phase::Ok).events()).len();
    assert!(size(600) < 2 * size(60), "{} and {}", size(600), size(60));
}

#[test]
fn the_terminal_shows_the_same_figures() {
    let text = figures(partitioned().events()).to_string();
    let expected = "\
partition n3, 4.0 s to 8.0 s: every level succeeded at every node again 0.5 s after its end
  ok/s          before   during    after  longest gap  effect
  strict            60       20       57        2.0 s  stopped everywhere for 2.0 s, at n3 for 4.5 s
  causal            60       60       60        50 ms  kept going
";
    assert_eq!(text, expected);
}
