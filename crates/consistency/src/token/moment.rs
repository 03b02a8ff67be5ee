//! The moment of a read of several ranges. A function's client sends it with each read, so that nodes keep no state.
//!
//! ```text
//!   version │ length, token │ time │ due by │ flags │ last keyspace │ cut, in version 2 │ listed ranges
//! ```

pub(crate) mod cut;

use std::collections::BTreeSet;

use latitude_types::{Error, KeyspaceId, Level, NodeId, RangeId, Reason, Timestamp};

use self::cut::Cut;
use super::{Reader, Token, Writer};

const VERSION: u8 = 1;
/// Nodes below feature level 10 reject it.
const VERSION_WITH_CUT: u8 = 2;
/// The most ranges that a moment lists.
const RANGES_MAX: usize = 1024;

/// A timestamp at which several reads take effect, and the ranges for which it is known to be late enough.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Moment {
    time: Timestamp,
    due_by: Timestamp,
    /// The local writes that the session needed at its first read. The token's clock is never below `time`.
    session: Token,
    /// In these ranges, no entry after `time` has a write that the reads must include. Sorted and distinct: each
    /// read copies, encodes and decodes the list several times, which is much slower for a tree.
    listed: Vec<RangeId>,
    level: Level,
    /// The highest id of a keyspace that existed at the first read.
    pub last_keyspace: KeyspaceId,
    /// Whether a node has sent the moment with a read of one range.
    pub is_for_one_range: bool,
    /// Only the read of one range carries it.
    pub caller: Caller,
    /// Where `time` comes from, at strict.
    cut: Option<Cut>,
}

/// What the read of one range belongs to. A node of 0.6.0 takes each for a function.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Caller {
    /// A function, whose later reads are unknown.
    Function = 1,
    /// A single request. Its moment need only be as late as its rows.
    Request = 2,
    /// A single request that reads no other range.
    RequestOfOneRange = 3,
}

impl Moment {
    /// The earliest moment of a session's sequential reads.
    pub fn sequential(session: &Token, last_keyspace: KeyspaceId) -> Self {
        let (clock, folds) = (session.clock, session.folds.clone());
        Self {
            time: session.session_ts.time,
            due_by: Timestamp::ZERO,
            session: Token { clock, folds, ..Token::new(session.cluster) },
            listed: Vec::new(),
            level: Level::Sequential,
            last_keyspace,
            is_for_one_range: false,
            caller: Caller::Function,
            cut: None,
        }
    }

    /// The earliest moment of strict reads that begin at `now`.
    pub fn strict(session: &Token, last_keyspace: KeyspaceId, now: Timestamp) -> Self {
        let mut moment = Self::sequential(session, last_keyspace);
        moment.session.deps.seen.clone_from(&session.deps.seen);
        moment.raise(now);
        Self { due_by: now, level: Level::Strict, ..moment }
    }

    /// The reads show all changes up to this time, and no later one.
    pub fn time(&self) -> Timestamp {
        self.time
    }

    /// Strict reads return no key that was due at this time.
    pub fn due_by(&self) -> Timestamp {
        self.due_by
    }

    /// The level of all reads.
    pub fn level(&self) -> Level {
        self.level
    }

    /// The session that each replica must admit, and whose local writes it must have folded.
    pub fn session(&self) -> &Token {
        &self.session
    }

    /// The ranges that need not catch up again.
    pub fn listed(&self) -> &[RangeId] {
        &self.listed
    }

    /// Whether a range need not catch up again.
    pub fn is_listed(&self, range: RangeId) -> bool {
        self.listed.binary_search(&range).is_ok()
    }

    /// Lists a range, and raises the time to the last entry that the reads need there.
    pub fn list(&mut self, range: RangeId, needed: Timestamp) {
        if let Err(at) = self.listed.binary_search(&range) {
            self.listed.insert(at, range);
        }
        self.raise(needed);
    }

