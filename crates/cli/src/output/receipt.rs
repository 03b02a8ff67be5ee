//! Prints receipts, and the replies that carry them.

use std::time::Duration;

use bytes::Bytes;
use latitude_client::{Answer, Receipt, Stages};
use latitude_types::WriteTime;
use serde_json::{Map, Value as Json, json};

use super::value::write_json;
use super::{Format, Output};
use crate::failure::Failure;
use crate::flags::data::{DataArgs, key_form};
use crate::flags::receipt::ReceiptArg;
use crate::text::{date, to_base64};

/// The stages for the receipts of one command. An [`Answer`] has no field for them.
#[derive(Clone, Default)]
pub(crate) struct ReceiptStages {
    source: Stages,
    latest: Vec<(&'static str, Duration)>,
}

impl ReceiptStages {
    pub(crate) fn new(source: &Stages) -> Self {
        // An earlier command of the shell may have failed before its receipt.
        source.take();
        Self { source: source.clone(), latest: Vec::new() }
    }

    /// The stages since the last receipt, or those of the last receipt if both belong to one request.
    pub(crate) fn latest(&mut self) -> &[(&'static str, Duration)] {
        let spent = self.source.take();
        if !spent.is_empty() {
            self.latest = spent;
        }
        &self.latest
    }
}

pub(crate) fn print_written(
    key: &Bytes,
    answer: &Answer<WriteTime>,
    alone: bool,
    args: &DataArgs,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let form = key_form(args);
    match output.format() {
        Format::Json => {
            let written = write_json(form, key, answer.value);
            print_json(written, answer, args.receipt.is_wanted(), output)?;
        }
        Format::Text => {
            if alone {
                output.line(&answer.value.to_string())?;
            } else {
                output.line(&format!("{}\t{}", form.line(key), answer.value))?;
            }
            print_receipt(answer, args.receipt, output)?;
        }
    }
    Ok(())
}

pub(crate) fn print_json<T>(
    mut object: Json,
    answer: &Answer<T>,
    receipt: bool,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    if receipt {
        object["receipt"] = full_receipt(answer, output.stages.latest()).1;
    }
    Ok(output.json(&object)?)
}

/// Prints a receipt as text on stderr.
pub(crate) fn print_receipt<T>(
    answer: &Answer<T>,
    receipt: ReceiptArg,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    match receipt {
        ReceiptArg::None => {}
        ReceiptArg::Short => output.error_line(&receipt_line(answer))?,
        ReceiptArg::Full => {
            let (block, _) = full_receipt(answer, output.stages.latest());
            output.error_line(&block)?;
        }
    }
    Ok(())
}

/// The full receipt, as an aligned block and as JSON.
pub fn full_receipt<T>(answer: &Answer<T>, stages: &[(&str, Duration)]) -> (String, Json) {
    let mut block = String::new();
    let mut object = Map::new();
    for (name, text, json) in receipt_fields(answer, stages) {
        // JSON has the unit in the key, and text has it after the number.
        let label = name.trim_end_matches("_us").trim_end_matches("_ms").replace('_', " ");
        block += &format!("{label:<15} {text}\n");
        // These fields repeat for each origin, and their own key has only the last one.
        if matches!(name, "unfolded" | "capped")
            && let Json::Array(all) = object.entry(format!("{name}_all")).or_insert(json!([]))
        {
            all.push(json.clone());
        }
        object.insert(name.to_string(), json);
    }
    block.truncate(block.trim_end().len());
    (block, Json::Object(object))
}

/// The one-line receipt: the level, the serving node, and the staleness of a read or the durable replicas of
/// a write.
fn receipt_line<T>(answer: &Answer<T>) -> String {
    let Some(receipt) = &answer.receipt else { return "the node returned no receipt".to_string() };
    let level = match (receipt.level_given, receipt.level_asked) {
        (Some(given), Some(asked)) if given != asked => format!("{given} instead of {asked}"),
        (Some(given), _) => given.to_string(),
        (None, _) => "unknown level".to_string(),
    };
    let is_write = receipt.duplicate.is_some();
    let how = match receipt.staleness {
        _ if is_write => {
            let nodes: Vec<String> = receipt.durable_on.iter().map(ToString::to_string).collect();
            format!("on disk at {}", nodes.join(", "))
        }
        Some(Duration::ZERO) => "up to date".to_string(),
        Some(staleness) if staleness.as_secs() >= 10 => {
            format!("at most {} s old", staleness.as_secs() + 1)
        }
        Some(staleness) => format!("at most {} ms old", staleness.as_millis()),
        None => "staleness unknown".to_string(),
    };
    let not_closed = if receipt.not_closed { ", not closed" } else { "" };
    let superseded = if receipt.superseded { ", superseded" } else { "" };
    format!("{level} from {} ({}), {how}{not_closed}{superseded}", receipt.node, receipt.region)
}

/// The fields of a receipt: JSON key, text value and JSON value.
fn receipt_fields<T>(
    answer: &Answer<T>,
    stages: &[(&str, Duration)],
) -> Vec<(&'static str, String, Json)> {
    const NOT_CLOSED: &str = "yes: the result may show a write without its dependencies";
    let mut fields = Vec::new();
    let mut add = |name, text: String, json| fields.push((name, text, json));
    let ms = |duration: Duration| {
        let ms = duration.as_micros() as f64 / 1000.0;
        (format!("{ms:.3} ms"), json!(duration.as_micros() as u64))
    };
    if let Some(receipt) = &answer.receipt {
        let Receipt { node, region, range, epoch, keyspace, .. } = receipt;
        let name = |level: Option<latitude_types::Level>| level.map(latitude_types::Level::name);
        let (given, asked) = (name(receipt.level_given), name(receipt.level_asked));
        add("level_asked", asked.unwrap_or("not reported").to_string(), json!(asked));
        add("level_given", given.unwrap_or("not reported").to_string(), json!(given));
        if let Some(why) = &receipt.fallback {
            add("fallback", why.clone(), json!(why));
        }
        add("node", node.to_string(), json!(node.0));
        add("region", region.clone(), json!(region));
        if let Some(role) = receipt.role {
            add("role", role.to_string(), json!(role.to_string()));
        }
        add("range", range.to_string(), json!(range.0));
        add("epoch", epoch.to_string(), json!(epoch.0));
        add("keyspace", keyspace.to_string(), json!(keyspace.0));
        if let Some(version) = receipt.version {
            add("version", version.to_string(), json!(version.to_string()));
        }
        if let Some((term, index)) = receipt.log {
            let text = format!("term {term}, index {index}");
            add("log", text, json!({ "term": term, "index": index }));
        }
        if let Some(closed) = receipt.closed {
            add("closed", closed.to_string(), json!(closed.to_string()));
        }
        if let Some(as_of) = receipt.as_of {
            add("as_of", as_of.to_string(), json!(as_of.to_string()));
            let date = date(as_of.unix_ms());
            add("as_of_utc", date.clone(), json!(date));
        }
        if let Some(proof) = receipt.proof {
            add("proof", proof.to_string(), json!(proof.to_string()));
        }
        if let Some(duplicate) = receipt.duplicate {
            add("duplicate", duplicate.to_string(), json!(duplicate.to_string()));
            add("retry_safe", yes_or_no(receipt.retry_safe), json!(receipt.retry_safe));
        }
        if !receipt.durable_on.is_empty() {
            let nodes: Vec<String> = receipt.durable_on.iter().map(ToString::to_string).collect();
            add("durable_on", nodes.join(", "), json!(receipt.durable_on));
        }
        if receipt.superseded {
            let text = "yes: a write with a later timestamp already exists, and remains in effect";
            add("superseded", text.to_string(), json!(true));
        }
        for of in &receipt.unfolded {
            let text = format!("{} from {}, the latest at {}", of.count, of.node, of.highest);
            let json =
                json!({ "node": of.node, "count": of.count, "highest": of.highest.to_string() });
            add("unfolded", text, json);
        }
        for (node, last) in &receipt.capped {
            let text = format!("{node} accepted no local writes in this range after {last}");
            add("capped", text, json!({ "node": node, "last": last.to_string() }));
        }
        // Only a full receipt has a proof. Of the remaining fields, a short one has only `not_closed`.
        if receipt.proof.is_some() {
            let staleness = receipt.staleness.map(|staleness| staleness.as_millis() as u64);
            let text = staleness.map_or("unknown".to_string(), |ms| format!("at most {ms} ms"));
            add("staleness_ms", text, json!(staleness));
            add("covers_session", yes_or_no(receipt.covers_session), json!(receipt.covers_session));
            let text = if receipt.not_closed { NOT_CLOSED } else { "no" };
            add("not_closed", text.to_string(), json!(receipt.not_closed));
            let (text, us) = ms(receipt.server_time);
            add("server_us", text, us);
        } else if receipt.not_closed {
            add("not_closed", NOT_CLOSED.to_string(), json!(true));
        }
    }
    if !stages.is_empty() {
        let texts: Vec<_> =
            stages.iter().map(|(name, time)| format!("{name} {}", ms(*time).0)).collect();
        let json: Json = stages.iter().map(|(name, time)| (*name, ms(*time).1)).collect();
        add("stages_us", texts.join(", "), json);
    }
    if !answer.token.is_empty() {
        let token = to_base64(&answer.token);
        add("token", token.clone(), json!(token));
    }
    add("attempts", answer.attempts.to_string(), json!(answer.attempts));
    let (text, us) = ms(answer.latency);
    add("latency_us", text, us);
    fields
}

pub(crate) fn yes_or_no(yes: bool) -> String {
    if yes { "yes" } else { "no" }.to_string()
}

#[cfg(test)]
mod tests {
    use latitude_client::{Duplicate, Proof, Role};
    use latitude_rpc::pb::v1;
    use latitude_rpc::{FromWire, ToWire};
    use latitude_types::{Epoch, KeyspaceId, Level, NodeId, RangeId, Timestamp};

