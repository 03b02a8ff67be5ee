//! `latitude consumer`: inspects and changes the consumers of `latitude consume`.

use clap::{Args, Subcommand};
use latitude_client::{ConsumerStatus, DeadLetter, Timestamp};
use serde_json::{Map, Value as Json, json};

use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::flags::{ConnectArgs, OutputArgs};
use crate::output::Output;
use crate::output::table::{or_dash, print_all, table};
use crate::output::value::KeyForm;
use crate::text::{date, one_line};

pub(super) const EXAMPLES: &str = "\
Examples:
  latitude consumer list
  latitude consumer dead welcome
  latitude consumer retry welcome";

/// The arguments of `latitude consumer`.
#[derive(Args, Debug)]
pub struct ConsumerArgs {
    #[command(subcommand)]
    action: Action,
    #[command(flatten)]
    pub(super) output: OutputArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Subcommand, Debug)]
enum Action {
    /// Show runners, waiting events and errors. Exits with 1 if a consumer makes no progress
    List {
        /// Show only this consumer
        name: Option<String>,
    },
    /// List the events that the handler has rejected
    Dead(Named),
    /// Make the runner deliver the current state of each dead letter's key
    Retry(Named),
    /// Make a stopped consumer begin again with the existing keys. Deletions that wait for it are not delivered
    Rewind(Named),
    /// Delete a stopped consumer, with its position and its dead letters
    Drop(Named),
}

#[derive(Args, Debug)]
struct Named {
    /// The name of the consumer
    name: String,
}

pub(super) async fn run(
    args: ConsumerArgs,
    context: &Context,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    let consumers = context.client(&args.connect)?.consumers();
    match args.action {
        Action::List { name } => {
            let mut all = Vec::new();
            for name in if let Some(name) = name { vec![name] } else { consumers.names().await? } {
                all.push(consumers.status(&name).await?);
            }
            print_all(&all, status_table, status_json, output)?;
            if all.iter().any(ConsumerStatus::is_stalled) {
                return Ok(Exit::No);
            }
        }
        Action::Dead(Named { name }) => {
            print_all(&consumers.dead_letters(&name).await?, letter_table, letter_json, output)?;
        }
        Action::Retry(Named { name }) => {
            consumers.retry(&name).await?;
            output.note(&format!(
                "the current or next runner of {name} will retry any dead letters"
            ))?;
        }
        Action::Rewind(Named { name }) => {
            consumers.rewind(&name).await?;
            output.note(&format!("{name} will begin with the existing keys"))?;
        }
        Action::Drop(Named { name }) => {
            consumers.remove(&name).await?;
            output.note(&format!("dropped {name}"))?;
        }
    }
    Ok(Exit::Success)
}

fn status_table(all: &[ConsumerStatus]) -> String {
    let row = |of: &ConsumerStatus| {
        let text = |text: &Option<String>| {
            or_dash(one_line(text.as_deref().unwrap_or_default().as_bytes()))
        };
        let waiting = of.waiting.as_ref().map(|(key, changed)| match *changed {
            Timestamp::ZERO => "a reset".into(),
            _ => format!("{} at {}", one_line(key), date(changed.unix_ms())),
        });
        let (prefix, dead) = (or_dash(one_line(&of.prefix)), of.dead_letters.to_string());
        let (keyspace, waiting) =
            (one_line(of.keyspace.as_bytes()), or_dash(waiting.unwrap_or_default()));
        [of.name.clone(), keyspace, prefix, text(&of.runner), waiting, dead, text(&of.error)]
    };
    table(["NAME", "KEYSPACE", "PREFIX", "RUNNER", "WAITING", "DEAD", "ERROR"], all.iter().map(row))
}

fn status_json(of: &ConsumerStatus) -> Json {
    let waiting = of
        .waiting
        .as_ref()
        .map(|(key, changed)| with_key("key", key, json!({"changed": changed.to_string()})));
    let fields = json!({
        "name": of.name,
        "keyspace": of.keyspace,
        "runner": of.runner,
        "waiting": waiting,
        "dead_letters": of.dead_letters,
        "error": of.error,
        "stalled": of.is_stalled(),
    });
    with_key("prefix", &of.prefix, fields)
}

fn letter_table(letters: &[DeadLetter]) -> String {
    let row = |of: &DeadLetter| {
        [one_line(&of.key), date(of.changed.unix_ms()), one_line(of.status.as_bytes())]
    };
    table(["KEY", "CHANGED", "STATUS"], letters.iter().map(row))
}

fn letter_json(of: &DeadLetter) -> Json {
    with_key("key", &of.key, json!({"changed": of.changed.to_string(), "status": of.status}))
}

fn with_key(name: &str, key: &[u8], mut fields: Json) -> Json {
    KeyForm::Text.put_as(fields.as_object_mut().unwrap_or(&mut Map::new()), name, key);
    fields
}
