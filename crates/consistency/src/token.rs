//! The session token records a client's reads and writes, so that any node can order the client's next
//! operation after them. It is opaque to clients: servers create and read it, and client libraries join it.
//!
//! ```text
//!   version │ cluster, incarnation │ clock │ s │ seen, floor │ log, and floors │ own, floor │ key id │ checksum
//!      1           16 + 4              8     └─ everything here relative to the clock ────────┘      16
//! ```
//!
//! Properties:
//!
//! - No timestamp in a token exceeds its clock, so a node that merges the clock is above all of them (INV-2).
//!   The encoding cannot express anything else.
//! - Tokens are a lattice ([`Token::join`]): parallel requests of one session are joined in any order.
//! - A token of another cluster, or of this one before it was restored from a backup, is refused
//!   (pitfall B19): its times mean nothing here.
//!
//! The list `own` also holds the other local writes that a log request must see, under node ids that no node has
//! ([`folds`]). A client library of any version joins those entries like the others.
//!
//! The checksum detects damage, not forgery. The key id leaves room for a message authentication code.

mod folds;
pub(crate) mod moment;

use latitude_probe::InjectedBug;
use latitude_types::{
    ClusterId, ClusterIdentity, CommitTimestamp, Dependencies, Epoch, Error, KeyspaceId, NodeId,
    OriginTimestamps, RangeId, Reason, SESSION_RANGES_MAX, Timestamp,
};
use xxhash_rust::xxh3::xxh3_128;

use self::folds::Folds;

const VERSION: u8 = 1;
/// The key id of a tag that is a plain checksum. Other ids are reserved for keys of a message authentication
/// code.
const CHECKSUM: u8 = 0;
const TAG_LEN: usize = 1 + 16;
/// The floor of a keyspace is encoded as an entry of the range with this id plus the keyspace's. That is part of the
/// stored format.
const KEYSPACE_FLOORS: u64 = u64::MAX - u32::MAX as u64;
/// More entries and floors than any valid token has. It bounds the time to decode a forged one.
const LOG_ITEMS_MAX: u64 = 600;
/// Longer than any valid token.
pub const TOKEN_LEN_MAX: usize = 64 * 1024;

/// The state of a session: the writes that it has seen and made.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Token {
    /// The cluster that the timestamps belong to.
    pub cluster: ClusterIdentity,
    clock: Timestamp,
    session_ts: CommitTimestamp,
    deps: Dependencies,
    folds: Folds,
}

impl Token {
    /// Creates the token of a session that has seen nothing.
    pub fn new(cluster: ClusterIdentity) -> Self {
        Self {
            cluster,
            clock: Timestamp::ZERO,
            session_ts: CommitTimestamp::ZERO,
            deps: Dependencies::default(),
            folds: Folds::default(),
        }
    }

    /// An upper bound of all timestamps in the token. A node merges it before the request has any effect.
    pub fn clock(&self) -> Timestamp {
        self.clock
    }

    /// The session timestamp s: the session's position in the total order of log entries. No later strict or
    /// sequential operation of the session happens below it.
    pub fn session_ts(&self) -> CommitTimestamp {
        self.session_ts
    }

    /// The dependencies of the session's next write.
    pub fn deps(&self) -> &Dependencies {
        &self.deps
    }

    /// The session's own local writes, which must be folded before a strict or sequential operation.
    pub fn own(&self) -> &OriginTimestamps {
        &self.folds.own
    }

    /// The unfolded writes that the session has read. Like its own, they must be folded before a strict or sequential
    /// operation.
    pub fn read(&self) -> &OriginTimestamps {
        &self.folds.read
    }

    /// The origin timestamp up to which a strict or sequential operation must see an origin's writes to its keys.
    pub fn required(&self, origin: NodeId) -> Timestamp {
        let Folds { own, read, acknowledged, .. } = &self.folds;
        own.of(origin).max(self.before_call(read.of(origin).max(acknowledged.of(origin))))
    }

    /// Whether [`Self::required`] is above zero for any origin.
    pub fn requires_folds(&self) -> bool {
        self.folds.lists().iter().any(|list| list.highest() > Timestamp::ZERO)
    }

    /// Lowers a time to the beginning of the call, if [that is known](Self::set_call_began).
    pub fn before_call(&self, time: Timestamp) -> Timestamp {
        self.folds.call_began.map_or(time, |began| began.min(time))
    }

