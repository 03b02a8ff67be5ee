//! The output of `--print-config`.

use std::path::{Path, PathBuf};

use toml::{Spanned, Table};

use super::file::{Entry, Limits, Log, Node, Raft, Sections, Security};
use crate::start::StartOptions;

const HEADER: &str = "# A commented setting shows its default. Some defaults depend on other settings or on the machine.\n";

/// The options as a configuration file that gives the same options.
///
/// Defaults are comments, so they still follow a later edit: adding `join` raises `round_trip_max`.
pub(crate) fn to_toml(options: &StartOptions) -> String {
    let sections = Table::try_from(sections(options)).expect("every setting has a TOML form");
    let mut text = HEADER.to_string();
    for section in Sections::NAMES {
        text += &format!("\n[{section}]\n");
        for (name, value) in sections[section].as_table().into_iter().flatten() {
            let comment = if options.explicit.contains(name.as_str()) { "" } else { "# " };
            text += &format!("{comment}{name} = {value}\n");
        }
    }
    text
}

fn entry<T>(value: T) -> Entry<T> {
    Some(Spanned::new(0..0, value))
}

/// An absolute path, because the file may be saved in any directory.
fn path(path: &Path) -> Entry<PathBuf> {
    let absolute = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    entry(absolute.to_string_lossy().into_owned().into())
}

fn sections(options: &StartOptions) -> Sections {
    Sections {
        node: Node {
            region: entry(options.region.clone()),
            zone: entry(options.zone.clone()),
            store: path(&options.store),
            listen: entry(options.listen.clone()),
            advertise: options.advertise.clone().and_then(entry),
            join: entry(options.join.clone()),
            advertise_from: entry(options.advertise_from.clone()),
            rebalance: entry(options.rebalance),
            replace_after: entry(options.replace_after),
            auto_split: entry(options.auto_split),
            split_size: entry(options.split_size),
            hot_rate: entry(options.hot_rate),
            load_window: entry(options.load_window),
        },
        security: Security {
            certs: options.certs.as_deref().and_then(path),
            allow_plaintext: entry(options.allow_plaintext),
            permissions_max_age: entry(options.permissions_max_age),
            node_cert_name: entry(options.node_cert_name.clone()),
        },
        limits: Limits {
            memory: entry(options.memory),
            cache_size: entry(options.cache_size),
            free_space_floor: entry(options.free_space_floor),
            max_requests_in_flight: entry(options.max_requests_in_flight),
            unfolded_bytes: entry(options.unfolded_bytes),
            snapshot_log_bytes: entry(options.snapshot_log_bytes),
            snapshot_bytes_per_second: entry(options.snapshot_bytes_per_second),
            max_clock_offset: entry(options.max_clock_offset),
        },
        raft: Raft {
            round_trip_max: entry(options.round_trip_max),
            heartbeat_interval: entry(options.heartbeat_interval),
            election_timeout_min: entry(options.election_timeout_min),
            election_timeout_max: entry(options.election_timeout_max),
            read_mode: entry(options.read_mode),
        },
        log: Log { format: entry(options.log_format), level: entry(options.log_level.clone()) },
    }
}
