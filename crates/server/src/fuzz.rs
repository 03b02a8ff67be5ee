//! The configuration file, and values as people write them in files and on command lines.

use std::fmt::{Debug, Display};
use std::path::Path;
use std::str::FromStr;

use latitude_kit::fuzz::fuzz;

use crate::address::{Address, PlaceName, by_region};
use crate::config::ConfigFile;
use crate::settings::{StartFlags, settle, to_toml};
use crate::telemetry::LogFilter;
use crate::text;
use crate::units::{ByteCount, Millis, duration};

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
    let settled = |text: &str| {
        let file = ConfigFile::parse(Path::new("node.toml"), text.to_string())?;
        settle(StartFlags::default(), Some(file))
    };
    fuzz([FILE, "[limits]\ncache_size = 1073741824\n"], |bytes| {
        let Ok(text) = std::str::from_utf8(bytes) else { return false };
        match settled(text) {
            Ok(options) => {
                let printed = to_toml(&options);
                assert_eq!(settled(&printed), Ok(options), "{printed}");
                true
            }
            Err(error) => {
                let error = error.to_string();
                // The library gives no place for tables that are nested too deeply.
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

/// Whether it is such a value, which is then printed as one that is the same.
fn is<T: FromStr + Display + PartialEq + Debug>(text: &str) -> bool {
    let Ok(value) = text.parse::<T>() else { return false };
    assert_eq!(value.to_string().parse().ok(), Some(value), "{text}");
    true
}

#[test]
fn values() {
    let seeds = [
        "256MiB",
        "1 GiB",
        "500ms",
        "24h",
        "[::1]:7400",
        "db-1.eu.example.org:7400",
        "eu=10.0.0.1:7400",
        "info,latitude_node=debug",
        "91234567.0@n1#0",
        "9.1@07070707070707070707070707070707#3",
        "r7e1",
        "n2",
        "AQ==",
    ];
    fuzz(seeds, |bytes| {
        let Ok(value) = std::str::from_utf8(bytes) else { return false };
        assert!(duration(value).is_err() || is::<Millis>(value));
        if let Ok(version) = text::parse_version(value) {
            assert_eq!(text::parse_version(&version.to_string()), Ok(version));
        }
        if let Ok(key) = text::bytes(value, true) {
            assert_eq!(text::to_hex(&key), value.to_lowercase());
        }
        if let Ok(context) = text::parse_context(value) {
            assert_eq!(text::to_base64(&context), value);
        }
        let is_one = is::<ByteCount>(value)
            | is::<Millis>(value)
            | is::<Address>(value)
            | is::<PlaceName>(value)
            | is::<LogFilter>(value);
        is_one
            || text::parse_version(value).is_ok()
            || text::parse_range(value).is_ok()
            || text::parse_node(value).is_ok()
            || text::parse_context(value).is_ok()
            || by_region::<Address>(value).is_ok()
    });
}