    /// Lists a range if the time can stay. That only saves work, so it leaves room for [`Self::list`].
    pub fn list_if_covered(&mut self, range: RangeId, needed: Timestamp) {
        if self.covers(needed) {
            self.list(range, needed);
        }
    }

    /// Whether [`Self::list_if_covered`] would list a range with this last entry.
    pub fn covers(&self, needed: Timestamp) -> bool {
        needed <= self.time && self.listed.len() < RANGES_MAX / 2
    }

    /// Merges another successor of the same moment. A range stays listed at every later time.
    pub fn join(&mut self, other: &Self) {
        if self.listed != other.listed {
            self.listed.extend(&other.listed);
            normalize(&mut self.listed);
        }
        if let Some((cut, other)) = self.cut.as_mut().zip(other.cut.as_ref()) {
            cut.join(other);
        }
        self.raise(other.time);
    }

    /// A copy for the read of one range. It omits a long list, so that a request can read any number of ranges.
    pub fn for_range(&self, range: RangeId) -> Self {
        let mut moment = Self { is_for_one_range: true, ..self.clone() };
        if self.caller != Caller::Function && self.listed.len() > RANGES_MAX / 4 {
            moment.listed.retain(|listed| *listed == range);
        }
        moment
    }

    /// The cut, which holds for the time unless the moment [needs another](Self::needs_cut).
    pub fn cut(&self) -> Option<&Cut> {
        self.cut.as_ref()
    }

    /// Whether the moment must get a new cut before the next read.
    pub fn needs_cut(&self) -> bool {
        self.cut.as_ref().is_some_and(|cut| cut.is_outdated)
    }

    /// Moves the moment to a new cut, which these nodes have made in these keyspaces.
    pub fn set_cut(
        &mut self,
        time: Timestamp,
        keyspaces: BTreeSet<KeyspaceId>,
        nodes: BTreeSet<NodeId>,
    ) {
        let is_renewed = self.cut.take().is_some_and(|cut| !cut.keyspaces.is_empty());
        self.raise(time);
        let is_outdated = time < self.time;
        self.cut = Some(Cut { keyspaces, nodes, is_renewed, is_outdated, ..Cut::default() });
    }

    /// Records that the reads need a new cut. The time changes, as after each failed read.
    pub fn require_cut(&mut self) {
        if !self.cut.get_or_insert_default().is_outdated {
            self.raise(self.time.next());
        }
    }

    /// Like [`Self::require_cut`], for a cut that includes the keyspace and its leader on this node.
    pub fn require_leader(&mut self, keyspace: KeyspaceId, leader: NodeId) {
        self.require_cut();
        self.cut.get_or_insert_default().missing.insert((keyspace, leader));
    }

    /// Records that a range is in the cut. That only saves work, so a full list stays as it is.
    pub fn confirm(&mut self, range: RangeId) {
        self.cut.iter_mut().for_each(|cut| cut.confirm(range));
    }

    fn raise(&mut self, time: Timestamp) {
        if let Some(cut) = &mut self.cut {
            cut.is_outdated |= time > self.time;
        }
        self.time = self.time.max(time);
        self.session.observe_clock(time);
    }

    /// Encodes the moment.
    ///
    /// # Errors
    /// [`Reason::BatchTooLarge`] if it lists too many ranges.
    pub fn encode(&self) -> Result<Vec<u8>, Error> {
        if self.listed.len() > RANGES_MAX {
            let message = format!(
                "the reads of one moment need more than {RANGES_MAX} ranges, and the empty ranges that deleted or \
                 expired keys leave behind count too: give each scan a lower bound (`start` or `after`) near its first \
                 live key, or read fewer keys"
            );
            return Err(Error::new(Reason::BatchTooLarge, message));
        }
        let token = self.session.encode();
        let version = if self.cut.is_some() { VERSION_WITH_CUT } else { VERSION };
        let mut out = Writer { bytes: vec![version], clock: self.session.clock };
        out.number(token.len() as u64);
        out.bytes.extend(token);
        out.time(self.time);
        out.time(self.due_by);
        out.number((self.level == Level::Strict).into());
        out.number(if self.is_for_one_range { self.caller as u64 } else { 0 });
        out.number(self.last_keyspace.0.into());
        self.cut.iter().for_each(|cut| cut.write(&mut out));
        out.number(self.listed.len() as u64);
        self.listed.iter().for_each(|range| out.number(range.0));
        Ok(out.bytes)
    }

