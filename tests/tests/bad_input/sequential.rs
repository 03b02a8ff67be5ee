//! Bad input for sequential reads: tokens that are damaged, foreign or from the future, bounds that no
//! replica can prove, invalid fallback levels, and nodes without a replica.

use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use latitude_client::{Level, Reason, Session, Timestamp, wire as v1};
use latitude_consistency::{TOKEN_LEN_MAX, Token};
use latitude_tests::raw::{self, Raw};
use latitude_tests::{Fixture, eventually};
use latitude_types::{ClusterId, ClusterIdentity, Dependencies, NodeId};
use rand::rngs::SmallRng;
use rand::{Rng, RngExt, SeedableRng};
use xxhash_rust::xxh3::xxh3_128;

use super::{KEYSPACE, ensure_refused, get, put};

/// How far a made-up token is in the future.
const FAR_MS: u64 = 60_000;

fn sequential(operation: v1::command::Operation) -> v1::Command {
    v1::Command { level: v1::Level::Sequential as i32, ..raw::command(KEYSPACE, operation) }
}

/// Returns a token that a node creates after a write.
async fn token_of(node: &Raw) -> Result<Bytes> {
    let reply = node.execute(sequential(put("token", "made"))).await?;
    ensure!(!reply.token.is_empty(), "a write's answer carries no token");
    Ok(reply.token)
}

/// Invalid tokens, each with a description and the expected reason.
async fn bad_tokens(node: &Raw) -> Result<Vec<(String, Vec<u8>, Reason)>> {
    let genuine = token_of(node).await?;
    let token = Token::decode(&genuine)?;
    let whose = token.cluster;
    let of = |cluster: ClusterIdentity| {
        let mut token = token.clone();
        token.cluster = cluster;
        token.encode()
    };
    let mut bad = vec![
        ("a byte".to_owned(), vec![1], Reason::TokenInvalid),
        (
            "a token cut short".to_owned(),
            genuine[..genuine.len() - 1].to_vec(),
            Reason::TokenInvalid,
        ),
        (
            "a token with something behind it".to_owned(),
            [&genuine[..], b"!"].concat(),
            Reason::TokenInvalid,
        ),
        (
            "a token of another cluster".to_owned(),
            of(ClusterIdentity { id: ClusterId([7; 16]), ..whose }),
            Reason::TokenForeign,
        ),
        (
            "a token of the cluster before it was restored".to_owned(),
            of(ClusterIdentity { incarnation: whose.incarnation.wrapping_sub(1), ..whose }),
            Reason::TokenForeign,
        ),
        (
            "a token of the cluster after it was restored".to_owned(),
            of(ClusterIdentity { incarnation: whose.incarnation + 1, ..whose }),
            Reason::TokenForeign,
        ),
        ("a token longer than any".to_owned(), vec![1; TOKEN_LEN_MAX + 1], Reason::TokenInvalid),
        ("a token as text".to_owned(), BASE64.encode(&genuine).into_bytes(), Reason::TokenInvalid),
    ];
    let mut far = token.clone();
    far.observe_clock(Timestamp(node.clock().await?).plus_ms(FAR_MS));
    bad.push(("a token a minute ahead".to_owned(), far.encode(), Reason::TokenFromFuture));
    let mut end = token.clone();
    end.observe_clock(Timestamp::MAX);
    bad.push(("a token of the end of time".to_owned(), end.encode(), Reason::TokenFromFuture));
    // The checksum covers every byte before it.
    for at in 0..genuine.len() {
        let mut damaged = genuine.to_vec();
        damaged[at] ^= 0x10;
        bad.push((format!("a token damaged at byte {at}"), damaged, Reason::TokenInvalid));
    }
    Ok(bad)
}

pub(super) async fn bad_tokens_are_refused_with_their_reason(node: &Raw) -> Result<()> {
    for (what, token, reason) in bad_tokens(node).await? {
        for command in [
            sequential(get("kept")),
            raw::command(KEYSPACE, get("kept")),
            sequential(put("kept", "by a bad token")),
        ] {
            let command = v1::Command { token: token.clone().into(), ..command };
            let error = node.execute(command).await.err();
            let error = error.with_context(|| format!("{what} was accepted"))?;
            ensure_refused(&what, &error, &[reason])?;
            ensure!(!error.may_have_applied(), "{what}: {error:?}");
        }
    }
    Ok(())
}

