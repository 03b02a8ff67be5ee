//! Bad TTLs, locks, transactions, positions and keyspace options. Each gets a typed error and changes nothing.

use anyhow::{Result, ensure};
use latitude_client::Reason::{
    ArgumentInvalid, BatchTooLarge, KeyEmpty, KeyspaceUnknown, LevelNotForCondition, NotOneGroup,
    PositionForeign, PositionInvalid, ScanSpanEmpty, TypeMismatch,
};
use latitude_client::{Reason, wire as v1};
use latitude_tests::fixture::RunDir;
use latitude_tests::raw::{self, Raw};
use latitude_tests::single::Single;
use v1::command::Operation;

use crate::calls::{
    LOCK_TTL_MS, Watch, ensure_refused, execute, get_many, lock, renew, span, transact,
};

const GROUPED: &str = "grouped";
const DAY_MS: u64 = 86_400_000;
const CENTURY_MS: u64 = 36_525 * DAY_MS;

#[tokio::test(flavor = "multi_thread")]
async fn bad_uses_of_expiry_locks_watches_and_groups_are_refused_and_change_nothing() -> Result<()>
{
    let dir = RunDir::new("bad-features")?;
    let start = |name: &str| Single::start(&dir.path().join(name), Single::free_address()?, &[]);
    let (node, other) = (start("store")?, start("other")?);
    node.serves().await?;
    other.serves().await?;
    let (raw, admin) = (Raw::to(node.address())?, node.client().admin());
    let grouped = v1::CreateKeyspaceRequest {
        name: GROUPED.into(),
        group_separator: "/".into(),
        ..Default::default()
    };
    admin.create_keyspace(grouped).await?;
    let keyspaces = admin.keyspaces().await?;

    for (what, command, reason) in bad_commands() {
        ensure_refused(what, raw.execute(command).await, reason)?;
    }
    bad_options_are_refused(&node).await?;
    bad_watches_are_refused(&raw, &Raw::to(other.address())?).await?;

    ensure!(admin.keyspaces().await? == keyspaces, "a keyspace was created or changed");
    for keyspace in ["default", GROUPED] {
        let scanned =
            execute(&raw.client(), keyspace, Operation::Scan(v1::Scan::default())).await?;
        let is_empty =
            matches!(&scanned.result, Some(v1::reply::Result::Scan(scan)) if scan.rows.is_empty());
        ensure!(is_empty, "{scanned:?}");
    }
    node.stop().await?;
    other.stop().await?;
    dir.discard();
    Ok(())
}

fn bad_commands() -> Vec<(&'static str, v1::Command, Reason)> {
    let grouped = |operation| raw::command(GROUPED, operation);
    let unnamed = |operation| raw::command("", operation);
    let with_ttl = |ms, operation| v1::Command { ttl_ms: Some(ms), ..grouped(operation) };
    let causal = |command| v1::Command { level: v1::Level::Causal as i32, ..command };
    let keys: Vec<_> = (0..1025).map(|key| format!("7/{key}")).collect();
    let keys: Vec<_> = keys.iter().map(String::as_str).collect();
    vec![
        ("a TTL of zero", with_ttl(0, raw::put("k", "v")), ArgumentInvalid),
        ("a TTL of a century", with_ttl(CENTURY_MS, raw::put("k", "v")), ArgumentInvalid),
        ("the largest TTL", causal(with_ttl(u64::MAX, raw::put("k", "v"))), ArgumentInvalid),
        ("a transaction with a TTL of zero", with_ttl(0, transact(&[], &["k"])), ArgumentInvalid),
        ("a read of 129 keys", grouped(get_many(&keys[..129])), BatchTooLarge),
        ("a read of many empty keys", grouped(get_many(&vec![""; 100_000])), BatchTooLarge),
        ("a read of an empty key", grouped(get_many(&["k", ""])), KeyEmpty),
        ("1025 conditions and writes", grouped(transact(&keys[..64], &keys[64..])), BatchTooLarge),
        ("writes to two groups", grouped(transact(&[], &["7/a", "8/a"])), NotOneGroup),
        ("a condition in another group", grouped(transact(&["8/a"], &["7/a"])), NotOneGroup),
        ("two keys without groups", unnamed(transact(&[], &["7/a", "7/b"])), NotOneGroup),
        ("two writes to one key", grouped(transact(&[], &["7/a", "7/a"])), ArgumentInvalid),
        ("a causal transaction", causal(grouped(transact(&[], &["k"]))), LevelNotForCondition),
        ("a first lock that is too short", unnamed(lock("k", 2_999)), ArgumentInvalid),
        ("a first lock for a century", unnamed(lock("k", CENTURY_MS)), ArgumentInvalid),
        ("a first lock without a name", unnamed(lock("", LOCK_TTL_MS)), KeyEmpty),
        ("a renewal before the first lock", unnamed(renew("k", 1)), KeyspaceUnknown),
        ("a lock beside local writes", grouped(lock("k", LOCK_TTL_MS)), TypeMismatch),
        ("a lock in no keyspace", raw::command("lock", lock("k", LOCK_TTL_MS)), KeyspaceUnknown),
    ]
}