    /// Every node whose local writes the token refers to.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> {
        let lists = self.folds.lists().into_iter().chain([&self.deps.seen]);
        lists.flat_map(|list| &list.by_node).map(|(node, _)| node.origin())
    }

    /// Merges the clock of a node that the session has contacted.
    pub fn observe_clock(&mut self, clock: Timestamp) {
        self.clock = self.clock.max(clock);
    }

    /// Raises the session timestamp to the commit timestamp at which the session was served.
    pub fn observe_commit_ts(&mut self, commit_ts: CommitTimestamp) {
        self.session_ts = self.session_ts.max(commit_ts);
        self.observe_clock(self.session_ts.time);
    }

    /// Records an entry of a range's log: the session's own write, or one whose value it read.
    pub fn observe_entry(&mut self, range: RangeId, epoch: Epoch, commit_ts: CommitTimestamp) {
        self.deps.add_log(range, epoch, commit_ts);
        self.observe_commit_ts(commit_ts);
    }

    /// Records a local write of the session, accepted by a node at this origin timestamp.
    pub fn observe_own_write(&mut self, node: NodeId, origin_ts: Timestamp) {
        self.folds.own.advance(node, origin_ts);
        self.deps.seen.advance(node, origin_ts);
        self.observe_clock(origin_ts);
    }

    /// Requires that a node's local writes up to this origin timestamp are folded before the next strict or
    /// sequential operation, though the session has neither made nor seen them.
    pub fn require_folded(&mut self, node: NodeId, origin_ts: Timestamp) {
        self.folds.own.advance(node, origin_ts);
        self.observe_clock(origin_ts);
    }

    /// Records that a local read has shown an unfolded write. Nodes below feature level 10 reject such a token.
    pub fn observe_unfolded(&mut self, node: NodeId, origin_ts: Timestamp) {
        self.folds.read.advance(node, origin_ts);
        self.observe_clock(origin_ts);
    }

    /// Like [`Self::require_folded`], until [`Self::end_request`]. Nodes below feature level 10 reject such a token.
    pub fn require_for_request(&mut self, node: NodeId, origin_ts: Timestamp) {
        self.folds.acknowledged.advance(node, origin_ts);
        self.observe_clock(origin_ts);
    }

    /// Records that the request belongs to a call that had begun by this time. Of the later local writes, it needs only
    /// the session's own. Nodes below feature level 10 reject such a token.
    pub fn set_call_began(&mut self, time: Timestamp) {
        self.folds.call_began = self.folds.call_began.max(Some(time));
        self.observe_clock(time);
    }

    /// Drops the parts that hold for one request only. The token of a reply must not have them.
    pub fn end_request(&mut self) {
        (self.folds.acknowledged, self.folds.call_began) = Default::default();
    }

    /// The token of a session whose eventual read has shown the data that this token covers. It has no dependencies.
    pub fn as_eventual_read(&self) -> Self {
        let folds = Folds { read: self.folds.read.clone(), ..Folds::default() };
        Self { clock: self.clock, session_ts: self.session_ts, folds, ..Self::new(self.cluster) }
    }

    /// Records that the session has read data with these dependencies.
    pub fn observe_deps(&mut self, deps: &Dependencies) {
        self.deps.join(deps);
        self.observe_clock(self.deps.seen.highest().max(self.deps.log_highest().time));
        // Every commit timestamp that a session sees, at any level, raises its session timestamp.
        self.observe_commit_ts(deps.log_highest());
        if !InjectedBug::SessionBelowDecision.is_on() {
            self.observe_commit_ts(deps.decided_by());
        }
    }

    /// Drops dependencies on local writes at or below these origin timestamps, which are durably visible on
    /// every node. The session's own writes stay: a write that every node holds may still be unfolded.
    ///
    /// Also drops log entries that every replica of their range has applied. `is_applied` checks that for a
    /// range, an epoch and a commit timestamp.
    pub fn forget_stable(
        &mut self,
        stable: &OriginTimestamps,
        is_applied: impl Fn(RangeId, Epoch, CommitTimestamp) -> bool,
    ) {
        self.deps.forget_stable(stable, is_applied);
    }

    /// Lets `remove` drop dependencies that every base meets. Such writes need no fold, so `remove` is applied to the
    /// writes that the session has made or read too.
    pub fn forget_retired(&mut self, remove: impl Fn(&mut Dependencies)) {
        remove(&mut self.deps);
        for list in [&mut self.folds.own, &mut self.folds.read] {
            let mut writes = Dependencies { seen: std::mem::take(list), ..Dependencies::default() };
            remove(&mut writes);
            *list = writes.seen;
        }
    }

    /// Drops the entries that the floor of their keyspace covers, and keeps at most [`SESSION_RANGES_MAX`].
    pub fn shorten(&mut self, keyspace_of: impl Fn(RangeId) -> Option<KeyspaceId>) {
        if self.deps.log.len() > SESSION_RANGES_MAX || !self.deps.floors.by_keyspace().is_empty() {
            self.deps.name_keyspaces(keyspace_of);
            self.deps.limit(SESSION_RANGES_MAX);
        }
    }

    /// Joins two tokens of one session.
    ///
    /// # Errors
    /// [`Reason::TokenForeign`] if they belong to different clusters, or to two incarnations of one cluster.
    pub fn join(&mut self, other: &Self) -> Result<(), Error> {
        if self.cluster != other.cluster {
            return Err(foreign(other.cluster, self.cluster));
        }
        self.clock = self.clock.max(other.clock);
        self.session_ts = self.session_ts.max(other.session_ts);
        self.deps.join(&other.deps);
        self.folds.join(&other.folds);
        Ok(())
    }

    /// Merges the token of a reply. `sent` is the token of the request, an earlier state of this session.
    /// Dependencies that are in `sent` and not in the reply are stable or retired, so they are dropped here too.
    ///
    /// # Errors
    /// As [`Token::join`].
    pub fn merge_reply(&mut self, sent: &Self, reply: &Self) -> Result<(), Error> {
        let Dependencies { seen, log, floors } = &mut self.deps;
        for (known, sent, replied) in [
            (seen, &sent.deps.seen, &reply.deps.seen),
            (&mut self.folds.own, &sent.folds.own, &reply.folds.own),
            (&mut self.folds.read, &sent.folds.read, &reply.folds.read),
        ] {
            known.by_node.retain(|(node, origin_ts)| {
                *origin_ts > sent.of(*node) || *origin_ts <= replied.of(*node)
            });
        }
        let (sent, replied) = (&sent.deps, &reply.deps);
        // The join restores each floor that the reply still has.
        floors.retain(|keyspace, floor| floor > sent.floors.of(keyspace));
        log.retain(|entry| {
            let is_in = |deps: &Dependencies| deps.exact(entry.range) >= entry.commit_ts;
            !is_in(sent) || is_in(replied)
        });
        self.join(reply)
    }

    /// Encodes the token.
    pub fn encode(&self) -> Vec<u8> {
        let mut out =
            Writer { bytes: Vec::with_capacity(96 + 8 * self.deps.log.len()), clock: self.clock };
        out.bytes.push(VERSION);
        out.bytes.extend_from_slice(&self.cluster.id.0);
        out.number(u64::from(self.cluster.incarnation));
        out.bytes.extend_from_slice(&self.clock.0.to_le_bytes());
        out.commit_ts(self.session_ts);
        out.origin_timestamps(&self.deps.seen);
        out.log(&self.deps);
        self.folds.write(&mut out);
        let sum = xxh3_128(&out.bytes);
        out.bytes.push(CHECKSUM);
        out.bytes.extend_from_slice(&sum.to_le_bytes());
        out.bytes
    }

    /// Decodes a token of any cluster.
    ///
    /// # Errors
    /// [`Reason::TokenInvalid`] if the token is damaged or has an unknown version.
    pub fn decode(bytes: &[u8]) -> Result<Self, Error> {
        if bytes.len() > TOKEN_LEN_MAX {
            return Err(invalid(&format!("it is longer than {TOKEN_LEN_MAX} bytes")));
        }
        match bytes.first() {
            Some(&VERSION) => {}
            Some(other) => return Err(invalid(&format!("it has the unknown version {other}"))),
            None => return Err(invalid("it is empty")),
        }
        let body_len =
            bytes.len().checked_sub(TAG_LEN).ok_or_else(|| invalid("it is truncated"))?;
        let (body, tag) = bytes.split_at(body_len);
        if tag[0] != CHECKSUM || tag[1..] != xxh3_128(body).to_le_bytes() {
            return Err(invalid("its checksum is wrong"));
        }
        read(&body[1..]).ok_or_else(|| invalid("it is malformed"))
    }

    /// Decodes the token of a request to this cluster.
    ///
    /// # Errors
    /// As [`Token::decode`]; [`Reason::TokenForeign`] for a token of another cluster or another incarnation.
    pub fn decode_for(bytes: &[u8], cluster: ClusterIdentity) -> Result<Self, Error> {
        let token = Self::decode(bytes)?;
        if token.cluster == cluster { Ok(token) } else { Err(foreign(token.cluster, cluster)) }
    }
}

