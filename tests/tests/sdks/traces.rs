//! Each SDK's calls appear in the traces of its language's OpenTelemetry SDK.

use std::path::Path;
use std::sync::mpsc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use latitude_client::testing::Node;
use latitude_client::{Keyspace, Level, Rate, ReceiptDetail, Stages, Tx, wire};
use latitude_tests::cli::Cli;
use latitude_tests::fixture::{RunDir, TIMEOUT, binary, turn};
use opentelemetry::trace::{SpanKind, Status, TracerProvider};
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{SdkTracerProvider, SpanData, SpanExporter};
use serde_json::{Value, json};
use tracing::instrument::WithSubscriber;
use tracing::subscriber::NoSubscriber;
use tracing::{Dispatch, Instrument, info_span};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::layer::SubscriberExt;

use super::has;
use super::install::{self, SDKS, shell};
use super::slips::passes;

#[tokio::test(flavor = "multi_thread")]
async fn python_records_spans() -> Result<()> {
    latitude_tests::needs!(SDKS);
    let project = install::python().await?;
    // OpenTelemetry gets a directory of its own, so that the other tests run without it.
    let install = "bin/python -m pip install --quiet --disable-pip-version-check --no-compile \
                   --target otel -r source/requirements-traces.txt";
    shell(project, install).await?;
    passes(project, "PYTHONPATH=otel bin/python source/tests/traces.py").await
}

#[tokio::test(flavor = "multi_thread")]
async fn typescript_records_spans() -> Result<()> {
    latitude_tests::needs!(SDKS);
    passes(install::typescript().await?, "node source/test/traces.mjs").await
}

#[tokio::test(flavor = "multi_thread")]
async fn go_records_spans() -> Result<()> {
    latitude_tests::needs!(SDKS);
    install::go().await?;
    passes(Path::new(SDKS), "go -C go/latitudeotel test -count=1 .").await
}

/// An exporter into memory. That of OpenTelemetry would also compile its metrics and logs.
#[derive(Debug)]
struct Exporter(mpsc::Sender<SpanData>);

impl SpanExporter for Exporter {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        batch.into_iter().for_each(|span| drop(self.0.send(span)));
        Ok(())
    }
}

/// Runs `work` in a span of the application, and returns the trees below that span.
async fn traced(filter: &str, work: impl Future<Output = Result<()>>) -> Result<Value> {
    let (sender, exported) = mpsc::channel();
    let provider = SdkTracerProvider::builder().with_simple_exporter(Exporter(sender)).build();
    let layer = tracing_opentelemetry::layer().with_tracer(provider.tracer("shop"));
    // With only one subscriber, `tracing` disables a span for all threads if a thread without it comes first.
    let _second = Dispatch::new(NoSubscriber::new());
    let subscriber = tracing_subscriber::registry().with(EnvFilter::new(filter)).with(layer);
    let _default = tracing::subscriber::set_default(subscriber);
    work.instrument(info_span!("checkout")).await?;
    let spans: Vec<_> = exported.try_iter().collect();
    ensure!(!format!("{spans:?}").contains("secret"), "{spans:#?}");
    let root = spans.iter().find(|span| span.name == "checkout");
    Ok(children(&spans, root.with_context(|| format!("the root has not ended: {spans:#?}"))?))
}

fn children(spans: &[SpanData], parent: &SpanData) -> Value {
    let describe = |span: &SpanData| {
        let mut tree = json!({
            "name": span.name,
            "client": span.span_kind == SpanKind::Client,
            "failed": span.status != Status::Unset,
            "children": children(spans, span),
        });
        for pair in &span.attributes {
            tree[pair.key.as_str()] = match &pair.value {
                opentelemetry::Value::I64(number) => json!(number),
                text => json!(text.to_string()),
            };
        }
        tree
    };
    let id = parent.span_context.span_id();
    spans.iter().filter(|span| span.parent_span_id == id).map(describe).collect()
}

async fn expect(work: impl Future<Output = Result<()>>, expected: Value) -> Result<Value> {
    let found = traced("info,latitude=debug", work).await?;
    ensure!(has(&found, &expected), "found {found:#}, expected {expected:#}");
    Ok(found)
}

#[tokio::test]
async fn rust_records_spans_and_stages() -> Result<()> {
    let _turn = turn().await;
    let node = Node::start(binary()?).await?;
    let keys = &node.client().keyspace("default").with_timeout(TIMEOUT);
    let put = async { Ok(keys.put("secret", "secret").await.map(drop)?) };
    ensure!(traced("info", Box::pin(put)).await? == json!([]));
    Box::pin(a_request_has_its_levels_node_and_stages(keys)).await?;
    Box::pin(a_function_has_a_child_for_each_run(keys)).await?;
    Box::pin(a_failure_has_only_its_reason(keys)).await?;
    Box::pin(a_retry_is_counted(&node)).await?;

    let dir = RunDir::new("stages")?;
    let cli = Cli::new(&[node.address().parse()?], dir.path());
    let put: Value = serde_json::from_str(&cli.ok("put k v --receipt --output json").await?)?;
    ensure!(put["receipt"]["stages_us"]["other"].is_u64(), "{put}");
    dir.discard();
    Ok(())
}