async fn bad_options_are_refused(node: &Single) -> Result<()> {
    let admin = node.client().admin();
    let new = || v1::CreateKeyspaceRequest { name: "new".into(), ..Default::default() };
    let long = v1::CreateKeyspaceRequest { group_separator: vec![b'/'; 17].into(), ..new() };
    ensure_refused("a long separator", admin.create_keyspace(long).await, ArgumentInvalid)?;
    for (default_ttl_ms, keep_deletes_ms) in [(CENTURY_MS, 0), (1, 599_999), (1, 30 * DAY_MS + 1)] {
        let what = format!("a TTL of {default_ttl_ms} and deletes for {keep_deletes_ms}");
        let create = v1::CreateKeyspaceRequest { default_ttl_ms, keep_deletes_ms, ..new() };
        ensure_refused(&what, admin.create_keyspace(create).await, ArgumentInvalid)?;
        let alter = v1::AlterKeyspaceRequest {
            name: GROUPED.into(),
            value_len_max: 7,
            default_ttl_ms: Some(default_ttl_ms),
            keep_deletes_ms: Some(keep_deletes_ms),
            ..Default::default()
        };
        ensure_refused(&what, admin.alter_keyspace(alter).await, ArgumentInvalid)?;
    }
    Ok(())
}

async fn bad_watches_are_refused(raw: &Raw, of_other_cluster: &Raw) -> Result<()> {
    let node = raw.client();
    let position = Watch::established(&node, span("a", "m")).await?.position;
    let foreign = Watch::established(&of_other_cluster.client(), span("a", "m")).await?.position;
    let from = |position: &[u8], request| v1::WatchRequest {
        position: position.to_vec().into(),
        ..request
    };
    let of = |keyspace: &str| v1::WatchRequest { keyspace: keyspace.into(), ..span("a", "m") };
    Watch::established(&node, from(&position, span("a", "m"))).await?;
    for (what, request, reason) in [
        ("another cluster", from(&foreign, span("a", "m")), PositionForeign),
        ("another keyspace", from(&position, of(GROUPED)), PositionForeign),
        ("other keys", from(&position, span("a", "z")), PositionForeign),
        ("a made-up position", from(b"made up", span("a", "m")), PositionInvalid),
        ("an unknown keyspace", of("nowhere"), KeyspaceUnknown),
        ("a span backwards", span("m", "a"), ScanSpanEmpty),
    ] {
        ensure_refused(what, Watch::open(&node, request).await, reason)?;
    }
    let truncated = from(&position[..position.len() - 1], span("a", "m"));
    ensure_refused("a truncated position", Watch::open(&node, truncated).await, PositionInvalid)?;
    for at in 0..position.len() {
        let mut damaged = position.clone();
        damaged[at] ^= 0x10;
        let opened = Watch::open(&node, from(&damaged, span("a", "m"))).await;
        ensure_refused(&format!("damage in byte {at}"), opened, PositionInvalid)?;
    }
    Ok(())
}