fn invalid(why: &str) -> Error {
    Error::new(
        Reason::TokenInvalid,
        format!(
            "the session token cannot be read: {why}. Send the token of an earlier reply unchanged, or none"
        ),
    )
}

fn foreign(theirs: ClusterIdentity, ours: ClusterIdentity) -> Error {
    Error::new(
        Reason::TokenForeign,
        format!("the session token belongs to cluster {theirs}, not {ours}: start a new session"),
    )
}

struct Writer {
    bytes: Vec<u8>,
    clock: Timestamp,
}

impl Writer {
    /// LEB128.
    fn number(&mut self, mut number: u64) {
        while number >= 0x80 {
            self.bytes.push(number as u8 | 0x80);
            number >>= 7;
        }
        self.bytes.push(number as u8);
    }

    /// Encoded as the milliseconds below the clock's plus one, and the counter; zero means "none".
    fn time(&mut self, time: Timestamp) {
        if time == Timestamp::ZERO {
            self.number(0);
        } else {
            // Every method that changes a part raises the clock to it.
            self.number(self.clock.ms().saturating_sub(time.ms()) + 1);
            self.number(u64::from(time.counter()));
        }
    }

    fn commit_ts(&mut self, commit_ts: CommitTimestamp) {
        self.time(commit_ts.time);
        self.number(u64::from(commit_ts.node.0));
    }

