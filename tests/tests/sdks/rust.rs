//! The adapter of the Rust SDK. It runs as tasks of the test, because the test already links the SDK.

mod everyday;
mod transactions;

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use latitude_client::{
    AddOutcome, Answer, Entry, EntryValue, Error, Event, Expected, Guard, Keyspace, Number,
    Observer, Operation, Outcome, Rate, Reason, Reduce, Result, Scan, Session, TypedValue, Url,
    Watch, WriteTime,
};
use latitude_types::Writer;
use serde_json::{Value, json};
use tokio::time::timeout;

/// A watch, its unread events, and whether it has caught up.
type Watching = (Watch, VecDeque<Value>, bool);

#[derive(Default)]
struct Named {
    sessions: BTreeMap<String, Result<Session>>,
    watches: BTreeMap<String, Watching>,
    guards: BTreeMap<String, Guard>,
    observers: BTreeMap<String, Observer>,
    /// The timeout of `connect`, which limits each request for a lock.
    timeout: Duration,
}

#[derive(Clone)]
pub(super) struct Rust {
    root: Keyspace,
    named: Arc<Mutex<Named>>,
}

impl Rust {
    pub(super) fn new(url: &str) -> Result<Self> {
        Ok(Self { root: url.parse::<Url>()?.open()?, named: Arc::default() })
    }

    pub(super) async fn answer(self, call: Value) -> Value {
        Box::pin(self.perform(&call)).await.unwrap_or_else(|error| {
            let (message, mut result) = (error.to_string(), failure(error));
            if call["op"] == "connect" {
                result["message"] = message.into();
            }
            result
        })
    }

