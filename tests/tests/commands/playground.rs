//! `latitude playground` and `latitude demo`.

use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use latitude_tests::eventually;
use latitude_tests::fixture::{RunDir, turn};
use rustix::process::{Pid, Signal, kill_process};

use super::{Cli, Running, next_line};

/// The id of the process that has this store among its arguments.
fn pid_of_node(store: &Path) -> Result<Option<i32>> {
    // A minimal Linux has no `pgrep`, and macOS has no `/proc`.
    if cfg!(target_os = "macos") {
        let found = Command::new("pgrep").arg("-f").arg(store).output()?;
        return Ok(String::from_utf8(found.stdout)?.trim().parse().ok());
    }
    let has_store = |pid: &i32| {
        let words = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        words.split(|byte| *byte == 0).any(|word| word == store.as_os_str().as_encoded_bytes())
    };
    let pids = std::fs::read_dir("/proc")?.flatten();
    Ok(pids.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).find(has_store))
}

/// The text after `label` in the next line that has it.
async fn after(running: &mut Running, label: &str) -> Result<String> {
    let line = next_line(&mut running.out, label).await?;
    Ok(line.split_once(label).context("the line has the label")?.1.trim().to_owned())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_printed_commands_of_the_playground_work_until_ctrl_c() -> Result<()> {
    let _turn = turn().await;
    let dir = RunDir::new("playground")?;
    let cli = Cli::new(&[], dir.path());
    let mut command = cli.command("playground")?;
    // A setting of the user's own cluster must not reach these nodes.
    command.env("LATITUDE_CONFIG", "no-such-file.toml");
    let mut playground = Running::spawn(command)?;
    let stores = PathBuf::from(after(&mut playground, "stores and logs").await?);
    ensure!(stores.join("n3").is_dir(), "{}", stores.display());

    let put = after(&mut playground, "latitude put").await?;
    cli.ok(&format!("put {put}")).await?;
    for _ in 0..2 {
        let get = format!("get {}", after(&mut playground, "latitude get").await?);
        let value = eventually("the write has arrived", async || cli.ok(&get).await).await?;
        ensure!(value.starts_with("hello\n"), "{value}");
    }
    let port = put.rsplit(':').next().context("the command ends with a port")?;
    let mut second = cli.command(&format!("playground --port {port}"))?;
    second.env("TMPDIR", dir.path().canonicalize()?);
    Running::spawn(second)?.note(&format!("cannot use the port {port}")).await?;
    let status = after(&mut playground, "latitude admin").await?;
    cli.ok(&format!("admin {status} --wait 1m")).await?;

    playground.send("cut mars\ncut eu us\nheal\n").await?;
    for reply in ["unknown region", "between eu and us is cut", "All regions are connected"] {
        after(&mut playground, reply).await?;
    }
    // The playground outlives its input.
    drop(playground.child.stdin.take());
    playground.signal(Signal::USR1)?;
    after(&mut playground, "Region ap is cut off.").await?;

    let n3 = pid_of_node(&stores.join("n3"))?;
    kill_process(n3.and_then(Pid::from_raw).context("n3 is not running")?, Signal::KILL)?;
    ensure!(after(&mut playground, "has exited").await?.contains("n3"));

    playground.signal(Signal::INT)?;
    playground.exits(0).await?;
    let address = put.rsplit(' ').next().context("the command ends with an address")?;
    ensure!(TcpStream::connect(address).is_err() && !stores.exists());
    dir.discard();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_demo_leaves_no_node_and_no_file() -> Result<()> {
    let _turn = turn().await;
    let dir = RunDir::new("demo")?;
    let mut demo = Cli::new(&[], dir.path()).spawn("demo --keep")?;
    let address = format!("127.0.0.1:{}", after(&mut demo, "127.0.0.1:").await?);
    let address = address.split(' ').next().context("the row has an address")?;
    after(&mut demo, "Imported 312 zones").await?;
    ensure!(dir.path().join(".demo/n1").is_dir());
    demo.signal(Signal::INT)?;
    demo.exits(130).await?;
    ensure!(!dir.path().join(".demo").exists());
    eventually("the node has ended", async || {
        ensure!(TcpStream::connect(address).is_err(), "{address} accepts connections");
        Ok(())
    })
    .await?;
    dir.discard();
    Ok(())
}
