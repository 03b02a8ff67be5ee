//! Our encodings of Raft's messages and stored state.
//!
//! openraft's serde encodings are explicitly unstable. Ours are stable: one version byte, then postcard, with
//! a field order that never changes within a version.

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;
use latitude_probe::InjectedBug;
use latitude_range::{ThinEntry, encode_between};
use latitude_types::{Generation, NodeId, ReplicaId};
use openraft::entry::RaftEntry;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, ConflictHint, TransferLeaderError,
    TransferLeaderRequest, VoteRequest, VoteResponse,
};
use openraft::{EmptyNode, EntryPayload};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};

use crate::types::{self, LeaderId, Proposal, TypeConfig};

const VERSION: u8 = 1;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Vote {
    term: u64,
    replica: ReplicaId,
    committed: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct LogId {
    term: u64,
    replica: ReplicaId,
    index: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Entry {
    id: LogId,
    payload: Payload,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Payload {
    Blank,
    Normal(Bytes),
    Membership(Membership),
    /// A thin entry. It is never stored, and is sent only to nodes whose greeting allows it.
    Thin(ThinEntry),
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Membership {
    /// One voter set, or two during joint consensus.
    configs: Vec<Vec<ReplicaId>>,
    /// All replicas, including learners.
    replicas: Vec<ReplicaId>,
}

/// The applied position of a replica, written in one batch with the applied rows.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct AppliedRow {
    pub(crate) last: Option<LogId>,
    pub(crate) membership_at: Option<LogId>,
    pub(crate) membership: Membership,
}

/// A request from one replica to another.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    Append { vote: Vote, prev: Option<LogId>, entries: Vec<Entry>, leader_commit: Option<LogId> },
    Vote(VoteBody),
    PreVote(VoteBody),
    TransferLeader { from: Vote, to: ReplicaId, last: Option<LogId> },
    Snapshot(SnapshotPart),
    // The leader sends no more heartbeats.
    Quiet { vote: Vote, last_index: u64 },
    // Ends the receiver's quiet period.
    Wake,
    // Checks whether the receiver is still the leader, without waking it.
    Leads { vote: Vote },
    // Requests the first entry that the receiver may still need, without waking it.
    Position,
    // Requests offers for the sender's replica.
    SendOffers { generation: Generation },
    // The entry is committed once the receiver has synced it.
    Offer { last: LogId, holders: Vec<NodeId> },
}

/// A part of a snapshot, in order.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct SnapshotPart {
    pub(crate) vote: Vote,
    /// The number of the transfer in this leadership.
    pub(crate) transfer: u64,
    pub(crate) part: Part,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Part {
    /// The header, encoded.
    Begin(Bytes),
    /// Encoded rows, and their CRC-32C.
    Chunk { seq: u32, crc: u32, rows: Bytes },
    /// The number of rows, and the checksum of header and rows.
    End { rows: u64, checksum: u64 },
    /// The beginning of the encoded rows of a chunk that is too long for a message, and its CRC-32C. More
    /// pieces may follow, and then the chunk with the rest.
    Piece { seq: u32, crc: u32, bytes: Bytes },
    /// An encoded chunk or piece as one zstd frame.
    Compressed(Bytes),
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct VoteBody {
    vote: Vote,
    last: Option<LogId>,
    /// The voter infers the leader that openraft needs: see `Group::transferring_leader`.
    pub(crate) leadership_transfer: bool,
}

impl Part {
    /// The bytes of rows that it carries.
    pub(crate) fn size(&self) -> usize {
        match self {
            Self::Chunk { rows: bytes, .. }
            | Self::Piece { bytes, .. }
            | Self::Compressed(bytes) => bytes.len(),
            Self::Begin(_) | Self::End { .. } => 0,
        }
    }
}

impl VoteBody {
    pub(crate) fn term(&self) -> u64 {
        self.vote.term
    }
}

impl Vote {
    /// The leadership that this vote is for.
    pub(crate) fn leadership(self) -> types::LeaderToken {
        types::LeaderToken { term: self.term, replica: self.replica }
    }
}

impl From<types::LeaderToken> for Vote {
    /// The vote of a replica that has won the election.
    fn from(leadership: types::LeaderToken) -> Self {
        Self { term: leadership.term, replica: leadership.replica, committed: true }
    }
}

impl Request {
    /// The payloads of its entries.
    pub(crate) fn payloads(&mut self) -> impl Iterator<Item = &mut Payload> {
        let entries = match self {
            Self::Append { entries, .. } => &mut entries[..],
            _ => &mut [],
        };
        entries.iter_mut().map(|entry| &mut entry.payload)
    }

    /// The sender's leadership, if the reply to this request counts as an acknowledgement of it.
    pub(crate) fn leadership(&self) -> Option<types::LeaderToken> {
        match self {
            Self::Append { vote, .. } => Some(vote.leadership()),
            Self::Quiet { .. } | Self::Wake | Self::Leads { .. } | Self::Position => None,
            Self::SendOffers { .. } | Self::Offer { .. } => None,
            // Parts of a snapshot do not reach Raft, so a replica that accepts them makes no promise.
            Self::Vote(_) | Self::PreVote(_) | Self::TransferLeader { .. } | Self::Snapshot(_) => {
                None
            }
        }
    }
}

/// The reply to a request.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Response {
    Append(AppendReply),
    Vote { vote: Vote, granted: bool, last: Option<LogId> },
    TransferLeader(Result<(), TransferRefused>),
    Snapshot(SnapshotReply),
    Agreed(bool),
    // A thin entry could not be restored, so Raft has not seen the append.
    LacksDeltas,
    Position(u64),
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum SnapshotReply {
    /// The part is staged, and the next one may follow.
    Taken,
    /// The replica has applied all entries that the snapshot covers.
    Installed(Vote),
    /// The sender has been deposed.
    HigherVote(Vote),
    /// The transfer is aborted. A new one may succeed.
    Refused(String),
}

impl Response {
    /// Whether this is a reply to an append that reports no higher vote. The follower then accepts the
    /// leader, even if it rejected the entries.
    pub(crate) fn acknowledges(&self) -> bool {
        match self {
            Self::Append(AppendReply::HigherVote(_)) => InjectedBug::AckWithoutVote.is_on(),
            Self::Append(
                AppendReply::Success
                | AppendReply::PartialSuccess(_)
                | AppendReply::Conflict { .. },
            ) => true,
            _ => false,
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum AppendReply {
    Success,
    /// No version sends this.
    PartialSuccess(Option<LogId>),
    Conflict {
        /// Some entries of the follower's log, up to its last one.
        #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "trailing_hint")]
        hint: Option<Vec<LogId>>,
    },
    HigherVote(Vote),
}

/// A missing hint is not an empty one, which would mean an empty log.
fn trailing_hint<'de, D: Deserializer<'de>>(rest: D) -> Result<Option<Vec<LogId>>, D::Error> {
    Ok(Option::<Vec<LogId>>::deserialize(rest).unwrap_or(None))
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum TransferRefused {
    VoteChanged { expected: Vote, actual: Vote },
    LogNotFlushed { expected: Option<LogId>, actual: Option<LogId> },
}

/// Encodes `value` after the version byte.
pub(crate) fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    encode_between(&[VERSION], value, 0)
}

/// Decodes a value.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    match bytes {
        [VERSION, rest @ ..] => {
            postcard::from_bytes(rest).map_err(|error| corrupt(&error.to_string()))
        }
        [other, ..] => Err(corrupt(&format!(
            "it has encoding version {other}, but this program supports only {VERSION}"
        ))),
        [] => Err(corrupt("empty")),
    }
}

/// Encodes a log entry for storage: its checksum, then the entry.
pub(crate) fn encode_entry(entry: &types::Entry) -> Vec<u8> {
    let mut row = encode_between(&[0, 0, 0, 0, VERSION], &Entry::from(entry), 0);
    let (checksum, body) = row.split_at_mut(4);
    checksum.copy_from_slice(&crc32c::crc32c(body).to_le_bytes());
    row
}

/// Decodes a stored log entry, and verifies its checksum.
pub(crate) fn decode_entry(row: &[u8]) -> io::Result<types::Entry> {
    let (checksum, body) =
        row.split_first_chunk::<4>().ok_or_else(|| corrupt("it is truncated"))?;
    if crc32c::crc32c(body) != u32::from_le_bytes(*checksum) {
        return Err(corrupt("its checksum is wrong"));
    }
    decode::<Entry>(body)?.whole().ok_or_else(|| corrupt("it is a thin entry without its deltas"))
}

fn corrupt(message: &str) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!("cannot decode a Raft message or row: {message}"),
    )
}

impl From<&types::Vote> for Vote {
    fn from(vote: &types::Vote) -> Self {
        Self {
            term: vote.leader_id.term,
            replica: vote.leader_id.node_id,
            committed: vote.committed,
        }
    }
}

impl From<Vote> for types::Vote {
    fn from(vote: Vote) -> Self {
        Self {
            leader_id: LeaderId { term: vote.term, node_id: vote.replica },
            committed: vote.committed,
        }
    }
}

impl From<&types::LogId> for LogId {
    fn from(id: &types::LogId) -> Self {
        Self { term: id.leader_id.term, replica: id.leader_id.node_id, index: id.index }
    }
}

impl From<LogId> for types::LogId {
    fn from(id: LogId) -> Self {
        Self { leader_id: LeaderId { term: id.term, node_id: id.replica }, index: id.index }
    }
}

fn log_id(id: Option<&types::LogId>) -> Option<LogId> {
    id.map(LogId::from)
}

fn into_log_id(id: Option<LogId>) -> Option<types::LogId> {
    id.map(types::LogId::from)
}

impl From<&types::Membership> for Membership {
    fn from(membership: &types::Membership) -> Self {
        Self {
            configs: membership
                .get_joint_config()
                .iter()
                .map(|voters| voters.iter().copied().collect())
                .collect(),
            replicas: membership.nodes().map(|(replica, _)| *replica).collect(),
        }
    }
}

impl From<Membership> for types::Membership {
    fn from(membership: Membership) -> Self {
        let configs =
            membership.configs.into_iter().map(|voters| voters.into_iter().collect()).collect();
        let replicas: BTreeMap<_, _> =
            membership.replicas.into_iter().map(|replica| (replica, EmptyNode::new())).collect();
        Self::new_with_defaults(configs, replicas.into_keys())
    }
}

impl From<&types::Entry> for Entry {
    fn from(entry: &types::Entry) -> Self {
        let payload = match &entry.payload {
            EntryPayload::Blank => Payload::Blank,
            EntryPayload::Normal(proposal) => Payload::Normal(proposal.0.clone()),
            EntryPayload::Membership(membership) => Payload::Membership(membership.into()),
        };
        Self { id: (&entry.log_id).into(), payload }
    }
}

impl Entry {
    /// Converts the entry to openraft's type. `None` for a thin entry.
    fn whole(self) -> Option<types::Entry> {
        let payload = match self.payload {
            Payload::Thin(_) => return None,
            Payload::Blank => EntryPayload::Blank,
            Payload::Normal(bytes) => EntryPayload::Normal(Proposal(bytes)),
            Payload::Membership(membership) => EntryPayload::Membership(membership.into()),
        };
        Some(RaftEntry::new(self.id.into(), payload))
    }
}

impl From<&AppendEntriesRequest<TypeConfig>> for Request {
    fn from(request: &AppendEntriesRequest<TypeConfig>) -> Self {
        Self::Append {
            vote: (&request.vote).into(),
            prev: log_id(request.prev_log_id.as_ref()),
            entries: request.entries.iter().map(Entry::from).collect(),
            leader_commit: log_id(request.leader_commit.as_ref()),
        }
    }
}

impl From<&VoteRequest<TypeConfig>> for VoteBody {
    fn from(request: &VoteRequest<TypeConfig>) -> Self {
        Self {
            vote: (&request.vote).into(),
            last: log_id(request.last_log_id.as_ref()),
            leadership_transfer: request.leadership_transfer_from.is_some(),
        }
    }
}

impl From<VoteBody> for VoteRequest<TypeConfig> {
    fn from(body: VoteBody) -> Self {
        Self::new(body.vote.into(), into_log_id(body.last))
    }
}

impl From<&VoteResponse<TypeConfig>> for Response {
    fn from(response: &VoteResponse<TypeConfig>) -> Self {
        Self::Vote {
            vote: (&response.vote).into(),
            granted: response.vote_granted,
            last: log_id(response.last_log_id.as_ref()),
        }
    }
}

impl From<&TransferLeaderRequest<TypeConfig>> for Request {
    fn from(request: &TransferLeaderRequest<TypeConfig>) -> Self {
        Self::TransferLeader {
            from: request.from_leader().into(),
            to: *request.to_node_id(),
            last: log_id(request.last_log_id()),
        }
    }
}

impl From<AppendResult<TypeConfig>> for Response {
    fn from(result: AppendResult<TypeConfig>) -> Self {
        Self::Append(match result {
            Ok(_) => AppendReply::Success,
            Err(AppendError::Conflict { hint, .. }) => AppendReply::Conflict {
                hint: hint.map(|hint| hint.log_ids.iter().map(LogId::from).collect()),
            },
            Err(AppendError::HigherVote(vote)) => AppendReply::HigherVote((&vote).into()),
        })
    }
}

/// Converts the reply to an append of the entries after `prev` up to `last`. `None` if it cannot be that reply.
pub(crate) fn append_result(
    response: &Response,
    prev: Option<types::LogId>,
    last: Option<types::LogId>,
) -> Option<AppendResult<TypeConfig>> {
    let Response::Append(reply) = response else { return None };
    match reply {
        AppendReply::Success => Some(Ok(last)),
        AppendReply::PartialSuccess(_) => None,
        AppendReply::Conflict { hint } => {
            let log_ids =
                hint.as_ref().map(|ids| ids.iter().copied().map(types::LogId::from).collect());
            Some(Err(AppendError::Conflict { log_id: prev?, hint: log_ids.map(ConflictHint::new) }))
        }
        AppendReply::HigherVote(vote) => Some(Err(AppendError::HigherVote((*vote).into()))),
    }
}

impl From<TransferLeaderError<TypeConfig>> for TransferRefused {
    fn from(error: TransferLeaderError<TypeConfig>) -> Self {
        match error {
            TransferLeaderError::VoteChanged { expected, actual } => {
                Self::VoteChanged { expected: (&expected).into(), actual: (&actual).into() }
            }
            TransferLeaderError::LogNotFlushed { expected, actual } => Self::LogNotFlushed {
                expected: log_id(expected.as_ref()),
                actual: log_id(actual.as_ref()),
            },
        }
    }
}

impl From<TransferRefused> for TransferLeaderError<TypeConfig> {
    fn from(refused: TransferRefused) -> Self {
        match refused {
            TransferRefused::VoteChanged { expected, actual } => {
                Self::VoteChanged { expected: expected.into(), actual: actual.into() }
            }
            TransferRefused::LogNotFlushed { expected, actual } => {
                Self::LogNotFlushed { expected: into_log_id(expected), actual: into_log_id(actual) }
            }
        }
    }
}

/// Converts an append to openraft's type. `None` if it has a thin entry.
pub(crate) fn append_request(
    vote: Vote,
    prev: Option<LogId>,
    entries: Vec<Entry>,
    leader_commit: Option<LogId>,
) -> Option<AppendEntriesRequest<TypeConfig>> {
    Some(AppendEntriesRequest {
        vote: vote.into(),
        prev_log_id: into_log_id(prev),
        entries: entries.into_iter().map(Entry::whole).collect::<Option<_>>()?,
        leader_commit: into_log_id(leader_commit),
    })
}

/// Converts a leader transfer to openraft's type.
pub(crate) fn transfer_request(
    from: Vote,
    to: ReplicaId,
    last: Option<LogId>,
) -> TransferLeaderRequest<TypeConfig> {
    TransferLeaderRequest::new(from.into(), to, into_log_id(last))
}

/// Converts a vote reply to openraft's type.
pub(crate) fn vote_response(
    vote: Vote,
    granted: bool,
    last: Option<LogId>,
) -> VoteResponse<TypeConfig> {
    VoteResponse::new(types::Vote::from(vote), into_log_id(last), granted)
}

impl AppliedRow {
    pub(crate) fn new(last: Option<&types::LogId>, membership: &types::StoredMembership) -> Self {
        Self {
            last: log_id(last),
            membership_at: log_id(membership.log_id().as_ref()),
            membership: membership.membership().into(),
        }
    }

    pub(crate) fn into_parts(self) -> (Option<types::LogId>, types::StoredMembership) {
        let membership =
            types::StoredMembership::new(into_log_id(self.membership_at), self.membership.into());
        (into_log_id(self.last), membership)
    }
}

/// Encodes the id of the last purged entry.
pub(crate) fn encode_log_id(id: &types::LogId) -> Vec<u8> {
    encode(&LogId::from(id))
}

/// Decodes the id of the last purged entry.
pub(crate) fn decode_log_id(row: &[u8]) -> io::Result<types::LogId> {
    Ok(decode::<LogId>(row)?.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replica(node: u32) -> ReplicaId {
        ReplicaId { node: NodeId(node), generation: Generation(1) }
    }

    fn entries() -> Vec<types::Entry> {
        let id =
            |index| types::LogId { leader_id: LeaderId { term: 3, node_id: replica(2) }, index };
        let membership = types::Membership::new_with_defaults(
            vec![[replica(1), replica(2)].into(), [replica(2), replica(3)].into()],
            [replica(1), replica(2), replica(3), replica(4)],
        );
        vec![
            RaftEntry::new(id(7), EntryPayload::Blank),
            RaftEntry::new(id(8), EntryPayload::Normal(Proposal(Bytes::from_static(b"abc")))),
            RaftEntry::new(id(9), EntryPayload::Membership(membership)),
        ]
    }

    /// Replicas of different versions exchange these messages, so new kinds are only added at the end.
    #[test]
    fn requests_and_replies_keep_their_encoding() {
        let vote = Vote { term: 3, replica: replica(2), committed: true };
        let part = |part| Request::Snapshot(SnapshotPart { vote, transfer: 9, part });
        let rows = Bytes::from_static(b"rows");
        let append = Request::Append { vote, prev: None, entries: vec![], leader_commit: None };
        let body = VoteBody { vote, last: None, leadership_transfer: false };
        let transfer = Request::TransferLeader { from: vote, to: replica(1), last: None };
        let last = LogId { term: 3, replica: replica(2), index: 9 };
        for (request, expected) in [
            (append, "010003020101000000"),
            (Request::Vote(body.clone()), "0101030201010000"),
            (Request::PreVote(body), "0102030201010000"),
            (transfer, "010303020101010100"),
            (Request::SendOffers { generation: Generation(4) }, "010904"),
            (Request::Offer { last, holders: vec![NodeId(2)] }, "010a030201090102"),
            (part(Part::Compressed(rows.clone())), "010403020101090404726f7773"),
            (part(Part::Begin(rows.clone())), "010403020101090004726f7773"),
            (
                part(Part::Chunk { seq: 1, crc: 2, rows: rows.clone() }),
                "0104030201010901010204726f7773",
            ),
            (part(Part::Piece { seq: 1, crc: 2, bytes: rows }), "0104030201010903010204726f7773"),
            (part(Part::End { rows: 1, checksum: 2 }), "01040302010109020102"),
        ] {
            assert_eq!(hex::encode(encode(&request)), expected, "{request:?}");
        }
        for (reply, expected) in [
            (SnapshotReply::Taken, "010300"),
            (SnapshotReply::Installed(vote), "01030103020101"),
            (SnapshotReply::HigherVote(vote), "01030203020101"),
            (SnapshotReply::Refused("no".into()), "010303026e6f"),
        ] {
            assert_eq!(
                hex::encode(encode(&Response::Snapshot(reply.clone()))),
                expected,
                "{reply:?}"
            );
        }
    }

    /// Released nodes mark the vote request of a leader transfer with one byte, whatever openraft's type holds.
    #[test]
    fn the_vote_request_of_a_transfer_keeps_its_encoding() {
        let released = hex::decode("010104020100010301010901").unwrap();
        let Ok(Request::Vote(body)) = decode::<Request>(&released) else {
            panic!("a vote request was expected")
        };
        assert!(body.leadership_transfer);
        let mut request = VoteRequest::<TypeConfig>::from(body);
        request.leadership_transfer_from = Some(types::Vote::new_committed(3, replica(1)));
        assert_eq!(request.vote, types::Vote::new(4, replica(2)));
        assert_eq!(encode(&Request::Vote((&request).into())), released);
    }

    #[test]
    fn replies_to_appends_votes_and_transfers_keep_their_encoding() {
        let vote = Vote { term: 3, replica: replica(2), committed: true };
        let last = Some(LogId { term: 3, replica: replica(2), index: 9 });
        let changed =
            TransferRefused::VoteChanged { expected: vote, actual: Vote { term: 4, ..vote } };
        let behind = TransferRefused::LogNotFlushed { expected: last, actual: None };
        for (reply, expected) in [
            (Response::Append(AppendReply::Success), "010000"),
            (Response::Append(AppendReply::PartialSuccess(last)), "0100010103020109"),
            (Response::Append(AppendReply::Conflict { hint: None }), "010002"),
            (
                Response::Append(AppendReply::Conflict { hint: last.map(|id| vec![id]) }),
                "010002010103020109",
            ),
            (Response::Append(AppendReply::HigherVote(vote)), "01000303020101"),
            (Response::Vote { vote, granted: false, last }, "010103020101000103020109"),
            (Response::TransferLeader(Ok(())), "010200"),
            (Response::TransferLeader(Err(changed)), "010201000302010104020101"),
            (Response::TransferLeader(Err(behind)), "01020101010302010900"),
        ] {
            assert_eq!(hex::encode(encode(&reply)), expected, "{reply:?}");
            assert_eq!(decode::<Response>(&encode(&reply)).unwrap(), reply);
        }
    }

    #[test]
    fn an_older_version_reads_a_conflict_without_its_hint() {
        let hint = Some(vec![LogId { term: 3, replica: replica(2), index: 9 }]);
        let reply = encode(&Response::Append(AppendReply::Conflict { hint }));
        // It reads only the numbers of the two variants.
        assert_eq!(decode::<(u8, u8)>(&reply).unwrap(), (0, 2));
    }

    #[test]
    fn every_kind_of_entry_round_trips() {
        for entry in entries() {
            assert_eq!(decode_entry(&encode_entry(&entry)).expect("it was just written"), entry);
        }
    }

    #[test]
    fn any_flipped_bit_in_a_row_is_detected() {
        let row = encode_entry(&entries()[1]);
        for bit in 0..row.len() * 8 {
            let mut damaged = row.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(decode_entry(&damaged).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn the_applied_row_keeps_a_joint_configuration_and_its_learners() {
        let EntryPayload::Membership(membership) = entries()[2].payload.clone() else {
            unreachable!()
        };
        let stored = types::StoredMembership::new(Some(entries()[2].log_id), membership);
        let row = encode(&AppliedRow::new(Some(&entries()[1].log_id), &stored));
        let (last, read) = decode::<AppliedRow>(&row).expect("it was just written").into_parts();
        assert_eq!((last, read), (Some(entries()[1].log_id), stored));
    }
}
