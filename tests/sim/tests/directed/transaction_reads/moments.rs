//! The rules of reads at a moment, as `docs/internals/moments.md` numbers them.

use std::cell::Cell;
use std::rc::Rc;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use latitude_client::wire::command::Operation;
use latitude_client::wire::condition::Expected;
use latitude_client::{Level, RangeId, Reason, wire};
use latitude_sim::Layout;
use latitude_sim::workload::KEYSPACE;
use tokio::time::sleep;
use tokio::try_join;

use super::super::read_ahead::ROUND_TRIP;
use super::super::script::{
    SECOND, Script, command, get, layout, play, put, quiet, regions, split_at,
};
use super::{
    DELAY, Nodes, TRANSFER, commit, fill, get_many, half_finished, is_locked, scan_from,
    sequential, strict, text, with_slow_link,
};

/// The client of one function.
#[derive(Clone)]
pub(super) struct Function<'a> {
    script: &'a Script,
    node: u32,
    level: Level,
    moment: Bytes,
    token: Bytes,
}

impl<'a> Function<'a> {
    pub(super) fn new(script: &'a Script, node: u32, level: Level) -> Self {
        Self { script, node, level, moment: Bytes::new(), token: Bytes::new() }
    }

    fn command(&self, read: Operation) -> wire::Command {
        let (moment, token) = (Some(self.moment.clone()), self.token.clone());
        wire::Command { moment, token, no_forward: true, ..command(self.level, read) }
    }

    /// `expected` is `again`, or the values and perhaps `exact`.
    async fn expect(&mut self, read: Operation, expected: &str) -> Result<wire::reply::Result> {
        let subject = format!("{} at n{}, expecting `{expected}`: {read:?}", self.level, self.node);
        let reply = Box::pin(self.script.host.send(self.node, self.command(read))).await;
        let reply = reply.context(subject.clone())?;
        let wire::MomentReply { moment, run_again, exact } =
            reply.moment.clone().context("no moment")?;
        let flags = [if run_again { "again" } else { "" }, if exact { ", exact" } else { "" }];
        let found = text(&reply) + &flags.concat();
        ensure!(found == expected, "{subject} returns `{found}`");
        self.moment = moment;
        reply.result.context("no result")
    }