    use super::*;

    const STAGES: [(&str, Duration); 2] =
        [("queue", Duration::from_micros(250)), ("sync", Duration::from_millis(1))];
    use crate::output::value::tests::version;

    fn answer() -> Answer<()> {
        let receipt = Receipt {
            level_asked: Some(Level::Strict),
            level_given: Some(Level::Strict),
            fallback: None,
            node: NodeId(2),
            region: "eu".to_string(),
            role: Some(Role::Leader),
            range: RangeId(7),
            epoch: Epoch(2),
            keyspace: KeyspaceId(16),
            version: Some(version()),
            log: Some((3, 77)),
            as_of: Some(Timestamp::from_ms(70)),
            closed: None,
            proof: Some(Proof::Committed),
            duplicate: Some(Duplicate::No),
            durable_on: vec![NodeId(1), NodeId(2)],
            retry_safe: true,
            staleness: Some(Duration::ZERO),
            covers_session: true,
            not_closed: false,
            superseded: false,
            unfolded: vec![],
            capped: vec![],
            server_time: Duration::from_micros(1_250),
        };
        let latency = Duration::from_micros(90_500);
        let token = Bytes::from_static(b"a token");
        Answer { value: (), receipt: Some(receipt), token, attempts: 1, latency }
    }

    #[test]
    fn a_text_receipt_is_an_aligned_block() {
        let (block, _) = full_receipt(&answer(), &STAGES);
        assert_eq!(
            block,
            "\
level asked     strict
level given     strict
node            n2
region          eu
role            leader
range           r7
epoch           e2
keyspace        k16
version         70.0@n1#3
log             term 3, index 77
as of           70.0
as of utc       2024-01-01T00:00:00.070Z
proof           committed
duplicate       no
retry safe      yes
durable on      n1, n2
staleness       at most 0 ms
covers session  yes
not closed      no
server          1.250 ms
stages          queue 0.250 ms, sync 1.000 ms
token           YSB0b2tlbg==
attempts        1
latency         90.500 ms"
        );
    }

