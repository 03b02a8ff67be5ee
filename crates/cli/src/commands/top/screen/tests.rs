use console::measure_text_width;
use latitude_client::wire::{Heat, HotKey, RangeLoad, Rates, RegionLoad};

use super::*;

fn view(nodes: u32, key: &str, screen: Screen) -> Vec<String> {
    let rates = |by: f64| {
        Some(Rates {
            log_writes: 900.0 / by,
            strict_reads: 12e3 / by,
            local_writes: 0.0,
            local_reads: 300.0,
        })
    };
    let sent = |region: &str, by| RegionLoad { region: region.into(), sent: rates(by) };
    let node = |node| NodeLoad {
        node,
        region: "eu-central-1".into(),
        answered: node != nodes,
        replicas: 1200,
        leaders: 400,
        bytes: 300 << 30,
        served: rates(node.into()),
        lag_entries: 12,
        unfolded_writes: 45_000,
        unfolded_age_ms: 300,
        ..NodeLoad::default()
    };
    let range = |id: u32| RangeLoad {
        range_id: id.into(),
        keyspace: "orders".into(),
        start: format!("customer/{id:04}").into(),
        end: Some(format!("customer/{:04}", id + 1).into()),
        leader: 1,
        bytes: 400 << 20,
        regions: vec![sent("us", id.into()), sent("", 50.0)],
        lag_entries: 0,
        heat: if id == 2 { Heat::OneKey } else { Heat::Unspecified } as i32,
    };
    let hot = |key| HotKey { range_id: 2, keyspace: "orders".into(), key, rate: 3100.0 };
    let load = LoadReply {
        nodes: (1..=nodes).map(node).collect(),
        regions: vec![sent("us", 1.0), sent("", 2.0)],
        ranges: (2..30).map(range).collect(),
        keys: vec![hot(Some(key.to_owned().into())), hot(None)],
        range_count: 1200,
        keyspaces: Vec::new(),
        round_trips: Vec::new(),
    };
    let moving = MoveStatus {
        range_id: 7,
        reason: "load".into(),
        from_node: 1,
        to_node: 2,
        bytes: 400 << 20,
        progress: "the new replica receives a snapshot from the leader".into(),
        ..MoveStatus::default()
    };
    top(
        &load,
        &ListMovesReply { moves: vec![moving], paused: false, now_unix_ms: 12_000 },
        &ClusterHealth { healthy: Some(false), ..ClusterHealth::default() },
        screen,
    )
}

fn plain(columns: usize, lines: usize) -> Screen {
    Screen { columns, lines, is_styled: false }
}

#[test]
fn eighty_columns_show_every_table() {
    let text = view(3, "customer/0002/cart", plain(80, 23)).join("\n") + "\n";
    assert_eq!(text, include_str!("80.txt"), "\n{text}");
}

#[test]
fn two_hundred_columns_show_tables_side_by_side() {
    let text = view(3, "customer/0002/cart", plain(200, 14)).join("\n") + "\n";
    assert_eq!(text, include_str!("200.txt"), "\n{text}");
}

#[test]
fn no_cluster_and_no_key_breaks_the_screen() {
    let key = "\x1b[2J\n".to_owned() + &"東京".repeat(600);
    for (columns, lines) in [(1, 1), (20, 5), (80, 23), (81, 23), (164, 10), (200, 60)] {
        let view = view(300, &key, Screen { columns, lines, is_styled: true });
        assert_eq!(view.len(), lines);
        for line in &view {
            assert!(measure_text_width(line) <= columns, "{columns}: {line}");
            assert!(!line.contains('\n') && !line.contains("\x1b[2J"), "{line:?}");
        }
        assert!(columns < 80 || view[3].starts_with("n300"), "the unreachable node comes first");
    }
}
