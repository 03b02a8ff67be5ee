//! Measures puts and gets over HTTP/1.1: Latitude's HTTP API, and etcd's JSON gateway.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use clap::{Args, value_parser};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use reqwest::{Client, Method, Url};
use serde_json::{Value as Json, json};
use tokio::time::Instant;

use super::connection::{KEYSPACE, Node};
use super::turns::{Turn, TurnArgs};
use crate::closed_loop;
use crate::cluster::Subject;
use crate::report::{Column, Figures};
use crate::run::Progress;

pub(super) const HELP: &str = "\
Each client keeps one HTTP/1.1 request in flight to the leader's node. It puts values of 1,000 bytes to 16 keys of \
its own, and then gets them. All requests are linearizable. etcd's clients use its JSON gateway.

  SERVER        CPU time of all nodes per operation

Examples:
  latitude bench http --binary latitude,/usr/bin/etcd";

const COLUMNS: &[Column] = &[
    ("BINARY", "/binary", 0),
    ("ROUND", "/round", 0),
    ("WORKLOAD", "/workload", 0),
    ("OPS/S", "/operations_per_second", 0),
    ("P50", "/latency_ms/p50", 2),
    ("P99 ms", "/latency_ms/p99", 2),
    ("SERVER us", "/server_cpu_us_per_operation", 0),
];
const KEYS_PER_CLIENT: u32 = 16;
const VALUE_LEN: usize = 1_000;
const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Args, Debug)]
pub struct HttpArgs {
    /// Number of concurrent clients
    #[arg(long, value_name = "COUNT", default_value_t = 64, value_parser = value_parser!(u32).range(1..=512))]
    clients: u32,
    #[command(flatten)]
    turns: TurnArgs,
}

pub(super) async fn measure(
    args: &HttpArgs,
    this: PathBuf,
    progress: Progress<'_>,
) -> Result<Figures> {
    let subjects = args.turns.start(this, false, progress).await?;
    let mut rows = Vec::new();
    for round in 1..=args.turns.rounds {
        progress(&format!("round {round} of {}", args.turns.rounds));
        for is_put in [true, false] {
            for subject in &subjects {
                rows.push(turn(subject, args, round, is_put, progress).await?);
            }
        }
    }
    Ok(Figures { columns: COLUMNS, rows })
}

async fn turn(
    subject: &Subject,
    args: &HttpArgs,
    round: u32,
    is_put: bool,
    progress: Progress<'_>,
) -> Result<Json> {
    let leader = Node::all(subject).await?.remove(0).address;
    // Built before the measurement, so that base64 costs etcd's clients nothing.
    let requests = (0..args.clients * KEYS_PER_CLIENT)
        .map(|key| Request::new(&leader, subject.peer().is_some(), is_put, key))
        .collect::<Result<Vec<_>>>()?;
    let pool = Client::builder().no_proxy().tls_certs_only([]).timeout(TIMEOUT).build()?;
    let keys = u64::from(KEYS_PER_CLIENT);
    let request = |client, number: u64| {
        requests[(u64::from(client) * keys + number % keys) as usize].send(&pool)
    };
    // One pass opens the connections.
    closed_loop::send(args.clients, |number| number < keys, request).await?;

    let turn = Turn::begin(subject).await?;
    let end = Instant::now() + Duration::from_secs(args.turns.seconds.into());
    let go_on = |number| number < keys || Instant::now() < end;
    let took = closed_loop::send(args.clients, go_on, request).await?;
    let workload = if is_put { "put" } else { "get" };
    let row =
        json!({ "kind": "http", "workload": workload, "round": round, "clients": args.clients });
    turn.end(row, &took, progress).await
}

pub(super) struct Request {
    method: Method,
    url: Url,
    body: Bytes,
    /// A shorter response means that a get has missed its key.
    response_len_min: usize,
}

impl Request {
    pub(super) fn new(address: &str, is_etcd: bool, is_put: bool, number: u32) -> Result<Self> {
        let (key, mut value) = (format!("key{number}"), vec![0_u8; VALUE_LEN]);
        StdRng::seed_from_u64(number.into()).fill_bytes(&mut value);
        let mut fields = json!({ "key": BASE64.encode(&key) });
        let (method, path, body) = match (is_etcd, is_put) {
            (false, true) => (Method::PUT, format!("v1/kv/{KEYSPACE}/{key}"), value),
            (false, false) => (Method::GET, format!("v1/kv/{KEYSPACE}/{key}"), Vec::new()),
            (true, true) => {
                fields["value"] = BASE64.encode(value).into();
                (Method::POST, "v3/kv/put".to_owned(), serde_json::to_vec(&fields)?)
            }
            (true, false) => (Method::POST, "v3/kv/range".to_owned(), serde_json::to_vec(&fields)?),
        };
        let url = format!("http://{address}/{path}").parse()?;
        let response_len_min = if is_put { 0 } else { VALUE_LEN };
        Ok(Self { method, url, body: body.into(), response_len_min })
    }

    pub(super) async fn send(&self, pool: &Client) -> Result<()> {
        let Self { method, url, body, response_len_min } = self;
        let response = pool.request(method.clone(), url.clone()).body(body.clone()).send().await?;
        let (status, content) = (response.status(), response.bytes().await?);
        ensure!(status.is_success() && content.len() >= *response_len_min, "{url}: {content:?}");
        Ok(())
    }
}
