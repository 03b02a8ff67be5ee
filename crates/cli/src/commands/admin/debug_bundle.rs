//! `latitude admin debug-bundle`: saves the state of all nodes in one archive.
//!
//! It calls nothing that returns values or credentials. A part that fails is listed in `missing.txt`.

use std::io;
use std::path::PathBuf;

use async_compression::tokio::bufread::GzipEncoder;
use clap::Args;
use futures::future::join_all;
use latitude_client::Admin;
use latitude_client::wire::{
    DiagnoseReply, ListEventsRequest, LoadReply, NodeSettings, NodeState, OpenTransaction,
    StatusReply,
};
use latitude_types::{Error, NodeId};
use serde_json::{Value as Json, json};
use tokio::io::AsyncReadExt;

use super::events::no_reply;
use super::settings::settings_json;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::sink::Sink;
use crate::output::{Format, Output};
use crate::shown::{
    event_json, history_json, keyspace_json, load_json, move_json, range_json, status_json,
};
use crate::text::date;

/// The directory that the archive unpacks to.
const DIRECTORY: &str = "latitude-debug";

/// The arguments of `latitude admin debug-bundle`.
#[derive(Args, Debug)]
pub(crate) struct DebugBundleArgs {
    /// The archive to write, or - for stdout. By default, a new file with the time in its name
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
}

#[derive(Default)]
struct Bundle {
    /// Names and contents.
    files: Vec<(String, String)>,
    missing: Vec<String>,
}

pub(super) async fn run(
    args: DebugBundleArgs,
    admin: &Admin,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    let status = admin.status().await?;
    // `tar` takes the text before a colon for a host.
    let time = date(status.physical_unix_ms).replace(':', "");
    let path = args.file.unwrap_or_else(|| PathBuf::from(format!("{DIRECTORY}-{time}.tar.gz")));
    let mut sink = Sink::create(&path)?;
    let bundle = collect(admin, &status).await;
    let (archive, mut compressed) = (bundle.to_tar(status.physical_unix_ms / 1000)?, Vec::new());
    GzipEncoder::new(&archive[..]).read_to_end(&mut compressed).await?;
    sink.write(&compressed, output)?;
    let is_stdout = matches!(sink, Sink::Stdout);
    sink.finish()?;
    bundle.missing.iter().try_for_each(|part| output.note(&format!("missing in {part}")))?;
    let file = path.display().to_string();
    match output.format() {
        _ if is_stdout => {}
        Format::Text => output.line(&format!("Wrote {file}."))?,
        Format::Json => output.json(&json!({ "file": file, "missing": bundle.missing }))?,
    }
    Ok(Exit::Success)
}

/// Makes all calls at once, so that their timeouts do not add up.
async fn collect(admin: &Admin, status: &StatusReply) -> Bundle {
    let others = status
        .nodes
        .iter()
        .filter(|node| node.node != status.node && node.state() != NodeState::Gone);
    let nodes: Vec<_> = others.map(|node| node.node).chain([status.node]).map(NodeId).collect();
    let slow = ListEventsRequest { kinds: vec!["slow".into()], ..ListEventsRequest::default() };
    // Boxed, because each call is a large future.
    let (diagnoses, events, slow, history, keyspaces, ranges, moves, transactions, load) = tokio::join!(
        join_all(nodes.iter().map(|node| admin.diagnose(*node))),
        Box::pin(admin.events(ListEventsRequest::default())),
        Box::pin(admin.events(slow)),
        Box::pin(admin.history()),
        Box::pin(admin.keyspaces()),
        Box::pin(admin.ranges("")),
        Box::pin(admin.moves()),
        Box::pin(admin.transactions()),
        Box::pin(admin.load("", u32::MAX)),
    );
    let mut bundle = Bundle::default();
    bundle.add("status.json", Ok(pretty(&status_json(status))));
    for (node, diagnosis) in nodes.iter().zip(diagnoses) {
        match diagnosis {
            Ok(diagnosis) => bundle.add_node(*node, diagnosis),
            Err(error) => bundle.add(&format!("{node}/"), Err(error)),
        }
    }
    for (name, reply) in [("events.jsonl", events), ("slow.jsonl", slow)] {
        let missing = reply.iter().flat_map(|reply| &reply.missing);
        bundle.missing.extend(missing.map(|missing| format!("{name}: {}", no_reply(missing))));
        bundle.add(name, reply.map(|reply| lines(&reply.events, event_json)));
    }
    bundle.add("history.json", history.map(|history| lines(&[history], history_json)));
    bundle.add("keyspaces.jsonl", keyspaces.map(|list| lines(&list, keyspace_json)));
    bundle.add("ranges.jsonl", ranges.map(|list| lines(&list, range_json)));
    bundle.add("moves.jsonl", moves.map(|reply| lines(&reply.moves, move_json)));
    bundle.add(
        "transactions.jsonl",
        transactions.map(|reply| lines(&reply.transactions, transaction_without_keys)),
    );
    bundle.add("load.json", load.map(|load| pretty(&load_json(&hide_keys(load)))));
    let missing = bundle.missing.iter().flat_map(|part| [part.as_str(), "\n"]).collect();
    bundle.add("missing.txt", Ok(missing));
    bundle
}

impl Bundle {
    fn add(&mut self, name: &str, content: Result<String, Error>) {
        match content {
            Ok(text) => self.files.push((name.to_owned(), text)),
            Err(error) => self.missing.push(format!("{name}: {}", error.message)),
        }
    }

    fn add_node(&mut self, node: NodeId, diagnosis: DiagnoseReply) {
        let DiagnoseReply { status, metrics, config, settings } = diagnosis;
        let files = [
            ("status.json", pretty(&status_json(&status.unwrap_or_default()))),
            ("metrics.txt", metrics),
            ("config.toml", config),
            ("settings.json", pretty(&settings_json(&NodeSettings { node: node.0, settings }))),
        ];
        self.files.extend(files.map(|(name, text)| (format!("{node}/{name}"), text)));
    }

    fn to_tar(&self, unix_seconds: u64) -> io::Result<Vec<u8>> {
        let mut archive = tar::Builder::new(Vec::new());
        for (name, text) in &self.files {
            let mut header = tar::Header::new_ustar();
            header.set_size(text.len() as u64);
            header.set_mode(0o600);
            header.set_uid(0);
            header.set_gid(0);
            header.set_mtime(unix_seconds);
            archive.append_data(&mut header, format!("{DIRECTORY}/{name}"), text.as_bytes())?;
        }
        archive.into_inner()
    }
}

/// A hot key may be a secret, such as the id of a login session.
fn hide_keys(mut load: LoadReply) -> LoadReply {
    load.keys.iter_mut().for_each(|hot| hot.key = None);
    load
}

fn transaction_without_keys(transaction: &OpenTransaction) -> Json {
    let mut transaction = transaction.clone();
    transaction.keys.iter_mut().for_each(|listed| listed.key = None);
    super::transactions::to_json(&transaction)
}

fn pretty(value: &Json) -> String {
    format!("{value:#}\n")
}

fn lines<T>(items: &[T], json: fn(&T) -> Json) -> String {
    items.iter().map(|item| json(item).to_string() + "\n").collect()
}