    fn named(&self) -> std::sync::MutexGuard<'_, Named> {
        self.named.lock().expect("no call panics")
    }

    /// The handle with the options of a call, and its session.
    fn handle(&self, call: &Value) -> Result<(Keyspace, Session)> {
        let client = self.root.client();
        let session = match call["session"].as_str() {
            Some(name) => self.named().sessions[name].clone()?,
            None => client.session().expect("a client has a session").clone(),
        };
        let keys = client.keyspace(call["keyspace"].as_str().unwrap_or(self.root.name()));
        let mut keys = keys.with_session(session.clone()).with_timeout(Duration::from_secs(60));
        let level =
            |name: &Value| text(name).parse().map_err(|_| Error::new(Reason::ArgumentInvalid, ""));
        if !call["level"].is_null() {
            keys = keys.with_level(level(&call["level"])?);
        }
        if call["op"] != "next" && !call["timeout"].is_null() {
            keys = keys.with_timeout(seconds(&call["timeout"]));
        }
        if let Some(ttl) = call.get("ttl").or(call["handle"].get("ttl")) {
            keys = keys.with_ttl(seconds(ttl));
        }
        Ok((
            keys.with_accept(list(&call["accept"]).iter().map(level).collect::<Result<Vec<_>>>()?),
            session,
        ))
    }

    async fn perform(&self, call: &Value) -> Result<Value> {
        let (op, args, name) = (text(&call["op"]), &call["args"], text(&call["name"]).to_owned());
        let key = text(&args[0]);
        if op == "session" {
            let session = if key.is_empty() { Ok(Session::new()) } else { key.parse() };
            self.named().sessions.insert(text(&call["session"]).into(), session);
            return Ok(Value::Null);
        }
        let (keys, session) = self.handle(call)?;
        if let Some(result) = Box::pin(everyday::perform(&keys, call)).await? {
            return Ok(result);
        }
        Ok(match op {
            "connect" => {
                self.named().timeout = seconds(&call["timeout"]);
                keys.client().cluster().await.map(|_| Value::Null)?
            }
            "token" => json!(session.token()),
            "join" => {
                list(args).iter().try_for_each(|token| session.join(&text(token).parse()?))?;
                Value::Null
            }
            "get" => with_receipt(keys.get_state(key).await?.map(|state| {
                let mut found = content(&state.held.value, state.held.version);
                found["expires"] = json!(state.expiry.is_some());
                found
            })),
            "get_many" => {
                let answer = keys.get_states(list(&args[0]).iter().map(text)).await?;
                let rows = answer.value.iter().map(|state| {
                    let mut row = content(&state.held.value, state.held.version);
                    row["receipt"] = receipt(&answer);
                    row
                });
                rows.collect()
            }
            "scan" => {
                let answer = keys.scan_entries(scan(key, call)).await?;
                let page = &answer.value;
                let mut rows: Vec<_> = page.entries.iter().map(entry).collect();
                for row in &mut rows {
                    row["snapshot"] = json!(page.snapshot);
                    row["receipt"] = receipt(&answer);
                }
                rows.into()
            }
            "count" => json!(keys.count(scan(key, call)).await?.value),
            "aggregate" => {
                let top = call["top"].as_u64().unwrap_or(0) as u32;
                let mut reduce = Reduce::count().top(top, text(&call["top_by"]));
                reduce = call["sum"].as_str().into_iter().fold(reduce, Reduce::sum);
                reduce = call["min"].as_str().into_iter().fold(reduce, Reduce::min);
                reduce = call["max"].as_str().into_iter().fold(reduce, Reduce::max);
                let answer = keys.aggregate(scan(key, call), reduce).await?;
                let all = &answer.value;
                let number =
                    |of: Number| of.to_string().parse::<Value>().expect("a number is JSON");
                let top: Vec<_> =
                    all.top.iter().map(|(key, of)| json!([utf8(key), number(*of)])).collect();
                let (sum, min, max) = (number(all.sum), all.min.map(number), all.max.map(number));
                json!({
                    "count": all.count, "sum": sum, "min": min, "max": max, "top": top, "snapshot": all.snapshot,
                    "skipped": all.skipped, "incomparable": all.incomparable, "warnings": all.warnings,
                    "not_closed": receipt(&answer)["not_closed"],
                })
            }
            "update" => {
                let append = |old: Option<&[u8]>| {
                    Some([old.unwrap_or_default(), args[1].as_str()?.as_bytes()].concat().into())
                };
                json!(keys.update(key, append).await?.value.as_deref().map(utf8))
            }
            "batch" => keys
                .batch(list(&args[0]).iter().map(listed).collect())
                .await
                .into_iter()
                .map(outcome)
                .collect(),
            "transact" => {
                let answer = keys.transact(transactions::part(&args[0], &args[1])).await?;
                transactions::outcome(answer.value.into())
            }
            "commit" => transactions::commit(&keys, list(args)).await?,
            "transaction" => Box::pin(transactions::transaction(&keys, list(args))).await,
            "read" => Box::pin(transactions::read(&keys, list(args))).await,
            "take" => {
                let (count, per) = (args[1].as_u64().unwrap_or(0), args[2].as_u64().unwrap_or(1));
                let rate = Rate::new(count, Duration::from_secs(per), count)?;
                json!({"allowed": keys.take_tokens(key, rate, 1).await?.is_allowed()})
            }
            "watch" | "watch_key" => {
                let mut watch = if op == "watch" { keys.watch(key) } else { keys.watch_key(key) };
                if let Some(position) = call["position"].as_str() {
                    watch = watch.from(position.parse()?);
                }
                let is_initial = call["initial"] == true;
                let watch = if is_initial { watch.initial() } else { watch }.await?;
                self.named().watches.insert(name, (watch, VecDeque::new(), !is_initial));
                Value::Null
            }
            "next" => {
                let mut watching = self.named().watches.remove(&name).expect("the watch exists");
                let event = timeout(seconds(&call["timeout"]), next(&mut watching)).await;
                self.named().watches.insert(name, watching);
                event.unwrap_or(Ok(Value::Null))?
            }
            "position" => json!(self.named().watches[&name].0.position().to_string()),
            "lock" | "try_lock" => {
                let (locks, ttl) = (
                    keys.client().locks().with_timeout(self.named().timeout),
                    Duration::from_secs(call["ttl"].as_u64().unwrap_or(10)),
                );
                let guard = match op {
                    "lock" => {
                        let campaign = locks.campaign(key, bytes(&call["value"]), ttl);
                        let guard = timeout(seconds(&call["wait"]), campaign).await;
                        Some(guard.map_err(|_| Error::new(Reason::DeadlineExceeded, ""))??)
                    }
                    _ => locks.try_lock(key, ttl).await?,
                };
                let fence = json!(guard.as_ref().map(Guard::fence));
                self.named().guards.extend(guard.map(|guard| (name, guard)));
                fence
            }
            "observe" => {
                let observer = keys.client().locks().observe(key).await?;
                self.named().observers.insert(name, observer);
                Value::Null
            }
            "leader" => {
                let mut observer =
                    self.named().observers.remove(&name).expect("the observer exists");
                let leader = observer.next().await;
                self.named().observers.insert(name, observer);
                leader?.map_or(
                    Value::Null,
                    |leader| json!({"value": utf8(&leader.value), "fence": leader.fence}),
                )
            }
            "held" => json!(self.named().guards[&name].is_held()),
            "release" => {
                let guard = self.named().guards.remove(&name).expect("the lock was taken");
                guard.release().await.map(|()| Value::Null)?
            }
            _ => outcome(keys.batch(vec![operation(op, list(args), call)]).await.remove(0)),
        })
    }
}

