//! A transaction keeps its lock on "k", so that the later writes of n2 are stable but not folded.

use latitude_client::wire::transact_write::Operation as Write;
use latitude_types::OriginTimestamps;

use super::*;

/// n4 has only the keyspace that never votes.
fn four_regions(seed: u64) -> Layout {
    let names = ["ap", "eu", "us", "za"].map(Into::into).into();
    Layout { nodes: 4, regions: names, ..regions(seed) }
}

/// Locks "k" until n4 restarts, and stops the folds of n2 there.
async fn stop_folds(script: &Script) -> Result<()> {
    let lonely = wire::CreateKeyspaceRequest {
        name: "lonely".into(),
        place: place(&["za"]),
        ..Default::default()
    };
    script.host.client.admin().create_keyspace(lonely).await?;
    let put_in = |keyspace: &str| {
        let put = wire::Put { key: "k".into(), value: "paid".into(), ..Default::default() };
        let write = Some(wire::TransactWrite { ttl_ms: None, operation: Some(Write::Put(put)) });
        wire::CommitWrite { keyspace: keyspace.into(), write, ..Default::default() }
    };
    let commit = wire::Commit { writes: vec![put_in(""), put_in("lonely")], ..Default::default() };
    let (commit, send) =
        (command(Level::Strict, Operation::Commit(commit)), script.host.connect(1)?);
    send(commit.clone()).await?;
    sleep(SECOND).await;
    script.on(|cluster| cluster.crash(4, Crash::PowerLost)).await;
    let sent = send(commit).await;
    ensure!(sent.as_ref().is_err_and(|error| error.may_have_applied()), "{sent:?}");
    script.send(2, Level::Causal, put("k", "milk")).await?;
    Ok(())
}

/// Checks that no command misses a write, before and after a split and an election, and that all succeed once the lock
/// has ended.
async fn ensure_never_missed(script: &Script, node: u32, commands: &[wire::Command]) -> Result<()> {
    for is_disturbed in [false, true] {
        if is_disturbed {
            split_and_elect(script, "j").await?;
        }
        let send = script.host.connect(node)?;
        for sent in
            futures::future::join_all(commands.iter().map(|command| send(command.clone()))).await
        {
            ensure!(sent.is_err(), "the fold is stopped, but a request returned {sent:?}");
        }
    }
    script.on(|cluster| cluster.restart(4)).await;
    ensure_all_find(script, node, commands).await
}

#[test]
fn a_lock_that_stops_a_fold_fails_the_condition_that_needs_it() {
    play(four_regions(11), registers(), async |script| {
        let worker = new_session(script).await?;
        stop_folds(script).await?;
        script.send(2, Level::Causal, put("seat", "first")).await?;
        let condition = in_session(&worker, Level::Strict, put_if_absent("seat"));
        ensure_never_missed(script, 2, &[condition]).await
    });
}

#[test]
fn a_strict_request_sees_the_stable_causes_that_its_token_omits() {
    play(four_regions(12), registers(), async |script| {
        stop_folds(script).await?;
        let author = script.send(2, Level::Causal, put("post", "hello")).await?.token;
        // The author's requests for other keys pass the lock.
        send(script, 1, &author, Level::Strict, get("other")).await?;
        send(script, 1, &author, Level::Strict, put_if_absent("other")).await?;
        sleep(4 * SECOND).await;
        send(script, 1, &author, Level::Strict, put("x", "a comment")).await?;

        let reader = script.send(1, Level::Strict, get("x")).await?.token;
        let token = Token::decode(&reader)?;
        ensure!(token.deps().seen == OriginTimestamps::default() && !token.requires_folds());
        ensure_never_missed(script, 1, &probes(&reader, "post")).await
    });
}