    /// Decodes a moment of any cluster.
    ///
    /// # Errors
    /// [`Reason::ArgumentInvalid`] if it is malformed.
    pub fn decode(bytes: &[u8]) -> Result<Self, Error> {
        read(bytes).ok_or_else(|| {
            let message = "the moment cannot be read: send the moment of an earlier reply unchanged, or an empty one";
            Error::new(Reason::ArgumentInvalid, message)
        })
    }
}

/// A stable sort merges sorted runs in linear time.
fn normalize(listed: &mut Vec<RangeId>) {
    listed.sort();
    listed.dedup();
}

fn read(bytes: &[u8]) -> Option<Moment> {
    let [version @ (VERSION | VERSION_WITH_CUT), rest @ ..] = bytes else { return None };
    let mut reader = Reader { rest, clock: Timestamp::ZERO };
    let token_len = usize::try_from(reader.number()?).ok()?;
    let (token, rest) = reader.rest.split_at_checked(token_len)?;
    let session = Token::decode(token).ok()?;
    reader = Reader { rest, clock: session.clock };
    let time = reader.time()?;
    let due_by = reader.time().filter(|due_by| *due_by <= time)?;
    let level = if reader.number()? == 0 { Level::Sequential } else { Level::Strict };
    let (is_for_one_range, caller) = match reader.number()? {
        2 => (true, Caller::Request),
        3 => (true, Caller::RequestOfOneRange),
        other => (other != 0, Caller::Function),
    };
    let last_keyspace = KeyspaceId(u32::try_from(reader.number()?).ok()?);
    let cut = match *version {
        VERSION => None,
        _ => Some(Cut::read(&mut reader).filter(|_| level == Level::Strict)?),
    };
    let count = reader.number().filter(|count| *count <= RANGES_MAX as u64)?;
    let mut listed = Vec::with_capacity(count as usize);
    for _ in 0..count {
        listed.push(RangeId(reader.number()?));
    }
    normalize(&mut listed);
    let moment = Moment {
        time,
        due_by,
        session,
        listed,
        level,
        last_keyspace,
        is_for_one_range,
        caller,
        cut,
    };
    reader.rest.is_empty().then_some(moment)
}

#[cfg(test)]
mod tests {
    use latitude_types::{ClusterId, ClusterIdentity, NodeId};

    use super::*;

    #[test]
    fn optional_ranges_fill_half_of_the_list_and_necessary_ones_the_rest() {
        let (mut session, now) = (Token::new(ClusterIdentity::default()), Timestamp::from_ms(90));
        session.observe_own_write(NodeId(2), Timestamp::from_ms(80));
        let mut moment = Moment::strict(&session, KeyspaceId(16), now);
        moment.list_if_covered(RangeId(1), now.next());
        assert!(moment.listed().is_empty());

        let ranges = (1..=RANGES_MAX as u64).map(RangeId);
        ranges.clone().for_each(|range| moment.list_if_covered(range, now));
        assert_eq!((moment.listed().len(), moment.time()), (RANGES_MAX / 2, now));
        ranges.for_each(|range| moment.list(range, now.next()));
        assert_eq!((moment.time(), moment.due_by()), (now.next(), now));
        assert_eq!(Moment::decode(&moment.encode().unwrap()).as_ref(), Ok(&moment));
        moment.list(RangeId(0), now);
        let Error { reason, message, .. } = moment.encode().unwrap_err();
        assert_eq!(reason, Reason::BatchTooLarge);
        assert!(message.contains("empty ranges") && message.contains("lower bound"), "{message}");
    }

