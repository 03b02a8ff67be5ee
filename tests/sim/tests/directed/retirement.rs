//! Dropped ranges and departed nodes leave tokens, new rows and stores, but only once no replica can lack their writes.

use anyhow::{Context, Result, bail, ensure};
use latitude_client::wire::command::Operation;
use latitude_client::{Level, NodeId, RangeId, Reason, wire};
use latitude_consistency::Token;
use latitude_rpc::pb::peer::Class;
use latitude_sim::Cluster;
use latitude_sim::cluster::Crash;
use latitude_sim::workload::KEYSPACE;
use latitude_types::Epoch;
use tokio::time::sleep;

use super::script::{SECOND, Script, command, get, layout, play, put, split_at};
use crate::common::WITHIN;

const OLD: &str = "old";
const LAGGING: u32 = 3;

/// A session that chooses the node of each request.
#[derive(Clone)]
struct Visitor<'a> {
    script: &'a Script,
    token: Option<Token>,
}

impl<'a> Visitor<'a> {
    fn new(script: &'a Script) -> Self {
        Self { script, token: None }
    }

    async fn send(
        &mut self,
        node: u32,
        keyspace: &str,
        level: Level,
        operation: Operation,
    ) -> latitude_client::Result<wire::Reply> {
        let command = wire::Command {
            keyspace: keyspace.into(),
            token: self.token.as_ref().map(Token::encode).unwrap_or_default().into(),
            no_forward: level == Level::Causal,
            ..command(level, operation)
        };
        let reply = Box::pin(self.script.host.send(node, command)).await?;
        self.token = Some(Token::decode(&reply.token).unwrap());
        Ok(reply)
    }

    /// Lets n1 shorten the token.
    async fn refresh(&mut self) -> Result<&Token> {
        self.send(1, "default", Level::Eventual, get("none")).await?;
        self.token.as_ref().context("no token")
    }

    async fn refresh_until(&mut self, is_done: impl Fn(&Token) -> bool) -> Result<()> {
        let deadline = self.script.host.now() + WITHIN;
        while !is_done(self.refresh().await?) {
            ensure!(self.script.host.now() < deadline, "the token stays {:?}", self.token);
            sleep(SECOND / 2).await;
        }
        Ok(())
    }

    /// Checks that the lagging node returns the key `k`, or rejects the read.
    async fn never_misses_the_key(&mut self, keyspace: &str) -> Result<()> {
        match self.send(LAGGING, keyspace, Level::Causal, get("k")).await.map(|reply| reply.result)
        {
            Ok(Some(wire::reply::Result::Get(got))) if got.value.is_some() => Ok(()),
            Err(error) if error.reason == Reason::ReplicaBehind => Ok(()),
            other => bail!("the session misses a cause: {other:?}"),
        }
    }
}

fn lists(token: &Token, range: RangeId) -> bool {
    token.deps().log.iter().any(|entry| entry.range == range)
}

/// No replica of such a keyspace reports its progress, so its entries leave a token only by a retirement.
fn log_only(name: &str) -> wire::CreateKeyspaceRequest {
    wire::CreateKeyspaceRequest { name: name.into(), log_only: true, ..split_at(&[]) }
}

/// Creates [`OLD`], and makes n1 the leader of all ranges.
async fn prepare(script: &Script) -> Result<()> {
    let admin = script.host.client.admin();
    admin.create_keyspace(log_only(OLD)).await?;
    sleep(SECOND).await;
    for range in admin.ranges("").await?.iter().filter(|range| range.leader != 1) {
        admin.transfer_leader(RangeId(range.range_id), NodeId(1)).await?;
    }
    sleep(SECOND).await;
    Ok(())
}

async fn drop_keyspace(script: &Script, name: &'static str) -> Result<RangeId> {
    let ranges = script.on(move |cluster| cluster.expect_drop(1, name)).await;
    script.host.client_of(1).admin().drop_keyspace(name).await?;
    Ok(ranges.context("the keyspace is missing")?[0])
}

/// Moves the replica of the key `k` from n2 to a new node, n4.
async fn move_to_new_node(script: &Script) -> Result<RangeId> {
    script.on(Cluster::join_node).await;
    sleep(5 * SECOND).await;
    script.place("k", [1, LAGGING, 4]).await?;
    Ok(RangeId(script.range_of("k").await?.range_id))
}

/// Holds back the log and the streams of a node. The lagging node stays live.
async fn lag_behind(script: &Script, from: u32) {
    for lane in [Class::Raft, Class::Stream] {
        script.on(move |cluster| cluster.delay_lane(from, LAGGING, lane, 20 * SECOND)).await;
    }
}

async fn restart(script: &Script, node: u32) {
    script.on(move |cluster| cluster.crash(node, Crash::PowerLost)).await;
    script.on(move |cluster| cluster.restart(node)).await;
    sleep(5 * SECOND).await;
}

