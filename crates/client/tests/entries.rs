//! TTLs, reads of several keys and transactions.

use std::time::{Duration, SystemTime};

use latitude_client::wire::command::Operation as Wire;
use latitude_client::{
    Error, Level, Operation, Reason, Reduce, Scan, Timestamp, TransactOutcome, Transaction, wire,
};

use crate::support::{Act, Cluster};

const MINUTE: Duration = Duration::from_secs(60);

#[track_caller]
fn assert_rejected<T: std::fmt::Debug>(result: Result<T, Error>, reason: Reason) {
    let error = result.unwrap_err();
    assert_eq!((error.reason, error.may_have_applied()), (reason, false), "{error}");
}

#[tokio::test(start_paused = true)]
async fn the_ttl_of_a_handle_is_sent_only_with_writes_that_leave_a_value() {
    let cluster = Cluster::start().await;
    let keys = cluster.client().keyspace("default").with_ttl(Duration::from_micros(1500));
    keys.put("k", "v").await.unwrap();
    keys.add("n", 1).await.unwrap();
    keys.transact(Transaction::new().put("k", "v")).await.unwrap();
    keys.get("k").await.unwrap();
    keys.delete("k").await.unwrap();
    keys.lock("k", MINUTE).await.unwrap().release().await.unwrap();
    let sent: Vec<_> = cluster.seen().iter().map(|seen| seen.command.ttl_ms).collect();
    assert_eq!(sent, [Some(2), Some(2), Some(2), None, None, None, None]);
}

