//! Requests a purge, and reports its progress.

use latitude_directory::{Directory, Purge, RELEASE_0_7_LEVEL};
use latitude_rpc::pb::v1;
use latitude_types::{Error, Reason};

use crate::control::purge;
use crate::kv::{Kv, meta};

pub(crate) async fn purge(kv: &Kv, request: &v1::PurgeRequest) -> Result<v1::PurgeReply, Error> {
    let (time, directory) =
        (kv.host.clock.estimate(), meta::newest_with_quorum(&kv.replicas).await?);
    meta::check_founded(&directory)?;
    if directory.enabled_level() < RELEASE_0_7_LEVEL {
        return Err(Error::new(
            Reason::NotEnabled,
            "a purge needs `latitude admin upgrade finish`",
        )
        .with_remedy());
    }
    let purges = match &request.keyspace[..] {
        _ if request.status_only => directory.purges(),
        "" => purge::update(kv, |purges| purges.queue(time, None)).await?,
        name => {
            let id = directory.keyspace(name, None)?.id;
            purge::update(kv, |purges| purges.queue(time, Some(id))).await?
        }
    };
    let mut waits_for = Vec::new();
    if purges.running.is_some() || purges.queued.is_some() {
        // The call has had its effect, so it must not fail any more.
        waits_for = purge::obstacles(kv).await.unwrap_or_else(|error| vec![error.message]);
    }
    Ok(v1::PurgeReply {
        number: purges.last_number(),
        step: purges.running.map_or(0, |purge| purge.step as u32 + 1),
        waits_for,
        finished: purges.finished.map(|purge| result(&directory, purge)),
    })
}

fn result(directory: &Directory, Purge { call, stores, remains, .. }: Purge) -> v1::PurgeResult {
    let name = |id| directory.keyspaces().find(|it| it.id == id).map_or("(dropped)", |it| &it.name);
    v1::PurgeResult {
        number: call.number,
        called_unix_ms: call.time.unix_ms(),
        keyspace: call.keyspace.map_or("", name).into(),
        stores,
        remains,
        removed_nodes: directory.gone_nodes().map(|node| node.id.0).collect(),
    }
}