#[test]
fn a_dropped_range_leaves_tokens_and_new_rows_once_no_node_serves_it() {
    play(layout(1, 3), split_at(&[]), async |script| {
        prepare(script).await?;
        script.on(|cluster| cluster.isolate(LAGGING)).await;
        let mut writer = Visitor::new(script);
        writer.send(1, OLD, Level::Strict, put("k", "v")).await?;
        writer.send(1, KEYSPACE, Level::Strict, put("before", "v")).await?;
        let range = drop_keyspace(script, OLD).await?;
        sleep(5 * SECOND).await;
        writer.refresh().await?;
        writer.never_misses_the_key(OLD).await?;

        // The new keyspace overwrites the record of the dropped one.
        script.host.client_of(1).admin().create_keyspace(log_only(OLD)).await?;
        // An attempt that began before the creation still has that record.
        sleep(3 * SECOND).await;
        script.on(Cluster::heal).await;
        writer.clone().refresh_until(|token| !lists(token, range)).await?;
        restart(script, 1).await;
        writer.send(1, KEYSPACE, Level::Strict, put("after", "v")).await?;
        let mut reader = Visitor::new(script);
        reader.send(1, KEYSPACE, Level::Causal, get("before")).await?;
        ensure!([writer.token, reader.token].iter().flatten().all(|token| !lists(token, range)));
        sleep(SECOND).await;
        let rows = script.on(move |cluster| cluster.rows_depending_on(1, range)).await;
        ensure!(rows == 1, "{rows} rows depend on the dropped range");
        script.host.client.keyspace(OLD).put("k", "new").await?;
        Ok(())
    });
}

#[test]
fn a_session_keeps_an_unknown_range_and_a_cause_that_it_reached_through_a_dropped_one() {
    play(layout(2, 3), log_only(KEYSPACE), async |script| {
        prepare(script).await?;
        let live = RangeId(script.range_of("k").await?.range_id);
        lag_behind(script, 1).await;
        let (mut writer, mut reader) = (Visitor::new(script), Visitor::new(script));
        writer.send(1, KEYSPACE, Level::Strict, put("k", "cause")).await?;
        writer.send(1, OLD, Level::Strict, put("k", "effect")).await?;
        reader.send(1, OLD, Level::Causal, get("k")).await?;
        let dropped = drop_keyspace(script, OLD).await?;
        reader.refresh_until(|token| !lists(token, dropped)).await?;
        reader.clone().never_misses_the_key(KEYSPACE).await?;

        let (token, unknown) = (reader.token.as_mut().unwrap(), RangeId(dropped.0 + 1));
        token.observe_entry(unknown, Epoch(2), token.session_ts());
        let token = reader.refresh().await?;
        ensure!(lists(token, live) && lists(token, unknown), "{token:?}");
        Ok(())
    });
}

#[test]
fn a_gone_node_leaves_tokens_once_every_replica_has_applied_its_seal() {
    play(layout(3, 3), split_at(&[]), async |script| {
        prepare(script).await?;
        let range = move_to_new_node(script).await?;
        lag_behind(script, 1).await;
        lag_behind(script, 4).await;
        let mut writer = Visitor::new(script);
        writer.send(4, KEYSPACE, Level::Causal, put("k", "v")).await?;
        sleep(SECOND).await;
        script.on(|cluster| cluster.crash(4, Crash::PowerLost)).await;
        sleep(SECOND).await;
        let admin = script.host.client_of(1).admin();
        admin.set_node(NodeId(4), wire::NodeState::Gone).await?;
        sleep(5 * SECOND).await;
        let nodes = writer.refresh().await?.nodes().count();
        writer.never_misses_the_key(KEYSPACE).await?;
        ensure!(nodes == 2, "{:?}", writer.token);

        script.on(Cluster::remove_all_delays).await;
        admin.move_replica(range, NodeId(4), NodeId(2), WITHIN).await?;
        writer.refresh_until(|token| token.nodes().next().is_none()).await?;
        writer.never_misses_the_key(KEYSPACE).await?;
        restart(script, 1).await;
        let mut reader = Visitor::new(script);
        reader.send(1, KEYSPACE, Level::Causal, get("k")).await?;
        ensure!(reader.token.unwrap().nodes().next().is_none());
        Ok(())
    });
}

#[test]
fn hints_leave_with_their_replica_and_reports_only_with_their_keyspace() {
    play(layout(4, 3), split_at(&["m"]), async |script| {
        prepare(script).await?;
        for key in ["k", "z"] {
            script.strict().with_ttl(86_400 * SECOND).put(key, "v").await?;
        }
        let moved = move_to_new_node(script).await?;
        drop_keyspace(script, OLD).await?;
        restart(script, 2).await;
        let hints = |cluster: &mut Cluster| [1, 2, 4].map(|node| cluster.expiry_hints(node));
        script.until("one hint has moved", move |cluster| hints(cluster) == [2, 1, 1]).await?;
        sleep(3 * SECOND).await;
        ensure!(script.on(move |cluster| cluster.has_report(2, moved)).await);

        drop_keyspace(script, KEYSPACE).await?;
        script.until("no hint is left", move |cluster| hints(cluster) == [0; 3]).await?;
        let is_clean =
            move |cluster: &mut Cluster| (1..=4).all(|node| !cluster.has_report(node, moved));
        script.until("no report is left", is_clean).await
    });
}
