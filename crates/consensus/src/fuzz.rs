//! Fuzz tests of the decoders for peer messages, log rows and snapshot headers.

use std::collections::BTreeSet;

use bytes::Bytes;
use latitude_kit::fuzz::fuzz;
use latitude_types::{Generation, NodeId, ReplicaId};
use openraft::EntryPayload;
use openraft::entry::RaftEntry;

use crate::heartbeat::Heartbeat;
use crate::inspect;
use crate::snapshot::Header;
use crate::types::{Entry, LeaderId, LogId, Membership, Proposal, StoredMembership};
use crate::wire::{self, AppliedRow, Part, Request, Response};

fn replica(node: u32) -> ReplicaId {
    ReplicaId { node: NodeId(node), generation: Generation(1) }
}

fn id() -> LogId {
    LogId { leader_id: LeaderId { term: 3, node_id: replica(2) }, index: 7 }
}

fn membership() -> Membership {
    let voters = [[replica(1), replica(2)], [replica(2), replica(3)]].map(BTreeSet::from);
    Membership::new_with_defaults(voters.to_vec(), [replica(4)])
}

fn entries() -> Vec<Entry> {
    let proposal = Proposal(Bytes::from_static(b"abc"));
    let payloads = [
        EntryPayload::Blank,
        EntryPayload::Normal(proposal),
        EntryPayload::Membership(membership()),
    ];
    payloads.into_iter().map(|payload| Entry::new(id(), payload)).collect()
}

/// Decodes a seed, given in hex as in the encoding tests.
fn bytes(hex: &str) -> Vec<u8> {
    hex::decode(hex).unwrap()
}

#[test]
fn shared_heartbeats() {
    fuzz(vec![bytes("01010704030201010103020109")], |body| {
        let Ok(heartbeats) = wire::decode::<Vec<Heartbeat>>(body) else { return false };
        assert_eq!(wire::decode::<Vec<Heartbeat>>(&wire::encode(&heartbeats)).unwrap(), heartbeats);
        true
    });
}

#[test]
fn peer_messages() {
    let mut seeds: Vec<_> = [
        "0101030201010000",
        "010303020101010100",
        "010403020101090004726f7773",
        "0104030201010901010204726f7773",
        "01040302010109020102",
        "01030103020101",
        "010303026e6f",
        "010002010103020109",
    ]
    .map(bytes)
    .to_vec();
    let append = openraft::raft::AppendEntriesRequest {
        vote: openraft::Vote { leader_id: id().leader_id, committed: true },
        prev_log_id: Some(id()),
        entries: entries(),
        leader_commit: Some(id()),
    };
    seeds.push(wire::encode(&Request::from(&append)));
    fuzz(seeds, |body| {
        let response = wire::decode::<Response>(body);
        if let Ok(response) = &response {
            assert_eq!(wire::decode::<Response>(&wire::encode(response)).unwrap(), *response);
        }
        let Ok(request) = wire::decode::<Request>(body) else { return response.is_ok() };
        assert_eq!(wire::decode::<Request>(&wire::encode(&request)).unwrap(), request);
        match request {
            Request::Append { vote, prev, entries, leader_commit } => {
                let _ = wire::append_request(vote, prev, entries, leader_commit)
                    .map(|append| append.to_string());
            }
            Request::TransferLeader { from, to, last } => {
                let _ = wire::transfer_request(from, to, last);
            }
            Request::Vote(body) | Request::PreVote(body) => {
                let _ = openraft::raft::VoteRequest::from(body);
            }
            Request::Quiet { .. } | Request::Wake | Request::Leads { .. } | Request::Position => {}
            Request::SendOffers { .. } | Request::Offer { .. } => {}
            Request::Snapshot(part) => {
                if let Part::Chunk { rows, .. } = part.part {
                    let _ = wire::decode::<Vec<(Bytes, Bytes)>>(&rows);
                }
            }
        }
        true
    });
}

#[test]
fn log_rows() {
    let stored = StoredMembership::new(Some(id()), membership());
    let mut seeds: Vec<_> =
        entries().iter().map(|entry| wire::encode_entry(entry)[4..].to_vec()).collect();
    seeds.push(wire::encode(&AppliedRow::new(Some(&id()), &stored)));
    seeds.push(wire::encode_log_id(&id()));
    seeds.push(bytes("0103020101"));
    fuzz(seeds, |row| {
        let sealed = [&crc32c::crc32c(row).to_le_bytes(), row].concat();
        if let Ok(entry) = wire::decode_entry(&sealed) {
            assert_eq!(wire::decode_entry(&wire::encode_entry(&entry)).unwrap(), entry);
        }
        inspect::entry(&sealed).is_ok()
            | inspect::applied(row).is_ok()
            | inspect::purged(row).is_ok()
            | inspect::vote(row).is_ok()
    });
}

#[test]
fn snapshot_headers() {
    let seed = "011e01040110016101016d008008008080801201000000000000000000000001\
                01030201080103020107010201010201020101020101030880808014";
    fuzz([bytes(seed)], |bytes| {
        let Ok(header) = Header::decode(bytes) else { return false };
        assert_eq!(Header::decode(&header.encode()).unwrap(), header);
        let _ = (header.raft_meta(), header.mismatch_with(&header.meta));
        true
    });
}
