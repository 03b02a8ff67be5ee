//! `latitude set`: adds, removes, looks up or counts elements of a set.

use std::collections::BTreeSet;

use clap::{Args, ValueEnum};
use latitude_client::Edit;
use latitude_rpc::NAMES_MAX;
use latitude_rpc::pb::v1;

use super::part::{self, Wanted};
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::flags::data::{DataArgs, keyspace};
use crate::flags::session::{CommandSession, DurabilityFlags, durable};
use crate::flags::ttl::TtlFlag;
use crate::output::Output;
use crate::output::receipt::print_written;
use crate::text;

pub(super) const EXAMPLES: &str = "\
Changes up to 1024 elements in one write, and prints the version for each. `latitude get` prints the elements.

Examples:
  latitude set add cart milk bread --keyspace carts
  latitude set remove cart milk --keyspace carts
  latitude set add cart tea --report --keyspace carts
  latitude set contains cart tea --keyspace carts
  latitude set size cart --keyspace carts";

/// The arguments of `latitude set`.
#[derive(Args, Debug)]
pub struct SetArgs {
    /// The operation
    #[arg(value_name = "ACTION")]
    action: SetAction,
    /// The key of a set, 1 to 4096 bytes
    #[arg(value_name = "KEY")]
    key: String,
    /// The elements, 1 to 4096 bytes each
    #[arg(value_name = "ELEMENT", required_if_eq_any([("action", "add"), ("action", "remove"), ("action", "contains")]))]
    elements: Vec<String>,
    /// Print whether each element existed before the write, instead of the version
    #[arg(long)]
    report: bool,
    #[command(flatten)]
    ttl: TtlFlag,
    #[command(flatten)]
    durability: DurabilityFlags,
    #[command(flatten)]
    pub(super) data: DataArgs,
}

/// The operations on elements of a set.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum SetAction {
    /// Add the elements.
    Add,
    /// Remove the elements.
    Remove,
    /// Print whether the set has one element, and exit with 1 if not.
    Contains,
    /// Print the number of elements.
    Size,
}

impl SetArgs {
    pub(super) fn reads(&self) -> bool {
        matches!(self.action, SetAction::Contains | SetAction::Size)
    }
}

pub(super) async fn run(
    args: SetArgs,
    context: &Context,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    let key = text::key(&args.key, args.data.hex)?;
    if args.reads() && (args.report || args.ttl.is_given()) {
        return Err(Failure::Usage("a read takes neither --report nor --ttl".to_string()));
    }
    let adds = match (args.action, &args.elements[..]) {
        (SetAction::Add, _) => true,
        (SetAction::Remove, _) => false,
        (SetAction::Contains, [element]) => {
            return part::read(&key, Wanted::Element(element), &args.data, context, output).await;
        }
        (SetAction::Size, []) => {
            return part::read(&key, Wanted::Size("set"), &args.data, context, output).await;
        }
        (SetAction::Contains | SetAction::Size, _) => {
            let message = "`set contains` takes one element, and `set size` takes none";
            return Err(Failure::Usage(message.to_string()));
        }
    };
    let mut session = CommandSession::of(&args.data.session)?;
    let keyspace = durable(keyspace(&args.data, context)?, &args.durability);
    let keyspace = session.on(args.ttl.on(keyspace), &args.data.session);
    if args.report {
        let (names, edit) = edit_of(&args.elements, adds);
        let answer = keyspace.edit(&key, edit.report()).await?;
        let saved = session.save();
        part::print_report(&key, &names, &answer, &args.data, output)?;
        saved?;
        return Ok(Exit::Success);
    }
    // One write at a time, so that after a failure the state of the other elements is known.
    let mut rest = &args.elements[..];
    while !rest.is_empty() {
        let (elements, later) = rest.split_at(fitting_one_edit(rest));
        let written = match (elements, adds) {
            ([element], true) => keyspace.set_add(&key, element).await,
            ([element], false) => keyspace.set_remove(&key, element).await,
            _ => {
                let edited = keyspace.edit(&key, edit_of(elements, adds).1).await;
                edited.map(|answer| answer.map(|edited| edited.version))
            }
        };
        if written.is_err() && elements.len() < args.elements.len() {
            let applied = args.elements.len() - rest.len();
            let (first, last) = (applied + 1, applied + elements.len());
            let note = format!(
                "failed at elements {first} to {last}: earlier elements were applied, later elements were not attempted"
            );
            let _ = output.note(&note);
        }
        let (answer, saved) = (written?, session.save());
        for _ in elements {
            print_written(&key, &answer, true, &args.data, output)?;
        }
        saved?;
        rest = later;
    }
    Ok(Exit::Success)
}

/// The distinct elements in their order, and the edit that adds or removes them.
fn edit_of(elements: &[String], adds: bool) -> (Vec<&str>, Edit) {
    let mut distinct = BTreeSet::new();
    let names: Vec<&str> =
        elements.iter().map(String::as_str).filter(|name| distinct.insert(*name)).collect();
    let edit = names.iter().fold(Edit::new(), |edit, name| {
        if adds { edit.set_add(name) } else { edit.set_remove(name) }
    });
    (names, edit)
}

/// The number of leading elements that fit one edit, and at least one. A repeated element counts once.
fn fitting_one_edit(elements: &[String]) -> usize {
    let (mut distinct, mut bytes) = (BTreeSet::new(), 0);
    let excess = elements.iter().position(|element| {
        if distinct.insert(element) {
            bytes += element.len();
        }
        distinct.len() > NAMES_MAX || bytes > v1::Edit::BYTES_MAX
    });
    excess.unwrap_or(elements.len()).max(1)
}