async fn next((watch, events, is_caught_up): &mut Watching) -> Result<Value> {
    loop {
        if let Some(event) = events.pop_front() {
            return Ok(event);
        }
        let changes = watch.next().await?;
        for event in changes.events {
            let (kind, mut found) = match event {
                Event::Put { entry: put, .. } => ("put", entry(&put)),
                Event::Delete { key, .. } => ("delete", json!({"key": utf8(&key), "value": null})),
                _ => ("reset", json!({})),
            };
            found["kind"] = json!(kind);
            events.push_back(found);
        }
        if changes.caught_up && !std::mem::replace(is_caught_up, true) {
            events.push_back(json!({"kind": "caught_up"}));
        }
    }
}

fn operation(op: &str, args: &[Value], options: &Value) -> Operation {
    let (key, arg) = (text(&args[0]), |at: usize| bytes(&args[at]));
    match op {
        "get" => Operation::get(key),
        "put" if let Some(context) = options["context"].as_str() => {
            let byte = |at| {
                u8::from_str_radix(&context[at..at + 2], 16).expect("a context is hexadecimal")
            };
            Operation::put_sibling(key, arg(1), (0..context.len()).step_by(2).map(byte).collect())
        }
        "put" => Operation::put(key, arg(1)),
        "delete" => Operation::delete(key),
        "put_if_absent" => Operation::compare_and_set(key, Expected::Absent, Some(arg(1))),
        "compare_and_set" => Operation::compare_and_set(
            key,
            Expected::Value(arg(1)),
            args[2].as_str().map(|_| arg(2)),
        ),
        "add" => match (args[1].as_i64().unwrap_or(0), options["least"].as_i64()) {
            (amount, None) => Operation::add(key, amount),
            (amount, least) => Operation::add_within(key, amount, least, None),
        },
        "reset" => Operation::reset(key),
        "set_add" => Operation::set_add(key, arg(1)),
        "set_remove" => Operation::set_remove(key, arg(1)),
        "map_put" => Operation::map_put(key, arg(1), arg(2)),
        "map_remove" => Operation::map_remove(key, arg(1)),
        "enable" => Operation::enable(key),
        "disable" => Operation::disable(key),
        _ => panic!("the adapter has no operation {op}"),
    }
}

/// An operation of a batch or a transaction.
fn listed(words: &Value) -> Operation {
    operation(text(&words[0]), &list(words)[1..], &words[3])
}