#[tokio::test(start_paused = true)]
async fn bad_arguments_are_rejected_before_anything_is_sent() {
    let cluster = Cluster::start().await;
    let keys = cluster.client().keyspace("default");
    for ttl in [Duration::ZERO, Duration::from_secs(3650 * 86_400 + 1), Duration::MAX] {
        assert_rejected(keys.clone().with_ttl(ttl).put("k", "v").await, Reason::ArgumentInvalid);
        assert_rejected(keys.lock("k", ttl).await, Reason::ArgumentInvalid);
        let write = Transaction::new().write_with_ttl(Operation::put("k", "v"), ttl);
        assert_rejected(keys.transact(write).await, Reason::ArgumentInvalid);
    }
    assert_rejected(keys.lock("k", Duration::from_millis(2999)).await, Reason::ArgumentInvalid);
    assert_rejected(keys.lock("", MINUTE).await, Reason::KeyEmpty);

    assert!(keys.get_many([""; 0]).await.unwrap().value.is_empty());
    assert_rejected(keys.get_many(["a", ""]).await, Reason::KeyEmpty);
    assert_rejected(keys.get_many(std::iter::repeat("k")).await, Reason::BatchTooLarge);

    let large = (0..1025).fold(Transaction::new(), |all, n| all.if_absent(n.to_string()));
    for (transaction, reason) in [
        (large, Reason::BatchTooLarge),
        (Transaction::new(), Reason::ArgumentInvalid),
        (Transaction::new().if_exists("").put("k", "v"), Reason::KeyEmpty),
        (Transaction::new().write(Operation::get("k")), Reason::ArgumentInvalid),
        (
            Transaction::new().write(Operation::add_within("k", 1, Some(0), None)),
            Reason::ArgumentInvalid,
        ),
    ] {
        assert_rejected(keys.transact(transaction).await, reason);
    }

    assert_rejected(keys.watch_key("").await, Reason::KeyEmpty);
    assert_rejected(keys.watch_span("b", Some("a")).await, Reason::ScanSpanEmpty);
    assert_eq!((cluster.seen().len(), cluster.locates()), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn entries_have_the_expiry_of_the_reply() {
    const EXPIRY: wire::Expiry = wire::Expiry { at_unix_ms: 9000, remaining_ms: 70 };
    let cluster = Cluster::start().await;
    let keys = cluster.client().keyspace("default");
    let version = keys.put("k", "v").await.unwrap().value;
    cluster.set_default(
        1,
        Act::Change(|reply| match &mut reply.result {
            Some(wire::reply::Result::Get(got)) => got.expiry = Some(EXPIRY),
            Some(wire::reply::Result::Scan(scan)) => scan.rows[0].expiry = Some(EXPIRY),
            other => panic!("{other:?}"),
        }),
    );
    let entry = keys.get_entry("k").await.unwrap().value.unwrap();
    let expiry = entry.expiry.unwrap();
    assert_eq!((entry.bytes().unwrap(), entry.version), (&"v".into(), version));
    assert_eq!(expiry.at, SystemTime::UNIX_EPOCH + Duration::from_secs(9));
    assert_eq!(expiry.remaining, Duration::from_millis(70));
    assert_eq!(keys.scan_entries(Scan::all()).await.unwrap().value.entries, [entry]);
    assert_eq!(keys.get_entry("other").await.unwrap().value, None);
}

#[tokio::test(start_paused = true)]
async fn several_keys_are_read_at_the_leader_or_at_the_nearest_replica() {
    let cluster = Cluster::start().await;
    cluster.place(3, "us", Duration::ZERO);
    let keys = cluster.client_in("us").keyspace("default");
    keys.put("b", "2").await.unwrap();
    for (level, node) in [(Level::Strict, 1), (Level::Sequential, 3)] {
        let read = keys.clone().with_level(level).get_many(["a", "b"]).await.unwrap().value;
        let found: Vec<_> = read.iter().map(|entry| entry.as_ref().map(|e| &e.key[..])).collect();
        assert_eq!(found, [None, Some(&b"b"[..])]);
        assert_eq!(cluster.seen().last().unwrap().node, node);
    }
    cluster.script(
        1,
        [Act::Change(|reply| {
            reply.result = Some(wire::reply::Result::GetMany(Default::default()))
        })],
    );
    assert_rejected(keys.get_many(["a"]).await, Reason::Internal);
}

#[tokio::test(start_paused = true)]
async fn a_transaction_whose_reply_is_lost_is_applied_once() {
    let cluster = Cluster::start().await;
    let keys = cluster.client().keyspace("default");
    cluster.script(1, [Act::ApplyAndCut]);
    let answer = keys.transact(Transaction::new().if_absent("k").put("k", "v")).await.unwrap();
    assert!(answer.value.is_applied() && answer.attempts > 1);
    assert_eq!(cluster.applied(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_transaction_requires_the_most_exact_state_that_its_read_returned() {
    use wire::condition::Expected;
    let cluster = Cluster::start().await;
    let keys = cluster.client().keyspace("default");
    keys.put("k", "v").await.unwrap();
    keys.add("n", 1).await.unwrap();
    let alone = keys.get_entry("k").await.unwrap().value;
    let together = keys.get_many(["k"]).await.unwrap().value.remove(0);
    let Timestamp(changed) = together.as_ref().unwrap().changed;

    let fails = |reply: &mut wire::Reply| {
        let result = wire::TransactResult { failed_condition: 2, ..Default::default() };
        reply.result = Some(wire::reply::Result::Transact(result));
    };
    cluster.script(1, [Act::Change(fails)]);
    let transaction = [None, alone.as_ref(), together.as_ref()]
        .into_iter()
        .fold(Transaction::new(), |all, read| all.if_unchanged("k", read));
    let outcome = keys.transact(transaction).await.unwrap().value;
    assert_eq!(outcome, TransactOutcome::Failed { condition: 2 });
    let Some(Wire::Transact(sent)) = cluster.seen().pop().unwrap().command.operation else {
        panic!("the last command is not a transaction");
    };
    let expected: Vec<_> = sent.conditions.into_iter().filter_map(|one| one.expected).collect();
    assert!(matches!(
        expected[..],
        [Expected::Exists(false), Expected::Version(_), Expected::Changed(at)] if at == changed
    ));

    // The version of a counter does not prove that its sum is unchanged.
    let counter = keys.get_entry("n").await.unwrap().value;
    let transaction = Transaction::new().if_unchanged("n", counter.as_ref());
    assert_rejected(keys.transact(transaction).await, Reason::ArgumentInvalid);
}

#[tokio::test(start_paused = true)]
async fn a_sum_of_floats_that_overflows_in_a_page_or_in_their_merge_is_an_error() {
    fn set_page(reply: &mut wire::Reply, sum: f64, resume: Option<&'static str>) {
        let sum = Some(wire::Number { kind: Some(wire::number::Kind::Real(sum)) });
        let aggregate = Some(wire::Aggregate { count: 1, sum, ..Default::default() });
        let page =
            wire::ScanResult { aggregate, resume: resume.map(Into::into), ..Default::default() };
        reply.result = Some(wire::reply::Result::Scan(page));
    }
    let two_pages = vec![
        Act::Change(|reply| set_page(reply, f64::MAX, Some("m"))),
        Act::Change(|reply| set_page(reply, f64::MAX, None)),
    ];
    // A node of 0.6.0 sends such a sum.
    let infinite = vec![Act::Change(|reply| set_page(reply, f64::INFINITY, None))];
    for script in [two_pages, infinite] {
        let cluster = Cluster::start().await;
        cluster.script(1, script);
        let keys = cluster.client().keyspace("default");
        assert_rejected(
            keys.aggregate(Scan::all(), Reduce::count().sum("")).await,
            Reason::Overflow,
        );
    }
}
