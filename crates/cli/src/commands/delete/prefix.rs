//! `delete --prefix`: confirms the deletion of a prefix, and reports its result.

use latitude_client::{Keyspace, ReceiptDetail, Scan};
use serde_json::json;

use super::DeleteArgs;
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::flags::data::key_form;
use crate::flags::session::{CommandSession, durable};
use crate::output::human::count;
use crate::output::{Format, Output};
use crate::question::{ask, can_ask};
use crate::signals::{self, StopSignals};
use crate::text;

pub(super) async fn run(
    prefix: &str,
    args: &DeleteArgs,
    context: &Context,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    let prefix = text::bytes(prefix, args.data.hex)?;
    // An unset variable in a script must not empty the keyspace.
    if prefix.is_empty() {
        let message = "--prefix is empty, so it would match every key: name a prefix, or drop the keyspace and create it again";
        return Err(Failure::Usage(message.to_string()));
    }
    let (shown, name) = (key_form(&args.data).line(&prefix), &args.data.at.keyspace);
    let which = format!("with the prefix \"{shown}\" in keyspace {name}");
    if !args.yes && !can_ask() {
        return Err(Failure::Usage(format!(
            "this deletes all keys {which}: confirm with --yes, or list them first with `latitude scan --prefix`"
        )));
    }
    let mut session = CommandSession::of(&args.data.session)?;
    let keyspace = context.keyspace(&args.data.at, &args.data.connect)?;
    let keyspace = durable(keyspace.with_receipt(ReceiptDetail::None), &args.durability);
    let keyspace = session.on(keyspace, &args.data.session).pinned();
    let scan = Scan::prefix(&prefix).keys_only();

    let mut deleted = 0;
    if args.yes || confirm(&keyspace, scan, &which, context, output).await? {
        let mut stop = StopSignals::listen(context)?;
        let ended = tokio::select! {
            done = Box::pin(keyspace.delete_visible(&prefix, &mut deleted)) => Ok(done),
            signal = stop.next(), if !context.is_shell() => Err(Some(signal)),
            // The shell continues, so there is no signal to die by.
            () = context.interrupted() => Err(None),
        };
        let saved = session.save();
        let done = match ended {
            Ok(done) => done,
            Err(signal) => {
                let keys = count(deleted, "key");
                // The signal matters more than a closed stderr.
                let _ = output.note(&format!(
                    "interrupted: {keys} deleted so far, and deletes in flight may still be applied; run the command \
                     again to delete the rest"
                ));
                if let Err(failure) = saved {
                    failure.report(output);
                }
                return Ok(signal.map_or(Exit::OutcomeUnknown, signals::die_by));
            }
        };
        if done.is_err() && deleted > 0 {
            let keys = count(deleted, "key");
            output.note(&format!("{keys} deleted before the failure: run the command again"))?;
        }
        done?;
        saved?;
    }
    match output.format() {
        Format::Text => output.line(&format!("{} deleted", count(deleted, "key")))?,
        Format::Json => output.json(&json!({ "deleted": deleted }))?,
    }
    Ok(Exit::Success)
}

/// Counts the keys and prompts for confirmation. Returns `false` if there are none, and fails if the user declines.
async fn confirm(
    keyspace: &Keyspace,
    scan: Scan,
    which: &str,
    context: &Context,
    output: &mut Output<'_>,
) -> Result<bool, Failure> {
    let (mut next, mut keys) = (Some(scan), 0);
    while let Some(scan) = next {
        let page = keyspace.scan(scan).await?.value;
        keys += page.rows.len() as u64;
        next = page.next;
    }
    if keys == 0 {
        return Ok(false);
    }
    let question = format!("Delete {} {which}? [y/N]", count(keys, "key"));
    let answer = ask(&question, context, output).await?;
    let is_yes = matches!(answer.to_lowercase().as_str(), "y" | "yes");
    if is_yes { Ok(true) } else { Err(Failure::Usage("not confirmed: no key was deleted".into())) }
}
