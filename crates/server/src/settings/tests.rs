use latitude_cli::units::Millis;

use super::table::Flags;
use super::*;

fn start_flags(settings: Flags) -> StartFlags {
    StartFlags { settings, ..Default::default() }
}

fn file(text: &str) -> ConfigFile {
    ConfigFile::parse(Path::new("node.toml"), text.to_string()).unwrap()
}

fn loaded(flags: StartFlags, text: &str) -> Result<StartOptions, String> {
    load(flags, Some(file(text))).map_err(|error| error.to_string())
}

fn refused(text: &str) -> String {
    loaded(StartFlags::default(), text).unwrap_err()
}

#[test]
fn the_defaults_give_a_single_node_on_loopback() {
    let options = load(StartFlags::default(), None).unwrap();
    assert_eq!(options.settings.listen.as_str(), "127.0.0.1:7400");
    assert_eq!((options.settings.region.as_str(), options.settings.zone.as_str()), ("local", "a"));
    assert_eq!(options.settings.store, PathBuf::from("latitude-data"));
    assert!(options.settings.join.is_empty() && options.settings.advertise.is_none());
    assert_eq!(options.settings.heartbeat_interval, Millis::new(150));
    assert_eq!(options.settings.election_timeout_min, Millis::new(600));
    assert_eq!(options.settings.election_timeout_max, Millis::new(1050));
}

#[test]
fn join_defaults_to_wide_area_timeouts() {
    let join = vec!["10.0.0.1:7400".parse().unwrap()];
    let options =
        load(start_flags(Flags { join: Some(join), ..Default::default() }), None).unwrap();
    assert_eq!(options.settings.round_trip_max, Millis::new(300));
    assert_eq!(options.settings.heartbeat_interval, Millis::new(600));
    assert_eq!(options.settings.election_timeout_min, Millis::new(2400));
}

#[test]
fn a_flag_overrides_the_file_and_the_file_the_default() {
    let text = "[node]\nregion = \"eu\"\nzone = \"b\"\njoin = [\"a:1\", \"b:1\"]\n";
    let flags = start_flags(Flags {
        region: Some("us".parse().unwrap()),
        join: Some(vec!["c:1".parse().unwrap()]),
        ..Default::default()
    });
    let options = loaded(flags, text).unwrap();
    assert_eq!(options.settings.region.as_str(), "us");
    assert_eq!(options.settings.zone.as_str(), "b");
    assert_eq!(options.settings.store, PathBuf::from("latitude-data"));
    assert_eq!(options.settings.join, ["c:1".parse().unwrap()]);
}

#[test]
fn conflicting_timeouts_are_rejected_with_the_line() {
    let error = refused("[raft]\nround_trip_max = 200\nheartbeat_interval = \"300ms\"\n");
    assert!(error.starts_with("node.toml, line 3: heartbeat_interval is 300ms"), "{error}");
    assert!(error.contains("at least 400ms"), "{error}");

    let error = refused("[raft]\nheartbeat_interval = 200\n\nelection_timeout_min = 700\n");
    assert!(error.starts_with("node.toml, line 4: election_timeout_min is 700ms"), "{error}");
    assert!(error.contains("at least 800ms"), "{error}");

    for name in ["heartbeat_interval", "election_timeout_min"] {
        let error = refused(&format!("[raft]\n{name} = \"20h\"\n"));
        assert!(error.starts_with(&format!("node.toml, line 2: {name} is 20h")), "{error}");
        assert!(error.contains("the longest is 24h"), "{error}");
    }

    let error = refused("[raft]\nelection_timeout_min = \"1s\"\nelection_timeout_max = \"1s\"\n");
    assert!(error.starts_with("node.toml, line 3: election_timeout_max is 1s"), "{error}");
}

#[test]
fn a_flag_that_does_not_fit_the_file_is_named_as_the_flag() {
    let flags =
        start_flags(Flags { heartbeat_interval: Some(Millis::new(100)), ..Default::default() });
    let error = loaded(flags, "[raft]\nround_trip_max = 80\n").unwrap_err();
    assert!(error.starts_with("--heartbeat-interval is 100ms"), "{error}");
}

#[test]
fn the_file_is_named_when_a_flag_makes_its_value_too_small() {
    let flags = start_flags(Flags { round_trip_max: Some(Millis::new(100)), ..Default::default() });
    let error = loaded(flags, "[raft]\nheartbeat_interval = 150\n").unwrap_err();
    assert!(error.starts_with("node.toml, line 2: heartbeat_interval is 150ms"), "{error}");
}

#[test]
fn values_out_of_range_are_refused_with_the_line_and_the_range() {
    for (text, line, range) in [
        ("[limits]\ncache_size = \"1KiB\"\n", 2, "from 8MiB to 1TiB"),
        ("[limits]\n\nmax_requests_in_flight = 0\n", 3, "from 1 to 1000000"),
        ("[limits]\nmax_clock_offset = \"2m\"\n", 2, "from 1ms to 1m"),
        ("[limits]\nsnapshot_log_bytes = 1000\n", 2, "from 1MiB to 1TiB"),
        ("[security]\npermissions_max_age = 4999\n", 2, "from 5s to 24h"),
        ("[raft]\nround_trip_max = 0\n", 2, "from 1ms to 10s"),
    ] {
        let error = refused(text);
        assert!(error.starts_with(&format!("node.toml, line {line}: ")), "{error}");
        assert!(error.contains(range), "{error}");
    }
}