async fn a_request_has_its_levels_node_and_stages(keys: &Keyspace) -> Result<()> {
    let stages = Stages::default();
    let work = async {
        let plain = keys.clone().with_receipt(ReceiptDetail::None);
        ensure!(plain.clone().with_stages(&stages).put("secret", "v").await?.receipt.is_none());
        plain.with_level(Level::Causal).get("secret").await?;
        keys.take_tokens("secret", Rate::per_second(9, 9), 1).await?;
        let locks = keys.client().keyspace("locks").with_timeout(TIMEOUT);
        Ok(locks.lock("secret", Duration::from_secs(60)).await?.release().await?)
    };
    let put = json!({
        "name": "put default", "client": true, "failed": false, "db.system.name": "latitude",
        "db.namespace": "default", "db.operation.name": "put", "server.address": "127.0.0.1",
        "network.peer.address": "127.0.0.1",
        "latitude.level.asked": "strict", "latitude.level.given": "strict", "latitude.node": 1,
    });
    let get = json!({"latitude.level.asked": "causal", "latitude.level.given": "causal"});
    let take = json!({"name": "take default", "latitude.node": 1});
    let expected = json!([put, get, take, {"name": "lock locks"}, {"name": "unlock locks"}]);
    let found = expect(Box::pin(work), expected).await?;
    let spent = stages.take();
    ensure!(!spent.is_empty() && stages.take().is_empty());
    for (name, time) in spent {
        ensure!(found[0][format!("latitude.stage.{name}_us")] == time.as_micros() as u64);
    }
    ensure!(found[1]["latitude.stage.other_us"].is_i64(), "{found}");
    Ok(())
}

async fn a_function_has_a_child_for_each_run(keys: &Keyspace) -> Result<()> {
    let function = |tx: Tx| async move {
        if tx.get(keys, "secret rival").await?.is_none() {
            keys.put("secret rival", "v").with_subscriber(NoSubscriber::new()).await?;
        }
        tx.put(keys, "secret", "v");
        Ok(())
    };
    let work = async {
        keys.transaction(function).await?;
        Ok(keys.read(|view| async move { view.get(keys, "secret").await.map(drop) }).await?)
    };
    let (get, commit) = (json!({"name": "get_many default"}), json!({"name": "commit default"}));
    let runs = [1, 2].map(|run| json!({"latitude.run": run, "children": [get, commit]}));
    let expected = json!([
        {"name": "transaction", "failed": false, "latitude.retries": 1, "children": runs},
        {"name": "read", "children": [{"name": "read run", "children": [get]}]},
    ]);
    expect(Box::pin(work), expected).await.map(drop)
}

async fn a_failure_has_only_its_reason(keys: &Keyspace) -> Result<()> {
    let twice = |tx: Tx| async move {
        tx.add(keys, "secret", 1);
        tx.add(keys, "secret", 1);
        Ok(())
    };
    let work = async {
        ensure!(keys.client().keyspace("absent").get("secret").await.is_err());
        ensure!(keys.transaction(twice).await.is_err_and(|error| error.message.contains("secret")));
        let own = keys.try_transaction(|_| async { Err::<(), _>(anyhow::anyhow!("secret")) });
        ensure!(own.await.is_err());
        ensure!(futures::FutureExt::now_or_never(keys.get("secret")).is_none());
        Ok(())
    };
    let reasons = ["KEYSPACE_UNKNOWN", "ARGUMENT_INVALID", "_OTHER", "CANCELLED"];
    let expected = reasons.map(|reason| json!({"failed": true, "error.type": reason}));
    expect(Box::pin(work), json!(expected)).await.map(drop)
}

async fn a_retry_is_counted(node: &Node) -> Result<()> {
    let (admin, keys) = (node.client().admin(), node.client().keyspace("carts"));
    let carts = wire::CreateKeyspaceRequest { name: "carts".into(), ..Default::default() };
    admin.create_keyspace(carts.clone()).await?;
    keys.get("secret").await?;
    // The client keeps the route of the dropped keyspace.
    admin.drop_keyspace("carts").await?;
    admin.create_keyspace(carts).await?;
    let mut retries = 0;
    let work = async {
        retries = keys.get("secret").await?.attempts - 1;
        Ok(())
    };
    let found = expect(Box::pin(work), json!([{"failed": false}])).await?;
    ensure!(retries > 0 && found[0]["latitude.retries"] == retries, "{retries}: {found}");
    Ok(())
}
