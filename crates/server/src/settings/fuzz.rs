//! Fuzzes the configuration file and the log filter.

use std::path::Path;

use latitude_kit::fuzz::fuzz;

use super::file::ConfigFile;
use super::{StartFlags, load, to_toml};
use crate::telemetry::LogFilter;

const FILE: &str = r#"
[node]
region = "eu"
zone = "b"
store = "/var/lib/latitude"
listen = "0.0.0.0:7400"
advertise = "10.0.0.1:7400"
advertise_from = { us = "203.0.113.1:7400", ap = "[2001:db8::1]:7400" }
join = ["10.0.0.1:7400", "10.1.0.1:7400"]
rebalance = true
[security]
insecure = true
[limits]
cache_size = "1GiB"
free_space_floor = 0
max_requests_in_flight = 100
max_clock_offset = 250
[raft]
round_trip_max = "200ms"
heartbeat_interval = "400ms"
election_timeout_max = "1h"
read_mode = "lease"
[log]
format = "json"
level = "info,latitude_node=debug"
"#;

#[test]
fn configuration_files() {
    let loaded = |text: &str| {
        let file = ConfigFile::parse(Path::new("node.toml"), text.to_string())?;
        load(StartFlags::default(), Some(file))
    };
    fuzz([FILE, "[limits]\ncache_size = 1073741824\n"], |bytes| {
        let Ok(text) = std::str::from_utf8(bytes) else { return false };
        match loaded(text) {
            Ok(options) => {
                let printed = to_toml(&options);
                assert_eq!(loaded(&printed), Ok(options), "{printed}");
                true
            }
            Err(error) => {
                let error = error.to_string();
                // The TOML library reports no position for tables that are nested too deeply.
                if error.contains("recursion limit") {
                    return false;
                }
                let place =
                    error.strip_prefix("node.toml, line ").and_then(|of| of.split_once(": "));
                let line: usize = place.unwrap_or_default().0.parse().expect("it names the line");
                assert!(line <= text.matches('\n').count() + 1, "{error}");
                false
            }
        }
    });
}

#[test]
fn log_filters() {
    fuzz(["info,latitude_node=debug"], |bytes| {
        let Ok(text) = std::str::from_utf8(bytes) else { return false };
        let Ok(filter) = text.parse::<LogFilter>() else { return false };
        assert_eq!(filter.to_string().parse(), Ok(filter), "{text}");
        true
    });
}
