//! Helpers for the directed tests.

use std::time::Duration;

use anyhow::Result;
use latitude_sim::{ClientHost, Cluster};

/// How long a client's program may take, in simulated time.
pub(crate) const WITHIN: Duration = Duration::from_secs(60);

/// Runs a program in the region of a node.
pub(crate) fn run_near<T: 'static, F: Future<Output = Result<T>> + 'static>(
    cluster: &mut Cluster,
    node: u32,
    program: impl Fn(ClientHost) -> F,
) -> T {
    cluster.place_next_client_near(node);
    cluster.run_client(WITHIN, program).unwrap().unwrap()
}
