//! Checks that bounds cannot express: mostly those that relate several settings.
//!
//! ```text
//!   heartbeat_interval   ≥ 2 × round_trip_max        the interval is also the deadline for the reply
//!   election_timeout_min ≥ 4 × heartbeat_interval    three lost heartbeats cause no election
//!   election_timeout_max > election_timeout_min      two candidates seldom start at the same time
//! ```
//!
//! With a shorter interval no heartbeat would be answered in time, and an idle leader would hold no lease.

use latitude_cli::address::Address;
use latitude_cli::units::Millis;

use super::file::ConfigError;
use super::sources::Sources;
use super::table::Settings;

pub(super) fn check(settings: &Settings, sources: &Sources<'_>) -> Result<(), ConfigError> {
    check_addresses(settings, sources)?;
    check_security(settings, sources)?;
    check_raft_timeouts(settings, sources)
}

/// Warnings about settings that are allowed but probably unintended.
pub(super) fn warnings(settings: &Settings) -> Vec<String> {
    let Settings { memory, cache_size, unfolded_bytes, .. } = settings;
    let mut warnings = Vec::new();
    if cache_size.0 + unfolded_bytes.0 > memory.0 {
        warnings.push(format!(
            "--cache-size {cache_size} and --unfolded-bytes {unfolded_bytes} exceed --memory {memory}: the node may use more than its budget"
        ));
    }
    warnings
}

fn check_addresses(settings: &Settings, sources: &Sources<'_>) -> Result<(), ConfigError> {
    const UNDIALLABLE: &str = "which cannot be dialled: name a host and a port";
    let Settings { join, advertise_from, advertise, listen, .. } = settings;
    if let Some(address) = join.iter().find(|address| !address.can_be_dialled()) {
        return Err(sources.error("join", format!("names {address}, {UNDIALLABLE}")));
    }
    for (region, address) in advertise_from {
        if !address.can_be_dialled() {
            let message = format!("gives region {region} the address {address}, {UNDIALLABLE}");
            return Err(sources.error("advertise_from", message));
        }
    }
    match advertise {
        Some(address) if !address.can_be_dialled() => {
            Err(sources.error("advertise", format!("is {address}, {UNDIALLABLE}")))
        }
        None if listen.is_wildcard() => {
            let message = format!(
                "is {listen}, which no other machine can dial: set --advertise to the address of this node{}",
                if lacks_protection(settings) { ", and --certs to protect its data" } else { "" }
            );
            Err(sources.error("listen", message))
        }
        _ => Ok(()),
    }
}

/// Whether other machines could use the node without a login, although the operator has not allowed that.
fn lacks_protection(settings: &Settings) -> bool {
    settings.certs.is_none() && !settings.insecure && !settings.listen.is_loopback()
}

fn check_security(settings: &Settings, sources: &Sources<'_>) -> Result<(), ConfigError> {
    let is_name = |name: &str| format!("{name}:1").parse::<Address>().is_ok();
    if let Some(name) = settings.http_host.iter().find(|name| !is_name(name)) {
        let message = format!("{name:?} is not a host name: omit the scheme and the port");
        return Err(sources.error("http_host", message));
    }
    if settings.allow_plaintext && settings.certs.is_none() {
        let message = "has no effect without certs: without them no connection is encrypted";
        return Err(sources.error("allow_plaintext", message));
    }
    if lacks_protection(settings) {
        let message = format!(
            "is {}, which is not a loopback address, and the node has no certificates, so every client that reaches it could read and change all data: set --certs, or in a trusted network --insecure (LATITUDE_INSECURE=true)",
            settings.listen
        );
        return Err(sources.error("listen", message));
    }
    if settings.node_cert_name.is_empty() {
        let message = "is empty: any certificate without a name would be accepted as a node";
        return Err(sources.error("node_cert_name", message));
    }
    Ok(())
}

fn check_raft_timeouts(settings: &Settings, sources: &Sources<'_>) -> Result<(), ConfigError> {
    let (round_trip, heartbeat) = (settings.round_trip_max, settings.heartbeat_interval);
    let (min, max) = (settings.election_timeout_min, settings.election_timeout_max);
    if heartbeat < round_trip.times(2) {
        let filled_in = if sources.is_set("round_trip_max") { "" } else { " by default" };
        let message = format!(
            "is {heartbeat}, less than twice round_trip_max ({round_trip}{filled_in}), so heartbeats would not be answered in time: make it at least {}, or lower round_trip_max",
            round_trip.times(2)
        );
        return Err(sources.error("heartbeat_interval", message));
    }
    if min < heartbeat.times(4) {
        let message = format!(
            "is {min}, less than four times heartbeat_interval ({heartbeat}): make it at least {}",
            heartbeat.times(4)
        );
        return Err(sources.error("election_timeout_min", message));
    }
    if max <= min {
        let message = format!(
            "is {max}, not above election_timeout_min ({min}): make it larger, so that candidates seldom start an election at the same time"
        );
        return Err(sources.error("election_timeout_max", message));
    }
    if max > Millis::MAX {
        // Only a derived value can be this large. A file could not hold it.
        let (name, value) = match sources.is_set("election_timeout_min") {
            true => ("election_timeout_min", min),
            false => ("heartbeat_interval", heartbeat),
        };
        let message = format!(
            "is {value}, which gives an election_timeout_max of {max}: the longest is {}",
            Millis::MAX
        );
        return Err(sources.error(name, message));
    }
    Ok(())
}