/// Sends random tokens with a correct checksum. The node rejects them, or accepts them as a possible session
/// state. Other sessions are not affected.
pub(super) async fn made_up_tokens_do_no_harm(node: &Raw) -> Result<()> {
    let genuine = Token::decode(&token_of(node).await?)?;
    let mut random = SmallRng::seed_from_u64(21);
    let whole = genuine.encode();
    // The bytes before the checksum and its kind. The version, the cluster, its incarnation and the clock
    // stay unchanged, so that the node checks the rest.
    let body = &whole[..whole.len() - 17];
    let (head, _) = body.split_at(1 + 16 + 1 + 8);
    let mut taken = 0;
    for round in 0..300 {
        let mut body = body.to_vec();
        if round % 3 == 0 {
            body.truncate(head.len());
            body.resize(head.len() + random.random_range(0..60), 0);
            random.fill_bytes(&mut body[head.len()..]);
        } else {
            let at = random.random_range(head.len()..body.len());
            body[at] = random.random();
        }
        let sum = xxh3_128(&body).to_le_bytes();
        body.push(0);
        body.extend_from_slice(&sum);
        let command = v1::Command { token: body.clone().into(), ..sequential(get("kept")) };
        match node.execute(command).await {
            Ok(_) => taken += 1,
            Err(error) => ensure_refused("noise", &error, &[Reason::TokenInvalid])
                .with_context(|| format!("the token {body:02x?}"))?,
        }
    }
    // A consistent token is accepted.
    ensure!(taken > 0, "no random token was accepted");
    // A token that names thousands of nodes is not: every session that read its writes would grow by them.
    let mut crowded = genuine.clone();
    let mut deps = Dependencies::default();
    (1..=8_000).for_each(|node| deps.seen.advance(NodeId(node), genuine.clock()));
    crowded.observe_deps(&deps);
    let command = v1::Command { token: crowded.encode().into(), ..sequential(get("kept")) };
    let error =
        node.execute(command).await.err().context("a token with 8,000 nodes was accepted")?;
    ensure_refused("a token with 8,000 nodes", &error, &[Reason::TokenInvalid])
}

/// A follower that cannot prove a staleness bound forwards the read to the leader, or rejects it if
/// forwarding is off.
pub(super) async fn an_unprovable_bound_forwards_the_read(fixture: &Fixture) -> Result<()> {
    let range = fixture.ranges(KEYSPACE).await?.pop().context("the keyspace has no range")?;
    for node in fixture.cluster().nodes() {
        let raw = Raw::to(node.address())?;
        let here = raw.client().hello(v1::HelloRequest::default()).await?.into_inner().node;
        let no_staleness = v1::Command { max_staleness_ms: Some(0), ..sequential(get("kept")) };
        let reply = raw.execute(no_staleness.clone()).await?;
        let receipt = reply.receipt.context("the reply has no receipt")?;
        let leads = receipt.node == range.leader && receipt.role() == v1::Role::Leader;
        ensure!(leads && receipt.level_given() == v1::Level::Sequential, "{receipt:?}");
        let stays = v1::Command { no_forward: true, ..no_staleness };
        match raw.execute(stays).await {
            Ok(_) => ensure!(
                here == range.leader,
                "n{here} is not the leader, but proved zero staleness"
            ),
            Err(error) => {
                ensure!(here != range.leader, "the leader is not fresh enough: {error:?}");
                ensure_refused("no staleness", &error, &[Reason::StalenessUnproved])?;
                ensure!(!error.may_have_applied() && error.is_retryable(), "{error:?}");
            }
        }
    }
    Ok(())
}

