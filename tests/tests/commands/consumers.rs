//! `latitude consume` and `latitude consumer`.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use latitude_client::{Level, Scan};
use latitude_testbed::EU;
use latitude_tests::fixture::TIMEOUT;
use latitude_tests::{Fixture, eventually};
use rustix::process::Signal;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;
use tokio::process::Command;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::crypto::aws_lc_rs::default_provider;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::{Cli, Running, with_node};

/// The state of a webhook's receiver.
#[derive(Default)]
struct Received {
    /// The status of all replies, if it is not 200.
    outage: Option<&'static str>,
    /// By consumer, the highest fence and the content.
    consumers: BTreeMap<String, (u64, BTreeMap<String, String>)>,
    unsigned: usize,
}

/// Applies the events of one request, unless their fence is outdated.
async fn receive(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    received: &Mutex<Received>,
) -> Result<()> {
    let (mut stream, mut headers) = (BufReader::new(stream), BTreeMap::new());
    while let Some(line) = (&mut stream).lines().next_line().await?.filter(|line| !line.is_empty())
    {
        headers
            .extend(line.split_once(": ").map(|(name, value)| (name.to_owned(), value.to_owned())));
    }
    let mut body = vec![0; headers.get("content-length").context("there is a body")?.parse()?];
    stream.read_exact(&mut body).await?;
    let events: Vec<Value> =
        serde_json::Deserializer::from_slice(&body).into_iter().collect::<Result<_, _>>()?;
    let status = {
        let received = &mut *received.lock().expect("no holder panics");
        received.unsigned += usize::from(!headers.contains_key("latitude-signature"));
        let (highest, content) =
            received.consumers.entry(headers["latitude-consumer"].clone()).or_default();
        for event in events.iter().filter(|_| received.outage.is_none()) {
            let text = |name: &str| event[name].as_str().unwrap_or_default().to_owned();
            *highest = text("fence").parse::<u64>()?.max(*highest);
            match &*text("event") {
                _ if text("fence") != highest.to_string() => {}
                "put" => drop(content.insert(text("key"), text("value"))),
                _ => drop(content.remove(&text("key"))),
            }
        }
        received.outage.unwrap_or("200 OK")
    };
    // A client that followed this redirect would not find its target.
    let reply = format!(
        "HTTP/1.1 {status}\r\nlocation: /other\r\ncontent-length: 0\r\nconnection: close\r\n\r\n"
    );
    stream.write_all(reply.as_bytes()).await?;
    Ok(stream.flush().await?)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_receiver_ends_with_the_content_although_runners_and_nodes_are_killed_and_paused()
-> Result<()> {
    let fixture = Fixture::start("consumers", |builder| {
        builder.nodes_in(&[EU; 3]).without_wan().flags(["--round-trip-max", "20ms"])
    })
    .await?;
    let cli = Cli::new(&fixture.cluster().client_addresses(EU), fixture.dir());
    let (listener, received) =
        (TcpListener::bind("127.0.0.1:0").await?, Arc::<Mutex<Received>>::default());
    let (port, shared, mut tasks) =
        (listener.local_addr()?.port(), Arc::clone(&received), JoinSet::new());
    tasks.spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let shared = Arc::clone(&shared);
            tokio::spawn(async move { receive(stream, &shared).await });
        }
    });
    let state = || received.lock().expect("no holder panics");
    std::fs::write(fixture.dir().join("secret"), "key\n")?;
    let keys = fixture.client(EU).keyspace("default");
    keys.put("k/old", "before the consumer").await?;
    fixture.client(EU).admin().split_range("default", "k/5").await?;
    let start = |name| {
        cli.spawn(&format!(
            "consume {name} k/ --from-start --post http://localhost:{port}/ --secret-file secret"
        ))
    };
    let (killed, mut paused) = (start("killed")?, start("paused")?);
    let fences = || state().consumers.values().map(|(fence, _)| *fence).collect::<Vec<_>>();
    let first = eventually("both deliver", async || {
        Some(fences()).filter(|all| all.len() == 2).context("not yet")
    })
    .await?;
    let mut standbys = [start("killed")?, start("paused")?];

    let write = async {
        for number in 0..usize::MAX {
            let (keys, key) =
                (keys.clone().with_level(Level::ALL[number % 4]), format!("k/{}", number * 7 % 30));
            drop(if number % 5 == 0 {
                keys.delete(key).await
            } else {
                keys.put(key, number.to_string()).await
            });
            sleep(Duration::from_millis(10)).await;
        }
    };
    let faults = async {
        state().outage = Some("307 Temporary Redirect");
        paused.note("HTTP 307").await?;
        eventually("the list shows the outage", async || {
            let (list, _) = cli.exits(1, "consumer list paused").await?;
            ensure!(list.contains("HTTP 307") && list.contains(" at 20"), "{list}");
            Ok(())
        })
        .await?;
        state().outage = None;
        drop(killed);
        paused.signal(Signal::STOP)?;
        let nodes = fixture.cluster().nodes();
        nodes[0].kill9().await?;
        sleep(Duration::from_secs(3)).await;
        nodes[0].restart(TIMEOUT).await?;
        nodes[1].pause().await?;
        sleep(Duration::from_secs(3)).await;
        nodes[1].resume().await?;
        let took_over = async || {
            fences()
                .iter()
                .zip(&first)
                .all(|(now, first)| now > first)
                .then_some(())
                .context("not yet")
        };
        eventually("the standbys take over", took_over).await?;
        paused.signal(Signal::CONT)
    };
    tokio::select! {
        () = write => unreachable!(),
        done = Box::pin(faults) => done?,
    }
    eventually("the receiver has the keyspace's content", async || {
        let rows =
            keys.clone().with_level(Level::Strict).scan(Scan::prefix("k/")).await?.value.rows;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let stored: BTreeMap<_, _> =
            rows.iter().map(|row| (text(&row.key), text(&row.value))).collect();
        let state = state();
        ensure!(
            state.unsigned == 0 && state.consumers.values().all(|(_, content)| *content == stored),
            "{:?}",
            state.consumers
        );
        Ok(())
    })
    .await?;
    ensure!(
        cli.json("consumer list paused").await?["dead_letters"] == 0,
        "an outage made a dead letter"
    );
    for runner in standbys.iter_mut().chain([&mut paused]) {
        runner.signal(Signal::TERM)?;
        runner.exits(0).await?;
    }
    fixture.passed();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bad_event_costs_one_dead_letter_and_no_handler_runs_without_events() -> Result<()> {
    with_node("dead-letters", async |cli, _| {
        let handler =
            r#"cat > batch; grep -q '"bad"' batch && exit 65; cat batch >> seen; echo run"#;
        let drain = format!("consume mail u/ --until-idle -- {handler}");
        cli.ok("put u/before good").await?;
        ensure!(cli.ok(&drain).await?.is_empty());
        for (key, value) in
            [("u/1", "good"), ("u/2", "bad"), ("u/$(id);3", "good"), ("other", "bad")]
        {
            cli.ok(&format!("put {key} {value}")).await?;
        }
        ensure!(cli.exits(1, "consumer list").await?.0.contains("u/1 at"));
        cli.ok(&drain).await?;
        let seen = || {
            let lines = std::fs::read_to_string(cli.dir.join("seen"))?;
            std::fs::remove_file(cli.dir.join("seen"))?;
            let key = |line: &str| {
                Ok(serde_json::from_str::<Value>(line)?["key"]
                    .as_str()
                    .context("a key")?
                    .to_owned())
            };
            let mut keys = lines.lines().map(key).collect::<Result<Vec<_>>>()?;
            keys.sort();
            anyhow::Ok(keys)
        };
        ensure!(seen()? == ["u/$(id);3", "u/1"]);
        ensure!(
            cli.json("consumer dead mail").await?["key"] == "u/2"
                && cli.ok(&drain).await?.is_empty()
        );
        // The same handler rejects it again.
        cli.ok("consumer retry mail").await?;
        cli.ok(&drain).await?;
        ensure!(cli.json("consumer list").await?["dead_letters"] == 1);
        // The retry of a put must not repeat a later deletion.
        for line in ["put u/4 bad", &drain, "delete u/4", &drain] {
            cli.ok(line).await?;
        }
        ensure!(seen()? == ["u/4"]);

        let mut repaired = cli.spawn("consume mail u/ -- cat >> seen; echo run")?;
        cli.ok("consumer retry mail").await?;
        repaired.line().await?;
        eventually("the letter is gone", async || {
            cli.ok("consumer dead mail --output json").await?.is_empty().then_some(()).context("no")
        })
        .await?;
        ensure!(seen()? == ["u/2"]);
        ensure!(cli.exits(2, "consumer drop mail").await?.1.contains("stop its runners"));
        ensure!(cli.exits(2, "consume mail v/ -- true").await?.1.contains("follows the prefix"));
        repaired.signal(Signal::TERM)?;
        repaired.exits(0).await?;
        cli.ok("consumer rewind mail").await?;
        cli.ok("consume mail u/ --until-idle -- cat >> seen").await?;
        ensure!(seen()?.len() == 4);
        cli.ok("consumer drop mail").await?;
        ensure!(cli.ok("scan -k consumers").await?.is_empty());
        cli.exits(2, "consumer dead mail").await?;
        cli.exits(2, "consume a/b u/ -- true").await.map(drop)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_https_webhook_gets_events_only_if_its_certificate_is_trusted() -> Result<()> {
    with_node("https-webhook", async |cli, _| {
        for line in ["certs init", "certs node", "certs init --certs other", "put k v"] {
            cli.ok(line).await?;
        }
        let config = ServerConfig::builder_with_provider(default_provider().into())
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_single_cert(
                vec![CertificateDer::from_pem_file(cli.dir.join("certs/node.crt"))?],
                PrivateKeyDer::from_pem_file(cli.dir.join("certs/node.key"))?,
            )?;
        let (tls, listener) =
            (TlsAcceptor::from(Arc::new(config)), TcpListener::bind("127.0.0.1:0").await?);
        let line =
            format!("consume hook k --from-start --post https://{}/", listener.local_addr()?);
        let trusting = |ca| cli.with_env([("SSL_CERT_FILE", ca)].into_iter()).spawn(&line);
        let accept = async || {
            let (stream, _) = timeout(TIMEOUT, listener.accept()).await??;
            anyhow::Ok(timeout(TIMEOUT, tls.accept(stream)).await??)
        };

        let mut runner = trusting("other/ca.crt")?;
        ensure!(accept().await.is_err(), "the runner trusts an unknown authority");
        runner.note("invalid peer certificate").await?;
        runner.signal(Signal::TERM)?;
        runner.exits(0).await?;

        let (_runner, received) = (trusting("certs/ca.crt")?, Mutex::<Received>::default());
        // A retry of the first runner may still be queued.
        receive(eventually("the handshake succeeds", accept).await?, &received).await?;
        let content = &received.lock().expect("no holder panics").consumers["hook"].1;
        ensure!(*content == BTreeMap::from([("k".into(), "v".into())]), "{content:?}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_handler_that_hangs_is_killed_with_its_children_and_run_again() -> Result<()> {
    with_node("handler-hangs", async |cli, _| {
        cli.ok("put k v").await?;
        let handler = "test -e hung && exec cat; touch hung; echo hangs; sleep 200; true";
        let mut runner = cli.spawn(&format!(
            "consume slow k --handler-timeout 10s --from-start --until-idle -- {handler}"
        ))?;
        ensure!(runner.line().await? == "hangs");
        runner.note("the handler has not finished").await?;
        ensure!(serde_json::from_str::<Value>(&runner.line().await?)?["key"] == "k");
        runner.exits(0).await?;
        // A surviving `sleep` would keep the pipe open.
        ensure!(timeout(TIMEOUT, runner.out.next_line()).await??.is_none());
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_process_that_a_handler_starts_in_the_background_continues() -> Result<()> {
    with_node("handler-background", async |cli, _| {
        cli.ok("put k v").await?;
        let handler = "(sleep 1; echo continues) & true";
        let mut runner =
            cli.spawn(&format!("consume service k --from-start --until-idle -- {handler}"))?;
        ensure!(runner.line().await? == "continues");
        runner.exits(0).await?;
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_update_writes_only_the_output_of_a_command_that_succeeds() -> Result<()> {
    with_node("update", async |cli, _| {
        let line = "update n --default 0 -- echo $(($(cat) + 1))";
        cli.exits(1, "update n -- cat").await?;
        futures::future::try_join_all((0..5).map(|_| cli.ok(line))).await?;
        cli.exits(7, "update n -- echo 0; exit 7").await?;
        ensure!(cli.exits(2, "update n -- yes").await?.1.contains("VALUE_TOO_LARGE"));
        ensure!(cli.json("get n").await?["value"] == "5");
        Ok(())
    })
    .await
}

/// Runs a command in a mount namespace whose `/proc` is empty.
fn without_proc(cli: &Cli, line: &str) -> Result<Command> {
    let (inner, mut command) = (cli.command(line)?.into_std(), Command::new("unshare"));
    let script = r#"mount -t tmpfs none /proc && echo mounted && exec "$0" "$@""#;
    command.args(["--map-root-user", "--mount", "sh", "-c", script]);
    command.arg(inner.get_program()).args(inner.get_args());
    command.env_clear().envs(inner.get_envs().filter_map(|(name, value)| Some((name, value?))));
    command.current_dir(&cli.dir).kill_on_drop(true);
    Ok(command)
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(target_os = "linux"), ignore = "needs mount namespaces")]
async fn update_and_consume_work_without_proc() -> Result<()> {
    with_node("without-proc", async |cli, _| {
        let update = without_proc(cli, "update k --default v -- tr v w")?.output().await?;
        if !update.stdout.starts_with(b"mounted") {
            eprintln!("skipped, because this machine allows no mount namespace: {update:?}");
            return Ok(());
        }
        ensure!(update.status.success(), "{update:?}");

        let consume = async |handler: &str| {
            let line = format!("consume mail k --from-start --until-idle -- {handler}");
            let mut runner = Running::spawn(without_proc(cli, &line)?)?;
            ensure!(runner.line().await? == "mounted");
            ensure!(serde_json::from_str::<Value>(&runner.line().await?)?["value"] == "w");
            anyhow::Ok(runner)
        };
        let mut cancelled = consume("sleep 200 & cat; wait").await?;
        cancelled.signal(Signal::TERM)?;
        cancelled.exits(0).await?;
        // A surviving `sleep` would keep the pipe open.
        ensure!(timeout(TIMEOUT, cancelled.out.next_line()).await??.is_none());

        let mut finished = consume("cat; (sleep 1; echo continues) & true").await?;
        ensure!(finished.line().await? == "continues");
        finished.exits(0).await
    })
    .await
}
