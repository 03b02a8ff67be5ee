//! Short, human-readable forms of counts, sizes, durations and node IDs.

use latitude_types::NodeId;

/// A count with its noun: `1 replica`, `2 replicas`.
pub(crate) fn count(number: u64, of: &str) -> String {
    if number == 1 { format!("1 {of}") } else { format!("{number} {of}s") }
}

pub(crate) fn node(id: u32) -> String {
    if id == 0 { "-".into() } else { NodeId(id).to_string() }
}

/// A size such as `12 MiB`, or `-` if it is unknown.
pub(crate) fn size(bytes: u64) -> String {
    match bytes {
        0 => "-".into(),
        bytes if bytes < 1 << 20 => format!("{} KiB", bytes.div_ceil(1 << 10)),
        bytes if bytes < 10 << 30 => format!("{} MiB", bytes >> 20),
        bytes => format!("{} GiB", bytes >> 30),
    }
}

/// A duration such as `12 s`, `3 min` or `5 h`.
pub(crate) fn span(ms: u64) -> String {
    match ms / 1000 {
        0..10 => format!("{:.1} s", ms as f64 / 1000.0),
        seconds @ 10..120 => format!("{seconds} s"),
        seconds @ 120..7200 => format!("{} min", seconds / 60),
        seconds => format!("{} h", seconds / 3600),
    }
}

/// A number in a few characters: `950`, `12.3k`, `1.2M`.
pub(crate) fn number(number: f64) -> String {
    match number {
        ..10e3 => format!("{number:.0}"),
        ..1e6 => format!("{:.1}k", number / 1e3),
        _ => format!("{:.1}M", number / 1e6),
    }
}
