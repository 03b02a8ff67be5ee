//! Executes the commands for a running cluster, and reports to a person or to the fixture of an SDK.

use std::io::{self, Write};
use std::time::Duration;

use anyhow::{Context, Result};
use latitude_testbed::Node;
use serde_json::json;
use tokio::signal::unix::Signal;
use tokio::sync::mpsc;
use tokio::time::sleep;

use crate::cut_off::REGION;
use crate::cuts::Cuts;
use crate::screen::Screen;
use crate::settle;
use crate::world::World;

const EXIT_CHECK_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) struct Supervisor<'a> {
    world: &'a World,
    screen: Screen,
    /// A fixture receives one JSON line at the start, one for each line of input, and no other output.
    is_fixture: bool,
    cuts: Cuts,
    running: Vec<&'a Node>,
}

impl<'a> Supervisor<'a> {
    pub(crate) fn new(world: &'a World, screen: Screen, is_fixture: bool) -> Self {
        let running = world.cluster.nodes().iter().collect();
        Self { world, screen, is_fixture, cuts: Cuts::default(), running }
    }

    /// Runs until the output fails.
    pub(crate) async fn run(
        mut self,
        mut lines: mpsc::Receiver<String>,
        mut toggles: Signal,
    ) -> Result<()> {
        if self.is_fixture {
            self.announce()?;
        }
        loop {
            tokio::select! {
                Some(line) = lines.recv() => self.on_line(&line).await?,
                Some(()) = toggles.recv() => self.toggle()?,
                () = sleep(EXIT_CHECK_INTERVAL), if !self.is_fixture => self.report_exits().await?,
            }
        }
    }

    fn announce(&self) -> io::Result<()> {
        let mut ready = json!({});
        for node in self.world.cluster.nodes() {
            let (region, address) = (node.region(), node.address());
            ready["addresses"][region] = address.to_string().into();
            ready["urls"][region] = format!("latitude://{address}?region={region}").into();
        }
        writeln!(io::stdout(), "{ready}")
    }

    async fn on_line(&mut self, line: &str) -> io::Result<()> {
        if self.is_fixture {
            let reply = match self.execute_and_settle(line).await {
                Ok(confirmation) => json!({ "ok": confirmation }),
                Err(error) => json!({ "error": format!("{error:#}") }),
            };
            writeln!(io::stdout(), "{reply}")?;
        } else if !line.is_empty() {
            let reply = self.execute(line).unwrap_or_else(|error| format!("error: {error}"));
            self.screen.text(reply)?;
        }
        Ok(())
    }

    fn toggle(&mut self) -> Result<()> {
        let verb = if self.cuts.is_cut(&[REGION]) { "heal" } else { "cut" };
        let confirmation = self.execute(&format!("{verb} {REGION}"))?;
        if !self.is_fixture {
            self.screen.text(confirmation)?;
        }
        Ok(())
    }

    fn execute(&mut self, command: &str) -> Result<String> {
        let confirmation = self.cuts.record(command)?;
        self.cuts.apply(self.world.cluster.wan().context("the cluster has no wide-area links")?);
        Ok(confirmation)
    }

    async fn execute_and_settle(&mut self, command: &str) -> Result<String> {
        let confirmation = self.execute(command)?;
        Box::pin(settle::after_command(self.world, &self.cuts)).await?;
        Ok(confirmation)
    }

    /// Prints a line for each node that has exited. Users kill nodes to see what happens, so the others keep running.
    async fn report_exits(&mut self) -> io::Result<()> {
        for node in std::mem::take(&mut self.running) {
            match node.pid().await {
                Some(_) => self.running.push(node),
                None => self.screen.text(format!(
                    "The node at {} has exited. Its log is {}",
                    node.address(),
                    node.log().display()
                ))?,
            }
        }
        Ok(())
    }
}
