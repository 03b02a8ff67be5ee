//! Logs slow requests with the time of each stage. A line has no key, value or error message.

use std::cmp::Reverse;
use std::time::Duration;

use latitude_rpc::pb::v1;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{Gateway, bulk};
use crate::auth::access::Principal;
use crate::host::events::EventKind;
use crate::host::metrics::CommandLabels;
use crate::host::stages::{Stage, Timeline};
use crate::kv::request::keyspace_of;

/// At most this many lines are logged in each window.
const LINES_MAX: u32 = 10;
const WINDOW: Duration = Duration::from_secs(10);
/// A rejected command may have names of any length.
const NAME_LEN_MAX: usize = 64;

#[derive(Default)]
pub(super) struct SlowLog(Mutex<RateLimit>);

#[derive(Default)]
struct RateLimit {
    window_began: Option<Instant>,
    lines: u32,
    /// The slow requests since the last line.
    skipped: u64,
}

/// A command in flight. If it is slow, it is logged when it ends, or when it is dropped because its caller has gone.
pub(super) struct Timed<'a> {
    gateway: &'a Gateway,
    principal: &'a Principal,
    pub(super) command: &'a mut v1::Command,
    pub(super) labels: CommandLabels,
    pub(super) timeline: Timeline,
    has_ended: bool,
}

impl Drop for Timed<'_> {
    fn drop(&mut self) {
        // Outside a runtime, the whole node is being dropped, and the clock is not that of the request.
        if !self.has_ended && tokio::runtime::Handle::try_current().is_ok() {
            bulk::count_command(&self.gateway.auth, self.principal, self.command, None);
            self.end(Instant::now(), Some("CANCELLED"));
        }
    }
}

impl<'a> Timed<'a> {
    pub(super) fn new(
        gateway: &'a Gateway,
        principal: &'a Principal,
        command: &'a mut v1::Command,
        timeline: Timeline,
    ) -> Self {
        // The command is cloned and forwarded, so it keeps no unchecked text.
        command.traceparent.truncate(parse_traceparent(&command.traceparent).map_or(0, str::len));
        Self {
            gateway,
            principal,
            labels: CommandLabels::of(command),
            command,
            timeline,
            has_ended: false,
        }
    }

    /// `error` is the name of a reason.
    pub(super) fn end(&mut self, now: Instant, error: Option<&str>) {
        self.has_ended = true;
        if now - self.timeline.arrived >= self.gateway.host.settings.slow_request.get() {
            self.record(error.map(str::to_owned));
        }
    }

    /// Counts a slow request, and logs it if the rate limit allows.
    #[cold]
    fn record(&mut self, error: Option<String>) {
        let Self { gateway, command, labels, timeline, .. } = self;
        let cluster = &gateway.auth.cluster;
        let host = &cluster.host;
        let spent = timeline.finish(&host.metrics.syncs);
        let mut longest_first = Stage::ALL;
        longest_first.sort_by_key(|stage| Reverse(spent[*stage as usize]));
        host.metrics.count_slow(longest_first[0], 1);
        let Some(skipped) = gateway.slow_log.0.lock().admit() else { return };

        // The event and the log line have the same fields.
        let ms = |stage: Stage| Some(spent[stage as usize].as_millis() as u64).filter(|ms| *ms > 0);
        let took_ms = spent.iter().sum::<Duration>().as_millis() as u64;
        let (operation, consistency) = (labels.operation, labels.level());
        let keyspace = printable(keyspace_of(command));
        let range = (timeline.range.0 != 0).then(|| timeline.range.to_string());
        let forwarded_to = timeline.forwarded_to.map(|node| node.to_string());
        let traceparent = Some(command.traceparent.clone()).filter(|text| !text.is_empty());
        let request_id = Some(printable(&command.request_id)).filter(|id| !id.is_empty());
        let skipped = (skipped > 0).then_some(skipped);
        tracing::warn!(
            node = cluster.node().ok().map(tracing::field::display),
            operation,
            consistency,
            keyspace,
            range,
            took_ms,
            queue_ms = ms(Stage::Queue),
            forward_ms = ms(Stage::Forward),
            dependency_ms = ms(Stage::Dependency),
            quorum_ms = ms(Stage::Quorum),
            sync_ms = ms(Stage::Sync),
            apply_ms = ms(Stage::Apply),
            disk_ms = ms(Stage::Disk),
            other_ms = ms(Stage::Other),
            forwarded_to,
            error,
            traceparent,
            request_id,
            skipped,
            "slow request"
        );
        let stages =
            longest_first.map(|stage| Some(format!(" {}_ms={}", stage.name(), ms(stage)?)));
        let details = [
            ("range", range),
            ("forwarded_to", forwarded_to),
            ("error", error),
            ("traceparent", traceparent),
            ("request_id", request_id),
            ("skipped", skipped.map(|count| count.to_string())),
        ];
        let details = details.map(|(name, value)| Some(format!(" {name}={}", value?)));
        let mut message = format!("{consistency} {operation} in {keyspace} took {took_ms} ms:");
        message.extend(stages.into_iter().chain(details).flatten());
        host.record_event(EventKind::Slow, message);
    }
}

impl RateLimit {
    /// If a line may be logged now, returns the number of lines that were skipped before it.
    fn admit(&mut self) -> Option<u64> {
        if self.window_began.is_none_or(|began| began.elapsed() >= WINDOW) {
            (self.window_began, self.lines) = (Some(Instant::now()), 0);
        }
        if self.lines == LINES_MAX {
            self.skipped += 1;
            return None;
        }
        self.lines += 1;
        Some(std::mem::take(&mut self.skipped))
    }
}

/// The start of a client's text, without control characters.
fn printable(text: &str) -> String {
    text[..text.floor_char_boundary(NAME_LEN_MAX)].escape_debug().to_string()
}

/// The four fields of a W3C `traceparent`, if it has their form. Later versions may append more.
fn parse_traceparent(text: &str) -> Option<&str> {
    let (known, rest) = text.split_at_checked(55)?;
    let is_valid = known.split('-').map(str::len).eq([2, 32, 16, 2])
        && known.bytes().all(|byte| byte == b'-' || byte.is_ascii_hexdigit())
        && (rest.is_empty() || rest.starts_with('-'));
    is_valid.then_some(known)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_first_line_after_a_flood_counts_the_skipped_ones() {
        let mut limit = RateLimit::default();
        assert_eq!((0..25).filter_map(|_| limit.admit()).collect::<Vec<_>>(), [0; 10]);
        tokio::time::advance(WINDOW).await;
        assert_eq!([limit.admit(), limit.admit()], [Some(15), Some(0)]);
    }

    #[test]
    fn a_client_cannot_put_long_text_or_control_characters_in_the_log() {
        let valid = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
        assert_eq!(parse_traceparent(valid), Some(valid));
        assert_eq!(parse_traceparent(&format!("{valid}-more")), Some(valid));
        for text in [String::new(), "é".repeat(40), valid.replace('4', "\n"), format!("{valid}0")]
        {
            assert_eq!(parse_traceparent(&text), None, "{text}");
        }
        assert_eq!(printable(&format!("\n{}", "é".repeat(99))), format!("\\n{}", "é".repeat(31)));
    }
}
