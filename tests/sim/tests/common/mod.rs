//! Helpers for the directed tests.

use std::time::Duration;

use anyhow::Result;
use bytes::Bytes;
use latitude_client::NodeId;
use latitude_consistency::Token;
use latitude_sim::{ClientHost, Cluster};

/// How long a client's program may take, in simulated time.
pub(crate) const WITHIN: Duration = Duration::from_secs(60);

/// The value of a series in the metrics of a node.
pub(crate) fn metric(cluster: &mut Cluster, node: u32, series: &str) -> f64 {
    let text = run_near(cluster, 1, |host| async move {
        Ok(host.client.admin().diagnose(NodeId(node)).await?.metrics)
    });
    let value = text.lines().find_map(|line| line.strip_prefix(series)?.trim().parse().ok());
    value.unwrap_or_else(|| panic!("{series} is not in {text}"))
}

/// The token of a session that has only read an effect of all that this one has seen. A session that has made or read a
/// local write itself would have it folded before each of its log writes.
pub(crate) fn only_causes(token: &[u8]) -> Bytes {
    let reader = Token::decode(token).unwrap();
    let mut token = Token::new(reader.cluster);
    token.observe_deps(reader.deps());
    token.observe_clock(reader.clock());
    token.encode().into()
}

/// Runs a program in the region of a node.
pub(crate) fn run_near<T: 'static, F: Future<Output = Result<T>> + 'static>(
    cluster: &mut Cluster,
    node: u32,
    program: impl Fn(ClientHost) -> F,
) -> T {
    let regions = &cluster.layout().regions;
    let region = regions[(node as usize - 1) % regions.len()].clone();
    cluster.run_client_in(&region, WITHIN, program).unwrap().unwrap()
}