    fn log(&mut self, Dependencies { log, floors, .. }: &Dependencies) {
        // Only a row that was written with a forged token can name a range among the floors.
        let log = &log[..log.partition_point(|entry| entry.range.0 < KEYSPACE_FLOORS)];
        self.number((log.len() + floors.by_keyspace().len()) as u64);
        let exact = log.iter().map(|entry| (entry.range.0, entry.epoch.0, entry.commit_ts));
        let of_keyspaces = floors
            .by_keyspace()
            .iter()
            .map(|(keyspace, floor)| (KEYSPACE_FLOORS + u64::from(keyspace.0), 0, *floor));
        let mut before = 0;
        for (range, epoch, commit_ts) in exact.chain(of_keyspaces) {
            self.number(range - before);
            before = range;
            self.number(u64::from(epoch));
            self.commit_ts(commit_ts);
        }
        self.commit_ts(floors.common());
    }

    fn origin_timestamps(&mut self, origin_timestamps: &OriginTimestamps) {
        self.number(origin_timestamps.by_node.len() as u64);
        for (node, origin_ts) in &origin_timestamps.by_node {
            self.number(u64::from(node.0));
            self.time(*origin_ts);
        }
        self.time(origin_timestamps.floor);
    }
}

struct Reader<'a> {
    rest: &'a [u8],
    clock: Timestamp,
}

fn read(body: &[u8]) -> Option<Token> {
    let (id, rest) = body.split_first_chunk::<16>()?;
    let mut reader = Reader { rest, clock: Timestamp::ZERO };
    let incarnation = u32::try_from(reader.number()?).ok()?;
    let (clock, rest) = reader.rest.split_first_chunk::<8>()?;
    reader = Reader { rest, clock: Timestamp(u64::from_le_bytes(*clock)) };
    let session_ts = reader.commit_ts()?;
    let seen = reader.origin_timestamps()?;
    let mut deps = Dependencies { seen, ..Dependencies::default() };
    let mut before = 0u64;
    for _ in 0..reader.number().filter(|count| *count <= LOG_ITEMS_MAX)? {
        before = before.checked_add(reader.number()?)?;
        let epoch = Epoch(u32::try_from(reader.number()?).ok()?);
        match before.checked_sub(KEYSPACE_FLOORS) {
            Some(keyspace) => deps.floors.raise(KeyspaceId(keyspace as u32), reader.commit_ts()?),
            None => deps.add_log(RangeId(before), epoch, reader.commit_ts()?),
        }
    }
    deps.add_common_floor(reader.commit_ts()?);
    let folds = Folds::from_list(reader.origin_timestamps()?);
    let cluster = ClusterIdentity { id: ClusterId(*id), incarnation };
    reader.rest.is_empty().then_some(Token {
        cluster,
        clock: reader.clock,
        session_ts,
        deps,
        folds,
    })
}

