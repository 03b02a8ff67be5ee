//! Runs short clients one after the other on one host for each region or node.
//!
//! Each tick visits every pair of hosts, and turmoil cannot remove a host. With a host for each client, a test that
//! polls the cluster would get slower with every poll.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;

use super::{ClientHost, ClientTask, Cluster, Pending};

/// The program that a host runs at its next start.
pub(super) type NextTask = Rc<Cell<Option<ClientTask>>>;

impl Cluster {
    /// Like [`Cluster::run_client`], in a region. It closes the connections of the previous such client there.
    pub fn run_client_in<T: 'static, F: Future<Output = T> + 'static>(
        &mut self,
        region: &str,
        within: Duration,
        program: impl FnOnce(ClientHost) -> F,
    ) -> Result<T> {
        // This client takes the region's turn, so `start_client` continues with the next region.
        let mut turns = (self.clients..).take(self.layout.regions.len());
        self.clients =
            turns.find(|turn| self.layout.region_of(*turn) == region).unwrap_or(self.clients);
        let client = self.new_client(format!("client-{region}").into(), region, within);
        let (pending, task) = client.into_task(program);
        self.start_on_shared_host(&pending.host, region, task);
        self.await_client(&pending, within)
    }

    /// Like [`Cluster::start_client`], in a node's region. It ends the previous such client of that node.
    pub(crate) fn start_client_beside<T: 'static, F: Future<Output = T> + 'static>(
        &mut self,
        node: u32,
        timeout: Duration,
        program: impl FnOnce(ClientHost) -> F,
    ) -> Pending<T> {
        let region = self.layout.region_of(node - 1);
        let client = self.new_client(format!("client-at-{node}").into(), &region, timeout);
        let (pending, task) = client.into_task(program);
        self.start_on_shared_host(&pending.host, &region, task);
        pending
    }

    fn start_on_shared_host(&mut self, host: &Arc<str>, region: &str, task: ClientTask) {
        if let Some(next) = self.shared_hosts.get(host) {
            next.set(Some(task));
            self.sim.bounce(&**host);
            return;
        }
        let next = Rc::new(Cell::new(Some(task)));
        self.shared_hosts.insert(Arc::clone(host), Rc::clone(&next));
        self.sim.host(&**host, move || next.take().expect("each start has a task"));
        self.place(host, region.to_owned());
    }
}
