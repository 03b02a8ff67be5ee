//! A coordinator refuses an outdated transaction itself, but never one that has committed.

use super::*;

/// Adds to "a" and "x", if "a" is as it is now.
async fn guarded_adds(script: &Script) -> Result<wire::Command> {
    let read = Operation::GetMany(wire::GetMany { keys: vec!["a".into()] });
    let read = script.send(2, Level::Strict, read).await?.result;
    let Some(wire::reply::Result::GetMany(got)) = read else { bail!("{read:?}") };
    let expected = Some(wire::condition::Expected::Changed(got.results[0].changed));
    let condition = Some(wire::Condition { key: "a".into(), expected });
    let conditions = vec![wire::CommitCondition { condition, ..Default::default() }];
    let commit = wire::Commit { conditions, writes: vec![add("a", 1), add("x", 1)] };
    let mut command = command(Level::Strict, Operation::Commit(commit));
    command.set_receipt(wire::ReceiptDetail::Full);
    Ok(command)
}

/// Whether a transaction was refused although no range has voted.
fn is_refused_here(reply: &wire::Reply) -> Result<bool> {
    let has_vote = reply.receipt.as_ref().is_some_and(|receipt| receipt.log.is_some());
    Ok(result(Ok(reply.clone()))?.failed == Some(Failed::FailedCondition(0)) && !has_vote)
}

#[test]
fn of_ten_rivals_one_commits_and_the_others_use_no_log() {
    play(equidistant(1), led_by_n1(), async |script| {
        script.strict().add("a", 1).await?;
        let (command, send) = (guarded_adds(script).await?, script.host.connect(2)?);
        let mut replies = Vec::new();
        for sent in join_all((0..10).map(|_| send(command.clone()))).await {
            replies.push(sent?);
        }
        until_settled(script).await?;
        replies.push(send(command).await?);
        let refused = replies.iter().map(is_refused_here).collect::<Result<Vec<_>>>()?;
        ensure!(refused.iter().filter(|is_refused| **is_refused).count() == 10, "{replies:?}");
        ensure_sums(script, &[("a", 2), ("x", 1)]).await
    });
}

#[test]
fn the_retry_of_a_commit_is_not_refused_for_its_own_write() {
    play(equidistant(2), led_by_n1(), async |script| {
        script.strict().add("a", 1).await?;
        let command = with_id(script, 1, guarded_adds(script).await?);
        for node in [2, 2, 3, 1] {
            ensure!(result(script.host.send(node, command.clone()).await)?.applied, "at n{node}");
            until_settled(script).await?;
        }
        ensure_sums(script, &[("a", 2), ("x", 1)]).await
    });
}