    fn listing(ranges: impl IntoIterator<Item = u64>) -> Moment {
        let mut session = Token::new(ClusterIdentity { id: ClusterId([7; 16]), incarnation: 1 });
        session.require_folded(NodeId(2), Timestamp::from_ms(80));
        let mut moment = Moment::strict(&session, KeyspaceId(16), Timestamp::from_ms(90));
        ranges.into_iter().for_each(|range| moment.list(RangeId(range), Timestamp::from_ms(95)));
        moment
    }

    /// Nodes of 0.6.0 write these bytes, and reject any other version and any further field.
    #[test]
    fn the_layout_of_version_1_never_changes() {
        let sample = "01370107070707070707070707070707070707010000c01700000000000000000000000102100000003c843c3b7c52565cdc96ff040c87524001000600010110030411ac02";
        let byte = |at| u8::from_str_radix(&sample[at..at + 2], 16).unwrap();
        let sample: Vec<_> = (0..sample.len()).step_by(2).map(byte).collect();
        let moment = Moment { is_for_one_range: true, ..listing([300, 4, 17]) };
        assert_eq!(moment.encode().unwrap(), sample);
        assert_eq!(Moment::decode(&sample), Ok(moment));
    }

    fn with_cut() -> Moment {
        let mut moment = listing([4]);
        moment.set_cut(Timestamp::from_ms(96), [KeyspaceId(16)].into(), [1, 3].map(NodeId).into());
        moment
    }

    #[test]
    fn version_2_has_the_cut_before_the_list() {
        let mut moment = Moment { caller: Caller::Request, ..with_cut() }.for_range(RangeId(4));
        moment.confirm(RangeId(7));
        moment.require_leader(KeyspaceId(17), NodeId(2));
        let bytes = moment.encode().unwrap();
        let end = [1, 2, 16, 1, 1, 16, 2, 1, 3, 1, 7, 1, 17, 2, 1, 4];
        assert!(bytes[0] == 2 && bytes.ends_with(&end), "{bytes:?}");
        assert_eq!(Moment::decode(&bytes), Ok(moment));
    }

    #[test]
    fn a_cut_holds_only_for_its_own_time() {
        let (mut moment, mut failed) = (with_cut(), with_cut());
        moment.list(RangeId(5), moment.time());
        moment.confirm(RangeId(5));
        assert!(!moment.needs_cut());
        failed.list(RangeId(6), moment.time().next());
        moment.join(&failed);
        assert!(moment.needs_cut());

        moment.set_cut(Timestamp::from_ms(97), [KeyspaceId(16)].into(), [NodeId(1)].into());
        let cut = moment.cut().unwrap();
        assert!(!moment.needs_cut() && cut.is_renewed() && !cut.has(RangeId(5)));
        assert_eq!(moment.listed(), [4, 5, 6].map(RangeId));
    }

    #[test]
    fn the_list_is_a_set_in_any_order() {
        let mut joined = listing([9, 3, 9]);
        joined.join(&listing([5, 3]));
        assert_eq!(joined, listing([3, 5, 9]));
        assert_eq!([3, 4, 9].map(|range| joined.is_listed(RangeId(range))), [true, false, true]);

        let mut forged = joined.encode().unwrap();
        forged.truncate(forged.len() - 4);
        forged.extend([4, 9, 5, 9, 3]);
        assert_eq!(Moment::decode(&forged), Ok(joined));
    }

    /// Each read carries the whole moment.
    #[test]
    fn a_full_moment_is_small() {
        let len = listing((1_000..).take(RANGES_MAX)).encode().unwrap().len();
        assert!(len < 2_200, "{len} bytes");
    }
}