impl Reader<'_> {
    fn number(&mut self) -> Option<u64> {
        let mut number = 0u64;
        for shift in (0..64).step_by(7) {
            let (byte, rest) = self.rest.split_first()?;
            self.rest = rest;
            let bits = u64::from(byte & 0x7f);
            if shift == 63 && bits > 1 {
                return None;
            }
            number |= bits << shift;
            if byte & 0x80 == 0 {
                return Some(number);
            }
        }
        None
    }

    fn time(&mut self) -> Option<Timestamp> {
        match self.number()? {
            0 => Some(Timestamp::ZERO),
            below => {
                let ms = self.clock.ms().checked_sub(below - 1)?;
                let counter = self.number()?;
                let time = Timestamp(Timestamp::from_ms(ms).0.checked_add(counter)?);
                (time <= self.clock && time.ms() == ms).then_some(time)
            }
        }
    }

    fn commit_ts(&mut self) -> Option<CommitTimestamp> {
        let time = self.time()?;
        Some(CommitTimestamp { time, node: self.node()? })
    }

    fn node(&mut self) -> Option<NodeId> {
        u32::try_from(self.number()?).ok().map(NodeId)
    }

    fn origin_timestamps(&mut self) -> Option<OriginTimestamps> {
        let mut origin_timestamps = OriginTimestamps::default();
        for _ in 0..self.number()? {
            let node = self.node()?;
            origin_timestamps.advance(node, self.time()?);
        }
        let floor = self.time()?;
        origin_timestamps.join(&OriginTimestamps { by_node: Vec::new(), floor });
        Some(origin_timestamps)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const CLUSTER: ClusterIdentity = ClusterIdentity { id: ClusterId([7; 16]), incarnation: 1 };

    #[derive(Clone, Debug)]
    enum Step {
        Clock(u64),
        Served(u64, u32),
        Entry(u64, u32, u64, u32),
        Dependencies(u64, u64),
        Own(u32, u64),
        Read(u32, u64),
        Request(u32, u64),
    }

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        let time = || prop_oneof![1u64..50, any::<u64>()];
        let step = prop_oneof![
            time().prop_map(Step::Clock),
            (time(), 1u32..4).prop_map(|(time, node)| Step::Served(time, node)),
            (1u64..30, 1u32..3, time(), 1u32..4).prop_map(|(r, e, t, n)| Step::Entry(r, e, t, n)),
            (1u64..30, time()).prop_map(|(range, time)| Step::Dependencies(range, time)),
            (1u32..5, time()).prop_map(|(node, time)| Step::Own(node, time)),
            (1u32..5, time()).prop_map(|(node, time)| Step::Read(node, time)),
            (0u32..5, time()).prop_map(|(node, time)| Step::Request(node, time)),
        ];
        prop::collection::vec(step, 0..40)
    }

    fn token(steps: &[Step]) -> Token {
        let mut token = Token::new(CLUSTER);
        let commit_ts =
            |time: u64, node: u32| CommitTimestamp { time: Timestamp(time), node: NodeId(node) };
        for step in steps {
            match step {
                Step::Clock(time) => token.observe_clock(Timestamp(*time)),
                Step::Served(time, node) => token.observe_commit_ts(commit_ts(*time, *node)),
                Step::Entry(range, epoch, time, node) => {
                    token.observe_entry(RangeId(*range), Epoch(*epoch), commit_ts(*time, *node));
                }
                Step::Dependencies(range, time) => {
                    let mut deps = Dependencies::default();
                    deps.add_log(RangeId(*range), Epoch(1), commit_ts(*time, 1));
                    deps.seen.advance(NodeId(1), Timestamp(*time));
                    token.observe_deps(&deps);
                }
                Step::Own(node, time) => token.require_folded(NodeId(*node), Timestamp(*time)),
                Step::Read(node, time) => token.observe_unfolded(NodeId(*node), Timestamp(*time)),
                Step::Request(0, time) => token.set_call_began(Timestamp(*time)),
                Step::Request(node, time) => {
                    token.require_for_request(NodeId(*node), Timestamp(*time))
                }
            }
        }
        token
    }

    fn tokens() -> impl Strategy<Value = Token> {
        steps().prop_map(|steps| token(&steps))
    }

    fn joined(a: &Token, b: &Token) -> Token {
        let mut joined = a.clone();
        joined.join(b).unwrap();
        joined
    }

    proptest! {
        #[test]
        fn a_token_decodes_to_itself(token in tokens()) {
            prop_assert_eq!(Token::decode_for(&token.encode(), CLUSTER), Ok(token));
        }

        #[test]
        fn no_part_of_a_token_exceeds_its_clock(token in tokens()) {
            prop_assert!(token.session_ts.time <= token.clock);
            prop_assert!(token.deps.log_highest().time <= token.clock);
            prop_assert!(token.deps.seen.highest().max(token.own().highest()) <= token.clock);
            prop_assert!(token.deps.log_highest() <= token.session_ts);
        }

        #[test]
        fn tokens_are_a_lattice(a in tokens(), b in tokens(), c in tokens()) {
            prop_assert_eq!(joined(&a, &b), joined(&b, &a));
            prop_assert_eq!(joined(&joined(&a, &b), &c), joined(&a, &joined(&b, &c)));
            prop_assert_eq!(joined(&a, &a), a.clone());
            prop_assert!(joined(&a, &b).session_ts >= a.session_ts && joined(&a, &b).clock >= b.clock);
        }

        #[test]
        fn a_damaged_token_is_refused(token in tokens(), at in any::<prop::sample::Index>(), bit in 0u8..8) {
            let mut bytes = token.encode();
            let at = at.index(bytes.len());
            bytes[at] ^= 1 << bit;
            prop_assert_eq!(Token::decode(&bytes).unwrap_err().reason, Reason::TokenInvalid);
            let cut = &token.encode()[..at];
            prop_assert_eq!(Token::decode(cut).unwrap_err().reason, Reason::TokenInvalid);
        }

        /// Arbitrary bytes with a valid checksum, as a forger could send them.
        #[test]
        fn forged_tokens_never_panic(body in prop::collection::vec(any::<u8>(), 0..200)) {
            let mut bytes = [&[VERSION], &body[..]].concat();
            let sum = xxh3_128(&bytes);
            bytes.push(CHECKSUM);
            bytes.extend_from_slice(&sum.to_le_bytes());
            if let Ok(token) = Token::decode(&bytes) {
                prop_assert!(token.session_ts.time <= token.clock);
            }
        }
    }

    /// Pitfall B19.
    #[test]
    fn a_token_of_another_cluster_or_incarnation_is_refused() {
        let bytes = token(&[Step::Served(9, 1)]).encode();
        let restored = ClusterIdentity { incarnation: 2, ..CLUSTER };
        let other = ClusterIdentity { id: ClusterId([8; 16]), ..CLUSTER };
        for cluster in [restored, other] {
            let error = Token::decode_for(&bytes, cluster).unwrap_err();
            assert_eq!(error.reason, Reason::TokenForeign);
            assert!(Token::new(cluster).join(&token(&[])).is_err());
        }
    }

    /// Eight nodes, sixteen ranges, times spread over ten minutes: at most 400 bytes of base64.
    #[test]
    fn a_full_token_is_small() {
        let now = Timestamp::from_ms(90_000_000_000);
        let ago = |i: u64| Timestamp(Timestamp::from_ms(now.ms() - i * 37_000).0 + i * 9);
        let mut token = Token::new(CLUSTER);
        for i in 0..16 {
            let commit_ts = CommitTimestamp { time: ago(i), node: NodeId(i as u32 % 8 + 1) };
            token.observe_entry(RangeId(1000 + i), Epoch(3), commit_ts);
        }
        for node in 0..8 {
            token.deps.seen.advance(NodeId(node as u32 + 1), ago(node));
            token.folds.own.advance(NodeId(node as u32 + 1), ago(node + 3));
        }
        let base64 = token.encode().len().div_ceil(3) * 4;
        assert!(base64 <= 400, "{base64} bytes");
    }

    #[test]
    fn a_token_of_any_number_of_ranges_fits_in_a_cookie() {
        let mut token = Token::new(CLUSTER);
        for range in 1..=1000 {
            let time = Timestamp::from_ms(90_000_000_000 + range * 600_000);
            token.observe_entry(
                RangeId(range * 3),
                Epoch(3),
                CommitTimestamp { time, node: NodeId(7) },
            );
            token.shorten(|range| Some(KeyspaceId(16 + range.0 as u32 % 8)));
            assert_eq!(token.deps.floors.is_empty(), range <= 256);
        }
        assert_eq!(token.deps.floors.common(), CommitTimestamp::ZERO);
        let base64 = token.encode().len().div_ceil(3) * 4;
        assert!(base64 <= 3000, "{base64} bytes");
    }

    #[test]
    fn the_floor_of_a_keyspace_has_the_layout_of_an_entry() {
        let mut token = token(&[Step::Entry(4, 1, 100, 2)]);
        token
            .deps
            .floors
            .raise(KeyspaceId(20), CommitTimestamp { time: Timestamp(90), node: NodeId(3) });
        let bytes = token.encode();
        let log: String =
            bytes[31..bytes.len() - TAG_LEN - 2].iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(log, ["02", "0401016402", "90808080f0ffffffff0100015a03", "0000"].concat());
        assert_eq!(Token::decode(&bytes), Ok(token));
    }

    /// Tokens outlive servers. If their bytes change, [`VERSION`] must change.
    #[test]
    fn the_layout_of_version_1_never_changes() {
        let token = token(&[Step::Entry(4, 1, 1000, 2), Step::Clock(1300), Step::Own(3, 1200)]);
        let hex: String = token.encode().iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(
            hex,
            "010707070707070707070707070707070701140500000000000001e80702000001040101e807020000010301b0090000ab47c0c4aee4c512ec08f2439f883175"
        );
    }

    #[test]
    fn other_required_writes_have_the_layout_of_own_writes() {
        let steps = [Step::Own(3, 9), Step::Read(2, 8), Step::Request(0, 7), Step::Request(1, 6)];
        let bytes = token(&steps).encode();
        let list = &bytes[bytes.len() - TAG_LEN - 26..bytes.len() - TAG_LEN];
        let hex: String = list.iter().map(|byte| format!("{byte:02x}")).collect();
        let entries = ["030109", "82808080080108", "808080800c0107", "818080800c0106"].concat();
        assert_eq!(hex, format!("04{entries}00"));
    }

    #[test]
    fn the_beginning_of_a_call_limits_all_but_own_writes_for_one_request() {
        let mut token = token(&[Step::Own(1, 9), Step::Read(2, 8), Step::Request(3, 7)]);
        let required = |token: &Token| [1, 2, 3].map(|node| token.required(NodeId(node)).0);
        assert_eq!(required(&token), [9, 8, 7]);
        token.set_call_began(Timestamp(5));
        assert_eq!(required(&token), [9, 5, 5]);
        token.end_request();
        assert_eq!(required(&token), [9, 8, 0]);
    }

    #[test]
    fn a_session_with_parallel_requests_forgets_retired_writes_and_floors() {
        let use_ids = |token: &mut Token, id: u32| {
            let at = CommitTimestamp { time: Timestamp(id.into()), node: NodeId(id) };
            token.observe_own_write(at.node, at.time);
            token.observe_unfolded(at.node, at.time);
            token.deps.floors.raise(KeyspaceId(id), at);
        };
        let mut reply = Token::new(ClusterIdentity { id: ClusterId([1; 16]), incarnation: 1 });
        use_ids(&mut reply, 17);
        let mut sent = reply.clone();
        use_ids(&mut sent, 16);
        let mut session = sent.clone();
        use_ids(&mut session, 18);
        session.merge_reply(&sent, &reply).unwrap();
        use_ids(&mut reply, 18);
        assert_eq!(session, reply);
    }
}
