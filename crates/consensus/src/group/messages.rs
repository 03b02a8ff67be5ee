//! Handles the messages that a replica receives from the other members.

use std::io;
use std::sync::Arc;

use futures::FutureExt;
use latitude_probe::Mark;
use latitude_types::{NodeId, ReplicaId};
use openraft::RaftState;
use openraft::errors::RaftError;
use openraft::raft::{AppendEntriesRequest, VoteRequest, VoteResponse};
use tokio::sync::oneshot;

use super::Group;
use crate::replication::offers::Offer;
use crate::replication::thin;
use crate::types::TypeConfig;
use crate::wire::{self, Request, Response};

impl Group {
    /// Handles a message from a replica on the node `sender`, and returns the future of the reply.
    ///
    /// The message enters Raft's queue when the future is first polled, so the first polls determine the
    /// order of messages.
    pub(crate) fn handle(
        self: &Arc<Self>,
        sender: NodeId,
        body: &[u8],
    ) -> Result<impl Future<Output = io::Result<Vec<u8>>> + Send + use<>, io::Error> {
        let mut request = wire::decode::<Request>(body)?;
        thin::restore(self.network.transport.delta_source(), self.range(), &mut request);
        let mut agreed = true;
        match &request {
            Request::Quiet { vote, last_index } => agreed = self.accept_quiet(*vote, *last_index),
            Request::Leads { vote } => agreed = self.leads_by(*vote),
            Request::SendOffers { generation } => {
                self.offer_to(ReplicaId { node: sender, generation: *generation });
            }
            Request::Position | Request::Offer { .. } => {}
            Request::Vote(_) | Request::TransferLeader { .. } => self.wake_to_elect(),
            Request::Append { .. } | Request::PreVote(_) | Request::Snapshot(_) | Request::Wake => {
                self.wake()
            }
        }
        let (group, silent) = (Arc::clone(self), self.is_silent());
        let reply = async move {
            let Self { raft, receiver, activity, .. } = &*group;
            let response = match request {
                Request::Quiet { .. }
                | Request::Wake
                | Request::Leads { .. }
                | Request::SendOffers { .. } => Response::Agreed(agreed),
                Request::Offer { last, holders } => {
                    let offer = Offer { last: last.into(), holders };
                    Response::Agreed(Box::pin(group.complete(offer)).await)
                }
                Request::Position => Response::Position(group.position().await?),
                // This includes the vote request of a transfer. It makes voters break their promise to the
                // leader, and an earlier incarnation of that leader may have started it (pitfall 9).
                Request::Vote(_) | Request::PreVote(_) if silent => {
                    Mark::SilentVoteRefused.hit();
                    group.refuse_vote().await?
                }
                Request::PreVote(_) if group.trusts_leader() => group.refuse_vote().await?,
                Request::TransferLeader { .. } if silent => {
                    return Err(io::Error::other(
                        "the node has just restarted, and accepts no leader transfer until its previous lease has expired",
                    ));
                }
                Request::Append { vote, prev, entries, leader_commit } => {
                    match wire::append_request(vote, prev, entries, leader_commit) {
                        Some(request) => group.append(request).await?,
                        None => Response::LacksDeltas,
                    }
                }
                Request::Vote(body) => {
                    let claims_transfer = body.leadership_transfer;
                    let mut request: VoteRequest<TypeConfig> = body.into();
                    if claims_transfer {
                        // Boxed, so that this rare case does not enlarge the future of every message.
                        request.leadership_transfer_from =
                            Box::pin(group.transferring_leader(request.vote.leader_id)).await;
                    }
                    let (candidate, its_last) = (request.vote, request.last_log_id);
                    let reply = raft.vote(request).await.map_err(stopped)?;
                    if claims_transfer && !reply.vote_granted {
                        Box::pin(group.outbid(candidate, its_last)).await?;
                    }
                    Response::from(&reply)
                }
                Request::PreVote(body) => {
                    Response::from(&raft.pre_vote(body.into()).await.map_err(stopped)?)
                }
                Request::TransferLeader { from, to, last } => {
                    group.admit_transfer(sender, from.leadership(), to)?;
                    let result =
                        raft.handle_transfer_leader(wire::transfer_request(from, to, last)).await;
                    Response::TransferLeader(result.map_err(io::Error::other)?.map_err(Into::into))
                }
                // Boxed for the same reason.
                Request::Snapshot(part) => {
                    Response::Snapshot(Box::pin(receiver.take(raft, part)).await?)
                }
            };
            if response.acknowledges() {
                activity.record_append();
            }
            Ok(wire::encode(&response))
        };
        // Bypass tokio's task budget. If the connection's task had used up its budget, the first poll would
        // be delayed, and the next message would overtake this one.
        Ok(tokio::task::unconstrained(reply).boxed())
    }

    /// Passes an append to Raft. A heartbeat succeeds only once the earlier appends are synced, so that a follower whose
    /// disk hangs counts as unresponsive.
    async fn append(&self, request: AppendEntriesRequest<TypeConfig>) -> io::Result<Response> {
        let earlier = if request.entries.is_empty() { self.log.last_append() } else { None };
        let result = self.raft.append_entries(request).await.map_err(stopped)?;
        if result.is_ok() && earlier.is_some() {
            let mut synced = self.raft.watch_log_progress();
            synced
                .wait_until_ge(&earlier)
                .await
                .map_err(|_| io::Error::other("the replica has stopped"))?;
        }
        Ok(result.into())
    }

    /// Rejects a vote request. The reply carries this replica's vote and last log id, so that the candidate
    /// learns of a higher term or a longer log.
    async fn refuse_vote(&self) -> io::Result<Response> {
        let refused = self.read_raft_state(|state| {
            VoteResponse::new(state.vote_ref(), state.log_ids.last().cloned(), false)
        });
        Ok(Response::from(&refused.await?))
    }

    /// Reads in the Raft task. openraft's `with_raft_state` would log an error whenever the caller is cancelled.
    pub(crate) async fn read_raft_state<T: Send + 'static>(
        &self,
        read: impl FnOnce(&RaftState<TypeConfig>) -> T + Send + 'static,
    ) -> io::Result<T> {
        let (sender, result) = oneshot::channel();
        let queued = self.raft.external_request(move |state| drop(sender.send(read(state))));
        queued.await.map_err(io::Error::other)?;
        result.await.map_err(|_| io::Error::other("the replica has stopped"))
    }
}

fn stopped(error: RaftError<TypeConfig>) -> io::Error {
    io::Error::other(error)
}