    #[test]
    fn a_short_receipt_has_level_node_and_staleness() {
        let mut answer = answer();
        assert_eq!(receipt_line(&answer), "strict from n2 (eu), on disk at n1, n2");
        let mut line = |given, staleness| {
            let receipt = answer.receipt.as_mut().unwrap();
            (receipt.duplicate, receipt.level_given) = (None, Some(given));
            receipt.staleness = staleness;
            receipt_line(&answer)
        };
        assert_eq!(line(Level::Strict, Some(Duration::ZERO)), "strict from n2 (eu), up to date");
        let gave_way = line(Level::Sequential, Some(Duration::from_millis(120)));
        assert_eq!(gave_way, "sequential instead of strict from n2 (eu), at most 120 ms old");
        let long = line(Level::Strict, Some(Duration::from_millis(61_001)));
        assert_eq!(long, "strict from n2 (eu), at most 62 s old");
        assert!(line(Level::Strict, None).ends_with("staleness unknown"));
    }

    #[test]
    fn a_short_receipt_shows_that_a_remove_has_left_an_element() {
        let mut answer = answer();
        answer.receipt.as_mut().unwrap().superseded = true;
        assert_eq!(receipt_line(&answer), "strict from n2 (eu), on disk at n1, n2, superseded");
    }