fn scan(prefix: &str, call: &Value) -> Scan {
    let scan = match call["start"].as_str() {
        Some(start) => Scan::span(start, text(&call["end"])),
        None => Scan::prefix(prefix),
    };
    let scan = if call["reverse"] == true { scan.reverse() } else { scan };
    let scan = if call["keys_only"] == true { scan.keys_only() } else { scan };
    let scan = if call["snapshot"] == true { scan.snapshot() } else { scan };
    let scan = call["after"].as_str().into_iter().fold(scan, Scan::after);
    let scan = call["limit"].as_u64().map(|rows| rows as usize).into_iter().fold(scan, Scan::limit);
    list(&call["where"]).iter().map(text).fold(scan, Scan::filter)
}

fn outcome(result: Result<Answer<Outcome>>) -> Value {
    let describe = |outcome| match outcome {
        Outcome::Written(at) => json!({"applied": true, "version": version(at)}),
        Outcome::Compared(compared) => json!({"applied": compared.is_applied()}),
        Outcome::Added(AddOutcome::Applied(added)) => json!({"applied": true, "sum": added.sum}),
        Outcome::Added(AddOutcome::OutOfBounds { found }) => {
            json!({"applied": false, "sum": found})
        }
        Outcome::Got(found) => json!({"exists": found.is_some()}),
        Outcome::GotTyped(held) => content(&held.value, held.version),
    };
    result.map_or_else(failure, |answer| with_receipt(answer.map(describe)))
}

fn with_receipt(mut answer: Answer<Value>) -> Value {
    answer.value["receipt"] = receipt(&answer);
    answer.value
}

fn receipt<T>(answer: &Answer<T>) -> Value {
    let receipt = answer.receipt.as_ref();
    json!({
        "level": receipt.and_then(|receipt| receipt.level_given).map(|level| level.name()),
        "not_closed": receipt.map(|receipt| receipt.not_closed),
        "superseded": receipt.map(|receipt| receipt.superseded),
    })
}

fn entry(entry: &Entry) -> Value {
    let mut found = match &entry.value {
        EntryValue::Typed(typed) => content(typed, Some(entry.version)),
        _ => content(&TypedValue::Register(entry.bytes().cloned()), Some(entry.version)),
    };
    found["key"] = json!(utf8(&entry.key));
    found
}

fn content(value: &TypedValue, at: Option<WriteTime>) -> Value {
    let mut found = json!({"value": null, "exists": at.is_some(), "version": at.map(version)});
    let (name, content) = match value {
        TypedValue::Register(bytes) => ("value", json!(bytes.as_deref().map(utf8))),
        TypedValue::Counter(sum) => ("counter", json!(sum)),
        TypedValue::Set(elements) => ("elements", elements.iter().map(|it| utf8(it)).collect()),
        TypedValue::Map(fields) => {
            ("fields", fields.iter().map(|(name, of)| (utf8(name), utf8(of))).collect())
        }
        TypedValue::Flag(on) => ("flag", json!(on)),
        TypedValue::Siblings(all) => {
            found["context"] =
                json!(all.context.iter().map(|byte| format!("{byte:02x}")).collect::<String>());
            ("siblings", all.values.iter().map(|it| utf8(&it.value)).collect())
        }
    };
    found[name] = content;
    found
}

fn version(of: WriteTime) -> Value {
    match of.writer {
        Writer::Node(node) => json!([of.time.0, 1, node.0, of.sequence]),
        Writer::Client(client) => {
            let id = u128::from_be_bytes(client.0);
            json!([of.time.0, 0, (id >> 64) as u64, id as u64, of.sequence])
        }
    }
}

fn failure(error: Error) -> Value {
    let mut result = json!({"error": error.reason.name(), "unknown": error.may_have_applied()});
    if error.is_keyspace_full {
        result["keyspace_full"] = json!(true);
    }
    result
}

/// An absent time is unlimited, and a negative one is zero.
fn seconds(of: &Value) -> Duration {
    Duration::from_secs_f64(of.as_f64().unwrap_or(3600.0).max(0.0))
}

fn text(of: &Value) -> &str {
    of.as_str().unwrap_or_default()
}

fn bytes(of: &Value) -> Bytes {
    text(of).to_owned().into()
}

fn list(of: &Value) -> &[Value] {
    of.as_array().map_or(&[], Vec::as_slice)
}

fn utf8(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
