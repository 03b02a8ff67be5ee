//! Lays out the view of `latitude top`.

#[cfg(test)]
mod tests;

use std::cmp::Reverse;

use console::{Alignment, pad_str, style};
use latitude_client::wire::{ClusterHealth, ListMovesReply, LoadReply, MoveStatus, NodeLoad};
use latitude_types::RangeId;
use serde_json::Value as Json;

use crate::commands::admin::moves::move_json;
use crate::output::grid::Column::{Extra, Number, Text};
use crate::output::grid::{Grid, cut};
use crate::output::human::{count, node, number, size, span};
use crate::output::load::{self, load_json, reads_and_writes};

/// The minimum width for two tables side by side.
const WIDE: usize = 164;
const BETWEEN: &str = "    ";
/// Up to this many nodes are listed by ID. With more, unreachable and busy nodes come first.
const FEW_NODES: usize = 5;

/// The space for a view. `usize::MAX` means no limit.
#[derive(Clone, Copy, Debug)]
pub(super) struct Screen {
    pub columns: usize,
    pub lines: usize,
    /// Whether headers may be bold.
    pub is_styled: bool,
}

/// The lines of a view. `moves` are those in progress.
pub(super) fn top(
    load: &LoadReply,
    moves: &ListMovesReply,
    health: &ClusterHealth,
    screen: Screen,
) -> Vec<String> {
    // Each table comes with its total number of rows, because the reply lists only some ranges.
    let nodes = (nodes(&load.nodes), load.nodes.len());
    let regions = (load::regions(&load.regions), load.regions.len());
    let ranges = (load::ranges(&load.ranges), load.range_count as usize);
    let keys = (load::keys(&load.keys), load.keys.len());
    let moving = (moving(moves), moves.moves.len());
    let below = Screen { lines: screen.lines.saturating_sub(1), ..screen };
    let mut lines = vec![cut(&summary(load, moves, health), screen.columns)];
    if (WIDE..usize::MAX).contains(&screen.columns) {
        let half = (screen.columns - BETWEEN.len()) * 11 / 20;
        let left = stack(&[nodes, ranges], Screen { columns: half, ..below });
        let columns = screen.columns - BETWEEN.len() - half;
        let right = stack(&[regions, keys, moving], Screen { columns, ..below });
        lines.extend((0..left.len().max(right.len())).map(|at| {
            let [left, right] = [&left, &right].map(|side| side.get(at).map_or("", String::as_str));
            [&pad_str(left, half, Alignment::Left, None), BETWEEN, right].concat().trim_end().into()
        }));
    } else {
        lines.extend(stack(&[nodes, regions, ranges, keys, moving], below));
    }
    lines.truncate(screen.lines);
    lines
}

/// A view as JSON.
pub(super) fn top_json(load: &LoadReply, moves: &ListMovesReply, health: &ClusterHealth) -> Json {
    let mut all = load_json(load);
    all["healthy"] = health.healthy().into();
    all["problems"] = health.problems.clone().into();
    all["without_quorum"] = health.without_quorum.len().into();
    all["moves"] = moves.moves.iter().map(move_json).collect();
    all["paused"] = moves.paused.into();
    all["unix_ms"] = moves.now_unix_ms.into();
    all
}

fn summary(load: &LoadReply, moves: &ListMovesReply, health: &ClusterHealth) -> String {
    let (reads, writes) = reads_and_writes(load.nodes.iter().filter_map(|node| node.served));
    let unreachable = load.nodes.iter().filter(|node| !node.answered).count();
    let down = health.without_quorum.len();
    let mut parts = vec![count(load.nodes.len() as u64, "node")];
    parts.extend((unreachable > 0).then(|| format!("{unreachable} UNREACHABLE")));
    parts.push(count(load.range_count, "range"));
    parts.extend((down > 0).then(|| format!("{down} WITHOUT QUORUM")));
    parts.push(format!("{} reads/s, {} writes/s", number(reads), number(writes)));
    parts.push(count(moves.moves.len() as u64, "move"));
    parts.extend(moves.paused.then(|| "rebalancer paused".into()));
    format!("{}: {}", if health.healthy() { "healthy" } else { "NOT HEALTHY" }, parts.join(", "))
}

/// Stacks tables vertically, each after an empty line. Removes rows from the longest tables until all fit.
fn stack(tables: &[(Grid, usize)], screen: Screen) -> Vec<String> {
    let tables = tables.iter().map(|(grid, rows)| (grid.lines(screen.columns), *rows));
    let tables: Vec<_> = tables.filter(|(lines, _)| !lines.is_empty()).collect();
    // The lines below each header. The last one may count the rows that are left out.
    let mut heights: Vec<_> = tables.iter().map(|(lines, rows)| lines.len().min(*rows)).collect();
    while heights.iter().map(|height| height + 2).sum::<usize>() > screen.lines
        && let Some(longest) = heights.iter_mut().filter(|height| **height > 1).max()
    {
        *longest -= 1;
    }
    let mut all = Vec::new();
    for ((lines, rows), height) in tables.into_iter().zip(heights) {
        let shown = if height < rows { height - 1 } else { height.min(lines.len() - 1) };
        all.push(String::new());
        all.push(style(&lines[0]).bold().force_styling(screen.is_styled).to_string());
        all.extend(lines.into_iter().skip(1).take(shown));
        all.extend(
            (shown < rows).then(|| cut(&format!("… {} more", rows - shown), screen.columns)),
        );
    }
    all
}

fn nodes(all: &[NodeLoad]) -> Grid {
    let columns = [
        Text("NODE"),
        Text("REGION"),
        Number("LEADING/ALL"),
        Number("SIZE"),
        Number("READ/S"),
        Number("WRITE/S"),
        Number("LAG"),
        Number("UNFOLDED"),
        Extra("OLDEST"),
    ];
    let mut all: Vec<_> = all.iter().map(|of| (of, reads_and_writes(of.served))).collect();
    if all.len() > FEW_NODES {
        all.sort_by_key(|(of, (reads, writes))| (of.answered, Reverse((reads + writes) as u64)));
    }
    let rows = all.into_iter().map(|(of, (reads, writes))| {
        let mut row = [
            node(of.node),
            of.region.clone(),
            format!("{}/{}", of.leaders, of.replicas),
            size(of.bytes),
            number(reads),
            number(writes),
            number(of.lag_entries as f64),
            number(of.unfolded_writes as f64),
            if of.unfolded_writes == 0 { "-".into() } else { span(of.unfolded_age_ms) },
        ];
        if !of.answered {
            row[2] = "UNREACHABLE".into();
            row[3..].fill("-".into());
        }
        row
    });
    Grid::new(columns, rows)
}

fn moving(moves: &ListMovesReply) -> Grid {
    let columns = [
        Text("MOVING"),
        Text("REASON"),
        Text("FROM"),
        Text("TO"),
        Number("SIZE"),
        Number("TIME"),
        Text("STATE"),
    ];
    let row = |of: &MoveStatus| {
        [
            RangeId(of.range_id).to_string(),
            of.reason.clone(),
            node(of.from_node),
            node(of.to_node),
            size(of.bytes),
            span(moves.now_unix_ms.saturating_sub(of.began_unix_ms)),
            of.progress.clone(),
        ]
    };
    Grid::new(columns, moves.moves.iter().map(row))
}