    #[test]
    fn a_json_receipt_keeps_numbers_as_numbers() {
        let (_, json) = full_receipt(&answer(), &[]);
        assert_eq!(json["node"], 2);
        assert_eq!(json["durable_on"], json!([1, 2]));
        assert_eq!(json["latency_us"], 90_500);
        assert_eq!(json["log"], json!({ "term": 3, "index": 77 }));
    }

    #[test]
    fn http_shows_the_same_server_fields() {
        // Without defaults, so that a new field must be added here.
        let wire = v1::Receipt {
            level_asked: v1::Level::Strict.into(),
            level_given: v1::Level::Causal.into(),
            node: 2,
            region: "eu".into(),
            role: v1::Role::Follower.into(),
            range_id: 7,
            range_epoch: 3,
            keyspace_id: 16,
            version: Some(version().to_wire()),
            log: Some(v1::LogPosition { term: 4, index: 77 }),
            as_of: 70,
            proof: v1::Proof::ClosedTime.into(),
            duplicate: v1::Duplicate::Yes.into(),
            durable_on: vec![1, 2],
            retry_safe: true,
            staleness_ms: Some(5),
            covers_session: true,
            not_closed: true,
            server_us: 1_250,
            fallback_reason: "NO_QUORUM".into(),
            closed: 80,
            unfolded: [1, 3].map(|node| v1::Unfolded { node, count: 6, highest: 90 }).into(),
            capped: [4, 5].map(|node| v1::Capped { node, last: 60 }).into(),
            superseded: true,
            changed: 50,
            stages: Some(Box::new(v1::Stages {
                queue_us: 250,
                sync_us: 1_000,
                ..Default::default()
            })),
        };
        let http = latitude_http::receipt(&wire);
        let (_, mut cli) =
            full_receipt(&Answer { receipt: Receipt::from_wire(wire).ok(), ..answer() }, &STAGES);
        let fields = cli.as_object_mut().unwrap();
        for name in ["as_of_utc", "token", "attempts", "latency_us"] {
            fields.remove(name).unwrap();
        }
        for name in ["unfolded", "capped"] {
            let all = fields.remove(&format!("{name}_all")).unwrap();
            assert_eq!(fields[name], all[1]);
            fields[name] = all;
        }
        assert_eq!(cli, http);
    }

    #[test]
    fn attempts_and_latency_are_shown_without_a_receipt() {
        let answer = Answer { receipt: None, token: Bytes::new(), ..answer() };
        let (block, _) = full_receipt(&answer, &[]);
        assert_eq!(block, "attempts        1\nlatency         90.500 ms");
    }
}