    pub(super) async fn get(&mut self, keys: &[&'static str], expected: &str) -> Result<()> {
        self.expect(get_many(keys), expected).await.map(drop)
    }

    /// The number of ranges that a page of a scan wakes, in an idle cluster.
    async fn ranges_woken_by(&mut self, scan: wire::Scan, expected: &str) -> Result<usize> {
        let replicas = self.script.until_quiet().await?;
        self.expect(Operation::Scan(scan), expected).await?;
        Ok((replicas - self.script.on(quiet).await).div_ceil(3))
    }

    /// Makes a moment with one range look as if the function had read 511 more.
    fn fill_optional_list(&mut self) {
        let [start @ .., 1, range] = &self.moment[..] else { panic!("it lists several ranges") };
        let two_bytes = |number: u16| [number as u8 | 0x80, (number >> 7) as u8];
        let others: Vec<_> = (1_000..1_511).flat_map(two_bytes).collect();
        self.moment = [start, &two_bytes(512), &[*range], &others].concat().into();
    }
}

/// Three nodes at the feature level of 0.6.0, where strict moments have no cut.
fn without_cuts(seed: u64) -> Layout {
    Layout { founding_level: Some(9), ..layout(seed, 3) }
}

async fn holds(script: &Script, key: &'static str, expected: Expected) -> Result<bool> {
    let condition = Some(wire::Condition { key: key.into(), expected: Some(expected) });
    let conditions = vec![wire::CommitCondition { condition, ..Default::default() }];
    let check = Operation::Commit(wire::Commit { conditions, ..Default::default() });
    let reply = script.send(1, Level::Strict, check).await?;
    Ok(matches!(reply.result, Some(wire::reply::Result::Commit(result)) if result.applied))
}

/// Rules 1, 2 and 7.
#[test]
fn later_changes_are_hidden_from_the_reads_but_not_from_a_commit() {
    play(layout(41, 3), split_at(&[]), async |script| {
        commit(script, 1, &[("a", "old"), ("b", "old")]).await?;
        let mut function = Function::new(script, 1, Level::Strict);
        for (rows, is_current) in [("a=old b=old, exact", true), ("b=old a=old, exact", false)] {
            let scan = wire::Scan { report_marks: true, reverse: !is_current, ..scan_from("") };
            let page = function.expect(Operation::Scan(scan), rows).await?;
            let many =
                function.expect(get_many(&["a", "c", "b", "a"]), "old none old old, exact").await?;
            let (wire::reply::Result::Scan(page), wire::reply::Result::GetMany(many)) =
                (page, many)
            else {
                bail!("the results have other types");
            };
            assert_eq!(holds(script, "", Expected::Span(page.marks[0].clone())).await?, is_current);
            assert_eq!(
                holds(script, "a", Expected::Changed(many.results[0].changed)).await?,
                is_current
            );
            commit(script, 1, &[("a", "new"), ("b", ""), ("c", "new")]).await?;
        }

        // Another replica lacks the rows, as after a move or a restart. So does this one after its lease.
        sleep(8 * SECOND).await;
        function.get(&["a"], "old, exact").await?;
        let mut moved = Function { node: 2, ..function.clone() };
        moved.get(&["b"], "again").await?;
        moved.get(&["a", "b"], "new none, exact").await?;
        sleep(11 * SECOND).await;
        function.get(&["a"], "again").await
    });
}

/// Rule 3.
#[test]
fn a_replica_that_lags_reaches_the_moment_first() {
    play(layout(42, 3), split_at(&["m"]), async |script| {
        let nodes = fill(script).await?;
        script.on(move |cluster| cluster.delay(nodes.x, nodes.a, DELAY)).await;
        let token = script.send(nodes.x, Level::Strict, put("x", "cause")).await?.token;
        script.host.send(nodes.a, wire::Command { token, ..strict(put("a", "effect")) }).await?;
        Function::new(script, nodes.a, Level::Sequential).get(&["a", "x"], "effect cause").await
    });
}

/// Rules 2, 3 and 5.
#[test]
fn a_transaction_that_finishes_after_the_moment_is_whole_but_not_exact() {
    with_slow_link(without_cuts(43), async |script, nodes| {
        let begin = |level| Function::new(script, nodes.a, level);
        let mut earlier = begin(Level::Strict);
        earlier.get(&["a"], "old, exact").await?;
        half_finished(script, nodes, TRANSFER, async || {
            let (mut both, mut locked) = (begin(Level::Sequential), begin(Level::Strict));
            both.get(&["a"], "new").await?;
            let scan = both.expect(Operation::Scan(scan_from("m")), "x=new");
            try_join!(scan, locked.get(&["x"], "new")).map(drop)
        })
        .await?;
        earlier.get(&["a"], "old").await
    });
}

/// Rules 4 and 5.
#[test]
fn a_fast_clock_hides_no_acknowledged_write_and_costs_one_run() {
    play(without_cuts(44), split_at(&["m"]), async |script| {
        let nodes = fill(script).await?;
        let begin = || Function::new(script, nodes.a, Level::Strict);
        begin().get(&["a", "x"], "old old").await?;
        // The reader's node does not learn of the fast clock before it chooses the moment.
        for sender in [nodes.x, nodes.coordinator] {
            script.on(move |cluster| cluster.delay(sender, nodes.a, DELAY / 2)).await;
        }
        script.on(move |cluster| cluster.skew(nodes.x, 200)).await;
        script.send(nodes.x, Level::Strict, put("x", "new")).await?;
        let (mut function, mut direct) = (begin(), begin());
        try_join!(function.get(&["a"], "old, exact"), direct.get(&["x"], "new, exact"))?;
        function.get(&["x"], "again").await?;
        script.send(nodes.x, Level::Strict, put("x", "later")).await?;
        function.get(&["a"], "old").await?;
        function.get(&["x"], "new").await
    });
}

/// Rules 4 and 6.
#[test]
fn local_writes_and_expiries_count_only_up_to_the_first_read() {
    play(layout(45, 3), split_at(&[]), async |script| {
        let [_, node, _] = script.nodes_of("a").await?;
        let token = script.send(node, Level::Causal, put("a", "own")).await?.token;
        let mut function = Function { token, ..Function::new(script, node, Level::Sequential) };
        function.get(&["a"], "own").await?;
        function.token = script.send(node, Level::Causal, put("a", "later")).await?.token;
        Function::new(script, node, Level::Strict).get(&["a"], "later, exact").await?;
        function.get(&["a"], "own").await?;

        for (key, ttl_ms) in [("b", 1000), ("c", 1)] {
            script
                .host
                .send(node, wire::Command { ttl_ms: Some(ttl_ms), ..strict(put(key, "brief")) })
                .await?;
        }
        let mut function = Function::new(script, node, Level::Strict);
        function.get(&["b", "c"], "brief none, exact").await?;
        sleep(SECOND).await;
        Function::new(script, node, Level::Strict).get(&["b"], "none, exact").await?;
        function.get(&["b", "c"], "brief none, exact").await
    });
}

#[test]
fn a_split_or_a_recreated_keyspace_costs_one_run_at_a_node_without_a_replica() {
    play(layout(46, 4), split_at(&[]), async |script| {
        let replicas = script.nodes_of("a").await?;
        let node = (1..=4).find(|node| !replicas.contains(node)).context("no fourth node")?;
        commit(script, node, &[("a", "old"), ("x", "old")]).await?;
        let mut function = Function::new(script, node, Level::Strict);
        function.get(&["a", "x"], "old old, exact").await?;
        commit(script, node, TRANSFER).await?;
        script.split("m").await?;
        function.get(&["a"], "old, exact").await?;
        function.get(&["a", "x"], "again").await?;
        function.get(&["x", "a"], "new new, exact").await?;

        let admin = script.host.client.admin();
        for range in admin.ranges(KEYSPACE).await? {
            script.on(move |cluster| cluster.range_dropped(RangeId(range.range_id))).await;
        }
        admin.drop_keyspace(KEYSPACE).await?;
        admin
            .create_keyspace(wire::CreateKeyspaceRequest { name: KEYSPACE.into(), ..split_at(&[]) })
            .await?;
        sleep(2 * SECOND).await;
        function.get(&["a"], "again").await?;
        function.get(&["a"], "none, exact").await
    });
}

#[test]
fn between_regions_a_strict_function_takes_few_trips_and_a_sequential_one_none() {
    play(regions(47), split_at(&["b", "c", "d"]), async |script| {
        let [node, ..] = script.nearest_first().await;
        let mut function = Function::new(script, node, Level::Strict);
        let started = script.host.now();
        function.get(&["a"], "none, exact").await?;
        let first = script.host.now() - started;
        function.get(&["a2"], "none, exact").await?;
        let second = script.host.now() - started - first;
        ensure!(
            second < ROUND_TRIP && first - second < 3 * ROUND_TRIP / 2,
            "{first:?}, {second:?}"
        );

        // All further ranges of a scan cost one run together.
        for key in ["b", "c", "d"] {
            script.send(node, Level::Strict, put(key, "new")).await?;
        }
        for (start, page) in [
            ("b", "again"),
            ("b", "b=new ..c, exact"),
            ("c", "c=new ..d, exact"),
            ("d", "d=new, exact"),
        ] {
            function.expect(Operation::Scan(scan_from(start)), page).await?;
        }

        let begin = || Function::new(script, node, Level::Sequential);
        begin().get(&["a", "b", "d"], "none new new").await?;
        script.on(move |cluster| cluster.isolate(node)).await;
        begin().get(&["a", "b", "d"], "none new new").await
    });
}

/// Otherwise each page of a scan would make the next 64 ranges catch up again.
#[test]
fn a_page_prepares_the_following_ranges_only_if_the_moment_can_list_them() {
    play(without_cuts(50), split_at(&["b", "c", "d", "e", "f"]), async |script| {
        for key in ["b1", "b2", "b3"] {
            script.strict().put(key, "old").await?;
        }
        let mut function = Function::new(script, 1, Level::Strict);
        function.get(&["a"], "none, exact").await?;
        let (mut busy, mut full) = (function.clone(), function.clone());
        let first_row = || wire::Scan { max_bytes: 1, ..scan_from("b") };
        assert_eq!(function.ranges_woken_by(first_row(), r"b1=old ..b1\x00").await?, 5);
        assert_eq!(function.ranges_woken_by(scan_from("c"), "..d").await?, 0);

        full.fill_optional_list();
        assert_eq!(full.ranges_woken_by(scan_from("c"), "..d").await?, 1);
        script.strict().put("b3", "new").await?;
        assert_eq!(busy.ranges_woken_by(first_row(), r"b1=old ..b1\x00").await?, 1);

        // Even a full list takes all ranges that can share a run.
        script.strict().put("e", "new").await?;
        assert_eq!(full.ranges_woken_by(scan_from("b"), "again").await?, 5);
        assert_eq!(full.ranges_woken_by(scan_from("e"), "e=new ..f").await?, 0);
        Ok(())
    });
}

#[test]
fn between_regions_the_idle_ranges_of_a_scan_share_one_round_trip() {
    // A cut reaches the leaders of another region only in a second run.
    let voter = |region: &str| wire::RegionReplicas { region: region.into(), replicas: 1 };
    let place = ["us", "eu", "ap"].map(voter).to_vec();
    let keyspace = wire::CreateKeyspaceRequest { place, ..split_at(&["b", "c", "d", "e"]) };
    play(regions(51), keyspace, async |script| {
        let [node, ..] = script.nearest_first().await;
        for (level, is_full) in
            [(Level::Strict, false), (Level::Sequential, false), (Level::Sequential, true)]
        {
            // The moment is ahead of the closed timestamps of the other ranges.
            script.until_quiet().await?;
            let token = script.send(node, Level::Strict, put("a", "new")).await?.token;
            let mut function = Function { token, ..Function::new(script, node, level) };
            function.get(&["a"], if level == Level::Strict { "new, exact" } else { "new" }).await?;
            if is_full {
                function.fill_optional_list();
            }
            let started = script.host.now();
            for (start, page) in [("b", "..c"), ("c", "..d"), ("d", "..e"), ("e", "")] {
                let page = format!("{page}{}", if level == Level::Strict { ", exact" } else { "" });
                function.expect(Operation::Scan(scan_from(start)), &page).await?;
            }
            let took = script.host.now() - started;
            ensure!(took < 3 * ROUND_TRIP, "{level}, full {is_full}: {took:?}");
        }
        Ok(())
    });
}

/// Makes a node keep the histories of both ranges, and refresh their closed timestamps.
async fn warm_up(script: &Script, node: u32) -> Result<()> {
    Function::new(script, node, Level::Sequential).get(&["a", "x"], "old old").await?;
    sleep(SECOND / 2).await;
    Ok(())
}

#[test]
fn between_regions_a_sequential_function_reads_from_before_an_open_lock() {
    with_slow_link(regions(52), async |script, nodes| {
        warm_up(script, nodes.a).await?;
        half_finished(script, nodes, TRANSFER, async || {
            let mut function = Function::new(script, nodes.a, Level::Sequential);
            let mut in_session = function.clone();
            function.get(&["a"], "old").await?;
            function.get(&["x"], "old").await?;

            // A session that has seen the transaction waits for its other half.
            in_session.token = script.send(nodes.a, Level::Sequential, get("a")).await?.token;
            in_session.get(&["a"], "new").await?;
            in_session.get(&["x"], "new").await
        })
        .await
    });
}

#[test]
fn between_regions_a_later_range_is_rewound_only_with_a_history_and_a_recent_moment() {
    play(regions(53), split_at(&["m"]), async |script| {
        let Nodes { x: node, .. } = fill(script).await?;
        let begin = || Function::new(script, node, Level::Sequential);
        let write = async |key, value| {
            anyhow::Ok(script.send(node, Level::Strict, put(key, value)).await?.token)
        };
        // The first function finds no history, and the second one does. Both see their sessions' writes.
        for (value, expected) in [("1", "again"), ("2", "1")] {
            let mut function = Function { token: write("a", value).await?, ..begin() };
            function.get(&["a"], value).await?;
            write("x", value).await?;
            function.get(&["x"], expected).await?;
        }

        // Only a strict function keeps the history of x, so the idle range of a gives an old moment.
        sleep(8 * SECOND).await;
        Function::new(script, node, Level::Strict).get(&["x"], "2, exact").await?;
        sleep(3 * SECOND).await;
        let mut function = begin();
        function.get(&["a"], "2").await?;
        function.get(&["x"], "again").await?;
        function.get(&["x"], "2").await?;

        // A local write is folded after the moment.
        let token = write("a", "3").await?;
        let own = wire::Command { token, ..command(Level::Causal, put("x", "own")) };
        let mut function = Function { token: script.host.send(node, own).await?.token, ..begin() };
        function.get(&["a"], "3").await?;
        function.get(&["x"], "again").await?;
        function.get(&["x"], "own").await
    });
}

#[test]
fn between_regions_a_stuck_lock_holds_functions_back_for_at_most_a_second() {
    play(regions(54), split_at(&["m"]), async |script| {
        let nodes = fill(script).await?;
        // The third node gets the lock of x, but neither its end nor any later entry of that range.
        let node = nodes.coordinator;
        let stick = async {
            script.until("x is locked", move |cluster| is_locked(cluster, node, "x")).await?;
            script.on(move |cluster| cluster.partition(nodes.x, node)).await;
            anyhow::Ok(())
        };
        warm_up(script, node).await?;
        script.on(move |cluster| cluster.delay(nodes.a, nodes.x, DELAY)).await;
        try_join!(Box::pin(commit(script, nodes.a, TRANSFER)), stick)?;
        sleep(SECOND).await;
        script.send(nodes.a, Level::Strict, put("b", "later")).await?;
        sleep(SECOND).await;
        ensure!(script.on(move |cluster| is_locked(cluster, node, "x")).await, "x is free");
        Function::new(script, node, Level::Sequential).get(&["a", "b"], "new later").await
    });
}

#[test]
fn a_moment_from_the_future_is_refused_and_one_of_another_cluster_begins_again() {
    let kept = Rc::new(Cell::new(Bytes::new()));
    let keep = Rc::clone(&kept);
    play(layout(48, 3), split_at(&[]), async move |script| {
        sleep(5 * SECOND).await;
        let mut function = Function::new(script, 1, Level::Strict);
        function.get(&["a"], "none, exact").await?;
        keep.set(function.moment);
        Ok(())
    });
    let (future, read) = (kept.take(), || get_many(&["a"]));
    let foreign = future.clone();
    play(layout(48, 3), split_at(&[]), async move |script| {
        let snapshot = Operation::Scan(wire::Scan { snapshot: true, ..scan_from("") });
        let bounded = wire::Command { max_staleness_ms: Some(9), ..sequential(read()) };
        let refused = vec![
            (strict(read()), future.clone(), Reason::TokenFromFuture),
            (strict(read()), future.slice(..9), Reason::ArgumentInvalid),
            (sequential(read()), future, Reason::ArgumentInvalid),
            (command(Level::Causal, read()), Bytes::new(), Reason::ArgumentInvalid),
            (bounded, Bytes::new(), Reason::ArgumentInvalid),
            (strict(snapshot), Bytes::new(), Reason::ArgumentInvalid),
            (strict(get("a")), Bytes::new(), Reason::ArgumentInvalid),
            (strict(put("a", "new")), Bytes::new(), Reason::ArgumentInvalid),
        ];
        for (command, moment, reason) in refused {
            let command = wire::Command { moment: Some(moment), ..command };
            let error = script.host.send(1, command.clone()).await.err();
            assert_eq!(error.map(|error| error.reason), Some(reason), "{command:?}");
        }
        Ok(())
    });
    play(layout(49, 3), split_at(&[]), async move |script| {
        let mut function = Function { moment: foreign, ..Function::new(script, 1, Level::Strict) };
        function.get(&["a"], "again").await?;
        function.get(&["a"], "none, exact").await
    });
}