pub(super) async fn only_weaker_levels_are_accepted_instead(node: &Raw) -> Result<()> {
    let (strict, sequential) = (v1::Level::Strict as i32, v1::Level::Sequential as i32);
    for (what, level, accept, reason) in [
        ("a stronger level", sequential, vec![strict], Reason::ArgumentInvalid),
        ("the same level", sequential, vec![sequential], Reason::ArgumentInvalid),
        ("a stronger level behind", sequential, vec![4, strict], Reason::ArgumentInvalid),
        ("no level", strict, vec![0], Reason::ArgumentInvalid),
        ("an unknown level", strict, vec![9], Reason::LevelUnknown),
        ("a level below zero", strict, vec![sequential, -1], Reason::LevelUnknown),
    ] {
        for operation in [get("kept"), put("kept", "instead")] {
            let command =
                v1::Command { level, accept: accept.clone(), ..raw::command(KEYSPACE, operation) };
            let error = node.execute(command).await.err();
            let error = error.with_context(|| format!("{what} was accepted"))?;
            ensure_refused(what, &error, &[reason])?;
            ensure!(!error.may_have_applied(), "{what}: {error:?}");
        }
    }
    Ok(())
}

/// A node without a replica forwards a sequential read. If forwarding is off, its error names a node with a
/// replica.
pub(super) async fn a_node_without_a_replica_forwards_the_read(fixture: &Fixture) -> Result<()> {
    const FAR: &str = "far";
    let place = vec![v1::RegionReplicas { region: "eu".to_owned(), replicas: 1 }];
    let request = v1::CreateKeyspaceRequest {
        name: FAR.to_owned(),
        place,
        default_level: v1::Level::Strict as i32,
        ..Default::default()
    };
    fixture.client("eu").admin().create_keyspace(request).await?;
    fixture.client("eu").keyspace(FAR).put("k", "v").await?;
    let holder = fixture.number(0).await?;
    for node in &fixture.cluster().nodes()[1..] {
        let raw = Raw::to(node.address())?;
        let read = v1::Command { keyspace: FAR.to_owned(), ..sequential(get("k")) };
        let reply = eventually("the node knows the keyspace", async || {
            Ok(raw.execute(read.clone()).await?)
        })
        .await?;
        let receipt = reply.receipt.context("the reply has no receipt")?;
        ensure!(receipt.node == holder, "{receipt:?}");
        let stays = v1::Command { no_forward: true, ..read };
        let error = raw.execute(stays).await.err().context("served without a replica")?;
        ensure_refused("no replica", &error, &[Reason::RangeNotHere])?;
        let hint = error.leader.as_ref().map(|hint| hint.node.0);
        ensure!(hint == Some(holder) && !error.may_have_applied(), "{error:?}");
    }
    Ok(())
}

/// A session continues in another process, at another node, from the text of its token.
pub(super) async fn a_token_is_transferred_as_text(fixture: &Fixture) -> Result<()> {
    let open = |region| fixture.client(region).keyspace(KEYSPACE).with_level(Level::Sequential);
    let mut text = String::new();
    for (round, region) in ["eu", "ap", "us", "ap", "eu"].into_iter().enumerate() {
        let session = if round == 0 { Session::new() } else { Session::from_token(&text)? };
        let keyspace = open(region).with_session(session.clone());
        let found = keyspace.get("handed on").await?.value.map(|found| found.bytes);
        let wanted = round.checked_sub(1).map(|before| Bytes::from(before.to_string()));
        ensure!(found == wanted, "round {round} in {region} found {found:?}, not {wanted:?}");
        keyspace.put("handed on", round.to_string()).await?;
        text = session.token().context("the session has no token")?;
    }
    Ok(())
}

/// The SDK rejects such tokens before it sends them, or returns the server's error.
pub(super) async fn the_sdk_reports_the_same_token_errors(
    fixture: &Fixture,
    node: &Raw,
) -> Result<()> {
    for (what, token, reason) in bad_tokens(node).await? {
        let refused = match Session::from_token(&BASE64.encode(token)) {
            Err(error) => error,
            Ok(session) => {
                let keyspace =
                    fixture.client("eu").keyspace(KEYSPACE).with_session(session.clone());
                let write = keyspace.put("kept", "by a bad token").await.err();
                ensure_refused(&what, &write.with_context(|| what.clone())?, &[reason])?;
                keyspace.get("kept").await.err().with_context(|| format!("{what} was accepted"))?
            }
        };
        ensure_refused(&what, &refused, &[reason])?;
        ensure!(!refused.may_have_applied(), "{what}: {refused:?}");
    }
    Ok(())
}
