//! Commands that run unattended: their signals, child processes, webhooks and stored progress.

use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use latitude_tests::eventually;
use latitude_tests::fixture::{TIMEOUT, binary};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;
use tokio::process::Command;
use tokio::time::{Instant, sleep, timeout};

use super::{Cli, Running, with_node};

/// Prints the name of each signal, and exits at SIGUSR2.
const REPORTER: &str = "for name in HUP TERM USR1; do trap \"echo $name\" $name; done; trap 'echo end; exit 0' USR2; \
                        echo ready; while :; do read line; done";

/// Runs [`REPORTER`] under a lock, in a new process group. `signals` is a flag of `env`.
async fn reporter(cli: &Cli, signals: &str) -> Result<Running> {
    let mut command = Command::new("env");
    command.arg(signals).arg(binary()?).args([
        "lock",
        "job",
        "--no-wait",
        "--ttl",
        "1m",
        "--to",
        &cli.to,
    ]);
    command.args(["--", "sh", "-c", REPORTER]).process_group(0).kill_on_drop(true);
    let mut holder = Running::spawn(command)?;
    ensure!(holder.line().await? == "ready");
    Ok(holder)
}

async fn answer_to(holder: &mut Running, signal: Signal) -> Result<String> {
    holder.signal(signal)?;
    holder.line().await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux to supervise a command")]
async fn a_command_gets_each_signal_once_unless_it_is_ignored() -> Result<()> {
    with_node("signals-once", async |cli, _| {
        let mut holder = reporter(cli, "--default-signal").await?;
        ensure!(answer_to(&mut holder, Signal::HUP).await? == "HUP");
        ensure!(answer_to(&mut holder, Signal::USR1).await? == "USR1");
        let group = holder.child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
        kill_process_group(group.context("the holder has exited")?, Signal::TERM)?;
        ensure!(holder.line().await? == "TERM");
        sleep(Duration::from_millis(300)).await;
        ensure!(answer_to(&mut holder, Signal::USR2).await? == "end");
        holder.exits(0).await?;

        let mut holder = reporter(cli, "--ignore-signal=HUP").await?;
        holder.signal(Signal::HUP)?;
        ensure!(answer_to(&mut holder, Signal::USR2).await? == "end");
        holder.exits(0).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux to supervise a command")]
async fn no_command_outlives_consume_or_update() -> Result<()> {
    with_node("no-orphans", async |cli, _| {
        cli.ok("put k v").await?;
        let runs = |pid: &str| Path::new("/proc").join(pid).exists();
        let script =
            "trap 'echo cleans up >&2; exit' TERM; setsid sleep 200 & echo pid $! >&2; wait";
        for (line, code) in [("consume mail k --from-start", 0), ("update k", 143)] {
            for signal in [Signal::TERM, Signal::KILL] {
                let mut parent = cli.spawn(&format!("{line} -- {script}"))?;
                let pid = parent.note("pid ").await?.replace("pid ", "");
                parent.signal(signal)?;
                parent.note("cleans up").await?;
                if signal == Signal::TERM {
                    parent.exits(code).await?;
                    ensure!(!runs(&pid), "{line} has ended before its command");
                }
                eventually("the child is gone", async || (!runs(&pid)).then_some(()).context(line))
                    .await?;
            }
        }
        ensure!(cli.json("get k").await?["value"] == "v");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux to supervise a command")]
async fn a_command_dies_if_both_its_runner_and_its_supervisor_are_killed() -> Result<()> {
    with_node("both-killed", async |cli, _| {
        cli.ok("put k v").await?;
        let script = "trap '' HUP TERM; echo supervisor $PPID >&2; exec sleep 600";
        for line in [
            "lock job --ttl 1h",
            "elect boss ada --ttl 1h",
            "consume mail k --from-start",
            "update k",
        ] {
            let mut runner = cli.spawn(&format!("{line} -- {script}"))?;
            let id: i32 = runner.note("supervisor ").await?.replace("supervisor ", "").parse()?;
            // The pause keeps the runner from noticing that the supervisor dies first.
            runner.signal(Signal::STOP)?;
            kill_process(Pid::from_raw(id).context(line)?, Signal::KILL)?;
            runner.signal(Signal::KILL)?;
            // The command is the last process that has this pipe.
            while timeout(TIMEOUT, runner.err.next_line()).await.context(line)??.is_some() {}
        }
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux to supervise a command")]
async fn a_lock_tells_a_killed_supervisor_from_a_killed_command() -> Result<()> {
    with_node("supervisor-killed", async |cli, _| {
        let (_, err) = cli.exits(137, "lock job -- kill -KILL $PPID; exec sleep 600").await?;
        ensure!(err.contains("the supervisor of the command was killed by signal 9"), "{err}");
        let (_, err) = cli.exits(137, "lock job -- kill -KILL $$").await?;
        ensure!(!err.contains("supervisor"), "{err}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_deletion_of_a_prefix_says_so_and_dies_by_the_signal() -> Result<()> {
    for signal in [Signal::INT, Signal::TERM] {
        let silent = TcpListener::bind("127.0.0.1:0").await?;
        let cli = Cli::new(&[silent.local_addr()?], Path::new("."));
        let mut delete = cli.spawn("delete --prefix p/ --yes --timeout 10m")?;
        let _connection = timeout(TIMEOUT, silent.accept()).await??;
        delete.signal(signal)?;
        delete.note("interrupted: 0 keys deleted so far").await?;
        let status = timeout(TIMEOUT, delete.child.wait()).await??;
        ensure!(status.signal() == Some(signal.as_raw()), "{status}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_webhook_gets_an_agent_and_extra_headers_and_can_delay_the_retry() -> Result<()> {
    with_node("webhook-headers", async |cli, _| {
        cli.ok("put k v").await?;
        std::fs::write(cli.dir.join("headers"), "Authorization: Bearer key\r\n")?;
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let flags =
            format!("--post http://{}/ -H X-Team:shop --header @headers", listener.local_addr()?);
        let mut runner = cli.spawn(&format!("consume hook k --from-start --until-idle {flags}"))?;
        let mut times = Vec::new();
        for status in ["429 Too Many Requests\r\nretry-after: 3", "200 OK"] {
            let mut stream = BufReader::new(timeout(TIMEOUT, listener.accept()).await??.0);
            times.push(Instant::now());
            let mut request = String::new();
            while stream.read_line(&mut request).await? > 0 && !request.ends_with("}\n") {}
            for header in ["user-agent: latitude/", "x-team: shop", "authorization: Bearer key"] {
                ensure!(request.contains(header), "{request}");
            }
            let reply =
                format!("HTTP/1.1 {status}\r\ncontent-length: 0\r\nconnection: close\r\n\r\n");
            stream.write_all(reply.as_bytes()).await?;
        }
        ensure!(times[1] - times[0] >= Duration::from_secs(3), "{times:?}");
        runner.exits(0).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_position_file_advances_without_events() -> Result<()> {
    with_node("idle-position", async |cli, _| {
        let stored = async || anyhow::Ok(std::fs::read_to_string(cli.dir.join("position"))?);
        let mut watch = cli.spawn("watch quiet/ --position-file position")?;
        let first = eventually("the watch has begun", &stored).await?;
        cli.ok("put other v").await?;
        eventually("the file changes", async || {
            (stored().await? != first).then_some(()).context("not yet")
        })
        .await?;
        watch.signal(Signal::TERM)?;
        let last = watch.note("position: ").await?;
        watch.exits(0).await?;
        ensure!(last.ends_with(stored().await?.trim()));
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_backup_of_a_dropped_and_restored_keyspace_causes_no_warning() -> Result<()> {
    with_node("backup-restored", async |cli, _| {
        cli.ok("admin keyspace create orders").await?;
        cli.ok("backup create place -k orders").await?;
        cli.ok("admin keyspace drop orders --yes").await?;
        cli.ok("restore place").await?;
        let status = cli.json("admin status --wait 50s").await?;
        ensure!(status["backups"][0]["hold_left_ms"].as_u64() > Some(0), "{status}");
        ensure!(!status.to_string().contains("no longer kept"), "{status}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_status_shows_a_backup_until_it_is_forgotten() -> Result<()> {
    with_node("backup-status", async |cli, _| {
        let saved = cli.json("backup create ./nightly/").await?;
        let status = cli.json("admin status --wait 50s").await?;
        ensure!(status["backups"][0]["moment"] == saved["moment"], "{status}");
        ensure!(cli.ok("admin status").await?.contains("/nightly: saved "));
        cli.ok("backup forget nightly").await?;
        ensure!(cli.json("admin status").await?["backups"][0].is_null());
        cli.exits(2, "backup forget nightly").await.map(drop)
    })
    .await
}