#[test]
fn undiallable_addresses_are_rejected_with_the_line() {
    for (text, line) in [
        ("[node]\nlisten = \"0.0.0.0:7400\"\n", 2),
        ("[node]\n\nadvertise = \"0.0.0.0:7400\"\n", 3),
        ("[node]\njoin = [\"a:1\", \"b:0\"]\n", 2),
        ("[node]\nadvertise_from = { us = \"a:0\" }\n", 2),
    ] {
        let error = refused(text);
        assert!(error.starts_with(&format!("node.toml, line {line}: ")), "{error}");
        assert!(error.contains("dial"), "{error}");
    }
}

#[test]
fn a_free_port_may_be_listened_on_without_being_advertised() {
    let options = loaded(StartFlags::default(), "[node]\nlisten = \"127.0.0.1:0\"\n").unwrap();
    assert_eq!(options.settings.advertise, None);
}

#[test]
fn a_printed_configuration_gives_the_same_options() {
    let text = r#"
        [node]
        region = "eu"
        listen = "0.0.0.0:7400"
        advertise = "10.0.0.1:7400"
        advertise_from = { us = "203.0.113.1:7400", ap = "[2001:db8::1]:7400" }
        join = ["10.0.0.1:7400", "10.1.0.1:7400"]
        [security]
        certs = "/etc/latitude/certs"
        allow_plaintext = true
        [limits]
        free_space_floor = 0
        [log]
        level = "info,latitude_node=debug"
    "#;
    for text in ["", text] {
        let options = loaded(StartFlags::default(), text).unwrap();
        let printed = to_toml(&options);
        assert_eq!(loaded(StartFlags::default(), &printed), Ok(options), "{printed}");
    }
}

#[test]
fn the_memory_sizes_the_parts_that_are_not_set() {
    let parts = |text| {
        let options = loaded(StartFlags::default(), text).unwrap();
        format!("{} {}", options.settings.cache_size, options.settings.unfolded_bytes)
    };
    assert_eq!(parts("limits.memory = '512MiB'"), "32MiB 32MiB");
    assert_eq!(parts("limits.memory = '8GiB'"), "1952MiB 64MiB");
    assert_eq!(parts("limits = { memory = '512MiB', cache_size = '8MiB' }"), "8MiB 32MiB");
    assert!(refused("limits.memory = '1MiB'").contains("memory is 1MiB: it must be from 128MiB"));
}

#[test]
fn printed_defaults_are_comments_and_follow_a_later_join() {
    let printed = to_toml(&loaded(StartFlags::default(), "node.region = 'eu'").unwrap());
    let is_setting = |line: &&str| !line.is_empty() && !line.starts_with(['#', '[']);
    assert_eq!(printed.lines().filter(is_setting).collect::<Vec<_>>(), ["region = \"eu\""]);
    assert!(printed.contains("\n# round_trip_max = \"10ms\"\n"), "{printed}");
    let edited = printed.replace("# join = []", "join = ['a:1']");
    assert_eq!(
        loaded(StartFlags::default(), &edited).unwrap().settings.round_trip_max,
        Millis::new(300)
    );
}

#[test]
fn only_a_split_size_that_is_set_is_a_fixed_limit_even_after_printing() {
    let limit = |flags, text| {
        let options = loaded(flags, text).unwrap();
        let reloaded = loaded(StartFlags::default(), &to_toml(&options)).unwrap();
        assert_eq!(reloaded.thresholds(), options.thresholds());
        options.thresholds().size_limit(3, 3)
    };
    assert_eq!(limit(StartFlags::default(), ""), 16 << 30);
    let printed = to_toml(&loaded(StartFlags::default(), "").unwrap());
    assert!(printed.contains("A value that you set is fixed.\n# split_size = "), "{printed}");
    assert_eq!(limit(StartFlags::default(), "node.split_size = '512MiB'"), 512 << 20);
    let flag = Flags { split_size: Some("512MiB".parse().unwrap()), ..Default::default() };
    assert_eq!(limit(start_flags(flag), ""), 512 << 20);
}

#[test]
fn the_region_variable_ranks_below_the_file_and_the_store() {
    let flags = StartFlags { first_region: Some("us".parse().unwrap()), ..Default::default() };
    let options = loaded(flags.clone(), "").unwrap();
    assert_eq!((options.settings.region.as_str(), options.keeps_region), ("us", true));
    let options = loaded(flags, "node.region = 'eu'").unwrap();
    assert_eq!((options.settings.region.as_str(), options.keeps_region), ("eu", false));
}

#[test]
fn parts_that_exceed_the_memory_get_a_warning() {
    let warnings = |text| loaded(StartFlags::default(), text).unwrap().warnings.concat();
    assert_eq!(warnings("limits.memory = '128MiB'"), "");
    let warning = warnings("limits = { memory = '128MiB', cache_size = '4GiB' }");
    assert!(warning.contains("exceed --memory 128MiB"), "{warning}");
}

#[test]
fn lists_and_switches_are_read_from_flags() {
    use clap::{Args, FromArgMatches};

    let line = "start --join a:1,b:1 --join a:1 --advertise-from us=c:1 --advertise-from ap=d:1 \
                --certs certs --allow-plaintext --rebalance false";
    let command = StartFlags::augment_args(clap::Command::new("start"));
    let matches = command.try_get_matches_from(line.split_whitespace()).unwrap();
    let settings = load(StartFlags::from_arg_matches(&matches).unwrap(), None).unwrap().settings;
    assert_eq!(settings.join, ["a:1".parse().unwrap(), "b:1".parse().unwrap()]);
    assert_eq!(settings.advertise_from.len(), 2);
    assert_eq!(settings.certs, Some("certs".into()));
    assert!(settings.allow_plaintext && !settings.rebalance);
}
